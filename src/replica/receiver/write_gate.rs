//! Holds back peer writes until the superblock allows them.
//!
//! A resync target must be durably Inconsistent, under the resync UUID, before it writes anything from its source.

use super::state::VolumeReceiver;
use crate::disk::attached::Disk;
use crate::index::PeerWriteKey;

/// What a volume's peer writes wait for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum WriteGate {
    #[default]
    Open,
    /// The resync UUID has not arrived, or is not in the superblock yet.
    AwaitingUuid,
    /// This superblock version must be durable.
    AwaitingSuperblock(u64),
}

impl VolumeReceiver {
    /// True if peer writes must wait. `usable` is the disk unless it has been dropped: a dropped disk may never finish its
    /// superblock write, and accepts no writes anyway.
    #[inline]
    pub(crate) fn is_gate_closed(&self, usable: Option<&Disk>) -> bool {
        let Some(disk) = usable else { return false };
        disk.writer.awaits_primary_ind()
            || match self.gate {
                WriteGate::Open => false,
                WriteGate::AwaitingUuid => true,
                WriteGate::AwaitingSuperblock(version) => !disk.writer.is_durable(version),
            }
    }

    /// Closes the gate until the superblock has the resync UUID.
    pub(crate) fn await_uuid(&mut self) {
        self.gate = WriteGate::AwaitingUuid;
    }

    /// Closes the gate until this superblock version is durable. With `None`, new writes wait for nothing.
    pub(crate) fn await_superblock(&mut self, version: Option<u64>) {
        self.gate = version.map_or(WriteGate::Open, WriteGate::AwaitingSuperblock);
    }

    /// True if writes are being held back until the superblock has the resync UUID.
    #[inline]
    pub(crate) fn has_writes_awaiting_uuid(&self) -> bool {
        self.gate == WriteGate::AwaitingUuid && !self.gated_writes.is_empty()
    }

    /// Opens the gate and returns the writes that waited, in order.
    pub(crate) fn open_gate(&mut self) -> Vec<PeerWriteKey> {
        self.gate = WriteGate::Open;
        std::mem::take(&mut self.gated_writes)
    }
}
