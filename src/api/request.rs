//! The requests: the queries, and the options that all changes share.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::backup_target::TargetRequest;
use crate::{Action, Id, Membership};

/// A request to a daemon. Each variant names its [`Reply`](crate::Reply).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub enum Request {
    /// Changes something. The reply is `Change`.
    Change {
        /// What to change.
        action: Box<Action>,
        /// How to treat a repetition, and whether to wait.
        #[serde(default)]
        options: ChangeOptions,
    },
    /// Lists the members. The reply is `Nodes`.
    Nodes(Selection),
    /// Lists the pools, with one entry for each node. The reply is `Pools`.
    Pools(Selection),
    /// Lists the volumes. A named volume has its users too. The reply is `Volumes`.
    Volumes(Selection),
    /// Lists the snapshots. The reply is `Snapshots`.
    Snapshots(Selection),
    /// Lists the schedules, whose names are `JOB` or `JOB:NAME`. The reply is `Schedules`.
    Schedules(Selection),
    /// Lists the running and the recent operations, oldest first. The reply is `Operations`.
    Operations(Selection),
    /// Returns one operation. The reply is `Operation`.
    Operation(OperationQuery),
    /// Returns the health of the cluster. The reply is `Health`.
    Health,
    /// Returns the health, and the state of each node, volume and service. The reply is `Summary`.
    Summary,
    /// Returns the traffic and the replication of the named volume on each host. The reply is `Activity`.
    Activity(String),
    /// Explains the state of the named volume. The reply is `Why`.
    Why(String),
    /// Returns all pools and volumes without asking any node, at once or after a change. The reply is `Storage`.
    Watch(Watch),
    /// Returns the members and the attachments, at once or when they differ from an earlier reply of this node. It asks no other
    /// node, and also works outside a cluster. The reply is `Cluster`.
    Cluster(Watch),
    /// Changes the members. Only the admin socket accepts it. The reply is `Change`, which has only `changed` unless it is a dry run.
    Membership(Membership),
    /// Creates a token that lets the named node join once, within ten minutes and while this daemon runs. If that node is a member,
    /// the joining machine replaces it. Only the admin socket accepts it. The reply is `JoinToken`.
    JoinToken(String),
    /// Returns the named volume as `.res` text, with its secrets. The reply is `Definition`.
    Definition(String),
    /// Checks that `restore` may overwrite a resource. The reply is `Change`.
    PrepareRestore(PrepareRestore),
    /// Has another node take a backup. The reply is `Change`, which is unchanged if no other node can take it.
    ForwardBackup(ForwardBackup),
    /// Reports that this node's CSI driver runs the Kubernetes controllers. The health has a warning if no member has received this
    /// for 20 seconds. Only the admin socket accepts it. The reply is `Change`, which is empty.
    ControllersHeartbeat,
    /// Works on the backups in a target. Only the admin socket accepts it. Each task names its reply.
    BackupTarget(TargetRequest),
    /// Lists the backups of one volume at one location. The reply is `VolumeBackups`.
    VolumeBackups(BackupQuery),
    /// Returns the backup locations of the named volume, and its started backups and restores. The reply is `BackupJobs`.
    BackupJobs(String),
}

impl Request {
    /// The request for an action.
    #[must_use]
    pub fn change(action: Action, options: ChangeOptions) -> Self {
        Self::Change { action: Box::new(action), options }
    }
}

/// The options that all changes share.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ChangeOptions {
    /// An idempotency key of up to 256 bytes. A repetition with this key changes nothing, and waits for the first request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Succeed without a change if the object to create exists.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub if_not_exists: bool,
    /// Succeed without a change if the object to delete does not exist.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub if_exists: bool,
    /// The id that the volume must have. A volume with another id counts as not found.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_id: Option<Id>,
    /// The id that the snapshot must have, when it is deleted, cloned or rolled back to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_id: Option<Id>,
    /// Reply as soon as the operation is in the cluster log.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_wait: bool,
    /// Change nothing. Reply with the error that the request would get, or with its warnings and effects.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dry_run: bool,
}

/// The objects that a query asks for. The default selects all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Selection {
    /// Only the object of this name, which must exist.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Only the snapshots, schedules or operations of this volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume: Option<String>,
    /// Only the volumes or snapshots that have all these labels.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// Asks for the backups of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct BackupQuery {
    /// The volume's name. The volume may have been deleted.
    pub volume: String,
    /// One of the volume's backup locations. The default is the first.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
}

/// Asks for one operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct OperationQuery {
    /// The operation's id.
    pub id: Id,
    /// Reply only when the operation has ended.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub wait: bool,
}

/// Waits for a change of pools, volumes, their Primaries or their nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct Watch {
    /// The version of an earlier reply from any member. Without it, the reply comes at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    /// Reply after this time even without a change. The default is 30, and the limit 300.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait_seconds: Option<u32>,
}

/// Checks that `restore` may overwrite a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct PrepareRestore {
    /// The name of the volume, or of a resource in the `.res` files.
    pub resource: String,
    /// Continue although it has NBD clients.
    pub force: bool,
}

/// Has a node with a current copy take the backup of a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
#[non_exhaustive]
pub struct ForwardBackup {
    /// The volume's name.
    pub volume: String,
    /// The snapshot to back up instead of the volume. A node that has it takes the backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot: Option<String>,
    /// The absolute path of an existing directory on that node, or an `s3://` URL.
    pub directory: String,
    /// The public age keys to encrypt the backup to. The default is those of the location's schedule or last backup.
    pub recipients: Vec<String>,
    /// Write clear text although that schedule or backup has keys.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_encryption: bool,
    /// Begin a new chain.
    pub full: bool,
    /// How many backups to keep. The default is all.
    pub keep: Option<u32>,
    /// How long the backup may make no progress. The default is 300.
    pub stall_seconds: Option<u64>,
}
