//! The local operator's `resize` command: its checks, its stages and its reply.

use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_metadata::layout::Placement;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::ids::CommandId;
use shimai_model::shell;
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::units::{BLOCK_SECTORS, SECTOR_BYTES};
use shimai_wire::packet::Sizes;

use super::measure;
use super::zeroing::ZEROED;
use crate::admin::refusal::Refusal;
use crate::disk::attached::Disk;
use crate::disk::context::{Context, Outcome};
use crate::disk::state::Backing;
use crate::index::PeerIndex;
use crate::output::Output;

/// The first protocol version that supports `--assume-clean`.
const ASSUME_CLEAN_VERSION: u32 = 93;

/// The arguments of a resize command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ResizeOptions {
    pub(crate) sectors: Option<u64>,
    pub(crate) assume_peer_has_space: bool,
    pub(crate) assume_clean: bool,
    /// The new size may cut off the contents.
    pub(crate) force: bool,
}

impl ResizeOptions {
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
pub(super) struct Resize {
    id: CommandId,
    options: ResizeOptions,
    stage: Stage,
    /// For a shrink, the previous size limit.
    limit_before: Option<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Measuring the local devices and moving the local metadata.
    Measuring,
    /// Waiting for this peer's P_SIZES.
    AwaitingPeer(PeerIndex),
    /// Both nodes have changed their size, and the local change is being made durable.
    AwaitingDurability,
}

impl Backing {
    /// Starts a resize command, or replies to it at once.
    pub(crate) fn begin_resize(&mut self, cx: &mut Context<'_>, id: CommandId, options: ResizeOptions) {
        let store = &mut *cx.disk.store;
        if options.force && store.check_contents_for_promotion(&cx.resource.name, &cx.facts, cx.disk.sectors).is_err() {
            store.contents.accept_size();
            // The volume has this size already, and no node may be Primary yet.
            if options.sectors.is_none_or(|sectors| sectors == cx.disk.sectors) {
                return cx.out.reply_to_command(id, Ok(()));
            }
        }
        if let Err(refusal) = self.check_resize(cx, options) {
            return cx.out.reply_to_command(id, Err(refusal));
        }
        self.resize.command = Some(Resize { id, options, stage: Stage::Measuring, limit_before: None });
        measure(cx);
    }

    fn check_resize(&self, cx: &Context<'_>, options: ResizeOptions) -> Result<(), Refusal> {
        use ConfigurationRefusal as C;
        let name = &cx.resource.name;
        let number = cx.facts.number;
        let transient = |message: &str| Err(Refusal::state(StateRefusal::InTransientState, message));
        if self.resize.command.is_some() || self.is_resizing() {
            return transient("another resize is in progress; try again");
        }
        if self.is_attaching() || cx.facts.peers().any(|peer| peer.is_in_handshake) {
            return transient("the disk is being attached, or compared with the peer's; try again");
        }
        if !cx.facts.has_disk {
            let refusal = Refusal::configuration(C::NoDisk, format!("{}; volume {number}", C::NoDisk.text()));
            return Err(refusal.next(format!("attach {name}/{number}", name = shell::quote(name))));
        }
        if options.sectors.is_some_and(|_| options.limit() == 0) {
            let message = format!("a size of {} sectors is too small: the minimum is 8", options.sectors.unwrap_or(0));
            return Err(Refusal::configuration(C::InvalidRequest, message));
        }
        for peer in cx.facts.peers() {
            let view = peer.view;
            if view.conn > ConnectionState::Connected {
                let message = format!("{}; volume {number} is {}", C::ResizeDuringResync.text(), view.conn);
                return Err(Refusal::configuration(C::ResizeDuringResync, message)
                    .next(format!("wait-sync {name}/{number}", name = shell::quote(name))));
            }
            if peer.only_secondary_is_in_sync && !options.assume_clean {
                return transient("only the Secondary's copy is in sync; try again when both copies are");
            }
            if view.role == Role::Secondary && view.peer == Role::Secondary {
                let message = format!("{}; both nodes are Secondary", C::ResizeWithoutPrimary.text());
                return Err(Refusal::configuration(C::ResizeWithoutPrimary, message)
                    .advise(Advice::verb(ReplicaVerb::Primary, name)));
            }
            if view.conn == ConnectionState::Connected && options.assume_clean && peer.version < ASSUME_CLEAN_VERSION {
                let code = C::AssumeCleanNeedsPeer;
                return Err(Refusal::configuration(code, code.text()));
            }
        }
        Ok(())
    }

    /// The size up to which the command needs zeroes before it continues. They are written even if the peer cannot do the
    /// same, because the resync then copies them.
    pub(super) fn size_to_zero(&self, cx: &Context<'_>) -> Option<u64> {
        let resize = self.resize.command.as_ref().filter(|resize| resize.stage == Stage::Measuring)?;
        let zeroes = cx.out.automatic.size && cx.facts.has_disk && !resize.options.assume_clean;
        if zeroes { target_size(cx, resize.options).ok() } else { None }
    }

    /// Continues a command that waited for the devices to be measured and the metadata to be in place.
    pub(crate) fn continue_resize(&mut self, cx: &mut Context<'_>, placed: Result<(), Refusal>) -> Outcome {
        let Some(mut resize) = self.resize.command.take_if(|resize| resize.stage == Stage::Measuring) else {
            return Outcome::Continue;
        };
        let options = resize.options;
        // Check again: the state may have changed while the metadata moved.
        let checked = placed.and_then(|()| self.check_resize(cx, options)).and_then(|()| target_size(cx, options));
        let sectors = match checked {
            Ok(sectors) => sectors,
            Err(refusal) => {
                cx.out.reply_to_command(resize.id, Err(refusal));
                return Outcome::Continue;
            }
        };
        let peer = cx.facts.peers().find(|peer| peer.view.conn == ConnectionState::Connected).copied();
        let is_zeroed = sectors > cx.disk.sectors && self.is_ready_to_grow(sectors, ZEROED);
        let shrinks = sectors < cx.disk.sectors;
        resize.limit_before = shrinks.then_some(self.resize.limit);
        resize.stage = peer.map_or(Stage::AwaitingDurability, |peer| Stage::AwaitingPeer(peer.index));
        self.resize.command = Some(resize);
        self.adopt_size_limit(options.limit());
        self.resize.limit_before_shrink = None;
        if peer.is_none() || (shrinks && cx.facts.role == Role::Primary) {
            self.set_size(cx, sectors, !options.assume_clean);
        }
        let Some(peer) = peer else {
            self.finish_resize(cx);
            return Outcome::Continue;
        };
        let zeroed = if is_zeroed && peer.zeroes_added_space { ZEROED | Sizes::NO_RESYNC } else { 0 };
        Outcome::RequestResize(
            peer.index,
            options.flags() | zeroed | cx.disk.store.contents.checked_flag(&peer, options.force),
        )
    }

    /// The command, if it waits for this peer's P_SIZES.
    pub(super) fn resize_awaiting(&self, peer: PeerIndex) -> Option<&Resize> {
        self.resize.command.as_ref().filter(|resize| resize.stage == Stage::AwaitingPeer(peer))
    }

    /// True if the command in progress has lowered the size.
    pub(super) fn is_shrinking(&self) -> bool {
        self.resize.command.as_ref().is_some_and(|resize| resize.limit_before.is_some())
    }

    /// Replies to the command once the local size is durable. Both nodes have changed their size by now.
    pub(crate) fn finish_resize(&mut self, cx: &mut Context<'_>) {
        if let Some(resize) = self.resize.command.as_mut() {
            resize.stage = Stage::AwaitingDurability;
        }
        if !self.is_resizing() {
            self.reply_with_size(cx);
        }
    }

    /// Replies to a command that waited only for its size to become durable. It fails if the peer had less room.
    pub(crate) fn reply_with_size(&mut self, cx: &mut Context<'_>) {
        let Some(Resize { options, stage: Stage::AwaitingDurability, .. }) = self.resize.command else { return };
        let limit = options.limit();
        let size = cx.disk.sectors;
        let requested = if limit == 0 { cx.disk.attached.as_ref().map_or(size, Disk::capacity) } else { limit };
        let result = if size == requested {
            Ok(())
        } else {
            let peers: Vec<_> = cx.facts.peers().map(|peer| cx.peer_names[peer.index]).collect();
            let message = format!(
                "volume {} has {size} sectors, not {requested}: {} has no room for more",
                cx.facts.number,
                peers.join(", ")
            );
            let refusal = Refusal::configuration(ConfigurationRefusal::DiskTooSmall, message);
            Err(refusal.next(format!("resize {}    (after growing the peer's disk)", shell::quote(&cx.resource.name))))
        };
        self.reply_to_resize(cx.out, result);
    }

    pub(super) fn reply_to_resize(&mut self, out: &mut Output, result: Result<(), Refusal>) {
        if let Some(resize) = self.resize.command.take() {
            out.reply_to_command(resize.id, result);
        }
    }

    /// Fails a command that waits for a peer which has disconnected, and reverts the limit of a shrink.
    pub(super) fn abort_resize_command(&mut self, out: &mut Output, role: Role, peer: PeerIndex) {
        let Some(resize) = self.resize_awaiting(peer) else { return };
        let requested = self.resize.limit;
        let limit_before = resize.limit_before.filter(|_| resize.options.limit() == requested);
        if let Some(limit) = limit_before {
            self.resize.limit = limit;
            self.resize.unanswered_shrink = (role != Role::Primary).then_some(requested);
        }
        let message = match requested {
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
        self.reply_to_resize(out, Err(Refusal::state(StateRefusal::NeedConnection, message)));
    }

    /// Fails a command because the peer lost its disk before reporting its capacity.
    pub(crate) fn on_peer_disk_lost(&mut self, cx: &mut Context<'_>, peer: PeerIndex) {
        if self.resize_awaiting(peer).is_some() {
            let refusal = peer_has_no_disk(cx, peer);
            self.reply_to_resize(cx.out, Err(refusal));
        }
    }
}

/// The new size in sectors as far as this node can determine it, or why the resize is refused.
fn target_size(cx: &Context<'_>, options: ResizeOptions) -> Result<u64, Refusal> {
    use ConfigurationRefusal as C;
    let disk = cx.disk.attached.as_ref().expect("`check_resize` has found a disk");
    let room = disk.capacity();
    let limit = options.limit();
    let number = cx.facts.number;
    let is_short_of_bitmap = disk.layout.usable_sectors < disk.facts.data_bytes / SECTOR_BYTES
        && disk.layout.placement != Placement::Internal;
    if limit > room && is_short_of_bitmap || limit == 0 && is_short_of_bitmap && room <= cx.disk.sectors {
        let message = format!(
            "the external metadata of volume {number} has room for the bitmap of {room} sectors; the disk has {}",
            disk.facts.data_bytes / SECTOR_BYTES
        );
        return Err(Refusal::configuration(C::MetaDiskTooSmall, message));
    }
    if limit > room {
        let message = format!("volume {number} cannot have {limit} sectors: its disk has room for {room}");
        return Err(Refusal::configuration(C::DiskTooSmall, message));
    }
    let sectors = if limit == 0 { room } else { limit };
    if sectors < cx.disk.sectors && limit == 0 {
        let message = format!("{}; its disk has room for {room} sectors", C::ImplicitShrink.text());
        return Err(Refusal::configuration(C::ImplicitShrink, message));
    }
    for peer in cx.facts.peers() {
        let view = peer.view;
        let name = cx.peer_names[peer.index];
        let grows = sectors > cx.disk.sectors;
        if view.conn == ConnectionState::Connected && view.pdsk < DiskState::Inconsistent {
            return Err(peer_has_no_disk(cx, peer.index));
        }
        if view.conn < ConnectionState::Connected && grows && !options.assume_peer_has_space {
            let message = format!(
                "{name} is not connected, so it is unknown whether it has room for {sectors} sectors (if it \
                 has, use --assume-peer-has-space)"
            );
            return Err(Refusal::configuration(C::InvalidRequest, message)
                .next(format!("connect {}", shell::quote(&cx.resource.name))));
        }
    }
    if !options.force {
        cx.disk.store.contents.check_resize(cx, sectors)?;
    }
    Ok(sectors)
}

fn peer_has_no_disk(cx: &Context<'_>, peer: PeerIndex) -> Refusal {
    let name = cx.peer_names[peer];
    let number = cx.facts.number;
    let message = format!("{name} has no disk for volume {number}, so its maximum size is unknown");
    Refusal::configuration(ConfigurationRefusal::InvalidRequest, message)
        .next(format!("attach {}/{number}    (on {name})", shell::quote(&cx.resource.name)))
}
