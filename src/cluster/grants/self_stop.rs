//! The self-stop grace period: which services a lost node may still be running when fencing is disabled.
//!
//! A node without quorum stops its own services within [`SELF_STOP_TIMEOUT`]. Until then they are not started elsewhere. Exempt
//! are clone instances, services that may run twice (`requires=quorum`), and services colocated with a promoted volume,
//! which wait for its grant instead. A node in maintenance stops nothing, so its grace period lasts until that maintenance ends.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{LeaseTiming, SELF_STOP_TIMEOUT};
use crate::agents::{AgentClass, AgentName, Native};
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Requirement, Role, Service, ServiceKind, tree};
use crate::scheduler::{effective, is_true};
use crate::status::{Status, Timestamp, is_active};
use shimai_model::time::Instant;

/// How long after the lease expires the kernel may still keep an unrenewed address.
const ADDRESS_LINGER: Duration = Duration::from_millis(300);

/// Marks in `status` the services that lost nodes may still run, and returns when the next grace period ends. `last_contacts`
/// has the last contact with each node, and `timing_of` gives the timing of the longest lease that each node may hold.
pub fn mark_possibly_running(
    configuration: &Configuration,
    status: &mut Status,
    last_contacts: &BTreeMap<String, Instant>,
    (now, date): (Instant, Timestamp),
    timing_of: &dyn Fn(&str) -> LeaseTiming,
) -> Option<Instant> {
    // Fencing makes the grace period unnecessary.
    if configuration.options.fences {
        return None;
    }
    let dependents_of_volumes = volume_dependents(configuration);
    let services: Vec<(&Service, Duration)> = configuration
        .services
        .iter()
        .filter(|service| {
            is_single_instance(configuration, service, date) && !dependents_of_volumes.contains(service.id.as_str())
        })
        .map(|service| (service, stop_duration(service)))
        .collect();
    let mut next: Option<Instant> = None;
    for (name, node) in status.nodes.iter_mut().filter(|(_, node)| !node.is_member) {
        let Some(last_contacts) = last_contacts.get(name) else { continue };
        let timing = timing_of(name);
        let runs = |service: &Service| {
            let inner = tree::all(std::slice::from_ref(service));
            inner.iter().any(|inner| node.history.get(&inner.id).is_some_and(|records| is_active(records)))
        };
        let configured = configuration.nodes.iter().find(|it| it.name == *name).map(|it| &it.attributes);
        let maintenance = node.attributes.get("maintenance").or_else(|| configured?.get("maintenance"));
        let is_in_maintenance = maintenance.is_some_and(|value| is_true(value));
        for (service, stop_time) in services.iter().filter(|(service, _)| runs(service)) {
            let end = *last_contacts + timing.unheard() + timing.wait() + *stop_time;
            if is_in_maintenance {
                node.doubtful.insert(service.id.clone());
            } else if end > now {
                node.doubtful.insert(service.id.clone());
                next = Some(next.map_or(end, |next| next.min(end)));
            }
        }
    }
    next
}

/// The primitives that are colocated with a promoted volume. They wait for its grant and need no grace period.
#[must_use]
pub fn lease_bound_services(configuration: &Configuration) -> BTreeSet<String> {
    let dependents_of_volumes = volume_dependents(configuration);
    let following = configuration.services.iter().filter(|service| dependents_of_volumes.contains(service.id.as_str()));
    let inner = following.flat_map(|service| tree::all(std::slice::from_ref(service)));
    inner.filter(|it| matches!(it.kind, ServiceKind::Primitive(_))).map(|it| it.id.clone()).collect()
}

/// Whether the service must never run on two nodes at once.
fn is_single_instance(configuration: &Configuration, service: &Service, date: Timestamp) -> bool {
    let meta = configuration.meta_with_rules(Some(&service.id), &service.meta, date);
    let requires = meta.requires.or(configuration.meta_with_rules(None, &configuration.defaults, date).requires);
    let may_run_twice = matches!(requires, Some(Requirement::Quorum | Requirement::Nothing));
    !may_run_twice && !matches!(service.kind, ServiceKind::Clone(_))
}

/// The time that a node without quorum needs to stop the service. It is short for virtual IPs, which the kernel removes
/// by itself.
fn stop_duration(service: &Service) -> Duration {
    let is_address = |service: &&Service| match &service.kind {
        ServiceKind::Primitive(primitive) => {
            primitive.agent.parse::<AgentName>().is_ok_and(|name| name.class == AgentClass::Native(Native::Vip))
        }
        ServiceKind::Group(_) | ServiceKind::Clone(_) => true,
    };
    if tree::all(std::slice::from_ref(service)).iter().all(is_address) { ADDRESS_LINGER } else { SELF_STOP_TIMEOUT }
}

/// The services that mandatory colocations bind to a promoted volume, directly or through other services.
///
/// Every member computes this at each change of the configuration, between lease renewals. Each constraint is visited once.
fn volume_dependents(configuration: &Configuration) -> BTreeSet<&str> {
    let volumes = effective::granted_volumes(configuration);
    let has_volume = |it: &&Service| tree::all(std::slice::from_ref(*it)).iter().any(|it| volumes.contains_key(&it.id));
    let holders: BTreeSet<&str> =
        tree::all(&configuration.services).into_iter().filter(has_volume).map(|it| it.id.as_str()).collect();

    // For each constraint, its dependents, and its primaries with their roles. In a set every member is both.
    let colocations = configuration.colocations.iter().filter(|it| it.score == Score::ALWAYS);
    let colocations = colocations.map(|it| (vec![it.dependent.as_str()], vec![(it.primary.as_str(), it.primary_role)]));
    let sets = configuration.colocation_sets.iter().filter(|it| it.score == Score::ALWAYS).map(|it| {
        let members = it.sets.iter().flat_map(|(set, role)| set.services.iter().map(|id| (id.as_str(), *role)));
        (members.clone().map(|(id, _)| id).collect(), members.collect())
    });
    let mut dependents = Vec::new();
    let mut by_primary = BTreeMap::<&str, Vec<usize>>::new();
    let mut reached = Vec::new();
    for (number, (bound, primaries)) in colocations.chain(sets).enumerate() {
        dependents.push(bound);
        for (primary, role) in primaries {
            by_primary.entry(primary).or_default().push(number);
            reached.extend((role == Some(Role::Promoted) && holders.contains(primary)).then_some(number));
        }
    }
    let mut dependents_of_volumes = BTreeSet::new();
    while let Some(number) = reached.pop() {
        for dependent in std::mem::take(&mut dependents[number]) {
            dependents_of_volumes.insert(dependent);
            reached.extend(by_primary.remove(dependent).unwrap_or_default());
        }
    }
    dependents_of_volumes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::configuration::Node;
    use crate::scheduler::schedule;
    use crate::status::{JoinState, NodeStatus};
    use crate::status::{OperationRecord, code};

    const LOST: Instant = Instant::from_nanos(0);

    fn started() -> Vec<OperationRecord> {
        let operation = "start".to_owned();
        let interval = Duration::ZERO;
        let code = code::OK;
        let expected = code::OK;
        vec![OperationRecord {
            call: 1,
            operation,
            interval,
            is_answered: true,
            code,
            expected,
            at: None,
            told: None,
            peer: None,
        }]
    }

    /// A cluster in which `a` ran every service and is lost, and `b` is online.
    fn lost(text: &str) -> (Configuration, Status) {
        let nodes = ["a", "b"].map(|name| Node { name: name.into(), id: name.into(), ..Node::default() });
        let bare = Configuration { nodes: nodes.into(), ..Configuration::default() };
        let text = format!("property set stonith-enabled=false\n{text}");
        let configuration = commands::load(&bare, &text).expect("the configuration parses").configuration;
        let ran = tree::all(&configuration.services).iter().map(|service| (service.id.clone(), started())).collect();
        let lost = NodeStatus { history: ran, is_expected: true, ..NodeStatus::default() };
        let is_member = true;
        let has_manager = true;
        let join = JoinState::Member;
        let here = NodeStatus { is_member, has_manager, join, is_expected: true, ..NodeStatus::default() };
        let nodes = BTreeMap::from([("a".to_owned(), lost), ("b".to_owned(), here)]);
        (configuration, Status { has_quorum: true, had_quorum: true, nodes })
    }

    /// The planned starts, and the end of the grace period, `after_s` seconds after the last contact with `a`.
    fn planned(text: &str, after_s: f64) -> (Vec<String>, Option<Duration>) {
        let (configuration, mut status) = lost(text);
        let now = LOST + Duration::from_secs_f64(after_s);
        let last_contacts = BTreeMap::from([("a".to_owned(), LOST)]);
        let next = mark_possibly_running(&configuration, &mut status, &last_contacts, (now, Timestamp(0)), &|_| {
            LeaseTiming::ORDINARY
        });
        let plan = schedule(&configuration, &status, Timestamp(0));
        let starts = plan.actions.iter().map(ToString::to_string).filter(|action| action.starts_with("start "));
        (starts.collect(), next.map(|next| next.since(LOST)))
    }

    #[test]
    fn service_of_a_lost_node_in_maintenance_starts_nowhere_else() {
        assert_eq!(planned("resource create web systemd:nginx\nnode maintenance a", 600.0), (Vec::new(), None));
    }

    #[test]
    fn service_of_a_lost_node_starts_only_after_the_grace_period() {
        let web = "resource create web systemd:nginx\n";
        assert_eq!(planned(web, 2.0), (vec![], Some(Duration::from_millis(22_625))));
        assert_eq!(planned(web, 22.7), (vec!["start web on b".to_owned()], None));
    }

    /// A new leader restarts the grace period, long after it ended under the previous leader.
    #[test]
    fn new_grace_period_does_not_stop_an_already_recovered_service() {
        let (configuration, mut status) = lost("resource create web systemd:nginx\n");
        status.nodes.get_mut("b").expect("the node exists").history = BTreeMap::from([("web".to_owned(), started())]);
        let last_contacts = BTreeMap::from([("a".to_owned(), LOST)]);
        mark_possibly_running(&configuration, &mut status, &last_contacts, (LOST, Timestamp(0)), &|_| {
            LeaseTiming::ORDINARY
        });
        assert!(status.nodes["a"].doubtful.contains("web"));
        let plan = schedule(&configuration, &status, Timestamp(0));
        assert!(!plan.actions.iter().any(|action| action.to_string().starts_with("stop")), "{:?}", plan.actions);
    }

    #[test]
    fn long_chain_of_colocations_follows_a_volume_only_from_the_link_that_names_it() {
        let mut configuration = lost("resource create data volume promotable\nresource create x0 Dummy\n").0;
        let model = configuration.services.pop().expect("x0 is the last resource");
        for number in 0..990 {
            let id = format!("x{number}");
            let primary = format!("x{}", number.max(1) - 1);
            configuration.services.push(Service { id: id.clone(), ..model.clone() });
            configuration.colocations.push(crate::configuration::Colocation::new("", id, primary, Score::ALWAYS));
        }
        assert_eq!(lease_bound_services(&configuration), BTreeSet::new());
        let link = &mut configuration.colocations[500];
        (link.primary, link.primary_role) = ("data-clone".into(), Some(Role::Promoted));
        assert_eq!(lease_bound_services(&configuration), (500..990).map(|number| format!("x{number}")).collect());
    }

    #[test]
    fn virtual_ip_has_a_short_grace_period() {
        let address = "resource create address vip address=192.0.2.1\n";
        assert_eq!(planned(address, 2.0), (vec![], Some(Duration::from_millis(2925))));
        assert_eq!(planned(address, 3.0).0, ["start address on b"]);
    }

    #[test]
    fn clones_requires_quorum_and_volume_followers_have_no_grace_period() {
        let volume = "resource create data volume promotable\n\
                      resource create web systemd:nginx --group site --with data\n";
        let both = format!("{volume}resource create address vip address=192.0.2.1\n");
        let configuration =
            commands::load(&Configuration::default(), &both).expect("the configuration parses").configuration;
        assert_eq!(Vec::from_iter(lease_bound_services(&configuration)), ["web"]);
        assert_eq!(planned("resource create web systemd:nginx meta requires=quorum\n", 2.0).0, ["start web on b"]);
        assert_eq!(planned("resource create web systemd:nginx clone\n", 2.0).0, ["start web on b"]);
    }
}
