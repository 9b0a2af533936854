//! Tests the simulator itself: each mutant (a deliberate bug) must be found within its seed budget, by a run that
//! passes without it.
//!
//! Run `cargo test --release --features mutants --test sim every_mutant_is_found -- --nocapture`;
//! `SHIMAI_SIM_MUTANT=n` selects one mutant. Each runs in its own process, because the mutant's number is read only
//! once.

mod checksums;

use std::process::Command;
use std::time::Duration;

use shimai_model::mutants::Mutant;
use shimai_replica::settings::OnIoError;

use crate::cluster::{self, faults::Profile as Cluster};
use crate::multi_copy;
use crate::profile::{DiskLatency, FIRST_WITH_EXTENSIONS, Fault, MILLISECOND, Profile, SECOND};
use crate::runner::{Outcome, env_number, run, run_each};
use crate::scenarios::{damaged_metadata, stale};

/// A mutant, its seed budget and the profile generator that finds it.
pub(crate) type MutantCase<P> = (Mutant, u64, fn(u64) -> P);

const METADATA_MUTANTS: &[MutantCase<u64>] = &[
    (Mutant::IgnoreSuperblockCopy, 4, |seed| seed),
    (Mutant::IgnoreBitmapChecksum, 4, |seed| seed),
    (Mutant::IgnoreIdleBitmapChecksum, 1, |_| damaged_metadata::AFTER_POWER_LOSS),
];

const KERNEL_PEER_MUTANTS: &[MutantCase<u64>] = &[(Mutant::RetransmitToKernelPeer, 1, |seed| seed)];

const REVERTED_DISK_MUTANTS: &[MutantCase<u64>] = &[(Mutant::IgnoreRecordedDiskVersion, 2, |seed| seed)];

const FORWARDING_MUTANTS: &[MutantCase<u64>] = &[
    (Mutant::GateAdmitsReplacedAttachment, 300, |seed| seed),
    (Mutant::GateSkipsDrain, 300, |seed| seed),
    (Mutant::GateKeepsAbandonedConnection, 300, |seed| seed),
];

const REPLICA_MUTANTS: &[MutantCase<Profile>] = &[
    (Mutant::WriteWithoutActivityRecord, 20, Profile::draw),
    (Mutant::ActivityRecordNotFlushed, 51, Profile::draw),
    (Mutant::EvictBeforeBitmapDurable, 20, many_extents),
    (Mutant::RetireExtentsWithoutFlush, 200, retiring_extents),
    (Mutant::RetireExtentsBeforeBitmap, 200, retiring_extents),
    (Mutant::ClearBitBeforeAck, 20, Profile::draw),
    (Mutant::AckProtocolCOnReceipt, 20, Profile::draw),
    (Mutant::NoGenerationAfterPeerLoss, 20, Profile::draw),
    (Mutant::ReplyBeforeGenerationDurable, 5000, crash_after_loss),
    (Mutant::MarkOnlyUnackedWrites, 230, Profile::draw),
    (Mutant::BitmapsNotMerged, 65, Profile::draw),
    (Mutant::IgnoreCrashedPrimary, 46, Profile::draw),
    (Mutant::SkipActivityLogReplay, 20, Profile::draw),
    (Mutant::TargetNotInconsistentFirst, 353, Profile::draw),
    (Mutant::TargetKeepsGeneration, 24, Profile::draw),
    (Mutant::ResyncWithoutRangeLock, 500, Profile::draw),
    (Mutant::ConcurrentPeerWritesToOneBlock, 500, queued_at_peer),
    (Mutant::ClearBitsBeforeResyncFlush, 500, Profile::draw),
    (Mutant::BarrierAckWithoutFlush, 20, Profile::draw),
    (Mutant::FlushSkipsLocalDisk, 418, Profile::draw),
    (Mutant::AcceptOldConnectionBytes, 500, closing_connections),
    (Mutant::SyncUnknownGeneration, 500, crash_after_loss),
    (Mutant::AcceptTornActivityRecord, 1000, torn_logs),
    (Mutant::MetadataWithoutPreflush, 500, Profile::draw),
    (Mutant::LeakExtentOnEarlyBarrierAck, 500, Profile::draw),
    (Mutant::PromoteWithQueuedPeerWrites, 500, queued_at_peer),
    (Mutant::KeepGenerationAfterTargetLoss, 500, short_resyncs),
    (Mutant::FlushSkipsPeer, 500, Profile::draw),
    (Mutant::TargetOmitsResyncUuid, 20, Profile::draw),
    (Mutant::ShortGenerationHistory, 500, crash_after_loss),
    (Mutant::DiscardGranularityNotRounded, 500, Profile::draw),
    (Mutant::NoGenerationOnFreshDisk, 500, Profile::draw),
    (Mutant::SourceMissesResyncEnd, 500, Profile::draw),
    (Mutant::OverwriteWithoutSnapshot, 500, split_brains),
    (Mutant::OverwriteBeforeSnapshotDurable, 500, split_brains),
    (Mutant::CheckpointOmitsWritesInFlight, 5000, with_checkpoints),
    (Mutant::CheckpointsSurviveFailedFlush, 5000, checkpoints_on_bad_disks),
    (Mutant::IgnoreDetachedDisk, 100, both_disks_full),
    (Mutant::DisklessPrimaryRefusesGeneration, 2000, disk_and_link_lost),
    (Mutant::FlushConfirmsLaterEpochs, 500, unordered_writes),
    (Mutant::UnorderedWritesInEveryProtocol, 200, asynchronous_with_barrier_delay),
    (Mutant::FlushSkipsClosedEpochs, 200, unordered_writes),
    (Mutant::ResumeWithoutPeer, 500, crate::device::contested),
    (Mutant::ResumeAfterPeerWasPrimary, 2000, crate::device::contested),
    (Mutant::ResumeAsResyncTarget, 500, crate::device::contested),
    (Mutant::ResumeBeforePromotion, 50, crate::device::contested),
    (Mutant::ResumeWithoutEveryWrite, 5000, crate::device::failing_disks),
    (Mutant::CopyMessageInPair, 20, Profile::draw),
    (Mutant::PeerGrowsWithoutZeroing, 200, zeroed_growth),
];

fn zeroed_growth(seed: u64) -> Profile {
    let mut profiles = (crate::profile::FIRST_ANY_STATE + (seed << 8)..).map(Profile::from_seed);
    profiles.find(|profile| profile.has_automatic_resync && profile.grows.is_some()).expect("some profile fits")
}

/// The mutants of the cluster manager, and of the replica under it.
const CLUSTER_MUTANTS: &[MutantCase<Cluster>] = &[
    (Mutant::ContinueAloneWithoutGrant, 200, Cluster::generate),
    (Mutant::PromoteBeforeLeaseEnds, 200, takeovers),
    (Mutant::LearnersConfirmLeader, 40, Cluster::with_learners),
    (Mutant::LostVoterKeepsVote, 4, Cluster::with_learners),
    (Mutant::VotersIgnoreZones, 4, Cluster::with_learners),
    (Mutant::InvalidateInSyncCopy, 2000, Cluster::invalidating),
    (Mutant::ReplyWithoutRecordUpdate, 200, Cluster::generate),
    (Mutant::ReplyBeforeRecordUpdate, 200, Cluster::generate),
    (Mutant::GenerationBeforeRecordUpdate, 200, Cluster::generate),
    (Mutant::AcceptAnyRecordVersion, 2000, Cluster::bad_disks),
    (Mutant::IgnoreJoiningReplica, 500, |seed| with_faults(seed, "Pair(Cut):500,Lag:300")),
    (Mutant::GrantToAnyReplica, 2000, Cluster::generate),
    (Mutant::SuccessorSkipsSeal, 200, |seed| with_faults(seed, "CutData:500,Isolate:800,Pause:800")),
    (Mutant::ForgetSeal, 200, reconnecting_old_holder),
    (Mutant::AcceptOldHolderData, 200, reconnecting_old_holder),
    (Mutant::RestartKeepsGrant, 200, Cluster::generate),
    (Mutant::ReadClockBeforeCompletions, 200, |seed| with_faults(seed, "Pause:800,Isolate:2000")),
    (Mutant::LeaseStartsAtReply, 200, |seed| with_faults(seed, "Pause:600")),
    (Mutant::RenewWithoutMajority, 500, takeovers),
    (Mutant::NewLeaderSkipsLeaseWait, 500, takeovers),
    (Mutant::TrustOtherLeadersClock, 2000, takeovers),
    (Mutant::LoneReplicaIgnoresLease, 200, |seed| with_faults(seed, "CutData:300,Isolate:900")),
    (Mutant::ReadWithoutConfirmation, 20, Cluster::stopped_clocks),
    (Mutant::FailedLocalDiskStaysInSync, 500, Cluster::generate),
    (Mutant::ReattachedDiskTakesOver, 20, Cluster::secondary_losing_its_cache),
    (Mutant::DisklessPrimaryRefusesInterim, 20, Cluster::primary_losing_disk_and_link),
    (Mutant::LastCopyCannotReturn, 20, Cluster::primary_losing_disk_and_link),
    (Mutant::SessionsSurviveTenure, 200, |seed| with_faults(seed, "Move:500")),
    (Mutant::RewriteVotersUnarmed, 500, two_node_fencing),
    (Mutant::ConfirmationOutlivesRequest, 200, two_node_fencing),
    (Mutant::ArmLearner, 200, two_node_fencing),
    (Mutant::IgnoreMembershipEpoch, 200, two_node_fencing),
    (Mutant::FencingShortensLease, 200, takeovers),
    (Mutant::AddressBeforeServing, 200, Cluster::generate),
    (Mutant::DiskLockIgnoresPendingIo, 200, |seed| with_faults(seed, "Pair(DiskStall):500,Kill:500")),
    (Mutant::KeepFaultyPrimaryDisk, 30, Cluster::faulty_disks),
    (Mutant::DetachNeededDisk, 30, Cluster::faulty_disks),
    (Mutant::UnlockDiskWithAbandonedWrites, 30, Cluster::faulty_disks),
    (Mutant::WaitForHungDisk, 30, Cluster::faulty_disks),
    (Mutant::IgnorePeerDiskClaim, 200, two_node_disk),
    (Mutant::TrustFenceWithoutStatus, 200, fenced),
    (Mutant::ReplyAfterInSyncCopyRefused, 2000, |seed| with_faults(seed, "Pair(Detach):400,Pair(DiskDeath):2000")),
    (Mutant::NoRetransmitAfterReconnect, 500, Cluster::flapping),
    (Mutant::AttachmentPinsNothing, 100, |seed| Cluster::attaching(3 * seed)),
    (Mutant::AttachmentOutlivesGrant, 100, |seed| Cluster::attaching(3 * seed + 1)),
    (Mutant::LateEntryRestoresAttachment, 2000, |seed| Cluster::attaching(3 * seed + 1)),
    (Mutant::LateDemotionOfAttachedVolume, 500, |seed| Cluster::attaching(3 * seed)),
    (Mutant::AttachmentAttractsNoRole, 30, Cluster::attaching),
    (Mutant::OutageEndsSessions, 100, Cluster::outages),
    (Mutant::OutageWaitNeverEnds, 100, Cluster::outages),
    (Mutant::OutageKeepsRemoteClients, 100, Cluster::outages),
    (Mutant::OutageLosesLateNode, 100, Cluster::outages),
    (Mutant::ShortenWaitAtOnce, 200, takeovers_while_timeouts_change),
    (Mutant::SettleBeforeLongLeaseEnds, 200, takeovers_while_timeouts_change),
    (Mutant::RetransmitOverwrittenData, 1000, |seed| Cluster::flapping(2 * seed + 1)),
    (Mutant::ContinueTenureAfterOtherHolder, 500, |seed| {
        Cluster::replacing(seed).with_faults("Replace:100000,Kill:2500,Move:1000")
    }),
];

fn with_faults(seed: u64, faults: &str) -> Cluster {
    Cluster::generate(seed).with_faults(faults)
}

/// A profile in which members lose the control network for longer than a lease, while replication continues.
fn takeovers(seed: u64) -> Cluster {
    Cluster { duration: 5 * SECOND, fences: false, ..with_faults(seed, "Exclude:2000") }
}

fn takeovers_while_timeouts_change(seed: u64) -> Cluster {
    Cluster { horizon: 20 * SECOND, ..takeovers(seed).with_faults("ChangeTimeouts:2000,Exclude:3000") }
}

/// A profile in which a holder that has not learned of its successor connects to it. Exclusions are rare, because the other two
/// members need their quorum to grant the successor.
fn reconnecting_old_holder(seed: u64) -> Cluster {
    takeovers(seed).with_faults("Exclude:4000,Pair(Cut):500")
}

/// A profile in which plans fence lost nodes.
fn fenced(seed: u64) -> Cluster {
    Cluster { fences: true, switch_always_confirms: false, duration: 4 * SECOND, ..with_faults(seed, "Isolate:1000") }
}

/// Two voters with power fencing.
fn two_node_fencing(seed: u64) -> Cluster {
    Cluster::pair(seed).with_faults("Isolate:2500,Kill:3000,CutControl:3000")
}

/// Two voters with a shared disk.
fn two_node_disk(seed: u64) -> Cluster {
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
    let mut profile = first_matching(seed, |it| it.starts_in_sync && it.load.sweep == 0 && it.features == u32::MAX);
    profile.faults = [(Fault::DiskFull, SECOND)].into();
    (profile.follows_advice, profile.both_disks_fail) = (true, true);
    (profile.horizon, profile.load.gap) = (10 * SECOND, 30 * MILLISECOND);
    profile
}

/// Connections are cut right after a disk is detached.
fn disk_and_link_lost(seed: u64) -> Profile {
    let mut profile = both_disks_full(seed);
    profile.faults = [(Fault::Detach, SECOND), (Fault::Cut, 2 * SECOND)].into();
    (profile.trigger_per_mille, profile.triggered_faults_max) = (300, 32);
    profile
}

/// A profile with protocol C, unordered writes and frequent flushes.
fn unordered_writes(seed: u64) -> Profile {
    let mut profile = first_matching(seed, |it| !it.is_asynchronous() && it.load.sweep == 0 && it.features == u32::MAX);
    (profile.peer.barrier_delay, profile.load.flush) = (Duration::from_millis(10), 300);
    profile
}

/// A profile in which only the protocol rules out unordered writes.
fn asynchronous_with_barrier_delay(seed: u64) -> Profile {
    let mut profile = first_matching(seed, |it| it.is_asynchronous() && it.load.sweep == 0 && it.features == u32::MAX);
    profile.peer.barrier_delay = Duration::from_millis(10);
    (profile.horizon, profile.load.gap) = (2 * SECOND, 2 * MILLISECOND);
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
    (FIRST_WITH_EXTENSIONS + (seed << 16)..)
        .map(Profile::from_seed)
        .find(|it| it.makes_checkpoints)
        .expect("a profile makes checkpoints")
}

/// Returns the first profile derived from `seed` that satisfies `predicate`.
fn first_matching(seed: u64, predicate: fn(&Profile) -> bool) -> Profile {
    (seed << 16..).map(Profile::draw).find(predicate).expect("every kind of profile can be drawn")
}

/// A profile in which acknowledged writes queue at the peer's slow disk while the peer is promoted.
fn queued_at_peer(seed: u64) -> Profile {
    let mut profile = first_matching(seed, |it| it.is_asynchronous() && it.load.sweep == 0);
    profile.faults = [(Fault::Kill, SECOND), (Fault::Cut, SECOND), (Fault::Reckless, 100 * MILLISECOND)].into();
    profile.disks.fill(DiskLatency { latency_min: MILLISECOND, latency_max: 8 * MILLISECOND, tail: 100 });
    (profile.horizon, profile.load.gap) = (6 * SECOND, 10 * MILLISECOND);
    profile.load.hot.truncate(2);
    profile
}

/// A profile in which connections close with much data in transit.
fn closing_connections(seed: u64) -> Profile {
    let mut profile = first_matching(seed, |it| it.wire.latency_min > 2 * MILLISECOND && it.load.sweep == 0);
    profile.faults = [(Fault::OneSocket, SECOND)].into();
    (profile.horizon, profile.load.gap) = (6 * SECOND, 5 * MILLISECOND);
    profile
}

/// A profile with resyncs of a few blocks, which are slow to finish and get interrupted.
fn short_resyncs(seed: u64) -> Profile {
    let mut profile = first_matching(seed, |it| it.starts_in_sync && it.load.sweep == 0 && it.handlers.is_empty());
    profile.faults = [(Fault::Cut, 500 * MILLISECOND)].into();
    profile.disks.fill(DiskLatency { latency_min: 10 * MILLISECOND, latency_max: 30 * MILLISECOND, tail: 0 });
    (profile.horizon, profile.load.gap, profile.load.burst_max) = (10 * SECOND, 50 * MILLISECOND, 1);
    profile
}

/// A profile in which both nodes write a few blocks alone, and others later. There are no crashes, which would save
/// whole extents at once.
fn split_brains(seed: u64) -> Profile {
    let mut profile = first_matching(seed, |it| it.starts_in_sync && it.load.sweep == 0 && it.handlers.is_empty());
    profile.faults = [(Fault::Disconnect, 2 * SECOND), (Fault::Reckless, 300 * MILLISECOND)].into();
    profile.load.hot = (0..100).map(|place| place * 16).collect();
    (profile.horizon, profile.load.gap, profile.load.burst_max) = (10 * SECOND, 100 * MILLISECOND, 2);
    profile
}

/// A profile that writes more extents than the activity log has slots.
fn many_extents(seed: u64) -> Profile {
    first_matching(seed, |it| it.load.sweep > 0)
}

/// A profile whose activity log retires extents after a few milliseconds.
fn retiring_extents(seed: u64) -> Profile {
    Profile { log_scale: Some((Duration::from_millis(5), 67)), ..Profile::draw(seed) }
}

/// A profile with constant activity log writes and power failures.
fn torn_logs(seed: u64) -> Profile {
    let mut profile = first_matching(seed, |it| it.load.sweep > 0 && it.disks[0].latency_min > MILLISECOND / 2);
    profile.faults = [(Fault::SitePowerLoss, 2 * SECOND)].into();
    profile
}

/// Runs mutant `number` in a child process, in the simulator of `P`. Returns the first failing seed and the violated invariant.
fn search<P>(number: u32) -> Option<(u64, String)> {
    let mut command = Command::new(std::env::current_exe().expect("the path of the test program is known"));
    command.args(["mutants::search_for_one_mutant", "--exact", "--nocapture"]).env("MUTANT", number.to_string());
    command.env("SHIMAI_SIM_PROFILE", std::any::type_name::<P>());
    let text = String::from_utf8(command.output().expect("the test program runs").stdout).expect("it prints text");
    let (seed, invariant) = text.lines().find_map(|line| line.strip_prefix("FOUND "))?.split_once(' ')?;
    Some((seed.parse().ok()?, invariant.to_owned()))
}

/// Prints a table row for each mutant. Returns those that were not found, or whose seed also fails without the mutant.
fn missed<P>(cases: &[MutantCase<P>], run: fn(P, bool) -> Outcome) -> Vec<u32> {
    let only = env_number("SHIMAI_SIM_MUTANT");
    let mut missed = Vec::new();
    for &(mutant, seeds, generate) in cases.iter().filter(|it| only.is_none_or(|only| only == it.0 as u64)) {
        let number = mutant as u32;
        match search::<P>(number).map(|(seed, invariant)| (seed, invariant, run(generate(seed), false).failure)) {
            Some((seed, invariant, None)) => {
                println!("| {number} | {mutant:?} | {invariant} | {seed} | {seeds} |");
                continue;
            }
            Some((seed, _, Some(failure))) => {
                println!("{number} {mutant:?}: seed {seed} fails without it, too: {failure:?}")
            }
            None => println!("{number} {mutant:?}: not found in {seeds} seeds"),
        }
        missed.push(number);
    }
    missed
}

#[cfg_attr(feature = "mutants", test)]
#[cfg_attr(not(feature = "mutants"), expect(dead_code, reason = "it needs the mutants"))]
fn every_mutant_is_found() {
    let missed = [
        missed(REPLICA_MUTANTS, run),
        missed(METADATA_MUTANTS, damaged_metadata::run),
        missed(KERNEL_PEER_MUTANTS, stale::run_with_promoted_kernel_peer),
        missed(&checksums::cases(), run),
        missed(&checksums::cases(), multi_copy::runner::run),
        missed(checksums::PAIR_CASES, run),
        missed(FORWARDING_MUTANTS, crate::forwarding::run),
        missed(CLUSTER_MUTANTS, cluster::runner::run),
        missed(REVERTED_DISK_MUTANTS, cluster::reverted_disks::run_with_reverted_disk),
        missed(multi_copy::mutants::MUTANTS, multi_copy::runner::run),
        missed(multi_copy::mutants::STEP_MUTANTS, multi_copy::serial_steps::run),
    ]
    .concat();
    assert!(missed.is_empty(), "not as expected: {missed:?}");
}

fn search_seeds<P>(cases: &[MutantCase<P>], run: fn(P, bool) -> Outcome) {
    if std::env::var("SHIMAI_SIM_PROFILE").is_ok_and(|name| name != std::any::type_name::<P>()) {
        return;
    }
    let Some(&(.., seeds, generate)) = cases.iter().find(|it| env_number("MUTANT") == Some(it.0 as u64)) else {
        return;
    };
    if let Some((seed, failure)) = run_each(1, seeds, |seed| run(generate(seed), false), 1).failures.first() {
        println!("\nFOUND {seed} {}\n{}", failure.invariant, failure.what);
    }
}

/// Run by `every_mutant_is_found`.
#[cfg_attr(feature = "mutants", test)]
#[cfg_attr(not(feature = "mutants"), expect(dead_code, reason = "it needs the mutants"))]
fn search_for_one_mutant() {
    search_seeds(REPLICA_MUTANTS, run);
    search_seeds(METADATA_MUTANTS, damaged_metadata::run);
    search_seeds(KERNEL_PEER_MUTANTS, stale::run_with_promoted_kernel_peer);
    search_seeds(&checksums::cases(), run);
    search_seeds(&checksums::cases(), multi_copy::runner::run);
    search_seeds(checksums::PAIR_CASES, run);
    search_seeds(FORWARDING_MUTANTS, crate::forwarding::run);
    search_seeds(CLUSTER_MUTANTS, cluster::runner::run);
    search_seeds(REVERTED_DISK_MUTANTS, cluster::reverted_disks::run_with_reverted_disk);
    search_seeds(multi_copy::mutants::MUTANTS, multi_copy::runner::run);
    search_seeds(multi_copy::mutants::STEP_MUTANTS, multi_copy::serial_steps::run);
}
