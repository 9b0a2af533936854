//! Why a connection ends: the cause, from which `why` takes its advice, and the sentence for the log and the status.

use std::fmt;

use crate::control::causes::DisconnectCause;
use crate::generation::RefuseReason;
use crate::model::copies::CopyFault;
use crate::wire::WireError;

/// Why a connection ends. A plain sentence converts to a reason that has no advice of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::replica) struct DisconnectReason {
    cause: DisconnectCause,
    sentence: String,
}

impl DisconnectCause {
    /// This cause, with a sentence that gives the details.
    pub(in crate::replica) fn with(self, sentence: impl Into<String>) -> DisconnectReason {
        DisconnectReason { cause: self, sentence: sentence.into() }
    }
}

impl DisconnectReason {
    /// This Primary continues without the peer's copy.
    pub(in crate::replica) fn peer_left_behind(fault: CopyFault) -> Self {
        DisconnectCause::PeerLeftBehind(fault).with(fault.text())
    }

    /// The Primary continues without this node's copy.
    pub(in crate::replica) fn left_behind(fault: CopyFault) -> Self {
        DisconnectCause::LeftBehind(fault).with(fault.own_text())
    }

    pub(in crate::replica) fn cause(&self) -> DisconnectCause {
        self.cause
    }
}

impl fmt::Display for DisconnectReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.sentence)
    }
}

impl From<String> for DisconnectReason {
    fn from(sentence: String) -> Self {
        DisconnectCause::Other.with(sentence)
    }
}

impl From<&str> for DisconnectReason {
    fn from(sentence: &str) -> Self {
        DisconnectCause::Other.with(sentence)
    }
}

impl From<WireError> for DisconnectReason {
    fn from(error: WireError) -> Self {
        match error {
            WireError::IncompatibleDialects { .. } => DisconnectCause::ProtocolVersion.with(error.to_string()),
            _ => error.to_string().into(),
        }
    }
}

impl From<RefuseReason> for DisconnectReason {
    fn from(reason: RefuseReason) -> Self {
        let cause = match reason {
            RefuseReason::UnrelatedData => DisconnectCause::UnrelatedData,
            RefuseReason::SplitBrain => DisconnectCause::SplitBrain,
            RefuseReason::LoserInUse => DisconnectCause::LoserInUse,
            RefuseReason::SourceInconsistent => DisconnectCause::SourceInconsistent,
            RefuseReason::NeedsFeature { .. } | RefuseReason::PrimaryWouldBecomeTarget => {
                DisconnectCause::PrimaryBlocksResync
            }
            RefuseReason::NeedsProtocol(_) | RefuseReason::DryRun => DisconnectCause::Other,
        };
        cause.with(reason.to_string())
    }
}
