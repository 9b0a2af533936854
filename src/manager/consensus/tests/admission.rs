//! Joins and rejoins that must not harm the cluster.

use super::*;
use crate::joining::JoinIntent;

/// Proposes the entry of a rejoin, as a member does whose checks have passed some time ago.
fn renumber(through: &Node, node: &str) -> Result<Result<(), Refusal>, ProposeError> {
    let state = through.consensus().latest();
    let member = Member { number: state.last_number + 1, incarnation: None, ..state.members[node].clone() };
    block_on(through.consensus().propose(Entry::Admit { node: node.into(), member }))
}

/// A cluster whose first member stays the leader on a busy machine.
fn steady_cluster(kinds: &[(&'static str, MemberKind)]) -> Vec<Node> {
    let timing = timing_with(seconds(1), seconds(3));
    let mut nodes = cluster_of(kinds.iter().map(|(name, kind)| Node { timing, ..Node::new(name, *kind) }).collect());
    let leader = leader_of(&nodes);
    nodes.rotate_left(leader);
    nodes
}

fn token(issuer: &Node, node: Option<&str>) -> joining::JoinToken {
    issuer.consensus().invite(Invitation { node: node.map(str::to_owned), lasts: LONG_TIMEOUT }).unwrap()
}

#[test]
fn late_rejoins_never_make_the_stores_of_two_of_three_voters_obsolete() {
    let mut nodes = steady_cluster(&TRIO);
    let second = nodes[1].name;
    let third = nodes[2].name;
    for (through, node) in [(0, second), (1, third)] {
        assert_eq!(renumber(&nodes[through], node), Ok(Err(Refusal::Staying(node.into()))));
    }
    nodes[2].kill();
    nodes[0].wait("misses the third", |consensus| !consensus.inner().is_reachable(third));
    assert_eq!(renumber(&nodes[0], third), Ok(Ok(())));
    nodes[1].kill();
    nodes[0].wait("misses the second", |consensus| !consensus.inner().is_reachable(second));
    assert_eq!(renumber(&nodes[0], second), Ok(Err(Refusal::Last(second.into()))));
    nodes[1].start();
    nodes[1].commit_marker("the quorum is back");
}

#[test]
fn token_does_not_replace_a_voter_that_the_quorum_needs() {
    let nodes = steady_cluster(&PAIR);
    let new = Node::new("b", MemberKind::Node);
    let error = block_on(join(new.dir.path(), &token(&nodes[0], Some("b")), &new.newcomer())).unwrap_err();
    assert!(error.to_string().contains("no quorum without the vote of b"), "{error}");
    nodes[1].commit_marker("both still vote");
}

#[test]
fn standby_passes_to_a_replacement_but_not_to_a_new_member_of_the_same_name() {
    let nodes = cluster(&PAIR[..1]);
    let written = || shimai_cluster::scheduler::effective::written(&nodes[0].consensus().latest());
    let join = |name| {
        let new = Node::new("b", MemberKind::Node);
        block_on(join(new.dir.path(), &token(&nodes[0], name), &new.newcomer())).unwrap();
        written().nodes.iter().map(|node| node.attributes.len()).collect::<Vec<_>>()
    };
    join(None);
    let mut configuration = written();
    let (by, sentence) = Default::default();
    for node in &mut configuration.nodes {
        node.attributes.extend([("standby".into(), "on".into()), ("rack".into(), "4".into())]);
    }
    let revision = Revision { number: 0, at: Timestamp(0), by, sentence, configuration };
    nodes[0].commit(&Entry::Configure { from: 0, revision });
    assert_eq!(join(Some("b")), [2, 2]);
    nodes[0].commit(&Entry::Leave { node: "b".into() });
    wait_for_voters(&nodes[0], 1);
    assert_eq!(join(None), [2, 1]);
}

/// Leaves a join that the cluster has committed, and whose node could not write its certificates.
fn interrupt_join(issuer: &Node, new: &Node) {
    let obstacle = new.dir.path().join("authority.new");
    std::fs::create_dir(&obstacle).unwrap();
    let intent = JoinIntent::store(new.dir.path(), &token(issuer, None), &new.newcomer(), &[]).unwrap();
    assert!(block_on(intent.attempt()).unwrap_err().is_unfinished);
    assert!(issuer.consensus().latest().members.contains_key(new.name));
    std::fs::remove_dir(&obstacle).unwrap();
}

fn continue_join(new: &Node) -> Result<(), joining::JoinFailure> {
    block_on(JoinIntent::read(new.dir.path()).unwrap().unwrap().attempt())
}

#[test]
fn committed_join_continues_although_the_issuer_has_forgotten_the_token() {
    let mut nodes = cluster(&PAIR[..1]);
    let mut new = Node::new("b", MemberKind::Node);
    interrupt_join(&nodes[0], &new);
    nodes[0].kill();
    assert!(continue_join(&new).unwrap_err().is_unfinished);
    nodes[0].start();
    nodes[0].commit_marker("restarted");
    continue_join(&new).unwrap();
    new.start();
    new.commit_marker("joined");
}

#[test]
fn committed_join_is_repeated_with_any_token_but_only_by_its_own_key_and_kind() {
    let nodes = cluster(&PAIR[..1]);
    let mut new = Node::new("b", MemberKind::Arbiter);
    interrupt_join(&nodes[0], &new);
    let join = |node: &Node, kind| {
        block_on(join(node.dir.path(), &token(&nodes[0], None), &NewMember { kind, ..node.newcomer() }))
    };
    let other = Node::new("b", MemberKind::Arbiter);
    std::fs::copy(new.dir.path().join("join.json"), other.dir.path().join("join.json")).unwrap();
    for (node, kind) in [(&other, MemberKind::Arbiter), (&new, MemberKind::Node)] {
        let error = join(node, kind).unwrap_err();
        assert!(error.to_string().contains("b is already a member"), "{error}");
        assert!(JoinIntent::read(node.dir.path()).unwrap().unwrap().has_failed());
    }
    join(&new, MemberKind::Arbiter).unwrap();
    new.start();
    new.commit_marker("joined");
}

#[test]
fn join_that_reaches_no_member_does_not_continue() {
    let mut nodes = cluster(&PAIR[..1]);
    let new = Node::new("b", MemberKind::Node);
    let intent = JoinIntent::store(new.dir.path(), &token(&nodes[0], None), &new.newcomer(), &[]).unwrap();
    nodes[0].kill();
    assert!(!block_on(intent.attempt()).unwrap_err().is_unfinished);
    assert!(JoinIntent::read(new.dir.path()).unwrap().unwrap().has_failed());
}
