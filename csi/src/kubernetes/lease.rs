//! Chooses the driver that runs the cluster-wide controllers, with a Kubernetes Lease whose holder is a node's name.
//!
//! Only a driver that reaches both the API server and a daemon with quorum can hold it. The others do not wait for its end if the
//! holder's member is offline or restarting, so they take over before the volumes of that node have failed over.
//!
//! The Lease is polled, because a watch would stay silent after the loss of its API server.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::ObjectReference;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kube::{Resource, ResourceExt};
use serde_json::json;
use shimai_api::view::ClusterView;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::context::Context;
use super::members::is_available;
use super::objects::{create, update};
use super::{Error, Local, bootstrap};

const NAME: &str = "shimai-controllers";
/// How long a driver observes the same version of the Lease before it takes over from an online holder. No clocks are compared.
const DURATION: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_secs(3);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The version of the Lease that was read last, and since when it has been the same.
#[derive(Default)]
struct Observation(Option<(Option<String>, Instant)>);

impl Observation {
    /// Whether the node whose view is `cluster` may write its name into the Lease.
    fn may_take(&mut self, now: Instant, lease: &Lease, cluster: &ClusterView) -> bool {
        self.0.take_if(|(version, _)| *version != lease.resource_version());
        let (_, since) = self.0.get_or_insert((lease.resource_version(), now));
        let holder = lease.spec.as_ref().and_then(|spec| spec.holder_identity.as_deref()).unwrap_or_default();
        is_available(cluster, &cluster.node)
            && (holder == cluster.node || !is_available(cluster, holder) || now - *since >= DURATION)
    }
}

/// Competes for the Lease for ever. `held` has the cluster's ConfigMap while this driver is the holder.
pub(super) async fn compete(context: &Context, local: &Local, held: &watch::Sender<Option<ObjectReference>>) {
    let mut changes = context.changes.subscribe();
    let mut observation = Observation::default();
    let mut renewed = None;
    let mut is_failing = false;
    loop {
        let inputs = candidacy(context, local);
        let started = Instant::now();
        let result = match inputs {
            Some(_) => timeout(ATTEMPT_TIMEOUT, take(context, &mut observation)).await.unwrap_or(Err(Error::Timeout)),
            None => Ok(false),
        };
        match &result {
            Ok(is_held) => renewed = is_held.then_some(started),
            Err(error) if is_failing || error.is_conflict() => {}
            Err(error) => tracing::warn!("cannot take or renew the Lease {NAME}: {error}"),
        }
        is_failing = result.is_err();
        renewed.take_if(|at| at.elapsed() + RETRY_DELAY + ATTEMPT_TIMEOUT >= DURATION);
        held.send_replace(renewed.and(inputs.as_ref()).map(|(record, _)| record.clone()));
        let pause = if is_failing { RETRY_DELAY } else { POLL_INTERVAL };
        let _ = timeout(pause, changes.wait_for(|()| candidacy(context, local) != inputs)).await;
    }
}

/// The cluster's ConfigMap and the available members, if this node is one of them in the cluster that the ConfigMap names.
fn candidacy(context: &Context, local: &Local) -> Option<(ObjectReference, Vec<String>)> {
    let cluster = local.cluster.get()?;
    let records = local.record.get()?;
    let record = records.values().find(|record| bootstrap::identity(record) == Some(&cluster.identity))?;
    let available: Vec<_> =
        cluster.members.iter().map(|it| it.name.clone()).filter(|name| is_available(&cluster, name)).collect();
    (cluster.node == context.driver.node() && available.contains(&cluster.node))
        .then(|| (record.object_ref(&()), available))
}

/// Takes or renews the Lease by compare-and-swap. Returns false if another driver holds it.
async fn take(context: &Context, observation: &mut Observation) -> Result<bool, Error> {
    let leases = context.within::<Lease>(None);
    // The cached view of a daemon that hangs stays as it was.
    let lease = leases.get_opt(NAME).await?;
    let cluster = context.driver.daemon().cluster().await?;
    let fields = json!({
        "metadata": { "name": NAME },
        "spec": {
            "holderIdentity": cluster.node,
            "leaseDurationSeconds": DURATION.as_secs(),
            "renewTime": MicroTime(Timestamp::now()),
        },
    });
    match lease {
        None => Ok(create(&leases, fields).await?.is_some()),
        Some(lease) if observation.may_take(Instant::now(), &lease, &cluster) => {
            update(&leases, &lease, fields).await.map(|_| true)
        }
        Some(_) => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    fn lease(holder: &str, version: &str) -> Lease {
        parse(json!({ "metadata": { "resourceVersion": version }, "spec": { "holderIdentity": holder } }))
    }

    #[test]
    fn online_member_takes_over_at_once_from_an_offline_restarting_or_removed_one() {
        let mut restarting = cluster("abc");
        restarting.members[1].is_being_replaced = true;
        for (cluster, holder, expected) in [
            (cluster("abc"), "a", true),
            (cluster("abc"), "b", false),
            (cluster("aBc"), "b", true),
            (cluster("ac"), "b", true),
            (restarting, "b", true),
            (cluster("Abc"), "a", false),
            (with(cluster("aBC"), "/has-quorum", json!(false)), "b", false),
        ] {
            assert_eq!(
                Observation::default().may_take(Instant::now(), &lease(holder, "1"), &cluster),
                expected,
                "{cluster:?}"
            );
        }
    }

    #[test]
    fn lease_of_an_online_member_ends_when_it_is_not_renewed() {
        let mut observation = Observation::default();
        let start = Instant::now();
        let results = [(0, "1"), (20, "2"), (34, "2"), (35, "2")].map(|(seconds, version)| {
            observation.may_take(start + Duration::from_secs(seconds), &lease("b", version), &cluster("abc"))
        });
        assert_eq!(results, [false, false, false, true]);
    }
}
