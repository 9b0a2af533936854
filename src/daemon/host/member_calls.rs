//! Questions from one daemon to another, sent over the cluster manager's connections.
//!
//! The body of a call is a topic, a space and the question in JSON. The reply is JSON too. `member::calls` receives the calls.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::cluster::catalog::CatalogError;
use crate::manager::consensus::{CallError, MemberCall};
use crate::manager::{Manager, ROLLOUT};

/// The refusal of a request that a member cannot decode. All releases send this text.
pub(in crate::daemon) const UNSUPPORTED: &str = "this version does not support the request";

/// Why a question to a member has no reply.
#[derive(Debug, thiserror::Error)]
pub(in crate::daemon) enum AskError {
    /// The member's handler has failed with this message.
    #[error("{0}")]
    Refused(String),
    /// The member runs a release that does not know the question.
    #[error("shimai on {node} does not support the request; upgrade it there")]
    Unsupported { node: String },
    /// The member is unreachable, or did not reply in time. It may have handled the question.
    #[error(transparent)]
    NoReply(CallError),
    /// The question cannot be encoded, such as a path that is not UTF-8.
    #[error(transparent)]
    BadQuestion(serde_json::Error),
    /// The reply has another type than the caller expects.
    #[error("cannot read the reply of {node}: {source}")]
    BadReply { node: String, source: serde_json::Error },
}

/// Asks a member, which may be this one.
pub(in crate::daemon) async fn ask<Q: Serialize + Sync, R: DeserializeOwned>(
    manager: &Manager,
    node: &str,
    topic: &str,
    question: &Q,
    limit: Duration,
) -> Result<R, AskError> {
    let json = serde_json::to_string(question).map_err(AskError::BadQuestion)?;
    match manager.consensus().call(node, ROLLOUT, [topic, &json].join(" ").into_bytes(), limit).await {
        Ok(reply) => serde_json::from_slice(&reply).map_err(|source| AskError::BadReply { node: node.into(), source }),
        Err(CallError::Failed { node, why }) if why == UNSUPPORTED => Err(AskError::Unsupported { node }),
        Err(CallError::Failed { why, .. }) => Err(AskError::Refused(why)),
        Err(error) => Err(AskError::NoReply(error)),
    }
}

/// Replies to a call, or refuses it with a message.
pub(in crate::daemon) fn reply<R: Serialize>(call: MemberCall, result: Result<R, CatalogError>) {
    match result.and_then(|reply| serde_json::to_vec(&reply).map_err(|error| CatalogError::new(error.to_string()))) {
        Ok(body) => call.answer(body),
        Err(why) => call.refuse(why.message),
    }
}
