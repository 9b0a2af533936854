//! `--json` for cluster commands, `why`, `lint`, `top` and `simulate`.
//!
//! Standard output gets one JSON object, also after an error. Standard error and the exit code are as without the option.

use serde::Serialize;
use serde_json::{Value, json};
use shimai_api::{ApiError, ErrorKind};
use shimai_control::Response;
use shimai_model::text::printable;

use super::administer::print_failure;
use super::arguments::{Arguments, Command};
use super::client::{ClientError, ResponseStream};
use super::monitoring::MonitoringCommand;

/// The option, as an argument of a cluster command.
pub(super) const OPTION: &str = "--json";

/// Whether the command line asks for this form of output.
pub(super) fn is_requested(arguments: &Arguments) -> bool {
    match &arguments.command {
        Command::Manager(group) => group.words.iter().any(|word| word == OPTION),
        Command::Why(options) => options.json,
        Command::Lint(options) => options.json,
        Command::Simulate(options) => options.json,
        Command::Watching(MonitoringCommand::Top { json, .. }) => *json,
        _ => false,
    }
}

/// Prints the output of a command.
pub(super) fn print(output: &impl Serialize) {
    emit!("{}", printable(&serde_json::to_string_pretty(output).expect("all keys are text")));
}

/// Prints an error that the client has found itself.
pub(super) fn print_error(kind: ErrorKind, message: impl ToString, exit_code: u8) {
    let mut error = ApiError::new(kind, message.to_string());
    error.exit_code = exit_code;
    print(&json!({ "error": error }));
}

/// The kind of an error that has ended a command before the daemon's reply did.
pub(super) fn kind_of(error: &anyhow::Error) -> ErrorKind {
    match error.downcast_ref::<ClientError>() {
        Some(ClientError::Unreachable { .. } | ClientError::OutOfReach { .. }) => ErrorKind::Unavailable,
        Some(_) => ErrorKind::OutcomeUnknown,
        None => ErrorKind::Failed,
    }
}

/// Reports the failure of a query for which the daemon has sent no JSON, and returns the exit code.
pub(super) fn report_failure(failure: Response, is_json: bool) -> u8 {
    report("shimai", failure, is_json.then_some(ErrorKind::Unavailable))
}

fn report(subject: &str, failure: Response, kind: Option<ErrorKind>) -> u8 {
    let message = failure.complaint().unwrap_or_default();
    let exit = print_failure(&mut std::io::stderr(), subject, failure);
    if let Some(kind) = kind {
        print_error(if exit == ErrorKind::Invalid.exit_code() { ErrorKind::Invalid } else { kind }, message, exit);
    }
    exit
}

/// Prints the object that the daemon sends in parts, and returns the exit code.
pub(super) fn print_reply(mut reply: ResponseStream, subject: &str) -> anyhow::Result<u8> {
    let mut text = String::new();
    let mut failure = None;
    while let Some(response) = reply.next_response()? {
        match response {
            Response::Text(part) => text += &part,
            Response::Refused { .. } | Response::Failed { .. } => failure = Some(response),
            _ => {}
        }
    }
    match (serde_json::from_str::<Value>(&text), failure) {
        // The request has timed out, or the daemon does not know the option.
        (Err(_), Some(failure)) => Ok(report(subject, failure, Some(ErrorKind::OutcomeUnknown))),
        (Err(_), None) => anyhow::bail!("shimaid sent an unexpected reply"),
        (Ok(output), failure) => {
            // `cluster status` is formatted already, and keeps the order of its keys.
            if text.contains('\n') {
                emit!("{}", printable(&text))
            } else {
                print(&output)
            }
            Ok(failure.map_or(0, |failure| report(subject, failure, None)))
        }
    }
}
