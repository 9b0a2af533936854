//! Exchanges P_SIZES: the nodes agree on the size of a volume, and on the largest request.

use shimai_model::state::DiskState;
use shimai_model::time::Instant;
use shimai_wire::packet::{QueueLimits, Sizes};

use super::link::Link;
use super::state::PeerVolumeConnection;
use crate::action::LogLevel;
use crate::disk::resize::min_not_zero;
use crate::output::Output;
use crate::settings::PeerSettings;

/// The largest request sent or accepted with protocol version 100 and later.
const REQUEST_BYTES_MAX: u32 = 1 << 20;

/// The largest request a version allows, bytes.
const fn request_bytes_max(version: u32) -> u32 {
    match version {
        0..=94 => 32 << 10,
        95..=99 => 128 << 10,
        _ => REQUEST_BYTES_MAX,
    }
}

/// The local sizes of a volume in sectors, and the other facts on which the exchange depends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LocalSizes {
    /// The room for data on the local disk. `None` without a usable disk.
    pub(crate) capacity: Option<u64>,
    /// The size that the operator has set, or 0.
    pub(crate) user: u64,
    /// The current size of the replicated device.
    pub(crate) device: u64,
    /// The size of a shrink that the local operator requested and the peer has not confirmed.
    pub(crate) requested_shrink: Option<u64>,
    pub(crate) disk_state: DiskState,
    /// True if the volume grows only by a resize command, which zeroes the added space.
    pub(crate) grows_by_command: bool,
    /// The negotiated protocol version.
    pub(crate) version: u32,
}

/// What the resource must do after the peer's P_SIZES.
#[derive(Debug)]
#[must_use]
pub(crate) enum Outcome {
    /// The caller has nothing more to do.
    Continue,
    /// Set the size of a device that has no local disk, and send the local sizes if `must_reply`.
    Diskless { sectors: u64, must_reply: bool },
    /// Handle the packet as part of an online resize.
    Resize,
    /// Go StandAlone for this reason: the peer cannot hold the local data.
    PeerTooSmall(String),
    /// Set the size of the device and the operator's size.
    Agreed { sectors: u64, user: u64 },
}

impl PeerVolumeConnection {
    /// The sizes that the peer last sent on this connection. `None` until it has announced the volume.
    pub(crate) fn sizes(&self) -> Option<&Sizes> {
        self.sizes.as_ref()
    }

    /// The largest request to send, in bytes.
    #[inline]
    pub(crate) fn max_request_bytes(&self) -> u32 {
        self.max_request_bytes
    }

    /// Allows the largest request that the protocol has. Multi-copy peers exchange no P_SIZES, and all accept it.
    pub(crate) fn allow_largest_requests(&mut self) {
        self.max_request_bytes = shimai_wire::packet::REQUEST_BYTES_MAX;
    }

    /// True if the peer has not announced this volume by the handshake deadline, so it is not configured there.
    pub(crate) fn is_unknown_to_peer(&self, now: Instant, link: &Link, settings: &PeerSettings) -> bool {
        self.sizes.is_none() && link.is_up() && link.handshake_deadline(settings) <= now
    }

    /// Builds the local P_SIZES, and records the capacity in it. A `c_size` of 0 asks the peer for its own.
    pub(crate) fn announce_sizes(
        &mut self,
        local: LocalSizes,
        has_limits: bool,
        c_size: Option<u64>,
        flags: u16,
    ) -> Sizes {
        let limits = has_limits.then_some(QueueLimits {
            physical_block_size: 512,
            logical_block_size: 512,
            alignment_offset: 0,
            io_min: 512,
            io_opt: 0,
            discard_enabled: true,
            discard_zeroes_data: true,
            // WRITE_SAME would need memory for the whole range, and zeroes have their own packet.
            write_same_capable: false,
        });
        self.sent_capacity = local.capacity.unwrap_or(0);
        Sizes {
            d_size: self.sent_capacity,
            u_size: local.user,
            c_size: c_size.unwrap_or(local.device),
            max_bio_size: request_bytes_max(local.version),
            queue_order: 0,
            flags,
            limits,
        }
    }

    /// Handles P_SIZES: finds the largest size that both nodes can hold.
    pub(crate) fn on_sizes(
        &mut self,
        out: &mut Output,
        local: LocalSizes,
        is_connected: bool,
        theirs: &Sizes,
    ) -> Outcome {
        self.max_request_bytes = theirs.max_bio_size.clamp(4096, request_bytes_max(local.version));
        let is_first = self.sizes.replace(theirs.clone()).is_none();
        let Some(capacity) = local.capacity else {
            // Without a disk the device is as large as the peer says.
            let known = if local.device > 0 { local.device } else { min_not_zero(theirs.d_size, theirs.u_size) };
            let sectors = if theirs.c_size > 0 { theirs.c_size } else { known };
            return Outcome::Diskless { sectors, must_reply: is_connected && theirs.c_size != sectors };
        };
        if is_connected {
            return Outcome::Resize;
        }
        // Both nodes must use the same numbers, and a metadata move may have added room since the size was sent.
        let own = min_not_zero(capacity, self.sent_capacity);
        let user = min_not_zero(local.user, theirs.u_size);
        let both = if theirs.d_size == 0 { local.device.min(own) } else { own.min(theirs.d_size) };
        let largest = if local.grows_by_command { local.device.max(theirs.c_size) } else { 0 };
        let size = min_not_zero(if largest > 0 { both.min(largest) } else { both }, user);
        let has_data = local.disk_state >= DiskState::Outdated;
        // The local operator requested this shrink, and the peer has performed it.
        let is_wanted = local.requested_shrink == Some(size) && (theirs.u_size, theirs.c_size) == (size, size);
        if has_data && size < local.device && !is_wanted {
            let reason = format!("The peer's disk size is too small! ({size} < {} sectors)", local.device);
            return Outcome::PeerTooSmall(reason);
        }
        if theirs.d_size > 0 && (own.abs_diff(theirs.d_size)) > own.min(theirs.d_size) / 8 {
            let message = format!("Considerable difference in lower level device sizes: {}s vs. {own}s", theirs.d_size);
            out.log(LogLevel::Warn, message);
        }
        if has_data && !is_first {
            return Outcome::Continue;
        }
        Outcome::Agreed { sectors: size, user }
    }
}
