//! Takes the backups that the daemon runs itself: scheduled and forwarded ones, and those in backup targets.
//!
//! [`backup::take`] runs in a child of the daemon's own executable. A thread that hangs in the target's file system would
//! keep the daemon from exiting or being replaced, with its disks locked. The daemon never touches the target.

use std::env;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::{ExitCode, ExitStatus, Stdio};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use shimai_backup::named::Task;
use shimai_backup::{self as backup, Daemon, Job, Location, Output};
use shimai_control::Response;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};

use super::node::Node;
use super::pools::check_writable;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;

/// The name of the child process.
const WORKER_NAME: &str = "shimai-backup";

/// The program of the child: the daemon's own executable, even after an upgrade has replaced its file.
pub(super) const WORKER_PROGRAM: &str = "/proc/self/exe";

/// The time after which a backup is killed, even if it makes progress or waits for another one.
const BACKUP_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
/// The timeout of the child's requests to the daemon.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a child that has reported a failure may take to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a backup has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("cannot run the process for the backup: {0}")]
    Process(#[from] io::Error),
    #[error(transparent)]
    Message(#[from] serde_json::Error),
    #[error("{message}")]
    Reported { message: String, kind: ErrorKind },
    #[error("{0}")]
    Damaged(String),
    /// The backup is durable, but `--keep` has failed.
    #[error("{0}")]
    Retention(String),
    #[error("the process for the backup has ended unexpectedly: {0}")]
    Died(ExitStatus),
    #[error("the backup did not finish within 7 days")]
    TimedOut,
    #[error("an earlier backup still hangs in {}; check that storage", .0.display())]
    StillHung(PathBuf),
}

impl BackupError {
    pub(super) fn kind(&self) -> ErrorKind {
        if let Self::Reported { kind, .. } = self { *kind } else { ErrorKind::Failed }
    }
}

impl From<BackupError> for RequestError {
    fn from(error: BackupError) -> Self {
        Error::of(ErrorKind::Failed, error.to_string()).into()
    }
}

/// The children that have failed and cannot exit, each with its location. Every further run there would add one.
#[derive(Debug, Default)]
pub(super) struct HungBackups(Mutex<Vec<(PathBuf, Child)>>);

impl HungBackups {
    fn remaining(&self) -> MutexGuard<'_, Vec<(PathBuf, Child)>> {
        let mut all = self.0.lock();
        all.retain_mut(|(_, child)| matches!(child.try_wait(), Ok(None)));
        all
    }
}

/// One line of JSON from the child.
#[derive(Serialize, Deserialize)]
enum Line {
    Output(Output),
    Failed(String, ErrorKind),
    Damaged(String),
    Done,
}

/// What a child that has succeeded has reported. A member also sends it as the reply to a trial.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Finished {
    pub(super) summary: Vec<String>,
    pub(super) mount_point: Option<PathBuf>,
    #[serde(skip)]
    pub(super) found: Vec<backup::listing::Entry>,
}

/// Takes a backup into an existing directory. Dropping the future kills the backup.
pub(crate) async fn take(node: &Node, job: &Job, out: &ReplySink) -> Result<Finished, BackupError> {
    tokio::time::timeout(BACKUP_TIMEOUT, run_child(node, job, out)).await.unwrap_or(Err(BackupError::TimedOut))
}

async fn run_child(node: &Node, job: &Job, out: &ReplySink) -> Result<Finished, BackupError> {
    if node.hung_backups.remaining().iter().any(|(location, _)| *location == job.directory) {
        return Err(BackupError::StillHung(job.directory.clone()));
    }
    let daemon = Daemon { socket: node.run_dir().join("control.sock"), timeout: REQUEST_TIMEOUT };
    let mut command = Command::new(WORKER_PROGRAM);
    command.arg0(WORKER_NAME).arg(serde_json::to_string(&(daemon, job))?).env_clear().envs(environment(job));
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().expect("it is piped")).lines();
    let mut finished = Finished::default();
    let mut is_complete = false;
    while let Some(line) = lines.next_line().await? {
        let response = match serde_json::from_str(&line)? {
            Line::Output(Output::Summary(text)) => {
                finished.summary.push(text.clone());
                Response::Text(text)
            }
            Line::Output(Output::MountPoint(path)) => {
                finished.mount_point = Some(path.into());
                continue;
            }
            Line::Output(Output::Complete) => {
                is_complete = true;
                continue;
            }
            Line::Output(Output::Found(entry)) => {
                finished.found.push(*entry);
                continue;
            }
            Line::Output(Output::Note(text)) => Response::Text(text),
            Line::Output(Output::Percent(percent)) => Response::Progress {
                sentence: "backup".into(),
                percent: Some(percent),
                rate_bytes_per_s: None,
                seconds_left: None,
            },
            Line::Failed(message, kind) => {
                if tokio::time::timeout(EXIT_TIMEOUT, child.wait()).await.is_err() {
                    node.hung_backups.remaining().push((job.directory.clone(), child));
                }
                return Err(if is_complete {
                    BackupError::Retention(message)
                } else {
                    BackupError::Reported { message, kind }
                });
            }
            Line::Damaged(cause) => return Err(BackupError::Damaged(cause)),
            Line::Done => return Ok(finished),
        };
        out.send(response).await;
    }
    Err(BackupError::Died(child.wait().await?))
}

/// The variables of the child. Those of the daemon must not override the settings of a backup target.
fn environment(job: &Job) -> Vec<(OsString, OsString)> {
    let mut all = Vec::from_iter(backup::environment());
    if let Some(file) = &job.credentials {
        all.retain(|(name, _)| name.as_encoded_bytes().starts_with(b"SSL_CERT_"));
        all.push(("AWS_SHARED_CREDENTIALS_FILE".into(), file.into()));
    }
    // The caller repeats these tasks, and should get the cause of a failure before its timeout.
    if matches!(job.task, Some(Task::List | Task::ListResource | Task::Find | Task::Delete)) {
        all.push(("AWS_MAX_ATTEMPTS".into(), "5".into()));
    }
    all
}

/// Takes one backup for the daemon if `program`, the first word of the command line, says that this process is its child. Call it
/// at the start of `main`.
#[must_use]
pub fn run_as_backup_worker(program: &OsStr) -> Option<ExitCode> {
    (program == WORKER_NAME).then(|| run_worker(&env::args_os().nth(1).unwrap_or_default()))
}

fn run_worker(argument: &OsStr) -> ExitCode {
    let send = |line: Line| {
        // Without the daemon, the backup's next request fails.
        let _ = writeln!(io::stdout(), "{}", serde_json::to_string(&line).expect("all keys are text"));
    };
    let work = || -> anyhow::Result<()> {
        let (daemon, job): (Daemon, Job) = serde_json::from_slice(argument.as_encoded_bytes())?;
        let check: fn(&Location) -> anyhow::Result<()> = match job.task {
            Some(Task::ListResource) => |_| Ok(()),
            _ => check_exists,
        };
        backup::take(&daemon, &job, check, &|output| send(Line::Output(output)))
    };
    let (line, exit) = match work() {
        Ok(()) => (Line::Done, ExitCode::SUCCESS),
        Err(error) if error.is::<backup::check::Damaged>() => (Line::Damaged(error.to_string()), ExitCode::FAILURE),
        Err(error) => {
            let kind = error.downcast_ref::<Error>().map_or(ErrorKind::Failed, |it| it.kind);
            (Line::Failed(format!("{error:#}"), kind), ExitCode::FAILURE)
        }
    };
    send(line);
    exit
}

/// Fails with the advice for a directory that is missing, or that the daemon's user or sandbox cannot write to.
fn check_exists(location: &Location) -> anyhow::Result<()> {
    if let Location::Directory(directory) = location {
        let parent = directory.parent().filter(|_| directory.ends_with(backup::listing::ON_DEMAND));
        check_writable(parent.unwrap_or(directory)).map_err(Error::from)?;
    }
    Ok(())
}
