//! Stops this node's copying of disks before it fills a thin pool.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use shimai_cluster::catalog::PoolUsage;
use shimai_io::task::spawn_blocking;
use tokio::time::sleep;

use super::{PoolError, PoolStorage, failed};

/// The rate at which a pool is assumed to fill at most: about 2 GB/s.
const FILL_BYTES_PER_MILLISECOND: u64 = 2 << 20;
const MEASURE_INTERVAL_MIN: Duration = Duration::from_millis(50);
const MEASURE_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// What one writer may write to a pool before it measures the pool again.
pub(super) struct WriteBudget<'a> {
    pool: &'a str,
    measure: &'a dyn Fn() -> Result<PoolUsage, PoolError>,
    left: u64,
}

impl<'a> WriteBudget<'a> {
    pub(super) fn new(pool: &'a str, measure: &'a dyn Fn() -> Result<PoolUsage, PoolError>) -> Self {
        Self { pool, measure, left: 0 }
    }

    /// Fails unless the pool has room for `bytes` more in `file`, which is at `path`. It blocks.
    pub(super) fn take(&mut self, file: &File, path: &Path, bytes: u64) -> Result<(), PoolError> {
        if self.left < bytes {
            // dm-thin allocates nothing for data in the page cache.
            file.sync_data().map_err(failed("write", path))?;
            let usage = (self.measure)()?;
            self.left = match usage.bulk_room() {
                Some(room) if room < bytes => return Err(PoolError::WouldFill { name: self.pool.to_owned() }),
                Some(room) => usage.bulk_step().clamp(bytes, room),
                None => u64::MAX,
            };
        }
        self.left -= bytes;
        Ok(())
    }
}

/// How long a writer that has no [`WriteBudget`] needs at least to use up `room`.
pub(super) fn measure_interval(room: u64) -> Duration {
    Duration::from_millis(room / FILL_BYTES_PER_MILLISECOND).clamp(MEASURE_INTERVAL_MIN, MEASURE_INTERVAL_MAX)
}

impl PoolStorage {
    /// Returns when the pool has no more room for bulk writes, with the error for their writer.
    pub(crate) async fn until_nearly_full(&self) -> PoolError {
        while self.kinds.get(&self.name).is_some_and(|kind| kind.is_thin()) {
            let pool = self.clone();
            match spawn_blocking(move || pool.usage().ok()?.bulk_room()).await.ok().flatten() {
                Some(0) => return PoolError::WouldFill { name: self.name.clone() },
                // The writer reports a pool that has failed.
                room => sleep(room.map_or(MEASURE_INTERVAL_MAX, measure_interval)).await,
            }
        }
        std::future::pending().await
    }
}
