//! The start and the end of a resync on the target.
//!
//! No data from the source is written before the superblock says Inconsistent and has the resync UUID. When no blocks are
//! left, a ping makes sure that the source has read every acknowledgement before the target reports the end.

use std::collections::BTreeMap;

use shimai_model::generation_id::GenerationId;
use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;

use super::comparison::Comparisons;
use super::context::{Context, Outcome};
use super::rate::Controller;
use super::state::PeerVolumeResync;
use super::target_paced::Paced;
use super::target_request::Request;
use super::target_write::Written;
use super::{Resync, Side, Syncer};
use crate::action::LogLevel;
use crate::disk::metadata_writer::Then;
use crate::output::Output;
use crate::settings::ResyncSettings;

/// The cursor after a pass has reached the end of the bitmap.
pub(super) const END_OF_PASS: u64 = u64::MAX / 2;

/// The resync state that only the target needs.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) controller: Controller,
    /// Present while the automatic controller applies in place of `controller`.
    pub(super) paced: Option<Paced>,
    pub(super) comparisons: Comparisons,
    /// The block at which the search for the next out-of-sync bit starts.
    pub(super) cursor: u64,
    /// The outstanding requests, by first sector.
    pub(super) requests: BTreeMap<u64, Request>,
    pub(super) requested_sectors: u64,
    /// True once the superblock with this resync's UUID is durable.
    pub(super) is_uuid_durable: bool,
    /// The time of the next controller tick, which requests more ranges.
    pub(super) tick_at: Option<Instant>,
    /// Ranges that wait for a flush before their bits are cleared and they are acknowledged.
    pub(super) written: Vec<Written>,
    pub(super) flushing: Vec<Written>,
    /// The sectors that may still be requested before the next tick without exceeding `c-max-rate`.
    pub(super) allowance: u64,
    /// The ping sent after the last acknowledgement, once no blocks are left.
    final_ping: Option<u64>,
    /// The ping whose ack must arrive before the first request, because replies to an aborted resync may still come.
    pub(super) start_after_ping: Option<u64>,
    /// The bad blocks of the next data from the source, each with its expected checksum.
    pub(super) announced_bad: Vec<(u64, u32)>,
}

impl Target {
    fn new(controller: Controller) -> Self {
        Self {
            controller,
            paced: None,
            comparisons: Comparisons::default(),
            cursor: 0,
            requests: BTreeMap::new(),
            requested_sectors: 0,
            is_uuid_durable: false,
            tick_at: None,
            written: Vec::new(),
            flushing: Vec::new(),
            allowance: 0,
            final_ping: None,
            start_after_ping: None,
            announced_bad: Vec::new(),
        }
    }

    /// Starts over from Behind. The I/O in progress continues, because earlier requests still get replies or
    /// cancellations, and the source waits for acks of received data.
    fn restart(self, controller: Controller) -> Self {
        let Self { requests, requested_sectors, written, flushing, start_after_ping, .. } = self;
        Self { requests, requested_sectors, written, flushing, start_after_ping, ..Self::new(controller) }
    }
}

/// A resync that has started on the target.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TargetStart {
    /// The connection state to enter. A source that has since gone Ahead still sends earlier mirrored writes, but serves
    /// no request until it sends the next resync UUID.
    pub(crate) conn: ConnectionState,
    total: u64,
}

impl TargetStart {
    pub(crate) fn log(self, out: &mut Output) {
        let total = self.total;
        out.log(LogLevel::Info, format!("began resync as target (will sync {} KiB [{total} bits set])", total * 4));
    }
}

/// True in the states in which the source may send a resync UUID.
pub(crate) fn expects_uuid(conn: ConnectionState) -> bool {
    matches!(conn, ConnectionState::WfSyncUuid | ConnectionState::Behind)
}

impl PeerVolumeResync {
    /// The UUID of the resync that is about to begin here, once the source has sent it.
    pub(crate) fn uuid(&self) -> Option<GenerationId> {
        self.uuid
    }

    /// Drops the UUID of an earlier resync, because that of the next one is still to arrive.
    pub(crate) fn await_uuid(&mut self) {
        self.uuid = None;
    }

    pub(crate) fn accept_uuid(&mut self, uuid: GenerationId) {
        (self.uuid, self.uuid_is_obsolete) = (Some(uuid), false);
    }
}

impl Syncer<'_> {
    /// Handles P_SYNC_UUID: has the local bitmap written, after which the UUID is adopted.
    pub(crate) fn on_sync_uuid(&mut self, context: &mut Context<'_>, uuid: GenerationId) -> Outcome {
        let conn = context.facts.view.conn;
        if !expects_uuid(conn) {
            if self.state.was_aborted || !context.has_disk() {
                // The packet was in flight when the local disk was lost.
                return Outcome::Continue;
            }
            return Outcome::ProtocolError(format!("unexpected start of a resync in state {conn}"));
        }
        let Some(disk) = context.disk.attached.as_mut() else { return Outcome::Continue };
        disk.after_pages(Then::TargetPages(context.peer));
        Outcome::UuidReceived(uuid)
    }

    /// Starts a resync, or restarts the one that fell Behind. It requests nothing before `on_uuid_durable`. `None` without
    /// a disk.
    pub(crate) fn start_target(&mut self, context: &mut Context<'_>, rate: ResyncSettings) -> Option<TargetStart> {
        self.merge_source_bitmap(context);
        let total = context.bits_left();
        let controller = Controller::new(rate);
        let is_behind = context.facts.view.conn == ConnectionState::Behind;
        let (number, target) = match self.state.running.take_if(|_| is_behind) {
            Some(Resync { number, side: Side::Target(target), .. }) => (number, target.restart(controller)),
            _ => {
                self.abort(context);
                (self.shared.next_number(), Target::new(controller))
            }
        };
        context.disk.attached.as_ref()?;
        self.state.running = Some(Resync::new(number, context.out.now, total, Side::Target(Box::new(target))));
        let conn = if self.state.uuid_is_obsolete { ConnectionState::Behind } else { ConnectionState::SyncTarget };
        Some(TargetStart { conn, total })
    }

    /// Starts requesting ranges once the superblock with the resync UUID is durable.
    pub(crate) fn on_uuid_durable(&mut self, context: &mut Context<'_>) {
        let ping = self.state.was_aborted.then(|| context.send_ping());
        if let Some(target) = self.state.target_mut() {
            (target.is_uuid_durable, target.start_after_ping) = (true, ping);
            target.tick_at = ping.is_none().then_some(context.out.now);
        }
        self.on_tick(context);
    }

    /// Handles the source going Ahead. Resync data already sent is still written and confirmed, but the resync does not
    /// finish, and the source's next resync UUID replaces the current one.
    pub(crate) fn become_behind(&mut self, context: &mut Context<'_>) {
        self.state.uuid_is_obsolete = true;
        if let Some(target) = self.state.target_mut() {
            target.final_ping = None;
        }
        self.state.pending_acks.mark_out_of_sync(context);
    }

    /// Sends the final ping if no blocks are left and no I/O is in progress.
    pub(super) fn try_finish_target(&mut self, context: &mut Context<'_>) {
        let is_running = context.facts.view.conn == ConnectionState::SyncTarget;
        let is_writing = self.shared.has_target_writes(context.disk.volume);
        let failed = self.state.failed();
        let Some(target) = self.state.target_mut() else { return };
        let is_busy = !target.requests.is_empty() || target.has_unflushed() || is_writing;
        if !is_running || is_busy || target.final_ping.is_some() || target.tick_at.is_none() {
            return;
        }
        if context.bits_left() > failed {
            // Bits that were set behind the cursor, or a pass that was cut short.
            if target.cursor >= END_OF_PASS {
                target.cursor = 0;
            }
            return;
        }
        (target.tick_at, target.final_ping) = (None, Some(context.send_ping()));
    }

    /// Continues the steps that wait for a ping ack. A target finishes, or starts requesting now that an aborted resync's
    /// replies are drained. A source learns that no more acknowledgements will come.
    pub(crate) fn on_ping_ack(&mut self, context: &mut Context<'_>) -> Outcome {
        self.state.pending_acks.on_ping_ack(context);
        let now = context.out.now;
        let failed = self.state.failed();
        let Some(target) = self.state.target_mut() else { return self.recheck_final_state(context) };
        if target.final_ping.is_some_and(|ping| context.is_acked(ping)) {
            // A source that agreed to this node's detach continues alone, and its new generation may arrive before the
            // agreement.
            if !context.facts.is_detaching && context.bits_left() <= failed {
                return Outcome::TargetFinished;
            }
            // In that case, or if a local write has failed since, make another pass over the bitmap.
            (target.final_ping, target.cursor, target.tick_at) = (None, 0, Some(now));
        } else if target.start_after_ping.is_some_and(|ping| context.is_acked(ping)) {
            (target.start_after_ping, target.tick_at) = (None, Some(now));
            self.state.was_aborted = false;
            self.on_tick(context);
        }
        Outcome::Continue
    }

    /// Drops the running resync. A target releases its outstanding requests and abandons its writes.
    pub(crate) fn abort(&mut self, context: &mut Context<'_>) {
        let Some(resync) = self.state.running.take() else { return };
        self.state.was_aborted = true;
        if let Some(saved) = resync.final_state {
            // The target's reported state still applies without the resync.
            self.shared.deferred_states.push_back((context.disk.volume, context.peer, saved.state));
        }
        if let Side::Target(target) = resync.side {
            target.requests.into_values().for_each(|request| context.locks.release(request.held));
            self.shared.abandon_target_writes(context.disk.volume);
        }
    }
}
