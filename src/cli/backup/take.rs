//! The `backup` command.

use std::cell::RefCell;
use std::io::Stderr;

use anyhow::Result;

use super::{Backup, daemon};
use crate::backup::{Job, Output, take};
use crate::cli::arguments::Common;
use crate::cli::progress::{Progress, ProgressLine};

pub(in crate::cli) fn backup(common: &Common, options: &Backup) -> Result<u8> {
    let job = Job {
        resource: options.resource.clone(),
        directory: options.folder.clone(),
        is_full: options.full,
        if_preferred: options.if_preferred,
        keep: common.added.keep_backups,
    };
    let (daemon, printer) = (daemon(common), Printer::new("backup"));
    take(&daemon, &job, &|output| printer.print(output)).map(|()| 0)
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
