//! Measures what each disk takes in a pool, and how much of the pool other data takes.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use shimai_api::view::PoolSpace;
use shimai_cluster::catalog::DiskId;
use shimai_io::{files, reflink};
use shimai_pool_disks::lvm::{id_tag, parse_volume_name};

use super::directory::{self, DirectoryPool};
use super::lvm::LvmPool;
use super::lvm_report::LogicalVolume;
use super::{Backend, PoolError, PoolStorage, failed};

/// The space of one pool on this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskSpace {
    pub(crate) pool: PoolSpace,
    /// The bytes of each disk. A disk is absent if they are unknown.
    pub(crate) by_disk: BTreeMap<DiskId, u64>,
}

impl PoolStorage {
    /// Measures these disks. A block that several of them share counts for the first.
    pub(crate) fn space(&self, disks: &[DiskId]) -> Result<DiskSpace, PoolError> {
        match self.backend()? {
            Backend::Directory(pool) => of_directory(&pool, disks),
            Backend::Lvm(pool) => self.of_group(&pool, disks),
        }
    }

    fn of_group(&self, pool: &LvmPool<'_>, disks: &[DiskId]) -> Result<DiskSpace, PoolError> {
        let usage = pool.measure(false)?;
        let mut space = DiskSpace::default();
        let mut used = usage.total - usage.free;
        let mapped = |volume: &LogicalVolume| Some((volume.bytes as f64 * volume.data_percent? / 100.0) as u64);
        for volume in pool.own_volumes()? {
            let id = parse_volume_name(&volume.name).map(|(_, name)| DiskId(name.id));
            let id = id.filter(|id| disks.contains(id) && volume.tags.contains(&id_tag(*id)));
            match id {
                _ if usage.is_thin && volume.is_thin_pool => used = mapped(&volume).unwrap_or(used),
                None if usage.is_thin => space.pool.other += mapped(&volume).unwrap_or(0),
                None => {}
                Some(id) if !usage.is_thin => *space.by_disk.entry(id).or_default() += volume.bytes,
                // LVM does not report how much of a thin snapshot is shared.
                Some(id) if self.snapshots.contains(&id) => {}
                Some(id) => space.by_disk.extend(mapped(&volume).map(|bytes| (id, bytes))),
            }
        }
        let of_disks: u64 = space.by_disk.values().sum();
        // The rest of a thin pool has the snapshots.
        space.pool.disks = if usage.is_thin { used.saturating_sub(space.pool.other).max(of_disks) } else { of_disks };
        space.pool.disks = space.pool.disks.min(used);
        space.pool.other = used - space.pool.disks;
        Ok(space)
    }
}

fn of_directory(pool: &DirectoryPool<'_>, disks: &[DiskId]) -> Result<DiskSpace, PoolError> {
    pool.check_reachable()?;
    let existing = files::nearest_existing(&pool.path)?.unwrap_or(&pool.path);
    let mut paths: BTreeMap<DiskId, Vec<PathBuf>> = BTreeMap::new();
    for entry in files::list(&pool.path)? {
        if let Some(id) = directory::parse(&entry).map(|(_, name)| DiskId(name.id)) {
            paths.entry(id).or_default().push(entry);
        }
    }
    let mut space = DiskSpace::default();
    let mut counted = CountedRanges::default();
    let has_reflinks = reflink::is_supported(existing);
    for id in disks {
        for path in paths.remove(id).unwrap_or_default() {
            // A merge or a removal may have taken the file away.
            let Some(file) = files::if_present(&path, measure_file(&path, has_reflinks, &mut counted))? else {
                continue;
            };
            *space.by_disk.entry(*id).or_default() += file.taken;
            if !pool.is_thin && !pool.storage.snapshots.contains(id) {
                space.pool.reserved += file.unallocated;
            }
        }
    }
    let (total, available) = pool.space(existing).map_err(failed("read", existing))?;
    space.pool.disks = space.by_disk.values().sum();
    space.pool.other = total.saturating_sub(available).saturating_sub(space.pool.disks);
    Ok(space)
}

struct FileSpace {
    /// The allocated bytes that no earlier file has.
    taken: u64,
    /// The new space that overwriting the whole file would take.
    unallocated: u64,
}

fn measure_file(path: &Path, has_reflinks: bool, counted: &mut CountedRanges) -> std::io::Result<FileSpace> {
    let found = fs::symlink_metadata(path)?;
    let allocated = found.blocks().saturating_mul(512);
    let mut shared = 0;
    let mut repeated = 0;
    if has_reflinks && found.is_file() {
        reflink::visit_shared(&File::open(path)?, |range| {
            shared += range.end - range.start;
            repeated += counted.add(range);
        })?;
    }
    let own = allocated.saturating_sub(shared);
    Ok(FileSpace { taken: allocated.saturating_sub(repeated), unallocated: found.len().saturating_sub(own) })
}

/// The ranges of a device that are counted already: the end of each by its start. They neither overlap nor touch.
#[derive(Default)]
struct CountedRanges(BTreeMap<u64, u64>);

impl CountedRanges {
    /// Adds a range, and returns how many of its bytes were counted before.
    fn add(&mut self, range: Range<u64>) -> u64 {
        let mut merged = range.clone();
        let mut repeated = 0;
        while let Some((&start, &end)) = self.0.range(..=merged.end).next_back().filter(|it| *it.1 >= merged.start) {
            self.0.remove(&start);
            repeated += end.min(range.end).saturating_sub(start.max(range.start));
            merged = merged.start.min(start)..merged.end.max(end);
        }
        self.0.insert(merged.start, merged.end);
        repeated
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_byte_of_random_ranges_is_new_exactly_once() {
        let mut random = fastrand::Rng::with_seed(7);
        for _ in 0..200 {
            let mut counted = CountedRanges::default();
            let mut model = [false; 300];
            for _ in 0..30 {
                let start = random.usize(..260);
                let range = start..start + random.usize(1..40);
                let expected = model[range.clone()].iter().filter(|it| **it).count();
                model[range.clone()].fill(true);
                assert_eq!(counted.add(range.start as u64..range.end as u64), expected as u64);
            }
        }
    }
}
