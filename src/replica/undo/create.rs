//! Creates an undo snapshot: opens its store, copies the differing blocks, and seals it. `snapshot` shows the stages.

use shimai_generation::{Strategy, Tuple};
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::NodeId;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState};
use shimai_model::units::BlockIndex;

use super::context::{Context, Outcome};
use super::copy::{Copies, RUN_BLOCKS_MAX};
use super::snapshot::{DiskMark, Live, SnapshotFacts, Snapshots, StoreOperation, WriteQueue};
use super::store::{StoreError, StoreStep};
use crate::action::{Area, DiskOperation, LogLevel};
use crate::disk::io::Pending;
use crate::event::DiskError;
use crate::index::PeerIndex;

/// The progress of a new snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Opening,
    /// Waiting for disk writes in flight to finish. The image is the disk at the end of this stage.
    Draining,
    /// Copying. Every differing block before this one has been requested.
    Copying(u64),
    /// Waiting for the requested copies. Writes request no more, so that this stage ends under any load.
    Finishing,
    /// Flushing the disk. Blocks that were not copied are part of the image, and must not be lost with the cache.
    Flushing,
    Sealing,
}

/// The operation that waits for a new snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// A resync with a bitmap exchange. No writes arrive until the local bitmap is sent.
    Resync,
    /// A resync without a bitmap exchange. Applications wait for it, so blocks are copied only as they are overwritten.
    OnlineResync,
    /// An online repair. The marked blocks are copied beforehand, and the repair fails if they cannot be.
    Repair,
    /// Work that polls [`Snapshots::poll_creation`], and drops the draft if it ends. The blocks that are marked for the
    /// node are copied beforehand.
    Polled(Option<NodeId>),
}

/// The description of a snapshot to create.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) purpose: Purpose,
    /// True if the snapshot is only for blocks that a verify found to differ, and not for writes of this node.
    pub(crate) is_for_differences: bool,
    pub(crate) peer: PeerIndex,
    pub(crate) peer_name: String,
    pub(crate) own: Tuple,
    pub(crate) peer_generation: GenerationId,
    /// The number of changed blocks that this node sent in the handshake.
    pub(crate) sent_changed_blocks: Option<u64>,
}

/// The state of the resource on which a new snapshot's next stage depends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The connection state with the snapshot's peer.
    pub(crate) conn: ConnectionState,
    pub(crate) repair_waits: bool,
    /// The number of data writes in flight or held. Needed only if [`Snapshots::is_draining`].
    pub(crate) data_writes: usize,
}

/// An undo snapshot in creation.
#[derive(Debug)]
pub(super) struct Draft {
    pub(super) number: u64,
    peer: PeerIndex,
    purpose: Purpose,
    pub(super) sectors: u64,
    stage: Stage,
    pub(super) mark: DiskMark,
    pub(super) copies: Copies,
    /// True if the disk was invalidated, so every bit is set and the bitmap does not show what differs.
    is_invalidated: bool,
    is_for_differences: bool,
    /// Writes that would change the image of a repair's snapshot.
    pub(super) held: WriteQueue,
}

/// True if the resync target loses writes of its own: in a split brain, or if it has the newer data and was
/// invalidated. Where the bitmaps prove nothing, it is assumed to have some. A target with the older generation has
/// none; its bits remain from an earlier resync as source.
pub(crate) fn discards(strategy: Strategy, own: &Tuple) -> bool {
    match strategy {
        Strategy::SplitBrain => true,
        Strategy::SplitBrainRecoverable => own.changed_blocks > 0,
        Strategy::SourceBitmap | Strategy::SourceFull => own.changed_blocks > 0 && !own.bitmap.is_none(),
        _ => false,
    }
}

impl Draft {
    /// True if a resync must not start without this snapshot. A verify's differences are no reason to refuse one: an
    /// ordinary reconnect would then leave every new write on one disk.
    pub(super) fn is_required(&self) -> bool {
        !self.is_invalidated && !self.is_for_differences
    }

    /// True if a write to blocks `first..end` must wait, because it would change the image of a repair's snapshot.
    /// Requests their copies if the stage allows; otherwise the write waits for the seal.
    pub(super) fn must_hold(&mut self, first: u64, end: u64) -> bool {
        match self.stage {
            _ if matches!(self.purpose, Purpose::Resync | Purpose::OnlineResync) => false,
            Stage::Opening => false,
            Stage::Draining => true,
            Stage::Copying(_) => {
                self.copies.request(first, end);
                !self.copies.has_all(first, end)
            }
            Stage::Finishing | Stage::Flushing | Stage::Sealing => !self.copies.has_all(first, end),
        }
    }

    fn is_awaited(&self, progress: Progress) -> bool {
        match self.purpose {
            Purpose::Resync => progress.conn == ConnectionState::WfBitMapT,
            Purpose::OnlineResync => matches!(progress.conn, ConnectionState::WfSyncUuid | ConnectionState::Behind),
            Purpose::Repair => progress.repair_waits,
            Purpose::Polled(_) => true,
        }
    }

    fn advance(&mut self, context: &mut Context<'_>, data_writes: usize) {
        match self.stage {
            Stage::Draining if data_writes <= self.held.len() => self.copy_from(context, 0),
            Stage::Copying(cursor) => self.copy_from(context, cursor),
            Stage::Opening | Stage::Draining | Stage::Finishing | Stage::Flushing | Stage::Sealing => {}
        }
        if self.stage == Stage::Finishing && self.copies.is_idle() {
            self.flush(context);
        }
    }

    /// Requests copies of more differing blocks, and moves on to `Finishing` once all are requested.
    fn copy_from(&mut self, context: &Context<'_>, mut cursor: u64) {
        let (Some(disk), Some(source)) = (context.disk.attached.as_ref(), context.source) else { return };

        let differing = match self.purpose {
            Purpose::OnlineResync => [None, None],
            Purpose::Polled(node) => [node.and_then(|node| Some((&disk.bitmap, disk.try_slot(node.index())?))), None],
            _ if self.is_invalidated => [disk.before_invalidation.as_ref().map(|before| (before, 0)), None],
            // Either bitmap may also cover the extents of a crash or an added area. Copying on write needs space only for
            // the blocks that the resync changes.
            Purpose::Resync if self.is_for_differences => [None, None],
            Purpose::Resync | Purpose::Repair => {
                [Some((&disk.bitmap, disk.slot(source.node_id.index()))), source.bitmap.map(|bits| (bits, 0))]
            }
        };
        // The next run of blocks that is set in either bitmap.
        let next = |cursor: u64| {
            let firsts = differing.iter().flatten().filter_map(|(bits, slot)| {
                let first = bits.next_set(*slot, BlockIndex(cursor))?;
                Some((first.0, bits.next_clear(*slot, first).map_or(bits.blocks(), |end| end.0)))
            });
            firsts.min()
        };
        while self.copies.wants_more()
            && let Some((first, end)) = next(cursor)
        {
            cursor = end.min(first + RUN_BLOCKS_MAX);
            self.copies.request(first, cursor);
        }
        self.stage = if next(cursor).is_some() { Stage::Copying(cursor) } else { Stage::Finishing };
    }

    fn flush(&mut self, context: &mut Context<'_>) {
        self.stage = Stage::Flushing;
        let pending = Pending::SnapshotFlush(context.disk.volume, self.number);
        context.disk.submit_direct(context.out, pending, DiskOperation::Flush { area: Area::Data });
    }
}

impl Snapshots {
    /// The peer for whose resync or repair a snapshot is in creation.
    pub(crate) fn draft_peer(&self) -> Option<PeerIndex> {
        self.draft.as_ref().map(|draft| draft.peer)
    }

    /// True if a snapshot with this purpose is in creation.
    pub(crate) fn is_creating(&self, purpose: Purpose) -> bool {
        self.draft.as_ref().is_some_and(|draft| draft.purpose == purpose)
    }

    /// True if the snapshot in creation may be waiting for data writes to end.
    pub(crate) fn is_draining(&self) -> bool {
        self.draft.as_ref().is_some_and(|draft| draft.stage == Stage::Draining)
    }

    /// Starts a new snapshot, in place of any that is in creation.
    pub(crate) fn create(&mut self, context: &mut Context<'_>, request: Request) {
        let Request { purpose, is_for_differences, peer, own, .. } = request;
        let Some(disk) = context.disk.attached.as_ref() else { return };
        let sectors = context.disk.sectors;
        let mark = DiskMark::of(&disk.superblock);
        let changed_blocks =
            request.sent_changed_blocks.filter(|_| purpose == Purpose::Resync).unwrap_or(own.changed_blocks);
        // A disk that is Inconsistent from a passed-on I/O error may hold good writes, which its bits identify. After a
        // restart, an invalidated disk is recognized by having all bits set.
        let is_invalidated = context.disk.state == DiskState::Inconsistent
            && (disk.before_invalidation.is_some() || changed_blocks >= disk.bitmap.blocks());
        let before = disk.before_invalidation.as_ref().filter(|_| is_invalidated).map(|before| before.count(0));
        let facts = SnapshotFacts {
            sectors,
            generation: own.current,
            parent: own.bitmap,
            peer_generation: request.peer_generation,
            peer: request.peer_name,
            changed_blocks: before.unwrap_or(changed_blocks),
        };
        self.drop_draft(context);
        self.last_number += 1;
        self.failure = None;
        let number = self.last_number;
        let stage = Stage::Opening;
        let copies = Copies::new(sectors);
        self.draft = Some(Draft {
            number,
            peer,
            purpose,
            sectors,
            stage,
            mark,
            copies,
            is_invalidated,
            is_for_differences,
            held: Vec::new(),
        });
        let volume_number = context.disk.settings.number;
        context.out.log(
            LogLevel::Info,
            format!(
                "volume {volume_number}: saving the blocks that the resync will overwrite in undo snapshot {number}"
            ),
        );
        context.store(number, StoreStep::Begin, StoreOperation::Begin(facts));
    }

    /// The result of the last [`Self::create`]. `None` until there is one.
    pub(crate) fn poll_creation(&mut self) -> Option<Result<(), StoreError>> {
        if self.draft.is_some() {
            return None;
        }
        Some(if self.live_mut(self.last_number).is_some() { Ok(()) } else { Err(self.take_failure()) })
    }

    pub(super) fn on_opened(&mut self, number: u64) {
        if let Some(draft) = self.draft_mut(number) {
            draft.stage = Stage::Draining;
        }
    }

    /// Advances the snapshot in creation as far as possible, or drops it if nothing waits for it any more.
    pub(crate) fn advance(&mut self, context: &mut Context<'_>, progress: Progress) {
        let Some(draft) = self.draft.as_mut() else { return };
        if context.disk.usable().is_some() && draft.is_awaited(progress) {
            return draft.advance(context, progress.data_writes);
        }
        let number = context.disk.settings.number;
        context
            .out
            .log(LogLevel::Info, format!("volume {number}: nothing was discarded, so no undo snapshot is needed"));
        self.drop_draft(context);
    }

    /// Seals the snapshot after its disk flush. The caller then handles an error as that of any flush.
    pub(crate) fn on_flushed(
        &mut self,
        context: &mut Context<'_>,
        number: u64,
        result: &Result<(), DiskError>,
    ) -> Outcome {
        let Some(draft) = self.draft_mut(number) else { return Outcome::Continue };
        if let Err(error) = result {
            return self.fail_draft(context, &error.to_string());
        }
        draft.stage = Stage::Sealing;
        context.store(number, StoreStep::Seal, StoreOperation::Seal(draft.mark));
        Outcome::Continue
    }

    /// Makes a sealed snapshot the live one. It is durable, so the local data may now be discarded.
    pub(super) fn on_sealed(&mut self, context: &mut Context<'_>, number: u64) -> Outcome {
        let Some(draft) = self.draft.take_if(|draft| draft.number == number) else { return Outcome::Continue };
        let Draft { peer, purpose, sectors, mark, copies, held, .. } = draft;
        let kib = copies.saved_blocks() * 4;
        if let Some(old) = self.live.replace(Live::new(number, sectors, (vec![mark], mark), copies)) {
            debug_assert!(
                old.held.is_empty() || purpose != Purpose::Resync,
                "no write is under way while a snapshot is made"
            );
            self.resubmit(context, old.held.into_iter().map(|held| (held.ticket, held.operation)));
            context.out.log(LogLevel::Warn, format!("snapshot {} was replaced by a newer one", old.number));
            // No need to wait: if the old store is found again, so is the newer one.
            context.remove_store(old.number);
        }
        self.resubmit(context, held);
        let volume_number = context.disk.settings.number;
        context.out.log(
            LogLevel::Info,
            format!("volume {volume_number}: snapshot {number} is complete, {kib} KiB were copied"),
        );
        Outcome::Proceed(peer, purpose)
    }

    /// Handles a snapshot that cannot be completed. A repair fails, and a resync that requires it is refused, so that
    /// nothing is discarded.
    pub(super) fn fail_draft(&mut self, context: &mut Context<'_>, reason: &str) -> Outcome {
        let Some(draft) = self.draft.as_ref() else { return Outcome::Continue };
        let peer = draft.peer;
        let purpose = draft.purpose;
        let is_required = draft.is_required();
        if let Purpose::Polled(_) = purpose {
            self.failure = Some(StoreError(reason.to_owned()));
            self.drop_draft(context);
            return Outcome::Continue;
        }
        if purpose == Purpose::Repair {
            self.drop_draft(context);
            return Outcome::FailRepair(reason.to_owned());
        }
        if !is_required {
            return self.skip_draft(context, reason);
        }
        self.drop_draft(context);
        let name = context.resource_name;
        let number = context.disk.settings.number;
        let message = format!(
            "volume {number}: cannot save the writes of this node that the resync would discard: {reason}. Nothing \
             was discarded. Free space in the state directory and connect again, or discard them permanently: \
             shimai connect --discard-my-data --no-undo {name}",
            name = shell::quote(name)
        );
        context.out.log(LogLevel::Error, message.clone());
        Outcome::RefuseResync(peer, message)
    }

    /// Lets the resync proceed without a snapshot, as after an `invalidate`, where the operator wants the peer's data
    /// regardless.
    fn skip_draft(&mut self, context: &mut Context<'_>, reason: &str) -> Outcome {
        let Some(&Draft { peer, purpose, is_for_differences, .. }) = self.draft.as_ref() else {
            return Outcome::Continue;
        };
        self.drop_draft(context);
        let number = context.disk.settings.number;
        let message = if is_for_differences {
            format!("volume {number}: the resync overwrites the blocks that differ without saving them: {reason}")
        } else {
            format!(
                "volume {number}: the data that the resync of the invalidated disk overwrites is not saved, and \
                 cannot be recovered: {reason}"
            )
        };
        context.out.log(LogLevel::Warn, message);
        Outcome::Proceed(peer, purpose)
    }

    pub(crate) fn drop_draft(&mut self, context: &mut Context<'_>) {
        if let Some(draft) = self.draft.take() {
            context.remove_store(draft.number);
            self.resubmit(context, draft.held);
        }
    }
}
