//! The fencing topology: the levels of devices that are tried in order until one succeeds.
//!
//! All devices of a level must succeed, because a machine with two power supplies is off only when both are. A node
//! without levels is fenced by any one capable device, in configuration order.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::pattern::{Pattern, PatternError};

/// The highest level index.
const INDEX_MAX: u8 = 9;

/// A fencing level: devices that must all succeed to fence a target node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingLevel {
    /// The nodes that the level applies to.
    pub target: LevelTarget,
    /// The level's position among those of the same target, from 1 to 9.
    pub index: u8,
    /// The device names, in the order in which they are used.
    pub devices: Vec<String>,
}

/// The nodes that a fencing level applies to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LevelTarget {
    /// The fencing level applies to the named node.
    Node(String),
    /// Nodes whose names match a regular expression.
    Names(Pattern),
    /// Nodes on which an attribute has a given value.
    Attribute {
        /// The attribute's name.
        name: String,
        /// The required value.
        value: String,
    },
}

/// Why a fencing level is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LevelError {
    /// The index is not a number from 1 to 9.
    #[error("level {found:?}: must be 1 to {INDEX_MAX}")]
    Index {
        /// The text that is not a valid fencing level index.
        found: String,
    },
    /// The target has none of the supported forms.
    #[error("target {found:?}: must be a node, regexp%PATTERN or attrib%NAME=VALUE")]
    Target {
        /// The text that is not a valid fencing level target.
        found: String,
    },
    /// The target's regular expression is invalid.
    #[error("target {found:?}: {source}")]
    Pattern {
        /// The target as written.
        found: String,
        /// The syntax error.
        source: PatternError,
    },
    /// The level has no devices.
    #[error("a level needs a device")]
    Empty,
}

impl FencingLevel {
    /// Parses a level from its index, its target (`node2`, `regexp%web.*` or `attrib%rack=3`) and its devices.
    ///
    /// # Errors
    /// If one of them is invalid.
    pub fn read(index: &str, target: &str, devices: &[String]) -> Result<Self, LevelError> {
        let number = index.parse().ok().filter(|index| (1..=INDEX_MAX).contains(index));
        let index = number.ok_or_else(|| LevelError::Index { found: index.into() })?;
        let invalid = || LevelError::Target { found: target.into() };
        let chosen = match target.split_once('%') {
            None if !target.is_empty() => LevelTarget::Node(target.into()),
            Some(("node", name)) if !name.is_empty() => LevelTarget::Node(name.into()),
            Some(("regexp", pattern)) => {
                let pattern = Pattern::parse(pattern);
                LevelTarget::Names(pattern.map_err(|source| LevelError::Pattern { found: target.into(), source })?)
            }
            Some(("attrib", rule)) => {
                let (name, value) = rule.split_once('=').ok_or_else(invalid)?;
                LevelTarget::Attribute { name: name.into(), value: value.into() }
            }
            _ => return Err(invalid()),
        };
        let names = devices.iter().flat_map(|names| names.split(',')).filter(|name| !name.is_empty());
        let devices: Vec<String> = names.map(str::to_owned).collect();
        if devices.is_empty() {
            return Err(LevelError::Empty);
        }
        Ok(Self { target: chosen, index, devices })
    }
}

/// The levels for a node, sorted by index. Only the most specific kind of target is used: name, then pattern, then
/// attribute.
#[must_use]
pub fn levels_of<'a>(
    levels: &'a [FencingLevel],
    node: &str,
    attributes: &BTreeMap<String, String>,
) -> Vec<&'a FencingLevel> {
    let rank = |level: &FencingLevel| match &level.target {
        LevelTarget::Node(name) => name.eq_ignore_ascii_case(node).then_some(0),
        LevelTarget::Names(pattern) => pattern.matches(node).then_some(1),
        LevelTarget::Attribute { name, value } => (attributes.get(name) == Some(value)).then_some(2),
    };
    let Some(best) = levels.iter().filter_map(rank).min() else { return Vec::new() };
    let mut found: Vec<&FencingLevel> = levels.iter().filter(|level| rank(level) == Some(best)).collect();
    found.sort_by_key(|level| level.index);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn level(index: &str, target: &str, devices: &str) -> FencingLevel {
        FencingLevel::read(index, target, &[devices.to_owned()]).unwrap()
    }

    #[test]
    fn levels_by_node_name_take_precedence_over_pattern_and_attribute() {
        let levels = [
            level("2", "n1", "pdu1,pdu2"),
            level("1", "n1", "bmc1"),
            level("1", "regexp%^n[12]$", "all"),
            level("1", "attrib%rack=3", "rack"),
        ];
        let rack: BTreeMap<String, String> = [("rack".to_owned(), "3".to_owned())].into();
        let found = |node: &str| -> Vec<String> {
            levels_of(&levels, node, &rack).iter().map(|level| level.devices.join("+")).collect()
        };
        assert_eq!(found("n1"), ["bmc1", "pdu1+pdu2"]);
        assert_eq!(found("n2"), ["all"]);
        assert_eq!(found("n3"), ["rack"]);
        assert_eq!(levels_of(&levels, "n3", &BTreeMap::new()), Vec::<&FencingLevel>::new());
    }

    #[test]
    fn invalid_level_is_refused() {
        let refused = |index: &str, target: &str, devices: &str| {
            FencingLevel::read(index, target, &[devices.to_owned()]).unwrap_err().to_string()
        };
        assert_eq!(refused("10", "n1", "d"), "level \"10\": must be 1 to 9");
        assert!(refused("1", "attrib%rack", "d").contains("attrib%NAME=VALUE"));
        assert!(refused("1", "regexp%[a", "d").contains("not closed"));
        assert_eq!(refused("1", "n1", ""), "a level needs a device");
    }
}
