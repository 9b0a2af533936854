//! Gives each member the state and the attributes that follow from its Node.
//!
//! Invariant: the controller ends only the evacuations that it has asked for. A member has the attribute [`EVACUATED`] from before
//! such an evacuation until after it.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Node;
use kube::{Resource, ResourceExt};
use shimai_api::action::SetNodeState;
use shimai_api::membership::SetAttributes;
use shimai_api::view::{MemberView, NodeState};
use shimai_api::{Action, ChangeOptions, Membership, build};

use super::context::Context;
use super::jobs::Job;
use super::leader::Caches;
use super::members::{HAS_NODE, member};
use super::objects::{annotation, is_deleted};
use super::taints::has_taint;
use super::{Error, Options};

const ZONE_LABEL: &str = "topology.kubernetes.io/zone";
/// With the value `true` on a Node, its copies and snapshots move to other nodes.
pub(super) const EVACUATE: &str = "csi.shimai/evacuate";
/// The taints with which the Cluster Autoscaler and Karpenter begin to remove a machine.
const REMOVAL_TAINTS: [&str; 3] =
    ["ToBeDeletedByClusterAutoscaler", "karpenter.sh/disrupted", "karpenter.sh/disruption"];
/// The taints of a node that should get no more data.
const UNFIT_TAINTS: [&str; 2] = ["node.kubernetes.io/disk-pressure", "node.kubernetes.io/out-of-service"];

/// The node attribute of a member that this controller has declared leaving or gone.
const EVACUATED: &str = "kubernetes-evacuated";
/// The node attribute that makes the daemons expect the controllers' heartbeats.
const HAS_CONTROLLERS: &str = "kubernetes-controllers";
/// The node attribute of a member whose state agrees with the selector. While any member has it, the others get no copies.
const SELECTOR: &str = "kubernetes-selector";

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// An empty value removes the attribute.
    SetAttributes(BTreeMap<String, String>),
    SetState(NodeState),
}

pub(super) fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().and_then(|spec| spec.unschedulable) == Some(true)
}

/// Whether an autoscaler or a finalizer is about to remove the machine. Neither needs to cordon it.
pub(super) fn is_being_removed(node: &Node) -> bool {
    is_deleted(node) || REMOVAL_TAINTS.iter().any(|key| has_taint(node, key))
}

pub(super) fn must_be_evacuated(node: &Node) -> bool {
    is_being_removed(node) || annotation(node, EVACUATE) == Some("true")
}

fn is_selected(options: &Options, node: &Node) -> bool {
    options.storage_node_labels.iter().all(|(name, value)| node.labels().get(name) == Some(value))
}

const fn is_departing(state: Option<NodeState>) -> bool {
    matches!(state, Some(NodeState::Leaving | NodeState::Gone))
}

/// `None` leaves the state as it is.
fn wanted_state(options: &Options, member: &MemberView, node: Option<&Node>) -> Option<NodeState> {
    Some(match node {
        None if !member.attributes.contains_key(HAS_NODE) || options.remove_deleted_nodes_after.is_none() => {
            return None;
        }
        None if !member.is_online => NodeState::Gone,
        // Its kubelet may register the Node again.
        None => return (!is_departing(member.storage)).then_some(NodeState::AttachOnly),
        Some(node) if must_be_evacuated(node) => NodeState::Leaving,
        Some(node) if !is_selected(options, node) => NodeState::AttachOnly,
        // An offline node is the last choice anyway, and `rebuild-after` must apply to it.
        Some(_) if !member.is_online => NodeState::Storing,
        Some(node) if UNFIT_TAINTS.iter().any(|key| has_taint(node, key)) => NodeState::AttachOnly,
        Some(node) if is_cordoned(node) => NodeState::Restarting,
        Some(_) => NodeState::Storing,
    })
}

/// A zone that was set by hand stays unless the Node has one.
fn wanted_attributes<'a>(options: &Options, member: &MemberView, node: Option<&'a Node>) -> Vec<(&'a str, &'a str)> {
    let mut wanted = Vec::new();
    if let Some(node) = node.filter(|_| member.is_online) {
        wanted.extend([(HAS_NODE, "true"), (HAS_CONTROLLERS, "lease")]);
        wanted
            .extend(node.labels().get(ZONE_LABEL).filter(|zone| !zone.is_empty()).map(|zone| ("zone", zone.as_str())));
    }
    if !is_departing(member.storage) {
        wanted.push((EVACUATED, if is_departing(wanted_state(options, member, node)) { "true" } else { "" }));
    }
    if options.storage_node_labels.is_empty() {
        wanted.push((SELECTOR, ""));
    } else if node.is_none_or(|node| is_selected(options, node)) || member.storage == Some(NodeState::AttachOnly) {
        wanted.push((SELECTOR, "applied"));
    }
    wanted
}

fn next_step(options: &Options, member: &MemberView, node: Option<&Node>) -> Option<Step> {
    let mut attributes = wanted_attributes(options, member, node);
    attributes.retain(|(name, value)| member.attributes.get(*name).map_or("", String::as_str) != *value);
    if !attributes.is_empty() {
        return Some(Step::SetAttributes(
            attributes.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
        ));
    }
    let current = member.storage?;
    let wanted = wanted_state(options, member, node)?;
    match wanted {
        _ if wanted == current || is_departing(member.storage) && !member.attributes.contains_key(EVACUATED) => None,
        // `restarting` ends neither an evacuation nor `attach-only`.
        NodeState::Restarting if current != NodeState::Storing => Some(Step::SetState(NodeState::Storing)),
        _ => Some(Step::SetState(wanted)),
    }
}

pub(super) fn jobs(context: &Arc<Context>, caches: &Caches) -> Option<Vec<Job>> {
    let cluster = caches.cluster.get()?;
    let nodes = caches.nodes.get()?;
    let job = |member: &MemberView| {
        let node = nodes.get(&member.name);
        let step = next_step(&context.options, member, node)?;
        let object = node.map_or_else(|| caches.record.clone(), |node| node.object_ref(&()));
        let work = take_step(Arc::clone(context), member.name.clone(), node.cloned());
        Some(Job::new(object, "MemberUpdateFailed", work).about(&member.name).depends_on(format!("{step:?}")))
    };
    Some(cluster.members.iter().filter(|member| !member.is_arbiter).filter_map(job).collect())
}

async fn take_step(context: Arc<Context>, name: String, node: Option<Node>) -> Result<(), Error> {
    // The cache may lack the previous step.
    let cluster = context.driver.daemon().cluster().await?;
    match member(&cluster, &name).and_then(|member| next_step(&context.options, member, node.as_ref())) {
        Some(Step::SetAttributes(attributes)) => {
            context.change_members(Membership::SetAttributes(build!(SetAttributes { node: name, attributes }))).await
        }
        Some(Step::SetState(state)) => {
            let action = Action::SetNodeState(build!(SetNodeState { node: name, state: Some(state) }));
            context.change(action, build!(ChangeOptions { no_wait: true })).await
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use NodeState::{AttachOnly, Gone, Leaving, Restarting, Storing};
    use clap::{Args, FromArgMatches};

    use super::super::tests::*;
    use super::*;

    fn options(argument: &str) -> Options {
        let matches = Options::augment_args(clap::Command::new("test")).get_matches_from(["test", argument]);
        Options::from_arg_matches(&matches).unwrap()
    }

    fn storing() -> MemberView {
        build!(MemberView { is_online: true, storage: Some(Storing) })
    }

    /// Takes all steps, and returns the states that they have set.
    fn settle(options: &Options, member: &mut MemberView, node: Option<&Node>) -> Vec<NodeState> {
        let mut states = Vec::new();
        while let Some(step) = next_step(options, member, node) {
            match step {
                Step::SetAttributes(attributes) => member.attributes.extend(attributes),
                Step::SetState(state) => states.push(*member.storage.insert(state)),
            }
            member.attributes.retain(|_, value| !value.is_empty());
        }
        states
    }

    #[test]
    fn state_follows_the_node_through_reboots_scale_downs_and_its_deletion() {
        let options = options("--remove-deleted-nodes-after=600");
        let mut member = storing();
        let cordoned = || Some(with(node("a"), "/spec/unschedulable", json!(true)));
        let tainted = |key| Some(with(node("a"), "/spec/taints", json!([{ "key": key, "effect": "NoSchedule" }])));
        for (node, is_online, expected) in [
            (None, false, &[][..]),
            (tainted("dedicated"), true, &[]),
            (cordoned(), true, &[Restarting]),
            (cordoned(), false, &[Storing]),
            (tainted("karpenter.sh/disrupted"), true, &[Leaving]),
            (cordoned(), true, &[Storing, Restarting]),
            (tainted("node.kubernetes.io/disk-pressure"), true, &[AttachOnly]),
            (Some(deleted(node("a"))), true, &[Leaving]),
            (None, true, &[]),
            (None, false, &[Gone]),
            (Some(node("a")), false, &[Storing]),
            (None, true, &[AttachOnly]),
        ] {
            member.is_online = is_online;
            assert_eq!(settle(&options, &mut member, node.as_ref()), expected, "{node:?}");
        }
    }

    #[test]
    fn evacuation_by_an_operator_continues_and_an_old_daemon_gets_no_state() {
        for storage in [Some(Leaving), Some(Gone), None] {
            let mut member = build!(MemberView { is_online: true, storage });
            for node in [annotated(node("a"), EVACUATE, "true"), node("a")] {
                assert_eq!(settle(&options("--voters=3"), &mut member, Some(&node)), []);
            }
        }
    }

    #[test]
    fn unselected_member_is_attach_only_before_the_selector_counts_as_applied() {
        let selector = options("--storage-node-label=disks=yes");
        let mut member = storing();
        assert!(wanted_attributes(&selector, &member, Some(&node("a"))).iter().all(|(name, _)| *name != SELECTOR));
        assert_eq!(settle(&selector, &mut member, Some(&node("a"))), [AttachOnly]);
        assert!(member.attributes.contains_key(SELECTOR));
        let labelled = with(node("a"), "/metadata/labels/disks", json!("yes"));
        assert_eq!(settle(&selector, &mut member, Some(&labelled)), [Storing]);
        settle(&options("--voters=3"), &mut member, Some(&labelled));
        assert!(!member.attributes.contains_key(SELECTOR));
    }

    #[test]
    fn zone_label_wins_over_the_attribute() {
        let mut member = with(storing(), "/attributes/zone", json!("old"));
        for (labels, expected) in [(json!({}), "old"), (json!({ ZONE_LABEL: "new" }), "new")] {
            settle(&options("--voters=3"), &mut member, Some(&with(node("a"), "/metadata/labels", labels)));
            assert_eq!(member.attributes["zone"], expected);
        }
    }
}
