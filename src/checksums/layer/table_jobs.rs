//! The jobs that query or amend the table, and change no data.

use std::collections::VecDeque;
use std::ops::Range;

use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;

use super::comparison;
use super::context::Context;
use crate::interface::{Outcome, Poll, Wait, blocks_of};
use crate::table::Storing;
use crate::{Entry, block_crc};

#[derive(Debug)]
pub(super) enum TableJob {
    /// The checksums are those that the job holds.
    Confirm,
    /// Like `Confirm`, but the entries become [`Entry::adopted`].
    Adopt,
    /// Like `Confirm`, with the checksums that a comparison has read.
    ConfirmCompared,
    Forget,
    StoreBad {
        expected: u32,
        storing: Option<Storing>,
    },
    /// Waits for the audits of these regions.
    Audit(Range<u64>),
    CloseAll(Storing),
    Entries,
    Holes {
        unchecked: VecDeque<Range<u64>>,
        allowed: Vec<Range<u64>>,
    },
}

impl TableJob {
    /// True if the job promises that something is durable.
    pub(super) fn is_storing(&self) -> bool {
        matches!(self, Self::StoreBad { .. } | Self::CloseAll(_))
    }

    pub(super) fn advance(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        let span = cx.held.span.clone();
        match self {
            Self::Confirm => confirm(cx)?,
            Self::Adopt => {
                cx.table.fetch_to_update(&span)?;
                replace_unverified(cx, Entry::adopted);
            }
            Self::ConfirmCompared => comparison::confirm(cx)?,
            Self::Forget => {
                cx.table.fetch(&span)?;
                cx.table.update(&span, |_, entry| if let Entry::Hint(_) = entry { Entry::Unknown } else { entry });
            }
            Self::StoreBad { expected, storing } => {
                if storing.is_none() {
                    cx.lock(true)?;
                    cx.table.fetch_to_update(&span)?;
                    cx.table.update(&span, |_, _| Entry::Bad(*expected));
                }
                cx.table.store(&span, storing.get_or_insert_default())?;
                cx.table.list_bad(span.blocks.start);
            }
            Self::Audit(regions) => {
                if let Some(region) = regions.clone().find(|region| cx.table.is_auditing(*region)) {
                    regions.start = region;
                    return Err(Wait::Table);
                }
            }
            Self::CloseAll(storing) => cx.table.close_all(storing)?,
            Self::Entries => {
                cx.table.verify(&span)?;
                cx.table.fetch(&span)?;
                cx.shared.locks.wait_for_entries(&span.blocks)?;
                if let Some(entry) = cx.table.common_entry(&span) {
                    return Ok(Outcome::Entries(vec![entry]));
                }
                let mut entries = Vec::with_capacity((span.blocks.end - span.blocks.start) as usize);
                cx.table.visit(&span, |_, entry| entries.push(entry));
                return Ok(Outcome::Entries(entries));
            }
            Self::Holes { unchecked, allowed } => {
                while let Some(hole) = unchecked.front_mut() {
                    check_hole(cx, hole, allowed)?;
                    unchecked.pop_front();
                }
                return Ok(Outcome::Holes(std::mem::take(allowed)));
            }
        }
        Ok(Outcome::Done)
    }
}

fn confirm(cx: &mut Context<'_>) -> Poll {
    let span = cx.held.span.clone();
    cx.table.fetch_to_update(&span)?;
    let last = cx.shared.volume_bytes / BLOCK_BYTES;
    let length = (cx.shared.volume_bytes % BLOCK_BYTES) as usize;
    if length > 0 && span.blocks.contains(&last) {
        // The entry of a short last block also covers the disk's bytes after the volume, which need not be zeroes.
        let data = cx.read(last..last + 1)?;
        let crc = &mut cx.held.crcs[(last - span.blocks.start) as usize];
        if *crc == block_crc(&data[..length]) {
            *crc = block_crc(&data);
        }
    }
    replace_unverified(cx, Entry::Sure);
    Ok(())
}

/// Gives each unverified block of the job the entry for its checksum.
fn replace_unverified(cx: &mut Context<'_>, entry_for: fn(u32) -> Entry) {
    let span = cx.held.span.clone();
    cx.table.update(&span, |block, entry| match entry {
        Entry::Unknown | Entry::Hint(_) => entry_for(cx.held.crcs[(block - span.blocks.start) as usize]),
        Entry::Sure(_) | Entry::Bad(_) => entry,
    });
}

/// Consumes `hole`, and appends the parts that the table allows. Only one region's pages are pinned at a time.
fn check_hole(cx: &mut Context<'_>, hole: &mut Range<u64>, allowed: &mut Vec<Range<u64>>) -> Poll {
    let anchor = cx.table.anchor();
    let region_bytes = anchor.geometry.region_blocks() * BLOCK_BYTES;
    hole.end = hole.end.min(anchor.blocks * BLOCK_BYTES);
    while !hole.is_empty() {
        let part = hole.start..hole.end.min((hole.start + 1).next_multiple_of(region_bytes));
        let span = cx.table.span(blocks_of(&part));
        let mut allow = |bytes: Range<u64>| match allowed.last_mut() {
            Some(last) if last.end == bytes.start => last.end = bytes.end,
            _ => allowed.push(bytes),
        };
        if cx.table.is_blank(&span) || Mutant::HoleIsTrusted.active() {
            allow(part.clone());
        } else {
            cx.table.pin(&span, false);
            cx.table.unpin(&std::mem::replace(&mut cx.held.span, span.clone()), false);
            cx.table.fetch(&span)?;
            cx.table.visit(&span, |block, entry| {
                if entry.allows_hole() {
                    allow(part.start.max(block * BLOCK_BYTES)..part.end.min((block + 1) * BLOCK_BYTES));
                }
            });
        }
        hole.start = part.end;
    }
    Ok(())
}
