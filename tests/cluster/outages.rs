//! Short outages of the whole network, and operations that hang while a volume must fail over.

use crate::harness::network::inside;
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::lab::{ARBITER, LEASE, Lab, WAIT_TIMEOUT};
use crate::moves::tcp_connector;
use crate::pause;
use crate::services::LoggedService;
use crate::volume_file_systems::Machines;
use crate::volume_lab::NAMES;
use std::fs;

/// Writes until `/run/end` exists, and creates `/run/survived` if no write has failed.
const WRITER: &str = "setsid sh -ec 'exec 3>/srv/data/file
    until [ -e /run/end ]; do echo line | dd conv=fsync status=none >&3; : >/run/written; sleep 0.1; done
    : >/run/survived' </dev/null >/dev/null 2>&1 &";

fn assert_mount_survives_outage(options: &str) {
    let cluster = Machines::new();
    cluster.sh(2, &format!("shimai volume create data --size 16M --mount /srv/data {options}"));
    let primary = cluster.mounted();
    cluster.sh(
        2,
        "shimai resource create other exec start='touch /run/other' stop='rm -f /run/other' \
        monitor='test -e /run/other || exit 7' clone --wait",
    );
    cluster.sh(primary, WRITER);
    cluster.wait(primary, "rm /run/written");

    (0..3).for_each(|side| cluster.network.drop_at(side, &[]));
    // A service without a volume still stops after two lease periods.
    cluster.wait(primary, "test ! -e /run/other");
    cluster.network.heal();

    cluster.wait(primary, "test -e /run/other && shimai status | grep 'Health: OK'");
    (0..2).for_each(|_| cluster.wait(primary, "rm /run/written"));
    cluster.wait(primary, "touch /run/end; test -e /run/survived");
    let timeline = cluster.sh(primary, "shimai timeline -1");
    assert!(!timeline.contains(&format!("{} has left", NAMES[(primary + 1) % 2])), "{timeline}");
}

#[test]
fn program_on_a_mounted_pair_only_pauses_without_quorum() {
    assert_mount_survives_outage("--nodes alpha,bravo");
}

#[test]
fn program_on_three_mounted_copies_only_pauses_without_quorum() {
    assert_mount_survives_outage("--copies 3");
}

/// With `freeze` the wait has no end, so only the withdrawal of the lease can disconnect the client.
#[test]
fn isolated_primary_disconnects_tcp_clients_while_local_ones_wait() {
    let lab = Lab::new();
    lab.run(0, "property set no-quorum-policy=freeze");
    let writer = lab.writer(110);
    let observers = lab.observers();
    let mut remote = tcp_connector(&lab.network.namespaces[0], "127.0.0.1")().expect("alpha listens");
    let connections =
        || run(inside(&lab.network.namespaces[0], "ss").args(["-Htn", "state", "established", "dport", "10809"]));
    assert_ne!(connections(), "");
    lab.network.unplug(0);
    lab.wait_served_by(1);
    // The connection may be closed already.
    let _ = remote.begin_read(0, 512);
    until("alpha has closed the connection", WAIT_TIMEOUT, || {
        connections().is_empty().then_some(()).ok_or("it is open")
    });
    assert!(lab.is_primary(0) && writer.sessions() == 1, "the local client must still wait");
    lab.finish(writer, observers);
}

#[test]
fn replaced_primary_stops_its_waiting_service_before_the_leader_probes_it() {
    let lab = Lab::new();
    let service = LoggedService::create(&lab);
    service.wait_at(0);
    lab.wait_in_sync();
    lab.network.unplug(0);
    service.wait_at(1);
    // Alpha's own stop may come at any time, so only the starts are counted.
    let starts = || fs::read_to_string(lab.scratch().join("service/diary")).unwrap().matches("start").count();
    let expected = starts();
    pause(2 * LEASE);
    lab.network.heal();
    lab.wait_in_sync();
    lab.wait_for_output(1, "status", "Health: OK");
    assert_eq!((service.is_running(0), service.is_running(1), starts()), (false, true, expected));
}

#[test]
fn volume_fails_over_while_the_start_of_another_service_hangs() {
    let mut lab = Lab::new();
    let file = |name: &str| lab.scratch().join(name).display().to_string();
    let gate = file("gate");
    let starts = file("starts");
    fs::write(&gate, "").expect("the directory is writable");
    let start = format!("start=echo >>{starts}; while [ -e {gate} ]; do sleep 0.2; done");
    let monitor = format!("monitor=test ! -e {gate} || exit 7");
    let create = ["resource", "create", "slow", "exec", &start, "stop=true", &monitor, "--disabled"];
    lab.nodes[0].ok(&[&create[..], &["op", "start", "timeout=10min"]].concat());
    lab.run(0, "resource ban slow alpha");
    lab.run(0, "resource enable slow");
    until("the start has begun", WAIT_TIMEOUT, || fs::read(&starts));
    // The leader that planned the start moves the volume. The failover may also need a new leader.
    for (side, name) in [(1, "bravo"), (0, "alpha")] {
        lab.run(ARBITER, &format!("resource move data {name} --promoted"));
        lab.wait_served_by(side);
    }
    lab.wait_for_output(1, "dstate data", "UpToDate/UpToDate");
    lab.kill(0);
    lab.wait_served_by(1);
    lab.wait_for_output(1, "cluster status", "start of slow is still running on bravo");
    fs::remove_file(gate).expect("the file exists");
    lab.wait_for_output(1, "status slow", "Started bravo");
    assert_eq!(fs::read_to_string(starts).unwrap(), "\n", "the start must not be repeated");
}
