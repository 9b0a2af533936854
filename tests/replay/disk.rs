//! A sparse in-memory disk.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use shimai::metadata::activity_record::initialised_block;
use shimai::metadata::layout::{Format, Layout, Placement, Striping};
use shimai::metadata::superblock::Superblock;
use shimai::model::units::SECTOR_BYTES;
use shimai::replica::action::DiskOperation;

const PAGE: u64 = 4096;
static ZEROES: [u8; PAGE as usize] = [0; PAGE as usize];

/// A sparse in-memory disk. Pages that are not stored read as zeroes.
#[derive(Clone)]
pub struct Disk {
    bytes: u64,
    pages: BTreeMap<u64, Box<[u8; PAGE as usize]>>,
}

impl Disk {
    /// Creates a disk with fresh internal v08 metadata, after `change` has edited the superblock.
    ///
    /// # Panics
    /// If the disk is too small.
    pub fn formatted(bytes: u64, change: impl FnOnce(&mut Superblock, &Layout)) -> Self {
        let layout = Layout::compute(Format::V08, Placement::Internal, bytes, 1, Striping::default());
        let layout = layout.expect("the disk is large enough");
        let mut superblock = Superblock::fresh(&layout);
        change(&mut superblock, &layout);
        let mut disk = Self { bytes, pages: BTreeMap::new() };
        disk.put(layout.superblock, &superblock.encode());
        for number in 0..layout.striping.ring_blocks() {
            disk.put(layout.activity_log_block_offset(number), &initialised_block());
        }
        disk
    }

    /// Replaces the metadata with that of `other`, which has the same size.
    pub fn with_metadata_of(mut self, other: &Self) -> Self {
        let layout = Layout::compute(Format::V08, Placement::Internal, self.bytes, 1, Striping::default());
        let start = layout.expect("the disk is large enough").usable_sectors * SECTOR_BYTES;
        self.zero(start, self.bytes - start);
        self.put(start, &other.get(start, self.bytes - start));
        self
    }

    /// Returns the size in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Performs `operation` immediately. Returns the data of a read, or no bytes.
    ///
    /// # Panics
    /// If the operation goes beyond the end.
    pub fn operate(&mut self, operation: &DiskOperation) -> Bytes {
        match operation {
            DiskOperation::Read { offset, bytes, .. } => return self.get(*offset, *bytes),
            DiskOperation::Write { offset, payload, .. } => self.put(*offset, payload),
            DiskOperation::Zero { offset, bytes, .. } => self.zero(*offset, *bytes),
            DiskOperation::Flush { .. } => {}
        }
        Bytes::new()
    }

    /// Reads `bytes` bytes at `offset`.
    ///
    /// # Panics
    /// If the range is beyond the end.
    pub fn get(&self, offset: u64, bytes: u64) -> Bytes {
        self.check(offset, bytes);
        let mut found = BytesMut::with_capacity(bytes as usize);
        for (page, range) in pieces(offset, bytes) {
            match self.pages.get(&page) {
                Some(page) => found.extend_from_slice(&page[range]),
                None => found.resize(found.len() + range.len(), 0),
            }
        }
        found.freeze()
    }

    /// Writes `from` at `offset`.
    ///
    /// # Panics
    /// If the range is beyond the end.
    pub fn put(&mut self, offset: u64, mut from: &[u8]) {
        self.check(offset, from.len() as u64);
        for (page, range) in pieces(offset, from.len() as u64) {
            let (now, rest) = from.split_at(range.len());
            if self.pages.contains_key(&page) || now != &ZEROES[..now.len()] {
                self.pages.entry(page).or_insert_with(|| Box::new([0; PAGE as usize]))[range].copy_from_slice(now);
            }
            from = rest;
        }
    }

    fn zero(&mut self, offset: u64, bytes: u64) {
        self.check(offset, bytes);
        for (number, range) in pieces(offset, bytes) {
            if range.len() as u64 == PAGE {
                self.pages.remove(&number);
            } else if let Some(page) = self.pages.get_mut(&number) {
                page[range].fill(0);
            }
        }
    }

    fn check(&self, offset: u64, bytes: u64) {
        assert!(offset.checked_add(bytes).is_some_and(|end| end <= self.bytes), "I/O must stay within the disk");
    }

    /// Returns the first offset below `end` at which the two disks differ.
    pub fn first_difference(&self, other: &Self, end: u64) -> Option<u64> {
        let pages = self.pages.keys().chain(other.pages.keys()).filter(|page| **page * PAGE < end);
        let differ = |page: u64| {
            let bytes = PAGE.min(end - page * PAGE);
            let ours = self.get(page * PAGE, bytes);
            let theirs = other.get(page * PAGE, bytes);
            ours.iter().zip(&theirs).position(|(our, their)| our != their).map(|at| page * PAGE + at as u64)
        };
        pages.copied().filter_map(differ).min()
    }
}

/// Splits a byte range into (page number, range within the page).
fn pieces(offset: u64, bytes: u64) -> impl Iterator<Item = (u64, std::ops::Range<usize>)> {
    let end = offset + bytes;
    (offset / PAGE..end.div_ceil(PAGE)).map(move |page| {
        let start = offset.max(page * PAGE) - page * PAGE;
        let end = end.min((page + 1) * PAGE) - page * PAGE;
        (page, start as usize..end as usize)
    })
}
