//! Checks that backups are point-in-time images whichever node takes them, and that QEMU reads the same data.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use shimai::control::checkpoint::CheckpointStatus;

use crate::harness::clients::{nbdcopy, nbdinfo_all, qemu_io, try_qemu_io};
use crate::harness::cluster::{is_connected, out_of_sync_kib};
use crate::harness::configuration::RESOURCE;
use crate::harness::disks::{make_sparse, read_at, write_at};
use crate::harness::nbd::Nbd;
use crate::harness::node::Node;
use crate::harness::tools::{run, tool};
use crate::harness::wait::until;
use crate::harness::{Cluster, LONG, MetaDisk, Options};
use crate::nbd_clients::sample_file;

fn checkpoints(node: &Node, verb: &str) -> Vec<CheckpointStatus> {
    serde_json::from_str(&node.ok(&["checkpoint", verb, RESOURCE, "--json"])).unwrap()
}

/// Waits until only one checkpoint is left and the peer has it too.
fn wait_until_shared(node: &Node) {
    until("the peer has the checkpoint", LONG, || match checkpoints(node, "list").as_slice() {
        [one] if one.is_on_peer => Ok(()),
        others => Err(format!("{others:?}")),
    });
}

/// Takes a backup, asserts that it is of `kind`, and returns the KiB read.
fn backup(cluster: &Cluster, node: &Node, kind: &str) -> u64 {
    let output = node.ok(&["backup", RESOURCE, cluster.scratch().to_str().unwrap()]);
    let kib = output.split_once(&format!(": {kind}, ")).and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    kib.unwrap_or_else(|| panic!("not {kind}: {output}"))
}

fn backup_dir(cluster: &Cluster, number: usize) -> String {
    format!("{}/{RESOURCE}/{number:06}", cluster.scratch().display())
}

fn file(cluster: &Cluster, number: usize, volume: u64) -> PathBuf {
    format!("{}/volume-{volume}.qcow2", backup_dir(cluster, number)).into()
}

fn read_by_qemu(cluster: &Cluster, number: usize, volume: u64) -> Vec<u8> {
    let file = file(cluster, number, volume);
    let raw = cluster.scratch().join("raw");
    run(tool("qemu-img").arg("check").arg(&file));
    run(tool("qemu-img").arg("convert").args([&file, &raw]));
    fs::read(raw).unwrap()
}

fn contents(node: &Node) -> Vec<u8> {
    read_at(&node.disks[0], 0, node.status().volumes[0].size_sectors as usize * 512)
}

fn fail_over(from: &mut Node, to: &Node) {
    from.kill9();
    to.wait("the peer is disconnected", LONG, |status| !is_connected(status));
    to.ok(&["primary", RESOURCE]);
}

#[test]
fn a_chain_taken_over_two_failovers_restores_to_the_same_bytes() {
    let mut cluster = Cluster::with_primary(Options::default());
    nbdcopy(sample_file(&cluster, 32).to_str().unwrap(), &cluster.a.nbd_uri(0));
    backup(&cluster, &cluster.b, "full");
    let mut expected = vec![contents(&cluster.a)];

    qemu_io(&cluster.a.nbd_uri(0), &["write -P 1 1M 4k", "write -z 2M 1M"]);
    fail_over(&mut cluster.a, &cluster.b);
    qemu_io(&cluster.b.nbd_uri(0), &["write -P 2 40M 512", "discard 8M 1M"]);
    assert_eq!(backup(&cluster, &cluster.b, "incremental"), 2 * (1024 + 64));
    expected.push(contents(&cluster.b));

    // Alpha is down, so it misses both that checkpoint and this write.
    qemu_io(&cluster.b.nbd_uri(0), &["write -P 3 50M 100k"]);
    cluster.a.start();
    cluster.a.up();
    wait_until_shared(&cluster.b);
    qemu_io(&cluster.b.nbd_uri(0), &["write -P 4 2M 4k"]);
    fail_over(&mut cluster.b, &cluster.a);
    qemu_io(&cluster.a.nbd_uri(0), &[&format!("write -P 5 {} 512", expected[0].len() - 512)]);
    cluster.b.start();
    cluster.b.up();
    wait_until_shared(&cluster.a);
    assert!((193..=256).contains(&backup(&cluster, &cluster.b, "incremental")));
    expected.push(contents(&cluster.a));

    for (number, expected) in (1..).zip(expected) {
        assert!(read_by_qemu(&cluster, number, 0) == expected, "QEMU reads {number}");
        qemu_io(&cluster.a.nbd_uri(0), &["write -P 9 0 4M", "write -P 9 48M 8M"]);
        cluster.a.wait("the volume is closed", LONG, |status| !status.volumes[0].open);
        cluster.a.ok(&["restore", "--yes", RESOURCE, &backup_dir(&cluster, number)]);
        assert!(cluster.nodes().iter().all(|node| contents(node) == expected), "{number} is restored");
    }
}

/// Numbered, strictly sequential writes cycle through 512 offsets on two volumes.
#[test]
fn a_backup_among_writes_is_of_one_instant_on_all_volumes() {
    const POSITIONS: u64 = 512;
    let position = |number: u64| (number % 2, ((number % POSITIONS / 2 * 37 % 256) << 16) as usize);
    let payload = |number: u64| number.to_le_bytes().repeat(512);
    let mut cluster = Cluster::with_primary(Options { volumes: 2, disk_mib: 20, ..Options::default() });
    let open = |volume| Nbd::open(&cluster.a.nbd_socket(), &format!("{RESOURCE}/{volume}")).unwrap();
    let mut clients = [0, 1].map(open);
    let done = std::sync::Arc::new(AtomicU64::new(0));
    let written = done.clone();
    let writer = std::thread::spawn(move || {
        for (number, (volume, at)) in (1..).map(|number| (number, position(number))) {
            if clients[volume as usize].write(at as u64, &payload(number)).is_err() {
                return;
            }
            written.store(number, Ordering::SeqCst);
        }
    });
    until("a round is written", LONG, || if done.load(Ordering::SeqCst) > POSITIONS { Ok(()) } else { Err("not yet") });
    for (number, node) in (1..=4).zip(cluster.nodes().into_iter().cycle()) {
        let before = done.load(Ordering::SeqCst);
        backup(&cluster, node, if number == 1 { "full" } else { "incremental" });
        let images = [0, 1].map(|volume| read_by_qemu(&cluster, number, volume));
        let found = |(volume, at): (u64, usize)| &images[volume as usize][at..at + 4096];
        let last =
            (0..POSITIONS).map(|it| u64::from_le_bytes(*found(position(it)).first_chunk().unwrap())).max().unwrap();
        assert!(last >= before, "backup {number} ends with {last}, and {before} was acknowledged");
        assert_eq!(
            (last + 1 - POSITIONS..=last).find(|it| found(position(*it)) != payload(*it)),
            None,
            "before {last}"
        );
        wait_until_shared(node);
    }
    assert!(!writer.is_finished(), "no write has failed");
    cluster.a.kill9();
    writer.join().unwrap();
}

/// The trims cover more than is in flight at a time, and discard data in each of their steps.
#[test]
fn large_trims_leave_the_images_of_both_nodes_intact() {
    const MIB: u64 = 1 << 20;
    let cluster = Cluster::with_primary(Options { disk_mib: 1100, ..Options::default() });
    let offsets = || (0..1024).step_by(32).map(|mib| mib * MIB);
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).unwrap();
    offsets().for_each(|at| client.write(at, &[7; 2 * MIB as usize]).unwrap());
    let mut images = cluster.nodes().map(|node| {
        Nbd::open(&node.nbd_socket(), &format!("{RESOURCE}/0/{}", checkpoints(node, "create")[0].name)).unwrap()
    });
    qemu_io(&cluster.a.nbd_uri(0), &["aio_write -z -u 0 512M", "discard 512M 512M", "aio_flush"]);
    for at in offsets() {
        assert_eq!(client.read(at, 4096).unwrap(), vec![0; 4096]);
        for image in &mut images {
            assert!(image.read(at, 2 * MIB as u32).unwrap().iter().all(|byte| *byte == 7), "at {at}");
        }
    }
}

#[test]
fn chain_survives_restart_and_resize_but_not_a_crash_of_both_nodes() {
    let mut cluster =
        Cluster::with_primary(Options { meta_disk: MetaDisk::Flexible, disk_mib: 16, ..Options::default() });
    backup(&cluster, &cluster.a, "full");
    qemu_io(&cluster.a.nbd_uri(0), &["write -P 1 1M 4k"]);
    let restart = |cluster: &mut Cluster| {
        cluster.start();
        cluster.up();
        cluster.wait_in_sync();
        cluster.a.ok(&["primary", RESOURCE]);
    };
    assert_eq!([cluster.a.stop(), cluster.b.stop()], [Some(0); 2]);
    restart(&mut cluster);
    assert_eq!(backup(&cluster, &cluster.a, "incremental"), 64);

    cluster.nodes().iter().for_each(|node| write_at(&node.disks[0], (20 << 20) - 4096, &[7; 4096]));
    cluster.a.ok(&["resize", RESOURCE]);
    cluster.wait_both("the volume has grown", |status| status.volumes[0].size_sectors == 20 << 11);
    cluster.wait_in_sync();
    assert_eq!(backup(&cluster, &cluster.a, "incremental"), 4096);
    assert!(read_by_qemu(&cluster, 3, 0) == contents(&cluster.a));

    cluster.a.kill9();
    cluster.b.kill9();
    restart(&mut cluster);
    backup(&cluster, &cluster.b, "full");
}

#[test]
fn rapidly_created_checkpoints_evict_the_oldest() {
    let cluster = Cluster::with_primary(Options::default());
    let made: Vec<_> = (0..20).map(|_| checkpoints(&cluster.b, "create").remove(0).name).collect();
    let kept: Vec<_> = checkpoints(&cluster.b, "list").into_iter().map(|it| it.name).collect();
    assert_eq!(kept, made[4..]);
}

#[test]
fn libnbd_and_qemu_read_a_dirty_bitmap_and_an_image() {
    let cluster = Cluster::with_primary(Options::default());
    let first = checkpoints(&cluster.b, "create").remove(0).name;
    cluster.b.ok(&["checkpoint", "release", RESOURCE, &first]);
    qemu_io(&cluster.a.nbd_uri(0), &["write -P 1 1M 65k"]);
    let second = checkpoints(&cluster.b, "create").remove(0);
    qemu_io(&cluster.a.nbd_uri(0), &["write -P 2 0 4M"]);
    let image = &second.images[0];
    let context = format!("qemu:dirty-bitmap:{first}");

    let map = nbdinfo_all(&["--json", &format!("--map={context}"), image]);
    let dirty = map.as_array().unwrap().iter().filter(|it| it["description"] == "dirty");
    assert!(
        dirty.map(|it| (it["offset"].as_u64(), it["length"].as_u64())).eq([(Some(1 << 20), Some(128 << 10))]),
        "{map}"
    );
    let server = format!("server.type=unix,server.path={}", cluster.b.nbd_socket().display());
    let options = format!("driver=nbd,{server},export={RESOURCE}/0/{},x-dirty-bitmap={context}", second.name);
    let map = run(tool("qemu-img").args(["map", "--output=json", "--image-opts", &options]));
    assert!(map.contains(r#""start": 1048576, "length": 131072"#), "{map}");
    run(tool("qemu-io").args(["-r", "-f", "raw", "-c", "read -P 1 1M 65k", "-c", "read -P 0 0 1M", image]));
    assert!(!try_qemu_io(image, "write 0 4k").status.success());
}

#[test]
fn restore_is_refused_without_yes_while_in_use_or_from_a_damaged_chain() {
    let cluster = Cluster::with_primary(Options::default());
    let mut client = Nbd::open(&cluster.a.nbd_socket(), RESOURCE).unwrap();
    for byte in [1, 2] {
        client.write(u64::from(byte) << 20, &[byte; 4096]).unwrap();
        let args = ["backup", "--if-preferred", RESOURCE, cluster.scratch().to_str().unwrap()];
        assert_eq!(
            cluster.nodes().map(|node| node.ok(&args).contains("skipping the backup on this node")),
            [true, false]
        );
    }
    client.write(0, &[3; 4096]).unwrap();
    let before = contents(&cluster.a);
    let last = backup_dir(&cluster, 2);
    let refused = |node: &Node, why: &str| {
        let output = node.refused(&["restore", "--yes", RESOURCE, &last], 20);
        assert!(output.contains(why), "{output}");
    };
    refused(&cluster.b, &format!("restore it on the Primary, which is {}", cluster.a.name));
    refused(&cluster.a, "is in use");
    drop(client);
    cluster.a.wait("the volume is closed", LONG, |status| !status.volumes[0].open);
    assert!(cluster.a.refused(&["restore", RESOURCE, &last], 1).contains("--yes"));
    assert!(cluster.b.ok(&["restore", "--dry-run", RESOURCE, &last]).contains("is intact"));
    write_at(&file(&cluster, 1, 0), 2 << 16, &[0]);
    refused(&cluster.a, "000001/volume-0.qcow2: its checksum is wrong");
    make_sparse(&file(&cluster, 1, 0), 100);
    refused(&cluster.a, "truncated");
    assert!(contents(&cluster.a) == before);
    backup(&cluster, &cluster.b, "full");
}

#[test]
fn blocks_that_verify_finds_corrupt_are_in_the_next_incremental_backup() {
    let cluster = Cluster::with_primary(Options { net: vec!["verify-alg crc32c"], disk_mib: 16, ..Options::default() });
    write_at(&cluster.b.disks[0], 1 << 20, &[0xba; 4096]);
    backup(&cluster, &cluster.b, "full");
    wait_until_shared(&cluster.b);
    cluster.a.ok(&["verify", RESOURCE]);
    until("the difference is found", LONG, || if out_of_sync_kib(&cluster.a) > 0 { Ok(()) } else { Err("not yet") });
    backup(&cluster, &cluster.a, "incremental");
    assert!(read_by_qemu(&cluster, 2, 0) == contents(&cluster.a));
}

#[test]
fn a_disk_that_is_put_back_to_an_earlier_state_has_no_checkpoints() {
    let cluster = Cluster::ready(Options { disk_mib: 16, ..Options::default() });
    cluster.b.ok(&["disconnect", RESOURCE]);
    cluster.b.ok(&["detach", RESOURCE]);
    let earlier = fs::read(&cluster.b.disks[0]).unwrap();
    cluster.b.ok(&["attach", RESOURCE]);
    checkpoints(&cluster.b, "create");
    for is_restored in [false, true] {
        cluster.b.ok(&["detach", RESOURCE]);
        if is_restored {
            write_at(&cluster.b.disks[0], 0, &earlier);
        }
        cluster.b.ok(&["attach", RESOURCE]);
        assert_eq!(checkpoints(&cluster.b, "list").is_empty(), is_restored);
    }
}

#[test]
fn disk_whose_record_kernel_drbd_has_erased_has_no_checkpoints() {
    let cluster = Cluster::ready(Options { disk_mib: 16, ..Options::default() });
    cluster.b.ok(&["disconnect", RESOURCE]);
    checkpoints(&cluster.b, "create");
    cluster.b.ok(&["detach", RESOURCE]);
    // The kernel keeps the device UUID and the generations, and writes zeroes in the last sector of the superblock.
    let disk = &cluster.b.disks[0];
    let last_sector = fs::metadata(disk).unwrap().len() - 512;
    assert_eq!(read_at(disk, last_sector, 4), b"SHDR");
    write_at(disk, last_sector, &[0; 512]);
    cluster.b.ok(&["attach", RESOURCE]);
    assert!(checkpoints(&cluster.b, "list").is_empty());
}

#[test]
fn keep_deletes_only_whole_old_chains_and_restore_takes_the_same_directory() {
    let cluster = Cluster::with_primary(Options::default());
    let node = &cluster.a;
    let scratch = cluster.scratch();
    let directory = scratch.to_str().unwrap();
    let kept = || (1..=9).filter(|number| file(&cluster, *number, 0).exists()).collect::<Vec<_>>();
    let rounds: [(&str, &[usize]); 5] = [
        ("full", &[1]),
        ("incremental", &[1, 2]),
        ("full", &[1, 2, 3]),
        ("incremental", &[3, 4]),
        ("full", &[3, 4, 5]),
    ];
    for (byte, (kind, expected)) in (1..).zip(rounds) {
        qemu_io(&node.nbd_uri(0), &[&format!("write -P {byte} 0 4k")]);
        let output = node.ok(&["backup", "--keep", "2", RESOURCE, directory]);
        assert!(output.contains(&format!(": {kind}, ")), "{output}");
        assert_eq!(kept(), expected);
    }
    assert_eq!(read_by_qemu(&cluster, 4, 0)[0], 4);

    qemu_io(&node.nbd_uri(0), &["write -P 9 0 4k"]);
    node.wait("the volume is closed", LONG, |status| !status.volumes[0].open);
    node.ok(&["restore", "--yes", RESOURCE, directory]);
    assert_eq!(contents(node)[0], 5);

    // A backup with a foreign file stays, and so does the backup that it depends on.
    fs::write(format!("{}/notes", backup_dir(&cluster, 4)), "mine").unwrap();
    let refused = node.shimai(&["backup", "--keep", "2", RESOURCE, directory]);
    assert!(refused.err.contains("files that are not part of a backup"), "{refused:?}");
    assert_eq!(kept(), [3, 4, 5, 6]);
}

#[test]
fn keep_replaces_a_damaged_chain_and_spares_the_last_good_one() {
    let cluster = Cluster::with_primary(Options { disk_mib: 16, ..Options::default() });
    let line = ["backup", "--keep", "2", RESOURCE, cluster.scratch().to_str().unwrap()];
    let kept = || (1..=9).filter(|number| file(&cluster, *number, 0).exists()).collect::<Vec<_>>();
    qemu_io(&cluster.a.nbd_uri(0), &["write -P 1 0 1M"]);
    (1..=3).for_each(|_| drop(cluster.a.ok(&line)));
    write_at(&file(&cluster, 3, 0), 2 << 16, &[0]);
    let error = cluster.a.refused(&line, 20);
    assert!(error.contains("000003/volume-0.qcow2: its checksum is wrong"), "{error}");
    assert_eq!(kept(), [1, 2, 3, 4, 5]);
    assert!(read_by_qemu(&cluster, 5, 0) == contents(&cluster.a));
    cluster.a.ok(&line);
    assert_eq!(kept(), [5, 6]);
}

#[test]
fn keep_recognizes_its_resource_after_a_crash_and_spares_another_of_the_same_name() {
    let [mut own, other] = [(); 2].map(|()| Cluster::with_primary(Options { disk_mib: 16, ..Options::default() }));
    let line = ["backup", "--keep", "1", RESOURCE, other.scratch().to_str().unwrap()];
    other.a.ok(&line);
    own.a.ok(&line);
    own.a.kill9();
    own.b.kill9();
    own.start();
    own.up();
    own.wait_in_sync();
    own.b.ok(&line);
    assert_eq!([1, 2, 3].map(|number| file(&other, number, 0).exists()), [true, false, true]);
}

#[test]
fn backup_of_a_cut_off_secondary_needs_force_and_is_not_restored_as_the_latest() {
    let cluster = Cluster::with_primary(Options { disk_mib: 16, ..Options::default() });
    let directory = cluster.scratch().to_str().unwrap();
    cluster.b.ok(&["disconnect", RESOURCE]);
    qemu_io(&cluster.a.nbd_uri(0), &["write -P 1 0 4k"]);
    backup(&cluster, &cluster.a, "full");
    assert!(cluster.b.refused(&["backup", RESOURCE, directory], 20).contains("may lack the latest writes"));
    cluster.b.ok(&["backup", "--force", "--keep", "1", RESOURCE, directory]);
    assert!(cluster.a.refused(&["restore", "--dry-run", RESOURCE, directory], 20).contains("give the path"));
    cluster.a.ok(&["restore", "--dry-run", RESOURCE, &backup_dir(&cluster, 1)]);
}

#[test]
fn backup_in_an_existing_directory_is_private() {
    let cluster = Cluster::with_primary(Options { disk_mib: 16, ..Options::default() });
    fs::create_dir(cluster.scratch().join(RESOURCE)).unwrap();
    backup(&cluster, &cluster.b, "full");
    let paths = [backup_dir(&cluster, 1).into(), file(&cluster, 1, 0)];
    assert_eq!(paths.map(|path| fs::metadata(path).unwrap().mode() & 0o777), [0o700, 0o600]);
}
