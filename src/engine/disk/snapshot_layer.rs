//! Takes a snapshot as a layer: compares the granules that may have changed with the parent, while writes continue.
//!
//! Invariant: each such granule is compared once, before the first write to it. No write to another granule is held.

use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};

use shimai_checksums::Geometry;
use shimai_model::ids::Ticket;
use shimai_model::units::BLOCK_BYTES;
use shimai_nbd::Reply;
use shimai_nbd::session::CommandKind;
use shimai_replica::checkpoints::Changes;
use shimai_snapshot_chain::LayerBuilder;

use super::checked_disk::{CheckedData, CheckedDisk};
use super::copy_before_write::{Image, ImageResult, ImageStore, whole_granules};
use super::copy_position::CopyPosition;
use super::snapshot_table::carried_entries;

/// The most that one step searches for a changed granule, or skips as a hole. Held writes wait meanwhile.
const STEP_BYTES_MAX: u64 = 2 << 30;

/// The layer that receives the changes of a volume.
pub struct LayerTarget {
    pub builder: LayerBuilder,
    /// Gets the builder back when it has all changes. The caller finishes it, so that no write waits for that.
    pub filled: mpsc::Sender<LayerBuilder>,
    /// The offset below which everything is compared.
    pub progress: Arc<AtomicU64>,
}

/// Starts the comparison of the `needed` granules. It ends with `ImageResult::Complete`.
pub(crate) fn begin(
    disk: CheckedDisk,
    target: LayerTarget,
    needed: Changes,
    in_flight: BTreeSet<Ticket>,
    report: impl Fn(ImageResult) + Send + 'static,
) -> io::Result<Image> {
    let bytes = target.builder.header().bytes;
    let progress = Arc::clone(&target.progress);
    let copy = LayerCopy::new(disk, target, needed.clone());
    Ok(Image::begin((bytes, needed), || Ok(copy), in_flight, report)?.with_progress(progress))
}

struct LayerCopy {
    disk: CheckedDisk,
    /// `None` once it is complete.
    target: Option<LayerTarget>,
    bytes: u64,
    needed: Changes,
    copied: CopyPosition,
    /// False once healing has taken too long. A block that is not healed keeps its entry, and so stays damaged.
    may_heal: bool,
}

impl LayerCopy {
    fn new(disk: CheckedDisk, target: LayerTarget, needed: Changes) -> Self {
        let bytes = target.builder.header().bytes;
        Self { disk, target: Some(target), bytes, needed, copied: CopyPosition::new(bytes), may_heal: true }
    }

    fn builder(&mut self) -> &mut LayerBuilder {
        &mut self.target.as_mut().expect("a complete copy gets no more work").builder
    }

    /// Compares the needed granules of a piece that are still missing. Returns whether that read any data.
    fn compare_missing(&mut self, piece: Range<u64>, may_heal: &mut bool) -> io::Result<bool> {
        let needed = self.needed.within(piece).map(|bytes| whole_granules(bytes, self.bytes));
        let mut has_read = false;
        for missing in Vec::from_iter(needed.flat_map(|bytes| self.copied.missing(bytes))) {
            if self.disk.is_hole(&missing) {
                self.add_hole(missing)?;
                continue;
            }
            has_read = true;
            let CheckedData { data, entries, .. } = self.disk.read_and_heal(&missing, |_| true, may_heal)?;
            self.builder().add(missing.start, &data, &carried_entries(&missing, entries))?;
        }
        Ok(has_read)
    }

    fn add_hole(&mut self, mut hole: Range<u64>) -> io::Result<()> {
        let region_bytes = Geometry::DEFAULT.region_blocks() * BLOCK_BYTES;
        while !hole.is_empty() {
            // A blank region needs only one entry.
            let part = hole.start..hole.end.min((hole.start + 1).next_multiple_of(region_bytes));
            let entries = carried_entries(&part, self.disk.entries(&part)?);
            hole.start = part.end;
            self.builder().add_zeroes(part, &entries)?;
        }
        Ok(())
    }

    /// Compares the beginning of a range of needed granules, and returns how far it has got.
    fn compare_next(&mut self, needed: Range<u64>, piece_bytes: u64) -> io::Result<u64> {
        let piece = needed.start..needed.end.min(needed.start + piece_bytes);
        if self.disk.is_hole(&piece) {
            // A granule in the hole was either compared before it was trimmed, or has been a hole all along.
            let end = self.disk.hole_end(&piece, needed.end)?;
            self.copied.missing(piece.start..end).into_iter().try_for_each(|hole| self.add_hole(hole))?;
            return Ok(end);
        }
        let mut may_heal = self.may_heal;
        self.compare_missing(piece.clone(), &mut may_heal)?;
        self.may_heal = may_heal;
        Ok(piece.end)
    }
}

impl ImageStore for LayerCopy {
    fn save(&mut self, piece: Range<u64>) -> io::Result<bool> {
        // The held write has the range lock that healing would need.
        let has_read = self.compare_missing(piece.clone(), &mut false)?;
        self.copied.mark_ahead(piece);
        Ok(has_read)
    }

    fn execute(&mut self, _: CommandKind) -> io::Result<Reply> {
        unreachable!("an unfinished snapshot is not exported")
    }

    fn saves_everything(&self) -> bool {
        true
    }

    fn save_next(&mut self, piece_bytes: u64) -> io::Result<bool> {
        let step = self.copied.position..self.bytes.min(self.copied.position + STEP_BYTES_MAX);
        let needed = self.needed.within(step.clone()).next().map(|bytes| whole_granules(bytes, self.bytes));
        let position = needed.map_or(Ok(step.end), |needed| self.compare_next(needed, piece_bytes))?;
        self.copied.position = position;
        self.builder().complete_below(position)?;
        self.target.iter().for_each(|target| target.progress.store(position, Ordering::Release));
        if let Some(LayerTarget { builder, filled, .. }) = self.target.take_if(|_| position == self.bytes) {
            // Without a receiver, the snapshot was cancelled.
            let _ = filled.send(builder);
        }
        Ok(position < self.bytes)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use proptest::prelude::*;
    use shimai_io::block_file::{BlockFile, Mode};
    use shimai_io::buffer::BufferPool;
    use shimai_replica::checkpoints::GRANULE_BYTES;
    use shimai_snapshot_chain::{Access, Family, Form, PlainFile};

    use super::super::copy_before_write::PIECE_BYTES;
    use super::*;

    /// The volume ends inside a block.
    const BYTES: u64 = 3 * PIECE_BYTES + 4096 + 512;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn layer_has_the_old_data_whatever_is_written_meanwhile(
            parent_bytes in prop::sample::select(vec![BYTES, PIECE_BYTES + 512, 4 * PIECE_BYTES]),
            changes in prop::collection::vec((0..BYTES, 1..PIECE_BYTES, 0..3u8), 0..4),
            writes in prop::collection::vec((0..BYTES, 1..PIECE_BYTES / 2, 0..3u64), 0..12),
            is_tracked: bool,
        ) {
            let directory = tempfile::tempdir().unwrap();
            let [source, parent, layer] = ["disk", "parent", "layer"].map(|name| directory.path().join(name));
            let [volume, old, _] = [&source, &parent, &layer].map(|path| std::fs::File::create(path).unwrap());
            for (file, bytes) in [(&volume, BYTES), (&old, parent_bytes)] {
                file.set_len(bytes).unwrap();
                file.write_all_at(&vec![9; PIECE_BYTES as usize / 2], 4096).unwrap();
            }
            let write = |at: u64, bytes: u64, byte| volume.write_all_at(&vec![byte; bytes.min(BYTES - at) as usize], at);
            let mut needed = Changes::new(if is_tracked { parent_bytes } else { 0 });
            for (at, bytes, byte) in changes {
                write(at, bytes, byte).unwrap();
                needed.mark(at..at + bytes);
            }
            let expected = std::fs::read(&source).unwrap();
            let disk = Box::new(PlainFile::open(&layer, Access::Write).unwrap());
            let family = Family::of_paths(move |name| match (name.id, name.form) {
                (1, Form::Image) => parent.clone(),
                (2, Form::Layer) => layer.clone(),
                _ => parent.with_extension("absent"),
            });
            let (filled, finished) = mpsc::channel();
            let builder = LayerBuilder::new(family.open(1, parent_bytes).unwrap(), disk, 2, BYTES);
            let disk = CheckedDisk::new(BlockFile::open(&source, Mode::default()).unwrap(), BufferPool::new());
            let mut copy = LayerCopy::new(disk, LayerTarget { builder, filled, progress: Arc::default() }, needed);
            let mut is_running = true;
            for (at, bytes, granules) in writes {
                if is_running {
                    copy.save(whole_granules(at..at + bytes, BYTES)).unwrap();
                }
                write(at, bytes, 7).unwrap();
                is_running = is_running && (granules == 0 || copy.save_next(granules * GRANULE_BYTES).unwrap());
            }
            while is_running && copy.save_next(PIECE_BYTES).unwrap() {}
            finished.try_recv().unwrap().finish().unwrap();
            prop_assert!(family.open(2, BYTES).unwrap().read(0..BYTES).unwrap() == expected);
        }
    }
}
