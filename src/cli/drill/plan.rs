//! The drill's scenarios: the parts of a cluster, and the faults that each can suffer.
//!
//! `injector` injects the faults, and `runner` checks the cluster's reaction.

use super::topology::Topology;

/// A fault that the drill can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// An operator moves the volume to another node.
    Move,
    /// An operator puts the node in standby.
    Standby,
    /// The daemon gets SIGKILL, and the machine keeps running.
    KillDaemon,
    /// The daemon gets SIGSTOP: it keeps its resources open but stops responding.
    PauseDaemon,
    /// The node loses power: all its processes end without notifying their peers.
    LoseNode,
    /// The node keeps running, but its network is cut in both directions.
    Unplug,
    /// Packets from the other members to the node are dropped.
    DropIncoming,
    /// Packets from the node to the other members are dropped.
    DropOutgoing,
    /// The serving node and another node with a copy cannot reach each other.
    Partition,
    /// The backing disk is gone.
    LoseDisk,
    /// A service's processes get SIGKILL.
    KillService,
    /// A service is stopped gracefully, outside the cluster manager.
    StopService,
    /// The cluster fences the node with its own fence devices.
    Fence,
}

/// Each fault with its name for the injector program and its description for the report.
const FAULTS: &[(Fault, &str, &str)] = &[
    (Fault::Move, "move", "the volume is moved away"),
    (Fault::Standby, "standby", "put in standby"),
    (Fault::KillDaemon, "kill-daemon", "its daemon is killed"),
    (Fault::PauseDaemon, "halt-daemon", "its daemon stands still"),
    (Fault::LoseNode, "lose-node", "loses its power"),
    (Fault::Unplug, "unplug", "its network cable is pulled"),
    (Fault::DropIncoming, "drop-incoming", "receives from no other member"),
    (Fault::DropOutgoing, "drop-outgoing", "cannot send to any other member"),
    (Fault::Partition, "partition", "cannot reach each other"),
    (Fault::LoseDisk, "lose-disk", "loses its disk"),
    (Fault::KillService, "kill-service", "killed"),
    (Fault::StopService, "stop-service", "stopped"),
    (Fault::Fence, "fence", "fenced"),
];

impl Fault {
    fn table_entry(self) -> &'static (Self, &'static str, &'static str) {
        FAULTS.iter().find(|(fault, ..)| *fault == self).expect("every fault has a table entry")
    }

    /// Returns the fault's name in the injector program's interface.
    pub(crate) fn name(self) -> &'static str {
        self.table_entry().1
    }

    /// Returns the fault's description for the report.
    pub(super) fn description(self) -> &'static str {
        self.table_entry().2
    }

    /// The fault of that name, or of its name in releases before 0.3.0.
    pub(super) fn from_name(word: &str) -> Option<Self> {
        match word {
            "deafen" => Some(Self::DropIncoming),
            "mute" => Some(Self::DropOutgoing),
            "part" => Some(Self::Partition),
            _ => FAULTS.iter().find(|(_, other, _)| *other == word).map(|(fault, ..)| *fault),
        }
    }

    /// True if cluster commands cause and revert this fault, so that it needs no injector.
    fn is_cluster_command(self) -> bool {
        matches!(self, Self::Move | Self::Standby | Self::Fence)
    }

    /// True if the affected node's daemon stays reachable during this fault.
    pub(super) fn keeps_daemon_reachable(self) -> bool {
        matches!(
            self,
            Self::Move | Self::Standby | Self::Partition | Self::LoseDisk | Self::KillService | Self::StopService
        )
    }
}

/// The part of the cluster that a fault affects. The node in each role can change between scenarios.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum FaultTarget {
    /// The node that serves the volume.
    Serving,
    /// A node that has a copy of the volume but does not serve it.
    Secondary,
    /// A member that only votes.
    Arbiter,
    /// The serving node and another node with a copy.
    Nodes,
    /// The named service, on the node where it runs.
    Service(String),
}

impl FaultTarget {
    /// Returns the part's name for the report.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Serving => "serving node".into(),
            Self::Secondary => "standby node".into(),
            Self::Arbiter => "arbiter".into(),
            Self::Nodes => "both nodes".into(),
            Self::Service(name) => format!("service {name}"),
        }
    }
}

/// The cluster's expected reaction to a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpectedReaction {
    /// Another node takes over and serves the clients.
    Failover,
    /// The same node keeps serving the clients.
    NoFailover,
    /// The clients are served by either node.
    Served,
    /// The failure is detected, and the service restarts wherever its constraints place it.
    Recovered,
    /// The node is off, and the clients are still served.
    NodeOff,
}

impl ExpectedReaction {
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Failover => "another node takes over",
            Self::NoFailover => "the same node keeps serving",
            Self::Served => "clients are served",
            Self::Recovered => "the failure is detected and the service restarts",
            Self::NodeOff => "it is off, and clients are served",
        }
    }
}

/// One drill scenario: a part, a fault and the expected reaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scenario {
    pub(super) part: FaultTarget,
    pub(super) fault: Fault,
    pub(super) expected: ExpectedReaction,
    /// The reason why the scenario is skipped, if it is.
    pub(super) skip_reason: Option<String>,
}

impl Scenario {
    /// Returns the scenario's title, which `--only` matches against.
    pub(super) fn title(&self) -> String {
        format!("{}: {}", self.part.name(), self.fault.description())
    }
}

/// The scenarios for node faults. Those that move the volume come first, so that the normal state is restored quickly.
const NODE_SCENARIOS: &[(FaultTarget, Fault, ExpectedReaction)] = &[
    (FaultTarget::Serving, Fault::Move, ExpectedReaction::Failover),
    (FaultTarget::Serving, Fault::Standby, ExpectedReaction::Failover),
    (FaultTarget::Serving, Fault::KillDaemon, ExpectedReaction::Failover),
    (FaultTarget::Serving, Fault::PauseDaemon, ExpectedReaction::Failover),
    (FaultTarget::Serving, Fault::LoseNode, ExpectedReaction::Failover),
    (FaultTarget::Serving, Fault::Unplug, ExpectedReaction::Failover),
    (FaultTarget::Serving, Fault::DropIncoming, ExpectedReaction::Failover),
    (FaultTarget::Serving, Fault::DropOutgoing, ExpectedReaction::Failover),
    (FaultTarget::Serving, Fault::LoseDisk, ExpectedReaction::Served),
    (FaultTarget::Secondary, Fault::KillDaemon, ExpectedReaction::NoFailover),
    (FaultTarget::Secondary, Fault::LoseNode, ExpectedReaction::NoFailover),
    (FaultTarget::Nodes, Fault::Partition, ExpectedReaction::Served),
    (FaultTarget::Arbiter, Fault::LoseNode, ExpectedReaction::NoFailover),
];

/// Lists all scenarios for this cluster. `injector` returns the reason why a fault cannot be injected, if there is one.
pub(super) fn plan(topology: &Topology, unsupported_reason: &dyn Fn(Fault) -> Option<String>) -> Vec<Scenario> {
    let nodes = NODE_SCENARIOS
        .iter()
        .filter(|(part, ..)| *part != FaultTarget::Arbiter || !topology.arbiters.is_empty())
        .cloned();
    let service = |name: &String| {
        [Fault::KillService, Fault::StopService]
            .map(|fault| (FaultTarget::Service(name.clone()), fault, ExpectedReaction::Recovered))
    };
    let device = topology.has_fence_device.then_some((FaultTarget::Secondary, Fault::Fence, ExpectedReaction::NodeOff));
    let all = nodes.chain(topology.process_services.iter().flat_map(service)).chain(device);
    let scenario = |(part, fault, expected): (FaultTarget, Fault, ExpectedReaction)| {
        let skip_reason = if fault.is_cluster_command() { None } else { unsupported_reason(fault) };
        // Without a third vote, no node may take over automatically.
        let needs_third =
            !fault.is_cluster_command() && expected == ExpectedReaction::Failover && !topology.has_third_vote;
        let skip_reason =
            needs_third.then(|| "there is no third vote: see `shimai quorum explain`".into()).or(skip_reason);
        Scenario { part, fault, expected, skip_reason }
    };
    all.map(scenario).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_topology() -> Topology {
        Topology {
            cluster: "lab".into(),
            resource: "data".into(),
            service: "data-clone".into(),
            arbiters: vec!["c".into()],
            process_services: vec!["web".into()],
            has_fence_device: true,
            has_third_vote: true,
        }
    }

    #[test]
    fn the_plan_follows_the_configuration() {
        let titles = |topology: &Topology| plan(topology, &|_| None).iter().map(Scenario::title).collect::<Vec<_>>();
        let all = titles(&sample_topology());
        assert_eq!(all.len(), 16);
        for title in ["service web: killed", "service web: stopped", "standby node: fenced", "arbiter: loses its power"]
        {
            assert!(all.contains(&title.to_owned()), "{title} is not in {all:?}");
        }
        let bare = Topology {
            arbiters: Vec::new(),
            process_services: Vec::new(),
            has_fence_device: false,
            ..sample_topology()
        };
        assert_eq!(titles(&bare).len(), 12);
    }

    #[test]
    fn unavailable_faults_are_skipped_with_a_reason() {
        let scenarios = plan(&sample_topology(), &|_| Some("no hands".into()));
        let tried: Vec<Fault> =
            scenarios.iter().filter(|scenario| scenario.skip_reason.is_none()).map(|scenario| scenario.fault).collect();
        assert_eq!(tried, [Fault::Move, Fault::Standby, Fault::Fence], "these faults need no fault injector");
        let pair = plan(&Topology { has_third_vote: false, ..sample_topology() }, &|_| None);
        let killed = pair.iter().find(|scenario| scenario.title() == "serving node: its daemon is killed").unwrap();
        assert!(killed.skip_reason.as_ref().is_some_and(|why| why.contains("third vote")));
    }

    #[test]
    fn every_fault_has_a_unique_name() {
        for (fault, word, _) in FAULTS {
            assert_eq!(Fault::from_name(word), Some(*fault));
        }
    }
}
