//! The mutants of the multi-copy rules, each with its seed budget and a profile in which it shows.

use shimai::model::mutants::Mutant;

use super::profile::Fault::{
    BlankDisk, ChangeSite, CutAllData, CutLink, DoublePowerLoss, Exclude, Force, Isolate, Kill, Lag, Move, Pause,
    PowerLoss, Reset, Standby, TotalPowerLoss,
};
use super::profile::Profile;
use crate::mutants::MutantCase;

pub(crate) const MUTANTS: &[MutantCase<Profile>] = &[
    (Mutant::CopySkipsActivityLog, 1000, power_losses),
    (Mutant::RetireMarksNothing, 1000, Profile::synchronous),
    (Mutant::RetireIgnoresUncountedCopy, 1000, Profile::synchronous),
    (Mutant::TargetMarksOneSlot, 1000, Profile::synchronous),
    (Mutant::IgnoreUncomparedBitmap, 1000, power_losses),
    (Mutant::ReplyBeforeCatchUp, 1000, Profile::synchronous),
    (Mutant::ClearUncomparedWithoutMerge, 1000, blank_disks),
    (Mutant::SkipSlotMerge, 1000, blank_disks),
    (Mutant::ForgetPendingWrites, 1000, Profile::synchronous),
    (Mutant::AcceptOldSession, 1000, |seed| {
        Profile::synchronous(seed).with_many(&[Exclude, Isolate, Pause, Force, Reset])
    }),
    (Mutant::ClearBeforeRetire, 1000, |seed| Profile::synchronous(seed).with_many(&[Reset, CutLink, PowerLoss])),
    (Mutant::TrustCopyBeforeRetire, 1000, |seed| Profile::diskless(seed).with_many(&[Reset, CutLink, Kill])),
    (Mutant::MarkOnlyUnwrittenWrites, 1000, power_losses),
    (Mutant::SessionWithoutFlush, 1000, power_losses),
    (Mutant::CountedTargetInconsistent, 1000, Profile::synchronous),
    (Mutant::JoiningCopyNotRequired, 1000, |seed| Profile::two_sites(seed).with_many(&[ChangeSite, Reset, Lag])),
    (Mutant::ResyncOutlivesSource, 1000, |seed| Profile::diskless(seed).with_many(&[Kill, PowerLoss, Reset])),
    (Mutant::BlankDiskTakenAsCompared, 1000, blank_disks),
    (Mutant::ConfirmResyncBeforeFlush, 1000, power_losses),
    (Mutant::ReplyWithoutDrop, 1000, Profile::synchronous),
    (Mutant::SharedSlotHoldsOnePeer, 1000, |seed| Profile::synchronous(seed).with_many(&[CutAllData, Standby, Kill])),
    (Mutant::CountBeforeConfirmation, 1000, |seed| Profile::two_sites(seed).with_many(&[ChangeSite])),
    (Mutant::CopyUnpinsBeforeRetire, 200, |seed| Profile::synchronous(seed).large()),
    (Mutant::MirroredWriteClearsBit, 1000, |seed| Profile::synchronous(seed).with_many(&[Reset, Kill, Move])),
    (Mutant::GenerationBeforeBits, 1000, blank_disks),
    (Mutant::DropBelowMinimum, 1000, Profile::synchronous),
    (Mutant::RemoveBeforeReplacement, 200, |seed| Profile::changing(seed).only_changes()),
];

fn power_losses(seed: u64) -> Profile {
    Profile::synchronous(seed).with_many(&[PowerLoss, DoublePowerLoss, TotalPowerLoss, Kill, Reset])
}

/// Copies get a full resync while others are away.
fn blank_disks(seed: u64) -> Profile {
    Profile::synchronous(seed).with_many(&[BlankDisk, BlankDisk, CutAllData, PowerLoss])
}
