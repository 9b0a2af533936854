//! The acknowledged writes that no flush has covered yet.
//!
//! Invariant: the extents do not overlap, and each has the newest acknowledged data of its range. They can therefore be sent again
//! in any order, and an interrupted replay never puts old data over a durable write.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;

use crate::CommandKind;

/// What each write counts in addition to its payload, so that writes of zeroes are limited too.
const OVERHEAD_BYTES: u64 = 256;

#[derive(Clone, Debug)]
enum Contents {
    Data(Bytes),
    Zeroes { may_unmap: bool },
}

#[derive(Debug)]
struct Extent {
    range: Range<u64>,
    contents: Contents,
    /// The value of [`UnflushedWrites::position`] after the write.
    position: u64,
}

impl Extent {
    fn part(&self, range: Range<u64>) -> Self {
        let index = |offset: u64| (offset - self.range.start) as usize;
        let contents = match &self.contents {
            Contents::Data(data) => Contents::Data(data.slice(index(range.start)..index(range.end))),
            zeroes @ Contents::Zeroes { .. } => zeroes.clone(),
        };
        Self { range, contents, position: self.position }
    }
}

#[derive(Debug, Default)]
pub(super) struct UnflushedWrites {
    /// The extents by their start.
    extents: BTreeMap<u64, Extent>,
    position: u64,
    flushed_position: u64,
}

impl UnflushedWrites {
    /// Records a command that has succeeded.
    pub(super) fn record(&mut self, command: CommandKind) {
        let cost = command.payload_bytes() + OVERHEAD_BYTES;
        let (offset, bytes, fua, contents) = match command {
            CommandKind::Write { offset, payload, fua } => (offset, payload.len() as u64, fua, Contents::Data(payload)),
            CommandKind::Trim { offset, bytes, fua } => (offset, bytes, fua, Contents::Zeroes { may_unmap: true }),
            CommandKind::WriteZeroes { offset, bytes, fua, may_unmap, .. } => {
                (offset, bytes, fua, Contents::Zeroes { may_unmap })
            }
            _ => return,
        };
        let range = offset..offset + bytes;
        self.remove(&range);
        if !fua {
            self.position += cost;
            self.extents.insert(offset, Extent { range, contents, position: self.position });
        }
    }

    fn remove(&mut self, range: &Range<u64>) {
        while let Some((&start, _)) =
            self.extents.range(..range.end).next_back().filter(|(_, it)| it.range.end > range.start)
        {
            let old = self.extents.remove(&start).expect("it was just found");
            for rest in [start..range.start, range.end..old.range.end].into_iter().filter(|rest| !rest.is_empty()) {
                self.extents.insert(rest.start, old.part(rest));
            }
        }
    }

    /// The number of bytes that were ever recorded.
    pub(super) const fn position(&self) -> u64 {
        self.position
    }

    /// Forgets the writes up to `position`, at which a successful flush was sent.
    pub(super) fn on_flushed(&mut self, position: u64) {
        self.flushed_position = self.flushed_position.max(position);
        self.extents.retain(|_, extent| extent.position > position);
    }

    /// The bytes since the last flush. Overwritten ones count, because the rest of a payload keeps all of it in memory.
    pub(super) const fn bytes(&self) -> u64 {
        self.position - self.flushed_position
    }

    pub(super) fn is_empty(&self) -> bool {
        self.extents.is_empty()
    }

    /// The commands that write all extents again.
    pub(super) fn replay(&self) -> Vec<CommandKind> {
        let command = |Extent { range, contents, .. }: &Extent| match contents.clone() {
            Contents::Data(payload) => CommandKind::Write { offset: range.start, payload, fua: false },
            Contents::Zeroes { may_unmap } => {
                let offset = range.start;
                let bytes = range.end - range.start;
                CommandKind::WriteZeroes { offset, bytes, fua: false, may_unmap, fast: false }
            }
        };
        self.extents.values().map(command).collect()
    }
}
