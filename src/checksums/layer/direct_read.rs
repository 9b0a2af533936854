//! Reads of whole blocks that the owner issues itself, because their entries are in memory.
//!
//! Such a read needs no job if its data matches. After any other result, a job continues as if it had issued the read.
//!
//! Invariant: without a job, data is accepted only if each block matches an entry that is `sure` when the read completes.

use std::ops::Range;

use shimai_model::ids::Ticket;
use shimai_model::units::BLOCK_BYTES;

use super::read::{Purpose, Read};
use super::{Layer, Work};
use crate::interface::{IoId, blocks_of};
use crate::table::Span;
use crate::{Entry, block_crc};

impl Layer {
    /// True if the owner may read these bytes itself. It must pass the result to [`Self::is_sure`] or [`Self::adopt_read`].
    pub fn allows_direct_read(&mut self, bytes: &Range<u64>) -> bool {
        self.cached_span(bytes).is_some()
    }

    /// True if `data` matches the `sure` entries of these bytes.
    pub fn is_sure(&mut self, bytes: &Range<u64>, data: &[u8]) -> bool {
        let Some(span) = self.cached_span(bytes) else { return false };
        let mut blocks = data.chunks_exact(BLOCK_BYTES as usize);
        let mut is_sure = true;
        self.table.visit(&span, |_, entry| {
            is_sure = is_sure && matches!(entry, Entry::Sure(crc) if blocks.next().map(block_crc) == Some(crc));
        });
        is_sure
    }

    /// Turns a direct read into a request. The owner must pass the read's result to [`Self::on_io`] with the returned ID,
    /// before any other input. `None` if the request has failed at once.
    pub fn adopt_read(&mut self, volume_bytes: u64, ticket: Ticket, bytes: Range<u64>) -> Option<IoId> {
        self.shared.volume_bytes = volume_bytes;
        let crcs = self.spare_crcs.pop().unwrap_or_default();
        // A direct read starts only while no failure is counted.
        self.add_job(ticket, blocks_of(&bytes), Work::Read(Read::new(bytes, 0, Purpose::Plain)), crcs).map(IoId::Data)
    }

    /// The span of whole blocks whose entries are in memory, on a disk that has had no I/O error.
    #[inline]
    fn cached_span(&mut self, bytes: &Range<u64>) -> Option<Span> {
        let has_had_errors = self.has_failed || self.shared.failures > 0 || self.has_had_unreadable_blocks();
        let blocks = blocks_of(bytes);
        let is_whole = (bytes.start | bytes.end).is_multiple_of(BLOCK_BYTES);
        if has_had_errors || !is_whole || blocks.end > self.anchor().blocks {
            return None;
        }
        let span = self.table.span(blocks);
        self.table.touch(&span).then_some(span)
    }
}
