//! The warning that no CSI driver runs the Kubernetes controllers. The driver that does sends heartbeats to its daemon.

use std::time::Duration;

use parking_lot::Mutex;
use shimai_cluster::state::{ClusterState, MemberKind};
use shimai_model::finding::{Code, Finding};
use tokio::time::Instant;

/// The node attribute that drivers which send heartbeats give to the members.
const ATTRIBUTE: &str = "kubernetes-controllers";
/// Longer than the drivers' lease, so that the change to another driver causes no warning.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(20);

/// The time of the last heartbeat from this node's driver.
#[derive(Debug, Default)]
pub(crate) struct Heartbeat(Mutex<Option<Instant>>);

impl Heartbeat {
    pub(crate) fn record(&self) {
        *self.0.lock() = Some(Instant::now());
    }

    pub(super) fn is_recent(&self) -> bool {
        self.0.lock().is_some_and(|at| at.elapsed() < HEARTBEAT_TIMEOUT)
    }
}

/// `replies` says for each reachable member whether it receives heartbeats, if that is known.
pub(super) fn warning<'a>(
    state: &ClusterState,
    mut replies: impl Iterator<Item = (&'a str, Option<bool>)>,
) -> Option<Finding> {
    let is_node = |name: &str| state.members.get(name).is_some_and(|member| member.kind == MemberKind::Node);
    let is_expected =
        state.configuration()?.nodes.iter().any(|it| it.attributes.contains_key(ATTRIBUTE) && is_node(&it.name));
    (is_expected && replies.all(|(name, runs)| runs == Some(false) || !is_node(name))).then(|| {
        Code::ControllersStopped.finding(
            &state.name,
            "no CSI driver runs the Kubernetes controllers",
            "claims stay Pending and no pod leaves a lost node until a driver reaches its daemon and the API server",
            "kubectl --namespace shimai logs daemonset/shimai-csi",
        )
    })
}
