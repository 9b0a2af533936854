//! Finds the superblock of an attaching disk. Internal metadata may be at an earlier end of a device that has grown.

use shimai_checksums::Anchor;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_metadata::layout::{Layout, Placement, superblock_offset};
use shimai_metadata::superblock::{Superblock, SuperblockError};

use crate::admin::refusal::Refusal;
use crate::disk::bitmap_check::BitmapCheck;
use crate::event::DeviceFacts;

/// A decoded superblock with its layout and its additions, or why it is not valid for this disk.
pub(super) type Candidate = Result<(Superblock, Layout, Additions), SuperblockError>;

/// What a superblock holds besides DRBD's fields.
#[derive(Debug)]
pub(super) struct Additions {
    pub(super) bitmap: Box<BitmapCheck>,
    pub(super) anchor: Option<Anchor>,
}

/// A search through the possible locations of the superblock. A location is the size of a device that would end there.
#[derive(Debug)]
pub(super) struct Search {
    placement: Placement,
    facts: DeviceFacts,
    /// The locations still to examine, the current one first.
    remaining: Vec<u64>,
    found: Vec<(u64, Candidate)>,
}

impl Search {
    /// Plans a search of the recorded device sizes, and then of the current one.
    pub(super) fn new(placement: Placement, facts: DeviceFacts) -> Self {
        let remembered = facts.remembered.filter(|_| placement == Placement::Internal);
        let known = remembered.into_iter().flat_map(|sizes| [Some(sizes.newest), sizes.older]).flatten();
        let mut sizes = Vec::new();
        for size in known.filter(|size| *size <= facts.metadata_bytes).chain([facts.metadata_bytes]) {
            if superblock_offset(placement, size).is_some() && !sizes.contains(&size) {
                sizes.push(size);
            }
        }
        Self { placement, facts, remaining: sizes, found: Vec::new() }
    }

    /// The byte offset of the next block to examine, if any is left.
    pub(super) fn next_offset(&self) -> Option<u64> {
        superblock_offset(self.placement, *self.remaining.first()?)
    }

    /// Records what `decode` finds at the current location, and advances to the next.
    pub(super) fn examine(&mut self, decode: impl FnOnce(u64) -> Candidate) {
        let size = self.remaining.remove(0);
        self.found.push((size, decode(size)));
    }

    /// Selects the first location with valid metadata for this disk, or else the end of the device with its error. Also
    /// returns the device sizes that apply until the metadata has moved.
    pub(super) fn choose(self) -> Result<(u64, DeviceFacts, Candidate), Refusal> {
        let Self { placement, facts, found, .. } = self;
        let valid: Vec<u64> = found.iter().filter(|(_, candidate)| candidate.is_ok()).map(|(size, _)| *size).collect();
        let is_moving = facts.remembered.is_some_and(|sizes| sizes.older.is_some());
        if let [first, other, ..] = valid[..]
            && !is_moving
        {
            let message = format!(
                "found metadata both at the disk's previous end ({first} bytes) and at its current end ({other}): \
                 another tool moved it, or one belongs to another disk (check-resize --forget uses the one at the \
                 current end)"
            );
            return Err(Refusal::configuration(ConfigurationRefusal::NoMetadata, message));
        }
        let chosen = valid.first().copied().unwrap_or(facts.metadata_bytes);
        let (size, candidate) =
            found.into_iter().find(|(size, _)| *size == chosen).expect("the end is always looked at");
        // Ignore the added part of the device until the metadata has moved.
        let facts = match placement {
            Placement::Internal => DeviceFacts { data_bytes: size, metadata_bytes: size, ..facts },
            Placement::FlexibleExternal | Placement::Indexed(_) => facts,
        };
        Ok((size, facts, candidate))
    }
}
