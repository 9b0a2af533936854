//! Offline access to a metadata device, including the order in which the metadata's parts are read and written.

use std::cell::RefCell;
use std::fmt;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use shimai_checksums::Anchor;
use shimai_io::block_file::{BlockFile, Mode};
use shimai_io::buffer::{AlignedBuffer, BufferPool};
use shimai_io::bulk;
use shimai_metadata::METADATA_BLOCK_BYTES;
use shimai_metadata::activity_record::initialised_block;
use shimai_metadata::bitmap_page::{decode_page, encode_page};
use shimai_metadata::disk_record::DiskRecord;
use shimai_metadata::label::Label;
use shimai_metadata::layout::{Format, Layout, Placement, Striping, superblock_offset};
use shimai_metadata::probe::{Contents, Extent, Finding, HEAD_BYTES, UNRECOGNISED, owner, probe};
use shimai_metadata::scrub_record::ScrubRecord;
use shimai_metadata::superblock::{MAGIC, Superblock, SuperblockCopy, SuperblockError, UnverifiedSuperblock};
use shimai_model::destruction::{Permit, Proof, permit};
use shimai_model::units::SECTOR_BYTES;

use super::{MetadataLocation, OfflineError, layout_on};
use crate::disk::backing::slot_claim;

const BLOCK: u64 = METADATA_BLOCK_BYTES as u64;

/// The number of bytes probed at the end of a device, where backup partition tables are stored.
const TAIL_BYTES: u64 = 64 << 10;

/// The most that is read of a file, outside the metadata area, when searching for unrecognized data. Holes do not
/// count. A file with more written zeroes than this is considered blank.
const SEARCH_BYTES_MAX: u64 = 1 << 30;

/// The timeout for a device that is in use. A killed daemon holds it until its last write completes.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The existing contents that prevent creating metadata on a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// DRBD's metadata of that format.
    Metadata(Format),
    /// DRBD metadata of an unsupported version.
    ForeignMetadata,
    /// Other data, with a description of its type.
    Data(&'static str),
    /// Non-zero data outside the places probed for signatures: its description and byte offset.
    DataAt(&'static str, u64),
    /// The device could not be read.
    Unknown,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Metadata(format) => write!(f, "DRBD metadata ({format})"),
            Self::ForeignMetadata => f.write_str("DRBD metadata of another version"),
            Self::Data(name) => f.write_str(name),
            Self::DataAt(name, at) => write!(f, "{name} at byte {at}"),
            Self::Unknown => f.write_str("nothing readable"),
        }
    }
}

/// The metadata found at the expected location on a device.
pub(super) enum ExistingMetadata {
    /// Valid metadata that matches this device.
    Valid(Box<Superblock>, Layout),
    /// Metadata with a known magic number that is inconsistent with itself or with the device.
    Inconsistent(Format),
    /// Metadata of an unsupported version.
    Unsupported,
}

impl ExistingMetadata {
    pub(super) fn format(&self) -> Option<Format> {
        match self {
            Self::Valid(superblock, _) => Some(superblock.format),
            Self::Inconsistent(format) => Some(*format),
            Self::Unsupported => None,
        }
    }

    pub(super) fn obstacle(&self) -> Obstacle {
        self.format().map_or(Obstacle::ForeignMetadata, Obstacle::Metadata)
    }
}

/// The result of probing a device's contents, with the first read error, if any.
struct ProbeResult {
    existing: Option<ExistingMetadata>,
    contents: Contents,
    unreadable: Option<OfflineError>,
}

pub(super) struct MetadataDevice {
    file: BlockFile,
    placement: Placement,
    /// The owner label of the superblock that was read last. A changed superblock keeps it; new metadata has none.
    label: RefCell<Option<Label>>,
    /// The disk record of that superblock, kept in the same way.
    record: RefCell<Option<DiskRecord>>,
    /// The copy in that superblock, which is renewed in a changed one.
    copy: RefCell<Option<SuperblockCopy>>,
    /// The anchor of the checksum table in that superblock. It stays valid, because no command here writes data.
    anchor: RefCell<Option<Anchor>>,
    /// The scrub's record in that superblock.
    scrub: RefCell<Option<ScrubRecord>>,
}

impl MetadataDevice {
    pub(super) fn open(location: &MetadataLocation, read_only: bool) -> Result<Self, OfflineError> {
        let slot = match location.placement {
            Placement::Indexed(slot) => Some(slot),
            Placement::Internal | Placement::FlexibleExternal => None,
        };
        let mode = Mode { read_only, direct: true, claim: slot_claim(slot), ..Mode::default() };
        let file = BlockFile::open_unused(&location.path, mode, LOCK_TIMEOUT)?;
        Ok(Self {
            file,
            placement: location.placement,
            label: RefCell::default(),
            record: RefCell::default(),
            copy: RefCell::default(),
            anchor: RefCell::default(),
            scrub: RefCell::default(),
        })
    }

    /// Leaves the owner label and the disk record out of the next superblock.
    pub(super) fn forget_owner(&self) {
        self.label.take();
        self.record.take();
    }

    pub(super) fn path(&self) -> PathBuf {
        self.file.path().to_owned()
    }

    pub(super) fn layout(
        &self,
        format: Format,
        max_peers: u32,
        striping: Striping,
        bytes_per_bit: u32,
    ) -> Result<Layout, OfflineError> {
        let shape = (format, max_peers, striping, bytes_per_bit);
        layout_on(self.file.path(), self.placement, self.file.size(), shape)
    }

    pub(super) fn no_metadata(&self, reason: SuperblockError) -> OfflineError {
        OfflineError::NoMetadata { path: self.path(), reason }
    }

    /// Checks, before a superblock is written, that [`MetadataDevice::read_superblock`] would accept it.
    pub(super) fn check_valid(&self, superblock: &Superblock) -> Result<(), OfflineError> {
        let validated = UnverifiedSuperblock::decode(&superblock.encode())
            .and_then(|unverified| unverified.judge(self.placement, self.file.size()));
        validated.map(|_| ()).map_err(|reason| OfflineError::Unusable { path: self.path(), reason })
    }

    /// Reads and validates the superblock, and returns it with its layout.
    pub(super) async fn read_superblock(&self) -> Result<(Superblock, Layout), OfflineError> {
        let block = self.superblock_block().await?;
        let unverified = UnverifiedSuperblock::decode(&block).map_err(|reason| self.no_metadata(reason))?;
        unverified.judge(self.placement, self.file.size()).map_err(|reason| self.no_metadata(reason))
    }

    /// Reads and validates the superblock as if the device were `bytes` bytes long.
    pub(super) async fn read_superblock_at(&self, bytes: u64) -> Result<(Superblock, Layout), OfflineError> {
        let Some(offset) = superblock_offset(self.placement, bytes) else {
            return Err(self.no_metadata(SuperblockError::Length { found: 0 }));
        };
        let block = self.read_labelled(offset).await?;
        let unverified = UnverifiedSuperblock::decode(&block).map_err(|reason| self.no_metadata(reason))?;
        unverified.judge(self.placement, bytes).map_err(|reason| self.no_metadata(reason))
    }

    /// Returns the size of the device in bytes.
    pub(super) fn size(&self) -> u64 {
        self.file.size()
    }

    /// Returns the existing metadata, valid or not, or `None` if there is none.
    pub(super) async fn find_metadata(&self) -> Result<Option<ExistingMetadata>, OfflineError> {
        if superblock_offset(self.placement, self.file.size()).is_none() {
            return Ok(None);
        }
        let block = self.superblock_block().await?;
        Ok(match UnverifiedSuperblock::decode(&block) {
            Err(error) if error.is_absence() => None,
            Err(_) => Some(ExistingMetadata::Unsupported),
            Ok(unverified) => {
                let format = unverified.format();
                let validated = unverified.judge(self.placement, self.file.size());
                Some(validated.map_or(ExistingMetadata::Inconsistent(format), |(superblock, layout)| {
                    ExistingMetadata::Valid(Box::new(superblock), layout)
                }))
            }
        })
    }

    async fn superblock_block(&self) -> Result<AlignedBuffer, OfflineError> {
        let Some(offset) = superblock_offset(self.placement, self.file.size()) else {
            return Err(self.no_metadata(SuperblockError::Length { found: 0 }));
        };
        self.read_labelled(offset).await
    }

    /// Reads a block that may be the superblock, and notes its label.
    async fn read_labelled(&self, offset: u64) -> Result<AlignedBuffer, OfflineError> {
        let block = self.read(offset..offset + BLOCK).await?;
        if UnverifiedSuperblock::is_metadata(&block) {
            self.label.replace(Label::decode(&block));
            self.copy.replace(SuperblockCopy::decode(&block));
            self.anchor.replace(Anchor::decode(&block));
            self.scrub.replace(ScrubRecord::decode(&block));
            self.record.replace(DiskRecord::decode(&block));
        }
        Ok(block)
    }

    /// Reads the part of the bitmap that covers the volume, as one vector of words per slot.
    pub(super) async fn read_bitmap(
        &self,
        superblock: &Superblock,
        layout: &Layout,
    ) -> Result<Vec<Vec<u64>>, OfflineError> {
        let bytes = layout.bitmap_words_bytes_for(superblock.effective_size_sectors);
        let mut slots = vec![vec![0; layout.slot_words(bytes)]; layout.max_peers as usize];
        let range = layout.bitmap..layout.bitmap + bytes;
        if range.is_empty() {
            return Ok(slots);
        }
        let mut page = 0;
        bulk::read_pieces(&self.file, range, |_, piece| {
            for bytes in piece.chunks(METADATA_BLOCK_BYTES) {
                decode_page(page, bytes, &mut slots);
                page += 1;
            }
            true
        })
        .await?;
        Ok(slots)
    }

    /// Reads the blocks of the activity log, in ring order.
    pub(super) async fn read_log(&self, layout: &Layout) -> Result<Vec<AlignedBuffer>, OfflineError> {
        let mut blocks = Vec::new();
        for number in 0..layout.striping.ring_blocks() {
            let offset = layout.activity_log_block_offset(number);
            blocks.push(self.read(offset..offset + BLOCK).await?);
        }
        Ok(blocks)
    }

    /// Checks that metadata can be written without destroying data. The metadata area and the usual signature locations
    /// must be blank, and for a file so must the rest.
    ///
    /// `force` skips these checks, with two exceptions: contents that extend into the internal metadata area, and
    /// contents that occupy an external metadata device.
    pub(super) async fn check_free(&self, layout: &Layout, force: bool) -> Result<Proof, OfflineError> {
        let occupied = |found| Err(OfflineError::Occupied { path: self.path(), found });
        let ProbeResult { existing, contents, unreadable } = self.probe_contents(layout).await;
        if let Some(existing) = existing.filter(|_| !force) {
            return occupied(existing.obstacle());
        }
        if let Contents::Data(finding) = contents {
            self.check_not_overwritten(layout, finding)?;
        }
        // With `force`, unreadable areas may be overwritten.
        if force {
            return Ok(Proof::Unwanted);
        }
        match (unreadable, contents) {
            (Some(error), _) => return Err(error),
            (None, Contents::Data(finding)) => return occupied(Obstacle::Data(finding.name)),
            (None, Contents::Unknown) => return occupied(Obstacle::Unknown),
            (None, Contents::Blank) => {}
        }
        match self.first_data(layout).await? {
            Some((name, at)) => occupied(Obstacle::DataAt(name, at)),
            None => Ok(Proof::Absent),
        }
    }

    /// Probes the device for existing metadata, and for signatures at its start and end.
    async fn probe_contents(&self, layout: &Layout) -> ProbeResult {
        let mut unreadable = None;
        let mut note = |error| {
            unreadable.get_or_insert(error);
        };
        let existing = self.find_metadata().await.unwrap_or_else(|error| {
            note(error);
            None
        });
        let whole = self.file.size() / BLOCK * BLOCK;
        // The start and end of a shared device belong to other volumes' slots.
        let is_shared = matches!(layout.placement, Placement::Indexed(1..));
        let own_start = if is_shared { layout.superblock } else { 0 };
        let tail_start = if is_shared { whole } else { whole.saturating_sub(TAIL_BYTES) };
        let mut pieces = Vec::new();
        for range in [own_start..whole.min(own_start + HEAD_BYTES as u64), tail_start..whole] {
            match self.read(range).await {
                Ok(bytes) => pieces.push(bytes),
                Err(error) => {
                    note(error);
                    pieces.push(BufferPool::with_limit(0).take(0));
                }
            }
        }
        let mut contents = probe(&pieces[0], &[&pieces[1]]);
        if is_shared {
            match self.read(0..whole.min(HEAD_BYTES as u64)).await {
                // Contents that own the whole device also cover this slot.
                Ok(head) => contents = owner(&head).map_or(contents, Contents::Data),
                Err(error) => note(error),
            }
        }
        ProbeResult { existing, contents, unreadable }
    }

    /// Finds the first non-zero byte in the metadata area, or anywhere in a file. Returns a description and its offset.
    async fn first_data(&self, layout: &Layout) -> Result<Option<(&'static str, u64)>, OfflineError> {
        let log_end = layout.activity_log + u64::from(layout.striping.ring_blocks()) * BLOCK;
        let area = match layout.placement {
            Placement::Internal => layout.bitmap..layout.superblock + BLOCK,
            Placement::FlexibleExternal | Placement::Indexed(_) => {
                layout.superblock..log_end.max(layout.bitmap + layout.bitmap_bytes)
            }
        };
        if let Some(found) = self.first_data_in(area, u64::MAX).await? {
            return Ok(Some(found));
        }
        if self.file.is_block_device() || matches!(layout.placement, Placement::Indexed(_)) {
            return Ok(None);
        }
        self.first_data_in(0..self.file.size() / BLOCK * BLOCK, SEARCH_BYTES_MAX).await
    }

    async fn first_data_in(
        &self,
        range: Range<u64>,
        mut budget: u64,
    ) -> Result<Option<(&'static str, u64)>, OfflineError> {
        let mut at = range.start;
        while let Some(data) = self.file.next_data(at)?.filter(|data| data.start < range.end) {
            let start = data.start.max(at) / BLOCK * BLOCK;
            let end = data.end.next_multiple_of(BLOCK).min(range.end).min(start.saturating_add(budget));
            let mut found = None;
            bulk::read_pieces(&self.file, start..end, |offset, piece| {
                found = found.or_else(|| first_nonzero(offset, piece));
                found.is_none()
            })
            .await?;
            budget -= end - start;
            if found.is_some() || budget == 0 {
                return Ok(found);
            }
            at = end;
        }
        Ok(None)
    }

    /// Fails if metadata with this layout would irreversibly damage the detected contents.
    fn check_not_overwritten(&self, layout: &Layout, Finding { name, extent }: Finding) -> Result<(), OfflineError> {
        let usable_bytes = layout.usable_sectors * SECTOR_BYTES;
        let is_preserved = match (self.placement, extent) {
            (_, Extent::Unknown) => true,
            (Placement::Internal, Extent::Bytes(bytes)) => bytes <= usable_bytes,
            (Placement::Internal, Extent::Whole) => false,
            (Placement::FlexibleExternal | Placement::Indexed(_), Extent::Bytes(_) | Extent::Whole) => false,
        };
        match (is_preserved, self.placement) {
            (true, _) => Ok(()),
            (false, Placement::Internal) => Err(OfflineError::CutOff { path: self.path(), name, extent, usable_bytes }),
            (false, _) => Err(OfflineError::InTheWay { path: self.path(), name }),
        }
    }

    /// Permits overwriting the metadata area of `layout`.
    pub(super) fn permit<'a>(&self, layout: &'a Layout, proof: Proof) -> Result<Permit<&'a Layout>, OfflineError> {
        permit(layout, proof).map_err(|_| OfflineError::Occupied { path: self.path(), found: Obstacle::Unknown })
    }

    /// Writes complete new metadata. If `slots` is empty, the bitmap is all zeroes.
    pub(super) async fn write_all(
        &self,
        area: &Permit<&Layout>,
        superblock: &Superblock,
        slots: &[Vec<u64>],
    ) -> Result<(), OfflineError> {
        self.label.take();
        self.record.take();
        self.copy.take();
        self.anchor.take();
        self.scrub.take();
        self.file.deny_other_readers();
        self.remove_superblock(area).await?;
        let layout = *area.target();
        bulk::zero_range(&self.file, layout.bitmap..layout.bitmap + layout.bitmap_bytes).await?;
        let bytes = layout.bitmap_words_bytes_for(superblock.effective_size_sectors);
        if !slots.is_empty() {
            self.write_bitmap(layout, slots, bytes).await?;
        }
        self.write_empty_log(layout).await?;
        bulk::sync(&self.file).await?;
        self.write_superblock(layout, superblock).await
    }

    /// Writes the result of applying the activity log: the bitmap, the log, then the superblock, each durable before
    /// the next.
    pub(super) async fn write_applied(
        &self,
        layout: &Layout,
        superblock: &Superblock,
        slots: &[Vec<u64>],
        log_is_dirty: bool,
    ) -> Result<(), OfflineError> {
        let bytes = layout.bitmap_words_bytes_for(superblock.effective_size_sectors);
        self.write_bitmap(layout, slots, bytes).await?;
        bulk::sync(&self.file).await?;
        self.copy.borrow_mut().iter_mut().for_each(|copy| copy.bitmap = None);
        if log_is_dirty {
            self.write_empty_log(layout).await?;
            bulk::sync(&self.file).await?;
        }
        self.write_superblock(layout, superblock).await
    }

    pub(super) async fn write_bitmap(
        &self,
        layout: &Layout,
        slots: &[Vec<u64>],
        bytes: u64,
    ) -> Result<(), OfflineError> {
        let slots: Vec<&[u64]> = slots.iter().map(Vec::as_slice).collect();
        let mut pages = vec![0; usize::try_from(bytes).unwrap_or(usize::MAX)];
        for (number, page) in pages.as_chunks_mut::<METADATA_BLOCK_BYTES>().0.iter_mut().enumerate() {
            encode_page(&slots, number, page);
        }
        self.write(layout.bitmap, pages.into()).await
    }

    async fn write_empty_log(&self, layout: &Layout) -> Result<(), OfflineError> {
        let log = initialised_block().repeat(layout.striping.ring_blocks() as usize);
        self.write(layout.activity_log, log.into()).await
    }

    /// Writes the blocks of a log, in ring order.
    pub(super) async fn write_log(&self, layout: &Layout, blocks: &[AlignedBuffer]) -> Result<(), OfflineError> {
        for (number, block) in (0..).zip(blocks) {
            self.write(layout.activity_log_block_offset(number), Bytes::copy_from_slice(block)).await?;
        }
        Ok(())
    }

    /// Writes a block, durably.
    pub(super) async fn write_block(&self, offset: u64, block: [u8; METADATA_BLOCK_BYTES]) -> Result<(), OfflineError> {
        self.write(offset, Bytes::copy_from_slice(&block)).await?;
        Ok(bulk::sync(&self.file).await?)
    }

    /// Writes the superblock, durably.
    pub(super) async fn write_superblock(&self, layout: &Layout, superblock: &Superblock) -> Result<(), OfflineError> {
        let mut block = superblock.encode();
        if let Some(copy) = *self.copy.borrow() {
            copy.encode_into(&mut block);
        }
        if let Some(label) = &*self.label.borrow() {
            label.encode(&mut block);
        }
        if let Some(record) = &*self.record.borrow() {
            record.encode_into(&mut block);
        }
        if let Some(anchor) = &*self.anchor.borrow() {
            anchor.encode_into(&mut block);
        }
        if let Some(scrub) = &*self.scrub.borrow() {
            scrub.encode_into(&mut block);
        }
        self.write_block(layout.superblock, block).await
    }

    /// Durably overwrites the superblock with zeroes.
    pub(super) async fn remove_superblock(&self, area: &Permit<&Layout>) -> Result<(), OfflineError> {
        self.write(area.target().superblock, vec![0; METADATA_BLOCK_BYTES].into()).await?;
        Ok(bulk::sync(&self.file).await?)
    }

    /// Reads a range; an empty one gives no bytes.
    async fn read(&self, range: Range<u64>) -> Result<AlignedBuffer, OfflineError> {
        Ok(bulk::read_range(&self.file, range).await?)
    }

    async fn write(&self, offset: u64, bytes: Bytes) -> Result<(), OfflineError> {
        if bytes.is_empty() {
            return Ok(());
        }
        Ok(bulk::write_range(&self.file, offset, bytes).await?)
    }
}

/// Encodes a superblock without its magic number, so it is not recognized as one. Once this is on disk, writing the
/// real superblock changes only one sector.
pub(super) fn encode_without_magic(superblock: &Superblock) -> [u8; METADATA_BLOCK_BYTES] {
    let mut block = superblock.encode();
    block[MAGIC].fill(0);
    block
}

/// Finds the first non-zero byte in a piece. Returns a description of its block, and its offset on the device.
fn first_nonzero(offset: u64, piece: &[u8]) -> Option<(&'static str, u64)> {
    let at = piece.iter().position(|byte| *byte != 0)?;
    let block = &piece[at / METADATA_BLOCK_BYTES * METADATA_BLOCK_BYTES..];
    let is_metadata = UnverifiedSuperblock::is_metadata(block);
    Some((if is_metadata { "DRBD metadata" } else { UNRECOGNISED }, offset + at as u64))
}
