//! Stops a resource's thread.
//!
//! ```text
//!   Running ─▶ Clients ─▶ Replica ─▶ Sockets ─▶ Ended
//!      ▲─────────────────────┘ the replica refuses `Down`
//! ```

use shimai_control::refusal::ConfigurationRefusal;
use shimai_model::ids::CommandId;
use shimai_replica::event::{Command, Event};
use shimai_replica::refusal::Refusal;

use super::ResourceLoop;
use crate::handle::ReplyCallback;

/// The progress of a shutdown. A stop request during a shutdown joins the earlier ones.
#[derive(Default)]
pub(super) struct Shutdown {
    phase: Phase,
    callbacks: Vec<ReplyCallback>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Running,
    /// Waiting for the NBD clients to close.
    Clients,
    /// Waiting for the replica to complete `Down`.
    Replica,
    /// Waiting for the peer sockets and disk I/O to drain.
    Sockets,
    /// The loop exits immediately.
    Ended,
}

impl Shutdown {
    /// Whether no stop is requested.
    pub(super) fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }

    pub(super) fn has_ended(&self) -> bool {
        self.phase == Phase::Ended
    }

    /// Whether the replica is not down yet. Until then, an operator's command can unblock the shutdown.
    pub(super) fn accepts_commands(&self) -> bool {
        !matches!(self.phase, Phase::Sockets | Phase::Ended)
    }

    /// Ends the loop without waiting. The requests for a graceful stop get no reply.
    pub(super) fn end_now(&mut self) {
        *self = Self { phase: Phase::Ended, callbacks: Vec::new() };
    }

    fn finish(&mut self, result: &Result<(), Refusal>) {
        self.phase = if result.is_ok() { Phase::Ended } else { Phase::Running };
        self.callbacks.drain(..).for_each(|callback| callback(result.clone()));
    }
}

impl ResourceLoop {
    pub(super) fn begin_stop(&mut self, callback: ReplyCallback) {
        match self.shutdown.phase {
            Phase::Running => {
                self.nbd.close_all("the resource is stopped");
                self.shutdown.phase = Phase::Clients;
            }
            Phase::Clients | Phase::Replica | Phase::Sockets => {}
            // Drop the callback, as for any message that arrives after the thread has stopped.
            Phase::Ended => return,
        }
        self.shutdown.callbacks.push(callback);
    }

    /// Moves the shutdown to its next phase if the current one is complete.
    pub(super) fn advance_stop(&mut self) {
        match self.shutdown.phase {
            Phase::Clients if self.nbd.is_idle() => {
                self.events.push_back(Event::Command { id: CommandId::OF_THE_LOOP, command: Command::Down });
                self.shutdown.phase = Phase::Replica;
            }
            Phase::Sockets if self.links.is_idle() && (self.disks.is_idle() || self.has_abandoned_requests()) => {
                self.shutdown.finish(&Ok(()));
            }
            _ => {}
        }
    }

    pub(super) fn on_down(&mut self, result: Result<(), Refusal>) {
        match (self.shutdown.phase, &result) {
            (Phase::Replica, Ok(())) => self.shutdown.phase = Phase::Sockets,
            (Phase::Replica, Err(_)) => {
                self.nbd.reopen();
                self.shutdown.finish(&result);
            }
            _ => {}
        }
    }
}

/// Returns the refusal for a request that arrives while the resource is stopping.
pub(super) fn stopping_refusal() -> Refusal {
    Refusal::configuration(ConfigurationRefusal::Interrupted, "the resource is going down")
}
