//! Refuses size changes that would cut off part of a file system, partition table or LVM volume.
//!
//! The machine keeps a copy of the first bytes of each volume and applies every write to it, so it knows the volume's
//! contents at any moment without a read. Contents that do not state their size, such as LUKS, fill the volume.
//!
//! A volume can become smaller in four ways, each with its check: `resize` here, `resize` on a peer that does not check,
//! the `size` option at attach, and the first handshake of a new disk with a smaller peer. The last one is allowed, since
//! the disk may be about to receive the peer's data; its promotion is refused instead.

use shimai_control::refusal::ConfigurationRefusal;
use shimai_control::split_brain::size;
use shimai_metadata::flags::DeviceFlags;
use shimai_metadata::probe::{self, Extent};
use shimai_metadata::superblock::Superblock;
use shimai_model::ids::VolumeNumber;
use shimai_model::shell;
use shimai_model::state::DiskState;
use shimai_model::units::SECTOR_BYTES;
use shimai_wire::packet::Sizes;

use super::context::{Context, Facts, PeerFacts};
use super::store::Store;
use crate::action::DiskOperation;
use crate::admin::refusal::Refusal;
use crate::index::PeerIndex;
use crate::settings::{Settings, VolumeSettings};

/// A flag of P_SIZES between two shimai nodes: the sender has checked the contents, or its operator gave `--force`.
const CONTENTS_CHECKED: u16 = 0x8000;

/// What is known of the contents of a volume's disk.
#[derive(Debug, Default)]
pub(super) struct Contents {
    /// The first bytes of the volume; `None` if they are unknown.
    head: Option<Vec<u8>>,
    /// For a disk with new metadata that has not been written to: the sectors that it had room for when it was attached.
    capacity_when_new: Option<u64>,
}

impl Contents {
    pub(super) fn new(head: Option<Vec<u8>>) -> Self {
        Self { head, ..Self::default() }
    }

    /// Applies an operation that changes data, from this offset on.
    pub(super) fn apply(&mut self, offset: u64, operation: &DiskOperation) {
        self.accept_size();
        let rest = self.head.as_mut().and_then(|head| head.get_mut(usize::try_from(offset).ok()?..));
        match (rest, operation) {
            (Some(rest), DiskOperation::Write { payload, .. }) => {
                let length = rest.len().min(payload.len());
                rest[..length].copy_from_slice(&payload[..length]);
            }
            (Some(rest), DiskOperation::Zero { bytes, .. }) => {
                let length = (rest.len() as u64).min(*bytes) as usize;
                rest[..length].fill(0);
            }
            _ => {}
        }
    }

    /// What the disk held before it became a replica no longer stands in the way of a promotion.
    pub(super) fn accept_size(&mut self) {
        self.capacity_when_new = None;
    }

    /// Describes the contents if they reach past `sectors`. Those of unknown size are taken to have `whole_sectors`.
    fn past(&self, sectors: u64, whole_sectors: u64) -> Option<String> {
        let finding = probe::owner(self.head.as_deref()?)?;
        let name = finding.name;
        match finding.extent {
            Extent::Bytes(bytes) => (bytes > sectors * SECTOR_BYTES).then(|| format!("{name} of {}", size(bytes))),
            Extent::Whole | Extent::Unknown => (whole_sectors > sectors).then(|| name.to_owned()),
        }
    }

    /// Describes the loss if a shrink from `old` to `new` sectors cuts the contents.
    fn loss(&self, old: u64, new: u64) -> Option<String> {
        let contents = self.past(new, old).filter(|_| new < old)?;
        Some(format!(
            "shrinking from {} to {} would cut off part of {contents}",
            format_sectors(old),
            format_sectors(new)
        ))
    }
}

/// A size with a unit, and exactly.
fn format_sectors(sectors: u64) -> String {
    format!("{} ({sectors} sectors)", size(sectors * SECTOR_BYTES))
}

/// A volume as the command line names it.
fn volume_name(resource: &str, number: VolumeNumber) -> String {
    format!("{resource}/{number}")
}

fn too_small(message: String, next: String) -> Refusal {
    Refusal::configuration(ConfigurationRefusal::DiskTooSmall, message).next(next)
}

/// The peer whose disk is UpToDate while the local one is not, so that the local contents mean nothing.
fn peer_with_newer_contents(facts: &Facts) -> Option<PeerIndex> {
    let is_current = facts.disk_state == DiskState::UpToDate;
    facts.peers().find(|peer| !is_current && peer.view.pdsk == DiskState::UpToDate).map(|peer| peer.index)
}

/// The checks of an attach and of a resize.
impl Contents {
    /// Checks the `size` option against a disk that is being attached with room for so many sectors.
    pub(super) fn check_attach(
        &mut self,
        resource: &Settings,
        settings: &VolumeSettings,
        superblock: &Superblock,
        room: u64,
    ) -> Result<(), Refusal> {
        self.capacity_when_new = superblock.generations.current.is_just_created().then_some(room);
        let wanted = settings.size_sectors;
        if wanted == 0 || !superblock.flags.contains(DeviceFlags::CONSISTENT) {
            return Ok(());
        }
        let agreed = Some(superblock.effective_size_sectors).filter(|sectors| *sectors > 0).unwrap_or(room);
        let Some(loss) = self.loss(agreed, wanted) else { return Ok(()) };
        let target = volume_name(&resource.name, settings.number);
        Err(too_small(
            format!("the `size` option of {target} is too small: {loss}"),
            format!(
                "adjust {}    (after removing or raising `size`; only resize --force cuts)",
                shell::quote(&resource.name)
            ),
        ))
    }

    /// Checks a `resize` without `--force` that was given on this node.
    pub(super) fn check_resize(&self, cx: &Context<'_>, sectors: u64) -> Result<(), Refusal> {
        if sectors >= cx.disk.sectors || self.head.is_none() {
            return Ok(());
        }
        let target = volume_name(&cx.resource.name, cx.facts.number);
        if let Some(peer) = peer_with_newer_contents(&cx.facts) {
            let disk = cx.disk.state;
            let other = cx.peer_names[peer];
            let message = format!("the disk of {target} is {disk} here, so its contents cannot be checked");
            let refusal = Refusal::configuration(ConfigurationRefusal::InvalidRequest, message);
            return Err(refusal
                .next(format!("resize --size {sectors} {target}    (on {other})", target = shell::quote(&target))));
        }
        let Some(loss) = self.loss(cx.disk.sectors, sectors) else { return Ok(()) };
        Err(too_small(
            format!("{loss}; shrink the contents first (a size without K, M or G counts sectors of 512 bytes)"),
            format!(
                "resize --force --size {sectors} {target}    (destroys the data past the new end)",
                target = shell::quote(&target)
            ),
        ))
    }

    /// The P_SIZES flag that notifies the peer that this node's request to resize needs no check.
    pub(super) fn checked_flag(&self, peer: &PeerFacts, force: bool) -> u16 {
        if (force || self.head.is_some()) && peer.is_shimai { CONTENTS_CHECKED } else { 0 }
    }

    /// The reason to disconnect from a peer that asks for a shrink without having checked the contents: a kernel or an older release.
    /// The protocol has no way to decline, and the peer may have shrunk already.
    pub(super) fn reason_to_refuse_peer_size(
        &self,
        cx: &Context<'_>,
        own_limit: u64,
        theirs: &Sizes,
    ) -> Option<String> {
        let is_new_limit = theirs.u_size > 0 && theirs.u_size != own_limit;
        if !is_new_limit || theirs.flags & CONTENTS_CHECKED != 0 || cx.disk.state < DiskState::Outdated {
            return None;
        }
        let loss = self.loss(cx.disk.sectors, theirs.u_size)?;
        Some(format!(
            "the peer asks for a smaller size: {loss}; restore the size on the peer, or run resize --force on this node"
        ))
    }
}

/// What the rest of the resource reports and asks about the contents.
impl Store {
    /// Notes that a resync is replacing the contents, so that they no longer prevent a promotion.
    pub(crate) fn on_resync_started(&mut self) {
        self.contents.accept_size();
    }

    /// Describes contents that reach past the end of a volume with so many sectors.
    pub(crate) fn contents_past_end(&self, facts: &Facts, sectors: u64) -> Option<String> {
        if !facts.has_disk || peer_with_newer_contents(facts).is_some() {
            return None;
        }
        let described = self.contents.past(sectors, self.contents.capacity_when_new.unwrap_or(0))?;
        Some(format!("volume {} has {}, which cuts off part of {described}", facts.number, format_sectors(sectors)))
    }

    /// Refuses the first promotion of a disk whose contents do not fit into the size that was agreed on.
    pub(crate) fn check_contents_for_promotion(
        &self,
        resource: &str,
        facts: &Facts,
        sectors: u64,
    ) -> Result<(), Refusal> {
        let Some(room) = self.contents.capacity_when_new else { return Ok(()) };
        let Some(fact) = self.contents_past_end(facts, sectors) else { return Ok(()) };
        Err(too_small(
            format!(
                "{fact}; this disk has room for {}, so the peer's disk or the `size` option is too small: enlarge that, \
                 or shrink the contents",
                format_sectors(room)
            ),
            format!(
                "resize --force {}    (accepts the loss of the data past the end)",
                shell::quote(&volume_name(resource, facts.number))
            ),
        ))
    }
}
