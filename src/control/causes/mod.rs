//! Why a peer is disconnected or a disk is detached, as types from which advice follows.
//!
//! The released status has only sentences for these, and cannot grow. `released` converts them.

mod released;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use shimai_model::copies::CopyFault;

pub use self::released::warning_code;

/// The rules of a resource, and the causes behind the reasons in its status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Causes {
    pub is_multi_copy: bool,
    /// Whether the disks of a pair have the mark of a restore that has not finished.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_unfinished_restore: bool,
    /// By the name of the peer.
    pub peers: BTreeMap<String, DisconnectCause>,
    /// By volume number.
    pub disks: BTreeMap<u16, DetachCause>,
}

/// Why a connection has ended, or does not come up.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DisconnectCause {
    /// This Primary continues without the peer's copy.
    PeerLeftBehind(CopyFault),
    /// The peer is Primary, and continues without this node's copy.
    LeftBehind(CopyFault),
    SplitBrain,
    /// A split-brain policy decides against this Primary, which is in use.
    LoserInUse,
    UnrelatedData,
    SourceInconsistent,
    TwoPrimaries,
    /// The resync cannot start while one of the nodes is Primary.
    PrimaryBlocksResync,
    /// The peer lacks the generation that the applications of this diskless Primary have seen.
    OtherGeneration,
    Authentication,
    OptionMismatch,
    ProtocolVersion,
    PeerTooSmall,
    /// A cause that has no advice of its own.
    Other,
}

/// Why a volume has no disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DetachCause {
    /// The disk is hung or slow.
    Faulty,
    /// The disk has grown, and its metadata is still at the former end.
    Grown,
    WrongNodeId,
    /// The disk belongs to another volume.
    WrongOwner,
    RefusedByHandshake,
    /// A cause that has no advice of its own.
    Other,
}
