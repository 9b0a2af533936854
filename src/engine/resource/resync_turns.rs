//! This resource's side of `resync-after`: which of its volumes block other resyncs, and which are blocked.

use std::collections::VecDeque;

use shimai_replica::Resource;
use shimai_replica::event::Event;

use crate::specification::ResourceSpec;

/// What was last exchanged with the node's resync order, for each volume.
pub(super) struct ResyncTurns {
    blocks_others: Vec<bool>,
    is_blocked: Vec<bool>,
}

impl ResyncTurns {
    pub(super) fn new(volumes: usize) -> Self {
        Self { blocks_others: vec![false; volumes], is_blocked: vec![false; volumes] }
    }

    /// Notifies the other resources when a volume here starts or stops blocking their resyncs.
    pub(super) fn publish(&mut self, spec: &ResourceSpec, resource: &Resource) {
        for (index, recorded) in self.blocks_others.iter_mut().enumerate() {
            let blocks = resource.holds_up_resyncs(index);
            if *recorded != blocks {
                *recorded = blocks;
                spec.resync_order.set_blocking(&spec.settings.name, spec.settings.volumes[index].number, blocks);
            }
        }
    }

    /// Passes the other resources' changes to the replica. Call it after any message, because a full mailbox may have
    /// dropped the notification.
    pub(super) fn apply(&mut self, spec: &ResourceSpec, events: &mut VecDeque<Event>) {
        for (volume, held) in spec.resync_order.blocked_volumes(&spec.settings.name) {
            if let Some(recorded) = self.is_blocked.get_mut(volume).filter(|recorded| **recorded != held) {
                *recorded = held;
                events.push_back(Event::ResyncOrder { volume, held });
            }
        }
    }
}
