//! Disks and links that hang, are slow or are far away, and stay so. The replicas have automatic timeouts.
//!
//! - L1: writes continue at full speed within a bound, and the fault does not stall them again.
//! - L2: no copy is dropped, and the role stays, if that would not help.

use std::time::Duration;

use super::clients::Chosen;
use super::profile::{Features, Origin, Profile};
use super::simulation::{HostId, Simulation, host_of};
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::Rng;

/// The time that a slow disk adds to each operation.
pub(super) const SLOW_OPERATION: u64 = 500 * MILLISECOND;
/// The pause between two writes of the client that measures the stall.
const STEP: u64 = 200 * MILLISECOND;
/// For how long the writes must be fast after the bound.
const QUIET_PERIOD: u64 = 12 * SECOND;

/// A fault that lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lasting {
    HungCopy,
    SlowCopy,
    CutLink,
    LargePacketsLost,
    AllHung,
    AllSlow,
    /// A round trip to one copy takes 250 ms.
    FarCopy,
    /// The queue towards one copy grows to 3 s.
    DeepQueue,
    HungPrimary,
    SlowPrimary,
    PrimaryCutOff,
    PrimaryLosesLargePackets,
    AllLinksCut,
    /// A slow copy is left behind, and the disk of the other Secondary then hangs.
    SlowCopyIsNeeded,
}

use Lasting as L;

/// The faults that a pair gets too. The pair's own simulation covers the disk of its Primary.
const OF_PAIRS: [Lasting; 8] =
    [L::HungCopy, L::SlowCopy, L::CutLink, L::LargePacketsLost, L::AllHung, L::AllSlow, L::FarCopy, L::DeepQueue];
const OF_COPIES: [Lasting; 6] = [
    L::HungPrimary,
    L::SlowPrimary,
    L::PrimaryCutOff,
    L::PrimaryLosesLargePackets,
    L::AllLinksCut,
    L::SlowCopyIsNeeded,
];

impl Lasting {
    /// The bound of L1 in seconds, or `None` if L2 applies.
    fn bound(self) -> Option<u64> {
        match self {
            L::CutLink => Some(3),
            L::HungCopy | L::LargePacketsLost | L::PrimaryCutOff => Some(5),
            L::HungPrimary => Some(10),
            // The successor must also find out that its link to the former Primary is stalled.
            L::PrimaryLosesLargePackets => Some(12),
            L::SlowCopy | L::SlowPrimary | L::SlowCopyIsNeeded => Some(30),
            L::AllHung | L::AllSlow | L::FarCopy | L::DeepQueue | L::AllLinksCut => None,
        }
    }
}

/// A run that begins with the lasting fault that the seed selects, on a pair or on three to five copies.
pub(crate) fn any_lasting_fault(seed: u64) -> Profile {
    let all = [&OF_PAIRS[..], &OF_PAIRS[..], &OF_COPIES[..]].concat();
    let index = (seed % all.len() as u64) as usize;
    with_lasting_fault(seed, all[index], index < OF_PAIRS.len())
}

pub(super) fn with_lasting_fault(seed: u64, fault: Lasting, is_pair: bool) -> Profile {
    let copies = if fault == L::SlowCopyIsNeeded { 3..=3 } else { 3..=5 };
    let fits = |it: &Profile| match is_pair {
        true => it.origin == Origin::Pair,
        false => it.origin == Origin::Seeded && it.has_majority && copies.contains(&it.set.copies().count()),
    };
    let diskless = !is_pair && OF_PAIRS.contains(&fault) && Rng::new(seed).chance(200);
    let features = Features { changes: is_pair, diskless, sites: false };
    let mut profile = (seed << 16..).map(|seed| Profile::draw(seed, features)).find(fits).expect("some profile fits");
    // DRBD's defaults, which an automatic option leaves in the settings.
    (profile.peer.timeout, profile.peer.ko_count) = (Duration::from_secs(6), 7);
    Profile {
        lasting: Some(fault),
        has_automatic_timeouts: true,
        has_handlers: false,
        splits: 0,
        gap: 2 * SECOND,
        ..profile
    }
}

/// Some of these runs demote the Primary before its own log shows a successor.
#[test]
fn role_does_not_return_to_a_primary_that_is_cut_off() {
    for seed in [217, 326] {
        let failure = super::runner::run(any_lasting_fault(seed), false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}

impl Simulation {
    /// Injects the fault into a healthy resource, and checks L1 or L2. The fault ends up to 3 s after the return.
    pub(super) fn run_lasting_fault(&mut self, fault: Lasting) {
        self.write_for(2 * SECOND);
        let Some(primary) = self.log.holder() else { return self.fail("L2", "no node holds the grant") };
        let others: Vec<HostId> =
            self.profile.set.copies().map(|(node, _)| host_of(node)).filter(|it| *it != primary).collect();
        if self.rng.coin() {
            // A preference must not bring the role back to a node that cannot serve.
            self.change_settings(|desired| desired.promoted = Some(primary));
        }
        let victim = *self.rng.pick(&others);
        // A host's clock may be a tenth slow.
        let bound = fault.bound().map(|seconds| seconds * SECOND * 11 / 10);
        let duration = bound.map_or(30 * SECOND, |bound| bound + QUIET_PERIOD);
        let until = self.now + duration + self.rng.below(3 * SECOND);
        self.note(|| format!("FAULT {fault:?} with the Primary {primary} and the copy {victim}"));
        self.count("lasting faults");
        self.inject_lasting(fault, [primary, victim], until);
        let Some(bound) = bound else { return self.expect_no_change(fault, [primary, victim], duration) };
        self.write_for(bound);
        if fault == L::SlowCopyIsNeeded {
            return self.expect_return(victim, &others);
        }
        let stall = self.write_for(QUIET_PERIOD);
        if stall > 2 * STEP {
            self.fail("L1", format_args!("writes still wait {} ms after the bound of {fault:?}", stall / MILLISECOND));
        }
    }

    fn inject_lasting(&mut self, fault: Lasting, [primary, victim]: [HostId; 2], until: u64) {
        (self.faults.injected, self.faults.busy_until) = (2, until);
        let all = 0..self.hosts.len();
        let hit: Vec<HostId> = match fault {
            L::HungPrimary | L::SlowPrimary => vec![primary],
            L::AllHung | L::AllSlow | L::AllLinksCut | L::PrimaryCutOff | L::PrimaryLosesLargePackets => {
                all.clone().collect()
            }
            _ => vec![victim],
        };
        for host in hit {
            match fault {
                L::HungCopy | L::HungPrimary | L::AllHung => self.hosts[host].storage.stalled_until = until,
                L::SlowCopy | L::SlowPrimary | L::AllSlow | L::SlowCopyIsNeeded => {
                    self.hosts[host].storage.slow_until = until
                }
                L::CutLink | L::PrimaryCutOff => self.block_both(primary, host, until),
                L::AllLinksCut => all.clone().for_each(|other| self.block(host, other, until)),
                L::LargePacketsLost | L::PrimaryLosesLargePackets => self.block_large_pieces(primary, host, until),
                L::FarCopy => {
                    self.delay_link(primary, host, 125 * MILLISECOND, until);
                    self.delay_link(host, primary, 125 * MILLISECOND, until);
                }
                L::DeepQueue => {}
            }
        }
    }

    fn expect_no_change(&mut self, fault: Lasting, [primary, victim]: [HostId; 2], duration: u64) {
        let before = (self.log.record().epoch, self.log.members.clone());
        for step in 0..duration / STEP {
            if fault == L::DeepQueue {
                self.delay_link(primary, victim, (step * STEP / 2).min(3 * SECOND), self.now + STEP);
            }
            self.write_for(STEP);
            if (self.log.record().epoch, &self.log.members) != (before.0, &before.1) {
                return self.fail("L2", format_args!("{fault:?} costs a copy or the role"));
            }
        }
    }

    /// Hangs the other Secondary. The slow copy must take its place.
    fn expect_return(&mut self, slow: HostId, secondaries: &[HostId]) {
        let was_dropped = !self.log.members.contains(&slow);
        let until = self.now + 30 * SECOND;
        for host in secondaries.iter().filter(|host| **host != slow) {
            self.hosts[*host].storage.stalled_until = until;
        }
        self.hosts[slow].storage.slow_until = until;
        self.write_for(25 * SECOND);
        if !was_dropped || self.write_for(5 * SECOND) > 8 * SECOND {
            self.fail("L1", "a slow copy does not replace a hung one");
        }
    }

    /// Keeps writing, and returns the greatest age that the last acknowledged write has had meanwhile.
    fn write_for(&mut self, duration: u64) -> u64 {
        let mut stall = 0;
        for _ in 0..duration.div_ceil(STEP) {
            if let Some(holder) = self.log.holder().filter(|_| self.clients.waiting() < 12) {
                let cell = self.rng.below(12) as usize;
                self.send_request(holder, Some(Chosen::Write(cell)));
            }
            self.run(STEP);
            stall = stall.max(self.now - self.clients.last_write);
        }
        stall
    }
}
