//! Fences another node by relying on its watchdog.
//!
//! ```text
//! has it announced one? ─▶ log entry: stop feeding ─▶ its timeout passes ─▶ is it silent, and has it not rejoined?
//! ```
//!
//! A node that applies the entry stops feeding. A node that cannot has no quorum, and then feeds only if it runs
//! nothing.
//!
//! Not here: this node's own watchdog (`watchdog_feeder`).

use std::time::Duration;

use crate::consensus::{Consensus, ProposeError};
use crate::status::has_recent_contact;
use shimai_cluster::catalog::is_online;
use shimai_cluster::configuration::Configuration;
use shimai_cluster::fencing::built_in::{
    WATCHDOG, WATCHDOG_ERROR_ATTRIBUTE, guards_whole_node, timeout_of, watchdog_wait,
};
use shimai_cluster::fencing::call::{FenceCall, FenceResult};
use shimai_cluster::fencing::device::{FenceDevice, FenceVerb};
use shimai_cluster::state::history::Report;
use shimai_cluster::state::{ClusterState, Entry, Refusal};
use shimai_io::clock;
use shimai_model::warning;

/// The node attribute that announces an open watchdog: the timeout that the driver accepted, in milliseconds.
pub(crate) const TIMEOUT_ATTRIBUTE: &str = "#watchdog";

/// The node attribute that confirms that the node has applied `whole-node`.
pub(crate) const WHOLE_NODE_ATTRIBUTE: &str = "#whole-node";

/// The node attribute that tells a node to stop feeding its watchdog.
pub(crate) const STOP_FEEDING_ATTRIBUTE: &str = "#starve";

/// How long a command that gives nodes a watchdog waits for their reports.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a call of the watchdog agent has failed, or would fail.
#[derive(Debug, thiserror::Error)]
pub(super) enum WatchdogError {
    #[error("timeout must be set to the timeout of the watchdogs")]
    NoTimeout,
    #[error("a watchdog cannot be queried")]
    Query,
    #[error("{node} has not confirmed that its watchdog resets the whole node")]
    NotWholeNode { node: String },
    #[error("{node} has not opened a watchdog; check that it has one and is in pcmk_host_list")]
    NotOpened { node: String },
    #[error("{node} cannot use its watchdog: {why}")]
    Unusable { node: String, why: String },
    #[error("fencing needs {wait:?}, but the timeout is {limit:?}; raise pcmk_off_timeout and pcmk_reboot_timeout")]
    ShortTimeout { wait: Duration, limit: Duration },
    #[error("{node} was still alive after {wait:?}")]
    StillAlive { node: String, wait: Duration },
    #[error(transparent)]
    Propose(#[from] ProposeError),
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// Runs a call of the built-in watchdog agent, and returns a fence agent's result.
pub(super) async fn run(cluster: Option<&Consensus>, call: &FenceCall) -> FenceResult {
    let done = match (timeout_of(&call.input), call.verb, cluster.zip(call.target.as_deref())) {
        (None, ..) => Err(WatchdogError::NoTimeout),
        (_, FenceVerb::Monitor, _) => Ok(()),
        (.., Some((cluster, node)))
            if guards_whole_node(&call.input) && cluster.latest().attribute(node, WHOLE_NODE_ATTRIBUTE).is_none() =>
        {
            Err(WatchdogError::NotWholeNode { node: node.into() })
        }
        (Some(wait_min), FenceVerb::Off | FenceVerb::Reboot, Some((cluster, node))) => {
            expire_watchdog(cluster, node, wait_min, call.timeout).await
        }
        _ => Err(WatchdogError::Query),
    };
    FenceResult::Ended {
        code: done.is_err().into(),
        output: String::new(),
        errors: done.err().map(|error| error.to_string()).unwrap_or_default(),
    }
}

/// The timeout of the watchdog that a node has opened.
pub(super) fn announced_timeout(state: &ClusterState, node: &str) -> Result<Duration, WatchdogError> {
    let announced = state.attribute(node, TIMEOUT_ATTRIBUTE).and_then(|text| text.parse::<u32>().ok());
    match (announced, state.attribute(node, WATCHDOG_ERROR_ATTRIBUTE)) {
        (Some(milliseconds), _) => Ok(Duration::from_millis(milliseconds.into())),
        (None, Some(why)) => Err(WatchdogError::Unusable { node: node.into(), why: why.into() }),
        (None, None) => Err(WatchdogError::NotOpened { node: node.into() }),
    }
}

/// Waits for the online nodes to which a committed change gives a watchdog. Returns a warning for each that has not opened it.
pub(crate) async fn warn_of_unopened(
    cluster: &Consensus,
    before: &Configuration,
    after: &Configuration,
) -> Vec<String> {
    let has_watchdog = |configuration: &Configuration, node: &str| {
        FenceDevice::all_of(configuration, node).0.iter().any(|it| it.agent == WATCHDOG && it.hosts.names(node))
    };
    let state = cluster.latest();
    let is_new = |node: &&String| is_online(&state, node) && has_watchdog(after, node) && !has_watchdog(before, node);
    let nodes: Vec<&String> = state.members.keys().filter(is_new).collect();
    let errors = || nodes.iter().filter_map(|node| announced_timeout(&cluster.latest(), node).err());
    let mut states = cluster.state();
    let reported = async {
        while errors().any(|it| matches!(it, WatchdogError::NotOpened { .. })) && states.changed().await.is_ok() {}
    };
    let _ = tokio::time::timeout(REPORT_TIMEOUT, reported).await;
    errors().map(|error| warning!(Cost, "WARNING: fencing by watchdog would fail: {error}")).collect()
}

async fn expire_watchdog(
    cluster: &Consensus,
    node: &str,
    wait_min: Duration,
    limit: Duration,
) -> Result<(), WatchdogError> {
    let wait = watchdog_wait(wait_min.max(announced_timeout(&cluster.latest(), node)?));
    if wait > limit {
        return Err(WatchdogError::ShortTimeout { wait, limit });
    }
    let request = Report::Attribute {
        node: node.to_owned(),
        name: STOP_FEEDING_ATTRIBUTE.into(),
        value: Some(cluster.node().to_owned()),
    };
    cluster.propose(Entry::Report(request)).await??;
    tokio::time::sleep(wait).await;
    let is_alive = cluster.members().get(node).is_some_and(|member| has_recent_contact(clock::now(), member));
    if is_alive || cluster.latest().attribute(node, STOP_FEEDING_ATTRIBUTE).is_none() {
        return Err(WatchdogError::StillAlive { node: node.into(), wait });
    }
    Ok(())
}
