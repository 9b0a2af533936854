//! Protocol C between two shimai nodes: writes that do not wait for the peer to flush earlier epochs.
//!
//! DRBD's barriers keep the peer's disk consistent when a client gets replies early. In protocol C it gets none: a
//! write is acknowledged when the peer has written it, and a flush when the peer has confirmed its epoch. The client's
//! own order therefore already holds on the peer's disk, as it does on the local one. A barrier is needed only to learn
//! that writes are durable there, and so to free their memory and unpin their extents.
//!
//! Such a write carries `DataFlags::UNORDERED`, and `receiver::epochs` starts it at once. While both disks are
//! UpToDate, its epoch stays open until one of these happens:
//!
//! | Cause | Limit |
//! |---|---|
//! | A client flushes | |
//! | No write is running | For `barrier-delay` |
//! | The epoch is full | `max-epoch-size` writes, or `max-buffers` pages of acknowledged data |
//! | A write needs a slot in the activity log | While half of the slots are pinned |
//! | The epoch is old | [`EPOCH_AGE_MAX`] |
//!
//! Invariants: a flush waits for the peer while any unordered write is unconfirmed, also after `protocol` has changed.
//! A retransmitted write is never unordered, because the client has its reply already.

use std::time::Duration;

use shimai_model::mutants::Mutant;
use shimai_model::state::{DiskState, Role};
use shimai_wire::framing::Features;
use shimai_wire::packet::ReplicationProtocol;

use crate::output::Output;
use crate::peer::{Peer, Peers};
use crate::rules::Rules;
use crate::volume::Volume;

/// The longest time for which a busy resource keeps an epoch open. It bounds the age of the data in the peer's disk
/// cache, and costs one flush per second.
const EPOCH_AGE_MAX: Duration = Duration::from_secs(1);
/// The most pages of acknowledged data in one epoch, whatever `max-buffers` says: 32 MiB.
const EPOCH_PAGES_MAX: u32 = 8192;
/// The number of full epochs that may be unconfirmed. Further writes are sent as ordered, so they wait for the peer's
/// flush and the client slows down.
const FULL_EPOCHS_MAX: u64 = 4;

impl Peers {
    /// Closes the open epochs if they pin much of an activity log in which a write waits for a slot. The slots are then
    /// free again before the rest run out. Called after each event.
    pub(super) fn close_epochs_for_log_slots(&mut self, out: &mut Output, volume: &Volume) {
        let log = volume.disk.as_ref().map(|disk| &disk.log);
        if log.is_some_and(|log| log.waiting_count() > 0 && log.is_half_pinned()) {
            for peer in self.indices() {
                if self[peer].allows_unordered_writes() && !self[peer].log.awaits_confirmation() {
                    self[peer].close_epoch(out);
                }
            }
        }
    }
}

impl Peer {
    /// True if the link and the settings allow unordered writes to this peer. Two Primaries resolve their conflicts
    /// epoch by epoch, so they send none.
    pub(super) fn allows_unordered_writes(&self) -> bool {
        (self.settings.protocol == ReplicationProtocol::C || Mutant::UnorderedWritesInEveryProtocol.active())
            && !self.settings.barrier_delay.is_zero()
            && self.role != Role::Primary
            && self.has_feature(Features::UNORDERED_WRITES)
    }

    /// True if the volume's next new write is sent as unordered. A write that only the peer gets is not: it is
    /// retransmitted until it is confirmed, so the peer must confirm it before it acknowledges a later one.
    pub(crate) fn may_send_unordered(&self, rules: &Rules, volume: &Volume) -> bool {
        self.allows_unordered_writes()
            && (volume.disk_state == DiskState::UpToDate || rules.hold_replies_for_copies())
            && self.log.pages() < FULL_EPOCHS_MAX * self.epoch_pages_max()
    }

    /// Closes the open epoch if it is full, and otherwise schedules that. One of its writes has just been completed on
    /// both disks.
    pub(super) fn extend_epoch(&mut self, out: &mut Output) {
        if self.log.open_pages() >= self.epoch_pages_max() {
            return self.close_epoch(out);
        }
        let now = out.now;
        // The peer must confirm the epoch within `timeout` of its first write, if `ko-count` is 1.
        let age_max = EPOCH_AGE_MAX.min(self.settings.timeout / 4);
        self.log.close_by(self.log.open_since().unwrap_or(now) + age_max);
        self.log.close_if_idle_by(now + self.settings.barrier_delay);
    }

    fn epoch_pages_max(&self) -> u64 {
        self.settings.buffers_max.min(EPOCH_PAGES_MAX).into()
    }
}
