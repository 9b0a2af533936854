//! Collects the reports of the copies on up to 128 locked blocks, and turns them into fixes.
//!
//! The first round asks the near copies for checksums alone. A second one asks all copies for data, if that can help.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use shimai_checksums::{Entry, Finding, block_crc};
use shimai_model::time::Instant;
use shimai_model::units::SectorRange;
use shimai_wire::framing::Stream;
use shimai_wire::healing_message::{BlockReport, Fix, HealingMessage, Remedy, Report};
use shimai_wire::packet::{BlockId, BlockRequest, Packet};

use super::PLAIN_READ;
use super::adopted::Adopted;
use super::context::{Context, Route, block_of, report_of};
use super::decision::{Decision, UNREADABLE_SINCE_CRASH, decide};
use crate::request::conflicts::Kind;

/// After this time, a copy is awaited only if a block cannot be resolved without it.
pub(super) const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// After this time, no peer is awaited.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// Where a copy is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Local,
    Peer(Route),
}

/// The copy for whose sake blocks are resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Subject {
    /// A reader waits for this copy's data.
    Read(Place),
    Checked(Place),
    All,
}

impl Subject {
    pub(super) fn place(self) -> Option<Place> {
        match self {
            Self::Read(place) | Self::Checked(place) => Some(place),
            Self::All => None,
        }
    }
}

#[derive(Debug)]
enum Reply {
    NotAsked,
    Awaited,
    Failed,
    Received(Report),
}

#[derive(Debug)]
struct Participant {
    place: Place,
    is_distant: bool,
    /// By block, whether the copy was current at the start. A bit that is cleared later says nothing about its report.
    was_current: Vec<bool>,
    reply: Reply,
}

/// One round of requests.
#[derive(Debug)]
pub(super) struct Inquiry {
    pub(super) blocks: Range<u64>,
    range: SectorRange,
    subject: Subject,
    is_second: bool,
    since: Instant,
    had_table: bool,
    participants: Vec<Participant>,
}

/// One copy's report, with the decision for each block.
#[derive(Debug)]
pub(super) struct Judged {
    pub(super) place: Place,
    pub(super) report: Report,
    pub(super) decisions: Vec<Decision>,
}

/// What an inquiry needs next.
#[derive(Debug)]
pub(super) enum Progress {
    Wait,
    SecondRound,
    Decided(Vec<Judged>),
}

impl Inquiry {
    /// Sends the requests and starts the local read. `None` if the volume has become too small.
    pub(super) fn begin(
        cx: &mut Context<'_>,
        id: u64,
        blocks: Range<u64>,
        subject: Subject,
        is_second: bool,
    ) -> Option<Self> {
        let range = cx.sectors_of(&blocks)?;
        let mut participants = Vec::new();
        if cx.facts.disk.is_some() {
            cx.read(id, range);
            let was_current = blocks.clone().map(|_| true).collect();
            participants.push(Participant {
                place: Place::Local,
                is_distant: false,
                was_current,
                reply: Reply::Awaited,
            });
        }
        for partner in cx.facts.partners().filter(|partner| partner.relation.is_readable) {
            let route = partner.route;
            let place = Place::Peer(partner.route);
            let is_distant = partner.relation.is_distant && subject.place() != Some(place);
            let is_asked = is_second || !is_distant;
            if is_asked && partner.has_healing {
                let wants_data = is_second || subject == Subject::Read(place);
                cx.send(route, HealingMessage::Ask { id, blocks: blocks.clone(), wants_data });
            } else if is_asked && let Some(link) = cx.peers[route.peer].link_mut() {
                let block_id = BlockId::from_u64(PLAIN_READ | id);
                let request = BlockRequest { sector: range.start, block_id, bytes: range.bytes() as u32 };
                link.send(cx.out, Stream::Data, cx.disk.settings.number, &Packet::DataRequest(request));
            }
            let was_current = blocks.clone().map(|block| cx.is_shared_with(route, block)).collect();
            let reply = if is_asked { Reply::Awaited } else { Reply::NotAsked };
            participants.push(Participant { place, is_distant, was_current, reply });
        }
        Some(Self { blocks, range, subject, is_second, since: cx.out.now, had_table: cx.has_table(), participants })
    }

    /// Takes the result of the local read, or of a peer's plain read. Without data, it has failed.
    pub(super) fn on_data(&mut self, place: Place, data: Bytes, findings: Option<&[Finding]>) {
        self.on_report(place, report_of(self.blocks.start, data, findings.filter(|_| self.had_table)));
    }

    pub(super) fn on_report(&mut self, place: Place, report: Report) {
        let may_lack_data = !self.is_second && self.subject != Subject::Read(place);
        let fits = report.blocks.len() as u64 == self.blocks.end - self.blocks.start
            && (report.data.len() as u64 == self.range.bytes() || report.data.is_empty() && may_lack_data);
        if let Some(from) = self.participants.iter_mut().find(|it| it.place == place && it.is_awaited()) {
            from.reply = if fits { Reply::Received(report) } else { Reply::Failed };
        }
    }

    /// Checks whether the reports suffice. With `may_yield`, writes wait for a slow peer only briefly.
    pub(super) fn poll(&mut self, cx: &Context<'_>, adopted: &Adopted, may_yield: bool) -> Progress {
        for participant in &mut self.participants {
            if !is_present(cx, participant.place) {
                participant.reply = Reply::Failed;
            }
        }
        let waited = cx.out.now.since(self.since);
        let delays_write = || [Kind::LocalWrite, Kind::PeerWrite].into_iter().any(|it| cx.has_lock(self.range, it));
        let is_over = waited >= REPLY_TIMEOUT || waited >= SHORT_TIMEOUT && may_yield && delays_write();
        let is_needed = |it: &Participant| match self.subject.place() {
            _ if it.place == Place::Local => true,
            _ if is_over || it.is_distant => false,
            subject => waited < SHORT_TIMEOUT || subject.is_none_or(|place| place == it.place),
        };
        if self.participants.iter().any(|it| it.is_awaited() && is_needed(it)) {
            return Progress::Wait;
        }

        let judged = self.judge(cx, adopted);
        let mut helpers = self.participants.iter().filter(|it| !is_over && self.may_help(cx, it, &judged));
        // A backup may have read an unverified block. Each copy that is asked for data marks it in its checkpoints.
        let needs_data = |copy: &Judged| {
            let lacks_data = |index, crc| data_with(&judged, index, crc).is_none();
            copy.healed_blocks().any(|(index, entry, crc)| !entry.is_bad() || lacks_data(index, crc))
        };
        let has_unasked_helper = helpers.clone().any(|it| matches!(it.reply, Reply::NotAsked));
        if !self.is_second && (has_unasked_helper || judged.iter().any(needs_data)) {
            Progress::SecondRound
        } else if helpers.any(Participant::is_awaited) {
            Progress::Wait
        } else {
            Progress::Decided(judged)
        }
    }

    /// True if the report of this copy could resolve a block of the subject that the others have not, or could
    /// confirm newer data that would otherwise be taken back.
    fn may_help(&self, cx: &Context<'_>, helper: &Participant, judged: &[Judged]) -> bool {
        let subjects = judged.iter().filter(|it| self.subject.place().is_none_or(|place| place == it.place));
        let mut blocks = subjects.flat_map(|it| it.decisions.iter().zip(&it.report.blocks).zip(&helper.was_current));
        let is_crash_witness = is_crash_witness(cx, helper.place);
        blocks.any(|((decision, block), was_current)| match decision {
            Decision::Unresolved | Decision::Undecided => {
                *was_current || matches!(block.entry, Entry::Bad(1..)) || is_crash_witness
            }
            Decision::Heal(crc) => {
                [Entry::Hint(*crc), Entry::LOST_HINT].contains(&block.entry) && !was_current && is_crash_witness
            }
            Decision::Good | Decision::Confirm => false,
        })
    }

    fn judge(&self, cx: &Context<'_>, adopted: &Adopted) -> Vec<Judged> {
        let received = self.participants.iter().filter_map(|it| match &it.reply {
            Reply::Received(report) => Some((it, report)),
            Reply::NotAsked | Reply::Awaited | Reply::Failed => None,
        });
        let begin = |(it, report): (&Participant, &Report)| Judged {
            place: it.place,
            report: report.clone(),
            decisions: Vec::new(),
        };
        let mut judged: Vec<Judged> = received.clone().map(begin).collect();
        // A write that waits here may already be in the report of the peer that has sent it.
        let is_overtaken = cx.has_lock(self.range, Kind::PeerWrite);
        for (index, block) in self.blocks.clone().enumerate() {
            // A Primary serves a plain read beside its own writes, so the reply can lack one that this disk has already.
            let has_hint =
                |it: &Judged| it.place == Place::Local && matches!(it.report.blocks[index].entry, Entry::Hint(_));
            let may_lag = |route| {
                cx.facts.partner(route).is_some_and(|it| it.is_primary && !it.has_healing)
                    && !judged.iter().any(has_hint)
            };
            let of_copy = |(it, report): (&Participant, &Report)| {
                let is_current = match it.place {
                    Place::Local => true,
                    Place::Peer(route) if may_lag(route) => false,
                    Place::Peer(route) => it.was_current[index] && cx.is_shared_with(route, block) && !is_overtaken,
                };
                BlockReport { is_current: is_current && report.blocks[index].is_current, ..report.blocks[index] }
            };
            let mut reports: Vec<_> = received.clone().map(of_copy).collect();
            adopted.revise(block, &mut reports, |reports| {
                let witnesses = judged.iter().zip(reports).filter(|(_, it)| it.is_current).map(|(copy, _)| copy.place);
                cx.lacks_witness(block, witnesses)
            });
            let decisions = decide(&reports, |copy, other| {
                let source = match judged[copy].place {
                    Place::Local => None,
                    place @ Place::Peer(route) if self.subject == Subject::Read(place) => Some(route),
                    Place::Peer(_) => return false,
                };
                // Without a hint, the block may have been written since the crash.
                let has_hint = matches!(reports[copy].entry, Entry::Hint(_))
                    || (reports[copy].entry, reports[copy].crc) == UNREADABLE_SINCE_CRASH
                    || source.is_none() && cx.disk.is_unreadable_since_crash(block);
                has_hint && is_crash_witness(cx, judged[other].place) && cx.is_marked_for_all(source, block)
            });
            for ((copy, decision), report) in judged.iter_mut().zip(decisions).zip(reports) {
                copy.decisions.push(decision);
                copy.report.blocks[index] = report;
            }
        }
        judged
    }
}

impl Participant {
    fn is_awaited(&self) -> bool {
        matches!(self.reply, Reply::Awaited)
    }
}

impl Judged {
    /// The index, the entry and the new checksum of each block that gets other data.
    fn healed_blocks(&self) -> impl Iterator<Item = (usize, Entry, u32)> {
        self.decisions.iter().enumerate().filter_map(|(index, decision)| match decision {
            Decision::Heal(crc) => Some((index, self.report.blocks[index].entry, *crc)),
            _ => None,
        })
    }

    /// The number of damaged blocks that get data which matches no checksum.
    pub(super) fn unverified_replacements(&self, all: &[Self]) -> u64 {
        let is_sure = |index: usize, crc| all.iter().any(|copy| copy.report.blocks[index].entry == Entry::Sure(crc));
        self.healed_blocks().filter(|(index, entry, crc)| *entry == Entry::Bad(0) && !is_sure(*index, *crc)).count()
            as u64
    }

    /// The fix for the block with this index that follows from its decision, if there is one.
    pub(super) fn remedy(&self, all: &[Self], index: usize) -> Option<Remedy> {
        match self.decisions[index] {
            Decision::Confirm => Some(Remedy::Confirm),
            Decision::Heal(crc) => data_with(all, index, crc).map(Remedy::Heal),
            Decision::Good | Decision::Unresolved | Decision::Undecided => None,
        }
    }

    pub(super) fn fix(&self, index: usize, block: u64, remedy: Remedy) -> Fix {
        let BlockReport { entry, crc, .. } = self.report.blocks[index];
        Fix { block, entry, crc, remedy }
    }
}

pub(super) fn is_present(cx: &Context<'_>, place: Place) -> bool {
    match place {
        Place::Local => cx.facts.disk.is_some(),
        Place::Peer(route) => cx.facts.partner(route).is_some(),
    }
}

fn is_crash_witness(cx: &Context<'_>, place: Place) -> bool {
    matches!(place, Place::Peer(route) if cx.facts.partner(route).is_some_and(|it| it.relation.is_crash_witness))
}

/// The data of the block with this index from a copy on which it has this checksum. An older version can have
/// the same checksum, so a marked copy is the last choice.
fn data_with(all: &[Judged], index: usize, crc: u32) -> Option<Bytes> {
    let matching = all.iter().map(|copy| &copy.report).filter(|report| report.blocks[index].crc == crc);
    let rank = |report: &Report| {
        let BlockReport { is_current, entry, .. } = report.blocks[index];
        (is_current, matches!(entry, Entry::Sure(_)))
    };
    let best = matching.clone().map(rank).max()?;
    matching
        .filter(|report| rank(report) == best)
        .filter_map(|report| block_of(report, index))
        .find(|data| block_crc(data) == crc)
}
