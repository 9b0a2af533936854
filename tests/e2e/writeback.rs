//! A flushed write leaves the page cache, whatever the store's sector size and the flush options.

use std::fs;

use crate::harness::configuration::RESOURCE;
use crate::harness::disks::{LoopDevice, read_at};
use crate::harness::nbd::Nbd;
use crate::harness::network::{address, inside};
use crate::harness::tools::run;
use crate::harness::wait::{SHORT, until};
use crate::harness::{Cluster, Options};

/// A pair on loop devices, with both flush options off. What the files below them hold has left the devices' page cache.
fn pair_without_flushes(sector_bytes: u32, daemon_arguments: &[&str]) -> (Cluster, [LoopDevice; 2]) {
    let disk = vec!["disk-flushes no", "md-flushes no"];
    let mut cluster = Cluster::new(Options { disk_mib: 16, disk, ..Options::default() });
    let devices = cluster.nodes().map(|node| LoopDevice::attach(&node.disks[0], sector_bytes));
    for (owner, device) in cluster.nodes().into_iter().zip(&devices) {
        cluster.nodes().iter().for_each(|node| node.edit_config(&owner.disks[0].display().to_string(), device.path()));
    }
    cluster.b.daemon_arguments.extend(daemon_arguments.iter().map(|argument| (*argument).to_owned()));
    let cluster = cluster.into_ready();
    cluster.a.ok(&["primary", RESOURCE]);
    (cluster, devices)
}

fn assert_flushed_write_is_on_the_secondarys_disk(cluster: &Cluster) {
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary");
    client.write(1 << 20, &[7; 65_536]).and_then(|()| client.flush()).expect("the disks are good");
    assert!(read_at(&cluster.b.disks[0], 1 << 20, 65_536) == [7; 65_536]);
}

#[test]
fn a_disk_with_4096_byte_sectors_uses_direct_io() {
    let (cluster, _devices) = pair_without_flushes(4096, &[]);
    assert_flushed_write_is_on_the_secondarys_disk(&cluster);
    let status = cluster.b.ok(&["status", RESOURCE]);
    assert!(!status.contains("buffered"), "{status}");
    drop(cluster);
}

#[test]
fn a_buffered_store_is_shown_in_status_and_flushed_despite_the_options() {
    let (cluster, devices) = pair_without_flushes(512, &["--buffered"]);
    assert_flushed_write_is_on_the_secondarys_disk(&cluster);
    let status = cluster.b.ok(&["status", RESOURCE]);
    assert!(status.contains(&format!("data/0: {} is buffered", devices[1].path())), "{status}");
    assert!(cluster.b.ok(&["status", "--json", RESOURCE]).contains("\"buffered\": true"));
    assert!(cluster.b.ok(&["why", RESOURCE]).contains("all is well"));
    drop(cluster);
}

/// Such a client can outlive a power loss of both nodes, and its next flush would succeed.
#[test]
fn write_from_another_machine_is_durable_without_a_flush() {
    let port = format!("{}:10809", address(1));
    let (cluster, _devices) = pair_without_flushes(512, &["--buffered", "--nbd-listen", &port]);
    cluster.a.ok(&["secondary", RESOURCE]);
    cluster.b.ok(&["primary", RESOURCE]);
    let uri = format!("nbd://{port}/{RESOURCE}");
    let write = ["-m", "nbd", "-u", &uri, "-c", "h.pwrite(bytes([7]) * 4096, 1 << 20)"];
    run(inside(&cluster.a.namespace, "/usr/bin/python3").args(write));
    assert!(read_at(&cluster.b.disks[0], 1 << 20, 4096) == [7; 4096]);
    drop(cluster);
}

#[test]
fn concurrent_writes_to_sectors_of_one_4096_byte_block_all_arrive() {
    let (cluster, _devices) = pair_without_flushes(4096, &[]);
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).expect("alpha is Primary");
    let mut expected = Vec::new();
    // Within a block, across two, and with whole blocks in the middle.
    for (number, sectors) in (1..=250).zip([1, 1, 3, 1, 7, 2, 19].into_iter().cycle()) {
        let payload = vec![number; sectors * 512];
        client.begin_write(expected.len() as u64, &payload, number % 5 == 0).expect("the daemon reads");
        expected.extend(payload);
    }
    while client.in_flight() > 0 {
        client.reply().expect("the daemon replies").1.expect("the disks are good");
    }
    for (offset, bytes) in [(0, expected.len()), (512, 512), (3584, 1024), (4608, 65_536)] {
        let read = client.read(offset as u64, bytes as u32).expect("the disk is good");
        assert!(read == expected[offset..offset + bytes], "{bytes} bytes at {offset}");
    }
    client.flush().expect("the disks are good");
    assert!(read_at(&cluster.b.disks[0], 0, expected.len()) == expected);
    drop((client, cluster));
}

/// Whether a line of `/proc/PID/stat` has both task flags that `PR_SET_IO_FLUSHER` sets.
fn is_io_flusher(stat: &str) -> bool {
    const PF_MEMALLOC_NOIO_AND_LOCAL_THROTTLE: u64 = 0x0018_0000;
    let flags = stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(6)?.parse::<u64>().ok());
    flags.expect("proc(5) has the field") & PF_MEMALLOC_NOIO_AND_LOCAL_THROTTLE == PF_MEMALLOC_NOIO_AND_LOCAL_THROTTLE
}

#[test]
fn io_threads_are_io_flushers_if_permitted_and_handlers_are_not() {
    const CAP_SYS_RESOURCE: u64 = 1 << 24;
    let handlers = vec!["before-resync-target \"cat /proc/self/stat >$STAT_FILE\""];
    let mut cluster = Cluster::new(Options { disk_mib: 8, handlers, ..Options::default() });
    let stat_file = cluster.scratch().join("handler.stat");
    cluster.b.edit_config("$STAT_FILE", &stat_file.display().to_string());
    cluster = cluster.into_ready();
    cluster.b.ok(&["invalidate", RESOURCE]);
    let handler = until("the handler has run", SHORT, || match fs::read_to_string(&stat_file) {
        Ok(stat) if stat.ends_with('\n') => Ok(stat),
        other => Err(format!("{other:?}")),
    });
    assert!(!is_io_flusher(&handler), "{handler}");

    let process = format!("/proc/{}", cluster.b.process());
    let status = fs::read_to_string(format!("{process}/status")).expect("the daemon runs");
    let capabilities =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapEff:")?.trim(), 16).ok());
    let is_permitted = capabilities.expect("proc(5) has the line") & CAP_SYS_RESOURCE != 0;
    let tasks = fs::read_dir(format!("{process}/task")).expect("the daemon runs").flatten();
    let stats = tasks.filter_map(|task| fs::read_to_string(task.path().join("stat")).ok());
    let of_data_path: Vec<_> =
        stats.filter(|stat| ["(data-", "(ring-", "(store-watch"].iter().any(|name| stat.contains(name))).collect();
    assert!(of_data_path.len() >= 2, "{of_data_path:?}");
    assert!(of_data_path.iter().all(|stat| is_io_flusher(stat) == is_permitted), "{of_data_path:?}");
}
