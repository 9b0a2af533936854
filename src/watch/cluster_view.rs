//! Builds the API's view of the members and the attachments from the cluster state.

use std::collections::BTreeMap;

use shimai_api::build;
use shimai_api::view::{ClusterView, LostAttachmentView, MemberView, NodeState};
use shimai_cluster::catalog::{self, MemberState};
use shimai_cluster::state::{ClusterState, Member, MemberKind};

use super::storage_view::attachment_view;

/// What a running manager knows about the members, and the log does not show.
#[derive(Debug, Default)]
pub struct MemberFacts {
    pub leader: Option<String>,
    /// The current votes of each member.
    pub votes: BTreeMap<String, usize>,
    /// The members without recent contact.
    pub missing: Vec<String>,
    /// The nodes whose daemons are being replaced.
    pub replaced: Vec<String>,
}

/// The view without the fields that describe the replying node.
pub fn of(state: &ClusterState, facts: &MemberFacts) -> ClusterView {
    let mut view = build!(ClusterView { name: state.name.clone(), members: members(state, facts) });
    for (name, volume) in &state.catalog.volumes {
        view.attachments.extend(volume.attachment.clone().map(|it| (name.clone(), attachment_view(it))));
        for (_, lost) in volume.lost_attachments.iter().filter(|(node, _)| state.members.contains_key(*node)) {
            let attachment = attachment_view(lost.attachment.clone());
            let reason = lost.reason.clone();
            view.lost_attachments.push(build!(LostAttachmentView { volume: name.clone(), attachment, reason }));
        }
    }
    view
}

/// The members in the order of their names.
pub fn members(state: &ClusterState, facts: &MemberFacts) -> Vec<MemberView> {
    let mut members: Vec<_> = state.members.iter().map(|(name, it)| member_view(state, facts, name, it)).collect();
    for (name, volume) in &state.catalog.volumes {
        let needed = catalog::needed_copies(state, name, volume);
        for member in members.iter_mut().filter(|it| volume.host(&it.name).is_some()) {
            let node = member.name.as_str();
            let is_behind = volume.copies.contains_key(node)
                && !catalog::is_in_sync(state, name, node)
                && !catalog::is_asynchronous(state, name, node)
                && !catalog::is_leaving(state, name, node);
            member.volumes.push(name.clone());
            member.needed_by.extend(needed.contains(&node).then(|| name.clone()));
            member.out_of_sync.extend(is_behind.then(|| name.clone()));
        }
    }
    let present_votes = |it: &MemberView| facts.votes.get(&it.name).copied().filter(|_| it.is_online);
    let all: usize = facts.votes.values().sum();
    let present: usize = members.iter().filter_map(present_votes).sum();
    for member in &mut members {
        member.is_needed_for_quorum = present_votes(member).is_some_and(|own| own > 0 && 2 * (present - own) <= all);
    }
    members
}

fn member_view(state: &ClusterState, facts: &MemberFacts, name: &String, member: &Member) -> MemberView {
    let configured = state.configuration().and_then(|it| it.nodes.iter().find(|node| node.name == *name));
    let is_arbiter = member.kind == MemberKind::Arbiter;
    let is_being_replaced = facts.replaced.contains(name);
    build!(MemberView {
        name: name.clone(),
        is_arbiter,
        is_online: if is_arbiter { !facts.missing.contains(name) } else { catalog::is_online(state, name) },
        is_leader: facts.leader.as_ref() == Some(name),
        is_voter: facts.votes.get(name).is_some_and(|votes| *votes > 0),
        storage: catalog::member_state(state, name).map(node_state),
        is_being_replaced,
        addresses: member.addresses.iter().map(ToString::to_string).collect(),
        attributes: configured.map(|node| node.attributes.clone()).unwrap_or_default(),
    })
}

const fn node_state(state: MemberState) -> NodeState {
    match state {
        MemberState::Storing => NodeState::Storing,
        MemberState::AttachOnly => NodeState::AttachOnly,
        MemberState::Restarting => NodeState::Restarting,
        MemberState::Leaving => NodeState::Leaving,
        MemberState::Gone => NodeState::Gone,
    }
}
