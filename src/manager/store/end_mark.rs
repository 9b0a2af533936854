//! The file `log-end`, which records how long the log was after its last write.
//!
//! A log that has lost whole records at its end is still well-formed. A member that used it could vote twice in a term, or
//! forget an entry that it has acknowledged. The mark exposes that loss: it is made durable after each record and before Raft
//! learns of the write, so an intact log is never shorter than its mark.
//!
//! The mark is one record in one sector, overwritten in place. Updating it needs no free space and cannot tear.

use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::directory;
use super::directory::{Copies, FileIdentity, FileStamp};
use super::record;
use shimai_cluster::state::MembershipEpoch;

const FILE: &str = "log-end";

/// The contents of the mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// CRC-32C of the log's first record. A mark that names another log file is ignored.
    pub(super) log: u32,
    /// The length of the log in bytes.
    pub(super) end: u64,
    /// The member's voter-set epoch, which stays known here if the log is lost.
    #[serde(rename = "charter")]
    pub(super) epoch: MembershipEpoch,
}

#[derive(Debug, Serialize, Deserialize)]
struct StoredMark {
    #[serde(flatten)]
    position: Position,
    binding: FileIdentity,
}

/// The result of reading the mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MarkState {
    /// There is no mark, as in a store of release 0.1.0, or the mark is a copy.
    Absent,
    Damaged,
    Valid(Position),
}

/// The open file that marks the end of the log.
#[derive(Debug)]
pub(super) struct EndMark {
    path: PathBuf,
    file: File,
    stored: StoredMark,
    stamp: Option<FileStamp>,
}

impl EndMark {
    /// Reads the mark that belongs to the log file at `log`.
    pub(super) fn read(log: &Path) -> io::Result<MarkState> {
        Self::read_with(log, Copies::Refused)
    }

    pub(super) fn read_with(log: &Path, copies: Copies) -> io::Result<MarkState> {
        let file = match File::open(log.with_file_name(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(MarkState::Absent),
            file => file?,
        };
        let mut bytes = Vec::new();
        (&file).take(2 * record::SECTOR_SIZE as u64).read_to_end(&mut bytes)?;
        let payload = record::decode(&bytes).ok().and_then(|records| records.payloads.first().copied());
        Ok(match payload.and_then(|payload| serde_json::from_slice::<StoredMark>(payload).ok()) {
            None => MarkState::Damaged,
            Some(stored) if copies == Copies::Accepted => MarkState::Valid(stored.position),
            Some(stored) if stored.binding.difference(&FileIdentity::of(&file)?).is_some() => MarkState::Absent,
            Some(stored) => MarkState::Valid(stored.position),
        })
    }

    /// Opens or creates the mark and sets it. The log must be durable up to that position.
    pub(super) fn open(log: &Path, position: Position) -> io::Result<Self> {
        let path = log.with_file_name(FILE);
        let exists = matches!(Self::read(log), Ok(MarkState::Valid(_)));
        let file = if exists { File::options().write(true).open(&path)? } else { directory::create_temporary(&path)? };
        let stored = StoredMark { position, binding: FileIdentity::of(&file)? };
        let mut mark = Self { path, file, stored, stamp: None };
        mark.set(position)?;
        if !exists {
            directory::commit_temporary(&mark.file, &mark.path)?;
            mark.stamp = FileStamp::of(&mark.path);
        }
        Ok(mark)
    }

    pub(super) fn position(&self) -> Position {
        self.stored.position
    }

    /// Makes a new position durable.
    pub(super) fn set(&mut self, position: Position) -> io::Result<()> {
        self.stored.position = position;
        let mut bytes = record::encode(&serde_json::to_vec(&self.stored)?);
        bytes.resize(bytes.len().next_multiple_of(record::SECTOR_SIZE), 0);
        self.file.write_all_at(&bytes, 0)?;
        self.file.sync_data()?;
        self.stamp = FileStamp::of(&self.path);
        Ok(())
    }

    /// Whether the machine has been given another ID since the mark was opened.
    pub(super) fn has_machine_changed(&self) -> bool {
        self.stored.binding.has_machine_changed()
    }

    /// False if another process has removed or changed the file.
    pub(super) fn is_intact(&self) -> bool {
        self.stamp.is_some() && self.stamp == FileStamp::of(&self.path)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn stored_end_marks_keep_every_field() {
        crate::samples::assert_samples_survive::<super::StoredMark>("members/log-end");
        let with_generation = include_bytes!("../../../tests/compat/fixtures/log-end-of-a-virtual-machine.json");
        crate::samples::assert_survives::<super::StoredMark>("the mark of a virtual machine", with_generation);
    }
}
