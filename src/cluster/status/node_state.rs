//! The state of a node in a plan. The released `Plan` and `Overview` carry only its name.

/// What the scheduler may do with a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    Online,
    Standby,
    Maintenance,
    ShuttingDown,
    /// The node is joining.
    Pending,
    Offline,
    /// The node must be fenced, although it is a member.
    UncleanOnline,
    UncleanOffline,
}

const NAMES: [(NodeState, &str); 8] = [
    (NodeState::Online, "online"),
    (NodeState::Standby, "standby"),
    (NodeState::Maintenance, "maintenance"),
    (NodeState::ShuttingDown, "shutting down"),
    (NodeState::Pending, "pending"),
    (NodeState::Offline, "offline"),
    (NodeState::UncleanOnline, "unclean (online)"),
    (NodeState::UncleanOffline, "unclean (offline)"),
];

impl NodeState {
    pub fn name(self) -> &'static str {
        NAMES.iter().find(|(state, _)| *state == self).expect("every state has a name").1
    }

    /// `None` for the `unknown` of a member without quorum.
    pub fn named(name: &str) -> Option<Self> {
        NAMES.iter().find(|(_, known)| *known == name).map(|(state, _)| *state)
    }

    pub const fn is_unclean(self) -> bool {
        matches!(self, Self::UncleanOnline | Self::UncleanOffline)
    }

    pub const fn is_offline(self) -> bool {
        matches!(self, Self::Offline | Self::UncleanOffline)
    }
}
