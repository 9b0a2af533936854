//! The state that the cluster manager and the replica of a multi-copy resource exchange.
//!
//! The manager sends a [`GrantView`], and the replica a [`CopyReport`]. Both are states and not events: the latest one
//! replaces all earlier ones, so either may be repeated or skipped. Both name nodes, not peer indices.
//!
//! Not here: the grant record (`cluster::grants`), and the replication protocol (`replica`).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::generation_id::GenerationId;
use crate::member::{Incarnation, Introduction};

/// The most copies of one resource, not counting one that is being replaced. The Primary sends each write to each copy.
pub const COPIES_MAX: usize = 5;
/// The most hosts of one resource, with or without a disk.
pub const HOSTS_MAX: usize = 8;
/// The highest node id that DRBD's metadata has room for.
const NODE_ID_MAX: u8 = 31;

/// One host of a multi-copy resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyHost {
    /// DRBD's `node-id`, which names the host's bitmap slot on the other disks.
    pub node_id: u8,
    /// True if the host has no copy. It can still be Primary.
    pub is_diskless: bool,
    /// The host's site. Replication is synchronous within a site, and asynchronous between sites.
    pub site: u8,
    /// True if the host is being removed.
    pub is_leaving: bool,
    /// The node whose copy replaces this one. This host leaves when that copy is ready.
    pub replaced_by: Option<String>,
}

/// The hosts of a multi-copy resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopySet {
    /// The hosts, by node name.
    pub hosts: BTreeMap<String, CopyHost>,
    /// The site that should serve.
    pub site: u8,
    /// By site, the smallest in-sync set with which a Primary there acknowledges writes; 1 if absent.
    pub minimums: BTreeMap<u8, u8>,
}

impl CopySet {
    /// The hosts with a disk, sorted by name.
    pub fn copies(&self) -> impl Iterator<Item = (&str, &CopyHost)> {
        self.hosts.iter().filter(|(_, host)| !host.is_diskless).map(|(node, host)| (node.as_str(), host))
    }

    /// True if `node` is a host with a disk.
    #[must_use]
    pub fn has_copy(&self, node: &str) -> bool {
        self.hosts.get(node).is_some_and(|host| !host.is_diskless)
    }

    /// The site of `node`; `None` if it is not a host.
    #[must_use]
    pub fn site_of(&self, node: &str) -> Option<u8> {
        self.hosts.get(node).map(|host| host.site)
    }

    /// The smallest in-sync set with which a Primary in `site` acknowledges writes. It is at least 1.
    #[must_use]
    pub fn minimum(&self, site: u8) -> usize {
        self.minimums.get(&site).map_or(1, |minimum| usize::from(*minimum).max(1))
    }

    /// The node ids of the copies, as a mask with one bit for each.
    #[must_use]
    pub fn node_ids(&self) -> u32 {
        self.copies().fold(0, |mask, (_, host)| mask | 1_u32.checked_shl(host.node_id.into()).unwrap_or(0))
    }

    /// Checks that a resource can run on this set.
    ///
    /// # Errors
    /// If it has too many hosts or copies, no copy, a node id that is above 31 or used twice, a site
    /// without a copy, or a minimum above the copies of its site.
    pub fn check(&self) -> Result<(), String> {
        let hosts = self.hosts.len();
        let copies = self.copies().count();
        let is_replacing = self.copies().any(|(_, host)| host.replaced_by.is_some());
        if hosts > HOSTS_MAX {
            return Err(format!("the volume would have {hosts} hosts, and the limit is {HOSTS_MAX}"));
        }
        if copies > COPIES_MAX + usize::from(is_replacing) {
            return Err(format!("the volume would have {copies} copies, and the limit is {COPIES_MAX}"));
        }

        let mut owners = BTreeMap::new();
        for (node, host) in &self.hosts {
            let id = host.node_id;
            if id > NODE_ID_MAX {
                return Err(format!("{node} has node-id {id}, and the highest is {NODE_ID_MAX}"));
            }
            if let Some(other) = owners.insert(id, node) {
                return Err(format!("{other} and {node} both have node-id {id}; give each host its own"));
            }
        }

        let copies_in = |site: u8| self.copies().filter(|(_, host)| host.site == site).count();
        if let Some((node, _)) = self.hosts.iter().find(|(_, host)| copies_in(host.site) == 0) {
            return Err(format!("{node} has no disk, and no connection with protocol C to a host that has one"));
        }
        if copies_in(self.site) == 0 {
            return Err(format!("site {} should serve the volume, but has no copy", self.site));
        }
        for (node, host) in self.copies() {
            let minimum = self.minimum(host.site);
            let copies = copies_in(host.site);
            if minimum > copies {
                return Err(format!(
                    "writes need {minimum} copies, but the site of {node} has only {copies}; lower the quorum options"
                ));
            }
        }
        Ok(())
    }
}

/// The data generations of a multi-copy resource. They only identify disks: the grant record decides the direction of a
/// resync, and the bitmaps decide its blocks.
///
/// Generation `n` of a volume is its base plus `2 * n`, because bit 0 is the Primary flag.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyGenerations {
    /// Generation 0, by volume number.
    pub base: BTreeMap<u16, u64>,
    /// The number of the current generation.
    pub number: u64,
    /// The generation that the last slot merge began. A disk with a lower number must merge its bitmap slots.
    pub merge_number: u64,
    /// By node, the lowest number that its disk can have unless it was reverted; 0 if absent.
    pub oldest: BTreeMap<String, u64>,
}

/// How the generation on a disk relates to the grant record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskMatch {
    /// The disk has never had a generation.
    #[default]
    Blank,
    /// The disk has the generation with this number, and its bitmap can be trusted.
    Current(u64),
    /// The disk is an image from before a generation that this node has stored.
    Old,
    /// The disk had the generation with this number, and was then promoted without the cluster.
    Diverged(u64),
    /// The disk's data is unrelated to the record.
    Foreign,
}

impl CopyGenerations {
    /// The amount that each promotion without the cluster adds to a disk's generation.
    pub const DIVERGED: u64 = 1 << 32;
    /// Offsets from the base stay below this, which leaves room for 2³⁰ generations.
    const OFFSET_END: u64 = 1 << 31;
    /// The most promotions without the cluster that are recognized. A larger range would match more foreign disks.
    const DIVERGENCES_MAX: u64 = 255;

    /// The current generation of `volume`, without the Primary flag; `NONE` if the volume has no base.
    #[must_use]
    pub fn current(&self, volume: u16) -> GenerationId {
        let offset = self.number.wrapping_mul(2);
        self.base.get(&volume).map_or(GenerationId::NONE, |base| GenerationId((base & !1).wrapping_add(offset)))
    }

    /// Classifies the generation that `node` has on its disk of `volume`. The number may be above the current one,
    /// because the caller's log may lag.
    #[must_use]
    pub fn classify(&self, volume: u16, node: &str, on_disk: GenerationId) -> DiskMatch {
        if on_disk.is_none() || on_disk.is_just_created() {
            return DiskMatch::Blank;
        }
        let Some(base) = self.base.get(&volume) else { return DiskMatch::Foreign };
        let distance = on_disk.masked().wrapping_sub(base & !1);
        let divergences = distance / Self::DIVERGED;
        let offset = distance % Self::DIVERGED;
        let number = offset / 2;
        if offset >= Self::OFFSET_END || divergences > Self::DIVERGENCES_MAX {
            DiskMatch::Foreign
        } else if divergences > 0 {
            DiskMatch::Diverged(number)
        } else if self.oldest.get(node).is_some_and(|oldest| number < *oldest) {
            DiskMatch::Old
        } else {
            DiskMatch::Current(number)
        }
    }
}

/// What the controller tells the replica about the grant record and the members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GrantView {
    /// The view's number. It starts at 1 and grows with every change, over the whole life of the controller.
    pub number: u64,
    /// This node's cluster handshake. Its `epoch` is set while this node may be Primary.
    pub handshake: Introduction,
    /// The latest incarnation of each member.
    pub starts: BTreeMap<String, Incarnation>,
    /// The number of the latest grant.
    pub epoch: u64,
    /// The node that holds that grant, unless it was released.
    pub holder: Option<String>,
    /// True if an operator forced the grant of `epoch`.
    pub is_forced: bool,
    /// True if a forced grant has ever discarded this node's copy.
    pub was_discarded: bool,
    /// True if that grant has caused the last slot merge, so that a disk from before the merge has the discarded writes.
    pub is_merge_of_discard: bool,
    /// The hosts.
    pub set: CopySet,
    /// The data generations.
    pub generations: CopyGenerations,
    /// The in-sync set.
    pub counted: BTreeSet<String>,
    /// The copies that a write needs: the in-sync set, and on the holder the copy that is joining it.
    pub required: BTreeSet<String>,
    /// The members of the in-sync set that a Primary may read, best first.
    pub sources: Vec<String>,
    /// The hosts that are not active members of the cluster.
    pub offline: BTreeSet<String>,
    /// True if the in-sync set is large enough to acknowledge writes, or the minimum is waived.
    pub has_minimum: bool,
    /// True if too few copies are reachable, so that `on-no-quorum` applies.
    pub lacks_quorum: bool,
    /// True if a slot merge was committed under this grant. The Primary may then clear bits for copies that it has not
    /// compared.
    pub may_clear_uncompared: bool,
    /// True if this node must find out whether it reaches enough copies to serve, because a Primary was cut off from them.
    pub asks_for_reach: bool,
}

/// Whether a node could serve from its disks. With several volumes, it is that of the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskFitness {
    /// No disk is attached, or it has lost unflushed writes that another member may have. A diskless host has no link to a
    /// member of the in-sync set in its site with a current disk.
    #[default]
    Missing,
    /// The disk is consistent and has a current generation, or a diskless host has such a link. Under a forced grant,
    /// any attached disk of the holder is usable.
    Usable,
    /// The disk is blank, old or Inconsistent.
    NeedsFullResync,
    /// The disk is foreign, or was promoted without the cluster.
    Foreign,
}

/// The state of the Primary's replication to one copy. With several volumes, it is that of the worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum CopyState {
    /// There is no connection.
    #[default]
    Disconnected,
    /// The copy is connected, but no session can begin with the disk that it reports.
    Unusable,
    /// The copy is connected, and the bitmaps are not exchanged yet.
    Starting,
    /// Writes are mirrored, and marked blocks are being copied.
    Resyncing,
    /// Writes are mirrored, and the Primary has no bit for the copy.
    Synchronized,
}

/// Why a Primary continues without a copy whose node is running. The numbers are sent to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum CopyFault {
    /// The disk completes no request, while those of the other copies do.
    DiskHung = 0,
    /// The disk is persistently much slower than those of the other copies.
    DiskSlow = 1,
    /// Nothing arrives on the replication link.
    LinkSilent = 2,
    /// The replication link carries pings, but no data.
    LinkStalled = 3,
}

impl CopyFault {
    /// Every fault.
    pub fn all() -> impl Iterator<Item = Self> {
        [Self::DiskHung, Self::DiskSlow, Self::LinkSilent, Self::LinkStalled].into_iter()
    }

    /// True if the link is at fault, and not the disk.
    #[must_use]
    pub const fn is_of_link(self) -> bool {
        matches!(self, Self::LinkSilent | Self::LinkStalled)
    }

    /// The reason that the Primary shows for the copy.
    #[must_use]
    pub const fn text(self) -> &'static str {
        match self {
            Self::DiskHung => "its disk has stopped completing requests",
            Self::DiskSlow => "its disk is much slower than the other copies",
            Self::LinkSilent => "nothing arrives on its replication link",
            Self::LinkStalled => "its replication link carries pings but no data",
        }
    }

    /// The reason that the copy's own node shows for its connection to the Primary.
    #[must_use]
    pub const fn own_text(self) -> &'static str {
        match self {
            Self::DiskHung => "the Primary continues without this copy, whose disk has stopped completing requests",
            Self::DiskSlow => "the Primary continues without this copy, whose disk is much slower than the others",
            Self::LinkSilent => "the Primary continues without this copy, whose replication link keeps failing",
            Self::LinkStalled => "the Primary continues without this copy, whose replication link carries no data",
        }
    }
}

/// What the Primary knows about another copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerCopy {
    /// The state of the replication session.
    pub state: CopyState,
    /// The incarnation of the daemon at the other end of the link.
    pub incarnation: Option<Incarnation>,
    /// True if the copy is required and synchronized, and every write from before it became required is retired.
    pub is_confirmed: bool,
    /// The lowest generation number that is durable on the copy's volumes.
    pub stored_number: Option<u64>,
}

/// What the replica tells the controller. It has no times and no counters, so it changes rarely.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyReport {
    /// The number of the view that the replica has applied; 0 before the first.
    pub view_number: u64,
    /// Whether this node could serve.
    pub disk: DiskFitness,
    /// The lowest generation number that is durable on this node's volumes.
    pub stored_number: Option<u64>,
    /// The epoch of the grant under which this node is Primary; `None` on a Secondary.
    pub primary_epoch: Option<u64>,
    /// True if the Primary has a copy to read: its own disk, or a peer's if it is diskless.
    pub has_source: bool,
    /// True if the Primary has lost that copy, and cannot serve until it is promoted again.
    pub has_lost_source: bool,
    /// True if the Primary has a copy, but has lost a disk of it and has not resynced it since.
    pub is_own_copy_behind: bool,
    /// True if the reply gate is open, apart from the lease.
    pub is_gate_open: bool,
    /// True if bits remain that only a slot merge lets the Primary clear.
    pub needs_slot_merge: bool,
    /// The number of the last generation in which this Primary has written.
    pub written_number: Option<u64>,
    /// True if the view asks for it, and this Secondary reaches enough copies to serve.
    pub reaches_minimum: bool,
    /// The other copies of the set, by node name. Empty on a Secondary.
    pub peers: BTreeMap<String, PeerCopy>,
}

#[cfg(test)]
mod tests;
