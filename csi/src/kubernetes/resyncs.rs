//! Makes the scheduler prefer other nodes to one whose copy is resyncing, because a pod there waits, and may get a slower device.
//!
//! A node that has just returned has the fewest pods, so the scheduler would otherwise choose it first.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::Node;
use kube::Resource;
use shimai_api::view::ClusterView;

use super::Error;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::members::member;
use super::taints::RESYNCING;

/// A shorter resync gets no taint, because staging waits that long.
const SHORT_RESYNC: Duration = Duration::from_secs(5);

fn is_resyncing(cluster: &ClusterView, node: &str) -> bool {
    member(cluster, node).is_some_and(|member| member.is_online && !member.out_of_sync.is_empty())
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let cluster = caches.cluster.get()?;
    let nodes = caches.nodes.get()?;
    let outdated = nodes.iter().filter(|(name, node)| RESYNCING.is_on(node) != is_resyncing(&cluster, name));
    let job = |(name, node): (&String, &Node)| {
        let delay = if RESYNCING.is_on(node) { Duration::ZERO } else { SHORT_RESYNC };
        Job::new(node.object_ref(&()), "TaintFailed", update_taint(Arc::clone(context), name.clone(), delay))
    };
    Some(outdated.map(job).collect())
}

async fn update_taint(context: Arc<Context>, node: String, delay: Duration) -> Result<(), Error> {
    tokio::time::sleep(delay).await;
    let cluster = context.driver.daemon().cluster().await?;
    RESYNCING.set(&context, &node, is_resyncing(&cluster, &node)).await
}
