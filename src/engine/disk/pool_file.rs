//! Recognizes the files of a directory pool by their paths, because a disk is also attached while no catalog is available.

use std::path::Path;

/// The file that marks a directory as a pool, and contains the pool's name. Without it, the directory is probably the
/// mount point of a file system that is not mounted.
pub const MARKER: &str = ".shimai-pool";

/// The directory of the pool `default` in the state directory. It has no marker.
pub const DEFAULT_DIRECTORY: &str = "pools/default";

/// What stands between the volume's name and the id in a thin pool. A volume's name has no dot.
pub const THIN_SEPARATOR: &str = ".thin-";

/// The id in the name of a finished or partial disk.
pub fn id_in_name(name: &str) -> Option<u64> {
    let (_, id) = name.strip_suffix(".partial").unwrap_or(name).strip_suffix(".img")?.rsplit_once('-')?;
    u64::from_str_radix(id, 16).ok().filter(|_| id.len() == 16)
}

/// Whether the file is named like a disk of a pool.
pub(crate) fn has_pool_name(path: &Path) -> bool {
    path.file_name().and_then(|name| id_in_name(name.to_str()?)).is_some()
}

/// Whether a pool has created this file, and has reserved all its space.
pub(super) fn is_preallocated(path: &Path) -> bool {
    path.file_name().and_then(|name| id_in_name(name.to_str().filter(|name| !name.contains(THIN_SEPARATOR))?)).is_some()
        && path
            .parent()
            .is_some_and(|pool| pool.ends_with(DEFAULT_DIRECTORY) || shimai_io::files::may_exist(&pool.join(MARKER)))
}
