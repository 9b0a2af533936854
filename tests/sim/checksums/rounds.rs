//! Random sequences of requests and faults, each within the conditions of one invariant.
//!
//! A *round* begins and ends with healthy copies, and no other fault happens during it, so it can tolerate very little.

use shimai_checksums::{Entry, block_crc};
use shimai_model::state::DiskState;
use shimai_model::units::BLOCK_BYTES;
use shimai_replica::Resource;

use super::damage::{LostWrite, span_of_block};
use super::driver::{Checked, Copies, Driver, require, stored_entries};
use super::watch::{Access, Tolerance, WATCHED};
use crate::contents::{BLOCK, SECTOR};
use crate::profile::{MILLISECOND, SECOND};
use crate::runner::{IS_SAMPLED, env_number};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Round {
    /// Nodes crash during writes, also while a copy is stale. Nothing is damaged.
    Crashes,
    /// A disk is detached right after a write. Nothing is damaged.
    Detach,
    /// One fault of the data, the table or the map, while all copies are connected.
    OneFault,
    /// One such fault or two of the data, while copies are disconnected and resynced.
    Separated,
    /// A block rots and is then marked, but not changed, so a stale copy still has its data.
    RotBeforeResync,
    /// A block at rest rots, its checksum may become unreadable, and all nodes lose power.
    RotAtRest,
    /// A block rots where no copy can heal it, and nodes crash while it is read and written.
    RotAndCrashes,
    /// A block and its checksum rot on a disconnected Primary.
    RotWithoutChecksum,
    /// A block at rest rots on a disconnected Primary, which crashes and then serves it.
    RotWithoutWitness,
    /// A write of the table is lost, and nodes crash.
    LostEntryAndCrashes,
    /// A client outlives all nodes, and flushes its last write after it has reconnected. Nothing is damaged.
    FlushAfterCrash,
    /// Each copy has an unreadable sector in another block.
    UnreadableEverywhere,
    /// A client writes a part of a damaged block while the other copies are disconnected.
    PartialWrite,
    /// A resync spreads a block that has rotted with its checksum, and the Primary restarts before a third copy returns. It needs
    /// three copies, and so is never drawn.
    RotResynced,
}

pub(crate) const SPREAD: &str = "resyncs that spread rot";

/// The seeds and rounds in which a crashed copy with stale hints is compared by digest. `SHIMAI_COMPARISON_SEEDS` sets their number.
pub(crate) fn comparison_cases() -> impl Iterator<Item = (u64, Round)> {
    let seeds = env_number("SHIMAI_COMPARISON_SEEDS").unwrap_or(if IS_SAMPLED { 2 } else { 60 });
    (0..seeds).zip([Round::Crashes, Round::RotAndCrashes, Round::Crashes, Round::RotAtRest].into_iter().cycle())
}

const ROUNDS: [Round; 15] = [
    Round::FlushAfterCrash,
    Round::UnreadableEverywhere,
    Round::PartialWrite,
    Round::Detach,
    Round::RotWithoutWitness,
    Round::Crashes,
    Round::OneFault,
    Round::OneFault,
    Round::Separated,
    Round::Separated,
    Round::RotBeforeResync,
    Round::RotAtRest,
    Round::RotAndCrashes,
    Round::RotWithoutChecksum,
    Round::LostEntryAndCrashes,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Data,
    Table,
    Map,
}

const PLACES: [Place; 6] = [Place::Data, Place::Data, Place::Data, Place::Table, Place::Table, Place::Map];

/// The number of times that the driver acts during the faults of an ordinary profile.
const STEPS: u64 = 16;

impl<S: Copies> Driver<'_, S> {
    pub(super) fn run_round(&mut self, kind: Option<Round>) -> Checked {
        let round = kind.unwrap_or(*self.rng.pick(&ROUNDS));
        self.recover()?;
        self.focus = self.any_block();
        self.sim.add_note(|| format!("DRIVER round {round:?} on block {}", self.focus));
        let (invariant, tolerance, run): (_, _, fn(&mut Self) -> Checked) = match round {
            Round::Crashes => ("CS1", Tolerance::Nothing, Self::crashes),
            Round::Detach => ("CS1", Tolerance::Nothing, Self::detach),
            Round::RotWithoutWitness => ("CS4", Tolerance::UnverifiedRot, Self::rot_without_witness),
            Round::OneFault => ("CS2", Tolerance::Alarms, Self::one_fault),
            Round::Separated => ("CS2", Tolerance::ReadErrors, Self::separated),
            Round::RotBeforeResync => ("CS2", Tolerance::Alarms, Self::rot_before_resync),
            Round::RotAtRest => ("CS3", Tolerance::Alarms, Self::rot_at_rest),
            Round::RotAndCrashes => ("CS4", Tolerance::UnverifiedRot, Self::rot_and_crashes),
            Round::RotWithoutChecksum => ("CS4", Tolerance::UnverifiedRot, Self::rot_without_checksum),
            Round::LostEntryAndCrashes => ("CS4", Tolerance::ReadErrors, Self::lost_entry_and_crashes),
            Round::FlushAfterCrash => ("CS6", Tolerance::Nothing, Self::flush_after_crash),
            Round::UnreadableEverywhere => ("CS2", Tolerance::Alarms, Self::unreadable_everywhere),
            Round::PartialWrite => ("CS2", Tolerance::ReadErrors, Self::partial_write),
            Round::RotResynced => ("CS7", Tolerance::UnverifiedRot, Self::rot_resynced),
        };
        self.sim.watch().begin_round(invariant, tolerance);
        for host in self.sim.copy_hosts() {
            self.sim.data_disk(host).checked_table = self.anchor(host).filter(|_| tolerance == Tolerance::Nothing);
        }
        self.primary()?;
        let outcome = self.send_some(3).and_then(|()| run(self)).and_then(|()| self.settle());
        outcome.map_err(|mut failure| {
            failure.what = format!("{round:?}: {}", failure.what);
            failure
        })
    }

    fn crashes(&mut self) -> Checked {
        for _ in 0..self.rng.within(1, 3) {
            self.separate_some(300)?;
            self.send_some(4)?;
            self.crash_some();
            self.read_all()?;
        }
        Ok(())
    }

    fn detach(&mut self) -> Checked {
        let host = self.secondaries()?[0];
        self.complete(Access::Write { fua: false }, span_of_block(self.focus))?;
        self.sim.detach(host);
        self.run_to(|sim| sim.resource(host).is_none_or(|it| it.volume_facts(0).disk < DiskState::Failed))?;
        let entry = self.stored_entry(host);
        require(matches!(entry, Some(Entry::Sure(_))), "CS5", || format!("a clean detach leaves {entry:?}"))
    }

    fn one_fault(&mut self) -> Checked {
        let place = *self.rng.pick(&PLACES);
        self.damage(place);
        self.send_some(10)
    }

    fn separated(&mut self) -> Checked {
        let place = *self.rng.pick(&PLACES);
        self.separate_some(800)?;
        self.send_some(3)?;
        self.primary()?;
        for _ in 0..if place == Place::Data { self.rng.within(1, 2) } else { 1 } {
            self.damage(place);
            self.send_some(3)?;
        }
        if self.rng.chance(300) {
            self.recover()?;
            let others = self.secondaries()?;
            self.sim.detach(*self.rng.pick(&others));
            self.send_some(3)?;
        }
        Ok(())
    }

    fn rot_before_resync(&mut self) -> Checked {
        self.complete(Access::Trim, span_of_block(self.focus))?;
        self.separate_some(1000)?;
        self.complete(Access::Trim, span_of_block(self.focus))?;
        let host = self.primary()?;
        self.rot_or_break(host, Place::Data);
        Ok(())
    }

    fn rot_at_rest(&mut self) -> Checked {
        self.bring_to_rest()?;
        self.open_region()?;
        let host = self.any_host();
        self.rot_or_break(host, Place::Data);
        if self.rng.chance(300) {
            self.change_sector(host, Place::Table, false);
        }
        self.crash(1000, true);
        self.recover()?;
        self.read_all()
    }

    fn rot_and_crashes(&mut self) -> Checked {
        let span = span_of_block(self.focus);
        self.complete(Access::Flush, span)?;
        self.sim.copy_hosts().into_iter().for_each(|host| self.rot(host, Place::Data));
        self.separate_some(300)?;
        if self.rng.chance(800) {
            self.complete(Access::Read, span)?;
        }
        match self.rng.below(5) {
            0 => {
                self.complete(Access::Write { fua: true }, span)?;
                self.sim.watch().tolerance = Tolerance::Alarms;
            }
            1 | 2 => {
                // The power fails as soon as the new entry is written.
                let host = self.any_host();
                let sector = self.sector(host, Place::Table).expect("every copy has a table");
                let before = self.sim.data_disk(host).view.read(sector, 1);
                self.send(Access::Write { fua: false }, span);
                self.run_to(|sim| sim.watch().is_idle() || sim.data_disk(host).view.read(sector, 1) != before)?;
            }
            _ => self.send_some(2)?,
        }
        self.crash_some();
        self.read_all()
    }

    fn rot_without_checksum(&mut self) -> Checked {
        self.bring_to_rest()?;
        self.separate_some(1000)?;
        let host = self.primary()?;
        self.rot(host, Place::Data);
        self.rot(host, Place::Table);
        self.read_all()
    }

    fn rot_resynced(&mut self) -> Checked {
        let (Some(source), others) = (self.primary_with_copy()?, self.secondaries()?) else { return Ok(()) };
        let Some((&target, absent)) = others.split_first().filter(|_| others.len() > 1) else { return Ok(()) };
        self.complete(Access::Write { fua: true }, span_of_block(self.focus))?;
        self.bring_to_rest()?;
        let start = self.focus * BLOCK;
        let right = self.sim.data_disk(source).view.read(start, BLOCK);
        absent.iter().for_each(|host| self.sim.separate(*host, 20 * SECOND));
        self.sim.run_for(3 * SECOND)?;
        if self.primary()? != source || !self.sim.invalidate(target) {
            return Ok(());
        }
        self.rot(source, Place::Data);
        self.rot(source, Place::Table);
        self.sim.run_for(8 * SECOND)?;
        let rotten = self.sim.data_disk(source).view.read(start, BLOCK);
        let is_sure = self.stored_entry(target) == Some(Entry::Sure(block_crc(&rotten)));
        if rotten != right && is_sure && self.sim.stop(source, 2 * SECOND) {
            self.sim.add_count(SPREAD, 1);
        }
        self.recover()?;
        self.scrub_all()?;
        let hosts = self.sim.copy_hosts();
        let wrong = hosts.into_iter().find(|host| self.sim.data_disk(*host).view.read(start, BLOCK) != right);
        require(wrong.is_none(), "CS7", || format!("host {wrong:?} keeps the rot that host {source} has spread"))
    }

    fn rot_without_witness(&mut self) -> Checked {
        self.bring_to_rest()?;
        self.secondaries()?.into_iter().for_each(|host| self.sim.separate(host, 6 * SECOND));
        self.open_region()?;
        let host = self.primary()?;
        self.rot(host, Place::Data);
        self.crash(0, true);
        self.complete(Access::Read, span_of_block(self.focus))?;
        let was_served =
            self.sim.resource(host).and_then(|it| it.checksum_status(0)).is_some_and(|it| it.unverified_blocks > 0);
        self.sim.run_for(SECOND / 2)?;
        self.run_to(|sim| sim.data_disk(host).is_idle())?;
        // A hint would let another copy take back what the client has seen.
        let crc = block_crc(&self.sim.data_disk(host).view.read(self.focus * BLOCK, BLOCK));
        let has_hint = matches!(self.stored_entry(host), Some(Entry::Hint(expected)) if expected != crc);
        require(!(was_served && has_hint), "CS4", || "a block keeps its hint after it was served".to_owned())
    }

    fn lost_entry_and_crashes(&mut self) -> Checked {
        self.crashes()?;
        let host = self.any_host();
        self.lose_write(host, Place::Table, false);
        self.send_some(6)?;
        self.crash_some();
        self.read_all()
    }

    fn flush_after_crash(&mut self) -> Checked {
        let span = span_of_block(self.focus);
        self.bring_to_rest()?;
        let primary = self.primary()?;
        let others = self.secondaries()?;
        self.send(Access::Write { fua: false }, span);
        self.run_to(|sim| sim.watch().is_idle())?;
        self.sim.watch().on_primary_lost();
        for host in others {
            self.sim.restart(host, true, self.rng.spread(100 * MILLISECOND, 20 * SECOND));
        }
        self.sim.restart(primary, self.rng.chance(200), self.rng.spread(MILLISECOND, 500 * MILLISECOND));
        let flushes = self.sim.watch().flushes;
        self.complete(Access::Flush, span)?;
        let is_current = |it: &Resource| it.volume_facts(0).disk == DiskState::UpToDate;
        let host = self.sim.serving_host().filter(|host| self.sim.resource(*host).is_some_and(is_current));
        if let Some(host) = host.filter(|_| self.sim.watch().flushes > flushes) {
            let data = self.sim.data_disk(host).view.read(span.0, BLOCK);
            self.sim.watch().on_flushed(span.0, &data);
        }
        Ok(())
    }

    fn unreadable_everywhere(&mut self) -> Checked {
        self.complete(Access::Flush, (0, 0))?;
        let hosts = self.sim.copy_hosts();
        let before = self.sim.watch().healed_blocks;
        for (host, block) in hosts.iter().zip(WATCHED) {
            self.focus = block;
            self.change_sector(*host, Place::Data, false);
        }
        if self.rng.coin() {
            self.complete(Access::Read, (WATCHED.start * BLOCK, WATCHED.end * BLOCK))?;
        }
        self.scrub_all()?;
        let healed = self.sim.watch().healed_blocks - before;
        require(healed == hosts.len() as u64, "CS2", || format!("{healed} blocks were healed on the hosts {hosts:?}"))
    }

    fn partial_write(&mut self) -> Checked {
        let host = self.primary_with_copy()?.unwrap_or(self.sim.copy_hosts()[0]);
        // This also replaces the copy of the block that the checksum layer may have in memory.
        self.complete(Access::Write { fua: true }, span_of_block(self.focus))?;
        for other in self.secondaries()?.into_iter().filter(|other| *other != host) {
            self.sim.separate(other, 2 * SECOND);
        }
        self.rot_or_break(host, Place::Data);
        let sector = self.focus * BLOCK + self.rng.below(BLOCK);
        self.complete(Access::Write { fua: true }, (sector, sector + 1))?;
        self.recover()?;
        self.sim.watch().tolerance = Tolerance::Alarms;
        Ok(())
    }

    /// Lets blocks rot, and uses them, while the simulator injects the faults of its profile.
    pub(super) fn rot_during_faults(&mut self, horizon: u64) -> Checked {
        self.sim.watch().begin_round("CS4", Tolerance::OldData);
        for _ in 0..STEPS {
            self.sim.run_for(horizon / STEPS)?;
            if self.rng.chance(400) {
                self.focus = self.any_block();
                let host = self.any_host();
                self.rot_or_break(host, Place::Data);
            }
            self.send_any();
        }
        Ok(())
    }

    /// Turns the checksums of running copies off and on, while the simulator injects the faults of its profile.
    pub(super) fn switch_during_faults(&mut self, horizon: u64) -> Checked {
        for _ in 0..STEPS {
            self.sim.run_for(horizon / STEPS)?;
            let host = self.any_host();
            let options = self.checksums.options(self.rng.chance(850));
            if self.sim.resource(host).is_some() && !self.sim.watch().older_hosts.contains(&host) {
                self.sim.add_note(|| format!("DRIVER checksums of host {host}: {}", options.is_enabled));
                self.sim.with_resource(host, |resource, now, actions| {
                    resource.set_checksum_options(now, 0, options, actions)
                });
            }
        }
        Ok(())
    }
}

/// The faults.
impl<S: Copies> Driver<'_, S> {
    /// A host with a copy, and more often than not the Primary.
    fn any_host(&mut self) -> usize {
        let hosts = self.sim.copy_hosts();
        let primary = self.sim.serving_host().filter(|host| hosts.contains(host) && self.rng.coin());
        primary.unwrap_or_else(|| *self.rng.pick(&hosts))
    }

    fn primary_with_copy(&mut self) -> Checked<Option<usize>> {
        Ok(Some(self.primary()?).filter(|host| self.sim.copy_hosts().contains(host)))
    }

    fn secondaries(&mut self) -> Checked<Vec<usize>> {
        let primary = self.primary()?;
        Ok(self.sim.copy_hosts().into_iter().filter(|host| *host != primary).collect())
    }

    fn bring_to_rest(&mut self) -> Checked {
        self.complete(Access::Flush, (0, 0))?;
        self.sim.copy_hosts().into_iter().try_for_each(|host| self.await_closed_regions(host))
    }

    /// Writes another block in the region of the focus.
    fn open_region(&mut self) -> Checked {
        let neighbour = if WATCHED.contains(&(self.focus ^ 1)) { self.focus ^ 1 } else { self.focus ^ 2 };
        self.complete(Access::Write { fua: false }, span_of_block(neighbour))
    }

    /// The entry that the focus would have after a power loss.
    fn stored_entry(&mut self, host: usize) -> Option<Entry> {
        Some(stored_entries(self.anchor(host)?, &self.sim.data_disk(host).stable)[self.focus as usize])
    }

    fn separate_some(&mut self, per_mille: u64) -> Checked {
        for host in self.secondaries()? {
            if self.rng.chance(per_mille) {
                self.sim.add_note(|| format!("DRIVER separates host {host}"));
                self.sim.separate(host, 2 * SECOND);
            }
        }
        Ok(())
    }

    fn crash_some(&mut self) {
        let is_power_lost = self.rng.chance(800);
        self.crash(600, is_power_lost);
    }

    /// Restarts the Primary, and each other copy with this probability.
    fn crash(&mut self, per_mille: u64, is_power_lost: bool) {
        let primary = self.sim.serving_host();
        let mut hosts = self.sim.copy_hosts();
        hosts.retain(|host| Some(*host) != primary && self.rng.chance(per_mille));
        self.sim.watch().on_primary_lost();
        for host in hosts.into_iter().chain(primary) {
            self.sim.restart(host, is_power_lost, self.rng.spread(MILLISECOND, 500 * MILLISECOND));
        }
    }

    fn damage(&mut self, place: Place) {
        let host = self.any_host();
        match self.rng.below(4) {
            0 | 3 => self.rot_or_break(host, place),
            kind => self.lose_write(host, place, kind == 1),
        }
    }

    /// A sector that has data of the focus, its checksum, or the record of its region.
    fn sector(&mut self, host: usize, place: Place) -> Option<u64> {
        Some(match place {
            Place::Data => self.focus * BLOCK + self.rng.below(BLOCK),
            Place::Table => self.anchor(host)?.table_bytes().start / SECTOR + self.focus / self.checksums.sector_blocks,
            Place::Map => self.anchor(host)?.map_bytes().start / SECTOR,
        })
    }

    fn rot(&mut self, host: usize, place: Place) {
        self.change_sector(host, place, true);
    }

    /// As `rot`, but the sector may also fail every read until it is written.
    fn rot_or_break(&mut self, host: usize, place: Place) {
        let is_readable = self.rng.coin();
        self.change_sector(host, place, is_readable);
    }

    fn change_sector(&mut self, host: usize, place: Place, is_readable: bool) {
        let Some(sector) = self.sector(host, place) else { return };
        self.sim
            .add_note(|| format!("DRIVER sector {sector} ({place:?}) of host {host} rots; readable: {is_readable}"));
        self.sim.data_disk(host).unreadable.extend((!is_readable).then_some(sector));
        let bytes = self.sim.data_disk(host).rot(sector, &mut self.rng);
        self.sim.watch().on_rot(host, sector / BLOCK, bytes);
    }

    fn lose_write(&mut self, host: usize, place: Place, is_misdirected: bool) {
        let (Some(sector), Some(anchor)) = (self.sector(host, place), self.anchor(host)) else { return };
        let other = match place {
            Place::Data => self.any_block(),
            Place::Table | Place::Map => self.rng.within(anchor.offset, anchor.table_bytes().end - 1) / BLOCK_BYTES,
        };
        let fault = LostWrite { block: sector / BLOCK, lands_in: is_misdirected.then_some(other) };
        self.sim.add_note(|| format!("DRIVER {fault:?} ({place:?}) on host {host}"));
        self.sim.data_disk(host).lost_write = Some(fault);
    }
}
