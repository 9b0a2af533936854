//! `shimai timeline`: prints past cluster events and follows new ones.
//!
//! The daemon sends the events as structured values. The CLI formats them, in the user's language, with the phrases in
//! `cluster::timeline`.

use std::io::Write;
use std::time::Duration;

use anyhow::Context;

use super::administer::complain;
use super::arguments::Common;
use super::client::manager_says;
use super::language::{spoken, wording};
use crate::cluster::configuration::Configuration;
use crate::cluster::status::Moment;
use crate::cluster::timeline::{Happening, tell, tell_with_causes};
use crate::cluster::words::{self, Command, Since, Telling, Wish};
use crate::control::Response;
use crate::io::{clock, date::date};
use crate::model::text::single_line;

/// Exit code: invalid arguments.
const EXIT_USAGE: u8 = 1;

/// The interval for polling new events.
const LOOK: Duration = Duration::from_millis(500);

/// Runs `timeline` and returns the exit code.
pub(super) fn timeline(common: &Common, typed: &[String]) -> anyhow::Result<u8> {
    let Telling { mut after, since, language, is_once, is_json, has_causes } =
        match words::read(&Configuration::default(), typed) {
            Ok(Command::Wish(Wish::Timeline(telling))) => telling,
            Ok(_) => anyhow::bail!("invalid timeline arguments"),
            Err(error) => {
                remark!("shimai: {error}\nnext: shimai timeline --help");
                return Ok(EXIT_USAGE);
            }
        };
    let wording = |phrase: &str| wording(language.unwrap_or_else(spoken), phrase);
    let since = match since {
        None => Moment(0),
        Some(Since::Date(date)) => date,
        Some(Since::Ago(ago)) => Moment(clock::time_of_day().saturating_sub(ago).as_secs()),
    };
    loop {
        let mut happenings = match news(common, after)? {
            Ok(happenings) => happenings,
            Err(failure) => return Ok(complain(&mut std::io::stderr(), "shimai", failure)),
        };
        after = happenings.last().map_or(after, |last| last.number);
        happenings.retain(|happening| happening.at >= since);
        let lines: Vec<String> = match is_json {
            true => happenings.iter().map(Happening::json).collect(),
            false => {
                let told =
                    if has_causes { tell_with_causes(&happenings, &wording) } else { tell(&happenings, &wording) };
                told.into_iter().map(|(at, words)| format!("{}  {words}", date(at.0))).collect()
            }
        };
        let mut out = std::io::stdout().lock();
        lines.iter().try_for_each(|line| writeln!(out, "{}", single_line(line))).and_then(|()| out.flush())?;
        if is_once {
            return Ok(0);
        }
        clock::pause(LOOK);
    }
}

/// Fetches the events whose number is greater than `after`, or the daemon's failure response.
fn news(common: &Common, after: u64) -> anyhow::Result<Result<Vec<Happening>, Response>> {
    match manager_says(&common.socket(), ["timeline", "--after", &after.to_string()], common.deadline(false))? {
        Ok(text) => Ok(Ok(serde_json::from_str(&text).context("shimaid sent an unexpected reply")?)),
        Err(failure) => Ok(Err(failure)),
    }
}
