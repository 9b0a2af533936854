//! Heals blocks that do not match their checksums from the other copies, and scrubs the local disk.
//!
//! `checksums` judges each block that is read. If one is not good, its read waits here for a *job*, which locks the
//! blocks, asks the copies, decides, and fixes them. Pairs and multi-copy volumes differ only in the `Relation` that
//! their rules report for each peer. `docs/dev/checksums.md` has the rules.
//!
//! | File | Subject |
//! |---|---|
//! | `job`, `inquiry`, `decision`, `fixes` | The steps of a job |
//! | `served` | The other copies' part in it |
//! | `adopted` | Unverified blocks that a resync has sent while a witness was absent |
//! | `scrub`, `block_set` | Reading the disk in the background |
//! | `counters` | Counting and logging the changed blocks |
//! | `placeholder` | A damaged block in a digest or an undo snapshot |
//!
//! Invariants: all copies are read at one point in the stream of writes, and fixed before the next write. A good block
//! is never changed, unless it was adopted. Only a Primary fixes another node's disk. No lock is held for a peer without a
//! time limit.
//!
//! An event only records what has arrived. `Healing::poll` then takes each step whose conditions hold.

mod adopted;
mod block_set;
pub(super) mod context;
mod counters;
mod decision;
mod fixes;
mod inquiry;
mod job;
pub(super) mod placeholder;
mod scrub;
mod served;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use shimai_checksums::{Entry, Finding, Notice};
use shimai_control::checksums::ChecksumStatus;
use shimai_model::ids::CommandId;
use shimai_model::time::{Instant, earlier};
use shimai_model::units::{BLOCK_BYTES, SectorRange};
use shimai_wire::healing_message::{Fix, HealingMessage, Remedy, Report};

use self::adopted::Adopted;
use self::context::{Context, Route};
use self::counters::Counters;
use self::fixes::LocalFixes;
pub(super) use self::inquiry::Place;
use self::job::{Job, Resolution, Task};
pub use self::scrub::ScrubOptions;
use self::scrub::{Schedule, Scrub, refusal, refuse_scrub};
use self::served::Served;
use crate::disk::io::Pending;
use crate::index::ReadPieceKey;
use crate::node_set::NodeSet;

/// The bit in the block id of a plain read from a peer without `Features::HEALING`. The rest is the job's id.
pub(super) const PLAIN_READ: u64 = 1 << 61;

/// The most jobs that read at once. Each holds up to 512 KiB of each copy.
const ACTIVE_JOBS_MAX: usize = 32;

/// The number of open requests of peers from which further ones are refused.
const SERVED_MAX: usize = 256;

/// How often jobs check their time limits.
const TICK: Duration = Duration::from_millis(250);

/// The most bad blocks whose offsets the status lists.
const OFFSETS_MAX: usize = 16;

/// A read that waits for its blocks to be resolved.
#[derive(Debug)]
pub(super) struct Reader {
    pub(super) origin: Origin,
    pub(super) usage: Usage,
    pub(super) place: Place,
    pub(super) range: SectorRange,
    /// What was read and found. A job replaces both. A remote read begins with neither.
    pub(super) data: Bytes,
    pub(super) findings: Vec<Finding>,
}

/// The code that continues a read.
#[derive(Debug)]
pub(super) enum Origin {
    Client(ReadPieceKey),
    Disk(Pending),
    /// A write that changes only a part of the block.
    PartialWrite,
    /// The read with this block id that the rules have sent to a copy.
    Rules(u64),
}

/// What data is read for, which decides about a block that stays unverified. All but clients hold a range lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Usage {
    Client,
    Resync,
    Comparison,
}

/// What the resource must do after a call.
#[derive(Debug)]
pub(super) enum Outcome {
    /// Continue the read. Unless it `is_resolved`, its copy is lost or unreadable, and the reader is unchanged.
    Read { reader: Box<Reader>, is_resolved: bool },
    /// Compare the copies under the locked read with this id.
    Verify(u64),
    /// Compare these blocks on all copies, also on those that return later.
    Adopted(Vec<Range<u64>>),
}

/// The state that the jobs and the scrub have in common.
#[derive(Debug, Default)]
struct Shared {
    last_id: u64,
    counters: Counters,
    adopted: Adopted,
    schedule: Option<Schedule>,
    wake_at: Option<Instant>,
}

impl Shared {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn wake_by(&mut self, at: Instant) {
        self.wake_at = earlier(self.wake_at, Some(at));
    }
}

/// The healing and the scrub of one volume.
#[derive(Debug, Default)]
pub(super) struct Healing {
    /// True if new connections offer `Features::HEALING`.
    pub(super) is_offered: bool,
    shared: Shared,
    jobs: Vec<Job>,
    served: BTreeMap<u64, Served>,
    /// The incarnation of the disk that `scrub` belongs to, while one with a table takes part.
    disk: Option<u64>,
    scrub: Scrub,
    has_news: bool,
    /// The ids of the engine's jobs that have ended.
    resolved: VecDeque<u64>,
}

/// Queries.
impl Healing {
    /// True if `poll` may have work. `disk` is the incarnation of the local disk, if it takes part and has a table.
    #[inline]
    pub(super) fn is_due(&self, now: Instant, disk: Option<u64>) -> bool {
        self.has_news || self.disk != disk || self.has_jobs() || self.shared.wake_at.is_some_and(|at| at <= now)
    }

    #[inline]
    pub(super) fn has_jobs(&self) -> bool {
        !self.jobs.is_empty() || !self.served.is_empty()
    }

    /// True while a local block without a sure checksum is being overwritten with the data of another copy.
    #[inline]
    pub(super) fn is_changing_unverified_data(&self) -> bool {
        self.jobs.iter().any(Job::is_changing_unverified_data)
    }

    #[inline]
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.shared.wake_at
    }

    /// True if a job has or has had this id.
    #[inline]
    pub(super) fn has_issued(&self, id: u64) -> bool {
        (1..=self.shared.last_id).contains(&id)
    }

    pub(super) fn can_confirm(&self, cx: &Context<'_>) -> bool {
        !self.scrub.is_table_new() && cx.facts.partners().next().is_some()
    }

    /// True if these blocks only await the first scrub of a new table, so that a read need not resolve them.
    pub(super) fn awaits_first_scrub(&self, findings: &[Finding]) -> bool {
        self.scrub.is_table_new() && findings.iter().all(|finding| finding.entry == Entry::Unknown)
    }

    /// The numbers of findings and of undecided blocks, the time of the last scrub, and whether new damage is being healed.
    #[inline]
    pub(super) fn condition(&self) -> [u64; 4] {
        [
            self.shared.counters.healed + self.shared.counters.lost_checksums,
            self.scrub.undecided_blocks(),
            self.scrub.ended_at_s().unwrap_or(0),
            self.scrub.is_healing().into(),
        ]
    }

    pub(super) fn status(&self, volume: u16, blocks: u64, bad: &BTreeSet<u64>) -> ChecksumStatus {
        let scrub = self.scrub.status(blocks);
        let counters = &self.shared.counters;
        let unhealed = bad.iter().filter(|block| !self.scrub.is_untried(**block));
        let is_busy = scrub.is_busy || self.has_jobs();
        ChecksumStatus {
            volume,
            healed_blocks: counters.healed,
            corrected_blocks: counters.corrected,
            unverified_blocks: counters.unverified,
            lost_checksums: counters.lost_checksums,
            bad_blocks: unhealed.clone().count() as u64,
            bad_offsets: unhealed.take(OFFSETS_MAX).map(|block| block * BLOCK_BYTES).collect(),
            is_busy,
            ..scrub
        }
    }
}

/// Requests.
impl Healing {
    pub(super) fn set_options(&mut self, now: Instant, options: ScrubOptions, time_of_day: Duration) {
        (self.shared.schedule, self.has_news) = (Some(Schedule { options, at: now, time_of_day }), true);
    }

    pub(super) fn resolve_read(&mut self, cx: &mut Context<'_>, reader: Reader) {
        let blocks = span_of(&reader.findings).unwrap_or_else(|| blocks_of(reader.range));
        self.begin(cx, Task::Read(Box::new(reader)), blocks);
    }

    /// Resolves the range of a locked read on all copies.
    pub(super) fn resolve_for_verify(&mut self, cx: &mut Context<'_>, id: u64, range: SectorRange) {
        self.begin(cx, Task::Verify(id), blocks_of(range));
    }

    pub(super) fn resolve_for_engine(&mut self, cx: &mut Context<'_>, id: u64, range: SectorRange) {
        self.begin(cx, Task::Engine(id), blocks_of(range));
    }

    pub(super) fn take_resolved(&mut self) -> Option<u64> {
        self.resolved.pop_front()
    }

    fn begin(&mut self, cx: &mut Context<'_>, task: Task, blocks: Range<u64>) {
        self.jobs.push(Job::begin(cx, self.shared.next_id(), task, blocks));
        cx.out.needs_another_pass = true;
    }

    /// Counts unverified blocks that are served without a job, and drops their hints.
    pub(super) fn on_served(&mut self, cx: &mut Context<'_>, findings: &[Finding]) {
        self.shared.counters.unverified += findings.len() as u64;
        let hints = findings.iter().filter(|finding| cx.has_table() && matches!(finding.entry, Entry::Hint(_)));
        let fixes = hints.map(|it| Fix { block: it.block, entry: it.entry, crc: 0, remedy: Remedy::Serve }).collect();
        LocalFixes::begin(cx, self.shared.next_id(), fixes);
    }

    /// Scrubs the whole disk at full speed, and then replies.
    pub(super) fn begin_scrub(&mut self, cx: &mut Context<'_>, id: CommandId) {
        if self.disk.is_none() {
            return refuse_scrub(cx, id);
        }
        self.scrub.begin_pass(cx.out.now);
        self.scrub.add_command(id, false);
        self.has_news = true;
    }

    /// Declares the present data of the `bad` blocks right, and then replies.
    pub(super) fn accept(&mut self, cx: &mut Context<'_>, id: CommandId, bad: &BTreeSet<u64>) {
        if self.disk.is_none() {
            return refuse_scrub(cx, id);
        }
        if !cx.facts.is_only_copy() {
            let message = "the volume has other copies; connect them, and run verify before repair";
            let refusal = refusal(cx, message.to_owned());
            return cx.out.reply_to_command(id, Err(refusal));
        }
        bad.iter().for_each(|block| self.scrub.on_notice(cx.out.now, Notice::Damaged(*block)));
        self.scrub.add_command(id, true);
        self.has_news = true;
    }

    /// Tries the unresolved blocks again, because a repair has changed another copy.
    pub(super) fn retry(&mut self) {
        self.scrub.retry();
        self.has_news = true;
    }
}

/// Reports the end of a verify of the whole volume to the copies.
pub(super) fn announce_verify(cx: &mut Context<'_>, compared: NodeSet) {
    for partner in cx.facts.partners().filter(|it| it.has_healing) {
        let was_read = compared.contains(cx.peers[partner.route.peer].settings.node_id);
        cx.send(partner.route, HealingMessage::Verified { was_read });
    }
}

/// Events.
impl Healing {
    /// Takes the result of a local operation. Without data, it has failed. Without a table, there are no `findings`.
    pub(super) fn on_disk(&mut self, id: u64, data: Option<Bytes>, findings: Option<&[Finding]>) {
        self.has_news = true;
        if let Some(served) = self.served.get_mut(&id) {
            served.on_disk(data, findings);
        } else if let Some(job) = self.job(id) {
            job.on_data(Place::Local, data, findings);
        } else {
            self.scrub.on_disk(id, data.is_some(), findings.unwrap_or_default());
        }
    }

    /// Counts a verify that has read the whole local disk as a scrub, or else starts one.
    pub(super) fn on_verified(&mut self, now: Instant, was_read: bool) {
        if self.disk.is_some() {
            self.scrub.on_verified(now, was_read);
            self.has_news = true;
        }
    }

    pub(super) fn on_plain_reply(&mut self, route: Route, id: u64, data: Option<Bytes>) {
        if let Some(job) = self.job(id) {
            job.on_data(Place::Peer(route), data, None);
        }
    }

    /// Handles a message. A request always gets a reply, and a late reply is dropped.
    pub(super) fn on_message(&mut self, cx: &mut Context<'_>, route: Route, message: HealingMessage) {
        use HealingMessage as M;
        self.has_news = true;
        let delegated = self.jobs.iter().filter(|job| matches!(job.task, Task::Copy(..))).count();
        let has_room = self.served.len() + delegated < SERVED_MAX;
        let (served, refusal) = match message {
            M::Ask { id, blocks, wants_data } => (
                has_room.then(|| Served::ask(cx, route, id, blocks, wants_data)),
                M::Report { id, report: Report::default() },
            ),
            M::Fix { id, fixes } => {
                (has_room.then(|| Served::fix(cx, route, id, fixes)), M::Fixed { id, is_applied: false })
            }
            M::Resolve { id, blocks } if has_room && cx.facts.is_primary => {
                return self.begin(cx, Task::Copy(route, id), blocks);
            }
            M::Resolve { id, .. } => (None, M::Resolved { id, is_good: false, undecided: Vec::new() }),
            M::Report { id, .. } | M::Fixed { id, .. } | M::Resolved { id, .. } => {
                if let Some(job) = self.job(id) {
                    job.on_reply(route, message);
                }
                return;
            }
            M::Verified { was_read } => return self.on_verified(cx.out.now, was_read),
            M::NotGood { .. } | M::BadBlocks(_) => return,
        };
        match served.flatten() {
            Some(served) => _ = self.served.insert(self.shared.next_id(), served),
            None => cx.send(route, refusal),
        }
    }

    fn job(&mut self, id: u64) -> Option<&mut Job> {
        self.jobs.iter_mut().find(|job| job.id == id)
    }

    /// Takes every step that is possible.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, notices: Vec<Notice>) -> Vec<Outcome> {
        (self.has_news, self.shared.wake_at) = (false, None);
        self.follow_disk(cx);
        for notice in notices {
            if let Notice::TableDamaged(blocks) = &notice {
                self.shared.counters.count_lost_checksums(cx, blocks);
            }
            self.scrub.on_notice(cx.out.now, notice);
        }
        self.served.retain(|id, served| !served.poll(cx, *id, &mut self.shared.counters));

        let mut active = self.jobs.iter().filter(|job| job.is_active()).count();
        for job in &mut self.jobs {
            active -= usize::from(job.is_active());
            job.poll(cx, &mut self.shared, active < ACTIVE_JOBS_MAX);
            active += usize::from(job.is_active());
        }
        let ended: Vec<Job> = self.jobs.extract_if(.., |job| job.has_ended()).collect();
        // The blocks of a new table are unverified without any fault.
        let adopted = Some(self.shared.adopted.take_new()).filter(|it| !it.is_empty() && !self.scrub.is_table_new());
        let finished = ended.into_iter().filter_map(|job| self.finish(cx, job));
        let outcomes = adopted.map(Outcome::Adopted).into_iter().chain(finished).collect();

        if self.disk.is_some()
            && let Some((task, blocks)) = self.scrub.poll(cx, &mut self.shared)
        {
            self.begin(cx, task, blocks);
        }
        self.shared.counters.log_changes(cx).into_iter().for_each(|at| self.shared.wake_by(at));
        if !self.jobs.is_empty() {
            self.shared.wake_by(cx.out.now + TICK);
        }
        outcomes
    }

    /// Resumes the scrub of a disk that has come, and drops that of a disk or a table that has gone.
    fn follow_disk(&mut self, cx: &mut Context<'_>) {
        let disk = cx.facts.disk.filter(|_| cx.has_table());
        if std::mem::replace(&mut self.disk, disk) != disk {
            self.scrub.refuse_commands(cx);
            self.scrub = Scrub::resume(disk.and(cx.disk.record.scrub.clone()).unwrap_or_default());
        }
    }

    fn finish(&mut self, cx: &mut Context<'_>, Job { task, blocks, resolution, .. }: Job) -> Option<Outcome> {
        cx.out.needs_another_pass = true;
        match task {
            Task::Read(mut reader) => {
                let is_resolved = resolution.is_complete;
                if reader.place == Place::Local && reader.usage == Usage::Client {
                    self.scrub.add_undecided(&resolution.undecided);
                }
                if is_resolved {
                    reader.update(blocks.start, resolution);
                }
                return Some(Outcome::Read { reader, is_resolved });
            }
            Task::Verify(id) => return Some(Outcome::Verify(id)),
            Task::Scrub { step, .. } => self.scrub.on_resolved(step, &resolution),
            Task::Copy(route, id) => {
                let is_good = resolution.is_good();
                cx.send(route, HealingMessage::Resolved { id, is_good, undecided: resolution.undecided });
            }
            Task::Engine(id) => self.resolved.push_back(id),
        }
        None
    }
}

impl Reader {
    /// Takes the data and the findings of the resolved blocks, which begin at block `first`.
    fn update(&mut self, first: u64, resolution: Resolution) {
        let mut data = BytesMut::from(std::mem::take(&mut self.data));
        data.resize(self.range.bytes() as usize, 0);
        let own = self.range.start.byte();
        let resolved = first * BLOCK_BYTES;
        let to = &mut data[resolved.saturating_sub(own) as usize..];
        let from = resolution.data.get(own.saturating_sub(resolved) as usize..).unwrap_or_default();
        let length = to.len().min(from.len());
        to[..length].copy_from_slice(&from[..length]);
        (self.data, self.findings) = (data.freeze(), resolution.findings);
    }
}

pub(super) fn is_damaged(finding: &Finding) -> bool {
    matches!(finding.entry, Entry::Bad(_))
}

/// The damaged blocks, each with its expected checksum.
pub(super) fn bad_blocks(findings: &[Finding]) -> Vec<(u64, u32)> {
    findings.iter().filter_map(|it| if let Entry::Bad(crc) = it.entry { Some((it.block, crc)) } else { None }).collect()
}

/// The blocks from the first finding to the last.
fn span_of(findings: &[Finding]) -> Option<Range<u64>> {
    Some(findings.first()?.block..findings.last()?.block + 1)
}

fn blocks_of(range: SectorRange) -> Range<u64> {
    let (first, end) = range.blocks_touched();
    first.0..end.0
}
