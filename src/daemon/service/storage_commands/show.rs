//! Builds the view of pools and volumes, from the log and from what only the nodes know.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::daemon::host::reply_sink::{ReplySink, send_json};
use crate::daemon::monitoring::storage_status::{from_log, measure_pools};
use crate::daemon::resources::multi_copy;
use crate::daemon::storage::probe::probe;
use crate::manager::Manager;
use crate::watch::storage_view::VolumeView;

/// How long a list waits for the usage of a pool.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends the view as JSON, in several parts if it is large. With `asks_nodes`, it has the usage of pools, the URIs, the lags and
/// the errors of steps that are being retried.
pub(super) async fn send(manager: &Arc<Manager>, asks_nodes: bool, out: &ReplySink) {
    let mut view = from_log(manager);
    if asks_nodes {
        let volumes = view.volumes.drain(..).map(|volume| with_status(Arc::clone(manager), volume));
        let volumes = JoinSet::from_iter(volumes);
        view.pools = measure_pools(manager, view.pools, LIST_TIMEOUT).await;
        view.volumes = volumes.join_all().await;
        view.volumes.sort_by(|a, b| a.name.cmp(&b.name));
    }
    send_json(&view, out).await;
}

async fn with_status(manager: Arc<Manager>, mut volume: VolumeView) -> VolumeView {
    for copy in volume.copies.iter().chain(&volume.diskless_hosts).filter(|copy| copy.is_online) {
        let Ok(status) = probe(&manager, &copy.node, &volume.name).await else { continue };
        if status.is_serving {
            volume.uri = status.uris.into_iter().next();
        }
        if let Some(problem) = status.problem.or(status.transfer_problem) {
            volume.problem = Some(format!("{}: {problem}", copy.node));
        }
    }
    if let Some(primary) = volume.primary.clone().filter(|_| volume.minimum.is_some())
        && let Ok(Some(status)) = multi_copy::copy_status_on(&manager, &primary, &volume.name).await
    {
        volume.add_status(&status);
    }
    volume
}
