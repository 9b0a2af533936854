//! Tells `backup` which volume it reads, and how that is defined.

use shimai_backup::named;
use shimai_cluster::catalog::{self, Snapshot, Volume};
use shimai_cluster::state::ClusterState;
use shimai_control::Response;
use shimai_control::identity::{Description, Freshness};

use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::resources::{checkpoints, local_devices};
use crate::storage::node::Node;
use crate::storage::volumes::definition;

/// Sends what distinguishes a running resource from others of the same name, with its description.
pub(crate) async fn send_identity(node: &Node, name: &str, out: &ReplySink) -> Result<(), RequestError> {
    let mut identity = checkpoints::identity(node, name).await?;
    identity.freshness = super::freshness::of_copy(node, name).await?;
    identity.devices = local_devices::kernel_names(node, name).await?;
    identity.is_being_restored =
        super::marker::warning(node, name).is_some() || super::marker::is_marked(node, name).await?;
    if let Some(state) = node.try_manager().map(|manager| manager.consensus().latest())
        && let Some(volume) = state.catalog.volumes.get(name).filter(|it| Some(it.id) == identity.volume_id)
    {
        identity.is_being_restored |= volume.restore.is_some();
        if identity.freshness == Freshness::Current {
            identity.registered_backup = Some(volume.registered_backup);
        }
        let encrypting = volume.all_schedules().filter(|(_, it)| !it.recipients.is_empty());
        identity.scheduled_recipients =
            encrypting.filter_map(|(_, it)| Some((it.directory.clone()?, it.recipients.clone()))).collect();
        identity.unadopted_source = catalog::unadopted_source(&state.catalog, volume);
        identity.description = Description { history: identity.description.history, ..describe(&state, name, volume) };
        let own = volume.snapshots.iter().filter(|(_, it)| it.parts.get(node.name()).is_some_and(|part| part.is_ready));
        identity.snapshots = own.map(|(name, it)| (name.clone(), checkpoint_of(name, it))).collect();
        identity.unformatted_snapshots =
            volume.snapshots.iter().filter(|(_, it)| it.awaits_format).map(|(name, _)| name.clone()).collect();
    }
    out.send(Response::Text(serde_json::to_string(&identity).expect("an identity has only string keys"))).await;
    Ok(())
}

fn checkpoint_of(name: &str, snapshot: &Snapshot) -> u64 {
    match snapshot.is_for_backup {
        true => named::checkpoint(name, snapshot.at.0, snapshot.has_checkpoint).0,
        false => (snapshot.at.0 << 32) | (snapshot.id & 0xffff),
    }
}

fn describe(state: &ClusterState, name: &str, volume: &Volume) -> Description {
    let mut options = definition::portable_options(volume);
    options.extend(volume.rebuild_after_seconds.map(|it| ("rebuild-after".into(), catalog::format_interval(it))));
    Description {
        pool: Some(volume.pool.clone()),
        copies: Some(volume.copies.keys().filter(|node| !catalog::is_asynchronous(state, name, node)).count()),
        is_multi_copy: volume.is_multi_copy,
        mount: volume.mount.as_ref().map(|mount| mount.directory.clone()),
        fs: volume.mount.as_ref().map(|mount| mount.fs.clone()),
        vip: volume.vip.clone(),
        options,
        labels: volume.labels.clone(),
        ..Description::default()
    }
}
