//! Runs the real drbdmeta, as an independent check of a node's metadata.

use super::configuration::{Format, MetaDisk};
use super::load::BLOCK;
use super::tools::{run, tool};
use std::path::{Path, PathBuf};

/// The location and format of one volume's metadata.
#[derive(Clone, Debug)]
pub(crate) struct MetadataLocation {
    pub(crate) format: Format,
    pub(crate) meta_disk: MetaDisk,
    /// The file that holds the metadata: the backing file if the metadata is internal.
    pub(crate) file: PathBuf,
}

impl MetadataLocation {
    /// Runs drbdmeta on this metadata, asserts success, and returns the output.
    pub(crate) fn drbdmeta(&self, arguments: &[&str]) -> String {
        let mut command = tool("drbdmeta");
        command.args(["--force", "-", self.format.name()]).arg(&self.file).arg(self.meta_disk.name());
        run(command.args(arguments))
    }

    /// Copies the file to `copy` and returns its `MetadataLocation`, for commands that modify metadata.
    pub(crate) fn copied_to(&self, copy: &Path) -> Self {
        run(tool("cp").arg("--sparse=always").arg(&self.file).arg(copy));
        Self { file: copy.to_owned(), ..self.clone() }
    }

    /// Sets the generation identifiers for the only peer.
    pub(crate) fn set_generations(&self, generations: &str) {
        let peer = self.peer();
        self.drbdmeta(&[&["set-gi", generations], &peer.iter().map(String::as_str).collect::<Vec<_>>()[..]].concat());
    }

    /// Returns the generation identifiers for the only peer.
    pub(crate) fn generations(&self) -> String {
        let peer = self.peer();
        self.drbdmeta(&[&["get-gi"], &peer.iter().map(String::as_str).collect::<Vec<_>>()[..]].concat())
    }

    /// Returns the drbdmeta arguments that select the peer. v08 needs none.
    fn peer(&self) -> Vec<String> {
        if self.format == Format::V08 {
            return Vec::new();
        }
        let dump = self.drbdmeta(&["dump-md"]);
        let id = dump.lines().find_map(|line| line.trim().strip_prefix("node-id ")?.strip_suffix(';'));
        let own: u32 = id.and_then(|id| id.parse().ok()).unwrap_or_else(|| panic!("no node id in\n{dump}"));
        vec!["--node-id".into(), (1 - own).to_string()]
    }

    /// Returns the KiB that a dead node's bitmap and activity log mark as possibly different. `copy` is a scratch file.
    pub(crate) fn bitmap_and_al_kib(&self, copy: &Path) -> u64 {
        let copy = self.copied_to(copy);
        copy.drbdmeta(&["apply-al"]);
        copy.bitmap_kib()
    }

    /// Returns the KiB marked in the on-disk bitmap alone. It also works while the daemon runs.
    pub(crate) fn bitmap_kib(&self) -> u64 {
        let dump = self.drbdmeta(&["dump-md"]);
        let bits = dump.lines().filter_map(|line| line.trim().strip_prefix("# bits-set ")?.strip_suffix(';'));
        let bits: Vec<u64> = bits.map(|bits| bits.parse().expect("drbdmeta prints a number")).collect();
        assert!(!bits.is_empty(), "no number of bits in\n{dump}");
        bits.iter().sum::<u64>() * BLOCK / 1024
    }
}
