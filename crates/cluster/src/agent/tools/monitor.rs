//! The command lines of `crm_mon` and `crm_simulate`.

use std::time::Duration;

use super::options::{Given, Row, Value};
use super::{Asked, Invocation, Query, Request, Style};
use crate::words::spelling::Spelled;

/// How often `crm_mon --daemonize` rewrites its file unless `--interval` is given.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flag {
    LegacyXml,
    Format,
    HtmlFile,
    OutputFile,
    Daemonize,
    PidFile,
    Interval,
    Live,
    Ignored,
}

const MONITOR: &[Row<Flag>] = &[
    (Flag::LegacyXml, 'X', &["as-xml"], Value::No),
    (Flag::Format, '-', &["output-as"], Value::Yes),
    (Flag::HtmlFile, 'h', &["as-html"], Value::Yes),
    (Flag::OutputFile, '-', &["output-to"], Value::Yes),
    (Flag::Daemonize, 'd', &["daemonize"], Value::No),
    (Flag::PidFile, 'p', &["pid-file"], Value::Yes),
    (Flag::Interval, 'i', &["interval"], Value::Yes),
    // These choose sections. The output always has all of them.
    (Flag::Ignored, '1', &["one-shot"], Value::No),
    (Flag::Ignored, 'r', &["inactive"], Value::No),
    (Flag::Ignored, 'n', &["group-by-node"], Value::No),
    (Flag::Ignored, 'A', &["show-node-attributes"], Value::No),
    (Flag::Ignored, 'R', &["show-detail"], Value::No),
    (Flag::Ignored, 'f', &["failcounts"], Value::No),
    (Flag::Ignored, '-', &["include", "exclude"], Value::Yes),
    (Flag::Ignored, 'V', &["verbose"], Value::No),
];

const SIMULATE: &[Row<Flag>] = &[
    (Flag::Live, 'L', &["live-check"], Value::No),
    (Flag::Ignored, 's', &["show-scores"], Value::No),
    (Flag::Ignored, 'R', &["run"], Value::No),
    (Flag::Ignored, 'V', &["verbose"], Value::No),
];

/// `crm_mon` that writes the status as HTML to a file, as the `ClusterMon` agent calls it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StatusFile {
    /// The file to write.
    pub path: String,
    /// How often a background process rewrites the file. `None`: write it once and exit.
    pub interval: Option<Duration>,
    /// The file that receives the process id of the background process.
    pub pid_file: Option<String>,
}

/// `crm_mon`.
pub(super) fn parse(words: &[String]) -> Result<Invocation, String> {
    let given = Given::read(words, MONITOR)?;
    let format = given.value(Flag::Format);
    let html_file = given.value(Flag::OutputFile).filter(|_| format.as_deref() == Some("html"));
    if let Some(path) = html_file.or_else(|| given.value(Flag::HtmlFile)) {
        let interval = if given.has(Flag::Daemonize) { Some(interval(&given)?) } else { None };
        return Ok(Invocation::StatusFile(StatusFile { path, interval, pid_file: given.value(Flag::PidFile) }));
    }
    if given.has(Flag::Daemonize) || given.value(Flag::OutputFile).is_some_and(|path| path != "-") {
        return Err("--daemonize and --output-to need --output-as=html and a file".into());
    }
    let is_xml = match format.as_deref() {
        None if given.has(Flag::LegacyXml) => return Ok(Invocation::Query(Query::LegacyStatusXml, Style::Whole)),
        None | Some("text") => false,
        Some("xml") => true,
        Some(other) => return Err(format!("--output-as is text or xml, or html with --output-to, not {other:?}")),
    };
    Ok(Invocation::Basic(Asked::Request(Request::Status { is_xml }, Style::Whole)))
}

fn interval(given: &Given<Flag>) -> Result<Duration, String> {
    let Some(text) = given.value(Flag::Interval) else { return Ok(DEFAULT_INTERVAL) };
    let interval = Duration::read(&text).ok_or_else(|| format!("--interval needs a duration, not {text:?}"))?;
    Ok(interval.max(Duration::from_secs(1)))
}

/// `crm_simulate`, which agents call to learn whether actions are pending.
pub(super) fn simulate(words: &[String]) -> Result<Invocation, String> {
    match Given::read(words, SIMULATE)?.has(Flag::Live) {
        true => Ok(Invocation::Query(Query::Transition, Style::Whole)),
        false => Err("only --live-check is supported; see shimai simulate".into()),
    }
}
