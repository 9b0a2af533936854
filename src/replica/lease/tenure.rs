//! Applies grants, holds replies while the lease is expired, and ends a tenure.

use bytes::Bytes;
use shimai_model::ids::RequestId;
use shimai_model::state::Role;

use super::reply_gate::{Grant, ReplyGate};
use super::state::LeaseState;
use crate::action::{Action, RequestError};
use crate::output::Output;

/// The reply to an application's request.
pub(super) type Reply = (RequestId, Result<Vec<Bytes>, RequestError>);

impl LeaseState {
    /// Stores the cluster manager's current grant, and returns the gate as it was before.
    pub(crate) fn replace_grant(&mut self, grant: Option<Grant>) -> ReplyGate {
        let before = self.gate;
        self.gate.set_grant(grant);
        if !self.gate.is_withdrawn() {
            self.last_lease_end = grant.map(|grant| grant.lease_end).or(self.last_lease_end);
        }
        before
    }

    /// Replies to an application. A successful reply is held while the lease is expired, and becomes an error after the
    /// tenure.
    #[inline]
    pub(crate) fn reply(
        &mut self,
        out: &mut Output,
        role: Role,
        id: RequestId,
        result: Result<Vec<Bytes>, RequestError>,
    ) {
        let reply = (id, result);
        let reply = if self.has_unconfirmed_reads() { self.unconfirmed_reads.hold(reply) } else { Some(reply) };
        let Some((id, result)) = reply else { return };
        let is_lapsed = self.gate.is_lapsed(out.now);
        // A Secondary's lease is never renewed, so I/O that was in flight at the demotion would wait forever.
        let is_over = self.gate.is_over() || (is_lapsed && role != Role::Primary);
        let result = if is_over { result.and(Err(RequestError::NotPrimary)) } else { result };
        if result.is_ok() && (is_lapsed || self.gate.lacks_copies()) {
            return self.held_replies.push((id, result));
        }
        out.actions.push(Action::Reply { id, result });
    }

    /// Sends the held replies, unless the lease is still expired or copies are still missing. After the tenure they become errors.
    pub(crate) fn release_replies(&mut self, out: &mut Output, role: Role) {
        if !self.gate.is_lapsed(out.now) && !self.gate.lacks_copies() {
            for (id, result) in std::mem::take(&mut self.held_replies) {
                self.reply(out, role, id, result);
            }
        }
    }

    /// Closes or opens the reply gate for the copies of a multi-copy resource. `release_replies` follows an opening.
    pub(crate) fn set_lacks_copies(&mut self, lacks_copies: bool) {
        self.gate.set_lacks_copies(lacks_copies);
    }

    /// Holds a request that cannot succeed here until the tenure ends, when its client turns to the next Primary.
    pub(crate) fn hold_until_tenure_ends(&mut self, id: RequestId) {
        self.held_replies.push((id, Err(RequestError::NotPrimary)));
    }

    pub(crate) fn has_held_replies(&self) -> bool {
        !self.held_replies.is_empty()
    }

    /// Fails the requests whose replies are held.
    pub(crate) fn fail_held_replies(&mut self, out: &mut Output, error: RequestError) {
        out.actions.extend(self.held_replies.drain(..).map(|(id, _)| Action::Reply { id, result: Err(error) }));
        self.fail_unconfirmed_reads(out, error);
    }

    /// Fails the reads that wait only for a confirmation of the grant.
    pub(crate) fn fail_unconfirmed_reads(&mut self, out: &mut Output, error: RequestError) {
        let held = self.unconfirmed_reads.take_held();
        out.actions.extend(held.into_iter().map(|id| Action::Reply { id, result: Err(error) }));
    }

    /// Closes the reply gate until a lost peer is fenced. Returns false if it was frozen already.
    pub(crate) fn freeze(&mut self) -> bool {
        let was_frozen = self.gate.is_frozen();
        self.gate.set_frozen(true);
        !was_frozen
    }

    /// Ends the freeze.
    pub(crate) fn thaw(&mut self) {
        self.gate.set_frozen(false);
    }

    /// Ends the tenure: drops the grant and any freeze, and turns every later reply into an error.
    pub(crate) fn end_tenure(&mut self) {
        self.gate.set_over(true);
    }

    /// Ends the tenure because the manager has revoked the grant. The manager no longer acts on reported losses.
    pub(crate) fn revoke(&mut self) {
        self.end_tenure();
        self.own_loss_reported = false;
        self.peer_loss_reported.iter_mut().for_each(|is_reported| *is_reported = false);
    }

    /// Allows the next tenure, which needs a new grant.
    pub(crate) fn await_next_grant(&mut self) {
        self.gate.set_over(false);
        self.gate.set_grant(None);
    }
}
