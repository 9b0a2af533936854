//! The command lines of `crm_mon` and `crm_simulate`.

use std::time::Duration;

use super::error::UsageError;
use super::options::{ParsedOptions, TakesValue, ToolOption};
use super::{Invocation, OutputStyle, ToolRequest};
use shimai_cluster::configuration::option_value::OptionValue;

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

const MONITOR_OPTIONS: &[ToolOption<Flag>] = &[
    (Flag::LegacyXml, 'X', &["as-xml"], TakesValue::No),
    (Flag::Format, '-', &["output-as"], TakesValue::Yes),
    (Flag::HtmlFile, 'h', &["as-html"], TakesValue::Yes),
    (Flag::OutputFile, '-', &["output-to"], TakesValue::Yes),
    (Flag::Daemonize, 'd', &["daemonize"], TakesValue::No),
    (Flag::PidFile, 'p', &["pid-file"], TakesValue::Yes),
    (Flag::Interval, 'i', &["interval"], TakesValue::Yes),
    // These choose sections. The output always has all of them.
    (Flag::Ignored, '1', &["one-shot"], TakesValue::No),
    (Flag::Ignored, 'r', &["inactive"], TakesValue::No),
    (Flag::Ignored, 'n', &["group-by-node"], TakesValue::No),
    (Flag::Ignored, 'A', &["show-node-attributes"], TakesValue::No),
    (Flag::Ignored, 'R', &["show-detail"], TakesValue::No),
    (Flag::Ignored, 'f', &["failcounts"], TakesValue::No),
    (Flag::Ignored, '-', &["include", "exclude"], TakesValue::Yes),
    (Flag::Ignored, 'V', &["verbose"], TakesValue::No),
];

const SIMULATE_OPTIONS: &[ToolOption<Flag>] = &[
    (Flag::Live, 'L', &["live-check"], TakesValue::No),
    (Flag::Ignored, 's', &["show-scores"], TakesValue::No),
    (Flag::Ignored, 'R', &["run"], TakesValue::No),
    (Flag::Ignored, 'V', &["verbose"], TakesValue::No),
];

/// `crm_mon` that writes the status as HTML to a file, as the `ClusterMon` agent calls it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatusFile {
    /// The file to write.
    pub path: String,
    /// How often a background process rewrites the file. `None`: write it once and exit.
    pub interval: Option<Duration>,
    /// The file that receives the process id of the background process.
    pub pid_file: Option<String>,
}

/// Parses the command-line arguments of `crm_mon`.
pub(super) fn parse(arguments: &[String]) -> Result<Invocation, UsageError> {
    let options = ParsedOptions::parse(arguments, MONITOR_OPTIONS)?;
    let format = options.value(Flag::Format);
    let html_file = options.value(Flag::OutputFile).filter(|_| format.as_deref() == Some("html"));
    if let Some(path) = html_file.or_else(|| options.value(Flag::HtmlFile)) {
        let interval = if options.has(Flag::Daemonize) { Some(interval(&options)?) } else { None };
        return Ok(Invocation::StatusFile(StatusFile { path, interval, pid_file: options.value(Flag::PidFile) }));
    }
    if options.has(Flag::Daemonize) || options.value(Flag::OutputFile).is_some_and(|path| path != "-") {
        return Err(UsageError::NoHtmlFile);
    }
    let is_xml = match format.as_deref() {
        None if options.has(Flag::LegacyXml) => {
            return Ok(Invocation::Request(ToolRequest::LegacyStatusXml, OutputStyle::Whole));
        }
        None | Some("text") => false,
        Some("xml") => true,
        Some(other) => return Err(UsageError::OutputFormat { other: other.into() }),
    };
    Ok(Invocation::Request(ToolRequest::Status { is_xml }, OutputStyle::Whole))
}

fn interval(options: &ParsedOptions<Flag>) -> Result<Duration, UsageError> {
    let Some(text) = options.value(Flag::Interval) else { return Ok(DEFAULT_INTERVAL) };
    let interval = Duration::read(&text).ok_or_else(|| UsageError::Interval { text: text.clone() })?;
    Ok(interval.max(Duration::from_secs(1)))
}

/// `crm_simulate`, which agents call to learn whether actions are pending.
pub(super) fn parse_simulate(arguments: &[String]) -> Result<Invocation, UsageError> {
    match ParsedOptions::parse(arguments, SIMULATE_OPTIONS)?.has(Flag::Live) {
        true => Ok(Invocation::Request(ToolRequest::Transition, OutputStyle::Whole)),
        false => Err(UsageError::OnlyLiveCheck),
    }
}
