//! What a verify or a repair borrows for one call.

use std::ops::Range;

use shimai_model::copies::GrantView;
use shimai_model::ids::NodeId;

use crate::index::{PEER_SLOTS, PeerIndex, VolumeIndex};
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::peer::Peers;
use crate::range_locks::ReadyQueue;
use crate::rules::multi_copy::locked_reads::{LockedReads, Purpose};
use crate::rules::multi_copy::members::{Members, names_of};
use crate::rules::multi_copy::state::Schedule;
use crate::rules::multi_copy::undo::UndoWork;
use crate::volume::Volume;

/// The services and facts for one volume.
#[derive(Debug)]
pub(in crate::rules::multi_copy) struct Context<'a> {
    pub(crate) out: &'a mut Output,
    pub(crate) volume: VolumeIndex,
    pub(crate) local: &'a mut Volume,
    /// Only for sending.
    pub(crate) peers: &'a mut Peers,
    pub(crate) ready: &'a mut ReadyQueue,
    pub(crate) locked_reads: &'a mut LockedReads,
    pub(crate) schedule: &'a mut Schedule,
    pub(crate) undo: &'a mut UndoWork,
    pub(crate) resource_name: &'a str,
    pub(crate) view: Option<&'a GrantView>,
    pub(crate) members: Members,
    /// The copies that equal the source once the pending writes are done.
    pub(crate) current: NodeSet,
    /// The node id of each peer that the view lists.
    pub(crate) nodes: [Option<NodeId>; PEER_SLOTS],
}

impl Context<'_> {
    /// The current copies that writes wait for.
    pub(super) fn comparable(&self) -> NodeSet {
        self.current.iter().filter(|node| self.members.is_awaited(*node)).collect()
    }

    pub(super) fn peer_of(&self, node: NodeId) -> Option<PeerIndex> {
        self.peers.indices().find(|peer| self.nodes[*peer] == Some(node))
    }

    pub(super) fn names(&self, nodes: NodeSet) -> String {
        self.view.map(|view| names_of(view, nodes).join(", ")).unwrap_or_default()
    }

    /// Starts a locked read, and returns its id.
    pub(super) fn read(&mut self, blocks: &Range<u64>, purpose: Purpose) -> u64 {
        self.locked_reads.begin(self.ready, self.local, self.volume, blocks, purpose)
    }

    /// Has the next steps taken before the event ends.
    pub(super) fn note_change(&mut self) {
        self.schedule.note_change();
        self.out.needs_another_pass = true;
    }
}
