//! `status --watch`: redraws the status whenever it changes.
//!
//! It keeps running while the daemon is down and shows an error meanwhile, so that a stale status is not mistaken for
//! the current one. It does not change terminal modes, so nothing needs restoring on exit.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use shimai_control::{Request, Response};
use shimai_io::{clock, date::date};

use super::administer::{StatusFormat, width};
use super::arguments::Arguments;
use super::client::collect_responses;
use super::language::translated;

/// The interval for polling the daemon.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The default timeout for a status request, which limits how long a stale status stays on screen.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// The escape sequence that moves the cursor home and clears the screen.
const CLEAR_SCREEN: &str = "\x1b[H\x1b[J";

/// Runs `status --watch`. Returns only if writing to standard output fails.
pub(super) fn watch(arguments: &Arguments, request: &Request) -> anyhow::Result<u8> {
    let mut out = io::stdout();
    let mut shown = None;
    loop {
        let status_text =
            fetch_status(arguments, request).unwrap_or_else(|error| translated(&format!("No status: {error}\n")));
        if shown.as_ref() != Some(&status_text) {
            let begin = if out.is_terminal() { CLEAR_SCREEN } else { "\n" };
            let since = translated(&format!("Since {}:", date(clock::time_of_day().as_secs())));
            write!(out, "{begin}{since}\n{status_text}")?;
            out.flush()?;
            shown = Some(status_text);
        }
        clock::pause(POLL_INTERVAL);
    }
}

fn fetch_status(arguments: &Arguments, request: &Request) -> anyhow::Result<String> {
    let rendering = StatusFormat::of(&arguments.command, width(io::stdout()), io::stdout().is_terminal());
    let timeout = arguments.common.timeout.map_or(STATUS_TIMEOUT, Duration::from_secs);
    if let Some(summary) = super::status_summary::fetch(arguments, Some(timeout))? {
        return Ok(summary + "\n");
    }
    let text = |response| match response {
        Response::Status(resources) => rendering.render(&resources, &arguments.common.socket()),
        Response::Text(lines) | Response::Done { sentence: Some(lines) } => translated(&lines) + "\n",
        _ => String::new(),
    };
    Ok(collect_responses(&arguments.common.socket(), request.clone(), timeout)?.into_iter().map(text).collect())
}
