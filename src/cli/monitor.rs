//! `status --watch`: the status, drawn anew whenever it is another one.
//!
//! It outlasts the daemon, and says so meanwhile: an old picture must not be taken for the present. The terminal's modes are not
//! changed, so there is nothing to restore however it ends.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use super::administer::{Rendering, width};
use super::arguments::Arguments;
use super::client::answered;
use super::language::translated;
use crate::control::{Request, Response};
use crate::io::{clock, date::date};

/// How often the daemon is asked.
const LOOK: Duration = Duration::from_secs(1);

/// For how long a picture stays that the daemon does not confirm, unless `--timeout` says it.
const PATIENCE: Duration = Duration::from_secs(5);

/// To the upper left corner, and away with all that is below.
const CLEAR: &str = "\x1b[H\x1b[J";

/// Ends only when nobody reads any more.
pub(super) fn watch(arguments: &Arguments, request: &Request) -> anyhow::Result<u8> {
    let (mut out, mut shown) = (io::stdout(), None);
    loop {
        let picture = look(arguments, request).unwrap_or_else(|error| translated(&format!("No status: {error}\n")));
        if shown.as_ref() != Some(&picture) {
            let begin = if out.is_terminal() { CLEAR } else { "\n" };
            let since = translated(&format!("Since {}:", date(clock::time_of_day().as_secs())));
            write!(out, "{begin}{since}\n{picture}")?;
            out.flush()?;
            shown = Some(picture);
        }
        clock::pause(LOOK);
    }
}

fn look(arguments: &Arguments, request: &Request) -> anyhow::Result<String> {
    let rendering = Rendering::of(&arguments.command, width(io::stdout()), io::stdout().is_terminal());
    let patience = arguments.common.timeout.map_or(PATIENCE, Duration::from_secs);
    let text = |response| match response {
        Response::Status(resources) => rendering.render(&resources, &arguments.common.socket()),
        Response::Text(lines) | Response::Done { sentence: Some(lines) } => translated(&lines) + "\n",
        _ => String::new(),
    };
    Ok(answered(&arguments.common.socket(), request.clone(), patience)?.into_iter().map(text).collect())
}
