//! Why a connection ends: the cause, from which `why` takes its advice, and the sentence for the log and the status.

use std::fmt;

use shimai_control::causes::DisconnectCause;
use shimai_generation::RefuseReason;
use shimai_model::copies::CopyFault;
use shimai_wire::WireError;

/// Why a connection ends. A plain sentence converts to a reason that has no advice of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DisconnectReason {
    cause: DisconnectCause,
    sentence: String,
}

impl DisconnectReason {
    /// A cause, with a sentence that gives the details.
    pub(crate) fn new(cause: DisconnectCause, sentence: impl Into<String>) -> Self {
        Self { cause, sentence: sentence.into() }
    }

    /// This Primary continues without the peer's copy.
    pub(crate) fn peer_left_behind(fault: CopyFault) -> Self {
        Self::new(DisconnectCause::PeerLeftBehind(fault), fault.text())
    }

    /// The Primary continues without this node's copy.
    pub(crate) fn left_behind(fault: CopyFault) -> Self {
        Self::new(DisconnectCause::LeftBehind(fault), fault.own_text())
    }

    pub(crate) fn by_operator() -> Self {
        Self::new(DisconnectCause::Operator, "disconnected by the operator")
    }

    pub(crate) fn cause(&self) -> DisconnectCause {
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
        Self::new(DisconnectCause::Other, sentence)
    }
}

impl From<&str> for DisconnectReason {
    fn from(sentence: &str) -> Self {
        Self::new(DisconnectCause::Other, sentence)
    }
}

impl From<WireError> for DisconnectReason {
    fn from(error: WireError) -> Self {
        match error {
            WireError::IncompatibleDialects { .. } => Self::new(DisconnectCause::ProtocolVersion, error.to_string()),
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
        Self::new(cause, reason.to_string())
    }
}
