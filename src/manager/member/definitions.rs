//! Makes sure that the leader knows whether this node defines a volume before it plans the volume's start.
//!
//! Every start follows a probe, so the probe of a volume waits until the log has that fact.

use super::{MemberTask, message};
use crate::consensus::MemberCall;
use crate::volumes::{probed_resource, publish_definition, watch_undefined};
use shimai_cluster::controller::Event;
use shimai_cluster::execution::NodeRequest;
use shimai_io::task::spawn;

impl MemberTask {
    /// Passes a request of the leader to the controller.
    pub(super) fn on_node_request(&mut self, call: MemberCall) {
        let request: NodeRequest = match message::decode(&call.body) {
            Ok(request) => request,
            Err(why) => return call.refuse(why.to_string()),
        };
        call.answer(Vec::new());
        let Some(resource) = probed_resource(&request) else { return self.notify_controller(Event::Request(request)) };
        let consensus = self.consensus.clone();
        self.spawn_for_controller(async move {
            publish_definition(&consensus, &resource).await;
            Some(Event::Request(request))
        });
    }

    /// Starts the task that notices added definitions. It ends with this member.
    pub(super) fn watch_definitions(&self) {
        let consensus = self.consensus.clone();
        let events = self.events.clone();
        spawn(async move {
            tokio::select! {
                () = watch_undefined(consensus) => {}
                () = events.closed() => {}
            }
        });
    }
}
