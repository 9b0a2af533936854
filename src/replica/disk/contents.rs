//! Refuses size changes that would cut off part of a file system, partition table or LVM volume.
//!
//! The machine keeps a copy of the first bytes of each volume and applies every write to it, so it knows the volume's
//! contents at any moment without a read. Contents that do not state their size, such as LUKS, fill the volume.
//!
//! A volume can become smaller in four ways, each with its check: `resize` here, `resize` on a peer that does not check,
//! the `size` option at attach, and the first handshake of a new disk with a smaller peer. The last one is allowed, since
//! the disk may be about to receive the peer's data; its promotion is refused instead.

use crate::control::refusal::ConfigurationRefusal;
use crate::control::split_brain::size;
use crate::metadata::flags::DeviceFlags;
use crate::metadata::probe::{self, Extent};
use crate::metadata::superblock::Superblock;
use crate::model::ids::CommandId;
use crate::model::state::DiskState;
use crate::model::units::SECTOR_BYTES;
use crate::replica::Resource;
use crate::replica::action::DiskOperation;
use crate::replica::admin::refusal::Refusal;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::framing::Features;
use crate::wire::packet::Sizes;

/// A flag of P_SIZES between two shimai nodes: the sender has checked the contents, or its operator gave `--force`.
const CONTENTS_CHECKED: u16 = 0x8000;

/// What is known of the contents of a volume's disk.
#[derive(Debug, Default)]
pub(in crate::replica) struct Contents {
    /// The first bytes of the volume; `None` if they are unknown.
    head: Option<Vec<u8>>,
    /// For a disk with new metadata that has not been written to: the sectors that it had room for when it was attached.
    room_when_new: Option<u64>,
    pub(in crate::replica) forced_resize: Option<CommandId>,
}

impl Contents {
    pub(in crate::replica) fn new(head: Option<Vec<u8>>) -> Self {
        Self { head, ..Self::default() }
    }

    /// Applies an operation that changes data, from this offset on.
    pub(in crate::replica) fn apply(&mut self, offset: u64, operation: &DiskOperation) {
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
    pub(in crate::replica) fn accept_size(&mut self) {
        self.room_when_new = None;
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
        Some(format!("shrinking from {} to {} would cut off part of {contents}", shown(old), shown(new)))
    }
}

/// A size with a unit, and exactly.
fn shown(sectors: u64) -> String {
    format!("{} ({sectors} sectors)", size(sectors * SECTOR_BYTES))
}

fn too_small(sentence: String, next: String) -> Refusal {
    Refusal::configuration(ConfigurationRefusal::DiskTooSmall, sentence).next(next)
}

impl Resource {
    fn volume_name(&self, volume: VolumeIndex) -> String {
        format!("{}/{}", self.settings.name, self.volumes[volume].settings.number)
    }

    /// Checks the `size` option against a disk that is being attached with room for so many sectors.
    pub(in crate::replica) fn check_contents_at_attach(
        &mut self,
        volume: VolumeIndex,
        superblock: &Superblock,
        room: u64,
    ) -> Result<(), Refusal> {
        let target = self.volume_name(volume);
        let state = &mut self.volumes[volume];
        state.store.contents.room_when_new = superblock.generations.current.is_just_created().then_some(room);
        let wanted = state.settings.size_sectors;
        if wanted == 0 || !superblock.flags.contains(DeviceFlags::CONSISTENT) {
            return Ok(());
        }
        let agreed = Some(superblock.effective_size_sectors).filter(|sectors| *sectors > 0).unwrap_or(room);
        let Some(loss) = state.store.contents.loss(agreed, wanted) else { return Ok(()) };
        Err(too_small(
            format!("the `size` option of {target} is too small: {loss}"),
            format!("adjust {}    (after removing or raising `size`; only resize --force cuts)", self.settings.name),
        ))
    }

    /// Checks a `resize` without `--force` that was given on this node.
    pub(in crate::replica) fn check_contents_for_resize(
        &self,
        volume: VolumeIndex,
        sectors: u64,
    ) -> Result<(), Refusal> {
        let (state, target) = (&self.volumes[volume], self.volume_name(volume));
        if sectors >= state.device_sectors || state.store.contents.head.is_none() {
            return Ok(());
        }
        if let Some(peer) = self.peer_with_newer_contents(volume) {
            let (disk, other) = (state.disk_state, &self.peers[peer].settings.name);
            let sentence = format!("the disk of {target} is {disk} here, so its contents cannot be checked");
            let refusal = Refusal::configuration(ConfigurationRefusal::InvalidRequest, sentence);
            return Err(refusal.next(format!("resize --size {sectors} {target}    (on {other})")));
        }
        let Some(loss) = state.store.contents.loss(state.device_sectors, sectors) else { return Ok(()) };
        Err(too_small(
            format!("{loss}; shrink the contents first (a size without K, M or G counts sectors of 512 bytes)"),
            format!("resize --force --size {sectors} {target}    (destroys the data past the new end)"),
        ))
    }

    fn peer_with_newer_contents(&self, volume: VolumeIndex) -> Option<PeerIndex> {
        let is_current = self.volumes[volume].disk_state == DiskState::UpToDate;
        self.peers.indices().find(|peer| !is_current && self.view(volume, *peer).pdsk == DiskState::UpToDate)
    }

    /// The flag that tells the peer that our request to resize needs no check.
    pub(in crate::replica) fn contents_checked_flag(&self, volume: VolumeIndex, peer: PeerIndex, force: bool) -> u16 {
        let is_checked = force || self.volumes[volume].store.contents.head.is_some();
        if is_checked && self.has_feature(peer, Features::WORDS) { CONTENTS_CHECKED } else { 0 }
    }

    /// The reason to leave a peer that asks for a shrink without having checked the contents: a kernel or an older release.
    /// The protocol has no way to decline, and the peer may have shrunk already.
    pub(in crate::replica) fn reason_to_refuse_peer_size(&self, volume: VolumeIndex, theirs: &Sizes) -> Option<String> {
        let state = &self.volumes[volume];
        let is_new_limit = theirs.u_size > 0 && theirs.u_size != state.backing.user_sectors;
        if !is_new_limit || theirs.flags & CONTENTS_CHECKED != 0 || state.disk_state < DiskState::Outdated {
            return None;
        }
        let loss = state.store.contents.loss(state.device_sectors, theirs.u_size)?;
        Some(format!(
            "the peer asks for a smaller size: {loss}; restore the size on the peer, or run resize --force on this node"
        ))
    }

    /// Describes contents that reach past the end of the volume.
    pub(crate) fn contents_past_end(&self, volume: usize) -> Option<String> {
        let volume = VolumeIndex(volume);
        let state = &self.volumes[volume];
        if !state.has_disk() || self.peer_with_newer_contents(volume).is_some() {
            return None;
        }
        let (contents, sectors) = (&state.store.contents, state.device_sectors);
        let described = contents.past(sectors, contents.room_when_new.unwrap_or(0))?;
        Some(format!("volume {} has {}, which cuts off part of {described}", state.settings.number, shown(sectors)))
    }

    /// Whether a new disk's contents keep it from being promoted.
    pub(in crate::replica) fn cuts_contents_of_new_disk(&self, volume: VolumeIndex) -> bool {
        self.check_contents_for_promotion(volume).is_err()
    }

    /// Refuses the first promotion of a disk whose contents do not fit into the size that was agreed on.
    pub(in crate::replica) fn check_contents_for_promotion(&self, volume: VolumeIndex) -> Result<(), Refusal> {
        let room = self.volumes[volume].store.contents.room_when_new;
        let Some((room, fact)) = room.and_then(|room| Some((room, self.contents_past_end(volume.0)?))) else {
            return Ok(());
        };
        Err(too_small(
            format!(
                "{fact}; this disk has room for {}, so the peer's disk or the `size` option is too small: enlarge that, \
                 or shrink the contents",
                shown(room)
            ),
            format!("resize --force {}    (accepts the loss of the data past the end)", self.volume_name(volume)),
        ))
    }
}
