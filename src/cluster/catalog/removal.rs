//! Decides what a node must read before it deletes a disk that has a tombstone, and what the results prove.
//!
//! The node calls [`RemovalFindings::next_check`] with one state until it gets a proof, and adds each result to the findings.
//!
//! Not here: the reading and the deletion (`daemon`).

use std::collections::BTreeMap;

use super::{
    Disk, DiskId, Snapshot, Successor, Volume, has_lost_disk, holder, is_in_sync, is_online, is_removal_deferred,
    successor_of,
};
use crate::state::ClusterState;
use shimai_model::destruction::{Proof, Reading};

/// The results of the checks so far.
#[derive(Debug, Default)]
pub struct RemovalFindings {
    /// Whether the disk was promoted outside the cluster, and has not been in sync since.
    pub was_written_alone: bool,
    pub exists: Option<bool>,
    pub is_inconsistent: Option<bool>,
    pub has_bad_blocks: Option<bool>,
    /// By node: whether it has finished reading its copy. `None` if the call has failed.
    pub copies: BTreeMap<String, Option<bool>>,
    pub parts: BTreeMap<DiskId, Reading>,
    /// The id of a snapshot that a recent attempt has found damaged.
    pub damaged_snapshot: Option<u64>,
}

/// What the node has to find out next. `name` is that of the successor's volume.
#[derive(Debug)]
pub enum RemovalCheck<'a> {
    /// Whether the pool has the disk.
    Exists,
    /// Whether its metadata shows a disk that a resync had not filled.
    IsInconsistent,
    /// Whether the copies on `nodes` have bad blocks. The removal waits unless each node replies, and has its disk.
    HasBadBlocks {
        name: &'a str,
        volume: &'a Volume,
        nodes: Vec<&'a str>,
    },
    ReadCopy {
        name: &'a str,
        node: &'a str,
    },
    /// Reads a part of a snapshot, and heals it from the disk.
    ReadPart {
        name: &'a str,
        snapshot: &'a str,
        node: &'a str,
        part: DiskId,
    },
    /// Nothing is left to check. `damaged` has the name and the id of a snapshot that still needs the disk.
    Done {
        proof: Proof,
        damaged: Option<(&'a str, u64)>,
    },
}

impl RemovalCheck<'_> {
    const fn after(reading: Reading) -> Self {
        Self::Done { proof: Proof::Successor { reading, is_as_new: true }, damaged: None }
    }
}

impl RemovalFindings {
    /// The next check for a disk on the node `own`.
    #[must_use]
    pub fn next_check<'a>(&self, state: &'a ClusterState, own: &str, disk: &Disk) -> RemovalCheck<'a> {
        let done = |proof| RemovalCheck::Done { proof, damaged: None };
        let successor = successor_of(state, disk);
        let may_be_newer =
            self.was_written_alone || matches!(successor, Some(Successor::Copies { was_forced: true, .. }));
        match (successor, self.exists, self.is_inconsistent) {
            (None, ..) => done(Proof::Unwanted),
            (_, None, _) => RemovalCheck::Exists,
            (_, Some(false), _) => done(Proof::Absent),
            (_, _, None) if may_be_newer => RemovalCheck::IsInconsistent,
            (_, _, Some(false)) if may_be_newer => {
                done(Proof::Successor { reading: Reading::Unread, is_as_new: false })
            }
            _ if is_removal_deferred(state, disk) => RemovalCheck::after(Reading::Unread),
            (Some(Successor::Copies { name, volume, .. }), ..) => self.check_copies(state, (name, volume), own),
            (Some(Successor::Snapshots { name, volume, snapshots }), ..) => {
                self.check_snapshots(state, (name, volume), &snapshots)
            }
        }
    }

    /// Has the copies that are online and in sync read one after the other, until one is intact.
    fn check_copies<'a>(
        &self,
        state: &ClusterState,
        (name, volume): (&'a str, &'a Volume),
        own: &str,
    ) -> RemovalCheck<'a> {
        let mut nodes = Vec::from_iter(volume.copies.keys().map(String::as_str));
        nodes.retain(|node| is_in_sync(state, name, node) && is_online(state, node));
        match self.has_bad_blocks {
            _ if nodes.is_empty() => return RemovalCheck::after(Reading::Unread),
            None => return RemovalCheck::HasBadBlocks { name, volume, nodes },
            Some(true) => return RemovalCheck::after(Reading::Damaged),
            // The resync that has filled this node's new disk has read every block.
            Some(false) if is_in_sync(state, name, own) => return RemovalCheck::after(Reading::Intact),
            Some(false) => {}
        }
        // The Primary comes last, because clients read its disk.
        nodes.sort_by_key(|node| holder(state, name) == Some(node));
        for node in nodes {
            match self.copies.get(node) {
                None => return RemovalCheck::ReadCopy { name, node },
                Some(Some(true)) => return RemovalCheck::after(Reading::Intact),
                Some(Some(false)) => break,
                Some(None) => {}
            }
        }
        RemovalCheck::after(Reading::Unread)
    }

    /// Has the parts of each snapshot read until one is intact.
    fn check_snapshots<'a>(
        &self,
        state: &ClusterState,
        (name, volume): (&'a str, &Volume),
        snapshots: &[(&'a String, &'a Snapshot)],
    ) -> RemovalCheck<'a> {
        let proof = Proof::Successor { reading: Reading::Damaged, is_as_new: true };
        if let Some((snapshot, record)) = snapshots.iter().find(|(_, it)| Some(it.id) == self.damaged_snapshot) {
            return RemovalCheck::Done { proof, damaged: Some((snapshot, record.id)) };
        }
        if !snapshots.iter().all(|(_, it)| it.parts.keys().any(|node| is_online(state, node))) {
            return RemovalCheck::after(Reading::Unread);
        }
        let has =
            |it: &Snapshot, reading| it.parts.values().any(|part| self.parts.get(&part.disk.id) == Some(&reading));
        let Some(&(snapshot, record)) = snapshots.iter().find(|(_, it)| !has(it, Reading::Intact)) else {
            return RemovalCheck::after(Reading::Intact);
        };
        let unread =
            record.parts.iter().filter(|(node, it)| is_online(state, node) && !self.parts.contains_key(&it.disk.id));
        // The pool of a node that has lost its copy may hang.
        match unread.min_by_key(|(node, _)| !volume.copies.contains_key(*node) || has_lost_disk(state, name, node)) {
            Some((node, part)) => RemovalCheck::ReadPart { name, snapshot, node, part: part.disk.id },
            None if has(record, Reading::Damaged) => RemovalCheck::Done { proof, damaged: Some((snapshot, record.id)) },
            None => RemovalCheck::after(Reading::Unread),
        }
    }
}

/// Whether a proof from the state `before` still holds. An operator may have taken the disk back, or forced a grant.
#[must_use]
pub fn is_proof_current(before: &ClusterState, now: &ClusterState, disk: &Disk) -> bool {
    let [old, new] = [before, now].map(|state| {
        let record = match successor_of(state, disk) {
            Some(Successor::Copies { name, .. }) => state.grants.record(name),
            _ => None,
        };
        (state.catalog.tombstones.get(&disk.id), record.map(|it| (it.epoch, &it.counted)))
    });
    old == new
}
