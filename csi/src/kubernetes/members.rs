//! The leader's part of the membership: join tokens, voters, and the members whose Nodes were deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, ObjectReference, Pod, Secret};
use kube::Resource;
use serde_json::json;
use shimai_api::action::EvacuateNode;
use shimai_api::membership::RemoveNode;
use shimai_api::view::{ClusterView, MemberView, StorageView, VolumeState};
use shimai_api::{Action, ChangeOptions, LostData, Membership, Reply, Request, build};
use tokio::time::Instant;

use super::Error;
use super::bootstrap::{NO_CLUSTER, REPORT, TOKENS};
use super::cache::Objects;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::objects::{annotation, is_component, merge, node_of};
use crate::daemon::Daemon;

/// The node attribute of a member that has had a Node. No other member is removed for the lack of one.
pub(super) const HAS_NODE: &str = "kubernetes";
const VOTERS_INTERVAL: Duration = Duration::from_secs(1800);

pub(super) fn member<'a>(cluster: &'a ClusterView, name: &str) -> Option<&'a MemberView> {
    cluster.members.iter().find(|member| member.name == name)
}

pub(super) fn is_online(cluster: &ClusterView, name: &str) -> bool {
    cluster.has_quorum && member(cluster, name).is_some_and(|member| member.is_online)
}

/// Whether a member is online, and its daemon is not being replaced.
pub(super) fn is_available(cluster: &ClusterView, name: &str) -> bool {
    cluster.has_quorum && member(cluster, name).is_some_and(|member| member.is_online && !member.is_being_replaced)
}

/// The nodes whose drivers wait for a token.
fn joining<'a>(cluster: &ClusterView, pods: &'a Objects<Pod>) -> BTreeSet<&'a str> {
    let waiting =
        pods.values().filter(|pod| is_component(pod, "driver") && annotation(*pod, REPORT) == Some(NO_CLUSTER));
    waiting.filter_map(node_of).filter(|node| !is_online(cluster, node)).collect()
}

/// Refuses to replace a member that the others cannot refill. Its state directory may only be unmounted.
///
/// A copy or a snapshot on an unavailable member does not count, because that node may have lost its state too.
async fn review_replacement(daemon: &Daemon, node: &str) -> Result<(), Error> {
    let cluster = daemon.cluster().await?;
    let absent = cluster.members.iter().map(|it| it.name.clone()).filter(|it| !is_available(&cluster, it));
    let Some(lost) = daemon.lost_with(node, absent.collect()).await? else {
        return check_replaceable(&cluster, &daemon.storage().await?, node);
    };
    let Some(LostData { volume, snapshot, .. }) = lost.into_iter().next() else { return Ok(()) };
    Err(match snapshot {
        Some(snapshot) => Error::LostOnlySnapshot { node: node.into(), snapshot: format!("{volume}@{snapshot}") },
        None => Error::LostOnlyCopy { node: node.into(), volume },
    })
}

/// The rule of [`review_replacement`], for a daemon without dry runs.
fn check_replaceable(cluster: &ClusterView, storage: &StorageView, node: &str) -> Result<(), Error> {
    let is_only_source = |holders: &[String]| {
        holders.iter().any(|it| it == node) && !holders.iter().any(|it| it != node && is_available(cluster, it))
    };
    for volume in &storage.volumes {
        let current = Vec::from_iter(volume.copies.iter().filter(|it| it.is_in_sync).map(|it| it.node.clone()));
        if is_only_source(&current) {
            return Err(Error::LostOnlyCopy { node: node.into(), volume: volume.name.clone() });
        }
        if volume.state != VolumeState::Deleting
            && let Some(snapshot) = volume.snapshots.iter().find(|it| is_only_source(&it.nodes))
        {
            let snapshot = format!("{}@{}", volume.name, snapshot.name);
            return Err(Error::LostOnlySnapshot { node: node.into(), snapshot });
        }
    }
    Ok(())
}

pub(super) fn token_jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let pods = caches.pods.get()?;
    let nodes = caches.nodes.get()?;
    let secrets = caches.tokens.get()?;
    let issued = secrets.values().next()?.data.iter().flatten().map(|(node, _)| node.as_str()).collect();
    let joining = joining(&*caches.cluster.get()?, &pods);
    let job = |name: &&str| {
        let object = nodes.get(*name).map_or_else(|| caches.record.clone(), |node| node.object_ref(&()));
        Job::new(object, "JoinFailed", set_token(Arc::clone(context), (*name).into(), joining.contains(name)))
            .about(name)
    };
    Some(joining.symmetric_difference(&issued).map(job).collect())
}

async fn set_token(context: Arc<Context>, node: String, is_wanted: bool) -> Result<(), Error> {
    let daemon = context.driver.daemon();
    let fields = if is_wanted {
        review_replacement(daemon, &node).await?;
        let Reply::JoinToken(token) = daemon.call(Request::JoinToken(node.clone())).await? else {
            return Err(Error::UnexpectedReply);
        };
        json!({ "stringData": { node: token } })
    } else {
        json!({ "data": { node: null } })
    };
    merge(&context.within::<Secret>(None), TOKENS, fields).await.map(drop)
}

/// Since when this leader has seen each member offline and without its Node.
#[derive(Default)]
pub(super) struct Absences(BTreeMap<String, Instant>);

impl Absences {
    /// Returns the members that have been absent for `delay`.
    fn update(&mut self, now: Instant, cluster: &ClusterView, nodes: &Objects<Node>, delay: Duration) -> Vec<String> {
        let absent = cluster.members.iter().filter(|member| {
            !member.is_online && member.attributes.contains_key(HAS_NODE) && !nodes.contains_key(&member.name)
        });
        self.0 = absent.map(|member| (member.name.clone(), *self.0.get(&member.name).unwrap_or(&now))).collect();
        self.0.iter().filter(|(_, since)| now - **since >= delay).map(|(name, _)| name.clone()).collect()
    }
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches, absences: &mut Absences) -> Option<Vec<Job>> {
    let cluster = caches.cluster.get()?;
    let nodes = caches.nodes.get()?;
    let record = &caches.record;
    let drivers = caches.pods.get()?.values().filter(|pod| is_component(pod, "driver")).count();
    let size = drivers.max(cluster.members.len());
    let online: Vec<_> = cluster.members.iter().filter(|member| member.is_online).map(|member| &member.name).collect();
    let voters = Job::new(record.clone(), "VotersFailed", set_voters(Arc::clone(context), record.clone(), size));
    let mut jobs = vec![voters.depends_on(size).every(VOTERS_INTERVAL)];
    let delay = context.options.remove_deleted_nodes_after.map_or(Duration::MAX, Duration::from_secs);
    for name in absences.update(Instant::now(), &cluster, &nodes, delay) {
        let work = remove(Arc::clone(context), record.clone(), name.clone());
        jobs.push(Job::new(record.clone(), "MemberRemovalFailed", work).about(&name).depends_on(&online));
    }
    Some(jobs)
}

async fn set_voters(context: Arc<Context>, record: ObjectReference, size: usize) -> Result<(), Error> {
    if size < 3 {
        let message = "shimai has fewer than three members, so the loss of any node stops all volumes; add nodes, or join an \
                       arbiter to two nodes with `shimai cluster join --arbiter`";
        context.warn(&record, "TooFewNodes", message).await;
    }
    match context.options.voters {
        None => Ok(()),
        voters => context.change_members(Membership::SetVoters(voters)).await,
    }
}

/// Moves the copies of an absent member to other nodes, and removes it. Nothing is forced, so the last copy of data stays.
async fn remove(context: Arc<Context>, record: ObjectReference, node: String) -> Result<(), Error> {
    let cluster = context.driver.daemon().cluster().await?;
    let Some(member) = member(&cluster, &node).filter(|member| !member.is_online) else { return Ok(()) };
    if context.all::<Node>().get_opt(&node).await?.is_some() {
        return Ok(());
    }
    if !member.volumes.is_empty() {
        return context.change(Action::EvacuateNode(build!(EvacuateNode { node })), ChangeOptions::default()).await;
    }
    let message = format!(
        "{node} has left the cluster, because its Node was deleted; to use the machine again, run `shimai cluster destroy --force --confirm {}` on it",
        cluster.name
    );
    context.change_members(Membership::Remove(build!(RemoveNode { node }))).await?;
    context.inform(&record, "MemberRemoved", &message).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    #[test]
    fn token_replaces_neither_an_online_member_nor_the_only_current_copy() {
        let waiting = |node| annotated(chart_pod("driver", node), REPORT, NO_CLUSTER);
        let pods = objects([waiting("a"), waiting("c"), waiting("d"), chart_pod("driver", "e")]);
        assert_eq!(joining(&cluster("abC"), &pods), ["c", "d"].into());
        assert!(check_replaceable(&cluster("abC"), &storage("abc", 2), "c").is_ok());
        assert!(matches!(check_replaceable(&cluster("abC"), &storage("Bc", 1), "c"), Err(Error::LostOnlyCopy { .. })));
    }

    #[test]
    fn member_with_a_current_copy_is_replaced_only_while_another_one_is_available() {
        let mut restarting = cluster("abcdE");
        restarting.members[3].is_being_replaced = true;
        for (cluster, copies, expected) in [
            (cluster("abcDE"), "de", false),
            (restarting, "de", false),
            (cluster("abcdE"), "de", true),
            (cluster("abcDE"), "cde", true),
            (cluster("abcDE"), "dE", true),
        ] {
            assert_eq!(check_replaceable(&cluster, &storage(copies, 1), "e").is_ok(), expected, "{copies} {cluster:?}");
        }
    }

    #[test]
    fn member_with_a_snapshot_is_replaced_only_while_an_available_one_has_it_too() {
        for (state, holders, is_refused) in [
            (VolumeState::Ready, "e", true),
            (VolumeState::SnapshotsOnly, "de", true),
            (VolumeState::Ready, "ce", false),
            (VolumeState::Ready, "d", false),
            (VolumeState::Deleting, "e", false),
        ] {
            let mut storage = storage("ab", 1);
            storage.volumes[0].state = state;
            storage.volumes[0].snapshots = parse(json!([{ "name": "s", "nodes": Vec::from_iter(holders.chars()) }]));
            let result = check_replaceable(&cluster("abcDE"), &storage, "e");
            assert_eq!(matches!(result, Err(Error::LostOnlySnapshot { .. })), is_refused, "{holders} {result:?}");
        }
    }

    #[test]
    fn member_is_removed_only_after_it_was_offline_and_without_its_node_for_the_delay() {
        let mut cluster = cluster("aBCD");
        let nodes = objects([node("b")]);
        for member in &mut cluster.members[..3] {
            member.attributes.insert(HAS_NODE.into(), "true".into());
        }
        let mut absences = Absences::default();
        let now = Instant::now();
        let delay = Duration::from_secs(60);
        assert!(absences.update(now, &cluster, &nodes, delay).is_empty());
        assert_eq!(absences.update(now + delay, &cluster, &nodes, delay), ["c"]);
        absences.update(now + delay, &cluster, &objects([node("b"), node("c")]), delay);
        assert!(absences.update(now + 2 * delay, &cluster, &nodes, delay).is_empty());
    }
}
