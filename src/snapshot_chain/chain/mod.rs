//! Reads and heals one snapshot, while its ancestors may be merged.
//!
//! Each method holds the family's lock, and first looks the files up again if a merge has changed any. A chain with layers
//! keeps no file open between two calls, so an idle reader keeps no deleted file or logical volume in use.

pub(crate) mod view;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;

use shimai_checksums::{Entry, ZERO_CRC};
use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;

use self::view::{View, open_existing};
use crate::error::ChainError;
use crate::family::Family;
use crate::image::write_new_anchor;
use crate::store::Access;

/// The data and the stored entries of a snapshot. Nothing here compares the two.
pub struct Chain {
    family: Family,
    id: u64,
    bytes: u64,
    /// The files, after the family's version at which they were found.
    view: RefCell<(u64, View)>,
}

impl Chain {
    /// Opens a disk that is in no pool, or is still being built, and has `bytes` of data.
    pub fn of_image(path: &Path, bytes: u64) -> io::Result<Self> {
        let path = path.to_owned();
        Family::of_paths(move |_| path.clone()).open(0, bytes)
    }

    pub(crate) fn open(family: Family, id: u64, bytes: u64) -> io::Result<Self> {
        let view = {
            let version = family.state.read();
            (*version, View::load(&family.store, id, bytes)?)
        };
        Ok(Self { family, id, bytes, view: RefCell::new(view) })
    }

    pub const fn id(&self) -> u64 {
        self.id
    }

    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// The number of blocks. The last one can be short.
    pub const fn blocks(&self) -> u64 {
        self.bytes.div_ceil(BLOCK_BYTES)
    }

    /// Whether the snapshot's own file has checksums.
    pub fn has_checksums(&self) -> bool {
        self.view.borrow().1.has_checksums()
    }

    /// The number of blocks whose entries are stored, and lost, together.
    pub fn region_blocks(&self) -> u64 {
        self.view.borrow().1.image.geometry().region_blocks()
    }

    /// The ids of the snapshots whose files this one needs, the parent first.
    pub fn ancestors(&self) -> Vec<u64> {
        let view = &self.view.borrow().1;
        (1..=view.layers.len()).map(|depth| view.name_at(depth).id).collect()
    }

    /// The byte range of some blocks.
    pub fn byte_range(&self, blocks: &Range<u64>) -> Range<u64> {
        self.bytes.min(blocks.start * BLOCK_BYTES)..self.bytes.min(blocks.end * BLOCK_BYTES)
    }

    /// Keeps the entries of so many regions of the image in memory.
    pub(crate) fn cache_regions(&self, count: usize) {
        self.view.borrow_mut().1.cached_regions_max = count;
    }

    /// Reads only what is asked for. Readahead would fill the cache for preallocated ranges, which then no longer count as holes.
    pub fn avoid_readahead(&self) {
        let files = &mut self.view.borrow_mut().1.files;
        if !std::mem::replace(&mut files.avoids_readahead, true) {
            files.close();
        }
    }

    pub(crate) fn with_view<T>(&self, work: impl FnOnce(&mut View) -> io::Result<T>) -> io::Result<T> {
        self.at_version(*self.family.state.read(), work)
    }

    /// The caller holds the family's lock.
    fn at_version<T>(&self, version: u64, work: impl FnOnce(&mut View) -> io::Result<T>) -> io::Result<T> {
        let (known, view) = &mut *self.view.borrow_mut();
        if *known != version && !Mutant::ReaderKeepsOldFiles.active() {
            view.files.close();
            let mut current = View::load(&self.family.store, self.id, self.bytes)?;
            current.cached_regions_max = view.cached_regions_max;
            (*known, *view) = (version, current);
        }
        let result = work(view);
        if !view.layers.is_empty() {
            view.files.close();
        }
        if result.as_ref().is_err_and(ChainError::is_loss) {
            self.family.state.doubt_indexes();
        }
        result
    }

    /// Reads the headers and the image's map again.
    pub fn reload(&self) -> io::Result<()> {
        self.view.borrow_mut().0 = u64::MAX;
        self.with_view(|_| Ok(()))
    }

    pub fn read(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut data = vec![0; (range.end - range.start) as usize];
        self.with_view(|view| view.for_each_piece(&range, |disk, offset, place| disk.read(offset, &mut data[place])))?;
        Ok(data)
    }

    /// Like [`Self::read`], for data that is not worth a place in the page cache.
    pub(crate) fn read_once(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut data = vec![0; (range.end - range.start) as usize];
        self.with_view(|view| {
            view.for_each_piece(&range, |disk, offset, place| {
                disk.read(offset, &mut data[place.clone()])?;
                disk.drop_cache(offset..offset + place.len() as u64)
            })
        })?;
        Ok(data)
    }

    /// Reads a range within one block, so that no bad sector beside it can fail the read.
    pub fn read_alone(&self, range: Range<u64>) -> io::Result<Vec<u8>> {
        let mut data = vec![0; (range.end - range.start) as usize];
        self.with_view(|view| {
            view.for_each_piece(&range, |disk, offset, place| disk.read_alone(offset, &mut data[place]))
        })?;
        Ok(data)
    }

    /// Has the next read of a range go to the disk.
    pub fn drop_cache(&self, range: &Range<u64>) -> io::Result<()> {
        self.with_view(|view| {
            view.for_each_piece(range, |disk, offset, place| disk.drop_cache(offset..offset + place.len() as u64))
        })
    }

    /// The first ranges within `range` that take no space, and read as zeroes. Their entries may expect data.
    pub fn holes(&self, range: Range<u64>, holes_max: usize) -> io::Result<Vec<Range<u64>>> {
        let range = range.start..range.end.min(self.bytes);
        let mut holes = Vec::<Range<u64>>::new();
        let mut blocks = range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES);
        while !range.is_empty() && !blocks.is_empty() && holes.len() < holes_max {
            self.with_view(|view| {
                for span in view.take_spans(&mut blocks)? {
                    let bytes = self.byte_range(&span.run.blocks);
                    let bytes = bytes.start.max(range.start)..bytes.end.min(range.end);
                    let found = match span.run.offset {
                        None => vec![bytes],
                        Some(_) if view.is_in_image(&span) => {
                            view.image.holes.find(view.files.get(view.image.name)?, bytes, holes_max)
                        }
                        Some(_) => Vec::new(),
                    };
                    for hole in found {
                        match holes.last_mut().filter(|last| last.end == hole.start) {
                            Some(last) => last.end = hole.end,
                            None => holes.push(hole),
                        }
                    }
                }
                Ok(())
            })?;
        }
        holes.truncate(holes_max);
        Ok(holes)
    }

    /// The first offset from `offset` on that may have data.
    pub fn next_data(&self, offset: u64) -> io::Result<u64> {
        // The search for a distant hole could read the whole index, or pass all extents of the image.
        let is_data = |view: &mut View| {
            let span = view.spans(offset / BLOCK_BYTES..offset / BLOCK_BYTES + 1)?.remove(0);
            Ok(match view.is_in_image(&span) {
                true => view.files.get(view.image.name)?.next_data(offset) == offset,
                false => span.run.offset.is_some(),
            })
        };
        if offset >= self.bytes || self.with_view(is_data)? {
            return Ok(offset);
        }
        Ok(self.holes(offset..self.bytes, 1)?.pop().filter(|hole| hole.start == offset).map_or(offset, |hole| hole.end))
    }

    /// One entry for each of `blocks`, and whether some are lost.
    pub fn entries(&self, blocks: Range<u64>) -> io::Result<(Vec<Entry>, bool)> {
        self.with_view(|view| view.entries(blocks))
    }

    /// True if all of `blocks` are known to have the entry of zeroes, without reading the image's table.
    pub fn are_zeroes(&self, blocks: Range<u64>) -> io::Result<bool> {
        self.with_view(|view| {
            Ok(view.spans(blocks)?.iter().all(|span| match view.is_in_image(span) {
                true => view.image.are_zeroes(&span.run.blocks),
                false => span.run.entries == [Entry::Sure(ZERO_CRC)],
            }))
        })
    }

    /// The first `count` blocks from `first` on that the snapshot does not share with `ancestor`, and the block after them.
    pub fn blocks_since(&self, ancestor: u64, first: u64, mut count: u64) -> io::Result<(Vec<Range<u64>>, u64)> {
        let mut found = Vec::<Range<u64>>::new();
        let mut blocks = first.min(self.blocks())..self.blocks();
        while !blocks.is_empty() && count > 0 {
            self.with_view(|view| {
                // An ancestor that was merged meanwhile has left its blocks in a newer file.
                let shared =
                    (0..=view.layers.len()).find(|depth| view.name_at(*depth).id == ancestor).unwrap_or(usize::MAX);
                for span in
                    view.take_spans(&mut blocks)?.into_iter().filter(|it| it.depth < shared && it.run.offset.is_some())
                {
                    let taken =
                        span.run.blocks.start..span.run.blocks.end.min(span.run.blocks.start.saturating_add(count));
                    count -= taken.end - taken.start;
                    match found.last_mut().filter(|last| last.end == taken.start) {
                        Some(last) => last.end = taken.end,
                        None => found.push(taken.clone()),
                    }
                    if count == 0 {
                        blocks.start = taken.end;
                        break;
                    }
                }
                Ok(())
            })?;
        }
        Ok((found, blocks.start))
    }

    /// Durably overwrites damaged blocks, each with data that has the checksum after it. Returns the blocks that stay as they are.
    ///
    /// A block in an ancestor's file is overwritten only if that file has the same checksum for it. Otherwise the ancestor's
    /// snapshot may have had other data there.
    pub fn overwrite(&self, blocks: &[(u64, Vec<u8>, u32)]) -> io::Result<Vec<u64>> {
        self.with_view(|view| {
            let mut left = Vec::new();
            let mut writes = BTreeMap::<_, Vec<_>>::new();
            for (block, data, crc) in blocks {
                let span = view.spans(*block..block + 1)?.remove(0);
                let is_right = span.depth == 0
                    || Mutant::HealingChangesAncestor.active()
                    || matches!(view.entries(*block..block + 1)?.0[0], Entry::Sure(it) | Entry::Bad(it) if it == *crc);
                match span.run.offset.filter(|_| is_right) {
                    Some(offset) => writes.entry(view.name_at(span.depth)).or_default().push((offset, data)),
                    None => left.push(*block),
                }
            }
            for (name, writes) in writes {
                let mut disk = open_existing(&*self.family.store, name, Access::Write)?;
                writes.into_iter().try_for_each(|(offset, data)| disk.write(offset, data))?;
                disk.flush()?;
            }
            Ok(left)
        })
    }

    /// Durably replaces the entries of a region. Returns false for a layer, because only the image's own snapshot has its entries.
    ///
    /// The order of the writes does not matter: the region stays damaged until its entries match the digest in the map.
    pub fn rewrite_region(&self, region: u64, entries: &[Entry]) -> io::Result<bool> {
        let mut version = self.family.state.write();
        let store = &*self.family.store;
        *version += 1;
        let is_image = self.at_version(*version, |view| {
            if view.layers.is_empty() && view.image.table.is_none() {
                let mut disk = open_existing(store, view.image.name, Access::Write)?;
                write_new_anchor(&mut *disk, self.bytes, view.image.geometry())?;
                disk.flush()?;
            }
            Ok(view.layers.is_empty())
        })?;
        *version += 1;
        let is_written = self.at_version(*version, |view| {
            let Some((_, reader)) = view.image.table.as_ref().filter(|_| is_image) else { return Ok(false) };
            let mut writer = reader.to_writer();
            let mut disk = open_existing(store, view.image.name, Access::Write)?;
            for (offset, bytes) in writer.region(region, entries).into_iter().chain([writer.finish()]) {
                disk.write(offset, &bytes)?;
            }
            disk.flush().map(|()| true)
        });
        *version += 1;
        is_written
    }

    /// Rewrites the damaged copies of the index of the snapshot's own layer. Returns whether there were any.
    pub fn mend_index(&self) -> io::Result<bool> {
        self.with_view(|view| {
            let Some(layer) = view.layers.first_mut() else { return Ok(false) };
            layer.mend(&mut *open_existing(&*self.family.store, layer.name, Access::Write)?)
        })
    }
}
