//! `crm_mon` that keeps an HTML file of the status current, for the `ClusterMon` agent.

use std::io;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use quick_xml::escape::escape;
use shimai_io::{clock, files};
use shimai_pacemaker::agent_tools::{OutputStyle, StatusFile, ToolOutput, ToolRequest};

use super::{EXIT_FAILED, call, failure, success};

/// Set in the environment of the background process, so that it does not start another one.
const IS_BACKGROUND: &str = "SHIMAI_STATUS_FILE_WRITER";

pub(super) fn run(program: &str, arguments: &[String], file: &StatusFile) -> ToolOutput {
    if let Some(interval) = file.interval.filter(|_| std::env::var_os(IS_BACKGROUND).is_some()) {
        loop {
            clock::pause(interval);
            // A full disk can be temporary, so the next round tries again.
            let _ = write(&file.path);
        }
    }
    // The first write happens in the foreground, so that a bad path fails the agent's start.
    if let Err(error) = write(&file.path) {
        return failure(format!("cannot write {}: {error}", file.path), EXIT_FAILED);
    }
    match file.interval.map(|_| start_background(program, arguments, file.pid_file.as_deref())) {
        Some(Err(error)) => failure(format!("cannot start {program} in the background: {error}"), EXIT_FAILED),
        _ => success(String::new()),
    }
}

fn write(path: &str) -> io::Result<()> {
    let ToolOutput { text, complaint: error_message, .. } =
        call(&ToolRequest::Status { is_xml: false }, &OutputStyle::Whole);
    let status = escape(text + &error_message);
    let page =
        format!("<!DOCTYPE html>\n<meta charset=\"utf-8\">\n<title>Cluster Status</title>\n<pre>{status}</pre>\n");
    files::replace(Path::new(path), page.as_bytes())
}

fn start_background(program: &str, arguments: &[String], pid_file: Option<&str>) -> io::Result<()> {
    let mut command = Command::new(std::env::current_exe()?);
    command.arg0(program).args(arguments).env(IS_BACKGROUND, "1").process_group(0);
    let mut child = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    let Some(path) = pid_file else { return Ok(()) };
    files::replace(Path::new(path), format!("{}\n", child.id()).as_bytes()).map_err(|error| {
        let _ = child.kill();
        io::Error::new(error.kind(), format!("{path}: {error}"))
    })
}
