//! The start and the end of a multi-copy connection, and the `Status` that each node sends on it.
//!
//! Invariant: a `Status` describes a durable superblock, so it also acknowledges a generation.

use std::time::Duration;

use crate::model::generation_id::GenerationId;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::replica::Resource;
use crate::replica::action::{Closing, LogLevel};
use crate::replica::connection::RECONNECT_PAUSE;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::wire::copy_message::{CopyMessage, NodeStatus};
use crate::wire::extension::Extension;
use crate::wire::framing::Features;

/// How often the Primary sends an asynchronous copy its lag, which that copy needs when the Primary is gone.
const LAG_INTERVAL: Duration = Duration::from_secs(1);

/// The connection.
impl Resource {
    /// True if both ends of the link have multi-copy rules.
    pub(in crate::replica) fn has_multi_copy_link(&self, peer: PeerIndex) -> bool {
        self.has_feature(peer, Features::MULTI_COPY) && self.has_extension(peer)
    }

    pub(super) fn is_linked(&self, peer: PeerIndex) -> bool {
        self.peers[peer].link().is_some_and(|link| link.is_up())
    }

    pub(in crate::replica) fn on_copy_link_up(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            self.peers[peer].volumes[volume].connection.allow_largest_requests();
            self.refresh_view(volume, peer);
        }
        self.note_copy_change();
    }

    pub(super) fn send_copy_message(&mut self, volume: VolumeIndex, peer: PeerIndex, message: CopyMessage) {
        self.send_extension(volume, peer, &Extension::Copy(message));
    }

    /// Ends the sessions with a peer in the ordinary course of things, by closing the connection. It is then reopened.
    pub(super) fn close_session(&mut self, peer: PeerIndex, reason: &str) {
        self.reopen_link(peer, LogLevel::Info, Closing::Drained, reason);
    }

    /// Like `close_session`, for a peer that has failed or does not keep up. Queued data is discarded.
    pub(super) fn abort_session(&mut self, peer: PeerIndex, reason: &str) {
        self.reopen_link(peer, LogLevel::Warn, Closing::AtOnce, reason);
    }

    fn reopen_link(&mut self, peer: PeerIndex, level: LogLevel, how: Closing, reason: &str) {
        if self.peers[peer].link().is_some() {
            self.log(level, format!("connection to {}: {reason}", self.peers[peer].settings.name));
            self.close_link(peer, ConnectionState::NetworkFailure, how);
            self.peers[peer].connection.record_loss(reason.into());
            self.reconnect(peer, RECONNECT_PAUSE);
        }
    }

    /// Ends the sessions of a closed link, and abandons the work in flight on it.
    pub(in crate::replica) fn on_copy_link_ended(&mut self, peer: PeerIndex) {
        self.copies.peers[peer].is_primary = false;
        self.end_primary_sessions(peer);
        for volume in self.volumes.indices() {
            self.end_copy_session(volume, peer);
            let at = &mut self.copies.peers[peer].volumes[volume];
            (at.status, at.sent_status, at.offer, at.transfers) = Default::default();
        }
        // The gate and the source must be current before the abandoned writes complete.
        self.close_gate_if_needed();
        self.replace_source_if_lost(peer);
        self.abandon_mirrored_writes(peer);
        self.restart_remote_reads(peer);
        self.orphan_peer_writes(peer);
        for volume in self.volumes.indices() {
            self.peers[peer].volumes[volume].forget_connection();
            self.abort_resync(volume, peer);
        }
        self.fail_remote_reads(peer);
        self.note_copy_change();
    }
}

/// `Status`.
impl Resource {
    /// The status of a volume for a peer, without the lag.
    fn own_status(&self, volume: VolumeIndex, peer: PeerIndex) -> NodeStatus {
        let (state, at) = (&self.volumes[volume], &self.peers[peer].volumes[volume]);
        let disk = state.disk.as_ref().filter(|_| state.has_disk());
        NodeStatus {
            is_primary: self.role == Role::Primary,
            is_paused: at.user_isp || at.aftr_isp,
            wants_full_resync: !self.copies.volumes[volume].invalidations.is_empty(),
            disk: state.disk_state,
            generation: self.own_generation(volume).unwrap_or(GenerationId::NONE),
            sectors: state.device_sectors,
            capacity: disk.map_or(0, |disk| disk.capacity()),
            log_slots: disk.map_or(0, |disk| disk.superblock.al_nr_extents as u16),
            epoch: self.copies.view.as_ref().map_or(0, |view| view.epoch),
            lag_ms: None,
        }
    }

    /// Sends `Status` if it has changed, or if an asynchronous copy is due its lag.
    pub(super) fn settle_status(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if !self.is_linked(peer) || !self.volumes[volume].superblock_is_durable() {
            // `note_stored_generation` polls until the superblock is durable.
            return;
        }
        let at = &self.copies.peers[peer].volumes[volume];
        let sends_lag = at.session.is_some() && !self.is_awaited(peer);
        let unchanged_since =
            at.sent_status.filter(|(sent, _)| *sent == self.own_status(volume, peer)).map(|(_, at)| at);
        let now = self.out.now;
        if unchanged_since.is_none_or(|since| sends_lag && self.copies.schedule.is_reached(now, since + LAG_INTERVAL)) {
            // The packet causes another pass, which sets the next timer.
            self.send_status(volume, peer);
            self.note_copy_change();
        }
    }

    pub(in crate::replica) fn send_status(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        let (status, now) = (self.own_status(volume, peer), self.out.now);
        let lag = if status.is_primary { self.peer_lag(peer, now) } else { self.own_lag(now) };
        self.copies.peers[peer].volumes[volume].sent_status = Some((status, now));
        let lag_ms = lag.map(|lag| lag.as_millis() as u64);
        self.send_copy_message(volume, peer, CopyMessage::Status(NodeStatus { lag_ms, ..status }));
    }

    pub(super) fn on_status(&mut self, volume: VolumeIndex, peer: PeerIndex, status: NodeStatus) {
        let state = &mut self.copies.peers[peer];
        (state.is_primary, state.volumes[volume].status) = (status.is_primary, Some(status));
        if let Some(lag) = status.lag_ms.map(Duration::from_millis) {
            self.on_lag_received(volume, peer, lag);
        }
    }
}

/// True if a disk in this state is attached and may be written.
pub(super) fn is_attached(disk: DiskState) -> bool {
    disk >= DiskState::Inconsistent && disk != DiskState::Unknown
}

/// True if a disk in this state holds the volume as it was at some time.
pub(super) fn is_consistent(disk: DiskState) -> bool {
    is_attached(disk) && disk != DiskState::Inconsistent
}
