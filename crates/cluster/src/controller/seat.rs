//! Per-resource lease state: passes the holder's actions to the local replicas, and their events to the holder.
//!
//! A promotion is a sequence of steps, which the replica performs. A failed step is retried after a delay while the
//! grant is valid.
//!
//! `cluster::grants` decides which step is due.

use std::collections::BTreeMap;
use std::time::Duration;

use super::orders::{Caller, Purpose};
use super::volumes::{Acquaintance, Facts, Order, Word};
use super::{Action, Controller, Force, Level};
use crate::agent::{Answer, Call};
use crate::effective::{SERVING, diskless, has_grants, resource_of};
use crate::grants::{self, Grantee, HolderAction, HolderEvent, Permit, Step};
use crate::state::Entry;
use crate::status::code;
use shimai_model::ids::Ticket;
use shimai_model::member::Introduction;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

mod comparison;

/// How long to wait before a step that has failed is tried again.
const AGAIN: Duration = Duration::from_millis(200);

/// The longest time that a newly attached disk needs to report its full state. A disk that is still unusable then is
/// not the in-sync copy.
const SETTLING: Duration = Duration::from_secs(1);

/// How much later than the leader this node may see the grant for a promotion. After that, the grant has gone to
/// another node, and a call that kept waiting would block planning on every leader.
const GRANT_LAG_MAX: Duration = Duration::from_secs(3);

/// How long a forcibly promoted replica waits for its grant. It covers another holder's lease and a few elections.
pub const FORCE_PATIENCE: Duration = Duration::from_secs(10);

/// The controller's state for one replicated resource on this node.
#[derive(Debug, Default)]
pub(super) struct Seat {
    /// Whether the resource is up on this node.
    is_up: bool,
    /// The service's name if the resource has no grants. An operator then promotes it, and the plan follows.
    watched: Option<String>,
    /// Whether the promotion is complete and the replica serves clients.
    is_serving: bool,
    /// Since when the replica is Primary without a grant.
    ungranted: Option<Instant>,
    /// Whether this replica is in the in-sync set. Stored so that it can be sent when the replica is up.
    standing: Option<bool>,
    permit: Option<Permit>,
    /// The value of `standing` that was last sent to the replica.
    told_standing: Option<bool>,
    acquainted: Option<Acquaintance>,
    /// Since when the disks wait to be compared with the other in-sync copy.
    uncompared_since: Option<Instant>,
    /// The generations that the grant record requires and that are not yet reported as durable.
    advancing: Option<BTreeMap<u16, u64>>,
    /// The running step, with its ticket and grant epoch.
    step: Option<(Ticket, u64, Step)>,
    /// When to retry the step, if it failed.
    retry: Option<Instant>,
    /// The `Disk` step that is waiting for the disks' generations, and since when.
    looking: Option<(Ticket, Instant)>,
    /// The other replica, while it is connected.
    met: Option<Grantee>,
    /// Whether the peer was lost after the last `Facts`, so that their peer state is stale.
    is_outdated: bool,
    /// When the local disk was lost under the current grant. Replies wait until it leaves the in-sync set, which the
    /// last copy never does.
    lost_disk: Option<Instant>,
    /// The `promote` calls that wait for the replica to serve. `demoting` has the calls that wait for it to stop.
    promoting: Vec<Caller>,
    demoting: Vec<i64>,
}

impl Controller {
    /// Runs an operation of the built-in `volume` agent.
    pub(super) fn run_volume(&mut self, number: i64, call: Call) {
        let resource = resource_of(&call.service, &call.parameters);
        let caller = Caller { number, asked: self.now, patience: call.timeout };
        let seat = self.seats.entry(resource.clone()).or_default();
        let answer = match call.operation.as_str() {
            "monitor" => {
                // A forcibly promoted replica may serve before the plan promotes it. That is not a monitor failure.
                let asks_for_role =
                    call.interval.is_zero() || call.meta.get("role").is_some_and(|role| role == "Promoted");
                Some(Answer::of(match (seat.is_up, seat.is_serving && asks_for_role) {
                    (false, _) => code::NOT_RUNNING,
                    (true, false) => code::OK,
                    (true, true) => code::PROMOTED,
                }))
            }
            "start" => {
                let has_grants = has_grants(&call.parameters);
                seat.watched = (!has_grants).then_some(call.service);
                self.order_for(Purpose::Start(caller), resource, Order::Start { has_grants });
                None
            }
            "stop" => {
                (seat.is_up, seat.is_serving) = (false, false);
                if seat.watched.is_none() {
                    // There may be a promotion that the plan does not know of. The resource needs a new one after it
                    // starts again.
                    self.order(&resource, Order::Abdicate);
                    self.tell_holder(HolderEvent::Release { resource: resource.clone() });
                }
                // The disk state is not valid for the next start.
                self.facts.remove(&resource);
                self.order_for(Purpose::Call(caller), resource, Order::Stop);
                None
            }
            // The caller does not know yet that the resource was stopped.
            "promote" | "demote" if !seat.is_up => Some(Answer::of(code::NOT_RUNNING)),
            "demote" if seat.watched.is_some() => {
                self.order_for(Purpose::Call(caller), resource, Order::StepDown);
                None
            }
            "promote" if seat.watched.is_some() && !seat.is_serving => {
                Some(Answer::because(code::FAILED, "its peer runs kernel DRBD, so only `shimai primary` promotes it"))
            }
            "promote" => {
                seat.promoting.push(caller);
                None
            }
            "demote" => {
                seat.demoting.push(number);
                self.tell_holder(HolderEvent::Release { resource });
                None
            }
            "notify" | "validate-all" => Some(Answer::of(code::OK)),
            _ => Some(Answer::of(code::UNIMPLEMENTED)),
        };
        if let Some(answer) = answer {
            self.end_call(number, answer);
        }
    }

    /// Marks a resource as up, and sends it the state that was decided earlier.
    pub(super) fn on_begun(&mut self, resource: &str) {
        let seat = self.seats.entry(resource.to_owned()).or_default();
        (seat.is_up, seat.told_standing, seat.acquainted) = (true, None, None);
        seat.uncompared_since = seat.watched.is_none().then_some(self.now);
        if let Some(permit) = seat.permit.clone() {
            self.order(resource, Order::Permit(permit));
        }
        self.look_at_disks(resource);
    }

    /// The tenure in which this node serves the volume named in the call's `volume` parameter.
    pub(super) fn tenure_for(&self, call: &Call) -> Option<u64> {
        let resource = call.parameters.get("volume")?.split('/').next()?;
        let seat = self.seats.get(resource).filter(|seat| seat.watched.is_none())?;
        Some(seat.permit.as_ref()?.tenure)
    }

    /// Disconnects the serving replicas from a node that the cluster declared lost, so that they do not wait for their
    /// own timeouts.
    pub(super) fn part_from(&mut self, node: &str) {
        // A daemon that restarts quickly may reconnect before the log reports its previous incarnation as lost.
        let lost = self.state.status.nodes.get(node).filter(|it| !it.is_member).and_then(|it| it.daemon);
        let has_met =
            |seat: &Seat| seat.met.as_ref().is_some_and(|met| met.node == node && Some(met.incarnation) == lost);
        for resource in self.resources(|seat| seat.is_serving && has_met(seat)) {
            self.order(&resource, Order::Part { keeps_secondary: false });
        }
    }

    fn resources(&self, is_meant: impl Fn(&Seat) -> bool) -> Vec<String> {
        self.seats.iter().filter(|(_, seat)| is_meant(seat)).map(|(resource, _)| resource.clone()).collect()
    }

    pub(super) fn tell_holder(&mut self, event: HolderEvent) {
        let mut actions = Vec::new();
        self.holder.handle(self.now, &self.state, event, &mut actions);
        actions.into_iter().for_each(|action| self.follow_holder(action));
    }

    fn follow_holder(&mut self, action: HolderAction) {
        match action {
            HolderAction::Renew(renewal) => self.actions.push(Action::Renew(renewal)),
            HolderAction::Silence => self.log(Level::Warn, "no lease was renewed for half of the lease period"),
            HolderAction::Propose { resource, entry: grants::Entry::Count { claim, replica } } => {
                // A replica that was lost before the permit included it lacks the writes acknowledged in between.
                let order = Order::Vouch { node: replica.node.clone() };
                self.order_for(Purpose::Count(grants::Entry::Count { claim, replica }), resource, order);
            }
            HolderAction::Propose { resource, entry: entry @ grants::Entry::Drop { .. } } => {
                // The holder repeats the proposal for as long as it needs it.
                self.actions.push(Action::Propose(Box::new(Entry::Grant { resource, entry })));
            }
            HolderAction::Propose { resource, entry } => {
                self.actions.push(Action::Insist(Box::new(Entry::Grant { resource, entry })))
            }
            HolderAction::Standing { resource, is_counted } => {
                self.seats.entry(resource).or_default().standing = Some(is_counted);
            }
            HolderAction::Permit { resource, permit } => {
                let seat = self.seats.entry(resource.clone()).or_default();
                let counts = |permit: &Permit| permit.counted.contains(&self.node);
                if seat.permit.replace(permit.clone()).is_some_and(|former| !counts(&former)) && counts(&permit) {
                    seat.lost_disk = None;
                }
                self.order(&resource, Order::Permit(permit));
            }
            HolderAction::Begin { ticket, resource, epoch, step } => self.begin_step(ticket, resource, epoch, step),
            HolderAction::Advance { resource, generations } => {
                self.seats.entry(resource.clone()).or_default().advancing = Some(generations.clone());
                self.order(&resource, Order::Advance(generations));
            }
            HolderAction::Suspend { resource, .. } | HolderAction::End { resource, .. } => self.abdicate(resource),
            HolderAction::Kill { resource } => {
                self.log(
                    Level::Error,
                    format!("{resource}: a dependent service has not stopped although the lease expired"),
                );
            }
        }
    }

    fn begin_step(&mut self, ticket: Ticket, resource: String, epoch: u64, step: Step) {
        self.log(Level::Info, format!("{resource}: grant {epoch}: {step:?}"));
        let seat = self.seats.entry(resource.clone()).or_default();
        (seat.step, seat.retry, seat.looking) = (Some((ticket, epoch, step)), None, None);
        let order = match step {
            Step::Disk => {
                seat.looking = Some((ticket, self.now));
                return self.look_at_disks(&resource);
            }
            Step::Close => Order::Part { keeps_secondary: self.carries_the_record(&resource) },
            Step::Serve => Order::Serve,
            Step::Quiesce => Order::StepDown,
        };
        self.order_for(Purpose::Step(ticket), resource, order);
    }

    /// Whether the local disks have the record's current generations. If so, the peer need not reconnect to learn of a
    /// new one.
    fn carries_the_record(&self, resource: &str) -> bool {
        let carried = self.facts.get(resource).and_then(Facts::carried);
        let plain = |generations: &BTreeMap<u16, u64>| generations.values().map(|id| id & !1).collect::<Vec<_>>();
        let record = self.state.grants.record(resource).map(|record| plain(&record.current()));
        record.is_some() && record == carried.as_ref().map(plain)
    }

    pub(super) fn on_stepped(&mut self, ticket: Ticket, resource: &str, result: Result<(), String>) {
        let Err(why) = result else { return self.tell_holder(HolderEvent::Done { ticket }) };
        let Some(seat) = self.seats.get_mut(resource) else { return };
        if let Some((.., step)) = seat.step.filter(|(current, ..)| *current == ticket) {
            seat.retry = Some(self.now + AGAIN);
            self.log(Level::Warn, format!("{resource}: {step:?} failed and will be retried: {why}"));
        }
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.seats.values().filter_map(|seat| seat.retry).min()
    }

    fn retry_step(&mut self, resource: &str) {
        let Some(seat) = self.seats.get_mut(resource) else { return };
        let Some((ticket, epoch, step)) = seat.retry.take_if(|at| *at <= self.now).and(seat.step) else { return };
        if step == Step::Serve {
            // The peer may still claim to be Primary although its grant has ended.
            self.order(resource, Order::Part { keeps_secondary: true });
        }
        self.begin_step(ticket, resource.to_owned(), epoch, step);
    }

    /// Completes a waiting `Disk` step once the disks have reported their generations, or releases the grant if there
    /// is no disk.
    fn look_at_disks(&mut self, resource: &str) {
        let Some(seat) = self.seats.get_mut(resource) else { return };
        if !seat.is_up {
            // The grant arrived after the stop, and would block a grant to the other node.
            if seat.looking.take_if(|(_, since)| self.now.since(*since) >= GRANT_LAG_MAX).is_some() {
                self.release_for_want_of_disk(resource);
            }
            return;
        }
        if let Some((_, since)) = seat.looking.as_mut().filter(|_| seat.uncompared_since.is_some()) {
            *since = self.now;
            return;
        }
        // Wait while a generation is being written, or the disk would be mistaken for a different one.
        let Some(facts) = self.facts.get(resource).filter(|facts| facts.is_settled()) else { return };
        let Some(record) = self.state.grants.record(resource) else { return };
        let carried = facts.carried_as(record);
        let is_certain = |since: Instant| carried.is_some() || self.now.since(since) >= SETTLING;
        let seat = self.seats.get_mut(resource);
        let looked = seat.and_then(|seat| seat.looking.take_if(|(_, since)| is_certain(*since)));
        if looked.is_some() && facts.lacks_disk() && record.before_force.is_none() {
            // Do not report a missing disk as a wrong disk, which would mark this node unfit until it restarts.
            self.release_for_want_of_disk(resource);
        } else if let Some((ticket, _)) = looked {
            if carried.as_ref().is_none_or(|carried| !record.fits(carried)) {
                self.log(
                    Level::Error,
                    format!(
                        "{resource}: the local disk is not the in-sync copy: it has generations {carried:x?} \
                         instead of {:x?}",
                        record.generations
                    ),
                );
            }
            self.tell_holder(HolderEvent::Disk { ticket, carried });
        }
    }

    fn release_for_want_of_disk(&mut self, resource: &str) {
        self.fail_promotions(Some(resource), "it has no disk on this node");
        self.tell_holder(HolderEvent::Release { resource: resource.to_owned() });
    }

    /// Fails the waiting `promote` calls of one resource, or of all if `resource` is `None`.
    pub(super) fn fail_promotions(&mut self, resource: Option<&str>, why: &str) {
        let meant = self.seats.iter_mut().filter(|(name, _)| resource.is_none_or(|resource| resource == *name));
        for Caller { number, .. } in meant.flat_map(|(_, seat)| seat.promoting.drain(..)).collect::<Vec<_>>() {
            self.end_call(number, Answer::because(code::FAILED, why));
        }
    }

    /// Demotes a forced Primary whose grant never came because the leader refused or missed the request. Such a Primary
    /// answers no requests and blocks its peer.
    fn end_vain_force(&mut self, resource: &str) {
        let Some(seat) = self.seats.get_mut(resource) else { return };
        let is_primary = seat.watched.is_none() && self.facts.get(resource).is_some_and(|facts| facts.is_serving);
        seat.ungranted =
            (is_primary && self.holder.epoch(resource).is_none()).then(|| seat.ungranted.unwrap_or(self.now));
        if seat.ungranted.take_if(|since| self.now.since(*since) >= FORCE_PATIENCE).is_some() {
            self.log(Level::Warn, format!("{resource}: this node is Primary without a grant, and demotes itself"));
            self.abdicate(resource.to_owned());
        }
    }

    fn abdicate(&mut self, resource: String) {
        let seat = self.seats.entry(resource.clone()).or_default();
        (seat.permit, seat.step, seat.looking) = (None, None, None);
        self.order_for(Purpose::Abdication, resource, Order::Abdicate);
    }

    pub(super) fn on_word(&mut self, word: Word) {
        match word {
            Word::Lost { resource, node } => {
                let seat = self.seats.entry(resource.clone()).or_default();
                (seat.met, seat.is_outdated) = (None, true);
                seat.lost_disk = seat.lost_disk.or((node == self.node).then_some(self.now));
                self.tell_holder(HolderEvent::Lost { resource, node });
            }
            Word::Back { resource, node } => self.tell_holder(HolderEvent::Back { resource, node }),
            Word::Overtaken { resource, floor } => {
                self.log(Level::Warn, format!("{resource}: the peer reports that another node holds grant {floor}"));
                self.tell_holder(HolderEvent::Overtaken { resource, floor });
            }
            Word::Facts { resource, facts } => self.on_facts(resource, facts),
        }
    }

    fn on_facts(&mut self, resource: String, facts: Facts) {
        let had_data = self.facts.insert(resource.clone(), facts.clone()).is_some_and(|former| !former.lacks_data());
        if had_data && facts.lacks_data() && !facts.is_serving && self.holder.epoch(&resource).is_some() {
            // The generation that it had to write before serving may be lost with the disk.
            self.release_for_want_of_disk(&resource);
        }
        self.look_at_disks(&resource);
        let seat = self.seats.entry(resource.clone()).or_default();
        seat.is_outdated = false;
        let generations = facts.volumes.iter().map(|(number, volume)| Some((*number, volume.generation?)));
        let generations: Option<BTreeMap<u16, u64>> = generations.collect();
        let is_there = |wanted: &mut BTreeMap<u16, u64>| {
            let has = |(number, wanted): (&u16, &u64)| {
                generations.as_ref().and_then(|found| found.get(number)).is_some_and(|found| found & !1 == wanted & !1)
            };
            wanted.iter().all(has)
        };
        if let Some(generations) = seat.advancing.take_if(is_there) {
            self.tell_holder(HolderEvent::Durable { resource: resource.clone(), generations });
        }
        self.follow_peer(&resource);
    }

    /// Reports the peer replica's state to the holder. It runs repeatedly, because the grant may be newer than the
    /// connection and the log may not have the peer's incarnation yet. Duplicate reports have no effect.
    fn follow_peer(&mut self, resource: &str) {
        if let Some(generations) = self.facts.get(resource).filter(|facts| facts.is_serving).and_then(Facts::carried) {
            self.tell_holder(HolderEvent::Carries { resource: resource.to_owned(), generations });
        }
        let Some(facts) = self.facts.get(resource).filter(|facts| !facts.volumes.is_empty()) else { return };
        let (is_connected, is_mirrored) =
            (facts.volumes.values().all(|volume| volume.is_connected), facts.is_mirrored());
        let replica = self.other_replica(facts).filter(|_| is_connected);
        let is_current = Some(facts.is_serving && facts.is_current()).filter(|it| !it || facts.is_settled());
        let Some(seat) = self.seats.get_mut(resource).filter(|seat| !seat.is_outdated) else { return };
        seat.met.clone_from(&replica);
        self.tell_holder(HolderEvent::Meets { resource: resource.to_owned(), replica, is_mirrored, is_current });
    }

    /// The peer node with its latest incarnation.
    fn other_replica(&self, facts: &Facts) -> Option<Grantee> {
        let node = facts.peer.clone()?;
        Some(Grantee { incarnation: self.state.start_of(&node)?, node })
    }

    /// Builds the request to the leader for a forced promotion of the local data. `None` if a local disk is not
    /// consistent.
    #[must_use]
    pub fn force(&self, resource: &str) -> Option<Force> {
        let found = self.facts.get(resource)?.carried()?;
        let record = self.state.grants.record(resource);
        let others = record.iter().flat_map(|record| record.counted.keys()).filter(|node| **node != self.node);
        Some(Force { resource: resource.to_owned(), node: self.node.clone(), lost: others.cloned().collect(), found })
    }

    /// Sends each running replica its in-sync status and its cluster handshake data from the log.
    pub(super) fn tell_resources(&mut self) {
        // Entries from before this incarnation may be outdated. Once the log shows this incarnation, they have all been
        // applied.
        let own = self.state.members.get(&self.node).and_then(|member| member.incarnation);
        let is_certain = own == Some(self.incarnation);
        for resource in self.resources(|seat| seat.is_up && seat.watched.is_none()) {
            self.settle_comparison(&resource, is_certain);
            let known = self.acquaintance(&resource);
            let seat = self.seats.get_mut(&resource).expect("it has just been seen");
            let is_due = is_certain && seat.uncompared_since.is_none();
            let standing = seat.standing.filter(|standing| is_due && seat.told_standing != Some(*standing));
            let is_new = seat.acquainted.as_ref() != Some(&known);
            seat.told_standing = standing.or(seat.told_standing);
            seat.acquainted = Some(known.clone());
            // Send this first, because it takes effect only while no peer is connected.
            if let Some(counts) = standing {
                self.order(&resource, Order::Standing(counts));
            }
            if is_new {
                self.order(&resource, Order::Acquaint(known));
            }
        }
    }

    fn acquaintance(&self, resource: &str) -> Acquaintance {
        let record = self.state.grants.record(resource);
        let epoch = record.map_or(0, |record| record.epoch);
        let counted = record.iter().flat_map(|record| record.counted.keys().cloned()).collect();
        let own = Introduction {
            charter: self.sight.charter,
            resource: resource.to_owned(),
            node: self.node.clone(),
            incarnation: self.incarnation,
            epoch: self.holder.epoch(resource),
            // Entries are durable before they are applied, so this survives a restart.
            floor: if Mutant::ForgetSeal.active() { 0 } else { epoch },
        };
        let starts = self.state.members.iter().filter_map(|(name, member)| Some((name.clone(), member.incarnation?)));
        Acquaintance { own, starts: starts.collect(), epoch, counted }
    }

    /// Runs the pending work of each resource: agent calls, retries, and disk and peer checks.
    pub(super) fn settle_seats(&mut self) {
        for resource in self.resources(|_| true) {
            self.answer_callers(&resource);
            self.tell_of_disk(&resource);
            self.retry_step(&resource);
            self.end_vain_force(&resource);
            self.look_at_disks(&resource);
            self.follow_peer(&resource);
        }
    }

    fn holds(&self, resource: &str) -> bool {
        self.state.grants.record(resource).is_some_and(|record| record.is_held_by(&self.node, self.incarnation))
    }

    fn answer_callers(&mut self, resource: &str) {
        let is_held = self.holds(resource);
        let Some(seat) = self.seats.get_mut(resource) else { return };
        let may_serve = is_held || seat.watched.is_some();
        seat.is_serving = may_serve && self.facts.get(resource).is_some_and(|facts| facts.is_serving);
        if seat.is_serving {
            self.ended.extend(seat.promoting.drain(..).map(|call| (call.number, Answer::of(code::OK))));
        }
        let limit = if may_serve { Duration::MAX } else { GRANT_LAG_MAX };
        let late = seat.promoting.extract_if(.., |call| self.now.since(call.asked) >= call.patience.min(limit));
        self.ended.extend(
            late.map(|call| (call.number, Answer::none("the volume is not granted to this node, or not served yet"))),
        );
        // A replica that is not Primary may still be in the middle of a promotion.
        if !is_held || !seat.is_serving && self.holder.epoch(resource).is_none() {
            self.ended.extend(seat.demoting.drain(..).map(|number| (number, Answer::of(code::OK))));
        }
        if let Some(service) = &seat.watched {
            let (name, score) = (format!("master-{service}"), seat.is_serving.then(|| SERVING.to_owned()));
            self.announce(&name, score);
        }
    }

    /// Ends the tenure if the last in-sync copy has lost its disk, and publishes whether this node is barred from
    /// promotion. The next tenure starts when the disk is back.
    fn tell_of_disk(&mut self, resource: &str) {
        let is_held = self.holds(resource);
        let Some(seat) = self.seats.get_mut(resource) else { return };
        seat.lost_disk.take_if(|_| !is_held);
        let is_last = self.state.grants.record(resource).is_some_and(|record| record.counted.keys().eq([&self.node]));
        let lacks_data = seat.is_up && self.facts.get(resource).is_some_and(Facts::lacks_data);
        let is_diskless =
            if is_held { is_last && seat.lost_disk.is_some() } else { lacks_data && seat.standing == Some(true) };
        // A plan demotes the volume in the proper order, but only if it knows of the promotion.
        let is_overdue = |since: Instant| is_last && self.now.since(since) >= self.timing.lease() * 2;
        if seat.lost_disk.is_some_and(|since| !seat.is_serving || is_overdue(since)) {
            self.release_for_want_of_disk(resource);
        }
        let is_barred = is_diskless || self.must_not_take_over(resource);
        self.announce(&diskless(resource), is_barred.then(|| "true".to_owned()));
    }
}

#[cfg(test)]
mod tests;
