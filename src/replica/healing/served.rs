//! Serves a peer's `Ask` or `Fix`. Both take their lock when they arrive, and so keep their place among the writes.

use std::ops::Range;

use bytes::Bytes;
use shimai_checksums::{Entry, Finding};
use shimai_model::units::SectorRange;
use shimai_wire::healing_message::{Fix, HealingMessage, Report};

use super::context::{Context, Route, block_of, report_of};
use super::counters::Counters;
use super::decision::UNREADABLE_SINCE_CRASH;
use super::fixes::{FixLock, LocalFixes, new_data};
use crate::request::conflicts::{Held, Kind};
use crate::volume::Owner;

/// A peer's request in progress.
#[derive(Debug)]
pub(super) struct Served {
    route: Route,
    /// The peer's id of the request.
    request: u64,
    blocks: Range<u64>,
    range: SectorRange,
    work: Work,
    stage: Stage,
}

#[derive(Debug)]
enum Work {
    Ask { held: Held, wants_data: bool, was_current: Vec<bool> },
    Fix { lock: FixLock, fixes: Vec<Fix> },
}

#[derive(Debug)]
enum Stage {
    Locking,
    Reading {
        had_table: bool,
    },
    /// The report has no blocks if the read has failed.
    Read(Report),
    Fixing(LocalFixes),
}

impl Served {
    /// `None` if the blocks are beyond the volume.
    pub(super) fn ask(
        cx: &mut Context<'_>,
        route: Route,
        request: u64,
        blocks: Range<u64>,
        wants_data: bool,
    ) -> Option<Self> {
        let range = cx.sectors_of(&blocks)?;
        if wants_data {
            // The last backup may have read the copy that this data corrects.
            cx.disk.mark_in_checkpoints(Some(range));
        }
        // This kind waits for nothing that waits for the peer.
        let (held, _) = cx.locks.hold(range, Kind::PeerRead, Owner::Healing);
        let work = Work::Ask { held, wants_data, was_current: Vec::new() };
        Some(Self { route, request, blocks, range, work, stage: Stage::Locking })
    }

    /// `None` if the blocks are beyond the volume, or the peer is not the only Primary.
    pub(super) fn fix(cx: &mut Context<'_>, route: Route, request: u64, fixes: Vec<Fix>) -> Option<Self> {
        cx.facts.partner(route).filter(|partner| partner.is_primary && !cx.facts.is_primary)?;
        let blocks = fixes.first()?.block..fixes.last()?.block + 1;
        let range = cx.sectors_of(&blocks)?;
        let work = Work::Fix { lock: FixLock::request(cx, range), fixes };
        Some(Self { route, request, blocks, range, work, stage: Stage::Locking })
    }

    pub(super) fn on_disk(&mut self, data: Option<Bytes>, findings: Option<&[Finding]>) {
        match &mut self.stage {
            Stage::Reading { had_table } => {
                let findings = findings.filter(|_| *had_table);
                self.stage = Stage::Read(report_of(self.blocks.start, data.unwrap_or_default(), findings));
            }
            Stage::Fixing(fixes) => fixes.on_completed(data.is_some()),
            Stage::Locking | Stage::Read(_) => {}
        }
    }

    /// Takes the next step. Returns true when the reply is sent.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, id: u64, counters: &mut Counters) -> bool {
        let is_possible = cx.facts.disk.is_some()
            && cx.facts.partner(self.route).is_some()
            && cx.sectors_of(&self.blocks) == Some(self.range);
        let current = |cx: &Context<'_>| -> Vec<bool> {
            // A write of this node may have reached only one of the two disks.
            let is_written = cx.has_lock(self.range, Kind::LocalWrite);
            self.blocks.clone().map(|block| !is_written && cx.is_shared_with(self.route, block)).collect()
        };
        if let Stage::Read(report) = &mut self.stage {
            for (block, found) in self.blocks.clone().zip(&mut report.blocks) {
                if found.entry == Entry::Bad(0) && cx.disk.is_unreadable_since_crash(block) {
                    (found.entry, found.crc) = UNREADABLE_SINCE_CRASH;
                }
            }
        }
        match (&mut self.stage, &mut self.work) {
            (Stage::Reading { .. }, _) => return false,
            (Stage::Fixing(fixes), _) => {
                let Some(is_applied) = fixes.poll(counters) else { return false };
                self.reply(cx, is_applied.then(Report::default));
            }
            _ if !is_possible => self.reply(cx, None),
            (Stage::Locking, work) => {
                let is_granted = match work {
                    Work::Ask { held, was_current, .. } => {
                        *was_current = current(cx);
                        cx.locks.conflicts.is_running(*held)
                    }
                    Work::Fix { lock, .. } => lock.poll(cx, self.range),
                };
                if is_granted {
                    self.stage = Stage::Reading { had_table: cx.has_table() };
                    cx.read(id, self.range);
                }
                return false;
            }
            (Stage::Read(report), Work::Ask { wants_data, was_current, .. }) => {
                let mut report = std::mem::take(report);
                for ((block, was), is) in report.blocks.iter_mut().zip(&*was_current).zip(current(cx)) {
                    block.is_current = *was && is;
                }
                if !*wants_data {
                    report.data.clear();
                }
                self.reply(cx, Some(report));
            }
            (Stage::Read(report), Work::Fix { lock, fixes }) => {
                let applies = |fix: &Fix| is_as_reported(fix, report, (fix.block - self.blocks.start) as usize);
                if lock.allows_fixes(cx) && fixes.iter().all(applies) {
                    self.stage = Stage::Fixing(LocalFixes::begin(cx, id, std::mem::take(fixes)));
                    cx.out.needs_another_pass = true;
                    return false;
                }
                self.reply(cx, None);
            }
        }
        true
    }

    /// Releases the range and replies. Without a report, the request has failed.
    fn reply(&mut self, cx: &mut Context<'_>, report: Option<Report>) {
        let message = match &mut self.work {
            Work::Ask { held, .. } => {
                cx.locks.release(*held);
                HealingMessage::Report { id: self.request, report: report.unwrap_or_default() }
            }
            Work::Fix { lock, .. } => {
                lock.release(cx);
                HealingMessage::Fixed { id: self.request, is_applied: report.is_some() }
            }
        };
        cx.send(self.route, message);
    }
}

/// True if the block with this index is still as the fix expects it.
fn is_as_reported(fix: &Fix, report: &Report, index: usize) -> bool {
    let Some((found, data)) = report.blocks.get(index).zip(block_of(report, index)) else { return false };
    let is_same = match found.entry {
        // The Primary knows that this data was unverified, and has found a witness with other data.
        Entry::Sure(crc) => (fix.entry, fix.crc) == (Entry::Unknown, crc) && new_data(fix).is_some(),
        // A failing disk may return other data each time.
        Entry::Bad(1..) => found.entry == fix.entry,
        Entry::Bad(0) | Entry::Hint(_) | Entry::Unknown => (found.entry, found.crc) == (fix.entry, fix.crc),
    };
    is_same && new_data(fix).is_none_or(|new| new.len() == data.len())
}
