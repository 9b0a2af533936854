//! The start and the end of a multi-copy connection, and the `Status` that each node sends on it.
//!
//! Invariant: a `Status` describes a durable superblock, so it also acknowledges a generation.

use std::time::Duration;

use shimai_model::generation_id::GenerationId;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::time::Instant;
use shimai_wire::copy_message::{CopyMessage, NodeStatus};
use shimai_wire::extension::Extension;
use shimai_wire::framing::Features;

use super::context::Context;
use super::state::MultiCopyState;
use crate::Resource;
use crate::action::{Closing, LogLevel};
use crate::connection::RECONNECT_PAUSE;
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::{Peer, PeerVolume};
use crate::volume::Volume;

/// How often the Primary sends an asynchronous copy its lag, which that copy needs when the Primary is gone.
const LAG_INTERVAL: Duration = Duration::from_secs(1);

impl Peer {
    /// True if both ends of the link have multi-copy rules, with all their features.
    pub(crate) fn has_multi_copy_link(&self) -> bool {
        [Features::MULTI_COPY, Features::LOG_EXTENTS, Features::COPY_RECOVERY, Features::END_SESSION]
            .into_iter()
            .all(|feature| self.has_feature(feature))
            && self.has_extension()
    }

    pub(super) fn is_linked(&self) -> bool {
        self.link().is_some_and(|link| link.is_up())
    }
}

impl MultiCopyState {
    /// The status of a volume for a peer, without the lag.
    fn own_status(&self, role: Role, state: &Volume, at: &PeerVolume, volume: VolumeIndex) -> NodeStatus {
        let disk = state.disk.as_ref().filter(|_| state.has_disk());
        NodeStatus {
            is_primary: role == Role::Primary,
            is_paused: at.user_isp || at.aftr_isp,
            wants_full_resync: !self.volumes[volume].invalidations.is_empty(),
            disk: state.disk_state,
            generation: state.own_generation().unwrap_or(GenerationId::NONE),
            sectors: state.device_sectors,
            capacity: disk.map_or(0, |disk| disk.capacity()),
            log_slots: disk.map_or(0, |disk| disk.superblock.al_nr_extents as u16),
            epoch: self.view.as_ref().map_or(0, |view| view.epoch),
            lag_ms: None,
        }
    }

    /// Sends `Status` if it has changed, or if an asynchronous copy is due its lag.
    pub(super) fn settle_status(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, peer: PeerIndex) {
        if !cx.peers[peer].is_linked() || !cx.volumes[volume].superblock_is_durable() {
            // `note_stored_generation` polls until the superblock is durable.
            return;
        }
        let at = &self.peers[peer].volumes[volume];
        let sends_lag = at.session.is_some() && !self.is_awaited(peer);
        let unchanged_since = at
            .sent_status
            .filter(|(sent, _)| {
                *sent == self.own_status(cx.role, &cx.volumes[volume], &cx.peers[peer].volumes[volume], volume)
            })
            .map(|(_, at)| at);
        let now = cx.out.now;
        if unchanged_since.is_none_or(|since| sends_lag && self.schedule.is_reached(now, since + LAG_INTERVAL)) {
            // The packet causes another pass, which sets the next timer.
            self.send_status(cx, volume, peer);
            self.note_change(cx.out);
        }
    }

    fn send_status(&mut self, cx: &mut Context<'_>, volume: VolumeIndex, peer: PeerIndex) {
        let status = self.own_status(cx.role, &cx.volumes[volume], &cx.peers[peer].volumes[volume], volume);
        let now = cx.out.now;
        let lag = if status.is_primary {
            self.peer_lag(cx.volumes, &cx.peers[peer], peer, now)
        } else {
            self.own_lag(cx.role, cx.lease, now)
        };
        self.peers[peer].volumes[volume].sent_status = Some((status, now));
        let lag_ms = lag.map(|lag| lag.as_millis() as u64);
        cx.send_copy_message(volume, peer, CopyMessage::Status(NodeStatus { lag_ms, ..status }));
    }

    pub(super) fn on_status(&mut self, now: Instant, volume: VolumeIndex, peer: PeerIndex, status: NodeStatus) {
        let state = &mut self.peers[peer];
        (state.is_primary, state.volumes[volume].status) = (status.is_primary, Some(status));
        if let Some(lag) = status.lag_ms.map(Duration::from_millis) {
            self.on_lag_received(now, volume, peer, lag);
        }
    }
}

/// The connection.
impl Resource {
    pub(crate) fn on_copy_link_up(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            self.peers[peer].volumes[volume].connection.allow_largest_requests();
            self.refresh_view(volume, peer);
        }
        self.rules.note_change(&mut self.out);
    }

    pub(super) fn send_copy_message(&mut self, volume: VolumeIndex, peer: PeerIndex, message: CopyMessage) {
        self.peers[peer].send_extension(&mut self.out, &self.volumes[volume], &Extension::Copy(message));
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
            self.out.log(level, format!("connection to {}: {reason}", self.peers[peer].settings.name));
            self.close_link(peer, ConnectionState::NetworkFailure, how);
            self.peers[peer].connection.record_loss(reason.into());
            self.reconnect(peer, RECONNECT_PAUSE);
        }
    }

    /// Ends the sessions of a closed link, and abandons the work in flight on it.
    pub(crate) fn on_copy_link_ended(&mut self, peer: PeerIndex) {
        self.rules.copies_mut().peers[peer].is_primary = false;
        self.with_copies(|copies, cx| copies.end_primary_sessions(cx, peer));
        for volume in self.volumes.indices() {
            self.end_copy_session(volume, peer);
            let at = &mut self.rules.copies_mut().peers[peer].volumes[volume];
            (at.status, at.sent_status, at.offer, at.transfers, at.sent_suspects) = Default::default();
        }
        // The gate and the source must be current before the abandoned writes complete.
        self.rules.copies().close_gate_if_needed(&mut self.lease);
        self.replace_source_if_lost(peer);
        self.abandon_mirrored_writes(peer);
        self.restart_remote_reads(peer);
        self.orphan_peer_writes(peer);
        for volume in self.volumes.indices() {
            self.peers[peer].volumes[volume].forget_connection();
            self.abort_resync(volume, peer);
        }
        self.fail_remote_reads(peer);
        self.rules.note_change(&mut self.out);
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
