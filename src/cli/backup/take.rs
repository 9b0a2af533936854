//! The `backup` command.

use std::cell::RefCell;
use std::io::Stderr;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::storage::output::in_backticks;
use anyhow::{Context, Result, bail};
use shimai_api::{ErrorKind, ForwardBackup, Reply, Request, build};
use shimai_backup::encryption::read_recipients;
use shimai_backup::requests::DaemonRequest;
use shimai_backup::{CopyIsBehind, Job, Location, Output, take};
use shimai_model::Error;
use shimai_model::state::DiskState;

use super::continuation::progress;
use super::{Backup, daemon};
use crate::arguments::Common;
use crate::progress::{Progress, ProgressLine};
use crate::storage;

pub(crate) fn backup(common: &Common, options: &Backup) -> Result<u8> {
    let (resource, snapshot) = options.resource.split_once('@').unzip();
    let recipients = options.encrypt_to.iter().map(|it| read_recipients(it)).collect::<Result<Vec<_>>>()?;
    let job = Job {
        resource: resource.unwrap_or(&options.resource).to_owned(),
        snapshot: snapshot.map(str::to_owned),
        recipients: recipients.concat(),
        ends_encryption: options.no_encryption,
        accepts_old_data: options.force,
        directory: options.folder.clone(),
        is_full: options.full,
        if_preferred: options.if_preferred,
        keep: options.keep,
        stall_seconds: options.stall_seconds,
        ..Job::default()
    };
    let daemon = daemon(common);
    let printer = Printer::new("backup");
    if options.adopt_backups {
        let name = &job.resource;
        daemon
            .require::<()>(name, &DaemonRequest::AdoptBackups)
            .with_context(|| format!("cannot adopt backups for {name}"))?;
    }
    let status = daemon.status(&job.resource);
    if job.if_preferred && status.is_err() && is_only_on_other_nodes(common, &job.resource) {
        tell!("{}: skipping the backup on this node: it has no copy", job.resource);
        return Ok(0);
    }
    let has_data = status.is_ok_and(|status| status.volumes.iter().all(|it| it.disk == DiskState::UpToDate));
    let may_forward = !job.if_preferred;
    // Only the daemon knows which nodes have a snapshot.
    if (!has_data || job.snapshot.is_some()) && may_forward && on_primary(common, &job, &printer)? {
        return Ok(0);
    }
    match take(&daemon, &job, |_| Ok(()), &|output| printer.print(output)) {
        Err(error) if error.is::<CopyIsBehind>() && may_forward && on_primary(common, &job, &printer)? => Ok(0),
        result => result.map(|()| 0),
    }
}

/// Whether the cluster has this volume, and this node has no copy of it.
fn is_only_on_other_nodes(common: &Common, name: &str) -> bool {
    let Ok(progress) = progress(&daemon(common), name) else { return false };
    let view = storage::fetch_view(&common.socket(), common.deadline(false)).unwrap_or_default();
    view.volumes.iter().any(|it| it.name == name && it.copies.iter().all(|copy| copy.node != progress.node))
}

/// Has the Primary or a node with the snapshot take the backup. Returns false if the daemon does not forward it.
fn on_primary(common: &Common, job: &Job, printer: &Printer) -> Result<bool> {
    let volume = job.resource.clone();
    let directory = Location::parse(&job.directory)?.absolute().to_string();
    // JSON cannot carry another path.
    if directory.contains(char::REPLACEMENT_CHARACTER) {
        return Ok(false);
    }
    let request = Request::ForwardBackup(build!(ForwardBackup {
        volume,
        snapshot: job.snapshot.clone(),
        directory,
        full: job.is_full,
        keep: job.keep,
        stall_seconds: job.stall_seconds,
        recipients: job.recipients.clone(),
        no_encryption: job.ends_encryption
    }));
    let reply = storage::call(&common.socket(), &request, common.deadline(true), &mut |progress| {
        progress.percent.into_iter().for_each(|percent| printer.print(Output::Percent(percent)));
    });
    match reply {
        Ok(Reply::Change(change)) => {
            change.lines().for_each(|line| printer.print(Output::Summary(line.to_owned())));
            Ok(change.changed)
        }
        // A daemon before 0.5.0 does not know the field.
        Err(error) if error.kind == ErrorKind::Invalid && job.snapshot.is_some() => Ok(false),
        Err(error) if error.kind == ErrorKind::NotFound => {
            bail!(Error::of(error.kind, error.message).with_next_line(error.next.as_deref()))
        }
        Err(error) if error.kind != ErrorKind::Unsupported => match &error.next {
            Some(next) => bail!("{error}; see {}", in_backticks(next)),
            None => Err(error.into()),
        },
        _ => Ok(false),
    }
}

/// Whether the daemon has started this command, and reads its progress as lines of JSON.
pub(super) static REPORTS_TO_DAEMON: AtomicBool = AtomicBool::new(false);

/// Prints the lines and the progress of a backup or a restore. Progress is optional, so its write errors are ignored.
pub(super) struct Printer {
    activity: &'static str,
    line: RefCell<ProgressLine<Stderr>>,
}

impl Printer {
    pub(super) fn new(activity: &'static str) -> Self {
        Self { activity, line: RefCell::new(ProgressLine::on_stderr(80)) }
    }

    pub(super) fn print(&self, output: Output) {
        let mut line = self.line.borrow_mut();
        let _ = line.clear();
        match output {
            Output::Summary(text) => tell!("{text}"),
            Output::Note(text) => remark!("{text}"),
            Output::MountPoint(_) | Output::Complete | Output::Found(_) => {}
            Output::Percent(_) if REPORTS_TO_DAEMON.load(Ordering::Relaxed) => {
                emit!("{}", serde_json::to_string(&output).expect("it has no maps"));
            }
            Output::Percent(percent) => {
                let sentence = self.activity;
                let percent = Some(percent);
                let _ = line.show(&Progress { sentence, percent, rate_bytes_per_s: None, seconds_left: None });
            }
        }
    }
}

impl Drop for Printer {
    fn drop(&mut self) {
        let _ = self.line.get_mut().clear();
    }
}
