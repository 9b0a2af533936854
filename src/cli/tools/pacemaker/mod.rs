//! Runs the program under the name of one of Pacemaker's tools, which resource agents call.
//!
//! `cluster::agent::tools` parses the command line and formats the output. The daemon supplies the data.

mod status_file;
mod xpath;

use std::io::Write;

use serde::Serialize;

use super::arguments;
use crate::cli::client::ask;
use crate::cluster::agent::tools::{Asked, Invocation, Output, Reply, Request, Style};
use crate::control::{self, Response, Verb};

/// Pacemaker's exit code for a generic error.
const EXIT_FAILED: u8 = 1;

/// Pacemaker's exit code for an unreachable daemon. Agents conclude that the cluster is not running.
const EXIT_DISCONNECTED: u8 = 102;

/// Runs the tool `program` and returns its exit code.
pub(super) fn run(program: &str, words: &[String]) -> u8 {
    let instance = std::env::var("OCF_RESOURCE_INSTANCE").ok();
    let output = match Invocation::parse(program, words, instance.as_deref()) {
        Ok(Invocation::Basic(Asked::Text(text))) => success(text),
        Ok(Invocation::Basic(Asked::Request(request, style))) => call(&request, &style),
        Ok(Invocation::Query(query, style)) => call(&query, &style),
        Ok(Invocation::CibSelection(selection)) => match call(&Request::Cib, &Style::Whole) {
            Output { text, exit: 0, .. } => xpath::select(&text, &selection.xpath, selection.has_children),
            failed => failed,
        },
        Ok(Invocation::StatusFile(file)) => status_file::run(program, words, &file),
        Ok(other) => failure(format!("not supported: {other:?}"), EXIT_FAILED),
        Err(output) => output,
    };
    let _ = std::io::stdout().write_all(crate::cli::administer::escaped_on_terminal(&output.text).as_bytes());
    if !output.complaint.is_empty() {
        remark!("{}", output.complaint);
    }
    output.exit
}

fn success(text: String) -> Output {
    Output { text, complaint: String::new(), exit: 0 }
}

fn failure(complaint: String, exit: u8) -> Output {
    Output { text: String::new(), complaint, exit }
}

/// Sends a request to the daemon and formats the reply.
fn call(request: &impl Serialize, style: &Style) -> Output {
    match reply(request) {
        Ok(reply) => style.print(&reply),
        // Agents search the error for these two words.
        Err(error) => failure(format!("not connected: {error}"), EXIT_DISCONNECTED),
    }
}

fn reply(request: &impl Serialize) -> Result<Reply, String> {
    const NO_REPLY: &str = "shimaid closed the connection without a reply";
    let common = arguments(Vec::new()).map_err(|complaint| complaint.sentence)?.common;
    let mut asked = control::Request::new(Verb::AgentTool, None);
    asked.options.words = vec![serde_json::to_string(request).map_err(|error| error.to_string())?];
    let mut answer = ask(&common.socket(), asked, common.deadline(false)).map_err(|error| error.to_string())?;
    loop {
        match answer.next_response().map_err(|error| error.to_string())? {
            Some(Response::Text(text)) => return serde_json::from_str(&text).map_err(|error| error.to_string()),
            Some(Response::Progress { .. }) => {}
            Some(other) => return Err(other.complaint().unwrap_or_else(|| NO_REPLY.into())),
            None => return Err(NO_REPLY.into()),
        }
    }
}
