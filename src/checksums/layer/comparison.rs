//! Reads whose data the owner compares with another copy, and making the equal blocks sure (rule 9).
//!
//! ```text
//!   lock ─► read ─► keep the checksums of the unverified blocks ─ ─ the owner finds the data equal ─ ─► make them sure
//! ```
//!
//! Invariant: a kept checksum is that of the block's present data. The read holds a lock, and a later write or a failed
//! flush drops the checksum.

use std::collections::BTreeMap;
use std::ops::Range;

use shimai_model::ids::Ticket;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

use super::context::Context;
use super::read::{Purpose, Read};
use super::table_jobs::TableJob;
use super::{Layer, Work};
use crate::interface::{Poll, blocks_of};
use crate::{Entry, Finding};

/// The most checksums that are kept: those of 256 MiB, four times what a resync has in flight.
const CRCS_MAX: usize = 1 << 16;

/// The checksums of the unverified blocks that comparisons have read, by block.
#[derive(Debug, Default)]
pub(super) struct ComparedBlocks(BTreeMap<u64, u32>);

impl ComparedBlocks {
    #[inline]
    pub(super) fn forget(&mut self, blocks: &Range<u64>) {
        if !self.0.is_empty() {
            self.take(blocks);
        }
    }

    /// Keeps the checksums of the unverified blocks among `findings`. `crcs` are those of the blocks from `first` on.
    pub(super) fn insert(&mut self, first: u64, crcs: &[u32], findings: &[Finding]) {
        for Finding { block, entry } in findings {
            let crc = crcs[(block - first) as usize];
            // Only a copy that has missed the resync which spread an adopted block can confirm it.
            let is_adopted = *entry == Entry::adopted(crc) && !Mutant::ComparisonConfirmsAdopted.active();
            if !entry.is_bad() && !is_adopted {
                self.0.insert(*block, crc);
            }
        }
        // A resync ascends, so the lowest blocks are those of abandoned comparisons.
        while self.0.len() > CRCS_MAX {
            self.0.pop_first();
        }
    }

    fn take(&mut self, blocks: &Range<u64>) -> BTreeMap<u64, u32> {
        let taken: BTreeMap<u64, u32> = self.0.range(blocks.clone()).map(|(block, crc)| (*block, *crc)).collect();
        taken.keys().for_each(|block| _ = self.0.remove(block));
        taken
    }
}

impl Layer {
    /// Reads whole blocks, or up to the volume's end, for a comparison with another copy. Unverified blocks are read only
    /// once, and their entries are not checked against the region's digest. With `may_confirm`, [`Self::confirm_compared`] may
    /// follow.
    pub fn read_to_compare(
        &mut self,
        now: Instant,
        volume_bytes: u64,
        ticket: Ticket,
        bytes: Range<u64>,
        may_confirm: bool,
    ) {
        let blocks = blocks_of(&bytes);
        let read = Read::new(bytes, self.shared.failures, Purpose::Comparison { may_confirm });
        let crcs = self.spare_crcs.pop().unwrap_or_default();
        self.start_job(now, volume_bytes, ticket, blocks, Work::Read(read), crcs);
    }

    /// True if [`Self::confirm_compared`] has anything to do for these bytes.
    pub fn has_unconfirmed(&self, bytes: &Range<u64>) -> bool {
        self.shared.compared.0.range(blocks_of(bytes)).next().is_some()
    }

    /// Makes the unverified blocks of the last [`Self::read_to_compare`] of these bytes sure, except those written since.
    /// Another copy must have had the same data. Equal checksums do not prove that.
    pub fn confirm_compared(&mut self, now: Instant, volume_bytes: u64, ticket: Ticket, bytes: &Range<u64>) {
        let crcs = self.spare_crcs.pop().unwrap_or_default();
        self.start_job(now, volume_bytes, ticket, blocks_of(bytes), Work::Table(TableJob::ConfirmCompared), crcs);
    }
}

/// The job of [`Layer::confirm_compared`].
pub(super) fn confirm(cx: &mut Context<'_>) -> Poll {
    // The lock keeps a later read of these blocks from replacing the checksums while the pages are loaded.
    cx.lock(true)?;
    cx.table.fetch_to_update(&cx.held.span)?;
    let crcs = cx.shared.compared.take(&cx.held.span.blocks);
    cx.table.update(&cx.held.span, |block, entry| match (entry, crcs.get(&block)) {
        (Entry::Unknown | Entry::Hint(_), Some(crc)) => Entry::Sure(*crc),
        _ => entry,
    });
    Ok(())
}
