//! Runs the program under the name of one of Pacemaker's tools, which resource agents call.
//!
//! `pacemaker::agent_tools` parses the command line and formats the output. The daemon supplies the data.

mod status_file;
#[cfg_attr(not(feature = "full"), path = "demo_build/xpath.rs")]
mod xpath;

use std::io::Write;

use anyhow::{anyhow, bail};
use shimai_control::{self as control, Response, Verb};
use shimai_pacemaker::agent_tools::{Invocation, OutputStyle, Tool, ToolOutput, ToolReply, ToolRequest};

use super::arguments;
use crate::client::send_request;

/// Pacemaker's exit code for a generic error.
const EXIT_FAILED: u8 = 1;

/// Pacemaker's exit code for an unreachable daemon. Agents conclude that the cluster is not running.
const EXIT_DISCONNECTED: u8 = 102;

/// Runs the tool and returns its exit code.
pub(super) fn run(tool: Tool, arguments: &[String]) -> u8 {
    let instance = std::env::var("OCF_RESOURCE_INSTANCE").ok();
    let output = match Invocation::parse(tool, arguments, instance.as_deref()) {
        Ok(Invocation::Text(text)) => success(text),
        Ok(Invocation::Request(request, style)) => call(&request, &style),
        Ok(Invocation::CibSelection(selection)) => match call(&ToolRequest::Cib, &OutputStyle::Whole) {
            ToolOutput { text, exit: 0, .. } => xpath::select(&text, &selection.xpath, selection.has_children),
            failed => failed,
        },
        Ok(Invocation::StatusFile(file)) => status_file::run(tool.name(), arguments, &file),
        Err(output) => output,
    };
    let _ = std::io::stdout().write_all(crate::administer::escaped_on_terminal(&output.text).as_bytes());
    if !output.complaint.is_empty() {
        remark!("{}", output.complaint);
    }
    output.exit
}

fn success(text: String) -> ToolOutput {
    ToolOutput { text, complaint: String::new(), exit: 0 }
}

fn failure(error_message: String, exit: u8) -> ToolOutput {
    ToolOutput { text: String::new(), complaint: error_message, exit }
}

/// Sends a request to the daemon and formats the reply.
fn call(request: &ToolRequest, style: &OutputStyle) -> ToolOutput {
    match call_daemon(request) {
        Ok(response) => style.print(&response),
        // Agents search the error for these two words.
        Err(error) => failure(format!("not connected: {error}"), EXIT_DISCONNECTED),
    }
}

fn call_daemon(request: &ToolRequest) -> anyhow::Result<ToolReply> {
    const NO_REPLY: &str = "shimaid closed the connection without a reply";
    let common = arguments(Vec::new()).map_err(|error| anyhow!(error.message))?.common;
    let mut admin_request = control::Request::new(Verb::AgentTool, None);
    admin_request.options.words = vec![serde_json::to_string(request)?];
    let mut responses = send_request(&common.socket(), admin_request, common.deadline(false))?;
    loop {
        match responses.next_response()? {
            Some(Response::Text(text)) => return Ok(serde_json::from_str(&text)?),
            Some(Response::Progress { .. }) => {}
            Some(other) => bail!(other.complaint().unwrap_or_else(|| NO_REPLY.into())),
            None => bail!(NO_REPLY),
        }
    }
}
