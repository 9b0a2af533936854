//! The `before-resync-source` and `before-resync-target` handlers, which run once before each resync and may veto it.

use shimai_model::ids::HandlerId;

use super::state::PeerVolumeResync;
use crate::action::LogLevel;
use crate::admin::handler::{Handler, describe_exit};
use crate::connection::reason::DisconnectReason;
use crate::output::Output;

/// The state of the before-resync handler for the next resync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum HandlerState {
    #[default]
    NotRun,
    Running(HandlerId, Handler),
    /// The handler allows the resync, or is not configured.
    Passed,
}

impl PeerVolumeResync {
    /// True if the handler has not been started for the next resync.
    pub(crate) fn needs_handler(&self) -> bool {
        self.before_handler == HandlerState::NotRun
    }

    /// Records the start of the handler. One that is not configured has no `run`, and passes.
    pub(crate) fn on_handler_started(&mut self, handler: Handler, run: Option<HandlerId>) {
        self.before_handler = run.map_or(HandlerState::Passed, |id| HandlerState::Running(id, handler));
    }

    /// The handler run that the next resync waits for.
    pub(crate) fn running_handler(&self) -> Option<(HandlerId, Handler)> {
        match self.before_handler {
            HandlerState::Running(id, handler) => Some((id, handler)),
            HandlerState::NotRun | HandlerState::Passed => None,
        }
    }

    /// Records the handler's exit code. The error is the reason for dropping the connection.
    pub(crate) fn on_handler_exit(
        &mut self,
        out: &mut Output,
        handler: Handler,
        exit: Option<u8>,
    ) -> Result<(), DisconnectReason> {
        // DRBD's old tools exit with 3 for a handler that they do not know.
        let passes = exit == Some(0) || (handler == Handler::BeforeResyncSource && exit == Some(3));
        if !passes {
            self.before_handler = HandlerState::NotRun;
            return Err(format!("{} handler {}, dropping connection", handler.name(), describe_exit(exit)).into());
        }
        self.before_handler = HandlerState::Passed;
        out.log(LogLevel::Debug, format!("{} handler {}", handler.name(), describe_exit(exit)));
        Ok(())
    }

    /// True if the handler allows the next resync.
    pub(crate) fn has_handler_passed(&self) -> bool {
        self.before_handler == HandlerState::Passed
    }

    /// Like `has_handler_passed`, but consumes the permission, so that the next resync runs the handler again.
    pub(crate) fn take_handler_permission(&mut self) -> bool {
        let has_passed = self.has_handler_passed();
        if has_passed {
            self.before_handler = HandlerState::NotRun;
        }
        has_passed
    }
}
