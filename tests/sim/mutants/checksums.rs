//! The mutants of the block checksums. The pair's simulator and that of several copies must each find all of them.
//!
//! The layer's unit tests find the others: 310 needs two faults and a crash, 319 and 322 need the engine, and 318, 323 and 324 a
//! fault at one exact operation.

use shimai::model::mutants::Mutant;

use super::MutantCase;
use crate::checksums::Mode;
use crate::checksums::rounds::Round;
use crate::multi_copy::profile::{self as copies, Features};
use crate::profile::{Fault, Profile, SECOND};

/// The profiles of one simulator in which these mutants show.
pub(super) trait Profiles {
    fn only(seed: u64, round: Round) -> Self;
    fn with_older_software(seed: u64) -> Self;
    fn with_growth(seed: u64) -> Self;
}

pub(super) fn cases<P: Profiles>() -> Vec<MutantCase<P>> {
    vec![
        (Mutant::OpenNotDurable, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::WriteBeforeOpen, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::CloseBeforeDataFlush, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::CloseBeforeTableFlush, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::CloseDuringWrite, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::SureAfterCrash, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::RecomputeAfterCrash, 1000, |seed| P::only(seed, Round::RotAtRest)),
        (Mutant::HintsNeverUpgraded, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::NoSecondRead, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::NoRegionDigest, 1000, |seed| P::only(seed, Round::Separated)),
        (Mutant::BadNotDurable, 1000, |seed| P::only(seed, Round::RotAndCrashes)),
        (Mutant::LeaveBadLazily, 1000, |seed| P::only(seed, Round::RotAndCrashes)),
        (Mutant::LeaveBadBeforeData, 1000, |seed| P::only(seed, Round::RotAndCrashes)),
        (Mutant::HealingWriteWithoutFua, 1000, |seed| P::only(seed, Round::RotAtRest)),
        (Mutant::PartialWriteUnchecked, 1000, |seed| P::only(seed, Round::OneFault)),
        (Mutant::PartialWriteKeepsCrc, 1000, |seed| P::only(seed, Round::Separated)),
        (Mutant::TrimKeepsEntries, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::SnapshotStaysOpen, 1000, |seed| P::only(seed, Round::Detach)),
        (Mutant::GrowDropsChange, 1000, P::with_growth),
        (Mutant::HintHealsFromAnyCopy, 1000, |seed| P::only(seed, Round::Crashes)),
        (Mutant::HealFromMarkedCopy, 1000, |seed| P::only(seed, Round::Separated)),
        (Mutant::NoCrashWitness, 1000, |seed| P::only(seed, Round::RotAtRest)),
        (Mutant::NoHealByChecksum, 1000, |seed| P::only(seed, Round::RotBeforeResync)),
        (Mutant::ServedHintStays, 1000, |seed| P::only(seed, Round::RotWithoutWitness)),
        (Mutant::ServedBlockBecomesSure, 1000, |seed| P::only(seed, Round::RotWithoutChecksum)),
        (Mutant::ResyncUnchecked, 1000, |seed| P::only(seed, Round::Separated)),
        (Mutant::ResyncSkipsBadBlock, 1000, |seed| P::only(seed, Round::Separated)),
        (Mutant::HealWithoutLock, 1000, |seed| P::only(seed, Round::OneFault)),
        (Mutant::OlderSoftwareKeepsAnchor, 1000, P::with_older_software),
    ]
}

/// A small and busy pair with one kind of fault.
fn pair(seed: u64, fault: Fault) -> Profile {
    let mut profile =
        super::first_matching(seed, |it| it.starts_in_sync && it.device_bytes[0] < 2 << 20 && it.external.is_none());
    (profile.faults, profile.grows) = ([(fault, SECOND)].into(), None);
    (profile.horizon, profile.load.gap, profile.down_max) = (4 * SECOND, SECOND / 50, SECOND / 10);
    profile
}

impl Profiles for Profile {
    fn only(seed: u64, round: Round) -> Self {
        Self::rounds(seed, Some(round))
    }

    fn with_older_software(seed: u64) -> Self {
        pair(seed, Fault::Kill).with_checksums(Mode::Intermittent)
    }

    fn with_growth(seed: u64) -> Self {
        Self { grows: Some(SECOND / 2), ..pair(seed, Fault::Stall) }.with_checksums(Mode::Intact)
    }
}

impl Profiles for copies::Profile {
    fn only(seed: u64, round: Round) -> Self {
        Self::rounds(seed, Some(round))
    }

    fn with_older_software(seed: u64) -> Self {
        Self::draw(seed, Features::default()).with_many(&[copies::Fault::Kill]).with_checksums(Mode::Intermittent)
    }

    fn with_growth(seed: u64) -> Self {
        Self::growing(seed).with_faults(&[copies::Fault::Grow]).with_checksums(Mode::Intact)
    }
}
