//! A client of the watched blocks and an operator who scrubs, for either simulator. It also checks CS5.

use std::convert::Infallible;

use bytes::Bytes;
use shimai_checksums::{Anchor, Entry, TableReader, ZERO_CRC, block_crc};
use shimai_control::checksums::ChecksumStatus;
use shimai_metadata::layout::{Placement, superblock_offset};
use shimai_model::time::Instant;
use shimai_replica::Resource;
use shimai_replica::action::Action;
use shimai_replica::event::Event;

use super::damage::span_of_block;
use super::watch::{Access, Tolerance, WATCHED, Watch};
use super::{Checksums, Mode};
use crate::contents::{BLOCK, Contents, SECTOR, is_zero};
use crate::disk::{Disk, Span};
use crate::profile::{MICROSECOND, MILLISECOND, SECOND};
use crate::rng::Rng;
use crate::simulation::Failure;

pub(crate) const HEALED: &str = "damaged blocks healed";
pub(crate) const REFUSED: &str = "reads of damaged blocks refused";
pub(crate) const TABLES: &str = "checksum tables checked";

const TIMEOUT: u64 = 300 * SECOND;
const ALL_WATCHED: Span = (WATCHED.start * BLOCK, WATCHED.end * BLOCK);

/// The result of a step. The first violated invariant ends the run.
pub(crate) type Checked<T = ()> = Result<T, Failure>;

/// What the driver needs from a simulator. All of it concerns the first volume.
pub(crate) trait Copies {
    fn watch(&mut self) -> &mut Watch;
    /// The hosts that have a copy.
    fn copy_hosts(&self) -> Vec<usize>;
    fn serving_host(&self) -> Option<usize>;
    /// The replica of a host that is neither down nor paused.
    fn resource(&self, host: usize) -> Option<&Resource>;
    fn with_resource(&mut self, host: usize, call: impl FnOnce(&mut Resource, Instant, &mut Vec<Action>));
    fn data_disk(&mut self, host: usize) -> &mut Disk;
    fn metadata_disk(&self, host: usize) -> (&Disk, Placement);
    /// False if no other copy can confirm the block.
    fn can_compare(&self, _block: u64) -> bool {
        true
    }
    fn run_for(&mut self, duration: u64) -> Checked;
    /// True if all copies are connected and in sync, and no command is running.
    fn is_healthy(&self) -> bool;
    /// Disconnects a Secondary for a while.
    fn separate(&mut self, host: usize, duration: u64);
    /// Detaches a disk cleanly. The simulator's operator attaches it again.
    fn detach(&mut self, host: usize);
    fn restart(&mut self, host: usize, is_power_lost: bool, delay: u64);
    /// Stops a host's replica cleanly for a while. False if the simulator cannot.
    fn stop(&mut self, _host: usize, _duration: u64) -> bool {
        false
    }
    /// Starts a full resync of a Secondary. False if the simulator cannot.
    fn invalidate(&mut self, _host: usize) -> bool {
        false
    }
    fn scrub(&mut self, host: usize);
    fn add_note(&mut self, line: impl FnOnce() -> String);
    fn add_count(&mut self, what: &'static str, times: u64);
    fn report(&mut self, failure: Failure);
}

pub(crate) struct Driver<'a, S> {
    pub(super) sim: &'a mut S,
    pub(super) checksums: Checksums,
    pub(super) rng: Rng,
    /// The watched block that most requests and faults hit.
    pub(super) focus: u64,
}

impl Checksums {
    /// Runs the phase with faults, which lasts for `horizon` unless it consists of rounds.
    pub(crate) fn run_faults(self, sim: &mut impl Copies, horizon: u64, rounds: u32) {
        self.drive(sim, |driver| match self.mode {
            Mode::Intact => driver.sim.run_for(horizon),
            Mode::Intermittent => driver.switch_during_faults(horizon),
            Mode::Rotting => driver.rot_during_faults(horizon),
            Mode::Rounds(kind) => (0..rounds).try_for_each(|_| driver.run_round(kind)),
        });
    }

    /// Checks CS5 after the recovery from the faults, and overwrites all damage.
    pub(crate) fn finish(self, sim: &mut impl Copies) {
        if !matches!(self.mode, Mode::Rounds(_)) {
            sim.watch().on_primary_lost();
            self.drive(sim, Driver::settle);
        }
        let Watch { healed_blocks, read_errors, .. } = *sim.watch();
        sim.add_count(HEALED, healed_blocks);
        sim.add_count(REFUSED, read_errors);
    }

    fn drive<'a, S: Copies>(self, sim: &'a mut S, work: impl FnOnce(&mut Driver<'a, S>) -> Checked) {
        let mut driver = Driver { sim, checksums: self, rng: Rng::new(self.seed).fork(58), focus: WATCHED.start };
        if let Err(failure) = driver.sim.run_for(0).and_then(|()| work(&mut driver)) {
            driver.sim.report(failure);
        }
    }
}

/// The client.
impl<S: Copies> Driver<'_, S> {
    /// Sends a request, if a node is Primary.
    pub(super) fn send(&mut self, access: Access, span: Span) {
        let Some(host) = self.sim.serving_host() else { return };
        let request = self.sim.watch().request(access, span);
        self.sim.add_note(|| format!("DRIVER request {} to host {host}: {access:?} {span:?}", request.id.0));
        self.sim.with_resource(host, |resource, now, actions| resource.handle(now, Event::Request(request), actions));
    }

    /// Sends a request after all others have ended, and waits for its reply.
    pub(super) fn complete(&mut self, access: Access, span: Span) -> Checked {
        self.primary()?;
        self.send(access, span);
        self.until("a reply", |sim| sim.watch().is_idle())
    }

    /// Waits for a Primary that has replied to all requests.
    pub(super) fn primary(&mut self) -> Checked<usize> {
        self.until("an idle Primary", |sim| sim.watch().is_idle() && sim.serving_host().is_some())?;
        Ok(self.sim.serving_host().expect("it was awaited"))
    }

    pub(super) fn any_block(&mut self) -> u64 {
        self.rng.within(WATCHED.start, WATCHED.end - 1)
    }

    pub(super) fn send_any(&mut self) {
        let (start, end) = span_of_block(if self.rng.chance(700) { self.focus } else { self.any_block() });
        let inside = self.rng.within(start, end - 1);
        let span = match self.rng.below(8) {
            0..4 => (start, end),
            4 | 5 => (inside, self.rng.within(inside + 1, end)),
            6 => (inside, self.rng.within(end, ALL_WATCHED.1)),
            _ => ALL_WATCHED,
        };
        let access = match self.rng.below(10) {
            0..4 => Access::Read,
            4..8 => Access::Write { fua: self.rng.chance(300) },
            8 => Access::Trim,
            _ => Access::Flush,
        };
        self.send(access, span);
    }

    /// Sends up to `most` random requests. Many overlap, and some meet the closing of their region.
    pub(super) fn send_some(&mut self, most: u64) -> Checked {
        for _ in 0..self.rng.below(most + 1) {
            self.send_any();
            if self.rng.chance(120) {
                self.sim.run_for(self.checksums.close_after)?;
            }
            self.pause()?;
        }
        Ok(())
    }

    /// Lets a few disk operations pass.
    pub(super) fn pause(&mut self) -> Checked {
        self.sim.run_for(self.rng.spread(20 * MICROSECOND, 10 * MILLISECOND))
    }

    pub(super) fn read_all(&mut self) -> Checked {
        self.primary()?;
        WATCHED.for_each(|block| self.send(Access::Read, span_of_block(block)));
        self.until("the reads", |sim| sim.watch().is_idle())
    }

    fn until(&mut self, what: &str, condition: impl Fn(&mut S) -> bool) -> Checked {
        self.poll(what, 97 * MILLISECOND, condition)
    }

    /// Like `until`, for a state that lasts only as long as a disk operation.
    pub(super) fn run_to(&mut self, condition: impl Fn(&mut S) -> bool) -> Checked {
        self.poll("a disk", 100 * MICROSECOND, condition)
    }

    fn poll(&mut self, what: &str, longest_step: u64, condition: impl Fn(&mut S) -> bool) -> Checked {
        let mut waited = 0;
        while !condition(self.sim) {
            if waited > TIMEOUT {
                return violation(format!("timed out waiting for {what}: {:?}", statuses(self.sim)));
            }
            let step = (waited / 4).max(MILLISECOND / 2).min(longest_step);
            self.sim.run_for(step)?;
            waited += step;
        }
        Ok(())
    }
}

/// The operator.
impl<S: Copies> Driver<'_, S> {
    pub(super) fn recover(&mut self) -> Checked {
        self.until("the recovery", |sim| sim.watch().is_idle() && sim.is_healthy())
    }

    pub(super) fn scrub_all(&mut self) -> Checked {
        statuses(self.sim).into_iter().for_each(|(host, _)| self.sim.scrub(host));
        let primary = self.sim.serving_host();
        self.await_scrubs()?;
        if self.sim.serving_host() != primary {
            // A late effect of a fault has moved the role, which disconnects the copies. Each scrub must notice their
            // return within a second, and try its unresolved blocks again without a command.
            self.sim.run_for(2 * SECOND)?;
            self.await_scrubs()?;
        }
        Ok(())
    }

    fn await_scrubs(&mut self) -> Checked {
        self.until("the scrubs", |sim| sim.is_healthy() && statuses(sim).iter().all(|(_, status)| !status.is_busy))
    }

    pub(super) fn anchor(&self, host: usize) -> Option<Anchor> {
        let (disk, placement) = self.sim.metadata_disk(host);
        Anchor::decode(&disk.view.read(superblock_offset(placement, disk.bytes)? / SECTOR, BLOCK))
    }

    /// Waits until a copy has durably closed all regions of the volume.
    pub(super) fn await_closed_regions(&mut self, host: usize) -> Checked {
        let Some(anchor) = self.anchor(host) else { return Ok(()) };
        let blocks = self.sim.resource(host).map_or(0, |resource| resource.device_sectors(0)).div_ceil(BLOCK);
        self.until("closed regions", |sim| {
            let disk = sim.data_disk(host);
            let table = TableReader::new(anchor, &read(&disk.stable, anchor.map_bytes()));
            disk.is_idle() && !(0..blocks.div_ceil(anchor.geometry.region_blocks())).any(|region| table.is_open(region))
        })
    }

    /// Waits for the resync, scrubs each copy and checks CS5. Then overwrites whatever may still be damaged.
    pub(super) fn settle(&mut self) -> Checked {
        self.recover()?;
        self.sim.copy_hosts().into_iter().for_each(|host| self.sim.data_disk(host).lost_write = None);
        self.scrub_all()?;
        self.check_tables()?;
        if self.checksums.mode.has_damage() {
            self.read_all()?;
        }
        if self.sim.watch().tolerance > Tolerance::Alarms {
            self.complete(Access::Write { fua: true }, ALL_WATCHED)?;
            self.recover()?;
            self.scrub_all()?;
        }
        Ok(())
    }

    fn check_tables(&mut self) -> Checked {
        let statuses = statuses(self.sim);
        let may_stay_damaged = self.sim.watch().tolerance > Tolerance::Alarms;
        if statuses.len() < self.sim.copy_hosts().len() && self.checksums.mode != Mode::Intermittent {
            return violation(format!("a copy has no table: {statuses:?}"));
        }
        let has_older_host = !self.sim.watch().older_hosts.is_empty();
        let mut agreed: Vec<Option<u32>> = Vec::new();
        for (host, status) in statuses {
            self.await_closed_regions(host)?;
            // The metadata of a disk that has grown without a resize is not at its end.
            let Some(anchor) = self.anchor(host) else { continue };
            self.sim.add_count(TABLES, 1);
            let sectors = self.sim.resource(host).map_or(0, |resource| resource.device_sectors(0));
            let entries = stored_entries(anchor, &self.sim.data_disk(host).stable);
            let has_finding = may_stay_damaged && status.bad_blocks + status.undecided_blocks > 0;
            agreed.resize(entries.len().max(agreed.len()), None);
            for block in 0..sectors.div_ceil(BLOCK) {
                let data = self.sim.data_disk(host).stable.read(block * BLOCK, BLOCK);
                let entry = entries[block as usize];
                let crc = if is_zero(&data) { ZERO_CRC } else { block_crc(&data) };
                let is_watched = self.checksums.mode.has_damage() && WATCHED.contains(&block);
                // An unreadable block keeps its entry.
                let is_unreadable = status.bad_offsets.contains(&(block * BLOCK * SECTOR))
                    && self.sim.data_disk(host).unreadable.iter().any(|sector| sector / BLOCK == block);
                if (is_unreadable || !matches!(entry, Entry::Sure(_)))
                    && (is_watched && has_finding || has_older_host || !self.sim.can_compare(block))
                {
                    continue;
                } else if entry != Entry::Sure(crc) {
                    return violation(format!("block {block} of host {host} has CRC {crc} and {entry:?}: {status:?}"));
                } else if is_watched && *agreed[block as usize].get_or_insert(crc) != crc {
                    return violation(format!("block {block} is sure on host {host}, and different on another"));
                } else if is_watched {
                    self.sim.watch().check_block(host, block, &data)?;
                }
            }
        }
        Ok(())
    }
}

pub(super) fn require(condition: bool, invariant: &'static str, what: impl FnOnce() -> String) -> Checked {
    if condition { Ok(()) } else { Err(Failure { invariant, what: what() }) }
}

fn violation(what: String) -> Checked {
    Err(Failure { invariant: "CS5", what })
}

/// The status of each running copy that has a table.
fn statuses(sim: &impl Copies) -> Vec<(usize, ChecksumStatus)> {
    sim.copy_hosts().into_iter().filter_map(|host| Some((host, sim.resource(host)?.checksum_status(0)?))).collect()
}

fn read(contents: &Contents, bytes: std::ops::Range<u64>) -> Bytes {
    contents.read(bytes.start / SECTOR, (bytes.end - bytes.start) / SECTOR)
}

pub(super) fn stored_entries(anchor: Anchor, contents: &Contents) -> Vec<Entry> {
    let table = TableReader::new(anchor, &read(contents, anchor.map_bytes()));
    let entries = |region| table.entries(region, |bytes| Ok::<_, Infallible>(read(contents, bytes).to_vec()));
    (0..anchor.regions()).flat_map(entries).flatten().collect()
}
