//! The short commands that the chart runs.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, Pod};
use kube::Api;
use kube::api::ListParams;
use shimai_api::{Reply, Request, Watch};

use super::Error;
use super::bootstrap::check_name;
use super::context::{REQUEST_TIMEOUT, connect};
use super::members::is_online;
use super::objects::{CHART_LABEL, is_component, is_deleted, live_drivers, node_of, pod_phase};
use crate::Driver;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Checks that this node can serve volumes.
///
/// # Errors
/// Its daemon is down, or is not an online member of this node's name.
pub async fn check_ready(driver: &Driver) -> Result<(), Error> {
    let request = Request::Cluster(Watch::default());
    match driver.daemon().call(request).await? {
        Reply::Cluster(cluster) if is_online(&cluster, &cluster.node) => check_name(&cluster, driver.node()),
        Reply::Cluster(cluster) => Err(if cluster.is_member { Error::Offline } else { Error::NotMember }),
        _ => Err(Error::UnexpectedReply),
    }
}

/// Waits until the chart's pre-upgrade pods have pulled the next image on each ready node that has a driver.
///
/// # Errors
/// The API server cannot be read.
pub async fn wait_for_image() -> Result<(), Error> {
    let client = connect(REQUEST_TIMEOUT)?;
    loop {
        let pods = Api::default_namespaced(client.clone()).list(&ListParams::default().labels(CHART_LABEL)).await?;
        let nodes = Api::all(client.clone()).list(&ListParams::default().match_any()).await?;
        let Some(node) = node_without_image(&pods.items, &nodes.items) else { return Ok(()) };
        tracing::info!("waiting for {node} to pull the image");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn node_without_image<'a>(pods: &'a [Pod], nodes: &'a [Node]) -> Option<&'a str> {
    let has_pulled = |pod: &&Pod| is_component(pod, "image") && !is_deleted(*pod) && pod_phase(pod) == "Running";
    let done: Vec<_> = pods.iter().filter(has_pulled).filter_map(node_of).collect();
    live_drivers(pods, nodes).filter_map(node_of).find(|node| !done.contains(node))
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    #[test]
    fn upgrade_waits_for_ready_nodes_only() {
        let nodes = [node("a"), with(node("b"), "/status", json!({}))];
        let mut pods = [chart_pod("driver", "a"), chart_pod("driver", "b"), chart_pod("image", "a")];
        assert_eq!(node_without_image(&pods, &nodes), None);
        pods[2].status = None;
        assert_eq!(node_without_image(&pods, &nodes), Some("a"));
    }
}
