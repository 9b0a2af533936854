//! Decides from the reports of all copies what becomes of one block on each of them.

use shimai_checksums::{Entry, ZERO_CRC};
use shimai_model::mutants::Mutant;
use shimai_wire::healing_message::BlockReport;

/// The entry and the CRC with which a peer reports an unreadable block that is unused since its crash. Other unreadable
/// blocks have the CRC of zeroes.
pub(super) const UNREADABLE_SINCE_CRASH: (Entry, u32) = (Entry::Bad(0), 0);

/// What becomes of a block on one copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Decision {
    Good,
    /// Another copy shows that the unverified data is right.
    Confirm,
    /// The data with this checksum, which another copy has, is right.
    Heal(u32),
    /// No copy can help.
    Unresolved,
    /// The unverified data differs from that of a witness, and no checksum shows which is right.
    Undecided,
}

/// Returns a decision for each copy. `is_crash_witness(copy, other)` is true if `other`, although marked, has every
/// flushed write, and the block has not been used on `copy` since its crash.
pub(super) fn decide(reports: &[BlockReport], is_crash_witness: impl Fn(usize, usize) -> bool) -> Vec<Decision> {
    let mut decisions = vec![Decision::Unresolved; reports.len()];
    let mut reports = reports.to_vec();
    // A copy that the first pass has made good can help another one in the second.
    for copy in (0..reports.len()).chain(0..reports.len()) {
        if matches!(decisions[copy], Decision::Unresolved | Decision::Undecided) {
            decisions[copy] = decide_for(copy, &reports, |other| is_crash_witness(copy, other));
            let crc = match decisions[copy] {
                Decision::Confirm => reports[copy].crc,
                Decision::Heal(crc) => crc,
                Decision::Good | Decision::Unresolved | Decision::Undecided => continue,
            };
            (reports[copy].entry, reports[copy].crc) = (Entry::Sure(crc), crc);
        }
    }
    decisions
}

fn decide_for(copy: usize, reports: &[BlockReport], is_crash_witness: impl Fn(usize) -> bool) -> Decision {
    let own = reports[copy];
    let is_damaged = |report: &BlockReport| matches!(report.entry, Entry::Bad(_));
    let others = || reports.iter().enumerate().filter(|(other, _)| *other != copy);
    let is_witness = |other: &BlockReport| {
        own.is_current && other.is_current || is_damaged(&own) && Mutant::HealFromMarkedCopy.active()
    };
    let agreed = common_crc(others().filter(|(_, it)| is_witness(it) && matches!(it.entry, Entry::Sure(_))));
    // A stale copy also matches an old hint, and would undo a flushed write.
    let has_flushed_writes = |other: usize, report: &BlockReport| {
        is_witness(report)
            || is_crash_witness(other) && !Mutant::NoCrashWitness.active()
            || Mutant::HintHealsFromAnyCopy.active()
    };
    let sources = || others().filter(|(other, it)| !is_damaged(it) && has_flushed_writes(*other, it));
    let good = common_crc(sources().filter(|(_, it)| matches!(it.entry, Entry::Sure(_))));
    // The copy itself counts too: its disk may have returned wrong data only for a while.
    let is_found = |crc: u32| crc != 0 && reports.iter().any(|it| it.crc == crc) && !Mutant::NoHealByChecksum.active();
    match (own.entry, agreed) {
        (Entry::Sure(_), _) => Decision::Good,
        (_, Some(crc)) if is_damaged(&own) || crc != own.crc => Decision::Heal(crc),
        (Entry::Bad(crc), _) if is_found(crc) => Decision::Heal(crc),
        // An unreadable block without a sure checksum has nothing that could contradict the other copies.
        (Entry::Bad(0), _) if own.crc == ZERO_CRC || (own.entry, own.crc) == UNREADABLE_SINCE_CRASH => {
            good.or_else(|| common_crc(sources())).map_or(Decision::Unresolved, Decision::Heal)
        }
        (Entry::Bad(_), _) => Decision::Unresolved,
        _ if others().any(|(_, it)| it.crc == own.crc && !is_damaged(it)) => Decision::Confirm,
        (Entry::LOST_HINT, _) if good.is_some() => good.map_or(Decision::Unresolved, Decision::Heal),
        (Entry::Hint(crc), _) if sources().any(|(_, it)| it.crc == crc) => Decision::Heal(crc),
        _ if others().any(|(_, it)| is_witness(it)) => Decision::Undecided,
        _ => Decision::Unresolved,
    }
}

/// The checksum of the data of these copies, if there are any and all agree.
fn common_crc<'a>(mut copies: impl Iterator<Item = (usize, &'a BlockReport)>) -> Option<u32> {
    let (_, first) = copies.next()?;
    copies.all(|(_, it)| it.crc == first.crc).then_some(first.crc)
}

#[cfg(test)]
mod tests {
    use super::Decision::{Confirm, Good, Heal, Undecided, Unresolved};
    use super::Entry::{Bad, Hint, Sure, Unknown};
    use super::*;

    fn current(entry: Entry, crc: u32) -> BlockReport {
        BlockReport { entry, crc, is_current: true }
    }

    fn marked(entry: Entry, crc: u32) -> BlockReport {
        BlockReport { entry, crc, is_current: false }
    }

    fn decided(reports: &[BlockReport]) -> Vec<Decision> {
        decide(reports, |_, _| false)
    }

    #[test]
    fn one_good_witness_outranks_a_majority() {
        for entry in [Unknown, Hint(5), Bad(0), Bad(1)] {
            assert_eq!(decided(&[current(entry, 9), current(entry, 9), current(Sure(1), 1)]), [Heal(1), Heal(1), Good]);
        }
    }

    #[test]
    fn a_marked_copy_heals_damage_only_with_the_expected_checksum() {
        assert_eq!(decided(&[current(Bad(1), 9), marked(Unknown, 1)]), [Heal(1), Confirm]);
        assert_eq!(decided(&[current(Bad(1), 9), marked(Sure(2), 2)]), [Unresolved, Good]);
        assert_eq!(decided(&[current(Bad(0), 9), marked(Sure(0), 0)]), [Unresolved, Good]);
    }

    #[test]
    fn only_a_witness_restores_a_hint() {
        let reports = [current(Hint(1), 9), marked(Sure(1), 1)];
        assert_eq!(decided(&reports), [Unresolved, Good]);
        assert_eq!(decide(&reports, |_, _| true), [Heal(1), Good]);
        assert_eq!(decided(&[current(Hint(1), 9), current(Unknown, 1)]), [Heal(1), Confirm]);
    }

    #[test]
    fn block_whose_hint_is_lost_takes_the_checked_data_of_a_crash_witness() {
        let lost = current(Entry::LOST_HINT, 9);
        assert_eq!(decided(&[lost, marked(Sure(1), 1)]), [Unresolved, Good]);
        assert_eq!(decide(&[lost, marked(Sure(1), 1)], |_, _| true), [Heal(1), Good]);
        assert_eq!(decide(&[lost, marked(Unknown, 1)], |_, _| true), [Unresolved; 2]);
        assert_eq!(decide(&[lost, marked(Sure(1), 1), marked(Unknown, 9)], |_, _| true)[0], Confirm);
    }

    #[test]
    fn unreadable_block_without_a_checksum_takes_the_data_of_any_witness() {
        let unreadable = current(Bad(0), ZERO_CRC);
        assert_eq!(decided(&[unreadable, current(Unknown, 1)]), [Heal(1), Confirm]);
        assert_eq!(decided(&[unreadable, marked(Sure(1), 1)]), [Unresolved, Good]);
        assert_eq!(decide(&[unreadable, marked(Sure(1), 1)], |_, _| true), [Heal(1), Good]);
    }

    #[test]
    fn zeroes_of_an_unreadable_block_restore_no_hint() {
        assert_eq!(decided(&[current(Hint(ZERO_CRC), 9), current(Bad(1), ZERO_CRC)]), [Undecided, Unresolved]);
    }

    #[test]
    fn equal_data_confirms_a_block_unless_it_is_known_to_be_damaged() {
        let reports = [current(Bad(0), 9), current(Hint(1), 2), current(Unknown, 2)];
        assert_eq!(decided(&reports), [Heal(2), Confirm, Confirm]);
        assert_eq!(decided(&[current(Unknown, 9), current(Bad(1), 9)]), [Undecided, Unresolved]);
    }

    #[test]
    fn witnesses_that_disagree_decide_nothing() {
        assert_eq!(decided(&[current(Unknown, 1), current(Unknown, 2)]), [Undecided; 2]);
        assert_eq!(decided(&[current(Bad(0), 9), current(Sure(1), 1), current(Sure(2), 2)]), [Unresolved, Good, Good]);
    }
}
