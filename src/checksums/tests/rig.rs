//! A layer on a disk that reorders operations, and loses any unflushed sector in a power loss.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use shimai_model::ids::Ticket;
use shimai_model::time::Instant;

use crate::*;

pub(super) const BLOCK: u64 = 4096;
/// Three regions of two pages.
pub(super) const BLOCKS: u64 = 48;
/// The byte that only rot writes.
pub(super) const ROT: u8 = 0xEE;

type IoResult = Result<Bytes, IoFailed>;

pub(super) struct Rig {
    pub(super) rng: Rng,
    pub(super) now: Instant,
    pub(super) layer: Layer,
    /// The anchor in the superblock.
    pub(super) anchor: Anchor,
    pub(super) options: ChecksumOptions,
    pub(super) volume_bytes: u64,
    pub(super) disk: Vec<u8>,
    /// By offset, the earlier contents that each unflushed sector may return to.
    unflushed: BTreeMap<usize, Vec<Vec<u8>>>,
    /// The operations in flight, each with its result once it has taken effect.
    pub(super) in_flight: Vec<(IoId, Io, Option<IoResult>)>,
    pub(super) operations: usize,
    pub(super) loses_table_writes: bool,
    /// The blocks that fail every read and partial write, until they are written whole.
    pub(super) unreadable: BTreeSet<u64>,
    tickets: u64,
}

pub(super) fn write(bytes: Range<u64>, value: u8) -> Request {
    let payload = vec![value; (bytes.end - bytes.start) as usize].into();
    Request::Data(Io::Write { offset: bytes.start, payload, preflush: false, fua: false })
}

pub(super) fn bytes_of(blocks: Range<u64>) -> Range<u64> {
    blocks.start * BLOCK..blocks.end * BLOCK
}

/// A `checksum-disk` is stored right after the data.
fn place(bytes: Range<u64>) -> Range<usize> {
    let index = |at: u64| at.checked_sub(OWN_DISK_OFFSET).map_or(at, |at| BLOCKS * BLOCK + at) as usize;
    index(bytes.start)..index(bytes.end)
}

impl Rig {
    /// A new disk whose first `zero_blocks` are known zeroes. The other blocks hold old data.
    pub(super) fn new(seed: u64, zero_blocks: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let now = Instant::default();
        let geometry = Geometry::new(1, 2).unwrap();
        let mut disk = vec![0; geometry.usable_bytes_for(BLOCKS * BLOCK) as usize];
        let anchor = Anchor::at_end(seed, disk.len() as u64, geometry).unwrap();
        let options = ChecksumOptions { geometry, cache_pages: rng.usize(1..8), ..ChecksumOptions::default() };
        let map = anchor.new_map(zero_blocks * BLOCK);
        disk[place(anchor.map_bytes())].copy_from_slice(&map);
        disk[place(bytes_of(zero_blocks..BLOCKS))].fill(0xDD);
        let layer = Layer::load(now, anchor, options, &map);
        let volume_bytes = BLOCKS * BLOCK;
        let (unflushed, in_flight, operations, loses_table_writes, tickets) = Default::default();
        Self {
            rng,
            now,
            layer,
            anchor,
            options,
            volume_bytes,
            disk,
            unflushed,
            in_flight,
            operations,
            loses_table_writes,
            unreadable: BTreeSet::new(),
            tickets,
        }
    }

    pub(super) fn bytes(&mut self, bytes: Range<u64>) -> &mut [u8] {
        &mut self.disk[place(bytes)]
    }

    pub(super) fn submit(&mut self, request: Request) -> Ticket {
        self.start(|layer, now, volume_bytes, ticket| layer.submit(now, volume_bytes, ticket, request))
    }

    pub(super) fn read_to_compare(&mut self, bytes: Range<u64>) -> Ticket {
        self.start(|layer, now, volume_bytes, ticket| layer.read_to_compare(now, volume_bytes, ticket, bytes, true))
    }

    pub(super) fn confirm_compared(&mut self, bytes: Range<u64>) -> Ticket {
        self.start(|layer, now, volume_bytes, ticket| layer.confirm_compared(now, volume_bytes, ticket, &bytes))
    }

    /// Calls an input of the layer with the time, the volume's size and a new ticket.
    pub(super) fn start(&mut self, input: impl FnOnce(&mut Layer, Instant, u64, Ticket)) -> Ticket {
        self.tickets += 1;
        input(&mut self.layer, self.now, self.volume_bytes, Ticket(self.tickets));
        self.collect();
        Ticket(self.tickets)
    }

    pub(super) fn collect(&mut self) {
        while let Some((id, io)) = self.layer.take_io() {
            let conflicts = |other: &Io| {
                let are_writes = [&io, other].iter().all(|it| !matches!(it, Io::Read { .. }));
                are_writes && other.bytes().start < io.bytes().end && io.bytes().start < other.bytes().end
            };
            assert!(!self.in_flight.iter().any(|(_, other, _)| conflicts(other)), "overlapping writes");
            self.in_flight.push((id, io, None));
            self.operations += 1;
        }
    }

    /// Performs or completes one operation. Returns false if none is in flight.
    pub(super) fn step(&mut self) -> bool {
        self.collect();
        let index = self.rng.choice(0..self.in_flight.len());
        index.map(|index| self.advance(index)).is_some()
    }

    pub(super) fn advance(&mut self, index: usize) {
        match self.in_flight.remove(index) {
            (id, _, Some(result)) => self.layer.on_io(self.now, id, result).unwrap(),
            (id, io, None) => {
                let bytes = io.bytes();
                if !matches!(io, Io::Read { .. }) {
                    self.unreadable.retain(|block| !(bytes.start.div_ceil(BLOCK)..bytes.end / BLOCK).contains(block));
                }
                let fails = self.unreadable.range(blocks_of(&bytes)).next().is_some();
                let result = if fails { Err(IoFailed) } else { Ok(self.perform(&io)) };
                self.in_flight.insert(index, (id, io, Some(result)));
            }
        }
        self.collect();
    }

    fn perform(&mut self, io: &Io) -> Bytes {
        let bytes = place(io.bytes());
        let mut is_lost = false;
        let (new, fua) = match io {
            Io::Read { .. } => return Bytes::copy_from_slice(&self.disk[bytes]),
            Io::Zero { fua, .. } => (vec![0; bytes.len()].into(), *fua),
            Io::Write { offset, payload, preflush, fua } => {
                is_lost = self.loses_table_writes && self.anchor.table_bytes().contains(offset);
                if *preflush {
                    self.flush();
                }
                (payload.clone(), *fua)
            }
        };
        for (at, sector) in bytes.step_by(512).zip(new.chunks(512)).filter(|_| !is_lost) {
            if fua {
                self.unflushed.remove(&at);
            } else {
                self.unflushed.entry(at).or_default().push(self.disk[at..][..512].to_vec());
            }
            self.disk[at..][..512].copy_from_slice(sector);
        }
        Bytes::new()
    }

    pub(super) fn flush(&mut self) {
        self.unflushed.clear();
    }

    pub(super) fn lose_unflushed(&mut self) {
        for (at, versions) in std::mem::take(&mut self.unflushed) {
            if let Some(old) = versions.get(self.rng.usize(..=versions.len())) {
                self.disk[at..][..512].copy_from_slice(old);
            }
        }
    }

    /// Ends the process, and attaches the disk again.
    pub(super) fn restart(&mut self) {
        self.in_flight.clear();
        self.layer = Layer::load(self.now, self.anchor, self.options, &self.disk[place(self.anchor.map_bytes())]);
    }

    pub(super) fn lose_power(&mut self) {
        self.lose_unflushed();
        self.restart();
    }

    pub(super) fn pass_time(&mut self, seconds: u64) {
        self.now = self.now + Duration::from_secs(seconds);
        self.layer.on_timer(self.now);
    }

    pub(super) fn drain(&mut self) {
        while self.step() {}
    }

    /// Runs until the next request completes.
    pub(super) fn finish(&mut self) -> Result<Outcome, IoFailed> {
        loop {
            if let Some((_, result)) = self.layer.take_completion() {
                return result;
            }
            assert!(self.step(), "a request is stuck");
        }
    }

    pub(super) fn run(&mut self, request: Request) -> Outcome {
        self.submit(request);
        self.finish().unwrap()
    }

    pub(super) fn amend(&mut self, amendment: Amendment) {
        assert_eq!(self.run(Request::Amend(amendment)), Outcome::Done);
    }

    /// Reads a block, and returns its entry unless it is good.
    pub(super) fn check(&mut self, block: u64) -> Option<Entry> {
        let Outcome::Read(_, findings) = self.run(Request::Data(Io::read(bytes_of(block..block + 1)))) else {
            unreachable!()
        };
        findings.first().map(|finding| finding.entry)
    }

    /// Damages the last sector of a block.
    pub(super) fn rot(&mut self, block: u64) {
        let at = ((block + 1) * BLOCK - 512) as usize;
        self.disk[at] = ROT;
        self.unflushed.remove(&at);
    }
}
