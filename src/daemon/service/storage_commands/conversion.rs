//! Converts the values of API requests to the catalog's types.

use shimai_api::action::{AddCopy, CreateVolume};
use shimai_api::view::{Job, PoolKind};
use shimai_cluster::catalog::{self, JobKind, NewCopy, NewVolume};

pub(super) fn new_volume(request: &CreateVolume) -> NewVolume {
    let CreateVolume { name, pool, nodes, copies, mount, fs, vip, options, .. } = request.clone();
    let options = options.into_iter().collect();
    let is_multi_copy = request.multi_copy;
    let clone_size = request.size.filter(|_| request.source.is_some());
    NewVolume { name, pool, nodes, copies, mount, fs, vip, options, is_multi_copy, clone_size, ..NewVolume::default() }
}

pub(super) fn new_copy(request: &AddCopy) -> NewCopy {
    let AddCopy { node, pool, asynchronous, diskless, site_of, address, replaces, .. } = request.clone();
    NewCopy { node, pool, is_asynchronous: asynchronous, is_diskless: diskless, site_of, address, replaces }
}

pub(super) fn stored_job(job: Job) -> JobKind {
    match job {
        Job::Backup => JobKind::Backup,
        Job::Verify => JobKind::Verify,
        _ => JobKind::Snapshot,
    }
}

pub(super) fn stored_pool_kind(kind: PoolKind) -> catalog::PoolKind {
    match kind {
        PoolKind::Directory { path } => catalog::PoolKind::Directory { path },
        PoolKind::ThinDirectory { path } => catalog::PoolKind::ThinDirectory { path },
        PoolKind::Lvm { group } => catalog::PoolKind::Lvm { group },
        PoolKind::LvmThin { group, pool } => catalog::PoolKind::LvmThin { group, pool },
        _ => catalog::PoolKind::Default,
    }
}
