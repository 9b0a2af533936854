//! The scheduler: the state of one run, and its phases in order.
//!
//! ```text
//! configuration → parts        one for each primitive, group, clone and instance (`part`, `expand`)
//! history       → roles        where each service runs, and what has failed (`present`)
//! rules         → scores       the location scores of each part (`wishes`)
//! scores        → assignments  a node for each part, or none (`placement`, `ties`, `instances`, `promotion`)
//! assignments   → steps        the actions of each part (`transitions`, `monitors`)
//! orders        → bonds        ordering edges between steps (`orders`), propagated to a fixed point (`steps`)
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

/// The inputs and working state of one scheduler run.
pub(super) struct Round<'a> {
    configuration: &'a Configuration,
    /// Possible orphans: services that have a history but may no longer be configured, and may still run.
    leftovers: &'a [Service],
    status: &'a Status,
    now: Moment,
    /// The nodes, sorted by name so that the lowest index has the lowest name.
    machines: Vec<Machine>,
    parts: Vec<Part<'a>>,
    /// The parts by name. Instances of an anonymous clone share a name.
    names: BTreeMap<String, Vec<PartIndex>>,
    /// The colocations.
    ties: Ties,
    /// The scores from location constraints.
    likings: Vec<Liking<'a>>,
    /// Fail counts to clear because the service's configuration has changed since it failed.
    forgiven: Vec<(PartIndex, NodeIndex)>,
    steps: Steps,
}

impl<'a> Round<'a> {
    /// Prepares a scheduler run: builds the nodes and parts, but decides nothing yet.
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

    /// Runs all phases and returns the plan.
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

    /// The top-level services, highest priority first.
    fn roots_by_priority(&mut self) -> Vec<PartIndex> {
        let mut roots: Vec<PartIndex> = self.all().filter(|part| self[*part].parent.is_none()).collect();
        roots.sort_by_key(|part| std::cmp::Reverse(self[*part].priority));
        if self.configuration.options.balance != Balance::Number {
            // Capacity is limited, so place the service with the strongest node preference first.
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

    /// The `no-quorum-policy` in effect, or `Ignore` if the partition has quorum.
    fn without_quorum(&self) -> NoQuorum {
        let options = &self.configuration.options;
        match options.no_quorum {
            _ if self.status.has_quorum => NoQuorum::Ignore,
            // Otherwise a node that boots alone would fence itself every time.
            NoQuorum::Suicide if !options.fences || !self.status.had_quorum => NoQuorum::Stop,
            policy => policy,
        }
    }

    /// The no-quorum policy for one service: whether it may start (`Ignore`), keep running (`Freeze`) or must stop.
    fn without_quorum_for(&self, part: PartIndex) -> NoQuorum {
        match self.without_quorum() {
            NoQuorum::Demote if self[part].role >= Role::Unpromoted => NoQuorum::Ignore,
            NoQuorum::Demote => NoQuorum::Stop,
            NoQuorum::Suicide => NoQuorum::Ignore,
            policy => policy,
        }
    }
}

/// Placeholder services for names that have a history but are not configured at the top level. `expand` later skips
/// those that turn out to be nested in a group or clone.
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
