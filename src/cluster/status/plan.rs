//! The scheduler's output: the current and planned placement of each service, and the ordered actions.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::{NodeState, Timestamp};
use crate::configuration::Role;

/// The result of one scheduler run: the placement of each service, and the actions that lead there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The nodes by name, each with its state.
    pub nodes: Vec<(String, NodeState)>,
    /// The placement of every primitive, in configuration order. A clone has one entry per running or planned instance.
    pub placements: Vec<Placement>,
    /// The actions, in a valid execution order.
    pub actions: Vec<Action>,
    /// The ordering edges, as indices into `actions`: the first must finish before the second starts.
    pub order: Vec<(usize, usize)>,
    /// The delay before fencing, by node. A node without an entry has no delay.
    pub fencing_delays: BTreeMap<String, Duration>,
    /// When the scheduler must run again because the result depends on the time.
    pub next_change: Option<Timestamp>,
}

impl Plan {
    /// Removes the actions for which `is_kept` is false, together with their ordering edges.
    pub fn retain(&mut self, is_kept: impl Fn(&Action) -> bool) {
        let mut places = Vec::new();
        let mut count = 0;
        for action in &self.actions {
            places.push(is_kept(action).then_some(count));
            count += usize::from(places.last().is_some_and(Option::is_some));
        }
        self.actions.retain(is_kept);
        self.order = self.order.iter().filter_map(|(first, then)| Some((places[*first]?, places[*then]?))).collect();
    }

    /// The source and target nodes of the service's live migration, if the plan has one.
    #[must_use]
    pub fn migration(&self, service: &str) -> Option<(&str, &str)> {
        let arrival = self.actions.iter().find(|it| it.service == service && it.task == Task::MigrateFrom)?;
        let placement = self.placements.iter().find(|placement| placement.service == service)?;
        let source = placement.before.nodes.iter().find(|node| **node != arrival.node)?;
        Some((source.as_str(), arrival.node.as_str()))
    }
}

/// The current and planned placement of a service or clone instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// The service's name.
    pub service: String,
    /// Nodes and role now.
    pub before: Assignment,
    /// Nodes and role after all actions.
    pub after: Assignment,
    /// Why it stays or becomes stopped, or that it is blocked where it is.
    pub reason: Option<Reason>,
}

/// The nodes and role of a service. Without nodes, it is Stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Assignment {
    /// The names of the nodes. More than one means that the service is wrongly active on several.
    pub nodes: Vec<String>,
    /// The service's role on those nodes.
    pub role: Role,
}

/// One action of a plan: a task for a service on a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Action {
    /// The service's name or, for fencing, the fence action (`reboot` or `off`).
    pub service: String,
    /// The task to perform.
    pub task: Task,
    /// The node on which the task runs, or which is fenced.
    pub node: String,
}

/// The kind of an action in a plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// Run a one-off monitor to find out whether the service is running.
    Probe,
    /// Cancel the recurring monitor with this interval.
    Cancel(Duration),
    /// Clear the service's failures on the node.
    Forgive,
    /// Apply changed parameters without restarting the service.
    Reload,
    /// Fence the node.
    Fence,
    /// Demote the service.
    Demote,
    /// Stop the service.
    Stop,
    /// Start the service.
    Start,
    /// Promote the service.
    Promote,
    /// Start a live migration on the source node. [`Plan::migration`] gives the target.
    MigrateTo,
    /// Complete a live migration on the target node.
    MigrateFrom,
    /// Start a recurring monitor with this interval.
    Monitor(Duration),
    /// Clear the history of a deleted service on the node.
    Forget,
    /// Let the node shut down, now that nothing runs there. This action has no service.
    Shutdown,
}

/// Why a service is stopped or blocked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The service's `target-role` is Stopped.
    Disabled,
    /// No node may run it.
    NoNode,
    /// The service has failed too often on the nodes where it is allowed.
    FailedTooOften,
    /// The service must be colocated with the named service, which runs on no node that it can use.
    NotWith(String),
    /// The service must not run on the same node as the named service.
    NotBeside(String),
    /// The clone already has its maximum number of instances.
    EnoughInstances,
    /// The service was deleted from the configuration.
    Leftover,
    /// The service is ordered after the named service, which cannot start.
    Waits(String),
    /// This partition has no quorum.
    NoQuorum,
    /// The service is blocked after a failure until an operator intervenes.
    Blocked,
    /// The service has failed with `on-fail=stop`, and stays stopped.
    FailedForGood,
    /// The service is unmanaged.
    Unmanaged,
    /// The named node is lost and may still be running it.
    MayRun(String),
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Disabled => f.write_str("its target-role is Stopped"),
            Self::NoNode => f.write_str("no node is allowed to run it"),
            Self::FailedTooOften => f.write_str("it has failed too often"),
            Self::NotWith(other) => write!(f, "it must run on the same node as {other}"),
            Self::NotBeside(other) => write!(f, "it must not run on the same node as {other}"),
            Self::EnoughInstances => f.write_str("the clone already has its maximum number of instances"),
            Self::Leftover => f.write_str("it was deleted from the configuration"),
            Self::Waits(other) => write!(f, "it is ordered after {other}, which cannot start"),
            Self::NoQuorum => f.write_str("there is no quorum"),
            Self::Blocked => f.write_str("it is blocked after a failure, and waits for an operator"),
            Self::FailedForGood => f.write_str("it has failed, and its on-fail is stop"),
            Self::Unmanaged => f.write_str("it is not managed"),
            Self::MayRun(node) => {
                write!(
                    f,
                    "{node} is lost and may still run it for some seconds, or while it is in maintenance; if that node \
                     is off: shimai stonith confirm {node}"
                )
            }
        }
    }
}

impl fmt::Display for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.nodes.as_slice() {
            [] => f.write_str("Stopped"),
            nodes => write!(f, "{} on {}", self.role, nodes.join(" and ")),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { service, task, node } = self;
        match task {
            Task::Probe => write!(f, "probe {service} on {node}"),
            Task::Cancel(interval) => write!(f, "cancel the {interval:?} monitor of {service} on {node}"),
            Task::Forgive => write!(f, "clear the failures of {service} on {node}"),
            Task::Reload => write!(f, "reload {service} on {node}"),
            Task::Forget => write!(f, "clear the history of {service} on {node}"),
            Task::Shutdown => write!(f, "let {node} shut down"),
            Task::Fence => write!(f, "fence {node} ({service})"),
            Task::Demote => write!(f, "demote {service} on {node}"),
            Task::Stop => write!(f, "stop {service} on {node}"),
            Task::Start => write!(f, "start {service} on {node}"),
            Task::Promote => write!(f, "promote {service} on {node}"),
            Task::MigrateTo => write!(f, "live-migrate {service} away from {node}"),
            Task::MigrateFrom => write!(f, "complete the live migration of {service} on {node}"),
            Task::Monitor(interval) => write!(f, "monitor {service} on {node} every {interval:?}"),
        }
    }
}

/// The whole plan, as `shimai simulate` prints it.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Nodes:")?;
        for (name, state) in &self.nodes {
            writeln!(f, "  {name}: {state}")?;
        }
        writeln!(f, "\nServices:")?;
        for Placement { service, before, after, reason } in &self.placements {
            write!(f, "  {service}: {before}")?;
            if before != after {
                write!(f, " -> {after}")?;
            }
            match reason {
                Some(reason) => writeln!(f, " ({reason})")?,
                None => writeln!(f)?,
            }
        }
        writeln!(f, "\nActions:")?;
        for (index, action) in self.actions.iter().enumerate() {
            writeln!(f, "  {:2}. {action}", index + 1)?;
        }
        if self.actions.is_empty() {
            writeln!(f, "  none")?;
        }
        Ok(())
    }
}
