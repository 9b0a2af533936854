//! Which devices fence a node, in which order: levels, one after the other until one has succeeded.
//!
//! All devices of a level must succeed: a machine with two power supplies is off when both are. A node that no level speaks of is
//! fenced by any one device that can do it, in the order of the configuration.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::pattern::{Pattern, PatternError};

/// The highest number of a level.
const INDEX_MAX: u8 = 9;

/// Devices that fence some nodes together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Level {
    /// Whom.
    pub target: Target,
    /// Its place among the levels of the same nodes, from 1 to 9.
    pub index: u8,
    /// By name, in the order in which they are used.
    pub devices: Vec<String>,
}

/// Whom a level fences.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    /// One node.
    Node(String),
    /// Nodes whose names match.
    Names(Pattern),
    /// Nodes of which that is said.
    Attribute {
        /// What.
        name: String,
        /// Its value.
        value: String,
    },
}

/// Why a level is not taken.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LevelError {
    /// The number of the level makes no sense.
    #[error("level {found:?}: must be 1 to {INDEX_MAX}")]
    Index {
        /// What was said.
        found: String,
    },
    /// The target makes no sense.
    #[error("target {found:?}: must be a node, regexp%PATTERN or attrib%NAME=VALUE")]
    Target {
        /// What was said.
        found: String,
    },
    /// The pattern makes no sense.
    #[error("target {found:?}: {source}")]
    Pattern {
        /// What was said.
        found: String,
        /// Why.
        source: PatternError,
    },
    /// It would do nothing.
    #[error("a level needs a device")]
    Empty,
}

impl Level {
    /// Reads a level as it is typed: `1`, `node2` or `regexp%web.*` or `attrib%rack=3`, and the devices.
    ///
    /// # Errors
    /// If a part of it makes no sense.
    pub fn read(index: &str, target: &str, devices: &[String]) -> Result<Self, LevelError> {
        let number = index.parse().ok().filter(|index| (1..=INDEX_MAX).contains(index));
        let index = number.ok_or_else(|| LevelError::Index { found: index.into() })?;
        let strange = || LevelError::Target { found: target.into() };
        let chosen = match target.split_once('%') {
            None if !target.is_empty() => Target::Node(target.into()),
            Some(("node", name)) if !name.is_empty() => Target::Node(name.into()),
            Some(("regexp", pattern)) => {
                let pattern = Pattern::parse(pattern);
                Target::Names(pattern.map_err(|source| LevelError::Pattern { found: target.into(), source })?)
            }
            Some(("attrib", rule)) => {
                let (name, value) = rule.split_once('=').ok_or_else(strange)?;
                Target::Attribute { name: name.into(), value: value.into() }
            }
            _ => return Err(strange()),
        };
        let names = devices.iter().flat_map(|names| names.split(',')).filter(|name| !name.is_empty());
        let devices: Vec<String> = names.map(str::to_owned).collect();
        if devices.is_empty() {
            return Err(LevelError::Empty);
        }
        Ok(Self { target: chosen, index, devices })
    }
}

/// The levels of a node in their order. What names the node counts before what describes it.
#[must_use]
pub fn levels_of<'a>(levels: &'a [Level], node: &str, attributes: &BTreeMap<String, String>) -> Vec<&'a Level> {
    let rank = |level: &Level| match &level.target {
        Target::Node(name) => name.eq_ignore_ascii_case(node).then_some(0),
        Target::Names(pattern) => pattern.matches(node).then_some(1),
        Target::Attribute { name, value } => (attributes.get(name) == Some(value)).then_some(2),
    };
    let Some(best) = levels.iter().filter_map(rank).min() else { return Vec::new() };
    let mut found: Vec<&Level> = levels.iter().filter(|level| rank(level) == Some(best)).collect();
    found.sort_by_key(|level| level.index);
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    fn level(index: &str, target: &str, devices: &str) -> Level {
        Level::read(index, target, &[devices.to_owned()]).unwrap()
    }

    #[test]
    fn the_levels_that_name_a_node_count_before_others() {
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
        assert_eq!(levels_of(&levels, "n3", &BTreeMap::new()), Vec::<&Level>::new());
    }

    #[test]
    fn a_level_that_makes_no_sense_is_refused() {
        let refused = |index: &str, target: &str, devices: &str| {
            Level::read(index, target, &[devices.to_owned()]).unwrap_err().to_string()
        };
        assert_eq!(refused("10", "n1", "d"), "level \"10\": must be 1 to 9");
        assert!(refused("1", "attrib%rack", "d").contains("attrib%NAME=VALUE"));
        assert!(refused("1", "regexp%[a", "d").contains("not closed"));
        assert_eq!(refused("1", "n1", ""), "a level needs a device");
    }
}
