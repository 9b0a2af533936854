//! DRBD's UUID comparison rules, tried in order. All comparisons ignore bit 0 (the Primary flag).
//!
//! ```text
//! fresh disks    10 20 30
//! equal current  34..37 an end of a resync was lost     40 41 a Primary crashed, or nothing happened
//! else           50 51 60 the peer is newer             70 71 80 we are newer: the same rules, sides exchanged
//!                90 91 92 100 101 split brain, or unrelated data
//! ```
//!
//! Each rule is symmetric or has a mirror rule, so `compare(a, b)` and `compare(b, a)` give opposite directions for any
//! input.

use shimai_model::generation_id::GenerationId;
use shimai_model::mutants::Mutant;
use shimai_model::state::Role;

use super::rotation::{has_resync_hash, is_derived, orphan_sync_id};
use super::rules::{Repair, Rule, Strategy, Verdict};
use super::tuple::{Context, Tuple};

/// Rules about lost packets at the two ends of a resync exist from this version on.
const LOST_PACKETS_VERSION: u32 = 91;
/// From this version on DRBD derives the resync's id from the source's bitmap id. We always do.
const DERIVED_SYNC_ID_VERSION: u32 = 96;
/// The requirement for rule 41: the protocol version and feature bit (WSAME) that show that the peer implements it.
const PRESENT_PRIMARY_NEEDS: Strategy = Strategy::NeedsFeature { version: 101, features: 4 };

/// Compares the local generation UUIDs with the peer's. Returns the resync strategy and the rule that matched.
#[must_use]
pub fn compare(own: &Tuple, peer: &Tuple, context: &Context) -> Verdict {
    if let Some(verdict) = compare_fresh(own, peer) {
        verdict
    } else if own.current.same_as(peer.current) {
        compare_equal(own, peer, context)
    } else {
        compare_different(own, peer, context)
    }
}

fn simple_verdict(strategy: Strategy, rule: Rule) -> Verdict {
    Verdict { strategy, rule, repair: None }
}

/// Builds the verdict of a lost-packet rule, or `NeedsProtocol` if the agreed version is too old for such rules.
fn repair_verdict(context: &Context, strategy: Strategy, rule: Rule, repair: Option<Repair>) -> Verdict {
    if context.version < LOST_PACKETS_VERSION {
        return simple_verdict(Strategy::NeedsProtocol(LOST_PACKETS_VERSION), rule);
    }
    Verdict { strategy, rule, repair }
}

fn compare_fresh(own: &Tuple, peer: &Tuple) -> Option<Verdict> {
    let is_fresh = |id: GenerationId| id.is_just_created() || id.is_none();
    // DRBD's rule 20 makes both sides target when both ids are 0, which no tool writes; they count as fresh here.
    let both = own.current.same_as(peer.current) && is_fresh(own.current);
    match (is_fresh(own.current), is_fresh(peer.current)) {
        (false, false) => None,
        _ if both => Some(simple_verdict(Strategy::NoSync, Rule::JustCreatedBoth)),
        (true, _) if !peer.current.is_just_created() => {
            Some(simple_verdict(Strategy::TargetFull, Rule::JustCreatedSelf))
        }
        _ => Some(simple_verdict(Strategy::SourceFull, Rule::JustCreatedPeer)),
    }
}

fn compare_equal(own: &Tuple, peer: &Tuple, context: &Context) -> Verdict {
    match (own.bitmap.is_none(), peer.bitmap.is_none()) {
        (false, true) if has_missed_finish(own, peer) => {
            repair_verdict(context, Strategy::SourceBitmap, Rule::SourceMissedFinish, Some(Repair::OwnFinish))
        }
        (false, true) => repair_verdict(context, Strategy::SourceBitmap, Rule::TargetLostSyncId, None),
        (true, false) if has_missed_finish(peer, own) => {
            repair_verdict(context, Strategy::TargetBitmap, Rule::PeerMissedFinish, Some(Repair::PeerFinish))
        }
        (true, false) => repair_verdict(context, Strategy::TargetBitmap, Rule::SelfLostSyncId, None),
        _ => compare_crashes(own, peer, context),
    }
}

/// Whether the target's history shows that the resync with this source came to its end.
fn has_missed_finish(source: &Tuple, target: &Tuple) -> bool {
    source.bitmap.same_as(target.history[0]) && source.history[0].same_as(target.history[1])
}

fn compare_crashes(own: &Tuple, peer: &Tuple, context: &Context) -> Verdict {
    if !own.crashed_primary && !peer.crashed_primary {
        return simple_verdict(Strategy::NoSync, Rule::EqualClean);
    }
    if context.primaries() > 0 {
        let strategy = match (context.wsame, context.role, context.peer_role) {
            (false, ..) => PRESENT_PRIMARY_NEEDS,
            (_, Role::Primary, Role::Primary) => Strategy::SplitBrain,
            (_, Role::Primary, _) => Strategy::SourceBitmap,
            _ => Strategy::TargetBitmap,
        };
        return simple_verdict(strategy, Rule::PresentPrimary);
    }
    let is_source = match (own.crashed_primary, peer.crashed_primary) {
        (true, true) => !context.resolve,
        (own_crashed, _) => own_crashed,
    };
    simple_verdict(if is_source { Strategy::SourceBitmap } else { Strategy::TargetBitmap }, Rule::CrashedPrimary)
}

fn compare_different(own: &Tuple, peer: &Tuple, context: &Context) -> Verdict {
    match (descent(own, peer, context), descent(peer, own, context)) {
        (Some(_), Some(_)) => simple_verdict(Strategy::SplitBrain, Rule::Contradiction),
        (Some(Descent::Bitmap), _) => simple_verdict(Strategy::TargetBitmap, Rule::BitmapPeer),
        (Some(Descent::LostStart), _) => {
            repair_verdict(context, Strategy::TargetBitmap, Rule::PeerStartedSync, Some(Repair::PeerStart(own.current)))
        }
        (Some(Descent::Finished), _) => simple_verdict(Strategy::TargetBitmap, Rule::PeerWentOn),
        (Some(Descent::History), _) => simple_verdict(Strategy::TargetFull, Rule::HistoryPeer),
        (_, Some(Descent::Bitmap)) => simple_verdict(Strategy::SourceBitmap, Rule::BitmapSelf),
        (_, Some(Descent::LostStart)) => {
            repair_verdict(context, Strategy::SourceBitmap, Rule::SelfStartedSync, Some(Repair::OwnStart(peer.current)))
        }
        (_, Some(Descent::Finished)) => simple_verdict(Strategy::SourceBitmap, Rule::SelfWentOn),
        (_, Some(Descent::History)) => simple_verdict(Strategy::SourceFull, Rule::HistorySelf),
        (None, None) if is_unchanged_since_unacked_finish(own, peer) => {
            simple_verdict(Strategy::TargetBitmap, Rule::PeerWentOn)
        }
        (None, None) if is_unchanged_since_unacked_finish(peer, own) => {
            simple_verdict(Strategy::SourceBitmap, Rule::SelfWentOn)
        }
        (None, None) if rotated_during_resync(peer, own) => simple_verdict(Strategy::TargetFull, Rule::HistoryPeer),
        (None, None) if rotated_during_resync(own, peer) => simple_verdict(Strategy::SourceFull, Rule::HistorySelf),
        (None, None) if Mutant::SyncUnknownGeneration.active() => simple_verdict(
            if context.resolve { Strategy::SourceBitmap } else { Strategy::TargetBitmap },
            Rule::NothingInCommon,
        ),
        (None, None) => compare_unordered(own, peer),
    }
}

/// Where the newer side's UUIDs contain the older side's current generation.
enum Descent {
    /// The older side's current generation is the newer side's bitmap UUID.
    Bitmap,
    /// The older side's current generation was the newer side's bitmap UUID before a resync start that the older side
    /// missed.
    LostStart,
    /// The older side's current generation is in the newer side's history, and the bitmap UUID is that of a resync that
    /// the older side finished.
    Finished,
    /// The older side's current generation is in the newer side's history.
    History,
}

/// Whether `newer` descends from `older`'s current generation, by the first rule that says so.
fn descent(older: &Tuple, newer: &Tuple, context: &Context) -> Option<Descent> {
    if older.current.same_as(newer.bitmap) {
        Some(Descent::Bitmap)
    } else if has_lost_start(older, newer, context) {
        Some(Descent::LostStart)
    } else if newer.history.iter().any(|id| id.same_as(older.current)) {
        let finished = !newer.bitmap.is_none() && newer.bitmap.same_as(older.history[0]);
        Some(if finished { Descent::Finished } else { Descent::History })
    } else {
        None
    }
}

/// Whether `target` is unchanged since it finished a resync whose UUID, or one derived from it, is still `source`'s
/// bitmap UUID. The source's history may have lost the target's generation, because it starts a new one each time it
/// goes Ahead.
fn is_unchanged_since_unacked_finish(target: &Tuple, source: &Tuple) -> bool {
    let resync = target.history[0];
    let is_counted_from = resync.same_as(source.bitmap) || has_named_resync(source, resync);
    let has_resync_uuid = !resync.is_none() && !resync.is_just_created() && !source.bitmap.is_none();
    // A source that started a resync and undid it looks the same. Its target may have been force-promoted and be blank.
    let is_other_the_source = [source.current].iter().chain(&source.history).any(|id| has_resync_hash(*id, resync));
    let may_have_been_source = resync.same_as(orphan_sync_id(target.current)) && !is_other_the_source;
    target.bitmap.is_none() && has_resync_uuid && is_counted_from && !may_have_been_source
}

/// Whether `source` started a resync under `target`'s current generation, and created its next generation during that
/// resync. The history should show this, but v09 stores it in other sectors, which a torn write may have left
/// unchanged.
fn rotated_during_resync(source: &Tuple, target: &Tuple) -> bool {
    let resync = orphan_sync_id(target.current);
    target.bitmap.is_none() && source.bitmap.same_as(resync) && has_resync_hash(source.current, resync)
}

fn has_lost_start(older: &Tuple, newer: &Tuple, context: &Context) -> bool {
    let random = context.version < DERIVED_SYNC_ID_VERSION
        && older.current.same_as(newer.history[0])
        && older.history[0].same_as(newer.history[1]);
    random || has_named_resync(newer, older.current)
}

/// Whether `source`'s bitmap UUID is a resync UUID derived from `parent`. The history may have lost `parent` if the
/// source continued alone. Each resync attempt derives its UUID from the previous one, and a target with a slow disk
/// may lose several attempts in a power failure.
fn has_named_resync(source: &Tuple, parent: GenerationId) -> bool {
    is_derived(source.bitmap, parent)
}

fn compare_unordered(own: &Tuple, peer: &Tuple) -> Verdict {
    if own.bitmap.same_as(peer.bitmap) && !own.bitmap.is_none() {
        return simple_verdict(Strategy::SplitBrainRecoverable, Rule::BitmapBoth);
    }
    // A resync that resolves a split brain changes nothing until its target has started: it is still the same split
    // brain.
    let missed_start =
        |source: &Tuple, target: &Tuple| !target.bitmap.is_none() && has_named_resync(source, target.bitmap);
    for (started, rule, repair) in [
        (missed_start(peer, own), Rule::PeerStartedSolving, Repair::PeerStart(own.bitmap)),
        (missed_start(own, peer), Rule::SelfStartedSolving, Repair::OwnStart(peer.bitmap)),
    ] {
        if started {
            return Verdict { strategy: Strategy::SplitBrainRecoverable, rule, repair: Some(repair) };
        }
    }
    if own.history.iter().any(|id| peer.history.iter().any(|other| other.same_as(*id))) {
        return simple_verdict(Strategy::SplitBrain, Rule::HistoryBoth);
    }
    if have_common_ancestor(own, peer) {
        return simple_verdict(Strategy::SplitBrain, Rule::AncestorBoth);
    }
    simple_verdict(Strategy::Unrelated, Rule::NothingInCommon)
}

/// Whether both sides know a common generation, or resync UUIDs derived from it. Each attempt to resolve a split brain
/// pushes an entry out of the history.
fn have_common_ancestor(own: &Tuple, peer: &Tuple) -> bool {
    let ancestors = |tuple: &Tuple| {
        let ids = [tuple.current, tuple.bitmap, tuple.history[0], tuple.history[1]];
        let valid = ids.into_iter().filter(|id| !id.is_none() && !id.is_just_created());
        valid.map(|id| id.masked() % GenerationId::SYNC_OFFSET)
    };
    ancestors(own).any(|ancestor| ancestors(peer).any(|other| other == ancestor))
}
