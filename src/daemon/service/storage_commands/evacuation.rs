//! `node evacuate`: plans every volume on trial, and then changes one after the other.
//!
//! The request's record names the daemon that does this. If that daemon is lost, the leader takes the record over and
//! plans again. Each step is a checked transaction of its own, so two daemons that overlap for a moment do no harm.
//! While a member is too old for records, an evacuation outlives only its client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shimai_api::{ChangeOptions, ErrorKind, Id, Note, Warning};
use shimai_cluster::catalog::{self, CatalogError, Edit, Goal, NewCopy, RequestRecord, Submission};
use shimai_cluster::effective;
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_cluster::status::Timestamp;
use shimai_cluster::storage::StorageReport;
use shimai_io::watched::Watched;
use shimai_manager::Manager;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::copies::{plan_add, replacement_of};
use super::repetition;
use super::volume::{Outcome, Run};
use crate::host::reply_sink::ReplySink;
use crate::node::Node;
use crate::service::views::request_record;
use crate::storage::probe::replacement_offers;

/// How often a member checks that a running evacuation still has its daemon.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How often a daemon without a cluster manager looks for one.
const MANAGER_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Each volume with the copy that replaces the old host, or `None` if that host needs no replacement.
type Changes = Vec<(String, Option<NewCopy>)>;

/// Begins an evacuation and runs it, or waits for the one that is running.
pub(super) async fn start(context: Arc<Context>, old: String) -> Outcome {
    let manager = context.manager().await?;
    let state = manager.consensus().latest();
    let earlier = running(&state).find(|it| it.object.as_ref() == Some(&old)).map(|it| it.id);
    if earlier.is_some() {
        drop(manager);
        return repetition::join(&context, &state, earlier).await;
    }
    let changes = plan(&manager, &old).await.map_err(|mut error| {
        if error.kind() != ErrorKind::NotFound {
            error.message = format!("cannot evacuate {old}, and nothing was changed: {}", error.message);
        }
        error
    })?;
    let is_recorded = !changes.is_empty() && manager.supports_safety_level().await;
    let goal = if is_recorded { own_goal(&manager) } else { Goal::Saved };
    drop(manager);
    let _running = context.node.evacuations.read().await;
    if changes.is_empty() {
        check_is_empty(&state, &old)?;
    }
    let begin = |edit: &mut Edit<'_>| {
        if is_recorded {
            edit.require_safety_level();
        }
        Ok(())
    };
    context.commit(goal, begin).await?;
    context.set_changed(!changes.is_empty());
    record_end(&context, run(&context, &old, changes).await).await
}

/// Runs `operation cancel`.
pub(super) async fn cancel(context: &Context, id: Id) -> Outcome {
    let plan = |edit: &mut Edit<'_>| {
        let record = request_record(edit.state, id.0)?;
        if !matches!(record.goal, Goal::Evacuated { .. }) {
            return Err(CatalogError::usage("only `node evacuate` can be cancelled").next("operation list"));
        }
        catalog::end_request(edit, id.0, Err(CatalogError::of(ErrorKind::Failed, "the evacuation was cancelled")));
        Ok(())
    };
    context.commit(Goal::Saved, plan).await?;
    context.note(if context.has_changed() { Note::Cancelled { id } } else { Note::Unchanged });
    Ok(())
}

/// Continues the evacuations that were interrupted here, and on the leader those whose daemon is lost. Runs until the daemon exits.
pub(crate) async fn continue_evacuations(node: Arc<Node>) {
    loop {
        let Some(mut states) = node.try_manager().map(|manager| manager.consensus().state()) else {
            sleep(MANAGER_POLL_INTERVAL).await;
            continue;
        };
        let state = states.wait_for(|state| running(state).next().is_some()).await.map(|it| Arc::clone(&it));
        let ids: Vec<u64> = state.iter().flat_map(|state| running(state)).map(|record| record.id).collect();
        for id in ids {
            if let Err(error) = resume(&node, id).await {
                tracing::debug!("cannot continue the operation {}: {error}", Id(id));
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn resume(node: &Arc<Node>, id: u64) -> Outcome {
    if node.evacuations.try_write().is_err() {
        return Ok(());
    }
    let context =
        Context::new(node, &Arc::new(ReplySink::discarding()), Submission::default(), ChangeOptions::default());
    context.join(id);
    let manager = context.manager().await?;
    let (own, missing) = (own_goal(&manager), manager.missing());
    let is_leader = manager.consensus().leadership().current().reign.is_some();
    let claim = |edit: &mut Edit<'_>| {
        let Some(record) = edit.catalog.requests.iter_mut().find(|it| it.id == id && it.ended.is_none()) else {
            return Ok(None);
        };
        if let Goal::Evacuated { runner, incarnation } = &record.goal
            && is_leader
            && (missing.contains(runner) || edit.state.start_of(runner) != Some(*incarnation))
        {
            record.goal = own.clone();
        }
        Ok(record.object.clone().filter(|_| record.goal == own))
    };
    let Some(old) = manager.update_catalog(claim).await? else { return Ok(()) };
    let before = reachable_nodes(&manager);
    let changes = plan(&manager, &old).await.map_err(|error| {
        let state = manager.consensus().latest();
        let mut others = state.members.iter().filter(|(node, it)| it.kind == MemberKind::Node && **node != old);
        // The absent node may be the only one that can take a copy.
        let lacks_node = others.any(|(node, _)| !before.contains_key(node)) || reachable_nodes(&manager) != before;
        if lacks_node && state.members.contains_key(&old) { error.with_kind(ErrorKind::Unavailable) } else { error }
    });
    drop(manager);
    record_end(&context, async { run(&context, &old, changes?).await }.await).await
}

fn running(state: &ClusterState) -> impl Iterator<Item = &RequestRecord> {
    state.catalog().requests.iter().filter(|it| it.ended.is_none() && matches!(it.goal, Goal::Evacuated { .. }))
}

fn own_goal(manager: &Manager) -> Goal {
    Goal::Evacuated { runner: manager.consensus().node().into(), incarnation: manager.consensus().incarnation() }
}

/// Stores the result. After an obstacle that passes, the evacuation stays in the log and is tried again.
async fn record_end(context: &Context, result: Outcome) -> Outcome {
    use ErrorKind as K;
    let Some(id) = context.record() else { return result };
    if let Err(error) = &result
        && matches!(error.kind(), K::Busy | K::NoQuorum | K::OutcomeUnknown | K::Unavailable | K::Unfinished)
    {
        set_obstacle(context, Some(&error.message)).await;
        let message = format!("the evacuation is delayed, and continues without this command: {error}");
        return Err(CatalogError::of(K::Unfinished, message).next(format!("operation wait {}", Id(id))));
    }
    let manager = context.manager().await?;
    let end = |edit: &mut Edit<'_>| {
        if edit.catalog.request(id).is_some_and(|record| record.goal == own_goal(&manager)) {
            catalog::end_request(edit, id, result.clone());
        }
        Ok(())
    };
    let recorded = manager.update_catalog(end).await;
    result.and(recorded)
}

/// Shows in the record what delays the evacuation, if this member has quorum.
async fn set_obstacle(context: &Context, obstacle: Option<&str>) {
    let Some(manager) = context.node.try_manager().filter(|manager| manager.current_state().is_some()) else { return };
    let (id, own) = (context.record(), own_goal(&manager));
    let set = |edit: &mut Edit<'_>| {
        let record =
            edit.catalog.requests.iter_mut().find(|it| Some(it.id) == id && it.ended.is_none() && it.goal == own);
        record.into_iter().for_each(|record| record.obstacle = obstacle.map(str::to_owned));
        Ok(())
    };
    // The next attempt stores it again.
    let _ = manager.update_catalog(set).await;
}

async fn plan(manager: &Arc<Manager>, old: &str) -> Result<Changes, CatalogError> {
    let since = Instant::now();
    loop {
        match plan_evacuations(manager, old).await {
            Ok(changes) => return Ok(changes),
            Err(error) => Manager::wait_if_transient(error, since).await?,
        }
    }
}

/// Runs a plan. If a node is lost or returns meanwhile, a failure says nothing about the next attempt.
async fn run(context: &Context, old: &str, changes: Changes) -> Outcome {
    let before = reachable_nodes(&*context.manager().await?);
    match change_volumes(context, old, changes).await {
        Err(error) if reachable_nodes(&*context.manager().await?) != before => {
            Err(error.with_kind(ErrorKind::Unavailable))
        }
        result => result,
    }
}

/// The nodes that are online and connected, each with its number of joins.
fn reachable_nodes(manager: &Manager) -> BTreeMap<String, u64> {
    let (state, missing) = (manager.consensus().latest(), manager.missing());
    let nodes = state.status.nodes.iter().filter(|(node, status)| status.is_member && !missing.contains(node));
    nodes.map(|(node, status)| (node.clone(), status.joins)).collect()
}

async fn change_volumes(context: &Context, old: &str, changes: Changes) -> Outcome {
    for (name, replacement) in &changes {
        let state = context.manager().await?.writable_state().await?;
        let run = Run::new(context, name, Arc::clone(&state)).await?;
        if let Some(record) = context.record().map(|id| request_record(&state, id)).transpose()? {
            record.error.clone().map_or(Ok(()), Err)?;
            if record.goal != own_goal(&run.manager) {
                return Err(CatalogError::of(ErrorKind::Unfinished, "another member has taken it over"));
            }
        }
        set_obstacle(context, None).await;
        match replacement {
            _ if state.catalog().volumes.get(name).is_none_or(|volume| volume.host(old).is_none()) => {}
            Some(request) => run.add_copy(request).await?,
            None => run.remove_copy(old).await?,
        }
    }
    let state = context.manager().await?.consensus().latest();
    check_is_empty(&state, old)?;
    context.note(Note::Evacuated { node: old.into() });
    file_resources_on(&state, old)
        .for_each(|resource| context.warn(Warning::ResourceNotEvacuated { node: old.into(), resource }));
    Ok(())
}

fn check_is_empty(state: &ClusterState, old: &str) -> Outcome {
    if let Some((name, _)) = state.catalog().volumes.iter().find(|(_, volume)| volume.host(old).is_some()) {
        let message = format!("{old} is still a host of {name}; start that volume, and run this command again");
        return Err(CatalogError::new(message).next(format!("why {name}")));
    }
    let snapshots = catalog::snapshots_only_on(state, old).join(", ");
    if !snapshots.is_empty() && catalog::is_online(state, old) {
        let message =
            format!("only {old} has the snapshots {snapshots}; run this command again when they have been copied");
        return Err(CatalogError::of(ErrorKind::Busy, message).next("why"));
    }
    Ok(())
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
async fn plan_evacuations(manager: &Arc<Manager>, old: &str) -> Result<Changes, CatalogError> {
    let state = manager.writable_state().await?;
    let names = state.catalog().volumes.iter().filter(|(_, volume)| volume.host(old).is_some()).map(|(name, _)| name);
    let names: Vec<&String> = names.collect();
    if names.is_empty() && !state.members.contains_key(old) {
        return Err(CatalogError::of(ErrorKind::NotFound, format!("there is no node {old:?} in this cluster"))
            .next("node list"));
    }
    // One edit for all, so that the disks of earlier volumes count against the free space.
    let (mut trial, mut changes) = (Edit::new(&state, Timestamp::default(), 0), Vec::new());
    for name in names {
        changes.push((name.clone(), plan_evacuation(manager, &mut trial, name, old).await?));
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
