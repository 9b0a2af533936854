//! Translates rgmanager-style domains and policies into scores, stickiness, thresholds and `on-fail`.
//!
//! ```text
//! domain member          location score, higher for better members    restricted       other nodes are banned
//! nofailback             stickiness above every such score            exclusive        apart from every other service
//! N restarts in a time   threshold N + 1, counted by `window`         relocate         threshold 1
//! disable                a failed monitor or start stops it           restart-disable  only a failed start stops it
//! failed stop            on-fail=block                                frozen           unmanaged and unmonitored
//! ```

use std::time::Duration;

use super::{Domain, PRIORITY_MAX, Policy, Recovery, Restarts, tree};
use crate::configuration::{
    Colocation, Configuration, Location, Meta, OnFail, Operation, Primitive, Role, Service, ServiceKind,
};
use crate::score::Score;
use crate::words::draft::{for_each_primitive, unused_name};

/// The score of one priority step in an ordered domain. A group's stickiness is the sum over its members, and it has
/// fewer members than this.
const STEP: i64 = 100;

/// The score of a member of an unordered domain.
const MEMBER: i64 = STEP * PRIORITY_MAX as i64;

/// The stickiness of each member of a `nofailback` service. It exceeds the highest domain score.
const STAYS: i64 = 2 * MEMBER;

/// The default failure timeout, after which a node with a failed start may be tried again. rgmanager remembers no
/// failures and would retry immediately.
const FORGOTTEN: Duration = Duration::from_secs(60);

/// Returns an equivalent configuration without templates, domains and policies.
#[must_use]
pub fn compile(configuration: &Configuration) -> Configuration {
    let mut result = configuration.written_out();
    result.domains.clear();
    let policies = std::mem::take(&mut result.policies);
    for (id, policy) in &policies {
        let Some(service) = result.services.iter_mut().find(|service| service.id == *id) else { continue };
        switches(policy, &mut service.meta);
        recovery(policy, service);
        if let Some(domain) = configuration.domains.iter().find(|domain| Some(&domain.id) == policy.domain.as_ref()) {
            bind(&mut result, id, domain);
        }
        if policy.is_exclusive {
            set_apart(&mut result, id);
        }
    }
    // Do this last, because the settings of a service apply to its whole tree.
    for (id, policy) in policies.iter().filter(|(_, policy)| !policy.branches.is_empty()) {
        tree::grow(&mut result, id, policy);
    }
    result
}

/// Applies the policy's stopped, autostart and frozen settings to the meta attributes.
fn switches(policy: &Policy, meta: &mut Meta) {
    let is_off = policy.starts_itself == Some(false) && meta.target_role.is_none();
    if policy.is_paused || is_off {
        meta.target_role = Some(Role::Stopped);
    }
    if policy.frozen_on.is_some() {
        meta.is_maintained = Some(true);
    }
}

fn recovery(policy: &Policy, service: &mut Service) {
    let Some(recovery) = policy.recovery else { return };
    let (threshold, forgotten) = match recovery {
        Recovery::Restart(Some(Restarts { count_max, per })) => (Score::new(i64::from(count_max) + 1), per),
        Recovery::Relocate => (Score::LEAST, FORGOTTEN),
        Recovery::Restart(None) => (Score::ALWAYS, FORGOTTEN),
        // A service that a failure disabled stays disabled until an operator enables it.
        Recovery::RestartDisable | Recovery::Disable => (Score::ALWAYS, Duration::ZERO),
    };
    service.meta.migration_threshold = Some(threshold);
    service.meta.failure_timeout = Some(forgotten);
    for_each_primitive(std::slice::from_mut(service), &mut |primitive| {
        // A service that fails to stop may still use resources, so every policy blocks it for an operator.
        set_on_fail(primitive, "stop", OnFail::Block);
        if matches!(recovery, Recovery::Disable | Recovery::RestartDisable) {
            set_on_fail(primitive, "start", OnFail::Stop);
        }
        if recovery == Recovery::Disable {
            let monitors = primitive.operations.iter_mut().filter(|it| it.name == "monitor" && !it.interval.is_zero());
            monitors.for_each(|monitor| monitor.on_fail = Some(OnFail::Stop));
        }
    });
}

fn set_on_fail(primitive: &mut Primitive, name: &str, on_fail: OnFail) {
    let is_once = |it: &&mut Operation| it.name == name && it.interval.is_zero();
    match primitive.operations.iter_mut().find(is_once) {
        Some(operation) => operation.on_fail = Some(on_fail),
        None => {
            let operation = Operation::new(name, Duration::ZERO);
            primitive.operations.push(Operation { on_fail: Some(on_fail), ..operation });
        }
    }
}

/// Adds the location scores and stickiness that bind a service to a failover domain.
fn bind(configuration: &mut Configuration, id: &str, domain: &Domain) {
    let service = configuration.services.iter_mut().find(|service| service.id == id).expect("it was just there");
    // The service does not move between equal nodes, but does move into the domain.
    service.meta.stickiness = Some(if domain.fails_back { Score::LEAST } else { Score::new(STAYS) });
    for node in configuration.nodes.clone() {
        let score = match domain.members.get(&node.name) {
            Some(priority) if domain.is_ordered => Score::new(STEP * i64::from(PRIORITY_MAX + 1 - priority)),
            Some(_) => Score::new(MEMBER),
            None if domain.is_restricted => Score::NEVER,
            // Without an explicit score, `symmetric-cluster` would decide whether it may run there.
            None => Score::ZERO,
        };
        let name = unused_name(configuration, &format!("domain-{id}-{}", node.name));
        configuration.locations.push(Location::new(name, id, node.name, score));
    }
}

/// Keeps an exclusive service apart from all others. It must go to an empty node, so it is the dependent in the
/// colocations. Its stickiness keeps the others away if they can run elsewhere.
fn set_apart(configuration: &mut Configuration, id: &str) {
    if let Some(service) = configuration.services.iter_mut().find(|service| service.id == id) {
        let said = service.meta.stickiness.or(configuration.defaults.stickiness);
        service.meta.stickiness = said.max(Some(Score::LEAST));
    }
    let is_other = |service: &&Service| {
        service.id != id && !matches!(&service.kind, ServiceKind::Primitive(primitive) if primitive.is_device())
    };
    let others: Vec<String> = configuration.services.iter().filter(is_other).map(|it| it.id.clone()).collect();
    for other in others {
        let name = unused_name(configuration, &format!("exclusive-{id}-{other}"));
        configuration.colocations.push(Colocation::new(name, id, other, Score::NEVER));
    }
}
