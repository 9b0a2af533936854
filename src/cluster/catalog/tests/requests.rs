//! Idempotency keys, expected ids, labels and the records of requests.

use super::*;
use crate::catalog::submission::{ENDED_MAX, KEPT_KEYS_MAX, KEY_SECONDS};
use shimai_model::error_kind::ErrorKind;

fn submission(key: Option<&str>, target: Target) -> Submission {
    let key = key.map(|text| RequestKey { text: text.into(), digest: format!("{target:?}") });
    let record = RequestRecord { volume: Some("data".into()), key, ..RequestRecord::default() };
    Submission { record, target, ..Submission::default() }
}

/// Plans the creation of `data` with the key `new`, and returns the id of its record.
fn create(edit: &mut Edit<'_>, offers: &NodeOffers) -> Result<u64, Error> {
    let request = request("data");
    let origin = Origin::Blank { size: MIB };
    let planned = submission(Some("new"), Target::NewVolume).plan(edit, &Goal::Committed, |edit| {
        let volume = check_new_volume(edit, &request, origin)?;
        plan_create(edit, &request, origin, volume, offers)
    });
    planned.map(|it| it.record.unwrap())
}

fn delete(cluster: &mut Cluster, submission: &Submission) -> Result<Option<u64>, ErrorKind> {
    let planned =
        cluster.edit(|edit, _| submission.plan(edit, &Goal::Committed, |edit| plan_delete(edit, "data", false)));
    planned.map(|it| it.record).map_err(|error| error.kind)
}

fn outcome(cluster: &Cluster, id: u64) -> Option<Result<(), ErrorKind>> {
    request_outcome(&cluster.state, cluster.state.catalog.request(id).unwrap()).map(|it| it.map_err(|it| it.kind))
}

#[test]
fn of_two_concurrent_requests_with_one_key_the_second_finds_the_first() {
    let mut cluster = Cluster::new();
    let (_, late) = cluster.propose(create).unwrap();
    let id = cluster.edit(create).unwrap();
    assert!(!cluster.apply(&late.unwrap()) && cluster.edit(create).is_err());
    let found = |target| submission(Some("new"), target).repetition(&cluster.state.catalog).map_err(|it| it.kind);
    assert_eq!(found(Target::NewVolume), Ok(Some(Repetition { record: Some(id) })));
    assert_eq!(found(Target::Other), Err(ErrorKind::Conflict));
}

#[test]
fn undone_request_keeps_its_result_and_frees_its_key() {
    let mut cluster = Cluster::new();
    let first = cluster.edit(create).unwrap();
    assert_eq!(outcome(&cluster, first), None);
    cluster.lose("a");
    cluster.advance();
    let second = cluster.edit(create).unwrap();
    cluster.settle("data");
    assert_eq!([first, second].map(|id| outcome(&cluster, id)), [Some(Err(ErrorKind::Failed)), Some(Ok(()))]);
}

#[test]
fn late_delete_spares_a_new_volume_of_the_same_name() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let by_key = submission(Some("gone"), Target::Other);
    let by_id = Submission {
        expected_volume: Some(("data".into(), cluster.volume("data").id)),
        ..submission(None, Target::Other)
    };
    let id = delete(&mut cluster, &by_key).unwrap().unwrap();
    cluster.settle("data");
    cluster.edit(create).unwrap();
    assert!(cluster.state.catalog.request(id).unwrap().ended.is_some());
    assert_eq!(
        [by_key, by_id].map(|it| delete(&mut cluster, &it)),
        [Err(ErrorKind::Conflict), Err(ErrorKind::NotFound)]
    );
}

#[test]
fn ended_records_expire_but_running_ones_and_the_key_of_a_volume_stay() {
    let mut cluster = Cluster::new();
    let id = cluster.edit(create).unwrap();
    for (round, record) in [(0, Some(id)), (1, None)] {
        for index in 0..ENDED_MAX + 2 {
            let other = submission(Some(&format!("{round}-{index}")), Target::Other);
            cluster.edit(|edit, _| other.plan(edit, &Goal::Saved, |_| Ok(()))).unwrap();
        }
        assert!(cluster.state.catalog.requests.len() <= ENDED_MAX + 2);
        let found = submission(Some("new"), Target::NewVolume).repetition(&cluster.state.catalog);
        assert_eq!(found, Ok(Some(Repetition { record })));
        cluster.settle("data");
    }
}

#[test]
fn key_of_a_rollback_lasts_a_day_and_is_refused_beyond_the_limit() {
    let cluster = Cluster::new();
    let mut edit = Edit::new(&cluster.state, Timestamp(0), 1);
    let submit = |edit: &mut Edit<'_>, command: &str, key: &str| {
        let mut request = submission(Some(key), Target::Other);
        request.record.command = command.into();
        request.plan(edit, &Goal::Saved, |_| Ok(())).map(drop).map_err(|error| error.kind)
    };
    submit(&mut edit, "snapshot rollback", "ticket").unwrap();
    for (now, repetition) in [(KEY_SECONDS, Err(ErrorKind::Conflict)), (KEY_SECONDS + 1, Ok(()))] {
        edit.now = Timestamp(now);
        (0..ENDED_MAX + 2).for_each(|index| submit(&mut edit, "volume set", &format!("{now}-{index}")).unwrap());
        assert_eq!(submit(&mut edit, "snapshot rollback", "ticket"), repetition);
    }
    edit.catalog.requests = vec![edit.catalog.requests.pop().unwrap(); KEPT_KEYS_MAX];
    assert_eq!(["volume delete", "volume set"].map(|it| submit(&mut edit, it, "next")), [Err(ErrorKind::Busy), Ok(())]);
}

#[test]
fn barrier_changes_nothing() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let before = cluster.state.clone();
    assert!(!cluster.apply(&Edit::barrier("a")) && cluster.state == before);
}

#[test]
fn labels_are_checked() {
    let mut cluster = Cluster::with_volume(NewVolume::default());
    let long = "x".repeat(600);
    for (name, value, is_valid) in [
        ("", "x", false),
        ("a b", "x", false),
        ("a", "\n", false),
        ("a.io/b", &long, true),
        ("c", &long, false),
        ("a.io/b", "", true),
    ] {
        let changes = [(name.to_owned(), value.to_owned())].into();
        assert_eq!(cluster.edit(|edit, _| change_labels(edit, "data", None, &changes)).is_ok(), is_valid, "{name}");
    }
    assert!(cluster.volume("data").labels.is_empty());
}

#[test]
fn undone_rollback_does_not_succeed_when_a_later_command_has_cleared_its_failure() {
    for (is_recorded, expected) in [(true, ErrorKind::Failed), (false, ErrorKind::OutcomeUnknown)] {
        let mut cluster = Cluster::with_volume(NewVolume::default());
        cluster.add_snapshot("data", "good", &["a", "b"]);
        let roll_back = |edit: &mut Edit<'_>, offers: &NodeOffers| {
            let submission = submission(None, Target::Other);
            let id =
                submission.plan(edit, &Goal::Committed, |edit| plan_rollback(edit, "data", "good", offers))?.record;
            let mut request = AwaitedRequest::new(edit, "data", None, &Goal::Committed);
            // An expired record leaves the command without an id.
            request.id = id.filter(|_| is_recorded);
            Ok(request)
        };
        let first = cluster.edit(roll_back).unwrap();
        assert_eq!((first.id.is_some(), first.commit_outcome(&cluster.state)), (is_recorded, None));
        cluster.lose("b");
        cluster.advance();
        cluster.start("b");
        let second = cluster.edit(roll_back).unwrap();
        cluster.settle("data");
        let results = [first, second].map(|it| it.commit_outcome(&cluster.state).unwrap().map_err(|it| it.kind));
        assert_eq!(results, [Err(expected), Ok(())]);
    }
}

/// Records the request that `plan` begins on `data` and `object`.
fn submit<T>(
    cluster: &mut Cluster,
    goal: &Goal,
    object: &str,
    plan: impl FnOnce(&mut Edit<'_>, &NodeOffers) -> Result<T, Error>,
) -> u64 {
    let target = if *goal == Goal::SnapshotReady { Target::NewSnapshot } else { Target::Other };
    let mut submission = submission(None, target);
    submission.record.object = Some(object.into());
    cluster.edit(|edit, offers| submission.plan(edit, goal, |edit| plan(edit, offers))).unwrap().record.unwrap()
}

fn cancel(cluster: &mut Cluster, id: u64) -> Result<(), Error> {
    cluster.edit(|edit, _| cancel_request(edit, edit.state.catalog.request(id).unwrap()))
}

#[test]
fn cancelled_request_fails_and_leaves_the_disks_as_they_were() {
    type Plan = fn(&mut Edit<'_>, &NodeOffers) -> Result<(), Error>;
    let replace: Plan = |edit, offers| plan_add_copy(edit, "data", &copies::instead_of("c", "d"), offers).map(drop);
    let cases: [(Goal, usize, Plan); 6] = [
        (Goal::Served, 2, |edit, offers| plan_grow(edit, "data", 16 * MIB, offers).map(drop)),
        (Goal::Served, 5, |edit, offers| plan_rollback(edit, "data", "old", offers).map(drop)),
        (Goal::Committed, 2, |edit, _| plan_delete(edit, "data", false).map(drop)),
        (Goal::SnapshotReady, 0, |edit, _| request_snapshot(edit, "data", "d", false).map(drop)),
        (Goal::HostReady { replaces: None }, 1, |edit, offers| {
            plan_add_copy(edit, "data", &copies::on("d"), offers).map(drop)
        }),
        (Goal::HostReady { replaces: Some("c".into()) }, 1, replace),
    ];
    for (goal, steps_max, plan) in cases {
        for steps in 0..=steps_max {
            let mut cluster = Cluster::served_by_a(3);
            cluster.add_snapshot("data", "old", &NODES);
            let before = cluster.volume("data").clone();
            let id = submit(&mut cluster, &goal, "d", plan);
            (0..steps).for_each(|_| assert!(cluster.step("data")));
            cancel(&mut cluster, id).unwrap();
            cluster.finish();
            assert_eq!(outcome(&cluster, id), Some(Err(ErrorKind::Failed)), "{goal:?} after {steps}");
            assert_eq!(Volume { failure: None, ..cluster.volume("data").clone() }, before);
        }
    }
}

#[test]
fn cancelled_attachment_is_detached_by_its_node() {
    let mut cluster = Cluster::served_by_a(2);
    let id = submit(&mut cluster, &Goal::Attached, "b", |edit, offers| plan_attach(edit, "data", ("b", None), offers));
    assert_eq!((cancel(&mut cluster, id), outcome(&cluster, id)), (Ok(()), Some(Err(ErrorKind::Failed))));
    assert!(attachment(&cluster.state, "data").unwrap().detach.is_some_and(|it| !it.is_forced));
}

#[test]
fn committed_grow_is_not_cancelled_and_says_what_it_waits_for() {
    let mut cluster = Cluster::served_by_a(2);
    let id = submit(&mut cluster, &Goal::Served, "", |edit, offers| plan_grow(edit, "data", 16 * MIB, offers));
    assert!(cluster.step("data") && cluster.step("data"));
    copies::assert_refused(cancel(&mut cluster, id), "what remains: resizing data on a");
    cluster.finish();
    assert_eq!((cancel(&mut cluster, id), outcome(&cluster, id)), (Ok(()), Some(Ok(()))));
}

#[test]
fn request_for_a_diskless_host_runs_until_that_host_has_started() {
    let mut cluster = Cluster::served_by_a(3);
    let host = NewCopy { is_diskless: true, ..copies::on("d") };
    let id = submit(&mut cluster, &Goal::HostReady { replaces: None }, "d", |edit, offers| {
        plan_add_copy(edit, "data", &host, offers)
    });
    assert_eq!(outcome(&cluster, id), None);
    cluster.report_success("d", "start");
    assert_eq!(outcome(&cluster, id), Some(Ok(())));
}
