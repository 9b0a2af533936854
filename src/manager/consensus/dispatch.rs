//! Dispatches incoming requests to Raft, to the join handlers or to the manager.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::raft::{AppendEntriesResponse, VoteRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;

use super::distance::CAMPAIGN;
use super::newcomers::MEMBER_LIST;
use super::verification::LOG_POSITION;
use super::{Inner, MemberCall, ProposeError, URGENT_BYTES_MAX, network};
use crate::joining::IS_ACTIVE;
use crate::store::from_json;
use crate::transport::{Caller, IncomingRequest, RequestFailure};
use shimai_cluster::state::stored::StoredEntry;
use shimai_io::clock;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_io::watched::Watched;

impl Inner {
    /// Handles incoming requests until the transport closes.
    pub(super) async fn serve_requests(self: Arc<Self>, mut requests: mpsc::Receiver<IncomingRequest>) {
        while let Some(IncomingRequest { caller, topic, body, reply }) = requests.recv().await {
            if let (Caller::Member(from), Some(kind)) = (&caller, topic.strip_prefix("call ")) {
                let call = MemberCall { from: from.clone(), kind: kind.to_owned(), body, reply };
                if let Err(mpsc::error::TrySendError::Full(call)) = self.channels.calls.try_send(call) {
                    call.refuse("the member is overloaded");
                }
                continue;
            }
            let inner = Arc::clone(&self);
            spawn(async move {
                // The caller may have timed out.
                let _ = reply.send(inner.handle_request(&caller, &topic, &body).await);
            });
        }
    }

    async fn handle_request(&self, caller: &Caller, topic: &str, body: &[u8]) -> Result<Vec<u8>, RequestFailure> {
        if self.is_suspended.load(Ordering::Acquire)
            && ["append", "vote", "snapshot", "propose", CAMPAIGN].contains(&topic)
        {
            return Err(RequestFailure::Suspended);
        }
        match (caller, topic) {
            (Caller::Member(node), "append") => {
                // Take the time on arrival, so that a slow disk does not make the leader's message look newer.
                let received_at = clock::now();
                let network::Append { request, has_majority, is_recipient_silent } = decode_large(body).await?;
                self.verification.current().check_leader(&request.vote)?;
                let reply = self.raft.append_entries(request).await.map_err(failed)?;
                if !matches!(reply, AppendEntriesResponse::HigherVote(_)) && !is_recipient_silent {
                    self.on_leader_message(node, has_majority, received_at);
                }
                encode(&reply)
            }
            (Caller::Member(_), "vote") => {
                let request: VoteRequest<u64> = decode(body)?;
                self.verification.current().check_candidate(request.last_log_id)?;
                encode(&self.raft.vote(request).await.map_err(failed)?)
            }
            (Caller::Member(_), "snapshot") => {
                let chunk = network::decode_snapshot(body).ok_or(RequestFailure::BadSnapshot)?;
                self.verification.current().check_leader(&chunk.vote)?;
                encode(&self.raft.install_snapshot(chunk).await.map_err(failed)?)
            }
            (Caller::Member(node), "propose") => {
                let entry: StoredEntry = decode_large(body).await?;
                let outcome = match self.proposal_blocks_failover(node, entry.undecoded()) {
                    true => Err(ProposeError::NoLeader),
                    false => self.propose_here(entry).await,
                };
                encode(&outcome)
            }
            (Caller::Member(node), CAMPAIGN) => {
                self.campaign(node).await;
                Ok(Vec::new())
            }
            (Caller::Member(_), MEMBER_LIST) => encode(&self.state.current().members),
            (Caller::Member(node), LOG_POSITION) => encode(&self.log_position(node)),
            (Caller::Returning(node), IS_ACTIVE) => encode(&(*node == self.node || self.is_reachable(node))),
            (Caller::Newcomer, "join") => encode(&self.admit(&decode(body)?).await.map_err(failed)?),
            (Caller::Returning(node), "return") => encode(&self.readmit(node, &decode(body)?).await.map_err(failed)?),
            _ => Err(RequestFailure::Forbidden { caller: caller.clone(), topic: topic.into() }),
        }
    }
}

fn decode<T: DeserializeOwned>(body: &[u8]) -> Result<T, RequestFailure> {
    serde_json::from_slice(body).map_err(|error| RequestFailure::Decode { error })
}

/// Decodes a message that can contain a configuration. A long one is decoded on another thread, so that heartbeats and lease
/// renewals do not wait for it.
async fn decode_large<T: DeserializeOwned + Send + 'static>(body: &[u8]) -> Result<T, RequestFailure> {
    let parse = |body: &[u8]| from_json(body).map_err(|error| RequestFailure::Decode { error });
    if body.len() <= URGENT_BYTES_MAX {
        return parse(body);
    }
    let body = body.to_vec();
    spawn_blocking(move || parse(&body)).await.map_err(failed)?
}

fn encode(reply: &impl Serialize) -> Result<Vec<u8>, RequestFailure> {
    serde_json::to_vec(reply).map_err(failed)
}

fn failed(error: impl std::error::Error + Send + Sync + 'static) -> RequestFailure {
    RequestFailure::Handler(Box::new(error))
}
