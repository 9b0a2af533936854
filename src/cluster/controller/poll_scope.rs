//! Chooses the resources that a poll visits, so that an event of one resource does not cost a pass over all of them.
//!
//! A resource is due after an event, after a log entry with one of its keys, and at its timer. One that is in the middle of a
//! change is also visited at short intervals. An audit visits the others, and must find nothing to do. If it does, the work is
//! done all the same, so a missing call of `touch` can only delay a step.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::scheduler::effective::diskless_attribute;
use crate::state::changes::{ChangeCursor, ChangedKey};
use crate::state::grants::reach::Reach;
use crate::state::{ClusterState, MembershipEpoch};
use shimai_model::time::Instant;

/// With up to this many resources, every poll is an audit. That includes all simulation runs.
pub(super) const FEW_RESOURCES: usize = 8;

/// The time between two audits of more resources.
pub(super) const AUDIT_INTERVAL: Duration = Duration::from_secs(5);

/// The time between two searches for stray and deleted volumes.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest time between two visits of the busy resources.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);

/// The visits without an effect after which a resource is no longer due. One step of a visit can enable an earlier step.
const QUIET_VISITS: u8 = 2;

/// The resources that need a visit, now or later.
#[derive(Debug, Default)]
pub(super) struct PollScope {
    cursor: ChangeCursor,
    voter_epoch: MembershipEpoch,
    /// The required catalog level, which decides what a holder may propose.
    level: u32,
    /// The number of volumes in the catalog, on which the timers of generations depend.
    volume_count: usize,
    /// The due resources, each with its remaining visits.
    due: BTreeMap<String, u8>,
    busy: BTreeSet<String>,
    /// The timers by time. `deadlines` has the same by resource.
    timers: BTreeSet<(Instant, String)>,
    deadlines: BTreeMap<String, Instant>,
    busy_at: Instant,
    cleanup_at: Instant,
    audit_at: Instant,
    /// The last resource for which an audit has found work.
    pub(super) missed: Option<String>,
    #[cfg(test)]
    pub(super) visits: usize,
}

/// What one poll does besides visiting the due resources.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pass {
    pub(super) ticks_holder: bool,
    pub(super) cleans_up: bool,
    visits_busy: bool,
    is_audit: bool,
}

/// When a resource needs its next visit, unless it has an event before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NextVisit {
    pub(super) deadline: Option<Instant>,
    /// Whether it waits for something that has neither a key nor a timer.
    pub(super) is_busy: bool,
}

impl PollScope {
    /// Records an event of a resource.
    pub(super) fn touch(&mut self, resource: &str) {
        self.due.insert(resource.to_owned(), QUIET_VISITS);
    }

    /// Records the change of a node attribute, if the visit of a resource reads it.
    pub(super) fn touch_attribute(&mut self, name: &str) {
        if let Some((_, resource)) = name.split_once('-')
            && (name == diskless_attribute(resource) || name == Reach::attribute(resource))
        {
            self.touch(resource);
        }
    }

    /// Begins a poll: makes the resources due whose keys have changed, or whose timers have expired.
    pub(super) fn begin<T>(
        &mut self,
        now: Instant,
        state: &ClusterState,
        voter_epoch: MembershipEpoch,
        resources: &BTreeMap<String, T>,
    ) -> Pass {
        let mut affects_all = std::mem::replace(&mut self.voter_epoch, voter_epoch) != voter_epoch;
        affects_all |= std::mem::replace(&mut self.level, state.required_level()) != self.level;
        let mut has_new_record = false;
        for key in self.cursor.advance(state) {
            match key {
                ChangedKey::Everything | ChangedKey::Node(_) => affects_all = true,
                ChangedKey::Grant(resource) => {
                    has_new_record = true;
                    self.touch(resource);
                }
                ChangedKey::Volume(resource) => self.touch(resource),
                ChangedKey::Attribute(name) => self.touch_attribute(name),
                ChangedKey::Configuration | ChangedKey::Pool(_) | ChangedKey::Resource(_) => {}
            }
        }
        if affects_all {
            resources.keys().for_each(|resource| self.touch(resource));
        }
        let have_timers_moved =
            std::mem::replace(&mut self.volume_count, state.catalog.volumes.len()) != self.volume_count;
        let expired = self.timers.iter().take_while(|(at, _)| *at <= now || have_timers_moved);
        self.due.extend(expired.map(|(_, resource)| (resource.clone(), QUIET_VISITS)));
        let is_audit = restart_if_due(&mut self.audit_at, now, AUDIT_INTERVAL) || resources.len() <= FEW_RESOURCES;
        let cleans_up = restart_if_due(&mut self.cleanup_at, now, CLEANUP_INTERVAL) || is_audit || affects_all;
        let visits_busy = restart_if_due(&mut self.busy_at, now, BUSY_INTERVAL);
        Pass { ticks_holder: has_new_record || cleans_up || visits_busy, cleans_up, visits_busy, is_audit }
    }

    /// The resources that the poll visits. Some may no longer exist.
    pub(super) fn select<T>(&self, pass: Pass, resources: &BTreeMap<String, T>) -> BTreeSet<String> {
        let busy = self.busy.iter().take_while(|_| pass.visits_busy);
        self.due().chain(busy).chain(resources.keys().take_while(|_| pass.is_audit)).cloned().collect()
    }

    /// Begins the visit of a resource. Returns false if only the audit visits it.
    pub(super) fn begin_visit(&mut self, resource: &str) -> bool {
        #[cfg(test)]
        {
            self.visits += 1;
        }
        match self.due.get_mut(resource) {
            None => return self.busy.contains(resource),
            Some(1) => _ = self.due.remove(resource),
            Some(remaining) => *remaining -= 1,
        }
        true
    }

    /// Replaces the time of a resource's next visit, and returns whether it has changed.
    pub(super) fn schedule(&mut self, resource: &str, next: NextVisit) -> bool {
        let known =
            NextVisit { deadline: self.deadlines.get(resource).copied(), is_busy: self.busy.contains(resource) };
        if known == next {
            return false;
        }
        if let Some((resource, at)) = self.deadlines.remove_entry(resource) {
            self.timers.remove(&(at, resource));
        }
        self.deadlines.extend(next.deadline.map(|at| (resource.to_owned(), at)));
        self.timers.extend(next.deadline.map(|at| (at, resource.to_owned())));
        self.busy.remove(resource);
        self.busy.extend(next.is_busy.then(|| resource.to_owned()));
        true
    }

    /// The resources that the next poll visits in any case. Their timers may have changed since their last visit.
    pub(super) fn due(&self) -> impl Iterator<Item = &String> {
        self.due.keys()
    }

    /// The earliest timer of the other resources.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.timers.iter().find(|(_, resource)| !self.due.contains_key(resource)).map(|(at, _)| *at)
    }
}

fn restart_if_due(timer: &mut Instant, now: Instant, interval: Duration) -> bool {
    let is_due = *timer <= now;
    if is_due {
        *timer = now + interval;
    }
    is_due
}
