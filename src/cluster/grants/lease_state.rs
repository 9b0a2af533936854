//! The lease state of one resource on a node that holds it or may come to hold it.
//!
//! ```text
//!  grant applied   lease valid, generation durable
//!      ▼              ▼
//!   Close → Disk → Serve → (serving) ─▶ Demote ─▶ Release applied       (an operator or the plan moves it)
//!                    ▲         │
//!                    └─────────┘ the lease was not renewed in time (`OutageWait`): sessions end
//! ```
//!
//! The plan starts virtual IPs and services after `Serve`, and stops them before `Demote`.
//!
//! `required` has the replicas that must have a write before it is acknowledged. A replica is added before its `AddInSync`
//! is proposed. It is removed only after the record has dropped it and the resulting generation is durable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::holder::{Action, Settings};
use super::lease::Permit;
use super::next_generation;
use crate::state::Incarnation;
use crate::state::grants::record::{GrantEntry, Grantee, HolderClaim, Record};
use shimai_model::ids::Ticket;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// How long after the last renewal the sessions end under `OutageWait::Limited`. The rest of the self-stop timeout is left
/// for stopping services.
pub(crate) const OUTAGE_TIMEOUT: Duration = Duration::from_secs(12);

/// How long the local sessions of a serving resource wait for the renewal of an expired lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum OutageWait {
    /// One lease period.
    #[default]
    Minimal,
    /// Until `OUTAGE_TIMEOUT`.
    Limited,
    /// Until this node learns of another grant.
    Unlimited,
}

/// A step in the promotion or demotion of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum RoleStep {
    /// Close every connection of an older epoch. Each write received over it must reach the disk completely or not at
    /// all.
    Close,
    /// Report the generations on the local disks.
    Disk,
    /// Promote the replica, so that it accepts client requests.
    Serve,
    /// Hold new requests, finish those in flight, flush every in-sync replica, and demote.
    Demote,
}

/// The progress of the holder's promotion or demotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RoleStage {
    /// This step starts as soon as its preconditions hold.
    Ready(RoleStep),
    /// This step was requested and has not completed.
    Running(RoleStep, Ticket),
    /// The promotion is complete.
    Serving,
    /// The demotion is complete, and the `Release` must be committed.
    Demoted,
    /// The local disk is not the in-sync copy.
    WrongDisk,
}

/// The grant and lease state of one resource on this node.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaseState {
    /// The grant record, as last read.
    record: Record,
    /// The in-sync status that was last reported for the local replica.
    reported_in_sync: Option<bool>,
    /// The lowest epoch that can still be valid. A peer may report a later grant before the log does.
    epoch_min: u64,
    held: Option<HeldGrant>,
    /// The epoch and the tenure of the previous daemon's grant, if this daemon may continue that tenure.
    pub(super) inherited: Option<(u64, u64)>,
    /// Since when the dependent services must stop, and whether they were killed.
    stopping: Option<(Instant, bool)>,
    pub(super) outage_wait: OutageWait,
    /// The time before which [`Self::settle`] has nothing to do. The holder resets it with each event of this resource.
    pub(super) settled_until: Instant,
}

/// The additional state while this node holds the grant.
#[derive(Clone, Debug)]
struct HeldGrant {
    epoch: u64,
    tenure: u64,
    stage: RoleStage,
    /// When the lease expires; `None` before the first renewal.
    expires_at: Option<Instant>,
    /// True from the start of `RoleStep::Serve` until the replica is quiesced or its sessions are suspended.
    admits_clients: bool,
    /// The generations that every required replica has durably.
    durable: BTreeMap<u16, u64>,
    /// The generations that were last requested with `Advance`.
    advancing: BTreeMap<u16, u64>,
    /// The generations that the local disks have had since `durable`, oldest first. A disk remembers only three, so the
    /// record must adopt them.
    disk_generations: Vec<BTreeMap<u16, u64>>,
    required: BTreeSet<String>,
    /// The required replicas that may have missed a write, each with the generations for its `Drop`. The data path
    /// waits for that `Drop`, so only the data path can withdraw an entry.
    lost: Vec<(String, BTreeMap<u16, u64>)>,
    /// The connected peer replica, if it has all data.
    mirrored_peer: Option<Grantee>,
    /// Whether the local disks have matched an in-sync replica and missed no write since.
    has_caught_up: bool,
    /// Replicas with a pending `AddInSync`, each with its incarnation and the record version at which the proposal can
    /// still commit.
    pending_counts: BTreeMap<String, (Incarnation, u64)>,
    /// The last proposal, and when it was made.
    last_proposal: Option<(GrantEntry, Instant)>,
    sent_permit: Option<Permit>,
}

/// The node-level context that the holder passes to each resource's state.
pub(super) struct HolderContext<'a> {
    pub(super) now: Instant,
    pub(super) resource: &'a str,
    pub(super) node: &'a str,
    pub(super) incarnation: Incarnation,
    pub(super) settings: &'a Settings,
    pub(super) last_ticket: &'a mut u64,
    pub(super) actions: &'a mut Vec<Action>,
}

impl LeaseState {
    /// The epoch, if this process holds the resource.
    pub(super) fn epoch(&self) -> Option<u64> {
        self.held.as_ref().filter(|_| self.record.holder.is_some()).map(|held| held.epoch)
    }

    /// The epoch, if this process holds the resource and has not demoted it yet.
    pub(super) fn active_epoch(&self) -> Option<u64> {
        self.epoch().filter(|_| self.held.as_ref().is_some_and(|held| held.stage != RoleStage::Demoted))
    }

    /// The end of the lease, if the resource serves and its sessions would wait during an outage.
    pub(super) fn awaitable_lease(&self) -> Option<Instant> {
        self.held.as_ref().filter(|held| held.outage_wait(self.outage_wait) != OutageWait::Minimal)?.expires_at
    }

    /// The version of the grant record that was processed last.
    pub(super) fn record_version(&self) -> u64 {
        self.record.version
    }

    /// Whether the resource had a record that is gone, and nothing is left to do about it.
    pub(super) fn is_obsolete(&self) -> bool {
        self.reported_in_sync.is_some()
            && self.record.version == 0
            && self.stopping.is_none()
            && self.outage_wait == OutageWait::Minimal
    }

    /// Processes a new version of the grant record, which may start or end a tenure.
    pub(super) fn on_record(&mut self, record: &Record, context: &mut HolderContext<'_>) {
        if record.version == self.record.version {
            return;
        }
        let resource = context.resource.to_owned();
        let is_in_sync = record.counted.contains_key(context.node);
        if self.reported_in_sync.replace(is_in_sync) != Some(is_in_sync) {
            context.actions.push(Action::SetInSync { resource, is_in_sync });
        }
        self.record = record.clone();
        let is_holder = record.is_held_by(context.node, context.incarnation) && record.epoch >= self.epoch_min;
        let follows = self.held.as_ref().filter(|held| record.epoch <= held.epoch + 1);
        let tenure = follows.map_or(record.epoch, |held| held.tenure);
        match &self.held {
            // A release as unfit was not preceded by a demotion, so it must end the tenure.
            Some(held)
                if held.epoch == record.epoch && (is_holder || record.holder.is_none() && !held.has_wrong_disk()) => {}
            Some(_) if is_holder && tenure != record.epoch => {
                self.suspend(context);
                self.begin_tenure(tenure);
            }
            _ => {
                self.end_tenure(context);
                if is_holder {
                    let is_next = |(epoch, _): &(u64, u64)| {
                        record.epoch == epoch + 1 || Mutant::ContinueTenureAfterOtherHolder.active()
                    };
                    let tenure = self.inherited.take().filter(is_next).map_or(record.epoch, |(_, tenure)| tenure);
                    self.begin_tenure(tenure);
                }
            }
        }
        if let Some(held) = &mut self.held {
            held.resolve_proposals(&self.record);
        }
    }

    fn begin_tenure(&mut self, tenure: u64) {
        let first = if Mutant::SuccessorSkipsSeal.active() { RoleStep::Disk } else { RoleStep::Close };
        self.held = Some(HeldGrant {
            epoch: self.record.epoch,
            tenure,
            stage: RoleStage::Ready(first),
            expires_at: None,
            admits_clients: false,
            durable: BTreeMap::new(),
            advancing: BTreeMap::new(),
            disk_generations: Vec::new(),
            required: self.record.counted.keys().cloned().collect(),
            lost: Vec::new(),
            mirrored_peer: None,
            has_caught_up: false,
            pending_counts: BTreeMap::new(),
            last_proposal: None,
            sent_permit: None,
        });
    }

    pub(super) fn on_superseded(&mut self, epoch_min: u64, context: &mut HolderContext<'_>) {
        self.epoch_min = self.epoch_min.max(epoch_min);
        if self.held.as_ref().is_some_and(|held| held.epoch < self.epoch_min) {
            self.end_tenure(context);
        }
    }

    /// Ends the tenure, because another node holds or has held the resource.
    fn end_tenure(&mut self, context: &mut HolderContext<'_>) {
        let Some(held) = self.held.take() else { return };
        self.stopping.get_or_insert((held.expires_at.unwrap_or(context.now).min(context.now), false));
        let resource = context.resource.to_owned();
        if !Mutant::SessionsSurviveTenure.active() {
            context.actions.push(Action::End { resource, tenure: held.tenure });
        }
    }

    /// Closes client sessions with errors and stops services. The tenure may continue.
    fn suspend(&mut self, context: &mut HolderContext<'_>) {
        let Some(held) = self.held.as_mut().filter(|held| held.admits_clients) else { return };
        held.admits_clients = false;
        self.stopping.get_or_insert((held.expires_at.unwrap_or(context.now).min(context.now), false));
        let resource = context.resource.to_owned();
        let tenure = held.tenure;
        context.actions.push(Action::Suspend { resource, tenure });
    }

    /// Extends the lease to `ends`, if the renewal is for the held epoch.
    pub(super) fn renew(&mut self, epoch: u64, ends: Instant) {
        if let Some(held) = self.held.as_mut().filter(|held| held.epoch == epoch) {
            held.expires_at = held.expires_at.max(Some(ends));
        }
    }

    pub(super) fn on_peer_lost(&mut self, node: &str, seed: &mut u64) {
        let volumes = self.record.generations.keys();
        let Some(held) = &mut self.held else { return };
        held.mirrored_peer.take_if(|replica| replica.node == node);
        held.has_caught_up &= self.record.holder.as_ref().is_some_and(|holder| holder.node != node);
        if !held.has_lost(node) {
            held.lost.push((node.to_owned(), volumes.map(|volume| (*volume, next_generation(seed))).collect()));
        }
    }

    pub(super) fn on_peer_back(&mut self, node: &str) {
        if let Some(held) = &mut self.held {
            held.lost.retain(|(lost, _)| lost != node);
        }
    }

    pub(super) fn on_peer_state(&mut self, replica: Option<Grantee>, is_mirrored: bool, seed: &mut u64) {
        let Some(held) = &mut self.held else { return };
        let has_restarted = |it: &Grantee| {
            held.in_sync_incarnation(&self.record, &it.node).is_some_and(|start| start != it.incarnation)
        };
        match replica {
            // The peer has lost its cache, so it must be dropped before it can rejoin the in-sync set.
            Some(replica) if has_restarted(&replica) => self.on_peer_lost(&replica.node, seed),
            replica => held.mirrored_peer = replica.filter(|_| is_mirrored),
        }
    }

    /// Updates whether the local disks have caught up. UpToDate alone is not enough: they must have been compared with
    /// an in-sync replica.
    pub(super) fn on_local_state(&mut self, is_current: bool) {
        let Some(held) = &mut self.held else { return };
        let counts = |it: &Grantee| self.record.counted.contains_key(&it.node) && !held.has_lost(&it.node);
        held.has_caught_up = is_current && (held.has_caught_up || held.mirrored_peer.as_ref().is_some_and(counts));
    }

    pub(super) fn on_durable(&mut self, generations: &BTreeMap<u16, u64>) {
        let is_latest = *generations == self.record.current();
        if let Some(held) = self.held.as_mut().filter(|_| is_latest) {
            held.durable.clone_from(generations);
            held.disk_generations.clear();
        }
    }

    pub(super) fn on_disk_generations(&mut self, generations: BTreeMap<u16, u64>) {
        let is_new = |held: &&mut HeldGrant| {
            held.has_verified_disk() && *held.disk_generations.last().unwrap_or(&held.durable) != generations
        };
        if let Some(held) = self.held.as_mut().filter(is_new) {
            held.disk_generations.push(generations);
        }
    }

    pub(super) fn on_step_done(&mut self, ticket: Ticket) {
        let Some(held) = &mut self.held else { return };
        let RoleStage::Running(step, expected) = held.stage else { return };
        if expected != ticket {
            return;
        }
        held.admits_clients &= step != RoleStep::Demote;
        held.stage = match step {
            RoleStep::Close => RoleStage::Ready(RoleStep::Disk),
            RoleStep::Disk => held.stage,
            RoleStep::Serve => RoleStage::Serving,
            RoleStep::Demote => RoleStage::Demoted,
        };
    }

    /// Handles the result of the `Disk` step. `on_disk` is `None` if the disk has no consistent data.
    pub(super) fn on_disk_checked(&mut self, ticket: Ticket, on_disk: Option<&BTreeMap<u16, u64>>) {
        let Some(held) = self.held.as_mut().filter(|held| held.stage == RoleStage::Running(RoleStep::Disk, ticket))
        else {
            return;
        };
        let Some(on_disk) = on_disk.filter(|on_disk| self.record.fits(on_disk)) else {
            held.stage = RoleStage::WrongDisk;
            return;
        };
        let is_current = |(volume, id): (&u16, &u64)| on_disk[volume] & !1 == id & !1;
        let current = self.record.current();
        held.durable = if current.iter().all(is_current) { current } else { on_disk.clone() };
        held.stage = RoleStage::Ready(RoleStep::Serve);
    }

    /// Forgets what the stopped replica has reported. The next one has no old connection, so it begins with the `Disk` step.
    pub(super) fn on_replica_stopped(&mut self, has_every_write: bool) {
        let Some(held) = &mut self.held else { return };
        let is_in_sync = |own: &Grantee| self.record.counted.contains_key(&own.node) && !held.has_lost(&own.node);
        let may_continue =
            (has_every_write || !held.admits_clients) && self.record.holder.as_ref().is_some_and(is_in_sync);
        (held.durable, held.advancing, held.disk_generations, held.lost) = Default::default();
        (held.mirrored_peer, held.has_caught_up) = (None, false);
        if held.is_promoting() {
            held.stage = RoleStage::Ready(if may_continue { RoleStep::Disk } else { RoleStep::Demote });
        }
    }

    pub(super) fn on_release(&mut self) {
        if let Some(held) = self.held.as_mut().filter(|held| held.is_promoting()) {
            held.stage = RoleStage::Ready(RoleStep::Demote);
        }
    }

    pub(super) fn on_stopped(&mut self) {
        self.stopping = None;
    }

    /// Whether services may still be running past the self-stop timeout.
    pub(super) fn is_overdue(&self, now: Instant, settings: &Settings) -> bool {
        self.stopping.is_some_and(|(since, _)| now >= since + settings.self_stop_timeout)
    }

    /// Emits all actions that are due in the current state.
    pub(super) fn settle(&mut self, context: &mut HolderContext<'_>) {
        if context.now < self.settled_until {
            return;
        }
        self.suspend_if_expired(context);
        if let Some((since, is_killed @ false)) = &mut self.stopping
            && context.now >= *since + context.settings.self_stop_timeout
        {
            *is_killed = true;
            context.actions.push(Action::Kill { resource: context.resource.to_owned() });
        }
        if let Some(held) = &mut self.held {
            held.propose(&self.record, context);
            held.start_next_step(&self.record, self.stopping.is_none(), context);
            if held.stage == RoleStage::Serving
                && self.stopping.is_none()
                && held.next_entry(&self.record, context).is_none()
            {
                self.settled_until = held.expires_at.unwrap_or_default();
            }
        }
    }

    /// Suspends serving when the wait for a renewal is over.
    fn suspend_if_expired(&mut self, context: &mut HolderContext<'_>) {
        let wait = self.outage_wait;
        let is_due =
            |held: &&mut HeldGrant| held.suspend_at(context.settings, wait).is_some_and(|at| at <= context.now);
        let Some(held) = self.held.as_mut().filter(is_due) else { return };
        let is_leaving =
            matches!(held.stage, RoleStage::Ready(RoleStep::Demote) | RoleStage::Running(RoleStep::Demote, _));
        let next = if held.has_verified_disk() { RoleStep::Serve } else { RoleStep::Disk };
        held.stage = RoleStage::Ready(if is_leaving { RoleStep::Demote } else { next });
        self.suspend(context);
    }

    /// The next timer: the suspension after an expired lease, or the kill.
    pub(super) fn next_deadline(&self, settings: &Settings) -> Option<Instant> {
        let stop =
            self.stopping.filter(|(_, is_killed)| !is_killed).map(|(since, _)| since + settings.self_stop_timeout);
        stop.into_iter().chain(self.held.as_ref().and_then(|held| held.suspend_at(settings, self.outage_wait))).min()
    }

    /// Asserts all invariants.
    pub(super) fn check(&self) {
        let Some(held) = &self.held else { return };
        assert!(held.tenure <= held.epoch && held.epoch <= self.record.epoch, "the held epoch must have been granted");
        let is_required = |node: &String| held.required.contains(node) || held.sent_permit.is_none();
        assert!(
            self.record.counted.keys().all(is_required)
                || Mutant::ReplyWithoutRecordUpdate.active()
                || Mutant::ReplyBeforeRecordUpdate.active()
                || Mutant::FailedLocalDiskStaysInSync.active(),
            "{held:?}"
        );
        assert!(
            held.pending_counts.keys().all(is_required) || Mutant::IgnoreJoiningReplica.active(),
            "writes must wait for a replica that may be in the in-sync set"
        );
        assert!(
            held.pending_counts.values().all(|(_, version)| *version == self.record.version),
            "an open proposal must have the record's version"
        );
    }
}

impl HeldGrant {
    /// Resolves pending proposals against a newer version of the record.
    fn resolve_proposals(&mut self, record: &Record) {
        self.pending_counts.retain(|_, (_, version)| *version == record.version);
        if let Some(adopted) = self.disk_generations.iter().position(|on_disk| *on_disk == record.current()) {
            self.durable = record.current();
            self.disk_generations.drain(..=adopted);
        }
    }

    /// The wait that applies now. A promotion has no sessions to keep, and a demotion must not be delayed.
    fn outage_wait(&self, configured: OutageWait) -> OutageWait {
        match configured {
            _ if self.stage != RoleStage::Serving || Mutant::OutageEndsSessions.active() => OutageWait::Minimal,
            OutageWait::Limited if Mutant::OutageWaitNeverEnds.active() => OutageWait::Unlimited,
            configured => configured,
        }
    }

    /// When sessions end, unless the lease is renewed before.
    fn suspend_at(&self, settings: &Settings, wait: OutageWait) -> Option<Instant> {
        let withdraw_at = self.withdraw_at(settings)?;
        match self.outage_wait(wait) {
            OutageWait::Minimal => Some(withdraw_at),
            OutageWait::Limited => {
                Some(withdraw_at + OUTAGE_TIMEOUT.saturating_sub(settings.timing.unextended().lease() * 2))
            }
            OutageWait::Unlimited => None,
        }
    }

    /// When the lease is withdrawn from the data path, unless it is renewed before. The next renewal attempt notices that.
    fn withdraw_at(&self, settings: &Settings) -> Option<Instant> {
        self.expires_at
            .filter(|_| self.admits_clients && !settings.freezes)
            .map(|ends| ends + settings.timing.unextended().lease())
    }

    /// True if the replica serves, or is on its way to that.
    fn is_promoting(&self) -> bool {
        match self.stage {
            RoleStage::Ready(step) | RoleStage::Running(step, _) => step != RoleStep::Demote,
            RoleStage::Serving => true,
            RoleStage::Demoted | RoleStage::WrongDisk => false,
        }
    }

    fn has_lost(&self, node: &str) -> bool {
        self.lost.iter().any(|(lost, _)| lost == node)
    }

    fn has_wrong_disk(&self) -> bool {
        self.stage == RoleStage::WrongDisk
    }

    /// Whether the disk was verified as the in-sync copy. No other disk may get one of the record's generations.
    fn has_verified_disk(&self) -> bool {
        !self.durable.is_empty()
    }

    /// The incarnation of `node` that is in the in-sync set or has a pending `AddInSync`.
    fn in_sync_incarnation(&self, record: &Record, node: &str) -> Option<Incarnation> {
        record.counted.get(node).copied().or_else(|| self.pending_counts.get(node).map(|(incarnation, _)| *incarnation))
    }

    /// Proposes the most urgent record change, and repeats it periodically, because a refused proposal gets no reply.
    fn propose(&mut self, record: &Record, context: &mut HolderContext<'_>) {
        let wanted = self.next_entry(record, context);
        if let Some(GrantEntry::AddInSync { replica, claim }) = &wanted
            && !Mutant::IgnoreJoiningReplica.active()
        {
            self.pending_counts.insert(replica.node.clone(), (replica.incarnation, claim.version));
        }
        self.sync_data_path(record, context);
        let Some(entry) = wanted else { return };
        let is_fresh = |(last, at): &(GrantEntry, Instant)| {
            *last == entry && context.now.since(*at) < context.settings.timing.renewal()
        };
        if self.last_proposal.as_ref().is_some_and(is_fresh) {
            return;
        }
        self.last_proposal = Some((entry.clone(), context.now));
        if let (GrantEntry::Drop { generations, .. }, true) = (&entry, Mutant::GenerationBeforeRecordUpdate.active()) {
            let resource = context.resource.to_owned();
            context.actions.push(Action::Advance { resource, generations: generations.clone() });
        }
        context.actions.push(Action::Propose { resource: context.resource.to_owned(), entry });
    }

    fn next_entry(&self, record: &Record, context: &HolderContext<'_>) -> Option<GrantEntry> {
        record.holder.as_ref()?;
        let claim = HolderClaim { epoch: self.epoch, incarnation: context.incarnation, version: record.version };
        match self.stage {
            RoleStage::WrongDisk => return Some(GrantEntry::Release { claim, is_unfit: true }),
            RoleStage::Demoted => return Some(GrantEntry::Release { claim, is_unfit: false }),
            _ if !self.has_verified_disk() => return None,
            _ => {}
        }
        let can_go = |node: &String| {
            let is_overlooked = Mutant::ReplyWithoutRecordUpdate.active()
                || Mutant::FailedLocalDiskStaysInSync.active() && node == context.node;
            self.in_sync_incarnation(record, node).is_some()
                && record.counted.keys().any(|other| other != node)
                && !is_overlooked
        };
        // If both replicas are lost, keep the one that failed last.
        if let Some((node, generations)) = self.lost.iter().find(|(node, _)| can_go(node)) {
            let generations = if node == context.node { BTreeMap::new() } else { generations.clone() };
            return Some(GrantEntry::Drop { claim, node: node.clone(), generations });
        }
        if self.durable != record.current() {
            return None;
        }
        let is_new = |replica: &Grantee| !record.counted.contains_key(&replica.node) && !self.has_lost(&replica.node);
        let own = record.holder.as_ref().filter(|own| self.has_caught_up && is_new(own));
        // Before the local disk rejoins the set, the record must forget the generation in which it was dropped.
        if let Some(on_disk) =
            self.disk_generations.last().filter(|_| own.is_some() || self.required.iter().eq([context.node]))
        {
            return Some(GrantEntry::Adopt { claim, generations: on_disk.clone() });
        }
        if let Some(replica) = self.mirrored_peer.as_ref().filter(|it| is_new(it)).or(own).cloned() {
            return Some(GrantEntry::AddInSync { claim, replica });
        }
        let has_parents = record.generations.values().any(|chain| !chain.parents.is_empty());
        has_parents.then_some(GrantEntry::GenerationStored { claim })
    }

    /// Brings the data path in line with the record: starts writing its new generations, updates the `required`
    /// replicas, and sends the permit if it has changed.
    fn sync_data_path(&mut self, record: &Record, context: &mut HolderContext<'_>) {
        let resource = || context.resource.to_owned();
        let current = record.current();
        let mut target: BTreeSet<String> = record.counted.keys().chain(self.pending_counts.keys()).cloned().collect();
        if self.has_verified_disk() && self.durable != current && self.advancing != current {
            self.advancing.clone_from(&current);
            context.actions.push(Action::Advance { resource: resource(), generations: current.clone() });
        }
        if self.durable != current {
            target.append(&mut self.required);
        }
        let is_overlooked = |node: &String| {
            Mutant::ReplyWithoutRecordUpdate.active()
                || Mutant::ReplyBeforeRecordUpdate.active()
                || Mutant::FailedLocalDiskStaysInSync.active() && node == context.node
        };
        self.lost.retain(|(node, _)| target.contains(node));
        target.retain(|node| !(self.has_lost(node) && is_overlooked(node)));
        self.required = target;
        let may_serve = self.has_verified_disk() && record.holder.is_some();
        if let Some(ends) = self.expires_at.filter(|_| may_serve) {
            let is_withdrawn = self.withdraw_at(context.settings).is_some_and(|at| at <= context.now)
                && !Mutant::OutageKeepsRemoteClients.active();
            let ends = if is_withdrawn { Instant::default() } else { ends };
            let permit = Permit { epoch: self.epoch, tenure: self.tenure, ends, counted: self.required.clone() };
            if self.sent_permit.as_ref() != Some(&permit) {
                self.sent_permit = Some(permit.clone());
                context.actions.push(Action::Permit { resource: resource(), permit });
            }
        }
    }

    /// Starts the next step if its preconditions hold.
    fn start_next_step(&mut self, record: &Record, has_stopped: bool, context: &mut HolderContext<'_>) {
        let RoleStage::Ready(step) = self.stage else { return };
        let is_live = self.expires_at.is_some_and(|ends| context.now < ends);
        if step == RoleStep::Serve && !(is_live && has_stopped && self.durable == record.current()) {
            return;
        }
        self.admits_clients |= step == RoleStep::Serve;
        *context.last_ticket += 1;
        let ticket = Ticket(*context.last_ticket);
        self.stage = RoleStage::Running(step, ticket);
        let resource = context.resource.to_owned();
        context.actions.push(Action::Begin { ticket, resource, epoch: self.epoch, step });
    }
}
