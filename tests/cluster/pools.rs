//! Directory pools on ext4 and XFS, and the pool `default`. `ecosystem/workloads/lvm.rs` covers LVM.

use crate::harness::disks::make_sparse;
use crate::harness::tools::{assert_root, run, tool};
use crate::harness::wait::until;
use crate::lab::WAIT_TIMEOUT;
use crate::volume_lab::{VolumeLab, items};
use serde_json::Value;
use std::fs;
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
fn ext4_pool_refuses_what_does_not_fit_and_deletes_only_its_own_files() {
    let file_system = FileSystem::mount("mkfs.ext4", 96 * MIB);
    let (lab, directory) = (VolumeLab::new(), file_system.path().join("pool"));
    let create = format!("pool create files --dir {}", directory.display());
    assert_refused(&lab, &format!("{create}/below"), "is not an existing directory");
    assert_refused(&lab, &format!("{create} --nodes alpha,delta"), "not a member");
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
