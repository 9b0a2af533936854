//! Reads this node's whole copy of a volume, for a node that is about to delete the disk of a former copy.
//!
//! The read can take hours, so it runs in a task, and the other node repeats its question until there is a result.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_cluster::catalog::{Disk, DiskId};
use shimai_io::cached_pages;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_model::Error;
use shimai_model::state::DiskState;
use shimai_replica::DifferenceRequest;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::{VolumeError, blocking};
use crate::host::member_calls;
use crate::storage::node::Node;

/// How long a reply waits for the result.
const REPLY_DELAY: Duration = Duration::from_secs(2);

/// A failed read is repeated after this many times its duration, within the two limits.
const RETRY_FACTOR: u32 = 10;
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(3600);

/// The size of one read from a disk without checksums.
const STEP_BYTES: u64 = 4 << 20;

/// The reply for each read, by the discarded disk and the disk that is read.
pub(super) type CopyReads = BTreeMap<(DiskId, DiskId), watch::Receiver<Result<bool, Error>>>;

/// The question whether a node's copy can take the place of a discarded disk.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CopyRead {
    pub(super) volume: String,
    pub(super) discarded: DiskId,
}

impl member_calls::Call for CopyRead {
    const TOPIC: &'static str = "volume-read";
    type Reply = bool;
}

impl CopyRead {
    /// Returns true once the copy has been read without an error, and false until then.
    pub(crate) async fn serve(self, node: Arc<Node>) -> Result<bool, Error> {
        let state = node.try_manager().map(|manager| manager.consensus().latest()).unwrap_or_default();
        let catalog = &state.catalog;
        let Self { volume: name, discarded } = self;
        let volume = catalog.volume(&name)?;
        let Some(copy) = volume.copies.get(node.name()).filter(|_| catalog.tombstones.contains_key(&discarded)) else {
            return Ok(false);
        };
        let begin = || {
            let (sender, receiver) = watch::channel(Ok(false));
            let reader =
                Reader { node: Arc::clone(&node), name, disk: copy.disk.clone(), size: volume.size, discarded };
            spawn(reader.run(sender));
            receiver
        };
        let mut reply = {
            let mut reads = node.volumes.copy_reads.lock();
            reads.retain(|(disk, _), _| catalog.tombstones.contains_key(disk));
            reads.entry((discarded, copy.disk.id)).or_insert_with(begin).clone()
        };
        let _ = timeout(REPLY_DELAY, reply.changed()).await;
        reply.current()
    }
}

struct Reader {
    node: Arc<Node>,
    name: String,
    disk: Disk,
    size: u64,
    discarded: DiskId,
}

impl Reader {
    async fn run(self, reply: watch::Sender<Result<bool, Error>>) {
        let began = Instant::now();
        let result = self.read().await.map_err(|error| Error::new(error.to_string()));
        let is_intact = result == Ok(true);
        let node = Arc::downgrade(&self.node);
        let key = (self.discarded, self.disk.id);
        drop((self, reply.send(result)));
        if !is_intact {
            sleep((began.elapsed() * RETRY_FACTOR).clamp(RETRY_DELAY_MIN, RETRY_DELAY_MAX)).await;
            node.upgrade().iter().for_each(|node| _ = node.volumes.copy_reads.lock().remove(&key));
        }
    }

    /// Returns false if the copy is not running and UpToDate, or the result is no longer needed.
    async fn read(&self) -> Result<bool, VolumeError> {
        let Some(running) = self.node.find(&self.name) else { return Ok(false) };
        let Ok(status) = running.detailed_status().await else { return Ok(false) };
        if status.volumes.iter().any(|it| it.disk != DiskState::UpToDate) {
            return Ok(false);
        }
        if status.has_checksums() {
            running.request_difference(0, DifferenceRequest::Scrub).await?;
            return Ok(true);
        }
        drop(running);
        for start in (0..self.size).step_by(STEP_BYTES as usize) {
            if !self.is_needed() {
                return Ok(false);
            }
            let path = self.disk.path.clone();
            let range = start..self.size.min(start + STEP_BYTES);
            blocking(move || read_uncached(&path, range).map_err(|error| VolumeError::Find { path, error })).await?;
        }
        Ok(true)
    }

    fn is_needed(&self) -> bool {
        let state = self.node.try_manager().map(|manager| manager.consensus().latest()).unwrap_or_default();
        state.catalog.tombstones.contains_key(&self.discarded) && self.node.find(&self.name).is_some()
    }
}

/// Finds unreadable sectors, which the page cache would hide. It blocks.
fn read_uncached(path: &str, Range { start, end }: Range<u64>) -> io::Result<()> {
    let file = File::open(path)?;
    let evict = || _ = cached_pages::evict(&file, start..end);
    evict();
    file.read_exact_at(&mut vec![0; (end - start) as usize], start).inspect(|()| evict())
}
