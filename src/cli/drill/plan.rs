//! What is tried: the parts of a cluster, and what can happen to each of them.
//!
//! Not here: how a fault is caused (`hands`), whether the cluster did what is expected (`trial`).

use super::scene::Scene;

/// What happens to a part.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum Fault {
    /// An operator moves the volume away.
    Move,
    /// An operator takes the node out of service.
    Standby,
    /// SIGKILL; the machine goes on.
    KillDaemon,
    /// SIGSTOP: it holds what it has, and answers nobody.
    HaltDaemon,
    /// Everything on it ends at once, and nobody hears a word about it.
    LoseNode,
    /// Nothing passes in any direction; the node itself goes on.
    Unplug,
    /// What the other members send to it is lost.
    Deafen,
    /// What it sends to the other members is lost.
    Mute,
    /// The two nodes with the data do not hear each other.
    Part,
    /// The backing disk is gone.
    LoseDisk,
    /// SIGKILL for what a service consists of.
    KillService,
    /// A service is ended in order, behind the cluster's back.
    StopService,
    /// The cluster's own devices end the node.
    Fence,
}

/// Each fault as hands are told, and as people read it behind the part.
const FAULTS: &[(Fault, &str, &str)] = &[
    (Fault::Move, "move", "the volume is moved away"),
    (Fault::Standby, "standby", "put in standby"),
    (Fault::KillDaemon, "kill-daemon", "its daemon is killed"),
    (Fault::HaltDaemon, "halt-daemon", "its daemon is paused"),
    (Fault::LoseNode, "lose-node", "loses its power"),
    (Fault::Unplug, "unplug", "its network is disconnected"),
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

    /// As hands are told.
    pub(in crate::cli) fn word(self) -> &'static str {
        self.row().1
    }

    /// As people read it.
    pub(super) fn sentence(self) -> &'static str {
        self.row().2
    }

    /// The fault of that name.
    pub(super) fn named(word: &str) -> Option<Self> {
        FAULTS.iter().find(|(_, other, _)| *other == word).map(|(fault, ..)| *fault)
    }

    /// Whether commands of the cluster cause it, and take it back.
    fn is_a_command(self) -> bool {
        matches!(self, Self::Move | Self::Standby | Self::Fence)
    }

    /// Whether the node to which it happens can be asked all the time.
    pub(super) fn spares_the_manager(self) -> bool {
        matches!(self, Self::Move | Self::Standby | Self::Part | Self::LoseDisk | Self::KillService | Self::StopService)
    }
}

/// To what it happens. Which node that is may change from row to row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Part {
    /// The node that serves the volume.
    Serving,
    /// One that has a copy and does not serve it.
    Standing,
    /// A member that only votes.
    Arbiter,
    /// Both nodes with the data.
    Nodes,
    /// A service, where it runs.
    Service(String),
}

impl Part {
    /// For people.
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

/// What clients and operators may expect of a cluster then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Expected {
    /// Another node serves, and clients are answered there.
    TakenOver,
    /// The same node serves, and clients are answered.
    Unmoved,
    /// Clients are answered, wherever.
    Served,
    /// The failure is noticed, and the service runs again wherever its rules want it.
    Recovered,
    /// The node is gone, and nobody misses it.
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

/// One thing that is tried.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cli) struct Row {
    pub(super) part: Part,
    pub(super) fault: Fault,
    pub(super) expected: Expected,
    /// Why it cannot be tried here.
    pub(super) left_out: Option<String>,
}

impl Row {
    /// As `--only` finds it.
    pub(super) fn title(&self) -> String {
        format!("{}: {}", self.part.name(), self.fault.sentence())
    }
}

/// What can happen to nodes. What ends in another place than it has begun stands first: the normal state is soon there again.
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

/// Everything that can be tried with this cluster. `hands` says why a fault cannot be caused, if that is so.
pub(super) fn plan(scene: &Scene, hands: &dyn Fn(Fault) -> Option<String>) -> Vec<Row> {
    let nodes = NODES.iter().filter(|(part, ..)| *part != Part::Arbiter || !scene.arbiters.is_empty()).cloned();
    let service = |name: &String| {
        [Fault::KillService, Fault::StopService].map(|fault| (Part::Service(name.clone()), fault, Expected::Recovered))
    };
    let device = scene.has_devices.then_some((Part::Standing, Fault::Fence, Expected::Gone));
    let all = nodes.chain(scene.programs.iter().flat_map(service)).chain(device);
    let row = |(part, fault, expected): (Part, Fault, Expected)| {
        let left_out = if fault.is_a_command() { None } else { hands(fault) };
        // Without a third vote nobody may take over by himself.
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
    fn what_cannot_be_caused_is_left_out_and_says_why() {
        let rows = plan(&scene(), &|_| Some("no hands".into()));
        let tried: Vec<Fault> = rows.iter().filter(|row| row.left_out.is_none()).map(|row| row.fault).collect();
        assert_eq!(tried, [Fault::Move, Fault::Standby, Fault::Fence], "commands need no hands");
        let pair = plan(&Scene { has_third_vote: false, ..scene() }, &|_| None);
        let killed = pair.iter().find(|row| row.title() == "serving node: its daemon is killed").unwrap();
        assert!(killed.left_out.as_ref().is_some_and(|why| why.contains("third vote")));
    }

    #[test]
    fn every_fault_has_one_word() {
        for (fault, word, _) in FAULTS {
            assert_eq!(Fault::named(word), Some(*fault));
        }
    }
}
