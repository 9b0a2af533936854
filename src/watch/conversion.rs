//! Converts between the catalog's types and those of the API's views.

use shimai_api::build;
use shimai_api::view::{Job, PoolKind, PoolUsage};
use shimai_cluster::catalog::{self, JobKind};

pub(super) fn job(kind: JobKind) -> Job {
    match kind {
        JobKind::Backup => Job::Backup,
        JobKind::Verify => Job::Verify,
        JobKind::Snapshot => Job::Snapshot,
    }
}

pub(super) fn pool_kind(kind: catalog::PoolKind) -> PoolKind {
    match kind {
        catalog::PoolKind::Directory { path } => PoolKind::Directory { path },
        catalog::PoolKind::ThinDirectory { path } => PoolKind::ThinDirectory { path },
        catalog::PoolKind::Lvm { group } => PoolKind::Lvm { group },
        catalog::PoolKind::LvmThin { group, pool } => PoolKind::LvmThin { group, pool },
        catalog::PoolKind::Default => PoolKind::Default,
    }
}

pub(super) fn pool_usage(usage: &catalog::PoolUsage) -> PoolUsage {
    let catalog::PoolUsage { total, free, is_thin, used_percent, reads_zeroes, has_fast_snapshots } = *usage;
    build!(PoolUsage { total, free, is_thin, used_percent, reads_zeroes, has_fast_snapshots })
}

pub(super) fn measured_pool_usage(usage: &PoolUsage) -> catalog::PoolUsage {
    let PoolUsage { total, free, is_thin, used_percent, reads_zeroes, has_fast_snapshots, .. } = *usage;
    catalog::PoolUsage { total, free, is_thin, used_percent, reads_zeroes, has_fast_snapshots }
}
