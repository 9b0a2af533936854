//! The `backup` command.

use std::cell::RefCell;
use std::io::Stderr;

use anyhow::Result;

use super::{Backup, daemon};
use crate::backup::{FORWARD_COMMAND, Job, Output, take};
use crate::cli::administer::print_failure;
use crate::cli::arguments::Common;
use crate::cli::client::{manager_request, send_request};
use crate::cli::progress::{Progress, ProgressLine};
use crate::control::Response;
use crate::model::state::DiskState;

pub(in crate::cli) fn backup(common: &Common, options: &Backup) -> Result<u8> {
    let job = Job {
        resource: options.resource.clone(),
        directory: options.folder.clone(),
        is_full: options.full,
        if_preferred: options.if_preferred,
        keep: common.added.keep_backups,
    };
    let (daemon, printer) = (daemon(common), Printer::new("backup"));
    let has_data =
        daemon.status(&job.resource).is_ok_and(|status| status.volumes.iter().all(|it| it.disk == DiskState::UpToDate));
    if !has_data
        && !job.if_preferred
        && let Some(exit) = on_primary(common, &job, &printer)?
    {
        return Ok(exit);
    }
    take(&daemon, &job, &|output| printer.print(output)).map(|()| 0)
}

/// Has the Primary take the backup, and returns the exit code. `None` if the daemon does not forward it.
fn on_primary(common: &Common, job: &Job, printer: &Printer) -> Result<Option<u8>> {
    let json = serde_json::to_string(&Job { directory: std::path::absolute(&job.directory)?, ..job.clone() })?;
    let mut responses =
        send_request(&common.socket(), manager_request([FORWARD_COMMAND, &json]), common.deadline(true))?;
    let mut exit = None;
    while let Some(response) = responses.next_response()? {
        match response {
            Response::Text(text) => {
                exit = Some(0);
                printer.print(Output::Summary(text));
            }
            Response::Progress { percent: Some(percent), .. } => printer.print(Output::Percent(percent)),
            // Before any output, the backup on this node gives the better reason. An older daemon fails in that way too.
            failure @ (Response::Refused { .. } | Response::Failed { .. }) if exit.is_some() => {
                let _ = printer.line.borrow_mut().clear();
                exit = Some(print_failure(&mut std::io::stderr(), &job.resource, failure));
            }
            _ => {}
        }
    }
    Ok(exit)
}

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
            Output::Percent(percent) => {
                let (sentence, percent) = (self.activity, Some(percent));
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
