//! Releases the volumes on this node that its kubelet has forgotten.
//!
//! A restarted kubelet finds its volumes only in the directories of pods, so it does not finish an interrupted unstaging.
//! Invariant: a volume is released only if it is not published, and no pod on this node has its claim. The detach is not forced.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::Resource;
use kube::api::ListParams;

use super::cache::Objects;
use super::context::Context;
use super::forced_detach::users;
use super::jobs::Job;
use super::members::is_online;
use super::objects::{handle, key};
use super::{Error, Local};

/// Each check reads the whole catalog from the daemon.
const CHECK_INTERVAL: Duration = Duration::from_secs(20);

pub(super) fn jobs(context: &Arc<Context>, local: &Local) -> Option<Vec<Job>> {
    local.cluster.get().filter(|it| is_online(it, &it.node))?;
    let node = local.node.get()?.values().next()?.object_ref(&());
    let context = Arc::clone(context);
    let work = async move {
        match release_unused(&context).await {
            // The kubelet's own call is running, or the daemon is restarting.
            Err(error) if error.is_unfinished() => Ok(()),
            result => result,
        }
    };
    Some(vec![Job::new(node, "VolumeReleaseFailed", work).every(CHECK_INTERVAL).without_back_off()])
}

async fn release_unused(context: &Context) -> Result<(), Error> {
    let mut names = context.driver.unpublished_volumes().await?;
    if names.is_empty() {
        return Ok(());
    }
    let volumes = context.all::<PersistentVolume>().list(&ListParams::default().match_any()).await?.items;
    let volumes: Objects<_> = volumes.into_iter().map(|it| (key(&it), it)).collect();
    let pods = context.pods_on(context.driver.node()).await?;
    // Another orchestrator may use a volume without a PersistentVolume.
    names.retain(|name| volumes.values().any(|it| handle(it) == Some(name.as_str())));
    names.retain(|name| users(&pods, &volumes, name).is_empty());
    let releases: Vec<_> = names.into_iter().map(|name| context.driver.release(name)).collect();
    join_all(releases).await.into_iter().collect::<Result<(), _>>().map_err(Error::Driver)
}
