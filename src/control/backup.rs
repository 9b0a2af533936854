//! The requests with which `backup` prepares its source and checks its target.

use serde::{Deserialize, Serialize};

use super::checkpoint::CheckpointStatus;

/// What a backup needs from the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BackupRequest {
    /// Creates a checkpoint while the cluster's mount is frozen. With `waits`, a running backup ends first. The daemon sends
    /// progress at once and every second, and then a [`FlushedCheckpoint`].
    Checkpoint { resource: String, since: Option<String>, waits: bool },
    /// Records the mount point of a backup directory, which ends with a slash unless it may be that of a sandbox. The reply lists
    /// those that this node has recorded, and those of the volumes.
    ///
    /// If they cannot be read, the reply is a string with the reason.
    MountPoints { current: String },
}

/// A new checkpoint.
#[derive(Debug, Serialize, Deserialize)]
pub struct FlushedCheckpoint {
    /// `None` if it was deleted at once.
    pub created: Option<CheckpointStatus>,
    /// Why the checkpoint may lack data that was written to the mount.
    pub flush_error: Option<String>,
}
