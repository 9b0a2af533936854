//! The scheduler's input: the configuration and status, completed with other state from the cluster log.
//!
//! The nodes are the current members. Only the grant record says which instance of a volume may be promoted; this
//! module expresses that as promotion scores, as an agent would.

pub(crate) mod copies;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::agents::{AgentCall, AgentClass, AgentName, Native};
use crate::configuration::score::Score;
use crate::configuration::topology::LevelTarget;
use crate::configuration::{
    Configuration, Node, OnFail, Operation, Primitive, Role, Service, ServiceKind, domain, tree,
};
use crate::fencing::unfencing::NOT_UNFENCED;
use crate::state::catalog::{MemberState, member_state};
use crate::state::history::SHUTDOWN_ATTRIBUTE;
use crate::state::planned_stop::{is_cluster_stopped, loses_minimum};
use crate::state::{ClusterState, MemberKind};
use crate::status::Status;

/// The timeout of a manually run operation that has none configured.
const MANUAL_TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// The promotion score of a replica in the in-sync set.
const IN_SYNC_SCORE: &str = "1000";

/// The promotion score of the grant holder. It is slightly higher, so that the role stays unless a constraint prefers
/// another node.
pub const HOLDER_SCORE: &str = "1010";

/// The promotion score of an in-sync replica whose daemon has restarted since it joined the set. It may lack unflushed
/// writes.
pub(super) const RESTARTED_SCORE: &str = "10";

/// The promotion score of the other in-sync replicas when one has restarted. Only a location score near INFINITY
/// outweighs it.
const NOT_RESTARTED_SCORE: &str = "999000";

/// The node attribute that says why a node must not take over a volume (`quorum-ping`, `quorum-exec`).
pub const VETO_ATTRIBUTE: &str = "#veto";

/// The derived attribute of a node whose state is `gone`. Only advice depends on it.
pub(crate) const GONE_ATTRIBUTE: &str = "#gone";

/// The promotion score of a replica that lacks data. No location score outweighs it.
pub(crate) const OUT_OF_SYNC_SCORE: &str = "-INFINITY";

/// The name of the derived node attribute that limits the promotion of a volume in a way that no location score outweighs.
/// Its value is [`NEVER_PROMOTED`], [`PROMOTED_LAST`], or one of `pins`.
pub(crate) fn promotion_limit_attribute(service: &str) -> String {
    format!("#promotion-limit-{service}")
}

/// The node has no promotion score, and would not get the grant.
pub(crate) const NEVER_PROMOTED: &str = "never";

/// The node is promoted only if no other one can be.
pub(crate) const PROMOTED_LAST: &str = "last";

/// The name of the node attribute that marks a node's in-sync copy of `resource` as unable to serve.
#[must_use]
pub fn diskless_attribute(resource: &str) -> String {
    format!("#diskless-{resource}")
}

/// The value of that attribute for a pair's disk that is attached again, and may have lost unflushed writes.
pub(crate) const LOST_CACHE: &str = "lost-cache";

/// Its value for a pair's disk that is older than the grant record knows it.
pub(crate) const REVERTED_DISK: &str = "reverted";

/// Its value for a pair's disk that the grant record does not know, until the other copy has been compared with it.
pub(crate) const UNKNOWN_DISK: &str = "unknown-disk";

/// Whether a node reports that its disk of a pair was reverted or replaced. The in-sync set can still list that node.
#[must_use]
pub fn has_doubtful_disk(state: &ClusterState, resource: &str, node: &str) -> bool {
    matches!(state.attribute(node, &diskless_attribute(resource)), Some(REVERTED_DISK | UNKNOWN_DISK))
}

/// The compiled configuration that the scheduler uses.
#[must_use]
pub fn configuration(state: &ClusterState) -> Configuration {
    let mut configuration = compiled(&written(state));
    super::volume_definitions::ban_undefined(&mut configuration, state);
    super::volume_definitions::ban_unpromotable(&mut configuration);
    super::bans::add_bans(&mut configuration, state);
    super::fence_devices::prefer_other_nodes(&mut configuration);
    if is_cluster_stopped(state) {
        super::planned_stop::ban_services(&mut configuration);
    }
    configuration
}

/// Compiles a configuration as the operator wrote it into the form that the scheduler uses. It need not be in force
/// yet.
#[must_use]
pub fn compiled(written: &Configuration) -> Configuration {
    let mut configuration = super::volume_users::with_implied(domain::compile(written));
    configuration.services.iter_mut().for_each(default_on_fail_demote);
    // A broken fence device must not delay the fencing of other nodes.
    configuration.options.fences_at_once = true;
    configuration
}

/// Defaults the Promoted monitor of each volume to `on-fail=demote`. A replica that lost the role is then promoted
/// again; stopping it would leave the other replica without a peer.
fn default_on_fail_demote(service: &mut Service) {
    match &mut service.kind {
        ServiceKind::Primitive(primitive) if is_volume(primitive) => {
            let monitors =
                |configured: &&mut Operation| !configured.interval.is_zero() && configured.role == Some(Role::Promoted);
            let without_on_fail =
                primitive.operations.iter_mut().filter(monitors).filter(|configured| configured.on_fail.is_none());
            without_on_fail.for_each(|configured| configured.on_fail = Some(OnFail::Demote));
        }
        ServiceKind::Primitive(_) => {}
        ServiceKind::Group(members) => members.iter_mut().for_each(default_on_fail_demote),
        ServiceKind::Clone(inner) => default_on_fail_demote(inner),
    }
}

/// The configuration as the operator wrote it, with the node list taken from the current members. References to
/// former members are left out, because they would make every change invalid.
#[must_use]
pub fn written(state: &ClusterState) -> Configuration {
    let mut configuration = state.configuration().cloned().unwrap_or_default();
    let known = std::mem::take(&mut configuration.nodes);
    let members = state.members.iter().filter(|(_, member)| member.kind == MemberKind::Node);
    configuration.nodes = members
        .map(|(name, member)| {
            let known = known.iter().find(|node| node.name == *name).cloned().unwrap_or_default();
            Node { name: name.clone(), id: member.number.to_string(), ..known }
        })
        .collect();
    let Configuration { nodes, locations, levels, domains, .. } = &mut configuration;
    let is_node = |name: &String| nodes.iter().any(|node| node.name == *name);
    locations.retain(|location| is_node(&location.node));
    for departed in known.into_iter().filter(|node| !is_node(&node.name)) {
        let target = LevelTarget::Node(departed.name);
        levels.retain(|level| level.target != target);
    }
    for domain in domains {
        domain.members.retain(|name, _| is_node(name));
    }
    remove_empty_domains(&mut configuration);
    configuration
}

/// Removes the domains without nodes, which are invalid. The services of a restricted one are disabled, or they would run anywhere.
fn remove_empty_domains(configuration: &mut Configuration) {
    let Configuration { domains, services, policies, .. } = configuration;
    for domain in domains.iter().filter(|it| it.members.is_empty()) {
        for service in services.iter_mut() {
            let policy = policies.get_mut(&service.id).filter(|it| it.domain.as_ref() == Some(&domain.id));
            let Some(policy) = policy else { continue };
            policy.domain = None;
            if domain.is_restricted {
                (policy.starts_itself, policy.is_paused) = (None, false);
                service.meta.target_role = Some(Role::Stopped);
            }
            if *policy == domain::Policy::default() {
                policies.remove(&service.id);
            }
        }
    }
    domains.retain(|it| !it.members.is_empty());
}

/// Like [`written`], followed by a placeholder for each deleted resource that still has a history, so that a command can name it.
#[must_use]
pub fn with_orphans(state: &ClusterState) -> Configuration {
    let mut configuration = written(state);
    let mut orphans = super::orphans(&configuration, &state.status);
    orphans.retain(|it| tree::find(&configuration.services, &it.id).is_none());
    configuration.services.extend(orphans);
    configuration
}

/// The status that the scheduler uses, with promotion scores derived from the grant records.
#[must_use]
pub fn status(state: &ClusterState, has_quorum: bool) -> Status {
    let mut status = state.status.clone();
    status.has_quorum = has_quorum;
    if let Some(configuration) = state.configuration() {
        super::misconfiguration::mark(configuration, &mut status);
    }
    super::spreading::mark(state, &mut status);
    for (name, node) in status.nodes.iter_mut().filter(|(_, node)| !node.is_member) {
        if member_state(state, name) == Some(MemberState::Gone) {
            node.attributes.insert(GONE_ATTRIBUTE.into(), "true".into());
        }
    }
    // A newly admitted member that has never started runs nothing, so it need not be fenced.
    for (name, _) in state.members.iter().filter(|(_, member)| member.incarnation.is_none()) {
        status.nodes.entry(name.clone()).or_default();
    }
    for node in status.nodes.values_mut().filter(|node| node.attributes.contains_key(NOT_UNFENCED)) {
        node.attributes.insert("standby".into(), "on".into());
    }
    // The cluster starts the services of a node that has left on other nodes, so its maintenance must not keep them running.
    for node in status.nodes.values_mut().filter(|node| node.attributes.contains_key(SHUTDOWN_ATTRIBUTE)) {
        node.attributes.insert("maintenance".into(), "off".into());
    }
    for node in status.nodes.values_mut().filter(|_| is_cluster_stopped(state)) {
        node.attributes.insert(super::planned_stop::STOPPED_ATTRIBUTE.into(), "true".into());
    }
    for (service, resource) in state.configuration().map(granted_volumes).unwrap_or_default() {
        if state.grants.record(&resource).is_none_or(|record| record.counted.is_empty()) {
            let score = format!("master-{service}");
            for node in status.nodes.values_mut().filter(|node| !node.attributes.contains_key(&score)) {
                node.attributes.insert(promotion_limit_attribute(&service), NEVER_PROMOTED.into());
            }
        }
        if !copies::set_scores(state, &mut status, &service, &resource) {
            set_pair_scores(state, &mut status, &service, &resource);
        }
        super::pins::set_limit(state, &mut status, &service, &resource);
        if is_cluster_stopped(state) || loses_minimum(state, &resource) {
            super::planned_stop::forbid_promotion(&mut status, &service);
        }
    }
    status
}

/// Sets the promotion scores of a resource under the two-copy rules.
fn set_pair_scores(state: &ClusterState, status: &mut Status, service: &str, resource: &str) {
    let Some(record) = state.grants.record(resource) else { return };
    let has_restarted = record.counted.iter().any(|(name, in_sync)| Some(*in_sync) != state.start_of(name));
    for (name, node) in &mut status.nodes {
        let latest = state.start_of(name);
        let score = match record.counted.get(name) {
            None => OUT_OF_SYNC_SCORE,
            Some(_) if node.attributes.contains_key(&diskless_attribute(resource)) => OUT_OF_SYNC_SCORE,
            Some(_) if latest.is_some() && record.unfit.get(name) == latest.as_ref() => OUT_OF_SYNC_SCORE,
            Some(_) if latest.is_some_and(|latest| record.is_held_by(name, latest)) => HOLDER_SCORE,
            Some(_) if node.attributes.contains_key(VETO_ATTRIBUTE) => OUT_OF_SYNC_SCORE,
            Some(in_sync) if Some(*in_sync) == latest => IN_SYNC_SCORE,
            Some(_) => RESTARTED_SCORE,
        };
        let score =
            if has_restarted && [HOLDER_SCORE, IN_SYNC_SCORE].contains(&score) { NOT_RESTARTED_SCORE } else { score };
        node.attributes.insert(format!("master-{service}"), score.into());
    }
}

/// The attributes of one node, for evaluating rules outside a scheduler run.
pub(crate) fn node_attributes(state: &ClusterState, name: &str) -> BTreeMap<String, String> {
    let Some((configuration, member)) = state.configuration().zip(state.members.get(name)) else {
        return BTreeMap::new();
    };
    let known = configuration.nodes.iter().find(|node| node.name == name).cloned().unwrap_or_default();
    let mut node = Node { name: name.into(), id: member.number.to_string(), ..known };
    node.attributes.insert("#cluster-name".into(), state.name.clone());
    super::node_info::NodeInfo::new(&node, state.status.nodes.get(name), &configuration.options).attributes
}

/// Sets the node attributes `#is_dc` and `#cluster-name`, which rules can test.
pub fn add_cluster_attributes(status: &mut Status, cluster: &str, leader: Option<&str>) {
    for (name, node) in &mut status.nodes {
        node.attributes.insert(crate::scheduler::IS_DC.into(), (leader == Some(name)).to_string());
        node.attributes.insert("#cluster-name".into(), cluster.into());
    }
}

/// The replicated resource of a `volume` primitive: its `resource` parameter, Pacemaker's `drbd_resource`, or else the
/// service's name.
#[must_use]
pub fn resource_of(service: &str, parameters: &BTreeMap<String, String>) -> String {
    let configured = parameters.get("resource").or_else(|| parameters.get("drbd_resource"));
    configured.cloned().unwrap_or_else(|| service.to_owned())
}

/// Builds the agent call for running an operation outside a plan. `None` if `service` is not a primitive.
#[must_use]
pub fn manual_call(configuration: &Configuration, service: &str, operation: &str, node: &str) -> Option<AgentCall> {
    let mut left: Vec<&Service> = configuration.services.iter().collect();
    while let Some(found) = left.pop() {
        match &found.kind {
            ServiceKind::Primitive(primitive) if found.id == service => {
                let primitive = configuration.whole(primitive);
                let configured = primitive.operations.iter().find(|configured| configured.name == operation);
                return Some(AgentCall {
                    service: service.into(),
                    agent: primitive.agent.clone(),
                    operation: operation.into(),
                    interval: Duration::ZERO,
                    timeout: configured.map_or(MANUAL_TIMEOUT_DEFAULT, |configured| configured.timeout),
                    parameters: primitive.parameters,
                    meta: BTreeMap::from([("on_node".into(), node.into())]),
                    check_level: None,
                });
            }
            ServiceKind::Primitive(_) => {}
            ServiceKind::Group(members) => left.extend(members),
            ServiceKind::Clone(inner) => left.push(inner),
        }
    }
    None
}

/// The primitives in the group or clone `service`, or that primitive itself. Empty if the name is unknown.
#[must_use]
pub fn primitives(configuration: &Configuration, service: &str) -> Vec<String> {
    let found = tree::find(&configuration.services, service).map(std::slice::from_ref).unwrap_or_default();
    let primitives = tree::all(found).into_iter().filter(|inner| matches!(inner.kind, ServiceKind::Primitive(_)));
    primitives.map(|inner| inner.id.clone()).collect()
}

/// The id of the disabled service that keeps `service` stopped: itself, or an enclosing group or clone.
#[must_use]
pub fn disabled(configuration: &Configuration, service: &str) -> Option<String> {
    let mut outer = Some(service.to_owned());
    while let Some(id) = outer {
        if target_role(configuration, &id) == Some(Role::Stopped) {
            return Some(id);
        }
        outer = tree::parent(&configuration.services, &id).map(|parent| parent.id.clone());
    }
    (configuration.defaults.target_role == Some(Role::Stopped)).then(|| service.to_owned())
}

/// The target role of the service itself, ignoring enclosing groups and clones.
#[must_use]
pub fn target_role(configuration: &Configuration, service: &str) -> Option<Role> {
    configuration.meta_of(tree::find(&configuration.services, service)?).target_role
}

/// The services that are replicated volumes, each with its resource.
#[must_use]
pub fn volumes(configuration: &Configuration) -> BTreeMap<String, String> {
    volumes_with(configuration, |_| true)
}

/// The volume services whose promotion is controlled by grants, each with its resource.
#[must_use]
pub fn granted_volumes(configuration: &Configuration) -> BTreeMap<String, String> {
    volumes_with(configuration, has_grants)
}

/// The volume services without grants, which an operator promotes, each with its resource.
#[must_use]
pub fn unprotected_volumes(configuration: &Configuration) -> BTreeMap<String, String> {
    volumes_with(configuration, |parameters| !has_grants(parameters))
}

/// The volume services with grants and `first-primary=auto`, each with its resource.
pub fn volumes_with_automatic_primary(configuration: &Configuration) -> BTreeMap<String, String> {
    use super::volume_definitions::{AUTOMATIC, FIRST_PRIMARY};
    volumes_with(configuration, |it| has_grants(it) && it.get(FIRST_PRIMARY).is_some_and(|value| value == AUTOMATIC))
}

/// For each volume's resource, the primitives that mandatory colocations bind to it, directly or indirectly. Colocation
/// sets are ignored.
#[must_use]
pub fn dependents(configuration: &Configuration) -> BTreeMap<String, Vec<String>> {
    let mut direct_dependents = BTreeMap::<String, Vec<String>>::new();
    for colocation in configuration.colocations.iter().filter(|it| it.score == Score::ALWAYS) {
        for leader in primitives(configuration, &colocation.primary) {
            direct_dependents.entry(leader).or_default().extend(primitives(configuration, &colocation.dependent));
        }
    }
    let transitive_dependents = |(volume, resource)| {
        let mut found = BTreeSet::new();
        let mut left = vec![&volume];
        while let Some(leader) = left.pop() {
            left.extend(direct_dependents.get(leader).into_iter().flatten().filter(|it| found.insert((*it).clone())));
        }
        (resource, found.into_iter().collect())
    };
    volumes(configuration).into_iter().map(transitive_dependents).collect()
}

/// Whether a volume with these parameters uses grants. Kernel DRBD has no grants and can be promoted by hand at any
/// time, so with such a peer the manager only monitors.
#[must_use]
pub fn has_grants(parameters: &BTreeMap<String, String>) -> bool {
    parameters.get("peer-kind").is_none_or(|kind| kind != "kernel")
}

/// The first of the [`volumes`] that runs `resource`. It copies no other service, so callers may repeat it for every volume.
pub fn service_of(configuration: &Configuration, resource: &str) -> Option<String> {
    let runs_it = |service: &&Service| {
        let ServiceKind::Primitive(primitive) = &service.kind else { return false };
        let may_name_another = primitive.template.is_some() || !primitive.parameters.is_empty();
        (service.id == resource || may_name_another)
            && is_volume(primitive)
            && resource_of(&service.id, &configuration.whole(primitive).parameters) == resource
    };
    tree::all(&configuration.services).into_iter().filter(runs_it).map(|service| service.id.clone()).min()
}

fn volumes_with(
    configuration: &Configuration,
    matches: fn(&BTreeMap<String, String>) -> bool,
) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let mut left: Vec<&Service> = configuration.services.iter().collect();
    while let Some(service) = left.pop() {
        match &service.kind {
            ServiceKind::Primitive(primitive) if is_volume(primitive) => {
                let inherited = primitive.template.is_some().then(|| configuration.whole(primitive).parameters);
                let parameters = inherited.as_ref().unwrap_or(&primitive.parameters);
                if matches(parameters) {
                    found.insert(service.id.clone(), resource_of(&service.id, parameters));
                }
            }
            ServiceKind::Primitive(_) => {}
            ServiceKind::Group(members) => left.extend(members),
            ServiceKind::Clone(inner) => left.push(inner),
        }
    }
    found
}

pub(crate) fn is_volume_clone(service: &Service) -> bool {
    let ServiceKind::Clone(inner) = &service.kind else { return false };
    matches!(&inner.kind, ServiceKind::Primitive(primitive) if is_volume(primitive))
}

pub(crate) fn is_volume(primitive: &Primitive) -> bool {
    primitive.agent.parse::<AgentName>().is_ok_and(|name| name.class == AgentClass::Native(Native::Volume))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::commands;
    use crate::scheduler::schedule;
    use crate::state::grants;
    use crate::state::history::Report;
    use crate::state::{Entry, Incarnation, LeaderId, Member, Revision};
    use crate::status::Timestamp;

    /// A cluster state with two online members and the configuration in `text`.
    pub(crate) fn state(text: &str) -> ClusterState {
        let mut state = ClusterState::default();
        for (number, node) in [(1, "a"), (2, "b")] {
            let kind = MemberKind::Node;
            let addresses = Vec::new();
            let fingerprint = String::new();
            let member = Member { number, kind, addresses, fingerprint, incarnation: None };
            state.apply(LeaderId::default(), &Entry::Admit { node: node.into(), member }).unwrap();
            let report = Report::Joined { node: node.into(), daemon: None, at: None };
            state.apply(LeaderId::default(), &Entry::Report(report)).unwrap();
        }
        let configuration = commands::load(&written(&state), text).unwrap().configuration;
        let at = Timestamp(0);
        let by = String::new();
        let description = String::new();
        let revision = Revision { number: 0, at, by, sentence: description, configuration };
        state.apply(LeaderId::default(), &Entry::Configure { from: 0, revision }).unwrap();
        state
    }

    #[test]
    fn indirectly_colocated_services_are_dependents_of_the_volume() {
        let state = state(
            "resource create data volume promotable\nresource create db Dummy --group site --with data\n\
             resource create web Dummy --with site\nresource create mail Dummy\n",
        );
        assert_eq!(dependents(&configuration(&state))["data"], ["db", "web"]);
    }

    #[test]
    fn member_of_a_disabled_group_is_disabled() {
        let state = state(
            "resource create web systemd:nginx --group site\nresource create db systemd:db\nresource disable site\n\
             resource meta db target-role=Started\n",
        );
        let configuration = written(&state);
        let found = ["web", "site", "db"].map(|service| disabled(&configuration, service));
        assert_eq!(found, [Some("site".to_owned()), Some("site".to_owned()), None]);
        assert_eq!(primitives(&configuration, "site"), ["web"]);
        assert_eq!(target_role(&configuration, "db"), Some(Role::Started));
    }

    fn planned(state: &ClusterState) -> Vec<String> {
        let plan = schedule(&configuration(state), &status(state, true), Timestamp(0));
        plan.actions.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn volume_without_a_record_is_probed_and_started_but_not_promoted() {
        let state = state(
            "property set stonith-enabled=false\nresource create data volume promotable\n\
             constraint location add likes-b data-clone b INFINITY role=Promoted\n",
        );
        let planned = planned(&state);
        for wanted in ["probe data on a", "probe data on b", "start data on a", "start data on b"] {
            assert!(planned.iter().any(|action| action == wanted), "{wanted} is missing: {planned:#?}");
        }
        assert!(!planned.iter().any(|action| action.starts_with("promote")), "{planned:#?}");
    }

    #[test]
    fn promoted_volume_monitor_defaults_to_on_fail_demote() {
        let promoted = |text: &str| {
            let configuration = configuration(&state(text));
            let found = tree::find(&configuration.services, "data").expect("the service exists").clone();
            let ServiceKind::Primitive(primitive) = found.kind else { panic!("{found:?}") };
            primitive
                .operations
                .iter()
                .find(|configured| configured.role == Some(Role::Promoted))
                .expect("the promoted role has a monitor")
                .on_fail
        };
        assert_eq!(promoted("resource create data volume promotable\n"), Some(OnFail::Demote));
        let configured = "resource create data volume op monitor interval=9s role=Promoted on-fail=fence promotable\n";
        assert_eq!(promoted(configured), Some(OnFail::Fence));
    }

    /// Otherwise the Primary would be demoted for a replica that never gets the grant.
    #[test]
    fn location_score_does_not_promote_a_copy_that_lacks_data() {
        let text = "property set stonith-enabled=false
resource create data volume promotable
constraint location add likes-b data-clone b INFINITY role=Promoted
";
        let mut state = state(text);
        let leader = LeaderId::default();
        let start = Incarnation { counter: 1, random: 1 };
        for node in ["a", "b"] {
            state.apply(leader, &Entry::Start { node: node.into(), incarnation: start }).unwrap();
        }
        let force = grants::GrantEntry::Force {
            grantee: grants::Grantee { node: "a".into(), incarnation: start },
            lost: Default::default(),
            version: 0,
            found: BTreeMap::from([(0, 2)]),
            generations: BTreeMap::from([(0, 4)]),
            expiry_checked_by: None,
        };
        state.apply(leader, &Entry::Grant { resource: "data".into(), entry: force }).unwrap();
        let ranks = |state: &ClusterState| {
            let of = |node: &str| status(state, true).nodes[node].attributes["master-data"].clone();
            (of("a"), of("b"))
        };
        assert_eq!(ranks(&state), (HOLDER_SCORE.into(), OUT_OF_SYNC_SCORE.into()));
        let planned = planned(&state);
        assert!(!planned.iter().any(|action| action == "promote data on b"), "{planned:#?}");

        // Both replicas are in sync, and the Primary's daemon restarts immediately.
        let claim = grants::HolderClaim { epoch: 1, incarnation: start, version: 1 };
        let count =
            grants::GrantEntry::AddInSync { claim, replica: grants::Grantee { node: "b".into(), incarnation: start } };
        state.apply(leader, &Entry::Grant { resource: "data".into(), entry: count }).unwrap();
        state
            .apply(leader, &Entry::Start { node: "a".into(), incarnation: Incarnation { counter: 2, ..start } })
            .unwrap();
        assert_eq!(ranks(&state), (RESTARTED_SCORE.into(), NOT_RESTARTED_SCORE.into()));
        let preference = "constraint remove likes-b\nconstraint location add likes-a data-clone a 900000 role=Promoted";
        let with_preference = commands::load(&written(&state), preference).unwrap().configuration;
        let plan = schedule(&with_preference, &status(&state, true), Timestamp(0));
        assert!(plan.actions.iter().any(|action| action.to_string() == "promote data on b"), "{plan:#?}");
        let veto = Report::Attribute { node: "b".into(), name: VETO_ATTRIBUTE.into(), value: Some("no router".into()) };
        state.apply(leader, &Entry::Report(veto)).unwrap();
        assert_eq!(ranks(&state), (RESTARTED_SCORE.into(), OUT_OF_SYNC_SCORE.into()));
    }
}
