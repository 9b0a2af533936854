//! A disk that is full or dead. The volume runs Diskless there, and `attach` brings it back.

use crate::copy_lab::{CopyLab, THREE_COPIES};
use crate::crash_rig::disk::{Disk, Health};
use crate::harness::Node;
use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};
use shimai::model::state::{ConnectionState, DiskState};

/// Each fault, and the reason that `why` gives for it. A crashed Primary writes its metadata when it attaches the disk.
const FAULTS: [(Health, &str); 2] = [(Health::Full, "No space left on device"), (Health::Dead, "Input/output error")];

fn assert_starts_diskless(node: &Node, reason: &str) {
    node.wait("the volume is connected without its disk", WAIT_TIMEOUT, |status| {
        status.volumes[0].disk == DiskState::Diskless
            && status.peers.iter().all(|peer| peer.connection == ConnectionState::Connected)
    });
    until("the cluster runs the volume on every node", WAIT_TIMEOUT, || {
        let status = node.shimai(&["status"]).out;
        assert!(!status.contains("start has failed"), "{status}");
        let is_started = status.lines().any(|line| line.contains("Unpromoted:") && line.contains(node.name));
        if is_started { Ok(()) } else { Err(status) }
    });
    let why = node.shimai(&["why", "data"]).out;
    assert!(why.contains(reason) && why.contains("shimai attach data"), "{why}");
}

#[test]
fn copy_of_a_pair_starts_diskless_on_a_failing_disk_and_returns_by_attach() {
    let mut lab = Lab::unstarted();
    let disks = [0, 1].map(|side: usize| Disk::over(&lab.nodes[side].disks[0], 1));
    lab = lab.started();
    let writer = lab.writer(456);
    for (health, reason) in FAULTS {
        let side = lab.serving();
        lab.kill(side);
        disks[side].set(health);
        lab.wait_served_by(1 - side);
        lab.start(side);
        assert_starts_diskless(&lab.nodes[side], reason);
        disks[side].set(Health::Healthy);
        lab.recover(&writer);
    }
    writer.stop();
    lab.check_copies();
}

#[test]
fn one_of_three_copies_starts_diskless_on_a_failing_disk_and_returns_by_attach() {
    let mut lab = CopyLab::unstarted(THREE_COPIES, "");
    let disks = [0, 1, 2].map(|side: usize| Disk::over(&lab.nodes[side].disks[0], 1));
    lab = lab.started();
    let writer = lab.writer(457);
    for (health, reason) in FAULTS {
        let side = lab.serving();
        lab.kill(side);
        disks[side].set(health);
        lab.serving();
        lab.start(side);
        assert_starts_diskless(&lab.nodes[side], reason);
        disks[side].set(Health::Healthy);
        lab.recover(|| writer.acknowledged());
    }
    lab.finish(writer);
}

#[test]
fn primary_of_three_copies_continues_without_its_disk_and_resyncs_it() {
    let mut lab = CopyLab::unstarted(THREE_COPIES, "");
    let disk = Disk::over(&lab.nodes[0].disks[0], 1);
    lab = lab.started();
    let writer = lab.writer(458);
    for (health, reason) in FAULTS {
        disk.set(health);
        lab.wait_for_output(0, "dstate data", "Diskless");
        writer.wait_for(200, WAIT_TIMEOUT);
        let why = lab.try_run(0, "why data").out;
        assert!(why.contains(reason) && why.contains("shimai attach data"), "{why}");
        lab.assert_refused(0, "replace-daemon", "disk");
        disk.set(Health::Healthy);
        lab.recover(|| writer.acknowledged());
        assert_eq!((lab.serving(), writer.sessions()), (0, 1), "the client has noticed nothing");
    }
    lab.kill(0);
    lab.finish(writer);
}
