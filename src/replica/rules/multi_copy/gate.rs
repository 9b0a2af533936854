//! The reply gate of a multi-copy Primary.
//!
//! A write completes and frees its range whatever the state of the copies, and only its reply waits. When the gate opens,
//! every required copy has the write: it was mirrored there, or marked and resynced since.
//!
//! Invariant: a successful reply is sent only while the Primary has its source, the in-sync set has its minimum, and every
//! required copy is synchronized. The gate closes in the step that ends one of these, and opens only in `settle_gate`.

use shimai_model::mutants::Mutant;

use super::context::Context;
use super::primary::Stage;
use super::role::Source;
use super::state::MultiCopyState;
use crate::action::RequestError;
use crate::lease::state::LeaseState;
use crate::node_set::NodeSet;
use crate::request::Local;

impl MultiCopyState {
    /// The required copies that are not synchronized.
    pub(super) fn awaited_copies(&self) -> NodeSet {
        let enough = if Mutant::ReplyBeforeCatchUp.active() { Stage::Resyncing } else { Stage::Synchronized };
        let mut awaited = self.members.required - self.copies_at(enough);
        if !self.own_copy.is_behind() || Mutant::ReplyWithOwnCopyCounted.active() {
            awaited.remove(self.node_id);
        }
        if Mutant::ReplyWithoutDrop.active() { awaited & self.copies_at(Stage::Offered) } else { awaited }
    }

    fn has_needed_copies(&self) -> bool {
        let has_minimum = self.view.as_ref().is_some_and(|view| view.has_minimum);
        self.is_alone() || self.source_node().is_some() && has_minimum && self.awaited_copies().is_empty()
    }

    /// True if this node is Primary and may reply, apart from the lease.
    pub(super) fn is_gate_open(&self, lease: &LeaseState) -> bool {
        self.period.is_some() && !lease.gate().lacks_copies() && !lease.gate().is_over()
    }

    pub(super) fn close_gate_if_needed(&self, lease: &mut LeaseState) {
        if self.period.is_some() && !self.has_needed_copies() {
            lease.set_lacks_copies(true);
        }
    }

    pub(super) fn settle_gate(&self, cx: &mut Context<'_>) {
        self.close_gate_if_needed(cx.lease);
        if cx.lease.gate().lacks_copies() && self.has_needed_copies() {
            cx.lease.set_lacks_copies(false);
            cx.lease.release_replies(cx.out, cx.role);
            cx.out.needs_another_pass = true;
        }
    }

    pub(super) fn lacks_quorum(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.lacks_quorum)
    }

    /// True if this node is Primary, and holds its replies until more copies are reachable.
    pub(crate) fn is_below_minimum(&self, lease: &LeaseState) -> bool {
        lease.gate().lacks_copies() && self.lacks_quorum()
    }

    /// Applies `on-no-quorum io-error` to the requests that wait at the gate. Called in each pass.
    #[inline]
    pub(super) fn fail_requests_without_quorum(&self, cx: &mut Context<'_>) {
        if !(self.options.fails_without_quorum && self.is_below_minimum(cx.lease)) {
            return;
        }
        cx.lease.fail_held_replies(cx.out, RequestError::NoData);
        for volume in self.volumes.indices() {
            for request in std::mem::take(&mut cx.volumes[volume].requests.blocked) {
                cx.lease.reply(cx.out, cx.role, request.id, Err(RequestError::NoData));
            }
        }
    }

    /// True if the source copy has a write or flush that has ended on all awaited copies, with this local result.
    pub(crate) fn is_on_source(&self, local: Local) -> bool {
        local == Local::Done || self.source_peer().is_some()
    }

    /// True if this Primary has lost its source, so that the manager is about to end its tenure. A request that fails here
    /// can succeed on the next Primary, so it gets no I/O error.
    pub(crate) fn awaits_end_of_tenure(&self, lease: &LeaseState) -> bool {
        lease.gate().lacks_copies() && self.period.as_ref().is_some_and(|it| it.source == Source::Lost)
    }
}
