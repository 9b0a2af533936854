//! Size changes that would cut off a volume's contents.

use std::fs::{self, File};

use crate::harness::cluster::is_connected;
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::{make_sparse, write_at};
use crate::harness::nbd::Nbd;
use crate::harness::tools::{run, tool};
use crate::harness::{Cluster, LONG, Node, Options};

const MIB: u64 = 1 << 20;
const HEAD_BYTES: usize = 128 << 10;

fn bytes(node: &Node) -> u64 {
    node.status().volumes[0].size_sectors * 512
}

/// The first bytes of an ext4 file system of this size.
fn ext4_head(cluster: &Cluster, mebibytes: u64) -> Vec<u8> {
    let image = cluster.scratch().join("ext4.img");
    make_sparse(&image, mebibytes * MIB);
    run(tool("mkfs.ext4").arg("-q").arg(&image));
    fs::read(image).expect("the image was created")[..HEAD_BYTES].to_vec()
}

fn head_with(pieces: &[(usize, &[u8])]) -> Vec<u8> {
    let mut head = vec![0; HEAD_BYTES];
    pieces.iter().for_each(|(at, bytes)| head[*at..at + bytes.len()].copy_from_slice(bytes));
    head
}

/// An MBR with one partition that ends at 48 MiB.
fn mbr_head() -> Vec<u8> {
    head_with(&[
        (0x1C2, &[0x83]),
        (0x1C6, &2048_u32.to_le_bytes()),
        (0x1CA, &96_256_u32.to_le_bytes()),
        (0x1FE, &[0x55, 0xAA]),
    ])
}

fn write_head(cluster: &Cluster, head: &[u8]) {
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary");
    client.write(0, head).and_then(|()| client.flush()).expect("the disks are good");
}

#[test]
fn a_resize_that_cuts_the_contents_is_refused_on_either_node() {
    let cluster = Cluster::with_primary(Options::default());
    let before = bytes(&cluster.a);
    let contents = [
        (ext4_head(&cluster, 48), "an ext4 file system of 48 MiB"),
        (mbr_head(), "an MBR partition table of 48 MiB"),
        (head_with(&[(0x200, b"EFI PART"), (0x220, &98_303_u64.to_le_bytes())]), "a GPT partition table of 48 MiB"),
        (head_with(&[(0, b"LUKS\xBA\xBE")]), "a LUKS encrypted volume"),
    ];
    for (head, name) in contents {
        write_head(&cluster, &head);
        for node in cluster.nodes() {
            let refusal = node.refused(&["resize", "--size", "40M", RESOURCE], 10);
            for text in ["from 63.96 MiB", "to 40 MiB", name, "next: shimai resize --force --size 81920 data/0"] {
                assert!(refusal.contains(text), "{text}: {refusal}");
            }
        }
    }
    assert_eq!(cluster.nodes().map(bytes), [before; 2]);
    cluster.assert_in_sync_and_identical();
}

#[test]
fn a_shrink_to_the_end_of_the_contents_works_and_a_further_one_needs_force() {
    let cluster = Cluster::with_primary(Options::default());
    write_head(&cluster, &ext4_head(&cluster, 48));
    assert_eq!(cluster.a.ok(&["resize", "--size", "48M", RESOURCE]), "data/0 has shrunk from 63.96 MiB to 48 MiB\n");
    cluster.b.ok(&["resize", "--force", "--size", "40M", RESOURCE]);
    cluster.wait_in_sync();
    assert_eq!(cluster.nodes().map(bytes), [40 * MIB; 2]);
    let why = cluster.a.ok(&["why", RESOURCE]);
    assert!(why.contains("cuts off part of an ext4 file system of 48 MiB"), "{why}");
    // The decision stands: the disk comes up and is promoted as usual.
    cluster.a.ok(&["secondary", RESOURCE]);
    cluster.b.ok(&["down", RESOURCE]);
    cluster.b.up();
    cluster.wait_in_sync();
    cluster.b.ok(&["primary", RESOURCE]);
}

#[test]
fn a_size_option_that_cuts_the_contents_keeps_the_disk_detached() {
    let cluster = Cluster::with_primary(Options { disk: vec!["size 60M"], ..Options::default() });
    write_head(&cluster, &ext4_head(&cluster, 48));
    cluster.b.edit_config("size 60M", "size 40M");
    assert!(cluster.b.refused(&["resize", RESOURCE], 10).contains("would cut off part of an ext4"));
    cluster.b.ok(&["down", RESOURCE]);
    let refusal = cluster.b.refused(&["adjust", RESOURCE], 10);
    assert!(refusal.contains("`size` option") && refusal.contains("from 60 MiB"), "{refusal}");
    cluster.b.edit_config("size 40M", "size 60M");
    cluster.b.ok(&["adjust", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    assert_eq!(bytes(&cluster.b), 60 * MIB);
}

/// A connected pair of new disks. Alpha's holds an ext4 of 62 MiB, and bravo's has 48 MiB.
fn pair_with_smaller_peer() -> Cluster {
    let mut cluster = Cluster::new(Options::default());
    run(tool("mkfs.ext4").arg("-q").arg(&cluster.a.disks[0]).arg("62M"));
    make_sparse(&cluster.b.disks[0], 48 * MIB);
    cluster.create_md();
    cluster.start();
    cluster.up();
    cluster.wait_both("connected", is_connected);
    cluster
}

#[test]
fn a_smaller_peer_blocks_the_first_promotion_until_its_disk_has_grown() {
    let cluster = pair_with_smaller_peer();
    let refusal = cluster.a.refused(&["primary", "--force", "--yes", RESOURCE], 10);
    for text in ["47.96 MiB", "an ext4 file system of 62 MiB", "next: shimai resize --force data/0"] {
        assert!(refusal.contains(text), "{text}: {refusal}");
    }
    cluster.b.ok(&["down", RESOURCE]);
    let disk = File::options().write(true).open(&cluster.b.disks[0]);
    disk.and_then(|disk| disk.set_len(64 * MIB)).expect("the disk file is accessible");
    cluster.b.up();
    cluster
        .a
        .wait("the volume has grown", LONG, |status| is_connected(status) && status.volumes[0].size_sectors > 126_976);
    cluster.a.ok(&["primary", "--force", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    run(tool("e2fsck").arg("-fn").arg(&cluster.b.disks[0]));
}

#[test]
fn resize_force_accepts_a_smaller_peer() {
    let cluster = pair_with_smaller_peer();
    cluster.a.ok(&["resize", "--force", RESOURCE]);
    cluster.a.ok(&["primary", "--force", RESOURCE]);
    cluster.assert_in_sync_and_identical();
}

#[test]
fn old_contents_of_a_resync_target_do_not_block_its_promotion() {
    let cluster = pair_with_smaller_peer();
    cluster.b.ok(&["primary", "--force", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    cluster.b.ok(&["secondary", RESOURCE]);
    cluster.a.ok(&["primary", RESOURCE]);
}

#[test]
fn internal_metadata_is_not_created_over_the_end_of_a_partition() {
    let cluster = Cluster::new(Options { disk_mib: 48, ..Options::default() });
    write_at(&cluster.a.disks[0], 0, &mbr_head());
    let refusal = cluster.a.refused(&["create-md", "--force", RESOURCE], 40);
    assert!(refusal.contains("an MBR partition table"), "{refusal}");
}
