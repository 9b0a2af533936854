//! Puts a Primary that an operator has promoted under a cluster manager, without a restart.
//!
//! Afterwards it is in the state of a forced promotion whose grant has not arrived yet: clients stay connected, and their requests
//! wait. No request and no connection may span the change, because each follows one set of conditions from its start to its end.

use shimai_control::refusal::StateRefusal;
use shimai_model::state::{ConnectionState, Role};
use shimai_model::time::Instant;

use crate::Resource;
use crate::action::Action;
use crate::admin::refusal::Refusal;
use crate::volume::Volume;

impl Resource {
    /// From now on, this Primary replies only under a grant. The caller first suspends I/O and disconnects.
    ///
    /// # Errors
    /// [`StateRefusal::InTransientState`] while I/O is still in flight. Any other refusal is final.
    pub fn hand_over(&mut self, now: Instant, actions: &mut Vec<Action>) -> Result<(), Refusal> {
        self.check_hand_over()?;
        self.enter(now, actions, |resource| {
            resource.out.may_have_changed = true;
            resource.settings.is_managed = true;
            resource.lease.require_grants();
        });
        Ok(())
    }

    fn check_hand_over(&self) -> Result<(), Refusal> {
        let is_changing_role = self.going_down || self.commands.promotion.is_some() || self.commands.demotion.is_some();
        if self.lease.gate().is_managed() || self.role != Role::Primary || is_changing_role {
            return Err(Refusal::state(StateRefusal::PrimaryNop, "this node is not a Primary without a manager"));
        }
        if !self.volumes.are_disks_up_to_date() {
            return Err(Refusal::state(StateRefusal::NoUpToDateDisk, "a local disk is not UpToDate"));
        }
        let is_idle = |volume: &Volume| volume.requests.frozen.is_empty() && volume.requests.flushes.is_empty();
        let has_drained = self.suspended
            && self.requests.writes.is_empty()
            && self.requests.reads.is_empty()
            && self.volumes.iter().all(is_idle);
        let is_alone = !self.lease.gate().is_frozen()
            && self.peers.iter().all(|peer| peer.conn == ConnectionState::StandAlone && peer.changes.fence.is_none());
        match has_drained && is_alone {
            true => Ok(()),
            false => {
                Err(Refusal::state(StateRefusal::InTransientState, "a request or the connection has not ended yet"))
            }
        }
    }
}
