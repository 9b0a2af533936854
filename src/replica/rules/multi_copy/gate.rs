//! The reply gate of a multi-copy Primary.
//!
//! A write completes and frees its range whatever the state of the copies, and only its reply waits. When the gate opens,
//! every required copy has the write: it was mirrored there, or marked and resynced since.
//!
//! Invariant: a successful reply is sent only while the Primary has its source, the in-sync set has its minimum, and every
//! required copy is synchronized. The gate closes in the step that ends one of these, and opens only in `settle_gate`.

use super::primary::Stage;
use super::role::Source;
use crate::model::mutants::Mutant;
use crate::replica::Resource;
use crate::replica::action::RequestError;
use crate::replica::node_set::NodeSet;
use crate::replica::request::Local;

impl Resource {
    /// The required copies on other nodes that are not synchronized.
    pub(super) fn awaited_copies(&self) -> NodeSet {
        let enough = if Mutant::ReplyBeforeCatchUp.active() { Stage::Resyncing } else { Stage::Synchronized };
        let awaited = self.copies.members.required.without(self.settings.node_id) - self.copies_at(enough);
        if Mutant::ReplyWithoutDrop.active() { awaited & self.copies_at(Stage::Offered) } else { awaited }
    }

    fn has_needed_copies(&self) -> bool {
        let has_minimum = self.copies.view.as_ref().is_some_and(|view| view.has_minimum);
        self.copies.is_alone() || self.source_node().is_some() && has_minimum && self.awaited_copies().is_empty()
    }

    /// True if this node is Primary and may reply, apart from the lease.
    pub(super) fn is_gate_open(&self) -> bool {
        self.copies.period.is_some() && !self.lease.gate().lacks_copies() && !self.lease.gate().is_over()
    }

    pub(super) fn close_gate_if_needed(&mut self) {
        if self.copies.period.is_some() && !self.has_needed_copies() {
            self.lease.set_lacks_copies(true);
        }
    }

    pub(super) fn settle_gate(&mut self) {
        self.close_gate_if_needed();
        if self.lease.gate().lacks_copies() && self.has_needed_copies() {
            self.lease.set_lacks_copies(false);
            self.lease.release_replies(&mut self.out, self.role);
            self.out.needs_another_pass = true;
        }
    }

    pub(super) fn lacks_quorum(&self) -> bool {
        self.copies.view.as_ref().is_some_and(|view| view.lacks_quorum)
    }

    /// True if this node is Primary, and holds its replies until more copies are reachable.
    pub(in crate::replica) fn is_below_minimum(&self) -> bool {
        self.lease.gate().lacks_copies() && self.lacks_quorum()
    }

    /// Applies `on-no-quorum io-error` to the requests that wait at the gate. Called in each pass.
    pub(super) fn fail_requests_without_quorum(&mut self) {
        let fails = self.copies.options.as_ref().is_some_and(|options| options.fails_without_quorum);
        if !(fails && self.is_below_minimum()) {
            return;
        }
        self.lease.fail_held_replies(&mut self.out, RequestError::NoData);
        for volume in self.volumes.indices() {
            for request in std::mem::take(&mut self.volumes[volume].requests.blocked) {
                self.lease.reply(&mut self.out, self.role, request.id, Err(RequestError::NoData));
            }
        }
    }

    /// True if the source copy has a write or flush that has ended on all awaited copies, with this local result.
    pub(in crate::replica) fn is_on_source(&self, local: Local) -> bool {
        local == Local::Done || self.source_peer().is_some()
    }

    /// True if this Primary has lost its source, so that the manager is about to end its tenure. A request that fails here
    /// can succeed on the next Primary, so it gets no I/O error.
    pub(in crate::replica) fn awaits_end_of_tenure(&self) -> bool {
        self.lease.gate().lacks_copies() && self.copies.period.as_ref().is_some_and(|it| it.source == Source::Lost)
    }
}
