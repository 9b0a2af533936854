//! The backups and restores that callers of the API start, such as the console. Each runs on one node, without its caller.
//!
//! ```text
//!   caller ──▶ any member ── Start ──▶ a node with the data or the backup ──▶ child process
//!                         ── Jobs ───▶ all online nodes
//! ```
//!
//! Invariant: a caller names no path of its own. It chooses among the [`locations`], and among the backups that a node has listed there.
//!
//! A job is only in its node's memory. The cluster log has what must outlast that: the record of an unfinished restore, and the events.

pub(crate) mod listing;
pub(crate) mod locations;
mod restore;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shimai_api::view::{BackupJobView, BackupJobsView, OperationState};
use shimai_api::{ErrorKind, build};
use shimai_backup::Job;
use shimai_cluster::catalog::{self, Edit};
use shimai_cluster::state::timeline::EventKind;
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_control::Response;
use shimai_io::clock;
use shimai_io::task::{boxed, spawn};
use shimai_io::watched::Watched;
use shimai_manager::Manager;
use shimai_manager::consensus::MemberCall;
use shimai_model::Error;
use shimai_model::text::single_line;
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

pub use self::restore::RESTORE_WORKER;
use super::backups;
use super::node::Node;
use crate::host::member_calls::{self, AskError, reply};
use crate::host::membership;
use crate::host::reply_sink::{LINES_MAX, ReplySink};

/// The topic of the member call that carries a [`Question`].
pub(crate) const TOPIC: &str = "backup-job";
/// How long a node may take to report its jobs.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the reply to a start waits for the end of the job. Most refusals come in this time, and so reach the caller directly.
const START_WAIT: Duration = Duration::from_secs(3);
const START_TIMEOUT: Duration = Duration::from_secs(30);
/// The jobs that run on a node at once. Each buffers about 50 MiB.
const RUNNING_MAX: usize = 4;
/// The jobs that a node remembers, and the lines that it keeps of each.
const KEPT_MAX: usize = 64;
const MESSAGES_MAX: usize = 12;
/// The characters of a result that the timeline stores.
const EVENT_CHARACTERS_MAX: usize = 500;

/// What a member asks a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Question {
    /// The reply is the node's jobs that concern this volume.
    Jobs(String),
    /// The reply is the entries of the volume's backups.
    List { volume: String, location: String },
    /// The reply is the job.
    Start(Start),
}

/// A job that has passed the checks of its request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Start {
    pub(crate) job: BackupJobView,
    /// The public keys for a backup.
    pub(crate) recipients: Vec<String>,
}

/// This node's running and recent jobs, oldest first.
#[derive(Debug)]
pub(crate) struct Jobs {
    all: Mutex<Vec<watch::Receiver<BackupJobView>>>,
    listings: Semaphore,
}

impl Default for Jobs {
    fn default() -> Self {
        Self { all: Mutex::default(), listings: Semaphore::new(listing::RUNNING_MAX) }
    }
}

impl Jobs {
    fn lock(&self) -> MutexGuard<'_, Vec<watch::Receiver<BackupJobView>>> {
        self.all.lock()
    }
}

/// Where a running job reports.
struct Reporter(watch::Sender<BackupJobView>);

impl Reporter {
    fn progress(&self, percent: f64) {
        self.0.send_modify(|job| job.percent = Some(percent as u8));
    }

    fn say(&self, line: String) {
        self.0.send_modify(|job| {
            job.messages.push(line);
            job.messages.drain(..job.messages.len().saturating_sub(MESSAGES_MAX));
        });
    }
}

/// The volume that a job reads or writes.
pub(crate) fn subject(job: &BackupJobView) -> &str {
    job.new_volume.as_deref().unwrap_or(&job.volume)
}

fn is_running(job: &BackupJobView) -> bool {
    job.state == OperationState::Running
}

/// Refuses `new` while one of `jobs` works on its volume.
pub(crate) fn check_is_idle(jobs: &[BackupJobView], new: &BackupJobView) -> Result<(), Error> {
    let name = subject(new);
    let Some(BackupJobView { node, .. }) = jobs.iter().find(|it| is_running(it) && subject(it) == name) else {
        return Ok(());
    };
    let message = format!("{node} is running a backup or a restore of {name}; try again when that has finished");
    Err(Error::of(ErrorKind::Busy, message))
}

/// Answers the request for the locations and the jobs of a volume, which may have been deleted.
pub(crate) async fn view(node: &Node, volume: &str) -> Result<BackupJobsView, Error> {
    catalog::check_name("volume", volume)?;
    let manager = membership::manager(node).await?;
    let state = manager.consensus().latest();
    let jobs = of_volume(&manager, &state, volume).await;
    Ok(build!(BackupJobsView { locations: locations::of_volume(&state.catalog, volume), jobs }))
}

/// The jobs that concern a volume, on the nodes that reply.
pub(crate) async fn of_volume(manager: &Arc<Manager>, state: &ClusterState, volume: &str) -> Vec<BackupJobView> {
    let online = nodes(state).filter(|node| catalog::is_online(state, node));
    let replies = ask_each::<Vec<BackupJobView>>(manager, online, &Question::Jobs(volume.into()), STATUS_TIMEOUT).await;
    let mut jobs = Vec::from_iter(replies.into_iter().flat_map(|(_, reply)| reply.unwrap_or_default()));
    jobs.sort_by_key(|job| job.started);
    jobs
}

pub(crate) async fn start_on_its_node(manager: &Manager, start: Start) -> Result<BackupJobView, Error> {
    let node = start.job.node.clone();
    member_calls::ask_on_topic(manager, &node, TOPIC, &Question::Start(start), START_TIMEOUT).await.map_err(|error| {
        match error {
            AskError::Refused(refusal) => refusal,
            AskError::NoReply(why) => {
                let message = format!("the command was forwarded to {node}, and its outcome is unknown: {why}");
                Error::of(ErrorKind::OutcomeUnknown, message).next("timeline")
            }
            error => Error::of(error.kind(), error.to_string()),
        }
    })
}

/// The members that are no arbiters.
fn nodes(state: &ClusterState) -> impl Iterator<Item = &String> {
    state.members.iter().filter(|(_, member)| member.kind == MemberKind::Node).map(|(name, _)| name)
}

/// Asks all `nodes` at once, and returns their replies in the order of their names.
async fn ask_each<'a, R: DeserializeOwned + Send + 'static>(
    manager: &Arc<Manager>,
    nodes: impl IntoIterator<Item = &'a String>,
    question: &Question,
    limit: Duration,
) -> Vec<(String, Result<R, AskError>)> {
    let calls = JoinSet::from_iter(nodes.into_iter().cloned().map(|node| {
        let manager = Arc::clone(manager);
        let question = question.clone();
        boxed(async move {
            let reply = member_calls::ask_on_topic(&manager, &node, TOPIC, &question, limit).await;
            (node, reply)
        })
    }));
    let mut replies = calls.join_all().await;
    replies.sort_by(|one, other| one.0.cmp(&other.0));
    replies
}

/// Replies to another member, or to this one.
pub(crate) async fn serve_call(node: &Arc<Node>, question: Question, call: MemberCall) {
    match question {
        Question::Jobs(volume) => {
            let mut jobs = Vec::from_iter(node.backup_jobs.lock().iter().map(Watched::current));
            jobs.retain(|job| job.volume == volume || subject(job) == volume);
            reply(call, Ok(jobs));
        }
        Question::List { volume, location } => reply(call, listing::list_here(node, volume, location).await),
        Question::Start(start) => reply(call, start_here(node, start).await),
    }
}

async fn start_here(node: &Arc<Node>, mut start: Start) -> Result<BackupJobView, Error> {
    start.job.started = clock::time_of_day().as_secs();
    let (sender, mut job) = watch::channel(start.job.clone());
    register(node, job.clone())?;
    spawn(run(Arc::clone(node), start, Reporter(sender)));
    let _ = timeout(START_WAIT, async { job.wait_for(|it| !is_running(it)).await.is_ok() }).await;
    Ok(job.current())
}

fn register(node: &Node, new: watch::Receiver<BackupJobView>) -> Result<(), Error> {
    let mut all = node.backup_jobs.lock();
    let running = Vec::from_iter(all.iter().map(Watched::current).filter(is_running));
    check_is_idle(&running, &new.current())?;
    if running.len() >= RUNNING_MAX {
        let name = node.name();
        let message = format!("{name} is running {RUNNING_MAX} backups and restores; try again when one has finished");
        return Err(Error::of(ErrorKind::Busy, message));
    }
    let surplus = (all.len() + 1).saturating_sub(KEPT_MAX);
    all.extract_if(.., |it| !is_running(&it.current())).take(surplus).for_each(drop);
    all.push(new);
    Ok(())
}

async fn run(node: Arc<Node>, start: Start, reporter: Reporter) {
    let result = match start.job.is_restore {
        true => restore::run(&node, &start.job, &reporter).await,
        false => back_up(&node, start, &reporter).await,
    };
    let state = if result.is_ok() { OperationState::Succeeded } else { OperationState::Failed };
    if let Err(error) = result {
        reporter.say(error.to_string());
        error.advice.iter().for_each(|advice| reporter.say(format!("next: {advice}")));
    }
    reporter.0.send_modify(|job| {
        job.state = state;
        job.ended = Some(clock::time_of_day().as_secs());
        tracing::info!(resource = job.volume, caller = job.caller, "a job has {state}: {}", job.messages.join("; "));
    });
}

async fn back_up(node: &Node, start: Start, reporter: &Reporter) -> Result<(), Error> {
    let Start { job: BackupJobView { volume, path, .. }, recipients } = start;
    let job = Job { resource: volume, directory: path.into(), recipients, waits: true, ..Job::default() };
    let (sender, mut responses) = mpsc::channel(LINES_MAX);
    let take = async { backups::take(node, &job, &ReplySink::new(sender, "")).await };
    let report = async {
        while let Some(response) = responses.recv().await {
            match response {
                Response::Progress { percent: Some(percent), .. } => reporter.progress(percent),
                Response::Text(line) => reporter.say(line),
                _ => {}
            }
        }
    };
    let (result, ()) = tokio::join!(take, report);
    let (kind, text) = match &result {
        Ok(finished) => (EventKind::BackupFinished, finished.summary.join("; ")),
        Err(error) => (EventKind::BackupFailed, error.to_string()),
    };
    let detail: String = single_line(&text).chars().take(EVENT_CHARACTERS_MAX).collect();
    if let Some(manager) = node.try_manager() {
        let add_event = |edit: &mut Edit<'_>| {
            edit.event(kind, &job.resource, node.name(), &detail);
            Ok(())
        };
        // The backup does not depend on its event.
        let _ = manager.update_catalog(add_event).await;
    }
    result.map(drop).map_err(|error| Error::new(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_running_job_on_the_same_volume_keeps_another_from_starting() {
        let job = |new_volume: Option<&str>, state| {
            build!(BackupJobView { volume: "data".into(), new_volume: new_volume.map(str::to_owned), state })
        };
        let new = job(None, OperationState::Running);
        assert!(
            check_is_idle(&[job(None, OperationState::Failed), job(Some("x"), OperationState::Running)], &new).is_ok()
        );
        assert_eq!(check_is_idle(std::slice::from_ref(&new), &new).unwrap_err().kind, ErrorKind::Busy);
    }
}
