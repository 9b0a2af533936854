//! Commands for cluster properties, and for showing the whole configuration.

use super::arguments::ArgumentCursor;
use super::draft::Draft;
use super::error::CommandError;
use super::set_option::set_property;
use super::{HandlerOutcome, hazard, render, table};
use crate::cib;
use crate::configuration::options::{PROPERTIES, find};

/// Handles the command `property set NAME=VALUE...`.
pub(super) fn set(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    cursor.flag("--force");
    let pairs = cursor.pairs();
    if pairs.is_empty() {
        return Err(cursor.missing("NAME=VALUE"));
    }
    let names: Vec<&str> = pairs.iter().map(|pair| pair.name).collect();
    for pair in &pairs {
        let hint = set_property(&mut draft.configuration, *pair)?;
        draft.hints.extend(hint);
    }
    hint_hazards(draft, &names);
    Ok(HandlerOutcome::Changed(format!("{} was set", names.join(", "))))
}

/// Adds a hint for each hazard that one of the named properties causes.
fn hint_hazards(draft: &mut Draft, names: &[&str]) {
    for hazard in hazard::hazards(&draft.configuration) {
        if hazard.property.is_some_and(|property| names.contains(&property)) {
            draft.hint(format!("{} ({})", hazard.sentence, hazard.id));
        }
    }
}

/// Handles the command `property unset NAME...`.
pub(super) fn unset(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let arguments = cursor.rest("a cluster property")?;
    for argument in &arguments {
        let row = find(PROPERTIES, argument.text);
        let row = row.ok_or_else(|| argument.unknown("cluster property", PROPERTIES.iter().map(|row| row.name)))?;
        (row.unset)(&mut draft.configuration);
    }
    hint_hazards(draft, &arguments.iter().map(|argument| argument.text).collect::<Vec<_>>());
    Ok(HandlerOutcome::Changed(format!("{} was reset to its default", super::resource::join_arguments(&arguments))))
}

/// Handles the command `property show [NAME...] [--all]`.
pub(super) fn show(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let shows_all = cursor.flag("--all") | cursor.flag("--defaults");
    let names = if cursor.peek().is_some() { cursor.rest("an option")? } else { Vec::new() };
    if let Some(unknown) = names.iter().find(|argument| find(PROPERTIES, argument.text).is_none()) {
        return Err(unknown.unknown("cluster property", PROPERTIES.iter().map(|row| row.name)));
    }
    let mut lines = Vec::new();
    for row in PROPERTIES {
        let current = (row.show)(&draft.configuration);
        let is_requested = names.iter().any(|argument| argument.text == row.name);
        match current {
            _ if !names.is_empty() && !is_requested => {}
            Some(value) => lines.push(format!("{}={}", row.name, shimai_model::text::single_line(&value))),
            None if shows_all || is_requested => lines.push(format!("{}={} (default)", row.name, row.default)),
            None => {}
        }
    }
    Ok(HandlerOutcome::Text(lines.join("\n")))
}

/// Handles the command `property defaults`.
pub(super) fn defaults(_: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let lines = PROPERTIES.iter().map(|row| format!("{}={}  {}", row.name, row.default, row.sentence));
    Ok(HandlerOutcome::Text(lines.collect::<Vec<_>>().join("\n")))
}

/// Handles the command `config show [--xml] [--secrets]`.
pub(super) fn configuration(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    let is_xml = cursor.flag("--xml");
    let has_secrets = cursor.flag("--secrets");
    let shown = if has_secrets { draft.configuration.clone() } else { super::without_secrets(&draft.configuration) };
    Ok(HandlerOutcome::Text(if is_xml { cib::write(&shown) } else { render::render(&shown).join("\n") }))
}

/// Handles the command `config lint`.
pub(super) fn lint(draft: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let found = hazard::hazards(&draft.configuration);
    Ok(HandlerOutcome::Text(found.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")))
}

/// Handles the command `resource config [ID]`.
pub(super) fn resources(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let shown = super::without_secrets(&draft.configuration);
    let Some(_) = cursor.peek() else {
        return Ok(HandlerOutcome::Text(render::with_inheritance(&shown, &shown.services).join("\n")));
    };
    let service = draft.service(cursor.next("a resource")?)?.id.clone();
    let root = crate::configuration::tree::root(&shown.services, &service);
    Ok(HandlerOutcome::Text(render::with_inheritance(&shown, root.map_or(&[], std::slice::from_ref)).join("\n")))
}

/// Handles the command `help [WORD]...`.
pub(super) fn help(_: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    if cursor.flag("--page") {
        return Ok(HandlerOutcome::Text(table::manual()));
    }
    let arguments = if cursor.peek().is_some() { cursor.rest("a word")? } else { Vec::new() };
    let arguments: Vec<String> = arguments.iter().map(|argument| argument.text.to_owned()).collect();
    Ok(HandlerOutcome::Text(table::help(&arguments)))
}
