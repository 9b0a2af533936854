//! The states of members, and the placement, evacuation and rebuilds that follow from them.

use std::time::Duration;

use super::copies::{assert_refused, instead_of, on};
use super::*;
use crate::configuration::score::Score;
use crate::state::catalog::transaction::Transaction;
use crate::status::FailureCount;
use MemberState::{AttachOnly, Gone, Leaving, Restarting, Storing};

impl Cluster {
    pub(super) fn declare(&mut self, node: &str, wanted: MemberState) -> Result<(), Error> {
        self.edit(|edit, _| set_member_state(edit, node, wanted))
    }

    /// Runs the leader's pass, which must not change the state of a node, and continues from a snapshot.
    fn state_of(&mut self, node: &str) -> Option<MemberState> {
        let before = member_state(&self.state, node);
        self.commit_edit(run_leader_pass);
        self.state = serde_json::from_str(&serde_json::to_string(&self.state).unwrap()).unwrap();
        assert_eq!((member_state(&self.state, node), needs_leader_pass(&self.state)), (before, false));
        before
    }

    fn move_away(&mut self, node: &str) -> Option<String> {
        assert!(matches!(host_move(&self.state, "data", node), Some(HostMove::Due)));
        let new = self.edit(|edit, offers| plan_host_move(edit, "data", node, offers)).unwrap();
        self.finish();
        new.map(|new| new.node)
    }

    fn progress(&self, node: &str) -> Result<String, Error> {
        match host_move(&self.state, "data", node) {
            Some(HostMove::Running(activity)) => Ok(activity.text),
            Some(HostMove::Blocked(error)) => Err(error),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn only_a_storing_node_gets_a_copy_whether_it_is_online_or_not() {
    for (state, is_online) in
        [(AttachOnly, true), (AttachOnly, false), (Leaving, true), (Leaving, false), (Gone, false)]
    {
        let mut cluster = Cluster::new();
        if !is_online {
            cluster.lose("a");
        }
        cluster.declare("a", state).unwrap();
        let mut create =
            |request| cluster.plan(&request, Origin::Blank { size: MIB }).map_err(|it| it.next_line().unwrap());
        assert_eq!(create(NewVolume { copies: Some(3), ..request("data") }), Err("node state a storing".into()));
        assert!(create(NewVolume { nodes: vec!["a".into(), "b".into()], ..request("data") }).is_err());
        create(NewVolume { preferred_node: Some("a".into()), ..request("data") }).unwrap();
        cluster.settle("data");
        assert!(cluster.in_sync("data") == ["b", "c"] && cluster.plan_add(&on("a")).is_err());
        assert_eq!(cluster.attach("a", None).is_ok(), (state, is_online) == (AttachOnly, true));
    }
}

#[test]
fn return_of_a_node_ends_its_restart_but_only_a_new_machine_ends_its_departure() {
    let mut cluster = Cluster::new();
    cluster.declare("a", AttachOnly).and_then(|()| cluster.declare("a", Restarting)).unwrap();
    assert_eq!(cluster.state_of("a"), Some(Restarting));
    assert_refused(cluster.declare("a", Gone), "is online");
    cluster.start("a");
    assert_eq!(cluster.state_of("a"), Some(AttachOnly));
    cluster.lose("a");
    cluster.declare("a", Gone).unwrap();
    assert_eq!(cluster.state_of("a"), Some(Gone));
    cluster.start("a");
    assert_eq!(cluster.state_of("a"), Some(Leaving));
    assert_refused(cluster.declare("a", Restarting), "gives up its volumes");
    cluster.admit("a");
    assert_eq!(cluster.state_of("a"), Some(AttachOnly));
    assert!(cluster.apply(&Entry::Leave { node: "a".into() }) && cluster.apply(&Entry::Dismiss { node: "a".into() }));
    assert!(cluster.state_of("a").is_none() && cluster.state.catalog.members.is_empty());
}

#[test]
fn time_until_a_rebuild_outlasts_the_leader_and_does_not_apply_to_a_restart() {
    let mut cluster = Cluster::with_copies(3);
    let delay = |cluster: &Cluster, now| {
        rebuild_delay(&cluster.state, ("data", cluster.volume("data")), "c", Timestamp(now))
            .as_ref()
            .map(Duration::as_secs)
    };
    cluster.commit_edit(|edit| edit.volume("data").unwrap().rebuild_after_seconds = Some(3600));
    cluster.lose("c");
    cluster.state_of("c");
    assert_eq!(delay(&cluster, 0), Some(3600));
    cluster.declare("c", Restarting).unwrap();
    assert_eq!((cluster.state_of("c"), delay(&cluster, 9000)), (Some(Restarting), None));
    cluster.declare("c", Storing).unwrap();
    assert_eq!([0, 3600, 3601].map(|now| delay(&cluster, now)), [3600, 3600, 300].map(Some));
    cluster.start("c");
    assert_eq!((cluster.state_of("c"), delay(&cluster, 9000)), (Some(Storing), None));
    assert!(cluster.state.catalog.members.is_empty());
}

#[test]
fn evacuation_chooses_again_when_the_node_of_the_new_copy_is_gone() {
    let mut cluster = Cluster::with_copies(3);
    cluster.declare("c", Leaving).and_then(|()| cluster.declare("d", Restarting)).unwrap();
    assert_eq!(cluster.move_away("c").unwrap(), "e");
    assert_eq!(cluster.progress("c").unwrap(), "filling the copy of data on e");
    cluster.lose("e");
    assert_eq!(cluster.progress("c").unwrap_err().message, "e is offline");
    cluster.declare("e", Gone).unwrap();
    assert_eq!((cluster.move_away("e"), cluster.move_away("c")), (None, Some("f".into())));
    cluster.count("f");
    assert_eq!(cluster.progress("c").unwrap(), "removing c from data");
    cluster.drop_copy("c");
    assert!(is_evacuated(&cluster.state, "c") && cluster.in_sync("data") == ["a", "b", "f"]);
    assert_eq!(Vec::from_iter(evacuated_nodes(&cluster.state)), ["c", "e"]);
}

#[test]
fn attached_volume_stays_on_a_leaving_node_until_it_is_detached() {
    let mut cluster = Cluster::attached_on_a(3);
    cluster.declare("a", Leaving).unwrap();
    assert_eq!(cluster.progress("a").unwrap_err().message, "data is attached on a for db; detach it first");
    let id = cluster.attach("a", Some("db")).unwrap();
    cluster.commit_edit(|edit| end_attachment(edit, "data", id, None));
    assert_eq!(cluster.move_away("a").unwrap(), "d");
}

#[test]
fn stored_records_of_level_4_keep_every_field_and_are_absent_while_unused() {
    let stored = include_str!("../../../../tests/compat/fixtures/member-states.json");
    samples::assert_survives::<Transaction>("member-states.json", stored.as_bytes());
    let mut cluster = Cluster::of(&["a", "b", "c", "d", "e"]);
    assert!(!serde_json::to_string(&(&cluster.state.catalog, Transaction::default())).unwrap().contains("members"));
    cluster.lose("d");
    serde_json::from_str::<Transaction>(stored).unwrap().apply(&mut cluster.state);
    let states = ["a", "b", "c", "d", "e"].map(|node| cluster.state_of(node).unwrap());
    assert_eq!(states, [AttachOnly, Restarting, Leaving, Gone, Storing]);
}

#[test]
fn evacuation_of_a_pair_lasts_until_the_new_copy_is_in_sync() {
    let mut cluster = Cluster::with_copies(2);
    cluster.lose("b");
    cluster.drop_copy("b");
    cluster.declare("b", Gone).unwrap();
    assert_eq!(cluster.move_away("b").unwrap(), "c");
    assert!(cluster.volume("data").host("b").is_none() && cluster.progress("b").is_ok());
    cluster.lose("c");
    assert_eq!(cluster.progress("b").unwrap_err().message, "c is offline");
    cluster.start("c");
    cluster.count("c");
    assert!(is_evacuated(&cluster.state, "b"));
}

#[test]
fn lost_copy_is_rebuilt_by_default_if_a_spare_node_can_take_it() {
    let mut cluster = Cluster::with_copies(3);
    let delay = |it: &Cluster| rebuild_delay(&it.state, ("data", it.volume("data")), "c", Timestamp(0));
    cluster.lose("c");
    assert_eq!(delay(&cluster), Some(Duration::from_secs(30 * 60)));

    let mut off = cluster.clone();
    off.commit_edit(|edit| edit.volume("data").unwrap().rebuild_after_seconds = Some(Volume::NO_REBUILD_SECONDS));
    assert_eq!((delay(&off), off.volume("data").rebuild_after_option()), (None, Some("off".into())));

    ["d", "e", "f"].into_iter().for_each(|node| cluster.lose(node));
    assert!(delay(&cluster).is_some());
    cluster.declare("g", AttachOnly).unwrap();
    assert_eq!(delay(&cluster), None);
}

#[test]
fn copy_that_cannot_start_is_rebuilt_once_it_has_left_the_in_sync_set() {
    let mut cluster = Cluster::with_copies(3);
    let delay = |it: &Cluster| rebuild_delay(&it.state, ("data", it.volume("data")), "c", Timestamp(0));
    cluster.commit_edit(|edit| edit.volume("data").unwrap().rebuild_after_seconds = Some(60));
    let service = "data".into();
    let operation = "start".into();
    let failure = FailureCount { service, operation, interval: Duration::ZERO, count: Score::ALWAYS, last: None };
    cluster.state.status.nodes.get_mut("c").unwrap().failures.push(failure);
    assert_eq!(delay(&cluster), None);
    cluster.drop_copy("c");
    assert_eq!(delay(&cluster), Some(Duration::from_secs(60)));
}

#[test]
fn copy_moves_to_an_allowed_node_that_has_its_colocated_volumes() {
    let mut cluster = Cluster::with_copies(3);
    let wal = NewVolume { nodes: vec!["a".into(), "d".into()], ..request("wal") };
    cluster.plan(&wal, Origin::Blank { size: MIB }).unwrap();
    cluster.settle("wal");
    for (command, expected) in [
        ("resource ban data-clone e --promoted", "f"),
        ("constraint colocation add Promoted wal-clone with Promoted data-clone", "d"),
        ("resource ban data-clone d", "f"),
    ] {
        cluster.configure(command);
        let chosen = cluster.edit(|edit, offers| choose_replacement(edit, "data", "c", offers)).unwrap();
        assert_eq!(chosen.node, expected, "{command}");
    }
    assert_refused(cluster.plan_add(&on("d")), "bans data from d");
}

#[test]
fn new_copy_is_refused_on_a_node_that_a_location_rule_bans() {
    let mut cluster = Cluster::with_copies(2);
    cluster.configure("constraint location rule data-clone score=-INFINITY id=only not_defined storage");
    assert_refused(cluster.plan_add(&on("c")), "the rule only bans data from c");
    cluster.configure("node attribute c storage=yes");
    cluster.configure("constraint location rule data-clone score=-INFINITY role=Promoted id=home defined storage");
    cluster.plan_add(&on("c")).unwrap();
}

#[test]
fn disk_of_a_gone_node_is_offered_when_it_returns_and_no_good_copy_is_left() {
    let mut cluster = Cluster::with_copies(2);
    let disk = cluster.volume("data").copies["b"].disk.clone();
    cluster.lose("b");
    cluster.drop_copy("b");
    cluster.declare("b", Gone).unwrap();
    cluster.move_away("b");
    cluster.start("b");
    assert_eq!(disks_of_former_hosts(&cluster.state, "data"), []);
    cluster.lose("a");
    assert_eq!(disks_of_former_hosts(&cluster.state, "data"), [("b", &disk)]);
    assert!(cluster.progress("b").is_err());
}

#[test]
fn shared_address_belongs_to_the_online_member_or_else_to_the_later_one() {
    for (offline, expected) in [("", ""), ("a", "a"), ("b", "b"), ("a b c", "a")] {
        let mut cluster = Cluster::new();
        for (node, address) in [("a", "10.0.0.1:7780"), ("b", "10.0.0.1:7780"), ("c", "10.0.0.1:7781")] {
            cluster.state.members.get_mut(node).unwrap().addresses = vec![address.parse().unwrap()];
        }
        offline.split_whitespace().for_each(|node| cluster.lose(node));
        let found = ["a", "b", "c"].into_iter().filter(|node| has_lost_address(&cluster.state, node));
        assert_eq!(String::from_iter(found), expected);
    }
}

#[test]
fn new_member_gets_no_copy_before_the_selector_of_storage_nodes_is_applied() {
    let mut cluster = Cluster::new();
    for (node, has_enough) in [("a", false), ("b", true)] {
        let command = format!("node attribute {node} kubernetes-selector=applied");
        cluster.edit(|edit, _| edit.configure(&command, "")).unwrap();
        assert_eq!(cluster.plan(&request("data"), Origin::Blank { size: MIB }).is_ok(), has_enough);
    }
}

#[test]
fn evacuation_of_a_node_that_was_lost_in_maintenance_says_how_to_continue() {
    let mut cluster = Cluster::with_copies(3);
    cluster.configure("node maintenance c");
    cluster.lose("c");
    assert_refused(cluster.edit(|edit, offers| plan_host_move(edit, "data", "c", offers)), "node unmaintenance c");
    cluster.configure("node unmaintenance c");
    assert!(cluster.move_away("c").is_some());
}

#[test]
fn evacuation_of_the_only_copy_is_blocked_while_its_node_is_in_standby() {
    for copies in [1, 3] {
        let mut cluster = Cluster::with_copies(copies);
        cluster.move_away("a");
        cluster.configure("node standby a");
        let next = cluster.progress("a").err().and_then(|error| error.next_line());
        assert_eq!(next.as_deref(), (copies == 1).then_some("node unstandby a"));
        cluster.configure("node unstandby a");
        cluster.progress("a").unwrap();
    }
}

#[test]
fn last_member_with_the_data_cannot_leave_although_former_members_are_in_sync() {
    for copies in [2, 3] {
        let mut cluster = Cluster::with_copies(copies);
        cluster.add_snapshot("data", "one", &["a", "b"]);
        cluster.remove_member("c");
        assert!(check_departure(&cluster.state, "a", false).is_ok());
        let mut gone = cluster.clone();
        gone.lose("b");
        gone.declare("b", Gone).unwrap();
        let mut replaced = cluster.clone();
        replaced.admit("b");
        cluster.remove_member("b");
        assert_eq!(snapshots_only_on(&cluster.state, "a"), ["data@one"]);
        for cluster in [cluster, gone, replaced] {
            assert_refused(check_departure(&cluster.state, "a", false), "a has the last copy of data");
            assert!(check_departure(&cluster.state, "a", true).is_ok());
        }
    }
}

#[test]
fn evacuation_continues_with_a_colocated_volume_that_keeps_the_primary() {
    for (constraint, nodes, waits) in [
        ("Promoted log-clone with Promoted data-clone", ["a", "b"], false),
        ("Promoted log-clone with Promoted data-clone", ["a", "g"], true),
        ("Promoted data-clone with Promoted log-clone", ["a", "b"], true),
    ] {
        let mut cluster = Cluster::with_copies(3);
        let log = NewVolume { nodes: nodes.map(str::to_owned).into(), ..request("log") };
        cluster.plan(&log, Origin::Blank { size: MIB }).unwrap();
        cluster.settle("log");
        assert!(cluster.grant("log", "a"));
        cluster.configure(&format!("constraint colocation add {constraint}"));
        cluster.add(&instead_of("a", "d"));
        cluster.fill("d");
        cluster.count("d");
        assert!(cluster.progress("a").is_ok(), "a new evacuation is accepted");
        cluster.declare("a", Leaving).unwrap();
        let progress = cluster.progress("a").map_err(|it| (it.is_transient, it.next_line()));
        assert_eq!(progress.err(), waits.then(|| (true, Some("volume show log".to_owned()))), "{constraint}");
    }
}
