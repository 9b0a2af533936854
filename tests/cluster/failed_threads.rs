//! One thread of a daemon ends or hangs, as after a bug or on a hung pool.

use crate::harness::network::inside;
use crate::harness::tools::{ended, kill, output, run, spawn, tool};
use crate::harness::wait::until;
use crate::hung_disks::{check_data, start_writer};
use crate::lab::WAIT_TIMEOUT;
use crate::pools::FileSystem;
use crate::volume_lab::VolumeLab;
use std::fs;
use std::path::PathBuf;
use std::process::Child;

/// The system calls in which a thread waits for events.
const WAITS: &str = "io_uring_enter,?epoll_wait,epoll_pwait,?epoll_pwait2";
const FAILS: &str = "error=EIO:when=2";
const HANGS: &str = "delay_enter=600s";

/// A fault in the waits of one thread, which lasts until this is dropped.
struct ThreadFault(Child);

impl ThreadFault {
    fn inject(lab: &VolumeLab, side: usize, thread: &str, fault: &str) -> Self {
        let mut tasks = fs::read_dir(format!("/proc/{}/task", lab.node(side).process())).unwrap().flatten();
        let task = tasks.find(|it| fs::read_to_string(it.path().join("comm")).is_ok_and(|name| name.trim() == thread));
        let mut strace = tool("strace");
        strace.arg("-p").arg(task.expect("the thread runs").file_name());
        strace.args([format!("--trace={WAITS}"), format!("--inject={WAITS}:{fault}")]);
        Self(spawn(&mut strace, &lab.scratch().join("strace.log")))
    }
}

impl Drop for ThreadFault {
    fn drop(&mut self) {
        kill(&mut self.0);
    }
}

fn volume_survives_the_faults_of_its_threads(copies: usize) {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("volume create data --size 16M --copies {copies}"));
    let writer = start_writer(&lab);
    for (is_primary, fault) in [(true, FAILS), (false, FAILS), (true, HANGS)] {
        let primary = lab.primary("data");
        let side = (0..3).find(|side| (*side == primary) == is_primary && lab.status(*side, "data").is_ok()).unwrap();
        let failures = || fs::read_to_string(lab.node(side).log()).unwrap().matches("the replica has failed").count();
        let before = failures();
        let fault = ThreadFault::inject(&lab, side, "data-data", fault);
        until("the daemon notices", WAIT_TIMEOUT, || (failures() > before).then_some(()).ok_or("not yet"));
        writer.wait_for(200, WAIT_TIMEOUT);
        drop(fault);
        lab.wait_for_output(side, "dstate data", "UpToDate/UpToDate");
        lab.wait_for_output(side, "volume show data --json", "\"ready\"");
    }
    check_data(&lab, writer);
}

#[test]
fn pair_survives_the_faults_of_its_threads() {
    volume_survives_the_faults_of_its_threads(2);
}

#[test]
fn three_copies_survive_the_faults_of_their_threads() {
    volume_survives_the_faults_of_its_threads(3);
}

#[test]
fn hung_thread_fails_liveness_and_hides_no_other_volume_in_reports() {
    let mut lab = VolumeLab::new();
    lab.kill_until_lost(2);
    lab.nodes[2].daemon_arguments.extend(["--http-listen".into(), "127.0.0.1:9942".into()]);
    lab.start(2, None);
    lab.wait_for_members();
    // The daemon does not give up the thread of a volume's only copy.
    for name in ["data", "other"] {
        lab.ok(0, &format!("volume create {name} --size 4M --copies 1 --nodes charlie"));
    }
    let wait_for_liveness = |expected: &str| {
        until(expected, WAIT_TIMEOUT, || {
            let reply = run(inside(&lab.node(2).namespace, "curl").args(["-s", "127.0.0.1:9942/liveness"]));
            if reply.trim() == expected { Ok(()) } else { Err(reply) }
        });
    };
    wait_for_liveness("ok");
    let fault = ThreadFault::inject(&lab, 2, "data-data", HANGS);
    wait_for_liveness("data: its thread is not responding");
    lab.wait_for_output(0, "volume list --json", "other.nbd");
    lab.wait_for_output(2, "why data", "data: its thread is not responding");
    drop(fault);
    wait_for_liveness("ok");
}

#[test]
fn daemon_exits_when_its_controller_panics_or_hangs() {
    let mut lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 8M --nodes bravo,charlie");
    for (side, fault) in [(0, FAILS), (1, HANGS)] {
        let fault = ThreadFault::inject(&lab, side, "controller", fault);
        until("the daemon exits", WAIT_TIMEOUT, || lab.has_died(side).then_some(()).ok_or("it runs"));
        drop(fault);
        assert_eq!(ended("the daemon", &mut lab.nodes[side].take_daemon(), WAIT_TIMEOUT), Some(70));
        lab.start(side, None);
        lab.wait_until_idle();
    }
    lab.fill("data", 7);
}

/// A frozen file system, which thaws when this is dropped.
struct Frozen(PathBuf);

impl Drop for Frozen {
    fn drop(&mut self) {
        output(tool("fsfreeze").arg("--unfreeze").arg(&self.0));
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "it takes the lock as another program does")]
fn next_daemon_starts_beside_a_hung_pool_and_leaves_its_disk_alone() {
    let pool = FileSystem::mount("mkfs.ext4", 96 << 20);
    let mut lab = VolumeLab::new();
    lab.ok(0, &format!("pool create own --dir {} --nodes alpha", pool.path().join("pool").display()));
    lab.ok(0, "volume create other --size 8M --nodes alpha,bravo");
    lab.ok(0, "volume create data --size 16M --nodes bravo,charlie --multi-copy");
    lab.ok(0, "volume add-copy data alpha --pool own");
    let writer = start_writer(&lab);
    let disk = lab.copies("data").remove(0);
    let frozen = Frozen(pool.path());
    run(tool("fsfreeze").arg("--freeze").arg(&frozen.0));
    until("the helper runs", WAIT_TIMEOUT, || {
        let found = output(tool("pgrep").args(["-x", "exit-helper", "-P", &lab.node(0).process().to_string()]));
        found.status.success().then_some(()).ok_or("not yet")
    });
    let mut old = lab.nodes[0].take_daemon();
    old.kill().unwrap();
    lab.start(0, None);
    lab.wait_for_output(0, "dstate other", "UpToDate/UpToDate");
    lab.wait_for_output(0, "volume show other --json", "\"ready\"");
    lab.ok(0, "volume move other alpha");
    lab.fill("other", 7);
    assert!(old.try_wait().unwrap().is_none(), "the old daemon still waits for its write");
    assert!(fs::File::open(disk).unwrap().try_lock_shared().is_err());
    assert!(
        lab.status(0, "data").ok().is_none_or(|it| it.volumes[0].disk == shimai::model::state::DiskState::Diskless)
    );
    writer.wait_for(200, WAIT_TIMEOUT);
    drop(frozen);
    old.wait().unwrap();
    check_data(&lab, writer);
}
