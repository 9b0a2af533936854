//! The kinds and encoding of calls between members, outside the log.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::consensus::CallError;

/// The timeout for a reply that needs no disk access and no agent.
pub(crate) const QUICK_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// A grant holder asks the leader to renew its leases. The reply is a `grants::Answer`, or there is none.
pub(crate) const RENEW: &str = "renew";
/// The leader sends a request to a node's executor.
pub(super) const NODE_REQUEST: &str = "demand";
/// A leader asks which operations are in flight. The body is its `LatestTransition`, which release 0.5.0 neither sends nor reads.
pub(super) const IN_FLIGHT: &str = "in-flight";
/// A node tells the leader that it declines a request.
pub(super) const DECLINE: &str = "decline";
/// An operator forces a grant, and discards the other copies.
pub(super) const FORCE: &str = "force";
/// Asks the leader for its work in progress. The reply is an `overview::Work`.
pub(crate) const WORK: &str = "work";

/// Asks a member for which nodes' new daemons it waits. The reply is a list of names.
pub(crate) const REPLACEMENTS: &str = "replacements";

/// Asks a node for its fencing history. The reply is a list of lines.
pub(crate) const FENCING_HISTORY: &str = "fenced";

/// Asks a node about its machine; see `manager::node_queries`.
pub(crate) const NODE_QUERY: &str = "survey";

/// Asks a Primary to flush the file systems of a list of resources.
pub(crate) const FLUSH: &str = "flush";

/// The kind of call with which daemons adjust a resource together. The manager only forwards it.
pub const ROLLOUT: &str = "rollout";

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("messages have only string keys")
}

/// Why no usable message has come from a member.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MessageError {
    #[error("cannot decode the message: {error}")]
    Decode { error: serde_json::Error },
    #[error(transparent)]
    Call(#[from] CallError),
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, MessageError> {
    serde_json::from_slice(body).map_err(|error| MessageError::Decode { error })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_call_kinds_keep_their_names() {
        let released = ["renew", "demand", "in-flight", "decline", "force", "work", "fenced", "survey", "rollout"];
        assert_eq!(
            [RENEW, NODE_REQUEST, IN_FLIGHT, DECLINE, FORCE, WORK, FENCING_HISTORY, NODE_QUERY, ROLLOUT],
            released
        );
    }
}
