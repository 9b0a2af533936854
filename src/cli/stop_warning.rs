//! Warns before a command stops a volume as a side effect.
//!
//! On a terminal the user can still cancel. A script continues, so that its exit codes do not depend on a prediction.

use std::io::{self, IsTerminal};
use std::time::Duration;

use shimai_cluster::commands::DRY_RUN;
use shimai_control::{PREVIEW_COMMAND, Request, Verb};

use super::arguments::Common;
use super::client::run_manager_command;
use super::confirmation::require_confirmation;

/// The command is sent without a warning if the daemon needs longer for its prediction.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(3);

/// Prints which volumes `request` would stop. Returns the exit code if the user cancels.
pub(super) fn confirm(common: &Common, request: &Request) -> Result<(), u8> {
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    let command: Vec<&str> = match request.verb {
        Verb::Shutdown => vec!["shutdown"],
        Verb::Detach => std::iter::once("detach").chain(request.resource.as_deref()).collect(),
        Verb::Cluster if request.options.words.iter().any(|word| word == DRY_RUN) => return Ok(()),
        // The daemon's reply to these commands begins with the same warnings.
        Verb::Cluster if is_interactive => {
            request.options.words.iter().map(String::as_str).filter(|it| *it != super::json::OPTION).collect()
        }
        _ => return Ok(()),
    };
    let words = std::iter::once(PREVIEW_COMMAND).chain(command.iter().copied());
    // The command itself reports a refusal or an unreachable daemon.
    let Ok(Ok(text)) = run_manager_command(&common.socket(), words, Some(PREVIEW_TIMEOUT)) else { return Ok(()) };
    let warnings: Vec<String> = text.lines().map(str::to_owned).collect();
    if is_interactive {
        return require_confirmation(&warnings, "Continue?", &command.join(" "));
    }
    warnings.iter().for_each(|warning| remark!("{warning}"));
    Ok(())
}
