//! Turns the actions of a plan into concrete requests, such as agent calls, fencing and log entries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{NestedPrimitive, NodeOperation, OperationKey, ResultContext, primitives};
use crate::agents::call::ON_FAIL;
use crate::agents::notification::{NotifyLists, NotifyPhase};
use crate::agents::{AgentCall, AgentClass, Native};
use crate::configuration::option_value::OptionValue;
use crate::configuration::{Configuration, Operation, Primitive, Role, ServiceKind, digest};
use crate::scheduler::misconfiguration::is_rejection;
use crate::state::ClusterState;
use crate::state::history::Report;
use crate::status::plan::{Action, Plan, Task};
use crate::status::{ParameterDigests, Timestamp, code};

/// The timeout of an operation that has none configured.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// How a step is performed, and by which component.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StepRequest {
    /// The node's executor runs this operation.
    Node(NodeOperation),
    /// A volume is promoted or demoted: its grant changes first, and then the node's executor runs this operation.
    RoleChange(NodeOperation),
    /// The node is fenced.
    Fence,
    /// This report is written to the cluster log.
    Log(Report),
    /// The node's daemon is allowed to exit.
    Release,
    /// Nothing is run: fencing the node implies the action.
    ByFencing,
}

/// The context needed to turn a plan's actions into requests.
pub(super) struct RequestBuilder<'a> {
    state: &'a ClusterState,
    plan: &'a Plan,
    date: Timestamp,
    fenced: BTreeSet<&'a str>,
    /// The notification lists of each clone with `notify=true`.
    lists: BTreeMap<&'a str, NotifyLists>,
}

/// The definition of a service, and the configuration revision in which it was found.
struct ServiceSource<'a> {
    configuration: &'a Configuration,
    found: NestedPrimitive<'a>,
    /// The primitive with its template expanded, because only the latest revision is compiled.
    primitive: Primitive,
}

impl<'a> RequestBuilder<'a> {
    pub(super) fn new(state: &'a ClusterState, plan: &'a Plan, date: Timestamp) -> Self {
        let fences = plan.actions.iter().filter(|action| action.task == Task::Fence);
        let fenced = fences.map(|action| action.node.as_str()).collect();
        let mut members: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        let configuration = state.configuration();
        for found in configuration.map(primitives).unwrap_or_default() {
            let notifies = configuration.is_some_and(|all| found.meta(all).notifies == Some(true));
            if let Some(clone) = found.enclosing_clone().filter(|_| notifies) {
                members.entry(&clone.id).or_default().insert(&found.service.id);
            }
        }
        let lists = members.into_iter().map(|(clone, members)| (clone, NotifyLists::of(plan, &members))).collect();
        Self { state, plan, date, fenced, lists }
    }

    /// The clones with notifications enabled, and their notification lists.
    pub(super) fn notifying_clones(&self) -> impl Iterator<Item = (&'a str, &NotifyLists)> {
        self.lists.iter().map(|(clone, lists)| (*clone, lists))
    }

    pub(super) fn is_fenced(&self, node: &str) -> bool {
        self.fenced.contains(node)
    }

    /// Finds a service in the newest revision that has it, so that a deleted service is stopped with its last
    /// definition.
    fn source(&self, service: &str) -> Option<ServiceSource<'a>> {
        let revisions = self.state.revisions.iter().rev().map(|revision| &revision.configuration);
        revisions
            .filter_map(|configuration| {
                let found = primitives(configuration).into_iter().find(|found| found.service.id == service)?;
                let ServiceKind::Primitive(primitive) = &found.service.kind else { return None };
                Some(ServiceSource { configuration, found, primitive: configuration.whole(primitive) })
            })
            .next()
    }

    fn has_rejected_probe(&self, node: &str, service: &str) -> bool {
        let last = self.state.status.nodes.get(node).and_then(|node| node.history.get(service)?.last());
        last.is_some_and(|it| it.operation == "monitor" && it.interval.is_zero() && is_rejection(it.code))
    }

    pub(super) fn of_action(&self, action: &Action) -> StepRequest {
        if action.task == Task::Fence {
            return StepRequest::Fence;
        }
        if self.is_fenced(&action.node) {
            return StepRequest::ByFencing;
        }
        let node = action.node.clone();
        let service = action.service.clone();
        match action.task {
            // Forgetting failures keeps a probe, whose result may have been due to parameters that have changed since.
            Task::Forgive if self.has_rejected_probe(&node, &service) => {
                return StepRequest::Log(Report::Cleanup { service: Some(service), node: Some(node) });
            }
            Task::Forgive => return StepRequest::Log(Report::Forgiven { node, service }),
            Task::Forget => return StepRequest::Log(Report::Cleanup { service: Some(service), node: Some(node) }),
            Task::Shutdown => return StepRequest::Release,
            _ => {}
        }
        let source = self.source(&action.service);
        let primitive = source.as_ref().map(|source| &source.primitive);
        let repeated = |interval| find_operation(primitive?, None, interval).map(|configured| configured.name.as_str());
        let (operation, interval) = match action.task {
            Task::Cancel(interval) => {
                let operation = repeated(interval).unwrap_or("monitor").into();
                return StepRequest::Node(NodeOperation::Cancel(OperationKey {
                    service: action.service.clone(),
                    operation,
                    interval,
                }));
            }
            Task::Monitor(interval) => (repeated(interval).unwrap_or("monitor"), interval),
            Task::Start => ("start", Duration::ZERO),
            Task::Stop => ("stop", Duration::ZERO),
            Task::Promote => ("promote", Duration::ZERO),
            Task::Demote => ("demote", Duration::ZERO),
            Task::Reload => ("reload-agent", Duration::ZERO),
            Task::MigrateTo => ("migrate_to", Duration::ZERO),
            Task::MigrateFrom => ("migrate_from", Duration::ZERO),
            Task::Probe | Task::Fence | Task::Forgive | Task::Forget | Task::Shutdown => ("monitor", Duration::ZERO),
        };
        let configured = primitive.and_then(|primitive| find_operation(primitive, Some(operation), interval));
        let expected = match (action.task, configured.and_then(|configured| configured.role)) {
            (Task::Probe, _) | (Task::Monitor(_), Some(Role::Stopped)) => code::NOT_RUNNING,
            (Task::Monitor(_), Some(Role::Promoted)) => code::PROMOTED,
            _ => code::OK,
        };
        // A transition does not wait for a delayed step, so one that changes a service must never count as delayed.
        let delay = configured.filter(|_| !interval.is_zero()).and_then(Operation::start_delay);
        let mut call = self.call(source.as_ref(), &action.service, &action.node, operation, interval);
        let joins = self.state.status.nodes.get(&action.node).map(|node| node.joins);
        let mut context =
            ResultContext { told: Some(parameter_digests(&call, configured)), joins, ..ResultContext::of(expected) };
        if let Some((from, to)) = self.plan.migration(&action.service).filter(|_| operation.starts_with("migrate_")) {
            call.meta.extend([("migrate_source".into(), from.into()), ("migrate_target".into(), to.into())]);
            context.peer = Some(if action.node == from { to.into() } else { from.into() });
        }
        let is_volume = call.name().is_ok_and(|name| name.class == AgentClass::Native(Native::Volume));
        let node_operation = NodeOperation::Call { call, terms: context, delay: delay.unwrap_or_default() };
        match action.task {
            Task::Promote | Task::Demote if is_volume => StepRequest::RoleChange(node_operation),
            _ => StepRequest::Node(node_operation),
        }
    }

    /// Builds the `notify` call that informs one instance of an action on its clone.
    pub(super) fn of_notification(
        &self,
        clone: &str,
        service: &str,
        node: &str,
        phase: NotifyPhase,
        task: Task,
    ) -> StepRequest {
        let source = self.source(service);
        let mut call = self.call(source.as_ref(), service, node, "notify", Duration::ZERO);
        call.meta.extend(self.lists.get(clone).map(|lists| lists.notification(phase, task)).unwrap_or_default());
        StepRequest::Node(NodeOperation::Call { call, terms: ResultContext::of(code::OK), delay: Duration::ZERO })
    }

    fn call(
        &self,
        source: Option<&ServiceSource<'_>>,
        service: &str,
        node: &str,
        operation: &str,
        interval: Duration,
    ) -> AgentCall {
        let mut call = AgentCall {
            service: service.into(),
            agent: String::new(),
            operation: operation.into(),
            interval,
            timeout: TIMEOUT_DEFAULT,
            parameters: BTreeMap::new(),
            meta: BTreeMap::new(),
            check_level: None,
        };
        // No revision has the service. The node may still know the agent and parameters, if it started the service.
        let Some(ServiceSource { configuration, found, primitive }) = source else { return call };
        let configured = find_operation(primitive, Some(operation), interval);
        call.agent.clone_from(&primitive.agent);
        call.timeout = timeout(configuration, primitive, operation, interval);
        call.parameters =
            configuration.parameters(service, primitive, &self.attributes(configuration, node), self.date);
        call.check_level = configured.and_then(|configured| configured.attributes.get("OCF_CHECK_LEVEL")).cloned();
        call.meta = configured.map(operation_meta).unwrap_or_default();
        let on_fail = configured.and_then(|it| it.on_fail).or(configuration.operation_defaults.on_fail);
        call.meta.extend(on_fail.map(|it| (ON_FAIL.into(), it.show())));
        call.meta.extend(node_meta(configuration, node));
        call.meta.extend(self.clone_meta(configuration, found, node));
        call
    }

    /// The permanent attributes of a node, overridden by its transient ones.
    fn attributes(&self, configuration: &Configuration, node: &str) -> BTreeMap<String, String> {
        let known = configuration.nodes.iter().find(|known| known.name == node);
        let mut all = known.map(|node| node.attributes.clone()).unwrap_or_default();
        all.extend(self.state.status.nodes.get(node).map(|node| node.attributes.clone()).unwrap_or_default());
        all
    }

    fn clone_meta(
        &self,
        configuration: &Configuration,
        found: &NestedPrimitive<'_>,
        node: &str,
    ) -> BTreeMap<String, String> {
        let mut all = BTreeMap::new();
        let Some(clone) = found.enclosing_clone() else { return all };
        let meta = found.meta(configuration);
        let instances = meta.clone_max.unwrap_or(configuration.nodes.len()).max(1);
        // Instances are anonymous. Each node's instance gets a stable number, which is unique if there are enough
        // instances.
        let place = configuration.nodes.iter().position(|known| known.name == node).unwrap_or_default();
        let mut set = |name: &str, value: String| all.insert(name.to_owned(), value);
        set("clone", (place % instances).to_string());
        set("clone_max", instances.to_string());
        set("clone_node_max", "1".into());
        set("globally_unique", "false".into());
        set("notify", (meta.notifies == Some(true)).to_string());
        if meta.is_promotable == Some(true) {
            let promoted_max = meta.promoted_max.unwrap_or(1).to_string();
            for name in ["promoted_max", "master_max"] {
                set(name, promoted_max.clone());
            }
            for name in ["promoted_node_max", "master_node_max"] {
                set(name, "1".into());
            }
        }
        all.extend(self.lists.get(clone.id.as_str()).map(NotifyLists::variables).unwrap_or_default());
        all
    }
}

/// The digest of a call's parameters, which the scheduler compares with the current configuration. The node adds the
/// digest of the non-reloadable parameters, because only nodes can read the agent's metadata.
fn parameter_digests(call: &AgentCall, configured: Option<&Operation>) -> ParameterDigests {
    let mut all = call.parameters.clone();
    all.extend(configured.iter().flat_map(|configured| configured.attributes.clone()));
    let timeout = configured.filter(|_| !call.interval.is_zero()).map(|configured| configured.timeout);
    ParameterDigests { digest: digest::of(&all, timeout), fixed: None }
}

fn node_meta(configuration: &Configuration, node: &str) -> [(String, String); 2] {
    let known = configuration.nodes.iter().find(|known| known.name == node);
    let id = known.map_or(node, |known| &known.id);
    [("on_node".into(), node.into()), ("on_node_uuid".into(), id.into())]
}

/// Finds the configured operation with this interval and, if one is given, this name.
fn find_operation<'a>(primitive: &'a Primitive, name: Option<&str>, interval: Duration) -> Option<&'a Operation> {
    let matches =
        |configured: &&Operation| configured.interval == interval && name.is_none_or(|name| configured.name == name);
    primitive.operations.iter().find(matches)
}

/// The timeout of an operation. An unconfigured probe uses that of the most frequent monitor.
fn timeout(configuration: &Configuration, primitive: &Primitive, operation: &str, interval: Duration) -> Duration {
    let same = primitive.operations.iter().filter(|configured| configured.name == operation);
    let exact = same.clone().find(|configured| configured.interval == interval);
    let most_frequent = || same.filter(|_| operation == "monitor").min_by_key(|configured| configured.interval);
    let default = || configuration.operation_defaults.timeout.unwrap_or(TIMEOUT_DEFAULT);
    exact.or_else(most_frequent).map_or_else(default, |configured| configured.timeout)
}

/// The settings of an operation, as meta attributes for the agent.
fn operation_meta(configured: &Operation) -> BTreeMap<String, String> {
    let passed = configured.attributes.iter().filter(|(name, _)| *name != "OCF_CHECK_LEVEL");
    let mut all: BTreeMap<String, String> = passed.map(|(name, value)| (name.clone(), value.clone())).collect();
    if let Some(role) = configured.role {
        all.insert("role".into(), role.to_string());
    }
    all
}
