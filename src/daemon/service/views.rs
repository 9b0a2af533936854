//! Answers the queries of the API, from the log and from what only the nodes know.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use shimai_api::view::{HealthStatus, HealthView, PoolView, VolumeView};
use shimai_api::{ErrorKind, Id, OperationQuery, Reply, Request, Watch, build};
use shimai_cluster::catalog::RequestRecord;
use shimai_cluster::state::ClusterState;
use shimai_io::watched::Watched;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::lookup::Object;
use shimai_watch::activity::problem;
use shimai_watch::cluster_view;
use shimai_watch::storage_query::{self, named};
use shimai_watch::storage_view::{self, operation_view};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::cluster_watch;
use super::storage_commands::wait_for_request;
use crate::host::membership;
use crate::host::reply_sink::ReplySink;
use crate::monitoring::storage_status::{add_space, add_unlisted_disks, from_log, measure_pools};
use crate::monitoring::{health, summary, volume_probes};
use crate::node::Node;
use crate::resources::multi_copy;
use crate::storage::probe::VolumeProbe;
use crate::storage::users;
use crate::storage::volumes::definition;

/// How long a list waits for the usage of a pool.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long a member waits for an operation that it does not know. Another member may just have started it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a watch waits for a change, by default and at most. Proxies close a connection that is idle for a minute.
const WATCH_SECONDS_DEFAULT: u32 = 30;
const WATCH_SECONDS_MAX: u32 = 300;

pub(super) async fn answer(node: &Arc<Node>, request: &Request, out: &ReplySink) -> Result<Reply, Error> {
    match request {
        Request::Health => return Ok(Reply::Health(health_view(node).await)),
        Request::Summary => return Ok(Reply::Summary(Box::new(summary::of_cluster(node).await))),
        Request::Activity(name) => return summary::volume_activity(node, name).await.map(Reply::Activity),
        Request::Why(name) => return summary::why(node, name).await.map(Reply::Why),
        Request::Operation(query) => return operation(node, query, out).await,
        Request::Cluster(watch) => {
            return Ok(Reply::Cluster(Box::new(cluster_watch::next_view(node, watch.after, wait_limit(watch)).await)));
        }
        Request::Watch(watch) => wait_for_change(node, watch).await?,
        _ => {}
    }
    let manager = membership::manager(node).await?;
    // The state is not older than the version in the reply, so a watch from that version misses nothing.
    let mut view = from_log(&manager);
    let state = manager.consensus().latest();
    let mut reply = match request {
        Request::Definition(name) => Reply::Definition(dump(&state, name)?),
        Request::Nodes(selection) => {
            let (facts, mut versions) = tokio::join!(cluster_watch::member_facts(&manager), manager.versions());
            let mut members = cluster_view::members(&state, &facts);
            members.iter_mut().for_each(|member| member.version = versions.remove(&member.name));
            Reply::Nodes(view.list(named(Object::Node, &members, &selection.name, |it| &it.name)?))
        }
        Request::Operations(selection) => {
            let records =
                state.catalog.requests.iter().filter(|it| selection.volume.is_none() || it.volume == selection.volume);
            let mut all: Vec<_> = records.map(|record| operation_view(&state, record)).collect();
            all.sort_by_key(|operation| operation.started);
            Reply::Operations(view.list(all))
        }
        Request::Snapshots(selection) => {
            let is_listed = |it: &mut VolumeView| {
                !it.snapshots.is_empty() && selection.volume.as_ref().is_none_or(|name| *name == it.name)
            };
            let mut listed = Vec::from_iter(view.volumes.extract_if(.., is_listed));
            add_status(&manager, &mut listed).await;
            view.volumes.extend(listed);
            storage_query::answer(&view, request)?
        }
        _ => storage_query::answer(&view, request)?,
    };
    match (request, &mut reply) {
        (_, Reply::Pools(list)) => {
            add_usage(&manager, &mut list.items).await;
            add_space(&manager, &mut list.items).await;
            add_unlisted_disks(&manager, &mut list.items).await;
        }
        (Request::Volumes(selection), Reply::Volumes(list)) => {
            add_status(&manager, &mut list.items).await;
            if let (Some(name), [volume]) = (&selection.name, &mut list.items[..]) {
                volume.users = Some(users::find(node, name).await);
            }
        }
        _ => {}
    }
    Ok(reply)
}

/// Returns at a later version, at a change of the quorum, or after the time that the watch allows.
async fn wait_for_change(node: &Node, watch: &Watch) -> Result<(), Error> {
    let Some(after) = watch.after else { return Ok(()) };
    let manager = membership::manager(node).await?;
    let mut states = manager.consensus().state();
    let mut quorum = manager.consensus().has_quorum();
    drop(manager);
    let had_quorum = quorum.current();
    tokio::select! {
        _ = states.wait_for(|state| storage_view::version(state) > after) => {}
        _ = quorum.wait_for(|has_quorum| *has_quorum != had_quorum) => {}
        () = tokio::time::sleep(wait_limit(watch)) => {}
    }
    Ok(())
}

fn wait_limit(watch: &Watch) -> Duration {
    Duration::from_secs(watch.wait_seconds.unwrap_or(WATCH_SECONDS_DEFAULT).min(WATCH_SECONDS_MAX).into())
}

async fn operation(node: &Arc<Node>, query: &OperationQuery, out: &ReplySink) -> Result<Reply, Error> {
    let id = query.id.0;
    let mut states = membership::manager(node).await?.consensus().state();
    let _ =
        timeout(CATCH_UP_TIMEOUT, async { states.wait_for(|it| it.catalog.request(id).is_some()).await.is_ok() }).await;
    if states.current().catalog.request(id).is_none() {
        // Without quorum, this member cannot know that there is no such operation.
        membership::manager(node).await?.writable_state().await?;
    }
    let state = if query.wait { wait_for_request(node, id, out).await? } else { states.current() };
    Ok(Reply::Operation(Box::new(operation_view(&state, request_record(&state, id)?))))
}

pub(super) fn request_record(state: &ClusterState, id: u64) -> Result<&RequestRecord, Error> {
    let message = || format!("there is no operation {}; only the recent ones are kept", Id(id));
    state.catalog.request(id).ok_or_else(|| Error::of(ErrorKind::NotFound, message()).next("operation list"))
}

async fn health_view(node: &Arc<Node>) -> HealthView {
    let found = health::warnings(node).await;
    let has_quorum = node.try_manager().map_or_else(|| !membership::is_member(node), |it| it.current_state().is_some());
    let status = match (has_quorum, found.is_empty()) {
        (false, _) => HealthStatus::NoQuorum,
        (true, false) => HealthStatus::Degraded,
        (true, true) => HealthStatus::Ok,
    };
    let backup_age_seconds = summary::backup_ages(node);
    build!(HealthView { status, backup_age_seconds, warnings: found.into_iter().map(problem).collect() })
}

fn dump(state: &ClusterState, name: &str) -> Result<String, Error> {
    let volume = state.catalog.volume(name)?;
    if volume.copies.is_empty() {
        return Err(
            Error::of(ErrorKind::Busy, format!("{name} is still being created")).next(format!("volume show {name}"))
        );
    }
    Ok(definition::render(state, name, volume).trim_end().to_owned())
}

pub(super) async fn add_usage(manager: &Arc<Manager>, pools: &mut Vec<PoolView>) {
    *pools = measure_pools(manager, take(pools), LIST_TIMEOUT).await;
}

/// Adds the URIs, the space, the lags, the findings of the checksums, and the errors of steps that are being retried.
async fn add_status(manager: &Arc<Manager>, volumes: &mut Vec<VolumeView>) {
    let mut asked = BTreeMap::<String, Vec<String>>::new();
    for volume in &*volumes {
        for host in volume.copies.iter().chain(&volume.diskless_hosts).filter(|host| host.is_online) {
            asked.entry(host.node.clone()).or_default().push(volume.name.clone());
        }
    }
    let mut probes = volume_probes::ask(manager, asked).await;
    volumes.iter_mut().for_each(|volume| add_probes(volume, &mut probes));
    let with_sites = volumes.extract_if(.., |volume| volume.copies.iter().any(|copy| copy.is_asynchronous));
    let calls = JoinSet::from_iter(with_sites.map(|volume| with_lags(Arc::clone(manager), volume)));
    volumes.extend(calls.join_all().await);
    volumes.sort_by(|a, b| a.name.cmp(&b.name));
}

fn add_probes(volume: &mut VolumeView, probes: &mut BTreeMap<(String, String), VolumeProbe>) {
    let mut spaces = Vec::new();
    for copy in volume.copies.iter_mut().chain(&mut volume.diskless_hosts) {
        let Some(status) = probes.remove(&(volume.name.clone(), copy.node.clone())) else { continue };
        spaces.extend(status.space.map(|space| (copy.node.clone(), space)));
        copy.checksums = status.checksums;
        if status.is_serving {
            volume.network_uris = status.uris.iter().filter(|uri| !uri.starts_with("nbd+unix:")).cloned().collect();
            volume.uri = status.uris.into_iter().next();
        }
        if let Some(problem) = status.problem.or(status.transfer_problem) {
            volume.problem = Some(format!("{}: {problem}", copy.node));
        }
    }
    spaces.into_iter().for_each(|(node, space)| space.add_to(volume, &node));
}

async fn with_lags(manager: Arc<Manager>, mut volume: VolumeView) -> VolumeView {
    if let Some(primary) = volume.primary.clone()
        && let Ok(Some(status)) = multi_copy::copy_status_on(&manager, &primary, &volume.name).await
    {
        storage_view::add_status(&mut volume, &status);
    }
    volume
}
