//! Makes the driver's own node a member, and keeps its address current.
//!
//! ```text
//! no ConfigMap, and no driver reports a cluster ─▶ the driver that creates it is the founder ─▶ `cluster init`
//! no identity in the ConfigMap                  ─▶ a member with quorum records its own
//! an identity                                   ─▶ the other nodes join with tokens from the leader (`members`)
//! ```
//!
//! Invariant: no cluster is created while the ConfigMap has an identity, or while a driver reports one.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{ConfigMap, Node, Pod, Secret};
use kube::api::ListParams;
use kube::{Resource, ResourceExt};
use serde_json::json;
use shimai_api::membership::{InitCluster, JoinCluster, Readdress};
use shimai_api::view::ClusterView;
use shimai_api::{Membership, build};

use super::context::Context;
use super::jobs::Job;
use super::members::member;
use super::objects::{CHART_LABEL, annotation, create, is_component, live_drivers, merge, node_of, update};
use super::{Error, Local};

/// The ConfigMap that names the cluster. It is not part of the chart, so that uninstalling keeps it.
pub(super) const RECORD: &str = "shimai-cluster";
/// The Secret with a join token for each waiting node.
pub(super) const TOKENS: &str = "shimai-join";
/// The annotation in which a driver's pod reports the identity of its node's cluster, or [`NO_CLUSTER`].
pub(super) const REPORT: &str = "csi.shimai/cluster";
pub(super) const NO_CLUSTER: &str = "none";
/// The annotation without which a driver of release 0.5.0 assumes that this pod ignores the controllers' lease.
const USES_LEASE: &str = "csi.shimai/lease";
/// The annotation of a Node that replaces its internal IP address, for a separate storage network.
const ADDRESS: &str = "csi.shimai/address";

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The polls for another driver after which the wait gets an event.
const POLLS_MAX: usize = 60;
const REPORT_INTERVAL: Duration = Duration::from_secs(600);
/// How often a member without quorum looks for new addresses of the others.
const ADDRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Step {
    BecomeFounder,
    Init,
    Record,
    Join,
    RefuseOtherCluster,
    /// Only the report is due.
    Report,
}

pub(super) fn identity(record: &ConfigMap) -> Option<&String> {
    record.data.as_ref()?.get("identity")
}

fn step(cluster: &ClusterView, record: Option<&ConfigMap>) -> Step {
    let founder = record.and_then(|record| record.data.as_ref()?.get("founder"));
    match (cluster.is_member, record.and_then(identity)) {
        (false, None) if record.is_none() => Step::BecomeFounder,
        (false, None) if founder == Some(&cluster.node) => Step::Init,
        (false, _) => Step::Join,
        // The daemon cannot read its state, and `shimai status` says why.
        (true, _) if cluster.identity.is_empty() => Step::Report,
        (true, None) if cluster.has_quorum => Step::Record,
        (true, Some(recorded)) if *recorded != cluster.identity => Step::RefuseOtherCluster,
        (true, _) => Step::Report,
    }
}

/// Refuses a daemon that has another name than its Node. A member keeps the name with which it has joined.
pub(super) fn check_name(cluster: &ClusterView, node: &str) -> Result<(), Error> {
    if cluster.node == node { Ok(()) } else { Err(Error::Renamed { node: node.into(), member: cluster.node.clone() }) }
}

/// Whether it is safe to create a cluster.
#[derive(Debug, PartialEq, Eq)]
enum Survey<'a> {
    NoCluster,
    ClusterExists,
    Unreported(&'a str),
}

fn survey<'a>(pods: &'a [Pod], nodes: &'a [Node]) -> Survey<'a> {
    if pods.iter().any(|pod| annotation(pod, REPORT).is_some_and(|report| report != NO_CLUSTER)) {
        return Survey::ClusterExists;
    }
    let unscheduled = pods.iter().filter(|pod| is_component(pod, "driver") && node_of(pod).is_none());
    let silent = live_drivers(pods, nodes).chain(unscheduled).find(|pod| annotation(*pod, REPORT).is_none());
    silent.map_or(Survey::NoCluster, |pod| {
        Survey::Unreported(node_of(pod).unwrap_or("a node whose pod is not scheduled"))
    })
}

/// The addresses that a Node's member may have: that of the annotation, or else each internal one. A new member gets the first.
fn node_addresses(node: &Node) -> Vec<IpAddr> {
    if let Some(chosen) = annotation(node, ADDRESS) {
        return chosen.parse::<IpAddr>().into_iter().collect();
    }
    let listed = node.status.iter().flat_map(|status| status.addresses.iter().flatten());
    listed.filter(|it| it.type_ == "InternalIP").filter_map(|it| it.address.parse().ok()).collect()
}

fn address(node: &Node) -> Option<IpAddr> {
    node_addresses(node).first().copied()
}

/// The new addresses of the members that are not reached at any address of their Node.
///
/// A second interface can change the order of the internal addresses, and the other nodes may be unable to reach it.
fn moved_members(cluster: &ClusterView, nodes: &[Node]) -> BTreeMap<String, Vec<String>> {
    let moved = |node: &Node| {
        let member = member(cluster, &node.name_any())?;
        let allowed = node_addresses(node);
        let old: Vec<SocketAddr> = member.addresses.iter().filter_map(|it| it.parse().ok()).collect();
        let new = SocketAddr::new(*allowed.first()?, old.first()?.port());
        old.iter().all(|it| !allowed.contains(&it.ip())).then(|| (member.name.clone(), vec![new.to_string()]))
    };
    nodes.iter().filter_map(moved).collect()
}

pub(super) fn jobs(context: &Arc<Context>, local: &Local) -> Option<Vec<Job>> {
    let cluster = local.cluster.get()?;
    let nodes = local.node.get()?;
    let node = nodes.values().next()?;
    let record = local.record.get()?.values().next().cloned();
    let step = step(&cluster, record.as_ref());
    let work = take_step(Arc::clone(context), step, Arc::clone(&cluster), record, address(node));
    let job = Job::new(node.object_ref(&()), "JoinFailed", work).depends_on((step, &cluster.identity));
    let mut jobs = vec![if step == Step::Report { job.every(REPORT_INTERVAL) } else { job }];
    let own = moved_members(&cluster, std::slice::from_ref(node));
    if !context.options.host_daemon && cluster.is_member && !(cluster.has_quorum && own.is_empty()) {
        let job = Job::new(node.object_ref(&()), "ReaddressFailed", readdress(Arc::clone(context), cluster));
        jobs.push(job.depends_on(own).every(ADDRESS_INTERVAL));
    }
    Some(jobs)
}

async fn take_step(
    context: Arc<Context>,
    step: Step,
    cluster: Arc<ClusterView>,
    record: Option<ConfigMap>,
    address: Option<IpAddr>,
) -> Result<(), Error> {
    let report = if cluster.is_member { &cluster.identity } else { NO_CLUSTER };
    let fields = json!({ "metadata": { "annotations": { REPORT: report, USES_LEASE: "true" } } });
    merge(&context.within::<Pod>(None), &context.pod, fields).await?;
    check_name(&cluster, context.driver.node())?;
    let addresses = address.map(|it| vec![it.to_string()]).ok_or_else(|| Error::NoAddress(cluster.node.clone()));
    match step {
        Step::BecomeFounder if may_found(&context).await? => {
            write_record(&context, None, "founder", &cluster.node).await
        }
        Step::Init if may_found(&context).await? => {
            let init = build!(InitCluster { name: "kubernetes".into(), addresses: addresses? });
            context.change_members(Membership::Init(init)).await
        }
        Step::Record => write_record(&context, record, "identity", &cluster.identity).await,
        Step::Join => join(&context, &cluster.node, addresses?).await,
        Step::RefuseOtherCluster => Err(Error::OtherCluster),
        Step::BecomeFounder | Step::Init | Step::Report => Ok(()),
    }
}

/// Waits for the reports of the other drivers. The ConfigMap is gone with its namespace, but the nodes keep their state.
async fn may_found(context: &Context) -> Result<bool, Error> {
    let nodes = context.all().list(&ListParams::default()).await?.items;
    let mut polls = 0;
    loop {
        let pods = context.within(None).list(&ListParams::default().labels(CHART_LABEL)).await?.items;
        match survey(&pods, &nodes) {
            Survey::Unreported(node) if polls >= POLLS_MAX => return Err(Error::Unreported(node.into())),
            Survey::Unreported(_) => polls += 1,
            survey => return Ok(survey == Survey::NoCluster),
        }
        // Every driver lists every pod, so a large cluster polls less often.
        tokio::time::sleep(POLL_INTERVAL.mul_f64(1.0 + nodes.len() as f64 / 10.0)).await;
    }
}

async fn write_record(context: &Context, record: Option<ConfigMap>, key: &str, value: &str) -> Result<(), Error> {
    let records = context.within(None);
    let fields = json!({ "metadata": { "name": RECORD }, "data": { key: value } });
    match record {
        Some(record) => update(&records, &record, fields).await.map(drop),
        None => create(&records, fields).await.map(drop),
    }
}

async fn join(context: &Context, node: &str, addresses: Vec<String>) -> Result<(), Error> {
    let secrets = context.within::<Secret>(None);
    for _ in 0..POLLS_MAX {
        if let Some(token) = secrets.get(TOKENS).await?.data.and_then(|mut tokens| tokens.remove(node)) {
            let token = String::from_utf8_lossy(&token.0).into_owned();
            let joined = context.change_members(Membership::Join(build!(JoinCluster { token, addresses }))).await;
            if joined.is_err() {
                // The token may have expired, or its daemon may have restarted. The leader replaces a missing one.
                merge(&secrets, TOKENS, json!({ "data": { node: null } })).await?;
            }
            return joined;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(Error::NoToken)
}

async fn readdress(context: Arc<Context>, cluster: Arc<ClusterView>) -> Result<(), Error> {
    let addresses = moved_members(&cluster, &context.all().list(&ListParams::default()).await?.items);
    if addresses.is_empty() {
        return Ok(());
    }
    tracing::info!("changing the addresses of members: {addresses:?}");
    context.change_members(Membership::Readdress(build!(Readdress { addresses }))).await
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    #[test]
    fn only_the_founder_of_an_unrecorded_cluster_runs_init() {
        let empty = build!(ClusterView { node: "a".into() });
        let member = cluster("abc");
        let alone = with(member.clone(), "/has-quorum", json!(false));
        for (cluster, data, expected) in [
            (&empty, None, Step::BecomeFounder),
            (&empty, Some(json!({ "founder": "a" })), Step::Init),
            (&empty, Some(json!({ "founder": "b" })), Step::Join),
            (&empty, Some(json!({ "founder": "a", "identity": "ours" })), Step::Join),
            (&member, None, Step::Record),
            (&member, Some(json!({ "founder": "b" })), Step::Record),
            (&alone, None, Step::Report),
            (&member, Some(json!({ "identity": "ours" })), Step::Report),
            (&member, Some(json!({ "identity": "theirs" })), Step::RefuseOtherCluster),
        ] {
            let record = data.map(|data| with(ConfigMap::default(), "/data", data));
            assert_eq!(step(cluster, record.as_ref()), expected, "{record:?}");
        }
    }

    #[test]
    fn cluster_is_created_only_when_every_ready_node_has_reported_none() {
        let reported = |node, report| annotated(chart_pod("driver", node), REPORT, report);
        let nodes = [node("a"), node("b"), with(node("c"), "/status", json!({}))];
        for (other, expected) in [
            (reported("b", NO_CLUSTER), Survey::NoCluster),
            (chart_pod("driver", "b"), Survey::Unreported("b")),
            (chart_pod("driver", "c"), Survey::NoCluster),
            (reported("c", "ours"), Survey::ClusterExists),
            (reported("b", ""), Survey::ClusterExists),
        ] {
            assert_eq!(survey(&[reported("a", NO_CLUSTER), other], &nodes), expected);
        }
    }

    #[test]
    fn member_follows_the_address_of_its_node_and_keeps_its_port() {
        let nodes =
            [node("a"), annotated(node("b"), ADDRESS, "fd00::2"), annotated(node("c"), ADDRESS, "x"), node("d")];
        assert_eq!(json!(moved_members(&cluster("abc"), &nodes)), json!({ "b": ["[fd00::2]:7000"] }));
    }

    #[test]
    fn member_keeps_an_address_that_its_node_still_lists() {
        let listing = |name: &str, addresses: [&str; 2]| {
            let listed = addresses.map(|it| json!({ "type": "InternalIP", "address": it }));
            with(node(name), "/status/addresses", json!(listed))
        };
        let nodes = [
            listing("a", ["10.9.0.1", "10.0.0.1"]),
            listing("b", ["10.9.0.2", "10.8.0.2"]),
            annotated(listing("c", ["10.0.0.1", "10.9.0.3"]), ADDRESS, "10.9.0.3"),
        ];
        let expected = json!({ "b": ["10.9.0.2:7000"], "c": ["10.9.0.3:7000"] });
        assert_eq!(json!(moved_members(&cluster("abc"), &nodes)), expected);
    }
}
