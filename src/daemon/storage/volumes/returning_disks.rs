//! Reads this node's disks of a volume after the node has joined again. The catalog compares them with its own record.

use std::path::Path;
use std::sync::Arc;

use shimai_cluster::catalog::{Disk, DiskRole, ReturningDisk, StepResult};
use shimai_cluster::state::ClusterState;
use shimai_engine::offline::read_found_metadata_at;
use shimai_metadata::layout::Placement;
use shimai_pool_disks::FoundDisk;

use super::reconciler::VolumeTask;
use super::steps::in_pool;
use super::{VolumeError, blocking, files};
use crate::storage::pools::PoolStorage;

/// Looks for the disk of this node's copy, and for other copies of the volume in its pool. Fails if the pool is unreachable.
pub(super) async fn find(task: &VolumeTask, state: &Arc<ClusterState>, disk: Disk) -> Result<StepResult, VolumeError> {
    let Some(pool) = &disk.pool else { return blocking(move || find_adopted(disk)).await };
    let catalog = &state.catalog;
    let node = task.node.name();
    // On a machine that has only lost its cluster log, a missing pool may be unmounted, and must not be set up again.
    let is_new = !files::has_used_pool(task.node.state_dir(), node, pool, catalog)?;
    let scan = move |pool: &PoolStorage, disk: &Disk| {
        if is_new {
            pool.set_up_on_new_machine()?;
        }
        Ok((pool.exists(disk)?, pool.scan_with(disk)?))
    };
    let (exists, all) = in_pool(&task.node, state, disk.clone(), scan).await?;
    let volume = catalog.volume(&task.name)?;
    let is_unlisted_copy = |found: &&FoundDisk| {
        found.description.as_ref().is_some_and(|it| it.volume_id == volume.id && it.node == node)
            && matches!(found.role(), Some(DiskRole::Copy { .. }))
            && found.metadata.is_none_or(|it| it.is_consistent)
            && catalog.disks().all(|(_, known)| known.id != found.id)
    };
    let listed = all.iter().find(|found| found.id == disk.id).map(returning);
    let unread = exists.then(|| ReturningDisk { id: disk.id, path: disk.path, ..ReturningDisk::default() });
    Ok(StepResult::Found {
        listed: listed.or(unread).map(Box::new),
        unlisted: all.iter().filter(is_unlisted_copy).map(returning).collect(),
    })
}

fn returning(found: &FoundDisk) -> ReturningDisk {
    let path = found.path.display().to_string();
    let size = found.metadata.map(|it| it.size);
    ReturningDisk { id: found.id, path, size, description: found.description.clone() }
}

/// An adopted disk has no description. It blocks.
fn find_adopted(Disk { id, path, meta_disk, .. }: Disk) -> Result<StepResult, VolumeError> {
    if !Path::new(&path).try_exists().map_err(|error| VolumeError::Find { path: path.clone(), error })? {
        return Ok(StepResult::DiskMissing);
    }
    let metadata = meta_disk.as_deref().map_or_else(|| Some((path.clone(), Placement::Internal)), parse_meta_disk);
    let size = metadata
        .and_then(|(device, placement)| read_found_metadata_at(Path::new(&device), placement))
        .map(|it| it.size);
    let listed = ReturningDisk { id, path, size, description: None };
    Ok(StepResult::Found { listed: Some(Box::new(listed)), unlisted: Vec::new() })
}

/// Parses `"PATH"` or `"PATH" [INDEX]`, as `volume adopt` records external metadata.
fn parse_meta_disk(text: &str) -> Option<(String, Placement)> {
    let (escaped, index) = text.strip_prefix('"')?.rsplit_once('"')?;
    let placement = match index.trim_matches([' ', '[', ']']) {
        "" => Placement::FlexibleExternal,
        index => Placement::Indexed(index.parse().ok()?),
    };
    Some((escaped.replace("\\\"", "\"").replace("\\\\", "\\"), placement))
}

#[cfg(test)]
mod tests {
    use shimai_engine::offline::{MetadataLocation, NewMetadata, create_md, dump_md, restore_md};
    use shimai_metadata::layout::Format;

    use super::*;

    #[test]
    fn adopted_disk_reports_the_size_in_its_external_metadata() {
        for (index, placement, bytes) in
            [("", Placement::FlexibleExternal, 1 << 20), (" [1]", Placement::Indexed(1), 256 << 20)]
        {
            let dir = tempfile::tempdir().unwrap();
            let location = MetadataLocation { path: dir.path().join(r#"a\"b"#), placement };
            std::fs::File::create(&location.path).unwrap().set_len(bytes).unwrap();
            create_md(&location, &NewMetadata::plain(Format::V09, 1)).unwrap();
            let dump = dump_md(&location, false).unwrap().replace("la-size-sect 0;", "la-size-sect 8192;");
            restore_md(&location, &dump, true).unwrap();
            let mut disk = Disk::default();
            disk.path = dir.path().display().to_string();
            disk.meta_disk = Some(format!(r#""{}/a\\\"b"{index}"#, disk.path));
            let Ok(StepResult::Found { listed: Some(found), .. }) = find_adopted(disk) else { panic!("not found") };
            assert_eq!(found.size, Some(4 << 20));
        }
    }
}
