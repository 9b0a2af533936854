//! Which nodes a device can fence, and the plug name of each.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

/// The `pcmk_host_*` options of a fence device.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hosts {
    /// The nodes that the device can fence (`pcmk_host_list`).
    pub list: BTreeSet<String>,
    /// Nodes that the device can fence, each with its comma-separated plugs (`pcmk_host_map`).
    pub plugs: BTreeMap<String, String>,
    /// How to determine which nodes the device can fence (`pcmk_host_check`).
    pub check: Option<HostCheck>,
    /// The agent parameter that selects the plug, or `none` to pass no plug (`pcmk_host_argument`).
    pub argument: Option<String>,
}

/// How to determine which nodes a device can fence (`pcmk_host_check`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostCheck {
    /// Use the configured host list and host map.
    StaticList,
    /// Use the output of the agent's `list` action.
    DynamicList,
    /// Run the agent's `status` action. The device can fence the node if it reports a power state.
    Status,
    /// Assume that the device can fence every node.
    None,
}

impl HostCheck {
    /// Parses a value of the `pcmk_host_check` parameter.
    pub(super) fn parse(text: &str) -> Option<Self> {
        Some(match text {
            "static-list" => Self::StaticList,
            "dynamic-list" => Self::DynamicList,
            "status" => Self::Status,
            "none" => Self::None,
            _ => return None,
        })
    }
}

/// The output of a fence agent's `list` action: each plug with its aliases.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlugList(pub BTreeMap<String, Vec<String>>);

impl PlugList {
    /// Parses the output of `list`. Each line has a plug, followed by its aliases.
    #[must_use]
    pub fn read(output: &str) -> Self {
        let mut plugs = BTreeMap::new();
        for line in output.lines() {
            // Agents for virtual machines separate with spaces instead of commas.
            let separator = |c: char| if line.contains(',') { c == ',' } else { c.is_whitespace() };
            let mut names = line.split(separator).map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned);
            if let Some(plug) = names.next() {
                plugs.insert(plug, names.collect());
            }
        }
        Self(plugs)
    }

    /// Finds a plug by its name or an alias, ignoring case.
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

    /// Whether `listing` contains all plugs mapped to the node or, without a mapping, the node's name.
    #[must_use]
    pub fn is_listed(&self, node: &str, listing: &PlugList) -> bool {
        let mapped = self.mapped_plugs(node).unwrap_or(node);
        mapped.split(',').all(|plug| listing.plug(plug.trim()).is_some())
    }

    /// The plug to pass to the agent: from the host map, else from `listing`, else the node's name.
    #[must_use]
    pub fn plug(&self, node: &str, listing: Option<&PlugList>) -> String {
        self.mapped_plugs(node).or_else(|| listing?.plug(node)).unwrap_or(node).to_owned()
    }

    fn mapped_plugs(&self, node: &str) -> Option<&str> {
        self.plugs.iter().find(|(name, _)| name.eq_ignore_ascii_case(node)).map(|(_, plug)| plug.as_str())
    }
}

/// Parses names separated by commas, semicolons or whitespace.
pub(super) fn names(text: &str) -> BTreeSet<String> {
    let is_separator = |c: char| c == ',' || c == ';' || c.is_whitespace();
    text.split(is_separator).filter(|name| !name.is_empty()).map(str::to_owned).collect()
}

/// Parses `name:value;name:value`. Whitespace may replace `;`, and `=` may replace `:`.
pub(super) fn pairs(text: &str) -> Option<BTreeMap<String, String>> {
    let items = text.split(|c: char| c == ';' || c.is_whitespace()).filter(|item| !item.is_empty());
    let pair = |item: &str| {
        let (name, value) = item.split_once([':', '='])?;
        (!name.is_empty() && !value.is_empty()).then(|| (name.to_owned(), value.to_owned()))
    };
    items.map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugs_are_found_by_any_of_their_names() {
        let hosts = |map: &str| Hosts { plugs: pairs(map).unwrap(), ..Hosts::default() };
        let listing = PlugList::read("1,Outlet 1\n2,node2\n\n3,\n");
        assert!(hosts("").is_listed("node2", &listing) && !hosts("").is_listed("node3", &listing));
        assert_eq!(hosts("").plug("node2", Some(&listing)), "2");
        assert!(hosts("a:1,3 b=4").is_listed("A", &listing) && !hosts("a:1,4").is_listed("a", &listing));
        assert_eq!(hosts("a:1,3").plug("a", Some(&listing)), "1,3");
        assert_eq!(hosts("").plug("node9", Some(&listing)), "node9");
        let machines = PlugList::read("web  6d1a  on\ndb  77b0  off\n");
        assert!(hosts("").is_listed("web", &machines) && hosts("").plug("77b0", Some(&machines)) == "db");
    }

    #[test]
    fn incomplete_host_map_entry_is_refused() {
        for text in ["a", "a:", ":1", "a:1;b"] {
            assert_eq!(pairs(text), None, "{text}");
        }
        assert_eq!(names("a, b;c d"), ["a", "b", "c", "d"].map(String::from).into());
    }
}
