//! The node's side of the grant protocol, for all its resources: it renews leases, promotes and demotes in steps, and
//! proposes record changes.
//!
//! When the data path loses a replica, it holds back replies and reports `Lost`. The record drops that replica, and
//! `Advance` names the generations to write before replies resume. The data path checks its `Permit` before every
//! reply, with a clock value read after the I/O completions.
//!
//! Proposals get no reply. Their outcome shows in the state that is passed with a later event.
//!
//! The data path, services and the transport of renewals are handled elsewhere.

use std::collections::BTreeMap;
use std::time::Duration;

use super::lease::{LeaseTiming, Permit, Renewal, RenewalReply};
use super::lease_state::{HolderContext, LeaseState, OutageWait, RoleStep};
use crate::state::grants::record::{GrantEntry, Grantee};
use crate::state::grants::removed::RemovedRecords;
use crate::state::{ClusterState, Incarnation};
use shimai_model::ids::Ticket;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// An input to the holder state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The leader has answered a renewal.
    Answer(RenewalReply),
    /// A majority is reachable again. Renewals sent meanwhile may have been lost.
    Reachable,
    /// A promotion or demotion step has completed.
    Done {
        /// The ticket of the step.
        ticket: Ticket,
    },
    /// The result of `RoleStep::Disk`: the generations on the local disks, sent as soon as they are attached.
    Disk {
        /// The ticket of the step.
        ticket: Ticket,
        /// The current UUID of each volume; `None` unless all are UpToDate or Consistent.
        carried: Option<BTreeMap<u16, u64>>,
    },
    /// A replica no longer receives this node's writes, because its connection or disk has failed. Also sent for an
    /// in-sync node that is unreachable when serving starts.
    Lost {
        /// The resource's name.
        resource: String,
        /// The node whose replica was lost; this node if the local disk failed.
        node: String,
    },
    /// The replica that was lost last has reconnected, and is sent the writes that it missed. A proposed `Drop` may
    /// still commit.
    Back {
        /// The resource's name.
        resource: String,
        /// The node whose replica is back.
        node: String,
    },
    /// Reports the state of the connected peer replica. Sent repeatedly.
    PeerState {
        /// The resource's name.
        resource: String,
        /// The connected peer and its incarnation, if any.
        replica: Option<Grantee>,
        /// Whether the peer has all data, and writes are acknowledged only once it has them.
        is_mirrored: bool,
        /// Whether this node is Primary with UpToDate disks; `None` while that is true but not yet durable.
        is_current: Option<bool>,
    },
    /// New generations are durable on the local disks.
    Durable {
        /// The resource's name.
        resource: String,
        /// The generations that `Advance` requested.
        generations: BTreeMap<u16, u64>,
    },
    /// Reports the generations that are currently durable on the local disks. Sent repeatedly.
    LocalGenerations {
        /// The resource's name.
        resource: String,
        /// The current UUID of each volume, without the Primary flag.
        generations: BTreeMap<u16, u64>,
    },
    /// A peer accepts only a later grant than this node's. The log will show that grant too.
    Overtaken {
        /// The resource's name.
        resource: String,
        /// The smallest epoch that the peer accepts.
        floor: u64,
    },
    /// Demote the resource and release its grant.
    Release {
        /// The resource's name.
        resource: String,
    },
    /// The reply to `End` or `Suspend`: all client sessions are closed, and the dependent services have stopped.
    Stopped {
        /// The resource's name.
        resource: String,
    },
    /// Log entries were applied, or `next_deadline` has been reached.
    Tick,
}

/// An action that the holder asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a lease renewal to the current leader.
    Renew(Renewal),
    /// Warn the operator that no renewal has been answered for half a lease period.
    Silence,
    /// Propose a record change through the leader. It may commit at any time, or never.
    Propose {
        /// The resource's name.
        resource: String,
        /// The change to the grant record.
        entry: GrantEntry,
    },
    /// Set whether the local replica is in the in-sync set. If it is not, it becomes Outdated and remembers that.
    SetInSync {
        /// The resource's name.
        resource: String,
        /// Whether the replica is in the in-sync set.
        is_in_sync: bool,
    },
    /// Replace the data path's permit, which sets the conditions for replying to clients.
    Permit {
        /// The resource's name.
        resource: String,
        /// The new permit.
        permit: Permit,
    },
    /// Start a promotion or demotion step, and reply with `Done` or `Disk`. Any earlier step has ended or is obsolete.
    Begin {
        /// The id of the step, which is returned with its result.
        ticket: Ticket,
        /// The resource's name.
        resource: String,
        /// The epoch of the grant.
        epoch: u64,
        /// The step to perform.
        step: RoleStep,
    },
    /// Write the record's new generations to the local disks, then reply with `Durable`. This replaces DRBD's
    /// `fence-peer` handler.
    Advance {
        /// The resource's name.
        resource: String,
        /// The new current UUID of each volume.
        generations: BTreeMap<u16, u64>,
    },
    /// The lease was not renewed in time: close client sessions with errors, stop services, then reply with
    /// `Stopped`.
    Suspend {
        /// The resource's name.
        resource: String,
        /// The tenure whose sessions are closed.
        tenure: u64,
    },
    /// Another node may hold the resource: do as for `Suspend`, and demote. Unacknowledged writes have an unknown
    /// outcome and stay marked.
    End {
        /// The resource's name.
        resource: String,
        /// The tenure that ends. None of its requests is ever executed again.
        tenure: u64,
    },
    /// Kill the dependent services that have not stopped.
    Kill {
        /// The resource's name.
        resource: String,
    },
}

/// How long services have to stop after a lease expires.
pub const SELF_STOP_TIMEOUT: Duration = Duration::from_secs(20);

/// The settings of the holder state machine.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// The lease timing, which is the same on all members.
    pub timing: LeaseTiming,
    /// How long services may take to stop after a lease expires.
    pub self_stop_timeout: Duration,
    /// Whether virtual IPs and services stay when the lease expires. True in a pair with power fencing and no third
    /// vote, where no takeover is possible while this node is alive.
    pub freezes: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self { timing: LeaseTiming::ORDINARY, self_stop_timeout: SELF_STOP_TIMEOUT, freezes: false }
    }
}

/// The state machine for the grants and leases that one node holds.
#[derive(Clone, Debug)]
pub struct Holder {
    node: String,
    incarnation: Incarnation,
    settings: Settings,
    /// The seed for new generation UUIDs.
    seed: u64,
    last_ticket: u64,
    leases: BTreeMap<String, LeaseState>,
    /// The removals of records that `leases` reflects.
    removed: RemovedRecords,
    /// The number of the last renewal. `sent` has the send time of each renewal that may still be answered, and the timing of
    /// that moment. The leader that answers has applied that timing too, but perhaps no later one.
    nonce: u64,
    sent: BTreeMap<u64, (Instant, LeaseTiming)>,
    last_reply: Option<u64>,
    /// The grants in the last renewal, and when it was sent.
    last_renewal: Option<(BTreeMap<String, u64>, Instant)>,
    /// The send time of the last answered renewal (initially, of the first one), and whether `Silence` was reported
    /// since the last prompt reply.
    last_replied: (Instant, bool),
    /// The timing of that renewal.
    replied_timing: LeaseTiming,
}

impl Holder {
    /// Creates a holder without grants. A grant to an earlier incarnation is not inherited.
    #[must_use]
    pub fn new(node: String, incarnation: Incarnation, settings: Settings) -> Self {
        Self {
            node,
            incarnation,
            settings,
            seed: incarnation.random ^ incarnation.counter.rotate_left(32),
            last_ticket: 0,
            leases: BTreeMap::new(),
            removed: RemovedRecords::default(),
            nonce: 0,
            sent: BTreeMap::new(),
            last_reply: None,
            last_renewal: None,
            last_replied: (Instant::default(), false),
            replied_timing: settings.timing,
        }
    }

    /// Lets the grants that directly follow those of the previous daemon continue its tenures. `grants` has the epoch and the tenure by
    /// resource, and replaces any earlier ones.
    pub(crate) fn inherit(&mut self, grants: BTreeMap<String, (u64, u64)>) {
        self.leases.values_mut().for_each(|lease| lease.inherited = None);
        for (resource, grant) in grants {
            self.leases.entry(resource).or_default().inherited = Some(grant);
        }
    }

    /// Repeats the promotion for a replica that restarts. If the stopped one served and lacks a write, the grant is released instead.
    pub(crate) fn on_replica_stopped(&mut self, resource: &str, has_every_write: bool) {
        self.update_lease(resource, |lease| lease.on_replica_stopped(has_every_write));
    }

    /// Sets whether virtual IPs and services stay after a lease expires, because no takeover is possible while this
    /// node is alive.
    pub fn set_freezes(&mut self, freezes: bool) {
        self.settings.freezes = freezes;
    }

    /// Sets the timing of the renewals that are sent from now on.
    pub(crate) fn set_timing(&mut self, timing: LeaseTiming) {
        self.settings.timing = timing;
    }

    /// Sets how long the sessions of these resources wait for an expired lease. All others get `OutageWait::Minimal`.
    pub(crate) fn set_outage_wait<'a>(&mut self, wait: OutageWait, resources: impl Iterator<Item = &'a String>) {
        self.leases.values_mut().for_each(|lease| lease.outage_wait = OutageWait::Minimal);
        for resource in resources {
            self.leases.entry(resource.clone()).or_default().outage_wait = wait;
        }
    }

    /// The serving resources whose sessions would wait during an outage, each with the end of its lease.
    pub(crate) fn awaitable_leases(&self) -> impl Iterator<Item = (&str, Instant)> {
        self.leases.iter().filter_map(|(resource, lease)| Some((resource.as_str(), lease.awaitable_lease()?)))
    }

    /// Processes an event and appends the resulting actions. `state` is this member's applied state, and `now` must be
    /// read after the event occurred.
    pub fn handle(&mut self, now: Instant, state: &ClusterState, event: Event, actions: &mut Vec<Action>) {
        self.drop_removed_records(now, state, actions);
        // Both maps are sorted and have every volume of the cluster, so one pass finds the changes without lookups.
        let mut known = self.leases.iter().peekable();
        let changed = state.grants.records().filter(|(resource, record)| {
            while known.next_if(|(name, _)| name.as_str() < *resource).is_some() {}
            let lease = known.next_if(|(name, _)| name.as_str() == *resource);
            lease.is_none_or(|(_, lease)| lease.record_version() != record.version)
        });
        for (resource, record) in changed.collect::<Vec<_>>() {
            if !self.leases.contains_key(resource) {
                self.leases.insert(resource.to_owned(), LeaseState::default());
            }
            self.with_lease(now, resource, actions, |lease, context| lease.on_record(record, context));
        }
        match event {
            Event::Overtaken { resource, floor: epoch_min } => {
                self.with_lease(now, &resource, actions, |lease, context| lease.on_superseded(epoch_min, context));
            }
            event => self.dispatch(now, event),
        }
        let Self { node, incarnation, settings, last_ticket, leases, .. } = self;
        for (resource, lease) in leases {
            lease.settle(&mut HolderContext {
                now,
                resource,
                node,
                incarnation: *incarnation,
                settings,
                last_ticket,
                actions,
            });
        }
        self.renew(now, actions);
    }

    /// Like [`Self::handle`], but for `PeerState` and `LocalGenerations` it leaves the other resources and the renewal to the next event. These two
    /// events are repeated for every resource at every poll, so a pass over all leases for each would be quadratic.
    pub(crate) fn handle_with_polling(
        &mut self,
        now: Instant,
        state: &ClusterState,
        event: Event,
        actions: &mut Vec<Action>,
    ) {
        let (Event::PeerState { resource, .. } | Event::LocalGenerations { resource, .. }) = &event else {
            return self.handle(now, state, event, actions);
        };
        let resource = resource.clone();
        // A new record can start or end a grant, which the renewal must name at once.
        let known_version = self.leases.get(&resource).map(LeaseState::record_version);
        if known_version != state.grants.record(&resource).map(|record| record.version) {
            return self.handle(now, state, event, actions);
        }
        self.dispatch(now, event);
        self.with_lease(now, &resource, actions, LeaseState::settle);
    }

    /// The epoch of the grant under which this node sends data, as used in the cluster handshake. `None` after a
    /// demotion, even if the log still shows the grant.
    #[must_use]
    pub fn epoch(&self, resource: &str) -> Option<u64> {
        self.leases.get(resource)?.active_epoch()
    }

    /// When the last answered renewal was sent. A successor's wait starts no earlier. `None` if there can be no
    /// successor, because nothing is held or this node freezes.
    #[must_use]
    pub fn answered(&self) -> Option<Instant> {
        (self.holds_any_grant() && !self.settings.freezes).then_some(self.last_replied.0)
    }

    /// Until when the leases allow a virtual IP to stay. `None` if there can be no successor.
    pub(crate) fn lent_until(&self, now: Instant) -> Option<Instant> {
        self.answered().map(|answered| self.replied_timing.lent_until(now, answered))
    }

    /// When the caller must send `Tick` if no other event occurs.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let leases = self.leases.values().filter_map(|lease| lease.next_deadline(&self.settings));
        let renewal = self.last_renewal.as_ref().map(|(_, at)| *at + self.settings.timing.renewal());
        leases.chain(renewal.filter(|_| self.holds_any_grant())).min()
    }

    /// Whether the watchdog may be fed. False while a service still runs here past its self-stop timeout.
    #[must_use]
    pub fn may_feed_watchdog(&self, now: Instant) -> bool {
        !self.leases.values().any(|lease| lease.is_overdue(now, &self.settings))
    }

    /// Asserts all invariants.
    pub fn check(&self) {
        self.leases.values().for_each(LeaseState::check);
    }

    fn dispatch(&mut self, now: Instant, event: Event) {
        match event {
            Event::Answer(reply) => self.on_renewal_reply(now, &reply),
            Event::Reachable => self.last_renewal.iter_mut().for_each(|(requested, _)| requested.clear()),
            Event::Done { ticket } => self.leases.values_mut().for_each(|lease| lease.on_step_done(ticket)),
            Event::Disk { ticket, carried: on_disk } => {
                self.leases.values_mut().for_each(|lease| lease.on_disk_checked(ticket, on_disk.as_ref()));
            }
            Event::Lost { resource, node } => {
                if let Some(lease) = lease_for_event(&mut self.leases, &resource) {
                    lease.on_peer_lost(&node, &mut self.seed);
                }
            }
            Event::Back { resource, node } => self.update_lease(&resource, |lease| lease.on_peer_back(&node)),
            Event::PeerState { resource, replica, is_mirrored, is_current } => {
                if let Some(lease) = lease_for_event(&mut self.leases, &resource) {
                    lease.on_peer_state(replica, is_mirrored, &mut self.seed);
                    is_current.into_iter().for_each(|is_current| lease.on_local_state(is_current));
                }
            }
            Event::Durable { resource, generations } => {
                self.update_lease(&resource, |lease| lease.on_durable(&generations))
            }
            Event::LocalGenerations { resource, generations } => {
                self.update_lease(&resource, |lease| lease.on_disk_generations(generations))
            }
            Event::Release { resource } => self.update_lease(&resource, LeaseState::on_release),
            Event::Stopped { resource } => self.update_lease(&resource, LeaseState::on_stopped),
            Event::Overtaken { .. } | Event::Tick => {}
        }
    }

    /// Ends the grants whose records are gone. A node that was cut off may not have seen their ends.
    fn drop_removed_records(&mut self, now: Instant, state: &ClusterState, actions: &mut Vec<Action>) {
        let removed = state.grants.removed();
        if std::mem::replace(&mut self.removed, removed) == removed || Mutant::GrantOutlivesRecord.active() {
            return;
        }
        let gone: Vec<String> =
            self.leases.keys().filter(|name| state.grants.record(name).is_none()).cloned().collect();
        for resource in gone {
            self.with_lease(now, &resource, actions, |lease, context| {
                lease.on_record(&super::Record::default(), context)
            });
        }
        self.leases.retain(|_, lease| !lease.is_obsolete());
    }

    /// Whether the holder keeps any state for a resource.
    pub(crate) fn knows(&self, resource: &str) -> bool {
        self.leases.contains_key(resource)
    }

    fn update_lease(&mut self, resource: &str, work: impl FnOnce(&mut LeaseState)) {
        if let Some(lease) = lease_for_event(&mut self.leases, resource) {
            work(lease);
        }
    }

    fn with_lease(
        &mut self,
        now: Instant,
        resource: &str,
        actions: &mut Vec<Action>,
        work: impl FnOnce(&mut LeaseState, &mut HolderContext<'_>),
    ) {
        let Some(lease) = lease_for_event(&mut self.leases, resource) else { return };
        let mut context = HolderContext {
            now,
            resource,
            node: &self.node,
            incarnation: self.incarnation,
            settings: &self.settings,
            last_ticket: &mut self.last_ticket,
            actions,
        };
        work(lease, &mut context);
    }

    /// Extends the leases in the leader's reply. They count from when the renewal was sent, so delays can only shorten
    /// them.
    fn on_renewal_reply(&mut self, now: Instant, reply: &RenewalReply) {
        let Some((sent, timing)) = self.sent.remove(&reply.nonce) else { return };
        self.last_reply = self.last_reply.max(Some(reply.nonce));
        if sent >= self.last_replied.0 {
            // Late replies would otherwise repeat the warning at every renewal.
            let is_late = now.since(sent) >= self.settings.timing.renewal();
            self.last_replied = (sent, self.last_replied.1 && is_late);
            self.replied_timing = timing;
        }
        let ends = if Mutant::LeaseStartsAtReply.active() { now } else { sent } + timing.lease();
        for (resource, epoch) in &reply.grants {
            if let Some(lease) = lease_for_event(&mut self.leases, resource) {
                lease.renew(*epoch, ends);
            }
        }
        // Something may have waited for the lease: the caller settles the lease state of every resource after this.
    }

    fn holds_any_grant(&self) -> bool {
        self.leases.values().any(|lease| lease.epoch().is_some())
    }

    /// Renews all leases in one message, at the renewal interval or immediately if the grants have changed.
    fn renew(&mut self, now: Instant, actions: &mut Vec<Action>) {
        let held = self.leases.iter().filter_map(|(resource, lease)| Some((resource, lease.epoch()?)));
        if !self.holds_any_grant() {
            self.last_renewal = None;
            return;
        }
        let timing = self.settings.timing;
        match &self.last_renewal {
            None => (self.last_replied, self.replied_timing) = ((now, false), timing.unextended()),
            Some((last, at))
                if now.since(*at) < timing.renewal()
                    && held.clone().eq(last.iter().map(|(name, epoch)| (name, *epoch))) =>
            {
                return;
            }
            Some(_) => {}
        }
        let grants: BTreeMap<String, u64> = held.map(|(resource, epoch)| (resource.clone(), epoch)).collect();
        if !self.last_replied.1 && now.since(self.last_replied.0) >= timing.unextended().lease() / 2 {
            self.last_replied.1 = true;
            actions.push(Action::Silence);
        }
        self.nonce += 1;
        self.sent.retain(|_, (at, timing)| now.since(*at) < timing.lease());
        self.sent.insert(self.nonce, (now, timing));
        self.last_renewal = Some((grants.clone(), now));
        let node = self.node.clone();
        let incarnation = self.incarnation;
        let nonce = self.nonce;
        actions.push(Action::Renew(Renewal { node, incarnation, nonce, last_reply: self.last_reply, grants }));
    }
}

/// The lease state of a resource, which the next pass settles again.
fn lease_for_event<'a>(leases: &'a mut BTreeMap<String, LeaseState>, resource: &str) -> Option<&'a mut LeaseState> {
    let lease = leases.get_mut(resource)?;
    lease.settled_until = Instant::default();
    Some(lease)
}

#[cfg(test)]
mod tests;
