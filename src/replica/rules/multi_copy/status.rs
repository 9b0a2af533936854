//! The status of the copies for operators, with the reason for each copy that is not synchronized.

use shimai_control::copies::{CopyDetail, CopyStatus};
use shimai_model::copies::{CopyFault, CopyHost, CopyState, DiskFitness, GrantView};
use shimai_model::ids::NodeId;
use shimai_model::state::{DiskState, Role};
use shimai_model::time::Instant;

use super::copy::CopyStage;
use super::members::{names_of, node_id_of};
use super::primary::{Obstacle, Readiness};
use super::role::Source;
use super::state::MultiCopyState;
use crate::Resource;
use crate::index::PeerIndex;
use crate::node_set::NodeSet;
use crate::peer::Peer;
use crate::resync::progress::BLOCK_KIB;
use crate::rules::Rules;
use crate::volume::Volumes;

const RESYNCING: &str = "it is being resynced";
const OFFLINE: &str = "the cluster has lost this node";

impl Obstacle {
    fn text(self) -> &'static str {
        match self {
            Self::NoDisk => "its disk has failed or is not attached",
            Self::TooSmall => "its disk is smaller than the volume; enlarge it",
            Self::Foreign => {
                "its disk has unrelated data, or was promoted without the cluster; run invalidate there to overwrite it, or \
                 primary --force to keep it"
            }
            Self::Incomplete => "its disk is blank, old or Inconsistent, and needs a resync",
        }
    }
}

impl MultiCopyState {
    /// Why this node can be neither Primary nor a copy, whatever the state of its disk.
    pub(super) fn configuration_problem(&self, volumes: &Volumes) -> Option<String> {
        let own = self.node_id;
        let Some(view) = &self.view else {
            let problem = match self.is_alone() {
                true => "this node runs without the cluster, and replicates to no other copy",
                false => "the cluster has no record of this resource's copies yet",
            };
            return Some(problem.into());
        };
        let has_disk = volumes.iter().any(|volume| volume.disk_state != DiskState::Diskless);
        match node_id_of(view, &self.node_name) {
            None => Some("the cluster does not list this node as a host of the resource".into()),
            Some(listed) if listed != own => {
                Some(format!("this node has node-id {own} in its configuration, and {listed} in the cluster"))
            }
            _ if self.members.is_diskless && has_disk => {
                Some("the cluster lists this node as diskless, but it has a disk".into())
            }
            _ => None,
        }
    }

    /// `None` while there is no Primary to be synchronized with.
    fn is_own_copy_synchronized(&self) -> Option<bool> {
        if let Some(period) = &self.period {
            return Some(period.source == Source::Local);
        }
        self.view.as_ref()?.holder.as_ref()?;
        Some(self.volumes.indices().all(|volume| self.copy_stage(volume) == Some(CopyStage::Synchronized)))
    }

    fn own_reason(&self, volumes: &Volumes) -> Option<&'static str> {
        let has_session = self.volumes.indices().any(|volume| self.copy_stage(volume).is_some());
        match self.disk_fitness(volumes) {
            DiskFitness::Missing => Some(Obstacle::NoDisk.text()),
            _ if self.own_copy.is_resyncing() => Some(RESYNCING),
            _ if self.own_copy.is_behind() => Some(Obstacle::NoDisk.text()),
            _ if has_session => (self.is_own_copy_synchronized() == Some(false)).then_some(RESYNCING),
            DiskFitness::Foreign => Some(Obstacle::Foreign.text()),
            DiskFitness::NeedsFullResync => Some(Obstacle::Incomplete.text()),
            _ => (self.is_own_copy_synchronized() == Some(false)).then_some("the Primary does not replicate to it"),
        }
    }

    fn peer_reason(&self, volumes: &Volumes, remote: &Peer, peer: PeerIndex) -> Option<&'static str> {
        let obstacle = |volume| {
            if let Readiness::Unusable(obstacle) = self.readiness(&volumes[volume], volume, peer) {
                Some(obstacle)
            } else {
                None
            }
        };
        match self.copy_state(volumes, remote, peer) {
            CopyState::Synchronized => None,
            _ if self.members.offline.contains(self.node_of(peer)) => Some(OFFLINE),
            CopyState::Disconnected => {
                Some(remote.connection.probation.fault().map_or("it is not connected to the Primary", CopyFault::text))
            }
            CopyState::Unusable => self.volumes.indices().find_map(obstacle).map(Obstacle::text),
            CopyState::Resyncing => Some(RESYNCING),
            _ => Some("its resync has not begun"),
        }
    }
}

impl Resource {
    /// The copies of a multi-copy resource as this node knows them at `now`. `None` under two-copy rules.
    #[must_use]
    pub fn copy_status(&self, now: Instant) -> Option<CopyStatus> {
        let Rules::MultiCopy(copies) = &self.rules else { return None };
        let has_shared_slot =
            self.volumes.iter().filter_map(|volume| volume.disk.as_ref()).any(|disk| disk.bitmap.is_shared());
        let problem = copies.configuration_problem(&self.volumes).or_else(|| copies.handler_failure.clone());
        let node = self.settings.node_name.clone();
        let is_alone = copies.is_alone();
        let status = CopyStatus { node, is_alone, has_shared_slot, problem, ..CopyStatus::default() };
        let Some(view) = &copies.view else { return Some(status) };
        let site = view.holder.as_ref().and_then(|holder| view.set.site_of(holder)).unwrap_or(view.set.site);
        let session_source =
            copies.volumes.iter().find_map(|volume| volume.session).map(|session| session.terms().source);
        let awaited = if self.role == Role::Primary { copies.awaited_copies() } else { NodeSet::EMPTY };
        Some(CopyStatus {
            primary: view.holder.clone(),
            source: copies.source_node().or(session_source).and_then(|node| names_of(view, NodeSet::of(node)).pop()),
            minimum: view.set.minimum(site),
            lacks_quorum: view.lacks_quorum,
            awaited: names_of(view, awaited),
            copies: view.set.hosts.iter().map(|(name, host)| self.copy_detail(now, view, (name, host), site)).collect(),
            verify: self
                .volumes
                .indices()
                .filter_map(|volume| copies.verify_status(&self.volumes[volume], volume))
                .collect(),
            ..status
        })
    }

    fn copy_detail(&self, now: Instant, view: &GrantView, (name, host): (&String, &CopyHost), site: u8) -> CopyDetail {
        let copies = self.rules.copies();
        let detail = CopyDetail {
            node: name.clone(),
            site: host.site,
            is_diskless: host.is_diskless,
            is_offline: view.offline.contains(name) && *name != self.settings.node_name,
            is_asynchronous: host.site != site && !view.required.contains(name),
            is_in_sync_set: view.counted.contains(name),
            ..CopyDetail::default()
        };
        let Some(node) = NodeId::new(host.node_id).filter(|_| !host.is_diskless) else { return detail };
        let marked_kib = self.volumes.iter().map(|volume| volume.bits_left(node) * BLOCK_KIB).sum();
        let (is_synchronized, lag, reason) = match copies.peer_of(node) {
            _ if *name == self.settings.node_name => (
                copies.is_own_copy_synchronized(),
                copies.own_lag(self.role, &self.lease, now),
                copies.own_reason(&self.volumes),
            ),
            Some(peer) if self.role == Role::Primary => (
                Some(copies.is_synchronized(peer)),
                copies.peer_lag(&self.volumes, &self.peers[peer], peer, now),
                copies.peer_reason(&self.volumes, &self.peers[peer], peer),
            ),
            Some(_) => (None, None, detail.is_offline.then_some(OFFLINE)),
            None => {
                let reason = "this node's configuration lacks that host, or gives it another node-id";
                ((self.role == Role::Primary).then_some(false), None, Some(reason))
            }
        };
        let lag_ms = lag.map(|lag| lag.as_millis() as u64);
        let is_resyncing = reason == Some(RESYNCING);
        let fault = copies.peer_of(node).and_then(|peer| self.peers[peer].connection.probation.fault());
        CopyDetail {
            marked_kib,
            fault,
            is_resyncing,
            is_synchronized,
            lag_ms,
            reason: reason.map(str::to_owned),
            ..detail
        }
    }
}
