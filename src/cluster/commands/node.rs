//! The `node` commands.

use std::collections::BTreeMap;

use super::HandlerOutcome;
use super::arguments::{Argument, ArgumentCursor};
use super::draft::Draft;
use super::error::{CommandError, Inapplicable};
use super::resource::set_utilization;
use crate::configuration::Node;
use crate::configuration::replication_network::{self, ReplicationNetwork};
use crate::configuration::topology::LevelTarget;

/// `node add NAME [id=ID]`: declares a node, so that a whole configuration can be saved as commands. Members are added
/// by `join`.
pub(super) fn add(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let name = cursor.next("a name for the node")?;
    let is_host = !name.text.is_empty() && name.text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
    name.value("the node", is_host.then_some(()), "a host name")?;
    let mut id = None;
    for pair in cursor.pairs() {
        match pair.name {
            "id" => id = Some(pair.read((!pair.value.is_empty()).then(|| pair.value.to_owned()), "a number")?),
            _ => return Err(pair.unknown("option here", ["id"])),
        }
    }
    let nodes = &draft.configuration.nodes;
    if let Some(known) = nodes.iter().find(|node| node.name == name.text) {
        return match id.is_none_or(|id| id == known.id) {
            true => Ok(HandlerOutcome::Changed(format!("{} is already defined", name.text))),
            false => Err(name.already_taken("a node")),
        };
    }
    let numbers = (1..).map(|number: usize| number.to_string());
    let id = id.unwrap_or_else(|| {
        let is_free = |id: &String| nodes.iter().all(|node| node.id != *id);
        let mut free = numbers.filter(is_free);
        free.next().expect("an unbounded range contains an unused number")
    });
    let attributes = BTreeMap::new();
    draft.configuration.nodes.push(Node { name: name.text.to_owned(), id, attributes, capacity: BTreeMap::new() });
    Ok(HandlerOutcome::Changed(format!("the node {} was added", name.text)))
}

/// Handles the command `node remove NAME`.
pub(super) fn remove(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let argument = cursor.next("a node")?;
    let name = draft.node(argument)?;
    let domain = draft.configuration.domains.iter().find(|it| it.members.len() == 1 && it.members.contains_key(&name));
    if let Some(domain) = domain {
        return Err(argument.inapplicable(Inapplicable::IsUsedBy(domain.id.clone())));
    }
    let configuration = &mut draft.configuration;
    configuration.nodes.retain(|node| node.name != name);
    configuration.locations.retain(|location| location.node != name);
    configuration.levels.retain(|level| level.target != LevelTarget::Node(name.clone()));
    for domain in &mut configuration.domains {
        domain.members.remove(&name);
    }
    Ok(HandlerOutcome::Changed(format!("the node {name} was removed")))
}

/// The nodes that the arguments name, or all nodes with `--all`.
fn selected_nodes(draft: &Draft, cursor: &mut ArgumentCursor<'_>) -> Result<Vec<String>, CommandError> {
    if cursor.flag("--all") {
        return Ok(draft.nodes());
    }
    cursor.rest("a node (or --all)")?.into_iter().map(|argument| draft.node(argument)).collect()
}

/// Sets an attribute of a node. An empty value removes it.
fn set(draft: &mut Draft, node: &str, name: &str, value: &str) {
    let known = draft.configuration.nodes.iter_mut().find(|it| it.name == node);
    let attributes = &mut known.expect("the node was looked up above").attributes;
    match value {
        "" => attributes.remove(name),
        value => attributes.insert(name.to_owned(), value.to_owned()),
    };
}

fn switch(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
    (name, value): (&str, &str),
    message: &str,
) -> Result<HandlerOutcome, CommandError> {
    let nodes = selected_nodes(draft, cursor)?;
    nodes.iter().for_each(|node| set(draft, node, name, value));
    Ok(HandlerOutcome::Changed(message.replace("{nodes}", &nodes.join(", "))))
}

/// Handles the command `node standby NODE...`.
pub(super) fn standby(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    switch(draft, cursor, ("standby", "on"), "{nodes} is in standby: it runs no services, and stays a member")
}

/// Handles the command `node unstandby NODE...`.
pub(super) fn unstandby(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    switch(draft, cursor, ("standby", ""), "{nodes} may run resources")
}

/// Checks the syntax of `node evacuate NODE`. The client sends the command itself as one on the catalog.
pub(super) fn evacuate(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let node = draft.node(cursor.next("a node")?)?;
    Ok(HandlerOutcome::Text(format!("nothing was moved; run `shimai node evacuate {node}` on a member")))
}

/// Like [`evacuate`], for `node state NODE STATE`.
pub(super) fn state(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let node = draft.node(cursor.next("a node")?)?;
    let state = cursor.next("a state")?.text;
    Ok(HandlerOutcome::Text(format!("nothing was changed; run `shimai node state {node} {state}` on a member")))
}

/// Handles the command `node maintenance NODE...`.
pub(super) fn maintenance(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    switch(
        draft,
        cursor,
        ("maintenance", "on"),
        "{nodes} is in maintenance: its services are not started, stopped or monitored",
    )
}

/// Handles the command `node unmaintenance NODE...`.
pub(super) fn unmaintenance(
    draft: &mut Draft,
    cursor: &mut ArgumentCursor<'_>,
) -> Result<HandlerOutcome, CommandError> {
    switch(draft, cursor, ("maintenance", ""), "{nodes} is managed again")
}

/// Handles the command `node attribute NODE [NAME=VALUE]...`.
pub(super) fn attribute(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let Some(_) = cursor.peek() else {
        let all = draft
            .configuration
            .nodes
            .iter()
            .map(|node| format!("{}: {}", node.name, format_attributes(&node.attributes)));
        return Ok(HandlerOutcome::Text(all.collect::<Vec<_>>().join("\n")));
    };
    let node = draft.node(cursor.next("a node")?)?;
    let pairs = cursor.pairs();
    if pairs.is_empty() {
        let known = draft.configuration.nodes.iter().find(|it| it.name == node);
        return Ok(HandlerOutcome::Text(known.map(|it| format_attributes(&it.attributes)).unwrap_or_default()));
    }
    for pair in &pairs {
        Argument { index: pair.index, text: pair.name }.value(
            "the attribute",
            (!pair.name.is_empty()).then_some(()),
            "a name",
        )?;
        if pair.name == replication_network::ATTRIBUTE && !pair.value.is_empty() {
            let allowed = "networks such as 10.1.0.0/24, with commas between them";
            Argument { index: pair.index, text: pair.value }.value(
                pair.name,
                ReplicationNetwork::parse(pair.value),
                allowed,
            )?;
        }
        set(draft, &node, pair.name, pair.value);
    }
    Ok(HandlerOutcome::Changed(format!("the attributes of {node} were updated")))
}

/// Handles the command `node utilization NODE NAME=NUMBER...`.
pub(super) fn utilization(draft: &mut Draft, cursor: &mut ArgumentCursor<'_>) -> Result<HandlerOutcome, CommandError> {
    let node = draft.node(cursor.next("a node")?)?;
    let pairs = cursor.pairs();
    if pairs.is_empty() {
        return Err(cursor.missing("NAME=NUMBER"));
    }
    let known = draft.configuration.nodes.iter_mut().find(|it| it.name == node).expect("the node was looked up above");
    pairs.into_iter().try_for_each(|pair| set_utilization(&mut known.capacity, pair))?;
    Ok(HandlerOutcome::Changed(format!("the utilization of {node} was updated")))
}

fn format_attributes(attributes: &BTreeMap<String, String>) -> String {
    let pairs = attributes.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ");
    shimai_model::text::single_line(&pairs)
}
