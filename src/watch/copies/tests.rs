//! Tests of the texts and metrics about copies.

use shimai_control::status::{ResourceStatus, samples};
use shimai_model::state::{DiskState, Role};

use super::*;
use crate::check::{Check, CheckScope, evaluate};
use crate::metrics::render;
use crate::view::NodeView;

/// Two synchronous copies, an asynchronous one, and a diskless host.
fn healthy() -> CopyStatus {
    let copy = |node: &str| CopyDetail { node: node.into(), is_synchronized: Some(true), ..CopyDetail::default() };
    let copies = vec![
        CopyDetail { is_in_sync_set: true, ..copy("a") },
        CopyDetail { is_in_sync_set: true, ..copy("b") },
        CopyDetail { is_asynchronous: true, site: 1, lag_ms: Some(1250), ..copy("far") },
        CopyDetail { is_diskless: true, ..copy("client") },
    ];
    CopyStatus { primary: Some("a".into()), minimum: 2, copies, ..CopyStatus::default() }
}

#[test]
fn asynchronous_copy_and_diskless_host_are_no_problem() {
    assert_eq!(warnings("r", &healthy()), []);
    assert_eq!(
        status_lines("r", &healthy()),
        [
            "r: 2 of 3 copies are in the in-sync set; the minimum is 2",
            "r: the asynchronous copy on far is 1.2 s behind"
        ]
    );
}

#[test]
fn warnings_name_the_copy_that_holds_replies_and_the_outvoted_one() {
    let verify = VerifyStatus { outvoted_kib: [("b".into(), 8)].into(), ..VerifyStatus::default() };
    let status = CopyStatus { awaited: vec!["b".into()], verify: vec![verify], ..healthy() };
    let facts: Vec<String> = warnings("r", &status).into_iter().map(|warning| warning.fact).collect();
    assert_eq!(
        facts,
        ["replies to clients wait for the copy on b", "the copy on b is outvoted: 8 KiB differ from the majority"]
    );
}

#[test]
fn force_warns_only_outside_the_in_sync_set_and_gives_the_lag() {
    let mut status = healthy();
    assert_eq!(force_warning("r", "b", false, &status), None);
    let warning = force_warning("r", "far", false, &status).unwrap();
    assert!(warning.contains("at most 1.2 s behind") && warning.ends_with("a, b"), "{warning}");
    let warning = force_warning("r", "far", true, &status).unwrap();
    assert!(warning.contains("is Inconsistent") && !warning.contains("behind"), "{warning}");
    assert!(warning.contains("snapshot before-resync-far"), "{warning}");
    status.copies[2].lag_ms = None;
    assert!(force_warning("r", "far", false, &status).unwrap().contains("is unknown"));
    status.copies.iter_mut().for_each(|copy| copy.is_in_sync_set = false);
    assert_eq!(force_warning("r", "a", false, &status), None, "a new resource has nothing to lose");
}

#[test]
fn metrics_count_only_hosts_with_a_disk() {
    let status = ResourceStatus { name: "r".into(), copies: Some(healthy()), ..samples::pair() };
    let view = NodeView { resources: vec![status], ..NodeView::default() };
    let text = render(&view);
    for line in [
        "shimai_copies_listed{name=\"r\"} 3",
        "shimai_copies_in_sync{name=\"r\"} 2",
        "shimai_copies_minimum{name=\"r\"} 2",
        "shimai_copy_lag_seconds{name=\"r\",copy=\"far\"} 1.25",
    ] {
        assert!(text.lines().any(|found| found == line), "{line}: {text}");
    }
    assert!(!text.contains("copy=\"client\""), "{text}");
}

#[test]
fn only_other_copy_is_healthy_if_it_is_asynchronous() {
    let mut status = ResourceStatus { is_multi_copy: true, ..samples::pair() };
    (status.role, status.is_granted, status.volumes[0].disk) = (Role::Secondary, true, DiskState::Outdated);
    (status.peers[0].role, status.peers[0].protocol) = (Role::Primary, Some('A'));
    let check = |status: &ResourceStatus| {
        let resources = vec![status.clone()];
        evaluate(&NodeView { resources, ..NodeView::default() }, Check::Replica, CheckScope::default())
    };
    assert_eq!(check(&status), None);
    status.peers[0].protocol = Some('C');
    assert_eq!(check(&status).as_deref(), Some("data: Outdated"));
}

#[test]
fn next_command_fits_the_state_of_the_copy_and_never_repeats_why_on_this_node() {
    let command = |own: &str, is_offline, is_resyncing| {
        let mut status = CopyStatus { node: own.into(), ..healthy() };
        let copy = &mut status.copies[1];
        (copy.reason, copy.is_offline, copy.is_resyncing) = (Some("a reason".into()), is_offline, is_resyncing);
        warnings("r", &status).remove(0).advice.to_string()
    };
    assert_eq!(command("a", false, false), "shimai why r    (on b)");
    assert_eq!(command("b", false, false), "");
    assert_eq!(command("a", false, true), "shimai wait-sync r");
    assert!(command("a", true, false).ends_with("lost for good: shimai volume replace-copy r b NODE)"));
}

#[test]
fn status_says_that_writes_wait_below_the_minimum() {
    let lines = status_lines("r", &CopyStatus { lacks_quorum: true, ..healthy() });
    assert_eq!(lines[1], "r: fewer than 2 copies are in sync and reachable, so no write is acknowledged");
}
