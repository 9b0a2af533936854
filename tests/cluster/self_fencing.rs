//! Tests of self-fencing, by watchdog or by a poison pill on a shared disk.

use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};
use crate::services::LoggedService;
use std::fs::{self, File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The watchdog timeout: the machine is reset if the watchdog is not fed for this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// A fake watchdog: the reading end of a named pipe that the daemon uses as its watchdog device.
pub(crate) struct FakeWatchdog {
    pipe: File,
    last_fed: Option<Instant>,
    pub(crate) is_disarmed: bool,
}

impl FakeWatchdog {
    pub(crate) fn create(path: &Path) -> Self {
        nix::unistd::mkfifo(path, nix::sys::stat::Mode::S_IRWXU).expect("the directory is writable");
        let pipe = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path).expect("the file exists");
        Self { pipe, last_fed: None, is_disarmed: false }
    }

    /// Returns the time since the watchdog was last fed, or `None` if it never was.
    pub(crate) fn time_since_fed(&mut self) -> Option<Duration> {
        let mut bytes = [0; 64];
        if let Ok(count @ 1..) = self.pipe.read(&mut bytes) {
            (self.last_fed, self.is_disarmed) = (Some(Instant::now()), bytes[count - 1] == b'V');
        }
        self.last_fed.map(|fed| fed.elapsed())
    }
}

/// Returns a cluster that fences by watchdog, with a service running on alpha.
fn lab_with_watchdogs() -> (Lab, [FakeWatchdog; 2], LoggedService) {
    let mut lab = Lab::unstarted();
    let mut watchdogs = [0, 1].map(|side: usize| {
        let path = lab.scratch().join(format!("dog{side}"));
        lab.nodes[side].daemon_arguments.extend(["--watchdog".into(), path.display().to_string()]);
        FakeWatchdog::create(&path)
    });
    let lab = lab.started();
    let service = LoggedService::create(&lab);
    service.wait_at(0);
    let timeout = format!("timeout={}", TIMEOUT.as_secs());
    lab.nodes[0].ok(&["stonith", "create", "dog", "watchdog", &timeout, "pcmk_host_list=alpha,bravo"]);
    lab.nodes[0].ok(&["property", "set", "stonith-enabled=true"]);
    for watchdog in &mut watchdogs {
        until("the watchdog is fed", WAIT_TIMEOUT, || watchdog.time_since_fed().ok_or("it has never been fed"));
    }
    (lab, watchdogs, service)
}

/// Waits for alpha's watchdog to expire and kills alpha. Asserts that the service starts on bravo only afterwards.
fn expire_watchdog(lab: &mut Lab, watchdog: &mut FakeWatchdog, service: &LoggedService) {
    until("the watchdog is no longer fed", WAIT_TIMEOUT, || match watchdog.time_since_fed() {
        Some(time_since_fed) if time_since_fed >= TIMEOUT => Ok(()),
        time_since_fed => Err(format!("it was fed {time_since_fed:?} ago")),
    });
    assert!(!service.is_running(1), "the other node must wait for the watchdog timeout");
    lab.kill(0);
    service.record_node_loss(0);
    lab.wait_served_by(1);
    service.wait_at(1);
    service.assert_single_instance();
}

#[test]
fn failed_stop_makes_the_node_stop_feeding_its_watchdog() {
    let (mut lab, mut watchdogs, service) = lab_with_watchdogs();
    service.fail_stops(0);
    lab.run(1, "node standby alpha");
    expire_watchdog(&mut lab, &mut watchdogs[0], &service);
}

#[test]
fn a_node_that_is_cut_off_feeds_its_watchdog_only_if_nothing_runs_there() {
    let (lab, mut watchdogs, service) = lab_with_watchdogs();
    service.fail_stops(0);
    (0..2).for_each(|side| lab.network.unplug(side));
    until("only bravo's watchdog is fed", WAIT_TIMEOUT, || {
        match watchdogs.each_mut().map(FakeWatchdog::time_since_fed) {
            [Some(alpha), Some(bravo)] if alpha >= 2 * TIMEOUT && bravo < TIMEOUT => Ok(()),
            time_since_fed => Err(format!("they were fed {time_since_fed:?} ago")),
        }
    });
}

#[test]
fn services_of_a_hung_node_start_elsewhere_after_its_watchdog_expires() {
    let (mut lab, mut watchdogs, service) = lab_with_watchdogs();
    let writer = lab.writer(60);
    let observers = lab.observers();
    let started = Instant::now();
    until("the watchdogs are fed continuously", WAIT_TIMEOUT, || {
        let time_since_fed =
            watchdogs.iter_mut().filter_map(FakeWatchdog::time_since_fed).max().expect("both have been fed");
        assert!(time_since_fed < TIMEOUT, "a healthy node would have been reset after {time_since_fed:?}");
        if started.elapsed() > 2 * TIMEOUT { Ok(()) } else { Err("not long enough yet") }
    });
    lab.set_frozen(0, true);
    expire_watchdog(&mut lab, &mut watchdogs[0], &service);
    lab.recover(&writer);
    lab.stop_daemon(1);
    watchdogs[1].time_since_fed();
    assert!(watchdogs[1].is_disarmed, "a graceful shutdown must disarm the watchdog");
    lab.recover(&writer);
    lab.finish(writer, observers);
}

#[test]
fn unusable_watchdog_is_reported_until_it_is_repaired_or_removed() {
    let mut lab = Lab::unstarted();
    let paths = [0, 1].map(|side: usize| lab.scratch().join(format!("dog{side}")));
    for (node, path) in lab.nodes.iter_mut().zip(&paths) {
        node.daemon_arguments.extend(["--watchdog".into(), path.display().to_string()]);
    }
    let lab = lab.started();
    let created = lab.run(0, "stonith create dog watchdog timeout=10 pcmk_host_list=alpha,bravo");
    assert!(created.contains("would fail: bravo cannot use its watchdog") && created.contains("dog1"), "{created}");
    let check = lab.nodes[0].shimai(&["stonith", "check"]).err;
    assert!(check.contains("PROBLEM: bravo cannot use its watchdog") && !check.contains("it can be fenced"), "{check}");

    let wait_for_warnings = |count: usize| {
        until("the health lists the unusable watchdogs", WAIT_TIMEOUT, || {
            let status = lab.run(0, "status");
            if status.matches("its watchdog cannot be used").count() == count { Ok(()) } else { Err(status) }
        });
    };
    wait_for_warnings(2);
    let _watchdog = FakeWatchdog::create(&paths[0]);
    wait_for_warnings(1);
    lab.run(0, "stonith delete dog");
    wait_for_warnings(0);
}

#[test]
fn node_without_quorum_self_fences_under_the_suicide_policy() {
    let lab = Lab::unstarted().with_fake_self_fence().started();
    lab.run(0, "property set stonith-enabled=true no-quorum-policy=suicide");
    lab.network.unplug(0);
    until("the node has fenced itself", WAIT_TIMEOUT, || fs::read(lab.scratch().join("ended")));
}

#[test]
fn node_self_fences_on_a_poison_pill() {
    let mut lab = Lab::unstarted().with_fake_self_fence().started();
    let disk = lab.scratch().join("shared").display().to_string();
    lab.nodes[0].ok(&["stonith", "prepare", &disk, "alpha", "bravo"]);
    lab.nodes[0].ok(&["stonith", "create", "pill", "poison-pill", &format!("disk={disk}")]);
    let writer = lab.writer(61);
    let observers = lab.observers();
    until("alpha can be fenced", WAIT_TIMEOUT, || {
        let result = lab.nodes[1].shimai(&["stonith", "fence", "alpha"]);
        if result.exit == Some(0) { Ok(()) } else { Err(result.err) }
    });
    let ended = fs::read_to_string(lab.scratch().join("ended")).expect("the node has fenced itself");
    assert_eq!(ended, "reboot\n");
    lab.kill(0);
    lab.wait_served_by(1);
    lab.recover(&writer);
    lab.finish(writer, observers);
}
