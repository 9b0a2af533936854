//! Measures the thin pools during a restore. A full one would fail the writes to all volumes in it.

use shimai_control::backup_record::{PoolRoom, Step};

use super::Daemon;

/// The most bytes between two measurements. A node may return, or its pool may respond again.
const STEP_BYTES_MAX: u64 = 1 << 30;

/// The error of a restore that must not write any more.
#[derive(Debug, thiserror::Error)]
#[error("the thin pool {pool} on {node} is too full for a restore; extend the pool, or delete snapshots")]
pub struct PoolIsFull {
    pool: String,
    node: String,
}

/// The thin pools of a volume, or `pool` on this node if there is no such volume.
pub fn measure(daemon: &Daemon, name: &str, pool: Option<String>) -> Vec<PoolRoom> {
    // An older daemon refuses the request. Without any daemon, the next write fails.
    daemon.step(name, &Step::Room { pool }).map(|reply| reply.rooms).unwrap_or_default()
}

/// Returns the bytes that a restore may write before it calls this again.
pub fn allowance(daemon: &Daemon, name: &str, only_overwrites: bool) -> Result<u64, PoolIsFull> {
    measure(daemon, name, None).into_iter().try_fold(STEP_BYTES_MAX, |least, room| {
        match room.bytes > 0 || only_overwrites && room.allows_overwrite {
            true => Ok(least.min(room.step_bytes)),
            false => Err(PoolIsFull { pool: room.pool, node: room.node }),
        }
    })
}
