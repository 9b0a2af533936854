//! `stonith level`: the fencing topology. The devices of a level fence a node together; if that fails, the next level
//! is tried.

use super::draft::{Draft, find};
use super::error::{Unfit, WordError};
use super::phrase::{Phrase, Word};
use super::{Outcome, render};
use crate::configuration::ServiceKind;
use crate::fencing::topology::{Level, LevelError, Target};

/// The valid forms of a target, for error messages.
const TARGETS: &str = "a node, regexp%PATTERN or attrib%NAME=VALUE";

/// Formats a level's target as a command argument.
pub(crate) fn target_word(target: &Target) -> String {
    match target {
        Target::Node(name) => name.clone(),
        Target::Names(pattern) => format!("regexp%{}", pattern.as_str()),
        Target::Attribute { name, value } => format!("attrib%{name}={value}"),
    }
}

/// Strips an optional `node%` from a target, and checks that a plain name is a known node.
fn target<'a>(draft: &Draft, word: Word<'a>) -> Result<Word<'a>, WordError> {
    let word = word.text.strip_prefix("node%").map_or(word, |text| Word { text, ..word });
    if !word.text.contains('%') {
        draft.node(word)?;
    }
    Ok(word)
}

/// `stonith level add INDEX TARGET DEVICE...`
pub(super) fn add(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let index = phrase.next("the number of the level")?;
    let target = target(draft, phrase.next("a node")?)?;
    let words = phrase.rest("a fencing device")?;
    let mut devices = Vec::new();
    for word in &words {
        for text in word.text.split(',').filter(|text| !text.is_empty()) {
            let device = Word { text, ..*word };
            match &draft.service(device)?.kind {
                ServiceKind::Primitive(primitive) if primitive.is_device() => devices.push(text.to_owned()),
                _ => return Err(device.unfit(Unfit::IsNoDevice)),
            }
        }
    }
    let level = Level::read(index.text, target.text, &devices).map_err(|error| match error {
        LevelError::Index { .. } => index.value::<()>("the level", None, "a number from 1 to 9").unwrap_err(),
        LevelError::Empty => phrase.missing("a fencing device"),
        LevelError::Target { .. } | LevelError::Pattern { .. } => {
            target.value::<()>("the target", None, TARGETS).unwrap_err()
        }
    })?;
    if draft.configuration.levels.iter().any(|it| it.index == level.index && it.target == level.target) {
        return Err(index.taken("fencing level of this node"));
    }
    let sentence = format!("{} is fenced by {} in level {}", target.text, level.devices.join(" and "), level.index);
    draft.configuration.levels.push(level);
    Ok(Outcome::Changed(sentence))
}

/// `stonith level remove INDEX [TARGET]`
pub(super) fn remove(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let index = phrase.next("the number of the level")?;
    let number: u8 = index.value("the level", index.text.parse().ok(), "a number from 1 to 9")?;
    phrase.follows("target");
    let target = match phrase.peek() {
        Some(_) => Some(target(draft, phrase.next("a node")?)?),
        None => None,
    };
    let is_meant =
        |level: &Level| level.index == number && target.is_none_or(|target| target_word(&level.target) == target.text);
    if !draft.configuration.levels.iter().any(is_meant) {
        return Err(index.unknown("level", draft.configuration.levels.iter().map(|level| level.index.to_string())));
    }
    draft.configuration.levels.retain(|level| !is_meant(level));
    Ok(Outcome::Changed(format!("level {number} was removed")))
}

/// `stonith level clear [TARGET]`
pub(super) fn clear(draft: &mut Draft, phrase: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    let target = match phrase.peek() {
        Some(_) => Some(target(draft, phrase.next("a node")?)?),
        None => None,
    };
    draft.configuration.levels.retain(|it| target.is_some_and(|target| target_word(&it.target) != target.text));
    Ok(Outcome::Changed("the levels were removed; any device that can fence a node will be used".into()))
}

/// `stonith level list`
pub(super) fn list(draft: &mut Draft, _: &mut Phrase<'_>) -> Result<Outcome, WordError> {
    Ok(Outcome::Text(render::levels(&draft.configuration).join("\n")))
}

/// Removes a deleted device from all levels, and drops levels that become empty.
pub(super) fn forget(levels: &mut Vec<Level>, device: &str) {
    for level in levels.iter_mut() {
        level.devices.retain(|known| known != device);
    }
    levels.retain(|level| !level.devices.is_empty());
}

/// The kind and name of the first device or node that a level refers to but that does not exist.
pub(super) fn missing(configuration: &crate::configuration::Configuration) -> Option<(&'static str, &String)> {
    let is_device = |id: &String| match find(&configuration.services, id).map(|service| &service.kind) {
        Some(ServiceKind::Primitive(primitive)) => primitive.is_device(),
        _ => false,
    };
    configuration.levels.iter().find_map(|level| {
        let device = level.devices.iter().find(|device| !is_device(device)).map(|name| ("the fencing device", name));
        device.or_else(|| match &level.target {
            Target::Node(name) if configuration.nodes.iter().all(|node| node.name != *name) => Some(("the node", name)),
            _ => None,
        })
    })
}
