//! Keeps `kubectl drain` waiting while the node cannot be stopped.
//!
//! A drain skips DaemonSets, so each member with data or a vote gets a guard pod, whose disruption budget allows no eviction.
//! The leader deletes the guard of a cordoned node when the volumes and the quorum can do without that node. A node that
//! does not return must first be empty.
//!
//! The daemon tells by a dry run which data only that node has. The rules for that here serve only daemons without dry runs.
//!
//! Invariant: a guard is deleted only after its node is recorded as released, by compare-and-swap. A released node counts as
//! stopped until it is uncordoned, so two drains cannot each rely on the other's node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Node, PersistentVolume, Pod, PodTemplate};
use kube::{Resource, ResourceExt};
use serde_json::json;
use shimai_api::LostData;
use shimai_api::view::{ClusterView, StorageView, VolumeState, VolumeView};

use super::Error;
use super::cache::Objects;
use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::member_states::{EVACUATE, is_being_removed, is_cordoned, must_be_evacuated};
use super::members::{is_available, is_online};
use super::objects::{annotation, create, delete, handle, has_ended, is_component, merge, node_of, update};
use crate::daemon::Daemon;
use crate::names::NODE_TOPOLOGY_KEY;

/// The PodTemplate of the guards. It owns them, so they go when the chart removes it.
pub(super) const TEMPLATE: &str = "shimai-guard";
/// The annotation of the template that lists the released nodes.
const RELEASED: &str = "csi.shimai/released";
/// The annotation of a guard that has the version of its template.
const VERSION: &str = "csi.shimai/guard-version";
/// With the value `allow` on a Node, the node is released whatever stops with it; the uncordon removes that value. With
/// `reboot`, only the data that no other node has may become unavailable.
const OVERRIDE: &str = "csi.shimai/drain";
/// How often the dry runs are repeated while the volumes do not change.
const ANSWER_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Obstacle {
    #[error(
        "the volume {0} would have fewer current copies than its minimum; uncordon the other nodes and let them resync"
    )]
    Minimum(String),
    /// Moving the copy would not help, because the node affinity of a PersistentVolume cannot change.
    #[error(
        "it has the only copy of the volume {0}; replace its claim with a clone on another node, or annotate the Node with \
         {OVERRIDE}=reboot if the machine returns"
    )]
    OnlyCopy(String),
    #[error("no other running node has the snapshot {0}; move it by annotating the Node with {EVACUATE}=true")]
    LastSnapshot(String),
    #[error(
        "the volume {0} has not moved to another node yet; wait, add a storage node if `shimai status` asks for one"
    )]
    NotEvacuated(String),
    #[error("the PersistentVolume {0} can be used only there; replace its claim with a clone on another node")]
    Affinity(String),
    #[error("the shimai cluster would lose its quorum; uncordon or start the other nodes")]
    Quorum,
}

#[derive(Debug, Default)]
struct Plan<'a> {
    released: BTreeSet<&'a str>,
    guarded: BTreeSet<&'a str>,
    blocked: Vec<(&'a str, Obstacle)>,
    /// The questions on which the plan depends.
    questions: Vec<Question>,
}

/// Asks which data only `node` and the `absent` members have.
#[derive(Clone, Debug, Hash, PartialEq, Eq, PartialOrd, Ord)]
struct Question {
    node: String,
    absent: Vec<String>,
}

/// The results of the dry runs. A daemon without dry runs gives `None`.
type Answers = BTreeMap<Question, Option<Vec<LostData>>>;

/// The answers that the last job has received. A release depends only on new ones.
#[derive(Clone, Default)]
pub(super) struct LatestAnswers(Arc<Mutex<Answers>>);

impl LatestAnswers {
    fn get(&self) -> Answers {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, answers: Answers) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = answers;
    }
}

fn has_copy(volume: &VolumeView, node: &str) -> bool {
    volume.state != VolumeState::Deleting && volume.copies.iter().any(|copy| copy.node == node && !copy.is_asynchronous)
}

fn has_data(volume: &VolumeView, node: &str) -> bool {
    let mut holders =
        volume.copies.iter().map(|copy| &copy.node).chain(volume.snapshots.iter().flat_map(|it| &it.nodes));
    volume.state != VolumeState::Deleting && holders.any(|holder| holder == node)
}

/// Whether a bound PersistentVolume of this driver keeps its pods on `node`.
fn has_affinity(volume: &PersistentVolume, node: &str) -> bool {
    let required = volume.spec.as_ref().and_then(|spec| spec.node_affinity.as_ref()?.required.as_ref());
    let mut rules =
        required.iter().flat_map(|it| &it.node_selector_terms).flat_map(|it| it.match_expressions.iter().flatten());
    let is_bound = volume.status.as_ref().is_some_and(|status| status.phase.as_deref() == Some("Bound"));
    is_bound
        && handle(volume).is_some()
        && rules.any(|it| it.key == NODE_TOPOLOGY_KEY && it.values.iter().flatten().eq([node]))
}

fn is_drained(node: &Node) -> bool {
    is_cordoned(node) || is_being_removed(node)
}

/// What decides which nodes may stop.
#[derive(Clone)]
struct Inputs {
    cluster: Arc<ClusterView>,
    storage: Arc<StorageView>,
    nodes: Arc<Objects<Node>>,
    volumes: Arc<Objects<PersistentVolume>>,
    answers: Answers,
}

impl Inputs {
    /// What prevents the node `name` from stopping together with the released nodes.
    fn obstacle(&self, plan: &mut Plan<'_>, name: &str, node: &Node) -> Option<Obstacle> {
        let Plan { released, questions, .. } = plan;
        let stays = |other: &str| other != name && !released.contains(other) && is_available(&self.cluster, other);
        let of_data = match annotation(node, OVERRIDE) {
            Some("allow") => return None,
            // A dead node is no source for an evacuation, and its replacement may be created only after its removal.
            _ if must_be_evacuated(node) && is_online(&self.cluster, name) => self.remaining_data(name),
            Some("reboot") if !must_be_evacuated(node) => None,
            _ => {
                let absent = self.cluster.members.iter().map(|it| it.name.clone()).filter(|it| !stays(it));
                let question = Question { node: name.into(), absent: absent.collect() };
                questions.push(question.clone());
                match self.answers.get(&question) {
                    Some(Some(lost)) => lost.first().map(|it| self.obstacle_of(it)),
                    _ => self.last_data(name, stays),
                }
            }
        };
        let short = self.storage.volumes.iter().filter(|it| it.copies.len() > 1 && has_copy(it, name)).find(|volume| {
            let left =
                volume.copies.iter().filter(|copy| copy.is_in_sync && !copy.is_asynchronous && stays(&copy.node));
            left.count() < volume.minimum.unwrap_or(1)
        });
        let voters: Vec<_> = self.cluster.members.iter().filter(|it| it.is_voter).map(|it| it.name.as_str()).collect();
        let loses_quorum = voters.contains(&name) && 2 * voters.iter().filter(|it| stays(it)).count() <= voters.len();
        of_data
            .or(short.map(|volume| Obstacle::Minimum(volume.name.clone())))
            .or(loses_quorum.then_some(Obstacle::Quorum))
    }

    fn obstacle_of(&self, LostData { volume, snapshot, .. }: &LostData) -> Obstacle {
        let has_other_copies = self.storage.volumes.iter().any(|it| it.name == *volume && it.copies.len() > 1);
        match snapshot {
            Some(snapshot) => Obstacle::LastSnapshot(format!("{volume}@{snapshot}")),
            None if has_other_copies => Obstacle::Minimum(volume.clone()),
            None => Obstacle::OnlyCopy(volume.clone()),
        }
    }

    fn open_question(&self, plan: &Plan<'_>) -> Option<Question> {
        plan.questions.iter().find(|it| !self.answers.contains_key(it)).cloned()
    }

    /// Replaces the answers. Each can change the released nodes, and so the next question.
    async fn ask(&mut self, daemon: &Daemon, recorded: &str, latest: &LatestAnswers) -> Result<(), Error> {
        self.answers.clear();
        while let Some(question) = self.open_question(&self.plan(recorded)) {
            let answer = daemon.lost_with(&question.node, question.absent.clone()).await?;
            self.answers.insert(question, answer);
        }
        latest.set(self.answers.clone());
        Ok(())
    }

    /// What still ties a volume to a node.
    fn remaining_data(&self, node: &str) -> Option<Obstacle> {
        let tied = self.volumes.values().find(|volume| has_affinity(volume, node));
        let stored = self.storage.volumes.iter().find(|volume| has_data(volume, node));
        tied.map(|it| Obstacle::Affinity(it.name_any())).or(stored.map(|it| Obstacle::NotEvacuated(it.name.clone())))
    }

    /// A single copy on a node, or a snapshot there that none of the staying nodes has. It is for daemons without dry runs.
    fn last_data(&self, node: &str, stays: impl Fn(&str) -> bool) -> Option<Obstacle> {
        self.storage.volumes.iter().filter(|volume| has_data(volume, node)).find_map(|volume| {
            if volume.copies.len() == 1 && has_copy(volume, node) && volume.state != VolumeState::SnapshotsOnly {
                return Some(Obstacle::OnlyCopy(volume.name.clone()));
            }
            let mut own = volume.snapshots.iter().filter(|it| it.nodes.iter().any(|holder| holder == node));
            let last = own.find(|it| !it.nodes.iter().any(|holder| stays(holder)))?;
            Some(Obstacle::LastSnapshot(format!("{}@{}", volume.name, last.name)))
        })
    }

    fn plan<'a>(&'a self, recorded: &'a str) -> Plan<'a> {
        // A drained Node is often deleted before its machine stops.
        let may_stop = |name: &&str| self.nodes.get(*name).map_or_else(|| is_online(&self.cluster, name), is_drained);
        let mut plan = Plan { released: recorded.split(',').filter(may_stop).collect(), ..Plan::default() };
        for member in &self.cluster.members {
            let name = member.name.as_str();
            let Some(node) = self.nodes.get(name) else { continue };
            if !is_drained(node) {
                plan.guarded.extend((member.is_voter || self.remaining_data(name).is_some()).then_some(name));
            } else if let Some(obstacle) = self.obstacle(&mut plan, name, node) {
                plan.guarded.insert(name);
                plan.blocked.push((name, obstacle));
            } else {
                plan.released.insert(name);
            }
        }
        plan
    }
}

/// Whether a guard is from an earlier chart. Admission plugins can change its specification, so the template has a version.
fn is_outdated(guard: &Pod, template: &PodTemplate) -> bool {
    let wanted = template.template.as_ref().and_then(|it| it.metadata.as_ref()?.annotations.as_ref()?.get(VERSION));
    guard.annotations().get(VERSION) != wanted
}

fn released_list(plan: &Plan) -> String {
    Vec::from_iter(plan.released.iter().copied()).join(",")
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches, latest: &LatestAnswers) -> Option<Vec<Job>> {
    let cluster = caches.cluster.get()?;
    let storage = caches.storage.get()?;
    let nodes = caches.nodes.get()?;
    let pods = caches.pods.get()?;
    let templates = caches.guard_template.get()?;
    let template = templates.values().next()?;
    let recorded = annotation(template, RELEASED).unwrap_or_default();
    let inputs =
        Inputs { cluster, storage, nodes: Arc::clone(&nodes), volumes: caches.volumes.get()?, answers: latest.get() };
    let mut plan = inputs.plan(recorded);
    let mut jobs = Vec::new();
    if !plan.questions.is_empty() {
        let work = renew_answers(Arc::clone(context), inputs.clone(), recorded.into(), latest.clone());
        let job = Job::new(caches.record.clone(), "DrainGuardFailed", work).about("dry runs");
        jobs.push(job.depends_on((&plan.questions, inputs.storage.version)).every(ANSWER_INTERVAL));
    }
    if inputs.open_question(&plan).is_some() {
        return Some(jobs);
    }
    if released_list(&plan) != recorded {
        let work = record_released(Arc::clone(context), template.clone(), inputs.clone(), latest.clone());
        return Some(vec![Job::new(caches.record.clone(), "DrainGuardFailed", work).depends_on(recorded)]);
    }
    for pod in pods.values().filter(|pod| is_component(pod, "guard")) {
        let name = node_of(pod).unwrap_or_default();
        // A waiting drain would end with the old guard.
        let is_due = is_outdated(pod, template) && !nodes.get(name).is_some_and(is_drained);
        if !plan.guarded.remove(name) || has_ended(pod) {
            let context = Arc::clone(context);
            let guard = pod.clone();
            let work = async move { delete(&context.within(None), &guard, Some(0)).await };
            jobs.push(Job::new(pod.object_ref(&()), "DrainGuardFailed", work));
        } else if is_due {
            let work = delete_outdated(Arc::clone(context), template.clone(), pod.clone());
            jobs.push(Job::new(pod.object_ref(&()), "DrainGuardFailed", work).about("outdated"));
        }
    }
    for name in plan.guarded {
        let work = create_guard(Arc::clone(context), template.clone(), name.into());
        jobs.push(Job::new(nodes[name].object_ref(&()), "DrainGuardFailed", work));
    }
    for (name, obstacle) in plan.blocked {
        let message = format!(
            "{name} cannot be drained yet, because {obstacle}, or accept an outage with \
             `kubectl annotate node {name} {OVERRIDE}=allow`"
        );
        jobs.push(Job::warning(context, nodes[name].object_ref(&()), "DrainBlocked", message));
    }
    Some(jobs)
}

async fn renew_answers(
    context: Arc<Context>,
    mut inputs: Inputs,
    recorded: String,
    latest: LatestAnswers,
) -> Result<(), Error> {
    inputs.ask(context.driver.daemon(), &recorded, &latest).await
}

async fn record_released(
    context: Arc<Context>,
    template: PodTemplate,
    mut inputs: Inputs,
    latest: LatestAnswers,
) -> Result<(), Error> {
    let daemon = context.driver.daemon();
    let recorded = annotation(&template, RELEASED).unwrap_or_default();
    (inputs.cluster, inputs.storage) = (daemon.cluster().await?.into(), daemon.storage().await?.into());
    for name in recorded.split(',') {
        if inputs.nodes.get(name).is_some_and(|node| !is_drained(node) && annotation(node, OVERRIDE) == Some("allow")) {
            merge(&context.all::<Node>(), name, json!({ "metadata": { "annotations": { OVERRIDE: null } } })).await?;
        }
    }
    inputs.ask(daemon, recorded, &latest).await?;
    let released = released_list(&inputs.plan(recorded));
    update(&context.within(None), &template, json!({ "metadata": { "annotations": { RELEASED: released } } }))
        .await
        .map(drop)
}

/// Keeps the guard if its successor would be refused. The API server runs admission before it finds that the name is taken.
async fn delete_outdated(context: Arc<Context>, template: PodTemplate, guard: Pod) -> Result<(), Error> {
    create_guard(Arc::clone(&context), template, node_of(&guard).unwrap_or_default().into()).await?;
    delete(&context.within(None), &guard, Some(0)).await
}

async fn create_guard(context: Arc<Context>, template: PodTemplate, node: String) -> Result<(), Error> {
    let mut pod = json!(template.template);
    pod["metadata"]["name"] = json!(format!("{TEMPLATE}-{node}"));
    // A drain refuses a pod without a controller instead of waiting for it.
    pod["metadata"]["ownerReferences"] = json!([{ "apiVersion": "v1", "kind": "PodTemplate", "name": TEMPLATE, "uid": template.uid(), "controller": true }]);
    pod["spec"]["nodeName"] = json!(node);
    create(&context.within::<Pod>(None), pod).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    fn nodes(cordoned: &str) -> Objects<Node> {
        objects(["a", "b", "c", "d", "e"].map(|it| with(node(it), "/spec/unschedulable", json!(cordoned.contains(it)))))
    }

    fn inputs(members: &str, storage: StorageView, nodes: Objects<Node>) -> Inputs {
        Inputs {
            cluster: cluster(members).into(),
            storage: storage.into(),
            nodes: nodes.into(),
            volumes: Arc::default(),
            answers: Answers::new(),
        }
    }

    fn first_obstacle(inputs: &Inputs) -> Option<Obstacle> {
        inputs.plan("").blocked.into_iter().next().map(|(_, obstacle)| obstacle)
    }

    #[test]
    fn answer_of_the_daemon_replaces_the_rules_for_data() {
        for (copies, lost, expected) in [
            ("a", json!(null), Some(Obstacle::OnlyCopy("pvc-c1".into()))),
            ("a", json!([]), None),
            ("a", json!([{ "volume": "pvc-c1" }]), Some(Obstacle::OnlyCopy("pvc-c1".into()))),
            ("ab", json!([{ "volume": "pvc-c1" }]), Some(Obstacle::Minimum("pvc-c1".into()))),
            ("ab", json!([{ "volume": "pvc-c1", "snapshot": "s" }]), Some(Obstacle::LastSnapshot("pvc-c1@s".into()))),
        ] {
            let mut inputs = inputs("abcdE", storage(copies, 1), nodes("a"));
            let question = inputs.open_question(&inputs.plan("")).unwrap();
            assert_eq!(question, Question { node: "a".into(), absent: vec!["a".into(), "e".into()] });
            inputs.answers.insert(question, parse(lost));
            assert_eq!(inputs.open_question(&inputs.plan("")), None);
            assert_eq!(first_obstacle(&inputs), expected, "{copies}");
        }
    }

    #[test]
    fn last_running_holder_of_a_snapshot_is_not_released() {
        for (state, copies, holders, cordoned, is_blocked) in [
            (VolumeState::SnapshotsOnly, "a", "a", "a", true),
            (VolumeState::Ready, "cd", "ab", "a", false),
            (VolumeState::Ready, "cd", "ab", "ab", true),
            (VolumeState::Deleting, "a", "a", "a", false),
        ] {
            let mut storage = storage(copies, 1);
            storage.volumes[0].state = state;
            storage.volumes[0].snapshots = parse(json!([{ "name": "s", "nodes": Vec::from_iter(holders.chars()) }]));
            let expected = is_blocked.then(|| Obstacle::LastSnapshot("pvc-c1@s".into()));
            assert_eq!(first_obstacle(&inputs("abcde", storage, nodes(cordoned))), expected, "{holders} {cordoned}");
        }
    }

    #[test]
    fn reboot_may_stop_a_single_copy_but_a_removal_waits_until_the_node_is_empty() {
        let rebooted = annotated(nodes("a")["a"].clone(), OVERRIDE, "reboot");
        let taints = json!([{ "key": "karpenter.sh/disrupted", "effect": "NoSchedule" }]);
        let removed = with(annotated(node("a"), OVERRIDE, "reboot"), "/spec/taints", taints);
        for (node, members, copies, expected) in [
            (&rebooted, "abc", "a", None),
            (&rebooted, "abC", "a", Some(Obstacle::Quorum)),
            (&rebooted, "abc", "aB", Some(Obstacle::Minimum("pvc-c1".into()))),
            (&removed, "abc", "abc", Some(Obstacle::NotEvacuated("pvc-c1".into()))),
            (&removed, "abc", "bc", None),
            (&removed, "Abc", "Abc", None),
            (&removed, "Abc", "a", Some(Obstacle::OnlyCopy("pvc-c1".into()))),
        ] {
            let inputs = inputs(members, storage(copies, 1), objects([node.clone()]));
            assert_eq!(first_obstacle(&inputs), expected, "{members} {copies}");
        }
        let terms = json!([{ "matchExpressions": [{ "key": NODE_TOPOLOGY_KEY, "operator": "In", "values": ["a"] }] }]);
        let volumes = objects([with(volume(), "/spec/nodeAffinity/required/nodeSelectorTerms", terms)]).into();
        let moved = Inputs { volumes, ..inputs("abc", storage("b", 1), objects([removed])) };
        assert_eq!(first_obstacle(&moved), Some(Obstacle::Affinity("pvc-c1".into())));
    }

    #[test]
    fn node_is_released_only_if_minimum_and_quorum_hold_without_all_released_nodes() {
        // Members, copies, minimum, cordoned, recorded; then released and guarded.
        for (members, copies, minimum, cordoned, recorded, expected) in [
            ("abc", "abc", 2, "", "a", ("", "abc")),
            ("abc", "abc", 2, "a", "", ("a", "bc")),
            ("abc", "abc", 2, "ab", "", ("a", "bc")),
            ("abc", "abc", 2, "ab", "b", ("b", "ac")),
            ("abc", "aBc", 2, "a", "", ("", "abc")),
            ("abC", "abc", 2, "a", "a", ("a", "abc")),
            ("abC", "abc", 2, "c", "", ("c", "ab")),
            ("abc", "a", 1, "a", "", ("", "abc")),
            ("abc", "c", 1, "ab", "", ("a", "bc")),
            ("ab", "ab", 1, "a", "", ("", "ab")),
            ("abcde", "ab", 1, "abc", "", ("a,c", "bde")),
        ] {
            let inputs = inputs(members, storage(copies, minimum), nodes(cordoned));
            let plan = inputs.plan(recorded);
            let released = released_list(&plan);
            let guarded = String::from_iter(plan.guarded);
            assert_eq!((released.as_str(), guarded.as_str()), expected, "{members} {copies} {cordoned} {recorded}");
        }
    }

    #[test]
    fn released_node_counts_as_stopped_after_its_deletion_unless_the_operator_overrides() {
        let storage = storage("abc", 2);
        let mut nodes = nodes("b");
        nodes.remove("a");
        assert_eq!(
            inputs("abc", storage.clone(), nodes.clone()).plan("a").blocked,
            [("b", Obstacle::Minimum("pvc-c1".into()))]
        );
        nodes.insert("b".into(), annotated(nodes["b"].clone(), OVERRIDE, "allow"));
        assert_eq!(released_list(&inputs("abc", storage, nodes).plan("a")), "a,b");
    }
}
