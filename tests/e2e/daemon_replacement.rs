//! Tests of `replace-daemon` without a cluster manager.

use crate::harness::configuration::RESOURCE;
use crate::harness::nbd::Nbd;
use crate::harness::{Cluster, LONG, Node, Options};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use shimai::model::state::{ConnectionState, Role};

#[test]
fn replaced_daemons_keep_their_roles_and_data() {
    let mut cluster = Cluster::with_primary(Options::default());
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).unwrap();
    client.write(0, &[7; 4096]).unwrap();
    let generation = cluster.a.ok(&["get-gi", RESOURCE]);
    for _ in 0..2 {
        cluster.a.replace_daemon();
        assert_eq!(cluster.a.status().role, Role::Primary);
    }
    assert_eq!(cluster.a.ok(&["get-gi", RESOURCE]), generation, "there was no resync");
    cluster.b.replace_daemon();
    assert_eq!(cluster.b.status().role, Role::Secondary);
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).unwrap();
    assert_eq!(client.read(0, 4096).unwrap()[..], [7; 4096]);
    cluster.assert_in_sync_and_identical();
}

#[test]
fn replacement_is_refused_while_the_peer_could_write_unnoticed() {
    let mut cluster = Cluster::with_primary(Options::default());
    assert!(cluster.a.ok(&["replace-daemon", "--dry-run"]).contains("can be replaced"));
    cluster.b.kill9();
    cluster.a.wait("the peer is gone", LONG, |status| status.peers[0].connection == ConnectionState::WfConnection);
    let refusal = cluster.a.refused(&["replace-daemon"], 20);
    assert!(refusal.contains("neither connected with a disk nor fenced"), "{refusal}");
    cluster.a.ok(&["disconnect", RESOURCE]);
    let refusal = cluster.a.refused(&["replace-daemon"], 20);
    assert!(refusal.contains("StandAlone"), "{refusal}");
    assert_eq!(cluster.a.status().role, Role::Primary);
    cluster.a.assert_alive();
}

#[test]
fn killed_primary_without_a_device_is_not_brought_up_again() {
    let mut cluster = Cluster::with_primary(Options::default());
    cluster.a.kill9();
    cluster.a.wait_for_disk_release();
    cluster.a.start();
    assert_eq!(cluster.a.ok(&["wait-resume", RESOURCE]), "");
    assert!(cluster.a.try_status().is_err(), "the resource is down");
    cluster.a.up();
    cluster.wait_in_sync();
    assert_eq!(cluster.a.status().role, Role::Secondary);
}

#[test]
fn wait_resume_fails_for_a_device_that_has_failed_already() {
    let mut cluster = Cluster::with_primary(Options::default());
    let records = cluster.a.run_dir().join("devices/disks");
    let record = include_str!("../compat/run_directory/data.0.device").replace(":false", ":true");
    std::fs::create_dir_all(&records).and_then(|()| std::fs::write(records.join("data.0.device"), record)).unwrap();
    let assert_fails = |node: &Node| {
        let result = node.shimai(&["wait-resume", RESOURCE]);
        assert!(result.exit != Some(0) && result.err.contains("device of data/0 has failed"), "{}", result.err);
        node.ok(&["wait-resume", "other"]);
    };
    assert_fails(&cluster.a);
    cluster.a.kill9();
    assert_fails(&cluster.a);
    cluster.a.start();
    assert_fails(&cluster.a);
}

/// The daemon's child processes that are sync witnesses.
fn sync_witnesses(node: &Node) -> Vec<Pid> {
    let read = |path: std::path::PathBuf| std::fs::read_to_string(path).unwrap_or_default();
    let tasks = std::fs::read_dir(format!("/proc/{}/task", node.process())).unwrap();
    let children: String = tasks.map(|task| read(task.unwrap().path().join("children"))).collect();
    let is_witness = |id: &&str| read(format!("/proc/{id}/cmdline").into()).starts_with("sync-witness");
    children.split_whitespace().filter(is_witness).map(|id| Pid::from_raw(id.parse().unwrap())).collect()
}

/// Kills the daemon and starts the next one. A handover file makes that want to continue as Primary, as a waiting device does.
fn crash_and_resume(node: &mut Node) -> bool {
    node.kill9();
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap();
    let handover = serde_json::json!({
        "boot": boot.trim(),
        "deadline_nanos": (shimai::io::clock::now() + LONG).as_nanos(),
        "resources": { RESOURCE: { "configuration": null, "is_primary": true } },
    });
    std::fs::write(node.run_dir().join("replacement.json"), handover.to_string()).unwrap();
    node.start();
    node.shimai(&["wait-resume", RESOURCE]).exit == Some(0)
}

#[test]
fn primary_with_a_buffered_disk_continues_after_a_crash_only_if_its_witness_has_synced() {
    let mut cluster = Cluster::new(Options { disk_mib: 8, ..Options::default() });
    cluster.a.daemon_arguments.push("--buffered".into());
    let mut cluster = cluster.into_ready();
    cluster.a.ok(&["detach", RESOURCE]);
    assert_eq!([&cluster.a, &cluster.b].map(|node| sync_witnesses(node).len()), [0, 0]);
    cluster.a.ok(&["attach", RESOURCE]);
    cluster.wait_in_sync();
    cluster.a.ok(&["primary", RESOURCE]);
    assert!(crash_and_resume(&mut cluster.a), "{}", cluster.a.log_tail());
    assert_eq!(cluster.a.status().role, Role::Primary);

    cluster.wait_in_sync();
    let [witness] = sync_witnesses(&cluster.a)[..] else { panic!("the disk has not exactly one witness") };
    kill(witness, Signal::SIGKILL).unwrap();
    assert!(!crash_and_resume(&mut cluster.a));
    assert!(cluster.a.log_tail().contains("a buffered disk was not synced"), "{}", cluster.a.log_tail());
}
