//! The warnings that only this node can find, because their facts are not in the cluster log.

use std::time::Duration;

use shimai_io::clock;
use shimai_io::retry::{self, Failure, Importance};
use shimai_model::finding::{Code, Finding};
use shimai_model::shell;
use shimai_watch::{checksums, storage_text};
use tokio::time::{Instant, timeout};

use crate::monitoring::node::Node;
use crate::monitoring::storage_status;
use crate::storage::{export_port, pools, restores, snapshots, space, volumes};

/// The time without any completed request after which a volume counts as not serving.
const STALL_LIMIT: Duration = Duration::from_secs(5);
/// How long a reply waits for a new measurement of this node's pools, and how often it does.
const POOL_TIMEOUT: Duration = Duration::from_millis(500);
const POOL_WAIT_INTERVAL: Duration = Duration::from_secs(10);

fn avoided_path(node: &str, peer: std::net::IpAddr) -> Finding {
    Code::PathDown.finding(
        node,
        format!("the path to {peer} drops large packets"),
        "replication avoids such a path for an hour",
        format!("shimai replace-daemon    (on {node}, after correcting the MTU, to use the path again at once)"),
    )
}

fn repeated_step(node: &str, failure: Failure) -> Finding {
    if failure.importance == Importance::Optional {
        return Code::OptionalPart.finding(
            node,
            failure.message,
            "the daemon continues without that part, and keeps trying it",
            format!("shimai why    (on {node}, after fixing the cause; only a changed option needs a restart)"),
        );
    }
    Code::Retrying.finding(
        node,
        failure.message,
        "the daemon repeats the step with a growing delay",
        format!("shimai why    (on {node}, after fixing the cause)"),
    )
}

/// Finds stalled requests, damaged blocks, failing steps, certificate problems, full file systems, unsafe pools and,
/// with `includes_pools`, full pools.
pub(crate) async fn warnings(node: &Node, includes_pools: bool) -> Vec<Finding> {
    let mut found: Vec<Finding> = node.names().iter().filter_map(|name| stall(node, name)).collect();
    found.extend(node.storage_reports.checksum_warnings(node.name()));
    found.extend(node.certificates.expiries.warnings(node.name(), clock::time_of_day().as_secs()));
    found.extend(node.names().iter().filter_map(|name| restores::marker::warning(node, name)));
    found.extend(export_port::warning(node));
    found.extend(retry::failures().into_iter().map(|failure| repeated_step(node.name(), failure)));
    found.extend(node.devices.reconnections.warnings(node.name()));
    found.extend(crate::storage::forwarded_attachments::warnings(node));
    found.extend(shimai_engine::avoided_paths(clock::now()).into_iter().map(|peer| avoided_path(node.name(), peer)));
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return found };
    found.extend(
        snapshots::damaged_snapshots(node, &state).iter().filter_map(|it| checksums::snapshot_warning(node.name(), it)),
    );
    found.extend(snapshots::healing_warnings(node, &state));
    found.extend(node.blocked_rebuilds.warnings());
    found.extend(space::warnings(node, &state.catalog).await);
    found.extend(pools::findings(node).await);
    for name in state.catalog.volumes.keys() {
        let problem = volumes::problem(node, name).or_else(|| snapshots::transfer_problem(node, name));
        found.extend(problem.map(|problem| storage_text::failing_step(name, node.name(), &problem)));
    }
    if includes_pools && storage_status::is_in_use(&state.catalog) {
        found.extend(node.health.pools.lock().await.refresh(node).await);
    }
    found
}

fn stall(node: &Node, name: &str) -> Option<Finding> {
    let own = node.name();
    let seconds = STALL_LIMIT.as_secs();
    (node.find(name)?.request_stall() >= STALL_LIMIT).then(|| {
        Code::Stalled.finding(
            name,
            format!("client requests on {own} have made no progress for more than {seconds} s"),
            "a request waits for the disks and links of the copies in sync, and for quorum",
            format!(
                "shimai status {name} --statistics    (on {own}; lower-pending is for its disk, pending for a peer)",
                name = shell::quote(name)
            ),
        )
    })
}

/// The warnings from the last measurement of this node's pools. A slow pool must not delay every report.
#[derive(Debug, Default)]
pub(super) struct PoolWarnings {
    known: Vec<Finding>,
    waited_at: Option<Instant>,
}

impl PoolWarnings {
    async fn refresh(&mut self, node: &Node) -> Vec<Finding> {
        let mut limit = Duration::ZERO;
        if self.waited_at.is_none_or(|at| at.elapsed() >= POOL_WAIT_INTERVAL) {
            (limit, self.waited_at) = (POOL_TIMEOUT, Some(Instant::now()));
        }
        if let Ok(view) = timeout(limit, storage_status::local_view(node)).await {
            self.known = shimai_watch::storage_view::pool_warnings(&view.pools);
        }
        self.known.clone()
    }
}
