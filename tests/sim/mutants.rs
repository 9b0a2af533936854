//! Tests the simulator itself: each mutant (a deliberate bug) must be found within its seed budget, by a run that
//! passes without it.
//!
//! Run `cargo test --release --features mutants --test sim every_mutant_is_found -- --nocapture`;
//! `SHIMAI_SIM_MUTANT=n` selects one mutant. Each runs in its own process, because the mutant's number is read only
//! once.

use std::process::Command;

use shimai::replica::settings::OnIoError;

use crate::cluster::{self, faults::Profile as Cluster};
use crate::profile::{DiskManner, FIRST_AMONG_OURS, Fault, MILLISECOND, Profile, SECOND};
use crate::runner::{Outcome, run, run_each, setting};

/// A mutant: its number, its description, its seed budget and the profile generator that finds it.
type Planted<World> = (u32, &'static str, u64, fn(u64) -> World);

const PLANTED: &[Planted<Profile>] = &[
    (1, "write without activity record", 20, Profile::draw),
    (2, "activity record not flushed", 51, Profile::draw),
    (3, "extent evicted before its bitmap page is durable", 20, sweeping),
    (4, "dirty bit cleared before the peer's acknowledgement", 20, Profile::draw),
    (5, "protocol C acknowledged on receipt", 20, Profile::draw),
    (6, "no new generation when going on alone", 20, Profile::draw),
    (7, "writes acknowledged before the new generation is durable", 5000, crash_after_loss),
    (8, "on disconnect only unacknowledged writes are marked", 230, Profile::draw),
    (9, "bitmaps not merged at the handshake", 65, Profile::draw),
    (10, "crashed-primary flag ignored", 46, Profile::draw),
    (11, "no replay of the activity log at attach", 20, Profile::draw),
    (12, "target not marked Inconsistent first", 353, Profile::draw),
    (13, "target keeps its generation after the resync", 24, Profile::draw),
    (14, "resync not locked against writes", 500, Profile::draw),
    (15, "two writes of the peer to one block at a time", 500, queued_at_peer),
    (16, "bits cleared before the resync's data is flushed", 500, Profile::draw),
    (17, "barrier acknowledged without flush", 20, Profile::draw),
    (18, "flush without flushing the local disk", 418, Profile::draw),
    (19, "bytes of an old connection accepted", 500, hanging_up),
    (20, "unknown generation synced, not called a split brain", 500, crash_after_loss),
    (23, "torn activity record accepted", 1000, torn_logs),
    (24, "metadata overtakes what was written before it", 500, Profile::draw),
    (25, "barrier confirmed before the local write leaks an extent", 500, Profile::draw),
    (26, "promotion with the peer's writes still queued", 500, queued_at_peer),
    (27, "source writes on under the generation that its lost target may have", 500, short_resyncs),
    (28, "flush does not wait for the peer", 500, Profile::draw),
    (29, "interrupted resync leaves no id on the target", 20, Profile::draw),
    (30, "history too short", 500, crash_after_loss),
    (31, "discard granularity not rounded to blocks", 500, Profile::draw),
    (32, "no new generation on a fresh disk", 500, Profile::draw),
    (33, "the source misses the end of a resync", 500, Profile::draw),
    (34, "loser of a split brain overwritten without a snapshot", 500, split_brains),
    (35, "overwritten before the snapshot is durable", 500, split_brains),
    (36, "a checkpoint is fetched without the writes that are under way", 5000, with_checkpoints),
    (37, "checkpoints outlive a failed flush", 5000, checkpoints_on_bad_disks),
    (38, "a disk is trusted without asking about the detached one", 100, both_disks_full),
    (39, "a Primary without a disk refuses the generation that was begun for it", 2000, disk_and_link_lost),
];

/// The mutants of the cluster manager, and of the replica under it.
const MANAGED: &[Planted<Cluster>] = &[
    (21, "a Primary goes on alone without asking anybody", 200, Cluster::draw),
    (22, "promotion before the predecessor's lease has ended", 200, takeovers),
    (40, "an invalidated copy is Inconsistent while it is in the in-sync set", 2000, Cluster::invalidating),
    (101, "replies without the record going on", 200, Cluster::draw),
    (102, "replies before the record goes on", 200, Cluster::draw),
    (103, "new generation before the record goes on", 200, Cluster::draw),
    (104, "entries of any version", 2000, Cluster::bad_disks),
    (105, "a replica that may count is not waited for", 500, |seed| with(seed, "Pair(Cut):500,Lag:300")),
    (106, "any replica is granted", 2000, Cluster::draw),
    (107, "a successor does not seal itself", 200, |seed| with(seed, "CutData:500,Isolate:800,Pause:800")),
    (108, "the seal is forgotten", 200, takeovers),
    (109, "an old holder's data is taken", 200, takeovers),
    (110, "a restarted daemon goes on with its grant", 200, Cluster::draw),
    (111, "the clock is read before the completions", 200, |seed| with(seed, "Pause:800,Isolate:2000")),
    (112, "the lease is counted from the answer", 200, |seed| with(seed, "Pause:600")),
    (113, "renewals answered without a majority", 500, takeovers),
    (114, "a new leader does not wait", 500, takeovers),
    (115, "another leader's judgement of a clock", 2000, takeovers),
    (116, "a lone replica writes without a lease", 200, |seed| with(seed, "CutData:300,Isolate:900")),
    (117, "the own failed disk still counts", 500, Cluster::draw),
    (118, "sessions live on in another tenure", 200, |seed| with(seed, "Move:500")),
    (119, "the voters are rewritten unarmed", 500, duels),
    (120, "a confirmation outlives its request", 200, duels),
    (121, "a learner is armed", 200, duels),
    (122, "the charter is not looked at", 200, duels),
    (123, "fencing shortens the lease", 200, takeovers),
    (124, "the address before serving", 200, Cluster::draw),
    (125, "a lock that does not wait for the kernel", 200, |seed| with(seed, "Pair(DiskStall):500,Kill:500")),
    (126, "the other one's claim on the disk is overlooked", 200, claims),
    (127, "a fence device is believed without its status", 200, fenced),
    (128, "a write is answered that a counted copy has refused", 2000, |seed| {
        with(seed, "Pair(Detach):400,Pair(DiskDeath):2000")
    }),
    (129, "a peer that is back in time is sent nothing again", 500, Cluster::flapping),
];

fn with(seed: u64, faults: &str) -> Cluster {
    Cluster::draw(seed).with_faults(faults)
}

/// A profile in which members lose the control network for longer than a lease, while replication continues.
fn takeovers(seed: u64) -> Cluster {
    Cluster { duration: 5 * SECOND, fences: false, ..with(seed, "Exclude:2000") }
}

/// A profile in which plans fence lost nodes.
fn fenced(seed: u64) -> Cluster {
    Cluster { fences: true, lies: false, duration: 4 * SECOND, ..with(seed, "Isolate:1000") }
}

/// Two voters with power fencing.
fn duels(seed: u64) -> Cluster {
    Cluster::pair(seed).with_faults("Isolate:2500,Kill:3000,CutControl:3000")
}

/// Two voters with a shared disk.
fn claims(seed: u64) -> Cluster {
    Cluster::with_disk(seed).with_faults("Isolate:2000,Pause:1500,CutControl:2000")
}

/// A profile in which nodes repeatedly crash just after losing their peer.
pub(crate) fn crash_after_loss(seed: u64) -> Profile {
    let mut profile = Profile::draw(seed);
    profile.faults.clear();
    for fault in [Fault::Cut, Fault::Kill, Fault::PowerLoss, Fault::Partition, Fault::Reckless] {
        profile.faults.insert(fault, 400 * MILLISECOND);
    }
    profile.horizon = 8 * SECOND;
    profile.load.gap = 3 * MILLISECOND;
    profile.load.read = 0;
    profile.down_max = 100 * MILLISECOND;
    profile
}

/// Both disks run full now and then, and the operator follows `why`.
fn both_disks_full(seed: u64) -> Profile {
    let mut profile = first_such(seed, |it| it.born_in_sync && it.load.sweep == 0 && it.features == u32::MAX);
    profile.faults = [(Fault::DiskFull, SECOND)].into();
    (profile.follows_advice, profile.both_disks_fail) = (true, true);
    (profile.horizon, profile.load.gap) = (10 * SECOND, 30 * MILLISECOND);
    profile
}

/// Connections are cut right after a disk is detached.
fn disk_and_link_lost(seed: u64) -> Profile {
    let mut profile = both_disks_full(seed);
    profile.faults = [(Fault::Detach, SECOND), (Fault::Cut, 2 * SECOND)].into();
    (profile.ambush, profile.ambushes_max) = (300, 32);
    profile
}

/// A profile with checkpoints, in which failing disks stay attached.
fn checkpoints_on_bad_disks(seed: u64) -> Profile {
    let mut profile = with_checkpoints(seed);
    profile.faults = [(Fault::DiskError, 100 * MILLISECOND)].into();
    profile.volume.on_io_error = OnIoError::PassOn;
    profile
}

fn with_checkpoints(seed: u64) -> Profile {
    (FIRST_AMONG_OURS + (seed << 16)..).map(Profile::of).find(|it| it.makes_checkpoints).expect("there are such")
}

/// Returns the first profile derived from `seed` that satisfies `is_such`.
fn first_such(seed: u64, is_such: fn(&Profile) -> bool) -> Profile {
    (seed << 16..).map(Profile::draw).find(is_such).expect("there are worlds of every kind")
}

/// A profile in which acknowledged writes queue at the peer's slow disk while the peer is promoted.
fn queued_at_peer(seed: u64) -> Profile {
    let mut profile = first_such(seed, |it| it.is_asynchronous() && it.load.sweep == 0);
    profile.faults = [(Fault::Kill, SECOND), (Fault::Cut, SECOND), (Fault::Reckless, 100 * MILLISECOND)].into();
    profile.disks.fill(DiskManner { latency_min: MILLISECOND, latency_max: 8 * MILLISECOND, tail: 100 });
    (profile.horizon, profile.load.gap) = (6 * SECOND, 10 * MILLISECOND);
    profile.load.hot.truncate(2);
    profile
}

/// A profile in which connections close with much data in transit.
fn hanging_up(seed: u64) -> Profile {
    let mut profile = first_such(seed, |it| it.wire.latency_min > 2 * MILLISECOND && it.load.sweep == 0);
    profile.faults = [(Fault::OneSocket, SECOND)].into();
    (profile.horizon, profile.load.gap) = (6 * SECOND, 5 * MILLISECOND);
    profile
}

/// A profile with resyncs of a few blocks, which are slow to finish and get interrupted.
fn short_resyncs(seed: u64) -> Profile {
    let mut profile = first_such(seed, |it| it.born_in_sync && it.load.sweep == 0 && it.handlers.is_empty());
    profile.faults = [(Fault::Cut, 500 * MILLISECOND)].into();
    profile.disks.fill(DiskManner { latency_min: 10 * MILLISECOND, latency_max: 30 * MILLISECOND, tail: 0 });
    (profile.horizon, profile.load.gap, profile.load.burst_max) = (10 * SECOND, 50 * MILLISECOND, 1);
    profile
}

/// A profile in which both nodes write a few blocks alone, and others later. There are no crashes, which would save
/// whole extents at once.
fn split_brains(seed: u64) -> Profile {
    let mut profile = first_such(seed, |it| it.born_in_sync && it.load.sweep == 0 && it.handlers.is_empty());
    profile.faults = [(Fault::Disconnect, 2 * SECOND), (Fault::Reckless, 300 * MILLISECOND)].into();
    profile.load.hot = (0..100).map(|place| place * 16).collect();
    (profile.horizon, profile.load.gap, profile.load.burst_max) = (10 * SECOND, 100 * MILLISECOND, 2);
    profile
}

/// A profile that writes more extents than the activity log has slots.
fn sweeping(seed: u64) -> Profile {
    first_such(seed, |it| it.load.sweep > 0)
}

/// A profile with constant activity log writes and power failures.
fn torn_logs(seed: u64) -> Profile {
    let mut profile = first_such(seed, |it| it.load.sweep > 0 && it.disks[0].latency_min > MILLISECOND / 2);
    profile.faults = [(Fault::SitePowerLoss, 2 * SECOND)].into();
    profile
}

/// Runs mutant `number` in a child process. Returns the first failing seed and the violated invariant.
fn search(number: u32) -> Option<(u64, String)> {
    let mut command = Command::new(std::env::current_exe().expect("the test program"));
    command.args(["mutants::search_for_one_mutant", "--exact", "--nocapture"]).env("MUTANT", number.to_string());
    let text = String::from_utf8(command.output().expect("the test program runs").stdout).expect("it prints text");
    let (seed, law) = text.lines().find_map(|line| line.strip_prefix("FOUND "))?.split_once(' ')?;
    Some((seed.parse().ok()?, law.to_owned()))
}

/// Prints a table row for each mutant. Returns those that were not found, or whose seed also fails without the mutant.
fn missed<World>(planted: &[Planted<World>], run: fn(World, bool) -> Outcome) -> Vec<u32> {
    let only = setting("SHIMAI_SIM_MUTANT");
    let mut missed = Vec::new();
    for &(number, what, seeds, draw) in planted.iter().filter(|it| only.is_none_or(|only| only == u64::from(it.0))) {
        match search(number).map(|(seed, law)| (seed, law, run(draw(seed), false).failure)) {
            Some((seed, law, None)) => {
                println!("| {number} | {what} | {law} | {seed} | {seeds} |");
                continue;
            }
            Some((seed, _, Some(failure))) => {
                println!("{number} {what}: seed {seed} fails without it, too: {failure:?}")
            }
            None => println!("{number} {what}: not found in {seeds} seeds"),
        }
        missed.push(number);
    }
    missed
}

#[test]
fn every_mutant_is_found() {
    let missed = [missed(PLANTED, run), missed(MANAGED, cluster::runner::run)].concat();
    assert!(missed.is_empty(), "not as expected: {missed:?}");
}

fn look_for<World>(planted: &[Planted<World>], run: fn(World, bool) -> Outcome) {
    let Some(&(.., seeds, draw)) = planted.iter().find(|it| setting("MUTANT") == Some(it.0.into())) else { return };
    if let Some((seed, failure)) = run_each(1, seeds, |seed| run(draw(seed), false), 1).failures.first() {
        println!("\nFOUND {seed} {}\n{}", failure.law, failure.what);
    }
}

/// Run by `every_mutant_is_found`.
#[test]
fn search_for_one_mutant() {
    look_for(PLANTED, run);
    look_for(MANAGED, cluster::runner::run);
}
