//! The lease state of one resource on a node that holds it or may come to hold it.
//!
//! ```text
//!  grant applied   lease valid, generation durable
//!      ▼              ▼
//!   Close → Disk → Serve → (serving) ─▶ Quiesce ─▶ Release applied      (an operator or the plan moves it)
//!                    ▲         │
//!                    └─────────┘ the lease expired one lease period ago: sessions end
//! ```
//!
//! The plan starts virtual IPs and services after `Serve`, and stops them before `Quiesce`.
//!
//! `required` has the replicas that must have a write before it is acknowledged. A replica is added before its `Count`
//! is proposed. It is removed only after the record has dropped it and the resulting generation is durable.

use std::collections::{BTreeMap, BTreeSet};

use super::holder::{Action, Settings};
use super::lease::Permit;
use super::next_generation;
use super::record::{Claim, Entry, Grantee, Record};
use crate::state::Incarnation;
use shimai_model::ids::Ticket;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// A step in the promotion or demotion of a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    /// Close every connection of an older epoch. Each write received over it must reach the disk completely or not at
    /// all.
    Close,
    /// Report the generations on the local disks.
    Disk,
    /// Accept client requests.
    Serve,
    /// Hold new requests, finish those in flight, flush every in-sync replica, and demote.
    Quiesce,
}

/// The progress of the holder's promotion or demotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// This step starts as soon as its preconditions hold.
    Ready(Step),
    /// This step was requested and has not completed.
    Doing(Step, Ticket),
    /// The promotion is complete.
    Serving,
    /// The demotion is complete, and the `Release` must be committed.
    Quiet,
    /// The local disk is not the in-sync copy.
    Unfit,
}

/// The grant and lease state of one resource on this node.
#[derive(Clone, Debug, Default)]
pub(super) struct Seat {
    /// The grant record, as last read.
    record: Record,
    /// The in-sync status that was last reported for the local replica.
    standing: Option<bool>,
    /// The lowest epoch that can still be valid. A peer may report a later grant before the log does.
    floor: u64,
    held: Option<Held>,
    /// Since when the dependent services must stop, and whether they were killed.
    stopping: Option<(Instant, bool)>,
}

/// The additional state while this node holds the grant.
#[derive(Clone, Debug)]
struct Held {
    epoch: u64,
    tenure: u64,
    stage: Stage,
    /// When the lease expires; `None` before the first renewal.
    lease: Option<Instant>,
    is_open: bool,
    /// The generations that every required replica has durably.
    durable: BTreeMap<u16, u64>,
    /// The generations that were last requested with `Advance`.
    advancing: BTreeMap<u16, u64>,
    /// The generations that the local disks have had since `durable`, oldest first. A disk remembers only three, so the
    /// record must adopt them.
    carried: Vec<BTreeMap<u16, u64>>,
    required: BTreeSet<String>,
    /// The required replicas that may have missed a write, each with the generations for its `Drop`. The data path
    /// waits for that `Drop`, so only the data path can withdraw an entry.
    lost: Vec<(String, BTreeMap<u16, u64>)>,
    /// The connected peer replica, if it has all data.
    mirror: Option<Grantee>,
    /// Whether the local disks have matched an in-sync replica and missed no write since.
    has_caught_up: bool,
    /// Replicas with a pending `Count`, each with its incarnation and the record version at which the proposal can
    /// still commit.
    counting: BTreeMap<String, (Incarnation, u64)>,
    /// The last proposal, and when it was made.
    asked: Option<(Entry, Instant)>,
    told: Option<Permit>,
}

/// The node-level context that the holder passes to each resource's state.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) resource: &'a str,
    pub(super) node: &'a str,
    pub(super) incarnation: Incarnation,
    pub(super) settings: &'a Settings,
    pub(super) tickets: &'a mut u64,
    pub(super) actions: &'a mut Vec<Action>,
}

impl Seat {
    /// The epoch, if this process holds the resource.
    pub(super) fn epoch(&self) -> Option<u64> {
        self.held.as_ref().filter(|_| self.record.holder.is_some()).map(|held| held.epoch)
    }

    /// The epoch, if this process holds the resource and has not demoted it yet.
    pub(super) fn sending(&self) -> Option<u64> {
        self.epoch().filter(|_| self.held.as_ref().is_some_and(|held| held.stage != Stage::Quiet))
    }

    /// Processes a new version of the grant record, which may start or end a tenure.
    pub(super) fn read(&mut self, record: &Record, context: &mut Context<'_>) {
        if record.version == self.record.version {
            return;
        }
        let resource = context.resource.to_owned();
        let is_counted = record.counted.contains_key(context.node);
        if self.standing.replace(is_counted) != Some(is_counted) {
            context.actions.push(Action::Standing { resource, is_counted });
        }
        self.record = record.clone();
        let is_mine = record.is_held_by(context.node, context.incarnation) && record.epoch >= self.floor;
        let follows = self.held.as_ref().filter(|held| record.epoch <= held.epoch + 1);
        let tenure = follows.map_or(record.epoch, |held| held.tenure);
        match &self.held {
            // A release as unfit was not preceded by a demotion, so it must end the tenure.
            Some(held) if held.epoch == record.epoch && (is_mine || record.holder.is_none() && !held.is_unfit()) => {}
            Some(_) if is_mine && tenure != record.epoch => {
                self.suspend(context);
                self.begin(tenure);
            }
            _ => {
                self.end(context);
                if is_mine {
                    self.begin(record.epoch);
                }
            }
        }
        if let Some(held) = &mut self.held {
            held.follow_record(&self.record);
        }
    }

    fn begin(&mut self, tenure: u64) {
        let first = if Mutant::SuccessorSkipsSeal.active() { Step::Disk } else { Step::Close };
        self.held = Some(Held {
            epoch: self.record.epoch,
            tenure,
            stage: Stage::Ready(first),
            lease: None,
            is_open: false,
            durable: BTreeMap::new(),
            advancing: BTreeMap::new(),
            carried: Vec::new(),
            required: self.record.counted.keys().cloned().collect(),
            lost: Vec::new(),
            mirror: None,
            has_caught_up: false,
            counting: BTreeMap::new(),
            asked: None,
            told: None,
        });
    }

    pub(super) fn on_overtaken(&mut self, floor: u64, context: &mut Context<'_>) {
        self.floor = self.floor.max(floor);
        if self.held.as_ref().is_some_and(|held| held.epoch < self.floor) {
            self.end(context);
        }
    }

    /// Ends the tenure, because another node holds or has held the resource.
    fn end(&mut self, context: &mut Context<'_>) {
        let Some(held) = self.held.take() else { return };
        self.stopping.get_or_insert((held.lease.unwrap_or(context.now).min(context.now), false));
        let resource = context.resource.to_owned();
        if !Mutant::SessionsSurviveTenure.active() {
            context.actions.push(Action::End { resource, tenure: held.tenure });
        }
    }

    /// Closes client sessions with errors and stops services. The tenure may continue.
    fn suspend(&mut self, context: &mut Context<'_>) {
        let Some(held) = self.held.as_mut().filter(|held| held.is_open) else { return };
        held.is_open = false;
        self.stopping.get_or_insert((held.lease.unwrap_or(context.now).min(context.now), false));
        let (resource, tenure) = (context.resource.to_owned(), held.tenure);
        context.actions.push(Action::Suspend { resource, tenure });
    }

    /// Extends the lease to `ends`, if the renewal is for the held epoch.
    pub(super) fn renew(&mut self, epoch: u64, ends: Instant) {
        if let Some(held) = self.held.as_mut().filter(|held| held.epoch == epoch) {
            held.lease = held.lease.max(Some(ends));
        }
    }

    pub(super) fn on_lost(&mut self, node: &str, seed: &mut u64) {
        let volumes = self.record.generations.keys();
        let Some(held) = &mut self.held else { return };
        held.mirror.take_if(|replica| replica.node == node);
        held.has_caught_up &= self.record.holder.as_ref().is_some_and(|holder| holder.node != node);
        if !held.has_lost(node) {
            held.lost.push((node.to_owned(), volumes.map(|volume| (*volume, next_generation(seed))).collect()));
        }
    }

    pub(super) fn on_back(&mut self, node: &str) {
        if let Some(held) = &mut self.held {
            held.lost.retain(|(lost, _)| lost != node);
        }
    }

    pub(super) fn on_meets(&mut self, replica: Option<Grantee>, is_mirrored: bool, seed: &mut u64) {
        let Some(held) = &mut self.held else { return };
        let has_restarted =
            |it: &Grantee| held.counted_start(&self.record, &it.node).is_some_and(|start| start != it.incarnation);
        match replica {
            // The peer has lost its cache, so it must be dropped before it can rejoin the in-sync set.
            Some(replica) if has_restarted(&replica) => self.on_lost(&replica.node, seed),
            replica => held.mirror = replica.filter(|_| is_mirrored),
        }
    }

    /// Updates whether the local disks have caught up. UpToDate alone is not enough: they must have been compared with
    /// an in-sync replica.
    pub(super) fn on_own_state(&mut self, is_current: bool) {
        let Some(held) = &mut self.held else { return };
        let counts = |it: &Grantee| self.record.counted.contains_key(&it.node) && !held.has_lost(&it.node);
        held.has_caught_up = is_current && (held.has_caught_up || held.mirror.as_ref().is_some_and(counts));
    }

    pub(super) fn on_durable(&mut self, generations: &BTreeMap<u16, u64>) {
        let is_latest = *generations == self.record.current();
        if let Some(held) = self.held.as_mut().filter(|_| is_latest) {
            held.durable.clone_from(generations);
            held.carried.clear();
        }
    }

    pub(super) fn on_carries(&mut self, generations: BTreeMap<u16, u64>) {
        let is_new =
            |held: &&mut Held| held.has_judged_disk() && *held.carried.last().unwrap_or(&held.durable) != generations;
        if let Some(held) = self.held.as_mut().filter(is_new) {
            held.carried.push(generations);
        }
    }

    pub(super) fn on_done(&mut self, ticket: Ticket) {
        let Some(held) = &mut self.held else { return };
        let Stage::Doing(step, expected) = held.stage else { return };
        if expected != ticket {
            return;
        }
        held.is_open &= step != Step::Quiesce;
        held.stage = match step {
            Step::Close => Stage::Ready(Step::Disk),
            Step::Disk => held.stage,
            Step::Serve => Stage::Serving,
            Step::Quiesce => Stage::Quiet,
        };
    }

    /// Handles the result of the `Disk` step. `carried` is `None` if the disk has no consistent data.
    pub(super) fn on_disk(&mut self, ticket: Ticket, carried: Option<&BTreeMap<u16, u64>>) {
        let Some(held) = self.held.as_mut().filter(|held| held.stage == Stage::Doing(Step::Disk, ticket)) else {
            return;
        };
        let Some(carried) = carried.filter(|carried| self.record.fits(carried)) else {
            held.stage = Stage::Unfit;
            return;
        };
        let is_current = |(volume, id): (&u16, &u64)| carried[volume] & !1 == id & !1;
        let current = self.record.current();
        held.durable = if current.iter().all(is_current) { current } else { carried.clone() };
        held.stage = Stage::Ready(Step::Serve);
    }

    pub(super) fn on_release(&mut self) {
        let Some(held) = &mut self.held else { return };
        let is_rising = match held.stage {
            Stage::Ready(step) | Stage::Doing(step, _) => step != Step::Quiesce,
            Stage::Serving => true,
            Stage::Quiet | Stage::Unfit => false,
        };
        if is_rising {
            held.stage = Stage::Ready(Step::Quiesce);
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
    pub(super) fn settle(&mut self, context: &mut Context<'_>) {
        self.lapse(context);
        if let Some((since, is_killed @ false)) = &mut self.stopping
            && context.now >= *since + context.settings.self_stop_timeout
        {
            *is_killed = true;
            context.actions.push(Action::Kill { resource: context.resource.to_owned() });
        }
        if let Some(held) = &mut self.held {
            held.propose(&self.record, context);
            held.climb(&self.record, self.stopping.is_none(), context);
        }
    }

    /// Suspends serving one lease period after the lease has expired.
    fn lapse(&mut self, context: &mut Context<'_>) {
        let is_due = |held: &&mut Held| held.suspension(context.settings).is_some_and(|at| at <= context.now);
        let Some(held) = self.held.as_mut().filter(is_due) else { return };
        let is_leaving = matches!(held.stage, Stage::Ready(Step::Quiesce) | Stage::Doing(Step::Quiesce, _));
        held.stage = Stage::Ready(if is_leaving { Step::Quiesce } else { Step::Serve });
        self.suspend(context);
    }

    /// The next timer: the suspension after an expired lease, or the kill.
    pub(super) fn next_deadline(&self, settings: &Settings) -> Option<Instant> {
        let stop =
            self.stopping.filter(|(_, is_killed)| !is_killed).map(|(since, _)| since + settings.self_stop_timeout);
        stop.into_iter().chain(self.held.as_ref().and_then(|held| held.suspension(settings))).min()
    }

    /// Asserts all invariants.
    pub(super) fn check(&self) {
        let Some(held) = &self.held else { return };
        assert!(held.tenure <= held.epoch && held.epoch <= self.record.epoch, "an epoch that nobody granted");
        let is_required = |node: &String| held.required.contains(node) || held.told.is_none();
        assert!(
            self.record.counted.keys().all(is_required)
                || Mutant::ReplyWithoutRecordUpdate.active()
                || Mutant::ReplyBeforeRecordUpdate.active()
                || Mutant::FailedLocalDiskStaysInSync.active(),
            "{held:?}"
        );
        assert!(
            held.counting.keys().all(is_required) || Mutant::IgnoreJoiningReplica.active(),
            "a replica that may count is waited for"
        );
        assert!(
            held.counting.values().all(|(_, version)| *version == self.record.version),
            "an open proposal can commit"
        );
    }
}

impl Held {
    /// Resolves pending proposals against a newer version of the record.
    fn follow_record(&mut self, record: &Record) {
        self.counting.retain(|_, (_, version)| *version == record.version);
        if let Some(adopted) = self.carried.iter().position(|carried| *carried == record.current()) {
            self.durable = record.current();
            self.carried.drain(..=adopted);
        }
    }

    /// When sessions end, unless the lease is renewed before.
    fn suspension(&self, settings: &Settings) -> Option<Instant> {
        self.lease.filter(|_| self.is_open && !settings.freezes).map(|ends| ends + settings.timing.lease())
    }

    fn has_lost(&self, node: &str) -> bool {
        self.lost.iter().any(|(lost, _)| lost == node)
    }

    fn is_unfit(&self) -> bool {
        self.stage == Stage::Unfit
    }

    /// Whether the disk was verified as the in-sync copy. No other disk may get one of the record's generations.
    fn has_judged_disk(&self) -> bool {
        !self.durable.is_empty()
    }

    /// The incarnation of `node` that is in the in-sync set or has a pending `Count`.
    fn counted_start(&self, record: &Record, node: &str) -> Option<Incarnation> {
        record.counted.get(node).copied().or_else(|| self.counting.get(node).map(|(incarnation, _)| *incarnation))
    }

    /// Proposes the most urgent record change, and repeats it periodically, because a refused proposal gets no reply.
    fn propose(&mut self, record: &Record, context: &mut Context<'_>) {
        let wanted = self.wanted(record, context);
        if let Some(Entry::Count { replica, claim }) = &wanted
            && !Mutant::IgnoreJoiningReplica.active()
        {
            self.counting.insert(replica.node.clone(), (replica.incarnation, claim.version));
        }
        self.require(record, context);
        let Some(entry) = wanted else { return };
        let is_fresh = |(last, at): &(Entry, Instant)| {
            *last == entry && context.now.since(*at) < context.settings.timing.renewal()
        };
        if self.asked.as_ref().is_some_and(is_fresh) {
            return;
        }
        self.asked = Some((entry.clone(), context.now));
        if let (Entry::Drop { generations, .. }, true) = (&entry, Mutant::GenerationBeforeRecordUpdate.active()) {
            let resource = context.resource.to_owned();
            context.actions.push(Action::Advance { resource, generations: generations.clone() });
        }
        context.actions.push(Action::Propose { resource: context.resource.to_owned(), entry });
    }

    fn wanted(&self, record: &Record, context: &Context<'_>) -> Option<Entry> {
        record.holder.as_ref()?;
        let claim = Claim { epoch: self.epoch, incarnation: context.incarnation, version: record.version };
        match self.stage {
            Stage::Unfit => return Some(Entry::Release { claim, is_unfit: true }),
            Stage::Quiet => return Some(Entry::Release { claim, is_unfit: false }),
            _ if !self.has_judged_disk() => return None,
            _ => {}
        }
        let can_go = |node: &String| {
            let is_overlooked = Mutant::ReplyWithoutRecordUpdate.active()
                || Mutant::FailedLocalDiskStaysInSync.active() && node == context.node;
            self.counted_start(record, node).is_some()
                && record.counted.keys().any(|other| other != node)
                && !is_overlooked
        };
        // If both replicas are lost, keep the one that failed last.
        if let Some((node, generations)) = self.lost.iter().find(|(node, _)| can_go(node)) {
            let generations = if node == context.node { BTreeMap::new() } else { generations.clone() };
            return Some(Entry::Drop { claim, node: node.clone(), generations });
        }
        if self.durable != record.current() {
            return None;
        }
        let is_new = |replica: &Grantee| !record.counted.contains_key(&replica.node) && !self.has_lost(&replica.node);
        let own = record.holder.as_ref().filter(|own| self.has_caught_up && is_new(own));
        // Before the local disk rejoins the set, the record must forget the generation in which it was dropped.
        if let Some(carried) = self.carried.last().filter(|_| own.is_some() || self.required.iter().eq([context.node]))
        {
            return Some(Entry::Adopt { claim, generations: carried.clone() });
        }
        if let Some(replica) = self.mirror.as_ref().filter(|it| is_new(it)).or(own).cloned() {
            return Some(Entry::Count { claim, replica });
        }
        let has_parents = record.generations.values().any(|fork| !fork.parents.is_empty());
        has_parents.then_some(Entry::Bumped { claim })
    }

    /// Updates `required`, and sends the data path any new generations and permit.
    fn require(&mut self, record: &Record, context: &mut Context<'_>) {
        let resource = || context.resource.to_owned();
        let current = record.current();
        let mut target: BTreeSet<String> = record.counted.keys().chain(self.counting.keys()).cloned().collect();
        if self.has_judged_disk() && self.durable != current && self.advancing != current {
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
        let may_serve = self.has_judged_disk() && record.holder.is_some();
        if let Some(ends) = self.lease.filter(|_| may_serve) {
            let permit = Permit { epoch: self.epoch, tenure: self.tenure, ends, counted: self.required.clone() };
            if self.told.as_ref() != Some(&permit) {
                self.told = Some(permit.clone());
                context.actions.push(Action::Permit { resource: resource(), permit });
            }
        }
    }

    /// Starts the next step if its preconditions hold.
    fn climb(&mut self, record: &Record, has_stopped: bool, context: &mut Context<'_>) {
        let Stage::Ready(step) = self.stage else { return };
        let is_live = self.lease.is_some_and(|ends| context.now < ends);
        if step == Step::Serve && !(is_live && has_stopped && self.durable == record.current()) {
            return;
        }
        self.is_open |= step == Step::Serve;
        *context.tickets += 1;
        let ticket = Ticket(*context.tickets);
        self.stage = Stage::Doing(step, ticket);
        let resource = context.resource.to_owned();
        context.actions.push(Action::Begin { ticket, resource, epoch: self.epoch, step });
    }
}
