//! Makes a node's device match the attachment in the catalog, like `daemon::storage::attachments`.

use shimai_cluster::catalog::{self, Attachment};
use shimai_cluster::state::ClusterState;

use crate::multi_copy::simulation::{HostId, NAMES, Simulation};
use crate::profile::SECOND;

/// How long a node waits to become Primary. It is shorter than in the daemon, and than the time limit of O2.
const PROMOTION_TIMEOUT: u64 = 15 * SECOND;

/// The device for a node's latest attachment.
#[derive(Clone, Copy, Default)]
pub(super) struct Device {
    attachment: u64,
    since: u64,
    /// The grant's epoch and the promotion under which it was created.
    created: Option<(u64, u64)>,
    /// The time until which it waits for a replica that restarts.
    pub(super) waits_until: u64,
}

impl Simulation {
    pub(super) fn continue_attachment(&mut self, host: HostId, state: &ClusterState) {
        let own = catalog::attachment(state, self.resource).filter(|it| it.node == NAMES[host]);
        let Some(&Attachment { id, detach, device: ref path, .. }) = own else { return };
        let promotion = self.running(host).and_then(|replica| replica.resource.promotion_id());
        let device = &mut self.hosts[host].tasks.volume.device;
        if device.attachment != id {
            *device = Device { attachment: id, since: self.now, ..Device::default() };
        }
        let works =
            device.created.is_some_and(|(_, own)| promotion.map_or(self.now < device.waits_until, |it| it == own));
        let failure = match (detach, path, catalog::attachable_epoch(state, self.resource)) {
            (Some(request), ..) if works && !request.is_forced && self.faults.is_active && self.rng.chance(200) => {
                return self
                    .update_volume(host, move |edit, name| catalog::refuse_detach(edit, name, request, "it is open"));
            }
            (Some(_), ..) => None,
            (None, Some(_), _) if works => return,
            (None, Some(_), _) => Some("attached devices that fail"),
            (None, None, None) if self.now < device.since + PROMOTION_TIMEOUT => return,
            (None, None, None) => Some("attachments without a promotion"),
            (None, None, Some(epoch)) => {
                device.created = device.created.filter(|it| it.0 == epoch).or(promotion.map(|it| (epoch, it)));
                if device.created.is_some() {
                    return self.update_volume(host, move |edit, name| {
                        catalog::record_device(edit, name, id, epoch, "/dev/a")
                    });
                }
                Some("devices that cannot be created")
            }
        };
        device.created = None;
        failure.into_iter().for_each(|what| self.count(what));
        self.update_volume(host, move |edit, name| catalog::end_attachment(edit, name, id, failure));
    }

    /// C15: no other node holds the grant while an attachment has a device.
    pub(in crate::multi_copy) fn check_attachment(&mut self) {
        let attached = catalog::attachment(self.log.state(), self.resource).filter(|it| it.device.is_some());
        if attached.zip(self.log.holder()).is_some_and(|(it, holder)| it.node != NAMES[holder]) {
            self.fail("C15", "another node holds the grant of an attached volume");
        }
    }
}
