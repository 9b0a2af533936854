//! The storage commands that can be advised.

use serde::{Deserialize, Serialize};

/// A storage command with its arguments.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StorageAction {
    Attach { volume: String },
    Detach { volume: String, snapshot: Option<String>, from: Option<String> },
    Move { volume: String, node: String },
    MoveSite { volume: String, node: String },
    AddCopy { volume: String, node: String, is_asynchronous: bool },
    ReplaceCopy { volume: String, old: String, node: String },
    RemoveCopy { volume: String, node: String },
    ReplaceDisk { volume: String, node: String },
    Unexport { volume: String, client: String },
    RemoveMount { volume: String },
    RemoveAddress { volume: String },
    RemoveMountAndAddress { volume: String },
    Delete { volume: String },
    DeleteSnapshot { volume: String, snapshot: String },
    Rollback { volume: String, snapshot: String },
    Evacuate { node: String },
    SetStoring { node: String },
    SetLeaving { node: String },
}

impl StorageAction {
    /// The arguments of `shimai`.
    #[must_use]
    pub fn words(&self) -> Vec<&str> {
        match self {
            Self::Attach { volume } => vec!["volume", "attach", volume],
            Self::Detach { volume, snapshot, from } => {
                let mut words = vec!["volume", "detach", volume];
                words.extend(snapshot.as_deref().into_iter().flat_map(|snapshot| ["--snapshot", snapshot]));
                words.extend(from.as_deref().into_iter().flat_map(|node| ["--from", node]));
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
            Self::SetStoring { node } => vec!["node", "state", node, "storing"],
            Self::SetLeaving { node } => vec!["node", "state", node, "leaving"],
        }
    }

    /// The volume, or else the node.
    #[must_use]
    pub fn subject(&self) -> &str {
        self.words()[2]
    }

    /// Whether the action discards data, or a copy of it.
    #[must_use]
    pub const fn is_destructive(&self) -> bool {
        matches!(
            self,
            Self::RemoveCopy { .. }
                | Self::ReplaceDisk { .. }
                | Self::Delete { .. }
                | Self::DeleteSnapshot { .. }
                | Self::Rollback { .. }
        )
    }
}
