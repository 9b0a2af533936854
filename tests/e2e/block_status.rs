//! Tests NBD block status (holes and out-of-sync blocks) with libnbd and QEMU, and commands larger than 4 GiB.

use std::io::{Read, Write};
use std::os::unix::net::UnixStream;

use serde_json::Value;
use shimai::model::state::DiskState;

use crate::harness::clients::{nbdinfo, nbdinfo_all, qemu_io};
use crate::harness::cluster::wait_disk;
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::read_at;
use crate::harness::tools::{output, run, tool};
use crate::harness::{Cluster, LONG, Options};

const MIB: u64 = 1 << 20;

/// Returns the offset and length of each extent that has exactly `flags` in `context`.
fn map(uri: &str, context: &str, flags: u64) -> Vec<[u64; 2]> {
    let extents = nbdinfo_all(&[&format!("--map={context}"), "--json", uri]);
    matching_ranges(&extents, "offset", |extent| extent["type"] == flags)
}

fn matching_ranges(extents: &Value, offset: &str, is_selected: impl Fn(&&Value) -> bool) -> Vec<[u64; 2]> {
    let selected = extents.as_array().expect("a list").iter().filter(is_selected);
    selected.map(|extent| [offset, "length"].map(|key| extent[key].as_u64().expect("a number"))).collect()
}

#[test]
fn holes_are_where_nothing_was_written() {
    let cluster = Cluster::with_primary(Options::default());
    let uri = cluster.a.nbd_uri(0);
    assert_eq!(nbdinfo(&uri)["contexts"], serde_json::json!(["base:allocation", "shimai:dirty"]));
    qemu_io(&uri, &["write -P 5 2M 8M", "discard 4M 2M"]);
    let data = [[2 * MIB, 2 * MIB], [6 * MIB, 4 * MIB]];
    assert_eq!(map(&uri, "base:allocation", 0), data);
    // QEMU asks for one extent at a time.
    let extents = run(tool("qemu-img").args(["map", "-f", "raw", "--output=json", &uri]));
    let extents = serde_json::from_str(&extents).expect("it prints JSON");
    assert_eq!(matching_ranges(&extents, "start", |extent| extent["zero"] == false), data);
}

#[test]
fn dirty_is_what_was_written_without_the_peer() {
    let cluster = Cluster::with_primary(Options::default());
    let uri = cluster.a.nbd_uri(0);
    cluster.a.ok(&["disconnect", RESOURCE]);
    // More extents than fit in one reply.
    let blocks: Vec<[u64; 2]> = (0..600).map(|number| [MIB + number * 8192, 4096]).collect();
    let lines: Vec<String> = blocks.iter().map(|[offset, _]| format!("aio_write -q {} 512", offset + 512)).collect();
    qemu_io(&uri, &lines.iter().map(String::as_str).chain(["aio_flush"]).collect::<Vec<_>>());
    assert_eq!(map(&uri, "shimai:dirty", 1), blocks);
    cluster.a.ok(&["connect", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    assert!(map(&uri, "shimai:dirty", 1).is_empty());
}

#[test]
fn holes_of_a_stale_disk_are_not_reported() {
    let cluster = Cluster::with_primary(Options::default());
    let uri = cluster.a.nbd_uri(0);
    cluster.a.ok(&["detach", RESOURCE]);
    qemu_io(&uri, &["write -P 5 2M 2M"]);
    assert!(map(&uri, "base:allocation", 3).is_empty());
    assert!(!output(tool("nbdinfo").args(["--map=shimai:dirty", &uri])).status.success(), "there is no bitmap");
    cluster.a.ok(&["pause-sync", RESOURCE]);
    cluster.a.ok(&["attach", RESOURCE]);
    wait_disk(&cluster.a, DiskState::Inconsistent);
    assert!(map(&uri, "base:allocation", 3).is_empty());
    cluster.a.ok(&["resume-sync", RESOURCE]);
    cluster.assert_in_sync_and_identical();
    assert!(!map(&uri, "base:allocation", 3).is_empty());
}

/// No client in Debian 12 supports extended headers, so the test sends raw bytes.
#[test]
fn one_command_zeroes_nine_gibibytes_on_both_disks() {
    const END: u64 = 9 << 30;
    let cluster = Cluster::with_primary(Options { disk_mib: 10 << 10, ..Options::default() });
    let uri = cluster.a.nbd_uri(0);
    qemu_io(&uri, &["write -P 5 0 4M", "write -P 5 4G 4M", "write -P 5 8G 4M", "write -P 5 9214M 4M"]);
    let mut socket = UnixStream::connect(cluster.a.nbd_socket()).expect("it listens");
    socket.set_read_timeout(Some(LONG)).expect("it is a socket");
    let options = b"\0\0\0\x03IHAVEOPT\0\0\0\x0b\0\0\0\0IHAVEOPT\0\0\0\x07\0\0\0\x06\0\0\0\0\0\0";
    let [offset, bytes] = [2 * MIB, END - 2 * MIB].map(u64::to_be_bytes);
    socket
        .write_all(&[&options[..], b"\x21\xe4\x1c\x71\0\0\0\x06a cookie", &offset, &bytes].concat())
        .expect("it reads");
    // A following DISC must not abort the command.
    socket.write_all(&[&b"\x21\xe4\x1c\x71\0\0\0\x02"[..], &[0; 24]].concat()).expect("it reads");
    // Greeting, ACK, two info replies, ACK, and the command's reply.
    let mut received = [0; 18 + 20 + 32 + 34 + 20 + 32];
    socket.read_exact(&mut received).expect("it answers");
    assert!(
        received.ends_with(&[&b"\x6e\x8a\x27\x8c\0\x01\0\0a cookie"[..], &offset, &[0; 8]].concat()),
        "{received:x?}"
    );
    for (node, place) in cluster.nodes().into_iter().flat_map(|node| [4 << 30, 8 << 30].map(|place| (node, place))) {
        assert!(read_at(&node.disks[0], place, 4 << 20).iter().all(|byte| *byte == 0), "{} at {place}", node.name);
        assert_eq!(read_at(&node.disks[0], END - 512, 1024), [[0; 512], [5; 512]].concat());
    }
    assert_eq!(map(&uri, "base:allocation", 0), [[0, 2 * MIB], [END, 2 * MIB]]);
}
