//! Recovers a resource whose replica has ended or hangs while the daemon runs on.
//!
//! The holder gives up its grant as for a stop, without waiting for a plan. The monitors fail until a plan stops the resource.

use crate::controller::volumes::Order;
use crate::controller::{Controller, LogLevel};
use crate::grants::HolderEvent;
use crate::scheduler::effective::resource_of;

/// The reason in the results of the agent calls.
pub(super) const REASON: &str = "its thread has ended or hangs; see the daemon's log";

impl Controller {
    /// Handles a replica that will never reply to a client again. The work follows at the next
    /// [`Event::Poll`](crate::controller::Event::Poll). It has no effect unless the resource is up, so the caller repeats it.
    pub fn on_replica_failed(&mut self, resource: &str) {
        let Some(state) = self.resource_states.get_mut(resource).filter(|state| state.is_up) else { return };
        state.has_failed = true;
        self.log(LogLevel::Error, format!("{resource}: the replica has failed, so the cluster recovers the resource"));
        self.poll_scope.touch(resource);
        self.fail_promotions(Some(resource), REASON);
        self.give_up_replica(resource);
        self.executor.hasten_monitors(self.now, &|call| resource_of(&call.service, &call.parameters) == resource);
    }

    /// Marks a resource as down, and releases its grant.
    pub(super) fn give_up_replica(&mut self, resource: &str) {
        let Some(state) = self.resource_states.get_mut(resource) else { return };
        (state.is_up, state.is_serving, state.restart) = (false, false, None);
        if state.unprotected_service.is_none() {
            // There may be a promotion that the plan does not know of. The resource needs a new one after it starts again.
            self.send_order(resource, Order::RevokeTenure);
            self.drive_holder(HolderEvent::Release { resource: resource.to_owned() });
        }
        // The disk state is not valid for the next start.
        self.replicas.remove(resource);
        self.stop_multi_copy(resource);
    }
}
