//! The storage commands that can be advised: their text, and the planning function of each.

use std::fmt;

use crate::catalog::{
    self, Edit, HostMove, MemberState, NewCopy, NodeOffer, NodeOffers, PoolUsage, forwarded_attachments,
};
use crate::state::ClusterState;
use shimai_model::Error;

/// A storage command with its arguments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StorageAction<'a> {
    Attach { volume: &'a str },
    Detach { volume: &'a str, snapshot: Option<&'a str>, from: Option<&'a str> },
    Move { volume: &'a str, node: &'a str },
    MoveSite { volume: &'a str, node: &'a str },
    AddCopy { volume: &'a str, node: &'a str, is_asynchronous: bool },
    ReplaceCopy { volume: &'a str, old: &'a str, node: &'a str },
    RemoveCopy { volume: &'a str, node: &'a str },
    ReplaceDisk { volume: &'a str, node: &'a str },
    Unexport { volume: &'a str, client: &'a str },
    RemoveMount { volume: &'a str },
    RemoveAddress { volume: &'a str },
    RemoveMountAndAddress { volume: &'a str },
    Delete { volume: &'a str },
    DeleteSnapshot { volume: &'a str, snapshot: &'a str },
    Rollback { volume: &'a str, snapshot: &'a str },
    Evacuate { node: &'a str },
    SetNodeState { node: &'a str, state: MemberState },
}

impl fmt::Display for StorageAction<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words().join(" "))
    }
}

impl From<StorageAction<'_>> for String {
    fn from(action: StorageAction<'_>) -> Self {
        action.to_string()
    }
}

impl<'a> StorageAction<'a> {
    fn words(&self) -> Vec<&'a str> {
        match *self {
            Self::Attach { volume } => vec!["volume", "attach", volume],
            Self::Detach { volume, snapshot, from } => {
                let mut words = vec!["volume", "detach", volume];
                words.extend(snapshot.into_iter().flat_map(|snapshot| ["--snapshot", snapshot]));
                words.extend(from.into_iter().flat_map(|node| ["--from", node]));
                words
            }
            Self::Move { volume, node } => vec!["volume", "move", volume, node],
            Self::MoveSite { volume, node } => vec!["volume", "move-site", volume, node],
            Self::AddCopy { volume, node, is_asynchronous: false } => vec!["volume", "add-copy", volume, node],
            Self::AddCopy { volume, node, .. } => vec!["volume", "add-copy", volume, node, "--async"],
            Self::ReplaceCopy { volume, old, node } => vec!["volume", "replace-copy", volume, old, node],
            Self::RemoveCopy { volume, node } => vec!["volume", "remove-copy", volume, node],
            Self::ReplaceDisk { volume, node } => vec!["volume", "replace-disk", volume, node],
            Self::Unexport { volume, client } => vec!["volume", "unexport", volume, "--client", client],
            Self::RemoveMount { volume } => vec!["volume", "set", volume, "--no-mount"],
            Self::RemoveAddress { volume } => vec!["volume", "set", volume, "--no-vip"],
            Self::RemoveMountAndAddress { volume } => vec!["volume", "set", volume, "--no-mount", "--no-vip"],
            Self::Delete { volume } => vec!["volume", "delete", volume],
            Self::DeleteSnapshot { volume, snapshot } => vec!["snapshot", "delete", volume, snapshot],
            Self::Rollback { volume, snapshot } => vec!["snapshot", "rollback", volume, snapshot],
            Self::Evacuate { node } => vec!["node", "evacuate", node],
            Self::SetNodeState { node, state } => vec!["node", "state", node, state.name()],
        }
    }

    /// The inverse of [`Self::words`].
    pub(super) fn parse(words: &[&'a str]) -> Option<Self> {
        Some(match *words {
            ["volume", "attach", volume] => Self::Attach { volume },
            ["volume", "detach", volume] => Self::Detach { volume, snapshot: None, from: None },
            ["volume", "detach", volume, "--from", node] => Self::Detach { volume, snapshot: None, from: Some(node) },
            ["volume", "detach", volume, "--snapshot", snapshot, "--from", node] => {
                Self::Detach { volume, snapshot: Some(snapshot), from: Some(node) }
            }
            ["volume", "move", volume, node] => Self::Move { volume, node },
            ["volume", "move-site", volume, node] => Self::MoveSite { volume, node },
            ["volume", "add-copy", volume, node] => Self::AddCopy { volume, node, is_asynchronous: false },
            ["volume", "add-copy", volume, node, "--async"] => Self::AddCopy { volume, node, is_asynchronous: true },
            ["volume", "replace-copy", volume, old, node] => Self::ReplaceCopy { volume, old, node },
            ["volume", "remove-copy", volume, node] => Self::RemoveCopy { volume, node },
            ["volume", "replace-disk", volume, node] => Self::ReplaceDisk { volume, node },
            ["volume", "unexport", volume, "--client", client] => Self::Unexport { volume, client },
            ["volume", "set", volume, "--no-mount"] => Self::RemoveMount { volume },
            ["volume", "set", volume, "--no-vip"] => Self::RemoveAddress { volume },
            ["volume", "set", volume, "--no-mount", "--no-vip"] => Self::RemoveMountAndAddress { volume },
            ["volume", "delete", volume] => Self::Delete { volume },
            ["snapshot", "delete", volume, snapshot] => Self::DeleteSnapshot { volume, snapshot },
            ["snapshot", "rollback", volume, snapshot] => Self::Rollback { volume, snapshot },
            ["node", "evacuate", node] => Self::Evacuate { node },
            ["node", "state", node, name] => {
                use MemberState::{AttachOnly, Gone, Leaving, Restarting, Storing};
                let state =
                    [Storing, AttachOnly, Restarting, Leaving, Gone].into_iter().find(|it| it.name() == name)?;
                Self::SetNodeState { node, state }
            }
            _ => return None,
        })
    }

    /// The volume, or else the node.
    pub(super) fn subject(&self) -> &'a str {
        self.words()[2]
    }

    /// Whether the action discards data, or a copy of it.
    pub(super) const fn is_destructive(&self) -> bool {
        matches!(
            self,
            Self::RemoveCopy { .. }
                | Self::ReplaceDisk { .. }
                | Self::Delete { .. }
                | Self::DeleteSnapshot { .. }
                | Self::Rollback { .. }
        )
    }

    /// Plans the action as its handler does on the node `own`, without asking any other.
    pub(super) fn plan(&self, edit: &mut Edit<'_>, own: &str) -> Result<(), Error> {
        let state = edit.state;
        let offers = &offers_with_room(state);
        match *self {
            Self::Attach { volume } => catalog::plan_attach(edit, volume, (own, None), offers).map(drop),
            Self::Detach { volume, snapshot, from } => {
                match forwarded_attachments::select(state, volume, (from, None), snapshot)? {
                    Some(attachment) => forwarded_attachments::plan_detach(edit, volume, attachment.id, false),
                    None if snapshot.is_some() => {}
                    None => drop(catalog::plan_detach(edit, volume, (from, None), false)?),
                }
                Ok(())
            }
            Self::Move { volume, node } => catalog::plan_move(edit, volume, node, false),
            Self::MoveSite { volume, node } => catalog::plan_move_site(edit, volume, node).map(drop),
            Self::AddCopy { volume, node, is_asynchronous } => {
                let copy = NewCopy { node: node.into(), is_asynchronous, ..NewCopy::default() };
                catalog::plan_add_copy(edit, volume, &copy, offers).map(drop)
            }
            Self::ReplaceCopy { volume, old, node } => {
                let copy = NewCopy { node: node.into(), replaces: Some(old.into()), ..NewCopy::default() };
                catalog::plan_add_copy(edit, volume, &copy, offers).map(drop)
            }
            Self::RemoveCopy { volume, node } => catalog::plan_remove_copy(edit, volume, node),
            Self::ReplaceDisk { volume, node } => {
                let pool = catalog::copy_pool(state.catalog().volume(volume)?, Some(node));
                catalog::plan_replace(edit, volume, node, pool, offers).map(drop)
            }
            Self::Unexport { volume, client } => catalog::unexport_volume(edit, volume, Some(client)).map(drop),
            Self::RemoveMount { volume } => catalog::plan_unmount(edit, volume),
            Self::RemoveAddress { volume } => catalog::plan_address(edit, volume, None),
            Self::RemoveMountAndAddress { volume } => {
                catalog::plan_address(edit, volume, None)?;
                catalog::plan_unmount(edit, volume)
            }
            Self::Delete { volume } => catalog::plan_delete(edit, volume, false).map(drop),
            Self::DeleteSnapshot { volume, snapshot } => catalog::delete_snapshot(edit, volume, snapshot).map(drop),
            Self::Rollback { volume, snapshot } => catalog::plan_rollback(edit, volume, snapshot, offers).map(drop),
            Self::Evacuate { node } => plan_evacuation(edit, node, offers),
            Self::SetNodeState { node, state } => catalog::set_member_state(edit, node, state),
        }
    }
}

/// The command only waits for an evacuation that is running.
fn plan_evacuation(edit: &mut Edit<'_>, node: &str, offers: &NodeOffers) -> Result<(), Error> {
    let state = edit.state;
    if catalog::running_evacuations(state).any(|(evacuated, _)| evacuated == node) {
        return Ok(());
    }
    for (volume, progress) in catalog::host_moves(state, node) {
        match progress {
            HostMove::Due => drop(catalog::plan_host_move(edit, volume, node, offers)?),
            HostMove::Blocked(obstacle) => return Err(obstacle),
            HostMove::Running(_) => {}
        }
    }
    Ok(())
}

/// The free space is not in the log, so each online node is assumed to have enough.
fn offers_with_room(state: &ClusterState) -> NodeOffers {
    let usage = PoolUsage { total: u64::MAX / 2, free: u64::MAX / 2, ..PoolUsage::default() };
    let offer = NodeOffer { usage, can_change_peer: true, ..NodeOffer::default() };
    let online = state.members.keys().filter(|node| catalog::is_online(state, node));
    online.map(|node| (node.clone(), offer.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_action_is_printed_as_it_is_parsed() {
        for line in [
            "volume attach v",
            "volume detach v",
            "volume detach v --from a",
            "volume detach v --snapshot s --from a",
            "volume move v a",
            "volume move-site v a",
            "volume add-copy v a",
            "volume add-copy v a --async",
            "volume replace-copy v a b",
            "volume remove-copy v a",
            "volume replace-disk v a",
            "volume unexport v --client c",
            "volume set v --no-mount",
            "volume set v --no-vip",
            "volume set v --no-mount --no-vip",
            "volume delete v",
            "snapshot delete v s",
            "snapshot rollback v s",
            "node evacuate v",
            "node state v leaving",
        ] {
            let action = StorageAction::parse(&Vec::from_iter(line.split(' '))).expect(line);
            assert_eq!(action.to_string(), line);
            assert_eq!(action.subject(), "v");
        }
    }
}
