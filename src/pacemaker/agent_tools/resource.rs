//! The command line of `crm_resource`.

use super::error::UsageError;
use super::options::{ParsedOptions, TakesValue, ToolOption};
use super::{Invocation, OutputStyle, ToolOutput, ToolRequest};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flag {
    Resource,
    Node,
    Locate,
    Cleanup,
    Ban,
    Move,
    Clear,
    Get,
    Set,
    Delete,
    Value,
    Meta,
    Utilization,
    Operations,
    Quiet,
    Ignored,
}

const OPTIONS: &[ToolOption<Flag>] = &[
    (Flag::Resource, 'r', &["resource"], TakesValue::Yes),
    (Flag::Node, 'N', &["node"], TakesValue::Yes),
    (Flag::Node, 'H', &["host-uname"], TakesValue::Yes),
    (Flag::Locate, 'W', &["locate"], TakesValue::No),
    (Flag::Cleanup, 'C', &["cleanup"], TakesValue::No),
    (Flag::Cleanup, 'R', &["refresh"], TakesValue::No),
    (Flag::Ban, 'B', &["ban"], TakesValue::No),
    (Flag::Move, 'M', &["move"], TakesValue::No),
    (Flag::Clear, 'U', &["clear"], TakesValue::No),
    (Flag::Get, 'g', &["get-parameter"], TakesValue::Yes),
    (Flag::Set, 'p', &["set-parameter"], TakesValue::Yes),
    (Flag::Delete, 'd', &["delete-parameter"], TakesValue::Yes),
    (Flag::Value, 'v', &["parameter-value"], TakesValue::Yes),
    (Flag::Meta, 'm', &["meta"], TakesValue::No),
    (Flag::Utilization, 'z', &["utilization"], TakesValue::No),
    (Flag::Operations, 'O', &["list-operations"], TakesValue::No),
    (Flag::Operations, 'o', &["list-all-operations"], TakesValue::No),
    (Flag::Quiet, 'Q', &["quiet"], TakesValue::No),
    (Flag::Ignored, 'V', &["verbose"], TakesValue::No),
    (Flag::Ignored, 'f', &["force"], TakesValue::No),
];

/// `instance` is the resource whose agent calls the tool. It is the default for `--resource`.
pub(super) fn parse(arguments: &[String], instance: Option<&str>) -> Result<Invocation, UsageError> {
    let options = ParsedOptions::parse(arguments, OPTIONS)?;
    let named = options.value(Flag::Resource);
    let node = options.value(Flag::Node);
    let service = || named.clone().or_else(|| instance.map(str::to_owned)).ok_or(UsageError::NoResource);
    let request_with = |request, style| Ok(Invocation::Request(request, style));
    if options.has(Flag::Locate) {
        let style = OutputStyle::Places { service: service()?, is_plain: options.has(Flag::Quiet) };
        return request_with(ToolRequest::Locate { service: service()? }, style);
    }
    if options.has(Flag::Ban) {
        return request_with(ToolRequest::Ban { service: service()?, node }, OutputStyle::Silent);
    }
    if options.has(Flag::Move) || options.has(Flag::Clear) {
        return Ok(command(if options.has(Flag::Move) { "move" } else { "clear" }, service()?, node));
    }
    if let Some(name) = options.value(Flag::Get) {
        return Ok(get(&options, service()?, name));
    }
    if let Some(name) = options.value(Flag::Set) {
        let value = options.value(Flag::Value).ok_or(UsageError::NoParameterValue)?;
        return Ok(set(&options, service()?, &name, &value));
    }
    if let Some(name) = options.value(Flag::Delete) {
        return Ok(set(&options, service()?, &name, ""));
    }
    if options.has(Flag::Operations) {
        return Ok(Invocation::Request(ToolRequest::Operations { service: named, node }, OutputStyle::Whole));
    }
    if options.has(Flag::Cleanup) {
        return request_with(ToolRequest::Cleanup { service: named, node }, OutputStyle::Silent);
    }
    Err(UsageError::NoCommand)
}

fn get(options: &ParsedOptions<Flag>, service: String, name: String) -> Invocation {
    let style = |default| OutputStyle::Value { scope: None, name: name.clone(), default };
    // Pacemaker exits with 0 if the attribute is not set.
    if options.has(Flag::Utilization) {
        return Invocation::Request(
            ToolRequest::Utilization { service, name: name.clone() },
            style(Some(String::new())),
        );
    }
    if options.has(Flag::Meta) {
        return Invocation::Request(ToolRequest::Meta { service, name: name.clone() }, style(Some(String::new())));
    }
    Invocation::Request(ToolRequest::Parameter { service, name: name.clone() }, style(None))
}

/// An empty value removes the attribute.
fn set(options: &ParsedOptions<Flag>, service: String, name: &str, value: &str) -> Invocation {
    let verb = match (options.has(Flag::Utilization), options.has(Flag::Meta)) {
        (true, _) => "utilization",
        (false, true) => "meta",
        (false, false) => "update",
    };
    command(verb, service, Some(format!("{name}={value}")))
}

fn command(verb: &str, service: String, argument: Option<String>) -> Invocation {
    let arguments = ["resource".into(), verb.into(), service].into_iter().chain(argument).collect();
    Invocation::Request(ToolRequest::Command { words: arguments }, OutputStyle::Silent)
}

/// Formats the reply to `--locate`.
pub(super) fn format_locations(service: &str, is_plain: bool, format_locations: &[(String, bool)]) -> ToolOutput {
    if format_locations.is_empty() && !is_plain {
        return ToolOutput::text(format!("resource {service} is NOT running\n"));
    }
    let line = |(node, is_promoted): &(String, bool)| match (is_plain, is_promoted) {
        (true, _) => format!("{node}\n"),
        (false, true) => format!("resource {service} is running on: {node} Promoted\n"),
        (false, false) => format!("resource {service} is running on: {node}\n"),
    };
    ToolOutput::text(format_locations.iter().map(line).collect::<String>())
}
