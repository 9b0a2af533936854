//! Helpers that create backing files and compare them byte by byte, independently of shimai.

use super::tools::{run, tool};
use super::wait::{SHORT, pause};
use nix::fcntl::{Flock, FlockArg};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Bytes compared at a time.
const CHUNK_BYTES: usize = 1 << 20;

/// Makes a sparse file.
pub(crate) fn make_sparse(path: &Path, bytes: u64) {
    let file = File::create(path).expect("the directory is writable");
    file.set_len(bytes).expect("a sparse file can have any size");
}

/// Waits up to `SHORT` until the file is not locked.
///
/// The kernel tears down a killed daemon's io_uring after the process is gone, and closes its files in one queue with
/// those of all other processes. If a file was deleted meanwhile, freeing its space there delays every process's locks
/// and ports for seconds on a slow disk. So delete files only once they are unlocked.
pub(crate) fn wait_until_free(path: &Path) {
    let begin = Instant::now();
    while begin.elapsed() < SHORT {
        let Ok(file) = File::open(path) else { return };
        if Flock::lock(file, FlockArg::LockExclusiveNonblock).is_ok() {
            return;
        }
        pause(Duration::ZERO);
    }
}

/// A loop device over a file, detached on drop.
pub(crate) struct LoopDevice(String);

impl LoopDevice {
    /// Attaches `file` as a loop device with the given sector size.
    pub(crate) fn attach(file: &Path, sector_bytes: u32) -> Self {
        let mut command = tool("losetup");
        command.args(["--find", "--show", "--sector-size", &sector_bytes.to_string()]).arg(file);
        Self(run(&mut command).trim().to_owned())
    }

    pub(crate) fn path(&self) -> &str {
        &self.0
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        // A device that is still open is detached when it is closed.
        let _ = tool("losetup").args(["--detach", &self.0]).status();
    }
}

/// A mounted ramfs, which supports neither hole punching nor `O_DIRECT`.
pub(crate) struct Ramfs(PathBuf);

impl Ramfs {
    pub(crate) fn mount(path: &Path) -> Self {
        fs::create_dir_all(path).expect("the directory is writable");
        run(tool("mount").args(["-t", "ramfs", "shimai-e2e"]).arg(path));
        Self(path.to_owned())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Ramfs {
    fn drop(&mut self) {
        // A lazy unmount completes when the last open file is closed.
        let _ = tool("umount").arg("--lazy").arg(&self.0).status();
    }
}

/// Describes the first difference in the first `bytes` of two files, or returns `None` if they are equal.
pub(crate) fn first_difference(a: &Path, b: &Path, bytes: u64) -> Option<String> {
    let files = [a, b].map(|path| File::open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display())));
    let mut blocks = [vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]];
    let mut offset = 0;
    while offset < bytes {
        let length = usize::try_from(bytes - offset).map_or(CHUNK_BYTES, |left| left.min(CHUNK_BYTES));
        for (file, block) in files.iter().zip(&mut blocks) {
            file.read_exact_at(&mut block[..length], offset).expect("the file is as long as the device");
        }
        let [left, right] = &blocks;
        if left[..length] != right[..length] {
            let at = (0..length).find(|&at| left[at] != right[at]).expect("they differ");
            return Some(difference(&left[..length], &right[..length], offset, at));
        }
        offset += length as u64;
    }
    None
}

fn difference(left: &[u8], right: &[u8], offset: u64, at: usize) -> String {
    let sector = (offset + at as u64) / 512;
    let differing = left.chunks(4096).zip(right.chunks(4096)).filter(|(left, right)| left != right).count();
    let end = (at + 16).min(left.len());
    format!(
        "first at sector {sector}: {:02x?} here, {:02x?} there; {differing} blocks of this MiB differ",
        &left[at..end],
        &right[at..end]
    )
}

/// Reads `bytes` bytes of a file at `offset`.
pub(crate) fn read_at(path: &Path, offset: u64, bytes: usize) -> Vec<u8> {
    let mut block = vec![0; bytes];
    let file = File::open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    file.read_exact_at(&mut block, offset).expect("the file reaches that far");
    block
}

/// Overwrites bytes of a file.
pub(crate) fn write_at(path: &Path, offset: u64, bytes: &[u8]) {
    let file = File::options().write(true).open(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    file.write_all_at(bytes, offset).expect("the file can be written");
}
