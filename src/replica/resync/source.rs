//! The start and the end of a resync on the source.
//!
//! The target ends the resync with a P_STATE on the data stream, while its acknowledgements arrive on the meta stream. If
//! bits are left when that state arrives, a ping reveals whether acknowledgements are still to come.

use shimai_model::generation_id::GenerationId;
use shimai_model::state::{ConnectionState, DiskState, StateWord};

use super::context::{Context, Outcome};
use super::state::PeerVolumeResync;
use super::{Resync, Side, Syncer};
use crate::state::View;

/// The first protocol version in which the source waits for the target to report the end of the resync.
const VERSION_OF_FINAL_STATE: u32 = 95;

/// The P_STATE in which a target ends the resync, saved while its acknowledgements still arrive on the meta stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct FinalState {
    /// The ping whose ack shows that no more acknowledgements will come.
    ping: u64,
    pub(super) state: StateWord,
    /// True if the target reported UpToDate. Otherwise some blocks failed, or its disk failed after it finished.
    is_up_to_date: bool,
}

/// A resync that has started on the source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceStart {
    /// The resync UUID to send to the target.
    pub(crate) uuid: GenerationId,
    /// True if there is nothing to copy, and the target is too old to report the end.
    pub(crate) is_finished: bool,
}

/// True for SyncSource and PausedSyncS. Earlier requests still arrive during a pause.
pub(crate) fn is_source(conn: ConnectionState) -> bool {
    matches!(conn, ConnectionState::SyncSource | ConnectionState::PausedSyncS)
}

impl PeerVolumeResync {
    /// True if this node was chosen as resync source, and the state still allows the resync to start.
    pub(crate) fn is_about_to_be_source(&self, view: View) -> bool {
        match view.conn {
            ConnectionState::WfBitMapS | ConnectionState::StartingSyncS | ConnectionState::Ahead => true,
            ConnectionState::Connected => {
                self.after_grow && view.disk == DiskState::UpToDate && view.pdsk >= DiskState::Inconsistent
            }
            _ => false,
        }
    }

    /// The ping whose ack the source awaits before it starts.
    pub(crate) fn source_start_ping(&self) -> Option<u64> {
        self.start_after_ping
    }

    /// Drops the target's saved final state, because a newer P_STATE supersedes it.
    pub(crate) fn discard_final_state(&mut self) {
        if let Some(resync) = &mut self.running {
            resync.final_state = None;
        }
    }

    /// Ends the running resync because this source goes Ahead. The target still writes and confirms data already sent.
    /// Its other requests are cancelled.
    pub(crate) fn pull_ahead(&mut self) {
        self.running = None;
    }

    fn final_state(&self) -> Option<FinalState> {
        self.running.as_ref()?.final_state
    }
}

impl Syncer<'_> {
    /// Starts the resync, whose UUID is durable. `None` without a disk, or while packets of an aborted resync may arrive.
    pub(crate) fn start_source(&mut self, context: &mut Context<'_>) -> Option<SourceStart> {
        if self.state.was_aborted {
            // Acknowledgements from the previous resync must not be attributed to this one.
            (self.state.was_aborted, self.state.start_after_ping) = (false, Some(context.send_ping()));
            return None;
        }
        if self.state.start_after_ping.take().is_some_and(|ping| !context.is_acked(ping)) {
            return None;
        }
        let number = self.shared.next_number();
        let disk = context.disk.attached.as_ref()?;
        let uuid = disk.superblock.generations.bitmap[disk.peer_index(context.peer_settings.node_id.index())];
        let total = context.bits_left();
        self.state.running = Some(Resync::new(number, context.out.now, total, Side::Source));
        self.state.after_grow = false;
        Some(SourceStart { uuid, is_finished: total == 0 && context.facts.version < VERSION_OF_FINAL_STATE })
    }

    /// Starts the resync of a multi-copy session, which has no UUID.
    pub(crate) fn start_session_source(&mut self, context: &mut Context<'_>) {
        let number = self.shared.next_number();
        self.state.running = Some(Resync::new(number, context.out.now, context.bits_left(), Side::Source));
    }

    /// Handles the target's report that it has finished, successfully or not. Unless that ends the resync, the report is
    /// saved until a ping is acknowledged.
    pub(crate) fn on_final_state(
        &mut self,
        context: &mut Context<'_>,
        state: StateWord,
        is_up_to_date: bool,
    ) -> Outcome {
        if is_up_to_date && let Some(finished) = self.finish_if_complete(context) {
            return finished;
        }
        let ping = self.state.final_state().map_or_else(|| context.send_ping(), |saved| saved.ping);
        if let Some(resync) = &mut self.state.running {
            resync.final_state = Some(FinalState { ping, state, is_up_to_date });
        }
        Outcome::Continue
    }

    /// Checks again whether a target that reported completion is done, after an acknowledgement or a ping ack.
    pub(crate) fn recheck_final_state(&mut self, context: &mut Context<'_>) -> Outcome {
        let Some(FinalState { ping, is_up_to_date, .. }) = self.state.final_state() else { return Outcome::Continue };
        if is_up_to_date && let Some(finished) = self.finish_if_complete(context) {
            return finished;
        }
        if !context.is_acked(ping) {
            return Outcome::Continue;
        }
        if !is_up_to_date {
            context.handshake.target_may_be_done = true;
            return Outcome::SourceFinished { is_clean: false };
        }
        // The target stopped early: what is left stays out of sync.
        let left = context.bits_left();
        Outcome::ProtocolError(format!("the resync target reported completion with {left} blocks left"))
    }

    /// Ends the resync after the last acknowledgement, if the target is too old to report the end.
    pub(crate) fn finish_without_final_state(&mut self, context: &mut Context<'_>) -> Outcome {
        let facts = context.facts;
        let failed = self.state.failed();
        let is_old = facts.view.conn == ConnectionState::SyncSource && facts.version < VERSION_OF_FINAL_STATE;
        if is_old && context.bits_left() <= failed {
            return Outcome::SourceFinished { is_clean: failed == 0 };
        }
        Outcome::Continue
    }

    /// The end of the resync, if every block is synced or has failed.
    fn finish_if_complete(&self, context: &Context<'_>) -> Option<Outcome> {
        let left = context.bits_left();
        // A refused block may have been accepted later.
        (left <= self.state.failed()).then_some(Outcome::SourceFinished { is_clean: left == 0 })
    }
}
