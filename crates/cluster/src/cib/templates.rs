//! Templates: what several primitives have in common. Each primitive that names one is read as if it said all of it itself.
//!
//! That is all a scheduler needs. For a cluster that runs, [`keep`] takes them apart again.

use std::collections::BTreeMap;

use super::values::role;
use super::{CibError, Element, configuration};
use crate::configuration::{Configuration, Role, Service, ServiceKind};
use crate::template::Template;
use crate::words::draft::find_mut;

/// All templates by name.
pub(super) struct Templates<'a>(BTreeMap<&'a str, &'a Element>);

impl<'a> Templates<'a> {
    /// Those among the resources of a CIB.
    pub(super) fn of(resources: Option<&'a Element>) -> Self {
        let children = resources.into_iter().flat_map(|resources| &resources.children);
        let templates = children.filter(|child| child.name == "template");
        Self(templates.filter_map(|template| Some((template.attribute("id")?, template))).collect())
    }

    /// The primitive with everything that its template says and it does not; of a group or a clone, those that are in it.
    pub(super) fn complete(&self, primitive: &Element) -> Result<Element, CibError> {
        let mut whole = primitive.clone();
        // Before parameters are handed down to them: those of a template count more.
        for inner in whole.children.iter_mut().filter(|child| matches!(child.name.as_str(), "primitive" | "group")) {
            *inner = self.complete(inner)?;
        }
        let Some(name) = whole.attributes.remove("template") else { return Ok(whole) };
        let unknown = || CibError::Unknown { line: primitive.line, what: "template", name: name.clone() };
        let template = self.0.get(name.as_str()).ok_or_else(unknown)?;
        for (name, value) in template.attributes.iter().filter(|(name, _)| *name != "id") {
            whole.attributes.entry(name.clone()).or_insert_with(|| value.clone());
        }
        let own = whole.children.iter().position(|child| child.name == "operations");
        for child in &template.children {
            match own.filter(|_| child.name == "operations") {
                Some(place) => add_operations(&mut whole.children[place], child),
                // Of sets that say the same the first one counts, which is the primitive's own.
                None => whole.children.push(child.clone()),
            }
        }
        Ok(whole)
    }

    /// Templates become primitives, and those who name one have its agent and nothing else of it.
    fn set_apart(&self, element: &mut Element) {
        if element.name == "template" {
            element.name = "primitive".into();
        }
        if let Some(template) = element.attributes.remove("template").and_then(|name| self.0.get(name.as_str())) {
            for (name, value) in &template.attributes {
                element.attributes.entry(name.clone()).or_insert_with(|| value.clone());
            }
        }
        element.children.iter_mut().for_each(|child| self.set_apart(child));
    }
}

/// An operation of the primitive's own replaces those of that name and role, as `template::replaces` has it.
fn add_operations(own: &mut Element, template: &Element) {
    let key = |operation: &Element| {
        let role =
            operation.attribute("role").and_then(role).filter(|role| !matches!(role, Role::Started | Role::Unpromoted));
        (operation.attribute("name").map(str::to_owned), role)
    };
    let known: Vec<_> = own.children.iter().map(key).collect();
    own.children.extend(template.children.iter().filter(|operation| !known.contains(&key(operation))).cloned());
}

/// Makes templates again of what is written out in `whole`, which was read from this `<configuration>`. That is done only where it
/// comes to the same: a cluster's templates have no rules, and are no fencing devices.
pub(super) fn keep(element: &Element, whole: &mut Configuration) -> Result<(), CibError> {
    let templates = Templates::of(element.child("resources"));
    // Each for itself, and templates as if they were primitives.
    let mut apart = element.clone();
    apart.children.retain(|section| section.name != "constraints");
    apart.children.iter_mut().filter(|section| section.name == "resources").for_each(|it| templates.set_apart(it));
    let mut apart = configuration::read(&apart)?;
    for Service { id, meta, kind } in apart.services.iter().filter(|it| templates.0.contains_key(it.id.as_str())) {
        let has_rules = !templates.0[id.as_str()].descendants("rule").is_empty();
        if let ServiceKind::Primitive(primitive) = kind
            && !primitive.is_device()
            && !has_rules
        {
            whole.templates.push(Template { id: id.clone(), meta: meta.clone(), primitive: primitive.clone() });
        }
    }
    for heir in element.descendants("primitive") {
        let (Some(id), Some(template)) = (heir.attribute("id"), heir.attribute("template")) else { continue };
        let Some(own) = find_mut(&mut apart.services, id) else { continue };
        if let ServiceKind::Primitive(primitive) = &mut own.kind {
            primitive.template = Some(template.to_owned());
        }
        let mut again = own.clone();
        whole.write_out(&mut again);
        if let Some(service) = find_mut(&mut whole.services, id).filter(|service| **service == again) {
            service.clone_from(own);
        }
    }
    Ok(())
}
