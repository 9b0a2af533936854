//! Configurations that are common with DRBD and LINSTOR work: new addresses, link-local IPv6, more digests, sparse files.

use std::fs;
use std::os::unix::fs::MetadataExt;

use crate::harness::cluster::{is_connected, is_stand_alone, out_of_sync_kib, peer};
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::write_at;
use crate::harness::nbd::Nbd;
use crate::harness::network::inside;
use crate::harness::tools::run;
use crate::harness::{Cluster, LONG, Node, Options};

const OLD_ADDRESSES: [&str; 2] = ["10.77.0.1:", "10.77.0.2:"];

fn write(node: &Node, offset: u64, byte: u8) {
    let mut nbd = Nbd::open(&node.nbd_socket(), RESOURCE).unwrap();
    nbd.write(offset, &[byte; 8192]).unwrap();
    nbd.flush().unwrap();
    drop(nbd);
    node.wait("the client has left", LONG, |status| !status.volumes[0].open);
}

fn add_address(node: &Node, args: &[&str]) {
    run(inside(&node.namespace, "ip").args(["addr", "add"]).args(args).args(["dev", "wire0"]));
}

/// Gives each node another IPv4 address, in both configurations. The derived node ids change places.
fn renumber(cluster: &Cluster) {
    for (node, (old, new)) in cluster.nodes().into_iter().zip(OLD_ADDRESSES.into_iter().zip(NEW_ADDRESSES)) {
        add_address(node, &[&format!("{new}/24")]);
        cluster.nodes().iter().for_each(|node| node.edit_config(old, &format!("{new}:")));
    }
}

const NEW_ADDRESSES: [&str; 2] = ["10.77.0.12", "10.77.0.11"];

#[test]
fn new_addresses_keep_disks_and_the_bitmap() {
    let cluster = Cluster::with_primary(Options::default());
    let id = cluster.a.status().node_id;
    cluster.b.ok(&["down", RESOURCE]);
    write(&cluster.a, 1 << 20, 7);
    cluster.a.ok(&["down", RESOURCE]);
    let generations = cluster.a.ok(&["get-gi", RESOURCE]);
    renumber(&cluster);
    assert_eq!(cluster.a.ok(&["get-gi", RESOURCE]), generations);
    cluster.a.up();
    assert_ne!(cluster.a.status().node_id, id, "these addresses reverse the ids");
    assert_eq!(out_of_sync_kib(&cluster.a), 8);
    cluster.b.up();
    cluster.assert_in_sync_and_identical();
    assert_eq!(peer(&cluster.b.status()).volumes[0].received_kib, 8, "only what was written is resynced");
}

#[test]
fn adjust_moves_a_primary_to_new_addresses() {
    let cluster = Cluster::with_primary(Options::default());
    renumber(&cluster);
    cluster.nodes().iter().for_each(|node| drop(node.ok(&["adjust", RESOURCE])));
    write(&cluster.a, 0, 7);
    cluster.assert_in_sync_and_identical();
    cluster.b.ok(&["down", RESOURCE]);
    cluster.b.up();
    cluster.assert_in_sync_and_identical();
}

#[test]
fn disk_of_the_peer_is_refused_and_the_message_names_node_id() {
    let cluster = Cluster::ready(Options::default());
    cluster.nodes().iter().for_each(|node| drop(node.ok(&["down", RESOURCE])));
    fs::copy(&cluster.b.disks[0], &cluster.a.disks[0]).unwrap();
    let refused = cluster.a.refused(&["up", RESOURCE], 10);
    assert!(refused.contains("write `node-id") && refused.contains("disk0.img"), "{refused}");
}

#[test]
fn link_local_addresses_connect_with_and_without_an_interface() {
    for zones in [["%wire0", "%wire0"], ["", ""]] {
        let cluster = Cluster::new(Options::default());
        for (side, host) in ["fe80::a", "fe80::b"].into_iter().enumerate() {
            add_address(cluster.nodes()[side], &[&format!("{host}/64"), "nodad"]);
            let address = format!("ipv6 [{host}{}]:", zones[side]);
            cluster.nodes().iter().for_each(|node| node.edit_config(OLD_ADDRESSES[side], &address));
        }
        let cluster = cluster.into_ready();
        assert!(peer(&cluster.a.status()).path.unwrap().remote_host.is_ipv6());
    }
}

#[test]
fn digests_of_linstor_authenticate_verify_and_resync() {
    let net = vec![
        "cram-hmac-alg sha512",
        "shared-secret sesame",
        "data-integrity-alg crct10dif",
        "csums-alg sha384-generic",
        "verify-alg crct10dif-pclmul",
    ];
    let cluster = Cluster::with_primary(Options { net, disk_mib: 8, ..Options::default() });
    let remarks = cluster.a.ok(&["lint"]);
    assert!(!remarks.contains("not served"), "{remarks}");
    write(&cluster.a, 0, 7);
    cluster.b.ok(&["disconnect", RESOURCE]);
    write(&cluster.a, 1 << 20, 8);
    cluster.b.ok(&["connect", RESOURCE]);
    cluster.assert_in_sync_and_identical();

    cluster.a.ok(&["net-options", "--data-integrity-alg=sha512", RESOURCE]);
    write(&cluster.a, 2 << 20, 9);
    cluster.assert_in_sync_and_identical();

    write_at(&cluster.b.disks[0], 3 << 20, &[1]);
    cluster.a.ok(&["verify", RESOURCE]);
    cluster.a.wait("the difference is found", LONG, |status| peer(status).volumes[0].out_of_sync_kib == 4);

    // The changed digest is in effect: the next handshake finds that the nodes differ.
    cluster.b.ok(&["down", RESOURCE]);
    cluster.b.up();
    let alone = cluster.b.wait("the handshake fails", LONG, is_stand_alone);
    assert!(peer(&alone).reason.as_ref().unwrap().contains("data-integrity-alg"), "{alone:?}");
}

#[test]
fn sha512_rejects_a_wrong_secret() {
    let mut cluster =
        Cluster::new(Options { net: vec!["cram-hmac-alg sha512", "shared-secret sesame"], ..Options::default() });
    cluster.b.edit_config("sesame", "mustard");
    cluster.create_md();
    cluster.start();
    cluster.up();
    cluster.a.wait("authentication fails", LONG, |status| {
        peer(status).reason.as_ref().is_some_and(|reason| reason.contains("Authentication of peer failed"))
    });
}

/// KiB that the target's file takes after a first resync of 16 MiB, of which 1 MiB is data.
fn allocated_after_first_resync(disk: Vec<&'static str>) -> u64 {
    let mut cluster = Cluster::new(Options { disk, disk_mib: 16, ..Options::default() });
    write_at(&cluster.a.disks[0], 4 << 20, &vec![7; 1 << 20]);
    write_at(&cluster.b.disks[0], 8 << 20, &vec![9; 1 << 20]);
    cluster.create_md();
    cluster.start();
    cluster.up();
    cluster.wait_both("connected", is_connected);
    cluster.a.ok(&["primary", "--force", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    fs::metadata(&cluster.b.disks[0]).unwrap().blocks() / 2
}

#[test]
fn first_resync_keeps_holes_unless_that_is_switched_off() {
    let kib =
        [allocated_after_first_resync(Vec::new()), allocated_after_first_resync(vec!["rs-discard-granularity 0"])];
    assert!(kib[0] < 2 << 10 && kib[1] > 15 << 10, "{kib:?}");
}
