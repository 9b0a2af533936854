//! The path of an application request, from admission to the disk and the peer.
//!
//! ```text
//! Request ─ may it begin? ─▶ split into pieces ─▶ interval free? ─▶ extent hot? ─▶ submit ─┬─▶ local disk
//!     └ no: `blocked`                                                                      ├─▶ Data to the peer, or
//!                                                                                          └─▶ bits set (and Out-of-sync)
//! ```
//!
//! A piece is at most the peer's maximum request size. A write that is not sent to the peer is marked out of sync
//! *before* it is written anywhere, so that no block ever differs unrecorded.
//!
//! `completion` handles the results.

mod acks;
pub(super) mod activity;
pub mod block_status;
pub(super) mod completion;
pub(super) mod concurrent_writes;
pub(super) mod conflicts;
pub(super) mod congestion;
pub(super) mod flush;
pub(super) mod read;
pub(super) mod resend;
pub(super) mod retransmit;
pub(super) mod send_write;
pub(super) mod state;
pub(super) mod transfer;

use bytes::Bytes;

use super::Resource;
use super::action::{Area, DiskOperation, RequestError};
use super::event::{Request, RequestKind};
use super::settings::PEERS_MAX;
use super::volume::Owner;
use crate::model::ids::RequestId;
use crate::model::mutants::Mutant;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::model::units::{SECTOR_BYTES, Sector, SectorRange};
use crate::replica::disk::io::Pending;
use crate::replica::index::{PeerIndex, PeerWriteKey, VolumeIndex, WriteKey};
use conflicts::{Held, Kind};

/// The largest data piece unless a peer has a lower limit: the maximum of protocol 100.
const PIECE_BYTES: u64 = 1 << 20;
/// The largest piece of zeroes. It touches at most 17 extents, which fit the smallest activity log (67 slots).
const ZERO_PIECE_BYTES: u64 = 64 << 20;
/// The largest piece of zeroes for a peer without support for large discards: 4 MiB.
pub(super) const ZERO_PIECE_BYTES_OLD: u64 = 4 << 20;

/// An application write request in progress, which counts its outstanding pieces.
#[derive(Debug)]
pub(super) struct Parent {
    pub(super) id: RequestId,
    pub(super) pieces: usize,
    pub(super) error: Option<RequestError>,
}

/// The payload of a write: data or zeroes.
#[derive(Clone, Debug)]
pub(super) enum Content {
    Data(Bytes),
    Zeroes { unmap: bool },
}

impl Content {
    /// The bytes of memory that the payload occupies.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Self::Data(payload) => payload.len() as u64,
            Self::Zeroes { .. } => 0,
        }
    }
}

/// The state of a write on the local disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Local {
    /// Not begun.
    Waiting,
    /// There is no disk.
    Absent,
    Running,
    Done,
    Failed,
}

/// The state of a write on one peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Net {
    /// Not sent: its bits are set.
    NotSent,
    Sent,
    /// Handed to the socket (A), or received by the peer (B).
    Accepted,
    /// On the peer's disk.
    Written,
    /// The peer's disk failed: its bits are set.
    Refused,
    /// The connection went away: its bits are set.
    Lost,
    /// The peer's concurrent write to the same sectors goes first, and this write is retried after it.
    Retry,
}

/// One piece of a write.
#[derive(Debug)]
pub(super) struct Write {
    pub(super) parent: usize,
    pub(super) volume: VolumeIndex,
    pub(super) range: SectorRange,
    pub(super) content: Content,
    pub(super) fua: bool,
    pub(super) held: Option<Held>,
    pub(super) local: Local,
    pub(super) net: [Net; PEERS_MAX],
    /// Per peer: the epoch in which the write was sent, until that is confirmed.
    pub(super) epoch: [Option<u64>; PEERS_MAX],
    /// The incarnation of the disk in whose activity log the write is pinned.
    pub(super) pin: Option<u64>,
    /// True while the write waits for its activity log extents.
    pub(super) waiting_for_log: bool,
    /// True once this piece no longer delays the reply.
    pub(super) completed: bool,
    /// Waits in `frozen`.
    pub(super) frozen: bool,
    /// True if no up-to-date replica could take the write, or the one that had it was lost. It is restarted unless the
    /// local disk has it.
    pub(super) starved: bool,
    /// True if this is a retry, so an earlier attempt may be on a disk.
    pub(super) is_repeated: bool,
    /// The resync target that already has this write. Its bits are cleared once the local write is done.
    pub(super) in_sync_with: Option<PeerIndex>,
    /// The conflicting peer writes that this write displaces (see `concurrent_writes`).
    pub(super) contenders: Vec<PeerWriteKey>,
}

impl Write {
    pub(super) fn new(parent: usize, volume: VolumeIndex, range: SectorRange, content: Content, fua: bool) -> Self {
        Self {
            parent,
            volume,
            range,
            content,
            fua,
            held: None,
            local: Local::Waiting,
            net: [Net::NotSent; PEERS_MAX],
            epoch: [None; PEERS_MAX],
            pin: None,
            waiting_for_log: false,
            completed: false,
            frozen: false,
            starved: false,
            is_repeated: false,
            in_sync_with: None,
            contenders: Vec::new(),
        }
    }
}

impl Resource {
    pub(super) fn on_request(&mut self, request: Request) {
        if self.going_down {
            return self.reply(request.id, Err(RequestError::GoingDown));
        }
        if self.role != Role::Primary {
            return self.reply(request.id, Err(RequestError::NotPrimary));
        }
        let volume = VolumeIndex(request.volume);
        if !self.volumes[volume].requests.blocked.is_empty() || self.must_wait(&request) {
            self.volumes[volume].requests.blocked.push_back(request);
            return;
        }
        self.begin_request(request);
    }

    /// Whether no request may begin now.
    pub(super) fn is_blocked(&self, volume: VolumeIndex) -> bool {
        self.suspended
            || self.suspended_no_data
            || self.lease.gate().is_frozen()
            || self.lease.gate().is_lapsed(self.out.now)
            || self.promotion_is_pending(volume)
            || self.is_undecided(volume)
    }

    /// True if writes must wait while it is decided, or made durable, which node's data is current. This also applies
    /// to admitted writes that waited for their range or the log.
    pub(super) fn is_undecided(&self, volume: VolumeIndex) -> bool {
        use ConnectionState as C;
        let state = &self.volumes[volume];
        let undecided = matches!(state.disk_state, DiskState::Attaching | DiskState::Negotiating);
        let exchanging = self.peers.indices().any(|peer| {
            let view = self.view(volume, peer);
            // While the future target may hold the current generation as good, acknowledge no write that it would lack.
            let equal = self.version(peer) < 96 || self.peers[peer].volumes[volume].handshake.target_may_be_done;
            matches!(view.conn, C::WfBitMapT | C::WfSyncUuid | C::StartingSyncS) || (view.conn == C::WfBitMapS && equal)
        });
        let target_is_pending = self.gate_holds_peer_writes(volume);
        target_is_pending || undecided || exchanging || self.keeps_writes()
    }

    pub(super) fn settle_blocked(&mut self, volume: VolumeIndex) {
        self.send_owed(volume);
        if !self.volumes[volume].requests.postponed.is_empty() && !self.is_undecided(volume) {
            for write in std::mem::take(&mut self.volumes[volume].requests.postponed) {
                self.resume_postponed(write);
            }
        }
        while self.volumes[volume].requests.blocked.front().is_some_and(|request| !self.must_wait(request)) {
            let request = self.volumes[volume].requests.blocked.pop_front().expect("just seen");
            self.begin_request(request);
            // The request may need an activity log record, and `settle_disk` has already run in this pass.
            self.out.needs_another_pass = true;
        }
    }

    /// Whether a request may not begin now.
    fn must_wait(&self, request: &Request) -> bool {
        let range = request.kind.range();
        let volume = VolumeIndex(request.volume);
        self.is_blocked(volume) || range.is_some_and(|range| self.is_beyond_durable_end(volume, range))
    }

    fn begin_request(&mut self, request: Request) {
        if self.role != Role::Primary {
            return self.reply(request.id, Err(RequestError::NotPrimary));
        }
        let Request { id, volume, kind } = request;
        let volume = VolumeIndex(volume);
        if kind.range().is_some_and(|range| range.end().0 > self.volumes[volume].device_sectors) {
            return self.reply(id, Err(RequestError::BeyondEnd));
        }
        match kind {
            RequestKind::Read(range) => self.begin_read(id, volume, range),
            RequestKind::Flush => self.begin_flush(id, volume),
            RequestKind::Write { start, payload, fua } => {
                let range = SectorRange::from_bytes(start, payload.len() as u64);
                self.begin_write(id, volume, range, &Content::Data(payload), fua);
            }
            RequestKind::Trim { range, fua } => {
                self.begin_write(id, volume, range, &Content::Zeroes { unmap: true }, fua);
            }
            RequestKind::WriteZeroes { range, may_unmap, fua } => {
                self.begin_write(id, volume, range, &Content::Zeroes { unmap: may_unmap }, fua);
            }
        }
    }

    /// Replies to an application. A successful reply is held while the lease is expired, and becomes an error after the
    /// tenure.
    pub(super) fn reply(&mut self, id: RequestId, result: Result<Vec<Bytes>, RequestError>) {
        self.lease.reply(&mut self.out, self.role, id, result);
    }

    fn begin_write(&mut self, id: RequestId, volume: VolumeIndex, range: SectorRange, content: &Content, fua: bool) {
        let most = self.piece_sectors(volume, content);
        if !self.reaches_data(volume) {
            // Fail the write: no up-to-date replica is reachable.
            return self.reply(id, Err(RequestError::NoData));
        }
        let pieces = range.sectors.div_ceil(most) as usize;
        if pieces == 0 {
            return self.reply(id, Ok(Vec::new()));
        }
        let parent = self.requests.parents.insert(Parent { id, pieces, error: None });
        for number in 0..pieces as u64 {
            let start = range.start.0 + number * most;
            let piece = SectorRange { start: Sector(start), sectors: most.min(range.end().0 - start) };
            self.begin_piece(parent, volume, piece, cut(content, range, piece), fua);
        }
    }

    fn piece_sectors(&self, volume: VolumeIndex, content: &Content) -> u64 {
        let peers = self.peers.indices().filter(|peer| self.view(volume, *peer).conn >= ConnectionState::Connected);
        let limit = |peer: PeerIndex| self.piece_limit(volume, peer, content);
        let most = match content {
            Content::Data(_) => PIECE_BYTES,
            Content::Zeroes { .. } => ZERO_PIECE_BYTES,
        };
        peers.map(limit).fold(most, u64::min) / SECTOR_BYTES
    }

    /// The most bytes of this kind of content that the peer accepts in one packet.
    pub(super) fn piece_limit(&self, volume: VolumeIndex, peer: PeerIndex, content: &Content) -> u64 {
        match content {
            Content::Data(_) => u64::from(self.peers[peer].volumes[volume].connection.max_request_bytes()),
            Content::Zeroes { unmap } => self.zero_piece_bytes(volume, peer, *unmap),
        }
    }

    fn begin_piece(&mut self, parent: usize, volume: VolumeIndex, range: SectorRange, content: Content, fua: bool) {
        let write = self.requests.writes.insert(Write::new(parent, volume, range, content, fua));
        let (held, now) = self.volumes[volume].conflicts.hold(range, Kind::LocalWrite, Owner::Write(write));
        self.requests.writes[write].held = Some(held);
        if now {
            self.admit_write(write);
        } else {
            self.volumes[volume].conflicts.note_wait(held, self.out.now);
        }
    }

    /// Restarts a write that no replica could take, now that one is reachable. It keeps its position in the range
    /// queue. The first attempt is retired when its epoch is confirmed.
    pub(super) fn restart_write(&mut self, old: WriteKey) {
        let state = &mut self.requests.writes[old];
        let mut again = Write::new(state.parent, state.volume, state.range, state.content.clone(), state.fua);
        let (volume, held) = (state.volume, state.held.take().expect("a running write holds its interval"));
        again.held = Some(held);
        state.completed = true;
        self.volumes[volume].requests.writes_running -= 1;
        self.dismiss_contenders(old);
        let write = self.requests.writes.insert(again);
        self.hand_over_late_reads(old, write);
        self.volumes[volume].conflicts.hand_over(held, Owner::Write(write));
        self.admit_write(write);
    }

    /// Continues a write whose range lock is granted: pins its extents and submits it, or waits for the activity log.
    pub(super) fn admit_write(&mut self, write: WriteKey) {
        let Some(state) = self.requests.writes.get(write) else { return };
        let (volume, range, pin) = (state.volume, state.range, state.pin);
        let waits_elsewhere = state.waiting_for_log || self.volumes[volume].requests.postponed.contains(&write);
        if state.local != Local::Waiting || waits_elsewhere || !self.has_its_sectors(write) {
            // The write was woken twice, or has since let a peer write pass.
            return;
        }
        if !self.volumes[volume].has_disk() || self.is_undecided(volume) {
            return self.submit_write(write);
        }
        if pin.is_some() && pin == self.volumes[volume].disk.as_ref().map(|disk| disk.incarnation) {
            return self.submit_write(write);
        }
        if self.begin_activity(volume, activity::token_of_write(write), range) {
            self.requests.writes[write].pin = self.volumes[volume].disk.as_ref().map(|disk| disk.incarnation);
            self.submit_write(write);
        } else {
            self.requests.writes[write].waiting_for_log = true;
        }
    }

    /// Resumes a write that waited for `is_undecided` to clear. The disk in whose log it was pinned may be gone.
    fn resume_postponed(&mut self, write: WriteKey) {
        let Write { volume, pin, .. } = self.requests.writes[write];
        let incarnation = self.volumes[volume].disk.as_ref().map(|disk| disk.incarnation);
        if pin.is_some() && pin == incarnation && self.has_its_sectors(write) {
            self.submit_write(write);
        } else {
            self.unpin(write);
            self.admit_write(write);
        }
    }

    fn has_its_sectors(&self, write: WriteKey) -> bool {
        let state = &self.requests.writes[write];
        state.held.is_some_and(|held| self.volumes[state.volume].conflicts.is_running(held))
    }

    /// Releases a write's extents while it waits for its range again, since other writes may need the log slots.
    pub(super) fn unpin(&mut self, write: WriteKey) {
        let state = &mut self.requests.writes[write];
        let (volume, range) = (state.volume, state.range);
        if let Some(incarnation) = state.pin.take() {
            self.end_activity(volume, incarnation, range);
        }
    }

    /// Submits a write to the local disk and the peers, once it has its range and extents.
    pub(super) fn submit_write(&mut self, write: WriteKey) {
        let Write { volume, range, .. } = self.requests.writes[write];
        self.requests.writes[write].waiting_for_log = false;
        if !self.has_its_sectors(write) {
            // A peer write passed it while it waited for the log.
            return self.unpin(write);
        }
        if self.is_undecided(volume) {
            self.volumes[volume].requests.postponed.push(write);
            return;
        }
        self.volumes[volume].requests.writes_running += 1;
        for peer in self.peers.indices() {
            self.submit_to_peer(write, volume, peer, range);
        }
        if self.volumes[volume].has_disk() {
            self.submit_to_disk(write, volume, range);
        } else {
            self.requests.writes[write].local = Local::Absent;
            // Only the peer gets this write, so the detached local disk is outdated from now on.
            let sent = self.requests.writes[write].net.iter().any(|net| *net != Net::NotSent);
            self.volumes[volume].generations.disk_missed_writes |= sent;
        }
        self.try_complete(write);
    }

    fn submit_to_peer(&mut self, write: WriteKey, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        if self.view(volume, peer).replicates() {
            self.relieve_congestion(volume, peer);
        }
        let view = self.view(volume, peer);
        if view.replicates() && self.piece_limit(volume, peer, &self.requests.writes[write].content) < range.bytes() {
            // The write was split before this peer connected or reported its limit.
            let reason = format!("a pending write of {} bytes exceeds the limit of this peer", range.bytes());
            self.lose_connection(peer, ConnectionState::NetworkFailure, &reason);
        }
        let view = self.view(volume, peer);
        if view.replicates() {
            self.mark_unallocated(volume, peer, range);
            self.send_write(write, volume, peer);
            return;
        }
        let newly = self.mark_out_of_sync(volume, range);
        if view.announces_out_of_sync() && newly > 0 {
            self.send_out_of_sync(volume, peer, range);
        }
    }

    fn submit_to_disk(&mut self, write: WriteKey, volume: VolumeIndex, range: SectorRange) {
        let fua = self.requests.writes[write].fua;
        let offset = range.start.byte();
        let operation = match &self.requests.writes[write].content {
            Content::Data(payload) => {
                DiskOperation::Write { area: Area::Data, offset, payload: payload.clone(), preflush: false, fua }
            }
            Content::Zeroes { unmap } => {
                DiskOperation::Zero { area: Area::Data, offset, bytes: range.bytes(), unmap: *unmap, fua }
            }
        };
        self.requests.writes[write].local = Local::Running;
        self.volumes[volume].counters.sectors_written += range.sectors;
        self.disk_operation(volume, Pending::LocalWrite(write), operation);
    }

    /// Marks a range out of sync in every bitmap slot, including unassigned ones. Returns the number of newly set bits.
    pub(super) fn mark_out_of_sync(&mut self, volume: VolumeIndex, range: SectorRange) -> u64 {
        self.fail_unflushed_resync_writes(volume, range);
        self.local_disk(volume).set_bits_in_all_slots(range)
    }

    /// Marks a replicated write in the other bitmap slots, which no peer owns yet.
    fn mark_unallocated(&mut self, volume: VolumeIndex, peer: PeerIndex, range: SectorRange) {
        let node = self.peers[peer].settings.node_id.index();
        let Some(disk) = self.volumes[volume].disk.as_mut().filter(|disk| disk.bitmap.slots() > 1) else { return };
        let slot = disk.slot(node);
        let (first, end) = range.blocks_touched();
        disk.bitmap.set_everywhere(first, end, Some(slot));
    }

    /// True only under the mutant that skips the local disk's part of a client flush.
    pub(super) fn skips_local_flush() -> bool {
        Mutant::FlushSkipsLocalDisk.active()
    }
}

fn cut(content: &Content, whole: SectorRange, piece: SectorRange) -> Content {
    match content {
        Content::Zeroes { unmap } => Content::Zeroes { unmap: *unmap },
        Content::Data(payload) => {
            let from = (piece.start.0 - whole.start.0) * SECTOR_BYTES;
            Content::Data(payload.slice(from as usize..(from + piece.bytes()) as usize))
        }
    }
}
