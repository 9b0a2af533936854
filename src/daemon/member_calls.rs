//! Questions from one daemon to another, sent over the cluster manager's connections.
//!
//! The body of a call is a topic, a space and the question in JSON. The reply is JSON too. `rollout::serve_calls` receives the calls.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::manager::consensus::{CallError, MemberCall};
use crate::manager::{Manager, ROLLOUT};

/// Asks a member, which may be this one. If the member refuses, the error is its message unchanged.
pub(super) async fn ask<Q: Serialize + Sync, R: DeserializeOwned>(
    manager: &Manager,
    node: &str,
    topic: &str,
    question: &Q,
    limit: Duration,
) -> Result<R, String> {
    let json = serde_json::to_string(question).map_err(|error| error.to_string())?;
    match manager.consensus().call(node, ROLLOUT, [topic, &json].join(" ").into_bytes(), limit).await {
        Ok(reply) => {
            serde_json::from_slice(&reply).map_err(|error| format!("cannot read the reply of {node}: {error}"))
        }
        Err(CallError::Failed { why, .. }) => Err(why),
        Err(error) => Err(error.to_string()),
    }
}

/// The question in the body of a call, if the call has this topic.
pub(super) fn parse<Q: DeserializeOwned>(body: &[u8], topic: &str) -> Option<Q> {
    serde_json::from_slice(body.strip_prefix(topic.as_bytes())?.strip_prefix(b" ")?).ok()
}

/// Replies to a call, or refuses it with a message.
pub(super) fn reply<R: Serialize>(call: MemberCall, result: Result<R, String>) {
    match result.and_then(|reply| serde_json::to_vec(&reply).map_err(|error| error.to_string())) {
        Ok(body) => call.answer(body),
        Err(why) => call.refuse(why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn question_is_parsed_only_under_its_own_topic() {
        assert_eq!(parse::<u8>(b"pool 7", "pool"), Some(7));
        for body in [&b"pool-usage 7"[..], b"pool", b"pool x", b"7", b"pool \xff"] {
            assert_eq!(parse::<u8>(body, "pool"), None);
        }
    }
}
