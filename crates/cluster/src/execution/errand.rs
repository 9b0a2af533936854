//! Turns the actions of a plan into concrete requests, such as agent calls, fencing and log entries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{Found, Key, Terms, Wish, primitives};
use crate::agent::notification::{Lists, Phase};
use crate::agent::{Call, Class, Native};
use crate::cib::values::duration;
use crate::configuration::{Configuration, OnFail, Operation, Primitive, Role, ServiceKind};
use crate::digest;
use crate::history::Report;
use crate::misconfiguration::is_rejection;
use crate::plan::{Action, Plan, Task};
use crate::state::ClusterState;
use crate::status::{Moment, Told, code};

/// The timeout of an operation that has none configured.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(20);

/// How a step is performed, and by which component.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Errand {
    /// The node's executor runs this operation.
    Node(Wish),
    /// The volume's grant changes first, and then the node's executor runs this operation.
    Volume(Wish),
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
pub(super) struct Errands<'a> {
    state: &'a ClusterState,
    plan: &'a Plan,
    date: Moment,
    fenced: BTreeSet<&'a str>,
    /// The notification lists of each clone with `notify=true`.
    lists: BTreeMap<&'a str, Lists>,
}

/// The definition of a service, and the configuration revision in which it was found.
struct Source<'a> {
    configuration: &'a Configuration,
    found: Found<'a>,
    /// The primitive with its template expanded, because only the latest revision is compiled.
    primitive: Primitive,
}

impl<'a> Errands<'a> {
    pub(super) fn new(state: &'a ClusterState, plan: &'a Plan, date: Moment) -> Self {
        let fences = plan.actions.iter().filter(|action| action.task == Task::Fence);
        let fenced = fences.map(|action| action.node.as_str()).collect();
        let mut members: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        let configuration = state.configuration();
        for found in configuration.map(primitives).unwrap_or_default() {
            let notifies = configuration.is_some_and(|all| found.meta(all).notifies == Some(true));
            if let Some(clone) = found.clone_of().filter(|_| notifies) {
                members.entry(&clone.id).or_default().insert(&found.service.id);
            }
        }
        let lists = members.into_iter().map(|(clone, members)| (clone, Lists::of(plan, &members))).collect();
        Self { state, plan, date, fenced, lists }
    }

    /// The clones with notifications enabled, and their notification lists.
    pub(super) fn talkative(&self) -> impl Iterator<Item = (&'a str, &Lists)> {
        self.lists.iter().map(|(clone, lists)| (*clone, lists))
    }

    pub(super) fn is_fenced(&self, node: &str) -> bool {
        self.fenced.contains(node)
    }

    /// Finds a service in the newest revision that has it, so that a deleted service is stopped with its last
    /// definition.
    fn source(&self, service: &str) -> Option<Source<'a>> {
        let revisions = self.state.revisions.iter().rev().map(|revision| &revision.configuration);
        revisions
            .filter_map(|configuration| {
                let found = primitives(configuration).into_iter().find(|found| found.service.id == service)?;
                let ServiceKind::Primitive(primitive) = &found.service.kind else { return None };
                Some(Source { configuration, found, primitive: configuration.whole(primitive) })
            })
            .next()
    }

    fn has_rejected_probe(&self, node: &str, service: &str) -> bool {
        let last = self.state.status.nodes.get(node).and_then(|node| node.history.get(service)?.last());
        last.is_some_and(|it| it.operation == "monitor" && it.interval.is_zero() && is_rejection(it.code))
    }

    pub(super) fn of_action(&self, action: &Action) -> Errand {
        if action.task == Task::Fence {
            return Errand::Fence;
        }
        if self.is_fenced(&action.node) {
            return Errand::ByFencing;
        }
        let (node, service) = (action.node.clone(), action.service.clone());
        match action.task {
            // Forgetting failures keeps a probe, whose result may have been due to parameters that have changed since.
            Task::Forgive if self.has_rejected_probe(&node, &service) => {
                return Errand::Log(Report::Cleanup { service: Some(service), node: Some(node) });
            }
            Task::Forgive => return Errand::Log(Report::Forgiven { node, service }),
            Task::Forget => return Errand::Log(Report::Cleanup { service: Some(service), node: Some(node) }),
            Task::Shutdown => return Errand::Release,
            _ => {}
        }
        let source = self.source(&action.service);
        let primitive = source.as_ref().map(|source| &source.primitive);
        let repeated = |interval| said(primitive?, None, interval).map(|said| said.name.as_str());
        let (operation, interval) = match action.task {
            Task::Cancel(interval) => {
                let operation = repeated(interval).unwrap_or("monitor").into();
                return Errand::Node(Wish::Cancel(Key { service: action.service.clone(), operation, interval }));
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
        let said = primitive.and_then(|primitive| said(primitive, Some(operation), interval));
        let expected = match (action.task, said.and_then(|said| said.role)) {
            (Task::Probe, _) | (Task::Monitor(_), Some(Role::Stopped)) => code::NOT_RUNNING,
            (Task::Monitor(_), Some(Role::Promoted)) => code::PROMOTED,
            _ => code::OK,
        };
        let delay = said.and_then(|said| said.attributes.get("start-delay")).and_then(|text| duration(text));
        let mut call = self.call(source.as_ref(), &action.service, &action.node, operation, interval);
        let joins = self.state.status.nodes.get(&action.node).map(|node| node.joins);
        let mut terms = Terms { told: Some(told(&call, said)), joins, ..Terms::of(expected) };
        if let Some((from, to)) = self.plan.journey(&action.service).filter(|_| operation.starts_with("migrate_")) {
            call.meta.extend([("migrate_source".into(), from.into()), ("migrate_target".into(), to.into())]);
            terms.peer = Some(if action.node == from { to.into() } else { from.into() });
        }
        let is_volume = call.name().is_ok_and(|name| name.class == Class::Native(Native::Volume));
        let wish = Wish::Call { call, terms, delay: delay.unwrap_or_default() };
        match action.task {
            Task::Promote | Task::Demote if is_volume => Errand::Volume(wish),
            _ => Errand::Node(wish),
        }
    }

    /// Builds the `notify` call that informs one instance of an action on its clone.
    pub(super) fn of_notice(&self, clone: &str, service: &str, node: &str, phase: Phase, task: Task) -> Errand {
        let source = self.source(service);
        let mut call = self.call(source.as_ref(), service, node, "notify", Duration::ZERO);
        call.meta.extend(self.lists.get(clone).map(|lists| lists.notification(phase, task)).unwrap_or_default());
        Errand::Node(Wish::Call { call, terms: Terms::of(code::OK), delay: Duration::ZERO })
    }

    fn call(
        &self,
        source: Option<&Source<'_>>,
        service: &str,
        node: &str,
        operation: &str,
        interval: Duration,
    ) -> Call {
        let mut call = Call {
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
        let Some(Source { configuration, found, primitive }) = source else { return call };
        let said = said(primitive, Some(operation), interval);
        call.agent.clone_from(&primitive.agent);
        call.timeout = timeout(configuration, primitive, operation, interval);
        call.parameters =
            configuration.parameters(service, primitive, &self.attributes(configuration, node), self.date);
        call.check_level = said.and_then(|said| said.attributes.get("OCF_CHECK_LEVEL")).cloned();
        call.meta = said.map(about_operation).unwrap_or_default();
        call.meta.extend(about_node(configuration, node));
        call.meta.extend(self.about_clone(configuration, found, node));
        call
    }

    /// The permanent attributes of a node, overridden by its transient ones.
    fn attributes(&self, configuration: &Configuration, node: &str) -> BTreeMap<String, String> {
        let known = configuration.nodes.iter().find(|known| known.name == node);
        let mut all = known.map(|node| node.attributes.clone()).unwrap_or_default();
        all.extend(self.state.status.nodes.get(node).map(|node| node.attributes.clone()).unwrap_or_default());
        all
    }

    fn about_clone(&self, configuration: &Configuration, found: &Found<'_>, node: &str) -> BTreeMap<String, String> {
        let mut all = BTreeMap::new();
        let Some(clone) = found.clone_of() else { return all };
        let meta = found.meta(configuration);
        let instances = meta.clone_max.unwrap_or(configuration.nodes.len()).max(1);
        // Instances are anonymous. Each node's instance gets a stable number, which is unique if there are enough
        // instances.
        let place = configuration.nodes.iter().position(|known| known.name == node).unwrap_or_default();
        let mut say = |name: &str, value: String| all.insert(name.to_owned(), value);
        say("clone", (place % instances).to_string());
        say("clone_max", instances.to_string());
        say("clone_node_max", "1".into());
        say("globally_unique", "false".into());
        say("notify", (meta.notifies == Some(true)).to_string());
        if meta.is_promotable == Some(true) {
            let promoted_max = meta.promoted_max.unwrap_or(1).to_string();
            for name in ["promoted_max", "master_max"] {
                say(name, promoted_max.clone());
            }
            for name in ["promoted_node_max", "master_node_max"] {
                say(name, "1".into());
            }
        }
        all.extend(self.lists.get(clone.id.as_str()).map(Lists::variables).unwrap_or_default());
        all
    }
}

/// The digest of a call's parameters, which the scheduler compares with the current configuration. The node adds the
/// digest of the non-reloadable parameters, because only nodes can read the agent's metadata.
fn told(call: &Call, said: Option<&Operation>) -> Told {
    let mut all = call.parameters.clone();
    all.extend(said.iter().flat_map(|said| said.attributes.clone()));
    let timeout = said.filter(|_| !call.interval.is_zero()).map(|said| said.timeout);
    Told { digest: digest::of(&all, timeout), fixed: None }
}

fn about_node(configuration: &Configuration, node: &str) -> [(String, String); 2] {
    let known = configuration.nodes.iter().find(|known| known.name == node);
    let id = known.map_or(node, |known| &known.id);
    [("on_node".into(), node.into()), ("on_node_uuid".into(), id.into())]
}

/// Finds the configured operation with this interval and, if one is given, this name.
fn said<'a>(primitive: &'a Primitive, name: Option<&str>, interval: Duration) -> Option<&'a Operation> {
    let is_meant = |said: &&Operation| said.interval == interval && name.is_none_or(|name| said.name == name);
    primitive.operations.iter().find(is_meant)
}

/// The timeout of an operation. An unconfigured probe uses that of the most frequent monitor.
fn timeout(configuration: &Configuration, primitive: &Primitive, operation: &str, interval: Duration) -> Duration {
    let same = primitive.operations.iter().filter(|said| said.name == operation);
    let exact = same.clone().find(|said| said.interval == interval);
    let most_frequent = || same.filter(|_| operation == "monitor").min_by_key(|said| said.interval);
    let default = || configuration.operation_defaults.timeout.unwrap_or(TIMEOUT_DEFAULT);
    exact.or_else(most_frequent).map_or_else(default, |said| said.timeout)
}

/// The settings of an operation, as meta attributes for the agent.
fn about_operation(said: &Operation) -> BTreeMap<String, String> {
    let passed = said.attributes.iter().filter(|(name, _)| *name != "OCF_CHECK_LEVEL");
    let mut all: BTreeMap<String, String> = passed.map(|(name, value)| (name.clone(), value.clone())).collect();
    if let Some(role) = said.role {
        all.insert("role".into(), role.to_string());
    }
    if let Some(on_fail) = said.on_fail {
        let word = match on_fail {
            OnFail::Ignore => "ignore",
            OnFail::Demote => "demote",
            OnFail::Migrate => "migrate",
            OnFail::Restart => "restart",
            OnFail::Block => "block",
            OnFail::Stop => "stop",
            OnFail::Standby => "standby",
            OnFail::Fence => "fence",
        };
        all.insert("on_fail".into(), word.into());
    }
    all
}
