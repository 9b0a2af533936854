//! Commands for cluster properties, and for showing the whole configuration.

use super::draft::Draft;
use super::error::WordError;
use super::options::{PROPERTIES, find, set_property};
use super::phrase::Phrase;
use super::{Outcome, hazard, render, table};
use crate::cib;

/// `property set NAME=VALUE...`
pub(super) fn set(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    phrase.flag("--force");
    let pairs = phrase.pairs();
    if pairs.is_empty() {
        return Err(phrase.missing("NAME=VALUE"));
    }
    let names: Vec<&str> = pairs.iter().map(|pair| pair.name).collect();
    for pair in &pairs {
        let hint = set_property(&mut draft.configuration, *pair)?;
        draft.hints.extend(hint);
    }
    for hazard in hazard::hazards(&draft.configuration) {
        if hazard.property.is_some_and(|property| names.contains(&property)) {
            draft.hint(format!("{} ({})", hazard.sentence, hazard.id));
        }
    }
    Ok(Outcome::Changed(format!("{} was set", names.join(", "))))
}

/// `property unset NAME...`
pub(super) fn unset(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let words = phrase.rest("a cluster property")?;
    for word in &words {
        let row = find(PROPERTIES, word.text);
        let row = row.ok_or_else(|| word.unknown("cluster property", PROPERTIES.iter().map(|row| row.name)))?;
        (row.unset)(&mut draft.configuration);
    }
    Ok(Outcome::Changed(format!("{} was reset to its default", super::resource::list(&words))))
}

/// `property show [NAME...] [--all]`
pub(super) fn show(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let is_whole = phrase.flag("--all") | phrase.flag("--defaults");
    let names = if phrase.peek().is_some() { phrase.rest("an option")? } else { Vec::new() };
    if let Some(strange) = names.iter().find(|word| find(PROPERTIES, word.text).is_none()) {
        return Err(strange.unknown("cluster property", PROPERTIES.iter().map(|row| row.name)));
    }
    let mut lines = Vec::new();
    for row in PROPERTIES {
        let said = (row.show)(&draft.configuration);
        let is_asked = names.iter().any(|word| word.text == row.name);
        match said {
            _ if !names.is_empty() && !is_asked => {}
            Some(value) => lines.push(format!("{}={}", row.name, shimai_model::text::single_line(&value))),
            None if is_whole || is_asked => lines.push(format!("{}={} (default)", row.name, row.default)),
            None => {}
        }
    }
    Ok(Outcome::Text(lines.join("\n")))
}

/// `property defaults`
pub(super) fn defaults(_: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let lines = PROPERTIES.iter().map(|row| format!("{}={}  {}", row.name, row.default, row.sentence));
    Ok(Outcome::Text(lines.collect::<Vec<_>>().join("\n")))
}

/// `config show [--xml] [--secrets]`
pub(super) fn configuration(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let (is_xml, has_secrets) = (phrase.flag("--xml"), phrase.flag("--secrets"));
    let shown = if has_secrets { draft.configuration.clone() } else { render::without_secrets(&draft.configuration) };
    Ok(Outcome::Text(if is_xml { cib::write(&shown) } else { render::render(&shown).join("\n") }))
}

/// `config lint`
pub(super) fn lint(draft: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let found = hazard::hazards(&draft.configuration);
    Ok(Outcome::Text(found.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")))
}

/// `resource config [ID]`
pub(super) fn resources(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let shown = render::without_secrets(&draft.configuration);
    let Some(_) = phrase.peek() else {
        return Ok(Outcome::Text(render::with_inheritance(&shown, &shown.services).join("\n")));
    };
    let service = draft.service(phrase.next("a resource")?)?.id.clone();
    let root = super::draft::root(&shown.services, &service);
    Ok(Outcome::Text(render::with_inheritance(&shown, root.map_or(&[], std::slice::from_ref)).join("\n")))
}

/// `help [WORD]...`
pub(super) fn help(_: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    if phrase.flag("--page") {
        return Ok(Outcome::Text(table::manual()));
    }
    let words = if phrase.peek().is_some() { phrase.rest("a word")? } else { Vec::new() };
    let words: Vec<String> = words.iter().map(|word| word.text.to_owned()).collect();
    Ok(Outcome::Text(table::help(&words)))
}
