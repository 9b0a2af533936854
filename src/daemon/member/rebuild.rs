//! `cluster rebuild`: continues the cluster with this node as its only member.
//!
//! ```text
//! check ─▶ stop the services and the manager ─▶ read the disks' metadata ─▶ rewrite the log ─▶ start the manager
//! ```

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::{SurvivingCopy, SurvivingDisk, Survivor, is_former_copy, replaced_disks};
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_config::{Config, MemoryFiles};
use shimai_io::date::date;
use shimai_io::task::{boxed, spawn_blocking};
use shimai_io::watched::Watched;
use shimai_manager::Manager;
use shimai_manager::consensus::PathState;
use shimai_manager::joining::StoppedMember;
use shimai_metadata::superblock::DeviceFlags;
use shimai_model::Error;
use shimai_model::shell;
use shimai_model::units::SECTOR_BYTES;
use shimai_model::warning;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::member_recovery::edit_member_file;
use super::node::Node;
use super::{member_address, member_backup};
use crate::host::bind_addresses::BindAddresses;
use crate::host::error::RequestError;
use crate::host::membership::{self, MemberFile, cluster_error, directory};
use crate::host::reply_sink::ReplySink;
use crate::resources::{generation_ids, operate};
use crate::storage::volumes::definition;

/// How long the other members get to connect, or to time out. It is above the longest pause between two attempts.
const CONTACT_TIME: Duration = Duration::from_secs(3);
/// The time after which a disk counts as unreadable.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Describes what a rebuild on this node would keep.
pub(crate) async fn preview(node: &Node) -> Result<String, RequestError> {
    let state = local_state(node).await?;
    let name = shell::quote(&state.name);
    let last = state.timeline.after(0).next_back().map_or(0, |event| event.at.0);
    let mut lines = vec![format!("the last event in this node's log is from {}", date(last))];
    lines.extend(findings(&state, &inspect(node, &state).await));
    lines.push(format!("nothing was changed; to continue, run `shimai cluster rebuild --confirm {name}`"));
    Ok(lines.join("\n"))
}

/// Rebuilds the cluster `name`. `addresses` is empty if this node keeps its own.
pub(crate) async fn rebuild(
    node: &Arc<Node>,
    name: &str,
    addresses: Vec<SocketAddr>,
    bind: BindAddresses,
) -> Result<String, RequestError> {
    let state = local_state(node).await?;
    let file = MemberFile::read(node)?;
    if state.name != name {
        return Err(cluster_error(format!("this node belongs to cluster {:?}, not {name:?}", state.name)));
    }
    let (addresses, bind) = if addresses.is_empty() { (file.listen, file.bind) } else { (addresses, bind) };
    let manager = node.try_manager();
    member_address::check_can_listen(
        &bind.all_local(&addresses),
        &manager.as_ref().map(|it| it.consensus().listening()).unwrap_or_default(),
    )?;
    if let Some(manager) = manager {
        retire(&manager).await?;
    }
    for resource in &file.alone {
        operate::bring_down(node, resource, &ReplySink::discarding()).await?;
    }
    super::stop_permanently(node).await?;
    let rewritten = rewrite(node, addresses, &bind).await;
    // After a failure, the node continues as a member of the old cluster.
    let started = super::start_supervised(node).await;
    let mut lines = rewritten?;
    started?;
    membership::manager(node).await?.wait_until_admitted().await;
    lines.iter().for_each(|line| tracing::warn!("{line}"));
    lines.push("to add a member, create a token with `shimai cluster token`".into());
    Ok(lines.join("\n"))
}

async fn local_state(node: &Node) -> Result<Arc<ClusterState>, RequestError> {
    let state = match membership::manager(node).await {
        Ok(manager) => manager.consensus().latest(),
        Err(_) => Arc::new(open(node).await?.state().clone()),
    };
    if state.members.get(node.name()).is_some_and(|member| member.kind == MemberKind::Arbiter) {
        let message = "an arbiter has no disks and cannot admit members, so it cannot rebuild the cluster; save the configuration here, and create a new cluster";
        return Err(refusal(message.into(), "config save FILE"));
    }
    Ok(state)
}

async fn open(node: &Node) -> Result<StoppedMember, RequestError> {
    let dir = directory(node);
    let opened = spawn_blocking(move || StoppedMember::open(&dir)).await.map_err(|_| RequestError::Interrupted)?;
    opened.map_err(|error| {
        refusal(format!("cannot rebuild the cluster from this node's log: {error}"), "volume import --help")
    })
}

fn refusal(message: String, next: &str) -> RequestError {
    RequestError::Command(Error::new(message).next(next))
}

/// Stops this node's services, unless the cluster still works.
async fn retire(manager: &Manager) -> Result<(), RequestError> {
    sleep(CONTACT_TIME).await;
    check_is_alone(manager)?;
    let deadline = Instant::now() + 2 * shimai_cluster::grants::SELF_STOP_TIMEOUT;
    while !manager.retire().await {
        check_is_alone(manager)?;
        if Instant::now() >= deadline {
            return Err(refusal("cannot rebuild the cluster: a service on this node does not stop".into(), "status"));
        }
    }
    check_is_alone(manager)?;
    manager.stand_down().await;
    Ok(())
}

fn check_is_alone(manager: &Manager) -> Result<(), RequestError> {
    if manager.consensus().has_quorum().current() {
        let message = "the cluster has quorum, and needs no rebuild; replace or remove the members that are lost";
        return Err(refusal(message.into(), "cluster leave NODE"));
    }
    let mut members = manager.consensus().members().into_iter();
    match members.find(|(_, member)| member.paths.iter().any(|path| matches!(path.state, PathState::Up { .. }))) {
        Some((other, _)) => Err(refusal(
            format!("{other} is still running; choose the member with the best copies, and stop shimaid on the others"),
            "cluster rebuild --dry-run",
        )),
        None => Ok(()),
    }
}

/// Rewrites the member's files, and returns the lines of the report.
async fn rewrite(node: &Node, addresses: Vec<SocketAddr>, bind: &BindAddresses) -> Result<Vec<String>, RequestError> {
    let member = open(node).await?;
    let survivor = inspect(node, member.state()).await;
    let mut lines = vec![format!("{} is now the only member of cluster {}", node.name(), member.state().name)];
    lines.extend(findings(member.state(), &survivor));
    // The copy would bring the old certificate back.
    member_backup::remove(&directory(node))
        .map_err(|source| RequestError::System { action: format!("remove {}", member_backup::FILE), source })?;
    edit_member_file(node, |file| file.move_to(&addresses, bind))?;
    let rebuilt = spawn_blocking(move || member.rebuild(&survivor, addresses)).await;
    rebuilt.map_err(|_| RequestError::Interrupted)?.map_err(|error| cluster_error(error.to_string()))?;
    edit_member_file(node, |file| (file.others, file.alone) = (Vec::new(), Vec::new()))?;
    Ok(lines)
}

/// Reads the metadata of this node's copies, all at once because a pool may hang.
async fn inspect(node: &Node, state: &ClusterState) -> Survivor {
    let mut reads = JoinSet::new();
    for (name, volume) in state.catalog.volumes.iter().filter(|(_, it)| it.copies.contains_key(node.name())) {
        // The stored definition can be older than the log.
        let files = MemoryFiles::single("volume.res", definition::render(state, name, volume));
        let resource = Config::load("volume.res", &files).ok().and_then(|it| it.resolve(name, node.name()).ok());
        reads.spawn(boxed(async move {
            let volume = resource?.volumes.pop()?;
            let superblock = timeout(READ_TIMEOUT, generation_ids::read(&volume)).await.ok()?.ok()?;
            let disk = SurvivingDisk {
                generation: superblock.generations.current.masked(),
                size: superblock.effective_size_sectors * SECTOR_BYTES,
                is_consistent: superblock.flags.contains(DeviceFlags::CONSISTENT),
                is_up_to_date: superblock.flags.contains(DeviceFlags::WAS_UP_TO_DATE),
            };
            Some((volume.disk?, disk))
        }));
    }
    let disks = reads.join_all().await.into_iter().flatten().collect();
    Survivor { node: node.name().into(), disks }
}

fn findings(state: &ClusterState, survivor: &Survivor) -> Vec<String> {
    let node = &survivor.node;
    let has_former_disk =
        |name: &str| replaced_disks(&state.catalog, name, node).iter().any(|it| is_former_copy(&state.catalog, it.id));
    let line = |(name, copy): (String, SurvivingCopy)| match copy {
        SurvivingCopy::InSync => format!(
            "{name}: this copy was in sync when this node last had quorum; it lacks acknowledged writes if the other members went on after that"
        ),
        SurvivingCopy::InFiles { is_in_sync: true } => warning!(
            Existing,
            "WARNING: {name}: this copy was in sync when this node last had quorum, and lacks acknowledged writes if the other members went on; a resource of .res files waits for `shimai primary --force {name}`",
            name = shell::quote(&name)
        ),
        SurvivingCopy::Behind | SurvivingCopy::InFiles { is_in_sync: false } => warning!(
            Existing,
            "WARNING: {name}: this copy was not in sync, and may lack acknowledged writes; it is served only after `shimai primary --force {name}`",
            name = shell::quote(&name)
        ),
        SurvivingCopy::Inconsistent if has_former_disk(&name) => warning!(
            Existing,
            "WARNING: {name}: the new disk of this copy was not filled, so it is not served; after the rebuild, `shimai volume replace-disk {name} {node} --undo` serves the old disk, without the writes since its replacement"
        ),
        SurvivingCopy::Inconsistent => warning!(
            Existing,
            "WARNING: {name}: this copy is Inconsistent, so it is blank or a mixture of old and new blocks; it is not served, so use a snapshot or a backup"
        ),
        SurvivingCopy::Unreadable => warning!(
            Existing,
            "WARNING: {name}: the disk cannot be read, and may lack acknowledged writes; when it is back, it is served only after `shimai primary --force {name}`",
            name = shell::quote(&name)
        ),
        SurvivingCopy::Absent => warning!(
            Existing,
            "WARNING: {name}: this node has no copy; join a node that has one and run `shimai primary --force {name}` there, or run `shimai volume delete {name}` and create it from a backup",
            name = shell::quote(&name)
        ),
    };
    survivor.copies(state).into_iter().map(line).collect()
}
