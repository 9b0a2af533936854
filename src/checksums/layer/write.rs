//! A write, a trim or zeroes (rules 1, 2 and 6).
//!
//! ```text
//!   lock ─► check partial blocks ─► open ─► write ─► set the entries ─► done
//!                                             └─ over a bad block ─► flush ─► set the entries ─► store them ─► done
//! ```
//!
//! The job completes only when its pages are in memory, because they show whether it has replaced a bad block.

use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;

use super::context::Context;
use super::partial::PartialBlock;
use crate::interface::{Io, IoId, Outcome, Poll};
use crate::table::{Change, Storing};
use crate::{Entry, ZERO_CRC, block_crc};

#[derive(Debug)]
pub(super) struct Write {
    /// The operation, until it is started.
    io: Option<Io>,
    change: Change,
    has_fua: bool,
    has_preflush: bool,
    is_healing: bool,
    /// The block of the job's first checksum. Zeroes have none.
    first_whole_block: u64,
    partial: Vec<PartialBlock>,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Starting,
    Written,
    Flushing(Storing),
    Storing(Storing),
}

impl Write {
    /// Creates the job, and appends the checksums of the payload's whole blocks to `crcs`.
    #[inline]
    pub(super) fn new(io: Io, is_healing: bool, crcs: &mut Vec<u32>) -> Self {
        let partial = PartialBlock::all_of(&io.bytes());
        let first_whole_block = io.bytes().start.div_ceil(BLOCK_BYTES);
        if let Io::Write { offset, payload, .. } = &io {
            let whole = payload.get((first_whole_block * BLOCK_BYTES - offset) as usize..).unwrap_or_default();
            crcs.extend(whole.chunks_exact(BLOCK_BYTES as usize).map(block_crc));
        }
        let change = match io {
            Io::Zero { fua: true, .. } if partial.is_empty() => Change::DurableZeroes,
            Io::Zero { .. } if partial.is_empty() => Change::Zeroes,
            _ => Change::Data,
        };
        let has_fua = matches!(io, Io::Write { fua: true, .. } | Io::Zero { fua: true, .. });
        let has_preflush = matches!(io, Io::Write { preflush: true, .. });
        Self {
            io: Some(io),
            change,
            has_fua,
            has_preflush,
            is_healing,
            first_whole_block,
            partial,
            stage: Stage::Starting,
        }
    }

    pub(super) fn has_started(&self) -> bool {
        self.io.is_none()
    }

    /// True if the operation has started and includes a flush, so that its failure may have lost other writes.
    pub(super) fn flushes(&self) -> bool {
        self.has_started() && (self.has_fua || self.has_preflush)
    }

    #[inline]
    pub(super) fn advance(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        loop {
            self.stage = match &mut self.stage {
                Stage::Starting => {
                    let io = self.prepare(cx)?;
                    self.stage = Stage::Written;
                    return Err(cx.start(if self.is_healing { IoId::Healing } else { IoId::Data }, io));
                }
                Stage::Written => {
                    cx.shared.locks.on_written(cx.held.lock.expect("a write holds its lock"));
                    cx.table.fetch_to_update(&cx.held.span)?;
                    if !cx.table.has_bad_entry(&cx.held.span) || Mutant::LeaveBadLazily.active() {
                        self.set_entries(cx);
                        break;
                    }
                    Stage::Flushing(Storing::default())
                }
                Stage::Flushing(storing) => {
                    if !self.has_fua && !Mutant::LeaveBadBeforeData.active() {
                        cx.table.flush(storing)?;
                    }
                    cx.table.fetch(&cx.held.span)?;
                    self.set_entries(cx);
                    Stage::Storing(Storing::default())
                }
                Stage::Storing(storing) => {
                    cx.table.store(&cx.held.span, storing)?;
                    break;
                }
            };
        }
        self.partial.drain(..).for_each(|block| block.on_written(cx));
        Ok(Outcome::Done)
    }

    /// Returns the operation once it may start.
    #[inline]
    fn prepare(&mut self, cx: &mut Context<'_>) -> Poll<Io> {
        let opened = cx.table.open(&cx.held.span, self.change);
        cx.lock(self.is_healing || !self.partial.is_empty())?;
        if let Some(io) = &mut self.io {
            self.partial.iter_mut().try_for_each(|block| block.prepare(cx, io))?;
        }
        opened?;
        if self.change == Change::Data {
            cx.table.open_ahead(&cx.held.span);
        }
        cx.shared.recent.forget(&cx.held.span.blocks);
        if !Mutant::ComparisonSurvivesWrite.active() {
            cx.shared.compared.forget(&cx.held.span.blocks);
        }
        Ok(self.io.take().expect("the operation starts once"))
    }

    #[inline]
    fn set_entries(&self, cx: &mut Context<'_>) {
        let crc_of = |block: u64| *cx.held.crcs.get((block - self.first_whole_block) as usize).unwrap_or(&ZERO_CRC);
        match self.change {
            Change::Data => cx.table.update(&cx.held.span, |block, _| {
                let partial = self.partial.iter().find(|partial| partial.block == block);
                partial.and_then(|partial| partial.entry).unwrap_or_else(|| Entry::Sure(crc_of(block)))
            }),
            _ if Mutant::TrimKeepsEntries.active() => {}
            zeroes => cx.table.set_zeroes(&cx.held.span, zeroes),
        }
        cx.table.on_accessed(&cx.held.span, &[]);
    }
}
