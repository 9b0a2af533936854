//! The scheduler: the state of one run, and its phases in order.
//!
//! ```text
//! configuration → parts        one for each primitive, group, clone and instance (`part`, `expand`)
//! history       → roles        where each service runs, and what has failed (`history`)
//! rules         → scores       the location scores of each part (`location_scores`)
//! scores        → assignments  a node for each part, or none (`placement`, `colocation`, `instances`, `promotion`)
//! assignments   → steps        the actions of each part (`transitions`, `monitors`)
//! orders        → edges        the order of the steps (`ordering`), propagated to a fixed point (`action_graph`)
//! ```

mod action_graph;
pub(crate) mod bans;
mod busy;
mod capacity;
mod colocation;
pub mod effective;
mod expand;
mod explain;
mod fence_devices;
mod fencing;
mod history;
mod instances;
mod location_scores;
pub(crate) mod lost_volumes;
mod migration;
pub(crate) mod misconfiguration;
mod monitors;
mod node_info;
mod ordering;
mod ordering_links;
mod part;
pub(crate) mod past_failures;
pub(crate) mod pins;
mod placement;
mod plan_builder;
pub(crate) mod planned_stop;
mod promotion;
mod shutdown;
mod spreading;
mod stale_mounts;
pub mod storage_in_use;
mod transitions;
pub mod volume_definitions;
pub mod volume_users;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Index, IndexMut};

use super::configuration::{Configuration, Meta, NoQuorum, PlacementStrategy, Primitive, Role, Service, ServiceKind};
use super::status::{Status, Timestamp};
use crate::status::plan::Plan;
use action_graph::ActionGraph;
use colocation::ColocationGraph;
use location_scores::LocationScore;
pub(crate) use node_info::{IS_DC, STATUS_POSITION, is_true};
use node_info::{NodeIndex, NodeInfo};
use part::{Part, PartIndex};
use storage_in_use::Corrections;

/// The inputs and working state of one scheduler run.
pub(super) struct Scheduler<'a> {
    configuration: &'a Configuration,
    /// Possible orphans: services that have a history but may no longer be configured, and may still run.
    orphans: &'a [Service],
    status: &'a Status,
    now: Timestamp,
    /// The nodes, sorted by name so that the lowest index has the lowest name.
    nodes: Vec<NodeInfo>,
    parts: Vec<Part<'a>>,
    /// The parts by name. Instances of an anonymous clone share a name.
    names: BTreeMap<String, Vec<PartIndex>>,
    /// The colocations.
    colocations: ColocationGraph,
    /// The scores from location constraints for the Promoted role.
    location_scores: Vec<LocationScore<'a>>,
    /// Fail counts to clear because the service's configuration has changed since it failed.
    failcounts_to_clear: Vec<(PartIndex, NodeIndex)>,
    /// The resources whose stop was refused, each with its node (`busy`).
    refused_stops: Vec<(PartIndex, NodeIndex)>,
    /// The outermost resources that stay on a node for that reason.
    kept_on: BTreeSet<(PartIndex, NodeIndex)>,
    /// The mounts and disks to stop on a former Primary, each with that node (`stale_mounts`).
    stale_mounts: Vec<(PartIndex, NodeIndex)>,
    /// The names of the volumes whose Primaries are counted (`spreading`).
    catalog_volumes: BTreeSet<&'a str>,
    /// Empty in the first run (`storage_in_use`).
    corrections: Corrections,
    steps: ActionGraph,
}

/// Runs the scheduler: places every service, and returns the actions that lead from `status` to that placement.
#[must_use]
pub fn schedule(configuration: &Configuration, status: &Status, now: Timestamp) -> Plan {
    if configuration.options.is_locked && status.has_quorum {
        // A lock behaves like `no-quorum-policy=freeze` without quorum: running services stay, and nothing starts.
        let mut frozen = configuration.clone();
        frozen.options.no_quorum = NoQuorum::Freeze;
        return schedule(&frozen, &Status { has_quorum: false, ..status.clone() }, now);
    }
    let orphans = orphans(configuration, status);
    let run = |corrections| {
        let mut scheduler = Scheduler { corrections, ..Scheduler::new(configuration, &orphans, status, now) };
        scheduler.replay_histories();
        scheduler.decide();
        scheduler
    };
    let first = run(Corrections::default());
    let corrections = first.find_corrections();
    if corrections == Corrections::default() { first.into_plan() } else { run(corrections).into_plan() }
}

impl<'a> Scheduler<'a> {
    /// Prepares a scheduler run: builds the nodes and parts, but decides nothing yet.
    pub(super) fn new(
        configuration: &'a Configuration,
        orphans: &'a [Service],
        status: &'a Status,
        now: Timestamp,
    ) -> Self {
        let node_infos = node_info::build_nodes(configuration, status);
        let parts = Vec::new();
        let names = BTreeMap::new();
        let colocations = ColocationGraph::default();
        let steps = ActionGraph::default();
        let location_scores = Vec::new();
        let failcounts_to_clear = Vec::new();
        let mut scheduler = Self {
            configuration,
            orphans,
            status,
            now,
            nodes: node_infos,
            parts,
            names,
            colocations,
            location_scores,
            failcounts_to_clear,
            refused_stops: Vec::new(),
            kept_on: BTreeSet::new(),
            stale_mounts: Vec::new(),
            catalog_volumes: spreading::marked_volumes(status),
            corrections: Corrections::default(),
            steps,
        };
        scheduler.expand();
        scheduler.limit_node_maintenance();
        scheduler
    }

    /// Runs all phases after the replay of the histories.
    fn decide(&mut self) {
        self.select_fence_targets();
        let standby_nodes = self.keep_busy_resources();
        self.compute_location_scores();
        for (part, node) in std::mem::take(&mut self.failcounts_to_clear) {
            self.schedule_clear_failcount(part, node);
        }
        let roots = self.roots_by_priority();
        for part in &roots {
            self.assign(*part, None);
        }
        self.schedule_probes();
        self.schedule_fencing();
        for part in self.primitives() {
            self.schedule_primitive(part);
        }
        self.order_all();
        self.order_after_blocked_mounts();
        self.order_fencing();
        self.schedule_stale_stops();
        self.schedule_cleanup_and_shutdown();
        self.settle();
        self.drop_needless_reloads();
        self.settle_migrations(&roots);
        standby_nodes.into_iter().for_each(|node| self[node].is_standby = true);
    }

    /// The top-level services, highest priority first.
    fn roots_by_priority(&mut self) -> Vec<PartIndex> {
        let mut roots: Vec<PartIndex> = self.all_parts().filter(|part| self[*part].parent.is_none()).collect();
        roots.sort_by_key(|part| std::cmp::Reverse(self[*part].priority));
        if self.configuration.options.balance != PlacementStrategy::Number {
            // Capacity is limited, so place the service with the strongest node preference first.
            let nodes = self.nodes_by_capacity();
            let preferences: BTreeMap<PartIndex, _> =
                roots.iter().map(|part| (*part, self.preference_key(*part, &nodes))).collect();
            roots.sort_by_key(|part| std::cmp::Reverse((self[*part].priority, &preferences[part])));
        }
        roots
    }

    fn all_parts(&self) -> impl DoubleEndedIterator<Item = PartIndex> + use<> {
        (0..self.parts.len()).map(PartIndex)
    }

    fn primitives(&self) -> Vec<PartIndex> {
        self.all_parts().filter(|part| self[*part].is_primitive()).collect()
    }

    fn nodes(&self) -> impl Iterator<Item = NodeIndex> + use<> {
        (0..self.nodes.len()).map(NodeIndex)
    }

    /// The `no-quorum-policy` in effect, or `Ignore` if the partition has quorum.
    fn no_quorum_policy(&self) -> NoQuorum {
        let options = &self.configuration.options;
        match options.no_quorum {
            _ if self.status.has_quorum => NoQuorum::Ignore,
            // Otherwise a node that boots alone would fence itself every time.
            NoQuorum::Suicide if !options.fences || !self.status.had_quorum => NoQuorum::Stop,
            policy => policy,
        }
    }

    /// The no-quorum policy for one service: whether it may start (`Ignore`), keep running (`Freeze`) or must stop.
    fn no_quorum_policy_for(&self, part: PartIndex) -> NoQuorum {
        match self.no_quorum_policy() {
            NoQuorum::Demote if self[part].role >= Role::Unpromoted => NoQuorum::Ignore,
            NoQuorum::Demote => NoQuorum::Stop,
            NoQuorum::Suicide => NoQuorum::Ignore,
            policy => policy,
        }
    }
}

/// Placeholder services for names that have a history but are not configured at the top level. `expand` later skips
/// those that turn out to be nested in a group or clone.
pub(super) fn orphans(configuration: &Configuration, status: &Status) -> Vec<Service> {
    let known: BTreeSet<&str> = configuration.services.iter().map(|service| service.id.as_str()).collect();
    let names: BTreeSet<&String> = status.nodes.values().flat_map(|node| node.history.keys()).collect();
    let unconfigured = names.into_iter().filter(|name| !known.contains(name.as_str()));
    let service = |id: &String| Service {
        id: id.clone(),
        meta: Meta::default(),
        kind: ServiceKind::Primitive(Primitive::default()),
    };
    unconfigured.map(service).collect()
}

impl<'a> Index<PartIndex> for Scheduler<'a> {
    type Output = Part<'a>;

    fn index(&self, PartIndex(index): PartIndex) -> &Self::Output {
        &self.parts[index]
    }
}

impl IndexMut<PartIndex> for Scheduler<'_> {
    fn index_mut(&mut self, PartIndex(index): PartIndex) -> &mut Self::Output {
        &mut self.parts[index]
    }
}

impl Index<NodeIndex> for Scheduler<'_> {
    type Output = NodeInfo;

    fn index(&self, NodeIndex(index): NodeIndex) -> &Self::Output {
        &self.nodes[index]
    }
}

impl IndexMut<NodeIndex> for Scheduler<'_> {
    fn index_mut(&mut self, NodeIndex(index): NodeIndex) -> &mut Self::Output {
        &mut self.nodes[index]
    }
}
