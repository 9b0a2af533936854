//! Keeps a restore from filling a thin pool, which would fail the writes to all volumes in it.

use anyhow::Result;
use shimai_api::{ApiError, ErrorKind};
use shimai_backup::Daemon;
use shimai_backup::restore::{BackedUpVolume, only_overwrites};
use shimai_backup::room::{self, measure};
use shimai_cluster::catalog::format_size;
use shimai_control::backup_record::PoolRoom;

/// Fails if the data of a backup does not fit beside what the pools of a new volume have now. Before the volume exists,
/// only `pool` on this node is known.
pub(crate) fn check_backup_fits(
    daemon: &Daemon,
    name: &str,
    pool: Option<String>,
    backup: &mut BackedUpVolume,
) -> Result<()> {
    let least = measure(daemon, name, pool).into_iter().min_by_key(|room| room.bytes);
    let Some(PoolRoom { pool, node, bytes, .. }) = least.filter(|room| room.bytes < backup.bytes) else {
        return Ok(());
    };
    let needed = backup.data_bytes()?;
    if needed <= bytes {
        return Ok(());
    }
    let room = format_size(bytes);
    let needed = format_size(needed);
    let message = format!(
        "the backup has {needed} of data, but the thin pool {pool} on {node} has room for {room}; extend the pool, or choose another with --pool"
    );
    Err(ApiError::new(ErrorKind::NoSpace, message).into())
}

/// Fails unless a restore to the export at `uri` may begin. Returns true if it may only because it needs no new space.
pub(super) fn check_start(
    daemon: &Daemon,
    name: &str,
    uri: &str,
    backup: &mut BackedUpVolume,
    takes_snapshot: bool,
) -> Result<bool> {
    let Err(full) = allowance(daemon, name, false) else { return Ok(false) };
    allowance(daemon, name, !takes_snapshot)?;
    // An export that cannot be read proves nothing.
    if only_overwrites(backup, uri).unwrap_or(false) { Ok(true) } else { Err(full) }
}

/// Returns the bytes that a restore may write before it calls this again. Fails if a pool has no room.
pub(super) fn allowance(daemon: &Daemon, name: &str, only_overwrites: bool) -> Result<u64> {
    room::allowance(daemon, name, only_overwrites)
        .map_err(|full| ApiError::new(ErrorKind::NoSpace, full.to_string()).into())
}
