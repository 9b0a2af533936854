//! Tests of the delays, and of which failed starts are retried.

use super::*;
use crate::grants::{GrantEntry, Grantee, HolderClaim};
use crate::state::{Entry, Incarnation, LeaderId};

const INCARNATION: Incarnation = Incarnation { counter: 1, random: 1 };

/// A cluster in which `data` is in sync on a and b, and promoted on a.
fn cluster(more: &str) -> ClusterState {
    let mut state = effective::tests::state(&format!(
        "property set stonith-enabled=false\nresource create data volume promotable\nresource create web Dummy\n\
         resource create files mount volume=data directory=/srv\n{more}"
    ));
    let grantee = |node: &str| Grantee { node: node.into(), incarnation: INCARNATION };
    let found = BTreeMap::from([(0, 2)]);
    let generations = BTreeMap::from([(0, 4)]);
    let lost = Default::default();
    let force =
        GrantEntry::Force { grantee: grantee("a"), lost, version: 0, found, generations, expiry_checked_by: None };
    let claim = HolderClaim { epoch: 1, incarnation: INCARNATION, version: 1 };
    let starts = ["a", "b"].map(|node| Entry::Start { node: node.into(), incarnation: INCARNATION });
    let grants = [force, GrantEntry::AddInSync { claim, replica: grantee("b") }];
    for entry in starts.into_iter().chain(grants.map(|entry| Entry::Grant { resource: "data".into(), entry })) {
        state.apply(LeaderId::default(), &entry).unwrap();
    }
    run(&mut state, ["promote", "data", "a"], code::OK);
    run(&mut state, ["start", "data", "b"], code::OK);
    state
}

fn run(state: &mut ClusterState, [operation, service, node]: [&str; 3], exit: u8) {
    let record = OperationRecord {
        call: 1,
        operation: operation.into(),
        interval: Duration::ZERO,
        is_answered: true,
        code: exit,
        expected: code::OK,
        at: None,
        told: None,
        peer: None,
    };
    let node = node.into();
    let service = service.into();
    let reason = String::new();
    let took = Duration::ZERO;
    let report =
        Report::Operation { node, service, incarnation: INCARNATION, joins: None, ticket: None, record, reason, took };
    history::apply(&mut state.status, None, &report);
}

fn fail(mut state: ClusterState, service: &str, node: &str) -> ClusterState {
    run(&mut state, ["start", service, node], code::FAILED);
    run(&mut state, ["stop", service, node], code::OK);
    state
}

fn at(seconds: u64) -> Instant {
    Instant::default() + Duration::from_secs(seconds)
}

/// The nodes on which a failure is cleared.
fn retried(state: &ClusterState) -> Vec<String> {
    let mut timers = RetryTimers::default();
    assert!(timers.due(at(0), state).is_empty());
    let configuration = &effective::configuration(state);
    let status = &effective::status(state, true);
    let date = Timestamp(0);
    let check = RetryCheck { state, configuration, status, plan: &schedule(configuration, status, date), date };
    check.select(&timers.due(at(5), state)).into_iter().map(|failed| failed.node).collect()
}

#[test]
fn delay_doubles_up_to_its_limit() {
    let state = fail(cluster(""), "data", "b");
    let mut timers = RetryTimers::default();
    let mut attempts = Vec::new();
    for second in 0..400 {
        while let Some(failed) = timers.due(at(second), &state).pop() {
            timers.back_off(&failed);
            attempts.push(second);
        }
    }
    assert_eq!(attempts, [5, 15, 35, 75, 155, 275, 395]);
}

#[test]
fn only_storage_without_an_explicit_policy_is_retried() {
    assert_eq!(retried(&fail(cluster(""), "data", "b")), ["b"]);
    assert!(retried(&fail(cluster(""), "web", "b")).is_empty());
    for option in [
        "resource meta data failure-timeout=0",
        "resource meta data-clone migration-threshold=1",
        "resource defaults failure-timeout=1h",
        "resource op defaults on-fail=stop",
        "property set maintenance-mode=true",
    ] {
        assert!(retried(&fail(cluster(option), "data", "b")).is_empty(), "{option}");
    }
}

#[test]
fn failure_stays_until_the_recovery_has_stopped_the_service() {
    let mut state = cluster("");
    for operation in ["start", "stop"] {
        run(&mut state, [operation, "data", "b"], code::FAILED);
        assert!(retried(&state).is_empty(), "{operation}");
    }
}

#[test]
fn failed_stop_of_a_mount_is_cleared_and_probed_unless_it_was_refused_or_has_another_response() {
    let after_stop = |more: &str, service: &str, exit: u8| {
        let mut state = cluster(more);
        run(&mut state, ["start", service, "a"], code::OK);
        run(&mut state, ["stop", service, "a"], exit);
        state
    };
    for (more, service, exit, count) in [
        ("", "files", code::FAILED, 1),
        ("resource meta files target-role=Stopped", "files", code::FAILED, 1),
        ("", "files", code::BUSY, 0),
        ("", "web", code::FAILED, 0),
        ("resource op defaults on-fail=block", "files", code::FAILED, 0),
        ("property set maintenance-mode=true", "files", code::FAILED, 0),
        (
            "property set stonith-enabled=true\nstonith create power fence_dummy pcmk_host_list=a,b",
            "files",
            code::FAILED,
            0,
        ),
    ] {
        assert_eq!(retried(&after_stop(more, service, exit)).len(), count, "{more} {service} {exit}");
    }
    let mut state = after_stop("", "files", code::FAILED);
    let failed = FailedService { service: "files".into(), node: "a".into() };
    history::apply(&mut state.status, None, &failed.clearance());
    let plan = schedule(&effective::configuration(&state), &effective::status(&state, true), Timestamp(0));
    assert!(plan.actions.iter().any(|it| it.task == Task::Probe && it.service == "files" && it.node == "a"));
}

#[test]
fn retry_of_a_mount_never_moves_the_volume() {
    assert_eq!(retried(&fail(fail(cluster(""), "files", "a"), "files", "b")), ["a"]);
    for (more, count) in [("", 1), ("constraint location add likes-b data-clone b 500 role=Promoted", 0)] {
        let mut state = fail(cluster(more), "files", "b");
        run(&mut state, ["start", "files", "a"], code::OK);
        assert_eq!(retried(&state).len(), count, "{more}");
    }
}

#[test]
fn address_of_a_volume_is_retried_on_the_primary_and_elsewhere_only_after_its_link_has_returned() {
    for (options, expected) in
        [(" --with data", true), ("", false), (" --with data\nresource meta ip failure-timeout=0", false)]
    {
        let state = cluster(&format!("resource create ip vip address=10.0.0.9/24{options}"));
        let state = fail(fail(state, "ip", "a"), "ip", "b");
        assert_eq!(retried(&state), Vec::from_iter(expected.then_some("a")), "{options}");
        assert!(failed_addresses(&state, "b", Timestamp(0)).contains_key("ip"));
        let due = [("a", Duration::ZERO), ("b", Duration::ZERO), ("b", DELAY_MIN)]
            .map(|(node, age)| retry_after_link_return(&state, ("ip", node), age, Timestamp(0)).is_some());
        assert_eq!(due, [expected, false, expected], "{options}");
    }
}
