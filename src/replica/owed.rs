//! Writes that were answered and that no disk may have any more.
//!
//! A Primary without a good copy of its own answers a write when the peer has it, perhaps only in its cache. If the connection
//! ends before the peer has confirmed the write's epoch, nobody can tell whether it is still there: a peer that has lost power
//! looks like one that was out of reach. Such a write is *owed*: it is kept with its contents, and sent again before anything
//! else goes to the peer. What cannot be sent again is *missing*, and a flush says so. To a peer that is Primary too, or comes back
//! with another generation, nothing is sent again, since it may have written there; but that the first has not crashed can be seen, and
//! then it has everything.
//!
//! Invariants: owed writes are in the order in which they were sent; none is in an epoch of the link that is up.
//!
//! Not here: writes that were not answered (`completion`); they wait for data, or fail.

use super::Resource;
use super::action::LogLevel;
use super::request::{Local, Net, Write};
use crate::model::state::DiskState;

impl Resource {
    /// Whether a write that applications count on was only there, and is not known to be stable.
    pub(super) fn is_only_there(&self, write: usize, peer: usize) -> bool {
        let state = &self.writes[write];
        state.completed
            && matches!(state.net[peer], Net::Sent | Net::Accepted | Net::Written)
            && !self.is_saved_here(write)
    }

    /// The connection is gone before the peer has confirmed a write. True if it is owed: then it stays in its epoch, so that
    /// it is not forgotten.
    pub(super) fn owe(&mut self, write: usize, peer: usize) -> bool {
        if !self.is_only_there(write, peer) {
            return false;
        }
        let Write { volume, range, .. } = self.writes[write];
        self.mark_out_of_sync(volume, range);
        // Our disk may not have it either, and is compared before it counts.
        self.writes[write].local = Local::Absent;
        self.volumes[volume].owed.push(write);
        true
    }

    /// What is owed goes to a peer that can take it, before anybody reads or writes there, a resync too.
    pub(super) fn send_owed(&mut self, volume: usize) {
        if self.volumes[volume].owed.is_empty() || self.is_undecided(volume) {
            return;
        }
        if self.volumes[volume].disk_state == DiskState::UpToDate {
            return self.give_up_owed(volume);
        }
        let is_good = |peer: &usize| {
            let view = self.view(volume, *peer);
            view.replicates() && view.pdsk == DiskState::UpToDate
        };
        let Some(peer) = (0..self.peers.len()).find(is_good) else { return };
        if self.peers[peer].volumes[volume].wrote_too {
            // One of its own may have come after ours.
            return self.give_up_owed(volume);
        }
        let owed = std::mem::take(&mut self.volumes[volume].owed);
        self.log(
            LogLevel::Info,
            format!("retransmitting {} acknowledged writes that the peer had not confirmed", owed.len()),
        );
        self.send_in_order(peer, owed);
        self.release_frozen(volume);
    }

    /// Sends writes of a connection that has ended once more. Flushes wait for them.
    pub(super) fn send_in_order(&mut self, peer: usize, writes: Vec<usize>) {
        let mut last = None;
        for write in writes {
            let epoch = self.leave_epoch(write, peer);
            if epoch != last {
                // One that was sent after an answer still comes after what was answered.
                self.close_epoch(peer);
            }
            last = epoch;
            self.send_again(write, self.writes[write].volume, peer);
        }
        self.close_epoch(peer);
        let epoch = self.peers[peer].log.open();
        let flushes = self.volumes.iter_mut().flat_map(|volume| &mut volume.flushes);
        flushes.for_each(|(_, flush)| flush.wait_for(peer, epoch));
    }

    fn send_again(&mut self, write: usize, volume: usize, peer: usize) {
        let range = self.writes[write].range;
        if self.piece_limit(volume, peer, &self.writes[write].content) < range.bytes() {
            self.writes[write].net[peer] = Net::Lost;
            self.note_missing(volume);
            return self.retire(write);
        }
        self.send_write(write, volume, peer);
    }

    /// Nobody will get what is owed.
    pub(super) fn give_up_owed(&mut self, volume: usize) {
        if !self.volumes[volume].owed.is_empty() {
            self.note_missing(volume);
            self.forget_owed(volume);
        }
    }

    /// What is owed is needed no more. Reads and flushes have waited for it.
    pub(super) fn forget_owed(&mut self, volume: usize) {
        let owed = std::mem::take(&mut self.volumes[volume].owed);
        if owed.is_empty() {
            return;
        }
        for write in owed {
            for peer in 0..self.peers.len() {
                self.leave_epoch(write, peer);
            }
            self.retire(write);
        }
        self.release_frozen(volume);
        self.settle_flushes();
    }

    /// An answered write is on no disk. Every flush that may cover it says so, and the next one.
    pub(super) fn note_missing(&mut self, volume: usize) {
        let state = &mut self.volumes[volume];
        state.is_missing_writes = true;
        state.flushes.iter_mut().for_each(|(_, flush)| flush.fail());
        let number = state.settings.number;
        self.log(LogLevel::Error, format!("volume {number}: an acknowledged write may be lost"));
    }
}
