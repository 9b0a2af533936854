//! Split-brain resolution that an operator requests on one node and both nodes carry out.
//!
//! The node that got the command connects to the peer and puts the decision in the resolution field (`ResolutionField`) of its
//! `Protocol` packet, for as long as the operator waits. The peer is in one of two states:
//!
//! ```text
//!  also connecting          the handshake proceeds; if it finds a split brain, the losing node disconnects and reconnects
//!                           with discard-my-data
//!  StandAlone, listening    a resolution connection (`listener`): two streams, features, authentication, the caller's Protocol.
//!                           The listening node replies:
//!                             Decided, and possible ─▶ Heard; it connects, as if its own operator had asked
//!                             Decided, but in use   ─▶ InUse     │ the caller goes StandAlone and reports why
//!                             no decision           ─▶ Undecided │ the caller retries after connect-int
//! ```
//!
//! A node listens only if the split brain was found with a peer that supports the field, and only until an operator
//! connects or disconnects. A resolution connection changes no visible state and compares nothing. Only `Heard` has
//! effects: those of `connect`, or of `secondary` and `connect --discard-my-data`. A decision lost with its connection
//! is resent. It need not be durable, since no data is discarded before the handshake that follows.
//!
//! `snapshot` saves the loser's data, and `generation` detects the split brain.

use shimai_model::shell;
use shimai_wire::packet::{Protocol, ResolutionField};

use super::state::PeerSplitBrain;
use crate::action::LogLevel;
use crate::output::Output;

/// The local operator's split-brain resolution.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// The peer discards its data.
    KeepOurs,
    /// This node discards its data.
    KeepTheirs,
}

/// Why the resolution field of the peer's `Protocol` packet ends the connection, and how.
#[derive(Debug)]
pub(crate) enum Disconnect {
    /// Reconnect at once.
    Reconnect(String),
    /// The peer is StandAlone: retry after `connect-int`.
    RetryLater(String),
    /// Go StandAlone, and listen for a resolution.
    StandAlone(String),
}

/// True if the peer's operator has chosen to keep the peer's data.
pub(crate) fn peer_keeps_its_data(theirs: &Protocol) -> bool {
    theirs.word == Some(ResolutionField::Decided) && !theirs.discard_my_data
}

impl PeerSplitBrain {
    /// Stores the options of `connect` for the next handshake.
    pub(crate) fn set_connect_options(&mut self, discard_my_data: bool, without_undo: bool) {
        (self.discard_my_data, self.without_undo) = (discard_my_data, without_undo);
    }

    /// True if this node loses a split brain that the next handshake finds.
    pub(crate) fn discards_my_data(&self) -> bool {
        self.discard_my_data
    }

    /// Makes this node the loser of a split brain that the next handshake finds.
    pub(crate) fn discard_my_data(&mut self) {
        self.discard_my_data = true;
    }

    /// Clears discard-my-data, after a promotion or a completed handshake.
    pub(crate) fn keep_my_data(&mut self) {
        self.discard_my_data = false;
    }

    /// True unless the operator has declined an undo snapshot of discarded data.
    pub(crate) fn wants_undo(&self) -> bool {
        !self.without_undo
    }

    /// Stores the local operator's resolution for the next handshakes.
    pub(crate) fn decide(&mut self, decision: Decision, without_undo: bool) {
        self.set_connect_options(decision == Decision::KeepTheirs, without_undo);
        self.decision = Some(decision);
    }

    /// Stops sending the resolution, because its command no longer waits.
    pub(crate) fn forget_decision(&mut self) {
        self.decision = None;
    }

    /// The resolution field for the local `Protocol` packet. A promotion cancels discard-my-data, and with it the
    /// decision.
    pub(crate) fn resolution_field(&self) -> Option<ResolutionField> {
        let applies = match self.decision? {
            Decision::KeepOurs => !self.discard_my_data,
            Decision::KeepTheirs => self.discard_my_data,
        };
        applies.then_some(ResolutionField::Decided)
    }

    /// Handles the resolution field of the `Protocol` packet from the peer `name`. `None` if the handshake continues.
    pub(crate) fn on_resolution_field(
        &self,
        out: &mut Output,
        resource: &str,
        name: &str,
        theirs: &Protocol,
    ) -> Option<Disconnect> {
        match theirs.word? {
            ResolutionField::Heard => {
                Some(Disconnect::Reconnect(format!("{name} has applied the resolution and will reconnect")))
            }
            ResolutionField::Undecided => {
                out.log(LogLevel::Debug, format!("connection to {name}: it is StandAlone after a split brain"));
                Some(Disconnect::RetryLater(format!(
                    "{name} is StandAlone after a split brain; resolve it with shimai split-brain resolve --keep \
                     NODE {resource}",
                    resource = shell::quote(resource)
                )))
            }
            ResolutionField::InUse => {
                Some(Disconnect::StandAlone(format!("{name} is Primary and in use, so its data cannot be discarded")))
            }
            ResolutionField::Decided => {
                let both_keep = self.decision == Some(Decision::KeepOurs) && !theirs.discard_my_data;
                let reason = "the operators of both nodes chose to keep their own data; choose one node";
                both_keep.then(|| Disconnect::StandAlone(reason.into()))
            }
        }
    }

    #[cfg(test)]
    pub(crate) fn decision(&self) -> Option<Decision> {
        self.decision
    }
}
