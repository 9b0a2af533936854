//! What is to be done: where each service is and goes, and the actions in an order that works.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use super::configuration::Role;
use super::status::Moment;

/// The result of a round.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Plan {
    /// The nodes by name, each with its state in words.
    pub nodes: Vec<(String, &'static str)>,
    /// Every primitive in the order of the configuration; of a clone, every instance that runs or is to run.
    pub fates: Vec<Fate>,
    /// What to do, in an order that works.
    pub actions: Vec<Action>,
    /// Which action must have ended before which one begins, as places in `actions`.
    pub order: Vec<(usize, usize)>,
    /// How long to wait before a node is fenced; without an entry, not at all.
    pub fencing_delays: BTreeMap<String, Duration>,
    /// When to look again although nothing has happened: something depends on the time.
    pub next_change: Option<Moment>,
}

impl Plan {
    /// Leaves out what is not to be done after all, and nothing waits for it.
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

    /// The old and the new node of a service that moves while it runs.
    #[must_use]
    pub fn journey(&self, service: &str) -> Option<(&str, &str)> {
        let arrival = self.actions.iter().find(|it| it.service == service && it.task == Task::MigrateFrom)?;
        let fate = self.fates.iter().find(|fate| fate.service == service)?;
        let source = fate.before.nodes.iter().find(|node| **node != arrival.node)?;
        Some((source.as_str(), arrival.node.as_str()))
    }
}

/// Where a service is, and where it goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fate {
    /// Its name.
    pub service: String,
    /// Nodes and role now.
    pub before: Place,
    /// Nodes and role after all actions.
    pub after: Place,
    /// Why it stays or becomes stopped, or that it is blocked where it is.
    pub reason: Option<Reason>,
}

/// Where something runs; nowhere is Stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Names of nodes; more than one is a fault.
    pub nodes: Vec<String>,
    /// As what.
    pub role: Role,
}

/// Something to do.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Action {
    /// With which service; what is done to the node (`reboot` or `off`) if it is fenced.
    pub service: String,
    /// What.
    pub task: Task,
    /// Where.
    pub node: String,
}

/// What can be done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Task {
    /// Ask once whether it runs.
    Probe,
    /// Stop asking at this interval.
    Cancel(Duration),
    /// Forget its failures there.
    Forgive,
    /// Tell the agent that parameters have changed, which it takes while the service runs.
    Reload,
    /// Make sure that the node does nothing any more.
    Fence,
    /// From Promoted.
    Demote,
    /// To Stopped.
    Stop,
    /// From Stopped.
    Start,
    /// To Promoted.
    Promote,
    /// Send it to another node while it runs; [`Plan::journey`] says which.
    MigrateTo,
    /// Take it in from another node while it runs.
    MigrateFrom,
    /// Ask at this interval.
    Monitor(Duration),
    /// Forget all that is known of it there: it has left the configuration.
    Forget,
    /// Let the node end, since nothing runs there any more; there is no service.
    Shutdown,
}

/// Why a service does not run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reason {
    /// `target-role` says so.
    Disabled,
    /// No node may run it.
    NoNode,
    /// It has failed too often where it might run.
    FailedTooOften,
    /// It must be where this one is, which is nowhere it could go.
    NotWith(String),
    /// It must not be where this one is.
    NotBeside(String),
    /// A clone has as many instances as it may have.
    EnoughInstances,
    /// It has left the configuration.
    Leftover,
    /// Something before it cannot be done.
    Waits(String),
    /// This partition has no quorum.
    NoQuorum,
    /// It has failed, and an operator has to look at it.
    Blocked,
    /// It has failed, and is not to be started again.
    FailedForGood,
    /// Nobody manages it.
    Unmanaged,
    /// This node is lost, and may still run it.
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
                    "{node} is lost and may still run it for some seconds; if that node is off: shimai stonith \
                     confirm {node}"
                )
            }
        }
    }
}

impl fmt::Display for Place {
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
        for Fate { service, before, after, reason } in &self.fates {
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
