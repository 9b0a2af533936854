//! Handles NBD requests that start or end inside a sector. The replica supports only whole sectors.
//!
//! ```text
//!   a read:   read the enclosing sectors, then trim
//!   a write:  wait for the volume's other writes ─► for each edge: read, patch, write ─► release the others, and write the middle
//! ```
//!
//! Invariant: nothing else modifies the volume between the read of an edge (a partial sector) and the completion of its
//! write. This is slow but rare. File systems and QEMU guests write whole sectors, which costs only a counter update.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::model::ids::RequestId;
use crate::model::units::{SECTOR_BYTES, Sector, SectorRange};
use crate::nbd::session::CommandKind;
use crate::replica::action::RequestError;
use crate::replica::event::{Event, Request, RequestKind};

type Outcome = Result<Vec<Bytes>, RequestError>;

/// The new bytes for part of one sector, at the start or end of a write.
#[derive(Debug)]
pub(in crate::engine) struct PartialSector {
    offset: u64,
    bytes: Bytes,
    fua: bool,
}

/// The extra work that an unaligned command needs besides its request for whole sectors.
#[derive(Debug)]
pub(in crate::engine) enum UnalignedWork {
    /// Return only this byte range of the data read.
    TrimRead(Range<usize>),
    PartialSectors(Vec<PartialSector>),
}

/// Rewrites a command to cover whole sectors, possibly none. Returns the extra work if it was unaligned.
pub(in crate::engine) fn align(command: &mut CommandKind) -> Option<UnalignedWork> {
    let bytes = span(command).filter(|bytes| !(bytes.start | bytes.end).is_multiple_of(SECTOR_BYTES))?;
    let start = bytes.start.next_multiple_of(SECTOR_BYTES);
    let end = (bytes.end - bytes.end % SECTOR_BYTES).max(start);
    let within = |part: Range<u64>| {
        (part.start.min(bytes.end) - bytes.start) as usize..(part.end.min(bytes.end) - bytes.start) as usize
    };
    let partial_sectors = |fua, content: &dyn Fn(Range<usize>) -> Bytes| {
        let parts = [bytes.start..start, end..bytes.end].into_iter().filter(|part| !part.is_empty());
        UnalignedWork::PartialSectors(
            parts.map(|part| PartialSector { offset: part.start, bytes: content(within(part)), fua }).collect(),
        )
    };
    match command {
        CommandKind::Read { offset, bytes } => {
            let before = (*offset % SECTOR_BYTES) as usize;
            let wanted = before..before + *bytes as usize;
            (*offset, *bytes) = (*offset - before as u64, wanted.end.next_multiple_of(SECTOR_BYTES as usize) as u32);
            Some(UnalignedWork::TrimRead(wanted))
        }
        CommandKind::Write { offset, payload, fua } => {
            let partial_sectors = partial_sectors(*fua, &|part| payload.slice(part));
            (*offset, *payload) = (start, payload.slice(within(start..end)));
            Some(partial_sectors)
        }
        CommandKind::Trim { offset, bytes, fua } | CommandKind::WriteZeroes { offset, bytes, fua, .. } => {
            (*offset, *bytes) = (start, end - start);
            Some(partial_sectors(*fua, &|part| vec![0; part.len()].into()))
        }
        _ => None,
    }
}

fn span(command: &CommandKind) -> Option<Range<u64>> {
    match *command {
        CommandKind::Read { offset, bytes } => Some(offset..offset + u64::from(bytes)),
        CommandKind::Write { offset, ref payload, .. } => Some(offset..offset + payload.len() as u64),
        CommandKind::Trim { offset, bytes, .. } | CommandKind::WriteZeroes { offset, bytes, .. } => {
            Some(offset..offset + bytes)
        }
        _ => None,
    }
}

/// Serializes sub-sector writes with a volume's other writes. All of the volume's requests and replies pass through it.
#[derive(Debug, Default)]
pub(in crate::engine) struct WriteSerializer {
    /// The number of requests in the replica, other than reads.
    running: usize,
    /// The held requests with their edges, in order. Unless writes are paused, the first one has edges.
    waiting: VecDeque<(Request, Vec<PartialSector>)>,
    /// The replica operation in flight for the first waiting request's last edge.
    step: Option<Step>,
    read_trims: BTreeMap<RequestId, Range<usize>>,
    /// Whether all requests other than reads are held, for a snapshot.
    is_paused: bool,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Read,
    Write,
    Abandoned,
}

impl WriteSerializer {
    pub(in crate::engine) fn submit(
        &mut self,
        request: Request,
        remainder: Option<UnalignedWork>,
        events: &mut VecDeque<Event>,
    ) {
        match remainder {
            Some(UnalignedWork::TrimRead(wanted)) => {
                self.read_trims.insert(request.id, wanted);
                events.push_back(Event::Request(request));
            }
            Some(UnalignedWork::PartialSectors(partial_sectors)) => self.waiting.push_back((request, partial_sectors)),
            None if matches!(request.kind, RequestKind::Read(_)) => events.push_back(Event::Request(request)),
            None => self.waiting.push_back((request, Vec::new())),
        }
        self.advance(events);
    }

    /// Handles a reply from the replica. Returns the submitted request's final result, or `None` if it has more steps.
    pub(in crate::engine) fn on_reply(
        &mut self,
        id: RequestId,
        is_read: bool,
        result: Outcome,
        events: &mut VecDeque<Event>,
    ) -> Option<Outcome> {
        if is_read {
            let Some(wanted) = self.read_trims.remove(&id) else { return Some(result) };
            return Some(result.map(|pieces| trim_read(pieces, wanted)));
        }
        let reply = match (self.step.take(), result) {
            (None, result) => {
                self.running -= 1;
                Some(result)
            }
            (Some(_), Err(error)) => self.waiting.pop_front().map(|_| Err(error)),
            (Some(Step::Abandoned), Ok(_)) => self.waiting.pop_front().map(|_| Err(RequestError::NotPrimary)),
            (Some(Step::Read), Ok(pieces)) => {
                let (request, partial_sectors) = &mut self.waiting[0];
                let (PartialSector { offset, bytes, fua }, mut sector) =
                    (partial_sectors.pop().expect("the partial sector was read"), pieces.concat());
                sector[(offset % SECTOR_BYTES) as usize..][..bytes.len()].copy_from_slice(&bytes);
                let kind = RequestKind::Write { start: Sector(offset / SECTOR_BYTES), payload: sector.into(), fua };
                events.push_back(Event::Request(Request { kind, ..*request }));
                self.step = Some(Step::Write);
                None
            }
            (Some(Step::Write), Ok(_)) => None,
        };
        self.advance(events);
        reply
    }

    /// Cancels the held requests at the end of a tenure, so that none runs in the next one. Returns the ids of those
    /// that the replica will not answer.
    pub(in crate::engine) fn abandon(&mut self) -> Vec<RequestId> {
        self.step = self.step.map(|_| Step::Abandoned);
        self.waiting.drain(usize::from(self.step.is_some())..).map(|(request, _)| request.id).collect()
    }

    /// Holds or releases the requests other than reads. Those in flight complete.
    pub(in crate::engine) fn set_paused(&mut self, is_paused: bool, events: &mut VecDeque<Event>) {
        self.is_paused = is_paused;
        self.advance(events);
    }

    pub(in crate::engine) fn has_writes_in_flight(&self) -> bool {
        self.running > 0 || self.step.is_some()
    }

    fn advance(&mut self, events: &mut VecDeque<Event>) {
        while let Some((request, partial_sectors)) =
            self.waiting.front().filter(|_| self.step.is_none() && !self.is_paused)
        {
            match partial_sectors.last() {
                Some(_) if self.running > 0 => return,
                Some(partial) => {
                    let kind =
                        RequestKind::Read(SectorRange { start: Sector(partial.offset / SECTOR_BYTES), sectors: 1 });
                    events.push_back(Event::Request(Request { kind, ..*request }));
                    self.step = Some(Step::Read);
                }
                None => {
                    events.extend(self.waiting.pop_front().map(|(request, _)| Event::Request(request)));
                    self.running += 1;
                }
            }
        }
    }
}

/// Trims the data of a widened read to `wanted`. Less than a sector is removed at each end, and every piece has at
/// least one sector.
fn trim_read(mut pieces: Vec<Bytes>, wanted: Range<usize>) -> Vec<Bytes> {
    let excess = pieces.iter().map(Bytes::len).sum::<usize>() - wanted.end;
    let last = pieces.last_mut().expect("no read is empty");
    last.truncate(last.len() - excess);
    pieces[0].advance(wanted.start);
    pieces
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::engine::request_kind;

    /// Submits all commands at once to a fake disk that completes them in the order given by `picks`. Returns the
    /// replies.
    fn perform(disk: &mut [u8], commands: Vec<CommandKind>, picks: &[usize], fails: bool) -> Vec<Outcome> {
        let (mut serializer, mut events, mut replies) = (WriteSerializer::default(), VecDeque::new(), Vec::new());
        let is_read = matches!(commands[0], CommandKind::Read { .. });
        for (id, mut command) in (0..).map(RequestId).zip(commands) {
            let remainder = align(&mut command);
            serializer.submit(Request { id, volume: 0, kind: request_kind(command).unwrap() }, remainder, &mut events);
        }
        for pick in picks.iter().cycle() {
            let Some(Event::Request(Request { id, kind, .. })) = events.remove(pick % events.len().max(1)) else {
                break;
            };
            let range = kind.range().unwrap();
            let (target, mut read) = (&mut disk[range.start.byte() as usize..range.end().byte() as usize], Vec::new());
            match kind {
                RequestKind::Read(_) => read.extend(target.chunks(512).map(Bytes::copy_from_slice)),
                RequestKind::Write { payload, .. } => target.copy_from_slice(&payload),
                _ => target.fill(0),
            }
            let result = if fails && pick % 3 == 0 { Err(RequestError::Disk) } else { Ok(read) };
            replies.extend(serializer.on_reply(id, is_read, result, &mut events));
        }
        replies
    }

    #[test]
    fn nothing_is_written_for_a_tenure_that_is_over() {
        let (mut serializer, mut events) = (WriteSerializer::default(), VecDeque::new());
        for id in [RequestId(1), RequestId(2)] {
            let mut command = CommandKind::Trim { offset: 1, bytes: 1, fua: false };
            let remainder = align(&mut command);
            serializer.submit(Request { id, volume: 0, kind: request_kind(command).unwrap() }, remainder, &mut events);
        }
        assert_eq!(serializer.abandon(), [RequestId(2)]);
        let reply = serializer.on_reply(RequestId(1), false, Ok(vec![vec![0; 512].into()]), &mut events);
        assert_eq!((reply, events.len()), (Some(Err(RequestError::NotPrimary)), 1));
    }

    #[test]
    fn a_pause_holds_new_writes_in_order_and_lets_reads_pass() {
        let (mut serializer, mut events) = (WriteSerializer::default(), VecDeque::new());
        let request = |id, kind| Request { id: RequestId(id), volume: 0, kind };
        let write = || RequestKind::Write { start: Sector(0), payload: vec![1; 512].into(), fua: false };
        let started = |events: &mut VecDeque<Event>| -> Vec<u64> {
            events.drain(..).filter_map(|it| if let Event::Request(it) = it { Some(it.id.0) } else { None }).collect()
        };
        serializer.submit(request(1, write()), None, &mut events);
        serializer.set_paused(true, &mut events);
        serializer.submit(request(2, write()), None, &mut events);
        serializer.submit(
            request(3, RequestKind::Read(SectorRange { start: Sector(0), sectors: 1 })),
            None,
            &mut events,
        );
        serializer.submit(request(4, RequestKind::Flush), None, &mut events);
        assert_eq!((started(&mut events), serializer.has_writes_in_flight()), (vec![1, 3], true));
        assert!(serializer.on_reply(RequestId(1), false, Ok(Vec::new()), &mut events).is_some());
        assert_eq!((started(&mut events), serializer.has_writes_in_flight()), (vec![], false));
        serializer.set_paused(false, &mut events);
        assert_eq!(started(&mut events), [2, 4]);
    }

    fn spans() -> impl Strategy<Value = Range<usize>> {
        let unit = || prop_oneof![Just(1), Just(512)];
        (0..2048_usize, 1..1500_usize, unit(), unit())
            .prop_map(|(at, bytes, first, last)| at - at % first..(at + bytes).next_multiple_of(last))
    }

    proptest! {
        #[test]
        fn concurrent_unaligned_writes_lose_no_bytes_and_read_back(
            writes in prop::collection::vec((spans(), 0..4_u8), 1..6),
            read in spans(),
            picks in prop::collection::vec(0..60_usize, 1..20),
        ) {
            let value = |at: usize, seed: u8| (at % 61 + 1) as u8 * seed;
            let command = |(span, seed): &(Range<usize>, u8)| match (span.start as u64, *seed) {
                (offset, 0) => CommandKind::Trim { offset, bytes: span.len() as u64, fua: false },
                (offset, seed) => CommandKind::Write { offset, payload: span.clone().map(|at| value(at, seed)).collect(), fua: false },
            };
            let (mut disk, commands) = (vec![0xff; 4096], || writes.iter().map(command).collect());
            assert_eq!(perform(&mut disk.clone(), commands(), &picks, true).len(), writes.len());
            assert_eq!(perform(&mut disk, commands(), &picks, false), vec![Ok(Vec::new()); writes.len()]);
            for (at, byte) in disk.iter().enumerate() {
                let given: Vec<u8> = writes.iter().filter(|it| it.0.contains(&at)).map(|it| value(at, it.1)).collect();
                assert!(given.contains(byte) || given.is_empty() && *byte == 0xff, "byte {at}");
            }
            let command = CommandKind::Read { offset: read.start as u64, bytes: read.len() as u32 };
            assert_eq!(perform(&mut disk, vec![command], &picks, false).remove(0).unwrap().concat(), disk[read]);
        }
    }
}
