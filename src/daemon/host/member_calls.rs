//! Questions from one daemon to another, sent over the cluster manager's connections.
//!
//! The body of a call is a topic, a space and the question in JSON. The reply is JSON too. `member::calls` receives the calls.
//!
//! A plain refusal is only a sentence. A caller that puts `typed` before the topic gets `error` and a [`Error`]
//! in JSON as the reply instead.

use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use shimai_manager::consensus::{CallError, MemberCall};
use shimai_manager::{Manager, ROLLOUT};
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The refusal of a request that a member cannot decode. All releases send this text.
pub(crate) const UNSUPPORTED: &str = "this version does not support the request";

/// The start of a call whose caller understands a reply with [`ERROR_PREFIX`].
pub(crate) const TYPED_PREFIX: &[u8] = b"typed ";
/// The start of a reply that is an error. No JSON starts like this.
const ERROR_PREFIX: &[u8] = b"error ";

/// Why a question to a member has no reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AskError {
    /// The member's handler has failed.
    #[error(transparent)]
    Refused(Error),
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

impl AskError {
    pub(crate) fn kind(&self) -> ErrorKind {
        match self {
            Self::Refused(error) => error.kind,
            Self::Unsupported { .. } => ErrorKind::Unsupported,
            Self::NoReply(_) => ErrorKind::Unavailable,
            Self::BadQuestion(_) => ErrorKind::Invalid,
            Self::BadReply { .. } => ErrorKind::Failed,
        }
    }
}

/// A question to a member. Its JSON is the body of the call, so a struct with one unnamed field is sent as that field.
pub(crate) trait Call: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The first word of the body.
    const TOPIC: &'static str;
    /// What the member replies.
    type Reply: Serialize + DeserializeOwned;
}

/// Asks a member, which may be this one.
pub(crate) async fn ask<C: Call>(
    manager: &Manager,
    node: &str,
    call: &C,
    limit: Duration,
) -> Result<C::Reply, AskError> {
    ask_on_topic(manager, node, C::TOPIC, call, limit).await
}

/// Like [`ask`], for a topic whose reply depends on the variant of the question.
pub(crate) async fn ask_on_topic<Q: Serialize + Sync, R: DeserializeOwned>(
    manager: &Manager,
    node: &str,
    topic: &str,
    question: &Q,
    limit: Duration,
) -> Result<R, AskError> {
    let json = serde_json::to_string(question).map_err(AskError::BadQuestion)?;
    let body = [TYPED_PREFIX, topic.as_bytes(), b" ", json.as_bytes()].concat();
    let reply = call(manager, node, body, limit).await?;
    decode_reply(node, &reply)
}

fn decode_reply<R: DeserializeOwned>(node: &str, reply: &[u8]) -> Result<R, AskError> {
    let unreadable = |source| AskError::BadReply { node: node.into(), source };
    match reply.strip_prefix(ERROR_PREFIX) {
        Some(error) => Err(serde_json::from_slice(error).map_or_else(unreadable, AskError::Refused)),
        None => serde_json::from_slice(reply).map_err(unreadable),
    }
}

async fn call(manager: &Manager, node: &str, body: Vec<u8>, limit: Duration) -> Result<Vec<u8>, AskError> {
    match manager.consensus().call(node, ROLLOUT, body, limit).await {
        Ok(reply) => Ok(reply),
        Err(CallError::Failed { node, why }) if why == UNSUPPORTED => Err(AskError::Unsupported { node }),
        Err(CallError::Failed { why, .. }) => Err(AskError::Refused(Error::new(why))),
        Err(error) => Err(AskError::NoReply(error)),
    }
}

/// Replies to a call. Without [`TYPED_PREFIX`], the caller gets only the message of an error.
pub(crate) fn reply<R: Serialize>(call: MemberCall, result: Result<R, Error>) {
    match result.and_then(|reply| serde_json::to_vec(&reply).map_err(|error| Error::new(error.to_string()))) {
        Ok(body) => call.answer(body),
        Err(why) if call.body.starts_with(TYPED_PREFIX) => call.answer(encode_error(why)),
        Err(why) => call.refuse(why.message),
    }
}

fn encode_error(error: Error) -> Vec<u8> {
    // A reply names even the default kind.
    let kind = error.kind;
    [ERROR_PREFIX, &serde_json::to_vec(&error.with_kind(kind)).expect("an error has no maps")].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_reaches_the_caller_with_its_kind_and_next_command() {
        let sent = Error::of(ErrorKind::NoSpace, "full").next("pool list");
        let received = decode_reply::<()>("a", &encode_error(sent.clone()));
        assert!(matches!(received, Err(AskError::Refused(error)) if error == sent));
        assert_eq!(decode_reply::<String>("a", br#""error {}""#).unwrap(), "error {}");
    }
}
