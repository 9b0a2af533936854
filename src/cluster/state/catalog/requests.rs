//! The records of what callers have asked for. The API shows them as operations.

use serde::{Deserialize, Serialize};

use crate::state::Incarnation;
use crate::status::Timestamp;
use shimai_model::Error;

/// An idempotency key, and the request that it belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestKey {
    /// The key that the caller has chosen.
    pub text: String,
    /// A digest of the request. The request itself can contain a secret.
    pub digest: String,
}

/// One request for a change, while it runs and for some time afterwards.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestRecord {
    /// The record's random id.
    pub id: u64,
    /// The command, such as `volume create`.
    pub command: String,
    /// The volume that it concerns.
    pub volume: Option<String>,
    /// The pool, node, snapshot or job that it concerns.
    pub object: Option<String>,
    /// The user who asked for it.
    pub caller: String,
    /// The idempotency key, unless a new volume or snapshot has it.
    pub key: Option<RequestKey>,
    /// The id of what the request waits for, such as the volume's operation or the snapshot.
    pub work: Option<u64>,
    /// What ends the request.
    pub goal: Goal,
    /// Whether a step that the leader begins must not move a Primary away from its users. `--force` turns that off.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub spares_users: bool,
    /// When the request was committed.
    pub started: Timestamp,
    /// When its end was recorded.
    pub ended: Option<Timestamp>,
    /// What delays a running request whose steps the leader begins.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<String>,
    /// Why it has failed.
    pub error: Option<Error>,
}

/// The condition under which a request has succeeded.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Goal {
    /// The transaction of the request is all that it needs.
    #[default]
    Saved,
    /// The volume's operation is committed.
    Committed,
    /// The operation is committed, and the volume is served with its size, its file system and its address.
    Served,
    /// All parts of the snapshot are ready.
    SnapshotReady,
    /// The new host is filled.
    HostReady {
        /// The host that must then be gone.
        replaces: Option<String>,
    },
    /// The host is gone.
    HostRemoved,
    /// The Primary is in the site of the host.
    SiteServes,
    /// The host is the Primary, and runs the volume's mount and address.
    NodeServes,
    /// The attachment has its device.
    Attached,
    /// The attachment has ended.
    Detached,
    /// A forwarded attachment has its device.
    ForwarderAttached {
        /// The attachment's node.
        node: String,
        /// The attached snapshot, if any.
        snapshot: Option<String>,
    },
    /// A forwarded attachment has ended.
    ForwarderDetached {
        /// The attachment's id.
        id: u64,
    },
    /// The volume's mount and address run if it has them, and have stopped otherwise.
    ServicesChanged,
    /// All copies and snapshots of the volume are in the pool that is the request's object.
    InPool,
    /// The leader finds no more copy to move to a node with fewer. The object is the volume of the last move.
    Balanced,
    /// The node is no host of any volume, and its snapshots are on other nodes.
    Evacuated {
        /// Unused, because the leader moves the copies. Release 0.5.0 needs the key.
        runner: String,
        /// The incarnation of its daemon.
        incarnation: Incarnation,
    },
}
