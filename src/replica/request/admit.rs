//! Step 1 of a write, admit: checks that a request may begin, and splits a write into pieces.
//!
//! Reads and flushes are admitted here too. A piece is at most the peer's maximum request size.

use shimai_model::ids::RequestId;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::units::{SECTOR_BYTES, Sector, SectorRange};

use super::read::Requester;
use super::write::{Content, WriteRequest};
use crate::Resource;
use crate::action::RequestError;
use crate::event::{Request, RequestKind};
use crate::index::{PeerIndex, VolumeIndex};
use crate::peer::Peer;

/// The largest data piece unless a peer has a lower limit: the maximum of protocol 100.
const PIECE_BYTES: u64 = 1 << 20;
/// The largest piece of zeroes. It touches at most 17 extents, which fit the smallest activity log (67 slots).
const ZERO_PIECE_BYTES: u64 = 64 << 20;
/// The largest piece of zeroes for a peer without support for large discards: 4 MiB.
pub(super) const ZERO_PIECE_BYTES_OLD: u64 = 4 << 20;

impl Resource {
    pub(crate) fn on_request(&mut self, request: Request) {
        if self.going_down {
            return self.reply(request.id, Err(RequestError::GoingDown));
        }
        if self.role != Role::Primary {
            return self.reply(request.id, Err(RequestError::NotPrimary));
        }
        let volume = VolumeIndex(request.volume);
        if matches!(request.kind, RequestKind::Flush) {
            self.volumes[volume].generations.keep_unflushed_writes();
        }
        if !self.volumes[volume].requests.blocked.is_empty() || self.must_wait(&request) {
            self.volumes[volume].requests.blocked.push_back(request);
            return;
        }
        self.begin_request(request);
    }

    /// Whether a request may not begin now.
    pub(crate) fn must_wait(&self, request: &Request) -> bool {
        let range = request.kind.range();
        let volume = VolumeIndex(request.volume);
        // A block that healing has decided to take back must not change after the flush.
        self.is_blocked(volume)
            || matches!(request.kind, RequestKind::Flush) && self.volumes[volume].healing.is_changing_unverified_data()
            || range.is_some_and(|range| self.volumes[volume].is_beyond_durable_end(range))
    }

    /// Whether no request may begin now.
    pub(crate) fn is_blocked(&self, volume: VolumeIndex) -> bool {
        self.suspended
            || self.suspended_no_data
            || self.lease.gate().is_frozen()
            || self.lease.gate().lacks_copies()
            || self.lease.gate().is_lapsed(self.out.now)
            || self.volumes[volume].promotion_is_pending(&self.commands)
            || self.must_postpone_writes(volume)
    }

    /// True if writes must wait while it is decided, or made durable, which node's data is current. This also applies
    /// to admitted writes that waited for their range or the log.
    pub(crate) fn must_postpone_writes(&self, volume: VolumeIndex) -> bool {
        use ConnectionState as C;
        if !self.rules.compare_generations() {
            return false;
        }
        let state = &self.volumes[volume];
        let undecided = matches!(state.disk_state, DiskState::Attaching | DiskState::Negotiating);
        let exchanging = self.peers.indices().any(|peer| {
            let view = self.view(volume, peer);
            // While the future target may hold the current generation as good, acknowledge no write that it would lack.
            let equal =
                self.peers[peer].version() < 96 || self.peers[peer].volumes[volume].handshake.target_may_be_done;
            matches!(view.conn, C::WfBitMapT | C::WfSyncUuid | C::StartingSyncS) || (view.conn == C::WfBitMapS && equal)
        });
        let target_is_pending = self.volumes[volume].gate_holds_peer_writes();
        target_is_pending || undecided || exchanging || self.peers.keeps_writes()
    }

    pub(crate) fn settle_blocked(&mut self, volume: VolumeIndex) {
        self.retransmit_writes(volume);
        self.peers.close_epochs_for_log_slots(&mut self.out, &self.volumes[volume]);
        if !self.volumes[volume].requests.postponed.is_empty() && !self.must_postpone_writes(volume) {
            for write in std::mem::take(&mut self.volumes[volume].requests.postponed) {
                self.resume_postponed(write);
            }
            // As below, a write may need an activity log record.
            self.out.needs_another_pass = true;
        }
        while self.volumes[volume].requests.blocked.front().is_some_and(|request| !self.must_wait(request)) {
            let request = self.volumes[volume].requests.blocked.pop_front().expect("just seen");
            self.begin_request(request);
            // The request may need an activity log record, and `settle_disk` has already run in this pass.
            self.out.needs_another_pass = true;
        }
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
        self.resync.count_request(matches!(kind, RequestKind::Read(_)));
        match kind {
            RequestKind::Read(range) => self.begin_read(Requester::Client(id), volume, range),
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
        let local = &mut self.volumes[volume];
        let expects_flush = !fua && local.requests.commits.on_write();
        let fua = fua || expects_flush && pieces == 1 && local.flushes_data() && self.peers.gain_from_fua(&self.rules);
        let parent = self.requests.write_requests.insert(WriteRequest { id, pieces, error: None, is_repair: false });
        for number in 0..pieces as u64 {
            let start = range.start.0 + number * most;
            let piece = SectorRange { start: Sector(start), sectors: most.min(range.end().0 - start) };
            self.lock_piece(parent, volume, piece, slice_content(content, range, piece), fua);
        }
    }

    fn piece_sectors(&self, volume: VolumeIndex, content: &Content) -> u64 {
        let peers = self.peers.indices().filter(|peer| self.view(volume, *peer).conn >= ConnectionState::Connected);
        let limit = |peer: PeerIndex| self.peers[peer].piece_limit(volume, content);
        let most = match content {
            Content::Data(_) => PIECE_BYTES,
            Content::Zeroes { .. } => ZERO_PIECE_BYTES,
        };
        peers.map(limit).fold(most, u64::min) / SECTOR_BYTES
    }
}

impl Peer {
    /// The most bytes of this kind of content that the peer accepts in one packet.
    pub(crate) fn piece_limit(&self, volume: VolumeIndex, content: &Content) -> u64 {
        match content {
            Content::Data(_) => u64::from(self.volumes[volume].connection.max_request_bytes()),
            Content::Zeroes { unmap } => self.zero_piece_bytes(volume, *unmap),
        }
    }
}

fn slice_content(content: &Content, whole: SectorRange, piece: SectorRange) -> Content {
    match content {
        Content::Zeroes { unmap } => Content::Zeroes { unmap: *unmap },
        Content::Data(payload) => {
            let from = (piece.start.0 - whole.start.0) * SECTOR_BYTES;
            Content::Data(payload.slice(from as usize..(from + piece.bytes()) as usize))
        }
    }
}
