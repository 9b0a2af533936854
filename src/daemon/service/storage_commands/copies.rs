//! The commands that change the hosts of a volume: `volume add-copy`, `replace-copy`, `remove-copy`, `move-site`,
//! `convert`, and `node evacuate`.

use std::sync::Arc;

use tokio::time::Instant;

use super::volume::{Outcome, Run};
use super::wait::Waiter;
use crate::cluster::catalog::{self, CatalogError, Edit, NewCopy, NodeOffers, OperationKind};
use crate::cluster::effective;
use crate::cluster::state::ClusterState;
use crate::cluster::status::Timestamp;
use crate::cluster::storage::StorageReport;
use crate::control::Response;
use crate::daemon::host::error::RequestError;
use crate::daemon::host::reply_sink::ReplySink;
use crate::daemon::node::Node;
use crate::daemon::storage::probe::node_list;
use crate::daemon::storage::probe::{self, Needs, replacement_offers};
use crate::daemon::storage::volumes::definition;
use crate::manager::Manager;

impl Run<'_> {
    /// Runs `add-copy` or `replace-copy`. For a replacement that is in progress already, it only waits.
    pub(super) async fn add_copy(&self, request: &NewCopy) -> Outcome {
        let (name, before, node) = (self.waiter.name, &self.waiter.before, &request.node);
        let was_multi_copy = before.catalog().volume(name)?.is_multi_copy;
        let old = request.replaces.as_deref();
        if old.is_none_or(|old| replacement_of(before, name, old) != Some(node)) {
            self.commit_new_host(request).await?;
        }
        if catalog::holder(before, name).is_none() {
            return Ok(vec![format!("added {node} to {name}; the change is completed when the volume has a Primary")]);
        }
        if !was_multi_copy {
            self.waiter.until_served(false).await?;
        }
        let state = match request.is_diskless {
            true => self.waiter.until_connected(node).await?,
            false => self.waiter.until_filled(node).await?,
        };
        let mut lines = vec![match old {
            Some(old) => format!("moved the copy of {name} from {old} to {node}"),
            None if request.is_diskless => format!("added {node} to {name} as a diskless host"),
            None if catalog::is_asynchronous(&state, name, node) => {
                format!("added an asynchronous copy of {name} on {node}")
            }
            None => format!("added a copy of {name} on {node}"),
        }];
        if let Some(old) = old {
            lines.extend(self.until_removed(old).await?);
        }
        lines.extend(self.summary());
        Ok(lines)
    }

    async fn commit_new_host(&self, request: &NewCopy) -> Result<(), RequestError> {
        let (name, before) = (self.waiter.name, &self.waiter.before);
        let (volume, old) = (before.catalog().volume(name)?, request.replaces.as_deref());
        let mut request = request.clone();
        if let Some(address) = request.address.as_mut().filter(|address| address.port() == 0) {
            address.set_port(volume.port);
        }
        let beside = old.or(request.site_of.as_deref());
        let is_remote =
            request.is_asynchronous || beside.is_some_and(|host| catalog::is_asynchronous(before, name, host));
        let needs = Needs::of_new_host(name, volume, request.address, is_remote);
        let pool = request.pool.as_deref().unwrap_or_else(|| catalog::copy_pool(volume, old));
        let pool_on = |node: &str| (node == request.node && !request.is_diskless).then(|| pool.to_owned());
        let offers = probe::offers(&self.manager, before, Some(&needs), pool_on).await;
        let id = self.manager.update_catalog(|edit| plan_add(edit, name, &request, &offers)).await?;
        self.finish(id, &if old.is_some() { OperationKind::ReplaceCopy } else { OperationKind::AddCopy })
            .await
            .map(drop)
    }

    pub(super) async fn remove_copy(&self, node: &str) -> Outcome {
        let name = self.waiter.name;
        self.manager.update_catalog(|edit| catalog::plan_remove_copy(edit, name, node)).await?;
        let mut lines = vec![format!("removed {node} from {name}")];
        lines.extend(self.until_removed(node).await?);
        lines.extend(self.summary());
        Ok(lines)
    }

    /// Waits until a host and its disks are gone, and the volume is served as before. Returns what else has happened to its data.
    async fn until_removed(&self, node: &str) -> Outcome {
        let (name, before) = (self.waiter.name, &self.waiter.before);
        self.waiter.until_host_is_removed(node).await?;
        if catalog::holder(before, name).is_some() {
            self.waiter.until_served(false).await?;
        }
        if !before.catalog().volume(name)?.snapshots.is_empty() && self.manager.supports_safety_level().await {
            self.waiter.until_snapshots_have_left(node).await?;
        }
        let state = self.waiter.until_disks_are_removed().await?;
        let (old, new) = (before.catalog().volume(name)?, state.catalog().volume(name)?);
        let adopted = old.copies.get(node).filter(|copy| copy.disk.pool.is_none());
        let mut lines = Vec::from_iter(adopted.map(|copy| format!("kept the disk {} on {node}", copy.disk.path)));
        for (snapshot, _) in old.snapshots.iter().filter(|(_, it)| it.parts.keys().eq([node])) {
            if !new.snapshots.contains_key(snapshot) {
                lines.push(format!("WARNING: the snapshot {name}@{snapshot} was only on {node}, and is deleted"));
            }
        }
        for (snapshot, _) in new.snapshots.iter().filter(|(_, it)| it.parts.contains_key(node)) {
            lines.push(format!(
                "WARNING: the snapshot {name}@{snapshot} stays on {node} until the copies of {name} have it"
            ));
        }
        if state.catalog().tombstones.values().any(|it| it.node == node && it.disk.volume == name) {
            lines.push(super::wait::pending_removal(&state, node));
        }
        Ok(lines)
    }

    pub(super) async fn move_site(&self, node: &str) -> Outcome {
        let name = self.waiter.name;
        let site = self.manager.update_catalog(|edit| catalog::plan_move_site(edit, name, node)).await?;
        self.waiter.until_site_serves(site).await?;
        let state = self.waiter.until_served(false).await?;
        let mut lines = vec![format!("the site of {node} serves {name}, and the other copies are asynchronous")];
        lines.extend(self.where_served(&state, state.catalog().volume(name)?).await);
        Ok(lines)
    }

    pub(super) async fn convert(&self) -> Outcome {
        let name = self.waiter.name;
        let id = self.manager.update_catalog(|edit| catalog::plan_convert(edit, name)).await?;
        self.finish(id, &OperationKind::Convert).await?;
        if catalog::holder(&self.waiter.before, name).is_some() {
            self.waiter.until_served(false).await?;
        }
        Ok(vec![format!("{name} follows the two-copy rules again")])
    }

    /// The line that says where the copies of a multi-copy volume are now.
    fn summary(&self) -> Option<String> {
        let (name, state) = (self.waiter.name, self.manager.consensus().latest());
        let volume = state.catalog().volumes.get(name).filter(|volume| volume.is_multi_copy)?;
        Some(format!("the copies of {name} are on {}", node_list(volume.copies.keys())))
    }
}

/// Plans a new host, and checks that the volume's options are valid with it.
fn plan_add(edit: &mut Edit<'_>, name: &str, request: &NewCopy, offers: &NodeOffers) -> Result<u64, CatalogError> {
    let id = catalog::plan_add_copy(edit, name, request, offers)?;
    let mut volume = edit.volume(name)?.clone();
    volume.is_multi_copy = volume.will_be_multi_copy();
    definition::check_address_family(edit.state, name, &volume, request)?;
    definition::check(name, &volume).map(|()| id).map_err(|error| error.next(format!("volume show {name}")))
}

fn replacement_of<'a>(state: &'a ClusterState, name: &str, old: &str) -> Option<&'a String> {
    catalog::copy_set(state, name)?.hosts.get(old)?.replaced_by.as_ref()
}

/// Runs `node evacuate`: plans every volume on trial, and then changes one after the other.
pub(super) async fn evacuate(node: &Arc<Node>, manager: &Arc<Manager>, old: &str, out: &ReplySink) -> Outcome {
    let since = Instant::now();
    let changes = loop {
        match plan_evacuations(manager, old).await {
            Ok(changes) => break changes,
            Err(error) => Manager::wait_if_transient(error, since).await?,
        }
    };
    for (name, replacement) in &changes {
        let waiter = Waiter { node, out, name, before: manager.writable_state().await? };
        let run = Run { manager: Arc::clone(manager), waiter };
        let lines = match replacement {
            Some(request) => run.add_copy(request).await?,
            None => run.remove_copy(old).await?,
        };
        for line in lines {
            out.send(Response::Text(line)).await;
        }
    }
    let state = manager.consensus().latest();
    if let Some((name, _)) = state.catalog().volumes.iter().find(|(_, volume)| volume.host(old).is_some()) {
        let message = format!("{old} is still a host of {name}; start that volume, and run this command again");
        return Err(CatalogError::new(message).next(format!("why {name}")).into());
    }
    let snapshots = catalog::snapshots_only_on(&state, old).join(", ");
    if !snapshots.is_empty() && catalog::is_online(&state, old) {
        let message =
            format!("only {old} has the snapshots {snapshots}; run this command again when they have been copied");
        return Err(CatalogError::new(message).next("why").into());
    }
    let mut lines = vec![format!("no volume of the cluster's log has {old} as a host")];
    lines.extend(file_resources_on(&state, old).map(|name| {
        format!("WARNING: {old} is still a host of {name}, which .res files define; to move that too, run `shimai volume adopt {name}` first")
    }));
    Ok(lines)
}

/// The resources from `.res` files that the cluster runs, and that have `node` as a host.
fn file_resources_on(state: &ClusterState, node: &str) -> impl Iterator<Item = String> {
    let resources = state.configuration().into_iter().flat_map(|it| effective::granted_volumes(it).into_values());
    resources.filter(|name| !state.catalog().volumes.contains_key(name)).filter(move |name| {
        catalog::copy_set(state, name).is_some_and(|set| set.hosts.contains_key(node))
            || catalog::is_in_sync(state, name, node)
            || StorageReport::stored(&state.status, node, name).is_some_and(|report| report.condition.is_up)
    })
}

/// Plans the removal of `old` from all its volumes on trial.
async fn plan_evacuations(manager: &Arc<Manager>, old: &str) -> Result<Vec<(String, Option<NewCopy>)>, CatalogError> {
    let state = manager.writable_state().await?;
    let names = state.catalog().volumes.iter().filter(|(_, volume)| volume.host(old).is_some()).map(|(name, _)| name);
    let names: Vec<&String> = names.collect();
    if names.is_empty() && !state.members.contains_key(old) {
        return Err(CatalogError::usage(format!("there is no node {old:?} in this cluster")).next("node list"));
    }
    // One edit for all, so that the disks of earlier volumes count against the free space.
    let (mut trial, mut changes) = (Edit::new(&state, Timestamp::default(), 0), Vec::new());
    for name in names {
        let change = plan_evacuation(manager, &mut trial, name, old).await.map_err(|mut error| {
            error.message = format!("cannot evacuate {old}, and nothing was changed: {}", error.message);
            error
        });
        changes.push((name.clone(), change?));
    }
    Ok(changes)
}

/// Plans the removal of `old` from one volume on trial. Returns the replacement, or `None` if the host needs none.
async fn plan_evacuation(
    manager: &Arc<Manager>,
    trial: &mut Edit<'_>,
    name: &str,
    old: &str,
) -> Result<Option<NewCopy>, CatalogError> {
    let state = trial.state;
    if let Some(node) = replacement_of(state, name, old) {
        let mut request = NewCopy::default();
        (request.node, request.replaces) = (node.clone(), Some(old.to_owned()));
        return Ok(Some(request));
    }
    if state.catalog().volume(name)?.diskless_hosts.contains_key(old) || catalog::is_leaving(state, name, old) {
        return catalog::plan_remove_copy(trial, name, old).map(|()| None);
    }
    let offers = replacement_offers(manager, state, name, old).await?;
    let request = catalog::choose_replacement(trial, name, old, &offers)?;
    plan_add(trial, name, &request, &offers).map(|_| Some(request))
}
