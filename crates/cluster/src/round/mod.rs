//! One round of decisions: all that is known and decided so far, and the phases in their order.
//!
//! ```text
//! configuration → parts        one for each primitive, group, clone and instance (`part`, `expand`)
//! history       → roles        where everything is, and what has failed (`present`)
//! rules         → scores       which part likes which node (`wishes`)
//! scores        → assignments  a node for each part, or none (`placement`, `ties`, `instances`, `promotion`)
//! assignments   → steps        what each part has to do (`transitions`, `monitors`)
//! orders        → bonds        which step needs or forces which (`orders`), until nothing changes (`steps`)
//! ```

mod account;
mod capacity;
mod expand;
mod fencing;
mod instances;
mod leaving;
mod links;
mod machine;
mod migration;
mod monitors;
mod orders;
mod outcome;
mod part;
mod placement;
mod present;
mod promotion;
mod steps;
mod ties;
mod transitions;
mod wishes;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, IndexMut};

use super::configuration::{Balance, Configuration, Meta, NoQuorum, Primitive, Role, Service, ServiceKind};
use super::plan::Plan;
use super::status::{Moment, Status};
pub(crate) use machine::{IS_DC, STATUS_POSITION};
use machine::{Machine, NodeIndex};
use part::{Part, PartIndex};
use steps::Steps;
use ties::Ties;
use wishes::Liking;

/// Everything that is known and decided so far.
pub(super) struct Round<'a> {
    configuration: &'a Configuration,
    /// Services that may have left the configuration, and may still run.
    leftovers: &'a [Service],
    status: &'a Status,
    now: Moment,
    /// By name, so that the lowest index is the lowest name.
    machines: Vec<Machine>,
    parts: Vec<Part<'a>>,
    /// All parts of a name; those inside a clone share it.
    names: BTreeMap<String, Vec<PartIndex>>,
    /// Who goes where another one is.
    ties: Ties,
    /// Who likes which node, as rules say.
    likings: Vec<Liking<'a>>,
    /// Failures that are forgotten since what failed was told something else then.
    forgiven: Vec<(PartIndex, NodeIndex)>,
    steps: Steps,
}

impl<'a> Round<'a> {
    /// Nothing is decided yet.
    pub(super) fn new(
        configuration: &'a Configuration,
        leftovers: &'a [Service],
        status: &'a Status,
        now: Moment,
    ) -> Self {
        let machines = machine::all(configuration, status);
        let (parts, names, ties, steps) = (Vec::new(), BTreeMap::new(), Ties::default(), Steps::default());
        let (likings, forgiven) = (Vec::new(), Vec::new());
        let mut round =
            Self { configuration, leftovers, status, now, machines, parts, names, ties, likings, forgiven, steps };
        round.expand();
        round
    }

    /// Everything, in its order.
    pub(super) fn decide(mut self) -> Plan {
        self.learn();
        self.choose_fenced();
        self.weigh();
        for (part, node) in std::mem::take(&mut self.forgiven) {
            self.forgive(part, node);
        }
        let roots = self.roots_by_priority();
        for part in &roots {
            self.assign(*part, None);
        }
        self.draft_probes();
        self.draft_fencing();
        for part in self.primitives() {
            self.draft(part);
        }
        self.bind();
        self.bind_fencing();
        self.draft_leaving();
        self.settle();
        self.settle_leaving();
        self.settle_migrations(&roots);
        self.outcome()
    }

    /// Services that stand in nothing else, the most important first.
    fn roots_by_priority(&mut self) -> Vec<PartIndex> {
        let mut roots: Vec<PartIndex> = self.all().filter(|part| self[*part].parent.is_none()).collect();
        roots.sort_by_key(|part| std::cmp::Reverse(self[*part].priority));
        if self.configuration.options.balance != Balance::Number {
            // Where room is scarce, whoever cares most for a node comes first.
            let nodes = self.nodes_by_room();
            let eager: BTreeMap<PartIndex, _> =
                roots.iter().map(|part| (*part, self.eagerness(*part, &nodes))).collect();
            roots.sort_by_key(|part| std::cmp::Reverse((self[*part].priority, &eager[part])));
        }
        roots
    }

    fn all(&self) -> impl DoubleEndedIterator<Item = PartIndex> + use<> {
        (0..self.parts.len()).map(PartIndex)
    }

    fn primitives(&self) -> Vec<PartIndex> {
        self.all().filter(|part| self[*part].is_primitive()).collect()
    }

    fn nodes(&self) -> impl Iterator<Item = NodeIndex> + use<> {
        (0..self.machines.len()).map(NodeIndex)
    }

    /// What a partition without quorum does; `Ignore` where there is quorum.
    fn without_quorum(&self) -> NoQuorum {
        let options = &self.configuration.options;
        match options.no_quorum {
            _ if self.status.has_quorum => NoQuorum::Ignore,
            // A node that comes up alone would never come up.
            NoQuorum::Suicide if !options.fences || !self.status.had_quorum => NoQuorum::Stop,
            policy => policy,
        }
    }

    /// What that means for a service: whether it may start, may go on, or has to stop.
    fn without_quorum_for(&self, part: PartIndex) -> NoQuorum {
        match self.without_quorum() {
            NoQuorum::Demote if self[part].role >= Role::Unpromoted => NoQuorum::Ignore,
            NoQuorum::Demote => NoQuorum::Stop,
            NoQuorum::Suicide => NoQuorum::Ignore,
            policy => policy,
        }
    }
}

/// What is known of services that the configuration may not have any more. Which names its clones have shows later.
pub(super) fn leftovers(configuration: &Configuration, status: &Status) -> Vec<Service> {
    let known: BTreeSet<&str> = configuration.services.iter().map(|service| service.id.as_str()).collect();
    let names: BTreeSet<&String> = status.nodes.values().flat_map(|node| node.history.keys()).collect();
    let strange = names.into_iter().filter(|name| !known.contains(name.as_str()));
    let service = |id: &String| Service {
        id: id.clone(),
        meta: Meta::default(),
        kind: ServiceKind::Primitive(Primitive::default()),
    };
    strange.map(service).collect()
}

impl<'a> Index<PartIndex> for Round<'a> {
    type Output = Part<'a>;

    fn index(&self, PartIndex(index): PartIndex) -> &Self::Output {
        &self.parts[index]
    }
}

impl IndexMut<PartIndex> for Round<'_> {
    fn index_mut(&mut self, PartIndex(index): PartIndex) -> &mut Self::Output {
        &mut self.parts[index]
    }
}

impl Index<NodeIndex> for Round<'_> {
    type Output = Machine;

    fn index(&self, NodeIndex(index): NodeIndex) -> &Self::Output {
        &self.machines[index]
    }
}

impl IndexMut<NodeIndex> for Round<'_> {
    fn index_mut(&mut self, NodeIndex(index): NodeIndex) -> &mut Self::Output {
        &mut self.machines[index]
    }
}
