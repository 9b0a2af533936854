//! What a cluster gathers over the years and no scheduler looks at: notes of people and tools, and what is said of nodes that are gone.
//!
//! It is passed over where a CIB is only asked for its plan. One that is to become a cluster's configuration is refused for it, since
//! it would be lost unnoticed.

use std::collections::BTreeSet;

use super::Element;
use super::configuration::{is_known_meta, is_known_option};

/// Attributes of a node's status that older versions wrote.
const FORMER_NODE_STATES: [&str; 3] = ["ha", "shutdown", "clear_shutdown"];

/// Takes it out of `<configuration>` and `<status>`.
pub(super) fn remove(configuration: &mut Element, status: &mut Element) {
    let nodes = configuration.descendants("node");
    let all = |name| nodes.iter().filter_map(|node| Some(node.attribute(name)?.to_owned())).collect::<BTreeSet<_>>();
    let (ids, names) = (all("id"), all("uname"));
    let is_gone = |state: &Element| {
        state.attribute("remote_node").is_none()
            && state.attribute("id").is_some_and(|id| !ids.contains(id))
            && state.attribute("uname").is_none_or(|name| !names.contains(name))
    };
    status.children.retain(|state| !is_gone(state));
    for state in &mut status.children {
        state.attributes.retain(|name, _| !FORMER_NODE_STATES.contains(&name.as_str()));
    }
    for section in &mut configuration.children {
        match section.name.as_str() {
            "crm_config" => section.children.iter_mut().for_each(|set| keep_options(set, is_known_option)),
            "resources" | "rsc_defaults" => remove_notes(section),
            "constraints" => section.children.retain(|it| it.attribute("node").is_none_or(|node| names.contains(node))),
            _ => {}
        }
    }
}

fn remove_notes(element: &mut Element) {
    match element.name.as_str() {
        "meta_attributes" => keep_options(element, is_known_meta),
        "operations" => {}
        _ => element.children.iter_mut().for_each(remove_notes),
    }
}

fn keep_options(set: &mut Element, is_known: fn(&str) -> bool) {
    set.children.retain(|pair| pair.attribute("name").is_none_or(is_known));
}
