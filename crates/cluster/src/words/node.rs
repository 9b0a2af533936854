//! The `node` commands.

use std::collections::BTreeMap;

use super::Outcome;
use super::draft::Draft;
use super::error::{Unfit, WordError};
use super::phrase::{Phrase, Word};
use super::resource::set_amount;
use crate::configuration::Node;
use crate::fencing::topology::Target;

/// `node add NAME [id=ID]`: declares a node, so that a whole configuration can be saved as commands. Members are added
/// by `join`.
pub(super) fn add(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let name = phrase.next("a name for the node")?;
    let is_host = !name.text.is_empty() && name.text.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c));
    name.value("the node", is_host.then_some(()), "a host name")?;
    let mut id = None;
    for pair in phrase.pairs() {
        match pair.name {
            "id" => id = Some(pair.read((!pair.value.is_empty()).then(|| pair.value.to_owned()), "a number")?),
            _ => return Err(pair.unknown("option here", ["id"])),
        }
    }
    let nodes = &draft.configuration.nodes;
    if let Some(known) = nodes.iter().find(|node| node.name == name.text) {
        return match id.is_none_or(|id| id == known.id) {
            true => Ok(Outcome::Changed(format!("{} is already defined", name.text))),
            false => Err(name.taken("a node")),
        };
    }
    let numbers = (1..).map(|number: usize| number.to_string());
    let id = id.unwrap_or_else(|| {
        let is_free = |id: &String| nodes.iter().all(|node| node.id != *id);
        let mut free = numbers.filter(is_free);
        free.next().expect("there are more numbers than nodes")
    });
    let attributes = BTreeMap::new();
    draft.configuration.nodes.push(Node { name: name.text.to_owned(), id, attributes, capacity: BTreeMap::new() });
    Ok(Outcome::Changed(format!("the node {} was added", name.text)))
}

/// `node remove NAME`
pub(super) fn remove(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let word = phrase.next("a node")?;
    let name = draft.node(word)?;
    let domain = draft.configuration.domains.iter().find(|it| it.members.len() == 1 && it.members.contains_key(&name));
    if let Some(domain) = domain {
        return Err(word.unfit(Unfit::IsUsedBy(domain.id.clone())));
    }
    let configuration = &mut draft.configuration;
    configuration.nodes.retain(|node| node.name != name);
    configuration.locations.retain(|location| location.node != name);
    configuration.levels.retain(|level| level.target != Target::Node(name.clone()));
    for domain in &mut configuration.domains {
        domain.members.remove(&name);
    }
    Ok(Outcome::Changed(format!("the node {name} was removed")))
}

/// The nodes that the arguments name, or all nodes with `--all`.
fn chosen(draft: &Draft, phrase: &mut Phrase<'_>) -> Result<Vec<String>, WordError> {
    if phrase.flag("--all") {
        return Ok(draft.nodes());
    }
    phrase.rest("a node (or --all)")?.into_iter().map(|word| draft.node(word)).collect()
}

/// Sets an attribute of a node. An empty value removes it.
fn set(draft: &mut Draft, node: &str, name: &str, value: &str) {
    let known = draft.configuration.nodes.iter_mut().find(|it| it.name == node);
    let attributes = &mut known.expect("it was looked for").attributes;
    match value {
        "" => attributes.remove(name),
        value => attributes.insert(name.to_owned(), value.to_owned()),
    };
}

fn switch(
    draft: &mut Draft,
    phrase: &mut Phrase<'_>,
    (name, value): (&str, &str),
    sentence: &str,
) -> Result<Outcome, WordError> {
    let nodes = chosen(draft, phrase)?;
    nodes.iter().for_each(|node| set(draft, node, name, value));
    Ok(Outcome::Changed(sentence.replace("{nodes}", &nodes.join(", "))))
}

/// `node standby NODE...`
pub(super) fn standby(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    switch(draft, phrase, ("standby", "on"), "{nodes} is in standby: its services move away, and it keeps its vote")
}

/// `node unstandby NODE...`
pub(super) fn unstandby(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    switch(draft, phrase, ("standby", ""), "{nodes} may run resources")
}

/// `node maintenance NODE...`
pub(super) fn maintenance(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    switch(
        draft,
        phrase,
        ("maintenance", "on"),
        "{nodes} is in maintenance: its services are not started, stopped or monitored",
    )
}

/// `node unmaintenance NODE...`
pub(super) fn unmaintenance(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    switch(draft, phrase, ("maintenance", ""), "{nodes} is managed again")
}

/// `node attribute NODE [NAME=VALUE]...`
pub(super) fn attribute(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let Some(_) = phrase.peek() else {
        let all = draft.configuration.nodes.iter().map(|node| format!("{}: {}", node.name, listed(&node.attributes)));
        return Ok(Outcome::Text(all.collect::<Vec<_>>().join("\n")));
    };
    let node = draft.node(phrase.next("a node")?)?;
    let pairs = phrase.pairs();
    if pairs.is_empty() {
        let known = draft.configuration.nodes.iter().find(|it| it.name == node);
        return Ok(Outcome::Text(known.map(|it| listed(&it.attributes)).unwrap_or_default()));
    }
    for pair in &pairs {
        Word { at: pair.at, text: pair.name }.value(
            "the attribute",
            (!pair.name.is_empty()).then_some(()),
            "a name",
        )?;
        set(draft, &node, pair.name, pair.value);
    }
    Ok(Outcome::Changed(format!("the attributes of {node} were updated")))
}

/// `node utilization NODE NAME=NUMBER...`
pub(super) fn utilization(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let node = draft.node(phrase.next("a node")?)?;
    let pairs = phrase.pairs();
    if pairs.is_empty() {
        return Err(phrase.missing("NAME=NUMBER"));
    }
    let known = draft.configuration.nodes.iter_mut().find(|it| it.name == node).expect("it was looked for");
    pairs.into_iter().try_for_each(|pair| set_amount(&mut known.capacity, pair))?;
    Ok(Outcome::Changed(format!("the utilization of {node} was updated")))
}

fn listed(attributes: &BTreeMap<String, String>) -> String {
    let pairs = attributes.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ");
    shimai_model::text::single_line(&pairs)
}
