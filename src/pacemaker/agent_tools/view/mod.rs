//! The state of the cluster in the formats of Pacemaker's tools.

mod cib;
mod monitor;

use std::collections::BTreeMap;
use std::fmt::Write;

use super::ToolReply;
use shimai_cluster::agents::result::is_expected;
use shimai_cluster::configuration::options::META;
use shimai_cluster::configuration::{Configuration, Role, ServiceKind, options, tree};
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::plan::{Plan, Task};
use shimai_cluster::status::{OperationRecord, Status, Timestamp, code};

/// The cluster as one member sees it at one moment.
#[derive(Debug)]
pub struct ClusterView<'a> {
    state: &'a ClusterState,
    /// The scheduler's input, with templates expanded.
    configuration: &'a Configuration,
    plan: &'a Plan,
    status: Status,
    leader: Option<&'a str>,
    now: Timestamp,
    /// The agent of each primitive.
    agents: BTreeMap<&'a str, &'a str>,
    /// The role of each primitive on each node where it is active.
    roles: BTreeMap<&'a str, BTreeMap<&'a str, Role>>,
}

impl<'a> ClusterView<'a> {
    /// `plan` is the scheduler's result for `configuration`. `leader` is `None` if this member has no quorum.
    #[must_use]
    pub fn new(
        state: &'a ClusterState,
        configuration: &'a Configuration,
        plan: &'a Plan,
        leader: Option<&'a str>,
        now: Timestamp,
    ) -> Self {
        let mut agents = BTreeMap::new();
        for service in tree::all(&configuration.services) {
            if let ServiceKind::Primitive(primitive) = &service.kind {
                agents.insert(service.id.as_str(), primitive.agent.as_str());
            }
        }
        let mut roles = BTreeMap::<_, BTreeMap<_, _>>::new();
        for result in &plan.placements {
            let locations = result.before.nodes.iter().map(|node| (node.as_str(), result.before.role));
            roles.entry(result.service.as_str()).or_default().extend(locations);
        }
        let status = effective::status(state, leader.is_some());
        Self { state, configuration, plan, status, leader, now, agents, roles }
    }

    /// The output of `crm_simulate --live-check`: a heading, and a line for each action that changes a role.
    #[must_use]
    pub fn transition(&self) -> String {
        let mut text = "Transition Summary:\n".to_owned();
        for action in &self.plan.actions {
            let verb = match action.task {
                Task::Start => "Start",
                Task::Stop => "Stop",
                Task::Promote => "Promote",
                Task::Demote => "Demote",
                Task::Reload => "Reload",
                Task::MigrateTo => "Migrate",
                Task::Fence => "Fence",
                _ => continue,
            };
            let _ = writeln!(text, "  * {verb:<8} {} ( {} )", action.service, action.node);
        }
        text
    }

    /// The output of `crm_resource --list-operations`: the recorded operations, and the planned ones as `pending`.
    #[must_use]
    pub fn operations(&self, service: Option<&str>, node: Option<&str>) -> String {
        let is_selected = |id: &str, name: &str| service.is_none_or(|it| it == id) && node.is_none_or(|it| it == name);
        let mut text = String::new();
        let mut line = |id: &str, name: &str, key: &str, details: &str| {
            if let Some(agent) = self.agents.get(id).filter(|_| is_selected(id, name)) {
                let _ = writeln!(text, "{id}\t({agent}):\t {}: {key} (node={name}, {details}", self.role(id, name));
            }
        };
        for (name, status) in &self.status.nodes {
            for (id, records) in &status.history {
                for record in records {
                    let details = format!("call={}, rc={}): complete", record.call, record.code);
                    line(id, name, &operation_key(id, record), &details);
                }
            }
        }
        for action in &self.plan.actions {
            let operation = match action.task {
                Task::Start => "start",
                Task::Stop => "stop",
                Task::Promote => "promote",
                Task::Demote => "demote",
                _ => continue,
            };
            let key = format!("{}_{operation}_0", action.service);
            line(&action.service, &action.node, &key, "call=-1, rc=193): pending");
        }
        text
    }

    /// The reply to [`super::ToolRequest::Capacity`].
    #[must_use]
    pub fn capacity(&self, node: &str, name: &str) -> ToolReply {
        match self.configuration.nodes.iter().find(|known| known.name == node) {
            Some(known) => value(known.capacity.get(name)),
            None => ToolReply::Unknown(format!("node {node}")),
        }
    }

    /// The reply to [`super::ToolRequest::Utilization`].
    #[must_use]
    pub fn utilization(&self, service: &str, name: &str) -> ToolReply {
        match tree::find(&self.configuration.services, service).map(|found| &found.kind) {
            Some(ServiceKind::Primitive(primitive)) => value(primitive.needs.get(name)),
            _ => ToolReply::Unknown(format!("primitive resource {service}")),
        }
    }

    /// The reply to [`super::ToolRequest::Meta`].
    #[must_use]
    pub fn meta(&self, service: &str, name: &str) -> ToolReply {
        let services = &self.configuration.services;
        let Some(found) = tree::find(services, service) else {
            return ToolReply::Unknown(format!("resource {service}"));
        };
        let ancestors = std::iter::successors(tree::parent(services, service), |it| tree::parent(services, &it.id));
        let meta = ancestors.fold(found.meta.clone(), |meta, outer| meta.or(&outer.meta));
        let meta = meta.or(&self.configuration.defaults);
        value(options::pairs(META, &meta).find(|(known, _)| *known == name).map(|(_, value)| value))
    }

    fn role(&self, service: &str, node: &str) -> Role {
        self.roles.get(service).and_then(|roles| roles.get(node)).copied().unwrap_or_default()
    }

    /// The id that the CIB uses for a node. An arbiter has none.
    fn node_id(&self, name: &str) -> Option<&str> {
        self.configuration.nodes.iter().find(|node| node.name == name).map(|node| node.id.as_str())
    }
}

fn value(value: Option<impl ToString>) -> ToolReply {
    ToolReply::Values(value.map(|value| (String::new(), value.to_string())).into_iter().collect())
}

fn operation_key(service: &str, record: &OperationRecord) -> String {
    format!("{service}_{}_{}", record.operation, record.interval.as_millis())
}

/// A probe that finds a resource in any healthy state has not failed.
fn has_failed(record: &OperationRecord) -> bool {
    let is_probe = record.operation == "monitor" && record.interval.is_zero();
    let is_healthy = [code::OK, code::NOT_RUNNING, code::PROMOTED].iter().any(|it| is_expected(record.code, *it));
    !record.is_answered || !(is_expected(record.code, record.expected) || (is_probe && is_healthy))
}

#[cfg(test)]
mod tests;
