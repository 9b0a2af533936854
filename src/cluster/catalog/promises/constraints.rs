//! The constraints with which a volume or its users cannot stay in place, whatever the present plan does.

use super::breach::Breach;
use super::planned_state::PlannedState;
use crate::configuration::score::Score;
use crate::configuration::{Colocation, Configuration, Role, ServiceKind, tree};
use shimai_model::advice::Advice;

/// The breaches of the volume `name`, which the primitive `service` runs.
pub(super) fn breaches(planned: &PlannedState<'_>, name: &str, service: &str) -> Vec<Breach> {
    let configuration = planned.stored();
    let Some(root) = tree::root(&configuration.services, service).filter(|root| root.id != service) else {
        return Vec::new();
    };
    let on_instance = |id: &String| Breach::ConstraintOnInstance {
        volume: name.into(),
        clone: root.id.clone(),
        constraint: id.clone(),
    };
    let mut found = Vec::from_iter(placing_constraints(configuration, service).into_iter().map(on_instance));

    let keeps_apart = |it: &&Colocation| {
        it.dependent == root.id && it.score == Score::NEVER && it.dependent_role != Some(Role::Promoted)
    };
    let mut remedies = Vec::from_iter(
        configuration
            .colocations
            .iter()
            .filter(keeps_apart)
            .map(|it| Advice::cluster(&["constraint", "remove", &it.id])),
    );
    let is_exclusive = configuration.policies.get(&root.id).is_some_and(|policy| policy.is_exclusive);
    remedies.extend(is_exclusive.then(|| Advice::cluster(&["service", "update", &root.id, "exclusive="])));
    found.extend(remedies.into_iter().map(|remedy| Breach::CopiesYield { volume: name.into(), remedy }));

    for used in planned.uses().iter().filter(|it| it.resource == name) {
        let colocations = configuration.colocations.iter().filter(|it| it.primary == used.user);
        found.extend(colocations.filter_map(|colocation| on_cloned_member(configuration, colocation)));
    }
    found
}

/// The breach of a colocation whose dependent is a member of a cloned group.
fn on_cloned_member(configuration: &Configuration, colocation: &Colocation) -> Option<Breach> {
    let Colocation { id, dependent, primary, .. } = colocation;
    let root = tree::root(&configuration.services, dependent)?;
    let ServiceKind::Clone(inner) = &root.kind else { return None };
    (root.id != *dependent && inner.id != *dependent).then(|| {
        Breach::UnsafeConfiguration(format!(
            "the constraint {id} would apply to only one instance of {dependent}, so the others would start without {primary}, again and again; remove it first"), None)
    })
}

/// The ids of the locations and colocations that name `service`. A location for the Promoted role applies to every instance of a clone.
fn placing_constraints<'a>(configuration: &'a Configuration, service: &str) -> Vec<&'a String> {
    let locations = configuration.locations.iter().filter(|it| it.service == service && !it.is_for_promoted);
    let rules = configuration.location_rules.iter().filter(|it| it.service == service && !it.is_for_promoted);
    let colocations = configuration.colocations.iter().filter(|it| it.dependent == service || it.primary == service);
    let sets = configuration.colocation_sets.iter();
    let sets = sets.filter(|it| it.sets.iter().any(|(set, _)| set.services.iter().any(|member| member == service)));
    let mut ids = Vec::from_iter(locations.map(|it| &it.id));
    ids.extend(rules.map(|it| &it.id));
    ids.extend(colocations.map(|it| &it.id));
    ids.extend(sets.map(|it| &it.id));
    ids
}
