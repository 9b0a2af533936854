//! The mutants of the block checksums.
//!
//! The layer's unit tests find the others: 310 needs two faults and a crash, 319 and 322 need the engine, and 318, 323, 324 and
//! 445 to 447 a fault or a write at one exact operation. A scrub repairs what 321 loses.

use shimai_model::mutants::Mutant;

use super::MutantCase;
use crate::checksums::Mode;
use crate::checksums::rounds::Round;
use crate::multi_copy::profile as copies;
use crate::profile::{Fault, Profile, SECOND};

/// The profiles of one simulator in which these mutants show.
pub(super) trait Profiles {
    fn only(seed: u64, round: Round) -> Self;
}

/// The mutants that both simulators must find.
pub(super) fn cases<P: Profiles>() -> Vec<MutantCase<P>> {
    vec![
        (Mutant::OpenNotDurable, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::CloseBeforeDataFlush, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::CloseBeforeTableFlush, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::SureAfterCrash, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::RecomputeAfterCrash, 1000, |seed| P::only(seed, Round::RotAtRest)),
        (Mutant::HintsNeverUpgraded, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::NoSecondRead, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::NoRegionDigest, 1000, |seed| P::only(seed, Round::Separated)),
        (Mutant::BadNotDurable, 1000, |seed| P::only(seed, Round::RotAndCrashes)),
        (Mutant::LeaveBadLazily, 1000, |seed| P::only(seed, Round::RotAndCrashes)),
        (Mutant::HealingWriteWithoutFua, 1000, |seed| P::only(seed, Round::RotAtRest)),
        (Mutant::PartialWriteUnchecked, 1000, |seed| P::only(seed, Round::OneFault)),
        (Mutant::PartialWriteKeepsCrc, 1000, |seed| P::only(seed, Round::Separated)),
        (Mutant::TrimKeepsEntries, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::SnapshotStaysOpen, 1000, |seed| P::only(seed, Round::Detach)),
        (Mutant::HealFromMarkedCopy, 1000, |seed| P::only(seed, Round::Separated)),
        (Mutant::NoCrashWitness, 1000, |seed| P::only(seed, Round::RotAtRest)),
        (Mutant::NoHealByChecksum, 1000, |seed| P::only(seed, Round::RotBeforeResync)),
        (Mutant::ServedBlockBecomesSure, 1000, |seed| P::only(seed, Round::RotWithoutChecksum)),
        (Mutant::ResyncUnchecked, 1000, |seed| P::only(seed, Round::Separated)),
        (Mutant::ResyncSkipsBadBlock, 1000, |seed| P::only(seed, Round::Separated)),
        (Mutant::HealWithoutLock, 1000, |seed| P::only(seed, Round::OneFault)),
        (Mutant::UnreadableBlockFailsDisk, 1000, |seed| P::only(seed, Round::UnreadableEverywhere)),
        (Mutant::PartialWriteBeforeHealing, 1000, |seed| P::only(seed, Round::PartialWrite)),
    ]
}

/// The mutants that need many rounds, which cost far less in a pair.
pub(super) const PAIR_CASES: &[MutantCase<Profile>] = &[
    (Mutant::WriteBeforeOpen, 1000, |seed| Profile::only(seed, Round::Crashes)),
    (Mutant::CloseDuringWrite, 1000, |seed| Profile::only(seed, Round::Crashes)),
    (Mutant::LeaveBadBeforeData, 1000, |seed| Profile::only(seed, Round::RotAndCrashes)),
    (Mutant::HintHealsFromAnyCopy, 1000, |seed| Profile::only(seed, Round::Crashes)),
    (Mutant::HintHealsAfterFlush, 1000, |seed| Profile::only(seed, Round::FlushAfterCrash)),
    (Mutant::ServedHintStays, 1000, |seed| Profile::only(seed, Round::RotWithoutWitness)),
    (Mutant::OlderSoftwareKeepsAnchor, 1000, changing_releases),
];

/// A small and busy pair whose daemons restart, sometimes as a release without checksums.
fn changing_releases(seed: u64) -> Profile {
    let mut profile =
        super::first_matching(seed, |it| it.starts_in_sync && it.device_bytes[0] < 2 << 20 && it.external.is_none());
    (profile.faults, profile.grows) = ([(Fault::Kill, SECOND)].into(), None);
    (profile.horizon, profile.load.gap, profile.down_max) = (4 * SECOND, SECOND / 50, SECOND / 10);
    profile.with_checksums(Mode::Intermittent)
}

impl Profiles for Profile {
    fn only(seed: u64, round: Round) -> Self {
        Self::rounds(seed, Some(round))
    }
}

impl Profiles for copies::Profile {
    fn only(seed: u64, round: Round) -> Self {
        Self::rounds(seed, Some(round))
    }
}
