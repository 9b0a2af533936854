//! The `alert` commands, which configure programs to run on cluster events.

use std::collections::BTreeSet;

use super::Outcome;
use super::draft::Draft;
use super::error::WordError;
use super::phrase::{Pair, Phrase, Word};
use super::spelling::ALERT_KINDS;
use crate::configuration::{Alert, Recipient};

/// `alert create path=PATH [id=ID] [options NAME=VALUE...] [meta NAME=VALUE...]`
pub(super) fn create(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let mut alert = Alert::default();
    for pair in phrase.pairs() {
        match pair.name {
            "id" => alert.id = draft.fresh(Word { at: pair.at, text: pair.value })?,
            "path" => alert.path = path(pair)?,
            _ => return Err(pair.unknown("option here", ["path", "id"])),
        }
    }
    if alert.path.is_empty() {
        return Err(phrase.missing("path=PATH"));
    }
    if alert.id.is_empty() {
        alert.id = draft.unused("alert");
    }
    details(&mut alert, phrase)?;
    let sentence = format!("{} will be run for cluster events, as alert {}", alert.path, alert.id);
    draft.configuration.alerts.push(alert);
    Ok(Outcome::Changed(sentence))
}

fn path(pair: Pair<'_>) -> Result<String, WordError> {
    pair.read(pair.value.starts_with('/').then(|| pair.value.to_owned()), "an absolute path")
}

fn alert<'a>(draft: &'a mut Draft, word: Word<'_>) -> Result<&'a mut Alert, WordError> {
    let unknown = word.unknown("alert", draft.configuration.alerts.iter().map(|alert| alert.id.clone()));
    draft.configuration.alerts.iter_mut().find(|alert| alert.id == word.text).ok_or(unknown)
}

/// `alert update ID [path=PATH] [options NAME=VALUE...] [meta NAME=VALUE...]`
pub(super) fn update(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let word = phrase.next("an alert")?;
    let alert = alert(draft, word)?;
    for pair in phrase.pairs() {
        match pair.name {
            "path" => alert.path = path(pair)?,
            _ => return Err(pair.unknown("option here", ["path"])),
        }
    }
    details(alert, phrase)?;
    Ok(Outcome::Changed(format!("{} was updated", word.text)))
}

fn details(alert: &mut Alert, phrase: &mut Phrase<'_>) -> Result<(), WordError> {
    loop {
        if phrase.follows("options") {
            for pair in phrase.pairs() {
                match pair.value {
                    "" => alert.variables.remove(pair.name),
                    value => alert.variables.insert(pair.name.to_owned(), value.to_owned()),
                };
            }
        } else if phrase.follows("meta") {
            phrase.pairs().into_iter().try_for_each(|pair| set(alert, pair))?;
        } else {
            return Ok(());
        }
    }
}

fn set(alert: &mut Alert, pair: Pair<'_>) -> Result<(), WordError> {
    match pair.name {
        "timeout" => alert.timeout = pair.spelled()?,
        "enabled" => alert.is_enabled = pair.spelled()?,
        "timestamp-format" => alert.timestamp_format = pair.value.to_owned(),
        "kinds" => {
            let kind = |name: &str| ALERT_KINDS.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind);
            let kinds: Option<BTreeSet<_>> = pair.value.split(',').map(kind).collect();
            alert.kinds = pair.read(kinds, "a comma-separated list of nodes, fencing, resources and attributes")?;
        }
        _ => return Err(pair.unknown("alert option", ["timeout", "enabled", "timestamp-format", "kinds"])),
    }
    Ok(())
}

/// `alert remove ID...`
pub(super) fn remove(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let ids = phrase.rest("an alert")?;
    for id in &ids {
        alert(draft, *id)?;
        draft.configuration.alerts.retain(|alert| alert.id != id.text);
    }
    Ok(Outcome::Changed(format!("{} was removed", super::resource::list(&ids))))
}

/// `alert recipient add ALERT value=VALUE [id=ID]`
pub(super) fn recipient_add(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let word = phrase.next("an alert")?;
    alert(draft, word)?;
    let (mut id, mut value) = (None, None);
    for pair in phrase.pairs() {
        match pair.name {
            "id" => id = Some(draft.fresh(Word { at: pair.at, text: pair.value })?),
            "value" => value = Some(pair.value.to_owned()),
            _ => return Err(pair.unknown("option here", ["value", "id"])),
        }
    }
    let value = value.ok_or_else(|| phrase.missing("value=VALUE"))?;
    let id = id.unwrap_or_else(|| draft.unused(&format!("{}-recipient", word.text)));
    let sentence = format!("{} will be run for {value}, as recipient {id}", word.text);
    alert(draft, word)?.recipients.push(Recipient { id, value });
    Ok(Outcome::Changed(sentence))
}

/// `alert recipient remove RECIPIENT...`
pub(super) fn recipient_remove(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let ids = phrase.rest("a recipient")?;
    for id in &ids {
        let all = draft.configuration.alerts.iter().flat_map(|alert| &alert.recipients);
        let known: Vec<String> = all.map(|recipient| recipient.id.clone()).collect();
        if !known.iter().any(|known| known == id.text) {
            return Err(id.unknown("recipient", known));
        }
        for alert in &mut draft.configuration.alerts {
            alert.recipients.retain(|recipient| recipient.id != id.text);
        }
    }
    Ok(Outcome::Changed(format!("{} was removed", super::resource::list(&ids))))
}
