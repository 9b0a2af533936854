//! A checked read (rules 5 and 6).
//!
//! ```text
//!   read ─► compare ─► done
//!              └─ mismatch ─► lock ─► read again ─► check the digest ─► store `bad` ─► done
//! ```
//!
//! The first read takes no lock, so its mismatch may only mean that it has raced a write.

use std::ops::Range;

use bytes::Bytes;
use shimai_model::mutants::Mutant;
use shimai_model::units::BLOCK_BYTES;

use super::context::Context;
use crate::interface::{Outcome, Poll};
use crate::table::{Span, Storing, Table};
use crate::{Entry, Finding, block_crc};

#[derive(Debug)]
pub(super) struct Read {
    bytes: Range<u64>,
    /// The whole blocks that contain `bytes`.
    data: Bytes,
    /// The count of failures before `data` was read. After a later one, the data must not prove a hint.
    failures: u64,
    stage: Stage,
}

#[derive(Debug)]
enum Stage {
    Reading,
    Comparing,
    ReadingAgain,
    Judging,
    Storing(Vec<Finding>, Storing),
}

impl Read {
    pub(super) fn new(bytes: Range<u64>, failures: u64) -> Self {
        Self { bytes, data: Bytes::new(), failures, stage: Stage::Reading }
    }

    pub(super) fn is_storing(&self) -> bool {
        matches!(self.stage, Stage::Storing(..))
    }

    #[inline]
    pub(super) fn advance(&mut self, cx: &mut Context<'_>) -> Poll<Outcome> {
        let findings = loop {
            self.stage = match &mut self.stage {
                Stage::Reading => self.read(cx).map(|()| Stage::Comparing)?,
                Stage::Comparing | Stage::Judging if self.failures != cx.shared.failures => {
                    self.failures = cx.shared.failures;
                    Stage::ReadingAgain
                }
                Stage::Comparing => {
                    let findings = compare(cx.table, &cx.held.span, &cx.held.crcs)?;
                    if findings.iter().all(|finding| finding.entry == Entry::Unknown) {
                        break findings;
                    }
                    if Mutant::NoSecondRead.active() { Stage::Judging } else { Stage::ReadingAgain }
                }
                Stage::ReadingAgain => {
                    cx.lock(true)?;
                    self.read(cx).map(|()| Stage::Judging)?
                }
                Stage::Judging => {
                    let findings = judge(cx.table, &cx.held.span, &cx.held.crcs)?;
                    if !findings.iter().any(|finding| finding.entry.is_bad()) || Mutant::BadNotDurable.active() {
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
        let (data, length) = (std::mem::take(&mut self.data), (self.bytes.end - self.bytes.start) as usize);
        let skipped = (self.bytes.start % BLOCK_BYTES) as usize;
        Ok(Outcome::Read(if data.len() == length { data } else { data.slice(skipped..skipped + length) }, findings))
    }

    #[inline]
    fn read(&mut self, cx: &mut Context<'_>) -> Poll {
        self.data = cx.read(cx.held.span.blocks.clone())?;
        cx.held.crcs.clear();
        cx.held.crcs.extend(self.data.chunks(BLOCK_BYTES as usize).map(block_crc));
        Ok(())
    }
}

/// Returns the blocks that do not match their entries. A hint that matches becomes sure.
#[inline]
fn compare(table: &mut Table, span: &Span, crcs: &[u32]) -> Poll<Vec<Finding>> {
    table.fetch(span)?;
    let crc_of = |block: u64| crcs[(block - span.blocks.start) as usize];
    let (mut findings, mut has_proven_hint) = (Vec::new(), false);
    table.visit(span, |block, entry| match entry {
        Entry::Sure(crc) if crc == crc_of(block) => {}
        Entry::Hint(crc) if crc == crc_of(block) || Mutant::RecomputeAfterCrash.active() => has_proven_hint = true,
        _ => findings.push(Finding { block, entry }),
    });
    if has_proven_hint && !Mutant::HintsNeverUpgraded.active() {
        table.update(span, |block, entry| match entry {
            Entry::Hint(crc) if crc == crc_of(block) => Entry::Sure(crc),
            _ => entry,
        });
    }
    Ok(findings)
}

/// As `compare`, for data that was read under a lock. A sure block that differs becomes bad, which the caller must store.
pub(super) fn judge(table: &mut Table, span: &Span, crcs: &[u32]) -> Poll<Vec<Finding>> {
    let mut findings = compare(table, span, crcs)?;
    let needs_digest = |finding: &Finding| match finding.entry {
        Entry::Sure(_) => true,
        Entry::Hint(_) => !Mutant::NoDigestForHints.active(),
        Entry::Unknown | Entry::Bad(_) => false,
    };
    if findings.iter().any(needs_digest) {
        table.verify(span)?;
    }
    for finding in &mut findings {
        if let Entry::Sure(expected) = finding.entry {
            finding.entry = Entry::Bad(expected);
            table.update(&table.span(finding.block..finding.block + 1), |_, _| finding.entry);
        }
    }
    Ok(findings)
}
