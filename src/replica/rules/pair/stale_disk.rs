//! Decides from both disk records whether a disk went back in time, and what the handshake does about it.
//!
//! Each node remembers the id and the write counter of the disk that it last replicated with. A disk with a lower counter is an
//! older image, such as a reverted VM snapshot. A disk with another id is not the one that the bitmap was kept for. In both cases
//! the bitmaps do not list all differences, so the result is a full resync or a split brain.
//!
//! Both nodes evaluate the same exchanged facts with the sides swapped, and reach mirrored results.

use shimai_generation::{Strategy, Tuple};
use shimai_wire::extension::RecordMessage;

/// Why a disk is not trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Staleness {
    /// The disk is an older image of the disk that the other node knows.
    Reverted,
    /// The other node has since replicated with another disk.
    Replaced,
}

/// One side of the handshake.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DiskSide {
    pub(crate) record: RecordMessage,
    pub(crate) tuple: Tuple,
    pub(crate) is_inconsistent: bool,
    /// Applications use this disk.
    pub(crate) is_serving: bool,
}

/// At least one disk is stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) own: Option<Staleness>,
    pub(crate) peer: Option<Staleness>,
    /// Replaces the strategy that the generations gave.
    pub(crate) strategy: Strategy,
}

/// What the record `witness` says about the disk with the record `disk`.
pub(crate) fn staleness(disk: &RecordMessage, witness: &RecordMessage) -> Option<Staleness> {
    if witness.peer_disk == disk.disk {
        return (disk.counter < witness.peer_counter).then_some(Staleness::Reverted);
    }
    if witness.disk == disk.disk {
        // One is a clone of the other. An operator who seeds the peer that way has cleared the bitmap, and the known peer with it.
        return (witness.peer_disk != 0 && disk.counter < witness.counter).then_some(Staleness::Reverted);
    }
    // A disk that knows no peer may be the same one with a new record: drbdmeta and DRBD erase it.
    (witness.peer_disk != 0 && disk.peer_disk != 0).then_some(Staleness::Replaced)
}

/// As [`staleness`], and a disk with a new record is also stale if it has missed a resync that the witness took part in.
fn staleness_of(disk: &DiskSide, witness: &DiskSide, is_witness_current: bool) -> Option<Staleness> {
    let is_unknown =
        ![0, disk.record.disk].contains(&witness.record.peer_disk) && disk.record.disk != witness.record.disk;
    // The target of an unfinished resync has not yet updated its history.
    let is_resync_target = disk.is_inconsistent && disk.tuple.current.same_as(witness.tuple.bitmap);
    let has_missed_resync = is_unknown
        && is_witness_current
        && !is_resync_target
        && !disk.tuple.history[0].same_as(witness.tuple.history[0]);
    staleness(&disk.record, &witness.record).or(has_missed_resync.then_some(Staleness::Replaced))
}

/// Checks both disks. `strategy` is what the generations say; `None` leaves it as it is.
pub(crate) fn find_stale_disks(own: &DiskSide, peer: &DiskSide, strategy: Strategy) -> Option<Finding> {
    use Strategy as S;
    let is_blank = own.tuple.current.is_just_created() || peer.tuple.current.is_just_created();
    let is_refused = matches!(strategy, S::Unrelated | S::NeedsProtocol(_) | S::NeedsFeature { .. });
    if is_blank || is_refused || own.is_inconsistent && peer.is_inconsistent {
        return None;
    }
    let own_staleness = staleness_of(own, peer, matches!(strategy, S::NoSync | S::TargetBitmap));
    let peer_staleness = staleness_of(peer, own, matches!(strategy, S::NoSync | S::SourceBitmap));
    // Between equal generations the rules prefer a crashed Primary, and every image of a running Primary looks like one.
    let is_equal = own.tuple.current.same_as(peer.tuple.current);
    let is_own_newer = is_equal || matches!(strategy, S::SourceBitmap | S::SourceFull);
    let is_peer_newer = is_equal || matches!(strategy, S::TargetBitmap | S::TargetFull);
    let strategy = match (own_staleness, peer_staleness) {
        (None, None) => return None,
        _ if own.is_inconsistent => S::TargetFull,
        _ if peer.is_inconsistent => S::SourceFull,
        (Some(_), None) if is_peer_newer && !own.is_serving => S::TargetFull,
        (None, Some(_)) if is_own_newer && !peer.is_serving => S::SourceFull,
        // The stale disk has been written to since, so each side has writes that the other lacks.
        _ => S::SplitBrain,
    };
    Some(Finding { own: own_staleness, peer: peer_staleness, strategy })
}

#[cfg(test)]
mod tests {
    use shimai_model::generation_id::GenerationId;

    use super::*;

    fn side(own: (u64, u64), known: (u64, u64), generation: u64) -> DiskSide {
        let record = RecordMessage {
            disk: own.0,
            counter: own.1,
            peer_disk: known.0,
            peer_counter: known.1,
            ..Default::default()
        };
        let tuple = Tuple { current: GenerationId(generation), ..Tuple::default() };
        DiskSide { record, tuple, is_inconsistent: false, is_serving: false }
    }

    fn strategy(own: &DiskSide, peer: &DiskSide, by_generations: Strategy) -> Option<Strategy> {
        find_stale_disks(own, peer, by_generations).map(|finding| finding.strategy)
    }

    #[test]
    fn counter_at_or_above_the_known_one_is_trusted() {
        let own = side((1, 9), (2, 7), 100);
        assert_eq!(strategy(&own, &side((2, 7), (1, 9), 100), Strategy::NoSync), None);
        assert_eq!(strategy(&own, &side((2, 8), (1, 8), 100), Strategy::NoSync), None);
    }

    #[test]
    fn interrupted_resync_resumes_although_the_targets_record_was_erased() {
        let mut source = side((1, 9), (2, 7), 100);
        let mut target = side((3, 1), (0, 0), 200);
        (source.tuple.bitmap, source.tuple.history[0]) = (GenerationId(200), GenerationId(50));
        assert_eq!(strategy(&source, &target, Strategy::SourceBitmap), Some(Strategy::SourceFull));
        target.is_inconsistent = true;
        assert_eq!(strategy(&source, &target, Strategy::SourceBitmap), None);
    }

    #[test]
    fn reverted_disk_is_fully_resynced_even_if_it_looks_like_a_crashed_primary() {
        let own = side((1, 9), (2, 7), 100);
        let peer = side((2, 6), (1, 8), 100);
        for by_generations in [Strategy::NoSync, Strategy::SourceBitmap, Strategy::TargetBitmap] {
            assert_eq!(strategy(&own, &peer, by_generations), Some(Strategy::SourceFull));
        }
    }

    #[test]
    fn reverted_disk_with_new_writes_is_a_split_brain() {
        let own = side((1, 9), (2, 7), 100);
        assert_eq!(strategy(&own, &side((2, 6), (1, 8), 200), Strategy::TargetBitmap), Some(Strategy::SplitBrain));
        let serving = DiskSide { is_serving: true, ..side((2, 6), (1, 8), 100) };
        assert_eq!(strategy(&own, &serving, Strategy::NoSync), Some(Strategy::SplitBrain));
    }

    #[test]
    fn replaced_disk_is_fully_resynced() {
        let finding = find_stale_disks(&side((1, 9), (3, 1), 200), &side((2, 7), (1, 8), 100), Strategy::SourceBitmap);
        assert_eq!(
            finding,
            Some(Finding { own: None, peer: Some(Staleness::Replaced), strategy: Strategy::SourceFull })
        );
    }

    #[test]
    fn older_clone_of_the_own_disk_is_fully_resynced_unless_it_was_seeded() {
        let clone = side((1, 8), (2, 7), 100);
        assert_eq!(strategy(&side((1, 9), (2, 8), 100), &clone, Strategy::NoSync), Some(Strategy::SourceFull));
        assert_eq!(strategy(&side((1, 8), (2, 7), 100), &clone, Strategy::NoSync), None);
        assert_eq!(strategy(&side((1, 9), (0, 0), 200), &clone, Strategy::SourceBitmap), None);
    }

    #[test]
    fn disk_with_an_erased_record_is_trusted_unless_its_history_differs() {
        let mut own = side((1, 9), (2, 7), 200);
        let peer = side((4, 0), (0, 0), 100);
        assert_eq!(strategy(&own, &peer, Strategy::SourceBitmap), None);
        own.tuple.history[0] = GenerationId(50);
        assert_eq!(strategy(&own, &peer, Strategy::SourceBitmap), Some(Strategy::SourceFull));
    }

    #[test]
    fn both_nodes_reach_mirrored_results() {
        use Strategy as S;
        let mirror = |strategy| match strategy {
            S::SourceBitmap => S::TargetBitmap,
            S::TargetBitmap => S::SourceBitmap,
            S::SourceFull => S::TargetFull,
            S::TargetFull => S::SourceFull,
            other => other,
        };
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..20_000 {
            let [own, peer] = [(); 2].map(|()| {
                let own = (random.u64(1..4), random.u64(..3));
                let known = (random.u64(..4), random.u64(..3));
                let mut side = side(own, known, random.u64(1..3) * 100);
                side.tuple.history[0] = GenerationId(random.u64(..2) * 50);
                DiskSide { is_inconsistent: random.u8(..4) == 0, is_serving: random.bool(), ..side }
            });
            let given =
                [S::NoSync, S::SourceBitmap, S::SourceFull, S::SplitBrainRecoverable, S::Unrelated][random.usize(..5)];
            let theirs = find_stale_disks(&peer, &own, mirror(given));
            let mirrored = theirs.map(|it| Finding { own: it.peer, peer: it.own, strategy: mirror(it.strategy) });
            assert_eq!(find_stale_disks(&own, &peer, given), mirrored);
        }
    }
}
