//! Turns the peer's write packets into one form, and validates them. Each error is the reason for dropping the
//! connection.

use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::units::SectorRange;
use shimai_wire::packet::{BlockId, Data, DataFlags, Pattern, ReplicationProtocol, TRIM_BYTES_MAX, Trim};

use crate::connection::reason::DisconnectReason;
use crate::request::Content;
use crate::settings::PeerSettings;
use crate::state::View;

/// The first protocol version in which each write states the acknowledgements that it needs.
const VERSION_OF_ACK_FLAGS: u32 = 100;

/// A write from the peer that has not been accepted yet.
#[derive(Debug)]
pub(crate) struct IncomingWrite {
    pub(super) range: SectorRange,
    pub(super) content: Content,
    pub(super) flags: DataFlags,
    pub(super) block_id: BlockId,
}

impl IncomingWrite {
    /// The write in a P_DATA packet. `is_intact` is the result of the data integrity check.
    #[inline]
    pub(crate) fn from_data(data: Data, is_intact: bool) -> Result<Self, DisconnectReason> {
        if !is_intact {
            return Err(format!("Digest integrity check FAILED: {} +{}", data.sector, data.payload.len()).into());
        }
        let range = SectorRange::from_bytes(data.sector, data.payload.len() as u64);
        Ok(Self { range, content: Content::Data(data.payload), flags: data.flags, block_id: data.block_id })
    }

    /// The write in a P_ZEROES packet or, if `is_trim`, in a P_TRIM packet.
    pub(crate) fn from_zeroes(zeroes: &Trim, is_trim: bool) -> Result<Self, DisconnectReason> {
        if zeroes.bytes > TRIM_BYTES_MAX {
            return Err(format!("{} bytes of zeroes in one packet", zeroes.bytes).into());
        }
        let range = SectorRange::from_bytes(zeroes.sector, u64::from(zeroes.bytes));
        let unmap = is_trim || zeroes.flags.contains(DataFlags::DISCARD);
        Ok(Self { range, content: Content::Zeroes { unmap }, flags: zeroes.flags, block_id: zeroes.block_id })
    }

    /// The write in a WRITE_SAME packet. The block is expanded over the range, unless it is all zeroes; disks have no such
    /// command. `Sizes` tells peers not to send it.
    pub(crate) fn from_pattern(
        pattern: &Pattern,
        is_intact: bool,
        device_sectors: u64,
    ) -> Result<Self, DisconnectReason> {
        let Trim { sector, bytes, flags, block_id, .. } = pattern.range;
        if !is_intact {
            return Err(format!("Digest integrity check FAILED: {sector} +{bytes}").into());
        }
        let range = SectorRange::from_bytes(sector, bytes.into());
        // Do not allocate for a write that will be refused.
        let count = if range.end().0 <= device_sectors { bytes as usize / pattern.block.len() } else { 0 };
        let content = match pattern.block.iter().all(|byte| *byte == 0) {
            true => Content::Zeroes { unmap: false },
            false => Content::Data(pattern.block.repeat(count).into()),
        };
        Ok(Self { range, content, flags, block_id })
    }

    pub(crate) fn range(&self) -> SectorRange {
        self.range
    }

    /// Drops the flag that lets the write pass earlier epochs, unless the link has negotiated it.
    #[inline]
    pub(crate) fn ordered_unless(self, is_negotiated: bool) -> Self {
        if is_negotiated { self } else { Self { flags: self.flags.without(DataFlags::UNORDERED), ..self } }
    }

    /// Checks the write against the device's size and the roles. In old protocol versions, it also adds the ack flags that
    /// the connection's replication protocol implies.
    #[inline]
    pub(crate) fn validate(
        mut self,
        capacity: u64,
        view: View,
        peer: &PeerSettings,
        version: u32,
    ) -> Result<Self, DisconnectReason> {
        let range = self.range;
        if range.sectors == 0 || range.end().0 > capacity {
            return Err(format!("request from peer beyond end of local disk: {range}, capacity: {capacity}s").into());
        }
        if view.role == Role::Primary && view.peer != Role::Primary {
            return Err(format!("{} sent a write although it is not Primary and this node is", peer.name).into());
        }
        if version < VERSION_OF_ACK_FLAGS {
            self.flags = match peer.protocol {
                ReplicationProtocol::A => self.flags,
                ReplicationProtocol::B => self.flags.with(DataFlags::SEND_RECEIVE_ACK),
                ReplicationProtocol::C => self.flags.with(DataFlags::SEND_WRITE_ACK),
            };
        }
        Ok(self)
    }
}

/// True if the sender of a write has an outdated view of the local disk, so that the write must be refused.
pub(super) fn has_stale_view(view: View) -> bool {
    match view.disk {
        // The sender means the previous disk, and this one may have missed the writes in between.
        DiskState::Negotiating => view.pdsk == DiskState::UpToDate,
        // A diskless sender compares nothing and briefly assumes that this disk is current. It would hold the only copy
        // of the write.
        DiskState::Outdated | DiskState::Consistent => {
            view.conn == ConnectionState::Connected && view.pdsk < DiskState::Inconsistent
        }
        _ => false,
    }
}
