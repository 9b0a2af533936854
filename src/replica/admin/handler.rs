//! The handlers of the `.res` file: which exist, and which ones the state machine waits for.
//!
//! The state machine requests a run and continues. Three exit codes matter: `fence-peer` reports whether the peer can
//! still be in use, and the two `before-resync-*` handlers whether a resync may begin. A result that is no longer
//! relevant is ignored. A handler that is not configured counts as exit code 0, except `fence-peer`, without which the
//! peer's state stays unknown.
//!
//! `engine` builds the command and its environment, and `fencing` applies the result of `fence-peer`.

use shimai_model::ids::HandlerId;

use super::command::Commands;
use crate::action::Action;
use crate::index::{PeerIndex, VolumeIndex};
use crate::output::Output;
use crate::settings::Settings;

/// The events for which a handler can be configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Handler {
    /// A Primary has lost its last UpToDate replica.
    PriOnInconDegr,
    /// A Primary lost the automatic split-brain recovery and could not be demoted.
    PriLostAfterSb,
    /// A Primary would have to become resync target.
    PriLost,
    /// A split brain was detected. It may still be resolved automatically.
    InitialSplitBrain,
    /// A split brain was detected and is not resolved.
    SplitBrain,
    /// A Primary, or a node being promoted, must make sure that its peer cannot write.
    FencePeer,
    /// The peer is UpToDate again after a resync.
    UnfencePeer,
    /// The backing device has failed.
    LocalIoError,
    /// This node is about to become resync target.
    BeforeResyncTarget,
    /// This node has finished a resync as target.
    AfterResyncTarget,
    /// This node is about to become resync source.
    BeforeResyncSource,
    /// A verify has ended and found differences.
    OutOfSync,
}

impl Handler {
    /// Every handler with its name in the configuration.
    const NAMES: [(Self, &'static str); 12] = [
        (Self::PriOnInconDegr, "pri-on-incon-degr"),
        (Self::PriLostAfterSb, "pri-lost-after-sb"),
        (Self::PriLost, "pri-lost"),
        (Self::InitialSplitBrain, "initial-split-brain"),
        (Self::SplitBrain, "split-brain"),
        (Self::FencePeer, "fence-peer"),
        (Self::UnfencePeer, "unfence-peer"),
        (Self::LocalIoError, "local-io-error"),
        (Self::BeforeResyncTarget, "before-resync-target"),
        (Self::AfterResyncTarget, "after-resync-target"),
        (Self::BeforeResyncSource, "before-resync-source"),
        (Self::OutOfSync, "out-of-sync"),
    ];

    /// The handler's name in the configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(handler, _)| *handler == self).map_or("", |(_, name)| name)
    }

    /// The handler with this configuration name. `None` if shimai never runs such a handler.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, known)| *known == name).map(|(handler, _)| *handler)
    }
}

/// Describes a handler's exit status for a log line.
pub(crate) fn describe_exit(exit: Option<u8>) -> String {
    exit.map_or_else(|| "did not exit normally".to_owned(), |code| format!("returned {code}"))
}

impl Commands {
    /// Requests a run of a handler and returns the run's ID. `None` if the handler is not configured.
    pub(crate) fn run_handler(
        &mut self,
        out: &mut Output,
        settings: &Settings,
        handler: Handler,
        volume: Option<VolumeIndex>,
        peer: Option<PeerIndex>,
    ) -> Option<HandlerId> {
        let volume = volume.map(|volume| volume.0);
        let peer = peer.map(|peer| peer.0);
        if !settings.has_handler(handler) {
            out.actions.push(Action::MissHandler { handler, volume, peer });
            return None;
        }
        self.handlers_run += 1;
        let id = HandlerId(self.handlers_run);
        out.actions.push(Action::RunHandler { id, handler, volume, peer });
        Some(id)
    }
}

impl Settings {
    /// True if this handler is configured.
    fn has_handler(&self, handler: Handler) -> bool {
        self.handlers.contains_key(&handler)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_handler_has_a_name_of_its_own() {
        for (handler, name) in Handler::NAMES {
            assert_eq!((handler.name(), Handler::from_name(name)), (name, Some(handler)));
        }
        assert_eq!(Handler::from_name("quorum-lost"), None);
    }
}
