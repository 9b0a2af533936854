//! Fits an attaching disk to the size of the replicated device, or refuses the disk.

use shimai_control::refusal::ConfigurationRefusal;
use shimai_metadata::flags::DeviceFlags;
use shimai_metadata::layout::Layout;
use shimai_metadata::superblock::Superblock;
use shimai_model::state::{ConnectionState, DiskState, Role};

use crate::admin::refusal::Refusal;
use crate::disk::attached::capacity;
use crate::disk::context::{Context, PeerFacts};
use crate::disk::resize::min_not_zero;
use crate::disk::state::Backing;
use crate::event::DeviceFacts;
use crate::index::PeerIndex;

/// Why an attaching disk cannot take the size of the replicated device.
#[derive(Debug)]
pub(crate) enum SizeConflict {
    /// The disk holds a larger device, for which this peer has room: a new handshake must agree on the size.
    Renegotiate(PeerIndex),
    Refused(Refusal),
}

/// The capacity in sectors once the attach has moved the metadata to the end of the `measured` device.
pub(super) fn capacity_after_move(old: &Layout, measured: &DeviceFacts) -> Option<u64> {
    let layout =
        Layout::compute(old.format, old.placement, measured.metadata_bytes, old.max_peers, old.striping).ok()?;
    Some(capacity(&layout, measured))
}

/// The size in sectors that a disk with this superblock is attached with. Its capacity is `before_move` now, and `most` at the end
/// of the attach.
pub(super) fn initial_sectors(
    cx: &Context<'_>,
    superblock: &Superblock,
    before_move: u64,
    most: u64,
) -> Result<u64, Refusal> {
    let agreed = superblock.effective_size_sectors;
    let wanted = cx.disk.settings.size_sectors;
    if wanted > most {
        let message = format!("`size` asks for {wanted} sectors, but the disk has room for {most}");
        return Err(Refusal::configuration(ConfigurationRefusal::DiskTooSmall, message));
    }
    let consistent = superblock.flags.contains(DeviceFlags::CONSISTENT);
    if consistent && agreed > before_move {
        let message = format!("the replicated device had {agreed} sectors, but the disk has room for {before_move}");
        return Err(Refusal::configuration(ConfigurationRefusal::DiskTooSmall, message));
    }
    let size = if agreed == 0 { before_move } else { agreed.min(before_move) };
    let size = if wanted == 0 || cx.facts.takes_size_from_primary && agreed > 0 { size } else { size.min(wanted) };
    Ok(match exposed_sectors(cx) {
        Some(exposed) => {
            check_fit(exposed, most)?;
            if agreed == 0 { size.min(exposed) } else { size }
        }
        None => size,
    })
}

/// The device size already visible to applications or the peer, if any. An attach must not change it.
fn exposed_sectors(cx: &Context<'_>) -> Option<u64> {
    if cx.facts.takes_size_from_primary && cx.facts.role != Role::Primary {
        // A copy takes the volume's size when its session begins.
        return None;
    }
    let is_connected = cx.facts.peers().any(|peer| peer.view.conn >= ConnectionState::Connected);
    (cx.disk.sectors > 0 && (is_connected || cx.facts.role == Role::Primary)).then_some(cx.disk.sectors)
}

impl Backing {
    /// Gives the attaching disk and the replicated device the same size. The device may have become visible, or changed
    /// its visible size, during the attach.
    pub(crate) fn fit_attached_size(
        &mut self,
        cx: &mut Context<'_>,
        data_is_reachable: bool,
    ) -> Result<(), SizeConflict> {
        let disk = cx.disk.attached.as_ref().expect("attached");
        let own = disk.superblock.effective_size_sectors;
        let sectors = exposed_sectors(cx).unwrap_or(own);
        check_fit(sectors, disk.capacity()).map_err(SizeConflict::Refused)?;
        let has_data = self.metadata_disk_state >= DiskState::Outdated;
        if sectors < own && has_data && !data_is_reachable && cx.facts.role != Role::Primary {
            let has_room = |peer: &&PeerFacts| peer.is_linked && min_not_zero(peer.capacity, peer.size_limit) >= own;
            if let Some(peer) = cx.facts.peers().find(has_room) {
                return Err(SizeConflict::Renegotiate(peer.index));
            }
            // The peer's disk is the smaller one, and holds no usable data.
            let message = format!("this disk holds a device of {own} sectors, but the peer has room for {sectors}");
            return Err(SizeConflict::Refused(Refusal::configuration(ConfigurationRefusal::DiskTooSmall, message)));
        }
        cx.set_sectors(sectors);
        if sectors != own {
            self.resize_metadata(cx, sectors, true);
        }
        Ok(())
    }
}

/// Checks that a device of `sectors` fits on a disk with room for `most` sectors.
fn check_fit(sectors: u64, most: u64) -> Result<(), Refusal> {
    if sectors <= most {
        return Ok(());
    }
    let message = format!("the replicated device has {sectors} sectors, but the disk has room for {most}");
    Err(Refusal::configuration(ConfigurationRefusal::DiskTooSmall, message))
}
