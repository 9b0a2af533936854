//! What the multi-copy state borrows from the resource for one call.
//!
//! With it, the state queues packets and disk operations, marks blocks and replies. It cannot close a link, complete a
//! write or fail a disk: those steps call back into the state, so they stay methods of `Resource`.

use shimai_model::ids::Ticket;
use shimai_model::state::Role;
use shimai_wire::copy_message::CopyMessage;
use shimai_wire::extension::Extension;

use super::state::MultiCopyState;
use crate::Resource;
use crate::disk::io::{LocalDisk, Ticketed};
use crate::index::{KeyedSlab, PeerIndex, VolumeIndex};
use crate::lease::state::LeaseState;
use crate::output::Output;
use crate::peer::Peers;
use crate::range_locks::ReadyQueue;
use crate::undo::state::UndoState;
use crate::volume::Volumes;

/// The services and facts for one call. The steps of a session span all volumes and peers.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(super) role: Role,
    pub(super) out: &'a mut Output,
    pub(super) volumes: &'a mut Volumes,
    pub(super) peers: &'a mut Peers,
    pub(super) lease: &'a mut LeaseState,
    pub(super) pending: &'a mut KeyedSlab<Ticket, Ticketed>,
    pub(super) ready: &'a mut ReadyQueue,
    pub(super) undo: &'a mut UndoState,
}

impl Context<'_> {
    #[inline]
    pub(super) fn local_disk(&mut self, volume: VolumeIndex) -> LocalDisk<'_> {
        self.volumes[volume].parts(volume, self.pending, self.ready).disk
    }

    pub(super) fn send_copy_message(&mut self, volume: VolumeIndex, peer: PeerIndex, message: CopyMessage) {
        self.peers[peer].send_extension(self.out, &self.volumes[volume], &Extension::Copy(message));
    }
}

impl Resource {
    #[inline]
    pub(crate) fn with_copies<T>(&mut self, call: impl FnOnce(&mut MultiCopyState, &mut Context<'_>) -> T) -> T {
        let Self { role, out, volumes, peers, lease, pending, ready, undo, rules, .. } = self;
        call(rules.copies_mut(), &mut Context { role: *role, out, volumes, peers, lease, pending, ready, undo })
    }
}
