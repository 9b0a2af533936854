//! The verdicts on three copies whose timings are functions of the time. Copy 0 is the Primary's.

use shimai_model::copies::CopyFault::{DiskHung, DiskSlow, LinkSilent, LinkStalled};

use super::*;

/// Changes the sample of a healthy copy, so long after the start.
type Behaviour = fn(&mut Sample, Duration);

const HEALTHY: Behaviour = |_, _| {};
const RESYNCING: Behaviour = |it, _| it.is_in_sync = false;
const HUNG: Behaviour = |it, time| it.disk = Some(DiskTimes { stall: time, ..DiskTimes::default() });
const SLOW: Behaviour = |it, time| it.disk = Some(saturated(time, 500));

/// A disk that has only slow requests, and completes one every so many milliseconds.
fn saturated(time: Duration, interval: u64) -> DiskTimes {
    DiskTimes { work: time.as_millis() as u64 / interval, busy: time, slow: time, ..DiskTimes::default() }
}

fn samples(behaviours: [Behaviour; 3], time: Duration) -> [Option<Sample>; 3] {
    std::array::from_fn(|copy| {
        let count = time.as_millis() as u64;
        let disk = Some(DiskTimes { work: count / 10, busy: time / 10, ..DiskTimes::default() });
        let link = (copy > 0).then_some(LinkSample { receives: [Some(count); 3], round_trip: Duration::ZERO });
        let mut sample =
            Sample { is_in_sync: true, is_awaited: true, probe: Some(SLOW_REQUEST), disk, link, ..Sample::default() };
        behaviours[copy](&mut sample, time);
        Some(sample)
    })
}

/// The first verdict within a minute: the copy, its fault, and the time in milliseconds.
fn verdict(behaviours: [Behaviour; 3], minimum: usize) -> Option<(usize, CopyFault, u128)> {
    verdict_of(Monitor::default(), behaviours, minimum)
}

fn verdict_of(mut monitor: Monitor, behaviours: [Behaviour; 3], minimum: usize) -> Option<(usize, CopyFault, u128)> {
    (0..300_u32).map(|tick| TICK * tick).find_map(|time| {
        monitor.observe(Instant::default() + time, &samples(behaviours, time), minimum);
        (0..3).find_map(|copy| Some((copy, monitor.fault(copy)?, time.as_millis())))
    })
}

#[test]
fn one_hung_or_slow_disk_is_named() {
    assert_eq!(verdict([HEALTHY, HUNG, HEALTHY], 2), Some((1, DiskHung, 3000)));
    assert_eq!(verdict([HUNG, HEALTHY, HEALTHY], 2), Some((0, DiskHung, 6000)));
    assert_eq!(verdict([HEALTHY, HEALTHY, SLOW], 2), Some((2, DiskSlow, 20_000)));
    assert_eq!(verdict([SLOW, HEALTHY, HEALTHY], 2), Some((0, DiskSlow, 20_000)));
    assert_eq!(verdict([HEALTHY, SLOW, HUNG], 2), Some((2, DiskHung, 3000)));
}

#[test]
fn read_that_fails_after_seven_seconds_is_no_hang_of_the_primarys_disk() {
    let hung_read: Behaviour = |it, time| {
        HUNG(it, time);
        it.is_reading = true;
    };
    let failing_read: Behaviour = |it, time| {
        if time <= Duration::from_millis(7200) {
            HUNG(it, time);
            it.is_reading = true;
        }
    };
    assert_eq!(verdict([failing_read, HEALTHY, HEALTHY], 2), None);
    assert_eq!(verdict([hung_read, HEALTHY, HEALTHY], 2), Some((0, DiskHung, 8000)));
}

#[test]
fn no_disk_is_named_without_the_minimum_of_witnesses() {
    for bad in [HUNG, SLOW] {
        assert_eq!(verdict([bad; 3], 1), None);
        assert_eq!(verdict([HEALTHY, HEALTHY, bad], 3), None);
        assert_eq!(verdict([HEALTHY, bad, bad], 2), None);
        assert_eq!(verdict([bad, RESYNCING, HEALTHY], 2), None);
        assert_eq!(verdict([RESYNCING, RESYNCING, bad], 1), None);
        assert_eq!(verdict([HEALTHY, |it, _| it.probe = None, bad], 2), None);
    }
}

#[test]
fn resync_target_can_replace_a_hung_peer_but_not_a_slow_one() {
    assert_eq!(verdict([HEALTHY, RESYNCING, HUNG], 2), Some((2, DiskHung, 3000)));
    assert_eq!(verdict([HEALTHY, RESYNCING, SLOW], 2), None);
}

#[test]
fn slightly_slower_disk_that_holds_the_whole_queue_stays() {
    let faster: Behaviour = |it, time| it.disk = Some(DiskTimes { slow: Duration::ZERO, ..saturated(time, 8) });
    assert_eq!(verdict([faster, faster, |it, time| it.disk = Some(saturated(time, 12))], 2), None);
}

#[test]
fn disk_that_is_busy_with_reads_or_has_a_fast_probe_stays() {
    let idle: Behaviour = |it, time| it.disk = Some(DiskTimes { work: time.as_secs(), ..DiskTimes::default() });
    assert_eq!(verdict([|it, time| it.disk = Some(saturated(time, 8)), idle, idle], 2), None);
    let held: Behaviour = |it, time| (it.disk, it.probe) = (Some(saturated(time, 500)), Some(Duration::ZERO));
    assert_eq!(verdict([held, HEALTHY, HEALTHY], 2), None);
}

#[test]
fn long_flush_on_the_witnesses_extends_the_limit() {
    let flushed: Behaviour = |it, _| it.disk.as_mut().unwrap().peak = Duration::from_secs(4);
    assert_eq!(verdict([flushed, flushed, HUNG], 2), Some((2, DiskHung, 20_000)));
}

#[test]
fn link_is_named_when_an_expected_counter_stops() {
    let check = |behaviour: Behaviour| verdict([HEALTHY, behaviour, HEALTHY], 3);
    assert_eq!(check(|it, _| it.link.as_mut().unwrap().receives = [Some(0); 3]), Some((1, LinkSilent, 1600)));
    assert_eq!(check(|it, _| it.link.as_mut().unwrap().receives[1] = Some(0)), Some((1, LinkStalled, 3000)));
    assert_eq!(check(|it, _| it.link.as_mut().unwrap().receives[2] = Some(0)), Some((1, LinkStalled, 3000)));
    assert_eq!(check(|it, _| it.link.as_mut().unwrap().receives = [None; 3]), None);
}

#[test]
fn link_with_a_deep_queue_stays() {
    let queued: Behaviour = |it, time| {
        it.link = Some(LinkSample { receives: [Some(time.as_secs() / 4); 3], round_trip: Duration::from_secs(2) });
    };
    assert_eq!(verdict([HEALTHY, queued, HEALTHY], 2), None);
}

#[test]
fn extension_delays_the_verdict_on_a_silent_link_and_a_hung_disk() {
    let silent: Behaviour = |it, _| it.link.as_mut().unwrap().receives = [Some(0); 3];
    let extension = Duration::from_secs(16);
    for behaviours in [[HEALTHY, silent, HEALTHY], [HEALTHY, HUNG, HEALTHY], [HUNG, HEALTHY, HEALTHY]] {
        let (copy, fault, milliseconds) = verdict(behaviours, 2).unwrap();
        let extended = verdict_of(Monitor { extension, ..Monitor::default() }, behaviours, 2);
        assert_eq!(extended, Some((copy, fault, milliseconds + extension.as_millis())));
    }
}

#[test]
fn pause_of_this_process_names_no_copy() {
    let mut monitor = Monitor::default();
    let silent: Behaviour = |it, _| it.link.as_mut().unwrap().receives = [Some(0); 3];
    for time in [Duration::ZERO, Duration::from_secs(60)] {
        monitor.observe(Instant::default() + time, &samples([HUNG, silent, HEALTHY], time), 1);
        assert!((0..3).all(|copy| monitor.fault(copy).is_none()));
    }
}

#[test]
fn extra_work_explains_only_its_share_of_a_high_cost() {
    let window = |work, cost_ms| Window { slow: WINDOW, work, cost: Duration::from_millis(cost_ms) };
    for (work, cost_ms, is_slow) in
        [(40, 10, true), (55, 10, false), (55, 90, true), (999, 90, false), (999, 100, true)]
    {
        assert_eq!(window(work, cost_ms).is_much_slower_than(window(20, 1)), is_slow, "{work} at {cost_ms} ms");
    }
}
