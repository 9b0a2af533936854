//! Connects writes to the activity log: a write requests its extents and resumes once they are hot.
//!
//! A token identifies each waiting write. It is an application write, or a write from a diskless peer.

use crate::model::units::SectorRange;
use crate::replica::Resource;
use crate::replica::index::{PeerWriteKey, VolumeIndex, WriteKey};

const PEER_WRITE: u64 = 1 << 63;

/// The token of an application's write.
pub(in crate::replica) const fn token_of_write(write: WriteKey) -> u64 {
    write.0 as u64
}

/// The token of a peer's write.
pub(in crate::replica) const fn token_of_peer_write(write: PeerWriteKey) -> u64 {
    write.0 as u64 | PEER_WRITE
}

impl Resource {
    /// Pins the range's extents and returns true if all are hot. Otherwise the write resumes later in `run_admitted`.
    pub(in crate::replica) fn begin_activity(&mut self, volume: VolumeIndex, token: u64, range: SectorRange) -> bool {
        let disk = self.volumes[volume].disk.as_mut().expect("only a volume with a disk has a log");
        disk.pin_extents(token, range)
    }

    /// Releases one pin on each activity log extent of the range.
    pub(in crate::replica) fn end_activity(&mut self, volume: VolumeIndex, incarnation: u64, range: SectorRange) {
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.unpin_extents(incarnation, range);
        }
    }

    /// Resumes the `admitted` writes after an activity log record is durable. Their extents are now hot and pinned.
    pub(in crate::replica) fn run_admitted(&mut self, volume: VolumeIndex, admitted: &[u64]) {
        let incarnation = self.volumes[volume].disk.as_ref().map(|disk| disk.incarnation);
        for token in admitted {
            let key = (token & !PEER_WRITE) as usize;
            if token & PEER_WRITE == 0 {
                let key = WriteKey(key);
                self.requests.writes[key].pin = incarnation;
                self.submit_write(key);
            } else {
                self.start_pinned_peer_write(PeerWriteKey(key));
            }
        }
    }

    /// Handles writes that waited for the activity log of a disk that is gone. Application writes continue without it;
    /// peer writes fail.
    pub(in crate::replica) fn abandon_activity(&mut self, volume: VolumeIndex) {
        let waiting: Vec<WriteKey> = self
            .requests
            .writes
            .iter()
            .filter(|(_, write)| write.volume == volume && write.waiting_for_log)
            .map(|(key, _)| key)
            .collect();
        for write in waiting {
            self.submit_write(write);
        }
        self.fail_waiting_peer_writes(volume);
    }
}
