//! Decides whether a disk is current when the other node's disk is not attached and cannot be compared.
//!
//! The node without a disk still knows the generations of the disk that it had. Both nodes run [`freshness`] on that record and
//! on the attached disk's tuple, so they get the same result.
//!
//! Not here: who sends the record, and which disk state follows (`replica::rules::pair::stale_disk`).

use shimai_model::state::Role;

use super::compare::compare;
use super::rules::Strategy;
use super::tuple::{Context, Tuple};

/// What a node knows about its own disk while that disk is not attached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LastDisk {
    /// Nothing is known about the disk.
    #[default]
    Unknown,
    /// The generations that an earlier process recorded. The disk may have changed afterwards, so they can prove that another
    /// disk is stale, but not that it is current.
    Recorded(Tuple),
    /// The generations that the disk had when this process last used or read it.
    Exact(Tuple),
    /// The disk has no data that counts: it is Inconsistent, there is none, or the peer's data has been in use since.
    NothingNewer,
}

impl LastDisk {
    /// The generations, if they are known.
    pub const fn tuple(self) -> Option<Tuple> {
        match self {
            Self::Recorded(tuple) | Self::Exact(tuple) => Some(tuple),
            Self::Unknown | Self::NothingNewer => None,
        }
    }
}

/// How an attached disk relates to the other node's detached disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// The attached disk has every write that the detached disk has.
    Current,
    /// There is no evidence either way.
    Unproven,
    /// Each disk may have writes that the other lacks.
    Diverged,
    /// The detached disk is newer.
    Stale,
}

/// Compares the attached `disk` with what is known about the `detached` one.
pub fn freshness(disk: &Tuple, detached: LastDisk) -> Freshness {
    match detached {
        LastDisk::NothingNewer => Freshness::Current,
        LastDisk::Exact(other) => order(disk, &other),
        LastDisk::Recorded(other) if is_older(disk, &other) => Freshness::Stale,
        // A bitmap generation shows that this disk was in use after the two were last in sync.
        LastDisk::Recorded(_) | LastDisk::Unknown if !disk.bitmap.is_none() => Freshness::Current,
        LastDisk::Recorded(_) | LastDisk::Unknown => Freshness::Unproven,
    }
}

/// Whether `other` descends from the current generation of `disk`.
pub fn is_older(disk: &Tuple, other: &Tuple) -> bool {
    order(disk, other) == Freshness::Stale
}

fn order(disk: &Tuple, other: &Tuple) -> Freshness {
    // A write that only one disk has is acknowledged under a new generation, so a resync between equal ones brings none.
    if disk.current.same_as(other.current) {
        return Freshness::Current;
    }
    let context =
        Context { version: 101, wsame: true, role: Role::Secondary, peer_role: Role::Secondary, resolve: false };
    match compare(disk, other, &context).strategy {
        Strategy::NoSync | Strategy::SourceBitmap | Strategy::SourceFull => Freshness::Current,
        Strategy::TargetBitmap | Strategy::TargetFull => Freshness::Stale,
        Strategy::SplitBrain | Strategy::SplitBrainRecoverable => Freshness::Diverged,
        Strategy::Unrelated | Strategy::NeedsProtocol(_) | Strategy::NeedsFeature { .. } => Freshness::Unproven,
    }
}

#[cfg(test)]
mod tests {
    use shimai_model::generation_id::GenerationId;

    use super::*;
    use crate::rotation::{continuation_of, is_continuation_of};

    fn tuple(current: u64, bitmap: u64) -> Tuple {
        let history = [GenerationId(0x900), GenerationId::NONE];
        Tuple { current: GenerationId(current), bitmap: GenerationId(bitmap), history, ..Tuple::default() }
    }

    #[test]
    fn freshness_follows_the_generations_and_the_quality_of_the_record() {
        use Freshness::{Current, Diverged, Stale, Unproven};
        use LastDisk::{Exact, NothingNewer, Recorded, Unknown};
        let common = tuple(0x1000, 0);
        let newer = tuple(0x2000, 0x1000);
        let diverged = tuple(0x3000, 0x1000);
        let unrelated = Tuple { current: GenerationId(0x7000), history: [GenerationId(0x6000); 2], ..common };
        for (disk, detached, expected) in [
            (common, Exact(common), Current),
            (common, Exact(Tuple { crashed_primary: true, ..common }), Current),
            (newer, Exact(common), Current),
            (common, Exact(newer), Stale),
            (diverged, Exact(newer), Diverged),
            (common, Exact(unrelated), Unproven),
            (common, Recorded(newer), Stale),
            (common, Recorded(common), Unproven),
            (diverged, Recorded(newer), Current),
            (common, Unknown, Unproven),
            (newer, Unknown, Current),
            (common, NothingNewer, Current),
        ] {
            assert_eq!(freshness(&disk, detached), expected, "{disk} beside {detached:?}");
        }
    }

    #[test]
    fn a_continuation_identifies_its_parent_only() {
        let parent = GenerationId(0x1000);
        let other = GenerationId(0x2000);
        for random in (1..1000u64).map(|number| number.wrapping_mul(0x9e37_79b9_7f4a_7c15)) {
            let child = GenerationId(continuation_of(parent, random));
            assert!(is_continuation_of(child.with_primary_flag(true), parent.with_primary_flag(true)));
            assert!(!is_continuation_of(child, other) && !is_continuation_of(GenerationId(random), parent));
        }
    }
}
