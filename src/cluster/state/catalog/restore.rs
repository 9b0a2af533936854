//! The records of a volume's unfinished restore and of its newest backup.

use serde::{Deserialize, Serialize};

/// A restore that has begun. While a volume has this record, only the restore can open it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Restore {
    /// The random id in the export name of the only allowed writer. Each new writer gets another.
    pub id: u64,
    /// How far the restore has come.
    pub stage: RestoreStage,
    /// The node of the last writer.
    pub node: String,
    /// The location of the backup. Empty until the first attempt on a new volume.
    pub backup: String,
    /// The id of the snapshot that has the replaced data.
    pub snapshot: Option<u64>,
    /// Whether the volume was created for the backup, and has had no other data.
    pub is_new_volume: bool,
}

/// How far a [`Restore`] has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RestoreStage {
    /// The data is unchanged, and its snapshot is being taken.
    Saving,
    /// The backup is being written.
    Writing,
    /// The Primary is writing the snapshot back.
    Undoing,
    /// The volume has a part of the backup, and waits for an operator.
    #[default]
    Incomplete,
}

/// The backup with the newest data of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NewestBackup {
    /// The id of its checkpoint, which begins with its date.
    pub checkpoint: u64,
    /// The node that wrote it.
    pub node: String,
    /// Its path on that node, or its URL.
    pub location: String,
}

/// What the command of a restore is to do, so that its repetition can continue.
///
/// It outlasts the [`Restore`]: until a new volume has its mount and its size, and after the undo of a restore in place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreIntent {
    /// The node on which the command ran last.
    pub node: String,
    /// The location of the backup.
    pub backup: String,
    /// Whether the command has created the volume.
    pub is_new_volume: bool,
    /// The mount point of a new volume.
    pub mount: Option<String>,
    /// The file system for `mount`.
    pub fs: Option<String>,
    /// The size of a new volume, if that is larger than its backup.
    pub size: Option<u64>,
    /// Set if the command is `volume create --from`. `backup` is then the path of its source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub import: Option<ImportIntent>,
}

/// What a [`RestoreIntent`] has in addition for `volume create --from`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ImportIntent {
    /// The node that has the source. It need not have a copy.
    pub node: String,
    /// Whether the command has `--raw`.
    pub is_raw: bool,
}

impl ImportIntent {
    /// The intent of a command on `node`.
    #[must_use]
    pub const fn new(node: String, is_raw: bool) -> Self {
        Self { node, is_raw }
    }
}

/// The checkpoints that the backups of a volume have registered. Each location has a series of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupSeries {
    /// The highest checkpoint that was registered without a series, or whose series was dropped from the list.
    pub of_unknown_series: u64,
    /// The id and the highest checkpoint of each series. The one that was used last comes last.
    pub highest: Vec<(u64, u64)>,
}

/// The backup of another volume that a volume was filled from, before it had a backup of its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SourceBackup {
    /// The id of the other volume.
    pub volume_id: u64,
    pub checkpoint: u64,
    /// The history in the backup's description.
    pub history: Option<String>,
}
