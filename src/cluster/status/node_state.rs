//! The state of a node in a plan or an overview.

use std::fmt;

use serde::{Deserialize, Serialize};

/// What the scheduler may do with a node. It is serialized as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    Online,
    Standby,
    Maintenance,
    #[serde(rename = "shutting down")]
    ShuttingDown,
    /// The node is joining.
    Pending,
    Offline,
    /// The node must be fenced, although it is a member.
    #[serde(rename = "unclean (online)")]
    UncleanOnline,
    #[serde(rename = "unclean (offline)")]
    UncleanOffline,
    /// Only in the overview of a member without quorum.
    Unknown,
}

impl NodeState {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Online => "online",
            Self::Standby => "standby",
            Self::Maintenance => "maintenance",
            Self::ShuttingDown => "shutting down",
            Self::Pending => "pending",
            Self::Offline => "offline",
            Self::UncleanOnline => "unclean (online)",
            Self::UncleanOffline => "unclean (offline)",
            Self::Unknown => "unknown",
        }
    }

    pub const fn is_unclean(self) -> bool {
        matches!(self, Self::UncleanOnline | Self::UncleanOffline)
    }

    pub const fn is_offline(self) -> bool {
        matches!(self, Self::Offline | Self::UncleanOffline)
    }
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::NodeState::*;

    #[test]
    fn state_is_serialized_as_its_name() {
        for state in
            [Online, Standby, Maintenance, ShuttingDown, Pending, Offline, UncleanOnline, UncleanOffline, Unknown]
        {
            assert_eq!(serde_json::to_value(state).unwrap(), state.name());
        }
    }
}
