//! Resource templates: settings that several primitives share.
//!
//! A primitive inherits from its template everything that it does not set. Inherited values count as its own, so they
//! override those of its group, its clone and the defaults, as in Pacemaker. The configuration stores both separately,
//! and `domain::compile` merges them. Code that reads an uncompiled configuration uses this module.
//!
//! Invariants (`commands::check`): a primitive has the agent of its template, which never changes. A template does not use
//! another template, and is not a fence device. So code that looks only at agents or devices can ignore templates.
//!
//! The commands are in `commands::template`. `cib::templates` handles the templates of a CIB that is only simulated.

use serde::{Deserialize, Serialize};

use super::tree::all;
use super::{Configuration, Meta, Operation, Primitive, Role, Service, ServiceKind};

/// A resource template: settings that several primitives inherit. It is never run itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// The template's name, which no service may have.
    pub id: String,
    /// The inherited meta attributes.
    pub meta: Meta,
    /// The inherited agent, parameters, operations and utilization.
    pub primitive: Primitive,
}

impl Template {
    /// The template's parameters, operations and utilization that `own` does not override.
    #[must_use]
    pub fn beyond(&self, own: &Primitive) -> Primitive {
        let mut rest = self.primitive.clone();
        rest.parameters.retain(|name, _| !own.parameters.contains_key(name));
        rest.operations.retain(|given| !own.operations.iter().any(|own| replaces(own, given)));
        rest.needs.retain(|name, _| !own.needs.contains_key(name));
        rest
    }

    /// Merges this template into `own`. The result no longer refers to a template.
    #[must_use]
    pub fn complete(&self, own: &Primitive) -> Primitive {
        let mut merged = self.beyond(own);
        merged.parameters.extend(own.parameters.clone());
        merged.operations.splice(..0, own.operations.iter().cloned());
        merged.needs.extend(own.needs.clone());
        merged
    }
}

/// Whether a primitive's operation overrides one from its template: both have the same name and role. The interval is
/// ignored, because it is changed most often.
#[must_use]
pub fn replaces(own: &Operation, inherited: &Operation) -> bool {
    let role = |operation: &Operation| operation.role.filter(|role| *role != Role::Unpromoted);
    own.name == inherited.name && role(own) == role(inherited)
}

impl Configuration {
    /// Finds a template by name.
    #[must_use]
    pub fn template(&self, id: &str) -> Option<&Template> {
        self.templates.iter().find(|template| template.id == id)
    }

    /// The template that a service uses, if it is a primitive with one.
    #[must_use]
    pub fn template_of(&self, service: &Service) -> Option<&Template> {
        let ServiceKind::Primitive(primitive) = &service.kind else { return None };
        self.template(primitive.template.as_ref()?)
    }

    /// The names of the primitives that use the named template.
    #[must_use]
    pub fn heirs(&self, template: &str) -> Vec<&str> {
        let uses_template = |service: &&Service| self.template_of(service).is_some_and(|it| it.id == template);
        all(&self.services).into_iter().filter(uses_template).map(|service| service.id.as_str()).collect()
    }

    /// Returns the primitive with its template merged in.
    #[must_use]
    pub fn whole(&self, primitive: &Primitive) -> Primitive {
        let template = primitive.template.as_ref().and_then(|id| self.template(id));
        template.map_or_else(|| primitive.clone(), |template| template.complete(primitive))
    }

    /// The meta attributes of a service, including those from its template but not those of enclosing groups or clones.
    #[must_use]
    pub fn meta_of(&self, service: &Service) -> Meta {
        self.template_of(service).map_or_else(|| service.meta.clone(), |template| service.meta.or(&template.meta))
    }

    /// Returns an equivalent configuration with all templates expanded.
    #[must_use]
    pub fn written_out(&self) -> Self {
        let mut result = Self { templates: Vec::new(), ..self.clone() };
        result.services.iter_mut().for_each(|service| self.expand_templates(service));
        result
    }

    /// Expands the templates in a service and in all its members.
    pub(crate) fn expand_templates(&self, service: &mut Service) {
        service.meta = self.meta_of(service);
        match &mut service.kind {
            ServiceKind::Primitive(primitive) => *primitive = self.whole(primitive),
            ServiceKind::Group(members) => members.iter_mut().for_each(|member| self.expand_templates(member)),
            ServiceKind::Clone(inner) => self.expand_templates(inner),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{load, render};
    use crate::execution::{ManagementMode, management_modes};
    use crate::scheduler::effective;
    use crate::scheduler::effective::tests::state;

    const TEMPLATE: &str = "resource template create t Dummy a=1 b=2 op monitor interval=10s monitor interval=60s \
                            monitor interval=9s role=Promoted stop timeout=90s meta priority=5 critical=false\n";

    #[test]
    fn primitive_inherits_unset_values_from_its_template() {
        let monitors = "op monitor interval=10s op monitor interval=1min";
        let promoted = "op monitor interval=9s role=Promoted";
        let stop = "op stop timeout=90s";
        let meta = "meta priority=5 critical=false";
        for (own, expected) in [
            ("", format!("a=1 b=2 {monitors} {promoted} {stop} {meta}")),
            ("b=3 c=4", format!("a=1 b=3 c=4 {monitors} {promoted} {stop} {meta}")),
            ("meta priority=7", format!("a=1 b=2 {monitors} {promoted} {stop} meta priority=7 critical=false")),
            ("op stop", format!("a=1 b=2 op stop {monitors} {promoted} {meta}")),
            // All inherited operations with that name and role are replaced, whatever their intervals.
            ("op monitor interval=5s", format!("a=1 b=2 op monitor interval=5s {promoted} {stop} {meta}")),
            (
                "op monitor interval=5s role=Unpromoted",
                format!("a=1 b=2 op monitor interval=5s role=Unpromoted {promoted} {stop} {meta}"),
            ),
        ] {
            let change = load(&Configuration::default(), &format!("{TEMPLATE}resource create x @t {own}")).unwrap();
            let expected = format!("shimai resource create x ocf:heartbeat:Dummy {expected}");
            assert_eq!(render(&change.configuration.written_out()), [expected], "{own}");
        }
    }

    /// Changing a template therefore has the same effect as changing each of its primitives.
    #[test]
    fn inherited_and_own_settings_compile_to_the_same_configuration() {
        let given = "Dummy a=1 op monitor interval=3s meta resource-stickiness=5";
        let rest = "resource meta g resource-stickiness=77\nservice update g recovery=disable\n";
        let own = format!("resource create x {given} --group g\nresource utilization x cpu=1 memory=3\n{rest}");
        let inherited = format!(
            "resource template create t {given}\nresource utilization t cpu=1 memory=2\nresource create x @t --group g\n\
             resource utilization x memory=3\n{rest}"
        );
        assert_eq!(effective::configuration(&state(&inherited)), effective::configuration(&state(&own)));
    }

    #[test]
    fn readers_of_the_uncompiled_configuration_see_inherited_values() {
        let state = state(
            "resource template create t volume resource=r0 peer-kind=kernel meta target-role=Stopped is-managed=false\n\
             resource create data @t promotable",
        );
        let written = effective::written(&state);
        assert_eq!(effective::unprotected_volumes(&written)["data"], "r0");
        assert!(effective::granted_volumes(&written).is_empty());
        assert_eq!(effective::manual_call(&written, "data", "monitor", "a").unwrap().parameters["resource"], "r0");
        assert_eq!(effective::disabled(&written, "data").as_deref(), Some("data"));
        assert_eq!(management_modes(&written, &state.status, "a")["data"], ManagementMode::Watched);
    }

    #[test]
    fn configuration_without_templates_is_stored_without_template_fields() {
        let plain = load(&Configuration::default(), "resource create x Dummy").unwrap().configuration;
        let other = load(&plain, &format!("{TEMPLATE}resource create y @t")).unwrap().configuration;
        for (configuration, has_templates) in [(plain, false), (other, true)] {
            let stored = serde_json::to_string(&configuration).unwrap();
            assert_eq!(stored.contains("template"), has_templates);
            assert_eq!(serde_json::from_str::<Configuration>(&stored).unwrap(), configuration);
        }
    }
}
