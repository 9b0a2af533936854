//! Declines a request that would take an attached volume from this node.
//!
//! No plan does that (`scheduler::pins`), but the request of an earlier plan or leader can arrive late.

use super::{Action, Controller, DeclinedStep};
use crate::agents::{AgentClass, Native};
use crate::execution::{NodeOperation, NodeRequest, node};
use crate::scheduler::effective::resource_of;
use crate::state::catalog::pinned_node;
use shimai_model::mutants::Mutant;

impl Controller {
    /// Passes the leader's request to the executor, unless it is declined.
    pub(super) fn on_request(&mut self, request: NodeRequest) {
        match self.pinned_volume(&request).filter(|_| !Mutant::LateDemotionOfAttachedVolume.active()) {
            Some(resource) => {
                let reason = format!("{resource} is attached on {}", self.node);
                self.actions.push(Action::Decline(DeclinedStep { ticket: request.ticket, reason }));
            }
            None => self.drive_executor(node::Event::Request(request)),
        }
    }

    /// The attached volume that the request would demote or stop.
    fn pinned_volume(&self, request: &NodeRequest) -> Option<String> {
        let NodeOperation::Call { call, .. } = &request.operation else { return None };
        let ends_role = matches!(call.operation.as_str(), "demote" | "stop")
            && call.name().is_ok_and(|name| name.class == AgentClass::Native(Native::Volume));
        let resource = ends_role.then(|| resource_of(&call.service, &call.parameters))?;
        (self.is_serving(&resource) && pinned_node(&self.state, &resource) == Some(&self.node)).then_some(resource)
    }
}
