//! Unit tests of the activity log.

mod automatic;
#[cfg(test)]
pub(super) mod simulation;

use super::*;

type Range = (ExtentIndex, ExtentIndex);

fn one(extent: u32) -> Range {
    (ExtentIndex(extent), ExtentIndex(extent))
}

/// Begins a request, and completes the record that it needs, if any.
fn run(log: &mut ActivityLog, token: u64, range: Range) {
    let mut admitted = Vec::new();
    if log.begin(token, range.0, range.1) == Begin::Queued {
        log.next_record().expect("a record is due");
        log.record_written(&mut admitted);
        assert_eq!(admitted, [token]);
    }
}

#[test]
fn planned_records_match_the_format_sample() {
    let mut log = ActivityLog::new(67, 0);
    assert_eq!(log.begin(1, ExtentIndex(3), ExtentIndex(3)), Begin::Queued);
    assert_eq!(log.begin(2, ExtentIndex(5), ExtentIndex(5)), Begin::Queued);
    let plan = log.next_record().expect("two requests are queued");
    assert_eq!((plan.number, plan.context_start, plan.slots), (0, 0, 67));
    assert_eq!(plan.updates, [(0, ExtentIndex(3)), (1, ExtentIndex(5))]);
    assert_eq!(plan.context, vec![None; 67], "the content before the updates");
    assert!(log.next_record().is_none(), "one at a time");
    let mut admitted = Vec::new();
    log.record_written(&mut admitted);
    assert_eq!(admitted, [1, 2]);
    assert_eq!(log.begin(3, ExtentIndex(3), ExtentIndex(3)), Begin::Hot);
    assert!(log.next_record().is_none(), "no request is queued");
    run(&mut log, 4, one(7));
    assert_eq!(log.counters(), Counters { records: 2, updates: 3, hits: 1, misses: 3 });
}

#[test]
fn least_recently_used_extent_is_evicted() {
    let mut log = ActivityLog::new(67, 0);
    for extent in 0..67 {
        run(&mut log, 0, one(extent));
    }
    for extent in [5, 3, 9] {
        log.complete(ExtentIndex(extent), ExtentIndex(extent));
    }
    run(&mut log, 0, one(5));
    log.complete(ExtentIndex(5), ExtentIndex(5));
    assert_eq!(log.begin(1, ExtentIndex(100), ExtentIndex(100)), Begin::Queued);
    let plan = log.next_record().expect("three slots are idle");
    assert_eq!((plan.evicted, plan.updates), (vec![ExtentIndex(3)], vec![(3, ExtentIndex(100))]));
    assert_eq!(plan.context[3], Some(ExtentIndex(3)));
    assert_eq!(log.begin(2, ExtentIndex(3), ExtentIndex(3)), Begin::Queued, "an extent being evicted is not active");
    log.check();
}

#[test]
fn a_request_does_not_evict_its_own_extents() {
    let mut log = ActivityLog::new(67, 0);
    for extent in 0..67 {
        run(&mut log, 0, one(extent));
        log.complete(ExtentIndex(extent), ExtentIndex(extent));
    }
    run(&mut log, 1, (ExtentIndex(60), ExtentIndex(76)));
    assert_eq!(log.pinned_count(), 17);
    log.check();
}

#[test]
fn hot_requests_pass_a_starving_one_only_so_often() {
    let mut log = ActivityLog::new(67, 0);
    for extent in 0..67 {
        run(&mut log, 0, one(extent));
    }
    assert_eq!(log.begin(1, ExtentIndex(100), ExtentIndex(100)), Begin::Queued);
    assert!(log.next_record().is_none(), "every slot is pinned");
    for _ in 0..BYPASS_MAX {
        assert_eq!(log.begin(2, ExtentIndex(0), ExtentIndex(0)), Begin::Hot);
    }
    assert_eq!(log.begin(3, ExtentIndex(0), ExtentIndex(0)), Begin::Queued);
    log.complete(ExtentIndex(8), ExtentIndex(8));
    log.next_record().expect("a slot is free now");
    let mut admitted = Vec::new();
    log.record_written(&mut admitted);
    assert_eq!(admitted, [1, 3]);
    log.check();
}

#[test]
fn a_failed_record_makes_nothing_hot_and_is_repeated_in_the_same_place() {
    let mut log = ActivityLog::new(67, 7);
    log.begin(1, ExtentIndex(4), ExtentIndex(4));
    let failed = log.next_record().expect("a request is queued");
    log.record_failed();
    log.check();
    assert_eq!(log.hot_extents().count(), 0);
    let again = log.next_record().expect("the request is still queued");
    assert_eq!(again, failed);
}

#[test]
fn writes_begun_without_records_are_recorded_when_records_are_on_again() {
    let mut log = ActivityLog::new(67, 0);
    log.begin(1, ExtentIndex(1), ExtentIndex(1));
    log.set_mode(Mode::Disabled);
    let mut admitted = Vec::new();
    log.admit_waiting(&mut admitted);
    assert_eq!(admitted, [1]);
    assert_eq!(log.begin(2, ExtentIndex(40), ExtentIndex(41)), Begin::Hot);
    assert_eq!(log.pinned_count(), 3);
    assert!(log.next_record().is_none());
    log.check();
    log.set_mode(Mode::Recording);
    assert!(!log.is_complete());
    assert_eq!(log.begin(3, ExtentIndex(40), ExtentIndex(40)), Begin::Queued);
    let plan = log.next_record().expect("the extents of running requests must be logged");
    assert_eq!(plan.updates.len(), 3);
    log.record_written(&mut admitted);
    assert_eq!(admitted, [1, 3]);
    assert!(log.is_complete());
    log.check();
}

#[cfg_attr(feature = "mutants", test)]
#[cfg_attr(not(feature = "mutants"), expect(dead_code, reason = "it needs the mutants"))]
fn suite_finds_every_mutant() {
    use shimai_model::mutants::Mutant;
    let survives = |mutant: &u32| {
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        test.arg("tests::automatic").env("MUTANT", mutant.to_string()).output().unwrap().status.success()
    };
    let all = std::iter::once(0).chain(Mutant::NoExtentIsRetained as u32..=Mutant::ExtentTailLogsNothing as u32);
    assert_eq!(all.filter(survives).collect::<Vec<_>>(), [0], "only the run without a mutant passes");
}
