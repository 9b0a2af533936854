//! Whom a device can fence, and by which name it knows each node.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// What is said about the nodes of a device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hosts {
    /// Nodes that it can fence.
    pub list: BTreeSet<String>,
    /// Nodes that it can fence, each with its plug; several plugs with commas.
    pub plugs: BTreeMap<String, String>,
    /// How to find out whom it can fence.
    pub check: Option<HostCheck>,
    /// The parameter that says which plug; `none`: there is none.
    pub argument: Option<String>,
}

/// How to find out whom a device can fence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostCheck {
    /// The configuration says it.
    StaticList,
    /// The agent lists them.
    DynamicList,
    /// The agent is asked for the node's status: who gets an answer is known.
    Status,
    /// Everybody.
    None,
}

impl HostCheck {
    /// Reads `pcmk_host_check`.
    pub(super) fn read(text: &str) -> Option<Self> {
        Some(match text {
            "static-list" => Self::StaticList,
            "dynamic-list" => Self::DynamicList,
            "status" => Self::Status,
            "none" => Self::None,
            _ => return None,
        })
    }
}

/// What an agent has listed: plugs, and what else they are called.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing(pub BTreeMap<String, Vec<String>>);

impl Listing {
    /// Reads the answer to `list`: a plug on each line, then its other names.
    #[must_use]
    pub fn read(output: &str) -> Self {
        let mut plugs = BTreeMap::new();
        for line in output.lines() {
            // Agents of virtual machines use blanks where others have commas.
            let separator = |c: char| if line.contains(',') { c == ',' } else { c.is_whitespace() };
            let mut names = line.split(separator).map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned);
            if let Some(plug) = names.next() {
                plugs.insert(plug, names.collect());
            }
        }
        Self(plugs)
    }

    /// The plug that has this name, or goes by it.
    fn plug(&self, name: &str) -> Option<&str> {
        let is_same = |other: &str| other.eq_ignore_ascii_case(name);
        let by_alias = || self.0.iter().find(|(_, others)| others.iter().any(|other| is_same(other)));
        self.0.iter().find(|(plug, _)| is_same(plug)).or_else(by_alias).map(|(plug, _)| plug.as_str())
    }
}

impl Hosts {
    /// Whether the configuration names the node.
    #[must_use]
    pub fn names(&self, node: &str) -> bool {
        let is_same = |name: &String| name.eq_ignore_ascii_case(node);
        self.list.iter().any(is_same) || self.plugs.keys().any(is_same)
    }

    /// Whether the agent lists the node, or the plug that is said to be its.
    #[must_use]
    pub fn is_listed(&self, node: &str, listing: &Listing) -> bool {
        let said = self.said(node).unwrap_or(node);
        said.split(',').all(|plug| listing.plug(plug.trim()).is_some())
    }

    /// What the agent is to call the node.
    #[must_use]
    pub fn plug(&self, node: &str, listing: Option<&Listing>) -> String {
        self.said(node).or_else(|| listing?.plug(node)).unwrap_or(node).to_owned()
    }

    fn said(&self, node: &str) -> Option<&str> {
        self.plugs.iter().find(|(name, _)| name.eq_ignore_ascii_case(node)).map(|(_, plug)| plug.as_str())
    }
}

/// Names with commas, semicolons or blanks between them.
pub(super) fn names(text: &str) -> BTreeSet<String> {
    let is_between = |c: char| c == ',' || c == ';' || c.is_whitespace();
    text.split(is_between).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// `name:value;name:value`; blanks separate as well, and `=` does what `:` does.
pub(super) fn pairs(text: &str) -> Option<BTreeMap<String, String>> {
    let words = text.split(|c: char| c == ';' || c.is_whitespace()).filter(|word| !word.is_empty());
    let pair = |word: &str| {
        let (name, value) = word.split_once([':', '='])?;
        (!name.is_empty() && !value.is_empty()).then(|| (name.to_owned(), value.to_owned()))
    };
    words.map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugs_are_found_by_any_of_their_names() {
        let hosts = |map: &str| Hosts { plugs: pairs(map).unwrap(), ..Hosts::default() };
        let listing = Listing::read("1,Outlet 1\n2,node2\n\n3,\n");
        assert!(hosts("").is_listed("node2", &listing) && !hosts("").is_listed("node3", &listing));
        assert_eq!(hosts("").plug("node2", Some(&listing)), "2");
        assert!(hosts("a:1,3 b=4").is_listed("A", &listing) && !hosts("a:1,4").is_listed("a", &listing));
        assert_eq!(hosts("a:1,3").plug("a", Some(&listing)), "1,3");
        assert_eq!(hosts("").plug("node9", Some(&listing)), "node9");
        let machines = Listing::read("web  6d1a  on\ndb  77b0  off\n");
        assert!(hosts("").is_listed("web", &machines) && hosts("").plug("77b0", Some(&machines)) == "db");
    }

    #[test]
    fn half_a_pair_is_none() {
        for text in ["a", "a:", ":1", "a:1;b"] {
            assert_eq!(pairs(text), None, "{text}");
        }
        assert_eq!(names("a, b;c d"), ["a", "b", "c", "d"].map(String::from).into());
    }
}
