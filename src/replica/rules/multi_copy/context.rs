//! What the multi-copy state borrows from the resource for one call.
//!
//! With it, the state queues packets and disk operations, marks blocks and replies. It cannot close a link, complete a
//! write or fail a disk: those steps call back into the state, so they stay methods of `Resource`.

use super::state::MultiCopyState;
use crate::model::ids::Ticket;
use crate::model::state::Role;
use crate::replica::Resource;
use crate::replica::disk::io::{LocalDisk, Ticketed};
use crate::replica::index::{KeyedSlab, PeerIndex, VolumeIndex};
use crate::replica::lease::state::LeaseState;
use crate::replica::output::Output;
use crate::replica::peer::Peers;
use crate::replica::range_locks::ReadyQueue;
use crate::replica::undo::state::UndoState;
use crate::replica::volume::Volumes;
use crate::wire::copy_message::CopyMessage;
use crate::wire::extension::Extension;

/// The services and facts for one call. The steps of a session span all volumes and peers.
#[derive(Debug)]
pub(in crate::replica) struct Context<'a> {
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
    pub(in crate::replica) fn with_copies<T>(
        &mut self,
        call: impl FnOnce(&mut MultiCopyState, &mut Context<'_>) -> T,
    ) -> T {
        let Self { role, out, volumes, peers, lease, pending, ready, undo, rules, .. } = self;
        call(rules.copies_mut(), &mut Context { role: *role, out, volumes, peers, lease, pending, ready, undo })
    }
}
