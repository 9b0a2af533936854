//! Writes a backing file again that another program deleted while it was attached. Closing it would free its data.
//!
//! A thread copies it after the replica has released it, so neither a stop nor a failover waits. Only the next attach of that
//! path, the removal of the disk and the exit of the daemon do.
//!
//! Invariant: the path gets the file only when it is complete and durable, and no other file is replaced.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::fcntl::{FallocateFlags, fallocate};
use parking_lot::{Condvar, Mutex, MutexGuard};
use shimai_io::block_file::BlockFile;
use shimai_io::{file_system_kind, files, reflink};
use shimai_model::zeroes::is_zero;

use crate::disk::pool_file;

/// The bytes that are read at once.
const PIECE_BYTES: u64 = 1 << 20;
/// The bytes between two flushes. A large backlog would delay the cluster log on the same disk.
const STEP_BYTES: u64 = 32 << 20;
/// The pauses before a failed step is repeated. A shutdown waits for them.
const RETRY_DELAYS_MS: [u64; 4] = [100, 1000, 3000, 6000];

/// The paths whose files are being copied.
static PATHS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
/// Notified after each step of a copy, and at its end.
static PROGRESS: Condvar = Condvar::new();

fn paths() -> MutexGuard<'static, Vec<PathBuf>> {
    PATHS.lock()
}

/// Whether a deleted file is about to return at this path.
pub fn is_being_saved(path: &Path) -> bool {
    paths().iter().any(|it| it == path)
}

/// Blocks until no deleted file is being copied. Calls `on_progress` after each step.
pub fn wait_for_deleted_files(on_progress: impl Fn()) {
    let mut pending = paths();
    while !pending.is_empty() {
        on_progress();
        PROGRESS.wait(&mut pending);
    }
}

/// Blocks while a deleted file is about to return at this path.
pub(crate) fn wait_until_saved(path: &Path) {
    PROGRESS.wait_while(&mut paths(), |pending| pending.iter().any(|it| it == path));
}

/// Begins to save a store that the replica no longer writes, if it was deleted.
pub(crate) fn save_if_deleted(store: &BlockFile) {
    if !store.is_deleted() {
        return;
    }
    paths().push(store.path().to_owned());
    let own = store.clone();
    if std::thread::Builder::new().name("save-disk".to_owned()).spawn(move || save_and_report(&own)).is_err() {
        save_and_report(store);
    }
}

fn save_and_report(store: &BlockFile) {
    let path = store.path().display();
    match save(store) {
        Ok(None) => {}
        Ok(Some(saved)) => tracing::warn!("{path} was deleted while in use; its data is saved in {}", saved.display()),
        Err(error) => tracing::error!("{path} was deleted while in use, and its data cannot be saved: {error}"),
    }
    let mut pending = paths();
    if let Some(index) = pending.iter().position(|it| it == store.path()) {
        pending.swap_remove(index);
    }
    PROGRESS.notify_all();
}

/// Returns the new file, which is beside the path if another file has that. `None` if the path still has the store.
fn save(store: &BlockFile) -> io::Result<Option<PathBuf>> {
    let path = store.path();
    // A descriptor of its own has no O_DIRECT.
    let link = format!("/proc/self/fd/{}", store.descriptor().as_raw_fd());
    let source = retried(|| File::options().read(true).write(true).open(&link))?;
    let status = retried(|| source.metadata())?;
    // Some FUSE file systems count no links.
    if fs::metadata(path).is_ok_and(|named| (named.dev(), named.ino()) == (status.dev(), status.ino())) {
        return Ok(None);
    }
    let directory = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    if pool_file::has_pool_name(path) {
        retried(|| DirBuilder::new().recursive(true).mode(0o700).create(directory))?;
    }
    let spare = PathBuf::from(format!("{}.saved-{}", path.display(), status.ino()));
    let target = retried(|| File::options().write(true).create_new(true).mode(0o600).open(&spare))?;
    retried(|| file_system_kind::set_copy_on_write(&target, file_system_kind::is_copy_on_write(&source)))?;
    if reflink::clone(&source, &target, 0).is_err() || target.sync_all().is_err() {
        let lacks_room = retried(|| files::free_bytes(directory))? < status.blocks() * 512 + STEP_BYTES;
        // A failed flush may have dropped data, so each attempt writes all that the source still has.
        retried(|| copy(store, &source, &target, lacks_room).and_then(|()| target.sync_all()))?;
    }
    let saved = retried(|| match files::rename_to_unused(&spare, path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(spare.clone()),
        renamed => renamed.map(|()| path.to_owned()),
    })?;
    retried(|| File::open(directory)?.sync_all())?;
    Ok(Some(saved))
}

/// Repeats a step that fails. The open file may have the only copy of the data.
fn retried<T>(mut step: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut result = step();
    for delay in RETRY_DELAYS_MS.map(Duration::from_millis) {
        let Err(error) = &result else { break };
        tracing::warn!("cannot save a deleted file yet: {error}");
        #[expect(clippy::disallowed_methods, reason = "no event announces the end of a shortage")]
        std::thread::sleep(delay);
        result = step();
    }
    result
}

/// Copies the data without its holes. With `frees_source`, each step returns the space of what is durable in `target`.
fn copy(store: &BlockFile, source: &File, target: &File, frees_source: bool) -> io::Result<()> {
    target.set_len(source.metadata()?.len())?;
    let mut buffer = vec![0; PIECE_BYTES as usize];
    let mut at = 0;
    while let Some(data) = store.next_data(at).map_err(io::Error::other)? {
        for start in data.clone().step_by(STEP_BYTES as usize) {
            at = data.end.min(start + STEP_BYTES);
            for offset in (start..at).step_by(PIECE_BYTES as usize) {
                let piece = &mut buffer[..PIECE_BYTES.min(at - offset) as usize];
                source.read_exact_at(piece, offset)?;
                if !is_zero(piece) {
                    target.write_all_at(piece, offset)?;
                }
            }
            target.sync_data()?;
            if frees_source {
                let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE | FallocateFlags::FALLOC_FL_KEEP_SIZE;
                // Without that, a later write reports the lack of space.
                let _ = fallocate(source, punch, start.cast_signed(), (at - start).cast_signed());
            }
            PROGRESS.notify_all();
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use shimai_io::block_file::Mode;

    use super::*;

    /// Opens a new store with a hole between two ranges of data. Returns it with its contents.
    fn open_store(path: &Path) -> (BlockFile, Vec<u8>) {
        let file = File::create(path).unwrap();
        [0, 3 << 20].into_iter().for_each(|offset| file.write_all_at(&[7; 5000], offset).unwrap());
        (BlockFile::open(path, Mode::default()).unwrap(), fs::read(path).unwrap())
    }

    fn release(store: &BlockFile) {
        save_if_deleted(store);
        wait_until_saved(store.path());
    }

    #[test]
    fn deleted_file_returns_at_its_path_with_the_directory_of_its_pool() {
        let dir = tempfile::tempdir().unwrap();
        let pool = dir.path().join("pool");
        fs::create_dir(&pool).unwrap();
        let (store, contents) = open_store(&pool.join("data-0000000000000001.img"));
        fs::remove_dir_all(&pool).unwrap();
        release(&store);
        assert!(fs::read(store.path()).unwrap() == contents && files::list(&pool).unwrap().len() == 1);
    }

    #[test]
    fn replaced_file_is_saved_beside_the_other_and_a_renamed_one_is_not_copied() {
        let dir = tempfile::tempdir().unwrap();
        let [path, other] = ["disk", "other"].map(|name| dir.path().join(name));
        let (store, contents) = open_store(&path);
        fs::rename(&path, &other).unwrap();
        release(&store);
        assert_eq!(files::list(dir.path()).unwrap().len(), 1);

        fs::write(&path, "foreign").and_then(|()| fs::remove_file(&other)).unwrap();
        release(&store);
        let saved = files::list(dir.path()).unwrap().into_iter().find(|it| *it != path).unwrap();
        assert!(fs::read(saved).unwrap() == contents && fs::read(&path).unwrap() == b"foreign");
    }

    #[test]
    fn failed_step_is_repeated() {
        let mut results = [Err(io::ErrorKind::OutOfMemory.into()), Ok(7)].into_iter();
        assert_eq!(retried(|| results.next().unwrap()).unwrap(), 7);
    }

    #[test]
    fn copy_without_room_frees_the_source() {
        let dir = tempfile::tempdir().unwrap();
        let [path, new] = ["disk", "new"].map(|name| dir.path().join(name));
        let (store, contents) = open_store(&path);
        let source = File::options().read(true).write(true).open(&path).unwrap();
        let target = File::create(&new).unwrap();
        // A repetition keeps what the first attempt has freed.
        (0..2).for_each(|_| copy(&store, &source, &target, true).unwrap());
        assert!(fs::read(&new).unwrap() == contents && is_zero(&fs::read(&path).unwrap()));
    }
}
