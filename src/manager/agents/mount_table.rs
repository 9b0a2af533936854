//! Finds in the mount table what a mount covers, what hides it, and in which order mounts are removed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::sleep;

use super::call_timer::CallTimer;
use super::unknown::Unknown;
use shimai_cluster::agents::AgentResult;
use shimai_io::mount_table::{self, DeviceNumber, MountEntry};

/// The interval between attempts to read the table.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The directory that a mount covers: its file system and its path there. It is the same in every namespace.
pub(super) type MountLocation = (DeviceNumber, PathBuf);

/// The daemon's mounts, in the order in which they were made.
pub(super) fn mounts() -> Result<Vec<MountEntry>, Unknown> {
    Ok(mount_table::read()?)
}

/// Waits while the daemon cannot read its mounts, as at the limit of open files. The wait does not use up the timeout while this
/// node may keep the service, so a stop does not fail for it.
pub(super) async fn wait_until_readable(timer: &CallTimer) -> Result<(), AgentResult> {
    let Err(error) = mount_table::read() else { return Ok(()) };
    tracing::warn!(
        "a mount or disk waits until {path} can be read: {source}",
        path = error.path.display(),
        source = error.source
    );
    let readable = async {
        while mount_table::read().is_err() {
            sleep(RETRY_INTERVAL).await;
        }
    };
    timer.wait_extended(readable).await.ok_or_else(|| Unknown(error).into())
}

/// The directory that a mount of `table` covers. `None` for the root of the table.
pub(super) fn location(table: &[MountEntry], mount: &MountEntry) -> Option<MountLocation> {
    let parent = table.iter().find(|parent| parent.id == mount.parent)?;
    Some((parent.device, parent.root.join(mount.directory.strip_prefix(&parent.directory).ok()?)))
}

/// The mounts to remove, in order, to be rid of those that `is_target` accepts: the targets and what is mounted inside them.
///
/// A target that another file system hides is left out, because its path leads to that file system. So is the root.
pub(super) fn removable(table: &[MountEntry], is_target: impl Fn(&MountEntry) -> bool) -> Vec<&MountEntry> {
    let is_hidden = |mount: &MountEntry| covering(table, mount).into_iter().any(|other| !is_target(other));
    let targets: Vec<_> =
        table.iter().filter(|it| is_target(it) && it.directory.parent().is_some() && !is_hidden(it)).collect();
    let is_inside = |mount: &&MountEntry| targets.iter().any(|target| ancestry(table, mount).contains(target));
    let mut found: Vec<&MountEntry> = table.iter().filter(is_inside).collect();
    found.sort_by_cached_key(|mount| std::cmp::Reverse(ancestry(table, mount).len()));
    found
}

/// The mount on a parent directory that hides all mounts at `directory`, if any.
pub(super) fn hiding<'a>(table: &'a [MountEntry], directory: &Path) -> Option<&'a MountEntry> {
    let mut found = None;
    // Propagation can leave a hidden duplicate of a visible mount.
    for mount in table.iter().filter(|it| it.directory == directory) {
        // A process keeps its root directory under a mount on `/`.
        let mut others = covering(table, mount).into_iter();
        found = Some(others.find(|it| it.directory != directory && it.directory.parent().is_some())?);
    }
    found
}

/// The mounts to which the path of `mount` leads instead.
fn covering<'a>(table: &'a [MountEntry], mount: &MountEntry) -> Vec<&'a MountEntry> {
    let path = ancestry(table, mount);
    let covers = |other: &MountEntry| {
        let is_beside = path.iter().any(|it| it.id == other.parent) && !path.contains(&other);
        is_beside && mount.directory.starts_with(&other.directory)
            // Of two mounts on the same parent, the one with the shorter path hides the other.
            && path.iter().all(|it| it.parent != other.parent || it.directory.starts_with(&other.directory))
    };
    table.iter().filter(|other| covers(other)).collect()
}

/// A mount, its parent, and so on up to the root.
fn ancestry<'a>(table: &'a [MountEntry], mount: &'a MountEntry) -> Vec<&'a MountEntry> {
    let parent = |child: &&MountEntry| table.iter().find(|it| it.id == child.parent && it.id != child.id);
    // A table that changed while it was read could have a cycle.
    std::iter::successors(Some(mount), parent).take(table.len()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nested_mounts_are_removed_first_and_a_file_system_that_hides_the_target_stays() {
        let removed = |others: &[&str]| {
            let lines = ["1 0 8:1 / /", "2 1 7:0 / /srv/data"].into_iter().chain(others.iter().copied());
            let table: Vec<_> =
                lines.flat_map(|it| mount_table::parse(format!("{it} rw - ext4 x rw").as_bytes())).collect();
            removable(&table, |it| it.device == (7, 0)).iter().map(|it| it.id).collect::<Vec<_>>()
        };
        assert_eq!(removed(&["3 2 0:9 / /srv/data/tmp", "4 1 7:0 /db /db", "5 1 0:8 / /srv/other"]), [3, 2, 4]);
        assert_eq!(removed(&["3 2 7:0 / /srv/data"]), [3, 2]);
        assert!(removed(&["3 2 0:9 / /srv/data"]).is_empty());
        assert!(removed(&["3 1 0:9 / /srv", "4 3 7:1 / /srv/data"]).is_empty());
    }

    #[test]
    fn mount_is_hidden_only_if_no_duplicate_is_visible() {
        let hidden_by = |others: &[&str]| {
            let lines = ["1 0 8:1 / /", "2 1 7:0 / /srv/data"].into_iter().chain(others.iter().copied());
            let table: Vec<_> =
                lines.flat_map(|it| mount_table::parse(format!("{it} rw - ext4 x rw").as_bytes())).collect();
            hiding(&table, Path::new("/srv/data")).map(|it| it.id)
        };
        assert_eq!(hidden_by(&["3 1 0:9 / /srv"]), Some(3));
        assert_eq!(hidden_by(&["3 1 8:1 /srv /srv", "4 3 7:0 / /srv/data"]), None);
        assert_eq!(hidden_by(&["3 1 0:9 / /", "4 2 0:8 / /srv/data/tmp"]), None);
    }

    #[test]
    fn inherited_mount_has_the_same_location_at_any_path_and_a_container_volume_has_another() {
        let of_last = |parent: &str, directory: &str| {
            let text = format!("2 1 {parent} rw - ext4 x rw\n3 2 7:0 / {directory} rw - ext4 /dev/loop0 rw");
            let table = mount_table::parse(text.as_bytes());
            location(&table, &table[1]).unwrap()
        };
        let on_host = of_last("8:1 / /", "/srv/data");
        assert_eq!(of_last("8:1 /srv /host", "/host/data"), on_host);
        assert_ne!(of_last("8:1 /var/container /", "/srv/data"), on_host);
        assert_ne!(of_last("0:50 / /", "/srv/data"), on_host);
    }
}
