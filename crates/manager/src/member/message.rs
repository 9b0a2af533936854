//! What members ask each other besides the log.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

/// How long an answer is waited for that needs no disk and no agent.
pub(crate) const PROMPT: Duration = Duration::from_secs(1);

/// A holder asks the leader for its leases; answered by `grants::Answer`, or not at all.
pub(super) const RENEW: &str = "renew";
/// The leader wants something of a node's executor.
pub(super) const DEMAND: &str = "demand";
/// A new leader asks what is under way.
pub(super) const IN_FLIGHT: &str = "in-flight";
/// A node tells the leader that it will not do something.
pub(super) const DECLINE: &str = "decline";
/// An operator gives copies up.
pub(super) const FORCE: &str = "force";
/// Somebody wants to know what the leader does; answered by `overview::Work`.
pub(crate) const WORK: &str = "work";

/// Somebody wants to know who was fenced from this node; answered by lines.
pub(crate) const FENCED: &str = "fenced";

/// Somebody wants to know what is on this machine; see `manager::survey`.
pub(crate) const SURVEY: &str = "survey";

/// The kind of calls by which daemons adjust a resource together; the manager only carries them.
pub const ROLLOUT: &str = "rollout";

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("messages have text for keys")
}

pub(crate) fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| format!("cannot decode the message: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_call_kinds_keep_their_names() {
        let released = ["renew", "demand", "in-flight", "decline", "force", "work", "fenced", "survey", "rollout"];
        assert_eq!([RENEW, DEMAND, IN_FLIGHT, DECLINE, FORCE, WORK, FENCED, SURVEY, ROLLOUT], released);
    }
}
