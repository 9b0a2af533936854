//! Templates: what several primitives have in common, said once.
//!
//! A primitive that names one has all that the template says and it does not, as if it said it itself: so that counts more than
//! what its group, its clone or the defaults say. The rules are Pacemaker's. The configuration keeps the two apart, and
//! `domain::compile` puts them together; who reads one that is not compiled asks here.
//!
//! Invariants (`words::check`): a primitive has the agent of its template, which never changes; a template names no other one, and is
//! no fencing device. So what only asks for agents, or for devices, need not know of templates.
//!
//! Not here: the commands (`words::template`), and templates of a CIB that is only asked for its plan (`cib::templates`).

use serde::{Deserialize, Serialize};

use super::configuration::{Configuration, Meta, Operation, Primitive, Role, Service, ServiceKind};
use super::words::draft::all;

/// What several primitives have in common. Nothing runs for it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// Its name, which no service has.
    pub id: String,
    /// How they are to be treated.
    pub meta: Meta,
    /// Their agent, parameters, operations and needs.
    pub primitive: Primitive,
}

impl Template {
    /// Those of its parameters, operations and needs that a primitive does not say itself.
    #[must_use]
    pub fn beyond(&self, own: &Primitive) -> Primitive {
        let mut rest = self.primitive.clone();
        rest.parameters.retain(|name, _| !own.parameters.contains_key(name));
        rest.operations.retain(|said| !own.operations.iter().any(|own| replaces(own, said)));
        rest.needs.retain(|name, _| !own.needs.contains_key(name));
        rest
    }

    /// A primitive with all that it inherits; it names no template any more.
    #[must_use]
    pub fn complete(&self, own: &Primitive) -> Primitive {
        let mut whole = self.beyond(own);
        whole.parameters.extend(own.parameters.clone());
        whole.operations.splice(..0, own.operations.iter().cloned());
        whole.needs.extend(own.needs.clone());
        whole
    }
}

/// Whether an operation of a primitive takes the place of one of its template. The interval has no say: it is what is changed most.
#[must_use]
pub fn replaces(own: &Operation, inherited: &Operation) -> bool {
    let role = |operation: &Operation| operation.role.filter(|role| *role != Role::Unpromoted);
    own.name == inherited.name && role(own) == role(inherited)
}

impl Configuration {
    /// The template of that name.
    #[must_use]
    pub fn template(&self, id: &str) -> Option<&Template> {
        self.templates.iter().find(|template| template.id == id)
    }

    /// The template that a service names, if it is a primitive and does.
    #[must_use]
    pub fn template_of(&self, service: &Service) -> Option<&Template> {
        let ServiceKind::Primitive(primitive) = &service.kind else { return None };
        self.template(primitive.template.as_ref()?)
    }

    /// The names of the primitives that name a template.
    #[must_use]
    pub fn heirs(&self, template: &str) -> Vec<&str> {
        let is_heir = |service: &&Service| self.template_of(service).is_some_and(|it| it.id == template);
        all(&self.services).into_iter().filter(is_heir).map(|service| service.id.as_str()).collect()
    }

    /// A primitive with all that it inherits.
    #[must_use]
    pub fn whole(&self, primitive: &Primitive) -> Primitive {
        let template = primitive.template.as_ref().and_then(|id| self.template(id));
        template.map_or_else(|| primitive.clone(), |template| template.complete(primitive))
    }

    /// The options of a service with those of its template; not those of what it is in.
    #[must_use]
    pub fn meta_of(&self, service: &Service) -> Meta {
        self.template_of(service).map_or_else(|| service.meta.clone(), |template| service.meta.or(&template.meta))
    }

    /// Says the same without templates.
    #[must_use]
    pub fn written_out(&self) -> Self {
        let mut result = Self { templates: Vec::new(), ..self.clone() };
        result.services.iter_mut().for_each(|service| self.write_out(service));
        result
    }

    /// Puts into a service, and into all that is in it, what templates say about them.
    pub(super) fn write_out(&self, service: &mut Service) {
        service.meta = self.meta_of(service);
        match &mut service.kind {
            ServiceKind::Primitive(primitive) => *primitive = self.whole(primitive),
            ServiceKind::Group(members) => members.iter_mut().for_each(|member| self.write_out(member)),
            ServiceKind::Clone(inner) => self.write_out(inner),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::effective::{self, tests::state};
    use crate::execution::{Care, cares};
    use crate::words::{load, render};

    const TEMPLATE: &str = "resource template create t Dummy a=1 b=2 op monitor interval=10s monitor interval=60s \
                            monitor interval=9s role=Promoted stop timeout=90s meta priority=5 critical=false\n";

    #[test]
    fn a_primitive_has_what_its_template_says_and_it_does_not() {
        let (monitors, promoted) =
            ("op monitor interval=10s op monitor interval=1min", "op monitor interval=9s role=Promoted");
        let (stop, meta) = ("op stop timeout=90s", "meta priority=5 critical=false");
        for (own, expected) in [
            ("", format!("a=1 b=2 {monitors} {promoted} {stop} {meta}")),
            ("b=3 c=4", format!("a=1 b=3 c=4 {monitors} {promoted} {stop} {meta}")),
            ("meta priority=7", format!("a=1 b=2 {monitors} {promoted} {stop} meta priority=7 critical=false")),
            ("op stop", format!("a=1 b=2 op stop {monitors} {promoted} {meta}")),
            // All of that name and role go, whatever their intervals are.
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

    /// So a change of a template does to them what the same change of their own would.
    #[test]
    fn plans_are_made_as_if_each_resource_said_it_itself() {
        let said = "Dummy a=1 op monitor interval=3s meta resource-stickiness=5";
        let rest = "resource meta g resource-stickiness=77\nservice update g recovery=disable\n";
        let own = format!("resource create x {said} --group g\nresource utilization x cpu=1 memory=3\n{rest}");
        let inherited = format!(
            "resource template create t {said}\nresource utilization t cpu=1 memory=2\nresource create x @t --group g\n\
             resource utilization x memory=3\n{rest}"
        );
        assert_eq!(effective::configuration(&state(&inherited)), effective::configuration(&state(&own)));
    }

    #[test]
    fn who_reads_what_is_written_sees_what_is_inherited() {
        let state = state(
            "resource template create t volume resource=r0 peer-kind=kernel meta target-role=Stopped is-managed=false\n\
             resource create data @t promotable",
        );
        let written = effective::written(&state);
        assert_eq!(effective::unprotected_volumes(&written)["data"], "r0");
        assert!(effective::granted_volumes(&written).is_empty());
        assert_eq!(effective::call_by_hand(&written, "data", "monitor", "a").unwrap().parameters["resource"], "r0");
        assert_eq!(effective::disabled(&written, "data").as_deref(), Some("data"));
        assert_eq!(cares(&written, &state.status, "a")["data"], Care::Watched);
    }

    #[test]
    fn a_configuration_without_templates_is_stored_as_it_ever_was() {
        let plain = load(&Configuration::default(), "resource create x Dummy").unwrap().configuration;
        let other = load(&plain, &format!("{TEMPLATE}resource create y @t")).unwrap().configuration;
        for (configuration, has_templates) in [(plain, false), (other, true)] {
            let stored = serde_json::to_string(&configuration).unwrap();
            assert_eq!(stored.contains("template"), has_templates);
            assert_eq!(serde_json::from_str::<Configuration>(&stored).unwrap(), configuration);
        }
    }
}
