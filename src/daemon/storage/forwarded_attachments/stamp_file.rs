//! Stores for the next daemon whether a device has unflushed writes: `RUN/ID.unflushed`.
//!
//! The file has one byte that is 1 if there are any, and then their stamp in eight big-endian bytes. It is never synced, because
//! the device does not outlive the kernel either.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use shimai_manager::agents::ForwardedName;

pub(super) struct StampFile {
    file: File,
    stamp: Option<u64>,
}

impl StampFile {
    pub(super) fn path(run_dir: &Path, name: &ForwardedName) -> PathBuf {
        name.socket(run_dir).with_extension("unflushed")
    }

    pub(super) fn create(path: &Path) -> io::Result<Self> {
        std::fs::write(path, [0; 9]).and_then(|()| Self::open(path))
    }

    pub(super) fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().read(true).write(true).open(path)?;
        let mut bytes = [0; 9];
        file.read_exact_at(&mut bytes, 0)?;
        let [flag, stamp @ ..] = bytes;
        Ok(Self { file, stamp: (flag != 0).then_some(u64::from_be_bytes(stamp)) })
    }

    pub(super) const fn stamp(&self) -> Option<u64> {
        self.stamp
    }

    pub(super) fn store(&mut self, stamp: Option<u64>) -> io::Result<()> {
        self.file.write_all_at(&[&[u8::from(stamp.is_some())][..], &stamp.unwrap_or(0).to_be_bytes()].concat(), 0)?;
        self.stamp = stamp;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The daemon that reads the file may be a later release than the one that wrote it.
    #[test]
    fn format_is_stable_and_a_short_file_is_refused() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert!(StampFile::open(file.path()).is_err());
        StampFile::create(file.path()).unwrap().store(Some(0x102)).unwrap();
        assert_eq!(std::fs::read(file.path()).unwrap(), [1, 0, 0, 0, 0, 0, 0, 1, 2]);
        assert_eq!(StampFile::open(file.path()).unwrap().stamp(), Some(0x102));
    }
}
