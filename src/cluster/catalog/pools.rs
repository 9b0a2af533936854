//! The rules for creating and deleting pools.

use std::collections::BTreeSet;

use super::{DEFAULT_POOL, Disk, Edit, Pool, PoolKind, PoolUsage, check_name, is_online};
use crate::state::{ClusterState, MemberKind};
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::error_kind::ErrorKind;
use shimai_model::lookup::Object;

/// The limit on pools. Each is measured for the metrics.
const POOLS_MAX: usize = 64;
/// The limit on a directory's path, which is stored in the log with each disk.
const PATH_BYTES_MAX: usize = 1024;
/// The limit on the name of a volume group or thin pool. LVM allows 127 bytes for a group and a volume together.
const LVM_NAME_BYTES_MAX: usize = 48;

/// The usage of a thin pool at which shimai's own bulk writes stop. The rest is for the writes of clients.
const BULK_PERCENT_MAX: u8 = 94;

impl PoolKind {
    /// Whether the pool allocates on write.
    #[must_use]
    pub fn is_thin(&self) -> bool {
        matches!(self, Self::ThinDirectory { .. } | Self::LvmThin { .. })
    }
}

impl PoolUsage {
    /// The bytes that restores, clones, copied snapshots and resyncs may still take. `None` unless the pool is thin:
    /// any other has allocated its disks in full.
    #[must_use]
    pub fn bulk_room(&self) -> Option<u64> {
        let room = self.free.saturating_sub(self.total / 100 * u64::from(100 - BULK_PERCENT_MAX));
        // The percentage also covers the metadata.
        self.is_thin.then_some(if self.used_percent > BULK_PERCENT_MAX { 0 } else { room })
    }

    /// The bytes that a bulk writer may write before it measures the pool again. Several writers share the room.
    #[must_use]
    pub fn bulk_step(&self) -> u64 {
        self.total / 200
    }
}

/// What `pool create` has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PoolPlan {
    /// The pool's kind, with a directory's path in normal form.
    pub kind: PoolKind,
    /// The nodes on which the pool must be checked and set up.
    pub nodes: Vec<String>,
    /// False if the catalog already has this pool on all these nodes.
    pub changes_catalog: bool,
}

/// The names of the nodes that have a pool.
#[must_use]
pub fn pool_nodes(state: &ClusterState, pool: &Pool) -> Vec<String> {
    let nodes = state.members.iter().filter(|(_, member)| member.kind == MemberKind::Node).map(|(name, _)| name);
    nodes.filter(|name| pool.nodes.is_empty() || pool.nodes.contains(*name)).cloned().collect()
}

/// Checks the arguments of `pool create`. An empty `nodes` means all nodes. An existing pool may be given again with
/// the same storage, to set it up on more nodes.
///
/// # Errors
/// An argument is invalid, the name or the storage belongs to another pool, or a node is offline.
pub fn plan_pool(state: &ClusterState, name: &str, kind: &PoolKind, nodes: &[String]) -> Result<PoolPlan, Error> {
    check_name("pool", name)?;
    let catalog = &state.catalog;
    let kind = checked_kind(kind)?;
    if catalog.pool_kind(name).is_some_and(|existing| existing != kind) {
        return Err(Error::new(format!("pool {name} already exists")).with_kind(ErrorKind::Conflict).next("pool list"));
    }
    let existing = catalog.pools.get(name);
    if existing.is_none() && catalog.pools.len() >= POOLS_MAX {
        return Err(
            Error::of(ErrorKind::NoSpace, format!("a cluster can have at most {POOLS_MAX} pools")).next("pool list")
        );
    }
    let wanted = Pool { kind, nodes: nodes.iter().cloned().collect() };
    let targets = pool_nodes(state, &wanted);
    if let Some(node) = nodes.iter().find(|node| !targets.contains(node)) {
        Object::Node.find(&state.members, node)?;
        let message = format!("{node} is an arbiter, which has no pools");
        return Err(Error::of(ErrorKind::NotFound, message).next("status"));
    }
    if let Some(node) = targets.iter().find(|node| !is_online(state, node)) {
        let message = format!("cannot create pool {name} on {node}, which is offline; leave it out with --nodes");
        return Err(Error::of(ErrorKind::Unavailable, message).next("status"));
    }
    let overlaps = |pool: &Pool| {
        is_same_storage(&pool.kind, &wanted.kind) && pool_nodes(state, pool).iter().any(|it| targets.contains(it))
    };
    if let Some((other, _)) = catalog.pools.iter().find(|(other, pool)| *other != name && overlaps(pool)) {
        return Err(Error::of(ErrorKind::InUse, format!("pool {other} already uses that storage")).next("pool list"));
    }
    let changes_catalog = existing.is_none_or(|existing| merged_nodes(existing, nodes) != existing.nodes);
    Ok(PoolPlan { kind: wanted.kind, nodes: targets, changes_catalog })
}

fn is_same_storage(one: &PoolKind, other: &PoolKind) -> bool {
    one == other || one.directory().is_some_and(|path| other.directory() == Some(path))
}

/// Adds a pool to the catalog, or adds nodes to it.
///
/// # Errors
/// As [`plan_pool`].
pub fn create_pool(edit: &mut Edit<'_>, name: &str, kind: &PoolKind, nodes: &[String]) -> Result<(), Error> {
    let kind = plan_pool(edit.state, name, kind, nodes)?.kind;
    let nodes = match edit.catalog.pools.get(name) {
        Some(existing) => merged_nodes(existing, nodes),
        None => nodes.iter().cloned().collect(),
    };
    edit.catalog.pools.insert(name.to_owned(), Pool { kind, nodes });
    Ok(())
}

/// The union of two sets of nodes, of which an empty one means all nodes.
fn merged_nodes(pool: &Pool, added: &[String]) -> BTreeSet<String> {
    if pool.nodes.is_empty() || added.is_empty() {
        return BTreeSet::new();
    }
    pool.nodes.iter().chain(added).cloned().collect()
}

/// Removes a pool from the catalog, and returns it. A volume whose disks have all left the pool gets that of its first copy.
///
/// # Errors
/// There is no such pool, it is `default`, or it still has a disk.
pub fn delete_pool(edit: &mut Edit<'_>, name: &str) -> Result<Pool, Error> {
    if name == DEFAULT_POOL {
        return Err(Error::new("the pool default cannot be deleted; it takes no space while it has no volume"));
    }
    for volume in edit.catalog.volumes.values_mut().filter(|it| it.pool == name && it.operation.is_none()) {
        // An adopted disk has no pool, and needs the volume's for its snapshots.
        let pools: Option<Vec<String>> = volume.copies.values().map(|copy| copy.disk.pool.clone()).collect();
        if let Some(pool) = pools.into_iter().flatten().next() {
            volume.pool = pool;
        }
    }
    let is_inside = |disk: &Disk| disk.pool.as_deref() == Some(name);
    let users = edit.catalog.volumes.iter().filter(|(_, volume)| {
        let copies = volume.copies.values().map(|copy| &copy.disk);
        let planned = volume.operation.iter().flat_map(|it| it.nodes.values()).filter_map(|it| it.new_disk.as_ref());
        let parts = volume.snapshots.values().flat_map(super::Snapshot::disks).map(|(_, disk)| disk);
        volume.pool == name || copies.chain(planned).chain(parts).any(is_inside)
    });
    let users: Vec<&str> = users.map(|(volume, _)| volume.as_str()).collect();
    if !users.is_empty() {
        let message = format!("cannot delete pool {name}, because these volumes use it: {}", users.join(", "));
        return Err(Error::of(ErrorKind::InUse, message).next("volume list"));
    }
    if let Some(tombstone) = edit.catalog.tombstones.values().find(|it| is_inside(&it.disk)) {
        let node = &tombstone.node;
        let volume = &tombstone.disk.volume;
        let message = format!("cannot delete pool {name} until {node} has removed a deleted disk of {volume}");
        if is_online(edit.state, node) {
            return Err(Error::of(ErrorKind::Busy, message).next("status"));
        }
        let leave = Advice::cluster(&["cluster", "leave", node]).note("only if that node will not return");
        return Err(Error::of(ErrorKind::Busy, format!("{message}; start that node")).advise(leave));
    }
    edit.catalog.pools.remove(name).ok_or_else(|| Object::Pool.unknown(name, edit.catalog.pools.keys()))
}

fn checked_kind(kind: &PoolKind) -> Result<PoolKind, Error> {
    match kind {
        PoolKind::Default => Err(Error::usage("a pool needs --dir, --lvm or --lvm-thin")),
        PoolKind::Directory { path } => normal_path(path).map(|path| PoolKind::Directory { path }),
        PoolKind::ThinDirectory { path } => normal_path(path).map(|path| PoolKind::ThinDirectory { path }),
        PoolKind::Lvm { group } => check_lvm_name(group).map(|()| kind.clone()),
        PoolKind::LvmThin { group, pool } => check_lvm_name(group).and(check_lvm_name(pool)).map(|()| kind.clone()),
    }
}

/// Removes `.` and repeated or trailing slashes, so that equal directories have equal paths.
fn normal_path(path: &str) -> Result<String, Error> {
    let parts: Vec<&str> = path.split('/').filter(|part| !["", "."].contains(part)).collect();
    let has_bad_character =
        path.contains(|it| shimai_model::text::is_unsafe(it) || it.is_control() || "\"\\".contains(it));
    if !path.starts_with('/') || parts.contains(&"..") || has_bad_character || path.len() > PATH_BYTES_MAX {
        return Err(Error::usage(format!(
            "{path:?} cannot be a pool's directory; give an absolute path of at most {PATH_BYTES_MAX} bytes, without \
             `..`, quotes, backslashes or control characters"
        )));
    }
    if matches!(parts.first(), None | Some(&("dev" | "proc" | "sys" | "run"))) {
        return Err(Error::usage(format!("{path} cannot be a pool's directory; choose a directory on a disk")));
    }
    Ok(format!("/{}", parts.join("/")))
}

fn check_lvm_name(name: &str) -> Result<(), Error> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "+_.-".contains(it);
    if (1..=LVM_NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(is_allowed) && !name.starts_with(['-', '.']) {
        return Ok(());
    }
    Err(Error::usage(format!(
        "{name:?} is not a valid LVM name; use at most {LVM_NAME_BYTES_MAX} letters, digits and `+_.-`, and start with \
         a letter or digit"
    )))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{Volume, VolumeCopy};
    use crate::state::{LeaderId, Member};
    use crate::status::Timestamp;

    #[test]
    fn bulk_writes_leave_six_percent_of_a_thin_pool() {
        let room = |is_thin, free, used_percent| {
            PoolUsage { total: 1000, free, is_thin, used_percent, ..PoolUsage::default() }.bulk_room()
        };
        assert_eq!([room(true, 500, 50), room(true, 60, 94), room(true, 500, 95)], [Some(440), Some(0), Some(0)]);
        assert_eq!(room(false, 0, 100), None);
    }

    fn directory(path: &str) -> PoolKind {
        PoolKind::Directory { path: path.into() }
    }

    /// The nodes `a` and `b`, the offline node `c`, an arbiter, and a pool `fast` in `/fast` on `a`.
    fn cluster() -> ClusterState {
        let mut state = ClusterState::default();
        for (number, node) in (1..).zip(["a", "b", "c", "arbiter"]) {
            let kind = if node == "arbiter" { MemberKind::Arbiter } else { MemberKind::Node };
            let member = Member { number, kind, addresses: Vec::new(), fingerprint: String::new(), incarnation: None };
            state.members.insert(node.into(), member);
            state.status.nodes.entry(node.into()).or_default().is_member = node != "c";
        }
        let mut edit = Edit::new(&state, Timestamp(1), 1);
        create_pool(&mut edit, "fast", &directory("//fast/./"), &["a".into()]).unwrap();
        let entry = edit.into_entry(1, "a").unwrap();
        state.apply(LeaderId::default(), &entry).unwrap();
        state
    }

    #[test]
    fn invalid_pool_is_refused_with_the_cause() {
        let cases = [
            ("../p", directory("/p"), "a", "invalid pool name"),
            ("default", directory("/p"), "a", "already exists"),
            ("fast", directory("/p"), "a", "already exists"),
            ("p", directory("/fast/"), "a", "pool fast already uses"),
            ("p", PoolKind::ThinDirectory { path: "/fast".into() }, "a", "pool fast already uses"),
            ("p", directory("p"), "a", "absolute path"),
            ("p", directory("/p/../q"), "a", "absolute path"),
            ("p", directory("/p\"; disk /q"), "a", "absolute path"),
            ("p", directory("/"), "a", "on a disk"),
            ("p", directory("/dev/shm/p"), "a", "on a disk"),
            ("p", PoolKind::Lvm { group: "--config".into() }, "a", "not a valid LVM name"),
            ("p", PoolKind::LvmThin { group: "vg".into(), pool: "a/b".into() }, "a", "not a valid LVM name"),
            ("p", directory("/p"), "a,d", "there is no node \"d\""),
            ("p", directory("/p"), "arbiter", "is an arbiter"),
            ("p", directory("/p"), "", "c, which is offline"),
        ];
        for (name, kind, nodes, cause) in cases {
            let nodes: Vec<String> = nodes.split_terminator(',').map(str::to_owned).collect();
            let error = plan_pool(&cluster(), name, &kind, &nodes).unwrap_err();
            assert!(error.message.contains(cause), "{name} {kind:?}: {error}");
        }
    }

    #[test]
    fn repeated_create_adds_nodes_and_removes_none() {
        let state = cluster();
        assert!(!plan_pool(&state, "fast", &directory("/fast"), &["a".into()]).unwrap().changes_catalog);
        let mut edit = Edit::new(&state, Timestamp(2), 2);
        create_pool(&mut edit, "fast", &directory("/fast"), &["b".into()]).unwrap();
        assert_eq!(pool_nodes(&state, &edit.catalog.pools["fast"]), ["a", "b"]);
    }

    #[test]
    fn volume_whose_disks_have_moved_gets_their_pool_when_its_own_is_deleted() {
        let state = cluster();
        let mut edit = Edit::new(&state, Timestamp(2), 2);
        let copy = VolumeCopy { disk: edit.new_disk("data", DEFAULT_POOL), ..VolumeCopy::default() };
        let volume = Volume { pool: "fast".into(), copies: [("a".to_owned(), copy)].into(), ..Volume::default() };
        edit.catalog.volumes.insert("data".into(), volume);
        delete_pool(&mut edit, "fast").unwrap();
        assert_eq!(edit.catalog.volumes["data"].pool, DEFAULT_POOL);
    }

    #[test]
    fn pool_is_deleted_only_after_its_last_disk_is_gone() {
        let state = cluster();
        let mut edit = Edit::new(&state, Timestamp(2), 2);
        let refusal = |edit: &mut Edit<'_>, name| delete_pool(edit, name).unwrap_err().message;
        assert!(refusal(&mut edit, "default").contains("cannot be deleted"));
        assert!(refusal(&mut edit, "slow").contains("there is no pool \"slow\""));
        edit.catalog.volumes.insert("data".into(), Volume { pool: "fast".into(), ..Volume::default() });
        assert!(refusal(&mut edit, "fast").ends_with("use it: data"));
        edit.catalog.volumes.clear();
        let disk = edit.new_disk("data", "fast");
        edit.retire("a", disk, crate::catalog::tombstones::Cause::Deleted);
        assert!(refusal(&mut edit, "fast").contains("until a has removed"));
        edit.catalog.tombstones.values_mut().for_each(|it| it.node = "absent".into());
        assert!(delete_pool(&mut edit, "fast").unwrap_err().next_line().unwrap().starts_with("cluster leave absent "));
        edit.catalog.tombstones.clear();
        assert_eq!(delete_pool(&mut edit, "fast").unwrap().kind, directory("/fast"));
    }
}
