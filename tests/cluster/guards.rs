//! Tests of self-fencing, by watchdog or by a poison pill on a shared disk.

use crate::harness::wait::until;
use crate::lab::{Lab, PATIENCE};
use crate::services::Diary;
use std::fs::{self, File, OpenOptions};
use std::io::Read;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The watchdog timeout: the machine is reset if the watchdog is not fed for this long.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(3);

/// A fake watchdog: the reading end of a named pipe that the daemon uses as its watchdog device.
pub(crate) struct Dog {
    pipe: File,
    fed: Option<Instant>,
    pub(crate) is_dismissed: bool,
}

impl Dog {
    pub(crate) fn at(path: &Path) -> Self {
        nix::unistd::mkfifo(path, nix::sys::stat::Mode::S_IRWXU).expect("the folder is ours");
        let pipe = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK).open(path).expect("it is there");
        Self { pipe, fed: None, is_dismissed: false }
    }

    /// Returns the time since the watchdog was last fed, or `None` if it never was.
    pub(crate) fn hunger(&mut self) -> Option<Duration> {
        let mut bytes = [0; 64];
        if let Ok(count @ 1..) = self.pipe.read(&mut bytes) {
            (self.fed, self.is_dismissed) = (Some(Instant::now()), bytes[count - 1] == b'V');
        }
        self.fed.map(|fed| fed.elapsed())
    }
}

/// Returns a cluster that fences by watchdog, with a service running on alpha.
fn watched() -> (Lab, [Dog; 2], Diary) {
    let mut lab = Lab::apart();
    let mut dogs = [0, 1].map(|side: usize| {
        let path = lab.scratch().join(format!("dog{side}"));
        lab.nodes[side].daemon_arguments.extend(["--watchdog".into(), path.display().to_string()]);
        Dog::at(&path)
    });
    let lab = lab.begun();
    let diary = Diary::begin(&lab);
    diary.wait_at(0);
    let timeout = format!("timeout={}", TIMEOUT.as_secs());
    lab.nodes[0].ok(&["stonith", "create", "dog", "watchdog", &timeout, "pcmk_host_list=alpha,bravo"]);
    lab.nodes[0].ok(&["property", "set", "stonith-enabled=true"]);
    for dog in &mut dogs {
        until("the watchdog is fed", PATIENCE, || dog.hunger().ok_or("it has never had anything"));
    }
    (lab, dogs, diary)
}

/// Waits for alpha's watchdog to expire and kills alpha. Asserts that the service starts on bravo only afterwards.
fn starves(lab: &mut Lab, dog: &mut Dog, diary: &Diary) {
    until("the watchdog gets nothing", PATIENCE, || match dog.hunger() {
        Some(hunger) if hunger >= TIMEOUT => Ok(()),
        hunger => Err(format!("it was fed {hunger:?} ago")),
    });
    assert!(!diary.runs(1), "the other one waits until that is certain");
    lab.kill(0);
    diary.lose(0);
    lab.wait_served_by(1);
    diary.wait_at(1);
    diary.assert_never_twice();
}

#[test]
fn failed_stop_makes_the_node_stop_feeding_its_watchdog() {
    let (mut lab, mut dogs, diary) = watched();
    diary.jam(0);
    lab.types(1, "node standby alpha");
    starves(&mut lab, &mut dogs[0], &diary);
}

#[test]
fn a_node_that_is_cut_off_feeds_its_watchdog_only_if_nothing_runs_there() {
    let (lab, mut dogs, diary) = watched();
    diary.jam(0);
    (0..2).for_each(|side| lab.network.unplug(side));
    until("alpha's watchdog gets nothing, and bravo's does", PATIENCE, || match dogs.each_mut().map(Dog::hunger) {
        [Some(alpha), Some(bravo)] if alpha >= 2 * TIMEOUT && bravo < TIMEOUT => Ok(()),
        hunger => Err(format!("they were fed {hunger:?} ago")),
    });
}

#[test]
fn services_of_a_hung_node_start_elsewhere_after_its_watchdog_expires() {
    let (mut lab, mut dogs, diary) = watched();
    let (writer, witnesses) = (lab.writer(60), lab.witnesses());
    let begun = Instant::now();
    until("it is fed all the time", PATIENCE, || {
        let hunger = dogs.iter_mut().filter_map(Dog::hunger).max().expect("both have been fed");
        assert!(hunger < TIMEOUT, "a node that is well would have been ended after {hunger:?}");
        if begun.elapsed() > 2 * TIMEOUT { Ok(()) } else { Err("not long enough yet") }
    });
    lab.stand_still(0, true);
    starves(&mut lab, &mut dogs[0], &diary);
    lab.recover(&writer);
    lab.end_daemon(1);
    dogs[1].hunger();
    assert!(dogs[1].is_dismissed, "a daemon that ends in order leaves no watchdog behind");
    lab.recover(&writer);
    lab.end(writer, witnesses);
}

#[test]
fn node_without_quorum_self_fences_under_the_suicide_policy() {
    let lab = Lab::apart().mortal().begun();
    lab.types(0, "property set stonith-enabled=true no-quorum-policy=suicide");
    lab.network.unplug(0);
    until("it has ended itself", PATIENCE, || fs::read(lab.scratch().join("ended")));
}

#[test]
fn node_self_fences_on_a_poison_pill() {
    let mut lab = Lab::apart().mortal().begun();
    let disk = lab.scratch().join("shared").display().to_string();
    lab.nodes[0].ok(&["stonith", "prepare", &disk, "alpha", "bravo"]);
    lab.nodes[0].ok(&["stonith", "create", "pill", "poison-pill", &format!("disk={disk}")]);
    let (writer, witnesses) = (lab.writer(61), lab.witnesses());
    until("alpha can be fenced", PATIENCE, || {
        let answer = lab.nodes[1].shimai(&["stonith", "fence", "alpha"]);
        if answer.exit == Some(0) { Ok(()) } else { Err(answer.err) }
    });
    let ended = fs::read_to_string(lab.scratch().join("ended")).expect("it has ended itself");
    assert_eq!(ended, "reboot\n");
    lab.kill(0);
    lab.wait_served_by(1);
    lab.recover(&writer);
    lab.end(writer, witnesses);
}
