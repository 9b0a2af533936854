//! Handles NBD requests that start or end inside a sector. The replica supports only whole sectors.
//!
//! ```text
//!   a read:   read the enclosing sectors, then trim
//!   a write:  wait for overlapping writes ─► for each edge: read, patch, write ─► write the middle, and release the others
//! ```
//!
//! Invariants: nothing else modifies an edge (a partial sector) between its read and the completion of its write.
//! Overlapping writes reach the replica in the order of their arrival. Writes to other sectors run at the same time,
//! unless they arrived behind a write that waits.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::{Buf, Bytes};
use shimai_model::ids::RequestId;
use shimai_model::units::{SECTOR_BYTES, Sector, SectorRange};
use shimai_nbd::session::CommandKind;
use shimai_replica::action::RequestError;
use shimai_replica::event::{Event, Request, RequestKind};

type Outcome = Result<Vec<Bytes>, RequestError>;

/// The new bytes for part of one sector, at the start or end of a write.
#[derive(Debug)]
pub(crate) struct PartialSector {
    offset: u64,
    bytes: Bytes,
    fua: bool,
}

/// The extra work that an unaligned command needs besides its request for whole sectors.
#[derive(Debug)]
pub(crate) enum UnalignedWork {
    /// Return only this byte range of the data read.
    TrimRead(Range<usize>),
    PartialSectors(Vec<PartialSector>),
}

/// Rewrites a command to cover whole sectors, possibly none. Returns the extra work if it was unaligned.
pub(crate) fn align(command: &mut CommandKind) -> Option<UnalignedWork> {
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

/// Serializes sub-sector writes with the writes that overlap them. All of a volume's requests and replies pass through
/// it.
#[derive(Debug, Default)]
pub(crate) struct WriteSerializer {
    /// The requests in the replica, other than reads and edges, with the sectors that they change.
    running: BTreeMap<RequestId, Range<u64>>,
    /// The writes whose edges are being patched. Each has one operation in the replica.
    patching: BTreeMap<RequestId, (HeldWrite, Step)>,
    /// The requests that have not started, in order.
    waiting: VecDeque<HeldWrite>,
    read_trims: BTreeMap<RequestId, Range<usize>>,
    /// Whether all requests other than reads are held, for a snapshot.
    is_paused: bool,
}

/// A request other than a read that has not been passed to the replica.
#[derive(Debug)]
struct HeldWrite {
    /// The request for the whole sectors.
    request: Request,
    /// The edges that are still to be written, the next one last.
    edges: Vec<PartialSector>,
    /// All sectors that the write changes. Empty for a flush.
    sectors: Range<u64>,
}

impl HeldWrite {
    fn new(request: Request, edges: Vec<PartialSector>) -> Self {
        let middle = request.kind.range().map(|range| range.start.0..range.end().0).filter(|it| !it.is_empty());
        let of_edges = edges.iter().map(|edge| edge.offset / SECTOR_BYTES).map(|sector| sector..sector + 1);
        let sectors = of_edges.chain(middle).reduce(|all, part| all.start.min(part.start)..all.end.max(part.end));
        Self { request, edges, sectors: sectors.unwrap_or_default() }
    }

    fn overlaps(&self, other: &Range<u64>) -> bool {
        self.sectors.start < other.end && other.start < self.sectors.end
    }
}

/// The replica operation in flight for an edge.
#[derive(Clone, Copy, Debug)]
enum Step {
    Read,
    Write,
    Abandoned,
}

impl WriteSerializer {
    pub(crate) fn submit(&mut self, request: Request, remainder: Option<UnalignedWork>, events: &mut VecDeque<Event>) {
        match remainder {
            Some(UnalignedWork::TrimRead(wanted)) => {
                self.read_trims.insert(request.id, wanted);
                events.push_back(Event::Request(request));
            }
            Some(UnalignedWork::PartialSectors(edges)) => self.waiting.push_back(HeldWrite::new(request, edges)),
            None if matches!(request.kind, RequestKind::Read(_)) => events.push_back(Event::Request(request)),
            None => self.waiting.push_back(HeldWrite::new(request, Vec::new())),
        }
        self.advance(events);
    }

    /// Handles a reply from the replica. Returns the submitted request's final result, or `None` if it has more steps.
    pub(crate) fn on_reply(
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
        let reply = match (self.patching.remove(&id), result) {
            (None, result) => {
                self.running.remove(&id);
                Some(result)
            }
            (Some(_), Err(error)) => Some(Err(error)),
            (Some((_, Step::Abandoned)), Ok(_)) => Some(Err(RequestError::NotPrimary)),
            (Some((mut write, Step::Read)), Ok(pieces)) => {
                let PartialSector { offset, bytes, fua } = write.edges.pop().expect("the partial sector was read");
                let mut sector = pieces.concat();
                sector[(offset % SECTOR_BYTES) as usize..][..bytes.len()].copy_from_slice(&bytes);
                let kind = RequestKind::Write { start: Sector(offset / SECTOR_BYTES), payload: sector.into(), fua };
                events.push_back(Event::Request(Request { kind, ..write.request }));
                self.patching.insert(id, (write, Step::Write));
                None
            }
            (Some((write, Step::Write)), Ok(_)) => {
                self.continue_write(write, events);
                None
            }
        };
        self.advance(events);
        reply
    }

    /// Cancels the held requests at the end of a tenure, so that none runs in the next one. Returns the ids of those
    /// that the replica will not answer.
    pub(crate) fn abandon(&mut self) -> Vec<RequestId> {
        self.patching.values_mut().for_each(|(_, step)| *step = Step::Abandoned);
        self.waiting.drain(..).map(|write| write.request.id).collect()
    }

    /// Holds or releases the requests other than reads. Those in flight complete.
    pub(crate) fn set_paused(&mut self, is_paused: bool, events: &mut VecDeque<Event>) {
        self.is_paused = is_paused;
        self.advance(events);
    }

    pub(crate) fn has_writes_in_flight(&self) -> bool {
        !self.running.is_empty() || !self.patching.is_empty()
    }

    /// Starts the waiting requests in order, up to the first that must wait.
    fn advance(&mut self, events: &mut VecDeque<Event>) {
        while self.waiting.front().is_some_and(|write| !self.must_wait(write))
            && let Some(write) = self.waiting.pop_front()
        {
            self.continue_write(write, events);
        }
    }

    /// The replica orders writes of whole sectors among themselves, so they wait only for edges.
    fn must_wait(&self, write: &HeldWrite) -> bool {
        self.is_paused
            || self.patching.values().any(|(other, _)| write.overlaps(&other.sectors))
            || !write.edges.is_empty() && self.running.values().any(|other| write.overlaps(other))
    }

    /// Reads the write's next edge or, after the last one, submits its whole sectors.
    fn continue_write(&mut self, write: HeldWrite, events: &mut VecDeque<Event>) {
        let id = write.request.id;
        if let Some(edge) = write.edges.last() {
            let kind = RequestKind::Read(SectorRange { start: Sector(edge.offset / SECTOR_BYTES), sectors: 1 });
            events.push_back(Event::Request(Request { kind, ..write.request }));
            self.patching.insert(id, (write, Step::Read));
        } else {
            self.running.insert(id, write.sectors);
            events.push_back(Event::Request(write.request));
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
    use crate::request_kind;

    /// Submits all commands at once to a fake disk that completes them in the order given by `picks`. Returns the
    /// replies.
    fn perform(disk: &mut [u8], commands: Vec<CommandKind>, picks: &[usize], fails: bool) -> Vec<Outcome> {
        let mut serializer = WriteSerializer::default();
        let mut events = VecDeque::new();
        let mut replies = Vec::new();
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
            let target = &mut disk[range.start.byte() as usize..range.end().byte() as usize];
            let mut read = Vec::new();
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
        let mut serializer = WriteSerializer::default();
        let mut events = VecDeque::new();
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
    fn only_writes_that_share_a_sector_wait_for_an_edge() {
        let mut serializer = WriteSerializer::default();
        let mut events = VecDeque::new();
        for (id, (offset, bytes)) in (0..).map(RequestId).zip([(1024, 512), (1, 1), (513, 1), (2048, 512), (0, 512)]) {
            let mut command = CommandKind::Trim { offset, bytes, fua: false };
            let remainder = align(&mut command);
            serializer.submit(Request { id, volume: 0, kind: request_kind(command).unwrap() }, remainder, &mut events);
        }
        let started = events.iter().filter_map(|it| if let Event::Request(it) = it { Some(it.id.0) } else { None });
        assert_eq!(started.collect::<Vec<_>>(), [0, 1, 2, 3]);
    }

    #[test]
    fn a_pause_holds_new_writes_in_order_and_lets_reads_pass() {
        let mut serializer = WriteSerializer::default();
        let mut events = VecDeque::new();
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
            let mut disk = vec![0xff; 4096];
            let commands = || writes.iter().map(command).collect();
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
