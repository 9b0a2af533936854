//! Warns before a command stops a volume as a side effect.
//!
//! On a terminal the user can still cancel. A script continues, so that its exit codes do not depend on a prediction.

use std::io::{self, IsTerminal};
use std::time::Duration;

use shimai_cluster::commands::DRY_RUN;
use shimai_control::private_request::{Preview, PrivateRequest};
use shimai_control::{Request, Verb};

use super::arguments::Common;
use super::client::request_text;
use super::confirmation::require_confirmation;

/// The command is sent without a warning if the daemon needs longer for its prediction.
const PREVIEW_TIMEOUT: Duration = Duration::from_secs(3);

/// Prints which volumes `request` would stop. Returns the exit code if the user cancels.
pub(super) fn confirm(common: &Common, request: &Request) -> Result<(), u8> {
    let is_interactive = io::stdin().is_terminal() && io::stderr().is_terminal();
    let preview = match request.verb {
        Verb::Shutdown => Preview::Shutdown,
        Verb::Detach => Preview::Detach { resource: request.resource.clone() },
        Verb::Cluster if request.options.words.iter().any(|word| word == DRY_RUN) => return Ok(()),
        // The daemon's reply to these commands begins with the same warnings.
        Verb::Cluster if is_interactive => {
            Preview::Command(request.options.words.iter().filter(|it| *it != super::json::OPTION).cloned().collect())
        }
        _ => return Ok(()),
    };
    let command = preview.words();
    let question = PrivateRequest::Preview(preview).encode();
    // The command itself reports a refusal or an unreachable daemon.
    let Ok(Ok(text)) = request_text(&common.socket(), question, Some(PREVIEW_TIMEOUT)) else { return Ok(()) };
    let warnings: Vec<String> = text.lines().map(str::to_owned).collect();
    if is_interactive {
        return require_confirmation(&warnings, "Continue?", &command.join(" "));
    }
    warnings.iter().for_each(|warning| remark!("{warning}"));
    Ok(())
}
