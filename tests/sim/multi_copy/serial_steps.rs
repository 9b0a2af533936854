//! ST1: the round trips, disk writes and disk flushes that a request waits for, one after the other.
//!
//! Each kind of step is delayed in turn. The latency divided by that delay is the number of such steps.

use std::time::Duration;

use shimai_replica::action::DiskOperation;

use super::clients::Chosen;
use super::profile::{Features, Origin, Profile};
use super::runner::{run_until_serving, run_with};
use super::scripts::DISKLESS;
use super::simulation::{Scheduled, Simulation};
use crate::checksums::Mode;
use crate::profile::{MICROSECOND, MILLISECOND, SECOND};
use crate::runner::Outcome;

const DELAY: u64 = 4 * MILLISECOND;
const WARM_UP: usize = 5;
const SAMPLES: usize = 20;

const WRITE: Chosen = Chosen::Block { cell: 0, fua: false };
const FUA_WRITE: Chosen = Chosen::Block { cell: 0, fua: true };

/// Sequences of requests, each with its round trips, writes and flushes when it is repeated.
const EXPECTED: [(&[Chosen], [u64; 3]); 6] = [
    (&[WRITE, Chosen::Flush], [1, 1, 1]),
    (&[WRITE], [1, 1, 0]),
    (&[FUA_WRITE, Chosen::Flush], [1, 1, 1]),
    (&[WRITE, Chosen::Flush, FUA_WRITE], [2, 2, 2]),
    (&[WRITE, WRITE, Chosen::Flush], [3, 2, 1]),
    (&[Chosen::Flush], [0, 0, 0]),
];

/// The time that a disk adds to each write and flush. It has no native FUA.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StepDelays {
    write: u64,
    flush: u64,
}

impl StepDelays {
    pub(super) fn of(self, operation: &DiskOperation) -> u64 {
        match *operation {
            DiskOperation::Read { .. } => 0,
            DiskOperation::Write { preflush, fua, .. } => {
                self.write + (u64::from(preflush) + u64::from(fua)) * self.flush
            }
            DiskOperation::Zero { fua, .. } => self.write + u64::from(fua) * self.flush,
            DiskOperation::Flush { .. } => self.flush,
        }
    }
}

/// Fast disks and links, with checksums. The seeds take turns between a pair, synchronous copies, a diskless Primary
/// and two sites.
pub(crate) fn profile(seed: u64) -> Profile {
    let (features, origin) = match seed % 4 {
        0 => (Features { changes: true, ..Features::default() }, Origin::Pair),
        1 => (Features::default(), Origin::Seeded),
        2 => (DISKLESS, Origin::Seeded),
        _ => (Features { sites: true, ..Features::default() }, Origin::Seeded),
    };
    let mut drawn = (seed << 16..).map(|seed| Profile::draw(seed, features));
    let mut profile = drawn.find(|it| it.origin == origin).expect("some profile fits").with_checksums(Mode::Intact);
    (profile.peer.barrier_delay, profile.peer.congestion.fill_sectors) = (Duration::from_millis(10), 0);
    Profile {
        checksums: profile.checksums.map(|it| it.with_default_times()),
        has_delays: false,
        log_scale: None,
        disk_latency: vec![20 * MICROSECOND; profile.hosts],
        link_latency: 20 * MICROSECOND,
        ..profile
    }
}

pub(crate) fn run(profile: Profile, verbose: bool) -> Outcome {
    run_with(profile, verbose, |sim| {
        (0..sim.hosts.len()).for_each(|host| sim.start(host));
        sim.after(0, Scheduled::Operator);
        run_until_serving(sim);
        // A location rule may still move the role.
        sim.run(3 * SECOND);
        for (requests, expected) in EXPECTED {
            let found = [[DELAY, 0, 0], [0, DELAY, 0], [0, 0, DELAY]].map(|delays| count_steps(sim, requests, delays));
            if found != expected {
                sim.fail("ST1", format_args!("{requests:?} waits for {found:?} steps instead of {expected:?}"));
            }
        }
    })
}

/// The most delayed steps that any repetition of the requests takes after the warm-up.
fn count_steps(sim: &mut Simulation, requests: &[Chosen], [round_trip, write, flush]: [u64; 3]) -> u64 {
    for host in 0..sim.hosts.len() {
        sim.hosts[host].storage.step_delays = StepDelays { write, flush };
        (0..sim.hosts.len()).for_each(|to| sim.delay_link(host, to, round_trip / 2, u64::MAX));
    }
    let latencies: Vec<u64> = (0..WARM_UP + SAMPLES).map(|_| latency_of(sim, requests)).collect();
    latencies[WARM_UP..].iter().max().expect("there are samples") / DELAY
}

fn latency_of(sim: &mut Simulation, requests: &[Chosen]) -> u64 {
    let holder = sim.log.holder().expect("the volume is served");
    let since = sim.now;
    for request in requests {
        sim.send_request(holder, Some(*request));
        while sim.failure.is_none() && !sim.clients.is_idle() && sim.now < since + SECOND {
            sim.run(100 * MICROSECOND);
        }
    }
    sim.now - since
}

#[test]
fn commit_takes_one_round_trip_one_write_and_one_flush() {
    for seed in 0..8 {
        let failure = run(profile(seed), false).failure;
        assert!(failure.is_none(), "seed {seed}: {failure:?}");
    }
}
