//! The `alert` commands, which configure health alerts, and programs to run on cluster events.

use std::collections::BTreeSet;
use std::mem::discriminant;

use super::arguments::{Argument, ArgumentCursor, Pair};
use super::draft::Draft;
use super::error::CommandError;
use super::repeats::{Listed, add_once, exists};
use super::{HandlerOutcome, SECRET_MASK, without_secrets};
use crate::configuration::health_alert::{
    CA_BUNDLE_OPTION, Channel, FROM_OPTION, SENDMAIL_OPTION, is_mail_address, is_webhook_url,
};
use crate::configuration::option_value::ALERT_KINDS;
use crate::configuration::{Alert, Configuration, Recipient};

/// Handles the command `alert create mail=ADDRESS|webhook=URL|path=PATH [id=ID] [options NAME=VALUE...] [meta NAME=VALUE...]`.
pub(super) fn create(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let mut alert = Alert::default();
    let mut values = Vec::new();
    let mut chosen = None;
    for pair in cursor.pairs() {
        let channel = match pair.name {
            "id" => {
                alert.id = draft.new_name(Argument { index: pair.index, text: pair.value })?;
                continue;
            }
            "path" => channel_of_path(pair)?,
            "mail" => {
                for value in pair.value.split(',') {
                    values.push(recipient_value(&Channel::Mail, Pair { value, ..pair })?);
                }
                Channel::Mail
            }
            "webhook" => {
                values.push(recipient_value(&Channel::Webhook, pair)?);
                Channel::Webhook
            }
            _ => return Err(pair.unknown("option here", ["mail", "webhook", "path", "id"])),
        };
        if chosen.as_ref().is_some_and(|earlier| discriminant(earlier) != discriminant(&channel)) {
            return Err(cursor.surplus(Argument { index: pair.index, text: pair.name }));
        }
        chosen = Some(channel);
    }
    alert.channel = chosen.ok_or_else(|| cursor.missing("mail=ADDRESS, webhook=URL or path=PATH"))?;
    parse_details(&mut alert, cursor)?;
    let Channel::Program(path) = alert.channel.clone() else { return Ok(add_health_alert(draft, alert, values)) };
    Ok(add_once(draft, alert, "alert", |id| format!("{path} will be run for cluster events, as alert {id}")))
}

/// Adds a health alert with its recipients, unless the command has no id and repeats an earlier one.
fn add_health_alert(draft: &mut Draft, mut alert: Alert, values: Vec<String>) -> HandlerOutcome {
    if alert.id.is_empty() {
        let has_values =
            |stored: &Alert| values.iter().all(|value| stored.recipients.iter().any(|it| it.value == *value));
        if let Some(stored) = draft.configuration.alerts.iter().find(|it| alert.repeats(it) && has_values(it)) {
            return exists(&stored.id);
        }
        alert.id = draft.unused(if alert.channel == Channel::Mail { "mail-alert" } else { "webhook-alert" });
    }
    let id = alert.id.clone();
    let position = draft.configuration.alerts.len();
    draft.configuration.alerts.push(alert);
    for value in values {
        let recipient = Recipient { id: draft.unused(&format!("{id}-recipient")), value };
        let recipients = &mut draft.configuration.alerts[position].recipients;
        if recipients.iter().all(|it| it.value != recipient.value) {
            recipients.push(recipient);
        }
    }
    HandlerOutcome::Changed(format!(
        "alert {id} will send the changes of the health; try it with `shimai alert test {id}`"
    ))
}

fn channel_of_path(pair: Pair<'_>) -> Result<Channel, CommandError> {
    let channel = Channel::from(pair.value.to_owned());
    if channel.is_program() { absolute_path(pair).map(Channel::Program) } else { Ok(channel) }
}

fn absolute_path(pair: Pair<'_>) -> Result<String, CommandError> {
    pair.read(pair.value.starts_with('/').then(|| pair.value.to_owned()), "an absolute path")
}

/// Checks a recipient of an alert that has this channel. A program takes any text.
fn recipient_value(channel: &Channel, pair: Pair<'_>) -> Result<String, CommandError> {
    match channel {
        Channel::Mail if !is_mail_address(pair.value) => {
            pair.read(None, "a mail address such as ops@example.org, or a local user")
        }
        // The error does not repeat the URL, because scripts log their errors.
        Channel::Webhook if pair.value != SECRET_MASK && !is_webhook_url(pair.value) => {
            Pair { value: SECRET_MASK, ..pair }
                .read(None, "a URL such as https://HOST/PATH, in ASCII and without spaces")
        }
        _ => Ok(pair.value.to_owned()),
    }
}

/// Checks an option of an alert that has this channel. A program takes any option.
fn option_value(channel: &Channel, pair: Pair<'_>) -> Result<String, CommandError> {
    match (channel, pair.name) {
        (Channel::Program(_), _) => Ok(pair.value.to_owned()),
        (Channel::Mail, FROM_OPTION) => recipient_value(channel, pair),
        (Channel::Mail, SENDMAIL_OPTION) | (Channel::Webhook, CA_BUNDLE_OPTION) => absolute_path(pair),
        (Channel::Mail, _) => Err(pair.unknown("option here", [FROM_OPTION, SENDMAIL_OPTION])),
        (Channel::Webhook, _) => Err(pair.unknown("option here", [CA_BUNDLE_OPTION])),
    }
}

fn alert<'a>(draft: &'a mut Draft, argument: Argument<'_>) -> Result<&'a mut Alert, CommandError> {
    let unknown = argument.unknown("alert", draft.configuration.alerts.iter().map(|alert| alert.id.clone()));
    draft.configuration.alerts.iter_mut().find(|alert| alert.id == argument.text).ok_or(unknown)
}

/// Handles the command `alert update ID [path=PATH] [options NAME=VALUE...] [meta NAME=VALUE...]`.
pub(super) fn update(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let argument = cursor.next("an alert")?;
    let alert = alert(draft, argument)?;
    for pair in cursor.pairs() {
        match pair.name {
            "path" if alert.channel.is_program() => alert.channel = Channel::Program(absolute_path(pair)?),
            // The recipients of one channel are invalid in another, and a program would show a webhook's secret.
            "path" if pair.value != alert.channel.path() => {
                return pair.read(None, "the present path; create another alert to replace a mail or a webhook");
            }
            "path" => {}
            _ => return Err(pair.unknown("option here", ["path"])),
        }
    }
    parse_details(alert, cursor)?;
    Ok(HandlerOutcome::Changed(format!("{} was updated", argument.text)))
}

fn parse_details(alert: &mut Alert, cursor: &mut ArgumentCursor<'_>) -> Result<(), CommandError> {
    loop {
        if cursor.take_if("options") {
            for pair in cursor.pairs() {
                match pair.value {
                    "" => alert.variables.remove(pair.name),
                    _ => alert.variables.insert(pair.name.to_owned(), option_value(&alert.channel, pair)?),
                };
            }
        } else if cursor.take_if("meta") {
            cursor.pairs().into_iter().try_for_each(|pair| set(alert, pair))?;
        } else {
            return Ok(());
        }
    }
}

fn set(alert: &mut Alert, pair: Pair<'_>) -> Result<(), CommandError> {
    match pair.name {
        "timeout" => alert.timeout = pair.parse()?,
        "enabled" => alert.is_enabled = pair.parse()?,
        _ if !alert.channel.is_program() => return Err(pair.unknown("alert option", ["timeout", "enabled"])),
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

/// Handles the command `alert remove ID...`.
pub(super) fn remove(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let ids = cursor.rest("an alert")?;
    for id in &ids {
        alert(draft, *id)?;
        draft.configuration.alerts.retain(|alert| alert.id != id.text);
    }
    Ok(HandlerOutcome::Changed(format!("{} was removed", super::resource::join_arguments(&ids))))
}

/// Handles the command `alert recipient add ALERT value=VALUE [id=ID]`.
pub(super) fn recipient_add(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    let argument = cursor.next("an alert")?;
    let channel = alert(draft, argument)?.channel.clone();
    let mut id = None;
    let mut value = None;
    for pair in cursor.pairs() {
        match pair.name {
            "id" => id = Some(draft.new_name(Argument { index: pair.index, text: pair.value })?),
            "value" => value = Some(recipient_value(&channel, pair)?),
            _ => return Err(pair.unknown("option here", ["value", "id"])),
        }
    }
    let value = value.ok_or_else(|| cursor.missing("value=VALUE"))?;
    if let Some(stored) = alert(draft, argument)?.recipients.iter().find(|it| id.is_none() && it.value == value) {
        return Ok(exists(&stored.id));
    }
    let id = id.unwrap_or_else(|| draft.unused(&format!("{}-recipient", argument.text)));
    let message = match channel {
        Channel::Mail | Channel::Webhook => format!("alert {} will also send to recipient {id}", argument.text),
        Channel::Program(_) => format!("{} will be run for {value}, as recipient {id}", argument.text),
    };
    alert(draft, argument)?.recipients.push(Recipient { id, value });
    Ok(HandlerOutcome::Changed(message))
}

/// Handles the command `alert recipient remove RECIPIENT...`.
pub(super) fn recipient_remove(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    let ids = cursor.rest("a recipient")?;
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
    Ok(HandlerOutcome::Changed(format!("{} was removed", super::resource::join_arguments(&ids))))
}

/// Handles the command `alert list`.
pub(super) fn list(draft: &mut Draft, _: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let alerts = Configuration { alerts: draft.configuration.alerts.clone(), ..Configuration::default() };
    Ok(HandlerOutcome::Text(super::render(&without_secrets(&alerts)).join("\n")))
}

#[cfg(test)]
mod tests;
