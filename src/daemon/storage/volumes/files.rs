//! The files that a node keeps about its catalog volumes, in `STATE/volumes`. All functions block.
//!
//! ```text
//!   NAME.res        the definition, which takes precedence over the user's configuration
//!   NAME.disk       the id of the disk that the `drbd-minor-N.*` records describe
//!   NAME.stopped    the command for which this node has stopped the volume, until it learns the outcome
//!   NAME.ID.needed  a discarded disk may have blocks that the copies lack (`former_copies`)
//!   ID.alone        the disk has writes from a promotion outside the cluster. It outlasts the disk's other records.
//!   NAME.res.kept   the last definition of a volume that has left the catalog while its disk still exists
//! ```

use std::fs;
use std::io;
use std::path::Path;

use shimai_cluster::catalog::{Catalog, DiskId, VolumeCopy};
use shimai_io::files::{self, ReadError};

use super::VolumeError;
use crate::host::config_files;
use crate::host::error::RequestError;
use crate::host::volume_files::{directory, path};

/// Makes `text` the definition of a volume. If the copy has a new disk, the records of the previous disk are removed
/// first, because an attach would compare the new disk with them.
pub(super) fn install(state_dir: &Path, name: &str, copy: &VolumeCopy, text: &str) -> Result<(), VolumeError> {
    let [definition, disk] = ["res", "disk"].map(|extension| path(state_dir, name, extension));
    let id = format!("{}\n", copy.disk.id);
    // An adopted disk keeps the records that it had.
    let is_new_disk = copy.disk.pool.is_some() && files::read_optional_text(&disk)?.as_ref() != Some(&id);
    let is_current = files::read_optional_text(&definition)?.as_deref() == Some(text);
    let write = || {
        if !files::exists(&directory(state_dir))? {
            fs::create_dir_all(directory(state_dir))?;
            fs::File::open(state_dir)?.sync_all()?;
        }
        if is_new_disk {
            remove_records(state_dir, name, copy.minor)?;
            files::replace(&disk, id.as_bytes())?;
        }
        // The definition can hold a shared secret.
        if is_current { Ok(()) } else { files::replace_privately(&definition, text.as_bytes()) }
    };
    write().map_err(|error| VolumeError::Write { path: definition, error })
}

/// Copies what this node stores under the name of a volume to its future name, so that [`install`] keeps the records of its disk.
pub(super) fn share_records(state_dir: &Path, old: &str, new: &str) -> Result<(), VolumeError> {
    let files_of = |name| [path(state_dir, name, "disk"), generation_times(state_dir, name)];
    for (from, to) in files_of(old).into_iter().zip(files_of(new)) {
        if let Some(bytes) = files::read_optional(&from)? {
            files::replace(&to, &bytes).map_err(|error| VolumeError::Write { path: to, error })?;
        }
    }
    Ok(())
}

fn generation_times(state_dir: &Path, name: &str) -> std::path::PathBuf {
    state_dir.join("generations").join(format!("{name}.0"))
}

/// Records that this node is about to confirm that `command` may replace or remove the disk of its definition.
pub(super) fn mark_stopped(state_dir: &Path, name: &str, command: &str) -> Result<(), VolumeError> {
    let marker = path(state_dir, name, "stopped");
    if !files::exists(&path(state_dir, name, "res"))? {
        return Ok(());
    }
    files::replace(&marker, command.as_bytes()).map_err(|error| VolumeError::Write { path: marker, error })
}

/// Records that the definition shows the outcome of the command for which the volume was stopped.
pub(super) fn clear_stopped(state_dir: &Path, name: &str) -> Result<(), VolumeError> {
    let marker = path(state_dir, name, "stopped");
    remove(&marker).map_err(|error| VolumeError::Remove { path: marker, error })
}

/// The marker of a disk that was promoted outside the cluster. It is removed with the other records of that disk.
fn alone_marker(state_dir: &Path, minor: u32) -> std::path::PathBuf {
    state_dir.join(format!("drbd-minor-{minor}.alone"))
}

/// Records that a disk is about to get writes that the cluster does not know of.
pub(crate) fn mark_promoted_alone(state_dir: &Path, name: &str, minor: u32) -> io::Result<()> {
    // The cluster may have removed the copy, which ends the records of its minor. An adopted disk has no id, and is never deleted.
    if let Some(id) = files::read_optional_text(&path(state_dir, name, "disk"))? {
        files::replace(&path(state_dir, id.trim_end(), "alone"), &[])?;
    }
    files::replace(&alone_marker(state_dir, minor), &[])
}

pub(super) fn was_promoted_alone(state_dir: &Path, minor: u32) -> Result<bool, ReadError> {
    files::exists(&alone_marker(state_dir, minor))
}

pub(super) fn clear_promoted_alone(state_dir: &Path, copy: &VolumeCopy) -> Result<(), VolumeError> {
    clear_written_alone(state_dir, copy.disk.id)?;
    let marker = alone_marker(state_dir, copy.minor);
    remove(&marker).map_err(|error| VolumeError::Remove { path: marker, error })
}

/// Like [`was_promoted_alone`], for a disk of a pool that may no longer be a copy.
pub(super) fn was_written_alone(state_dir: &Path, disk: DiskId) -> Result<bool, ReadError> {
    files::exists(&path(state_dir, &disk.to_string(), "alone"))
}

pub(super) fn clear_written_alone(state_dir: &Path, disk: DiskId) -> Result<(), VolumeError> {
    let marker = path(state_dir, &disk.to_string(), "alone");
    remove(&marker).map_err(|error| VolumeError::Remove { path: marker, error })
}

/// Withdraws the definition of a volume that has no copy on this node, if there is one.
pub(super) fn uninstall(state_dir: &Path, node: &str, name: &str, catalog: &Catalog) -> Result<(), VolumeError> {
    let [definition, disk, kept] = ["res", "disk", "res.kept"].map(|extension| path(state_dir, name, extension));
    if !files::exists(&definition)? {
        return Ok(());
    }
    let volume = load(&definition, node, name)?.and_then(|resource| resource.volumes.into_iter().next());
    let is_discarded = |path: &str| catalog.tombstones.values().any(|it| it.node == node && it.disk.path == path);
    let own_copies = catalog.volumes.values().filter_map(|it| it.host(node));
    let is_renamed = |path: &str| own_copies.clone().any(|copy| copy.disk.path == path);
    let withdraw = || match volume {
        Some(volume) if volume.disk.as_deref().is_some_and(is_renamed) => {
            [generation_times(state_dir, name), disk.clone(), definition.clone()].iter().try_for_each(|it| remove(it))
        }
        Some(volume)
            if volume.disk.as_deref().is_none_or(|path| is_discarded(path) || !files::may_exist(Path::new(path))) =>
        {
            if files::exists(&disk)? && !uses_minor(catalog, node, volume.minor) {
                remove_records(state_dir, name, volume.minor)?;
            }
            remove(&disk).and_then(|()| remove(&definition))
        }
        _ => remove(&disk).and_then(|()| fs::rename(&definition, &kept)),
    };
    withdraw().map_err(|error| VolumeError::Remove { path: definition, error })
}

/// Removes the records of an earlier volume with this name, whose deletion this node has missed. Call this before [`install`].
pub(super) fn forget_former_minor(
    state_dir: &Path,
    node: &str,
    name: &str,
    copy: &VolumeCopy,
    catalog: &Catalog,
) -> Result<(), VolumeError> {
    let [definition, disk] = ["res", "disk"].map(|extension| path(state_dir, name, extension));
    if files::read_optional_text(&disk)?.is_none_or(|id| id.trim_end() == copy.disk.id.to_string()) {
        return Ok(());
    }
    let minor = load(&definition, node, name)?.and_then(|resource| Some(resource.volumes.first()?.minor));
    let Some(minor) = minor.filter(|minor| !uses_minor(catalog, node, *minor)) else { return Ok(()) };
    remove_records(state_dir, name, minor).map_err(|error| VolumeError::Remove { path: definition, error })
}

/// The volume in this node's definition, unless that has a disk of a pool.
pub(super) fn adopted_disk(
    state_dir: &Path,
    node: &str,
    name: &str,
) -> Result<Option<shimai_config::Volume>, VolumeError> {
    let definition = path(state_dir, name, "res");
    if files::exists(&path(state_dir, name, "disk"))? || !files::exists(&definition)? {
        return Ok(None);
    }
    Ok(load(&definition, node, name)?.and_then(|resource| resource.volumes.into_iter().next()))
}

/// `None` if the definition is missing or invalid.
fn load(definition: &Path, node: &str, name: &str) -> Result<Option<shimai_config::Resource>, VolumeError> {
    match config_files::load_definition(definition) {
        Ok(config) => Ok(config.resolve(name, node).ok()),
        Err(error @ RequestError::NoConfiguration { .. }) if files::may_exist(definition) => {
            Err(VolumeError::Remove { path: definition.into(), error: io::Error::other(error) })
        }
        Err(_) => Ok(None),
    }
}

fn uses_minor(catalog: &Catalog, node: &str, minor: u32) -> bool {
    catalog.volumes.values().filter_map(|it| it.host(node)).any(|copy| copy.minor == minor)
}

/// Whether this machine has attached a disk of the pool, as opposed to one that has replaced it.
pub(super) fn has_used_pool(state_dir: &Path, node: &str, pool: &str, catalog: &Catalog) -> Result<bool, ReadError> {
    let copies = catalog.volumes.values().filter_map(|volume| volume.copies.get(node));
    for copy in copies.filter(|copy| copy.disk.pool.as_deref() == Some(pool)) {
        if files::exists(&state_dir.join(format!("drbd-minor-{}.lkbd", copy.minor)))? {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Durably removes what the state directory records about the disk that was attached under this minor.
fn remove_records(state_dir: &Path, name: &str, minor: u32) -> io::Result<()> {
    let prefix = format!("drbd-minor-{minor}.");
    let mut has_removed = false;
    for entry in fs::read_dir(state_dir)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with(&prefix) {
            remove(&entry.path())?;
            has_removed = true;
        }
    }
    remove(&generation_times(state_dir, name))?;
    if has_removed { fs::File::open(state_dir)?.sync_all() } else { Ok(()) }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(id: u64, pool: Option<&str>) -> VolumeCopy {
        let mut copy = VolumeCopy::default();
        (copy.minor, copy.disk.id, copy.disk.pool) = (7, DiskId(id), pool.map(str::to_owned));
        copy
    }

    #[test]
    fn records_of_a_minor_are_removed_only_for_a_new_pool_disk() {
        let dir = tempfile::tempdir().unwrap();
        let [record, other] = ["drbd-minor-7.label", "drbd-minor-70.label"].map(|name| dir.path().join(name));
        fs::write(&other, "").unwrap();
        let pool = Some("default");
        for (copy, stays) in
            [(copy(1, None), true), (copy(2, pool), false), (copy(2, pool), true), (copy(3, pool), false)]
        {
            fs::write(&record, "").unwrap();
            install(dir.path(), "data", &copy, "text").unwrap();
            assert_eq!((record.try_exists().unwrap(), other.try_exists().unwrap()), (stays, true), "{copy:?}");
        }
    }

    #[test]
    fn new_volume_with_the_same_name_removes_the_records_of_the_former_minor() {
        let dir = tempfile::tempdir().unwrap();
        let text = "resource data { device minor 7; disk /dev/old; meta-disk internal;
            on a { address 192.0.2.1:7788; } on b { address 192.0.2.2:7788; } }";
        install(dir.path(), "data", &copy(1, Some("default")), text).unwrap();
        let record = dir.path().join("drbd-minor-7.label");
        fs::write(&record, "").unwrap();
        for (disk, stays) in [(1, true), (2, false)] {
            forget_former_minor(dir.path(), "a", "data", &copy(disk, Some("default")), &Catalog::default()).unwrap();
            assert_eq!(record.try_exists().unwrap(), stays);
        }
    }

    #[test]
    fn promotion_outside_the_cluster_stays_recorded_when_the_copy_gets_another_disk() {
        let dir = tempfile::tempdir().unwrap();
        install(dir.path(), "data", &copy(1, Some("default")), "text").unwrap();
        mark_promoted_alone(dir.path(), "data", 7).unwrap();
        assert_eq!(fs::read(dir.path().join("volumes/0000000000000001.alone")).unwrap(), b"");
        install(dir.path(), "data", &copy(2, Some("default")), "text").unwrap();
        clear_promoted_alone(dir.path(), &copy(2, Some("default"))).unwrap();
        assert_eq!([1, 2].map(|id| was_written_alone(dir.path(), DiskId(id)).unwrap()), [true, false]);
    }

    /// Makes a file unreadable, also for root, while `step` runs.
    fn while_unreadable<T>(file: &Path, step: impl FnOnce() -> T) -> T {
        let aside = file.with_extension("aside");
        fs::rename(file, &aside).unwrap();
        fs::create_dir(file).unwrap();
        let result = step();
        fs::remove_dir(file).unwrap();
        fs::rename(&aside, file).unwrap();
        result
    }

    #[test]
    fn unreadable_file_fails_the_step_and_its_repetition_has_the_usual_result() {
        let dir = tempfile::tempdir().unwrap();
        let text = "resource data { device minor 7; disk /dev/gone; meta-disk internal;
            on a { address 192.0.2.1:7788; } on b { address 192.0.2.2:7788; } }";
        let install = || install(dir.path(), "data", &copy(1, Some("default")), text);
        let uninstall = || uninstall(dir.path(), "a", "data", &Catalog::default());
        install().unwrap();
        let record = dir.path().join("drbd-minor-7.generations");
        fs::write(&record, "").unwrap();
        assert!(while_unreadable(&path(dir.path(), "data", "disk"), install).is_err());
        install().unwrap();
        assert!(record.try_exists().unwrap());
        assert!(while_unreadable(&path(dir.path(), "data", "res"), uninstall).is_err());
        uninstall().unwrap();
        assert!(!record.try_exists().unwrap());
        assert_eq!(fs::read_dir(directory(dir.path())).unwrap().count(), 0);
    }

    #[test]
    fn definition_is_kept_only_while_its_disk_exists() {
        for has_disk in [false, true] {
            let dir = tempfile::tempdir().unwrap();
            let disk = dir.path().join("disk");
            if has_disk {
                fs::write(&disk, "").unwrap();
            }
            let text = format!(
                "resource data {{ device minor 7; disk \"{}\"; meta-disk internal;
                 on a {{ address 192.0.2.1:7788; }} on b {{ address 192.0.2.2:7788; }} }}",
                disk.display()
            );
            install(dir.path(), "data", &copy(1, Some("default")), &text).unwrap();
            uninstall(dir.path(), "a", "data", &Catalog::default()).unwrap();
            let left: Vec<_> = fs::read_dir(directory(dir.path())).unwrap().map(|it| it.unwrap().file_name()).collect();
            assert_eq!(left, &["data.res.kept"][..usize::from(has_disk)]);
        }
    }
}
