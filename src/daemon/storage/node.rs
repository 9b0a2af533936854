//! The part of the daemon's state that `storage` uses.

use std::ops::Deref;
use std::sync::Arc;

use crate::devices;
use crate::storage::volumes::LocalVolumes;

/// This node with its pools, volumes and snapshots.
#[derive(Debug)]
pub(crate) struct Node {
    below: Arc<devices::node::Node>,
    pub(super) backup_jobs: super::backup_jobs::Jobs,
    pub(super) backup_requests: super::backup_requests::BackupRequests,
    pub(super) backup_transfers: super::backup_targets::Transfers,
    pub(super) hung_backups: super::backups::HungBackups,
    pub(super) export_ports: super::export_port::ExportPorts,
    pub(super) forwarding: super::forwarded_attachments::Forwarding,
    pub(crate) snapshots: super::snapshots::Snapshots,
    pub(crate) pool_usage: super::pools::UsageCache,
    pub(super) pool_risks: super::pools::RiskCache,
    pub(super) space: super::space::SpaceCache,
    pub(crate) blocked_rebuilds: super::relocation::BlockedRebuilds,
    pub(crate) volumes: LocalVolumes,
}

impl Deref for Node {
    type Target = Arc<devices::node::Node>;

    fn deref(&self) -> &Self::Target {
        &self.below
    }
}

impl Node {
    pub(crate) fn new(below: devices::node::Node) -> Self {
        Self {
            below: Arc::new(below),
            backup_jobs: super::backup_jobs::Jobs::default(),
            backup_requests: super::backup_requests::BackupRequests::default(),
            backup_transfers: super::backup_targets::Transfers::default(),
            hung_backups: super::backups::HungBackups::default(),
            export_ports: super::export_port::ExportPorts::default(),
            forwarding: super::forwarded_attachments::Forwarding::default(),
            snapshots: super::snapshots::Snapshots::default(),
            pool_usage: super::pools::UsageCache::default(),
            pool_risks: super::pools::RiskCache::default(),
            space: super::space::SpaceCache::default(),
            blocked_rebuilds: super::relocation::BlockedRebuilds::default(),
            volumes: LocalVolumes::default(),
        }
    }
}
