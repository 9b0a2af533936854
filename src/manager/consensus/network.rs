//! Sends Raft's messages to other members.

#![expect(clippy::result_large_err, reason = "openraft defines these error types")]

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;
use std::time::Duration;

use openraft::error::{Infallible, InstallSnapshotError, NetworkError, RPCError, RaftError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetwork, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, InstallSnapshotRequest, InstallSnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::{AnyError, EmptyNode, EntryPayload, LogId, Vote};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::candidacy::Candidacy;
use super::{RaftTiming, ballots, lane_for};
use crate::store::{LogStore, Types};
use crate::transport::{APPEND, CallError, Transport};
use shimai_cluster::state::Member;
use shimai_io::clock;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_io::watched::Watched;

/// The network implementation for openraft.
#[derive(Clone, Debug)]
pub(super) struct Network {
    pub(super) transport: Arc<Transport>,
    /// Members by name, as the transport knows them.
    pub(super) members: watch::Receiver<BTreeMap<String, Member>>,
    pub(super) timing: RaftTiming,
    pub(super) state: watch::Receiver<Arc<shimai_cluster::state::ClusterState>>,
    /// Whether sending is suspended and replies are ignored.
    pub(super) is_suspended: Arc<AtomicBool>,
    /// Whether a majority replies to this member.
    pub(super) has_majority: watch::Receiver<bool>,
    /// This member's number. Its store, `log`, replies for its additional ballots.
    pub(super) number: u64,
    pub(super) log: LogStore,
    pub(super) candidacy: Arc<Candidacy>,
}

/// An AppendEntries request, with the leader's view of its connectivity.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Append {
    pub(super) request: AppendEntriesRequest<Types>,
    /// Whether a majority replies to the leader. A partitioned leader does not step down, so its followers could not
    /// tell otherwise.
    pub(super) has_majority: bool,
    /// Whether the leader has received nothing from the recipient for [`Timing::silence`]. The recipient is about to be
    /// declared lost, and could not tell otherwise.
    #[serde(default)]
    #[serde(rename = "is_unheard")]
    pub(super) is_recipient_silent: bool,
}

/// The Raft client for one ballot.
#[derive(Debug)]
pub(super) struct BallotClient {
    network: Network,
    target: u64,
    pending: Vec<PendingAppend>,
    /// Whether the client has sent an AppendEntries request. Raft makes a new client for each confirmation of its leadership.
    is_used: bool,
}

/// An AppendEntries request in flight. Raft resends entries after one heartbeat interval, which large entries, a slow
/// disk or a distant member would always exceed. So a repeated request waits for the reply to the first.
#[derive(Debug)]
struct PendingAppend {
    vote: Vote<u64>,
    before: Option<LogId<u64>>,
    last: LogId<u64>,
    reply: JoinHandle<Result<AppendEntriesResponse<u64>, RaftRpcError>>,
}

/// The timeout after which entries are really sent again.
const RESEND_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for a vote, and for a confirmation of the leader.
pub(super) const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

type RaftRpcError<E = Infallible> = RPCError<u64, EmptyNode, RaftError<u64, E>>;

impl RaftNetworkFactory<Types> for Network {
    type Network = BallotClient;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> BallotClient {
        BallotClient { network: self.clone(), target, pending: Vec::new(), is_used: false }
    }
}

impl Clone for BallotClient {
    fn clone(&self) -> Self {
        Self { network: self.network.clone(), target: self.target, pending: Vec::new(), is_used: false }
    }
}

impl BallotClient {
    fn is_own(&self) -> bool {
        ballots::member(self.target) == self.network.number
    }

    /// Replies for an additional ballot of this member: it acknowledges only a vote and entries that the local store
    /// has made durable.
    fn check_local_store<E: std::error::Error>(
        &self,
        vote: &Vote<u64>,
        last: Option<LogId<u64>>,
    ) -> Result<(), RaftRpcError<E>> {
        let is_stored = self.network.log.has(vote, last) && !self.network.is_suspended.load(Ordering::Acquire);
        if is_stored { Ok(()) } else { Err(not_ready_error()) }
    }

    fn encode_append<E: std::error::Error>(
        &self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<Vec<u8>, RaftRpcError<E>> {
        let last_contact = self.node().and_then(|node| self.network.transport.last_contact(&node));
        let silence = self.network.timing.in_force(&self.network.state.current()).silence;
        let is_recipient_silent = last_contact.is_none_or(|last_contact| clock::now().since(last_contact) >= silence);
        encode(&Append { request, has_majority: self.network.has_majority.current(), is_recipient_silent })
    }

    /// Sends the entries up to `last` unless they are in flight already, and returns the first reply that covers any of them.
    async fn replicate(
        &mut self,
        mut request: AppendEntriesRequest<Types>,
        last: LogId<u64>,
    ) -> Result<AppendEntriesResponse<u64>, RaftRpcError> {
        let vote = request.vote;
        let before = request.prev_log_id;
        // If the follower's last entry is in this log too, it has all earlier ones.
        let stored = self.network.candidacy.last_entry(vote.leader_id().term, self.target);
        if stored > before && stored.is_some_and(|entry| self.network.log.contains(entry)) {
            request.entries.retain(|entry| Some(entry.log_id) > stored);
            if request.entries.is_empty() {
                return Ok(AppendEntriesResponse::Success);
            }
            request.prev_log_id = stored;
        }
        // The follower still needs heartbeats while entries are in flight.
        let heartbeat = AppendEntriesRequest { entries: Vec::new(), ..request };
        self.pending.retain(|it| it.vote == vote && it.before <= before && before < Some(it.last) && it.last <= last);
        let is_repeated = self.pending.iter().any(|pending| pending.last == last);
        if !is_repeated {
            let reply = spawn(self.clone().send_entries(request));
            self.pending.push(PendingAppend { vote, before, last, reply });
        }
        let heartbeat = self.encode_append::<Infallible>(heartbeat)?;
        let client = self.clone();
        let keepalive = async {
            if is_repeated {
                let reply = client
                    .send_request::<AppendEntriesResponse<u64>, Infallible>(APPEND, heartbeat, REPLY_TIMEOUT)
                    .await;
                if let Ok(higher @ AppendEntriesResponse::HigherVote(_)) = reply {
                    return higher;
                }
            }
            std::future::pending().await
        };
        let first_reply = poll_fn(|context| {
            let requests = self.pending.iter_mut().enumerate();
            let mut polled =
                requests.map(|(index, it)| Pin::new(&mut it.reply).poll(context).map(|reply| (index, reply)));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        });
        let (index, reply) = tokio::select! {
            first = first_reply => first,
            higher = keepalive => return Ok(higher),
        };
        let answered = self.pending.remove(index);
        match reply.unwrap_or_else(|error| Err(RPCError::Network(NetworkError::new(&error)))) {
            Ok(AppendEntriesResponse::Success) if answered.last < last => {
                Ok(AppendEntriesResponse::PartialSuccess(Some(answered.last)))
            }
            // The conflict is about another entry than the one that Raft now asks about.
            Ok(AppendEntriesResponse::Conflict) if answered.before != before => Err(not_ready_error()),
            reply => reply,
        }
    }

    /// Sends entries. A configuration is encoded on another thread, so that heartbeats and lease renewals do not wait for it.
    async fn send_entries(
        self,
        request: AppendEntriesRequest<Types>,
    ) -> Result<AppendEntriesResponse<u64>, RaftRpcError> {
        // Raft repeats the request at every heartbeat, so encoding it for a dead member would slow down the failover.
        if let Some(node) = self.node().filter(|node| !self.network.transport.is_connected(node)) {
            let error = CallError::Unreachable { node, why: "there is no connection".to_owned() };
            return Err(RPCError::Unreachable(Unreachable::new(&error)));
        }
        let mut payloads = request.entries.iter().map(|entry| &entry.payload);
        let body = if payloads.any(|it| matches!(it, EntryPayload::Normal(entry) if entry.configuration().is_some())) {
            let client = self.clone();
            let encoded = spawn_blocking(move || client.encode_append::<Infallible>(request)).await;
            encoded.unwrap_or_else(|error| Err(RPCError::Network(NetworkError::new(&error))))?
        } else {
            self.encode_append(request)?
        };
        self.send_request(APPEND, body, RESEND_TIMEOUT).await
    }

    /// The name of the member that owns the target ballot.
    fn node(&self) -> Option<String> {
        let members = self.network.members.current();
        members.iter().find(|(_, member)| member.number == ballots::member(self.target)).map(|(name, _)| name.clone())
    }

    /// Handles a snapshot for an additional ballot. Only a member's first ballot receives the data; the others succeed
    /// once its log has reached the snapshot.
    async fn share_snapshot(
        &mut self,
        request: &InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RaftRpcError<InstallSnapshotError>> {
        let vote = request.vote;
        let prev_log_id = request.meta.last_log_id;
        if !request.done {
            return Ok(InstallSnapshotResponse { vote });
        }
        let probe = AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit: None };
        match self.append_entries(probe, option).await {
            Ok(AppendEntriesResponse::Success) => Ok(InstallSnapshotResponse { vote }),
            _ => Err(not_ready_error()),
        }
    }

    async fn send_request<A: DeserializeOwned, E: std::error::Error>(
        &self,
        topic: &str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<A, RaftRpcError<E>> {
        // Raft retries a failure immediately, unless it is reported as `Unreachable`.
        let unreachable = |error: &CallError| RPCError::Unreachable(Unreachable::new(error));
        let check_suspended = |node: &str| match self.network.is_suspended.load(Ordering::Acquire) {
            true => {
                let why = "this member is deciding whether to continue alone".to_owned();
                Err(unreachable(&CallError::Unreachable { node: node.to_owned(), why }))
            }
            false => Ok(()),
        };
        let node = self.node().ok_or_else(|| {
            let node = format!("member {}", self.target);
            let why = "the target member is unknown on this node".to_owned();
            unreachable(&CallError::Unreachable { node, why })
        })?;
        check_suspended(&node)?;
        let reply = self.network.transport.request(&node, lane_for(&body), topic, body, limit).await;
        check_suspended(&node)?;
        let reply = reply.map_err(|error| unreachable(&error))?;
        serde_json::from_slice(&reply).map_err(|error| RPCError::Network(NetworkError::new(&error)))
    }
}

fn not_ready_error<E: std::error::Error>() -> RaftRpcError<E> {
    RPCError::Unreachable(Unreachable::new(&AnyError::error("the member no longer holds this vote")))
}

fn encode<E: std::error::Error>(message: &impl Serialize) -> Result<Vec<u8>, RaftRpcError<E>> {
    serde_json::to_vec(message).map_err(|error| RPCError::Network(NetworkError::from(AnyError::new(&error))))
}

impl RaftNetwork<Types> for BallotClient {
    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<u64>, RaftRpcError> {
        let last = request.entries.last().map(|entry| entry.log_id);
        if self.is_own() {
            self.check_local_store(&request.vote, last.or(request.prev_log_id))?;
            return Ok(AppendEntriesResponse::Success);
        }
        // A confirmation waits for a distant member. Replication does not, because the next entries would queue behind the request.
        let is_confirmation = !std::mem::replace(&mut self.is_used, true) && last.is_none();
        let limit = if is_confirmation { REPLY_TIMEOUT } else { option.hard_ttl() };
        let reply = async {
            match last {
                Some(last) => self.replicate(request, last).await,
                None => self.send_request(APPEND, self.encode_append::<Infallible>(request)?, REPLY_TIMEOUT).await,
            }
        };
        timeout(limit, reply).await.unwrap_or_else(|error| Err(RPCError::Network(NetworkError::new(&error))))
    }

    async fn install_snapshot(
        &mut self,
        mut request: InstallSnapshotRequest<Types>,
        option: RPCOption,
    ) -> Result<InstallSnapshotResponse<u64>, RaftRpcError<InstallSnapshotError>> {
        if self.target != ballots::member(self.target) {
            return self.share_snapshot(&request, option).await;
        }
        // Append the data as raw bytes, because JSON would encode it as a list of numbers.
        let data = std::mem::take(&mut request.data);
        let mut body = encode(&request)?;
        body.push(b'\n');
        body.extend(data);
        self.send_request("snapshot", body, option.hard_ttl()).await
    }

    async fn vote(&mut self, request: VoteRequest<u64>, _: RPCOption) -> Result<VoteResponse<u64>, RaftRpcError> {
        if self.is_own() {
            self.check_local_store(&request.vote, request.last_log_id)?;
            return Ok(VoteResponse { vote: request.vote, vote_granted: true, last_log_id: request.last_log_id });
        }
        let term = request.vote.leader_id().term;
        self.network.candidacy.on_request(term, clock::now());
        let body = encode::<Infallible>(&request)?;
        let reply = self.send_request::<VoteResponse<u64>, Infallible>("vote", body, REPLY_TIMEOUT).await?;
        if let Some(last_entry) = reply.last_log_id.filter(|_| reply.vote_granted) {
            self.network.candidacy.on_granted(term, self.target, last_entry);
        }
        let is_rival = reply.vote.leader_id().voted_for() == Some(self.target);
        if is_rival && reply.last_log_id < request.last_log_id {
            self.network.candidacy.on_outdated_rival(term, reply.vote);
        }
        Ok(reply)
    }

    fn backoff(&self) -> Backoff {
        Backoff::new(std::iter::repeat(self.network.timing.heartbeat))
    }
}

/// Decodes a snapshot chunk: a JSON header, a newline and the raw data.
pub(super) fn decode_snapshot(body: &[u8]) -> Option<InstallSnapshotRequest<Types>> {
    let end = body.iter().position(|byte| *byte == b'\n')?;
    let mut request: InstallSnapshotRequest<Types> = serde_json::from_slice(&body[..end]).ok()?;
    request.data = body[end + 1..].to_vec();
    Some(request)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::samples::assert_samples_survive;

    #[test]
    fn released_raft_messages_keep_every_field() {
        assert_samples_survive::<Append>("members/append");
        assert_samples_survive::<AppendEntriesResponse<u64>>("members/append-answer");
        assert_samples_survive::<VoteRequest<u64>>("members/vote");
        assert_samples_survive::<VoteResponse<u64>>("members/vote-answer");
        assert_samples_survive::<InstallSnapshotRequest<Types>>("members/snapshot");
        assert_samples_survive::<InstallSnapshotResponse<u64>>("members/snapshot-answer");
    }
}
