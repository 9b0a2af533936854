//! Decides when a node works on which volume. Each volume has its own state machine, which the changed keys wake.
//!
//! ```text
//!   changed keys ─▶ observe ─▶ the volume's inputs ─▶ due duties ─▶ start_next ─▶ the caller performs one ─▶ finish
//!                                                         ▲───────────────── timers ◀──────────────────────────┘
//! ```
//!
//! Invariants: a duty of a volume runs once at a time, and starts again if its inputs have changed meanwhile. The audit reads
//! the inputs of all volumes, and must find nothing. If it does, the duties run all the same.
//!
//! Not here: what a duty has to do (`catalog`), and doing it (the daemon or the simulator).

mod duty;
mod inputs;
mod queue;

use std::collections::{BTreeMap, BTreeSet};

pub use duty::Duty;
pub use queue::Outcome;

use crate::catalog::{VolumeMounts, has_lost_address};
use crate::state::changes::{ChangeCursor, ChangedKey};
use crate::state::{ClusterState, Incarnation, Member};
use inputs::VolumeInputs;
use queue::DutyQueue;
use shimai_model::time::Instant;

/// The reconcilers of all volumes on one node.
#[derive(Debug, Default)]
pub struct Reconciler {
    node: String,
    incarnation: Incarnation,
    cursor: ChangeCursor,
    /// The members and the catalog level, on which all volumes depend.
    shared: Option<(BTreeMap<String, Member>, u32)>,
    /// The members whose addresses the definitions omit.
    without_address: Vec<String>,
    mounts: VolumeMounts,
    /// Whether the applied log has the start of this daemon. Until then it may be outdated.
    has_started: bool,
    is_current: bool,
    volumes: BTreeMap<String, VolumeInputs>,
    queues: BTreeMap<Duty, DutyQueue>,
    #[cfg(test)]
    pub(crate) reads: usize,
}

impl Reconciler {
    /// Creates the reconciler of a daemon whose manager has just started.
    #[must_use]
    pub fn new(node: String, incarnation: Incarnation) -> Self {
        Self { node, incarnation, ..Self::default() }
    }

    /// Wakes the duties whose inputs have changed since the last call. Returns whether the members or the catalog level have.
    pub fn observe(&mut self, state: &ClusterState, has_quorum: bool) -> bool {
        self.has_started = state.start_of(&self.node) == Some(self.incarnation);
        if !std::mem::replace(&mut self.is_current, self.has_started && has_quorum) && self.is_current {
            self.queues.values_mut().for_each(DutyQueue::wake_paused);
        }
        let level = state.required_level();
        let without_address = state.members.keys().filter(|node| has_lost_address(state, node)).cloned().collect();
        let affects_all = std::mem::replace(&mut self.without_address, without_address) != self.without_address
            || self.shared.as_ref().is_none_or(|known| known.0 != state.members || known.1 != level);
        if affects_all {
            self.shared = Some((state.members.clone(), level));
        }
        let keys = self.cursor.advance(state);
        for name in self.affected_volumes(state, &keys) {
            // A duty reads the latest state, so it may have seen a change that was reverted since.
            let has_new_record = keys.contains(&ChangedKey::Volume(name.clone()));
            self.refresh(state, &name, affects_all || has_new_record);
        }
        affects_all
    }

    /// Wakes and returns the volumes whose changes no key has announced. `state` is the one that was last observed.
    pub fn audit(&mut self, state: &ClusterState) -> Vec<String> {
        let all = self.affected_volumes(state, &BTreeSet::from([&ChangedKey::Everything]));
        all.into_iter().filter(|name| self.refresh(state, name, false)).collect()
    }

    /// Makes a duty due for a reason that the log does not show, such as a file of an earlier daemon.
    pub fn wake(&mut self, volume: &str, duty: Duty) {
        self.queues.entry(duty).or_default().wake(volume);
    }

    /// Like [`wake`](Self::wake), for each volume for which this node has the duty.
    pub fn wake_all(&mut self, duty: Duty) {
        let queue = self.queues.entry(duty).or_default();
        self.volumes.iter().filter(|(_, it)| it.duties.contains(&duty)).for_each(|(name, _)| queue.wake(name));
    }

    /// Returns a due duty with its volume. The caller performs it on the latest state, and then calls [`finish`](Self::finish).
    pub fn start_next(&mut self, now: Instant) -> Option<(String, Duty)> {
        let mut open = self.queues.iter_mut().filter(|(duty, _)| duty.may_start(self.has_started, self.is_current));
        open.find_map(|(duty, queue)| Some((queue.start_next(now)?, *duty)))
    }

    /// Records the end of a duty.
    pub fn finish(&mut self, now: Instant, volume: &str, duty: Duty, outcome: Outcome) {
        self.queues.entry(duty).or_default().finish(now, volume, outcome);
    }

    /// When [`start_next`](Self::start_next) has more work, unless the state changes before.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let open = self.queues.iter().filter(|(duty, _)| duty.may_start(self.has_started, self.is_current));
        open.filter_map(|(_, queue)| queue.next_deadline()).min()
    }

    /// The volumes whose inputs may depend on `keys`. It reads the mounts again if those do.
    fn affected_volumes(&mut self, state: &ClusterState, keys: &BTreeSet<&ChangedKey>) -> BTreeSet<String> {
        let mut names = BTreeSet::new();
        let catalog = &state.catalog;
        let reads_all = keys.iter().any(|key| matches!(key, ChangedKey::Everything | ChangedKey::Node(_)));
        if reads_all {
            let discarded = catalog.tombstones.values().map(|it| &it.disk.volume);
            names.extend(self.volumes.keys().chain(catalog.volumes.keys()).chain(discarded).cloned());
        }
        if reads_all || keys.contains(&ChangedKey::Configuration) {
            let former = std::mem::replace(&mut self.mounts, VolumeMounts::of(state));
            names.extend(former.resources().chain(self.mounts.resources()).map(|(_, name)| name.clone()));
        }
        for key in keys {
            if let ChangedKey::Volume(name) | ChangedKey::Grant(name) | ChangedKey::Resource(name) = key {
                names.insert(name.clone());
            }
            if let ChangedKey::Resource(service) = key {
                names.extend(
                    self.mounts.resources().filter(|(mount, _)| *mount == service).map(|(_, name)| name.clone()),
                );
            }
        }
        names
    }

    /// Reads the inputs of a volume, and wakes its duties if they have changed or `is_forced`. Returns whether it did.
    fn refresh(&mut self, state: &ClusterState, name: &str, is_forced: bool) -> bool {
        #[cfg(test)]
        {
            self.reads += 1;
        }
        let inputs = VolumeInputs::read(state, &self.mounts, &self.node, name);
        let former = self.volumes.remove(name).unwrap_or_default();
        let is_stuck =
            !inputs.steps.is_empty() && self.queues.get(&Duty::Steps).is_none_or(|queue| queue.is_idle(name));
        let wakes = is_forced || is_stuck || inputs != former;
        if wakes {
            let ended = former.duties.iter().filter(|duty| duty.cleans_up());
            inputs.duties.iter().chain(ended).for_each(|duty| self.wake(name, *duty));
        }
        if inputs != VolumeInputs::default() {
            self.volumes.insert(name.to_owned(), inputs);
        }
        wakes
    }
}
