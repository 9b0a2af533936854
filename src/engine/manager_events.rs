//! The events that a resource's thread sends to the cluster manager: state changes and requests.
//!
//! The loss of a peer whose link is moving to another path is reported late, or not at all if the peer returns with every write.
//! Replies wait meanwhile, so the manager sees only a slow link. No later event or command result overtakes the report.

use std::time::Duration;

use shimai_model::replica_event::ReplicaEvent;
use shimai_replica::{LostCopy, TenureFacts};

use super::resource::ResourceLoop;

/// How long a moving link may take before its copy is dropped.
const MOVE_TIMEOUT: Duration = Duration::from_secs(2);

impl ResourceLoop {
    /// Sends the resource's facts to the manager if they have changed since the last pass.
    pub(super) fn report_facts(&mut self) {
        if self.delayed_loss.is_some_and(|(_, due)| self.now < due && self.resource.keeps_writes()) {
            return;
        }
        self.report_delayed_loss();
        let Some(manager) = &self.spec.manager else { return };
        if !self.reported_facts.as_ref().is_some_and(|facts| self.resource.has_tenure_facts(facts)) {
            let facts = self.resource.tenure_facts();
            // If the manager has stopped, it renews nothing, and the lease expires by itself.
            let _ =
                manager.send(ReplicaEvent::Facts { resource: self.spec.settings.name.clone(), facts: facts.clone() });
            self.reported_facts = Some(facts);
        }
    }

    fn notify_manager(&self, event: impl FnOnce(String) -> ReplicaEvent<TenureFacts>) {
        if let Some(manager) = &self.spec.manager {
            let _ = manager.send(event(self.spec.settings.name.clone()));
        }
    }

    pub(super) fn report_overtaken(&mut self, floor: u64) {
        self.report_delayed_loss();
        self.notify_manager(|resource| ReplicaEvent::Overtaken { resource, floor });
    }

    pub(super) fn report_peer_return(&mut self, peer: usize) {
        if self.delayed_loss.take().is_some() {
            return;
        }
        self.notify_manager(|resource| ReplicaEvent::Back {
            resource,
            node: self.spec.settings.peers[peer].name.clone(),
        });
    }

    pub(super) fn report_lost_copy(&mut self, lost: LostCopy) {
        self.report_delayed_loss();
        match lost {
            LostCopy::Peer(peer) if self.links.is_moving(peer, self.now) => {
                self.delayed_loss = Some((peer, self.now + MOVE_TIMEOUT));
            }
            _ => self.notify_of_loss(lost),
        }
    }

    #[inline]
    pub(super) fn report_delayed_loss(&mut self) {
        if let Some((peer, _)) = self.delayed_loss.take() {
            self.notify_of_loss(LostCopy::Peer(peer));
        }
    }

    fn notify_of_loss(&self, lost: LostCopy) {
        let settings = &self.spec.settings;
        let node = match lost {
            LostCopy::Own => settings.node_name.clone(),
            LostCopy::Peer(peer) => settings.peers[peer].name.clone(),
        };
        self.notify_manager(|resource| ReplicaEvent::Lost { resource, node });
    }
}
