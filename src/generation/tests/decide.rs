//! From verdicts to outcomes, and the mirror property over flags, roles, disks and policies.

use shimai_model::state::{DiskState, Role};

use super::compare::{CONTEXT, tuple};
use crate::*;

const UP_TO_DATE: DiskState = DiskState::UpToDate;
const INCONSISTENT: DiskState = DiskState::Inconsistent;

fn decide_for(
    own: Tuple,
    disks: (DiskState, DiskState),
    peer: Tuple,
    context: Context,
    policies: Policies,
) -> Decision {
    decide(compare(&own, &peer, &context), (&own, disks.0), (&peer, disks.1), &context, &policies)
}

fn newer() -> Tuple {
    tuple([0xa0, 0xb0, 0, 0])
}

fn older() -> Tuple {
    tuple([0xb0, 0, 0, 0])
}

/// Two tuples that both diverged from 0xc0.
fn split() -> (Tuple, Tuple) {
    (tuple([0xa0, 0xc0, 0, 0]), tuple([0xb0, 0xc0, 0, 0]))
}

fn primary() -> Context {
    Context { role: Role::Primary, ..CONTEXT }
}

#[test]
fn the_verdict_alone_decides_between_good_disks() {
    let decision = decide_for(newer(), (UP_TO_DATE, UP_TO_DATE), older(), CONTEXT, Policies::default());
    assert_eq!(decision.outcome, Outcome::Source { full: false });
    assert_eq!(decision.sentence(), "Becoming sync source (BitmapSelf (70))");
    let decision =
        decide_for(older(), (UP_TO_DATE, UP_TO_DATE), tuple([0xa0, 0, 0xb0, 0]), CONTEXT, Policies::default());
    assert_eq!(decision.outcome, Outcome::Target { full: true });
    let decision =
        decide_for(newer(), (UP_TO_DATE, UP_TO_DATE), tuple([0xd0, 0, 0xe0, 0]), CONTEXT, Policies::default());
    assert_eq!(decision.outcome, Outcome::Refuse(RefuseReason::SplitBrain), "empty history entries count as common");
    let own = tuple([0xa0, 0, 0x10, 0x20]);
    let decision =
        decide_for(own, (UP_TO_DATE, UP_TO_DATE), tuple([0xb0, 0, 0x30, 0x40]), CONTEXT, Policies::default());
    assert_eq!(decision.outcome, Outcome::Refuse(RefuseReason::UnrelatedData));
    assert_eq!(decision.sentence(), "Unrelated data, aborting!");
}

#[test]
fn an_inconsistent_disk_becomes_target_whatever_the_identifiers_say() {
    let decision = decide_for(newer(), (INCONSISTENT, UP_TO_DATE), older(), CONTEXT, Policies::default());
    assert_eq!(decision.outcome, Outcome::Target { full: false });
    assert_eq!(decision.sentence(), "Becoming sync target due to disk states.");
    let equal = tuple([0xa0, 0, 0, 0]);
    let decision = decide_for(equal, (UP_TO_DATE, INCONSISTENT), equal, CONTEXT, Policies::default());
    assert_eq!(decision.outcome, Outcome::Source { full: false });
    let (own, peer) = split();
    let decision = decide_for(own, (UP_TO_DATE, INCONSISTENT), peer, CONTEXT, Policies::default());
    assert_eq!((decision.outcome, decision.split_brain), (Outcome::Source { full: false }, false));
    let attaching = Tuple { inconsistent: true, ..newer() };
    let decision = decide_for(attaching, (DiskState::Negotiating, UP_TO_DATE), older(), CONTEXT, Policies::default());
    assert_eq!(decision.outcome, Outcome::Target { full: false });
}

#[test]
fn resync_between_two_inconsistent_disks_is_refused() {
    let decision = decide_for(newer(), (INCONSISTENT, INCONSISTENT), older(), CONTEXT, Policies::default());
    assert_eq!(decision.outcome, Outcome::Refuse(RefuseReason::SourceInconsistent));
    let decision = decide_for(older(), (INCONSISTENT, INCONSISTENT), newer(), CONTEXT, Policies::default());
    assert_eq!(decision.outcome, Outcome::Target { full: false }, "the peer refuses");
}

#[test]
fn a_primary_with_usable_data_does_not_become_target() {
    let decision = decide_for(older(), (UP_TO_DATE, UP_TO_DATE), newer(), primary(), Policies::default());
    assert_eq!(decision.outcome, Outcome::Refuse(RefuseReason::PrimaryWouldBecomeTarget));
    assert_eq!(decision.sentence(), "I shall become SyncTarget, but I am primary!");
    let decision = decide_for(older(), (INCONSISTENT, UP_TO_DATE), newer(), primary(), Policies::default());
    assert_eq!(decision.outcome, Outcome::Target { full: false });
    let violently = Policies { role_conflict: RoleConflict::Violently, ..Policies::default() };
    let decision = decide_for(older(), (UP_TO_DATE, UP_TO_DATE), newer(), primary(), violently);
    assert_eq!(decision.outcome, Outcome::Target { full: false });
}

#[test]
fn discard_my_data_on_one_node_resolves_a_split_brain() {
    let (own, peer) = split();
    let decision = decide_for(own, (UP_TO_DATE, UP_TO_DATE), peer, CONTEXT, Policies::default());
    assert_eq!((decision.outcome, decision.split_brain), (Outcome::Refuse(RefuseReason::SplitBrain), true));
    let given_up = Tuple { discard_my_data: true, ..peer };
    let decision = decide_for(own, (UP_TO_DATE, UP_TO_DATE), given_up, CONTEXT, Policies::default());
    assert_eq!(decision.outcome, Outcome::Source { full: false });
    let both = Tuple { discard_my_data: true, ..own };
    let decision = decide_for(both, (UP_TO_DATE, UP_TO_DATE), given_up, CONTEXT, Policies::default());
    assert_eq!(
        decision.outcome,
        Outcome::Refuse(RefuseReason::SplitBrain),
        "both nodes discard their data, so no copy is left"
    );
}

#[test]
fn policies_solve_a_split_brain_without_primaries() {
    let (own, peer) = split();
    let changed = Tuple { changed_blocks: 9, ..own };
    let unchanged = Tuple { changed_blocks: 2, ..peer };
    let early = Tuple { bitmap: peer.bitmap.with_primary_flag(true), ..peer };
    let source = Outcome::Source { full: false };
    let target = Outcome::Target { full: false };
    let refused = Outcome::Refuse(RefuseReason::SplitBrain);
    for (policy, own, peer, outcome) in [
        (AfterSplitBrain0::DiscardLeastChanges, changed, unchanged, source),
        (AfterSplitBrain0::DiscardLeastChanges, own, peer, target),
        (AfterSplitBrain0::DiscardZeroChanges, changed, unchanged, refused),
        (AfterSplitBrain0::DiscardZeroChanges, changed, peer, source),
        (AfterSplitBrain0::DiscardZeroChanges, own, peer, target),
        (AfterSplitBrain0::DiscardYoungerPrimary, changed, early, target),
        (AfterSplitBrain0::DiscardOlderPrimary, own, early, source),
        (AfterSplitBrain0::DiscardYoungerPrimary, changed, unchanged, source),
        (AfterSplitBrain0::DiscardLocal, changed, unchanged, target),
        (AfterSplitBrain0::DiscardRemote, own, unchanged, source),
    ] {
        let policies = Policies { none: policy, ..Policies::default() };
        assert_eq!(decide_for(own, (UP_TO_DATE, UP_TO_DATE), peer, CONTEXT, policies).outcome, outcome, "{policy:?}");
    }
}

#[test]
fn policies_respect_the_primary() {
    let (own, peer) = split();
    let secondary = Context { peer_role: Role::Primary, ..CONTEXT };
    let decide_with = |context, one, none| {
        decide_for(own, (UP_TO_DATE, UP_TO_DATE), peer, context, Policies { one, none, ..Policies::default() })
    };
    let source = Outcome::Source { full: false };
    let target = Outcome::Target { full: false };
    let refused = Outcome::Refuse(RefuseReason::SplitBrain);
    let local = AfterSplitBrain0::DiscardLocal;
    let remote = AfterSplitBrain0::DiscardRemote;
    assert_eq!(decide_with(primary(), AfterSplitBrain1::DiscardSecondary, local).outcome, source);
    assert_eq!(decide_with(secondary, AfterSplitBrain1::DiscardSecondary, remote).outcome, target);
    assert_eq!(decide_with(primary(), AfterSplitBrain1::Consensus, local).outcome, refused);
    assert_eq!(decide_with(primary(), AfterSplitBrain1::Consensus, remote).outcome, source);
    let demoting = decide_with(primary(), AfterSplitBrain1::CallPriLost, local);
    assert_eq!((demoting.outcome, demoting.demote_first), (target, true));
    assert!(!decide_with(primary(), AfterSplitBrain1::CallPriLost, remote).demote_first);
    let both = Context { peer_role: Role::Primary, ..primary() };
    assert_eq!(decide_with(both, AfterSplitBrain1::DiscardSecondary, local).outcome, refused);
}

#[test]
fn always_asbp_solves_by_full_resync_what_bitmaps_do_not_cover() {
    let own = tuple([0xa0, 0xd0, 0xe0, 0]);
    let peer = tuple([0xb0, 0xf0, 0xe0, 0]);
    let policies = Policies { none: AfterSplitBrain0::DiscardRemote, ..Policies::default() };
    let decision = decide_for(own, (UP_TO_DATE, UP_TO_DATE), peer, CONTEXT, policies);
    assert_eq!(decision.outcome, Outcome::Refuse(RefuseReason::SplitBrain));
    let decision = decide_for(own, (UP_TO_DATE, UP_TO_DATE), peer, CONTEXT, Policies { always: true, ..policies });
    assert_eq!(decision.outcome, Outcome::Source { full: true });
    assert_eq!(decision.sentence(), "Split-Brain detected, 0 primaries, automatically solved. Sync from this node");
}

/// Covers every rule, with every combination of flags, roles and disk states that a handshake may see.
#[test]
fn both_sides_decide_the_opposite() {
    const OFFSET: u64 = 1 << 48;
    let ids = [
        [4, 0, 0, 0],
        [0xa0, 0, 0, 0],
        [0xa1, 0xb0, 0, 0],
        [0xb0, 0xa0, 0, 0],
        [0xb0, 0, 0xa0, 0x10],
        [0xa0, 0xb0 + OFFSET, 0xb0, 0],
        [0xb0 + OFFSET, 0, 0, 0],
        [0xa0, 0, 0xb0 + OFFSET, 0xb0],
        [0xd0, 0xb1, 0x20, 0x30],
        [0xe0, 0, 0x40, 0x50],
    ];
    let mut tuples = Vec::new();
    for ids in ids {
        for flags in 0..8 {
            let changed_blocks = [0, 7][flags >> 2 & 1];
            let crashed_primary = flags & 1 != 0;
            let discard_my_data = flags & 2 != 0;
            tuples.push(Tuple { crashed_primary, discard_my_data, changed_blocks, ..tuple(ids) });
        }
    }
    let disks = [
        (INCONSISTENT, INCONSISTENT),
        (INCONSISTENT, UP_TO_DATE),
        (UP_TO_DATE, INCONSISTENT),
        (DiskState::Outdated, UP_TO_DATE),
        (UP_TO_DATE, DiskState::Consistent),
    ];
    for context in contexts() {
        for policies in policies() {
            for own in &tuples {
                for peer in &tuples {
                    for (own_disk, peer_disk) in disks {
                        check_mirror((own, own_disk), (peer, peer_disk), context, policies);
                    }
                }
            }
        }
    }
}

#[test]
fn both_sides_decide_the_opposite_for_every_pair_of_disk_states() {
    let states = &DiskState::ALL[3..];
    let samples = [newer(), older(), split().0, split().1, tuple([4, 0, 0, 0]), tuple([0xb0, 0xa0, 0, 0])];
    for own in samples {
        for peer in samples {
            for (&own_disk, &peer_disk) in states.iter().flat_map(|own| states.iter().map(move |peer| (own, peer))) {
                for context in contexts() {
                    check_mirror((&own, own_disk), (&peer, peer_disk), context, Policies::default());
                }
            }
        }
    }
}

fn contexts() -> Vec<Context> {
    let roles = [Role::Primary, Role::Secondary];
    let pairs = roles.into_iter().flat_map(|role| roles.map(|peer_role| (role, peer_role)));
    pairs.map(|(role, peer_role)| Context { role, peer_role, ..CONTEXT }).collect()
}

fn policies() -> [Policies; 3] {
    [
        Policies::default(),
        Policies {
            none: AfterSplitBrain0::DiscardYoungerPrimary,
            one: AfterSplitBrain1::Consensus,
            two: AfterSplitBrain2::CallPriLost,
            always: true,
            role_conflict: RoleConflict::Disconnect,
        },
        Policies {
            none: AfterSplitBrain0::DiscardZeroChanges,
            one: AfterSplitBrain1::CallPriLost,
            two: AfterSplitBrain2::Violently,
            always: false,
            role_conflict: RoleConflict::Violently,
        },
    ]
}

fn check_mirror(own: (&Tuple, DiskState), peer: (&Tuple, DiskState), context: Context, policies: Policies) {
    let here = decide(compare(own.0, peer.0, &context), own, peer, &context, &policies);
    let peer_context = context.mirrored();
    let there = decide(compare(peer.0, own.0, &peer_context), peer, own, &peer_context, &policies);
    assert!(here.agrees_with(&there), "{own:?} {peer:?} {context:?}: {:?} {:?}", here.outcome, there.outcome);
    assert!(there.agrees_with(&here), "agreement must be symmetric");
}
