//! `cluster promote --alone`: lets an operator serve a volume on this node when no majority can grant it. This is the
//! only way to bypass the cluster log.
//!
//! The local manager stops, and stays stopped across restarts until the operator runs `cluster resume`. The volume
//! follows DRBD's own rules, with a generation that the cluster has not recorded. If another node has also served it,
//! the two detect a split brain, which an operator must resolve.

use std::sync::Arc;

use shimai_cluster::catalog::OldData;
use shimai_cluster::state::ClusterState;
use shimai_config::Resource;
use shimai_io::watched::Watched;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::shell;
use shimai_model::state::DiskState;
use shimai_model::warning;
use shimai_replica::event::Command;

use super::node::Node;
use crate::host::error::RequestError;
use crate::host::membership::cluster_error;
use crate::host::membership::{MemberFile, alone_warning};
use crate::host::reply_sink::ReplySink;
use crate::host::volume_files;
use crate::member;
use crate::resources::operate;
use crate::storage::volumes;

/// Refuses a catalog volume whose definition names a disk that the log has since made a snapshot, or discarded.
fn check_disk_is_current(state: &ClusterState, node: &str, resource: &Resource) -> Result<(), RequestError> {
    let catalog = &state.catalog;
    let name = &resource.name;
    let Some(path) = resource.volumes.first().and_then(|volume| volume.disk.as_ref()) else { return Ok(()) };
    let snapshots = catalog.volumes.get(name).into_iter().flat_map(|volume| volume.snapshots.values());
    let saved = snapshots.filter_map(|it| it.parts.get(node).map(|part| &part.disk).or_else(|| it.missing.get(node)));
    let discarded = catalog.tombstones.values().filter(|it| it.node == node).map(|it| &it.disk);
    let own = catalog.volumes.get(name).and_then(|volume| volume.copies.get(node));
    if own.is_some_and(|copy| copy.disk.is_unbuilt()) {
        return Err(cluster_error(format!("cannot promote {name}: this node has not built its disk yet")));
    }
    let replaced = own.filter(|copy| copy.backlog.old_data == Some(OldData::BeforeRollback)).map(|copy| &copy.disk);
    if saved.chain(discarded).chain(replaced).any(|disk| disk.path == *path) {
        let message = format!(
            "cannot promote {name}: the cluster has rolled it back, or has replaced or removed its disk here, so {path} has old data; restore the quorum, or promote another node"
        );
        return Err(Error::new(message).next("quorum status").into());
    }
    Ok(())
}

/// Stops the manager and force-promotes `resource` outside the cluster. `lost` lists the members that the operator
/// confirms are off.
pub(crate) async fn promote(node: &Arc<Node>, resource: &str, lost: &[String]) -> Result<String, RequestError> {
    let config = node.config_for(resource)?;
    let out = ReplySink::discarding();
    let resolved = node.resolve(&config, resource)?;
    let manager = node.manager.read().await.clone();
    let empty = match manager {
        Some(manager) => {
            check_allowed(&manager, resource, lost)?;
            check_disk_is_current(&manager.consensus().latest(), node.name(), &resolved)?;
            let is_empty = manager.retire().await;
            check_allowed(&manager, resource, lost)?;
            is_empty.then_some(manager)
        }
        None if alone_warning(node).is_some() => None,
        None => {
            return Err(cluster_error(
                "the manager is not running on this node, so use `shimai up` and `shimai primary` directly".into(),
            ));
        }
    };
    let mut member_file = MemberFile::read(node)?;
    member_file.alone.retain(|known| known != resource);
    member_file.alone.push(resource.to_owned());
    member_file.write(node)?;
    if let Some(manager) = empty {
        manager.stand_down().await;
    }
    member::stop_permanently(node).await?;
    tracing::warn!(
        resource,
        "promoted outside the cluster: the operator confirmed that these members are off: {}",
        lost.join(", ")
    );
    if let Some(volume) = resolved.volumes.first().filter(|_| volume_files::definition_path(node, resource).is_some()) {
        // The cluster may have rolled the volume back or removed this copy, and would then delete the disk.
        let marked = volumes::mark_promoted_alone(node.state_dir(), resource, volume.minor);
        marked.map_err(|source| RequestError::System { action: "record the promotion".into(), source })?;
    }
    operate::bring_up(node, &config, resource, None, &out).await?;
    let running = node.require(resource)?;
    if !running.is_multi_copy() {
        running.command(Command::Disconnect { force: true }).await?;
    }
    let is_inconsistent = running.status().await?.volumes.iter().any(|volume| volume.disk == DiskState::Inconsistent);
    // Scripts rely on the command's success with a pair, which therefore gets only a warning.
    if is_inconsistent && running.is_multi_copy() {
        let message = format!(
            "{resource} was not promoted: its disk here is Inconsistent, so it is blank or a mixture of old and new blocks. The manager has stopped on this node; serve that data by force, or run `shimai cluster resume`"
        );

        return Err(Error::new(message).advise(Advice::force_primary(resource)).into());
    }
    running.command(Command::Primary { force: true }).await?;
    let mixture = is_inconsistent.then(|| {
        warning!(Accepted, "WARNING: the disk of {resource} was Inconsistent, so it is blank or a mixture of old and new blocks; check the data before you use it")
    });
    Ok(alone_warning(node).into_iter().chain(mixture).collect::<Vec<_>>().join("\n"))
}

fn check_allowed(manager: &Manager, resource: &str, lost: &[String]) -> Result<(), RequestError> {
    let refuse = |message: String, next: String| Err(RequestError::Command(Error::new(message).next(next)));
    let missing = manager.missing();
    if manager.consensus().has_quorum().current() || missing.is_empty() {
        return refuse(
            "the cluster has quorum and can grant it".into(),
            format!("why {resource}", resource = shell::quote(resource)),
        );
    }
    if missing.iter().all(|name| lost.contains(name)) {
        return Ok(());
    }
    let message = format!(
        "{} may continue without this node: make sure that they are off, and name them all",
        missing.join(" and ")
    );
    refuse(
        message,
        format!("cluster promote {resource} --alone {}", missing.join(" "), resource = shell::quote(resource)),
    )
}

/// Brings down the resources that were promoted outside the cluster, and restarts the manager, which then controls all
/// volumes again.
pub(crate) async fn resume(node: &Arc<Node>) -> Result<String, RequestError> {
    if alone_warning(node).is_none() {
        return Err(cluster_error("no volume was promoted outside the cluster on this node".into()));
    }
    let mut member_file = MemberFile::read(node)?;
    for resource in std::mem::take(&mut member_file.alone) {
        operate::bring_down(node, &resource, &ReplySink::discarding()).await?;
    }
    member_file.write(node)?;
    member::start_supervised(node).await?;
    Ok("this node has rejoined the cluster, which does not know about the writes made alone; run `shimai primary \
         --force` here to keep them"
        .into())
}
