//! Runs the cluster-wide controllers while the local daemon is the Raft leader.
//!
//! Two drivers can do so for a moment. Every job is therefore idempotent, and the daemon refuses changes without quorum.

use std::sync::Arc;

use k8s_openapi::api::core::v1::{
    Node, ObjectReference, PersistentVolume, PersistentVolumeClaim, Pod, PodTemplate, Secret,
};
use kube::api::DynamicObject;
use kube::runtime::watcher;
use kube::{Api, Resource};
use shimai_api::view::{ClusterView, StorageView};

use super::cache::{self, Cache, Objects};
use super::context::Context;
use super::objects::CHART_LABEL;
use super::{
    Local, bootstrap, capacity, drain, forced_detach, jobs, members, node_loss, pools, provision, reclaim, resize,
    resyncs, snapshots,
};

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
    let mut changes = context.changes.subscribe();
    loop {
        let record = led_record(local);
        let lead = async {
            match record.clone() {
                Some(record) => lead(context, local, record).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = lead => {}
            _ = changes.wait_for(|()| led_record(local) != record) => {}
        }
    }
}

/// The cluster's ConfigMap, if the local daemon leads the cluster that it names.
fn led_record(local: &Local) -> Option<ObjectReference> {
    let (cluster, records) = (local.cluster.get()?, local.record.get()?);
    let record = records.values().next()?;
    (cluster.is_leader && bootstrap::identity(record) == Some(&cluster.identity)).then(|| record.object_ref(&()))
}

async fn lead(context: &Arc<Context>, local: &Local, record: ObjectReference) {
    tracing::info!("this node is the leader, and runs the controllers");
    let (client, everything) = (&context.watch_client, watcher::Config::default);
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
    let mut absences = members::Absences::default();
    tokio::join!(
        jobs::run(context, || node_loss::jobs(context, caches)),
        jobs::run(context, || forced_detach::jobs(context, caches)),
        jobs::run(context, || resyncs::jobs(context, caches)),
        jobs::run(context, || provision::jobs(context, caches)),
        capacity::run(context, caches),
        jobs::run(context, || reclaim::jobs(context, caches)),
        jobs::run(context, || resize::jobs(context, caches)),
        jobs::run(context, || snapshots::jobs(context, caches)),
        jobs::run(context, || members::token_jobs(context, caches)),
        jobs::run(context, || members::jobs(context, caches, &mut absences)),
        jobs::run(context, || pools::jobs(context, caches)),
        jobs::run(context, || drain::jobs(context, caches)),
    );
}
