//! The controller's side of a multi-copy resource: sends the grant view to the replica, and acts on its report.
//!
//! The lease and the promotion steps are those of a two-copy resource. The view replaces `SetInSync`, `SetHandshake` and
//! `Advance`, and the report replaces the replica's events. So a replica that runs other rules than the record names gets
//! no cluster handshake, does not connect, and is never promoted.
//!
//! `grants::CopyTracker` decides the changes of the in-sync set.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use super::{DISK_REPORT_TIMEOUT, GRANT_LAG_MAX};
use crate::catalog::is_online;
use crate::controller::orders::WaitingCall;
use crate::controller::volumes::HandshakeData;
use crate::controller::{Action, Controller, LogLevel};
use crate::grants::{CopyTracker, HandOver, HolderEvent, TrackerAction, TrackerInput};
use crate::scheduler::effective::copies::has_ready_successor;
use crate::scheduler::effective::diskless_attribute;
use crate::state::grants::reach::Reach;
use crate::state::{ClusterState, MembershipEpoch};
use shimai_model::copies::{CopyReport, DiskFitness, GrantView};
use shimai_model::time::{Instant, earlier};

/// The views that the caller has not taken yet.
#[derive(Debug, Default)]
pub(in crate::controller) struct GrantViews {
    /// The number of the latest view of any resource. It is never reset, so a report of a stopped replica matches no view.
    pub(super) last_number: u64,
    changed: BTreeMap<String, Option<GrantView>>,
}

/// What a grant view depends on besides the applied log.
#[derive(Debug, PartialEq, Eq)]
struct LocalFacts {
    voter_epoch: MembershipEpoch,
    grant_epoch: Option<u64>,
    joining: Option<String>,
    /// The members of the in-sync set that the Primary cannot reach.
    unreachable: Vec<String>,
    asks_for_reach: bool,
}

/// The state of one resource under the multi-copy rules.
#[derive(Debug, Default)]
pub(super) struct MultiCopyState {
    /// True from the `start` call to the `stop` call. A report at any other time is from a stopped replica.
    is_started: bool,
    /// When the resource came up.
    up_at: Instant,
    view: Option<GrantView>,
    /// The applied log and the facts that `view` was built from.
    view_state: Weak<ClusterState>,
    view_facts: Option<LocalFacts>,
    report: Option<CopyReport>,
    tracker: CopyTracker,
    hand_over: HandOver,
    /// The epoch of a grant that this node cannot use, and since when.
    unusable_grant: Option<(u64, Instant)>,
}

impl MultiCopyState {
    pub(super) fn on_start(&mut self) {
        self.is_started = true;
    }

    pub(super) fn forget_report(&mut self) {
        self.report = None;
    }

    /// Makes the replica get a new view, because it may be a new replica.
    pub(super) fn on_up(&mut self, now: Instant) {
        (self.up_at, self.view, self.unusable_grant) = (now, None, None);
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        earlier(self.tracker.next_deadline(), self.hand_over.next_deadline())
    }

    /// Whether a running replica has yet to report, to use its grant, or as Primary to open its reply gate.
    pub(super) fn is_busy(&self) -> bool {
        self.unusable_grant.is_some()
            || self.report.as_ref().is_none_or(|report| report.primary_epoch.is_some() && !report.is_gate_open)
    }

    /// Whether a `promote` call may end, given that the replica is Primary. Services should not start while writes wait
    /// for a catch-up, but a long one must not fail the promotion and start it again.
    pub(super) fn may_end_promotion(&self, now: Instant, call: &WaitingCall) -> bool {
        // The plan that moves the role of a cut-off Primary waits for this call.
        let is_cut_off = matches!(self.hand_over.reach(), Some(Reach::CutOff(_)));
        is_cut_off
            || self.report.as_ref().is_none_or(|report| report.is_gate_open)
            || now.since(call.started_at) >= call.timeout / 2
    }

    /// The report, if the replica made it under the latest view.
    fn current_report(&self) -> Option<&CopyReport> {
        let number = self.view.as_ref()?.number;
        self.report.as_ref().filter(|report| report.view_number == number)
    }
}

impl Controller {
    /// Returns the views that have changed, by resource. `None` means that the resource has stopped, or has no multi-copy
    /// record any more. Call this after every [`handle`](Self::handle).
    pub fn take_grant_views(&mut self) -> Vec<(String, Option<GrantView>)> {
        std::mem::take(&mut self.grant_views.changed).into_iter().collect()
    }

    /// Stores the report of a multi-copy replica. It takes effect at the next [`Event::Poll`](crate::controller::Event::Poll).
    pub fn on_copy_report(&mut self, resource: &str, report: CopyReport) {
        self.poll_scope.touch(resource);
        if let Some(resource_state) = self.resource_states.get_mut(resource).filter(|it| it.multi_copy.is_started) {
            resource_state.multi_copy.report = Some(report);
        }
    }

    /// True if the grant record or the running replica follows the multi-copy rules.
    pub(in crate::controller) fn is_multi_copy(&self, resource: &str) -> bool {
        self.state.grants.copies(resource).is_some()
            || self.resource_states.get(resource).is_some_and(|it| it.multi_copy.report.is_some())
    }

    /// Whether the replica could serve. `None` until it has applied the latest view.
    pub(in crate::controller) fn has_usable_source(&self, resource: &str) -> Option<bool> {
        Some(self.resource_states.get(resource)?.multi_copy.current_report()?.disk == DiskFitness::Usable)
    }

    /// Forgets the report and withdraws the view of a resource that stops. The tracker stays, because a proposal may be open.
    pub(super) fn stop_multi_copy(&mut self, resource: &str) {
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        (resource_state.multi_copy.is_started, resource_state.multi_copy.report) = (false, None);
        self.publish_view(resource);
    }

    /// Runs the tracker, and then updates the view, which the tracker may have changed.
    pub(super) fn settle_multi_copy(&mut self, resource: &str) {
        let is_outage = self.is_recovering_from_outage();
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        let MultiCopyState { tracker, hand_over, report, .. } = &mut resource_state.multi_copy;
        let input = TrackerInput {
            now: self.now,
            timing: self.timing.unextended(),
            node: &self.node,
            incarnation: self.incarnation,
            state: &self.state,
            resource,
            epoch: self.holder.epoch(resource),
            report: report.as_ref(),
        };
        let action = tracker.settle(&input);
        let hands_over = hand_over.settle(&input, is_outage, || has_ready_successor(input.state, resource));
        let reach = hand_over.reach();
        if self.state.grants.copies(resource).is_some() {
            self.propose_attribute(&Reach::attribute(resource), reach.map(|reach| reach.to_string()));
        }
        if hands_over {
            self.log(LogLevel::Warn, format!("{resource}: this node reaches too few copies, and gives up the role"));
            self.fail_promotions(Some(resource), "it reaches too few copies from this node");
            self.drive_holder(HolderEvent::Release { resource: resource.to_owned() });
        }
        match action {
            Some(TrackerAction::Propose(entry)) => self.actions.push(Action::Propose(entry)),
            Some(TrackerAction::Release) => self.release_diskless(resource),
            None => {}
        }
        self.publish_view(resource);
    }

    /// Queues the current view, unless it equals the last one.
    fn publish_view(&mut self, resource: &str) {
        let Some(resource_state) = self.resource_states.get(resource) else { return };
        let MultiCopyState { view, view_state, view_facts, .. } = &resource_state.multi_copy;
        let facts = self.local_facts(resource);
        // Most passes change nothing, and a view is expensive to build.
        let is_current = view.is_some() && view_state.as_ptr() == Arc::as_ptr(&self.state) && *view_facts == facts;
        if !is_current {
            self.rebuild_view(resource, facts);
        }
        let state = self.resource_states.get_mut(resource).map(|it| &mut it.multi_copy);
        if let Some(MultiCopyState { view: Some(view), tracker, .. }) = state {
            tracker.on_view(view.number);
        }
    }

    fn rebuild_view(&mut self, resource: &str, facts: Option<LocalFacts>) {
        let mut view = facts.as_ref().and_then(|facts| self.grant_view(resource, facts));
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        let MultiCopyState { view: last, view_state, view_facts, .. } = &mut resource_state.multi_copy;
        (*view_state, *view_facts) = (Arc::downgrade(&self.state), facts);
        if let Some((view, last)) = view.as_mut().zip(last.as_ref()) {
            view.number = last.number;
        }
        if view != *last {
            if let Some(view) = &mut view {
                self.grant_views.last_number += 1;
                view.number = self.grant_views.last_number;
            }
            self.grant_views.changed.insert(resource.to_owned(), view.clone());
            *last = view;
        }
    }

    /// This node's part of the view. `None` unless the resource is up and has a multi-copy record.
    fn local_facts(&self, resource: &str) -> Option<LocalFacts> {
        let record = self.state.grants.copies(resource).and_then(|_| self.state.grants.record(resource))?;
        let resource_state =
            self.resource_states.get(resource).filter(|it| it.is_up && it.unprotected_service.is_none())?;
        let MultiCopyState { tracker, hand_over, .. } = &resource_state.multi_copy;
        Some(LocalFacts {
            voter_epoch: self.membership.membership_epoch,
            grant_epoch: self.holder.epoch(resource),
            joining: tracker.joining(record).map(str::to_owned),
            unreachable: record.counted.keys().filter(|node| tracker.is_unreachable(node)).cloned().collect(),
            asks_for_reach: hand_over.asks_for_reach(),
        })
    }

    /// The view without its number. It must change only with the applied log and with `facts`.
    fn grant_view(&self, resource: &str, facts: &LocalFacts) -> Option<GrantView> {
        let state = &*self.state;
        let copies = state.grants.copies(resource)?;
        let record = state.grants.record(resource)?;
        // The applied log may be outdated until it shows this incarnation.
        if state.start_of(&self.node) != Some(self.incarnation) {
            return None;
        }
        let HandshakeData { own, starts, epoch, counted } = self.handshake_data(resource);
        let offline: BTreeSet<String> =
            copies.set.hosts.keys().filter(|node| !is_online(state, node)).cloned().collect();
        let minimum = copies.minimum(copies.serving_site(record));
        let is_reachable =
            |node: &&String| **node == self.node || !(offline.contains(*node) || facts.unreachable.contains(*node));
        Some(GrantView {
            handshake: own,
            starts,
            epoch,
            holder: record.holder.as_ref().map(|holder| holder.node.clone()),
            is_forced: record.forced.last().is_some_and(|forced| forced.epoch == epoch),
            was_discarded: record.forced.iter().any(|forced| forced.lost.contains(&self.node)),
            is_merge_of_discard: record
                .forced
                .last()
                .is_some_and(|it| it.lost.contains(&self.node) && it.epoch > copies.merge_epoch),
            set: copies.set.clone(),
            generations: copies.generations(record),
            required: counted.iter().cloned().chain(facts.joining.clone()).collect(),
            sources: record.candidates(|node| state.start_of(node)).into_iter().map(str::to_owned).collect(),
            has_minimum: counted.len() >= minimum,
            lacks_quorum: !counted.is_empty() && counted.iter().filter(is_reachable).count() < minimum,
            may_clear_uncompared: record.holder.is_some() && copies.merge_epoch == epoch,
            asks_for_reach: facts.asks_for_reach,
            counted,
            offline,
            ..GrantView::default()
        })
    }

    /// Completes a waiting `Disk` step, or releases a grant under which the replica cannot become Primary. The resource is up.
    pub(super) fn check_multi_copy_disk(&mut self, resource: &str) {
        if self.resource_states.get(resource).is_some_and(|it| it.pending_disk_step.is_some()) {
            // The replica must judge its disk by the record that has the grant.
            self.publish_view(resource);
        }
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        let fitness = resource_state.multi_copy.current_report().map(|report| report.disk);
        let is_known = fitness.is_some_and(|fitness| fitness != DiskFitness::Missing);
        let Some((ticket, _)) = resource_state.pending_disk_step.take_if(|_| is_known) else {
            return self.release_unusable_grant(resource, fitness);
        };
        let record = self.state.grants.record(resource).filter(|_| fitness == Some(DiskFitness::Usable));
        let carried = record.map(|record| record.current());
        if carried.is_none() {
            self.log(
                LogLevel::Error,
                format!("{resource}: the local disk is not the in-sync copy: it is blank, reverted or unrelated"),
            );
        }
        self.drive_holder(HolderEvent::Disk { ticket, carried });
    }

    /// Releases the grant if the disk stays unusable or unknown before the replica is Primary. That covers a disk which fails
    /// after the `Disk` step. The node is not marked unfit, because the same disk may be attached again.
    fn release_unusable_grant(&mut self, resource: &str, fitness: Option<DiskFitness>) {
        let has_copy = self.state.grants.copies(resource).is_some_and(|copies| copies.set.has_copy(&self.node));
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        let MultiCopyState { report, unusable_grant, .. } = &mut resource_state.multi_copy;
        let primary_epoch = report.as_ref().and_then(|report| report.primary_epoch);
        let is_stuck = |epoch: &u64| primary_epoch != Some(*epoch) && fitness != Some(DiskFitness::Usable);
        let Some(epoch) = self.holder.epoch(resource).filter(is_stuck) else { return *unusable_grant = None };
        let since = unusable_grant.filter(|(known, _)| *known == epoch).map_or(self.now, |(_, since)| since);
        *unusable_grant = Some((epoch, since));
        // A diskless host may still be connecting.
        let timeout = if has_copy && fitness.is_some() { DISK_REPORT_TIMEOUT } else { GRANT_LAG_MAX };
        if self.now.since(since) >= timeout {
            self.release_diskless(resource);
        }
    }

    /// Publishes whether this node is barred from promotion.
    pub(super) fn report_multi_copy_disk(&mut self, resource: &str) {
        if let Some(is_barred) = self.is_barred(resource) {
            self.propose_attribute(&diskless_attribute(resource), is_barred.then(|| "true".to_owned()));
        }
    }

    /// Whether this node could not serve although the record allows it. `None` while the replica has yet to apply a view,
    /// because each change of the attribute aborts the running plan.
    fn is_barred(&self, resource: &str) -> Option<bool> {
        let resource_state = self.resource_states.get(resource)?;
        let copies = self.state.grants.copies(resource);
        let is_diskless = copies.and_then(|it| it.set.hosts.get(&self.node)).is_some_and(|host| host.is_diskless);
        if !is_diskless && !crate::catalog::is_in_sync(&self.state, resource, &self.node) {
            return Some(false);
        }
        if !resource_state.is_up {
            // A diskless host must connect before it can serve.
            return Some(is_diskless);
        }
        let multi_copy = &resource_state.multi_copy;
        match (copies, &multi_copy.report) {
            // The replica runs the multi-copy rules, and the record the two-copy rules.
            (None, _) => Some(true),
            // The reverse, unless the first report is about to arrive.
            (Some(_), None) => (self.now.since(multi_copy.up_at) >= DISK_REPORT_TIMEOUT).then_some(true),
            (Some(_), Some(_)) => {
                multi_copy.current_report().map(|report| report.disk != DiskFitness::Usable || report.has_lost_source)
            }
        }
    }

    /// The volumes that a forced grant names, each with generation 0: the replica compares its disks with the record itself.
    /// `None` unless both follow the multi-copy rules and every disk is attached.
    pub(super) fn volumes_to_force(&self, resource: &str) -> Option<BTreeMap<u16, u64>> {
        let has_copy = self.state.grants.copies(resource)?.set.has_copy(&self.node);
        let has_report = self.resource_states.get(resource)?.multi_copy.report.is_some();
        let status = self.replicas.get(resource).filter(|status| !status.volumes.is_empty() && !status.lacks_disk())?;
        (has_copy && has_report).then(|| status.volumes.keys().map(|number| (*number, 0)).collect())
    }
}

#[cfg(test)]
mod tests;
