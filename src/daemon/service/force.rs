//! `primary --force` under the cluster manager, for either kind of resource.
//!
//! A two-copy resource is promoted locally, and the manager then forces the grant. A multi-copy resource is only ever
//! promoted by a grant. Its first force also records the copy set of the `.res` file in the cluster's log.

use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::{self, Edit, GrantChange};
use shimai_cluster::scheduler::effective;
use shimai_cluster::status::Timestamp;
use shimai_control::{Request, Response};
use shimai_io::clock;
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::copies::CopySet;
use shimai_model::shell;
use shimai_model::state::{DiskState, Role};

use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::node::Node;
use crate::resources::operate;
use crate::resources::running::RunningResource;
use crate::service::cluster;
use crate::storage::volumes;

/// How long the command waits for the promotion that follows the grant.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Declares this node's copy of a managed resource to be the good one.
pub(crate) async fn force(node: &Arc<Node>, request: &Request, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let name = request.resource.as_deref().unwrap_or_default();
    if let Err(error @ (RequestError::Unknown { .. } | RequestError::Command(_))) = node.require(name) {
        return Err(error);
    }
    check_no_missed_rollback(node, name)?;
    cluster::wait_for_disks(node, name, out).await;
    check_is_not_empty(node, name).await?;
    check_is_prepared(node, name)?;
    let Some(running) = node.find(name).filter(|running| running.is_multi_copy()) else {
        record_rules(node, request, None).await?;
        operate::run_on_all(node, request, out).await?;
        return force_grant(node, name, out).await;
    };
    running.volumes(request.volume)?;
    if running.resource().volumes.iter().any(|volume| volume.disk.is_none()) {
        let message = format!("this node has no copy of {name}; force the node that has the data to keep");
        return Err(Error::new(message).next(format!("status {name}", name = shell::quote(name))).into());
    }
    check_force_has_effect(node, &running).await?;
    record_rules(node, request, Some(&running)).await?;
    force_grant(node, name, out).await?;
    out.set_waiting_for(format!("the promotion of {name}"));
    if tokio::time::timeout(PROMOTION_TIMEOUT, wait_for_promotion(&running)).await.is_err() {
        out.send(Response::Text(format!(
            "{name} is granted to this node, but not promoted yet; see shimai why {name}",
            name = shell::quote(name)
        )))
        .await;
    }
    Ok(())
}

/// Refuses a force of a copy that has missed a rollback, and names the command that serves its disk.
fn check_no_missed_rollback(node: &Node, name: &str) -> Result<(), RequestError> {
    let (own, Some(manager)) = (node.name(), node.try_manager()) else { return Ok(()) };
    let state = manager.consensus().latest();
    let disks = catalog::replaced_disks(&state.catalog, name, own);
    let has_missed = disks.iter().any(|disk| !catalog::is_former_copy(&state.catalog, disk.id));
    if !has_missed || catalog::has_good_copy(&state, name) {
        return Ok(());
    }
    let message = format!("cannot force {name} on {own}: its disk has missed a rollback; take that disk back instead");
    Err(Error::new(message).next(format!("volume replace-disk {name} {own} --undo")).into())
}

/// Refuses a force of the empty disk that a copy has got because its own was newer than the log.
async fn check_is_not_empty(node: &Node, name: &str) -> Result<(), RequestError> {
    let own = node.name();
    let Some(manager) = node.try_manager() else { return Ok(()) };
    let Some(command) = catalog::newer_disk_command(&manager.consensus().latest(), name, own) else { return Ok(()) };
    // The copies of a pair resync without a grant.
    if let Some(running) = node.find(name)
        && running.status().await?.volumes.iter().all(|volume| volume.disk > DiskState::Inconsistent)
    {
        return Ok(());
    }
    let message = format!(
        "cannot force {name} on {own}: its copy is empty, because the disk with its data is newer than the cluster log"
    );
    Err(Error::new(message).advise(command).into())
}

/// Fails for a copy that cannot start because its preparation keeps failing, as after a missed grow in a full pool.
pub(crate) fn check_is_prepared(node: &Node, name: &str) -> Result<(), RequestError> {
    let (own, Some(manager)) = (node.name(), node.try_manager()) else { return Ok(()) };
    let state = manager.consensus().latest();
    let is_unprepared = state.catalog.volumes.get(name).is_some_and(|volume| volume.is_unprepared(own));
    let Some(problem) = volumes::problem(node, name).filter(|_| is_unprepared) else { return Ok(()) };
    let message = format!("{name} cannot start on {own} until that node has prepared its disk: {problem}");
    Err(Error::new(message).next(format!("why {name}", name = shell::quote(name))).into())
}

/// Forces the grant. An overdue schedule runs directly after that, so a snapshot with newer data is protected first.
async fn force_grant(node: &Node, name: &str, out: &ReplySink) -> Result<(), RequestError> {
    let keep = |edit: &mut Edit<'_>| catalog::keep_missed_snapshot(edit, name, node.name());
    if let Some(manager) = node.try_manager()
        && keep(&mut Edit::new(&manager.consensus().latest(), Timestamp::default(), 0)).is_some()
        && let Some(snapshot) = manager.update_catalog(|edit| Ok(keep(edit))).await?
    {
        let note =
            format!("the snapshot {name}@{snapshot} may have newer data than this copy, and stays until you delete it");
        out.send(Response::Text(note)).await;
    }
    cluster::force(node, name).await
}

/// Refuses a force after which the resource would still not serve: constraints ban this site, or this node holds the grant already.
/// Only a new grant waives the minimum, and a holder that is alive gets none.
async fn check_force_has_effect(node: &Node, running: &RunningResource) -> Result<(), RequestError> {
    let (name, Some(manager)) = (running.name(), node.try_manager()) else { return Ok(()) };
    let state = manager.consensus().latest();
    catalog::check_site_is_allowed(&state, name, node.name(), Timestamp(clock::time_of_day().as_secs()))?;
    let is_holder = catalog::holder(&state, name) == Some(node.name());
    let Some(status) = running.copy_status().await?.filter(|status| is_holder && status.lacks_quorum) else {
        return Ok(());
    };
    let minimum = status.minimum;
    let error = if state.catalog.volumes.contains_key(name) {
        Error::new(format!(
            "{name} is Primary here already, and its writes wait for {minimum} copies; bring a copy back, or lower the minimum"
        ))
        .next(format!("volume set {name} quorum=off"))
    } else {
        let service = catalog::volume_service(&effective::written(&state), name).unwrap_or_else(|| name.to_owned());
        Error::new(format!(
            "{name} is Primary here already, and its writes wait for {minimum} copies; bring a copy back, or demote it, force it \
             again, and set target-role=Started"
        ))
        .advise(Advice::cluster(&["resource", "meta", &service, "target-role=Unpromoted"]))
    };
    Err(error.into())
}

/// Makes the grant record of a `.res` resource follow the same rules as the running resource.
async fn record_rules(
    node: &Node,
    request: &Request,
    multi_copy: Option<&RunningResource>,
) -> Result<(), RequestError> {
    let name = request.resource.as_deref().unwrap_or_default();
    let Some(manager) = node.try_manager() else { return Ok(()) };
    let state = manager.consensus().latest();
    let is_recorded = state.grants.copies(name).is_some() == multi_copy.is_some();
    if is_recorded || state.catalog.volumes.contains_key(name) {
        return Ok(());
    }
    // The old record is lost with this change, so the force that follows must be able to succeed.
    let running = node.require(name)?;
    running.volumes(request.volume)?;
    if running.status().await?.volumes.iter().any(|volume| volume.disk <= DiskState::Negotiating) {
        let message = format!("a disk of {name} is not attached on this node; nothing was changed");
        return Err(Error::new(message).next(format!("why {name}", name = shell::quote(name))).into());
    }
    let mut set =
        multi_copy.map(|_| crate::resources::multi_copy::copy_set(&node.config_for(name)?, name)).transpose()?;
    if let Some(set) = &mut set {
        set.site = set.site_of(node.name()).unwrap_or_default();
    }
    Ok(manager.update_catalog(|edit| replace_record(edit, name, set.as_ref())).await?)
}

fn replace_record(edit: &mut Edit<'_>, name: &str, set: Option<&CopySet>) -> Result<(), Error> {
    if edit.state.grants.copies(name).is_some() == set.is_some() {
        return Ok(());
    }
    if let Some(holder) = catalog::holder(edit.state, name).filter(|holder| catalog::is_online(edit.state, holder)) {
        let message = format!("{holder} serves {name} with another set of hosts than this node's configuration has");
        return Err(Error::new(message).advise(Advice::cluster(&["node", "standby", holder])));
    }
    edit.change_grant(name, GrantChange::Clear);
    if let Some(set) = set {
        edit.change_grant(name, GrantChange::SetCopies { set: set.clone() });
    }
    Ok(())
}

async fn wait_for_promotion(running: &RunningResource) {
    while running.status().await.is_ok_and(|status| status.role != Role::Primary) {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
