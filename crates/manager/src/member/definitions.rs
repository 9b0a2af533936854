//! Makes sure that the leader knows whether this node defines a volume before it plans the volume's start.
//!
//! Every start follows a probe, so the probe of a volume waits until the log has that fact.

use super::{Member, message};
use crate::consensus::Call;
use crate::volumes::{probed_resource, publish_definition, watch_undefined};
use shimai_cluster::controller::Event;
use shimai_cluster::execution::Demand;

impl Member {
    /// Passes a request of the leader to the controller.
    pub(super) fn on_demand(&mut self, call: Call) {
        let demand: Demand = match message::decode(&call.body) {
            Ok(demand) => demand,
            Err(why) => return call.refuse(why),
        };
        call.answer(Vec::new());
        let Some(resource) = probed_resource(&demand) else { return self.tell_controller(Event::Demand(demand)) };
        let consensus = self.consensus.clone();
        self.come_back_with(async move {
            publish_definition(&consensus, &resource).await;
            Some(Event::Demand(demand))
        });
    }

    /// Starts the task that notices added definitions. It ends with this member.
    pub(super) fn watch_definitions(&self) {
        let (consensus, events) = (self.consensus.clone(), self.events.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = watch_undefined(consensus) => {}
                () = events.closed() => {}
            }
        });
    }
}
