//! One pass of a verify: requests chunks at the resync rate, and collects the digests of each.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use shimai_model::ids::NodeId;
use shimai_model::time::Instant;

use super::context::Context;
use super::results::Results;
use crate::resync::progress::BLOCK_KIB;
use crate::rules::multi_copy::findings::DIGEST_BYTES;
use crate::rules::multi_copy::locked_reads::Purpose;
use crate::rules::multi_copy::suspects::Suspects;
use crate::volume::Volume;

/// The blocks that are compared at once: 256 KiB. Writes to them wait for one read.
pub(crate) const CHUNK_BLOCKS: u64 = 64;

/// The chunks in flight, enough to hide the round trip.
const CHUNKS_MAX: usize = 4;

#[derive(Debug)]
pub(super) struct Run {
    is_recheck: bool,
    blocks: Range<u64>,
    /// The first block that has not been requested.
    next: u64,
    /// The earliest time for the next request within `c-max-rate`.
    next_at: Instant,
    /// The chunks in flight, by the id of their locked read.
    chunks: BTreeMap<u64, Chunk>,
    /// The chunks that have differed, and that healing gets before they are compared again.
    to_heal: Vec<Range<u64>>,
}

#[derive(Debug)]
struct Chunk {
    blocks: Range<u64>,
    digests: Vec<(NodeId, Bytes)>,
    is_healed: bool,
}

/// Why a run cannot continue.
#[derive(Clone, Copy, Debug)]
pub(super) enum RunError {
    Unreadable,
    TooManyFindings,
}

impl Run {
    pub(super) fn new(now: Instant, blocks: Range<u64>, is_recheck: bool) -> Self {
        Self { is_recheck, next: blocks.start, blocks, next_at: now, chunks: BTreeMap::new(), to_heal: Vec::new() }
    }

    /// True if only the suspects are compared, which no command has asked for.
    pub(super) fn is_recheck(&self) -> bool {
        self.is_recheck
    }

    pub(super) fn is_done(&self) -> bool {
        self.chunks.is_empty() && self.next >= self.blocks.end
    }

    pub(super) fn covers(&self, local: &Volume) -> bool {
        self.blocks == (0..local.blocks())
    }

    pub(super) fn done_percent(&self) -> u8 {
        let done = self.chunks.values().next().map_or(self.next, |chunk| chunk.blocks.start) - self.blocks.start;
        (100 * done).checked_div(self.blocks.end - self.blocks.start).unwrap_or(100) as u8
    }

    /// The blocks of the locked read with this id, if it belongs to this run.
    pub(super) fn blocks_of(&self, id: u64) -> Option<Range<u64>> {
        Some(self.chunks.get(&id)?.blocks.clone())
    }

    pub(super) fn set_end(&mut self, end: u64) {
        self.blocks.end = end.max(self.next);
    }

    pub(super) fn request_chunks(&mut self, cx: &mut Context<'_>, suspects: &Suspects) {
        let now = cx.out.now;
        let rate_kib = cx.local.settings.resync.max_rate_kib;
        let interval = Duration::from_secs(CHUNK_BLOCKS * BLOCK_KIB).checked_div(rate_kib).unwrap_or_default();
        for blocks in self.to_heal.drain(..) {
            let id = cx.read(&blocks, Purpose::HealAndCompare);
            self.chunks.insert(id, Chunk { blocks, digests: Vec::new(), is_healed: true });
        }
        let end = self.blocks.end;
        while self.next < end && self.chunks.len() < CHUNKS_MAX && cx.schedule.is_reached(now, self.next_at) {
            let rest = if self.is_recheck { suspects.next(self.next) } else { Some(self.next..end) };
            let Some(rest) = rest.filter(|rest| rest.start < end) else {
                self.next = end;
                break;
            };
            let blocks = rest.start..rest.end.min(end).min(rest.start + CHUNK_BLOCKS);
            self.next = blocks.end;
            // A late timer may be made up for, but only by the chunks that fit in flight.
            self.next_at = self.next_at.max(now.before(interval * CHUNKS_MAX as u32)) + interval;
            let id = cx.read(&blocks, Purpose::Compare);
            self.chunks.insert(id, Chunk { blocks, digests: Vec::new(), is_healed: false });
        }
    }

    /// Takes a compared copy's digests. With the last ones of a chunk, its differences join the results.
    pub(super) fn on_digests(
        &mut self,
        local: &Volume,
        results: &mut Results,
        node: NodeId,
        id: u64,
        digests: Bytes,
    ) -> Result<(), RunError> {
        let Some(chunk) = self.chunks.get_mut(&id).filter(|it| it.digests.iter().all(|(from, _)| *from != node)) else {
            return Ok(());
        };
        if digests.len() != (chunk.blocks.end - chunk.blocks.start) as usize * DIGEST_BYTES {
            return Err(RunError::Unreadable);
        }
        chunk.digests.push((node, digests));
        if chunk.digests.len() == results.compared().len()
            && let Some(chunk) = self.chunks.remove(&id)
        {
            // Checksums outrank the majority, so the vote is only about what they cannot decide.
            let may_heal = !chunk.is_healed && (local.healing.is_offered || local.checksums().is_some());
            if may_heal && chunk.digests.iter().any(|(_, digests)| *digests != chunk.digests[0].1) {
                self.to_heal.push(chunk.blocks);
            } else {
                results.add(chunk.blocks, &chunk.digests);
            }
        }
        if results.findings().is_full() { Err(RunError::TooManyFindings) } else { Ok(()) }
    }
}
