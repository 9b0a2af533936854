//! The promotion scores of multi-copy volumes, and the reports that follow from them.

use super::*;
use crate::grants::quorum::VoterSet;
use crate::report::forecast::{SimulatedFailures, forecast};
use crate::report::health::of_storage;
use crate::sample::Sample;
use crate::scheduler::effective::{self, configuration};
use crate::state::history::Report;
use crate::status::Timestamp;

/// The score of each node in the order of their names, with `-` for one that cannot be promoted. One that is promoted
/// last has its score in parentheses.
fn scores(sample: &Sample) -> String {
    let status = effective::status(&sample.state, true);
    let scores = status.nodes.values().map(|node| {
        let score = node.attributes["master-data"].replace(OUT_OF_SYNC_SCORE, "-");
        if node.attributes.contains_key(&promotion_limit_attribute("data")) { format!("({score})") } else { score }
    });
    scores.collect::<Vec<_>>().join(" ")
}

fn served_by_a(hosts: &str, minimum: u8, in_sync: &str) -> Sample {
    let mut sample = Sample::with_copies(hosts, minimum, in_sync);
    sample.grant_to("a").unwrap();
    sample.result("data", "a", "promote", 0);
    sample
}

fn bar(sample: &mut Sample, node: &str) {
    sample.report(Report::Attribute {
        node: node.into(),
        name: diskless_attribute("data"),
        value: Some("true".into()),
    });
}

fn why(sample: &Sample) -> String {
    let configuration = configuration(&sample.state);
    crate::report::placement::why(
        (&configuration, &configuration),
        &effective::status(&sample.state, true),
        Timestamp(0),
        "data",
    )
    .unwrap()
}

#[test]
fn members_and_diskless_hosts_of_their_site_can_be_promoted() {
    let mut sample = served_by_a("a b c x | d xd", 2, "a b");
    assert_eq!(scores(&sample), "1010 1000 - - 500 -");
    let text = why(&sample);
    for reason in [DISKLESS_NOTE, NO_SOURCE_NOTE, ASYNCHRONOUS_NOTE, "its copy is not up to date"] {
        assert!(text.contains(reason), "{reason:?} is missing in\n{text}");
    }
    bar(&mut sample, "x");
    bar(&mut sample, "b");
    assert_eq!(scores(&sample), "1010 - - - - -");
}

#[test]
fn restarted_member_is_the_last_choice_and_the_holder_keeps_its_lead() {
    let mut sample = served_by_a("a b c x", 1, "a b c");
    sample.restart("c");
    assert_eq!(scores(&sample), "999010 999000 10 998500");
    sample.lose("a");
    sample.lose("b");
    assert!(scores(&sample).ends_with(" 10 5"), "{}", scores(&sample));
}

#[test]
fn no_node_takes_over_while_too_few_copies_are_online() {
    let mut sample = served_by_a("a b c", 2, "a b c");
    sample.lose("a");
    sample.lose("c");
    assert_eq!(scores(&sample), "1010 - -");
    let text = why(&sample);
    assert!(text.contains(TOO_FEW_COPIES_NOTE) && text.contains("a is offline: start shimaid there"), "{text}");
}

#[test]
fn role_moves_to_another_site_once_a_copy_there_is_in_sync() {
    let mut sample = served_by_a("a b | c", 1, "a b");
    sample.change_set(|set| set.site = 1);
    assert_eq!(scores(&sample), "1010 1000 -");
    sample.count_copy("c").unwrap();
    assert_eq!(scores(&sample), "(1010) (1000) 1000");
    assert!(sample.plan().actions.iter().any(|action| action.to_string() == "promote data on c"));
    assert!(why(&sample).contains(OTHER_SITE_NOTE));
}

#[test]
fn change_of_site_overrides_a_preference_and_never_leaves_the_volume_without_a_primary() {
    for (constraints, expected) in [
        ("constraint location data-clone prefers a", "c"),
        ("constraint location add home data-clone a INFINITY role=Promoted", "c"),
        ("resource create app Dummy --with data\nconstraint location app prefers a", "c"),
        ("constraint location add far data-clone c -5000 role=Promoted", "a"),
        ("constraint location rule data-clone score=-INFINITY role=Promoted '#uname' ne a", "a"),
        ("constraint location rule data-clone score=-INFINITY '#uname' ne a", "a"),
        (
            "resource create app Dummy\nconstraint location app prefers a\nconstraint colocation add Promoted data-clone with app",
            "a",
        ),
    ] {
        let mut sample = served_by_a("a b | c", 1, "a b");
        sample.run(constraints);
        sample.change_set(|set| set.site = 1);
        sample.count_copy("c").unwrap();
        let plan = sample.plan();
        let promoted = plan.placements.iter().filter(|it| it.after.role == crate::configuration::Role::Promoted);
        assert_eq!(promoted.flat_map(|it| &it.after.nodes).collect::<Vec<_>>(), [expected], "{constraints}");
    }
}

#[test]
fn leaving_holder_keeps_the_role_unless_another_member_can_take_over() {
    let mut leaving = served_by_a("a b c", 1, "a b");
    leaving.change_host("a", |host| host.is_leaving = true);
    assert_eq!(scores(&leaving), "(1010) 1000 -");
    assert!(why(&leaving).contains(LEAVING_NOTE));
    let obstacles: [fn(&mut Sample); 6] = [
        |sample| sample.lose("b"),
        |sample| sample.restart("b"),
        |sample| bar(sample, "b"),
        |sample| _ = sample.result("data", "b", "stop", 0),
        |sample| sample.run("node standby b"),
        |sample| sample.run("constraint location add not-b data-clone b -INFINITY role=Promoted"),
    ];
    for (index, obstacle) in obstacles.into_iter().enumerate() {
        let mut sample = leaving.clone();
        obstacle(&mut sample);
        assert!(!scores(&sample).starts_with(['-', '(']), "obstacle {index}: {}", scores(&sample));
    }
}

#[test]
fn forecast_names_the_copies_that_remain_and_the_minimum() {
    let sample = served_by_a("a b c", 2, "a b c");
    let voters = sample.state.members.keys().map(|name| (name.clone(), (1, true))).collect();
    let voting = VoterSet::of(&sample.state, &voters, Default::default());
    for (lost, bad_disks, expected) in [
        ("c", "", "data: a continues to serve it, with the copies on [ a b ]"),
        ("a", "", "takes over with every acknowledged write, and the copies on [ b c ]"),
        ("c", "b", "data: writes block: they need 2 copies in sync, and only [ a ] would be"),
        ("", "a b c", "data: no node can serve it: all acknowledged writes are only on [ a b c ]"),
    ] {
        let split = |text: &str| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let failures = SimulatedFailures::parse(&sample.state, &split(lost), &[], &split(bad_disks)).unwrap();
        let text = forecast(&sample.state, &voting, &failures, Timestamp(0));
        assert!(text.contains(expected), "{expected:?} is missing in\n{text}");
    }
}

#[test]
fn health_names_each_missing_synchronous_copy_and_a_missed_minimum() {
    let facts = |sample: &Sample| -> Vec<String> {
        let warnings = of_storage(&sample.state, &configuration(&sample.state), &|_, _| None);
        warnings.into_iter().map(|warning| warning.fact).collect()
    };
    let mut sample = served_by_a("a b c x | d", 2, "a b c");
    assert_eq!(facts(&sample), [""; 0]);
    sample.drop_copy("c").unwrap();
    assert_eq!(facts(&sample), ["c has no up-to-date copy in use"]);
    sample.lose("b");
    assert_eq!(facts(&sample)[0], "writes need 2 up-to-date copies, but the volume has 1 in use");
}

#[test]
fn leaving_holder_keeps_the_role_until_its_successor_has_the_colocated_volume() {
    use crate::catalog::{Edit, GrantChange};

    for (in_sync, command, expected) in [
        ("a", "", "1010 (1000) (1000)"),
        ("a c", "", "(1010) (1000) 1000"),
        ("a", "resource disable log", "(1010) 1000 1000"),
    ] {
        let mut sample = served_by_a("a b c", 1, "a b c");
        sample.run(&format!(
            "resource create log volume promotable
            constraint colocation add Promoted log-clone with Promoted data-clone
            {command}"
        ));
        let mut edit = Edit::new(&sample.state, Timestamp(0), 2);
        let nodes = in_sync.split(' ').map(str::to_owned);
        edit.change_grant("log", GrantChange::Seed { nodes: nodes.collect(), generation: 0x1000 });
        let entry = edit.into_entry(2, "a").unwrap();
        sample.state.apply(crate::state::LeaderId::default(), &entry).unwrap();
        assert_eq!(scores(&sample), "1010 1000 1000");
        sample.change_host("a", |host| host.is_leaving = true);
        assert_eq!(scores(&sample), expected, "{in_sync} {command}");
    }
}
