//! A temporary file with the pieces that a restore has downloaded for its verification. It has no name, so no crash leaves it
//! behind. An encrypted backup stays encrypted in it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use nix::sys::statvfs::fstatvfs;

/// The file takes at most this fraction of the free space, which the pools and the cluster store may share.
const FREE_SPACE_DIVISOR: u64 = 4;

pub(super) struct Spool {
    file: File,
    end: u64,
    /// For a key and an offset in its object, the offset and the length in the file.
    pieces: BTreeMap<(String, u64), (u64, usize)>,
}

impl Spool {
    pub(super) fn create(bytes: u64) -> Result<Self> {
        let path = PathBuf::from(std::env::var_os("TMPDIR").unwrap_or_else(|| "/var/tmp".into()));
        let opened = File::options().read(true).write(true).mode(0o600).custom_flags(libc::O_TMPFILE).open(&path);
        let directory = path.display();
        let needed = bytes.div_ceil(1 << 20) * FREE_SPACE_DIVISOR;
        let file = opened.with_context(|| directory.to_string())?;
        let space = fstatvfs(&file)?;
        let free = space.blocks_available().saturating_mul(space.fragment_size()) >> 20;
        ensure!(free >= needed, "{directory} has less than {needed} MiB free");
        Ok(Self { file, end: 0, pieces: BTreeMap::new() })
    }

    pub(super) fn put(&mut self, key: &str, start: u64, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, self.end)?;
        self.pieces.insert((key.into(), start), (self.end, bytes.len()));
        self.end += bytes.len() as u64;
        Ok(())
    }

    /// The start and the bytes of the piece that has `position`.
    pub(super) fn get(&self, key: &str, position: u64) -> Option<(u64, Vec<u8>)> {
        let (&(_, start), &(offset, length)) =
            self.pieces.range((key.into(), 0)..=(key.into(), position)).next_back()?;
        let mut bytes = (position - start < length as u64).then(|| vec![0; length])?;
        self.file.read_exact_at(&mut bytes, offset).ok().map(|()| (start, bytes))
    }
}
