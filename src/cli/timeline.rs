//! `shimai timeline`: prints past cluster events and follows new ones.
//!
//! The daemon sends the events as structured values. The CLI formats them, in the user's language, with the phrases in
//! `cluster::state::timeline`.

use std::io::Write;
use std::time::Duration;

use anyhow::Context;
use shimai_cluster::commands;
use shimai_cluster::commands::{AdminOperation, ParsedCommand, Since, TimelineOptions};
use shimai_cluster::configuration::Configuration;
use shimai_cluster::state::timeline::{TimelineEvent, format_events, format_with_causes};
use shimai_cluster::status::Timestamp;
use shimai_control::Response;
use shimai_io::{clock, date::date};
use shimai_model::text::single_line;

use super::arguments::Common;
use super::client::run_manager_command;
use super::json;
use super::language::{output_language, translate_template};

/// Exit code: invalid arguments.
const EXIT_USAGE: u8 = 1;

/// The interval for polling new events.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs `timeline` and returns the exit code.
pub(super) fn timeline(common: &Common, arguments: &[String]) -> anyhow::Result<u8> {
    let TimelineOptions { mut after, since, language, is_once, is_json, has_causes } =
        match commands::read(&Configuration::default(), arguments) {
            Ok(ParsedCommand::Admin(AdminOperation::Timeline(style))) => style,
            Ok(_) => anyhow::bail!("invalid timeline arguments"),
            Err(error) => {
                remark!("shimai: {error}\nnext: shimai timeline --help");
                if arguments.iter().any(|it| it == json::OPTION) {
                    json::print_error(error.kind(), error, EXIT_USAGE);
                }
                return Ok(EXIT_USAGE);
            }
        };
    let wording = |phrase: &str| translate_template(language.unwrap_or_else(output_language), phrase);
    let since = match since {
        None => Timestamp(0),
        Some(Since::Date(date)) => date,
        Some(Since::Ago(ago)) => Timestamp(clock::time_of_day().saturating_sub(ago).as_secs()),
    };
    loop {
        let mut events = match fetch_events(common, after)? {
            Ok(events) => events,
            Err(failure) => return Ok(json::report_failure(failure, is_json)),
        };
        after = events.last().map_or(after, |last| last.number);
        events.retain(|event| event.at >= since);
        let lines: Vec<String> = match is_json {
            true => events.iter().map(TimelineEvent::json).collect(),
            false => {
                let rendered =
                    if has_causes { format_with_causes(&events, &wording) } else { format_events(&events, &wording) };
                rendered.into_iter().map(|(at, words)| format!("{}  {words}", date(at.0))).collect()
            }
        };
        let mut out = std::io::stdout().lock();
        lines.iter().try_for_each(|line| writeln!(out, "{}", single_line(line))).and_then(|()| out.flush())?;
        if is_once {
            return Ok(0);
        }
        clock::pause(POLL_INTERVAL);
    }
}

/// Fetches the events whose number is greater than `after`, or the daemon's failure response.
fn fetch_events(common: &Common, after: u64) -> anyhow::Result<Result<Vec<TimelineEvent>, Response>> {
    match run_manager_command(&common.socket(), ["timeline", "--after", &after.to_string()], common.deadline(false))? {
        Ok(text) => Ok(Ok(serde_json::from_str(&text).context("shimaid sent an unexpected reply")?)),
        Err(failure) => Ok(Err(failure)),
    }
}
