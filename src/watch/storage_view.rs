//! Builds the API's views of pools, volumes and operations from the cluster state.

use std::collections::BTreeMap;

use shimai_api::view::{
    AttachmentView, BackupView, CopyView, ExportView, OperationState, OperationView, PoolView, ScheduleView,
    SnapshotView, StorageView, VolumeState, VolumeView,
};
use shimai_api::{ApiError, Id, build};
use shimai_cluster::catalog::{
    self, MountState, NewestBackup, OperationKind, PoolUsage, RequestRecord, Schedule, ScheduleId, Snapshot,
    SnapshotState, Volume, VolumeCopy,
};
use shimai_cluster::report::health;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::ClusterState;
use shimai_control::copies::CopyStatus;
use shimai_model::Error;
use shimai_model::finding::Finding;
use shimai_model::ids::CheckpointId;

use super::conversion;

/// What a view shows in place of a secret option.
pub const SECRET_MASK: &str = "****";

/// Builds the view from the log alone, so without the usage of pools and without URIs.
pub fn of(state: &ClusterState) -> StorageView {
    let catalog = &state.catalog;
    let default = catalog::Pool::default();
    let mut disks: BTreeMap<(&str, &str), usize> = BTreeMap::new();
    for (node, disk) in catalog.disks() {
        *disks.entry((disk.pool.as_deref().unwrap_or_default(), node)).or_default() += 1;
    }
    let disks = &disks;
    let pools = catalog.pools.iter().map(|(name, pool)| (name.as_str(), pool));
    let pools = std::iter::once((catalog::DEFAULT_POOL, &default)).chain(pools).flat_map(|(name, pool)| {
        let on = move |node: String| {
            build!(PoolView {
                name: name.into(),
                kind: conversion::pool_kind(pool.kind.clone()),
                disks: disks.get(&(name, node.as_str())).copied().unwrap_or(0),
                node,
            })
        };
        catalog::pool_nodes(state, pool).into_iter().map(on)
    });
    build!(StorageView {
        pools: pools.collect(),
        volumes: catalog.volumes.iter().map(|(name, volume)| volume_view(state, name, volume)).collect(),
        pending_removals: catalog.tombstones.len(),
        export_clients: catalog.known_clients().into_keys().collect(),
        version: version(state),
    })
}

/// The warnings about pools that are full or cannot be checked. Of the pools without disks, only thin ones warn.
pub fn pool_warnings(pools: &[PoolView]) -> Vec<Finding> {
    let warning = |pool: &PoolView| match &pool.usage {
        Some(usage) if usage.is_thin || pool.disks > 0 => {
            health::of_pool(&pool.name, &pool.node, &conversion::measured_pool_usage(usage))
        }
        None if pool.disks > 0 => super::storage_text::unusable_pool(pool),
        _ => None,
    };
    pools.iter().filter_map(warning).collect()
}

/// Stores the result of a measurement.
pub fn set_usage(pool: &mut PoolView, usage: Result<PoolUsage, impl std::fmt::Display>) {
    (pool.usage, pool.error) =
        (usage.as_ref().ok().map(conversion::pool_usage), usage.err().map(|error| error.to_string()));
}

fn copy_view(state: &ClusterState, name: &str, node: &str, copy: &VolumeCopy) -> CopyView {
    let host = catalog::copy_set(state, name).and_then(|set| set.hosts.get(node));
    let is_in_sync = catalog::is_in_sync(state, name, node) && !effective::has_doubtful_disk(state, name, node);
    build!(CopyView {
        node: node.to_owned(),
        path: copy.disk.path.clone(),
        is_adopted: copy.disk.pool.is_none() && !copy.disk.path.is_empty(),
        is_online: catalog::is_online(state, node),
        is_in_sync,
        site: host.map(|host| host.site),
        is_asynchronous: host.is_some_and(|host| Some(host.site) != catalog::serving_site(state, name)),
        is_filling: host.is_some_and(|host| !host.is_diskless) && !catalog::is_filled(state, name, node),
        is_leaving: catalog::is_leaving(state, name, node),
        replaced_by: host.and_then(|host| host.replaced_by.clone()),
    })
}

/// Whether the copy is as current as its site can be, as far as the log shows.
fn is_healthy(copy: &CopyView) -> bool {
    copy.is_online && if copy.is_asynchronous { !copy.is_filling } else { copy.is_in_sync }
}

/// Adds what only the Primary knows about the asynchronous copies.
pub fn add_status(volume: &mut VolumeView, status: &CopyStatus) {
    for copy in volume.copies.iter_mut().filter(|copy| copy.is_asynchronous) {
        let Some(detail) = status.copies.iter().find(|detail| detail.node == copy.node) else { continue };
        copy.lag_ms = detail.lag_ms;
        if detail.is_synchronized == Some(false) && volume.state == VolumeState::Ready {
            volume.state = VolumeState::Degraded;
        }
    }
}

pub fn volume_view(state: &ClusterState, name: &str, volume: &Volume) -> VolumeView {
    let host = |(node, copy): (&String, &VolumeCopy)| copy_view(state, name, node, copy);
    let copies: Vec<CopyView> = volume.copies.iter().map(host).collect();
    let diskless_hosts: Vec<CopyView> = volume.diskless_hosts.iter().map(host).collect();
    let primary = catalog::holder(state, name).filter(|node| catalog::is_online(state, node));
    let rebuild_after = volume.rebuild_after_option().map(|value| ("rebuild-after".to_owned(), value));
    let network_writes = volume.allows_network_writes.then(|| ("allow-network-writes".to_owned(), "yes".to_owned()));
    let masked = |(key, value): (&String, &String)| {
        (key.clone(), if key.ends_with("secret") { SECRET_MASK.to_owned() } else { value.clone() })
    };
    let sites = catalog::copy_set(state, name).zip(catalog::serving_site(state, name));
    let moving_to = sites
        .filter(|(set, serving)| set.site != *serving)
        .and_then(|(set, _)| set.copies().find(|(_, host)| host.site == set.site).map(|(node, _)| node.to_owned()));
    let mut snapshots: Vec<_> = volume.snapshots.iter().collect();
    snapshots.sort_by_key(|(_, snapshot)| snapshot.order());
    build!(VolumeView {
        name: name.to_owned(),
        id: Some(Id(volume.id)),
        key: volume.key.as_ref().map(|key| key.text.clone()),
        labels: volume.labels.clone(),
        size: volume.size,
        pool: volume.pool.clone(),
        state: volume_state(volume, (primary.is_some(), moving_to.is_some()), &copies, &diskless_hosts),
        primary: primary.map(str::to_owned),
        export: Some(export_name(name, volume)),
        exports: export_views(state, name, volume),
        copies,
        diskless_hosts,
        minimum: sites.map(|(set, serving)| set.minimum(serving)),
        moving_to,
        mount: volume.mount.as_ref().map(|mount| mount.directory.clone()),
        vip: volume.vip.clone(),
        awaits_format: volume.awaits_format,
        awaits_restore: volume.restore.as_ref().is_some_and(|it| it.is_new_volume),
        attachment: volume.attachment.clone().map(attachment_view),
        readers: volume.readers.iter().cloned().map(attachment_view).collect(),
        options: volume.options.iter().map(masked).chain(rebuild_after).chain(network_writes).collect(),
        snapshots: snapshots.into_iter().map(|(own, snapshot)| snapshot_view(name, own, snapshot)).collect(),
        schedules: volume.all_schedules().map(|(id, schedule)| schedule_view(name, id, schedule)).collect(),
        newest_backup: volume.newest_backup.clone().map(backup_view),
        problem: volume.failure.as_ref().map(|failure| failure.reason.clone()),
    })
}

fn backup_view(NewestBackup { checkpoint, node, location, .. }: NewestBackup) -> BackupView {
    build!(BackupView { at: CheckpointId(checkpoint).made(), node, location })
}

fn export_name(name: &str, volume: &Volume) -> String {
    format!("{name}/id={:016x}", catalog::contents_id(volume))
}

fn export_views(state: &ClusterState, name: &str, volume: &Volume) -> Vec<ExportView> {
    let node_address = || {
        let node = catalog::holder(state, name).or(volume.copies.keys().next().map(String::as_str))?;
        Some(state.members.get(node)?.addresses.first()?.ip().to_string())
    };
    let serial = Some(volume.export_serial()).filter(|serial| *serial > 0).map(|serial| format!("/serial={serial}"));
    let full_name = export_name(name, volume) + &serial.unwrap_or_default();
    let views = volume.exports.iter().map(|(client, export)| {
        let address = export.address.clone().or_else(|| volume.virtual_ip().map(|ip| ip.to_string()));
        build!(ExportView {
            client: client.clone(),
            fingerprint: export.fingerprint.clone(),
            is_read_only: export.is_read_only,
            is_shared: export.is_shared,
            follows_primary: address.is_some(),
            address: address.or_else(node_address).unwrap_or_default(),
            port: export.port,
            name: full_name.clone(),
            resizable_name: Some(format!("{full_name}/resizable")),
        })
    });
    views.collect()
}

fn volume_state(
    volume: &Volume,
    (has_primary, is_moving): (bool, bool),
    copies: &[CopyView],
    diskless_hosts: &[CopyView],
) -> VolumeState {
    let mount = volume.mount.as_ref().map(|mount| mount.state);
    match volume.operation.as_ref().map(|operation| &operation.kind) {
        _ if volume.has_only_snapshots => VolumeState::SnapshotsOnly,
        Some(OperationKind::Create) => VolumeState::Creating,
        Some(OperationKind::Grow) => VolumeState::Growing,
        Some(OperationKind::Rollback { .. }) => VolumeState::RollingBack,
        Some(OperationKind::Delete { .. } | OperationKind::DeleteData) => VolumeState::Deleting,
        Some(OperationKind::AddCopy) => VolumeState::AddingCopy,
        Some(OperationKind::RemoveCopy) => VolumeState::RemovingCopy,
        Some(OperationKind::Convert) => VolumeState::Converting,
        Some(OperationKind::Rename { .. }) => VolumeState::Renaming,
        Some(_) => VolumeState::Replacing,
        None if volume.restore.is_some() => VolumeState::Restoring,
        None if !has_primary => VolumeState::Stopped,
        None if is_moving => VolumeState::ChangingSite,
        None if mount == Some(MountState::Unformatted) => VolumeState::Formatting,
        None if volume.needs_resize || mount == Some(MountState::NeedsGrow) => VolumeState::Growing,
        None if !copies.iter().all(|copy| is_healthy(copy) || copy.is_filling && copy.is_online || copy.is_leaving) => {
            VolumeState::Degraded
        }
        None if copies.iter().any(|copy| copy.replaced_by.is_some()) => VolumeState::Replacing,
        None if copies.iter().chain(diskless_hosts).any(|host| host.is_leaving) => VolumeState::RemovingCopy,
        None if copies.iter().all(is_healthy) => VolumeState::Ready,
        None if copies.iter().filter(|copy| is_healthy(copy)).count() >= 2 => VolumeState::AddingCopy,
        None => VolumeState::Degraded,
    }
}

fn snapshot_view(volume: &str, name: &str, snapshot: &Snapshot) -> SnapshotView {
    let ready = snapshot.parts.iter().filter(|(_, part)| part.is_ready);
    let nodes: Vec<String> = ready.map(|(node, _)| node.clone()).collect();
    build!(SnapshotView {
        volume: volume.to_owned(),
        name: name.to_owned(),
        at: snapshot.at.0,
        id: Some(Id(snapshot.id)),
        key: snapshot.key.as_ref().map(|key| key.text.clone()),
        labels: snapshot.labels.clone(),
        size: snapshot.size,
        is_ready: snapshot.state == SnapshotState::Taken && nodes.len() == snapshot.parts.len() && !snapshot.is_lost(),
        copying_to: snapshot.incoming.keys().cloned().collect(),
        missing_on: snapshot.missing.keys().cloned().collect(),
        nodes,
        pause_micros: snapshot.pause_micros,
        for_clone: snapshot.for_clone.as_ref().map(|clone| clone.name.clone()),
        with: snapshot.group.iter().flat_map(|it| &it.volumes).filter(|it| *it != volume).cloned().collect(),
    })
}

pub(crate) fn attachment_view(
    catalog::Attachment { id, node, owner, since, device, forwarding, .. }: catalog::Attachment,
) -> AttachmentView {
    let (migratable, snapshot) = forwarding.map_or((false, None), |it| (it.snapshot.is_none(), it.snapshot));
    build!(AttachmentView { id: Id(id), node, owner, since: since.0, device, migratable, snapshot })
}

fn schedule_view(volume: &str, id: ScheduleId, schedule: &Schedule) -> ScheduleView {
    build!(ScheduleView {
        volume: volume.to_owned(),
        job: conversion::job(id.job),
        name: id.name,
        at: schedule.at_seconds.map(catalog::format_time_of_day),
        with: schedule.with.clone(),
        recipients: schedule.recipients.clone(),
        stall_seconds: schedule.stall_seconds,
        from_snapshot: schedule.from_snapshot.clone(),
        check_every_seconds: schedule.check_every_seconds,
        last_check: schedule.last_check.map(|at| at.0),
        next_run: Some(catalog::next_start(schedule).0),
        every_seconds: schedule.every_seconds,
        keep: schedule.keep,
        directory: schedule.directory.clone(),
        created: schedule.created.0,
        running_on: schedule.running_on.as_ref().map(|(node, _)| node.clone()),
        last_success: schedule.last_success.map(|at| at.0),
        last_error: schedule.last_error.clone(),
    })
}

/// The version of the view: a sum of counters that only grow. The timeline counts the arrivals and losses of nodes.
pub fn version(state: &ClusterState) -> u64 {
    state.catalog.version + state.timeline.last() + state.grants.version()
}

pub fn operation_view(state: &ClusterState, record: &RequestRecord) -> OperationView {
    let RequestRecord { id, command, volume, object, caller, key, started, ended, obstacle, .. } = record.clone();
    let outcome = catalog::request_outcome(state, record);
    let activity = outcome.is_none().then(|| catalog::Activity::of_request(state, record).text);
    let (state, error) = match outcome {
        None => (OperationState::Running, None),
        Some(Ok(())) => (OperationState::Succeeded, None),
        Some(Err(error)) => (OperationState::Failed, Some(api_error(error))),
    };
    let id = Id(id);
    let key = key.map(|key| key.text);
    let started = started.0;
    let ended = ended.map(|at| at.0);
    build!(OperationView { id, command, volume, object, caller, key, state, started, ended, activity, obstacle, error })
}

/// The form of an error in the management API.
pub fn api_error(error: Error) -> ApiError {
    let exit_code = error.exit_code();
    let next = error.next_line();
    let mut converted = ApiError::new(error.kind, error.message);
    converted.exit_code = exit_code;
    converted.next = next;
    converted
}
