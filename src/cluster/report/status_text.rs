//! The cluster status text, in the layout of `crm_mon`.
//!
//! The placement of services comes from the plan that `schedule` computes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::time::Duration;

use shimai_model::shell;

use crate::agents::result;
use crate::catalog::empty_copies_command;
use crate::configuration::{Configuration, Role, Service, ServiceKind, tree};
use crate::execution::{ManagementMode, management_modes};
use crate::scheduler::effective;
use crate::scheduler::volume_definitions::awaits_first_primary;
use crate::state::ClusterState;
use crate::status::plan::{Placement, Plan, Reason};
use crate::status::{FailureCount, NodeState, Status};

/// The data for the status summary that is not in the scheduler's status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StatusHeader {
    /// The cluster's name.
    pub cluster: String,
    /// The current leader, if one is known.
    pub leader: Option<String>,
    /// Whether this partition has quorum.
    pub has_quorum: bool,
    /// The arbiters, which vote but run no services.
    pub arbiters: Vec<String>,
    /// The latest configuration change: revision number, time, user and command.
    pub revision: Option<(u64, String, String, String)>,
    /// Warnings to show in the summary.
    pub warnings: Vec<String>,
}

/// Formats the full status: summary, nodes, services, volumes and failed actions.
#[must_use]
pub fn render(header: &StatusHeader, configuration: &Configuration, state: &ClusterState, plan: &Plan) -> String {
    let mut text = String::new();
    write_summary(&mut text, header, configuration, plan);
    write_nodes(&mut text, header, plan);
    write_services(&mut text, configuration, plan);
    write_volumes(&mut text, state);
    write_failed_actions(&mut text, &state.status);
    text.trim_end().to_owned()
}

/// Formats only the sections named in `words`: `nodes`, `resources`, or the name of a service.
#[must_use]
pub fn render_sections(
    header: &StatusHeader,
    configuration: &Configuration,
    plan: &Plan,
    arguments: &[String],
) -> String {
    let mut text = String::new();
    let marks = management_marks(configuration);
    for argument in arguments {
        match argument.as_str() {
            "nodes" => write_nodes(&mut text, header, plan),
            "resources" => write_services(&mut text, configuration, plan),
            service => tree::find(&configuration.services, service)
                .into_iter()
                .for_each(|service| write_service(&mut text, service, plan, &marks, "  ")),
        }
    }
    text.trim_matches('\n').to_owned()
}

fn write_services(text: &mut String, configuration: &Configuration, plan: &Plan) {
    let _ = writeln!(text, "\nFull List of Resources:");
    let marks = management_marks(configuration);
    for service in &configuration.services {
        write_service(text, service, plan, &marks, "  ");
    }
    if configuration.services.is_empty() {
        let _ = writeln!(text, "  * No resources");
    }
}

pub(crate) fn write_summary(text: &mut String, header: &StatusHeader, configuration: &Configuration, plan: &Plan) {
    let quorum = if header.has_quorum { "partition with quorum" } else { "partition WITHOUT quorum" };
    let leader = header.leader.as_deref().unwrap_or("NONE");
    let _ = writeln!(text, "Cluster Summary:\n  * Cluster name: {}", header.cluster);
    let _ = writeln!(text, "  * Current DC: {leader} - {quorum}");
    if let Some((number, at, by, description)) = &header.revision {
        let _ = writeln!(text, "  * Last change:  {at} by {by}: {description} (revision {number})");
    }
    let _ = writeln!(text, "  * {} nodes configured", plan.nodes.len());
    let _ = writeln!(text, "  * {} resource instances configured", plan.placements.len());
    for warning in &header.warnings {
        let _ = writeln!(text, "  * WARNING: {warning}");
    }
    if configuration.options.is_maintained {
        let _ = writeln!(text, "\n              *** Resource management is DISABLED ***");
        let _ = writeln!(text, "  The cluster will not attempt to start, stop or recover services");
    }
}

fn write_nodes(text: &mut String, header: &StatusHeader, plan: &Plan) {
    let _ = writeln!(text, "\nNode List:");
    for (name, state) in plan.nodes.iter().filter(|(_, state)| !matches!(state, NodeState::Online | NodeState::Offline))
    {
        let _ = writeln!(text, "  * Node {name}: {}", state.name().replace("unclean", "UNCLEAN"));
    }
    for (state, title) in [(NodeState::Online, "Online"), (NodeState::Offline, "OFFLINE")] {
        let there: Vec<&str> =
            plan.nodes.iter().filter(|(_, found)| *found == state).map(|(name, _)| name.as_str()).collect();
        write_list(text, "  ", title, &there);
    }
    write_list(text, "  ", "Arbiters", &header.arbiters.iter().map(String::as_str).collect::<Vec<_>>());
}

pub(crate) fn write_list(text: &mut String, indent: &str, title: &str, names: &[&str]) {
    if !names.is_empty() {
        let _ = writeln!(text, "{indent}* {title}: [ {} ]", names.join(" "));
    }
}

/// The words with which `crm_mon` marks the primitives that the cluster does not start or stop, by name.
#[must_use]
pub fn management_marks(configuration: &Configuration) -> BTreeMap<String, &'static str> {
    // The summary reports the maintenance of the whole cluster, and the node list that of a node.
    if configuration.options.is_maintained {
        return BTreeMap::new();
    }
    let mark = |mode| if mode == ManagementMode::None { "maintenance" } else { "unmanaged" };
    management_modes(configuration, &Status::default(), "").into_iter().map(|(id, mode)| (id, mark(mode))).collect()
}

fn write_service(text: &mut String, service: &Service, plan: &Plan, marks: &BTreeMap<String, &str>, indent: &str) {
    let mark_of = |id: &String| marks.get(id).map(|mark| format!(" ({mark})")).unwrap_or_default();
    match &service.kind {
        ServiceKind::Primitive(primitive) => {
            let Some(placement) = plan.placements.iter().find(|placement| placement.service == service.id) else {
                return;
            };
            let mark = if placement.reason == Some(Reason::Unmanaged) { String::new() } else { mark_of(&service.id) };
            let _ = writeln!(text, "{indent}* {}\t({}):\t {}{mark}", service.id, primitive.agent, place(placement));
        }
        ServiceKind::Group(members) => {
            let _ = writeln!(text, "{indent}* Resource Group: {}:", service.id);
            members.iter().for_each(|member| write_service(text, member, plan, marks, &format!("{indent}  ")));
        }
        ServiceKind::Clone(inner) => {
            let leaf = tree::children(inner).first().unwrap_or(inner);
            let promotable = if service.meta.is_promotable.unwrap_or(false) { " (promotable)" } else { "" };
            let promotable = promotable.to_owned() + &mark_of(&leaf.id);
            let _ = writeln!(text, "{indent}* Clone Set: {} [{}]{promotable}:", service.id, inner.id);
            write_instances(text, &leaf.id, plan, indent);
        }
    }
}

fn is_blocked(placement: &Placement) -> bool {
    placement.reason == Some(Reason::Blocked)
}

fn place(placement: &Placement) -> String {
    let reason = placement.reason.as_ref().map(|reason| format!(" ({reason})")).unwrap_or_default();
    match placement.before.nodes.as_slice() {
        [] => format!("Stopped{reason}"),
        node_names if is_blocked(placement) => format!("FAILED {} (blocked)", node_names.join(" ")),
        node_names => format!("{} {}{reason}", placement.before.role, node_names.join(" ")),
    }
}

/// Lists the instances of a clone by role. `leaf` is its primitive, or the first member of its group, which represents the group.
fn write_instances(text: &mut String, leaf: &str, plan: &Plan, indent: &str) {
    let placements: Vec<&Placement> = plan.placements.iter().filter(|placement| placement.service == leaf).collect();
    let mut running = BTreeSet::new();
    for (role, title) in [(Role::Promoted, "Promoted"), (Role::Unpromoted, "Unpromoted"), (Role::Started, "Started")] {
        let with_role = placements.iter().filter(|placement| placement.before.role == role && !is_blocked(placement));
        let there: Vec<&str> =
            with_role.flat_map(|placement| placement.before.nodes.iter().map(String::as_str)).collect();
        running.extend(there.iter().copied());
        write_list(text, &format!("{indent}  "), title, &there);
    }
    let blocked =
        placements.iter().filter(|placement| is_blocked(placement)).flat_map(|placement| &placement.before.nodes);
    let blocked: Vec<&str> = blocked.map(String::as_str).collect();
    running.extend(blocked.iter().copied());
    write_list(text, &format!("{indent}  "), "FAILED (blocked)", &blocked);
    let stopped: Vec<&str> =
        plan.nodes.iter().map(|(name, _)| name.as_str()).filter(|name| !running.contains(name)).collect();
    write_list(text, &format!("{indent}  "), "Stopped", &stopped);
}

/// Appends the grant holder and in-sync set of each replicated volume.
fn write_volumes(text: &mut String, state: &ClusterState) {
    let unprotected = state.configuration().map(effective::unprotected_volumes).unwrap_or_default();
    let is_granted = |resource: &str| unprotected.values().all(|other| other != resource);
    let records =
        state.grants.records().filter(|(resource, record)| is_granted(resource) && !record.counted.is_empty());
    let mut lines: Vec<String> = Vec::new();
    for (resource, record) in records {
        let holder = record.holder.as_ref().map_or("nobody", |holder| &holder.node);
        let mut in_sync: Vec<&str> = record.counted.keys().map(String::as_str).collect();
        in_sync.retain(|node| !effective::has_doubtful_disk(state, resource, node));
        lines.push(format!("  * {resource}: granted to {holder}, up to date on [ {} ]", in_sync.join(" ")));
        if let Some(copies) = state.grants.copies(resource) {
            let nodes: Vec<&str> = copies.set.copies().map(|(node, _)| node).collect();
            let minimum = copies.minimum(copies.serving_site(record));
            lines.push(format!("    copies on [ {} ], of which writes need {minimum}", nodes.join(" ")));
        }
    }
    for resource in state.configuration().map(effective::granted_volumes).unwrap_or_default().into_values() {
        if let Some(advice) = empty_copies_command(state, &resource) {
            lines.push(format!("  * {resource}: NOT SERVED: the members have only empty copies; next: {advice}"));
        } else if awaits_first_primary(state, &resource) {
            lines.push(format!(
                "  * {resource}: WAITING for the nodes to compare their disks; if neither is UpToDate, or they cannot \
                 connect, run `shimai primary --force {resource}` on the node that has the data",
                resource = shell::quote(&resource)
            ));
        } else if state.grants.record(&resource).is_none_or(|record| record.counted.is_empty()) {
            lines.push(format!(
                "  * {resource}: WAITING for an initial Primary: run `shimai primary --force {resource}` on the \
                 node that has the data",
                resource = shell::quote(&resource)
            ));
        }
    }
    for resource in unprotected.values() {
        lines.push(format!(
            "  * {resource}: NOT PROTECTED: its peer runs kernel DRBD, so only `shimai primary {resource}` \
             promotes it",
            resource = shell::quote(resource)
        ));
    }
    if !lines.is_empty() {
        let _ = writeln!(text, "\nReplicated Volumes:\n{}", lines.join("\n"));
    }
}

fn write_failed_actions(text: &mut String, status: &Status) {
    let mut lines = Vec::new();
    for (node, known) in &status.nodes {
        let reason_of = |service: &str| {
            let reason = known.reasons.get(service).filter(|reason| !reason.is_empty());
            reason.map(|reason| format!(": {reason}")).unwrap_or_default()
        };
        let mut listed = BTreeSet::new();
        for (service, history) in &known.history {
            for record in history.iter().filter(|record| !is_expected(record)) {
                let what = describe_operation(&record.operation, record.interval);
                let found = if record.is_answered { result::describe_code(record.code) } else { "Timed Out" };
                let reason = reason_of(service);
                lines.push(format!("  * {service} {what} on {node} returned '{found}'{reason}"));
                listed.insert((service, &record.operation, record.interval));
            }
        }
        // A recovery removes the result of a failed monitor from the history, and leaves its fail count.
        for failure in known.failures.iter().filter(|it| !listed.contains(&(&it.service, &it.operation, it.interval))) {
            let FailureCount { service, operation, interval, count, last } = failure;
            let what = describe_operation(operation, *interval);
            // Only the reason of the service's last failure is kept.
            let is_last = known.failures.iter().all(|other| other.service != *service || other.last <= *last);
            let reason = if is_last { reason_of(service) } else { String::new() };
            lines.push(format!("  * {service} {what} on {node} has failed earlier (fail-count={count}){reason}"));
        }
    }
    if !lines.is_empty() {
        let _ = writeln!(text, "\nFailed Resource Actions:\n{}", lines.join("\n"));
    }
}

fn describe_operation(operation: &str, interval: Duration) -> String {
    match interval.as_secs() {
        0 => operation.to_owned(),
        seconds => format!("{seconds}s-interval {operation}"),
    }
}

fn is_expected(record: &crate::status::OperationRecord) -> bool {
    let is_monitor = record.operation == "monitor" && record.interval.is_zero();
    is_monitor || record.is_answered && result::is_expected(record.code, record.expected)
}

/// The sections that `status --full` adds: node attributes, and fail counts.
#[must_use]
pub fn details(configuration: &Configuration, status: &Status) -> String {
    let mut attributes = String::new();
    let mut counts = String::new();
    for node in &configuration.nodes {
        let known = status.nodes.get(&node.name);
        // Names that start with `#` are the cluster's own.
        let transient =
            known.into_iter().flat_map(|known| &known.attributes).filter(|(name, _)| !name.starts_with('#'));
        for (name, value) in node.attributes.iter().chain(transient) {
            let _ =
                write!(attributes, "\n  * {}: {}", node.name, format!("{name}={value}").replace(char::is_control, " "));
        }
        for failure in known.into_iter().flat_map(|known| &known.failures) {
            let service = &failure.service;
            let operation = &failure.operation;
            let count = failure.count;
            let _ = write!(counts, "\n  * {}: {service} {operation}: fail-count={count}", node.name);
        }
    }
    let [attributes, counts] =
        [attributes, counts].map(|lines| if lines.is_empty() { "\n  * none".into() } else { lines });
    ["Node Attributes:", &attributes, "\n\nMigration Summary:", &counts].concat()
}

/// Formats the fail counts of `services` on `node`. An empty list or `None` selects all.
#[must_use]
pub fn failures(status: &Status, service_names: &[String], node: Option<&str>) -> String {
    let mut text = String::new();
    for (name, known) in status.nodes.iter().filter(|(name, _)| node.is_none_or(|node| node == *name)) {
        for failure in &known.failures {
            if service_names.is_empty() || service_names.contains(&failure.service) {
                let what = &failure.operation;
                let _ = writeln!(text, "{}: {what} on {name} failed {} times", failure.service, failure.count);
            }
        }
    }
    if text.is_empty() { "nothing has failed".into() } else { text.trim_end().to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands;
    use crate::scheduler::schedule;
    use crate::state::history::Report;
    use crate::state::{Entry, LeaderId, Member, MemberKind, Revision};
    use crate::status::Timestamp;

    #[test]
    fn running_resource_that_the_cluster_does_not_manage_is_marked() {
        let commands = "resource create web Dummy\nresource unmanage web\nresource meta data-clone maintenance=true";
        let mut sample = crate::sample::Sample::new(commands);
        sample.result("web", "a", "start", 0);
        let configuration = effective::configuration(&sample.state);
        let text = render(&StatusHeader::default(), &configuration, &sample.state, &sample.plan());
        assert!(
            text.contains("Started a (unmanaged)") && text.contains("[data] (promotable) (maintenance):"),
            "{text}"
        );
    }

    #[test]
    fn a_cluster_looks_as_users_of_crm_mon_expect() {
        let mut state = ClusterState::default();
        let mut apply = |entry| state.apply(LeaderId::default(), &entry).expect("the entry is valid");
        for (number, node) in [(1, "alpha"), (2, "bravo")] {
            let kind = MemberKind::Node;
            let addresses = Vec::new();
            let fingerprint = String::new();
            let member = Member { number, kind, addresses, fingerprint, incarnation: None };
            apply(Entry::Admit { node: node.into(), member });
        }
        apply(Entry::Report(Report::Joined { node: "alpha".into(), daemon: None, at: None }));
        let text = "property set stonith-enabled=false\nresource create web ocf:heartbeat:nginx --group site\n\
                    resource create address vip ip=192.0.2.1 --group site\n";
        let configuration =
            commands::load(&effective::written(&state), text).expect("the configuration parses").configuration;
        let at = Timestamp(0);
        let by = "root".to_owned();
        let revision = Revision { number: 0, at, by, sentence: "config load".into(), configuration };
        state.apply(LeaderId::default(), &Entry::Configure { from: 0, revision }).expect("it fits");
        let configuration = effective::configuration(&state);
        let plan = schedule(&configuration, &effective::status(&state, true), Timestamp(0));
        let header = StatusHeader {
            cluster: "lab".into(),
            leader: Some("alpha".into()),
            has_quorum: true,
            arbiters: vec!["charlie".into()],
            revision: Some((1, "today".into(), "root".into(), "config load".into())),
            warnings: vec!["all of this is made up".into()],
        };
        let expected = "\
Cluster Summary:
  * Cluster name: lab
  * Current DC: alpha - partition with quorum
  * Last change:  today by root: config load (revision 1)
  * 2 nodes configured
  * 2 resource instances configured
  * WARNING: all of this is made up

Node List:
  * Online: [ alpha ]
  * OFFLINE: [ bravo ]
  * Arbiters: [ charlie ]

Full List of Resources:
  * Resource Group: site:
    * web\t(ocf:heartbeat:nginx):\t Stopped
    * address\t(vip):\t Stopped";
        assert_eq!(render(&header, &configuration, &state, &plan), expected);
        let part = |arguments: &[&str]| {
            let arguments: Vec<String> = arguments.iter().map(|argument| (*argument).to_owned()).collect();
            render_sections(&header, &configuration, &plan, &arguments)
        };
        assert_eq!(part(&["web"]), "  * web\t(ocf:heartbeat:nginx):\t Stopped");
        assert!(part(&["nodes"]).starts_with("Node List:\n  * Online: [ alpha ]"));
    }
}
