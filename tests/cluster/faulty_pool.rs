//! A node's pool that can hang or be slow: ext4 on a loop device over the crash rig's disk.

use crate::crash_rig::disk::{Disk, Health};
use crate::harness::disks::make_sparse;
use crate::harness::tools::{output, run, tool};
use crate::volume_lab::VolumeLab;
use std::path::PathBuf;
use std::time::Duration;

/// The size of the file system, which is held in memory.
const POOL_BYTES: u64 = 192 << 20;

/// The storage below the pool `default` of one node. Declare it after the lab, so that it is dropped first.
pub(crate) struct FaultyPool {
    directory: PathBuf,
    disk: Disk,
}

impl FaultyPool {
    /// Mounts an empty file system as the pool `default` of a node that has no volume yet.
    pub(crate) fn on(lab: &VolumeLab, side: usize) -> Self {
        let image = lab.scratch().join(format!("pool-{side}.img"));
        let directory = lab.pool_directory(side);
        make_sparse(&image, POOL_BYTES);
        run(tool("mkfs.ext4").args(["-q", "-m0", "-b4096", "-Elazy_itable_init=0,lazy_journal_init=0"]).arg(&image));
        let disk = Disk::over(&image, 1);
        std::fs::create_dir_all(&directory).expect("the directory is writable");
        run(tool("mount").args(["-t", "ext4", "-o", "loop"]).arg(&image).arg(&directory));
        std::fs::remove_dir(directory.join("lost+found")).expect("the file system is writable");
        Self { directory, disk }
    }

    /// Returns the pools of all nodes, by side.
    pub(crate) fn on_all_nodes(lab: &VolumeLab) -> Vec<Self> {
        (0..lab.nodes.len()).map(|side| Self::on(lab, side)).collect()
    }

    /// Makes every request wait until `recover`.
    pub(crate) fn hang(&self) {
        self.disk.set(Health::Stalled);
    }

    /// Makes every request take this long. The disk performs one at a time.
    pub(crate) fn delay(&self, each: Duration) {
        self.disk.set(Health::Slow(each.as_millis() as u32));
    }

    pub(crate) fn recover(&self) {
        self.disk.set(Health::Healthy);
    }
}

impl Drop for FaultyPool {
    fn drop(&mut self) {
        self.recover();
        // The daemon still has its files open.
        let _ = output(tool("umount").arg("--lazy").arg(&self.directory));
    }
}
