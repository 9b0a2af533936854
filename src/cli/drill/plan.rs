//! The drill's scenarios: the parts of a cluster, and the faults that each can suffer.
//!
//! `hands` injects the faults, and `trial` checks the cluster's reaction.

use super::scene::Scene;

/// A fault that the drill can inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Fault {
    /// An operator moves the volume to another node.
    Move,
    /// An operator puts the node in standby.
    Standby,
    /// The daemon gets SIGKILL, and the machine keeps running.
    KillDaemon,
    /// The daemon gets SIGSTOP: it keeps its resources open but stops responding.
    HaltDaemon,
    /// The node loses power: all its processes end without notifying their peers.
    LoseNode,
    /// The node keeps running, but its network is cut in both directions.
    Unplug,
    /// Packets from the other members to the node are dropped.
    Deafen,
    /// Packets from the node to the other members are dropped.
    Mute,
    /// The two data nodes cannot reach each other.
    Part,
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
    (Fault::HaltDaemon, "halt-daemon", "its daemon stands still"),
    (Fault::LoseNode, "lose-node", "loses its power"),
    (Fault::Unplug, "unplug", "its network cable is pulled"),
    (Fault::Deafen, "deafen", "receives from no other member"),
    (Fault::Mute, "mute", "cannot send to any other member"),
    (Fault::Part, "part", "cannot reach each other"),
    (Fault::LoseDisk, "lose-disk", "loses its disk"),
    (Fault::KillService, "kill-service", "killed"),
    (Fault::StopService, "stop-service", "stopped"),
    (Fault::Fence, "fence", "fenced"),
];

impl Fault {
    fn row(self) -> &'static (Self, &'static str, &'static str) {
        FAULTS.iter().find(|(fault, ..)| *fault == self).expect("every fault has a row")
    }

    /// Returns the fault's name in the injector program's interface.
    pub(in crate::cli) fn word(self) -> &'static str {
        self.row().1
    }

    /// Returns the fault's description for the report.
    pub(super) fn sentence(self) -> &'static str {
        self.row().2
    }

    /// The fault of that name.
    pub(super) fn named(word: &str) -> Option<Self> {
        FAULTS.iter().find(|(_, other, _)| *other == word).map(|(fault, ..)| *fault)
    }

    /// True if cluster commands cause and revert this fault, so that it needs no injector.
    fn is_a_command(self) -> bool {
        matches!(self, Self::Move | Self::Standby | Self::Fence)
    }

    /// True if the affected node's daemon stays reachable during this fault.
    pub(super) fn spares_the_manager(self) -> bool {
        matches!(self, Self::Move | Self::Standby | Self::Part | Self::LoseDisk | Self::KillService | Self::StopService)
    }
}

/// The part of the cluster that a fault affects. The node in each role can change between scenarios.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// The node that serves the volume.
    Serving,
    /// A node that has a copy of the volume but does not serve it.
    Standing,
    /// A member that only votes.
    Arbiter,
    /// Both nodes with the data.
    Nodes,
    /// The named service, on the node where it runs.
    Service(String),
}

impl Part {
    /// Returns the part's name for the report.
    pub(super) fn name(&self) -> String {
        match self {
            Self::Serving => "serving node".into(),
            Self::Standing => "standby node".into(),
            Self::Arbiter => "arbiter".into(),
            Self::Nodes => "both nodes".into(),
            Self::Service(name) => format!("service {name}"),
        }
    }
}

/// The cluster's expected reaction to a fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// Another node takes over and serves the clients.
    TakenOver,
    /// The same node keeps serving the clients.
    Unmoved,
    /// The clients are served by either node.
    Served,
    /// The failure is detected, and the service restarts wherever its constraints place it.
    Recovered,
    /// The node is off, and the clients are still served.
    Gone,
}

impl Expected {
    pub(super) fn sentence(self) -> &'static str {
        match self {
            Self::TakenOver => "another node takes over",
            Self::Unmoved => "the same node keeps serving",
            Self::Served => "clients are served",
            Self::Recovered => "the failure is detected and the service restarts",
            Self::Gone => "it is off, and clients are served",
        }
    }
}

/// One drill scenario: a part, a fault and the expected reaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) struct Row {
    pub(super) part: Part,
    pub(super) fault: Fault,
    pub(super) expected: Expected,
    /// The reason why the scenario is skipped, if it is.
    pub(super) left_out: Option<String>,
}

impl Row {
    /// Returns the scenario's title, which `--only` matches against.
    pub(super) fn title(&self) -> String {
        format!("{}: {}", self.part.name(), self.fault.sentence())
    }
}

/// The scenarios for node faults. Those that move the volume come first, so that the normal state is restored quickly.
const NODES: &[(Part, Fault, Expected)] = &[
    (Part::Serving, Fault::Move, Expected::TakenOver),
    (Part::Serving, Fault::Standby, Expected::TakenOver),
    (Part::Serving, Fault::KillDaemon, Expected::TakenOver),
    (Part::Serving, Fault::HaltDaemon, Expected::TakenOver),
    (Part::Serving, Fault::LoseNode, Expected::TakenOver),
    (Part::Serving, Fault::Unplug, Expected::TakenOver),
    (Part::Serving, Fault::Deafen, Expected::TakenOver),
    (Part::Serving, Fault::Mute, Expected::TakenOver),
    (Part::Serving, Fault::LoseDisk, Expected::Served),
    (Part::Standing, Fault::KillDaemon, Expected::Unmoved),
    (Part::Standing, Fault::LoseNode, Expected::Unmoved),
    (Part::Nodes, Fault::Part, Expected::Served),
    (Part::Arbiter, Fault::LoseNode, Expected::Unmoved),
];

/// Lists all scenarios for this cluster. `hands` returns the reason why a fault cannot be injected, if there is one.
pub(super) fn plan(scene: &Scene, hands: &dyn Fn(Fault) -> Option<String>) -> Vec<Row> {
    let nodes = NODES.iter().filter(|(part, ..)| *part != Part::Arbiter || !scene.arbiters.is_empty()).cloned();
    let service = |name: &String| {
        [Fault::KillService, Fault::StopService].map(|fault| (Part::Service(name.clone()), fault, Expected::Recovered))
    };
    let device = scene.has_devices.then_some((Part::Standing, Fault::Fence, Expected::Gone));
    let all = nodes.chain(scene.programs.iter().flat_map(service)).chain(device);
    let row = |(part, fault, expected): (Part, Fault, Expected)| {
        let left_out = if fault.is_a_command() { None } else { hands(fault) };
        // Without a third vote, no node may take over automatically.
        let needs_third = !fault.is_a_command() && expected == Expected::TakenOver && !scene.has_third_vote;
        let left_out = needs_third.then(|| "there is no third vote: see `shimai quorum explain`".into()).or(left_out);
        Row { part, fault, expected, left_out }
    };
    all.map(row).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scene() -> Scene {
        Scene {
            cluster: "lab".into(),
            resource: "data".into(),
            service: "data-clone".into(),
            arbiters: vec!["c".into()],
            programs: vec!["web".into()],
            has_devices: true,
            has_third_vote: true,
        }
    }

    #[test]
    fn the_plan_follows_the_configuration() {
        let titles = |scene: &Scene| plan(scene, &|_| None).iter().map(Row::title).collect::<Vec<_>>();
        let all = titles(&scene());
        assert_eq!(all.len(), 16);
        for title in ["service web: killed", "service web: stopped", "standby node: fenced", "arbiter: loses its power"]
        {
            assert!(all.contains(&title.to_owned()), "{title} is not in {all:?}");
        }
        let bare = Scene { arbiters: Vec::new(), programs: Vec::new(), has_devices: false, ..scene() };
        assert_eq!(titles(&bare).len(), 12);
    }

    #[test]
    fn unavailable_faults_are_skipped_with_a_reason() {
        let rows = plan(&scene(), &|_| Some("no hands".into()));
        let tried: Vec<Fault> = rows.iter().filter(|row| row.left_out.is_none()).map(|row| row.fault).collect();
        assert_eq!(tried, [Fault::Move, Fault::Standby, Fault::Fence], "commands need no hands");
        let pair = plan(&Scene { has_third_vote: false, ..scene() }, &|_| None);
        let killed = pair.iter().find(|row| row.title() == "serving node: its daemon is killed").unwrap();
        assert!(killed.left_out.as_ref().is_some_and(|why| why.contains("third vote")));
    }

    #[test]
    fn every_fault_has_a_unique_name() {
        for (fault, word, _) in FAULTS {
            assert_eq!(Fault::named(word), Some(*fault));
        }
    }
}
