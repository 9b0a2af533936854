//! The Raft log on disk, with the member's vote.
//!
//! The first record is the [`StoreHeader`]. Each further record is a list of changes that became durable together. The
//! resulting log is also kept in memory, since it is short. When most of the file is obsolete, a new one replaces it.
//!
//! Invariants: a change is in memory only after it is durable. After a failed write nothing more is written, because
//! the contents of the disk are unknown.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufWriter, Seek, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::fcntl::{FallocateFlags, fallocate};
use openraft::{LogId, Vote};
use serde::{Deserialize, Serialize};

use super::directory::{Copies, FileIdentity, FileStamp};
use super::end_mark::{EndMark, MarkState, Position};
use super::{StoreError, Types, directory, from_json, record};
use shimai_cluster::state::{Incarnation, Member, MembershipEpoch};

/// The version of the file format.
const VERSION: u32 = 1;

/// The minimum file size for compaction.
const REWRITE_BYTES_MIN: u64 = 1 << 20;

/// Space that is kept allocated past the end of the file: over a thousand ordinary entries, so that a member keeps voting while
/// its disk is full. It is not part of the file's length.
const RESERVE_BYTES: u64 = 1 << 20;

/// A log of this length is compacted however few entries it has. Each change of the configuration is an entry with the whole
/// configuration, and all entries are in memory.
const COMPACT_AT_BYTES: u64 = 8 << 20;

/// The maximum size of a log file, which is read into memory at once.
const LOG_BYTES_MAX: u64 = 4 << 30;

/// The number of incarnations that are kept. A crash-looping daemon should be noticed before it has this many.
const STARTS_MAX: usize = 512;

/// An entry of the Raft log.
pub(super) type LogEntry = openraft::Entry<Types>;

/// The header of a store, which identifies its cluster and member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StoreHeader {
    version: u32,
    /// The SHA-256 of the certificate of the cluster's authority.
    pub(crate) cluster: String,
    /// The member's name.
    pub(crate) node: String,
    /// The member's number.
    pub(crate) number: u64,
    /// The membership epoch that the member belongs to.
    #[serde(rename = "charter")]
    pub(crate) epoch: MembershipEpoch,
    /// The member's recent incarnations, oldest first.
    pub(crate) starts: Vec<Incarnation>,
    /// The member list at the time of joining, used until the log has caught up.
    pub(crate) members: BTreeMap<String, Member>,
    binding: Option<FileIdentity>,
}

/// One change to the log, as stored in a record.
#[expect(clippy::large_enum_variant, reason = "nearly all of them are entries")]
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum LogChange {
    Start(Incarnation),
    #[serde(rename = "Charter")]
    MembershipEpoch(MembershipEpoch),
    Vote(Vote<u64>),
    Committed(Option<LogId<u64>>),
    Append(LogEntry),
    /// Removes the entries from this index on.
    Truncate(u64),
    /// Removes the entries up to this one, which a snapshot covers.
    Purge(LogId<u64>),
}

/// The log in memory: the result of applying all changes.
#[derive(Clone, Debug)]
pub(super) struct MemoryLog {
    pub(super) header: StoreHeader,
    pub(super) vote: Option<Vote<u64>>,
    pub(super) committed: Option<LogId<u64>>,
    pub(super) purged: Option<LogId<u64>>,
    /// Shared, because the file is rewritten from a copy of the log, and an entry can have the whole configuration.
    pub(super) entries: BTreeMap<u64, Arc<LogEntry>>,
}

impl StoreHeader {
    /// The header for a member's new store.
    pub(crate) fn new(cluster: String, node: String, number: u64, epoch: MembershipEpoch) -> Self {
        let starts = Vec::new();
        let members = BTreeMap::new();
        Self { version: VERSION, cluster, node, number, epoch, starts, members, binding: None }
    }
}

/// How the generation ID of the virtual machine compares with the one in a store's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum VmGeneration {
    /// They are equal, or the machine's is not known.
    Unchanged,
    /// The header has none.
    Unrecorded,
    Changed,
}

impl MemoryLog {
    pub(super) fn vm_generation(&self, current: Option<&String>) -> VmGeneration {
        match (self.header.binding.as_ref().and_then(|binding| binding.vm_generation.as_ref()), current) {
            (None, Some(_)) => VmGeneration::Unrecorded,
            (Some(recorded), Some(current)) if recorded != current => VmGeneration::Changed,
            _ => VmGeneration::Unchanged,
        }
    }

    fn new(header: StoreHeader) -> Self {
        Self { header, vote: None, committed: None, purged: None, entries: BTreeMap::new() }
    }

    /// The id of the last entry, even if it was purged.
    pub(super) fn last(&self) -> Option<LogId<u64>> {
        self.entries.last_key_value().map(|(_, entry)| entry.log_id).or(self.purged)
    }

    pub(super) fn apply(&mut self, change: LogChange) {
        match change {
            LogChange::Start(incarnation) => {
                self.header.starts.push(incarnation);
                let surplus = self.header.starts.len().saturating_sub(STARTS_MAX);
                self.header.starts.drain(..surplus);
            }
            LogChange::MembershipEpoch(epoch) => self.header.epoch = epoch,
            LogChange::Vote(vote) => self.vote = Some(vote),
            LogChange::Committed(committed) => self.committed = committed,
            LogChange::Append(entry) => drop(self.entries.insert(entry.log_id.index, Arc::new(entry))),
            LogChange::Truncate(since) => drop(self.entries.split_off(&since)),
            LogChange::Purge(upto) => {
                self.entries = self.entries.split_off(&(upto.index + 1));
                self.purged = self.purged.max(Some(upto));
            }
        }
    }

    /// The shortest list of changes that rebuilds this log from its header.
    fn changes(&self) -> impl Iterator<Item = LogChange> {
        let mut changes = vec![LogChange::Committed(self.committed)];
        changes.extend(self.vote.map(LogChange::Vote));
        changes.extend(self.purged.map(LogChange::Purge));
        changes.into_iter().chain(self.entries.values().map(|entry| LogChange::Append(LogEntry::clone(entry))))
    }
}

/// The log file.
#[derive(Debug)]
pub(super) struct Journal {
    path: PathBuf,
    file: File,
    /// CRC-32C of the first record, by which the end mark names this file.
    id: u32,
    end: u64,
    /// The file's length when it was last rewritten.
    base: u64,
    /// The offset up to which space was last reserved.
    reserved: u64,
    has_torn_tail: bool,
    /// The file that marks the end of the log, or `None` before [`Journal::activate`].
    mark: Option<EndMark>,
    stamp: Option<FileStamp>,
    is_broken: bool,
}

impl Journal {
    /// Creates a new log file, replacing any existing one.
    pub(super) fn create(
        path: &Path,
        header: StoreHeader,
        changes: Vec<LogChange>,
    ) -> Result<(Self, MemoryLog), StoreError> {
        let mut log = MemoryLog::new(header);
        changes.into_iter().for_each(|change| log.apply(change));
        let journal = Self::write_temporary(path, &mut log).map_err(StoreError::at(path, "write"))?;
        directory::commit_temporary(&journal.file, path).map_err(StoreError::at(path, "write"))?;
        Ok((journal, log))
    }

    /// Reads all complete records. The file is not changed.
    pub(super) fn open(path: &Path, copies: Copies) -> Result<(Self, MemoryLog), StoreError> {
        let fail = |action| StoreError::at(path, action);
        let file = match File::options().read(true).write(true).open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(StoreError::Missing { path: path.display().to_string() });
            }
            file => file.map_err(fail("open"))?,
        };
        let size = file.metadata().map_err(fail("read"))?.len();
        if size > LOG_BYTES_MAX {
            return Err(fail("read")(io::ErrorKind::FileTooLarge.into()));
        }
        let mut bytes = vec![0; usize::try_from(size).unwrap_or(usize::MAX)];
        file.read_exact_at(&mut bytes, 0).map_err(fail("read"))?;
        let damaged = |what: String| StoreError::Damaged { path: path.display().to_string(), what };
        let records = record::decode(&bytes).map_err(|damage| damaged(damage.to_string()))?;
        let (header, changes) = records.payloads.split_first().ok_or_else(|| damaged("it is empty".into()))?;
        let unreadable = |error: serde_json::Error| damaged(format!("it contains an unknown record: {error}"));
        let mut log = MemoryLog::new(serde_json::from_slice(header).map_err(unreadable)?);
        if log.header.version != VERSION {
            return Err(damaged(format!(
                "its format version is {}, but this program supports {VERSION}",
                log.header.version
            )));
        }
        let found = FileIdentity::of(&file).map_err(fail("read"))?;
        if let Some(what) = log.header.binding.as_ref().and_then(|binding| binding.difference(&found))
            && copies == Copies::Refused
        {
            return Err(StoreError::Copied { path: path.display().to_string(), what });
        }
        for payload in changes {
            let changes: Vec<LogChange> = from_json(payload).map_err(unreadable)?;
            changes.into_iter().for_each(|change| log.apply(change));
        }
        let end = records.end as u64;
        Ok((Self { has_torn_tail: end != size, ..Self::new(path, file, crc32c::crc32c(header), end) }, log))
    }

    /// Fails if records are missing that were durable once.
    pub(super) fn check_length(&self, copies: Copies) -> Result<(), StoreError> {
        let damaged = |what: String| Err(StoreError::Damaged { path: self.path.display().to_string(), what });
        match EndMark::read_with(&self.path, copies).map_err(StoreError::at(&self.path, "check the length of"))? {
            MarkState::Valid(Position { log, end, .. }) if log == self.id && end > self.end => {
                damaged(format!("it ends at byte {}, but {end} bytes were written", self.end))
            }
            MarkState::Damaged if self.has_torn_tail => {
                damaged("its last record is incomplete, and the file that records its length is damaged".into())
            }
            MarkState::Valid(_) | MarkState::Damaged | MarkState::Absent => Ok(()),
        }
    }

    /// Prepares the file for appending: removes a torn record, sets the end mark and reserves space.
    pub(super) fn activate(&mut self, epoch: MembershipEpoch) -> io::Result<()> {
        if self.has_torn_tail {
            self.file.set_len(self.end)?;
        }
        if let Ok(MarkState::Valid(Position { log, end, .. })) = EndMark::read(&self.path)
            && log == self.id
            && end < self.end
        {
            // After a failed fsync, Linux keeps the data in clean pages that never reach the disk. Writing it again dirties them.
            let mut unmarked = vec![0; usize::try_from(self.end - end).map_err(io::Error::other)?];
            self.file.read_exact_at(&mut unmarked, end)?;
            self.file.write_all_at(&unmarked, end)?;
        }
        self.file.sync_all()?;
        self.mark = Some(EndMark::open(&self.path, Position { log: self.id, end: self.end, epoch })?);
        self.reserve();
        self.stamp = FileStamp::of(&self.path);
        Ok(())
    }

    /// Appends changes as one record, and makes them durable.
    pub(super) fn append(&mut self, changes: &[LogChange]) -> io::Result<()> {
        if self.is_broken {
            return Err(io::Error::other("an earlier write failed, so the store must be reopened"));
        }
        let bytes = record::encode(&serde_json::to_vec(changes)?);
        self.is_broken = true;
        self.file.write_all_at(&bytes, self.end)?;
        self.file.sync_data()?;
        self.end += bytes.len() as u64;
        if let Some(mark) = &mut self.mark {
            let newest =
                |old, change: &LogChange| if let LogChange::MembershipEpoch(new) = change { *new } else { old };
            let epoch = changes.iter().fold(mark.position().epoch, newest);
            mark.set(Position { log: self.id, end: self.end, epoch })?;
        }
        self.is_broken = false;
        self.reserve();
        self.stamp = FileStamp::of(&self.path);
        Ok(())
    }

    /// Whether the log should be compacted because of its size.
    pub(super) fn is_large(&self) -> bool {
        self.end >= COMPACT_AT_BYTES.max(2 * self.base)
    }

    /// Whether most of the file may be obsolete.
    pub(super) fn is_rewrite_due(&self) -> bool {
        !self.is_broken && self.end >= REWRITE_BYTES_MIN.max(2 * self.base)
    }

    /// Begins a new file if most of this one is obsolete. If there is no room for it, this one stays in use.
    pub(super) fn rewrite_if_due(&mut self, log: &mut MemoryLog) -> io::Result<()> {
        if !self.is_rewrite_due() {
            return Ok(());
        }
        match Self::write_temporary(&self.path, log) {
            Ok(new) => self.switch_to(new, log.header.epoch),
            Err(error) => {
                tracing::warn!("cannot compact {}: {error}", self.path.display());
                self.base = self.end;
                Ok(())
            }
        }
    }

    /// Whether another process has removed or changed the log or its end mark.
    pub(super) fn needs_repair(&self) -> bool {
        let is_intact =
            |mark: &EndMark| mark.is_intact() && self.stamp.is_some() && self.stamp == FileStamp::of(&self.path);
        !self.is_broken && self.mark.as_ref().is_some_and(|mark| !is_intact(mark))
    }

    /// Whether the next start would take the file for a copy, because the machine has another ID now.
    pub(super) fn has_machine_changed(&self) -> bool {
        !self.is_broken && self.mark.as_ref().is_some_and(EndMark::has_machine_changed)
    }

    /// Replaces the file with the log in memory, which has everything that was acknowledged.
    pub(super) fn repair(&mut self, log: &mut MemoryLog) -> io::Result<()> {
        self.is_broken = true;
        let new = Self::write_temporary(&self.path, log)?;
        self.invalidate_if_displaced(&new).inspect_err(|_| directory::remove_temporary(&self.path))?;
        self.switch_to(new, log.header.epoch)
    }

    /// Overwrites this file with a copy of `new` if it still exists elsewhere: renamed, unmounted, or below a new mount.
    ///
    /// After a reboot it may be at its path again, without the later votes and entries. The copy names another file in its
    /// header, so the start refuses it.
    fn invalidate_if_displaced(&self, new: &Self) -> io::Result<()> {
        let own = self.file.metadata()?;
        let is_at_path = std::fs::metadata(&self.path).is_ok_and(|it| (it.dev(), it.ino()) == (own.dev(), own.ino()));
        if own.nlink() == 0 || is_at_path {
            return Ok(());
        }
        let mut bytes = vec![0; usize::try_from(new.end).map_err(io::Error::other)?];
        new.file.read_exact_at(&mut bytes, 0)?;
        self.file.write_all_at(&bytes, 0)?;
        self.file.set_len(new.end)?;
        self.file.sync_all()
    }

    pub(super) fn is_writable(&self) -> bool {
        !self.is_broken
    }

    /// Refuses all further writes.
    pub(super) fn close(&mut self) {
        self.is_broken = true;
    }

    fn new(path: &Path, file: File, id: u32, end: u64) -> Self {
        let path = path.to_owned();
        let mark = None;
        let stamp = None;
        Self { path, file, id, end, base: 0, reserved: 0, has_torn_tail: false, mark, stamp, is_broken: false }
    }

    /// Writes the whole log durably under a temporary name.
    fn write_temporary(path: &Path, log: &mut MemoryLog) -> io::Result<Self> {
        let file = directory::create_temporary(path)?;
        log.header.binding = Some(FileIdentity::of(&file)?);
        let header = serde_json::to_vec(&log.header)?;
        let end = write_records(&file, &header, log).inspect_err(|_| directory::remove_temporary(path))?;
        Ok(Self { base: end, ..Self::new(path, file, crc32c::crc32c(&header), end) })
    }

    fn switch_to(&mut self, new: Self, epoch: MembershipEpoch) -> io::Result<()> {
        self.is_broken = true;
        directory::commit_temporary(&new.file, &self.path)?;
        // Closing the old file frees its space for the reserve of the new one.
        *self = new;
        self.activate(epoch).inspect_err(|_| self.is_broken = true)
    }

    /// Allocates space past the end once half of the reserve is used. A file system that is full, or cannot preallocate, is no
    /// error as long as appending works.
    fn reserve(&mut self) {
        if self.reserved >= self.end + RESERVE_BYTES / 2 {
            return;
        }
        let (Ok(offset), Ok(length)) = (self.end.try_into(), RESERVE_BYTES.try_into()) else { return };
        if fallocate(&self.file, FallocateFlags::FALLOC_FL_KEEP_SIZE, offset, length).is_ok() {
            self.reserved = self.end + RESERVE_BYTES;
        }
    }
}

/// Writes a whole log durably to an empty file, and returns its length.
///
/// Each change gets a record of its own, so that only one entry at a time is copied and encoded.
fn write_records(file: &File, header: &[u8], log: &MemoryLog) -> io::Result<u64> {
    let mut writer = BufWriter::new(file);
    record::write(&mut writer, header)?;
    for change in log.changes() {
        record::write(&mut writer, &serde_json::to_vec(&[change])?)?;
    }
    writer.flush()?;
    file.sync_all()?;
    writer.stream_position()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn journal(dir: &Path) -> (Journal, MemoryLog) {
        let header = StoreHeader::new("cluster".into(), "a".into(), 1, MembershipEpoch::default());
        Journal::create(&dir.join("log"), header, Vec::new()).unwrap()
    }

    #[test]
    fn append_fails_on_a_full_disk_and_refuses_later_writes() {
        let dir = tempfile::tempdir().unwrap();
        let (mut journal, _) = journal(dir.path());
        journal.append(&[LogChange::Truncate(5)]).unwrap();
        let full = File::options().write(true).open("/dev/full").unwrap();
        let file = std::mem::replace(&mut journal.file, full);
        assert_eq!(journal.append(&[LogChange::Truncate(5)]).unwrap_err().kind(), io::ErrorKind::StorageFull);
        journal.file = file;
        let error = journal.append(&[LogChange::Truncate(5)]).unwrap_err();
        assert!(error.to_string().contains("an earlier write failed"), "{error}");
    }

    #[test]
    fn mostly_obsolete_log_is_compacted_with_the_same_contents() {
        let dir = tempfile::tempdir().unwrap();
        let (mut journal, mut log) = journal(dir.path());
        let path = journal.path.clone();
        let mut longest = 0;
        for term in 0..40 {
            let changes = vec![LogChange::Vote(Vote::new(term, 1)); 1000];
            journal.append(&changes).unwrap();
            changes.into_iter().for_each(|change| log.apply(change));
            journal.rewrite_if_due(&mut log).unwrap();
            longest = longest.max(journal.end);
        }
        assert!(longest > REWRITE_BYTES_MIN / 2 && longest < 2 * REWRITE_BYTES_MIN, "{longest}");
        let (again, found) = Journal::open(&path, Copies::Refused).unwrap();
        assert_eq!((found.vote, found.header, again.end), (log.vote, log.header, journal.end));
    }

    #[test]
    fn rewritten_log_has_no_record_with_more_than_one_entry() {
        let dir = tempfile::tempdir().unwrap();
        let (mut journal, mut log) = journal(dir.path());
        for index in 0..10 {
            let log_id = LogId { index, ..LogId::default() };
            log.apply(LogChange::Append(LogEntry { log_id, payload: openraft::EntryPayload::Blank }));
        }
        journal.repair(&mut log).unwrap();

        let bytes = std::fs::read(&journal.path).unwrap();
        let records = record::decode(&bytes).unwrap();
        assert_eq!(journal.end, bytes.len() as u64);
        assert!(records.payloads[1..].iter().all(|it| from_json::<Vec<LogChange>>(it).unwrap().len() == 1));
        assert_eq!(Journal::open(&journal.path, Copies::Refused).unwrap().1.entries, log.entries);
    }

    #[test]
    fn released_log_changes_keep_every_field() {
        crate::samples::assert_samples_survive::<LogChange>("members/log-change");
    }
}
