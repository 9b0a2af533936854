//! Runs the cluster-wide controllers while this driver holds their `lease`. It is then called the leader.
//!
//! Two drivers can do so for a moment. Every job is therefore idempotent, and the daemon refuses changes without quorum.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{
    Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, PodTemplate, Secret,
};
use kube::Api;
use kube::api::DynamicObject;
use kube::runtime::watcher;
use shimai_api::Request;
use shimai_api::view::{ClusterView, StorageView};
use tokio::sync::watch;

use super::cache::{self, Cache, Objects};
use super::context::Context;
use super::objects::CHART_LABEL;
use super::{
    Local, blocked_rebuilds, bootstrap, capacity, claim_labels, drain, forced_detach, jobs, lease, member_states,
    members, node_loss, pools, provision, reclaim, resize, resyncs, snapshots,
};

/// How often the daemon is notified that the controllers run.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);

/// What the leader's driver watches.
pub(super) struct Caches<'a> {
    /// The ConfigMap that names the cluster. It gets the events that concern no other object.
    pub(super) record: ObjectReference,
    pub(super) cluster: &'a Cache<ClusterView>,
    pub(super) storage: Cache<StorageView>,
    pub(super) claims: Cache<Objects<PersistentVolumeClaim>>,
    pub(super) volumes: Cache<Objects<PersistentVolume>>,
    pub(super) nodes: Cache<Objects<Node>>,
    /// Only the pods of the chart.
    pub(super) pods: Cache<Objects<Pod>>,
    pub(super) tokens: Cache<Objects<Secret>>,
    pub(super) guard_template: Cache<Objects<PodTemplate>>,
    pub(super) snapshot_contents: Cache<Objects<DynamicObject>>,
}

pub(super) async fn run(context: &Arc<Context>, local: &Local) {
    let (sender, mut held) = watch::channel(None);
    let controllers = async {
        loop {
            let found = held.wait_for(Option::is_some).await.ok().and_then(|record| record.clone());
            let record: ObjectReference = found.expect("the sender outlives this loop");
            tokio::select! {
                () = lead(context, local, record.clone()) => {}
                _ = held.wait_for(|current| current.as_ref() != Some(&record)) => {}
            }
            tracing::info!("this node has stopped the controllers");
        }
    };
    tokio::join!(lease::compete(context, local, &sender), controllers);
}

async fn lead(context: &Arc<Context>, local: &Local, record: ObjectReference) {
    tracing::info!("this node holds the lease, and runs the controllers");
    let client = &context.watch_client;
    let everything = watcher::Config::default;
    let caches = &Caches {
        record,
        cluster: &local.cluster,
        storage: cache::storage(context),
        claims: cache::all(context),
        volumes: cache::all(context),
        nodes: cache::all(context),
        pods: cache::objects(context, Api::default_namespaced(client.clone()), everything().labels(CHART_LABEL)),
        tokens: cache::named(context, bootstrap::TOKENS),
        guard_template: cache::named(context, drain::TEMPLATE),
        snapshot_contents: cache::objects(context, snapshots::contents(client), everything()),
    };
    tokio::join!(run_controllers(context, caches), jobs::run(context, || heartbeat(context, caches)));
}

/// The job that keeps the warning `controllers-stopped` away, once the controllers have their objects.
fn heartbeat(context: &Arc<Context>, caches: &Caches) -> Option<Vec<jobs::Job>> {
    caches.pods.get().and(caches.nodes.get()).and(caches.claims.get()).and(caches.volumes.get())?;
    let driver = context.driver.clone();
    let send = async move {
        // The next heartbeat replaces a failed one.
        let _ = driver.daemon().query(Request::ControllersHeartbeat).await;
        Ok(())
    };
    Some(vec![jobs::Job::new(caches.record.clone(), "HeartbeatFailed", send).every(HEARTBEAT_INTERVAL)])
}

async fn run_controllers(context: &Arc<Context>, caches: &Caches<'_>) {
    let mut absences = members::Absences::default();
    let drain_answers = drain::LatestAnswers::default();
    tokio::join!(
        jobs::run(context, || node_loss::jobs(context, caches)),
        jobs::run(context, || forced_detach::jobs(context, caches)),
        jobs::run(context, || blocked_rebuilds::jobs(context, caches)),
        jobs::run(context, || resyncs::jobs(context, caches)),
        jobs::run(context, || provision::jobs(context, caches)),
        capacity::run(context, caches),
        jobs::run(context, || reclaim::jobs(context, caches)),
        jobs::run(context, || claim_labels::jobs(context, caches)),
        jobs::run(context, || resize::jobs(context, caches)),
        jobs::run(context, || snapshots::jobs(context, caches)),
        jobs::run(context, || members::token_jobs(context, caches)),
        jobs::run(context, || members::jobs(context, caches, &mut absences)),
        jobs::run(context, || member_states::jobs(context, caches)),
        jobs::run(context, || pools::jobs(context, caches)),
        jobs::run(context, || drain::jobs(context, caches, &drain_answers)),
    );
}
