//! Checks that each sector behaves as a linearizable register for the applications' reads, regardless of which copy
//! holds what.
//!
//! D3 lets a read return any write in flight. This invariant adds that no read returns the old value once another has
//! returned the new one, and that concurrent writes take effect in the same order for all readers on both nodes.
//!
//! An old value can legally return in two cases, which only D3 checks: a lost cache, and a *history reset*, when a copy
//! that is behind may start to serve (a split brain, or protocols A and B). With two Primaries, neither knows what the
//! other is about to send, so a read during a write of the same sector is also left to D3.

use std::collections::BTreeSet;

use crate::oracle::{Oracle, SectorValue};
use crate::simulation::Simulation;
use crate::zones::{Zone, find_conflict};

/// One sector of a read.
#[derive(Clone, Copy, Debug)]
struct SectorRead {
    sector: u64,
    /// The ID of the write that was read, or `None` for zeroes, which carry no ID.
    write: Option<u64>,
    began: u64,
    ended: u64,
    /// The time of the last history reset before the read completed.
    last_reset: Option<u64>,
}

/// The reads of one volume. Times are the oracle's order.
#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    reads: Vec<SectorRead>,
    /// The sectors and old values that a lost cache has brought back.
    reverted: BTreeSet<(u64, Option<u64>)>,
    /// Those of them since the copies last came in sync. No later write to such a sector was flushed on both.
    reverted_since_sync: BTreeSet<(u64, Option<u64>)>,
    last_reset: Option<u64>,
    /// When the last flush succeeded, on either node.
    flushed_at: u64,
}

fn write_of(seen: SectorValue) -> Option<u64> {
    if let SectorValue::Write(id) = seen { Some(id) } else { None }
}

impl History {
    pub(crate) fn record_read(&mut self, sector: u64, seen: SectorValue, began: u64, ended: u64) {
        let write = write_of(seen);
        if !self.reverted.contains(&(sector, write)) {
            self.reads.push(SectorRead { sector, write, began, ended, last_reset: self.last_reset });
        }
    }

    pub(crate) fn record_revert(&mut self, sector: u64, seen: SectorValue) {
        self.reverted.insert((sector, write_of(seen)));
        self.reverted_since_sync.insert((sector, write_of(seen)));
    }

    pub(crate) fn record_flush(&mut self, ended: u64) {
        self.flushed_at = ended;
    }

    /// True if a lost cache has brought `after` back since the last resync, and from `since` on no flush has succeeded and no
    /// read has returned `before`.
    pub(crate) fn may_revert(&self, sector: u64, [before, after]: [SectorValue; 2], since: u64) -> bool {
        let was_read =
            self.reads.iter().any(|it| (it.sector, it.write) == (sector, write_of(before)) && it.began > since);
        !was_read && self.flushed_at <= since && self.reverted_since_sync.contains(&(sector, write_of(after)))
    }

    pub(crate) fn on_in_sync(&mut self) {
        self.reverted_since_sync.clear();
    }

    /// Checks all reads. Returns the number of sector reads checked, or a description of the contradiction.
    fn judge(&mut self, oracle: &Oracle, volume: usize) -> Result<u64, String> {
        self.reads.sort_unstable_by_key(|read| read.sector);
        let mut checked = 0;
        for reads in self.reads.chunk_by(|one, other| one.sector == other.sector) {
            let sector = reads[0].sector;
            let mut zones = vec![Zone::of_write(0, 0, Some(0))];
            let mut zeroed_at = u64::MAX;
            for (id, write) in oracle.writes_to(volume, sector) {
                zones.push(Zone::of_write(id, write.submitted, write.ended.filter(|_| write.acked)));
                zeroed_at = if write.zeroes { zeroed_at.min(write.submitted) } else { zeroed_at };
            }
            for read in reads.iter().filter(|read| read.write.is_some() || read.ended < zeroed_at) {
                let value = read.write.unwrap_or(0);
                if read.last_reset < Some(oracle.record(value).map_or(0, |write| write.submitted)) {
                    let place = zones.binary_search_by_key(&value, |zone| zone.value);
                    let place = place.map_err(|_| format!("sector {sector}: w{value} was never written"))?;
                    zones[place].add_read(read.began, read.ended);
                    checked += 1;
                }
            }
            if let Some((one, other)) = find_conflict(zones) {
                return Err(format!("sector {sector} of volume {volume}: {one:?} and {other:?}"));
            }
        }
        Ok(checked)
    }
}

impl Simulation {
    /// Records a history reset: any value written so far may legally reappear.
    pub(crate) fn reset_history(&mut self, volume: usize) {
        self.histories[volume].last_reset = Some(self.oracle.order);
    }

    pub(crate) fn reset_history_if_split(&mut self, volume: usize) {
        if self.oracle.copies[volume].iter().all(|copy| copy.alone) {
            self.reset_history(volume);
        }
    }

    pub(crate) fn check_history(&mut self, volume: usize) {
        self.count_many("sectors read", self.histories[volume].reads.len() as u64);
        match self.histories[volume].judge(&self.oracle, volume) {
            Ok(checked) => self.count_many("sectors read and linearized", checked),
            Err(text) => self.fail("history", text),
        }
    }
}
