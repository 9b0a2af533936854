//! The same configuration without rgmanager's words: scores, stickiness, thresholds and `on-fail` say what they said.
//!
//! ```text
//! member of a domain        location, better members more          only members    the others are banned
//! stays (nofailback)        stickiness above every such wish        exclusive       apart from every other service
//! N restarts in a time      threshold N + 1, counts by `window`     relocate        threshold 1
//! disable                   a failed monitor or start is the end    restart-disable only a failed start is
//! a stop fails              nobody touches it                       frozen          unmanaged and not watched
//! ```

use std::time::Duration;

use super::{Domain, PRIORITY_MAX, Policy, Recovery, Restarts, tree};
use crate::configuration::{
    Colocation, Configuration, Location, Meta, OnFail, Operation, Primitive, Role, Service, ServiceKind,
};
use crate::score::Score;
use crate::words::draft::{for_each_primitive, unused_name};

/// What one place in the order of a domain is worth. A group likes to stay as much as its members together, and has fewer.
const STEP: i64 = 100;

/// What being a member is worth where there is no order.
const MEMBER: i64 = STEP * PRIORITY_MAX as i64;

/// How much each member of a service that does not go back likes to stay: more than the best place is worth.
const STAYS: i64 = 2 * MEMBER;

/// After how long a node may be tried again on which a service did not start, if nothing else is said. Rgmanager remembers no
/// failures, and would try at once.
const FORGOTTEN: Duration = Duration::from_secs(60);

/// Says the same without templates, domains and policies.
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
    // At last, since what is said about a service is said about all of its tree.
    for (id, policy) in policies.iter().filter(|(_, policy)| !policy.branches.is_empty()) {
        tree::grow(&mut result, id, policy);
    }
    result
}

/// What an operator has switched.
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
        // What is disabled by a failure stays so until an operator enables it.
        Recovery::RestartDisable | Recovery::Disable => (Score::ALWAYS, Duration::ZERO),
    };
    service.meta.migration_threshold = Some(threshold);
    service.meta.failure_timeout = Some(forgotten);
    for_each_primitive(std::slice::from_mut(service), &mut |primitive| {
        // What does not stop may still use something: an operator looks, whatever else is said.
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

/// Says by scores where a domain wants a service.
fn bind(configuration: &mut Configuration, id: &str, domain: &Domain) {
    let service = configuration.services.iter_mut().find(|service| service.id == id).expect("it was just there");
    // Among equals nobody moves, but into the domain.
    service.meta.stickiness = Some(if domain.fails_back { Score::LEAST } else { Score::new(STAYS) });
    for node in configuration.nodes.clone() {
        let score = match domain.members.get(&node.name) {
            Some(priority) if domain.is_ordered => Score::new(STEP * i64::from(PRIORITY_MAX + 1 - priority)),
            Some(_) => Score::new(MEMBER),
            None if domain.is_restricted => Score::NEVER,
            // Where nothing is said, it depends on the cluster whether it may run there.
            None => Score::ZERO,
        };
        let name = unused_name(configuration, &format!("domain-{id}-{}", node.name));
        configuration.locations.push(Location::new(name, id, node.name, score));
    }
}

/// No other service runs where it runs. It goes where nobody is, so it is the one that is placed by the others; that it likes to stay
/// keeps these away where they can go elsewhere.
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
