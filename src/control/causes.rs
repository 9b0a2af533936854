//! Why a peer is disconnected or a disk is detached, as types from which advice follows.
//!
//! Release 0.5.0 cannot decode a report with a cause that it does not know, so such a cause is sent as `other`.

use serde::{Deserialize, Serialize};
use shimai_model::copies::CopyFault;

/// Why a connection has ended, or does not come up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// An operator has asked for it.
    #[serde(rename(serialize = "other"))]
    Operator,
    /// A cause that has no advice of its own.
    #[default]
    Other,
}

/// Why a volume has no disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The disk has no metadata, so new metadata would destroy none.
    #[serde(rename(serialize = "other"))]
    NoMetadata,
    /// The attach has failed with the I/O error that the reason quotes.
    #[serde(rename(serialize = "other"))]
    IoError,
    /// An operator has asked for it.
    #[serde(rename(serialize = "other"))]
    Operator,
    /// A cause that has no advice of its own.
    #[default]
    Other,
}
