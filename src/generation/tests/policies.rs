//! The table of `tests/golden/data/after-split-brain.txt`, row by row, from both sides.

use shimai_model::state::{DiskState, Role};

use super::compare::{CONTEXT, tuple};
use crate::*;

const TABLE: &str = include_str!("../../../tests/golden/data/after-split-brain.txt");
const UP_TO_DATE: DiskState = DiskState::UpToDate;
/// Changed blocks of ours and of the peer's, for each column.
const COLUMNS: [(u64, u64); 5] = [(0, 9), (2, 9), (5, 5), (9, 2), (0, 0)];

fn none_primary(word: &str) -> AfterSplitBrain0 {
    match word {
        "disconnect" => AfterSplitBrain0::Disconnect,
        "discard-younger-primary" => AfterSplitBrain0::DiscardYoungerPrimary,
        "discard-older-primary" => AfterSplitBrain0::DiscardOlderPrimary,
        "discard-zero-changes" => AfterSplitBrain0::DiscardZeroChanges,
        "discard-least-changes" => AfterSplitBrain0::DiscardLeastChanges,
        "discard-local" => AfterSplitBrain0::DiscardLocal,
        "discard-remote" => AfterSplitBrain0::DiscardRemote,
        other => panic!("{other} is not an after-sb-0pri policy"),
    }
}

fn one_primary(word: &str) -> AfterSplitBrain1 {
    match word {
        "-" | "disconnect" => AfterSplitBrain1::Disconnect,
        "consensus" => AfterSplitBrain1::Consensus,
        "discard-secondary" => AfterSplitBrain1::DiscardSecondary,
        "call-pri-lost-after-sb" => AfterSplitBrain1::CallPriLost,
        "violently-as0p" => AfterSplitBrain1::Violently,
        other => panic!("{other} is not an after-sb-1pri policy"),
    }
}

fn two_primaries(word: &str) -> AfterSplitBrain2 {
    match word {
        "call-pri-lost-after-sb" => AfterSplitBrain2::CallPriLost,
        "violently-as0p" => AfterSplitBrain2::Violently,
        _ => AfterSplitBrain2::Disconnect,
    }
}

fn role_conflict(word: &str) -> RoleConflict {
    match word {
        "disconnect" => RoleConflict::Disconnect,
        "call-pri-lost" => RoleConflict::CallPriLost,
        "violently" => RoleConflict::Violently,
        other => panic!("{other} is not an rr-conflict policy"),
    }
}

/// What the other node is configured with and sees: its local is our remote.
fn mirrored(policies: Policies) -> Policies {
    let none = match policies.none {
        AfterSplitBrain0::DiscardLocal => AfterSplitBrain0::DiscardRemote,
        AfterSplitBrain0::DiscardRemote => AfterSplitBrain0::DiscardLocal,
        other => other,
    };
    Policies { none, ..policies }
}

/// One node's decision, as a word of the table. Checks that the resync is full exactly when the bitmap ids differ.
fn survivor(own: &Tuple, peer: &Tuple, context: &Context, policies: &Policies) -> &'static str {
    let decision = decide(compare(own, peer, context), (own, UP_TO_DATE), (peer, UP_TO_DATE), context, policies);
    assert!(decision.split_brain, "{own} {peer}");
    let all = !own.bitmap.same_as(peer.bitmap);
    match decision.outcome {
        Outcome::Source { full } if full == all => "ours",
        Outcome::Target { full } if full == all && decision.demote_first => "theirs!",
        Outcome::Target { full } if full == all => "theirs",
        Outcome::Refuse(RefuseReason::SplitBrain | RefuseReason::PrimaryWouldBecomeTarget) => "nobody",
        other => panic!("{other:?}"),
    }
}

/// Combines both nodes' decisions into one table cell. A refusal by either node ends the connection for both.
fn combine_decisions(here: &str, there: &str) -> &'static str {
    match (here, there) {
        ("nobody", _) | (_, "nobody") => "nobody",
        ("ours", "theirs!") => "ours!",
        ("ours", "theirs") => "ours",
        ("theirs!", "ours") => "theirs!",
        ("theirs", "ours") => "theirs",
        other => panic!("the two nodes do not agree: {other:?}"),
    }
}

/// Checks every cell on both nodes, with the bitmap ids `parents`. `kept` maps a cell to the expected result.
fn check_table(parents: [u64; 2], always: bool, kept: fn(&str) -> &str) {
    let mut rows = 0;
    for line in TABLE.lines().filter(|line| !line.starts_with('#')) {
        let (left, right) = line.split_once('|').unwrap();
        let words: Vec<&str> = left.split_whitespace().collect();
        let [primaries, none, several, conflict, first] = words[..] else { panic!("{line}") };
        let role_conflict = role_conflict(conflict);
        let none = none_primary(none);
        let one = one_primary(several);
        let two = two_primaries(several);
        let policies = Policies { none, one, two, always, role_conflict };
        let role = |is_primary| if is_primary { Role::Primary } else { Role::Secondary };
        let we = matches!(primaries, "ours" | "both");
        let they = primaries == "both";
        let cells: Vec<&str> = right.split_whitespace().collect();
        assert_eq!(cells.len(), COLUMNS.len(), "{line}");
        for (cell, (ours, theirs)) in cells.into_iter().zip(COLUMNS) {
            let side = |current, parent, changed_blocks, was_first| {
                let tuple = tuple([current, parent, 0xe0, 0]);
                Tuple { changed_blocks, bitmap: tuple.bitmap.with_primary_flag(was_first), ..tuple }
            };
            let own = side(0xa0, parents[0], ours, matches!(first, "ours" | "both"));
            let peer = side(0xb0, parents[1], theirs, matches!(first, "theirs" | "both"));
            let expected = cell.split_once('/').unwrap_or((cell, cell));
            for (resolve, expected) in [(false, expected.0), (true, expected.1)] {
                let context = Context { role: role(we), peer_role: role(they), resolve, ..CONTEXT };
                let here = survivor(&own, &peer, &context, &policies);
                let there = survivor(&peer, &own, &context.mirrored(), &mirrored(policies));
                assert_eq!(
                    combine_decisions(here, there),
                    kept(expected),
                    "{ours} against {theirs}, flag {resolve}: {line}"
                );
            }
        }
        rows += 1;
    }
    assert!(rows > 25, "{rows} rows were read");
}

#[test]
fn every_row_of_the_table_holds_on_both_nodes() {
    check_table([0xc0, 0xc0], false, |word| word);
}

/// Both have 0xe0 in their history, but different bitmap ids, so the bitmaps do not cover all differences.
#[test]
fn always_asbp_holds_every_row_where_the_bitmaps_have_no_common_generation() {
    check_table([0xc0, 0xd0], true, |word| word);
    check_table([0xc0, 0xd0], false, |_| "nobody");
}
