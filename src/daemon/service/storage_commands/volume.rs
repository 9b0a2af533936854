//! The `volume` commands, and `snapshot rollback`.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use super::wait::Waiter;
use super::warnings::PlacementCheck;
use super::{copies, unsupported};
use crate::cluster::catalog::{
    self, CatalogError, Edit, MountState, NewVolume, NodeOffers, OperationKind, Origin, Source, Volume, VolumeCommand,
    format_size,
};
use crate::cluster::state::ClusterState;
use crate::cluster::status::Timestamp;
use crate::control::Response;
use crate::daemon::host::crash_point::crash_point;
use crate::daemon::host::error::RequestError;
use crate::daemon::host::membership;
use crate::daemon::host::reply_sink::ReplySink;
use crate::daemon::node::Node;
use crate::daemon::storage::adopt;
use crate::daemon::storage::probe::{self, Needs, node_list};
use crate::daemon::storage::users::{self, Action};
use crate::daemon::storage::volumes::definition;
use crate::manager::Manager;

/// The lines that a command prints.
pub(super) type Outcome = Result<Vec<String>, RequestError>;

pub(super) async fn perform(
    node: &Arc<Node>,
    command: VolumeCommand,
    is_forced: bool,
    out: &ReplySink,
) -> Result<(), RequestError> {
    let manager = membership::manager(node).await?;
    let state = match command {
        VolumeCommand::Dump { .. } => manager.consensus().latest(),
        _ => manager.writable_state().await?,
    };
    check_is_not_in_files(&manager, &state, &command)?;
    let run =
        |name| Run { manager: Arc::clone(&manager), waiter: Waiter { node, out, name, before: Arc::clone(&state) } };
    let placement = PlacementCheck::begin(&manager, &state, &command).await;
    let mut lines = match &command {
        VolumeCommand::Create { volume, size } => {
            run(&volume.name).create(volume, Origin::Blank { size: *size }).await?
        }
        VolumeCommand::Clone { source, snapshot, volume } => {
            run(&volume.name).create(volume, Origin::Snapshot { volume: source, snapshot }).await?
        }
        VolumeCommand::Set { name, options } => run(name).set(options).await?,
        VolumeCommand::Grow { name, size } => run(name).grow(*size).await?,
        VolumeCommand::Delete { name, keeps_disks } => run(name).delete(*keeps_disks, is_forced).await?,
        VolumeCommand::ReplaceDisk { name, node, pool } => run(name).replace_disk(node, pool.as_deref()).await?,
        VolumeCommand::Rollback { name, snapshot } => run(name).roll_back(snapshot, is_forced).await?,
        VolumeCommand::AddCopy { name, copy } => run(name).add_copy(copy).await?,
        VolumeCommand::RemoveCopy { name, node } => run(name).remove_copy(node).await?,
        VolumeCommand::MoveSite { name, node } => run(name).move_site(node).await?,
        VolumeCommand::Convert { name } => run(name).convert().await?,
        VolumeCommand::Evacuate { node: old } => copies::evacuate(node, &manager, old, out).await?,
        VolumeCommand::Adopt { name, pool } => adopt::adopt(&manager, &state, name, pool.as_deref()).await?,
        VolumeCommand::Dump { name } => vec![dump(&state, name)?],
        _ => return Err(unsupported()),
    };
    if let Some(placement) = placement {
        lines.extend(placement.warnings(&manager).await);
    }
    if let VolumeCommand::AddCopy { name, .. } | VolumeCommand::MoveSite { name, .. } = &command {
        // The sites decide which members vote. `quorum status` shows a change that is still pending after the timeout.
        manager.wait_for_votes().await;
        let warnings = manager.member_warnings().into_iter().filter(|warning| warning.subject == *name);
        lines.extend(warnings.map(|it| format!("WARNING: {}: {}; {}", it.subject, it.fact, it.rule)));
    }
    for line in lines {
        out.send(Response::Text(line)).await;
    }
    Ok(())
}

/// Refuses a change of a resource that the cluster runs from `.res` files, with the way to make it a volume.
fn check_is_not_in_files(manager: &Manager, state: &ClusterState, command: &VolumeCommand) -> Result<(), CatalogError> {
    use VolumeCommand as V;
    match command {
        V::Set { name, .. }
        | V::Grow { name, .. }
        | V::ReplaceDisk { name, .. }
        | V::AddCopy { name, .. }
        | V::RemoveCopy { name, .. }
        | V::MoveSite { name, .. }
        | V::Convert { name }
            if !state.catalog().volumes.contains_key(name) && manager.has_grants(name).is_some() =>
        {
            let message = format!("{name} is defined in .res files, and this command needs a volume; adopt it first");
            Err(CatalogError::usage(message).next(format!("volume adopt {name}")))
        }
        _ => Ok(()),
    }
}

fn dump(state: &ClusterState, name: &str) -> Result<String, CatalogError> {
    let volume = state.catalog().volume(name)?;
    if volume.copies.is_empty() {
        return Err(CatalogError::new(format!("{name} is still being created")).next(format!("volume show {name}")));
    }
    Ok(definition::render(state, name, volume).trim_end().to_owned())
}

/// One run of a command on one volume.
pub(super) struct Run<'a> {
    pub(super) manager: Arc<Manager>,
    pub(super) waiter: Waiter<'a>,
}

impl Run<'_> {
    async fn create(&self, request: &NewVolume, origin: Origin<'_>) -> Outcome {
        let (name, before) = (self.waiter.name, &self.waiter.before);
        let (request, note) = self.with_growable_file_system(request, origin).await;
        let request = &request;
        let checked = |edit: &Edit<'_>| {
            let mut volume = catalog::check_new_volume(edit, request, origin)?;
            if let Some(mount) = &volume.mount {
                let volumes = edit.catalog.volumes.iter();
                let others =
                    volumes.filter_map(|(name, it)| Some((name.as_str(), it.mount.as_ref()?.directory.as_str())));
                check_not_nested(&mount.directory, others)?;
            }
            definition::apply_options(&mut volume, &request.options)?;
            definition::check(name, &volume)?;
            catalog::check_quorum_options(name, &volume, &[(request.copies.unwrap_or(request.nodes.len()), 0)])
                .map(|()| volume)
        };
        let volume = checked(&Edit::new(before, Timestamp::default(), 0))?;
        let is_candidate = |node: &str| request.nodes.is_empty() || request.nodes.iter().any(|it| it == node);
        let pool_on = |node: &str| is_candidate(node).then(|| volume.pool.clone());
        let offers = probe::offers(&self.manager, before, Some(&Needs::of(name, &volume)), pool_on).await;
        let plan = |edit: &mut Edit<'_>| {
            let volume = checked(edit)?;
            if volume.allows_network_writes {
                edit.require_safety_level();
            }
            let id = catalog::plan_create(edit, request, origin, volume, &offers)?;
            Ok((id, resync_targets(edit.volume(name)?)))
        };
        let (id, targets) = self.manager.update_catalog(plan).await?;
        self.finish(id, &OperationKind::Create).await?;
        let state = self.waiter.until_served(false).await?;
        let volume = state.catalog().volume(name)?;
        let mut lines = vec![format!(
            "created the volume {name} with {} on {}",
            format_size(volume.size),
            node_list(volume.copies.keys())
        )];
        lines.extend(note);
        lines.extend(self.sync_notes(volume, &targets).await);
        lines.extend(self.where_served(&state, volume).await);
        Ok(lines)
    }

    /// Chooses XFS in place of the default if ext4 could not grow while it is mounted. Also returns a note for the operator.
    async fn with_growable_file_system(&self, request: &NewVolume, origin: Origin<'_>) -> (NewVolume, Option<String>) {
        let before = &self.waiter.before;
        if request.mount.is_none() || request.fs.as_deref() == Some("xfs") || !matches!(origin, Origin::Blank { .. }) {
            return (request.clone(), None);
        }
        let is_candidate = |node: &&String| request.nodes.is_empty() || request.nodes.contains(node);
        let nodes: Vec<_> =
            before.members.keys().filter(is_candidate).filter(|node| catalog::is_online(before, node)).collect();
        let support = probe::file_system_support(&self.manager, &nodes).await;
        let Some(node) = support.without_ext4_growth else { return (request.clone(), None) };
        let mut xfs = request.clone();
        xfs.fs = Some("xfs".into());
        let fits = catalog::check_new_volume(&Edit::new(before, Timestamp::default(), 0), &xfs, origin).is_ok();
        if request.fs.is_none() && fits && !support.lacks_xfs {
            return (
                xfs,
                Some(format!(
                    "the file system is XFS, because shimaid on {node} lacks CAP_SYS_RESOURCE to grow a mounted ext4"
                )),
            );
        }
        let warning = format!(
            "WARNING: the ext4 file system cannot grow while it is mounted, because shimaid on {node} lacks CAP_SYS_RESOURCE"
        );
        (request.clone(), Some(warning))
    }

    /// Fails if the Primary has the volume mounted, and could not grow its file system.
    async fn check_file_system_can_grow(&self) -> Result<(), CatalogError> {
        let (name, before) = (self.waiter.name, &self.waiter.before);
        let is_ext4 = before.catalog().volume(name)?.mount.as_ref().is_some_and(|mount| mount.fs == "ext4");
        let primary = catalog::holder(before, name).map(str::to_owned);
        let service = catalog::mount_service(name);
        let Some(primary) = primary.filter(|node| is_ext4 && catalog::has_reached(before, node, &service, "start"))
        else {
            return Ok(());
        };
        match probe::file_system_support(&self.manager, &[&primary]).await.without_ext4_growth {
            Some(node) => Err(CatalogError::new(format!(
                "cannot grow {name}: a mounted ext4 file system grows only with CAP_SYS_RESOURCE, which shimaid on {node} lacks; give \
                 it that capability, or disable {service}, grow the volume, and run resize2fs on the device of `shimai attach-device`"
            ))),
            None => Ok(()),
        }
    }

    async fn set(&self, options: &[(String, String)]) -> Outcome {
        let name = self.waiter.name;
        let change = |edit: &mut Edit<'_>| {
            let sites = catalog::copy_set(edit.state, name).map(catalog::site_sizes).unwrap_or_default();
            let volume = edit.volume(name)?;
            definition::apply_options(volume, options)?;
            definition::check(name, volume)?;
            if options.iter().any(|(option, _)| option.starts_with("quorum")) {
                catalog::check_quorum_options(name, volume, &sites)?;
            }
            let rebuilds = volume.rebuild_after_seconds.is_some();
            if volume.allows_network_writes {
                edit.require_safety_level();
            }
            if rebuilds {
                edit.require_copies_level();
            }
            Ok(rebuilds && sites.len() > 1)
        };
        let cannot_rebuild = self.manager.update_catalog(change).await?;
        let mut lines = vec![format!("saved the options of {name}, which its nodes now apply")];
        lines.extend(
            cannot_rebuild.then(|| format!("WARNING: rebuild-after has no effect while {name} has several sites")),
        );
        Ok(lines)
    }

    async fn grow(&self, size: u64) -> Outcome {
        let name = self.waiter.name;
        let offers = self.offers_for_copies(false).await?;
        let trial =
            catalog::plan_grow(&mut Edit::new(&self.waiter.before, Timestamp::default(), 0), name, size, &offers);
        trial.err().filter(|error| !error.is_transient).map_or(Ok(()), Err)?;
        self.check_file_system_can_grow().await?;
        if let Some(id) = self.manager.update_catalog(|edit| catalog::plan_grow(edit, name, size, &offers)).await? {
            self.finish(id, &OperationKind::Grow).await?;
        }
        let state = self.waiter.until_served(true).await?;
        let volume = state.catalog().volume(name)?;
        let mut lines = vec![format!("the size of {name} is {}", format_size(volume.size))];
        lines.extend(volume.mount.as_ref().map(|mount| match mount.state {
            MountState::Ready => format!("the file system on {} has grown too", mount.directory),
            _ => format!("the file system of {name} grows when it is mounted at {}", mount.directory),
        }));
        for node in self.waiter.until_in_sync(&[]).await {
            lines.push(format!("a resync is filling the copy on {node}"));
        }
        Ok(lines)
    }

    async fn roll_back(&self, snapshot: &str, is_forced: bool) -> Outcome {
        let (name, before) = (self.waiter.name, &self.waiter.before);
        if before.catalog().volume(name)?.schedules.contains_key(&catalog::JobKind::Snapshot) {
            // A rollback that is refused for its users must not cancel a scheduled snapshot.
            users::check(self.waiter.node, name, Action::Rollback, is_forced).await?;
            crate::daemon::storage::schedules::yield_to_rollback(self.waiter.node, name, snapshot).await?;
        }
        let offers = self.offers_for_copies(true).await?;
        // The operator should not stop the users for a rollback that cannot work.
        let trial = catalog::plan_rollback(
            &mut Edit::new(&self.manager.consensus().latest(), Timestamp::default(), 0),
            name,
            snapshot,
            &offers,
        );
        trial.err().filter(|error| !error.is_transient).map_or(Ok(()), Err)?;
        self.check_users(Action::Rollback, is_forced).await?;
        let plan = |edit: &mut Edit<'_>| {
            let (id, saved_as) =
                self.plan_checked(edit, is_forced, |edit| catalog::plan_rollback(edit, name, snapshot, &offers))?;
            Ok((id, saved_as, resync_targets(edit.volume(name)?)))
        };
        let (id, saved_as, targets) = self.manager.update_catalog(plan).await?;
        let mut state =
            self.finish(id, &OperationKind::Rollback { snapshot: snapshot.into(), saved_as: saved_as.clone() }).await?;
        if catalog::holder(before, name).is_some() {
            state = self.waiter.until_served(false).await?;
        }
        let volume = state.catalog().volume(name)?;
        let mut lines = vec![format!("rolled {name} back to the snapshot {snapshot}")];
        if volume.snapshots.contains_key(&saved_as) {
            lines.push(format!("the replaced data is in the snapshot {name}@{saved_as}"));
        }
        lines.extend(self.sync_notes(volume, &targets).await);
        lines.extend(self.where_served(&state, volume).await);
        Ok(lines)
    }

    async fn replace_disk(&self, node: &str, pool: Option<&str>) -> Outcome {
        let (name, before) = (self.waiter.name, &self.waiter.before);
        let volume = before.catalog().volume(name)?;
        let old = volume.copies.get(node);
        let pool = pool.or_else(|| old?.disk.pool.as_deref()).unwrap_or(&volume.pool);
        // A node without a copy must also be able to mount the volume.
        let needs = old.is_none().then(|| Needs::of_new_host(name, volume, None, false));
        let offers =
            probe::offers(&self.manager, before, needs.as_ref(), |it| (it == node).then(|| pool.to_owned())).await;
        let id = self.manager.update_catalog(|edit| catalog::plan_replace(edit, name, node, pool, &offers)).await?;
        self.finish(id, &OperationKind::Replace).await?;
        let mut lines = vec![format!(
            "{name} has a new disk on {node}, which a resync is filling; `shimai status` shows the progress"
        )];
        let adopted = old.filter(|copy| copy.disk.pool.is_none());
        lines.extend(adopted.map(|copy| format!("kept the disk {} on {node}", copy.disk.path)));
        Ok(lines)
    }

    async fn delete(&self, keeps_disks: bool, is_forced: bool) -> Outcome {
        let (name, before) = (self.waiter.name, &self.waiter.before);
        // A cluster resource that depends on the volume is a better explanation than its processes.
        catalog::plan_delete(&mut Edit::new(before, Timestamp::default(), 0), name, keeps_disks)?;
        let volume = before.catalog().volume(name)?;
        self.check_users(Action::Delete, is_forced).await?;
        let plan = |edit: &mut Edit<'_>| {
            self.plan_checked(edit, is_forced, |edit| catalog::plan_delete(edit, name, keeps_disks))
        };
        if let Some(id) = self.manager.update_catalog(plan).await? {
            self.finish(id, &OperationKind::Delete { keeps_disks }).await?;
        }
        let state = self.waiter.until_disks_are_removed().await?;
        let mut lines = vec![format!("deleted the volume {name}")];
        let kept = volume.copies.iter().filter(|(_, copy)| keeps_disks || copy.disk.pool.is_none());
        lines.extend(kept.map(|(node, copy)| format!("kept the disk {} on {node}", copy.disk.path)));
        let absent: BTreeSet<&String> =
            state.catalog().tombstones.values().filter(|it| it.disk.volume == name).map(|it| &it.node).collect();
        lines.extend(absent.iter().map(|node| super::wait::pending_removal(&state, node)));
        Ok(lines)
    }

    /// Refuses the command while the volume has users, or warns about them if it is forced.
    async fn check_users(&self, action: Action, is_forced: bool) -> Result<(), CatalogError> {
        for warning in users::check(self.waiter.node, self.waiter.name, action, is_forced).await? {
            self.waiter.out.send(Response::Text(warning)).await;
        }
        Ok(())
    }

    /// Plans a delete or a rollback of the volume whose users were checked. Unless it is forced, a later client undoes it.
    fn plan_checked<T>(
        &self,
        edit: &mut Edit<'_>,
        is_forced: bool,
        plan: impl FnOnce(&mut Edit<'_>) -> Result<T, CatalogError>,
    ) -> Result<T, CatalogError> {
        let name = self.waiter.name;
        if edit.volume(name)?.id != self.waiter.before.catalog().volume(name)?.id {
            return Err(CatalogError::new(format!("the volume {name} was deleted in the meantime")));
        }
        let (planned, needs_no_clients) = (plan(edit)?, !is_forced && edit.has_safety_level());
        if let Some(operation) = edit.catalog.volumes.get_mut(name).and_then(|volume| volume.operation.as_mut()) {
            operation.needs_no_clients = needs_no_clients;
        }
        Ok(planned)
    }

    /// Asks the nodes of the copies for the room in their pools. With `needs_new_disks`, an adopted copy needs room in the volume's pool.
    async fn offers_for_copies(&self, needs_new_disks: bool) -> Result<NodeOffers, CatalogError> {
        let volume = self.waiter.before.catalog().volume(self.waiter.name)?;
        let pool_on = |node: &str| {
            volume.copies.get(node)?.disk.pool.clone().or_else(|| needs_new_disks.then(|| volume.pool.clone()))
        };
        Ok(probe::offers(&self.manager, &self.waiter.before, None, pool_on).await)
    }

    /// Waits for an operation that has just been planned. If it is undone, also waits until its new disks are gone.
    pub(super) async fn finish(&self, id: u64, kind: &OperationKind) -> Result<Arc<ClusterState>, RequestError> {
        crash_point("command:planned");
        let result = self.waiter.until_committed(id, kind).await;
        if result.is_err() && self.manager.current_state().is_some() {
            // The first error is the one that the operator needs.
            let _ = self.waiter.until_disks_are_removed().await;
        }
        result
    }

    /// Waits for the copies that need no resync, and returns a line for each copy that is not in sync.
    async fn sync_notes(&self, volume: &Volume, targets: &[String]) -> Vec<String> {
        let (name, port) = (self.waiter.name, volume.port);
        let late = self.waiter.until_in_sync(targets).await.into_iter().map(|node| {
            format!("WARNING: the copy on {node} is not in sync; check that TCP port {port} is open between the nodes, and run `shimai why {name}` there")
        });
        late.chain(targets.iter().map(|node| format!("a resync is filling the copy on {node}"))).collect()
    }

    /// The lines that say where clients find the volume.
    pub(super) async fn where_served(&self, state: &ClusterState, volume: &Volume) -> Vec<String> {
        let name = self.waiter.name;
        let Some(primary) = catalog::holder(state, name) else { return Vec::new() };
        let uris = probe::probe(&self.manager, primary, name).await.map(|probe| probe.uris).unwrap_or_default();
        let mut lines: Vec<String> = uris.iter().map(|uri| format!("served by {primary} at {uri}")).collect();
        lines.extend(volume.mount.as_ref().map(|mount| format!("mounted on {primary} at {}", mount.directory)));
        let is_read_only = !catalog::VolumeMounts::of(state).protected_volumes(state, name).is_empty();
        if is_read_only && uris.iter().any(|uri| !uri.starts_with("nbd+unix:")) {
            lines.push(format!("network clients can only read {name} while the cluster mounts it"));
        }
        lines.extend(volume.vip.as_ref().map(|vip| format!("the address {vip} is on {primary}")));
        lines
    }
}

/// Refuses a mount point above or below that of another volume. `others` has the name and mount point of each.
///
/// Volumes start and move independently. Mounting the outer one would hide the inner one, and stopping it would unmount both.
fn check_not_nested<'a>(
    directory: &str,
    others: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<(), CatalogError> {
    for (owner, other) in others {
        if Path::new(directory).starts_with(other) || Path::new(other).starts_with(directory) {
            return Err(CatalogError::usage(format!(
                "cannot mount a volume on {directory}: {owner} is mounted on {other}, and the outer mount would hide or unmount the inner one; choose another directory"
            )));
        }
    }
    Ok(())
}

/// The nodes whose new disks get their data from the peer.
fn resync_targets(volume: &Volume) -> Vec<String> {
    let nodes = volume.operation.iter().flat_map(|operation| &operation.nodes);
    nodes.filter(|(_, progress)| progress.source == Source::Peer).map(|(node, _)| node.clone()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_point_above_or_below_another_volumes_is_refused() {
        let others = [("web", "/var/www"), ("data", "/srv/a/data")];
        for directory in ["/srv/a", "/srv/a/data/logs"] {
            let error = check_not_nested(directory, others).unwrap_err().to_string();
            assert!(error.contains("data is mounted on /srv/a/data"), "{directory}: {error}");
        }
        for directory in ["/srv/a/data2", "/srv/a/dat", "/srv/b"] {
            assert!(check_not_nested(directory, others).is_ok(), "{directory}");
        }
    }
}
