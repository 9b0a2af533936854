//! The invariants of the automatic activity log, checked on the simulated disks. R3 covers its safety.
//!
//! - AL1: the log of an idle volume becomes empty.
//! - AL2: a record has a preflush if and only if it removes an extent.
//! - AL3: the copies log a cold extent while the Primary does.
//! - AL4: a sequential writer finds its next extent in the log of every copy.
//! - AL5: a recently written extent stays in a log that can grow.

use std::collections::BTreeSet;
use std::time::Duration;

use shimai_metadata::activity_record::{ActivityRecord, RecordKind, Replay, replay};
use shimai_replica::action::DiskOperation;

use super::clients::Chosen;
use super::profile::{EXTENT_BLOCKS, Features, Profile};
use super::scripts::scripted;
use super::simulation::{HostId, NAMES, Simulation};
use crate::contents::SECTOR;
use crate::crash_image::locate_metadata;
use crate::profile::MILLISECOND;

/// Three copies of a large volume without faults. Extents stay logged for longer than the sequential writer takes.
pub(super) fn sequential_writer(seed: u64) -> Profile {
    Profile {
        log_scale: Some((Duration::from_secs(1), 65_534)),
        ends_with_sequential_writer: true,
        timed_faults: 0,
        triggered_faults: 0,
        ..scripted(seed, Features::default(), &[]).large()
    }
}

impl Simulation {
    /// The extents in the durable activity log of a host.
    fn logged_extents(&self, host: HostId, volume: usize) -> BTreeSet<u64> {
        let storage = &self.hosts[host].storage;
        let disk = &storage.devices[storage.metadata_device(volume)];
        let (layout, _) =
            locate_metadata(&disk.stable, &storage.layouts[volume], disk.bytes, storage.remembered[volume]);
        let read = |number| disk.stable.read(layout.activity_log_block_offset(number) / SECTOR, 8);
        let ring: Vec<_> = (0..layout.striping.ring_blocks()).map(read).collect();
        match replay(ring.iter().map(|block| &block[..])) {
            Replay::Hot { extents, .. } => extents.iter().map(|extent| u64::from(extent.0)).collect(),
            Replay::Empty | Replay::Unusable { .. } => BTreeSet::new(),
        }
    }

    /// AL1: returns a reason to wait while a member of the in-sync set has an extent in its automatic log.
    pub(super) fn unretired_extents(&self) -> Option<&'static str> {
        let has_extents =
            |host: &HostId| (0..self.profile.volumes).any(|it| !self.logged_extents(*host, it).is_empty());
        (self.profile.log_scale.is_some() && self.log.members.iter().any(has_extents))
            .then_some("AL1, idle extents stay logged")
    }

    /// AL2: checks a metadata write, if it is a record of an automatic log.
    pub(super) fn check_log_record(&mut self, host: HostId, operation: &DiskOperation) {
        let (Some(_), DiskOperation::Write { payload, preflush, .. }) = (self.profile.log_scale, operation) else {
            return;
        };
        let Ok(ActivityRecord { kind: RecordKind::Update, updates, context, .. }) = ActivityRecord::decode(payload)
        else {
            return;
        };
        if updates.iter().any(|(_, extent)| extent.is_none()) {
            self.count("records that retire extents");
        }
        // The log is so small that the context of each record has all slots.
        if *preflush != updates.iter().any(|(slot, _)| context[usize::from(*slot)].is_some()) {
            self.fail("AL2", format_args!("{} writes {updates:?} with preflush {preflush}", NAMES[host]));
        }
    }

    /// AL3 to AL5: writes to each extent in turn, beginning with empty logs.
    pub(super) fn write_sequentially(&mut self) {
        let holder = self.log.holder().expect("the resource has recovered");
        let blocks = self.profile.blocks.clone();
        let members = self.log.members.clone();
        let starts = blocks.iter().enumerate().filter(|(_, block)| block.is_multiple_of(EXTENT_BLOCKS));
        for (index, block) in starts {
            let extent = block / EXTENT_BLOCKS;
            // Earlier writes may still count as other writers for the first few extents.
            if extent > 32 {
                members.iter().for_each(|host| self.expect_logged("AL4", *host, extent));
            }
            self.hosts[holder].storage.stalled_until = self.now + 20 * MILLISECOND;
            self.send_request(holder, Some(Chosen::Write(2 * index)));
            self.run(15 * MILLISECOND);
            members.iter().filter(|host| **host != holder).for_each(|host| self.expect_logged("AL3", *host, extent));
            self.run(30 * MILLISECOND);
        }
        members.iter().for_each(|host| self.expect_logged("AL5", *host, 1));
    }

    fn expect_logged(&mut self, invariant: &'static str, host: HostId, extent: u64) {
        let logged = self.logged_extents(host, 0);
        if !logged.contains(&extent) {
            self.fail(invariant, format_args!("the log of {} lacks extent {extent}: {logged:?}", NAMES[host]));
        }
    }
}

#[test]
fn copies_log_in_parallel_and_ahead_of_a_sequential_writer() {
    for seed in 1..=5 {
        let failure = super::runner::run(sequential_writer(seed), false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}
