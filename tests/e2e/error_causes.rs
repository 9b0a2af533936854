//! A failure keeps its cause: in the exit status, in the message and in `why`.

use std::fs;

use shimai::control::checkpoint::CheckpointStatus;
use shimai::model::state::DiskState;

use crate::harness::cluster::{is_connected, is_stand_alone};
use crate::harness::configuration::RESOURCE;
use crate::harness::nbd::Nbd;
use crate::harness::network::inside;
use crate::harness::tools::run;
use crate::harness::wait::until;
use crate::harness::{Cluster, LONG, Node, Options};

/// Waits until `why` says these words; all that it says.
fn wait_for_why(node: &Node, text: &str) -> String {
    until(&format!("why says {text:?}"), LONG, || {
        let why = node.ok(&["why", RESOURCE]);
        if why.contains(text) { Ok(why) } else { Err(why) }
    })
}

#[test]
fn attach_that_the_handshake_refuses_fails_with_the_reason() {
    let cluster = Cluster::with_primary(Options::default());
    cluster.b.ok(&["detach", RESOURCE]);
    cluster.b.metadata[0]
        .set_generations("1234567890ABCDEE:0000000000000000:1111111111111110:2222222222222220:1:1:0:0:0:0:0");
    let refused = cluster.b.refused(&["attach", RESOURCE], 10);
    assert!(refused.contains("nrelated") && refused.contains("disk0.img"), "{refused}");
    let why = cluster.b.ok(&["why", RESOURCE]);
    assert!(why.contains("nrelated") && why.contains("create-md destroys"), "{why}");
    assert!(wait_for_why(&cluster.a, "bravo tried to attach a disk for volume 0").contains("nrelated"));

    // The disk is closed when the refusal arrives, so the advised command can follow at once.
    cluster.b.refused(&["attach", RESOURCE], 10);
    cluster.b.ok(&["create-md", "--force", RESOURCE]);
}

#[test]
fn why_names_what_a_resync_that_does_not_begin_waits_for() {
    let handlers = vec!["before-resync-target \"while test -e $HOLD; do sleep 0.2; done\""];
    let cluster = Cluster::new(Options { disk_mib: 8, handlers, ..Options::default() });
    let hold = cluster.scratch().join("hold");
    cluster.b.edit_config("$HOLD", &hold.display().to_string());
    let cluster = cluster.into_ready();
    cluster.a.ok(&["primary", RESOURCE]);
    fs::write(&hold, "").expect("the directory is writable");
    cluster.b.ok(&["disconnect", RESOURCE]);
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary");
    client.write(0, &[1; 4096]).expect("the disk is good");
    cluster.nodes().into_iter().for_each(|node| drop(node.shimai(&["connect", RESOURCE])));
    wait_for_why(&cluster.b, "the before-resync handler on this node is still running");
    wait_for_why(&cluster.a, "bravo does not reply; check its disk");
    fs::remove_file(&hold).expect("the directory is writable");
    cluster.wait_in_sync();
    wait_for_why(&cluster.a, "all is well");
}

#[test]
fn wait_connect_gives_the_reason_why_the_handshake_failed() {
    let cluster = Cluster::ready(Options::default());
    cluster.b.ok(&["down", RESOURCE]);
    cluster.b.edit_config("protocol C", "protocol A");
    cluster.b.up();
    cluster.b.wait("the handshake fails", LONG, is_stand_alone);
    let result = cluster.b.shimai(&["wait-connect", RESOURCE]);
    assert!(result.exit != Some(0) && result.err.contains("incompatible protocol"), "{result:?}");
}

#[test]
fn why_names_the_address_from_which_the_peer_really_connects() {
    let mut cluster = Cluster::new(Options::default());
    cluster.a.edit_config("10.77.0.2:", "10.77.0.9:");
    cluster.create_md();
    cluster.start();
    cluster.up();
    let why = wait_for_why(&cluster.a, "a connection from 10.77.0.2 was rejected");
    assert!(why.contains("10.77.0.9:7789"), "{why}");
}

#[test]
fn why_explains_a_resync_that_an_mtu_mismatch_stalls() {
    let mut cluster = Cluster::new(Options::default());
    cluster.create_md();
    cluster.start();
    cluster.up();
    cluster.wait_both("connected", is_connected);
    let drop_large = ["-w", "-A", "INPUT", "-m", "length", "--length", "1200:65535", "-j", "DROP"];
    run(inside(&cluster.b.namespace, "iptables").args(drop_large));
    cluster.a.ok(&["primary", "--force", RESOURCE]);
    for node in cluster.nodes() {
        let why = wait_for_why(node, "has stalled");
        assert!(why.contains("MTU"), "{why}");
    }
}

#[test]
fn grown_disk_under_another_path_is_recognised_and_recovered() {
    for keeps_state in [true, false] {
        let cluster = Cluster::with_primary(Options { disk_mib: 16, ..Options::default() });
        Nbd::open(&cluster.a.nbd_socket(), RESOURCE).unwrap().write(0, &[7; 4096]).unwrap();
        cluster.wait_in_sync();
        let node = &cluster.b;
        node.ok(&["down", RESOURCE]);
        let larger = node.dir.join("larger.img");
        let state = node.dir.join("state");
        // Without holes, as on a block device.
        let mut bytes = fs::read(&node.disks[0]).unwrap();
        bytes.resize(40 << 20, 0);
        fs::write(&larger, bytes).unwrap();
        node.edit_config(node.disks[0].to_str().unwrap(), larger.to_str().unwrap());
        if !keeps_state {
            fs::remove_file(state.join("drbd-minor-0.lkbd")).unwrap();
        }
        for expected in [
            node.refused(&["up", RESOURCE], 10),
            node.refused(&["dump-md", RESOURCE], 1),
            wait_for_why(node, "has grown"),
        ] {
            assert!(expected.contains("check-resize data/0") && !expected.contains("create-md"), "{expected}");
        }
        node.ok(&["check-resize", "--state-dir", state.to_str().unwrap(), RESOURCE]);
        node.up();
        cluster.wait_in_sync();
        assert_eq!(node.status().volumes[0].disk, DiskState::UpToDate);
    }
}

#[test]
fn image_that_ended_for_lack_of_room_is_refused_with_that_reason() {
    let cluster = Cluster::new(Options::default());
    cluster.b.edit_config("resource data {", "resource data { options { split-brain-undo-reserve 1000000G; }");
    let cluster = cluster.into_ready();
    cluster.a.ok(&["primary", RESOURCE]);
    let mut nbd = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).unwrap();
    nbd.write(0, &[1; 4096]).unwrap();
    let made: Vec<CheckpointStatus> =
        serde_json::from_str(&cluster.b.ok(&["checkpoint", "create", RESOURCE, "--json"])).unwrap();
    nbd.write(0, &[2; 4096]).unwrap();
    let refused = Nbd::open(&cluster.b.nbd_socket(), &format!("data/0/{}", made[0].name)).err().unwrap();
    assert!(refused.contains("has no space left"), "{refused}");

    // A backup fails as soon as a write meets it.
    let dir = cluster.scratch().to_str().unwrap();
    (0..48).for_each(|mib| nbd.write(mib << 20, &vec![3; 1 << 20]).unwrap());
    let failed = until("a write overlaps a backup", LONG, || {
        std::thread::scope(|scope| {
            let backup = scope.spawn(|| cluster.b.shimai(&["backup", "--full", RESOURCE, dir]));
            while !backup.is_finished() {
                nbd.write(47 << 20, &[4; 4096]).unwrap();
            }
            Some(backup.join().unwrap()).filter(|result| result.exit != Some(0)).ok_or("the backup succeeded")
        })
    });
    assert!(failed.err.contains("no backup was made") && failed.err.contains("has no space left"), "{failed:?}");
}
