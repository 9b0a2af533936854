//! A local block device on each Primary, which outlives a killed daemon and reissues its unanswered requests.
//!
//! All requests of the applications pass through it. The host's run directory, with the resume record, survives until a power loss.
//! When a new daemon takes the device over, these invariants are checked:
//!
//! - B1: no other node has acknowledged a write since the device paused, so a reissued write overwrites no newer data.
//! - B2: the local disk still has every write that the device has acknowledged.
//! - B3: the node is Primary.

use std::collections::BTreeMap;
use std::time::Duration;

use shimai_model::state::{DiskState, Role};
use shimai_replica::ResumeRecord;
use shimai_replica::settings::Fencing;
use shimai_wire::packet::ReplicationProtocol;

use crate::client::Expectation;
use crate::contents::{BLOCK, CLIENT_BLOCKS};
use crate::oracle::{Record, SectorValue, decode_sector};
use crate::profile::{Fault, MILLISECOND, Profile, SECOND, name};
use crate::runner::{cpu_seconds, env_number, explain, run_many};
use crate::simulation::Simulation;

pub(crate) const TAKEOVERS: &str = "devices taken over";

/// How long a restarted replica waits for its proof.
const RESUME_TIMEOUT: Duration = Duration::from_secs(8);

/// What one host keeps while its daemon restarts.
#[derive(Debug, Default)]
pub(crate) struct DeviceHost {
    record: Option<ResumeRecord>,
    device: Option<Device>,
}

#[derive(Debug, Default)]
struct Device {
    promotion: u64,
    /// The oracle's logical time at which the daemon died or paused.
    paused_at: Option<u64>,
    /// The unanswered requests, each with its volume.
    in_flight: BTreeMap<u64, (usize, Expectation)>,
    /// The write that was acknowledged last, by volume and sector.
    acknowledged: BTreeMap<(usize, u64), u64>,
    /// The writes that the other node has acknowledged since the pause.
    newer: Vec<u64>,
}

impl DeviceHost {
    /// The record, if a restarted daemon would use it.
    pub(crate) fn usable_record(&self) -> Option<&ResumeRecord> {
        let device = self.device.as_ref().filter(|device| device.paused_at.is_some())?;
        self.record.as_ref().filter(|record| record.promotion == device.promotion && record.is_complete)
    }
}

impl Simulation {
    /// Whether a daemon is trying to take a device over. A careful operator promotes no node meanwhile.
    pub(crate) fn is_resuming(&self) -> bool {
        (0..2).any(|node| self.is_up(node) && self.devices[node].usable_record().is_some())
    }

    /// Gives a new process the record of the previous one, or fails the device.
    pub(crate) fn offer_resume_record(&mut self, node: usize) {
        let deadline = self.nodes[node].clock.read(self.now) + RESUME_TIMEOUT;
        match (self.devices[node].usable_record().cloned(), &mut self.nodes[node].process) {
            (Some(record), Some(process)) => process.resource.resume_promotion(record, deadline),
            _ => self.devices[node] = DeviceHost::default(),
        }
    }

    /// Pauses the device because its daemon has died or is being replaced. A power loss ends it.
    pub(crate) fn pause_device(&mut self, node: usize, is_power_lost: bool) {
        let order = self.oracle.order;
        self.devices[node].device.iter_mut().for_each(|device| _ = device.paused_at.get_or_insert(order));
        if is_power_lost {
            self.devices[node] = DeviceHost::default();
            self.on_cache_lost(node, true);
        }
    }

    /// Waives B2 where no daemon can know that a disk has lost its cache: the flush failed for a dead process, or the disk was
    /// the only one under a Primary on the other node.
    pub(crate) fn on_cache_lost(&mut self, node: usize, is_reported: bool) {
        let has_own_disk = (0..self.volumes())
            .all(|volume| self.facts(1 - node, volume).is_some_and(|it| it.disk == DiskState::UpToDate));
        for (host, is_waived) in [(node, !is_reported), (1 - node, !has_own_disk)] {
            self.devices[host].device.iter_mut().filter(|_| is_waived).for_each(|device| device.acknowledged.clear());
        }
    }

    pub(crate) fn on_device_request(&mut self, node: usize, id: u64, volume: usize, expectation: &Expectation) {
        if let Some(device) = self.devices[node].device.as_mut().filter(|device| device.paused_at.is_none()) {
            device.in_flight.insert(id, (volume, expectation.clone()));
        }
    }

    pub(crate) fn on_device_reply(&mut self, node: usize, id: u64, expectation: &Expectation, is_ok: bool) {
        let write = if let Expectation::Write { id, .. } = expectation { Some(*id) } else { None };
        if let Some(other) = self.devices[1 - node].device.as_mut().filter(|device| device.paused_at.is_some() && is_ok)
        {
            other.newer.extend(write);
        }
        let Some(device) = self.devices[node].device.as_mut().filter(|device| device.paused_at.is_none()) else {
            return;
        };
        device.in_flight.remove(&id);
        if !is_ok {
            // The application knows that it may have lost writes.
            device.acknowledged.clear();
        } else if let Some((write, record)) = write.and_then(|write| Some((write, self.oracle.record(write)?))) {
            device.acknowledged.extend((record.span.0..record.span.1).map(|sector| ((record.volume, sector), write)));
        }
    }

    /// Does what the engine and the daemon do after each event: stores the record, and makes, takes over or fails the device.
    pub(crate) fn update_device(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.as_mut().filter(|_| self.profile.has_devices) else { return };
        let resource = &mut process.resource;
        let host = &mut self.devices[node];
        if resource.take_resume_record_change() {
            host.record = resource.resume_record().cloned();
        }
        match resource.take_resume_outcome() {
            Some(Ok(_)) => self.take_device_over(node),
            Some(Err(refusal)) => {
                host.device = None;
                self.count(&format!("devices failed: {refusal:?}"));
            }
            None if host.device.as_ref().is_some_and(|it| {
                it.paused_at.is_some() && host.record.as_ref().is_some_and(|record| record.promotion == it.promotion)
            }) => {}
            None if host.device.as_ref().map(|device| device.promotion) == resource.promotion_id() => {}
            None => host.device = resource.promotion_id().map(|promotion| Device { promotion, ..Device::default() }),
        }
    }

    fn take_device_over(&mut self, node: usize) {
        let Some(mut device) = self.devices[node].device.take() else { return };
        self.count(TAKEOVERS);
        if self.facts(node, 0).is_none_or(|facts| facts.role != Role::Primary) {
            return self.fail("B3", format!("{} takes its device over and is not Primary", name(node)));
        }
        if let Some(write) = device.newer.iter().find(|write| self.is_current_data(node, **write)) {
            return self.fail("B1", format!("{} reissues its requests after w{write} of the other node", name(node)));
        }
        let is_lost =
            |((volume, sector), write): &(&(usize, u64), &u64)| !self.has_write(node, *volume, *sector, **write);
        if let Some(((_, sector), write)) = device.acknowledged.iter().find(is_lost) {
            return self.fail("B2", format!("{} continues without w{write} in sector {sector}", name(node)));
        }
        let mut requests: Vec<_> = std::mem::take(&mut device.in_flight).into_values().collect();
        self.devices[node].device = Some(Device { paused_at: None, newer: Vec::new(), ..device });
        while !requests.is_empty() && !self.is_recovering {
            let (volume, expectation) = requests.swap_remove(self.rng.client.below(requests.len() as u64) as usize);
            self.count("requests reissued");
            self.reissue(node, volume, expectation);
        }
    }

    fn reissue(&mut self, node: usize, volume: usize, expectation: Expectation) {
        match expectation {
            Expectation::Flush => self.flush(node, volume),
            Expectation::Read { span, .. } => self.read(node, volume, span),
            Expectation::Write { id, fua } => match self.oracle.record(id).cloned().expect("the write was submitted") {
                // These blocks belong to the cluster's linearizability clients, which use no device.
                Record { span, .. } if self.profile.is_managed && span.0 < CLIENT_BLOCKS as u64 * BLOCK => {}
                Record { span, zeroes: true, .. } => self.zero(node, volume, span, fua, false),
                Record { span, .. } => _ = self.write(node, volume, span, fua),
            },
        }
    }

    fn sector(&self, node: usize, volume: usize, sector: u64) -> SectorValue {
        decode_sector(sector, self.nodes[node].disks[volume].view.sector(sector))
    }

    /// Whether a write of the other node counts. It does not if an operator has discarded it to resolve a split brain, or if a fence
    /// handler has falsely reported that node as fenced.
    fn is_current_data(&self, node: usize, write: u64) -> bool {
        let Record { volume, span, .. } = *self.oracle.record(write).expect("the write was submitted");
        let has_it =
            |host: usize| (span.0..span.1).any(|sector| self.sector(host, volume, sector) == SectorValue::Write(write));
        let is_given_up = self.facts(node, volume).is_some_and(|facts| match facts.is_connected() {
            true => !facts.is_in_sync(),
            false => self.profile.peer.fencing != Fencing::DontCare,
        });
        self.profile.is_managed || has_it(node) || has_it(1 - node) && !is_given_up
    }

    /// Whether the sector has this write, or one that did not end before it began.
    fn has_write(&self, node: usize, volume: usize, sector: u64, write: u64) -> bool {
        let began = self.oracle.record(write).map_or(0, |record| record.submitted);
        let seen = self.sector(node, volume, sector);
        self.oracle.writes_to(volume, sector).any(|(id, record)| {
            let value = if record.zeroes { SectorValue::Zeroes } else { SectorValue::Write(id) };
            seen == value && record.ended.is_none_or(|ended| ended >= began)
        })
    }
}

/// A pair with devices and these faults, each with its mean interval in milliseconds.
fn with_devices(seed: u64, faults: &[(Fault, u64)]) -> Profile {
    let is_plain = |it: &Profile| it.starts_in_sync && it.load.sweep == 0 && it.features == u32::MAX;
    let mut profile = (seed << 16..).map(Profile::draw).find(is_plain).expect("every kind of profile can be drawn");
    profile.faults = faults.iter().map(|(fault, gap)| (*fault, gap * MILLISECOND)).collect();
    (profile.has_devices, profile.follows_advice, profile.both_disks_fail) = (true, false, false);
    (profile.horizon, profile.load.gap, profile.down_max) = (8 * SECOND, 30 * MILLISECOND, 400 * MILLISECOND);
    (profile.trigger_per_mille, profile.triggered_faults_max) = (200, 24);
    profile
}

/// Daemons are killed while links fail and operators promote either node.
pub(crate) fn contested(seed: u64) -> Profile {
    use Fault as F;
    with_devices(
        seed,
        &[(F::Kill, 500), (F::Reckless, 700), (F::Switch, 700), (F::Partition, 4000), (F::PowerLoss, 6000)],
    )
}

/// Daemons are killed while disks fail.
pub(crate) fn failing_disks(seed: u64) -> Profile {
    use Fault as F;
    let profile = with_devices(
        seed,
        &[(F::Kill, 700), (F::DiskError, 700), (F::Detach, 4000), (F::DiskStall, 4000), (F::Cut, 4000)],
    );
    Profile { protocol: ReplicationProtocol::C, ..profile }
}

#[test]
fn devices_continue_only_without_newer_data() {
    let seeds = env_number("SHIMAI_SIM_SEEDS").unwrap_or(if cfg!(debug_assertions) { 1 } else { 300 });
    for generate in [contested, failing_disks] {
        let before = cpu_seconds();
        let totals = run_many(env_number("SHIMAI_SIM_BASE").unwrap_or(1), seeds, generate, 10);
        totals.report(cpu_seconds() - before);
        if let Some((seed, failure)) = totals.failures.first() {
            explain(generate(*seed), false);
            panic!("seed {seed}: {failure:?}");
        }
        assert!(seeds < 50 || totals.count(TAKEOVERS) * 2 > seeds && totals.count("requests reissued") * 4 > seeds);
    }
}
