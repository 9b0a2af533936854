//! Reads the configuration of a CIB for a running cluster: `config load` and `shimai import`.

use std::collections::BTreeSet;

use super::warning::Warning;
use super::{CibError, Element, prepare, read_expanded, templates};
use crate::configuration::Configuration;
use crate::configuration::options::OPERATIONS;
use crate::configuration::values::boolean;
use crate::fencing::device::PROVIDES;

/// The configuration is read again after each part that is left out, so this bounds the time for a file.
const SKIPPED_MAX: usize = 200;

/// A `<configuration>` in the form that a running cluster can take.
pub struct CibSource {
    pub element: Element,
    pub warnings: Vec<Warning>,
}

impl CibSource {
    /// Prepares a `<cib>`, or a `<configuration>` alone.
    pub fn parse(text: &str) -> Result<Self, CibError> {
        let root = Element::parse(text)?;
        let section = if root.name == "configuration" { Some(&root) } else { root.child("configuration") };
        let mut warnings = Vec::new();
        let mut element = prepare(&root, section.ok_or(CibError::NoRoot)?, None, &mut warnings)?;
        add_implied_nodes(&mut element);
        element.visit(&mut |element| match element.name.as_str() {
            "primitive" | "template" => adapt_primitive(element, &mut warnings),
            "acls" if !element.children.is_empty() => {
                warnings.push(Warning::NoEffectOnPlacement { line: element.line, name: "<acls>".into() });
            }
            _ => {}
        });
        Ok(Self { element, warnings })
    }

    /// Reads the configuration, and keeps its templates.
    pub fn read(&self) -> Result<Configuration, CibError> {
        let mut configuration = read_expanded(&self.element)?;
        templates::restore_templates(&self.element, &mut configuration)?;
        Ok(configuration)
    }

    /// Removes each option, constraint or resource that a running cluster does not support, and returns the reasons.
    pub fn remove_unsupported(&mut self) -> Vec<CibError> {
        let mut errors = Vec::new();
        self.element.visit(&mut |element| remove_simulation_only(element, &mut errors));
        // An error names a line, which may hold many elements. Number the elements instead while searching.
        let mut lines = Vec::new();
        self.element.visit(&mut |element| {
            lines.push(element.line);
            element.line = lines.len() - 1;
        });
        for _ in 0..SKIPPED_MAX {
            let Err(mut error) = self.read() else { break };
            let attribute = match &error {
                CibError::Attribute { attribute, .. } => Some(attribute.clone()),
                _ => None,
            };
            let Some(line) = line_of(&mut error) else { break };
            if !remove(&mut self.element, *line, attribute.as_deref()) {
                break;
            }
            *line = lines[*line];
            errors.push(error);
        }
        self.element.visit(&mut |element| element.line = lines[element.line]);
        errors
    }
}

/// A CIB that was made offline lists no nodes, but its location constraints name some.
fn add_implied_nodes(configuration: &mut Element) {
    let locations = configuration.descendants("rsc_location");
    let names: BTreeSet<String> = locations.iter().filter_map(|it| Some(it.attribute("node")?.to_owned())).collect();
    let nodes = configuration.child_or_new("nodes");
    if nodes.children.is_empty() {
        let line = nodes.line;
        let node =
            |(id, name): (usize, String)| Element::new("node", line, &[("id", &id.to_string()), ("uname", &name)]);
        nodes.children.extend((1..).zip(names).map(node));
    }
}

/// Moves `provides` and `start-delay` to where shimai keeps them, and drops operations that it never runs.
fn adapt_primitive(primitive: &mut Element, warnings: &mut Vec<Warning>) {
    if primitive.attribute("class") == Some("stonith")
        && let Some(value) = primitive.take_option("meta_attributes", PROVIDES)
    {
        primitive.add_fallback("instance_attributes", Element::pair(primitive.line, PROVIDES, &value));
    }
    for list in primitive.named_mut("operations") {
        list.children.retain_mut(|operation| {
            let line = operation.line;
            if let Some(delay) = operation.attributes.remove("start-delay") {
                operation.add_fallback("instance_attributes", Element::pair(line, "start-delay", &delay));
            }
            if operation.attributes.remove("interval-origin").is_some() {
                warnings.push(Warning::NoEffectOnPlacement { line, name: "interval-origin".into() });
            }
            let unused = operation.attribute("name").filter(|name| !OPERATIONS.contains(name));
            warnings.extend(unused.map(|name| Warning::UnusedOperation { line, name: name.into() }));
            unused.is_none()
        });
    }
}

/// Removes what the scheduler supports but no command can configure.
fn remove_simulation_only(element: &mut Element, errors: &mut Vec<CibError>) {
    if element.name == "rsc_colocation" {
        for name in ["node-attribute", "influence"] {
            errors.extend(element.attribute(name).map(|_| element.unsupported_attribute(name)));
            element.attributes.remove(name);
        }
    } else if element.name == "meta_attributes" {
        element.children.retain(|pair| {
            let name = pair.attribute("name").unwrap_or_default();
            let value = pair.attribute("value").unwrap_or_default();
            let is_unsupported =
                matches!((name, boolean(value)), ("globally-unique", Some(true)) | ("collocated", Some(false)));
            let set = "meta_attributes".into();
            errors.extend(is_unsupported.then(|| CibError::Option {
                line: pair.line,
                set,
                name: name.into(),
                value: value.into(),
            }));
            !is_unsupported
        });
    }
}

fn line_of(error: &mut CibError) -> Option<&mut usize> {
    match error {
        CibError::Depth { line }
        | CibError::Element { line, .. }
        | CibError::Attribute { line, .. }
        | CibError::Option { line, .. }
        | CibError::Missing { line, .. }
        | CibError::Unknown { line, .. }
        | CibError::Twice { line, .. }
        | CibError::Xml { line, .. } => Some(line),
        CibError::NoRoot | CibError::NoStatus | CibError::NoDevice => None,
    }
}

/// Removes the smallest part that has the numbered element and can go without changing the meaning of the rest.
/// Returns false if there is no such element below `parent`.
fn remove(parent: &mut Element, number: usize, attribute: Option<&str>) -> bool {
    let is_constraint = parent.name == "constraints";
    for index in 0..parent.children.len() {
        let child = &mut parent.children[index];
        let is_optional = |name: &&str| {
            matches!(child.name.as_str(), "op" | "node") && !matches!(*name, "name" | "interval" | "role" | "type")
        };
        if let Some(name) = attribute.filter(|name| child.line == number && is_optional(name)) {
            return child.attributes.remove(name).is_some();
        }
        let is_in_condition = child.named("rule").any(|rule| contains(rule, number));
        if child.line == number || is_in_condition || (is_constraint && contains(child, number)) {
            parent.children.remove(index);
            return true;
        }
        if remove(child, number, attribute) {
            return true;
        }
    }
    false
}

fn contains(element: &Element, number: usize) -> bool {
    element.line == number || element.children.iter().any(|child| contains(child, number))
}
