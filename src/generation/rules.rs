//! Names for the outcome of a comparison: strategy, rule, repair; with the numbers DRBD logs for them.

use std::fmt;

use shimai_model::generation_id::{GenerationId, GenerationSet};

use super::rotation::{HistoryRules, push_unchecked};
use super::tuple::Tuple;

/// The resync strategy that follows from the UUIDs alone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    /// No resync is needed.
    NoSync,
    /// This node is newer; resync the blocks set in the bitmaps.
    SourceBitmap,
    /// We are newer; everything may differ.
    SourceFull,
    /// The peer is newer; resync the blocks set in the bitmaps.
    TargetBitmap,
    /// The peer is newer; everything may differ.
    TargetFull,
    /// Both diverged from the same generation. A policy may choose the survivor, and the bitmaps cover the differences.
    SplitBrainRecoverable,
    /// Both diverged, and only the operator (or `always-asbp`) may choose the survivor.
    SplitBrain,
    /// The disks have no data generation in common.
    Unrelated,
    /// The rule that would apply exists only from this protocol version on.
    NeedsProtocol(u32),
    /// The rule that would apply needs these features, which exist from that protocol version on.
    NeedsFeature {
        /// The protocol version that the strategy requires.
        version: u32,
        /// The feature bits that the strategy requires.
        features: u32,
    },
}

impl Strategy {
    /// The number in DRBD's log line `uuid_compare()=N by rule M`.
    #[must_use]
    pub fn number(self) -> i64 {
        match self {
            Self::NoSync => 0,
            Self::SourceBitmap => 1,
            Self::SourceFull => 2,
            Self::TargetBitmap => -1,
            Self::TargetFull => -2,
            Self::SplitBrainRecoverable => 100,
            Self::SplitBrain => -100,
            Self::Unrelated => -1000,
            Self::NeedsProtocol(version) => -1000 - i64::from(version),
            Self::NeedsFeature { version, features } => -(0x10000 + i64::from(version) + (i64::from(features) << 8)),
        }
    }

    /// What the peer must conclude when we conclude this.
    #[must_use]
    pub fn mirrored(self) -> Self {
        match self {
            Self::SourceBitmap => Self::TargetBitmap,
            Self::SourceFull => Self::TargetFull,
            Self::TargetBitmap => Self::SourceBitmap,
            Self::TargetFull => Self::SourceFull,
            both => both,
        }
    }
}

/// Defines `Rule` from rows of variant and DRBD rule number.
macro_rules! rules {
    ($($(#[$doc:meta])* $variant:ident $number:literal;)+) => {
        /// The rule that fired. `current`, `bitmap` and `history` are ours unless the peer's are named.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Rule { $($(#[$doc])* $variant,)+ }

        impl Rule {
            /// Every rule, in the order in which they are tried.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// The number DRBD logs for the rule. Some share one.
            #[must_use]
            pub const fn number(self) -> u8 {
                match self { $(Self::$variant => $number,)+ }
            }

            /// The rule's name.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => stringify!($variant),)+ }
            }
        }
    };
}

rules! {
    /// Both disks are fresh.
    JustCreatedBoth 10;
    /// Our disk is fresh.
    JustCreatedSelf 20;
    /// The peer's disk is fresh.
    JustCreatedPeer 30;
    /// Equal generations, only we have a bitmap id, and the peer's history shows that it finished: we missed the end.
    SourceMissedFinish 34;
    /// As 34, but the peer's history does not show it: the peer lost the id of the resync.
    TargetLostSyncId 36;
    /// Equal generations, only the peer has a bitmap id, and our history shows that we finished: the peer was the
    /// resync source and missed the end.
    PeerMissedFinish 35;
    /// Equal generations, only the peer has a bitmap id, and our history does not show that we finished: we lost the id
    /// of the resync.
    SelfLostSyncId 37;
    /// Equal generations, and neither node crashed as Primary.
    EqualClean 40;
    /// Equal generations, a node crashed as Primary, and a node is Primary now.
    PresentPrimary 41;
    /// Equal generations, and a node crashed as Primary, so blocks with writes in flight may differ.
    CrashedPrimary 40;
    /// Our current is the peer's bitmap id: the peer has changed data since our generation.
    BitmapPeer 50;
    /// As 50, but the peer's bitmap id is that of a resync whose beginning we missed. (DRBD finds it only while our current
    /// is also the youngest of the peer's history.)
    PeerStartedSync 51;
    /// Not in DRBD: the peer's bitmap id is that of a resync that we finished, and our current is in its history or
    /// unchanged since. The peer missed the end of the resync and then changed data.
    PeerWentOn 52;
    /// Our current is in the peer's history.
    HistoryPeer 60;
    /// The peer's current is our bitmap id: we have changed data since the peer's generation.
    BitmapSelf 70;
    /// As 70, but our bitmap id is that of a resync whose beginning the peer missed.
    SelfStartedSync 71;
    /// Not in DRBD: our bitmap id is that of a resync that the peer finished, and the peer's current is in our history
    /// or unchanged since. We missed the end of the resync and then changed data.
    SelfWentOn 72;
    /// The peer's current is in our history.
    HistorySelf 80;
    /// Each side appears to descend from the other, which no sequence of events produces. In DRBD the first rule wins
    /// and both become target; here it is a split brain.
    Contradiction 100;
    /// Both sides diverged from the same generation.
    BitmapBoth 90;
    /// Not in DRBD: as 90, but the peer started a resync to resolve the split brain, and we missed the start.
    PeerStartedSolving 91;
    /// Not in DRBD: as 90, but we started a resync to resolve the split brain, and the peer missed the start.
    SelfStartedSolving 92;
    /// The histories have an entry in common (two empty ones count).
    HistoryBoth 100;
    /// Not in DRBD: as 100, but the common generation is a bitmap id, or one from which resync ids were derived.
    AncestorBoth 101;
    /// No rule matched.
    NothingInCommon 100;
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name(), self.number())
    }
}

/// A UUID correction for a lost resync start or end packet, to apply before the resync continues.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repair {
    /// Rule 34: the resync we were source of is over. Our bitmap id moves into our history.
    OwnFinish,
    /// Rule 35: likewise at the peer; it corrects itself, we correct our copy of its tuple.
    PeerFinish,
    /// Rules 51 and 91: we missed the peer's resync start. Undo it in our copy of its tuple, as the peer does itself.
    /// Holds the bitmap id to restore.
    PeerStart(GenerationId),
    /// Rules 71 and 92: our start of a resync never reached the peer; undo it.
    OwnStart(GenerationId),
}

impl Repair {
    /// Makes the correction: in our set (entry `peer`), or in our copy of the peer's tuple.
    pub fn apply(self, set: &mut GenerationSet, peer: usize, rules: HistoryRules, peer_tuple: &mut Tuple) {
        match self {
            Self::OwnFinish => super::resync_finished_source(set, peer, rules),
            Self::OwnStart(parent) => undo_start(parent, &mut set.bitmap[peer], &mut set.history),
            Self::PeerStart(parent) => undo_start(parent, &mut peer_tuple.bitmap, &mut peer_tuple.history),
            Self::PeerFinish => {
                push_unchecked(&mut peer_tuple.history, peer_tuple.bitmap);
                peer_tuple.bitmap = GenerationId::NONE;
            }
        }
    }
}

/// Undoes the source's rotation at a resync start: restores the bitmap id `parent` and removes it from the history. It
/// may be at any position there, or missing, if the source has continued alone.
fn undo_start(parent: GenerationId, bitmap: &mut GenerationId, history: &mut [GenerationId]) {
    let entry = history.iter().position(|id| id.same_as(parent));
    // A derived id has its parent's flag. Before version 96 the id is random, and the parent is in the history.
    let derived = bitmap.masked().wrapping_sub(parent.masked()).is_multiple_of(GenerationId::SYNC_OFFSET);
    let named = entry.filter(|_| !derived).map_or(*bitmap, |entry| history[entry]);
    *bitmap = parent.with_primary_flag(named.primary_flag());
    if let Some(entry) = entry {
        history[entry..].rotate_left(1);
        history[history.len() - 1] = GenerationId::NONE;
    }
}

/// The result of comparing two tuples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// The resync strategy.
    pub strategy: Strategy,
    /// The rule that fired.
    pub rule: Rule,
    /// The UUID correction to apply first, if any.
    pub repair: Option<Repair>,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "uuid_compare()={} by rule {}", self.strategy.number(), self.rule)
    }
}
