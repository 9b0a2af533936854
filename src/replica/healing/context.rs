//! What healing borrows from the resource for one call.

use std::ops::Range;

use bytes::Bytes;
use shimai_checksums::{Entry, Finding, block_crc};
use shimai_model::ids::{NodeId, SocketId};
use shimai_model::units::{BLOCK_BYTES, BlockIndex, SectorRange};
use shimai_wire::extension::Extension;
use shimai_wire::healing_message::{BlockReport, HealingMessage, Report};

use super::Place;
use crate::disk::error::Attempt;
use crate::disk::io::{LocalDisk, Pending};
use crate::disk::marks::find_slot;
use crate::index::{PEER_SLOTS, PeerIndex};
use crate::node_set::NodeSet;
use crate::output::Output;
use crate::peer::Peers;
use crate::range_locks::RangeLocks;
use crate::request::conflicts::Kind;

/// The services and facts for one volume.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) out: &'a mut Output,
    pub(crate) disk: LocalDisk<'a>,
    pub(crate) locks: RangeLocks<'a>,
    /// Only for sending.
    pub(crate) peers: &'a mut Peers,
    pub(crate) resource_name: &'a str,
    pub(crate) facts: Facts,
}

/// A copy of the volume's replication state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    pub(crate) is_primary: bool,
    /// The incarnation of the local disk, if it takes part.
    pub(crate) disk: Option<u64>,
    /// The other nodes that have a copy, connected or not. `None` until that is known.
    pub(crate) other_copies: Option<NodeSet>,
    /// The peers with which the volume replicates now.
    pub(crate) partners: [Option<Partner>; PEER_SLOTS],
    pub(crate) bad_blocks: u64,
    /// A number that grows with each application request on this node.
    pub(crate) requests: u64,
}

/// One connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) peer: PeerIndex,
    pub(crate) socket: SocketId,
}

/// A peer with which the volume replicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Partner {
    pub(crate) route: Route,
    pub(crate) is_primary: bool,
    /// False for kernel DRBD and older releases, which only serve plain reads.
    pub(crate) has_healing: bool,
    pub(crate) relation: Relation,
}

/// How the rules relate a peer's copy to the data that this node serves or holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Relation {
    /// True if this node may ask the peer for blocks.
    pub(crate) is_readable: bool,
    /// True for an asynchronous copy, which is asked only if the others cannot help.
    pub(crate) is_distant: bool,
    pub(crate) is_resyncing: bool,
    pub(crate) equality: Equality,
    /// True for a resync target that had every flushed write when the source last crashed.
    pub(crate) is_crash_witness: bool,
}

/// The blocks in which replication has made two copies equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Equality {
    /// The bitmaps are not merged.
    Unknown,
    /// The blocks that the local bitmap slot of this node does not mark.
    Unmarked(NodeId),
    All,
}

impl Facts {
    pub(super) fn partners(self) -> impl Iterator<Item = Partner> {
        self.partners.into_iter().flatten()
    }

    /// The peer, unless this connection to it has ended.
    pub(super) fn partner(&self, route: Route) -> Option<Partner> {
        self.partners[route.peer].filter(|partner| partner.route == route)
    }

    pub(super) fn is_only_copy(&self) -> bool {
        self.other_copies.is_some_and(NodeSet::is_empty)
    }
}

impl Context<'_> {
    /// The sectors of some blocks. `None` if they reach beyond the volume.
    pub(super) fn sectors_of(&self, blocks: &Range<u64>) -> Option<SectorRange> {
        (blocks.end <= self.disk.blocks() && !blocks.is_empty()).then(|| {
            let start = BlockIndex(blocks.start).sector();
            SectorRange { start, sectors: BlockIndex(blocks.end).sector().0.min(self.disk.sectors) - start.0 }
        })
    }

    pub(super) fn has_table(&self) -> bool {
        self.facts.disk.is_some() && self.disk.has_checksums()
    }

    /// The purpose of a disk operation for the work with this id.
    pub(super) fn pending(&self, id: u64, attempt: Attempt) -> Pending {
        Pending::Healing(self.disk.volume, id, attempt)
    }

    pub(super) fn read(&mut self, id: u64, range: SectorRange) {
        let pending = self.pending(id, Attempt::Read);
        self.disk.read(self.out, pending, range);
    }

    /// Sends a message, unless the connection has ended.
    pub(super) fn send(&mut self, route: Route, message: HealingMessage) {
        if let Some(link) = self.peers[route.peer].link_mut().filter(|link| link.data_socket() == route.socket) {
            link.send_extension(self.out, self.disk.settings.number, &Extension::Healing(message));
        }
    }

    /// True if a lock of this kind is held or awaited in the range.
    pub(super) fn has_lock(&self, range: SectorRange, kind: Kind) -> bool {
        !self.locks.conflicts.holders(range, kind).is_empty()
    }

    /// Whether the block is marked for the node. `None` without a slot for it.
    fn is_marked(&self, node: NodeId, block: u64) -> Option<bool> {
        let (bitmap, slot) = find_slot(self.disk.attached.as_ref(), self.disk.memory_marks.as_ref(), node)?;
        (block < bitmap.blocks()).then(|| bitmap.is_set(slot, BlockIndex(block)))
    }

    /// True if a resync will bring the block to every other copy, so that it may still change on the source. That
    /// is the local disk, or the peer that a diskless Primary reads.
    pub(super) fn is_marked_for_all(&self, source: Option<Route>, block: u64) -> bool {
        let others = source.map_or(self.facts.other_copies, |route| {
            Some(self.disk.memory_marks.as_ref()?.slot_map.owners().without(self.peers[route.peer].settings.node_id))
        });
        others.is_some_and(|all| all.iter().all(|node| self.is_marked(node, block) == Some(true)))
    }

    /// True if a third copy may keep its own version of a block that a resync reads from `source`.
    pub(super) fn may_stay_elsewhere(&self, source: Place, block: u64) -> bool {
        let route = if let Place::Peer(route) = source { Some(route) } else { None };
        self.facts.other_copies.is_some_and(|others| others.len() > 1) && !self.is_marked_for_all(route, block)
    }

    /// True if a copy besides the `witnesses` may keep its own version of the block. A connected asynchronous copy is never awaited.
    pub(super) fn lacks_witness(&self, block: u64, witnesses: impl Iterator<Item = Place>) -> bool {
        let routes = witnesses.filter_map(|place| if let Place::Peer(route) = place { Some(route) } else { None });
        let distant = self.facts.partners().filter(|it| it.relation.is_distant).map(|it| it.route);
        let known: NodeSet = routes.chain(distant).map(|route| self.peers[route.peer].settings.node_id).collect();
        let is_unmarked = |node| self.is_marked(node, block) != Some(true);
        self.facts.other_copies.is_none_or(|others| (others - known).iter().any(is_unmarked))
    }

    /// True if the local state shows that the peer should have the same contents in this block.
    pub(super) fn is_shared_with(&self, route: Route, block: u64) -> bool {
        match self.facts.partner(route).map_or(Equality::Unknown, |partner| partner.relation.equality) {
            Equality::Unknown => false,
            Equality::Unmarked(node) => self.is_marked(node, block) == Some(false),
            Equality::All => true,
        }
    }
}

/// The report of `data`, which begins at block `first`. A disk without a table has no `findings`.
pub(super) fn report_of(first: u64, data: Bytes, findings: Option<&[Finding]>) -> Report {
    let of_block = |(block, contents): (u64, &[u8])| {
        let crc = block_crc(contents);
        let entry = findings.map_or(Entry::Unknown, |findings| {
            findings.binary_search_by_key(&block, |it| it.block).map_or(Entry::Sure(crc), |at| findings[at].entry)
        });
        BlockReport { entry, crc, is_current: true }
    };
    let blocks = (first..).zip(data.chunks(BLOCK_BYTES as usize)).map(of_block).collect();
    Report { has_table: findings.is_some(), blocks, data }
}

/// The data of the report's block with this index, if the report has data.
pub(super) fn block_of(report: &Report, index: usize) -> Option<Bytes> {
    let start = index * BLOCK_BYTES as usize;
    let length = report.data.len();
    (start < length).then(|| report.data.slice(start..length.min(start + BLOCK_BYTES as usize)))
}
