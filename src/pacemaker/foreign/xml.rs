//! Recognizes XML input: a CIB, a part of one, or cluster.conf, alone or inside other text.

use std::collections::BTreeSet;

use super::step::{ImportStep, ImportSteps};
use super::{cib, rgmanager};
use shimai_cluster::configuration::option_value::is_name;
use shimai_cluster::xml::Element;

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

pub(super) fn steps(text: &str) -> ImportSteps {
    let (document, rest) = embedded(text).unwrap_or_else(|| (text.to_owned(), ""));
    let mut steps = match Element::parse(&document) {
        Ok(root) if root.name == "cluster" => rgmanager::steps(&root),
        Ok(root) if root.name == "rm" => rgmanager::steps(&Element { children: vec![root], ..Element::default() }),
        _ => fragment(&document).unwrap_or_else(|| cib::steps(&document)),
    };
    if embedded(rest).is_some() {
        let why = "only the first XML document is read; put each into a file of its own";
        steps.push((0, ImportStep::LeftOut(why.into())));
    }
    steps
}

/// The first whole CIB or cluster.conf in a text, with its line numbers kept, and the text after it.
pub(super) fn embedded(text: &str) -> Option<(String, &str)> {
    ["cib", "cluster", "configuration", "rm"].into_iter().find_map(|name| {
        let start = [" ", ">", "\n"].iter().filter_map(|after| text.find(&format!("<{name}{after}"))).min()?;
        let closing = format!("</{name}>");
        let end = start + text[start..].find(&closing)? + closing.len();
        let mut document = text[start..end].to_owned();
        // The status is not imported, and its long lines often break when they are pasted.
        if let Some(status) =
            document.find("<status>").filter(|at| name == "cib" && document[..*at].contains("</configuration>"))
        {
            document.replace_range(status.., &closing);
        }
        // In a quoted mail, each line starts with `>`, which would end a tag that spans lines.
        if text[..start].rsplit('\n').next().is_some_and(|before| before.trim() == ">") {
            document = document.replace("\n>", "\n");
        }
        Some(("\n".repeat(text[..start].matches('\n').count()) + &document, &text[end..]))
    })
}

/// Reads a CIB, or sections or elements of one, as `cibadmin` takes them. `None` if the text is something else.
pub(super) fn fragment(text: &str) -> Option<ImportSteps> {
    let body = text.split_once("?>").map_or(text, |(_, body)| body);
    let roots = Element::parse(&format!("<configuration>{body}</configuration>")).ok()?.children;
    let are_all = |names: &[&str]| !roots.is_empty() && roots.iter().all(|root| names.contains(&root.name.as_str()));
    if are_all(SECTIONS[1].1) || are_all(&["constraints"]) {
        return Some(constraints(&roots, body));
    }
    let wrapped = match SECTIONS.iter().find(|(_, elements)| are_all(elements)) {
        Some((section, _)) => format!("<configuration><{section}>{body}</{section}></configuration>"),
        None if are_all(&SECTIONS.map(|(section, _)| section)) => format!("<configuration>{body}</configuration>"),
        None if are_all(&["cib", "configuration"]) => body.to_owned(),
        None => return None,
    };
    Some(cib::steps(&wrapped))
}

/// Reads constraints whose resources are defined elsewhere. The CIB reader needs those, so it gets stand-ins.
fn constraints(roots: &[Element], body: &str) -> ImportSteps {
    let section = Element { children: roots.to_vec(), ..Element::default() };
    let all = SECTIONS[1].1.iter().flat_map(|name| section.descendants(name));
    let sides = all.flat_map(|it| ["rsc", "with-rsc", "first", "then"].map(|side| it.attribute(side)));
    let members = section.descendants("resource_ref").into_iter().map(|it| it.attribute("id"));
    let ids: BTreeSet<&str> = sides.chain(members).flatten().filter(|id| is_name(id)).collect();
    let resources: String = ids.iter().flat_map(|id| ["<primitive class='lsb' type='x' id='", *id, "'/>"]).collect();
    let body =
        if roots[0].name == "constraints" { body.to_owned() } else { format!("<constraints>{body}</constraints>") };
    let mut steps = cib::steps(&format!("<configuration><resources>{resources}</resources>{body}</configuration>"));
    steps.retain(|(_, step)| !matches!(step, ImportStep::Command(words) if words[0] != "constraint"));
    steps
}
