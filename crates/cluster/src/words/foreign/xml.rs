//! Recognizes XML input: a CIB, a part of one, or cluster.conf, alone or inside other text.

use super::step::Steps;
use super::{cib, rgmanager};
use crate::cib::Element;

/// The sections of a CIB's configuration, each with the elements that it holds.
const SECTIONS: [(&str, &[&str]); 8] = [
    ("resources", &["primitive", "group", "clone", "master", "template"]),
    ("constraints", &["rsc_location", "rsc_colocation", "rsc_order"]),
    ("crm_config", &["cluster_property_set"]),
    ("nodes", &["node"]),
    ("fencing-topology", &["fencing-level"]),
    ("alerts", &["alert"]),
    ("rsc_defaults", &[]),
    ("op_defaults", &[]),
];

pub(super) fn steps(text: &str) -> Steps {
    // A prompt or output may follow the document.
    let text = embedded(text).unwrap_or_else(|| text.to_owned());
    match Element::parse(&text) {
        Ok(root) if root.name == "cluster" => rgmanager::steps(&root),
        _ => fragment(&text).unwrap_or_else(|| cib::steps(&text)),
    }
}

/// The first whole CIB or cluster.conf in a text, with its line numbers kept.
pub(super) fn embedded(text: &str) -> Option<String> {
    ["cib", "cluster", "configuration"].into_iter().find_map(|name| {
        let start = [" ", ">", "\n"].iter().filter_map(|after| text.find(&format!("<{name}{after}"))).min()?;
        let closing = format!("</{name}>");
        let end = start + text[start..].find(&closing)? + closing.len();
        Some("\n".repeat(text[..start].matches('\n').count()) + &text[start..end])
    })
}

/// Reads a CIB, or sections or elements of one, as `cibadmin` takes them. `None` if the text is something else.
pub(super) fn fragment(text: &str) -> Option<Steps> {
    let body = text.split_once("?>").map_or(text, |(_, body)| body);
    let roots = Element::parse(&format!("<configuration>{body}</configuration>")).ok()?.children;
    let are_all = |names: &[&str]| !roots.is_empty() && roots.iter().all(|root| names.contains(&root.name.as_str()));
    let wrapped = match SECTIONS.iter().find(|(_, elements)| are_all(elements)) {
        Some((section, _)) => format!("<configuration><{section}>{body}</{section}></configuration>"),
        None if are_all(&SECTIONS.map(|(section, _)| section)) => format!("<configuration>{body}</configuration>"),
        None if are_all(&["cib", "configuration"]) => body.to_owned(),
        None => return None,
    };
    Some(cib::steps(&wrapped))
}
