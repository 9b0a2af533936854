//! The Kubernetes controllers, which take the place of the CSI sidecars and of an operator.
//!
//! Every driver runs `bootstrap`, `failed_pods` and `unused_volumes` for its own node. The driver that holds the `lease` runs the
//! others. A controller derives its jobs from the current objects, so that another driver can continue after any step.
//!
//! `docs/dev/kubernetes.md` has the rules and their reasons.

mod blocked_rebuilds;
mod bootstrap;
mod cache;
mod capacity;
mod claim_labels;
mod context;
mod drain;
mod error;
mod failed_pods;
mod forced_detach;
mod jobs;
mod leader;
mod lease;
mod member_states;
mod members;
mod node_loss;
mod objects;
mod origin;
mod pools;
mod probes;
mod provision;
mod reclaim;
mod recovery;
mod resize;
mod resyncs;
mod snapshots;
mod taints;
#[cfg(test)]
mod tests;
mod unused_volumes;

use std::sync::Arc;

use k8s_openapi::api::core::v1::{ConfigMap, Node};
use kube::runtime::watcher;
use shimai_api::action::CreatePool;
use shimai_api::view::ClusterView;

use self::cache::{Cache, Objects};
use self::context::Context;
pub use self::error::Error;
pub use self::probes::{check_ready, wait_for_image};
pub use self::recovery::{BackupsOptions, print_backups};
use crate::Driver;

/// The settings of the controllers. The Helm chart gives them.
#[derive(Clone, Debug, clap::Args)]
#[group(id = "kubernetes")]
#[command(next_help_heading = "Kubernetes")]
#[non_exhaustive]
pub struct Options {
    /// Run the Kubernetes controllers, with the service account of this pod
    #[arg(long = "kubernetes-pod", value_name = "NAME")]
    pub pod: Option<String>,
    /// Do not move the pods of a lost node
    #[arg(long)]
    pub ignore_node_loss: bool,
    /// The daemons run on the hosts, not in pods, and keep their addresses
    #[arg(long)]
    pub host_daemon: bool,
    /// Remove an offline member when its Node has been absent for this long; by default, never
    #[arg(long, value_name = "SECONDS")]
    pub remove_deleted_nodes_after: Option<u64>,
    /// Put new copies only on Nodes that have this label; can be repeated
    #[arg(long = "storage-node-label", value_name = "NAME=VALUE", value_parser = parse_label)]
    pub storage_node_labels: Vec<(String, String)>,
    /// Limit the number of voters to 3 or 5
    #[arg(long, value_name = "N")]
    pub voters: Option<usize>,
    /// Create a pool, given as in the management API; can be repeated
    #[arg(long = "pool", value_name = "JSON", value_parser = |text: &str| serde_json::from_str::<CreatePool>(text))]
    pub pools: Vec<CreatePool>,
}

fn parse_label(text: &str) -> Result<(String, String), Error> {
    text.split_once('=').map(|(name, value)| (name.into(), value.into())).ok_or(Error::Label)
}

/// Runs the controllers for ever, if `options` names a pod. They wait while the API server or the daemon is down.
///
/// # Errors
/// The process has no service account.
pub async fn run(options: Options, driver: Driver) -> Result<(), Error> {
    let Some(pod) = options.pod.clone() else { return std::future::pending().await };
    let context = Arc::new(Context::new(options, pod, driver)?);
    let local = Local {
        cluster: cache::cluster(&context),
        record: cache::named(&context, bootstrap::RECORD),
        node: cache::objects(
            &context,
            kube::Api::all(context.watch_client.clone()),
            watcher::Config::default().fields(&format!("metadata.name={}", context.driver.node())),
        ),
    };
    tokio::join!(
        jobs::run(&context, || bootstrap::jobs(&context, &local)),
        jobs::run(&context, || failed_pods::jobs(&context, &local)),
        jobs::run(&context, || unused_volumes::jobs(&context, &local)),
        leader::run(&context, &local),
    );
    Ok(())
}

/// What every driver watches.
struct Local {
    cluster: Cache<ClusterView>,
    /// The ConfigMap that names the cluster.
    record: Cache<Objects<ConfigMap>>,
    /// The driver's own Node.
    node: Cache<Objects<Node>>,
}
