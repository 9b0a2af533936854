//! A checked read (rules 5, 6 and 8).
//!
//! ```text
//!   read ─► compare ─► done
//!              └─ mismatch ─► lock ─► read again ─► check the digest ─► store `bad` ─► done
//! ```
//!
//! The first read takes no lock, so its mismatch may only mean that it has raced a write. An I/O error also leads to
//! the second read, which `narrowing` performs. A read for a comparison locks at once, and is repeated only for damage.

use std::ops::Range;

use bytes::Bytes;
use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;

use super::context::Context;
use super::narrowing::NarrowingRead;
use crate::interface::{IoFailed, Outcome, Poll};
use crate::table::{Span, Storing, Table};
use crate::{Entry, Finding, block_crc};

#[derive(Debug)]
pub(super) struct Read {
    bytes: Range<u64>,
    /// The whole blocks that contain `bytes`.
    data: Bytes,
    /// The count of failures before `data` was read. After a later one, the data must not prove a hint.
    failures: u64,
    purpose: Purpose,
    stage: Stage,
}

/// What the data is read for. All but a plain read lock their blocks at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Plain,
    /// `Request::ReadBeforeWrite`.
    BeforeWrite,
    /// `Layer::read_to_compare`.
    Comparison {
        may_confirm: bool,
    },
}

impl Purpose {
    /// True if a block that does not match this entry is read again, and judged.
    fn needs_second_read(self, entry: Entry) -> bool {
        match entry {
            Entry::Unknown => false,
            // No healing follows a comparison, so nothing relies on the hint.
            Entry::Hint(_) => !matches!(self, Self::Comparison { .. }),
            Entry::Sure(_) | Entry::Bad(_) => true,
        }
    }
}

#[derive(Debug)]
enum Stage {
    Reading,
    Comparing,
    ReadingLocked(NarrowingRead),
    /// Has the unreadable blocks.
    Judging(Vec<u64>),
    Storing(Vec<Finding>, Storing),
}

impl Read {
    pub(super) fn new(bytes: Range<u64>, failures: u64, purpose: Purpose) -> Self {
        Self { bytes, data: Bytes::new(), failures, purpose, stage: Stage::Reading }
    }

    pub(super) fn is_storing(&self) -> bool {
        matches!(self.stage, Stage::Storing(..))
    }

    #[inline]
    pub(super) fn advance(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        let blocks = cx.held.span.blocks.clone();
        if self.purpose != Purpose::Plain {
            cx.lock(true)?;
        }
        let findings = loop {
            self.stage = match &mut self.stage {
                Stage::Reading if self.purpose == Purpose::BeforeWrite => match cx.shared.recent.take(blocks.start) {
                    Some(data) => self.take_data(cx, data.into(), Stage::Judging(Vec::new())),
                    None => Stage::ReadingLocked(NarrowingRead::default()),
                },
                Stage::Reading => match cx.try_read(blocks.clone())? {
                    Ok(data) => self.take_data(cx, data, Stage::Comparing),
                    Err(IoFailed) => Stage::ReadingLocked(NarrowingRead::after_error()),
                },
                Stage::Comparing | Stage::Judging(_) if self.failures != cx.shared.failures => {
                    self.failures = cx.shared.failures;
                    Stage::ReadingLocked(NarrowingRead::default())
                }
                Stage::Comparing => {
                    let findings = compare(cx.table, &cx.held.span, &cx.held.crcs, &[])?;
                    if !findings.iter().any(|finding| self.purpose.needs_second_read(finding.entry)) {
                        break findings;
                    }
                    match Mutant::NoSecondRead.active() {
                        true => Stage::Judging(Vec::new()),
                        false => Stage::ReadingLocked(NarrowingRead::default()),
                    }
                }
                Stage::ReadingLocked(read) => {
                    cx.lock(true)?;
                    let data = read.poll(cx, blocks.clone())?;
                    let unreadable = std::mem::take(&mut read.unreadable);
                    // The copy in memory would hide the damage from a partial write.
                    unreadable.iter().for_each(|block| cx.shared.recent.forget(&(*block..block + 1)));
                    self.take_data(cx, data, Stage::Judging(unreadable))
                }
                Stage::Judging(unreadable) => {
                    let findings = judge(cx.table, &cx.held.span, &cx.held.crcs, unreadable)?;
                    if !cx.table.has_bad_entry(&cx.held.span) || Mutant::BadNotDurable.active() {
                        break findings;
                    }
                    Stage::Storing(findings, Storing::default())
                }
                Stage::Storing(findings, storing) => {
                    cx.table.store(&cx.held.span, storing)?;
                    findings.iter().filter(|it| it.entry.is_bad()).for_each(|it| cx.table.list_bad(it.block));
                    break std::mem::take(findings);
                }
            };
        };
        match self.purpose {
            Purpose::BeforeWrite if findings.is_empty() => cx.shared.recent.insert(blocks.start, self.data.to_vec()),
            Purpose::Comparison { may_confirm } => {
                cx.shared.compared.forget(&blocks);
                if may_confirm {
                    cx.shared.compared.insert(blocks.start, &cx.held.crcs, &findings);
                }
            }
            Purpose::Plain | Purpose::BeforeWrite => {}
        }
        let data = std::mem::take(&mut self.data);
        let length = (self.bytes.end - self.bytes.start) as usize;
        let skipped = (self.bytes.start % BLOCK_BYTES) as usize;
        Ok(Outcome::Read(if data.len() == length { data } else { data.slice(skipped..skipped + length) }, findings))
    }

    /// Keeps the data with its checksums, and returns `next`.
    #[inline]
    fn take_data(&mut self, cx: &mut Context<'_>, data: Bytes, next: Stage) -> Stage {
        cx.held.crcs.clear();
        cx.held.crcs.extend(data.chunks(BLOCK_BYTES as usize).map(block_crc));
        self.data = data;
        next
    }
}

/// Returns the blocks that are unreadable or do not match their entries. A hint that matches becomes sure.
#[inline]
fn compare(table: &mut Table, span: &Span, crcs: &[u32], unreadable: &[u64]) -> Poll<Vec<Finding>> {
    table.fetch(span)?;
    table.on_accessed(span, unreadable);
    let crc_of = |block: u64| crcs[(block - span.blocks.start) as usize];
    let mut findings = Vec::new();
    let mut has_proven_hint = false;
    table.visit(span, |block, entry| match entry {
        _ if unreadable.contains(&block) => findings.push(Finding { block, entry }),
        Entry::Sure(crc) if crc == crc_of(block) => {}
        Entry::Hint(crc) if crc == crc_of(block) || Mutant::RecomputeAfterCrash.active() => has_proven_hint = true,
        _ => findings.push(Finding { block, entry }),
    });
    if has_proven_hint && !Mutant::HintsNeverUpgraded.active() {
        table.update(span, |block, entry| match entry {
            Entry::Hint(crc) if crc == crc_of(block) && !unreadable.contains(&block) => Entry::Sure(crc),
            _ => entry,
        });
    }
    Ok(findings)
}

/// As `compare`, for data that was read under a lock. A sure block that differs becomes bad, which the caller must store.
pub(super) fn judge(table: &mut Table, span: &Span, crcs: &[u32], unreadable: &[u64]) -> Poll<Vec<Finding>> {
    let mut findings = compare(table, span, crcs, unreadable)?;
    let needs_digest = |finding: &Finding| match finding.entry {
        Entry::Sure(_) => true,
        Entry::Hint(_) => !Mutant::NoDigestForHints.active(),
        Entry::Unknown | Entry::Bad(_) => false,
    };
    if findings.iter().any(needs_digest) {
        table.verify(span)?;
    }
    for finding in &mut findings {
        if unreadable.contains(&finding.block) {
            table.list_unreadable(finding.block, finding.entry);
            finding.entry = finding.entry.after_read_error();
        } else if let Entry::Sure(expected) = finding.entry {
            finding.entry = Entry::Bad(expected);
            table.update(&table.span(finding.block..finding.block + 1), |_, _| finding.entry);
        }
    }
    Ok(findings)
}
