//! Computes the cluster's health from the log and from what each member reports about itself.
//!
//! Invariants: nothing is computed without a request or a health alert. Network clients cause at most one round of questions to the other
//! members per [`CACHE_TIME`]. The checks of load balancers cause none, and never wait for one.

mod controllers;
mod local;
mod nbd_options;
mod preview;
mod takeover;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_cluster::report::health::{self, Health, PathReports};
use shimai_cluster::state::ClusterState;
use shimai_control::{LINE_BYTES_MAX, Response, encode};
use shimai_io::task::{boxed, spawn, spawn_blocking};
use shimai_manager::Manager;
use shimai_model::finding::{Code, Finding};
use shimai_watch::view::NodeView;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

pub(crate) use self::local::warnings as local_warnings;
pub(crate) use self::preview::preview;
use super::collector::{self, REPORT_CACHE_TIME};
use super::node::Node;
use super::storage_status;
use crate::host::member_calls::{self, AskError};
use crate::host::reply_sink::ReplySink;
use crate::host::reply_sink::send_json;
use crate::host::unknown_health::unknown;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long network clients get the same warnings about the cluster.
const CACHE_TIME: Duration = Duration::from_secs(1);

/// Asks for a member's own warnings. The field says whether to include its pools.
#[derive(Serialize, Deserialize)]
pub(crate) struct HealthCall(pub(crate) bool);

impl member_calls::Call for HealthCall {
    const TOPIC: &'static str = "member-warnings";
    type Reply = MemberHealth;
}

/// What the health keeps between requests.
#[derive(Debug, Default)]
pub(crate) struct HealthCache {
    cluster: Mutex<Option<(Instant, Vec<Finding>)>>,
    pools: Mutex<local::PoolWarnings>,
    takeover: Arc<Mutex<takeover::Checker>>,
    pub(crate) controllers: controllers::Heartbeat,
}

/// A member's reply to [`HealthCall`].
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct MemberHealth {
    #[serde(with = "shimai_model::finding::sent")]
    warnings: Vec<Finding>,
    nbd_options: nbd_options::NbdOptions,
    #[serde(skip_serializing_if = "PathReports::is_empty")]
    paths: PathReports,
    /// Whether the member's CSI driver runs the Kubernetes controllers. `None` if the member has not replied.
    #[serde(skip_serializing_if = "Option::is_none")]
    runs_controllers: Option<bool>,
}

pub(crate) async fn local_reply(node: &Node, includes_pools: bool) -> MemberHealth {
    let (mut warnings, of_takeover, of_manager) =
        tokio::join!(local_warnings(node, includes_pools), takeover::warnings(node), manager_warnings(node));
    warnings.extend(of_takeover);
    warnings.extend(of_manager);
    let paths = node.try_manager().map(|manager| manager.consensus().path_reports()).unwrap_or_default();
    MemberHealth {
        warnings,
        nbd_options: nbd_options::local(node),
        paths,
        runs_controllers: Some(node.health.controllers.is_recent()),
    }
}

/// The conflicts of this node's virtual IPs, and its slow agent calls.
async fn manager_warnings(node: &Node) -> Vec<Finding> {
    let asked = node.try_manager().map(|manager| (manager.address_conflicts(), manager.slow_actions()));
    let Some((conflicts, slow_actions)) = asked else { return Vec::new() };
    timeout(CALL_TIMEOUT / 2, async { [conflicts.await, slow_actions.await].concat() })
        .await
        .unwrap_or_else(|_| vec![unknown(node.name(), &"the check of its virtual IPs has not finished")])
}

/// The health for `status` and `why`. `pools` measures the pools afresh.
pub(crate) async fn with_pools(
    manager: &Arc<Manager>,
    pools: impl Future<Output = Vec<Finding>>,
    focus: Option<&str>,
) -> Health {
    let (reported, pools) = tokio::join!(ask_members(manager, false), pools);
    compute(manager, [reported, pools].concat(), focus).await
}

/// The health with all pools measured afresh.
pub(crate) async fn current(manager: &Arc<Manager>) -> Health {
    with_pools(manager, storage_status::pool_warnings(manager), None).await
}

/// The health with the pools as each member has last measured its own.
pub(super) async fn as_members_report(manager: &Arc<Manager>) -> Health {
    compute(manager, ask_members(manager, true).await, None).await
}

async fn compute(manager: &Arc<Manager>, reported: Vec<Finding>, focus: Option<&str>) -> Health {
    let shared = Arc::clone(manager);
    let focus = focus.map(str::to_owned);
    let computed = spawn_blocking(move || shared.health_with(reported, focus.as_deref())).await;
    computed.unwrap_or_else(|error| {
        Health::new(&ClusterState::default(), &manager.glance(), vec![unknown(manager.consensus().node(), &error)])
    })
}

/// A member's reply, or the warning that it has given none.
fn reply_or_warning(member: &str, reply: Result<MemberHealth, AskError>) -> MemberHealth {
    match reply {
        Ok(found) => found,
        Err(error) => MemberHealth { warnings: vec![unknown(member, &error)], ..MemberHealth::default() },
    }
}

/// Asks all reachable members at once, and returns their warnings in the order of their names.
async fn ask_members(manager: &Arc<Manager>, includes_pools: bool) -> Vec<Finding> {
    let state = manager.consensus().latest();
    let missing = manager.missing();
    let mut calls = JoinSet::new();
    for member in state.members.keys().filter(|member| !missing.contains(member)) {
        let manager = Arc::clone(manager);
        let member = member.clone();
        calls.spawn(boxed(async move {
            let reply = member_calls::ask(&manager, &member, &HealthCall(includes_pools), CALL_TIMEOUT).await;
            let mut found = reply_or_warning(&member, reply);
            // A reply does not carry the nodes of a finding.
            for pool in found.warnings.iter_mut().filter(|it| it.code == Code::PoolUnusable) {
                *pool = pool.clone().on_node(&member);
            }
            (member, found)
        }));
    }
    let mut replies: Vec<(String, MemberHealth)> = calls.join_all().await;
    replies.sort_by(|one, other| one.0.cmp(&other.0));
    let paths = replies.iter_mut().map(|(member, reply)| (member.clone(), std::mem::take(&mut reply.paths))).collect();
    let heartbeats = replies.iter().map(|(member, reply)| (member.as_str(), reply.runs_controllers));
    let of_controllers = manager.current_state().and_then(|state| controllers::warning(&state, heartbeats));
    let (found, options): (Vec<_>, Vec<_>) =
        replies.into_iter().map(|(member, reply)| (reply.warnings, (member, reply.nbd_options))).unzip();
    found
        .into_iter()
        .flatten()
        .chain(nbd_options::warnings(&options))
        .chain(health::of_paths(&paths, &missing))
        .chain(of_controllers)
        .collect()
}

/// The warnings about the cluster, at most `age_max` old. `None` if no manager runs.
async fn cluster_warnings(node: &Arc<Node>, age_max: Duration) -> Option<Vec<Finding>> {
    let manager = node.try_manager()?;
    let shared = Arc::clone(node);
    // The task continues if the client disconnects, so that its result is cached.
    let task = spawn(async move {
        let mut cache = shared.health.cluster.lock().await;
        if let Some((_, known)) = cache.as_ref().filter(|(at, _)| at.elapsed() < age_max) {
            return known.clone();
        }
        let found = as_members_report(&manager).await.warnings;
        *cache = Some((Instant::now(), found.clone()));
        found
    });
    Some(task.await.unwrap_or_else(|error| vec![unknown(node.name(), &error)]))
}

/// The warnings about the cluster, or about this node if no manager runs.
pub(crate) async fn warnings(node: &Arc<Node>) -> Vec<Finding> {
    match cluster_warnings(node, CACHE_TIME).await {
        Some(warnings) => warnings,
        None => local_warnings(node, false).await,
    }
}

/// The report with all warnings, for network clients.
pub(crate) async fn report(node: &Arc<Node>) -> NodeView {
    let of_cluster = cluster_warnings(node, CACHE_TIME).await;
    let report = collector::report(node, REPORT_CACHE_TIME).await;
    complete(node, NodeView::clone(&report), of_cluster).await
}

/// The whole view, for the metrics: with the storage and the certificates too.
pub(crate) async fn whole_view(node: &Arc<Node>) -> NodeView {
    let mut view = report(node).await;
    if let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) {
        view.damaged_snapshots = crate::storage::snapshots::damaged_snapshots(node, &state);
    }
    NodeView {
        storage: storage_status::local_view_with_space(node).await,
        certificates: node.certificates.expiries.all(),
        ..view
    }
}

/// Sends a current report to an admin client. One for `shimai check` does not wait for the cluster's warnings.
pub(crate) async fn send_report(node: &Arc<Node>, is_for_check: bool, out: &ReplySink) {
    let current = async { NodeView::clone(&*collector::report(node, Duration::ZERO).await) };
    let report = if is_for_check {
        current.await.with_warnings(Vec::new())
    } else {
        let (of_cluster, report) = tokio::join!(cluster_warnings(node, Duration::ZERO), current);
        complete(node, report, of_cluster).await
    };
    // Some clients read only the first response.
    let whole = Response::Text(serde_json::to_string(&report).expect("a report has only string keys"));
    if encode(&whole).len() <= LINE_BYTES_MAX { out.send(whole).await } else { send_json(&report, out).await }
}

async fn complete(node: &Node, view: NodeView, of_cluster: Option<Vec<Finding>>) -> NodeView {
    let warnings = match of_cluster {
        Some(warnings) => warnings,
        None => {
            let of_manager = view.cluster.as_ref().map(|cluster| health::of_overview(cluster, &view.node));
            [of_manager.unwrap_or_default(), local_warnings(node, false).await].concat()
        }
    };
    let state = node.try_manager().map(|manager| manager.consensus().latest());
    let catalog_volumes = state.iter().flat_map(|state| state.catalog.volumes.keys().cloned()).collect();
    NodeView { catalog_volumes, ..view.with_warnings(warnings) }
}

#[cfg(test)]
mod tests {
    use shimai_model::Error;

    use super::*;

    #[test]
    fn member_without_a_usable_reply_gets_a_warning() {
        let warnings = |error| reply_or_warning("a", Err(error)).warnings;
        let source = serde_json::from_str::<MemberHealth>("?").unwrap_err();
        for error in [
            AskError::Unsupported { node: "a".into() },
            AskError::Refused(Error::new("failed")),
            AskError::BadReply { node: "a".into(), source },
        ] {
            let expected = unknown("a", &error);
            assert_eq!(warnings(error), [expected]);
        }
    }
}
