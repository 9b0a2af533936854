//! Plans `cluster rebuild`: the log entries with which one member continues without all others.
//!
//! The survivor's log may be behind, and the others may have served the volumes meanwhile. Every grant record therefore
//! starts again. Where the survivor's copy serves, the others' disks leave the catalog without tombstones: their bitmaps
//! cannot be trusted, and their data may be newer.

use core::net::IpAddr;
use std::collections::BTreeMap;

use super::advance::undo;
use super::copy_set::seed;
use super::description::has_all_writes;
use super::returning_disks::awaits_force;
use super::{Backlog, Edit, GrantChange, MountState, Volume, copy_set, end_request};
use crate::state::timeline::EventKind;
use crate::state::{ClusterState, Entry, LeaderId, Member, MembershipEpoch};
use crate::status::Timestamp;
use shimai_model::Error;
use shimai_model::copies::CopySet;
use shimai_model::error_kind::ErrorKind;

/// The member that rebuilds its cluster.
#[derive(Clone, Debug)]
pub struct Survivor {
    /// The member's name.
    pub node: String,
    /// Its disks whose metadata could be read, by path.
    pub disks: BTreeMap<String, SurvivingDisk>,
}

/// What the metadata of a survivor's disk says.
#[derive(Clone, Copy, Debug, Default)]
pub struct SurvivingDisk {
    /// The current UUID, without the Primary flag.
    pub generation: u64,
    /// The size of the data in bytes.
    pub size: u64,
    /// Whether the disk is better than Inconsistent.
    pub is_consistent: bool,
    /// Whether the disk is better than Outdated.
    pub is_up_to_date: bool,
}

/// What a survivor has of a replicated resource. Only [`Self::InSync`] is served without `primary --force`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SurvivingCopy {
    /// The copy had every acknowledged write when the survivor's log ends.
    InSync,
    /// The copy is consistent, and may lack acknowledged writes.
    Behind,
    /// The copy is blank, or its resync was interrupted.
    Inconsistent,
    /// The copy's metadata cannot be read.
    Unreadable,
    /// The survivor has no copy.
    Absent,
    /// `.res` files define the resource.
    InFiles {
        /// Whether the survivor is in the in-sync set.
        is_in_sync: bool,
    },
}

impl Survivor {
    /// What this member has of each replicated resource.
    #[must_use]
    pub fn copies(&self, state: &ClusterState) -> BTreeMap<String, SurvivingCopy> {
        let granted = state.grants.records().filter(|(_, record)| !record.counted.is_empty());
        let in_files = granted.map(|(name, record)| {
            (name.to_owned(), SurvivingCopy::InFiles { is_in_sync: record.counted.contains_key(&self.node) })
        });
        let created = state.catalog.volumes.iter().filter(|(_, volume)| !volume.copies.is_empty());
        in_files.chain(created.map(|(name, volume)| (name.clone(), self.judge(state, name, volume)))).collect()
    }

    fn judge(&self, state: &ClusterState, name: &str, volume: &Volume) -> SurvivingCopy {
        match self.disk_of(volume) {
            None if volume.copies.get(&self.node).is_none_or(|copy| copy.disk.is_unbuilt()) => SurvivingCopy::Absent,
            None => SurvivingCopy::Unreadable,
            Some(disk) if !disk.is_consistent => SurvivingCopy::Inconsistent,
            Some(disk) if disk.is_up_to_date && has_all_writes(state, name, volume, &self.node) => {
                SurvivingCopy::InSync
            }
            Some(_) => SurvivingCopy::Behind,
        }
    }

    fn disk_of(&self, volume: &Volume) -> Option<SurvivingDisk> {
        self.disks.get(&volume.copies.get(&self.node)?.disk.path).copied()
    }

    /// The entries that leave `member` as the only one, in the voter-set epoch `epoch`. They must be committed together.
    ///
    /// # Errors
    /// The state refuses one of them.
    pub fn entries(
        &self,
        state: &ClusterState,
        member: Member,
        epoch: MembershipEpoch,
        now: Timestamp,
    ) -> Result<Vec<Entry>, Error> {
        // Clearing the survivor's own status makes the scheduler probe it, and not fence it.
        let mut entries = vec![
            Entry::Rewrite { membership_epoch: epoch, dead: Some(self.node.clone()) },
            Entry::Admit { node: self.node.clone(), member },
        ];
        let former: Vec<&str> = state.members.keys().map(String::as_str).filter(|it| *it != self.node).collect();
        for node in &former {
            entries.extend([Entry::Leave { node: (*node).into() }, Entry::Dismiss { node: (*node).into() }]);
        }
        let mut edit = Edit::new(state, now, epoch.random);
        self.restart_resources(&mut edit);
        edit.event(EventKind::ClusterRebuilt, &state.name, &self.node, &former.join(", "));
        entries.extend(edit.into_entry(epoch.random, &self.node));
        let mut trial = state.clone();
        let applied = entries.iter().try_for_each(|entry| trial.apply(LeaderId::default(), entry));
        applied.map(|()| entries).map_err(|why| Error::new(format!("cannot rebuild the cluster: {why}")))
    }

    fn restart_resources(&self, edit: &mut Edit<'_>) {
        let state = edit.state;
        let reason = "the cluster was rebuilt";
        state.catalog.volumes.keys().for_each(|name| undo(edit, name, &self.node, reason));
        for request in &state.catalog.requests {
            end_request(edit, request.id, Err(Error::of(ErrorKind::Failed, reason)));
        }
        edit.catalog.tombstones.retain(|_, tombstone| tombstone.node == self.node);
        edit.catalog.members.clear();
        for (name, copy) in self.copies(state) {
            match edit.catalog.volumes.remove(&name) {
                Some(volume) => self.restart_volume(edit, &name, volume, copy),
                None => edit.change_grant(&name, GrantChange::Clear),
            }
        }
    }

    fn restart_volume(&self, edit: &mut Edit<'_>, name: &str, mut volume: Volume, copy: SurvivingCopy) {
        let disk = self.disk_of(&volume).unwrap_or_default();
        let set = copy_set_around(edit.state, name, &self.node);
        // A client with a cache may have seen newer data, and the others may have formatted and used the volume.
        (volume.contents_id, volume.attachment, volume.clients) = (Some(edit.random()), None, Vec::new());
        volume.readers.clear();
        volume.exports.values_mut().for_each(|export| export.sessions.clear());
        volume.awaits_format = false;
        volume.mount.take_if(|mount| mount.state == MountState::Unformatted);
        if !awaits_force(edit.state, name) {
            // A resync may have filled the empty disks since the previous rebuild.
            volume.copies.values_mut().for_each(|copy| copy.newer_disk = None);
        }
        if let Some(own) = volume.copies.get_mut(&self.node) {
            // The data from before a missed rollback may be all that is left, and may be larger.
            (own.backlog.old_data, volume.size) = (None, volume.size.max(disk.size));
        }
        if copy == SurvivingCopy::InSync {
            for (_, other) in volume.copies.iter_mut().filter(|(node, _)| **node != self.node) {
                other.disk = edit.new_disk(name, other.disk.pool.as_ref().unwrap_or(&volume.pool));
                (other.backlog, other.address) = (Backlog { needs_preparation: true, ..Backlog::default() }, None);
            }
            seed(edit, name, &volume, ([self.node.clone()].into(), disk.generation), set);
        } else {
            edit.change_grant(name, GrantChange::Clear);
            set.into_iter().for_each(|set| edit.change_grant(name, GrantChange::SetCopies { set }));
        }
        edit.catalog.volumes.insert(name.into(), volume);
    }
}

/// The hosts of a multi-copy volume, with the site of `node` as the serving one, and no removal in progress.
pub(super) fn copy_set_around(state: &ClusterState, name: &str, node: &str) -> Option<CopySet> {
    let mut set = copy_set(state, name)?.clone();
    set.hosts.values_mut().for_each(|host| (host.is_leaving, host.replaced_by) = (false, None));
    set.site = set.site_of(node).unwrap_or(set.site);
    Some(set)
}

/// Replaces the IP addresses that `moves` lists in the replication addresses that volumes have stored for a node.
pub fn move_replication_addresses(edit: &mut Edit<'_>, node: &str, moves: &BTreeMap<IpAddr, IpAddr>) {
    for volume in edit.catalog.volumes.values_mut() {
        let host = volume.copies.get_mut(node).or(volume.diskless_hosts.get_mut(node));
        if let Some(address) = host.and_then(|host| host.address.as_mut())
            && let Some(new) = moves.get(&address.ip())
        {
            address.set_ip(*new);
        }
    }
}
