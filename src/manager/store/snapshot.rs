//! The file `snapshot`: the cluster state up to some log entry.
//!
//! The latest snapshot is also kept in memory. It is sent to other members from there, and the file is rewritten from there if
//! another process removes or changes it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::{EmptyNode, LogId, SnapshotMeta};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::directory;
use super::directory::FileStamp;
use super::record;
use shimai_io::watched::Watched;

/// A serialized state, and the log position that it belongs to.
pub(super) type SnapshotImage = (SnapshotMeta<u64, EmptyNode>, Vec<u8>);

/// The first record of the file.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Header {
    /// The member's number. A member that has rejoined has a new one, and ignores older snapshots.
    number: u64,
    meta: SnapshotMeta<u64, EmptyNode>,
}

/// The snapshot file of one member.
#[derive(Debug)]
pub(super) struct SnapshotFile {
    pub(super) path: PathBuf,
    number: u64,
    /// Taken before `latest`, and for as long as a write takes.
    writer: Mutex<Writer>,
    latest: Mutex<Option<Arc<SnapshotImage>>>,
    coverage: watch::Sender<Coverage>,
}

/// The part of the log that the file makes unnecessary.
#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    /// The last entry of the snapshot that is durable.
    last: Option<LogId<u64>>,
    /// Whether no further snapshot will arrive, because the state machine has failed or is closed.
    is_final: bool,
}

#[derive(Debug, Default)]
struct Writer {
    stamp: Option<FileStamp>,
    is_closed: bool,
}

impl SnapshotFile {
    pub(super) fn new(dir: &Path, number: u64) -> Self {
        let path = dir.join("snapshot");
        Self { path, number, writer: Mutex::default(), latest: Mutex::default(), coverage: watch::Sender::default() }
    }

    /// Reads the file. Damage is reported as [`io::ErrorKind::InvalidData`].
    pub(super) fn load(&self) -> io::Result<Option<Arc<SnapshotImage>>> {
        self.writer.lock().stamp = FileStamp::of(&self.path);
        let bytes = match std::fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            bytes => bytes?,
        };
        let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
        let records = record::decode(&bytes).map_err(|damage| invalid(&damage.to_string()))?;
        // The file was complete before it was renamed, so a missing record is damage.
        let [header, data] = records.payloads[..] else { return Err(invalid("it is incomplete")) };
        let header: Header = serde_json::from_slice(header)?;
        if header.number == self.number {
            self.set_latest(Arc::new((header.meta, data.to_vec())));
        }
        Ok(self.latest())
    }

    pub(super) fn latest(&self) -> Option<Arc<SnapshotImage>> {
        self.latest.lock().clone()
    }

    /// Stores a snapshot, unless a later one has arrived from the leader meanwhile.
    pub(super) fn save(&self, image: &Arc<SnapshotImage>) -> io::Result<()> {
        let mut writer = self.writer.lock();
        if self.latest().is_some_and(|latest| latest.0.last_log_id > image.0.last_log_id) {
            return Ok(());
        }
        self.write(&mut writer, image)?;
        self.set_latest(Arc::clone(image));
        Ok(())
    }

    fn set_latest(&self, image: Arc<SnapshotImage>) {
        let last = image.0.last_log_id;
        *self.latest.lock() = Some(image);
        self.mark_covered(last);
    }

    /// Lets the log be purged up to `last`.
    pub(super) fn mark_covered(&self, last: Option<LogId<u64>>) {
        self.coverage.send_modify(|coverage| coverage.last = coverage.last.max(last));
    }

    /// The last entry of the durable snapshot.
    pub(super) fn last_covered(&self) -> Option<LogId<u64>> {
        self.coverage.current().last
    }

    /// Waits until a durable snapshot includes `entry`. Fails if none will.
    pub(super) async fn wait_until_covered(&self, entry: LogId<u64>) -> io::Result<()> {
        let is_covered = |coverage: &Coverage| coverage.last >= Some(entry);
        let mut coverage = self.coverage.subscribe();
        match coverage.wait_for(|it| it.is_final || is_covered(it)).await {
            Ok(coverage) if is_covered(&coverage) => Ok(()),
            _ => Err(io::Error::other("the snapshot that replaces its entries was not saved")),
        }
    }

    /// Ends every wait for a snapshot that is not durable yet.
    pub(super) fn fail_waits(&self) {
        self.coverage.send_modify(|coverage| coverage.is_final = true);
    }

    /// Rewrites the file if another process has removed or changed it.
    pub(super) fn repair(&self) -> io::Result<()> {
        let mut writer = self.writer.lock();
        let Some(latest) = self.latest().filter(|_| writer.stamp != FileStamp::of(&self.path)) else { return Ok(()) };
        tracing::error!("{} was removed or changed; rewriting it from memory", self.path.display());
        self.write(&mut writer, &latest)
    }

    /// Waits for a write in progress and refuses later ones, which could overwrite the snapshot of the next store.
    pub(super) fn close(&self) {
        self.writer.lock().is_closed = true;
        self.fail_waits();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.writer.lock().is_closed
    }

    fn write(&self, writer: &mut Writer, (meta, data): &SnapshotImage) -> io::Result<()> {
        if writer.is_closed {
            return Err(io::Error::other("the cluster store is closed"));
        }
        let header = serde_json::to_vec(&Header { number: self.number, meta: meta.clone() })?;
        let mut file = directory::create_temporary(&self.path)?;
        let written = [&header, data].into_iter().try_for_each(|payload| record::write(&mut file, payload));
        written
            .and_then(|()| directory::commit_temporary(&file, &self.path))
            .inspect_err(|_| directory::remove_temporary(&self.path))?;
        writer.stamp = FileStamp::of(&self.path);
        Ok(())
    }
}
