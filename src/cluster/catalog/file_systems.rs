//! Makes the mounts of a volume match its file system after other data has replaced the volume's.
//!
//! | The data comes from | The superblock is read by | The mounts change with |
//! |---|---|---|
//! | A rollback or a clone | Each node that builds a disk from the snapshot | The commit of the operation |
//! | A restore | The Primary | The end of the restore |
//! | A forced grant or `cluster rebuild` | The next Primary with a disk | A transaction of their own |
//!
//! In the last case a mount may have failed already. The scheduler clears that failure, because the parameters have changed.

use std::collections::BTreeMap;

use super::{Disk, Edit, MountState, Volume, history_id, holder, is_in_sync, mount_service};
use crate::agents::{AgentClass, AgentName, Native};
use crate::configuration::{Configuration, ServiceKind, tree};
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::shell;

/// The types that the cluster creates, grows and tells apart.
const TYPES: [&str; 2] = ["ext4", "xfs"];

/// The mount options that XFS refuses.
const EXT4_OPTIONS: &str = "acl noacl user_xattr nouser_xattr auto_da_alloc noauto_da_alloc barrier nobarrier block_validity \
    noblock_validity commit data data_err delalloc nodelalloc dioread_lock dioread_nolock errors grpjquota usrjquota jqfmt \
    i_version init_itable noinit_itable inode_readahead_blks journal_async_commit journal_checksum nojournal_checksum \
    journal_dev journal_ioprio journal_path max_batch_time min_batch_time max_dir_size_kb noload nombcache resgid resuid stripe";

/// The mount options that ext4 refuses.
const XFS_OPTIONS: &str = "allocsize attr2 noattr2 filestreams gqnoenforce gquota ikeep noikeep inode32 inode64 largeio \
    nolargeio logbsize logbufs logdev noalign nouuid pqnoenforce pquota qnoenforce rtdev sunit swalloc swidth uqnoenforce \
    uquota wsync";

/// What the superblock at the start of a volume states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundFileSystem {
    /// The type, as in `fstype`.
    pub fs: &'static str,
    /// The size of the file system.
    pub bytes: u64,
}

impl FoundFileSystem {
    /// An ext4 file system of this size.
    #[must_use]
    pub const fn ext4(bytes: u64) -> Self {
        Self { fs: "ext4", bytes }
    }

    /// An XFS file system of this size.
    #[must_use]
    pub const fn xfs(bytes: u64) -> Self {
        Self { fs: "xfs", bytes }
    }
}

/// A `mount` resource of a volume whose `fstype` is one of [`TYPES`].
struct TypedMount<'a> {
    id: &'a str,
    fs: &'a str,
    options: &'a str,
}

fn typed_mounts<'a>(configuration: &'a Configuration, name: &str) -> Vec<TypedMount<'a>> {
    let names_volume = |parameters: &BTreeMap<String, String>| {
        parameters.get("volume").is_some_and(|it| it.strip_suffix("/0").unwrap_or(it) == name)
    };
    let is_mount = |agent: &str| agent.parse().is_ok_and(|it: AgentName| it.class == AgentClass::Native(Native::Mount));
    let mounts = tree::all(&configuration.services).into_iter().filter_map(|service| match &service.kind {
        ServiceKind::Primitive(it) if names_volume(&it.parameters) && is_mount(&it.agent) => {
            let fs = it.parameters.get("fstype").filter(|fs| TYPES.contains(&fs.as_str()))?;
            Some(TypedMount { id: &service.id, fs, options: it.parameters.get("options").map_or("", String::as_str) })
        }
        _ => None,
    });
    mounts.collect()
}

/// Whether a mount of the volume depends on the type of its file system.
#[must_use]
pub fn has_typed_mount(state: &ClusterState, name: &str) -> bool {
    state.catalog.volumes.get(name).is_some_and(|volume| volume.mount.is_some())
        || state.configuration().is_some_and(|configuration| !typed_mounts(configuration, name).is_empty())
}

/// The options without those that `fs` refuses. XFS gets `nouuid`, because another volume may have the same file system.
fn options_for(fs: &str, options: &str) -> String {
    let is_xfs = fs == "xfs";
    let refused = if is_xfs { EXT4_OPTIONS } else { XFS_OPTIONS };
    let is_refused = |option: &str| refused.split_whitespace().any(|it| option.split('=').next() == Some(it));
    let kept = options.split(',').filter(|it| !["", "nouuid"].contains(it) && !is_refused(it));
    Vec::from_iter(kept.chain(is_xfs.then_some("nouuid"))).join(",")
}

/// Gives the type `fs` to the mounts of a volume that have the other one. `volume` is the record that the caller stores.
pub(super) fn adapt_mounts(edit: &mut Edit<'_>, name: &str, volume: &mut Volume, fs: &str) -> Result<(), Error> {
    update_mounts(edit, name, volume, fs, |mount| mount.fs != fs)
}

fn update_mounts(
    edit: &mut Edit<'_>,
    name: &str,
    volume: &mut Volume,
    fs: &str,
    is_affected: impl Fn(&TypedMount<'_>) -> bool,
) -> Result<(), Error> {
    let configuration = edit.configuration();
    let mut record = volume.mount.as_mut().filter(|mount| mount.state != MountState::Unformatted);
    // A clone has the record before the resource.
    if let Some(record) = record.as_mut().filter(|record| record.fs != fs) {
        let options = options_for(fs, record.options.as_deref().unwrap_or_default());
        record.fs = fs.into();
        record.options = Some(options).filter(|it| !it.is_empty());
    }
    let mut commands = Vec::new();
    for mount in typed_mounts(&configuration, name).into_iter().filter(is_affected) {
        let options = options_for(fs, mount.options);
        if mount.fs == fs && mount.options == options {
            continue;
        }
        commands.push(format!("resource update {} fstype={fs} options={}", mount.id, shell::quote(&options)));
        if let Some(record) = record.as_mut().filter(|_| mount.id == mount_service(name)) {
            record.options = Some(options).filter(|it| !it.is_empty());
        }
    }
    if commands.is_empty() {
        return Ok(());
    }
    edit.configure(&commands.join("\n"), &commands.join("; "))
}

/// Adapts a volume's mounts to the file system of a backup, which another volume may have too. `fs` is its type, if that is known.
///
/// # Errors
/// The volume does not exist, or a mount resource cannot be changed.
pub fn adapt_mount_to_backup(edit: &mut Edit<'_>, name: &str, fs: Option<&str>) -> Result<(), Error> {
    let mut volume = edit.volume(name)?.clone();
    let known = fs.filter(|fs| TYPES.contains(fs));
    let recorded = volume.mount.as_ref().map(|mount| mount.fs.clone());
    let Some(fs) = known.or(recorded.as_deref()) else { return Ok(()) };
    let is_own = |mount: &TypedMount<'_>| recorded.is_some() && mount.id == mount_service(name);
    update_mounts(edit, name, &mut volume, fs, |mount| is_own(mount) || known.is_some() && mount.fs != fs)?;
    *edit.volume(name)? = volume;
    Ok(())
}

/// Records the file system on a disk that the operation `id` has built from a snapshot.
pub fn record_built_file_system(edit: &mut Edit<'_>, name: &str, id: u64, found: FoundFileSystem) {
    let operation = edit.catalog.volumes.get_mut(name).and_then(|volume| volume.operation.as_mut());
    if let Some(operation) = operation.filter(|operation| operation.id == id) {
        operation.fs = Some(found.fs.into());
    }
}

/// A disk whose data may be older than what the catalog knows of the file system.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptCopy {
    /// The disk of the Primary.
    pub disk: Disk,
    history: u64,
}

/// The copy on `node`, if that serves a volume whose file system no node has examined since a forced grant or a rebuild.
#[must_use]
pub fn unexamined_copy(state: &ClusterState, node: &str, name: &str) -> Option<KeptCopy> {
    let volume = state.catalog.volumes.get(name)?;
    let history = history_id(state, name);
    let is_due = history != 0
        && history != volume.examined_history
        && volume.operation.is_none()
        && volume.restore.is_none()
        && holder(state, name) == Some(node)
        && is_in_sync(state, name, node)
        && has_typed_mount(state, name);
    volume.copies.get(node).filter(|_| is_due).map(|copy| KeptCopy { disk: copy.disk.clone(), history })
}

/// Records the file system of an [`unexamined_copy`], unless the state has changed since. A smaller one than the volume grows.
///
/// # Errors
/// A mount resource cannot be changed.
pub fn record_kept_file_system(
    edit: &mut Edit<'_>,
    node: &str,
    name: &str,
    copy: &KeptCopy,
    found: Option<FoundFileSystem>,
) -> Result<(), Error> {
    if unexamined_copy(edit.state, node, name).as_ref() != Some(copy) {
        return Ok(());
    }
    let mut volume = edit.volume(name)?.clone();
    volume.examined_history = copy.history;
    if let Some(found) = found {
        adapt_mounts(edit, name, &mut volume, found.fs)?;
        let is_smaller = found.bytes < volume.size;
        if let Some(mount) = volume.mount.as_mut().filter(|mount| is_smaller && mount.state == MountState::Ready) {
            mount.state = MountState::NeedsGrow;
        }
    }
    *edit.volume(name)? = volume;
    Ok(())
}
