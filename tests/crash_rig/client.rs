//! A client that checks the volume's durability guarantees. A failed request returns an error, and a violated guarantee
//! panics.

use super::SECTOR;
use super::legal_contents::LegalContents;
use crate::harness::disks::read_at;
use crate::harness::load::Rng;
use crate::harness::nbd::Nbd;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::Path;

/// The number of activity log extents at whose start one batch writes.
const BATCH_EXTENTS: u64 = 6;
const EXTENT_SECTORS: u64 = 8192;
/// The number of sectors used per extent. It is small, so that writes overlap.
const USED_SECTORS: u64 = 256;
const REQUEST_SECTORS_MAX: u64 = 24;

/// Returns the range of `count` sectors that starts `first` sectors into `extent`.
pub(crate) fn sectors(extent: u64, first: u64, count: u64) -> Range<u64> {
    let first = extent * EXTENT_SECTORS + first;
    first..first + count
}

pub(crate) struct Client {
    pub(crate) legal: LegalContents,
    pub(crate) acknowledged: u64,
    started: u64,
    /// The client uses extents 1 to this one. Extent 0 is left to fio.
    extents: u64,
    /// How often the batches have moved on by one extent.
    steps: u64,
}

impl Default for Client {
    fn default() -> Self {
        Self::with_extents(BATCH_EXTENTS)
    }
}

impl Client {
    /// A client whose batches move through this many extents in a cycle.
    pub(crate) fn with_extents(extents: u64) -> Self {
        Self { legal: LegalContents::default(), acknowledged: 0, started: 0, extents, steps: 0 }
    }

    /// How often the batches have moved through all extents.
    pub(crate) fn cycles(&self) -> u64 {
        self.steps / self.extents
    }

    /// Issues one random operation, as a database might: a batch of writes, a read, zeroes or a flush.
    pub(crate) fn run_operation(&mut self, nbd: &mut Nbd, rng: &mut Rng) -> Result<(), String> {
        let mut draw = |extent| {
            let first = rng.below(USED_SECTORS - REQUEST_SECTORS_MAX);
            let count = 1 + rng.below(REQUEST_SECTORS_MAX);
            // Keep FUA rare: on a file it flushes everything, leaving little to lose.
            (sectors(extent, first, count), rng.below(100) == 0)
        };
        let writes: Vec<_> = (0..BATCH_EXTENTS).map(|index| draw(1 + (self.steps + index) % self.extents)).collect();
        let one = writes[rng.below(writes.len() as u64) as usize].0.clone();
        match rng.below(16) {
            0 => self.flush(nbd),
            1 => self.zero(nbd, one),
            2..6 => self.read(nbd, one),
            // Most batches stay in the same extents, because an activity log record also flushes a file.
            6..10 => self.write(nbd, &writes).map(|()| self.steps += 1),
            _ => self.write(nbd, &writes),
        }
    }

    /// Sends all `writes` at once and waits for them. Each has a range and a FUA flag. They must not overlap.
    pub(crate) fn write(&mut self, nbd: &mut Nbd, writes: &[(Range<u64>, bool)]) -> Result<(), String> {
        let mut in_flight = BTreeMap::new();
        for (sectors, fua) in writes {
            self.started += 1;
            let payload: Vec<u8> = sectors.clone().flat_map(|sector| contents(sector, self.started)).collect();
            self.legal.begin(sectors.clone(), self.started);
            in_flight.insert(nbd.begin_write(bytes(sectors).0, &payload, *fua)?, (sectors, self.started, *fua));
        }
        let mut outcome = Ok(());
        // Collect all replies even after an error, or a leftover write could overwrite a later one.
        for _ in writes {
            match nbd.reply()? {
                (cookie, Ok(_)) => {
                    let (sectors, number, fua) = in_flight[&cookie];
                    self.legal.acknowledge(sectors.clone(), number, fua);
                    self.acknowledged += 1;
                }
                (_, Err((number, message))) => outcome = Err(format!("error {number}: {message}")),
            }
        }
        outcome
    }

    pub(crate) fn zero(&mut self, nbd: &mut Nbd, sectors: Range<u64>) -> Result<(), String> {
        let (offset, length) = bytes(&sectors);
        self.legal.begin(sectors.clone(), 0);
        nbd.zeroes(offset, length).map(|()| self.legal.acknowledge(sectors, 0, false))
    }

    pub(crate) fn flush(&mut self, nbd: &mut Nbd) -> Result<(), String> {
        nbd.flush().map(|()| self.legal.flush())
    }

    pub(crate) fn read_all(&mut self, nbd: &mut Nbd) -> Result<(), String> {
        used_ranges(self.extents).try_for_each(|sectors| self.read(nbd, sectors))
    }

    fn read(&mut self, nbd: &mut Nbd, sectors: Range<u64>) -> Result<(), String> {
        let (offset, length) = bytes(&sectors);
        let found = nbd.read(offset, length)?;
        self.check(sectors.clone(), &found);
        sectors.zip(found.chunks(SECTOR)).for_each(|(sector, found)| self.legal.record_read(sector, number_in(found)));
        Ok(())
    }

    /// Checks one backing disk directly, before any resync could repair it.
    pub(crate) fn check_disk(&mut self, disk: &Path) {
        for sectors in used_ranges(self.extents) {
            let (offset, length) = bytes(&sectors);
            self.check(sectors, &read_at(disk, offset, length as usize));
        }
    }

    fn check(&mut self, sectors: Range<u64>, found: &[u8]) {
        for (sector, found) in sectors.zip(found.chunks(SECTOR)) {
            let number = Some(number_in(found)).filter(|number| contents(sector, *number) == found);
            self.legal.check(sector, number).expect("nothing that was acknowledged is lost");
        }
    }
}

fn number_in(sector: &[u8]) -> u64 {
    u64::from_le_bytes(sector[..8].try_into().expect("a sector has eight bytes"))
}

fn used_ranges(extents: u64) -> impl Iterator<Item = Range<u64>> {
    (1..=extents).map(|extent| sectors(extent, 0, USED_SECTORS))
}

fn bytes(sectors: &Range<u64>) -> (u64, u32) {
    (sectors.start * SECTOR as u64, (sectors.end - sectors.start) as u32 * SECTOR as u32)
}

fn contents(sector: u64, number: u64) -> Vec<u8> {
    [number, if number == 0 { 0 } else { sector }].map(u64::to_le_bytes).concat().repeat(SECTOR / 16)
}
