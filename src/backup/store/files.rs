//! Keeps backups in a directory. A backup is written as `partial-N`, and renamed when it is durable.
//!
//! Two writers can run: a slow one can lose its lock (`lease`), and some shares keep locks local to each node.
//!
//! Invariants: a writer renames only its own directory to a number, and a later writer removes that directory before it reads the
//! backups. A writer without its lease begins no backup and no deletion. A deletion that has begun is harmless, because the newest
//! chain stays, and only that one is extended.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use anyhow::{Context, Result, bail, ensure};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use shimai_io::clock;
use shimai_io::random::random_u64;
use shimai_model::destruction::Permit;
use shimai_model::ids::CheckpointId;

use super::lease::{TakenOver, WriterLock, is_lease, unless_missing};
use super::{Attempt, Contents, Input, MarkerStore, NewBackup, Store, StoredFile, abandoned_after};
use crate::activity;
use crate::listing::ON_DEMAND;
use crate::names::{
    BackupId, FileKind, LAST_BEGUN, LOCK, RestoreMarker, backup_number, directory_name, parse_file_name,
};

/// The directory in which releases up to 0.4.0 delete a backup, and in which those up to 0.3.0 write one.
const PARTIAL: &str = "partial";
/// The prefix of the directory of a backup that is being written or deleted. A random number follows it.
const BEING_WRITTEN: &str = "partial-";
/// The prefix of a removed directory with a file that is still open, or cannot be deleted yet. A random number follows it.
const STILL_OPEN: &str = "deleted-but-open-";
/// The indexes that a Synology NAS, macOS and Windows add to a directory. They are deleted with it.
const INDEX_FILES: [&str; 4] = ["@eaDir", ".DS_Store", "._.DS_Store", "Thumbs.db"];
/// The writeback starts after this much data, so that the disk works while the volume is read.
const WRITEBACK_BYTES: u64 = 16 << 20;
/// The most data that one sync waits for. A long sync would look like a hang.
const SYNC_BYTES: u64 = 256 << 20;

pub(super) struct FileStore {
    root: PathBuf,
    lock: Option<WriterLock>,
}

impl FileStore {
    pub(super) const fn new(root: PathBuf) -> Self {
        Self { root, lock: None }
    }

    /// Creates the resource's directory, but never its location, which may be mistyped or on a file system that is not mounted.
    fn create_root(&self) -> Result<()> {
        let on_demand = self.root.parent().filter(|parent| parent.ends_with(ON_DEMAND));
        for directory in on_demand.into_iter().chain([self.root.as_path()]) {
            match DirBuilder::new().mode(0o700).create(directory) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) if error.kind() == io::ErrorKind::NotFound => {
                    let location = directory.parent().unwrap_or(directory).display();
                    bail!(
                        "the location {location} does not exist; check the path and its mount, or create that directory"
                    );
                }
                result => result?,
            }
        }
        Ok(())
    }

    /// Fails if another writer has taken over.
    fn check_lease(&self) -> io::Result<()> {
        self.lock.as_ref().map_or(Ok(()), WriterLock::check)
    }

    fn checked_files(&self, directory: &str) -> Result<Vec<String>> {
        let names = self.list(directory)?;
        let is_known = |name: &String| {
            parse_file_name(name).is_some() || INDEX_FILES.contains(&name.as_str()) || is_deleted_file(name)
        };
        let is_own = !shimai_io::files::is_symlink(&self.root.join(directory))? && names.iter().all(is_known);
        ensure!(is_own, "it has files that are not part of a backup; move them elsewhere");
        Ok(names)
    }

    /// Removes a directory in one step, so that neither a crash nor its writer turns a part of it into a backup.
    ///
    /// A finished backup gets its number back if the storage refuses to delete any of its files, as it does for immutable ones.
    fn discard_directory(&self, directory: &str) -> Result<()> {
        let count_files = |directory: &str| {
            self.list(directory).map(|names| names.iter().filter(|name| parse_file_name(name).is_some()).count())
        };
        let files = count_files(directory)?;
        // The next backup removes this name if the deletion is interrupted.
        let partial = &format!("{BEING_WRITTEN}{}", random_u64()?);
        fs::rename(self.root.join(directory), self.root.join(partial))?;
        File::open(&self.root)?.sync_all()?;
        let Err(error) = self.remove_partial(partial) else { return Ok(()) };
        if backup_number(directory).is_some() && count_files(partial).is_ok_and(|left| left == files) {
            fs::rename(self.root.join(partial), self.root.join(directory))?;
            File::open(&self.root)?.sync_all()?;
            return Err(error);
        }
        self.clear_partial(partial)
    }

    /// Frees the name of a directory, even while one of its files is open in another program or cannot be deleted.
    fn clear_partial(&self, directory: &str) -> Result<()> {
        let removed = self.remove_partial(directory);
        if removed.is_err() && self.checked_files(directory).is_ok() {
            let name = format!("{STILL_OPEN}{}", random_u64()?);
            return Ok(fs::rename(self.root.join(directory), self.root.join(name))?);
        }
        removed
    }

    fn remove_partial(&self, directory: &str) -> Result<()> {
        let partial = self.root.join(directory);
        if partial.try_exists()? {
            let mut names = self.checked_files(directory)?;
            // An encrypted image sorts before its header, so a protected image keeps that file.
            names.sort_unstable();
            for name in names {
                let path = partial.join(&name);
                if INDEX_FILES.contains(&name.as_str()) && shimai_io::files::is_dir(&path)? {
                    fs::remove_dir_all(path)?;
                } else {
                    fs::remove_file(path)?;
                }
            }
            fs::remove_dir(&partial)?;
        }
        activity::record();
        Ok(())
    }
}

impl Store for FileStore {
    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let entries: Vec<_> = fs::read_dir(self.root.join(directory)).and_then(Iterator::collect)?;
        Ok(entries.iter().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
    }

    fn contents(&self) -> io::Result<Contents> {
        let mut contents = Contents::default();
        let now = clock::time_of_day().as_secs();
        let describe = |path: PathBuf| {
            let old_before = now.saturating_sub(abandoned_after(&path.to_string_lossy()));
            let metadata = path.metadata().ok();
            let is_old = metadata.as_ref().is_some_and(|it| it.mtime().unsigned_abs() < old_before);
            StoredFile { bytes: metadata.map(|it| it.len()), is_old, ..StoredFile::default() }
        };
        let names = self.list("")?;
        for name in &names {
            contents.restores.extend(RestoreMarker::parse(name).map(|it| (it, describe(self.root.join(name)))));
        }
        for number in names.iter().filter_map(|name| backup_number(name)) {
            let directory = directory_name(number);
            // Reading the backup reports these errors. They must not hide the other backups.
            for name in self.list(&directory).unwrap_or_default() {
                contents.add(number, &name, describe(self.root.join(&directory).join(&name)));
            }
            contents.reserve(number);
            activity::record();
        }
        Ok(contents)
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Input>> {
        Ok(Box::new(File::open(self.root.join(path))?))
    }

    fn drop_cache(&self, path: &str) {
        File::open(self.root.join(path)).iter().for_each(evict);
    }

    fn lock(&mut self) -> Result<()> {
        self.create_root()?;
        let lock = WriterLock::acquire(&self.root)?;
        for name in self.list("")?.iter().filter(|name| lock.is_other_lease(name)) {
            // A writer that was refused removes its own lease.
            let removed = match unless_missing(fs::remove_dir(self.root.join(name))) {
                // A file server has added its index.
                Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => self.discard_directory(name),
                result => result.map(drop).map_err(Into::into),
            };
            removed.with_context(|| name.clone())?;
        }
        self.lock = Some(lock);
        // This listing has every directory that an earlier writer can still commit.
        let names = self.list("")?;
        for name in names.iter().filter(|name| name.starts_with(STILL_OPEN)) {
            // The next backup tries again.
            let _ = self.remove_partial(name);
        }
        self.clear_partial(PARTIAL).context(PARTIAL)?;
        let is_partial = |name: &str| name.strip_prefix(BEING_WRITTEN).is_some_and(|it| it.parse::<u64>().is_ok());
        for name in names.iter().filter(|name| is_partial(name) && !is_lease(name)) {
            self.checked_files(name).and_then(|_| self.discard_directory(name)).with_context(|| name.clone())?;
        }
        Ok(())
    }

    fn remove_if_empty(&mut self) -> io::Result<()> {
        let own = [LAST_BEGUN, LOCK];
        if self.list("")?.iter().any(|name| !own.contains(&name.as_str()) && !is_lease(name)) {
            return Ok(());
        }
        own.iter().try_for_each(|name| unless_missing(fs::remove_file(self.root.join(name))).map(drop))?;
        self.lock = None;
        match fs::remove_dir(&self.root) {
            // Another writer has begun.
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            result => result,
        }
    }

    fn abandoned_checkpoints(&self, _contents: &Contents) -> Vec<CheckpointId> {
        let name = self.open(LAST_BEGUN).and_then(|file| io::read_to_string(file.take(64)));
        Vec::from_iter(name.ok().and_then(|it| CheckpointId::parse(&it)))
    }

    fn begin(&self, &Attempt { id, checkpoint, .. }: &Attempt) -> Result<Box<dyn NewBackup + '_>> {
        let note = self.root.join(LAST_BEGUN);
        let noted = open_private(&note).and_then(|mut file| file.write_all(checkpoint.to_string().as_bytes()));
        noted.with_context(|| note.display().to_string())?;
        let name = format!("{BEING_WRITTEN}{}", random_u64()?);
        let partial = self.root.join(&name);
        DirBuilder::new().mode(0o700).create(&partial).with_context(|| partial.display().to_string())?;
        let backup = PartialBackup { store: self, id, name, file: None, written: 0 };
        // A writer that takes over after this check finds the directory, and removes it.
        self.check_lease()?;
        Ok(Box::new(backup))
    }

    fn markers(&self) -> Box<dyn MarkerStore> {
        Box::new(Self::new(self.root.clone()))
    }

    fn delete(&self, backup: &Permit<BackupId>, contents: &Contents) -> Result<()> {
        let id = *backup.target();
        let directory = &directory_name(backup.target().number);
        self.check_lease()?;
        self.unmark_all_restores(id, contents);
        // In the copy of a bucket, backups can share a directory.
        if self.checked_files(directory)?.iter().filter_map(|name| parse_file_name(name)).any(|it| it.0 != id.tag) {
            return Ok(contents.kinds(id).try_for_each(|kind| fs::remove_file(self.root.join(id.path(kind))))?);
        }
        self.discard_directory(directory)
    }
}

impl MarkerStore for FileStore {
    fn mark_restoring(&self, marker: RestoreMarker) -> io::Result<()> {
        let file = open_private(&self.root.join(marker.to_string()))?;
        // The age is judged by the clock of a node, and that of a file server may be wrong. Some shares refuse this.
        let _ = file.set_modified(UNIX_EPOCH + clock::time_of_day());
        Ok(())
    }

    fn unmark_restoring(&self, marker: RestoreMarker) -> io::Result<()> {
        fs::remove_file(self.root.join(marker.to_string()))
    }
}

struct PartialBackup<'a> {
    store: &'a FileStore,
    id: BackupId,
    /// The directory that only this writer uses.
    name: String,
    file: Option<File>,
    written: u64,
}

impl PartialBackup<'_> {
    fn path(&self) -> PathBuf {
        self.store.root.join(&self.name)
    }

    /// Replaces an error with its cause, if another writer has removed the directory.
    fn explain(&self, error: io::Error) -> io::Error {
        if matches!(self.path().try_exists(), Ok(false)) { io::Error::other(TakenOver) } else { error }
    }
}

impl Write for PartialBackup<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut file = self.file.as_ref().expect("a file was started");
        let before = self.written;
        let count = file.write(bytes).map_err(|it| self.explain(it))?;
        self.written += count as u64;
        if before / SYNC_BYTES < self.written / SYNC_BYTES {
            file.sync_data().map_err(|it| self.explain(it))?;
        } else if before / WRITEBACK_BYTES < self.written / WRITEBACK_BYTES {
            evict(file);
        }
        Ok(count)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewBackup for PartialBackup<'_> {
    fn start_file(&mut self, kind: FileKind, _bytes_max: u64) -> Result<()> {
        self.file = Some(open_private(&self.path().join(self.id.file_name(kind))).map_err(|it| self.explain(it))?);
        Ok(())
    }

    fn end_file(&mut self, head: &[u8]) -> Result<u64> {
        let file = self.file.take().expect("a file was started");
        let ended = file.write_all_at(head, 0).and_then(|()| file.sync_all()).and_then(|()| file.metadata());
        Ok(ended.map_err(|it| self.explain(it))?.len())
    }

    fn commit(&mut self, _manifest: Vec<u8>) -> Result<()> {
        let root = &self.store.root;
        File::open(self.path()).and_then(|it| it.sync_all()).map_err(|it| self.explain(it))?;
        fs::rename(self.path(), root.join(directory_name(self.id.number))).map_err(|it| self.explain(it))?;
        Ok([".", ".."].iter().try_for_each(|dir| File::open(root.join(dir))?.sync_all())?)
    }
}

impl Drop for PartialBackup<'_> {
    fn drop(&mut self) {
        // NFS would keep an open file under another name.
        self.file = None;
        // The next backup tries again.
        let _ = self.store.clear_partial(&self.name);
    }
}

/// Whether this is the name under which NFS or FUSE keeps a deleted file until it is closed.
fn is_deleted_file(name: &str) -> bool {
    let number = name.strip_prefix(".nfs").or_else(|| name.strip_prefix(".fuse_hidden"));
    number.is_some_and(|it| u128::from_str_radix(it, 16).is_ok())
}

/// Starts the writeback of a file's dirty pages and drops its clean ones, if the file system takes the advice.
fn evict(file: &File) {
    let _ = posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED);
}

/// Opens a file for writing without truncating it or following a link. Only its owner can read a new one.
pub(super) fn open_private(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(false).mode(0o600).custom_flags(libc::O_NOFOLLOW).open(path)
}

#[cfg(test)]
mod tests {
    use shimai_model::destruction::{Proof, permit};

    use super::*;
    use crate::store::LockError;

    fn write<'a>(store: &'a FileStore, number: u32, data: &[u8]) -> Result<Box<dyn NewBackup + 'a>> {
        let id = BackupId::untagged(number);
        let mut backup = store.begin(&Attempt { id, checkpoint: CheckpointId(1), parent: None, images: Vec::new() })?;
        backup.start_file(FileKind::Volume(0, crate::names::PLAIN), 0)?;
        backup.write_all(data)?;
        backup.end_file(&[])?;
        Ok(backup)
    }

    #[test]
    fn writer_that_has_lost_its_lock_can_neither_commit_nor_begin_nor_delete() {
        let root = tempfile::tempdir().unwrap();
        let [mut slow, mut next] = [(); 2].map(|()| FileStore::new(root.path().into()));
        slow.lock().unwrap();
        write(&slow, 1, b"first").unwrap().commit(Vec::new()).unwrap();
        slow.lock.as_mut().unwrap().expire();
        let mut late = write(&slow, 2, b"late").unwrap();
        next.lock().unwrap();
        let deletion = permit(BackupId::untagged(1), Proof::Absent).unwrap();
        for result in [
            late.commit(Vec::new()),
            write(&slow, 2, b"later").map(drop),
            slow.delete(&deletion, &slow.contents().unwrap()),
        ] {
            assert_eq!(result.unwrap_err().to_string(), TakenOver.to_string());
        }
        drop(late);
        drop(slow);
        assert!(FileStore::new(root.path().into()).lock().is_err(), "the old holder has released only its own file");
        write(&next, 2, b"next").unwrap().commit(Vec::new()).unwrap();
        assert_eq!(fs::read(root.path().join("000001/volume-0.qcow2")).unwrap(), b"first");
        assert_eq!(fs::read(root.path().join("000002/volume-0.qcow2")).unwrap(), b"next");
    }

    #[test]
    fn writer_creates_its_own_directories_but_not_the_location() {
        let root = tempfile::tempdir().unwrap();
        let location = root.path().join("nas");
        for directory in ["data", "_on-demand/data"].map(|it| location.join(it)) {
            let error = FileStore::new(directory.clone()).lock().unwrap_err().to_string();
            assert!(error.contains("/nas does not exist") && !location.try_exists().unwrap(), "{error}");
            fs::create_dir(&location).unwrap();
            FileStore::new(directory).lock().unwrap();
            fs::remove_dir_all(&location).unwrap();
        }
    }

    #[test]
    fn partial_directory_is_removed_only_if_it_has_nothing_but_images() {
        let root = tempfile::tempdir().unwrap();
        let store = FileStore::new(root.path().into());
        let partial = root.path().join(PARTIAL);
        fs::create_dir(&partial).unwrap();
        for name in ["volume-0.qcow2", "volume-1.qcow2.age", "notes"] {
            fs::write(partial.join(name), "data").unwrap();
        }
        assert!(store.clear_partial(PARTIAL).is_err());
        assert_eq!(fs::read_dir(&partial).unwrap().count(), 3);
        fs::remove_file(partial.join("notes")).unwrap();
        store.clear_partial(PARTIAL).unwrap();
        assert!(!partial.try_exists().unwrap());
    }

    #[test]
    fn lease_of_a_killed_writer_is_removed_with_the_index_of_a_file_server() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("partial-07/@eaDir")).unwrap();
        FileStore::new(root.path().into()).lock().unwrap();
        assert_eq!(fs::read_dir(root.path()).unwrap().count(), 1);
    }

    #[test]
    fn lock_of_another_writer_is_reported_as_held() {
        let root = tempfile::tempdir().unwrap();
        let [mut first, mut second] = [(); 2].map(|()| FileStore::new(root.path().into()));
        first.lock().unwrap();
        let error = second.lock().context("data").unwrap_err();
        assert_eq!(error.downcast_ref::<LockError>(), Some(&LockError::Held));
    }

    #[test]
    fn writer_without_a_shared_lock_neither_commits_nor_removes_the_files_of_a_later_one() {
        let root = tempfile::tempdir().unwrap();
        let [unlocked, mut locked] = [(); 2].map(|()| FileStore::new(root.path().into()));
        let mut first = write(&unlocked, 1, b"first").unwrap();
        locked.lock().unwrap();
        let mut second = write(&locked, 1, b"second").unwrap();
        assert_eq!(first.commit(Vec::new()).unwrap_err().to_string(), TakenOver.to_string());
        drop(first);
        second.commit(Vec::new()).unwrap();
        assert_eq!(fs::read(root.path().join("000001/volume-0.qcow2")).unwrap(), b"second");
        drop(second);
        locked.lock = None;
        assert!(!locked.list("").unwrap().iter().any(|it| it.starts_with(PARTIAL)));
    }

    #[test]
    fn deleted_file_that_is_still_open_blocks_no_backup_and_is_removed_later() {
        for name in [".nfs00000000000a1b2c00000001", ".fuse_hidden0000000400000001"] {
            let root = tempfile::tempdir().unwrap();
            let names_after_lock = || {
                let mut store = FileStore::new(root.path().into());
                store.lock().unwrap();
                store.lock = None;
                Vec::from_iter(store.list("").unwrap().into_iter().filter(|it| it != "lock"))
            };
            // Like an open file on NFS, a directory cannot be unlinked.
            fs::create_dir_all(root.path().join(PARTIAL).join(name)).unwrap();
            let left = names_after_lock();
            assert!(matches!(&left[..], [only] if only.starts_with(STILL_OPEN)), "{left:?}");
            assert_eq!(names_after_lock(), left);
            // A client that crashes leaves an ordinary file.
            let file = root.path().join(&left[0]).join(name);
            fs::remove_dir(&file).unwrap();
            fs::write(&file, "data").unwrap();
            assert!(names_after_lock().is_empty());
        }
    }

    #[test]
    fn backup_whose_image_cannot_be_deleted_keeps_its_number_and_blocks_no_later_backup() {
        let root = tempfile::tempdir().unwrap();
        let mut store = FileStore::new(root.path().into());
        // Like an immutable file, a directory cannot be unlinked.
        for directory in ["000001", "partial-7"] {
            fs::create_dir_all(root.path().join(directory).join("volume-0.qcow2.age")).unwrap();
            fs::write(root.path().join(directory).join("volume-0.qcow2.json"), "header").unwrap();
        }
        assert!(store.discard_directory("000001").is_err());
        assert_eq!(store.list("000001").unwrap().len(), 2);
        store.lock().unwrap();
        store.lock = None;
        assert!(!store.list("").unwrap().iter().any(|it| it.starts_with(PARTIAL)));
    }
}
