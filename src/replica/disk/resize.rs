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
//! See also `metadata_move`, and `handshake` and `attach` for sizes on connect and attach.

use super::metadata_move::{Place, place};
use super::metadata_writer::Then;
use crate::control::refusal::{ConfigurationRefusal, StateRefusal};
use crate::model::ids::CommandId;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::model::units::{BLOCK_SECTORS, BlockIndex, SECTOR_BYTES, SectorRange};
use crate::replica::Resource;
use crate::replica::action::{Action, LogLevel};
use crate::replica::admin::refusal::Refusal;
use crate::replica::disk::attached::Disk;
use crate::replica::event::DeviceFacts;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::state::View;
use crate::replica::volume::Volume;
use crate::wire::framing::Features;
use crate::wire::packet::Sizes;

/// The first protocol version that supports `--assume-clean`.
const ASSUME_CLEAN_VERSION: u32 = 93;

/// The arguments of a resize command.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct Wanted {
    pub(in crate::replica) sectors: Option<u64>,
    pub(in crate::replica) assume_peer_has_space: bool,
    pub(in crate::replica) assume_clean: bool,
}

impl Wanted {
    /// The new size limit in sectors, rounded down to a block. 0 means none.
    fn limit(self) -> u64 {
        self.sectors.map_or(0, |sectors| sectors / BLOCK_SECTORS * BLOCK_SECTORS)
    }

    fn flags(self) -> u16 {
        let flag = |on, flag| if on { flag } else { 0 };
        flag(self.assume_peer_has_space, Sizes::FORCE) | flag(self.assume_clean, Sizes::NO_RESYNC)
    }
}

/// A resize command in progress.
#[derive(Debug)]
pub(in crate::replica) struct Resize {
    id: CommandId,
    wanted: Wanted,
    /// The new size may cut off the contents.
    force: bool,
    stage: Stage,
    /// For a shrink, the previous size limit.
    limit_before: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Measuring the local devices and moving the local metadata.
    Measuring,
    /// Waiting for this peer's P_SIZES.
    Asking(PeerIndex),
    /// Both nodes have changed their size, and the local change is being made durable.
    Settling,
}

/// A size change that applies in memory and is not durable yet.
#[derive(Debug)]
pub(in crate::replica) struct SizeChange {
    /// The durable size in sectors. I/O beyond it waits.
    before: u64,
    /// The peers to send P_SIZES to once the size is durable, each with its flags.
    tell: Vec<(PeerIndex, u16)>,
    /// The peer to resync the added space to once the size is durable.
    sync: Option<PeerIndex>,
}

impl Disk {
    /// The largest device that this disk can hold, in sectors.
    pub(in crate::replica) fn room(&self) -> u64 {
        let room = self.layout.usable_sectors.min(self.facts.data_bytes / SECTOR_BYTES);
        self.writer.moving.as_ref().map_or(room, |moving| moving.room)
    }
}

impl Volume {
    fn is_shrinking(&self, sectors: u64) -> bool {
        sectors < self.device_sectors
    }
}

/// The smaller of two limits, where 0 means no limit.
pub(in crate::replica) fn stricter(one: u64, other: u64) -> u64 {
    [one, other].into_iter().filter(|limit| *limit > 0).min().unwrap_or(0)
}

/// A resize requested by the local operator.
impl Resource {
    pub(in crate::replica) fn resize(&mut self, id: CommandId, volume: VolumeIndex, wanted: Wanted) {
        let force = self.volumes[volume].store.contents.forced_resize.take_if(|forced| *forced == id).is_some();
        if force && self.cuts_contents_of_new_disk(volume) {
            self.volumes[volume].store.contents.accept_size();
            // The volume has this size already, and no node may be Primary yet.
            if wanted.sectors.is_none_or(|sectors| sectors == self.volumes[volume].device_sectors) {
                return self.answer(id, Ok(()));
            }
        }
        if let Err(refusal) = self.may_resize(volume, wanted) {
            return self.answer(id, Err(refusal));
        }
        self.volumes[volume].backing.resize =
            Some(Resize { id, wanted, force, stage: Stage::Measuring, limit_before: None });
        self.measure(volume);
    }

    fn may_resize(&self, volume: VolumeIndex, wanted: Wanted) -> Result<(), Refusal> {
        use ConfigurationRefusal as C;
        let state = &self.volumes[volume];
        let (name, number) = (&self.settings.name, state.settings.number);
        let transient = |sentence: &str| Err(Refusal::state(StateRefusal::InTransientState, sentence));
        if state.backing.resize.is_some() || state.backing.size_change.is_some() {
            return transient("another resize is in progress; try again");
        }
        if state.backing.attach.is_some() || self.peers.indices().any(|peer| self.is_shaking_hands(peer)) {
            return transient("the disk is being attached, or compared with the peer's; try again");
        }
        if !state.has_disk() {
            let refusal = Refusal::configuration(C::NoDisk, format!("{}; volume {number}", C::NoDisk.text()));
            return Err(refusal.next(format!("attach {name}/{number}")));
        }
        if wanted.sectors.is_some_and(|_| wanted.limit() == 0) {
            let sentence = format!("a size of {} sectors is too small: the minimum is 8", wanted.sectors.unwrap_or(0));
            return Err(Refusal::configuration(C::InvalidRequest, sentence));
        }
        for peer in self.peers.indices() {
            let view = self.view(volume, peer);
            if view.conn > ConnectionState::Connected {
                let sentence = format!("{}; volume {number} is {}", C::ResizeDuringResync.text(), view.conn);
                return Err(
                    Refusal::configuration(C::ResizeDuringResync, sentence).next(format!("wait-sync {name}/{number}"))
                );
            }
            if self.is_secondary_counted_alone(peer) && !wanted.assume_clean {
                return transient("only the Secondary's copy is in sync; try again when both copies are");
            }
            if view.role == Role::Secondary && view.peer == Role::Secondary {
                let sentence = format!("{}; both nodes are Secondary", C::ResizeWithoutPrimary.text());
                return Err(Refusal::configuration(C::ResizeWithoutPrimary, sentence).next(format!("primary {name}")));
            }
            if view.conn == ConnectionState::Connected
                && wanted.assume_clean
                && self.version(peer) < ASSUME_CLEAN_VERSION
            {
                let code = C::AssumeCleanNeedsPeer;
                return Err(Refusal::configuration(code, code.text()));
            }
        }
        Ok(())
    }

    fn measure(&mut self, volume: VolumeIndex) {
        self.out.actions.push(Action::Measure { volume: volume.0 });
    }

    /// Continues the local operator's resize once the devices are measured and the metadata is in place.
    fn resize_here(&mut self, volume: VolumeIndex) {
        let Some(Resize { wanted, force, .. }) = self.volumes[volume].backing.resize else { return };
        // Check again: the state may have changed while the metadata moved.
        let resize = self.volumes[volume].backing.resize.take();
        let judged = self.may_resize(volume, wanted).and_then(|()| self.target_size(volume, wanted));
        let judged = judged.and_then(|sectors| match force {
            true => Ok(sectors),
            false => self.check_contents_for_resize(volume, sectors).map(|()| sectors),
        });
        self.volumes[volume].backing.resize = resize;
        let sectors = match judged {
            Ok(sectors) => sectors,
            Err(refusal) => return self.answer_resize(volume, Err(refusal)),
        };
        let peer = self.peers.indices().find(|peer| self.view(volume, *peer).conn == ConnectionState::Connected);
        let state = &mut self.volumes[volume];
        let limit_before = state.is_shrinking(sectors).then_some(state.backing.user_sectors);
        if let Some(resize) = state.backing.resize.as_mut() {
            resize.limit_before = limit_before;
        }
        (state.backing.user_sectors, state.backing.unanswered_shrink) = (wanted.limit(), None);
        state.backing.limit_before_shrink = None;
        let shrinks_first = self.volumes[volume].is_shrinking(sectors) && self.role == Role::Primary;
        if peer.is_none() || shrinks_first {
            self.set_size(volume, sectors, !wanted.assume_clean);
        }
        let Some(peer) = peer else { return self.settle_resize(volume) };
        self.set_resize_stage(volume, Stage::Asking(peer));
        self.send_uuids(volume, peer);
        let flags = wanted.flags() | self.contents_checked_flag(volume, peer, force);
        self.send_sizes(volume, peer, Some(0), flags);
    }

    /// The new size in sectors as far as this node can determine it, or why the resize is refused.
    fn target_size(&self, volume: VolumeIndex, wanted: Wanted) -> Result<u64, Refusal> {
        use ConfigurationRefusal as C;
        let state = &self.volumes[volume];
        let disk = state.disk.as_ref().expect("seen");
        let (room, limit) = (disk.room(), wanted.limit());
        let number = state.settings.number;
        let is_short_of_bitmap = disk.layout.usable_sectors < disk.facts.data_bytes / SECTOR_BYTES
            && disk.layout.placement != crate::metadata::layout::Placement::Internal;
        if limit > room && is_short_of_bitmap || limit == 0 && is_short_of_bitmap && room <= state.device_sectors {
            let sentence = format!(
                "the external metadata of volume {number} has room for the bitmap of {room} sectors; the disk has {}",
                disk.facts.data_bytes / SECTOR_BYTES
            );
            return Err(Refusal::configuration(C::MetaDiskTooSmall, sentence));
        }
        if limit > room {
            let sentence = format!("volume {number} cannot have {limit} sectors: its disk has room for {room}");
            return Err(Refusal::configuration(C::DiskTooSmall, sentence));
        }
        let sectors = if limit == 0 { room } else { limit };
        if sectors < state.device_sectors && limit == 0 {
            let sentence = format!("{}; its disk has room for {room} sectors", C::ImplicitShrink.text());
            return Err(Refusal::configuration(C::ImplicitShrink, sentence));
        }
        for peer in self.peers.indices() {
            let (view, name) = (self.view(volume, peer), &self.peers[peer].settings.name);
            let grows = sectors > state.device_sectors;
            if view.conn == ConnectionState::Connected && view.pdsk < DiskState::Inconsistent {
                return Err(self.needs_peer_disk(volume, peer));
            }
            if view.conn < ConnectionState::Connected && grows && !wanted.assume_peer_has_space {
                let sentence = format!(
                    "{name} is not connected, so it is unknown whether it has room for {sectors} sectors (if it \
                     has, use --assume-peer-has-space)"
                );
                return Err(
                    Refusal::configuration(C::InvalidRequest, sentence).next(format!("connect {}", self.settings.name))
                );
            }
        }
        Ok(sectors)
    }

    fn set_resize_stage(&mut self, volume: VolumeIndex, stage: Stage) {
        if let Some(resize) = self.volumes[volume].backing.resize.as_mut() {
            resize.stage = stage;
        }
    }

    /// Replies to the resize command once the local size is durable. Both nodes have changed their size by now.
    fn settle_resize(&mut self, volume: VolumeIndex) {
        self.set_resize_stage(volume, Stage::Settling);
        if self.volumes[volume].backing.size_change.is_none() {
            self.conclude_resize(volume);
        }
    }

    fn conclude_resize(&mut self, volume: VolumeIndex) {
        let state = &self.volumes[volume];
        let Some(Resize { wanted, stage: Stage::Settling, .. }) = state.backing.resize else { return };
        let (limit, size) = (wanted.limit(), state.device_sectors);
        let room = state.disk.as_ref().map_or(size, Disk::room);
        let wish = if limit == 0 { room } else { limit };
        let result = if size == wish {
            Ok(())
        } else {
            let peers: Vec<_> = self.peers.iter().map(|peer| peer.settings.name.as_str()).collect();
            let sentence = format!(
                "volume {} has {size} sectors, not {wish}: {} has no room for more",
                state.settings.number,
                peers.join(", ")
            );
            let refusal = Refusal::configuration(ConfigurationRefusal::DiskTooSmall, sentence);
            Err(refusal.next(format!("resize {}    (after growing the peer's disk)", self.settings.name)))
        };
        self.answer_resize(volume, result);
    }

    fn answer_resize(&mut self, volume: VolumeIndex, result: Result<(), Refusal>) {
        if let Some(resize) = self.volumes[volume].backing.resize.take() {
            self.answer(resize.id, result);
        }
    }

    /// Aborts resizes after a disconnect, when the peer's outcome is unknown. If the peer has grown, this node follows
    /// at the next handshake. A handshake never shrinks a good disk unasked, so a lowered limit is reverted: it applies
    /// if the peer has it, and otherwise a Primary that has shrunk grows again.
    pub(in crate::replica) fn give_up_resizes(&mut self, peer: PeerIndex) {
        for volume in self.volumes.indices() {
            let state = &mut self.volumes[volume];
            state.backing.capacity_requests.retain(|(asker, _)| *asker != peer);
            if let Some(limit) = state.backing.limit_before_shrink.take() {
                // The requester may have missed the reply, and may write beyond the new size before it is back.
                state.backing.user_sectors = limit;
            }
            if let Some(change) = state.backing.size_change.as_mut() {
                change.tell.retain(|(asker, _)| *asker != peer);
                change.sync = change.sync.filter(|target| *target != peer);
            }
            if state.backing.resize.as_ref().is_some_and(|resize| resize.stage == Stage::Asking(peer)) {
                let asked = state.backing.user_sectors;
                let resize = state.backing.resize.as_ref().filter(|resize| resize.wanted.limit() == asked);
                let limit_before = resize.and_then(|resize| resize.limit_before);
                if let Some(limit) = limit_before {
                    state.backing.user_sectors = limit;
                    state.backing.unanswered_shrink = (self.role != Role::Primary).then_some(asked);
                }
                let sentence = match asked {
                    _ if limit_before.is_some() => {
                        "the connection was lost during the resize; the volume may keep its size, so try again \
                         after it reconnects"
                    }
                    0 => {
                        "the connection was lost during the resize; the nodes will agree on the size when they \
                         reconnect"
                    }
                    _ => {
                        "the connection was lost during the resize; set the same size on both nodes, then connect \
                         them"
                    }
                };
                self.answer_resize(volume, Err(Refusal::state(StateRefusal::NeedConnection, sentence)));
            }
        }
    }

    /// Fails a resize because the peer lost its disk before reporting its capacity.
    pub(in crate::replica) fn peer_lacks_disk_to_resize(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if self.volumes[volume].backing.resize.as_ref().is_some_and(|resize| resize.stage == Stage::Asking(peer)) {
            self.answer_resize(volume, Err(self.needs_peer_disk(volume, peer)));
        }
    }

    fn needs_peer_disk(&self, volume: VolumeIndex, peer: PeerIndex) -> Refusal {
        let (name, number) = (&self.peers[peer].settings.name, self.volumes[volume].settings.number);
        let sentence = format!("{name} has no disk for volume {number}, so its maximum size is unknown");
        Refusal::configuration(ConfigurationRefusal::InvalidRequest, sentence)
            .next(format!("attach {}/{number}    (on {name})", self.settings.name))
    }

    /// Aborts any resize of a volume whose disk is gone.
    pub(in crate::replica) fn abandon_resize(&mut self, volume: VolumeIndex) {
        let state = &mut self.volumes[volume];
        state.backing.capacity_requests.clear();
        state.backing.size_change = None;
        state.backing.unanswered_shrink = None;
        self.answer_resize(volume, Err(StateRefusal::IsDiskless.into()));
    }
}

/// Moving the metadata for a resize.
impl Resource {
    pub(in crate::replica) fn on_measured(&mut self, volume: VolumeIndex, data_bytes: u64, metadata_bytes: u64) {
        let Some(disk) = self.volumes[volume].disk.as_ref().filter(|_| self.volumes[volume].has_disk()) else {
            return;
        };
        if disk.writer.moving.is_some() {
            // The end of the running move continues all waiting requests.
            return;
        }
        let facts = DeviceFacts { data_bytes, metadata_bytes, ..disk.facts };
        match place(disk, facts) {
            Ok(Place::Moves(layout)) => self.begin_move(volume, facts, layout),
            Ok(Place::Stays(layout)) => {
                self.stay_in_place(volume, facts, layout);
                self.place_is_settled(volume);
            }
            Err(refusal) => self.place_is_refused(volume, refusal),
        }
    }

    pub(in crate::replica) fn stay_in_place(
        &mut self,
        volume: VolumeIndex,
        facts: DeviceFacts,
        layout: crate::metadata::layout::Layout,
    ) {
        let Some(disk) = self.volumes[volume].disk.as_mut() else { return };
        disk.facts = facts;
        if disk.layout != layout {
            disk.layout = layout;
            disk.superblock.move_to(&layout);
            self.superblock_changed(volume);
        }
    }

    /// Continues the attach, peer requests or local resize that waited for the metadata to be in place.
    pub(in crate::replica) fn place_is_settled(&mut self, volume: VolumeIndex) {
        if self.volumes[volume].backing.attach.is_some() {
            return self.settle_place(volume);
        }
        for (peer, flags) in std::mem::take(&mut self.volumes[volume].backing.capacity_requests) {
            self.answer_for_room(volume, peer, flags);
        }
        if self.volumes[volume].backing.resize.as_ref().is_some_and(|resize| resize.stage == Stage::Measuring) {
            self.resize_here(volume);
        }
    }

    /// Handles metadata that cannot move, so the disk's capacity is unchanged: fails the attach or local resize, and
    /// replies to peers.
    pub(in crate::replica) fn place_is_refused(&mut self, volume: VolumeIndex, refusal: Refusal) {
        if self.volumes[volume].backing.attach.is_some() {
            return self.refuse_place(volume, refusal);
        }
        let number = self.volumes[volume].settings.number;
        self.log(LogLevel::Warn, format!("volume {number}: no resize: {}", refusal.sentence));
        for (peer, flags) in std::mem::take(&mut self.volumes[volume].backing.capacity_requests) {
            self.answer_for_room(volume, peer, flags);
        }
        if self.volumes[volume].backing.resize.as_ref().is_some_and(|resize| resize.stage == Stage::Measuring) {
            self.answer_resize(volume, Err(refusal));
        }
    }
}

/// Size changes received from a connected peer.
impl Resource {
    /// Handles P_SIZES from a connected peer while this node has a disk. The caller has already stored the packet.
    pub(in crate::replica) fn on_new_sizes(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: &Sizes) {
        let stage = self.volumes[volume].backing.resize.as_ref().map(|resize| resize.stage);
        let asks = theirs.c_size == 0;
        let is_answer = stage == Some(Stage::Asking(peer)) && !asks;
        let holds_flag = self.peers[peer].link().is_some_and(|link| link.resolve);
        let follows = asks || is_answer || theirs.c_size != self.volumes[volume].device_sectors;
        if let Some(reason) = self.reason_to_refuse_peer_size(volume, theirs).filter(|_| follows && theirs.d_size > 0) {
            return self.stand_alone(peer, &reason);
        }
        let wish = self.volumes[volume].backing.user_sectors;
        if theirs.c_size == self.volumes[volume].device_sectors {
            self.volumes[volume].backing.limit_before_shrink = None;
        }
        // If both operators resize at once, the size from the node with the conflict flag wins.
        if follows && !(asks && stage == Some(Stage::Asking(peer)) && holds_flag) && theirs.d_size > 0 {
            self.volumes[volume].backing.user_sectors = theirs.u_size;
        }
        if follows && theirs.d_size > 0 && self.volumes[volume].has_disk() {
            let most = if asks { u64::MAX } else { theirs.c_size };
            let before = self.volumes[volume].device_sectors;
            self.follow_peer(volume, peer, theirs.flags, most);
            if asks && self.volumes[volume].device_sectors < before && self.has_feature(peer, Features::LAST_DISK) {
                self.volumes[volume].backing.limit_before_shrink.get_or_insert(wish);
            }
            if self.peers[peer].link().is_none() {
                self.volumes[volume].backing.user_sectors = wish;
                return;
            }
        }
        if is_answer {
            let shrinks =
                self.volumes[volume].backing.resize.as_ref().is_some_and(|resize| resize.limit_before.is_some());
            if shrinks && self.has_feature(peer, Features::LAST_DISK) {
                // Without this confirmation the peer takes its new limit back when the connection ends.
                self.tell_size(volume, peer, 0);
            }
            return self.settle_resize(volume);
        }
        if asks {
            self.volumes[volume].backing.capacity_requests.push((peer, theirs.flags));
            self.measure(volume);
        } else if theirs.c_size != self.volumes[volume].device_sectors {
            self.tell_size(volume, peer, theirs.flags);
        }
    }

    /// Resizes to the largest size that both disks and all limits allow, or ends the connection if that is not possible
    /// now.
    fn follow_peer(&mut self, volume: VolumeIndex, peer: PeerIndex, flags: u16, most: u64) {
        let state = &self.volumes[volume];
        let Some(disk) = state.disk.as_ref() else { return };
        let theirs = self.peers[peer].volumes[volume].connection.sizes.as_ref().map_or(0, |sizes| sizes.d_size);
        if theirs == 0 || state.device_sectors == 0 {
            return;
        }
        let (user, device) = (state.backing.user_sectors, state.device_sectors);
        let both = disk.room().min(theirs);
        let sectors = stricter(both, user).min(most);
        let valuable = state.disk_state >= DiskState::Outdated;
        if valuable && sectors < device && sectors != user {
            // The peer is attaching a smaller disk, which is refused. The device keeps its size.
            return;
        }
        if sectors != device && self.peers.iter().any(|peer| peer.volumes[volume].resync.exchange.is_some()) {
            // No node resizes at this point, and a bitmap that changes length midway is meaningless.
            let reason = format!("the size changed ({device} -> {sectors} sectors) during the bitmap exchange");
            return self.lose_connection(peer, ConnectionState::ProtocolError, &reason);
        }
        if sectors > device && self.view(volume, peer).conn.is_syncing() {
            // The peer considers the resync finished and waits for one of the added space, which would never start.
            let reason = format!("the size changed ({device} -> {sectors} sectors) during a resync");
            return self.lose_connection(peer, ConnectionState::NetworkFailure, &reason);
        }
        self.set_size(volume, sectors, flags & Sizes::NO_RESYNC == 0);
        if sectors > device {
            self.plan_sync_of_added(volume, peer, flags);
        } else if sectors < device && self.view(volume, peer).conn > ConnectionState::Connected {
            let reason = format!("the size changed ({device} -> {sectors} sectors) during a resync or verify");
            self.lose_connection(peer, ConnectionState::NetworkFailure, &reason);
        }
    }

    fn answer_for_room(&mut self, volume: VolumeIndex, peer: PeerIndex, flags: u16) {
        if self.view(volume, peer).conn < ConnectionState::Connected {
            return;
        }
        self.follow_peer(volume, peer, flags, u64::MAX);
        self.tell_size(volume, peer, flags);
    }

    /// Sends the local size to the peer once it is durable.
    fn tell_size(&mut self, volume: VolumeIndex, peer: PeerIndex, flags: u16) {
        match self.volumes[volume].backing.size_change.as_mut() {
            Some(change) => change.tell.push((peer, flags)),
            None => self.send_sizes(volume, peer, None, flags),
        }
    }

    /// Chooses the source for the resync of added space. The target enters WFSyncUUID at once, since the resync UUID
    /// may arrive at any time.
    fn plan_sync_of_added(&mut self, volume: VolumeIndex, peer: PeerIndex, flags: u16) {
        let view = self.view(volume, peer);
        if view.conn != ConnectionState::Connected {
            return;
        }
        let number = self.volumes[volume].settings.number;
        if flags & Sizes::NO_RESYNC != 0 {
            let sentence = format!("volume {number}: the added space is not resynced (--assume-clean)");
            return self.log(LogLevel::Info, sentence);
        }
        let resolve = self.peers[peer].link().is_some_and(|link| link.resolve);
        let is_source = if view.role == view.peer { resolve } else { view.role == Role::Primary };
        let has_contents =
            |disk| (DiskState::Inconsistent..=DiskState::UpToDate).contains(&disk) && disk != DiskState::Unknown;
        if is_source && view.disk == DiskState::UpToDate && has_contents(view.pdsk) {
            if let Some(change) = self.volumes[volume].backing.size_change.as_mut() {
                change.sync = Some(peer);
            }
        } else if !is_source && view.pdsk == DiskState::UpToDate && has_contents(view.disk) {
            if view.disk != DiskState::UpToDate && !self.has_feature(peer, Features::WORDS) {
                // Kernel DRBD does not report what it wrote without this node. A shimai peer reconnects instead.
                self.set_all_bits(volume, peer);
            }
            self.peers[peer].volumes[volume].resync.sync_added = true;
            self.change_fact(volume, peer, View { conn: ConnectionState::WfSyncUuid, ..view });
        }
    }
}

/// Applying a new size.
impl Resource {
    /// Sets the device's size in memory and starts making it durable. If `differs`, added space is marked out of sync.
    pub(in crate::replica) fn set_size(&mut self, volume: VolumeIndex, sectors: u64, differs: bool) {
        let state = &mut self.volumes[volume];
        let before = state.device_sectors;
        if sectors == before || sectors == 0 {
            return;
        }
        state.device_sectors = sectors;
        state.checkpoints.limit(sectors);
        let number = state.settings.number;
        self.log(LogLevel::Info, format!("volume {number}: size {before} -> {sectors} sectors"));
        self.set_size_of_disk(volume, sectors, differs);
    }

    /// Applies a new device size to the disk's bitmap and superblock.
    pub(in crate::replica) fn set_size_of_disk(&mut self, volume: VolumeIndex, sectors: u64, differs: bool) {
        let state = &mut self.volumes[volume];
        let Some(disk) = state.disk.as_mut() else { return };
        let durable = disk.superblock.effective_size_sectors;
        let known = state.backing.size_change.as_ref().map_or(durable, |change| change.before);
        let tell = state.backing.size_change.take().map(|change| (change.tell, change.sync));
        let (tell, sync) = tell.unwrap_or_default();
        let old_end = disk.bitmap.blocks() * BLOCK_SECTORS;
        disk.bitmap.resize(sectors.div_ceil(BLOCK_SECTORS), differs);
        if differs && durable % BLOCK_SECTORS != 0 && sectors > durable && durable < old_end {
            // The last block was partial, so it has grown too.
            let last = durable / BLOCK_SECTORS;
            disk.bitmap.set_everywhere(BlockIndex(last), BlockIndex(last + 1), None);
        }
        let before = known.min(sectors);
        state.backing.size_change = Some(SizeChange { before, tell, sync });
        if sectors > durable {
            state.after_pages(Then::SizePages(sectors));
        } else {
            disk.superblock.effective_size_sectors = sectors;
            self.after_superblock(volume, Then::SizeDurable(sectors));
        }
        self.out.needs_another_pass = true;
    }

    pub(in crate::replica) fn size_pages_are_out(&mut self, volume: VolumeIndex, sectors: u64) {
        if self.volumes[volume].device_sectors != sectors {
            // The size has changed again, and that change has its own continuation.
            return;
        }
        if let Some(disk) = self.volumes[volume].disk.as_mut() {
            disk.superblock.effective_size_sectors = sectors;
            self.after_superblock(volume, Then::SizeDurable(sectors));
        }
    }

    pub(in crate::replica) fn size_is_durable(&mut self, volume: VolumeIndex, sectors: u64) {
        if self.volumes[volume].device_sectors != sectors {
            return;
        }
        let Some(SizeChange { tell, sync, .. }) = self.volumes[volume].backing.size_change.take() else { return };
        self.open_peer_write_gate(volume);
        for (peer, flags) in tell {
            if self.view(volume, peer).conn >= ConnectionState::Connected {
                self.send_sizes(volume, peer, None, flags);
            }
        }
        // A full resync may have begun meanwhile, which includes the added space.
        if let Some(peer) = sync.filter(|peer| self.view(volume, *peer).conn == ConnectionState::Connected) {
            self.peers[peer].volumes[volume].resync.sync_added = true;
            self.begin_source(volume, peer);
        }
        self.conclude_resize(volume);
    }

    /// True if a volume waits for the peer to start the resync of added space.
    pub(in crate::replica) fn waits_for_added(&self, peer: PeerIndex) -> bool {
        self.peers[peer].volumes.iter().any(|at| at.resync.sync_added && at.conn == ConnectionState::WfSyncUuid)
    }

    /// Reconnects after a promotion if a volume waits for the resync of added space. A peer that sees the new role
    /// before it grows would expect this node to be the source.
    pub(in crate::replica) fn stop_waiting_for_added(&mut self, peer: PeerIndex) {
        if self.waits_for_added(peer) {
            self.part_to_rejoin(peer, "this node's role changed while a volume was growing");
        }
    }

    /// True if a resync of added space is about to start, although the state is still Connected.
    pub(in crate::replica) fn is_to_sync_added(&self, volume: VolumeIndex, peer: PeerIndex) -> bool {
        let change = self.volumes[volume].backing.size_change.as_ref();
        self.peers[peer].volumes[volume].resync.sync_added || change.is_some_and(|change| change.sync == Some(peer))
    }

    /// True if the range extends beyond the durable size while a resize is being written.
    pub(in crate::replica) fn is_beyond_durable_end(&self, volume: VolumeIndex, range: SectorRange) -> bool {
        self.volumes[volume].backing.size_change.as_ref().is_some_and(|change| range.end().0 > change.before)
    }
}
