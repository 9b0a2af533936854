//! Directory pools on ext4, XFS and Btrfs, the pool `default`, and the warnings about where data is placed.
//! `ecosystem/local_devices.rs` and `ecosystem/workloads/lvm.rs` cover LVM.

use shimai::engine::offline::{MetadataLocation, get_gi};
use shimai::metadata::layout::Placement;

use crate::harness::disks::make_sparse;
use crate::harness::tools::{assert_root, run, tool};
use crate::harness::wait::until;
use crate::lab::{Lab, WAIT_TIMEOUT};
use crate::volume_file_systems::Machines;
use crate::volume_lab::{NAMES, VolumeLab, items};
use serde_json::Value;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const MIB: u64 = 1 << 20;

/// A file system on a loop device. The daemons see it only if it is mounted before they start.
pub(crate) struct FileSystem(TempDir);

impl FileSystem {
    pub(crate) fn mount(mkfs: &str, bytes: u64) -> Self {
        assert_root();
        let mounted = Self(TempDir::with_prefix("shimai-cluster-").unwrap());
        let image = mounted.0.path().join("image");
        make_sparse(&image, bytes);
        fs::create_dir(mounted.path()).unwrap();
        run(tool(mkfs).arg("-q").arg(&image));
        run(tool("mount").args(["-o", "loop"]).arg(image).arg(mounted.path()));
        mounted
    }

    pub(crate) fn path(&self) -> PathBuf {
        self.0.path().join("mounted")
    }
}

impl Drop for FileSystem {
    fn drop(&mut self) {
        // A lazy unmount completes when the last open file is closed.
        let _ = tool("umount").arg("--lazy").arg(self.path()).status();
    }
}

fn names(directory: &Path) -> Vec<String> {
    let mut names: Vec<_> =
        fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

/// The usage of the pool `files` on alpha.
fn usage(lab: &VolumeLab) -> Value {
    let pools: Value = serde_json::from_str(&lab.ok(0, "pool list --json")).unwrap();
    let pool = items(&pools).find(|pool| pool["name"] == "files" && pool["node"] == "alpha");
    pool.unwrap_or_else(|| panic!("{pools}"))["usage"].clone()
}

fn free_mib(lab: &VolumeLab) -> u64 {
    usage(lab)["free"].as_u64().expect("the pool is reachable") / MIB
}

fn assert_refused(lab: &VolumeLab, line: &str, cause: &str) {
    let error = lab.refused(2, line);
    assert!(error.contains(cause), "{line}: {error}");
}

#[test]
fn pool_on_a_shut_down_ext4_is_unreachable() {
    let file_system = FileSystem::mount("mkfs.ext4", 96 * MIB);
    let lab = VolumeLab::new();
    lab.ok(2, &format!("pool create files --dir {}", file_system.path().join("pool").display()));
    assert!(free_mib(&lab) > 0);
    run(tool("xfs_io").args(["-x", "-c", "shutdown"]).arg(file_system.path()));
    lab.wait_for_output(0, "pool list", "Input/output error");
}

#[test]
fn ext4_pool_refuses_what_does_not_fit_and_deletes_only_its_own_files() {
    let file_system = FileSystem::mount("mkfs.ext4", 96 * MIB);
    let lab = VolumeLab::new();
    let directory = file_system.path().join("pool");
    let create = format!("pool create files --dir {}", directory.display());
    assert_refused(&lab, &format!("{create}/below"), "is not an existing directory");
    assert_refused(&lab, &format!("{create} --nodes alpha,delta"), "there is no node \"delta\"");
    let store = lab.node(1).dir.join("state/cluster/disks");
    assert_refused(&lab, &format!("pool create files --dir {}", store.display()), "on bravo: shimaid keeps its own");
    assert!(!directory.exists() && !store.exists());

    lab.ok(2, &create);
    assert_refused(&lab, &create, "pool files already exists");
    fs::write(directory.join("data.img"), "foreign").unwrap();
    assert_refused(&lab, "volume create data --size 1G --pool files", "free");
    // All nodes share this directory, so each has room for its copy but not for both.
    let before = free_mib(&lab);
    lab.refused(2, &format!("volume create data --size {}M --pool files", before - 4));
    lab.wait_until_idle();
    assert_eq!(names(&directory), [".shimai-pool", "data.img"]);

    lab.ok(2, "volume create data --size 16M --pool files");
    let after = free_mib(&lab);
    assert!((before - after).abs_diff(2 * 17) <= 1, "{before} MiB before, {after} MiB after");
    let uri = lab.uri(lab.primary("data"), "data");
    run(tool("qemu-io").args(["-f", "raw", "-d", "unmap", &uri, "-c", "write 0 1M", "-c", "discard 0 16M"]));
    assert!(free_mib(&lab) <= after + 1, "a trim has released the volume's space");
    assert_refused(&lab, "pool delete files", "use it: data");

    // The client's connection may still be closing.
    lab.wait_for_output(2, "volume delete data --yes", "deleted");
    lab.wait_until_idle();
    lab.ok(2, "pool delete files");
    assert_eq!(names(&directory), ["data.img"]);
}

#[test]
fn xfs_pool_sets_space_aside_for_the_extents_that_a_volume_shares() {
    let file_system = FileSystem::mount("mkfs.xfs", 320 * MIB);
    let lab = VolumeLab::new();
    lab.ok(0, &format!("pool create files --dir {}", file_system.path().display()));
    assert_eq!(usage(&lab)["has-fast-snapshots"], true);
    lab.ok(0, "volume create data --size 8M --pool files");
    let mut client = lab.open(lab.primary("data"), "data");
    (0..8).for_each(|mib| client.write(mib * MIB, &vec![7; MIB as usize]).unwrap());
    client.flush().unwrap();
    let before = free_mib(&lab);

    lab.ok(0, "snapshot create data first");
    let after = free_mib(&lab);
    assert!((before - after).abs_diff(2 * 8) <= 1, "{before} MiB before, {after} MiB after");
    lab.ok(0, "volume clone data@first copy");
    lab.fill("data", 9);
    assert_eq!((lab.size_and_fill("data"), lab.size_and_fill("copy")), ((8 * MIB, 9), (8 * MIB, 7)));
    lab.assert_copies_equal("copy");
    for copy in lab.copies("copy") {
        let extents = run(tool("filefrag").arg("-v").arg(copy));
        assert!(extents.contains("shared"), "the clone is not a reflink: {extents}");
    }
}

#[test]
fn pool_is_refused_on_an_offline_node_and_can_be_extended_to_it_later() {
    let mut lab = VolumeLab::new();
    let create = format!("pool create files --dir {}", lab.scratch().join("pool").display());
    lab.ok(0, &format!("{create} --nodes alpha"));
    lab.kill(1);
    lab.wait_for_members();
    assert_refused(&lab, &create, "bravo, which is offline");
    lab.start(1, None);
    lab.wait_for_members();
    assert!(lab.ok(0, &create).contains("ready on alpha, bravo, charlie"));
}

#[test]
fn destroying_the_cluster_leaves_the_default_pool() {
    let lab = VolumeLab::new();
    lab.ok(0, "volume create data --size 4M --nodes alpha,bravo");
    lab.fill("data", 7);
    let copies = lab.copies("data");
    for side in 0..3 {
        lab.ok(side, "cluster destroy --force --confirm lab");
    }
    until("the volume is down", WAIT_TIMEOUT, || {
        if (0..2).all(|side| lab.status(side, "data").is_err()) { Ok(()) } else { Err("it is up") }
    });
    for copy in copies {
        assert_eq!(fs::read(copy).unwrap()[..4096], [7; 4096]);
    }
}

#[test]
fn disks_stay_preallocated_through_grow_resync_and_trim() {
    let lab = VolumeLab::new();
    lab.ok(0, &format!("pool create files --dir {}", lab.scratch().join("pool").display()));
    for (name, options) in [("pair", "--nodes alpha,bravo"), ("triple", "--copies 3 --pool files")] {
        let assert_preallocated = |step: &str| {
            lab.wait_until_idle();
            for copy in lab.copies(name) {
                let found = fs::metadata(&copy).unwrap();
                assert!(found.blocks() * 512 >= found.len(), "{} has holes after {step}", copy.display());
            }
        };
        lab.ok(0, &format!("volume create {name} --size 4M {options}"));
        lab.fill(name, 7);
        lab.ok(0, &format!("volume grow {name} --size 8M"));
        assert_preallocated("the grow");
        lab.ok(0, &format!("volume replace-disk {name} {}", if lab.primary(name) == 0 { "bravo" } else { "alpha" }));
        assert_preallocated("the resync");
        lab.open(lab.primary(name), name).trim(0, 8 << 20).unwrap();
        assert_preallocated("the trim");
        assert_eq!(lab.size_and_fill(name), (8 * MIB, 0));
        lab.assert_copies_equal(name);
    }
}

/// Mounts a Btrfs, and starts a cluster whose pool `files` is a subvolume of it that asks for compression.
fn lab_on_btrfs() -> (FileSystem, VolumeLab) {
    let file_system = FileSystem::mount("mkfs.btrfs", 256 * MIB);
    let lab = VolumeLab::new();
    for pool in ["files", "other"] {
        let directory = file_system.path().join(pool);
        run(tool("btrfs").args(["subvolume", "create"]).arg(&directory));
        run(tool("chattr").arg("+c").arg(&directory));
        lab.ok(0, &format!("pool create {pool} --dir {}", directory.display()));
    }
    (file_system, lab)
}

#[test]
fn btrfs_pool_has_room_to_overwrite_and_trim_a_volume_with_a_snapshot() {
    let (file_system, lab) = lab_on_btrfs();
    let settled_free_mib = || {
        run(tool("btrfs").args(["filesystem", "sync"]).arg(file_system.path()));
        free_mib(&lab)
    };
    // Each pass leaves the end of the extents that the previous one has written.
    let overwrite = || {
        let before = settled_free_mib();
        let mut client = lab.open(lab.primary("data"), "data");
        for kib in [1024, 1020, 1016] {
            for mib in 0..8 {
                client.trim(mib * MIB, 512 << 10).unwrap();
                assert!(client.read(mib * MIB, 512 << 10).unwrap() == vec![0; 512 << 10]);
                client.write(mib * MIB, &vec![7; kib << 10]).unwrap();
            }
            client.flush().unwrap();
        }
        let after = settled_free_mib();
        assert!(after + 1 >= before, "{before} MiB before, {after} MiB after");
    };
    // The space is measured through the other subvolume.
    lab.ok(0, "volume create data --size 8M --pool other");
    lab.ok(0, "snapshot create data blank");
    overwrite();
    lab.ok(0, "snapshot create data written");
    overwrite();
    lab.assert_copies_equal("data");

    // A snapshot also shares the extents that were never written.
    lab.ok(0, &format!("volume create large --size {}M --pool files", settled_free_mib() * 2 / 5));
    assert_refused(&lab, "snapshot create large first", "are needed");
}

#[test]
fn concurrent_snapshots_do_not_take_the_same_free_space() {
    let (_file_system, lab) = lab_on_btrfs();
    // Both nodes use this file system. Each finds room for its part before either part exists.
    let size_mib = free_mib(&lab) * 28 / 100;
    lab.ok(0, &format!("volume create data --size {size_mib}M --pool files"));
    // The snapshot of a blank volume shares nothing. Btrfs shares a whole extent for one block of it.
    let mut client = lab.open(lab.primary("data"), "data");
    (0..size_mib).for_each(|mib| client.write(mib * MIB, &[7; 4096]).unwrap());
    client.flush().unwrap();
    // The command succeeds if one part was measured before the other was taken.
    println!("{:?}", lab.node(0).shimai(&["snapshot", "create", "data", "first"]));
    lab.wait_for_output(0, "timeline -1", "no room to overwrite");
    until("the space is free again", WAIT_TIMEOUT, || if free_mib(&lab) > 0 { Ok(()) } else { Err("it is full") });
}

#[test]
fn copy_on_write_disk_on_btrfs_is_reported_and_has_snapshots_until_it_is_replaced() {
    let (_file_system, lab) = lab_on_btrfs();
    lab.ok(0, "volume create data --size 4M --pool files --nodes alpha,bravo");
    lab.fill("data", 7);
    lab.ok(0, "resource disable data --wait");
    // Release 0.2.0 made such files. Btrfs changes the attribute only while a file is empty.
    for copy in lab.copies("data") {
        let bytes = fs::read(&copy).unwrap();
        fs::write(&copy, "").unwrap();
        run(tool("chattr").arg("-C").arg(&copy));
        fs::write(&copy, bytes).unwrap();
    }
    lab.ok(0, "resource enable data --wait");
    lab.wait_until_idle();
    lab.wait_for_output(2, "config lint", "shimai volume replace-disk data bravo");
    lab.ok(0, "snapshot create data first");
    lab.ok(0, "volume clone data@first copy");
    lab.ok(0, "volume replace-disk data bravo");
    lab.wait_until_idle();
    let lint = lab.ok(2, "config lint");
    assert!(lint.contains("replace-disk data alpha") && lint.matches("DISK-COPY-ON-WRITE").count() == 1, "{lint}");
    assert_eq!([lab.size_and_fill("data"), lab.size_and_fill("copy")], [(4 * MIB, 7); 2]);
}

#[test]
fn pool_in_memory_or_shared_between_nodes_needs_force_and_is_reported() {
    let memory = TempDir::with_prefix_in("shimai-cluster-", "/dev/shm").unwrap();
    let mut lab = VolumeLab::new();
    lab.kill(0);
    lab.nodes[0].environment.push(("SHIMAI_ALLOW_UNSAFE_POOLS", "false".into()));
    lab.start(0, None);
    lab.wait_for_members();
    let link = lab.scratch().join("pool");
    std::os::unix::fs::symlink(memory.path(), &link).unwrap();
    let create_pool = format!("pool create files --dir {}", link.display());
    assert!(lab.refused(0, &create_pool).contains("on alpha is on tmpfs"));
    let shared = lab.scratch().join("shared");
    assert!(lab.refused(0, &format!("pool create disk --dir {}", shared.display())).contains("shares the directory"));
    for directory in [&link, &shared] {
        assert_eq!(std::fs::read_dir(directory).unwrap().count(), 0, "a refused pool leaves no marker");
    }

    let created = lab.ok(0, &format!("{create_pool} --force"));
    assert!(created.contains("bravo shares the directory") && created.contains("on alpha is on tmpfs"), "{created}");
    let create = "volume create data --size 4M --pool files --nodes alpha,bravo";
    assert!(lab.refused(0, create).contains("pool files on bravo is on tmpfs"));
    for line in [format!("{create} --force").as_str(), "config lint"] {
        let text = lab.ok(0, line);
        assert_eq!(text.matches("alpha and bravo share the storage of pool files").count(), 1, "{text}");
        assert!(text.contains("pool files on bravo is on tmpfs"), "{text}");
    }
    lab.wait_for_output(2, "status", "pool files on alpha is on tmpfs");
    lab.ok(0, "wait --timeout 60");
    assert!(!lab.ok(0, "volume create apart --size 4M").contains("share"));
    assert!(lab.refused(0, "volume move-pool apart files").contains("is on tmpfs"));
}

#[test]
fn mount_that_hides_files_needs_force_for_each_new_host() {
    let cluster = Machines::new();
    cluster.sh(0, "mkdir -p /srv/data/lost+found");
    (1..3).for_each(|side| drop(cluster.sh(side, "mkdir /srv/data && echo rows >/srv/data/table")));
    let named = |text: &str| NAMES.map(|node| text.contains(&format!("/srv/data on {node} is not empty")));
    let create = "shimai volume create data --size 16M --nodes alpha,bravo --mount /srv/data";
    let refusal = cluster.sh(0, &format!("! {create} --json 2>/dev/null"));
    let error = &serde_json::from_str::<serde_json::Value>(&refusal).unwrap()["error"];
    assert_eq!((&error["kind"], &error["harms"][0]["kind"]), (&"refused".into(), &"files-hidden".into()));
    assert_eq!(named(&refusal), [false, true, false], "{refusal}");
    assert_eq!(named(&cluster.sh(0, &format!("{create} --force"))), [false, true, false]);
    for command in ["node evacuate bravo", "node state bravo leaving", "volume add-copy data charlie"] {
        let refusal = cluster.sh(0, &format!("! shimai {command} 2>&1"));
        assert_eq!(named(&refusal), [false, false, true], "{command}: {refusal}");
    }
    assert_eq!(named(&cluster.sh(0, "shimai volume add-copy data charlie --force")), [false, false, true]);
}

#[test]
fn rollback_of_an_adopted_volume_names_the_move_and_outdates_the_former_disks() {
    let lab = Lab::new();
    lab.run(0, "volume adopt data");
    lab.run(0, "snapshot create data first");
    let asked = lab.nodes[0].shimai(&["snapshot", "rollback", "data", "first"]);
    assert!(asked.err.contains("this moves data on bravo from the adopted disk"), "{asked:?}");
    let text = lab.run(0, "snapshot rollback data first --yes");
    assert_eq!(text.matches("has moved from the adopted disk").count(), 2, "{text}");
    for node in &lab.nodes[..2] {
        let location = MetadataLocation { path: node.dir.join("disk0.img"), placement: Placement::Internal };
        let identifiers = get_gi(&location, 0).unwrap();
        // The flags Consistent and WasUpToDate follow the four generations.
        assert_eq!(Vec::from_iter(identifiers.split(':').skip(4).take(2)), ["1", "0"], "{identifiers}");
    }
    assert!(!lab.run(0, "snapshot rollback data first --yes").contains("adopted"));
}
