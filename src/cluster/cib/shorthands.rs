//! Expands tags, templates and `rsc-pattern` in constraints into resource sets.

use std::collections::BTreeMap;

use super::{CibError, Element};
use crate::configuration::pattern::Pattern;

/// The maximum total number of members in expanded sets, so that a small file cannot exhaust memory.
const NAMES_MAX: usize = 200_000;

/// One side of a constraint: the attribute that names the service, the attribute for its role or action, and the name
/// of the latter in a `<resource_set>`.
type ConstraintSide = (&'static str, &'static str, &'static str);

/// Returns the `<configuration>` with all shorthands expanded. Drops constraints whose sets are all empty.
pub(super) fn expand(mut configuration: Element) -> Result<Element, CibError> {
    let mut names = NameExpander::of(&configuration);
    for section in configuration.children.iter_mut().filter(|section| section.name == "constraints") {
        section.children.iter_mut().try_for_each(|constraint| names.expand(constraint))?;
        let is_empty = |child: &Element| child.name == "resource_set" && child.children.is_empty();
        section.children.retain_mut(|constraint| {
            let had_sets = constraint.child("resource_set").is_some();
            constraint.children.retain(|child| !is_empty(child));
            !had_sets || constraint.child("resource_set").is_some()
        });
    }
    Ok(configuration)
}

struct NameExpander {
    /// The services that each tag or template stands for.
    members: BTreeMap<String, Vec<String>>,
    /// The top-level services. Patterns match only these.
    top_level: Vec<String>,
    count: usize,
}

impl NameExpander {
    fn of(configuration: &Element) -> Self {
        let id = |element: &Element| element.attribute("id").unwrap_or_default().to_owned();
        let tags = configuration.descendants("tag").into_iter();
        let mut members: BTreeMap<_, Vec<_>> =
            tags.map(|tag| (id(tag), tag.children.iter().map(id).collect())).collect();
        members.extend(configuration.descendants("template").into_iter().map(|template| (id(template), Vec::new())));
        for primitive in configuration.descendants("primitive") {
            if let Some(users) = primitive.attribute("template").and_then(|template| members.get_mut(template)) {
                users.push(id(primitive));
            }
        }
        let services = configuration.child("resources").into_iter().flat_map(|section| &section.children);
        Self { members, top_level: services.filter(|it| it.name != "template").map(id).collect(), count: 0 }
    }

    fn expand(&mut self, constraint: &mut Element) -> Result<(), CibError> {
        let sides: &[ConstraintSide] = match constraint.name.as_str() {
            "rsc_order" => &[("first", "first-action", "action"), ("then", "then-action", "action")],
            "rsc_colocation" => &[("rsc", "rsc-role", "role"), ("with-rsc", "with-rsc-role", "role")],
            _ => &[("rsc", "", "")],
        };
        if sides.iter().filter_map(|side| constraint.attribute(side.0)).any(|name| self.members.contains_key(name)) {
            sides.iter().try_for_each(|side| make_set(constraint, *side))?;
        }
        if let Some(text) = constraint.attribute("rsc-pattern") {
            let (expression, is_inverted) = text.strip_prefix('!').map_or((text, false), |rest| (rest, true));
            let pattern = Pattern::parse(expression).ok().filter(|_| !uses_back_references(constraint));
            let pattern = pattern.ok_or_else(|| constraint.unsupported_attribute("rsc-pattern"))?;
            let matching = self.top_level.iter().filter(|name| pattern.matches(name) != is_inverted);
            constraint.children.push(set_of(matching, constraint.line));
            constraint.attributes.remove("rsc-pattern");
        }
        for set in constraint.children.iter_mut().filter(|child| child.name == "resource_set") {
            for member in std::mem::take(&mut set.children) {
                let expansion = member.attribute("id").and_then(|id| self.members.get(id));
                let all = expansion.map(|names| set_of(names, member.line).children).unwrap_or_else(|| vec![member]);
                self.count += all.len();
                if self.count > NAMES_MAX {
                    return Err(CibError::Depth { line: set.line });
                }
                set.children.extend(all);
            }
        }
        Ok(())
    }
}

/// Whether a rule uses back-references such as `%1` to the pattern's submatches.
fn uses_back_references(element: &Element) -> bool {
    element.attributes.values().any(|value| value.contains('%')) || element.children.iter().any(uses_back_references)
}

fn make_set(constraint: &mut Element, (service, detail, detail_in_set): ConstraintSide) -> Result<(), CibError> {
    let mut set = set_of([&constraint.required(service)?.to_owned()], constraint.line);
    constraint.attributes.remove(service);
    set.attributes.extend(constraint.attributes.remove(detail).map(|value| (detail_in_set.to_owned(), value)));
    constraint.children.push(set);
    Ok(())
}

/// Builds a non-sequential `<resource_set>`, whose services are independent of each other.
fn set_of<'a>(services: impl IntoIterator<Item = &'a String>, line: usize) -> Element {
    let element = |name: &str, (attribute, value): (&str, &str), children| {
        let attributes = BTreeMap::from([(attribute.to_owned(), value.to_owned())]);
        Element { name: name.to_owned(), line, attributes, children, ..Element::default() }
    };
    let members = services.into_iter().map(|service| element("resource_ref", ("id", service), Vec::new()));
    element("resource_set", ("sequential", "false"), members.collect())
}
