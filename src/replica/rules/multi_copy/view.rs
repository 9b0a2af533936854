//! Applies the cluster manager's view of the grant record.
//!
//! Invariants: when a view has been applied, this node is the copy in no session of an earlier epoch, and the reply gate is
//! closed if the view requires a copy that is not synchronized.

use shimai_model::copies::GrantView;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

use super::members::Members;
use super::state::MultiCopyState;
use crate::Resource;
use crate::action::Action;
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::peer::Peers;

impl MultiCopyState {
    /// The epoch of the grant under which this node may be Primary, according to the view.
    pub(super) fn held_epoch(&self) -> Option<u64> {
        let view = self.view.as_ref()?;
        view.handshake.epoch.filter(|epoch| *epoch == view.epoch && self.is_holder())
    }

    pub(super) fn is_holder(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.holder.as_ref() == Some(&self.node_name))
    }

    /// The lowest epoch whose sessions this node accepts.
    pub(super) fn lowest_accepted_epoch(&self) -> u64 {
        let view = self.view.as_ref().filter(|_| !Mutant::AcceptOldSession.active());
        view.map_or(0, |view| view.epoch.max(view.handshake.floor))
    }

    /// Notes which writes a copy must confirm before it may join the in-sync set, and asks for that confirmation.
    fn note_newly_required(&mut self, out: &mut Output, peers: &mut Peers, nodes: NodeSet) {
        for peer in self.peers.indices().filter(|_| !nodes.is_empty()) {
            peers[peer].close_epoch(out);
            if nodes.contains(self.node_of(peer)) {
                self.peers[peer].has_joined_behind = !self.is_synchronized(peer);
                for (volume, state) in self.volumes.entries() {
                    self.peers[peer].volumes[volume].required_since = state.writes.next_number();
                }
            }
        }
    }
}

impl Resource {
    /// Takes the manager's latest view, as [`Self::handle`] takes an event. A resource with two-copy rules, or one that runs
    /// alone, ignores it.
    pub fn handle_view(&mut self, now: Instant, view: GrantView, actions: &mut Vec<Action>) {
        if self.is_multi_copy() && !self.rules.copies().is_alone() {
            self.handle_call(now, actions, |resource| resource.apply_view(view));
        }
    }

    fn apply_view(&mut self, view: GrantView) {
        let before = std::mem::replace(&mut self.rules.copies_mut().members, Members::of(&view, &self.settings));
        let may_clear_more = view.may_clear_uncompared && !self.rules.copies().may_clear_uncompared();
        self.rules.copies_mut().view = Some(view);
        self.rules.copies_mut().find_member_peers();
        self.rules.copies_mut().note_grant_without_own_copy();
        // First, because each connection that is closed below completes writes.
        self.rules.copies().close_gate_if_needed(&mut self.lease);
        if self.rules.copies().period.is_some() {
            self.follow_epoch();
            self.follow_copy_set(before);
        }
        if may_clear_more {
            let copies = self.rules.copies_mut();
            self.volumes
                .indices()
                .for_each(|volume| copies.schedule_clear_bits(&mut self.out, volume, copies.members.others));
        }
        self.close_superseded_sessions();
        self.connect_members();
        if self.rules.copies().is_asked_for_reach(self.role) && self.checks_progress() {
            self.probe_copies();
        }
    }

    /// Continues under a grant that directly follows this Primary's own. After any other change of the grant, another node
    /// may have written.
    fn follow_epoch(&mut self) {
        let copies = self.rules.copies_mut();
        let is_holder = copies.is_holder();
        let (Some(view), Some(period)) = (&copies.view, &mut copies.period) else {
            return;
        };
        // A forced grant makes the local copy the only current one, even if it is behind.
        let is_unbroken =
            is_holder && view.epoch.saturating_sub(period.epoch) <= u64::from(!copies.own_copy.is_behind());
        if is_holder {
            period.epoch = view.epoch;
        }
        if !is_unbroken {
            self.lose_source("this node no longer holds the grant");
        }
    }

    /// Adapts a Primary to changes of the copies and of the required ones.
    fn follow_copy_set(&mut self, before: Members) {
        let members = self.rules.copies().members;
        if members.others != before.others {
            for volume in self.volumes.indices() {
                self.volumes[volume].assign_slots(&mut self.out, &self.settings, members.copies);
                self.rules.copies_mut().volumes[volume].comparisons.keep_only(members.others);
            }
        }
        self.rules.copies_mut().note_newly_required(&mut self.out, &mut self.peers, members.required - before.required);
        self.close_unwanted_sessions();
        // A flush may have waited for a copy that is no longer awaited.
        self.settle_flushes();
    }

    /// Closes the sessions in which this node is the copy of a Primary whose grant has been superseded.
    fn close_superseded_sessions(&mut self) {
        let lowest = self.rules.copies().lowest_accepted_epoch();
        for volume in self.volumes.indices() {
            let session = self.rules.copies().volumes[volume].session.as_ref();
            if let Some(peer) = session.filter(|session| session.terms().epoch < lowest).map(|session| session.peer()) {
                self.close_session(peer, "its grant has been superseded");
            }
        }
    }
}
