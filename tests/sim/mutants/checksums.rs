//! The mutants of the block checksums. The pair's simulator and that of several copies must each find all of them.
//!
//! Mutants 318, 319 and 322 need a hole query, a `checksum-disk` or zeroes at one exact place, and are left to the layer's unit tests.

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
    fn with_disk_errors(seed: u64) -> Self;
    fn with_growth(seed: u64) -> Self;
}

pub(super) fn cases<P: Profiles>() -> Vec<MutantCase<P>> {
    vec![
        (Mutant::OpenNotDurable, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::WriteBeforeOpen, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::CloseBeforeDataFlush, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::CloseBeforeTableFlush, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::CloseDuringWrite, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::SureAfterCrash, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::RecomputeAfterCrash, 300, |seed| P::only(seed, Round::RotAtRest)),
        (Mutant::HintsNeverUpgraded, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::NoSecondRead, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::NoRegionDigest, 300, |seed| P::only(seed, Round::Separated)),
        (Mutant::NoDigestForHints, 300, |seed| P::only(seed, Round::LostEntryAndCrashes)),
        (Mutant::BadNotDurable, 300, |seed| P::only(seed, Round::RotAndCrashes)),
        (Mutant::LeaveBadLazily, 300, |seed| P::only(seed, Round::RotAndCrashes)),
        (Mutant::LeaveBadBeforeData, 300, |seed| P::only(seed, Round::RotAndCrashes)),
        (Mutant::HealingWriteWithoutFua, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::PartialWriteUnchecked, 300, |seed| P::only(seed, Round::OneFault)),
        (Mutant::PartialWriteKeepsCrc, 300, |seed| P::only(seed, Round::Separated)),
        (Mutant::TrimKeepsEntries, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::SnapshotStaysOpen, 300, |seed| P::only(seed, Round::Separated)),
        (Mutant::GrowDropsChange, 300, P::with_growth),
        (Mutant::SureAfterFailedWrite, 300, P::with_disk_errors),
        (Mutant::SureAfterFailedFlush, 300, P::with_disk_errors),
        (Mutant::HintHealsFromAnyCopy, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::HealFromMarkedCopy, 300, |seed| P::only(seed, Round::Separated)),
        (Mutant::NoCrashWitness, 300, |seed| P::only(seed, Round::RotAtRest)),
        (Mutant::NoHealByChecksum, 300, |seed| P::only(seed, Round::RotBeforeResync)),
        (Mutant::ServedHintStays, 300, |seed| P::only(seed, Round::Crashes)),
        (Mutant::ServedBlockBecomesSure, 300, |seed| P::only(seed, Round::RotWithoutChecksum)),
        (Mutant::ResyncUnchecked, 300, |seed| P::only(seed, Round::Separated)),
        (Mutant::ResyncSkipsBadBlock, 300, |seed| P::only(seed, Round::Separated)),
        (Mutant::HealWithoutLock, 300, |seed| P::only(seed, Round::OneFault)),
        (Mutant::OlderSoftwareKeepsAnchor, 300, P::with_older_software),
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

    fn with_disk_errors(seed: u64) -> Self {
        pair(seed, Fault::DiskError).with_checksums(Mode::Intact)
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

    fn with_disk_errors(seed: u64) -> Self {
        Self::draw(seed, Features::default()).with_many(&[copies::Fault::DiskError]).with_checksums(Mode::Intact)
    }

    fn with_growth(seed: u64) -> Self {
        Self::growing(seed).with_faults(&[copies::Fault::Grow]).with_checksums(Mode::Intact)
    }
}
