//! Online resize of a volume, requested by the local operator or by the peer.
//!
//! ```text
//!  asked here: measure ─▶ metadata moves ─▶ P_SIZES, c_size 0 ─▶ the peer has changed: P_SIZES ─▶ change, durable ─▶ reply
//!  asked there:           P_SIZES, c_size 0 ─▶ measure ─▶ metadata moves ─▶ change, durable ─▶ P_SIZES
//!  grown:                 the Primary (with equal roles, the node with the conflict flag) is the source for the added space
//! ```
//!
//! A new size applies in memory at once, because both nodes' bitmaps must have the same length. Requests and peer
//! writes beyond the old end wait until the superblock with the new size is durable. When growing, the new bits are set
//! and written before that superblock; otherwise stale bytes would be read as bits after a crash. Shrinking writes only
//! the superblock.
//!
//! The requesting node grows last, so that no write is mirrored beyond the peer's end. For the same reason a Primary
//! shrinks first and a Secondary last.
//!
//! A volume of the catalog needs no resync when it grows; see `zeroing`.
//!
//! `command` handles the local operator's resize and `peer` the peer's P_SIZES. This file applies a new size. See also
//! `metadata_move`, and `connection::handshake` and `attach` for sizes on connect and attach.

mod command;
mod peer;
mod zeroing;

use shimai_control::refusal::StateRefusal;
use shimai_model::units::{BLOCK_SECTORS, BlockIndex, SectorRange};

use self::command::Resize;
pub(crate) use self::command::ResizeOptions;
pub(crate) use self::zeroing::ZeroWriter;
use super::context::{Context, Outcome};
use super::metadata_move::{Place, place};
use super::metadata_writer::Then;
use super::state::Backing;
use crate::action::{Action, LogLevel};
use crate::event::DeviceFacts;
use crate::index::PeerIndex;
use crate::output::Output;

/// The size limit of a volume, and the resizes in progress.
#[derive(Debug, Default)]
pub(super) struct ResizeState {
    /// The size limit in sectors (DRBD's `u_size`), from the configuration, a resize or the peer. 0 means no limit.
    pub(super) limit: u64,
    /// A smaller size that this node requested as Secondary, and whose reply was lost. The peer may have applied it.
    unanswered_shrink: Option<u64>,
    /// This node has shrunk at the peer's request, and the peer has not confirmed its own shrink: the limit that held before.
    limit_before_shrink: Option<u64>,
    /// A size change that is not durable yet.
    change: Option<SizeChange>,
    /// The operator's resize command in progress.
    command: Option<Resize>,
    /// The peers waiting for the local capacity while it is measured, each with the flags of its request.
    capacity_requests: Vec<(PeerIndex, u16)>,
    zeroes: ZeroWriter,
    /// The space from the volume's end up to this sector is zeroed, once `zeroes` is idle.
    zeroed_end: u64,
}

impl ResizeState {
    pub(super) fn new(limit: u64) -> Self {
        Self { limit, ..Self::default() }
    }
}

/// A size change that applies in memory and is not durable yet.
#[derive(Debug)]
struct SizeChange {
    /// The durable size in sectors. I/O beyond it waits.
    durable_sectors: u64,
    /// The added space that must be zeroed before the size is written. It is empty during the last piece.
    unzeroed: Option<SectorRange>,
    follow_up: FollowUp,
}

impl SizeChange {
    fn from_size(durable_sectors: u64) -> Self {
        Self { durable_sectors, unzeroed: None, follow_up: FollowUp::default() }
    }
}

/// What must be done once a size change is durable.
#[derive(Debug, Default)]
pub(crate) struct FollowUp {
    /// The peers to send P_SIZES to, each with its flags.
    pub(crate) notify: Vec<(PeerIndex, u16)>,
    /// The peer to resync the added space to.
    pub(crate) resync_target: Option<PeerIndex>,
}

/// The smaller of two limits, where 0 means no limit.
pub(crate) fn min_not_zero(one: u64, other: u64) -> u64 {
    [one, other].into_iter().filter(|limit| *limit > 0).min().unwrap_or(0)
}

/// Asks the engine for the current sizes of the volume's devices. It replies with `Event::Measured`.
fn measure(cx: &mut Context<'_>) {
    cx.out.actions.push(Action::Measure { volume: cx.disk.volume.0 });
}

/// The configured limit on the device's size.
impl Backing {
    /// The size limit in sectors (DRBD's `u_size`). 0 means no limit.
    pub(crate) fn size_limit(&self) -> u64 {
        self.resize.limit
    }

    /// The size that the volume may reach without another measurement of its disk, as far as this node knows.
    pub(super) fn promised_sectors(&self) -> u64 {
        self.resize.limit.max(self.resize.zeroed_end)
    }

    /// The size to which this node has asked the peer to shrink, if the reply was lost.
    pub(crate) fn unanswered_shrink(&self) -> Option<u64> {
        self.resize.unanswered_shrink
    }

    /// Stops following a shrink whose reply was lost, because applications may now write beyond that size.
    pub(crate) fn forget_unanswered_shrink(&mut self) {
        self.resize.unanswered_shrink = None;
    }

    /// Takes the limit that a handshake has agreed on. It supersedes a shrink whose reply was lost.
    pub(crate) fn adopt_size_limit(&mut self, sectors: u64) {
        (self.resize.limit, self.resize.unanswered_shrink) = (sectors, None);
    }
}

/// Applying a new size.
impl Backing {
    /// Moves the metadata if the measured device sizes require that.
    pub(crate) fn on_measured(&mut self, cx: &mut Context<'_>, data_bytes: u64, metadata_bytes: u64) -> Outcome {
        // The end of a running move continues all waiting requests.
        let Some(disk) = cx.disk.usable().filter(|disk| !disk.is_moving_metadata() && !disk.checksums.is_changing())
        else {
            return Outcome::Continue;
        };
        let facts = DeviceFacts { data_bytes, metadata_bytes, ..disk.facts };
        match place(disk, facts) {
            Ok(Place::Moves(layout)) => {
                cx.begin_move(facts, layout);
                Outcome::Continue
            }
            Ok(Place::Unchanged(layout)) => {
                cx.stay_in_place(facts, layout);
                self.on_metadata_placed(cx, Ok(()))
            }
            Err(refusal) => self.on_metadata_placed(cx, Err(refusal)),
        }
    }

    /// Sets the device's size in memory and starts making it durable. If `differs`, added space is marked out of sync.
    pub(crate) fn set_size(&mut self, cx: &mut Context<'_>, sectors: u64, differs: bool) {
        let before = cx.disk.sectors;
        if sectors == before || sectors == 0 {
            return;
        }
        cx.set_sectors(sectors);
        let number = cx.facts.number;
        cx.out.log(LogLevel::Info, format!("volume {number}: size {before} -> {sectors} sectors"));
        self.resize_metadata(cx, sectors, differs);
    }

    /// Applies a new device size to the disk's bitmap and superblock.
    pub(super) fn resize_metadata(&mut self, cx: &mut Context<'_>, sectors: u64, differs: bool) {
        let Some(disk) = cx.disk.attached.as_mut() else { return };
        self.resize.zeroed_end = 0;
        let durable = disk.superblock.effective_size_sectors;
        let old_end = disk.bitmap.blocks() * BLOCK_SECTORS;
        disk.bitmap.resize(sectors.div_ceil(BLOCK_SECTORS), differs);
        if differs && durable % BLOCK_SECTORS != 0 && sectors > durable && durable < old_end {
            // The last block was partial, so it has grown too.
            let last = durable / BLOCK_SECTORS;
            disk.bitmap.set_everywhere(BlockIndex(last), BlockIndex(last + 1), None);
        }
        let change = self.resize.change.get_or_insert_with(|| SizeChange::from_size(durable));
        change.durable_sectors = change.durable_sectors.min(sectors);
        if change.unzeroed.is_some() {
            // The last piece continues the change.
        } else if sectors > durable {
            disk.after_pages(Then::SizePages(sectors));
        } else {
            cx.write_size(sectors);
        }
        cx.out.needs_another_pass = true;
    }

    /// Ends the size change whose superblock is durable, unless the size has changed again.
    pub(crate) fn on_size_durable(&mut self, cx: &Context<'_>, sectors: u64) -> Option<FollowUp> {
        self.resize.change.take_if(|_| cx.disk.sectors == sectors).map(|change| change.follow_up)
    }

    /// Aborts any resize of a volume whose disk is gone.
    pub(crate) fn abandon_resize(&mut self, out: &mut Output) {
        self.resize.capacity_requests.clear();
        self.resize.change = None;
        self.resize.zeroed_end = 0;
        self.resize.unanswered_shrink = None;
        self.reply_to_resize(out, Err(StateRefusal::IsDiskless.into()));
    }

    /// True while a size change is not durable.
    pub(crate) fn is_resizing(&self) -> bool {
        self.resize.change.is_some()
    }

    /// True if a resync of added space to this peer starts once the size is durable.
    pub(crate) fn will_resync_added_space(&self, peer: PeerIndex) -> bool {
        self.resize.change.as_ref().is_some_and(|change| change.follow_up.resync_target == Some(peer))
    }

    /// True if the range extends beyond the durable size while a resize is being written.
    #[inline]
    pub(crate) fn is_beyond_durable_end(&self, range: SectorRange) -> bool {
        self.resize.change.as_ref().is_some_and(|change| range.end().0 > change.durable_sectors)
    }
}

impl Context<'_> {
    /// Records a larger size in the superblock, now that the bits of the added space are written.
    pub(crate) fn on_size_pages_written(&mut self, sectors: u64) {
        // Otherwise the size has changed again, and that change has its own continuation.
        if self.disk.sectors == sectors {
            self.write_size(sectors);
        }
    }

    fn write_size(&mut self, sectors: u64) {
        let Some(disk) = self.disk.attached.as_mut() else { return };
        disk.superblock.effective_size_sectors = sectors;
        self.superblock_changed();
        if let Some(disk) = self.disk.attached.as_mut() {
            disk.writer.after_superblock(Then::SizeDurable(sectors));
        }
    }
}
