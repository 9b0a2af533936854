//! Asserts every invariant that the state machine can check locally. Tests and the simulator run the check after each
//! event.

use shimai_model::state::{ConnectionState, DiskState, Role};

use super::Resource;
use super::request::Local;
use super::rules::pair::verify::is_verify;

impl Resource {
    /// Checks the state machine's invariants.
    ///
    /// # Panics
    ///
    /// If an invariant is violated.
    pub fn check(&self) {
        // `take` avoids scanning the vacant slab entries after the last write.
        let writes = || self.requests.writes.iter().take(self.requests.writes.len());
        for (_, write) in writes() {
            assert!(write.held.is_some() != write.is_completed(), "a write holds its interval until it is completed");
            let sent = write.epoch.iter().any(Option::is_some);
            assert!(
                !(write.is_completed() && !sent && write.local != Local::Running) || self.rules.retire_in_order(),
                "a write that is over is forgotten"
            );
        }
        for (number, volume) in self.volumes.entries() {
            if let Some(disk) = volume.disk.as_ref().filter(|_| volume.has_disk()) {
                disk.log.check();
                let running = writes().any(|(_, write)| write.volume == number && write.pin == Some(disk.incarnation));
                let foreign = || self.receiver.has_pin(disk.incarnation) || self.rules.has_received_writes(number);
                assert!(running || disk.log.pinned_count() == 0 || foreign(), "an extent is pinned by nobody");
                assert!(!running || disk.log.pinned_count() > 0, "every running write is pinned");
            }
            assert!(volume.disk_state != DiskState::UpToDate || volume.disk.is_some(), "UpToDate needs a disk");
        }
        self.check_rules();
        for (number, peer) in self.peers.entries() {
            for (volume, at) in peer.volumes.entries() {
                let conn = self.view(volume, number).conn;
                assert!(
                    at.verify.is_running() == is_verify(conn),
                    "volume {volume} is {conn} and compares nothing, or compares and is not"
                );
            }
            let replicating = peer.volumes.iter().any(|volume| volume.conn >= ConnectionState::Connected);
            assert!(
                peer.link().is_some() || !replicating || peer.conn < ConnectionState::WfReportParams,
                "a state without a link"
            );
            let both = self.role == Role::Primary && peer.role == Role::Primary;
            // A former multi-copy Primary may still claim the role. No copy accepts its writes.
            assert!(
                !both || peer.settings.allow_two_primaries || !self.rules.negotiate_changes(),
                "two primaries with peer {number}"
            );
            let discards_data = self.role == Role::Primary && peer.split_brain.discards_my_data();
            assert!(!discards_data || self.commands.demotion.is_some(), "a Primary gives up its data to peer {number}");
        }
    }
}
