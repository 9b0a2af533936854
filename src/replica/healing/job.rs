//! Resolves a range of blocks that are not all good.
//!
//! ```text
//! Locking ─▶ Asking ─▶ Fixing ─▶ the next 128 blocks, or the end
//! Delegated: a Secondary has the Primary do this, because only the Primary reaches every copy
//! ```

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use shimai_checksums::{Entry, Finding};
use shimai_model::time::Instant;
use shimai_model::units::SectorRange;
use shimai_wire::healing_message::{ASKED_BLOCKS_MAX, Fix, HealingMessage, Remedy};

use super::context::{Context, Route, block_of};
use super::decision::Decision;
use super::fixes::{FixLock, LocalFixes};
use super::inquiry::{Inquiry, Judged, Place, Progress, REPLY_TIMEOUT, SHORT_TIMEOUT, Subject, is_present};
use super::{Reader, Shared, Usage};
use crate::request::conflicts::Kind;

/// How long the engine waits for a lock or for the Primary. It may itself hold back the write that they wait for.
const ENGINE_TIMEOUT: Duration = Duration::from_secs(2);

/// The most undecided blocks that a job lists.
const UNDECIDED_MAX: usize = 256;

/// The work that waits for a job.
#[derive(Debug)]
pub(super) enum Task {
    Read(Box<Reader>),
    /// A step of the scrub, with its id. With `accepts`, the data of damaged blocks is declared right.
    Scrub {
        step: u64,
        accepts: bool,
    },
    /// A copy's `Resolve`, with its id.
    Copy(Route, u64),
    /// A backup or a snapshot, with the engine's id.
    Engine(u64),
    /// The comparison of all copies under the locked read with this id.
    Verify(u64),
}

impl Task {
    fn subject(&self) -> Subject {
        match self {
            Self::Read(reader) => Subject::Read(reader.place),
            Self::Scrub { .. } | Self::Engine(_) => Subject::Checked(Place::Local),
            Self::Copy(route, _) => Subject::Checked(Place::Peer(*route)),
            Self::Verify(_) => Subject::All,
        }
    }

    fn holds_lock(&self) -> bool {
        matches!(self, Self::Verify(_)) || matches!(self, Self::Read(reader) if reader.usage != Usage::Client)
    }
}

/// What a job has found about its subject.
#[derive(Debug, Default)]
pub(super) struct Resolution {
    /// True if the subject has reported on every block.
    pub(super) is_complete: bool,
    /// True if a fix may be missing on a disk.
    lacks_fix: bool,
    /// The blocks that are still not good.
    pub(super) findings: Vec<Finding>,
    pub(super) undecided: Vec<u64>,
    /// For a reader, the contents of all blocks.
    pub(super) data: Vec<u8>,
    /// The subject's own data, by offset in `data`, of each block that the current fixes take back to a crash witness's version.
    taken_back: Vec<(usize, Bytes)>,
}

impl Resolution {
    pub(super) fn is_good(&self) -> bool {
        self.is_complete && !self.lacks_fix && self.findings.is_empty()
    }

    /// Records that the current fixes were refused. The subject then keeps its unverified data, which may be a newer
    /// write. The reader must get that data too, or a resync would leave the copies different.
    fn on_fixes_refused(&mut self) {
        self.lacks_fix = true;
        for (offset, own) in self.taken_back.drain(..) {
            self.data[offset..][..own.len()].copy_from_slice(&own);
        }
    }
}

#[derive(Debug)]
enum Stage {
    Delegated(Route),
    Locking,
    Asking(Inquiry),
    Fixing { end: u64, local: LocalFixes, awaited: Vec<Route> },
    Ended,
}

/// The resolution of one range.
#[derive(Debug)]
pub(super) struct Job {
    pub(super) task: Task,
    pub(super) blocks: Range<u64>,
    pub(super) resolution: Resolution,
    /// The id in the requests and disk operations of the current stage.
    pub(super) id: u64,
    range: Option<SectorRange>,
    lock: FixLock,
    stage: Stage,
    since: Instant,
}

impl Job {
    pub(super) fn begin(cx: &mut Context<'_>, id: u64, task: Task, blocks: Range<u64>) -> Self {
        let range = cx.sectors_of(&blocks);
        let mut lock = FixLock::default();
        let may_delegate =
            !cx.facts.is_primary && !cx.facts.is_only_copy() && task.subject() == Subject::Checked(Place::Local);
        let primary = cx.facts.partners().find(|it| may_delegate && it.is_primary && it.has_healing);
        let stage = match (range, primary) {
            (None, _) => Stage::Ended,
            (Some(_), Some(primary)) => {
                cx.send(primary.route, HealingMessage::Resolve { id, blocks: blocks.clone() });
                Stage::Delegated(primary.route)
            }
            (Some(_), None) if task.holds_lock() => Stage::Locking,
            (Some(range), None) => {
                lock = FixLock::request(cx, range);
                Stage::Locking
            }
        };
        Self { task, blocks, resolution: Resolution::default(), id, range, lock, stage, since: cx.out.now }
    }

    /// True while the job uses the disks and the network.
    pub(super) fn is_active(&self) -> bool {
        matches!(self.stage, Stage::Asking(_) | Stage::Fixing { .. })
    }

    pub(super) fn is_changing_unverified_data(&self) -> bool {
        matches!(&self.stage, Stage::Fixing { local, .. } if local.is_changing_unverified_data())
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.stage, Stage::Ended)
    }

    /// Takes the result of a local operation, or of a peer's plain read. Without data, it has failed.
    pub(super) fn on_data(&mut self, place: Place, data: Option<Bytes>, findings: Option<&[Finding]>) {
        match &mut self.stage {
            Stage::Asking(inquiry) => inquiry.on_data(place, data.unwrap_or_default(), findings),
            Stage::Fixing { local, .. } if place == Place::Local => local.on_completed(data.is_some()),
            _ => {}
        }
    }

    pub(super) fn on_reply(&mut self, route: Route, message: HealingMessage) {
        match (&mut self.stage, message) {
            (Stage::Asking(inquiry), HealingMessage::Report { report, .. }) => {
                inquiry.on_report(Place::Peer(route), report);
            }
            (Stage::Fixing { awaited, .. }, HealingMessage::Fixed { is_applied, .. }) => {
                awaited.retain(|other| *other != route);
                if !is_applied {
                    self.resolution.on_fixes_refused();
                }
            }
            (Stage::Delegated(primary), HealingMessage::Resolved { is_good, mut undecided, .. })
                if *primary == route =>
            {
                undecided.retain(|block| self.blocks.contains(block));
                self.resolution = Resolution { is_complete: is_good, undecided, ..Resolution::default() };
                self.stage = Stage::Ended;
            }
            _ => {}
        }
    }

    /// Takes every step that is possible. A job begins to ask only with `may_start`.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, shared: &mut Shared, may_start: bool) {
        while let Some(stage) = self.next_stage(cx, shared, may_start) {
            (self.stage, self.since) = (stage, cx.out.now);
        }
        if self.has_ended() {
            self.lock.release(cx);
        }
    }

    fn next_stage(&mut self, cx: &mut Context<'_>, shared: &mut Shared, may_start: bool) -> Option<Stage> {
        let range = self.range?;
        let subject = self.task.subject();
        let waited = cx.out.now.since(self.since);
        let is_lost =
            subject.place().is_some_and(|place| !is_present(cx, place)) || cx.sectors_of(&self.blocks) != self.range;
        let is_late = matches!(self.task, Task::Engine(_)) && waited >= ENGINE_TIMEOUT;
        let may_yield = matches!(subject, Subject::Checked(_));
        match &mut self.stage {
            Stage::Ended => None,
            Stage::Fixing { end, local, awaited } => {
                let is_applied = local.poll(&mut shared.counters)?;
                let yields = may_yield && waited >= SHORT_TIMEOUT && cx.has_lock(range, Kind::LocalWrite);
                if waited < REPLY_TIMEOUT && !yields && awaited.iter().any(|it| cx.facts.partner(*it).is_some()) {
                    return None;
                }
                self.resolution.lacks_fix |= !is_applied || !awaited.is_empty();
                self.resolution.is_complete = *end == self.blocks.end && !is_lost;
                let next = *end;
                Some(self.ask(cx, shared, next, false))
            }
            _ if is_lost => Some(Stage::Ended),
            Stage::Delegated(primary) => (is_late || cx.facts.partner(*primary).is_none()).then_some(Stage::Ended),
            Stage::Locking if is_late => Some(Stage::Ended),
            Stage::Locking => {
                (may_start && self.lock.poll(cx, range)).then(|| self.ask(cx, shared, self.blocks.start, false))
            }
            Stage::Asking(inquiry) => {
                let blocks = inquiry.blocks.clone();
                match inquiry.poll(cx, &shared.adopted, may_yield) {
                    Progress::Wait => None,
                    Progress::SecondRound => Some(self.ask(cx, shared, blocks.start, true)),
                    Progress::Decided(judged) => Some(self.begin_fixes(cx, shared, blocks, &judged)),
                }
            }
        }
    }

    /// Asks for the blocks from `first` on, or ends the job if there are none.
    fn ask(&mut self, cx: &mut Context<'_>, shared: &mut Shared, first: u64, is_second: bool) -> Stage {
        self.id = shared.next_id();
        let blocks = first..self.blocks.end.min(first + ASKED_BLOCKS_MAX);
        Inquiry::begin(cx, self.id, blocks, self.task.subject(), is_second).map_or(Stage::Ended, Stage::Asking)
    }

    fn begin_fixes(&mut self, cx: &mut Context<'_>, shared: &mut Shared, blocks: Range<u64>, all: &[Judged]) -> Stage {
        let subject = self.task.subject();
        if subject.place().is_some_and(|place| all.iter().all(|copy| copy.place != place)) {
            return Stage::Ended;
        }
        self.id = shared.next_id();
        self.resolution.taken_back.clear();
        let mut local = LocalFixes::default();
        let mut awaited = Vec::new();
        for copy in all {
            mark_healed_in_checkpoints(cx, blocks.clone(), copy);
            shared.counters.unverified += copy.unverified_replacements(all);
            let fixes = if subject.place() == Some(copy.place) {
                self.resolve_subject(cx, blocks.clone(), copy, all)
            } else if matches!(subject, Subject::Read(_)) {
                // A reader does not wait for the other copies. Each has noticed its own damage by now.
                continue;
            } else {
                let fix = |(index, block)| Some(copy.fix(index, block, copy.remedy(all, index)?));
                blocks.clone().enumerate().filter_map(fix).collect()
            };
            let is_suspect = |fix: &&Fix| match fix.remedy {
                Remedy::Adopt => cx.may_stay_elsewhere(copy.place, fix.block),
                // The targets of that resync may still have the data, and this fix removes the entry that shows it.
                Remedy::Heal(_) => fix.entry == Entry::adopted(fix.crc),
                Remedy::Confirm | Remedy::Serve => false,
            };
            fixes.iter().filter(is_suspect).for_each(|fix| shared.adopted.add(fix.block, fix.crc));
            match copy.place {
                _ if fixes.is_empty() || !copy.report.has_table => {}
                Place::Local if self.lock.allows_fixes(cx) => local = LocalFixes::begin(cx, self.id, fixes),
                Place::Peer(route) if cx.facts.is_primary => {
                    cx.send(route, HealingMessage::Fix { id: self.id, fixes });
                    awaited.push(route);
                }
                place if subject.place() == Some(place) => self.resolution.on_fixes_refused(),
                _ => {}
            }
        }
        Stage::Fixing { end: blocks.end, local, awaited }
    }

    /// Adds the subject's blocks to the resolution, and returns their fixes.
    fn resolve_subject(&mut self, cx: &Context<'_>, blocks: Range<u64>, copy: &Judged, all: &[Judged]) -> Vec<Fix> {
        let mut fixes = Vec::new();
        for (index, block) in blocks.enumerate() {
            let entry = copy.report.blocks[index].entry;
            let found = block_of(&copy.report, index).unwrap_or_default();
            let remedy = copy.remedy(all, index).or_else(|| self.last_resort(cx, entry, &found));
            if remedy.is_none() && copy.decisions[index] != Decision::Good {
                self.resolution.findings.push(Finding { block, entry });
            }
            if copy.decisions[index] == Decision::Undecided && self.resolution.undecided.len() < UNDECIDED_MAX {
                self.resolution.undecided.push(block);
            }
            if matches!(self.task, Task::Read(_)) {
                let data = if let Some(Remedy::Heal(data)) = &remedy { data } else { &found };
                let is_witness = |other: &Judged| other.place != copy.place && other.report.blocks[index].is_current;
                if *data != found && !entry.is_bad() && !all.iter().any(is_witness) {
                    self.resolution.taken_back.push((self.resolution.data.len(), found.clone()));
                }
                self.resolution.data.extend_from_slice(data);
            }
            fixes.extend(remedy.map(|remedy| copy.fix(index, block, remedy)));
        }
        fixes
    }

    /// The remedy for a block of the subject that no other copy has resolved.
    fn last_resort(&self, cx: &Context<'_>, entry: Entry, found: &Bytes) -> Option<Remedy> {
        match (&self.task, entry) {
            (Task::Scrub { accepts: true, .. }, Entry::Bad(_)) if cx.facts.is_only_copy() => {
                Some(Remedy::Heal(found.clone()))
            }
            (_, Entry::Sure(_) | Entry::Bad(_)) => None,
            (Task::Read(reader), _) if reader.usage == Usage::Client => Some(Remedy::Serve),
            (Task::Read(reader), _) if reader.usage == Usage::Resync => Some(Remedy::Adopt),
            // No witness will ever come, and the block would stay unprotected.
            (Task::Scrub { .. }, _) if cx.facts.is_only_copy() => Some(Remedy::Adopt),
            _ => None,
        }
    }
}

/// Makes this node's next incremental backup include the blocks that healing changes on `copy`, because the last backup
/// may have read them there.
fn mark_healed_in_checkpoints(cx: &mut Context<'_>, blocks: Range<u64>, copy: &Judged) {
    for (block, _) in blocks.zip(&copy.decisions).filter(|(_, decision)| matches!(decision, Decision::Heal(_))) {
        let range = cx.sectors_of(&(block..block + 1));
        cx.disk.mark_in_checkpoints(range);
    }
}
