//! File systems that a benchmark makes for itself, because that of `target` may lack a journal or reflinks. They need root.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use super::servers::{Store, make_image};
use crate::steps::output;

/// Leaves no initialization to run during a measurement.
const MKFS_EXT4: &str =
    "mkfs.ext4 -q -b 4096 -N 16384 -O has_journal -E nodiscard,lazy_itable_init=0,lazy_journal_init=0";

/// A mounted file system that every user can reach. It is unmounted on drop.
pub(super) struct FileSystem(PathBuf);

impl FileSystem {
    /// An ext4 with a journal and room for `mib`, on the disk of `target`.
    ///
    /// Its image is written first, so that the file system of `target` allocates nothing during a measurement.
    pub(super) fn journalled(mib: u64) -> Result<Self> {
        Self::on_loop_device(MKFS_EXT4, |image| write_zeroes(image, mib + mib / 8 + 512))
    }

    /// A sparse XFS of 4 TiB. It has reflinks, and allocates 1 TiB without writing it.
    pub(super) fn sparse_xfs() -> Result<Self> {
        Self::on_loop_device("mkfs.xfs -q -m reflink=1 -l size=64m", |image| make_image(image, 4 << 40))
    }

    pub(super) fn ext4_on(device: &Path) -> Result<Self> {
        Self::create(MKFS_EXT4, device)
    }

    /// The image has no name afterwards, so the unmount frees it.
    fn on_loop_device(mkfs: &str, create_image: impl FnOnce(&Path) -> Result<()>) -> Result<Self> {
        let directory = Store::Direct.temporary_directory()?;
        let image = directory.path().join("image");
        create_image(&image)?;
        let losetup = || Command::new("losetup");
        let device = PathBuf::from(output(losetup().args(["--find", "--show", "--direct-io=on"]).arg(image))?.trim());
        let direct = output(losetup().args(["--noheadings", "--output=DIO"]).arg(&device));
        let file_system = Self::create(mkfs, &device);
        // The kernel postpones this until the unmount.
        output(losetup().arg("--detach").arg(&device))?;
        ensure!(direct?.trim() == "1", "a loop device cannot use direct I/O in `target`; put that directory on a disk");
        file_system
    }

    fn create(mkfs: &str, device: &Path) -> Result<Self> {
        let (program, options) = mkfs.split_once(' ').expect("the command has options");
        output(Command::new(program).args(options.split(' ')).arg(device))?;
        let file_system = Self(tempfile::tempdir()?.keep());
        output(Command::new("mount").arg(device).arg(file_system.path()))?;
        Ok(file_system)
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for FileSystem {
    fn drop(&mut self) {
        // A lazy unmount completes when the last open file is closed.
        let _ = output(Command::new("umount").arg("--lazy").arg(&self.0));
        let _ = fs::remove_dir(&self.0);
    }
}

/// Creates a file that has no hole and no unwritten extent.
pub(super) fn write_zeroes(file: &Path, mib: u64) -> Result<()> {
    let options = format!("if=/dev/zero bs=16M count={mib}M iflag=count_bytes oflag=direct conv=fsync");
    output(Command::new("dd").args(options.split(' ')).arg(format!("of={}", file.display()))).map(drop)
}
