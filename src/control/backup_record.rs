//! The requests with which `backup` and `restore` have the daemon record what they do.

use serde::{Deserialize, Serialize};

/// What the daemon needs to know about one backup.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSummary {
    pub location: String,
    pub checkpoint: u64,
    /// The id of the volume that it was taken from, and the file system that the cluster mounted there.
    pub volume_id: Option<u64>,
    pub fs: Option<String>,
    /// Whether the operator has asked for the latest backup, and not for this one by its number.
    pub is_latest: bool,
    /// The id of the only volume that the restore may write, and only while that awaits its first data.
    pub new_volume: Option<u64>,
    /// Whether that volume is to await its file system afterwards.
    pub awaits_format: bool,
}

/// A request, whose reply is a [`StepReply`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Step {
    /// Records the checkpoint of a backup before its first write.
    Register { checkpoint: u64 },
    /// Records a new backup.
    Taken(BackupSummary),
    /// Checks that a backup schedule still has this location, and keeps at most `keep` backups there.
    ConfirmKeep { location: String, keep: u32 },
    /// Checks that the cluster knows no newer backup, and whether a restore could keep the data that it replaces.
    Check(BackupSummary),
    /// Measures the thin pools of the volume's copies, or `pool` on this node if there is no such volume.
    Room { pool: Option<String> },
    /// Records that a restore begins.
    Begin(BackupSummary),
    /// Takes a snapshot if it is wanted, and then allows the writes.
    Save { id: u64, takes_snapshot: bool },
    /// Records that the restored data is complete and durable.
    Finish { id: Option<u64>, backup: BackupSummary },
}

/// The reply to a [`Step`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StepReply {
    /// The id of the restore, if the catalog records it.
    pub id: Option<u64>,
    /// The snapshot of the replaced data.
    pub snapshot: Option<String>,
    /// Why a volume can have no such snapshot.
    pub obstacle: Option<String>,
    /// Whether the volume is from `volume create --from-backup`, and has never been complete.
    pub awaits_backup: bool,
    /// The daemon's node.
    pub node: String,
    /// The thin pools that a restore writes to.
    pub rooms: Vec<PoolRoom>,
}

/// What a restore may write to a thin pool on one node.
#[derive(Debug, Serialize, Deserialize)]
pub struct PoolRoom {
    pub pool: String,
    pub node: String,
    pub bytes: u64,
    /// The bytes after which the restore must ask again.
    pub step_bytes: u64,
    /// Whether a restore that only overwrites data may continue when `bytes` is 0.
    #[serde(default)]
    pub allows_overwrite: bool,
}
