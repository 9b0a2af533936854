//! Makes a layer independent of its deleted parent. Each way ends with the one rename at which the new file begins to count.
//!
//! | Parent | Way | Room that it needs |
//! |---|---|---|
//! | A layer | `unite`: a new layer with the blocks of both | That layer |
//! | An image | `fold`: the layer's blocks go into the image | The image's holes that get data |
//! | An image of another size, or with more children | `flatten`: a new image | That image |
//!
//! Invariants: entries are carried over and never computed. Data is read back before it counts. A block that cannot be read
//! fails the merge, so that a passing fault loses nothing.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;

use shimai_checksums::TableWriter;
use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;
use shimai_model::zeroes::is_zero;

use crate::chain::Chain;
use crate::chain::view::open_existing;
use crate::error::ChainError;
use crate::family::Family;
use crate::format::{BLOCK, Header, Run};
use crate::image::{anchor_block, write_new_anchor};
use crate::read_back::ReadBack;
use crate::store::{Access, Disk, Form, HoleSearch};
use crate::writer::LayerWriter;

/// The number of blocks that are read at once.
const PIECE_BLOCKS: u64 = 256;

pub(crate) struct Merge<'a> {
    pub(crate) family: &'a Family,
    pub(crate) child: Chain,
    /// The header of the child.
    pub(crate) header: Header,
    /// Cancels the merge by returning false.
    pub(crate) is_wanted: &'a dyn Fn() -> bool,
}

/// How a child gets the blocks of its parent.
pub(crate) enum Way {
    /// It has the header of the parent.
    Unite(Header),
    Fold,
    Flatten,
}

impl Merge<'_> {
    /// Chooses the way. Only the last child that needs an image may change it.
    pub(crate) fn way(&self, is_last_child: bool) -> io::Result<Way> {
        Ok(match self.family.header(self.header.parent)? {
            Some(parent) => Way::Unite(parent),
            None if (is_last_child || Mutant::FoldIgnoresSiblings.active()) && self.can_fold()? => Way::Fold,
            None => Way::Flatten,
        })
    }

    pub(crate) fn run(&self, way: &Way) -> io::Result<()> {
        match way {
            Way::Unite(parent) => self.unite(parent),
            Way::Fold => self.fold(),
            Way::Flatten => self.flatten(),
        }
    }

    /// Fails as [`Self::run`] would for a lack of room, and changes nothing.
    pub(crate) fn check_room(&self, way: &Way) -> io::Result<()> {
        match way {
            Way::Unite(_) => self.check_room_for_union(),
            Way::Fold => self.check_room_for_fold().map(drop),
            Way::Flatten => self.check_room_for_image().map(drop),
        }
    }

    fn check_room_for_union(&self) -> io::Result<()> {
        let mut data_blocks = 0;
        self.for_each_run(2, &mut |run| {
            data_blocks += run.offset.map_or(0, |_| run.count());
            Ok(())
        })?;
        self.family.store.check_room(data_blocks * BLOCK_BYTES, 0)
    }

    /// Writes the union of the child and its parent as the child's new layer.
    fn unite(&self, parent: &Header) -> io::Result<()> {
        let inherited_blocks = self.header.inherited_blocks.min(parent.inherited_blocks);
        let mut header =
            Header { parent: parent.parent, parent_bytes: parent.parent_bytes, inherited_blocks, ..self.header };
        if Mutant::UnionForgetsShrink.active() {
            header.inherited_blocks = Header::common_blocks(header.bytes, header.parent_bytes);
        }
        self.check_room_for_union()?;
        let store = &self.family.store;
        let mut writer = LayerWriter::new(Box::new(ReadBack::new(store.create_layer(header.id)?)?), header);
        self.for_each_run(2, &mut |run| {
            writer.complete_below(run.blocks.start)?;
            if run.offset.is_some() {
                return self.for_each_piece(&run.blocks, &mut |first, data| {
                    (first..)
                        .zip(data.chunks(BLOCK))
                        .try_for_each(|(block, data)| writer.add(block, data, run.entry(block)))
                });
            }
            // Zeroes beyond the parent need no place in the index.
            let is_implied = run.entries == [header.zero_entry()];
            let listed =
                run.blocks.start..if is_implied { run.blocks.end.min(inherited_blocks) } else { run.blocks.end };
            match run.entries[..] {
                [entry] => writer.add_zeroes(listed, entry),
                _ => listed.for_each(|block| writer.add_zeroes(block..block + 1, run.entry(block))),
            }
            Ok(())
        })?;
        let mut disk = writer.finish()?;
        if !Mutant::UnionIsNotFlushed.active() {
            disk.flush()?;
        }
        drop(disk);
        self.family.rename(Form::Partial.of(header.id), Form::Merged.of(header.id))
    }

    /// Whether the parent's image has the size and the table that the child needs.
    fn can_fold(&self) -> io::Result<bool> {
        let has_table = self.child.with_view(|view| Ok(view.image.table.is_some()))?;
        let Header { bytes, parent_bytes, inherited_blocks, has_checksums, .. } = self.header;
        Ok(bytes == parent_bytes && inherited_blocks == self.header.blocks() && has_checksums == has_table)
    }

    /// Writes the child's blocks and entries into the parent's image, which then becomes the child's.
    ///
    /// This is the only change in place. The layer covers each changed block until the end, so a crash only repeats the work.
    fn fold(&self) -> io::Result<()> {
        let regions = self.check_room_for_fold()?;
        let store = &*self.family.store;
        let folding = Form::Folding.of(self.header.parent);
        let name = self.child.with_view(|view| Ok(view.image.name))?;
        if name != folding {
            self.family.rename(name, folding)?;
        }
        let mut disk = ReadBack::new(open_existing(store, folding, Access::Write)?)?;
        let mut table = self.open_regions(&mut disk, &regions)?;
        self.for_each_run(1, &mut |run| match run.offset {
            Some(_) => self.for_each_piece(&run.blocks, &mut |first, data| disk.write(first * BLOCK_BYTES, data)),
            None => disk.zero(self.child.byte_range(&run.blocks)),
        })?;
        if let Some(table) = &mut table {
            regions.iter().try_for_each(|region| self.fold_region(&mut disk, table, *region))?;
            if !Mutant::FoldClosesRegionsBeforeFlush.active() {
                disk.flush()?;
            }
            self.write_map(&mut disk, table)?;
        } else if !Mutant::FoldIsNotFlushed.active() {
            disk.flush()?;
        }
        drop(disk);
        self.family.rename(folding, Form::Image.of(self.header.id))
    }

    /// Returns the regions of the image that the fold changes.
    fn check_room_for_fold(&self) -> io::Result<BTreeSet<u64>> {
        let length = self.child.region_blocks();
        let mut regions = BTreeSet::new();
        let mut search = HoleSearch::default();
        let mut all_bytes = 0;
        let mut new_bytes = 0;
        let image = self.child.with_view(|view| Ok(view.image.name))?;
        let mut disk = open_existing(&*self.family.store, image, Access::Read)?;
        self.for_each_run(1, &mut |run| {
            regions.extend(run.blocks.start / length..run.blocks.end.div_ceil(length));
            if run.offset.is_some() {
                all_bytes += run.count() * BLOCK_BYTES;
                let holes = search.find(&mut *disk, self.child.byte_range(&run.blocks), usize::MAX);
                new_bytes += holes.iter().map(|hole| hole.end - hole.start).sum::<u64>();
            }
            Ok(())
        })?;
        self.family.store.check_room(new_bytes, all_bytes - new_bytes).map(|()| regions)
    }

    /// Durably marks the regions whose digests will not match until the fold ends. Returns `None` without a table.
    fn open_regions(&self, disk: &mut ReadBack, regions: &BTreeSet<u64>) -> io::Result<Option<TableWriter>> {
        let table = self.child.with_view(|view| Ok(view.image.table.as_ref().map(|(_, reader)| reader.to_writer())))?;
        let Some(mut table) = table else {
            // The anchor has become unreadable since the check.
            return if self.header.has_checksums { Err(ChainError::Cancelled.into()) } else { Ok(None) };
        };
        for region in regions.iter().filter(|_| !Mutant::FoldOpensNoRegion.active()) {
            match self.child.with_view(|view| view.image_region(*region))? {
                (_, true) => table.set_damaged(*region),
                (_, false) => table.begin_rewrite(*region),
            }
        }
        self.write_map(disk, &table)?;
        Ok(Some(table))
    }

    /// Writes the pages of a region's table that differ for the child.
    fn fold_region(&self, disk: &mut ReadBack, table: &mut TableWriter, region: u64) -> io::Result<()> {
        let Some((offset, bytes)) = self.encode_region(table, region)? else { return Ok(()) };
        let range = offset..offset + bytes.len() as u64;
        let stored = self.child.with_view(|view| view.image.read_table(disk, range.clone()))?;
        {
            // A reader must not see half of a sector. The entries that it has stay right.
            let _version = self.family.state.write();
            for ((offset, new), old) in range.step_by(BLOCK).zip(bytes.chunks(BLOCK)).zip(stored.chunks(BLOCK)) {
                if new != old {
                    disk.write_without_flush(offset, new)?;
                }
            }
        }
        disk.flush_if_due()
    }

    /// Gives `table` the child's entries of a region, and returns what to write. Lost entries stay marked as lost, so that the
    /// other nodes are asked for them.
    fn encode_region(&self, table: &mut TableWriter, region: u64) -> io::Result<Option<(u64, Vec<u8>)>> {
        self.check_is_wanted()?;
        let length = self.child.region_blocks();
        let (entries, are_lost) =
            self.child.entries(region * length..self.child.blocks().min((region + 1) * length))?;
        let write = table.region(region, &entries);
        if are_lost && !Mutant::MergeHidesLostChecksums.active() {
            table.set_damaged(region);
        }
        Ok(write)
    }

    fn write_map(&self, disk: &mut ReadBack, table: &TableWriter) -> io::Result<()> {
        let (offset, map) = table.finish();
        self.family.change(|| disk.write_without_flush(offset, &map))?;
        disk.flush()
    }

    /// Returns the holes of the child, which a new image leaves out.
    fn check_room_for_image(&self) -> io::Result<Vec<Range<u64>>> {
        let holes = self.child.holes(0..self.header.bytes, usize::MAX)?;
        let data_bytes = self.header.bytes - holes.iter().map(|hole| hole.end - hole.start).sum::<u64>();
        self.family.store.check_room(data_bytes, 0).map(|()| holes)
    }

    /// Writes all of the child's snapshot as a new image.
    fn flatten(&self) -> io::Result<()> {
        let Header { id, bytes, has_checksums, .. } = self.header;
        let holes = self.check_room_for_image()?;
        let store = &self.family.store;
        let geometry = self.child.with_view(|view| Ok(view.image.geometry()))?;
        let disk_bytes = if has_checksums { geometry.usable_bytes_for(bytes) + BLOCK_BYTES } else { bytes };
        let mut disk = ReadBack::new(store.create_image(id, disk_bytes)?)?;
        let mut at = 0;
        for hole in holes.into_iter().chain(std::iter::once(bytes..bytes)) {
            let blocks = at / BLOCK_BYTES..hole.start.div_ceil(BLOCK_BYTES);
            self.for_each_piece(&blocks, &mut |first, data| match is_zero(data) {
                true => disk.zero(first * BLOCK_BYTES..first * BLOCK_BYTES + data.len() as u64),
                false => disk.write(first * BLOCK_BYTES, data),
            })?;
            // A hole may begin or end within a block, which is then copied whole.
            at = (hole.end - hole.end % BLOCK_BYTES).max(blocks.end * BLOCK_BYTES);
            let zeroes = self.child.byte_range(&(blocks.end..at / BLOCK_BYTES));
            if !zeroes.is_empty() {
                disk.zero(zeroes)?;
            }
        }
        // A logical volume can have the anchor of an earlier one.
        if let Some(offset) = anchor_block(disk.size()?, bytes) {
            disk.zero(offset..offset + BLOCK_BYTES)?;
        }
        if has_checksums {
            let anchor = write_new_anchor(&mut disk, bytes, geometry)?;
            self.write_table(&mut disk, TableWriter::new(anchor))?;
        }
        disk.flush()?;
        drop(disk);
        self.family.rename(Form::Partial.of(id), Form::Image.of(id))
    }

    fn write_table(&self, disk: &mut ReadBack, mut table: TableWriter) -> io::Result<()> {
        let length = self.child.region_blocks();
        for region in 0..self.child.blocks().div_ceil(length) {
            let blocks = region * length..(region + 1) * length;
            if blocks.end <= self.child.blocks() && self.child.are_zeroes(blocks)? {
                table.set_zeroes(region);
            } else if let Some((offset, bytes)) = self.encode_region(&mut table, region)? {
                disk.write(offset, &bytes)?;
            }
        }
        let (offset, map) = table.finish();
        disk.write(offset, &map)
    }

    /// Visits the runs that the child reads from the newest `depth` layers, in order.
    fn for_each_run(&self, depth: usize, visit: &mut dyn FnMut(&Run) -> io::Result<()>) -> io::Result<()> {
        let mut blocks = 0..self.child.blocks();
        while !blocks.is_empty() {
            self.check_is_wanted()?;
            let spans = self.child.with_view(|view| view.take_spans(&mut blocks))?;
            spans.iter().filter(|span| span.depth < depth).try_for_each(|span| visit(&span.run))?;
        }
        Ok(())
    }

    /// Reads `blocks` of the child in pieces, and visits each with its first block.
    fn for_each_piece(
        &self,
        blocks: &Range<u64>,
        visit: &mut dyn FnMut(u64, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        for first in blocks.clone().step_by(PIECE_BLOCKS as usize) {
            if first > blocks.start {
                self.check_is_wanted()?;
            }
            let piece = first..blocks.end.min(first + PIECE_BLOCKS);
            let data = match self.child.read_once(self.child.byte_range(&piece)) {
                Ok(data) => data,
                Err(_) => piece.map(|block| self.read_block(block)).collect::<io::Result<Vec<_>>>()?.concat(),
            };
            visit(first, &data)?;
        }
        Ok(())
    }

    fn read_block(&self, block: u64) -> io::Result<Vec<u8>> {
        let range = self.child.byte_range(&(block..block + 1));
        self.child
            .read_alone(range.clone())
            .map_err(|source| ChainError::Unreadable { offset: range.start, source }.into())
    }

    fn check_is_wanted(&self) -> io::Result<()> {
        if (self.is_wanted)() { Ok(()) } else { Err(ChainError::Cancelled.into()) }
    }
}
