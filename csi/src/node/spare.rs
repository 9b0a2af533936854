//! Recognizes the only node that could take over a copy. A default attachment would make it a diskless host, which gets no copy.

use shimai_api::view::{ClusterView, MemberView, NodeState, VolumeView};

use super::is_lost;

fn stores(member: &MemberView) -> bool {
    !member.is_arbiter && !is_lost(member) && matches!(member.storage, None | Some(NodeState::Storing))
}

/// A member that has a copy and is lost, cordoned or leaving, if `node` is the only one that could replace it.
pub(crate) fn needs_only_spare<'a>(
    cluster: &'a ClusterView,
    volume: &VolumeView,
    node: &str,
) -> Option<&'a MemberView> {
    let has_copy = |member: &MemberView| volume.copies.iter().any(|copy| copy.node == member.name);
    let spares = cluster.members.iter().filter(|it| stores(it) && !has_copy(it));
    let may_go = |it: &MemberView| {
        is_lost(it) || matches!(it.storage, Some(NodeState::Restarting | NodeState::Leaving | NodeState::Gone))
    };
    cluster
        .members
        .iter()
        .find(|it| has_copy(it) && may_go(it))
        .filter(|_| spares.map(|it| it.name.as_str()).eq([node]))
}

#[cfg(test)]
mod tests {
    use shimai_api::build;
    use shimai_api::view::CopyView;

    use super::*;

    #[test]
    fn node_is_needed_only_if_a_copy_may_go_and_no_other_node_can_take_it() {
        use NodeState::{AttachOnly, Gone, Restarting, Storing};
        let volume = build!(VolumeView { copies: vec![build!(CopyView { node: "a".into() })] });
        for (states, is_needed) in [
            ([Restarting, Storing, AttachOnly], true),
            ([Gone, Storing, Gone], true),
            ([Storing, Storing, AttachOnly], false),
            ([Gone, Storing, Storing], false),
            ([Gone, AttachOnly, AttachOnly], false),
        ] {
            let member = |(name, state): (&str, &NodeState)| {
                build!(MemberView { name: name.into(), is_online: true, storage: Some(*state) })
            };
            let cluster =
                build!(ClusterView { members: ["a", "b", "c"].into_iter().zip(&states).map(member).collect() });
            assert_eq!(needs_only_spare(&cluster, &volume, "b").is_some(), is_needed, "{states:?}");
        }
    }
}
