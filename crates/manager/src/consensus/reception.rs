//! Dispatches incoming requests to Raft, to the join handlers or to the manager.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::raft::AppendEntriesResponse;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::{Call, Inner, URGENT_MAX, network};
use crate::store::from_json;
use crate::transport::{Caller, Question};
use shimai_io::clock;

impl Inner {
    /// Handles incoming requests until the transport closes.
    pub(super) async fn receive(self: Arc<Self>, mut questions: mpsc::Receiver<Question>) {
        while let Some(Question { caller, topic, body, reply }) = questions.recv().await {
            if let (Caller::Member(from), Some(kind)) = (&caller, topic.strip_prefix("call ")) {
                let call = Call { from: from.clone(), kind: kind.to_owned(), body, reply };
                if let Err(mpsc::error::TrySendError::Full(call)) = self.ways.calls.try_send(call) {
                    call.refuse("the member is overloaded");
                }
                continue;
            }
            let inner = Arc::clone(&self);
            tokio::spawn(async move {
                // The caller may have timed out.
                let _ = reply.send(inner.answer(&caller, &topic, &body).await);
            });
        }
    }

    async fn answer(&self, caller: &Caller, topic: &str, body: &[u8]) -> Result<Vec<u8>, String> {
        if self.is_aside.load(Ordering::Acquire) && ["append", "vote", "snapshot", "propose"].contains(&topic) {
            return Err("this member is deciding whether to continue alone".into());
        }
        match (caller, topic) {
            (Caller::Member(node), "append") => {
                // Take the time on arrival, so that a slow disk does not make the leader's message look newer.
                let came = clock::now();
                let network::Append { request, has_majority, is_unheard } = decode_large(body).await?;
                let answer = self.raft.append_entries(request).await.map_err(words)?;
                if !matches!(answer, AppendEntriesResponse::HigherVote(_)) && !is_unheard {
                    self.hear_leader(node, has_majority, came);
                }
                encode(&answer)
            }
            (Caller::Member(_), "vote") => encode(&self.raft.vote(decode(body)?).await.map_err(words)?),
            (Caller::Member(_), "snapshot") => {
                let piece = network::decode_snapshot(body).ok_or("the request cannot be decoded")?;
                encode(&self.raft.install_snapshot(piece).await.map_err(words)?)
            }
            (Caller::Member(_), "propose") => encode(&self.propose_here(decode_large(body).await?).await),
            (Caller::Newcomer, "join") => encode(&self.admit(&decode(body)?).await.map_err(words)?),
            (Caller::Returning(node), "return") => encode(&self.readmit(node, &decode(body)?).await.map_err(words)?),
            _ => Err(format!("{caller:?} is not allowed to call {topic:?}")),
        }
    }
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    serde_json::from_slice(body).map_err(|error| format!("the request cannot be decoded: {error}"))
}

/// Decodes a message that can contain a configuration. A long one is decoded on another thread, so that heartbeats and lease
/// renewals do not wait for it.
async fn decode_large<T: DeserializeOwned + Send + 'static>(body: &[u8]) -> Result<T, String> {
    let parse = |body: &[u8]| from_json(body).map_err(|error| format!("the request cannot be decoded: {error}"));
    if body.len() <= URGENT_MAX {
        return parse(body);
    }
    let body = body.to_vec();
    tokio::task::spawn_blocking(move || parse(&body)).await.map_err(words)?
}

fn encode(answer: &impl Serialize) -> Result<Vec<u8>, String> {
    serde_json::to_vec(answer).map_err(words)
}

fn words(error: impl std::fmt::Display) -> String {
    error.to_string()
}
