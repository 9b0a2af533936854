//! Reads the clusters in which a snapshot may differ from an earlier backup.
//!
//! Both are the images of checkpoints. The disk differs from each image only where that checkpoint has marks, so the two images
//! differ only where either has marks. That holds on any node, and whichever image is older.

use std::ops::Range;

use anyhow::Result;
use shimai_client::nbd::{Connection, ExportAddress};
use shimai_model::ids::CheckpointId;

use super::image::Source;
use super::pipeline::Pipeline;
use super::qcow2::CLUSTER_BYTES;

/// The clusters that any of some checkpoints has marked, in order.
pub(super) struct Changes(Vec<Range<u64>>);

impl Changes {
    /// Reads the marks from the export of a later checkpoint.
    pub(super) fn read(export: &ExportAddress, checkpoints: [CheckpointId; 2]) -> Result<Self> {
        let mut ranges = Vec::new();
        for id in checkpoints {
            let connection = Connection::open_with_context(export, &format!("qemu:dirty-bitmap:{id}"))?;
            let size = connection.bytes;
            let mut pipeline = Pipeline::new(connection, &drop);
            let mut at = 0;
            while at < size {
                ranges.extend(pipeline.next_extents(true, &mut at)?);
            }
            // The disk may be smaller than the snapshot by now.
            ranges.push(size - size % CLUSTER_BYTES..u64::MAX);
            pipeline.connection.close();
        }
        Ok(Self::merge(ranges))
    }

    fn merge(mut ranges: Vec<Range<u64>>) -> Self {
        ranges.sort_by_key(|it| it.start);
        let mut merged = Vec::<Range<u64>>::new();
        for range in ranges {
            match merged.last_mut().filter(|last| range.start <= last.end) {
                Some(last) => last.end = last.end.max(range.end),
                None => merged.push(range),
            }
        }
        Self(merged)
    }

    fn below(&self, size: u64) -> Vec<Range<u64>> {
        self.0.iter().filter(|it| it.start < size).map(|it| it.start..it.end.min(size)).collect()
    }
}

/// The export of a snapshot, of which only the changes are read.
pub(super) struct ChangedSnapshot<'a> {
    pub(super) export: Pipeline<'a>,
    pub(super) changes: &'a Changes,
}

impl Source for ChangedSnapshot<'_> {
    fn bytes(&self) -> u64 {
        self.export.bytes()
    }

    fn read(&mut self, _only_dirty: bool, visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>) -> Result<u64> {
        self.export.read_ranges(&self.changes.below(self.bytes()), visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_of_both_checkpoints_are_read_once_and_only_inside_the_snapshot() {
        let changes = Changes::merge(vec![0..4, 6..8, 12..u64::MAX, 1..2, 7..9, 12..u64::MAX]);
        assert_eq!(changes.below(14), [0..4, 6..9, 12..14]);
        assert_eq!(changes.below(7), [0..4, 6..7]);
    }
}
