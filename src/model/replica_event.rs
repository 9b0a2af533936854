//! The events that a replica sends to the cluster manager.

/// An event from a local replica to the controller.
///
/// `Facts` is the form of its state: the replica identifies peers and volumes by index, the controller by name and number.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaEvent<Facts> {
    /// A copy misses all writes from now on. Replies wait until it has left the in-sync set.
    Lost {
        /// The resource's name.
        resource: String,
        /// The node whose copy was lost, which may be this node.
        node: String,
    },
    /// The copy that was lost last has reconnected without missing any write.
    Back {
        /// The resource's name.
        resource: String,
        /// The node whose copy is back.
        node: String,
    },
    /// The peer refuses data under this node's grant, because a newer grant exists.
    Overtaken {
        /// The resource's name.
        resource: String,
        /// The lowest grant epoch that the peer accepts.
        floor: u64,
    },
    /// The current state of the replica.
    Facts {
        /// The resource's name.
        resource: String,
        /// The replica's state.
        facts: Facts,
    },
}

impl<Facts> ReplicaEvent<Facts> {
    /// Converts the state in a `Facts` event. `convert` also gets the resource's name.
    pub fn map_facts<T>(self, convert: impl FnOnce(&str, Facts) -> T) -> ReplicaEvent<T> {
        match self {
            Self::Lost { resource, node } => ReplicaEvent::Lost { resource, node },
            Self::Back { resource, node } => ReplicaEvent::Back { resource, node },
            Self::Overtaken { resource, floor } => ReplicaEvent::Overtaken { resource, floor },
            Self::Facts { resource, facts } => ReplicaEvent::Facts { facts: convert(&resource, facts), resource },
        }
    }
}
