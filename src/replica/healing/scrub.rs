//! Reads the local disk in the background, 1 MiB at a time, and has the blocks resolved that are not good.
//!
//! Damaged blocks come first and at once. Then, paced, come the ranges that are due, and the pass over the whole disk.
//! What stays unresolved is due again when the other copies change, and after ever longer delays.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use shimai_checksums::{Amendment, Finding, Notice};
use shimai_control::checksums::ChecksumStatus;
use shimai_control::refusal::ConfigurationRefusal;
use shimai_metadata::scrub_record::{SCRUB_RANGES_MAX, ScrubRecord};
use shimai_model::ids::CommandId;
use shimai_model::shell;
use shimai_model::state::DiskState;
use shimai_model::time::{Instant, earlier};
use shimai_model::units::BLOCK_BYTES;

use super::block_set::BlockSet;
use super::context::{Context, Equality, Partner};
use super::job::{Resolution, Task};
use super::{Shared, span_of};
use crate::action::LogLevel;
use crate::admin::refusal::Refusal;
use crate::disk::error::Attempt;
use crate::index::PEER_SLOTS;

const STEP_BLOCKS: u64 = 256;

/// The automatic rates in bytes per second, without and with application requests on the node.
const IDLE_RATE: u64 = 200 << 20;
const BUSY_RATE: u64 = 10 << 20;

/// The pause after an attach, or a change of the roles or the connections, which leaves the disk to a failover.
const QUIET_TIME: Duration = Duration::from_secs(2);

/// The first delay before unresolved blocks are tried again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// How often a scrub that waits for other copies looks at them, and how often an idle one looks at the time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const IDLE_INTERVAL: Duration = Duration::from_secs(3600);

/// How long a new position may remain unsaved.
const SAVE_INTERVAL: Duration = Duration::from_secs(60);

/// The most undecided blocks that are counted.
const UNDECIDED_MAX: usize = 4096;

/// When and how fast a volume with block checksums is scrubbed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubOptions {
    /// The time from the end of one scrub to the start of the next. `None` for no periodic scrub.
    pub interval: Option<Duration>,
    /// Bytes per second. With `None`, the scrub yields to applications.
    pub rate: Option<u64>,
}

impl Default for ScrubOptions {
    fn default() -> Self {
        Self { interval: Some(Duration::from_secs(30 * 86_400)), rate: None }
    }
}

/// The options, with the time of day at one instant.
#[derive(Clone, Copy, Debug)]
pub(super) struct Schedule {
    pub(super) options: ScrubOptions,
    pub(super) at: Instant,
    pub(super) time_of_day: Duration,
}

impl Schedule {
    fn seconds_at(&self, now: Instant) -> u64 {
        (self.time_of_day + now.since(self.at)).as_secs()
    }
}

#[derive(Debug)]
struct Step {
    id: u64,
    blocks: Range<u64>,
    is_of_pass: bool,
    /// True if the blocks come from `Scrub::damaged`.
    is_for_damage: bool,
    since: Instant,
    in_flight: usize,
    /// The blocks that are not known to be good, once the read has ended.
    suspect: Option<Range<u64>>,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Reading,
    Resolving,
    Ended,
}

/// The scrub of one table on one attached disk.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    record: ScrubRecord,
    damaged: BlockSet,
    due: BlockSet,
    unresolved: BlockSet,
    undecided: BTreeSet<u64>,
    step: Option<Step>,
    next_step_at: Instant,
    /// The role and the partners at the last call.
    situation: Option<(bool, [Option<Partner>; PEER_SLOTS])>,
    retry_at: Option<Instant>,
    retries: u32,
    /// When the undecided blocks were last queued, and the sectors that had been written by then.
    undecided_check: (Instant, u64),
    requests: u64,
    /// True if a read has failed since the start of the last pass.
    has_failed_read: bool,
    is_record_stale: bool,
    save_at: Option<Instant>,
    /// The commands that wait for the end of all work, and whether each accepts damaged data.
    commands: Vec<(CommandId, bool)>,
}

/// Requests and results.
impl Scrub {
    pub(super) fn resume(record: ScrubRecord) -> Self {
        let mut due = BlockSet::default();
        record.ranges.iter().for_each(|blocks| due.insert(blocks.clone()));
        Self { record, due, ..Self::default() }
    }

    pub(super) fn is_table_new(&self) -> bool {
        self.record.is_table_new
    }

    pub(super) fn undecided_blocks(&self) -> u64 {
        self.undecided.len() as u64
    }

    pub(super) fn ended_at_s(&self) -> Option<u64> {
        self.record.ended_at_s
    }

    /// True if this damaged block is new, and the first attempt to heal it has not ended.
    pub(super) fn is_untried(&self, block: u64) -> bool {
        let is_running = self.step.as_ref().is_some_and(|step| step.is_for_damage && step.blocks.contains(&block));
        (is_running || self.damaged.contains(block)) && !self.unresolved.contains(block)
    }

    /// True while any block may be untried.
    pub(super) fn is_healing(&self) -> bool {
        !self.damaged.is_empty() || self.step.as_ref().is_some_and(|step| step.is_for_damage)
    }

    fn has_work(&self) -> bool {
        self.step.is_some() || !self.damaged.is_empty() || !self.due.is_empty() || self.record.next_block.is_some()
    }

    pub(super) fn status(&self, blocks: u64) -> ChecksumStatus {
        ChecksumStatus {
            undecided_blocks: self.undecided_blocks(),
            is_table_new: self.record.is_table_new,
            is_busy: self.has_work(),
            scrub_percent: self.record.next_block.map(|next| (100 * next.min(blocks) / blocks.max(1)) as u8),
            scrubbed_at_s: self.record.ended_at_s,
            ..ChecksumStatus::default()
        }
    }

    pub(super) fn on_notice(&mut self, now: Instant, notice: Notice) {
        match notice {
            Notice::Damaged(block) => self.damaged.insert(block..block + 1),
            Notice::Recovered(blocks) | Notice::TableDamaged(blocks) => self.due.insert(blocks),
            Notice::NewTable => {
                self.record = ScrubRecord { is_table_new: true, ..ScrubRecord::default() };
                self.begin_pass(now);
            }
        }
        self.save_by(now + SAVE_INTERVAL);
    }

    /// Starts a pass over the whole disk from its beginning.
    pub(super) fn begin_pass(&mut self, now: Instant) {
        (self.record.next_block, self.has_failed_read) = (Some(0), false);
        self.step.iter_mut().for_each(|step| step.is_of_pass = false);
        self.save_by(now);
    }

    pub(super) fn on_verified(&mut self, now: Instant, was_read: bool) {
        // A running pass continues, because it also fills a new table.
        if self.record.next_block.is_none() {
            self.begin_pass(now);
            self.record.next_block = Some(if was_read { u64::MAX } else { 0 });
        }
    }

    pub(super) fn add_command(&mut self, id: CommandId, accepts: bool) {
        self.commands.push((id, accepts));
    }

    /// Makes the unresolved blocks due.
    pub(super) fn retry(&mut self) {
        self.due.insert_all(&std::mem::take(&mut self.unresolved));
        self.retry_at = None;
    }

    pub(super) fn on_disk(&mut self, id: u64, is_ok: bool, findings: &[Finding]) {
        let Some(step) = self.step.as_mut().filter(|step| step.id == id) else { return };
        step.in_flight -= 1;
        if is_ok {
            step.suspect = step.suspect.take().or(span_of(findings));
        } else {
            (step.suspect, step.stage) = (Some(step.blocks.clone()), Stage::Ended);
            self.has_failed_read = true;
        }
    }

    pub(super) fn on_resolved(&mut self, id: u64, resolution: &Resolution) {
        let Some(step) = self.step.as_mut().filter(|step| step.id == id) else { return };
        step.stage = Stage::Ended;
        step.suspect.take_if(|_| resolution.is_good());
        self.undecided.retain(|block| !step.blocks.contains(block));
        self.add_undecided(&resolution.undecided);
    }

    pub(super) fn add_undecided(&mut self, blocks: &[u64]) {
        self.undecided.extend(blocks.iter().take(UNDECIDED_MAX - self.undecided.len()));
    }

    pub(super) fn refuse_commands(&mut self, cx: &mut Context<'_>) {
        self.commands.drain(..).for_each(|(id, _)| refuse_scrub(cx, id));
    }

    fn save_by(&mut self, at: Instant) {
        (self.is_record_stale, self.save_at) = (true, earlier(self.save_at, Some(at)));
    }
}

/// The steps.
impl Scrub {
    /// Takes every step that is possible. Returns the blocks that a job must resolve, if any.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, shared: &mut Shared) -> Option<(Task, Range<u64>)> {
        let mut job = None;
        self.queue_unresolved(cx);
        if let Some(step) = self.step.as_mut().filter(|step| step.in_flight == 0) {
            match (step.stage, step.suspect.clone()) {
                (Stage::Resolving, _) => {}
                (Stage::Reading, Some(blocks)) => {
                    step.stage = Stage::Resolving;
                    let accepts = self.commands.iter().any(|(_, accepts)| *accepts);
                    job = Some((Task::Scrub { step: step.id, accepts }, blocks));
                }
                (Stage::Reading | Stage::Ended, _) => self.end_step(cx, shared),
            }
        }
        if self.step.is_none()
            && self.damaged.is_empty()
            && self.record.next_block.is_some_and(|next| next >= cx.disk.blocks())
        {
            self.end_pass(cx, shared);
        }
        self.follow_schedule(cx.out.now, shared);
        if cx.disk.state <= DiskState::Inconsistent {
            self.refuse_commands(cx);
        }
        while self.step.is_none()
            && let is_for_damage = !self.damaged.is_empty()
            && let Some((blocks, is_of_pass)) = self.next_blocks(cx, shared)
        {
            self.begin_step(cx, shared.next_id(), blocks, is_of_pass, is_for_damage);
        }
        self.reply_to_commands(cx);
        self.save(cx);
        if self.has_work() || !self.unresolved.is_empty() || !self.undecided.is_empty() {
            shared.wake_by(cx.out.now + POLL_INTERVAL);
        }
        self.save_at.into_iter().for_each(|at| shared.wake_by(at));
        job
    }

    fn queue_unresolved(&mut self, cx: &Context<'_>) {
        let now = cx.out.now;
        let situation = (cx.facts.is_primary, cx.facts.partners);
        let has_changed = self.situation.replace(situation) != Some(situation);
        if has_changed {
            (self.next_step_at, self.retries) = (now + QUIET_TIME, 0);
        }
        let may_succeed = cx.facts.partners().next().is_some() || cx.facts.is_only_copy();
        if may_succeed && (has_changed || !self.has_work() && self.retry_at.is_some_and(|at| at <= now)) {
            self.retries += u32::from(!has_changed);
            self.retry();
        }
        // A write or a repair may have decided them.
        let (checked_at, written) = self.undecided_check;
        let now_written = cx.disk.counters.sectors_written;
        if may_succeed && written != now_written && self.due.is_empty() && now.since(checked_at) >= RETRY_DELAY {
            self.undecided_check = (now, now_written);
            self.undecided.iter().for_each(|block| self.due.insert(*block..block + 1));
        }
    }

    fn follow_schedule(&mut self, now: Instant, shared: &mut Shared) {
        let Some(schedule) = shared.schedule.filter(|_| self.record.next_block.is_none()) else { return };
        let now_s = schedule.seconds_at(now);
        // A time in the future comes from a wrong clock, and would postpone every scrub.
        let since_s = self.record.waits_since_s.map_or(now_s, |since_s| since_s.min(now_s));
        if self.record.waits_since_s.replace(since_s) != Some(since_s) {
            self.save_by(now + SAVE_INTERVAL);
        }
        let Some(interval) = schedule.options.interval else { return };
        match interval.max(POLL_INTERVAL).saturating_sub(Duration::from_secs(now_s - since_s)) {
            Duration::ZERO => self.begin_pass(now),
            left => shared.wake_by(now + left.min(IDLE_INTERVAL)),
        }
    }

    /// The blocks of the next step, if it may begin, and whether they belong to the pass.
    fn next_blocks(&mut self, cx: &Context<'_>, shared: &mut Shared) -> Option<(Range<u64>, bool)> {
        if let Some(blocks) = self.damaged.pop(STEP_BLOCKS) {
            return Some((blocks, false));
        }
        let is_awaited = self.commands.iter().any(|(_, accepts)| !accepts);
        let is_resyncing =
            cx.disk.state <= DiskState::Inconsistent || cx.facts.partners().any(|it| it.relation.is_resyncing);
        if !self.has_work() || is_resyncing && !is_awaited {
            return None;
        }
        if cx.out.now < self.next_step_at && !is_awaited {
            shared.wake_by(self.next_step_at);
            return None;
        }
        if let Some(blocks) = self.due.pop(STEP_BLOCKS) {
            if blocks.start >= cx.disk.blocks() {
                self.due = BlockSet::default();
            }
            return Some((blocks, false));
        }
        // The first pass could confirm nothing without another copy.
        let can_confirm =
            cx.facts.is_only_copy() || cx.facts.partners().any(|it| it.relation.equality != Equality::Unknown);
        let next = self.record.next_block.filter(|_| is_awaited || can_confirm || !self.record.is_table_new)?;
        (next < cx.disk.blocks()).then(|| (next..next + STEP_BLOCKS, true))
    }

    fn begin_step(&mut self, cx: &mut Context<'_>, id: u64, blocks: Range<u64>, is_of_pass: bool, is_for_damage: bool) {
        let blocks = blocks.start..blocks.end.min(cx.disk.blocks());
        let Some(range) = cx.sectors_of(&blocks) else { return };
        if is_of_pass {
            let pending = cx.pending(id, Attempt::Read);
            cx.disk.amend(cx.out, pending, Amendment::CheckTable { blocks: blocks.clone() });
        }
        cx.read(id, range);
        let since = cx.out.now;
        let in_flight = 1 + usize::from(is_of_pass);
        self.step = Some(Step {
            id,
            blocks,
            is_of_pass,
            is_for_damage,
            since,
            in_flight,
            suspect: None,
            stage: Stage::Reading,
        });
    }

    fn end_step(&mut self, cx: &Context<'_>, shared: &Shared) {
        let (Some(step), now) = (self.step.take(), cx.out.now) else { return };
        if let Some(blocks) = step.suspect {
            self.unresolved.insert(blocks);
            self.retry_at = Some(now + RETRY_DELAY * (1 << self.retries.min(16)));
            self.save_by(now + RETRY_DELAY);
        } else {
            self.undecided.retain(|block| !step.blocks.contains(block));
            if self.unresolved.is_empty() && self.due.is_empty() {
                self.retries = 0;
            }
        }
        if step.is_of_pass {
            self.record.next_block = Some(step.blocks.end);
        }
        self.save_by(now + SAVE_INTERVAL);
        let is_busy = std::mem::replace(&mut self.requests, cx.facts.requests) != cx.facts.requests;
        let bytes = (step.blocks.end - step.blocks.start) * BLOCK_BYTES;
        let rate = shared.schedule.and_then(|it| it.options.rate);
        self.next_step_at = self.next_step_at.max(now + pause_after(bytes, now.since(step.since), rate, is_busy));
    }

    fn end_pass(&mut self, cx: &mut Context<'_>, shared: &Shared) {
        let now_s = shared.schedule.map(|schedule| schedule.seconds_at(cx.out.now));
        self.record = ScrubRecord { waits_since_s: now_s, ended_at_s: now_s, ..ScrubRecord::default() };
        self.save_by(cx.out.now);
        // Nothing reads the bitmap while the disk is attached, so it is rewritten in case it has decayed.
        if let Some(disk) = cx.disk.usable() {
            disk.bitmap.mark_all_dirty();
        }
        let number = cx.disk.settings.number;
        let bad = cx.facts.bad_blocks;
        let level = if bad > 0 { LogLevel::Error } else { LogLevel::Info };
        cx.out.log(level, format!("volume {number}: scrub done, {bad} bad blocks remain"));
    }

    fn reply_to_commands(&mut self, cx: &mut Context<'_>) {
        let has_work = self.has_work();
        let is_healing = self.is_healing();
        let number = cx.disk.settings.number;
        let left = cx.facts.bad_blocks + self.undecided_blocks();
        for (id, _) in self.commands.extract_if(.., |(_, accepts)| if *accepts { !is_healing } else { !has_work }) {
            let kib = left * BLOCK_BYTES / 1024;
            let message = format!("{kib} KiB of volume {number} are damaged, and no copy could heal them");
            let result = match left {
                0 if self.has_failed_read => {
                    Err(refusal(cx, format!("the scrub could not read all of volume {number}")))
                }
                0 => Ok(()),
                _ => Err(refusal(cx, message)),
            };
            cx.out.reply_to_command(id, result);
        }
    }

    /// Keeps the record for the next superblock current, and has one written when that is due.
    fn save(&mut self, cx: &mut Context<'_>) {
        if std::mem::take(&mut self.is_record_stale) {
            let mut all = self.unresolved.clone();
            [&self.due, &self.damaged].into_iter().for_each(|set| all.insert_all(set));
            self.step.iter().filter(|step| !step.is_of_pass).for_each(|step| all.insert(step.blocks.clone()));
            self.record.ranges = all.cover(SCRUB_RANGES_MAX);
            cx.disk.record.scrub = Some(self.record.clone());
        }
        if self.save_at.take_if(|at| *at <= cx.out.now).is_some() {
            cx.disk.write_record(cx.out);
        }
    }
}

/// The pause after a step. Without a rate, the scrub uses the disk for half of the time, or a tenth beside applications.
fn pause_after(bytes: u64, took: Duration, rate: Option<u64>, is_busy: bool) -> Duration {
    let at_rate = |rate: u64| Duration::from_nanos(bytes * 1_000_000_000 / rate.max(1)).saturating_sub(took);
    match rate {
        Some(rate) => at_rate(rate),
        None if is_busy => at_rate(BUSY_RATE).max(9 * took).min(RETRY_DELAY),
        None => at_rate(IDLE_RATE).max(took).min(RETRY_DELAY),
    }
}

pub(super) fn refusal(cx: &Context<'_>, message: String) -> Refusal {
    Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
        .next(format!("why {}", shell::quote(cx.resource_name)))
}

pub(super) fn refuse_scrub(cx: &mut Context<'_>, id: CommandId) {
    let number = cx.disk.settings.number;
    let refusal = refusal(cx, format!("volume {number} has no consistent disk with checksums on this node"));
    cx.out.reply_to_command(id, Err(refusal));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_scrub_yields_to_applications_and_slow_disks_unless_it_has_a_rate() {
        let pause = |took, rate, is_busy| pause_after(1 << 20, Duration::from_millis(took), rate, is_busy).as_millis();
        assert_eq!([pause(1, None, false), pause(50, None, false)], [4, 50]);
        assert_eq!([pause(1, None, true), pause(50, None, true)], [99, 450]);
        assert_eq!([pause(50, Some(1 << 20), true), pause(50, Some(1 << 30), true)], [950, 0]);
    }
}
