//! Zeroes the space by which a volume grows, so that it is equal on all copies without a resync.
//!
//! ```text
//!  a pair, asked here: measure ─▶ zero ─▶ P_SIZES with ZEROED ─▶ the peer has changed ─▶ change
//!         asked there: P_SIZES with ZEROED ─▶ measure ─▶ zero ─▶ change ─▶ P_SIZES
//!  a handshake with a larger peer, if this node has writes of its own: change in memory ─▶ zero ─▶ durable
//! ```
//!
//! Invariants: a node grows without marking the added space only when the zeroes are durable on both nodes. No request or
//! resync uses the added space while zeroes are written there, which could otherwise overwrite its data. Nothing is stored: after a
//! crash the zeroing is repeated, or the smaller node grows in the handshake and marks the added space.

use std::time::Duration;

use shimai_model::mutants::Mutant;
use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;
use shimai_model::units::{Sector, SectorRange};

use super::{SizeChange, measure, min_not_zero};
use crate::action::{Area, DiskOperation};
use crate::disk::context::Context;
use crate::disk::io::{LocalDisk, Pending};
use crate::disk::metadata_writer::Then;
use crate::disk::state::Backing;
use crate::output::Output;

/// A flag of P_SIZES, with `Features::ZEROED_GROWTH`: the sender has zeroed the added space, and the receiver must too.
pub(super) const ZEROED: u16 = 0x4000;

/// The smallest piece, 4 MiB, and how often it may be doubled.
const PIECE_SECTORS_MIN: u64 = 8192;
const DOUBLINGS_MAX: u32 = 7;
/// How long a piece may take. Applications and a promotion may have to wait for it.
const PIECE_TIME: Duration = Duration::from_millis(100);

/// Writes durable zeroes one piece at a time. The pieces are large where zeroing only changes an allocation map.
#[derive(Debug, Default)]
pub(crate) struct ZeroWriter {
    /// When the piece in flight was submitted.
    since: Option<Instant>,
    doublings: u32,
}

impl ZeroWriter {
    pub(crate) fn is_busy(&self) -> bool {
        self.since.is_some()
    }

    /// Submits the first piece of a range, and returns the rest.
    pub(crate) fn submit(&mut self, out: &mut Output, disk: &mut LocalDisk<'_>, range: SectorRange) -> SectorRange {
        // A thin volume allocates each chunk that a piece covers only in part, so pieces end at round offsets.
        let most = (PIECE_SECTORS_MIN << self.doublings) - range.start.0 % PIECE_SECTORS_MIN;
        let piece = SectorRange { sectors: range.sectors.min(most), ..range };
        let offset = piece.start.byte();
        let bytes = piece.bytes();
        let pending = Pending::AddedSpace(disk.volume);
        disk.submit_direct(
            out,
            pending,
            DiskOperation::Zero { area: Area::Data, offset, bytes, unmap: true, fua: true },
        );
        self.since = Some(out.now);
        SectorRange { start: piece.end(), sectors: range.sectors - piece.sectors }
    }

    pub(crate) fn on_completed(&mut self, now: Instant) {
        match self.since.take().map(|since| now.since(since)) {
            Some(time) if time < PIECE_TIME / 2 => self.doublings = DOUBLINGS_MAX.min(self.doublings + 1),
            Some(time) if time > PIECE_TIME => self.doublings = self.doublings.saturating_sub(1),
            _ => {}
        }
    }
}

/// The zeroing of a pair.
impl Backing {
    /// Zeroes the next piece that a waiting resize needs. Returns false once the resizes may continue.
    pub(crate) fn zero_added_space(&mut self, cx: &mut Context<'_>) -> bool {
        if self.is_zeroing() {
            return true;
        }
        if cx.facts.peers().any(|peer| peer.view.conn > ConnectionState::Connected) {
            // A resync or a verify has begun, so the resize is going to fail.
            return false;
        }
        let capacity = min_not_zero(cx.disk.attached.as_ref().map_or(0, |disk| disk.capacity()), self.resize.limit);
        let requests = self.resize.capacity_requests.iter().filter(|(_, flags)| flags & ZEROED != 0);
        let for_peer = requests.map(|(peer, _)| capacity.min(cx.facts.peer(*peer).capacity)).max();
        if Mutant::PeerGrowsWithoutZeroing.active() {
            self.resize.zeroed_end = self.resize.zeroed_end.max(for_peer.unwrap_or(0));
        }
        let start = self.resize.zeroed_end.max(cx.disk.sectors);
        let end = for_peer.max(self.size_to_zero(cx)).filter(|end| *end > start && cx.facts.has_disk);
        let Some(end) = end else { return false };
        let range = SectorRange { start: Sector(start), sectors: end - start };
        self.resize.zeroed_end = self.resize.zeroes.submit(cx.out, &mut cx.disk, range).start.0;
        true
    }

    /// Takes the size that a handshake has agreed on, and marks the added space. A node that has written alone may be the source of
    /// that space, which still has its former metadata, so it zeroes the space first.
    pub(crate) fn adopt_size(&mut self, cx: &mut Context<'_>, sectors: u64) {
        let start = self.resize.zeroed_end.max(cx.disk.sectors);
        let superblock = cx.disk.attached.as_ref().filter(|_| cx.facts.has_disk).map(|disk| &disk.superblock);
        let superblock = superblock.filter(|it| it.generations.bitmap.iter().any(|id| !id.is_none()));
        if let Some(durable) = superblock.map(|it| it.effective_size_sectors)
            && cx.out.automatic.size
            && (1..sectors).contains(&start)
        {
            let added = SectorRange { start: Sector(start), sectors: sectors - start };
            let change = self.resize.change.get_or_insert_with(|| SizeChange::from_size(durable));
            change.unzeroed = Some(self.resize.zeroes.submit(cx.out, &mut cx.disk, added));
        }
        self.set_size(cx, sectors, true);
    }

    /// True while the space that a handshake has added is being zeroed. No resync may begin.
    pub(crate) fn has_unzeroed_space(&self) -> bool {
        self.resize.change.as_ref().is_some_and(|change| change.unzeroed.is_some())
    }

    /// Continues the size change or the waiting resizes after a piece.
    pub(crate) fn on_piece_zeroed(&mut self, cx: &mut Context<'_>, has_failed: bool) {
        self.resize.zeroes.on_completed(cx.out.now);
        if has_failed {
            self.resize.zeroed_end = 0;
        } else if cx.facts.has_disk {
            self.continue_size_change(cx);
            measure(cx);
        }
    }

    fn continue_size_change(&mut self, cx: &mut Context<'_>) {
        let Some(change) = self.resize.change.as_mut() else { return };
        let Some(rest) = change.unzeroed.take() else { return };
        let sectors = cx.disk.sectors;
        if rest.sectors > 0 {
            change.unzeroed = Some(self.resize.zeroes.submit(cx.out, &mut cx.disk, rest));
        } else if let Some(disk) = cx.disk.attached.as_mut() {
            disk.after_pages(Then::SizePages(sectors));
            cx.out.needs_another_pass = true;
        }
    }

    /// True while zeroes are being written beyond the volume's end.
    pub(crate) fn is_zeroing(&self) -> bool {
        self.resize.zeroes.is_busy()
    }

    /// True if the volume may grow to `sectors` for a P_SIZES with these flags.
    pub(super) fn is_ready_to_grow(&self, sectors: u64, flags: u16) -> bool {
        !self.is_zeroing() && (flags & ZEROED == 0 || sectors <= self.resize.zeroed_end)
    }
}
