//! The replicated cluster log: every member applies the same entries in the same order, whichever member proposed them.
//!
//! ```text
//! propose ──> leader ──> log of a majority ──> ClusterState::apply on every member ──> state()
//! ```
//!
//! openraft implements Raft. This module adds leader tracking (`term`), election control (`election`), forwarding to the
//! leader (`proposals`), and the mapping from members to voters (`voters`). Membership is stored in the log, so the next
//! leader resumes an interrupted change.
//!
//! Not here: storage (`store`), networking (`transport`), and joining a cluster (`joining`).

mod addresses;
mod backoff;
mod ballots;
mod candidacy;
mod connections;
mod dispatch;
mod distance;
mod election;
mod instance;
mod lost_peer;
mod maintenance;
mod network;
mod newcomers;
mod one_way;
mod path_reports;
mod proposals;
mod renumbering;
mod term;
#[cfg(test)]
mod tests;
mod timing;
mod verification;
mod voters;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use openraft::Raft;
use parking_lot::{Mutex, RwLock};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::timeout;

use super::heartbeat::HeartbeatSignal;
use super::identity::{Identity, IdentityError, TlsSettings};
use super::joining::Invitations;
pub use super::store::AppliedEntry;
use super::store::{LogStore, StateMachine, Store, StoreError, Types};
pub use super::transport::{CallError, DataConnection, PathState, PathStatus, RejectedCaller};
pub use super::transport::{IncomingStream, MeasuredPath};
use super::transport::{Lane, RequestFailure, StreamHandlers, Transport};
use crate::Boxed;
pub use addresses::NewAddresses;
use instance::RaftInstance;
pub use proposals::{ConfirmError, ProposeError};
use shimai_cluster::catalog::is_online;
use shimai_cluster::configuration::Configuration;
use shimai_cluster::state::stored::StoredEntry;
use shimai_cluster::state::{ClusterState, Entry, Incarnation, LeaderId, Member, MemberKind, MembershipEpoch, Refusal};
use shimai_io::clock;
use shimai_io::task::boxed;
use shimai_io::tcp::SocketError;
use shimai_io::watched::Watched;
use shimai_model::time::Instant;
pub use term::{LeaderTerm, Leadership};
pub use timing::RaftTiming;

/// The queue length for incoming calls to the manager.
const CALLS_MAX: usize = 256;

/// Calls with a longer timeout than this use the bulk lane.
const URGENT_TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// The largest message on the urgent lane, which carries votes and heartbeats.
const URGENT_BYTES_MAX: usize = 16 << 10;

/// The settings for starting a member.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The member's directory, created by `joining::found` or `joining::join`.
    pub folder: PathBuf,
    /// The addresses to listen on. Peers connect to the addresses in the member list.
    pub listen: Vec<SocketAddr>,
    /// The timeouts, which must be the same on all members.
    pub timing: RaftTiming,
}

/// The reason why a member cannot start.
#[derive(Debug, Error)]
pub enum StartError {
    /// The member's certificate or key cannot be used.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The cluster store cannot be used.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// A listening socket cannot be opened.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// A thread or timer cannot be created.
    #[error("cannot create a thread or timer for the cluster log: {0}")]
    Thread(#[source] std::io::Error),
    /// The timeouts are inconsistent.
    #[error(
        "invalid timing: the heartbeat {heartbeat:?} and the election timeouts {shortest:?} and {longest:?} must \
         increase in that order"
    )]
    Timing {
        /// The heartbeat interval.
        heartbeat: Duration,
        /// The minimum election timeout.
        shortest: Duration,
        /// The maximum election timeout.
        longest: Duration,
    },
    /// The stored log cannot be applied.
    #[error("cannot apply the cluster log: {0}")]
    Log(#[source] Box<openraft::error::Fatal<u64>>),
}

/// An incoming request for the manager, from another member or from this one.
#[derive(Debug)]
pub struct MemberCall {
    /// The name of the calling member.
    pub from: String,
    /// The request type, as given to [`Consensus::call`].
    pub kind: String,
    /// The request's payload.
    pub body: Vec<u8>,
    reply: oneshot::Sender<Result<Vec<u8>, RequestFailure>>,
}

impl MemberCall {
    /// Sends the reply. If a call is dropped instead, the caller gets an error.
    pub fn answer(self, body: Vec<u8>) {
        // The caller may have timed out.
        let _ = self.reply.send(Ok(body));
    }

    /// Replies with an error message.
    pub fn refuse(self, why: impl Into<String>) {
        let _ = self.reply.send(Err(RequestFailure::Refused(why.into())));
    }
}

/// The state of a member, as this member sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's number.
    pub number: u64,
    /// Whether the member is a node or an arbiter.
    pub kind: MemberKind,
    /// The member's current votes, which it gets once it has the log. During a change, the larger number.
    pub votes: usize,
    /// Whether the member is leaving the cluster.
    pub is_leaving: bool,
    /// When the last message from the member arrived. Now for this member itself, and for an online learner to which
    /// this one needs no connection.
    pub last_contact: Option<Instant>,
    /// The incarnation that sent that message. The log may not have it yet.
    pub start: Option<Incarnation>,
    /// The network paths to the member. Empty for this member itself, and for such a learner.
    pub paths: Vec<PathStatus>,
}

/// A handle to the running local member of the cluster log. The member stops when the last clone is dropped, or on
/// [`stop`](Self::stop).
#[derive(Clone)]
pub struct Consensus(Arc<ConsensusShared>);

/// The state shared by all `Consensus` handles. Dropping it stops the member.
struct ConsensusShared {
    node: String,
    /// The current Raft instance. `go_alone` replaces it.
    instance: RwLock<RaftInstance>,
    runtime: Handle,
}

impl Drop for ConsensusShared {
    fn drop(&mut self) {
        let instance = self.instance.get_mut();
        instance.tasks.abort_all();
        let inner = Arc::clone(&instance.inner);
        self.runtime.spawn(boxed(async move { inner.stop().await }));
    }
}

/// The state shared by the tasks of one Raft instance.
pub(super) struct Inner {
    pub(super) settings: Settings,
    pub(super) node: String,
    number: u64,
    pub(super) epoch: MembershipEpoch,
    incarnation: Incarnation,
    raft: Raft<Types>,
    runtime: Handle,
    log: LogStore,
    machine: StateMachine,
    transport: Arc<Transport>,
    /// The signal that drives Raft's ticks.
    ticks: Arc<HeartbeatSignal>,
    pub(super) state: watch::Receiver<Arc<ClusterState>>,
    /// The index of the last applied entry.
    index: watch::Receiver<Option<u64>>,
    /// When a message from a leader with a majority was last accepted.
    leader_contact: Mutex<Option<Instant>>,
    candidacy: Arc<candidacy::Candidacy>,
    /// When this member last had quorum. On a leader, the start of the last round that a majority confirmed.
    confirmed: Mutex<Option<Instant>>,
    /// Signals each confirming round that was not a heartbeat, since it can replace one.
    round_confirmed: Notify,
    /// The start time to report for the first leader term, from which a successor's wait is counted. Set after
    /// `go_alone`.
    since: Option<Instant>,
    /// Whether the member has suspended sending and accepting Raft messages and proposals.
    is_suspended: Arc<AtomicBool>,
    verification: watch::Sender<verification::Verification>,
    /// The member that last reported the loss of its store, and when.
    lost_store: Mutex<Option<(String, Instant)>>,
    /// Held by the leader while it changes the voters, or gives a member a new number.
    voter_changes: tokio::sync::Mutex<()>,
    pub(super) channels: Channels,
}

/// The channels from the member to the rest of the manager. They persist across membership epochs.
#[derive(Clone)]
pub(super) struct Channels {
    leadership: watch::Sender<Leadership>,
    /// The number of times that this process has become leader.
    leader_terms: Arc<AtomicU64>,
    has_quorum: watch::Sender<bool>,
    is_superseded: watch::Sender<bool>,
    store_failure: watch::Sender<Option<String>>,
    calls: mpsc::Sender<MemberCall>,
    streams: StreamHandlers,
    pub(super) invitations: Arc<Invitations>,
    /// The addresses on which the next Raft instance listens.
    listen: watch::Sender<Vec<SocketAddr>>,
    new_addresses: watch::Sender<NewAddresses>,
    /// Held while `new_addresses` is stored.
    address_file: Arc<Mutex<()>>,
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consensus").field("node", &self.inner().node).finish_non_exhaustive()
    }
}

impl Consensus {
    /// Starts the member stored in `settings.dir`. The receiver gets the requests sent with [`call`](Self::call).
    ///
    /// # Errors
    /// The directory or the listening addresses cannot be used.
    pub async fn start(settings: Settings) -> Result<(Self, mpsc::Receiver<MemberCall>), StartError> {
        let identity = Identity::read(&settings.folder)?;
        let store = Store::open(&settings.folder, &identity.cluster())?;
        let (calls, receiver) = mpsc::channel(CALLS_MAX);
        let channels = Channels {
            leadership: watch::Sender::default(),
            leader_terms: Arc::default(),
            has_quorum: watch::Sender::new(false),
            is_superseded: watch::Sender::new(false),
            store_failure: watch::Sender::default(),
            calls,
            streams: StreamHandlers::default(),
            invitations: Arc::default(),
            listen: watch::Sender::new(settings.listen.clone()),
            new_addresses: watch::Sender::new(NewAddresses::read(&settings.folder)),
            address_file: Arc::default(),
        };
        let node = store.header.node.clone();
        let instance = RwLock::new(RaftInstance::start(settings, store, channels, None).await?);
        Ok((Self(Arc::new(ConsensusShared { node, instance, runtime: Handle::current() })), receiver))
    }

    /// Stops the member, and releases its directory.
    pub async fn stop(self) {
        self.stop_instance().await.machine.close();
    }

    async fn stop_instance(&self) -> Arc<Inner> {
        let inner = {
            let mut instance = self.0.instance.write();
            instance.tasks.abort_all();
            Arc::clone(&instance.inner)
        };
        inner.stop().await;
        inner
    }

    /// Makes this member the only voter of a new membership epoch, keeping its process and state. Members of the old
    /// epoch are then refused, and must `joining::rejoin`. `dead` names the other member if it was fenced. `since` is
    /// the time from which that member could renew no lease.
    ///
    /// This is safe only if there were two voters, the other can never do the same, and it has committed nothing that
    /// this member lacks. The caller must ensure that (rules 32 to 34).
    ///
    /// # Errors
    /// The store cannot be written, or the addresses cannot be bound again. The member then stays inactive until the
    /// call is repeated with the same `epoch`.
    pub async fn go_alone(
        &self,
        epoch: MembershipEpoch,
        dead: Option<String>,
        since: Instant,
    ) -> Result<(), StartError> {
        let consensus = self.clone();
        // Spawn on the member's runtime, so that the work cannot be cancelled halfway and the new tasks run there.
        let work = self.0.runtime.spawn(boxed(async move { consensus.restart_in_epoch(epoch, dead, since).await }));
        work.await.map_err(|error| StartError::Thread(error.into()))?
    }

    async fn restart_in_epoch(
        &self,
        epoch: MembershipEpoch,
        dead: Option<String>,
        since: Instant,
    ) -> Result<(), StartError> {
        let former = self.stop_instance().await;
        let store = Store::rewrite(&former.settings.folder, epoch, dead, former.machine.clone())?;
        let instance =
            RaftInstance::start(former.settings.clone(), store, former.channels.clone(), Some(since)).await?;
        *self.0.instance.write() = instance;
        Ok(())
    }

    /// Whether this member takes no part in the log for now: it neither votes nor answers, and is still heard.
    pub fn stand_aside(&self, is_suspended: bool) {
        self.inner().is_suspended.store(is_suspended, Ordering::Release);
    }

    pub(super) fn inner(&self) -> Arc<Inner> {
        Arc::clone(&self.0.instance.read().inner)
    }

    /// This member's name.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.0.node
    }

    /// The incarnation of this member: the current run of its daemon.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.inner().incarnation
    }

    /// The membership epoch that this member belongs to.
    #[must_use]
    pub fn membership_epoch(&self) -> MembershipEpoch {
        self.inner().epoch
    }

    /// Watches the cluster state, which is published after each batch of applied entries.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.inner().state.clone()
    }

    /// The current cluster state.
    #[must_use]
    pub fn latest(&self) -> Arc<ClusterState> {
        self.inner().state.current()
    }

    /// Subscribes to the entries that this member applies from now on. Each arrives after the state that it produced.
    /// Entries received as part of a snapshot are not delivered.
    #[must_use]
    pub fn entries(&self) -> mpsc::UnboundedReceiver<AppliedEntry> {
        self.inner().machine.subscribers().subscribe()
    }

    /// Watches the leader as this member knows it. Its own leadership may already be over; see
    /// [`confirm`](Self::confirm).
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner().channels.leadership.subscribe()
    }

    /// Watches whether this member and a majority of the voters follow the same leader, within [`RaftTiming::silence`].
    #[must_use]
    pub fn has_quorum(&self) -> watch::Receiver<bool> {
        self.inner().channels.has_quorum.subscribe()
    }

    /// The last time at which this member is known to have had quorum.
    #[must_use]
    pub fn majority_heard(&self) -> Option<Instant> {
        self.inner().last_majority_contact()
    }

    /// Watches whether the voters continued without this member (rule 35), or found that its store lost data (rule 36).
    /// The member must then stop, and `joining::rejoin`.
    #[must_use]
    pub fn is_superseded(&self) -> watch::Receiver<bool> {
        self.inner().channels.is_superseded.subscribe()
    }

    /// Returns when a leaving member has been removed. That member no longer receives the log, so it learns this from its peers'
    /// rejections.
    pub(crate) async fn wait_for_dismissal(&self, node: &str) {
        let inner = self.inner();
        let mut states = self.state();
        let is_removed = async { states.wait_for(|state| !state.members.contains_key(node)).await.is_ok() };
        tokio::select! {
            true = is_removed => {}
            () = inner.transport.dismissed(), if node == self.node() => {}
            else => std::future::pending().await,
        }
    }

    /// Commits an entry through the current leader. Returns once this member has applied it too, or after a short wait
    /// for that.
    ///
    /// Only [`ProposeError::Unknown`] leaves the outcome open. For entries that depend on a clock, use
    /// [`propose_here`](Self::propose_here).
    ///
    /// # Errors
    /// There is no leader, or no reply.
    pub fn propose(&self, entry: Entry) -> Boxed<'_, Result<Result<(), Refusal>, ProposeError>> {
        Box::pin(async move { self.inner().propose(entry).await })
    }

    /// Commits an entry only if this member is the leader, and never forwards it. The entry names the leader that it
    /// relies on: `Leadership::leader_term` has that id, and [`ClusterState::apply`] gets the id of the leader that wrote it.
    /// There is no timeout: the call returns when the outcome is known or leadership is lost.
    ///
    /// # Errors
    /// This member is not the leader, or the outcome is unknown.
    pub async fn propose_here(&self, entry: Entry) -> Result<Result<(), Refusal>, ProposeError> {
        self.inner().write(entry.into()).await.map(|(_, response)| response)
    }

    /// Confirms this member's leadership: a majority acknowledges it in a round that starts now, and all earlier
    /// committed entries are applied.
    ///
    /// # Errors
    /// This member is not the leader, or cannot confirm it within `limit`.
    pub async fn confirm(&self, limit: Duration) -> Result<(), ConfirmError> {
        self.inner().confirm(limit).await
    }

    /// The runtime that runs Raft. A task there that waits only for Raft avoids waking another thread.
    pub(super) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    /// Follows the paths to the members that have several addresses. The channel closes when the voter-set epoch changes.
    #[must_use]
    pub fn measured_paths(&self) -> watch::Receiver<BTreeMap<String, Vec<MeasuredPath>>> {
        self.inner().transport.measured_paths()
    }

    /// The catalog level of a member's program. `None` until this member has had a connection with it.
    pub(crate) fn catalog_level_of(&self, node: &str) -> Option<u32> {
        self.inner().transport.catalog_level_of(node)
    }

    /// Returns a separate connection to another member, for calls that transfer much data.
    #[must_use]
    pub fn data_connection(&self, node: &str) -> DataConnection {
        self.inner().transport.data_connection(node)
    }

    /// Opens a byte stream to another member's handler of `kind`. The future does not keep this member running.
    ///
    /// # Errors
    /// The member cannot be reached, or refuses the stream.
    pub fn open_stream(
        &self,
        node: &str,
        kind: &'static str,
        body: Vec<u8>,
    ) -> Boxed<'static, Result<tokio_rustls::client::TlsStream<tokio::net::TcpStream>, CallError>> {
        Box::pin(self.data_connection(node).into_stream(kind, body))
    }

    /// Returns the streams of `kind` that other members open from now on.
    #[must_use]
    pub fn streams(&self, kind: &str) -> mpsc::UnboundedReceiver<IncomingStream> {
        self.inner().channels.streams.register(kind)
    }

    /// Sends a request to the manager on another member or on this one, and returns the reply.
    ///
    /// With a `limit` of at most two seconds, a short request uses the heartbeat lane, where no long message delays it.
    /// Its reply must be short too.
    ///
    /// # Errors
    /// There is no reply within `limit`. Only [`CallError::Unreachable`] guarantees that the request was not delivered.
    pub fn call<'a>(
        &'a self,
        node: &'a str,
        kind: &'a str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Boxed<'a, Result<Vec<u8>, CallError>> {
        Box::pin(async move {
            if node != self.0.node {
                let lane = match kind {
                    // The renewal of hundreds of leases is long, but must not wait behind a configuration.
                    crate::member::message::RENEW => Lane::Urgent,
                    _ if limit <= URGENT_TIMEOUT_MAX => lane_for(&body),
                    _ => Lane::Bulk,
                };
                return self.inner().transport.request(node, lane, &format!("call {kind}"), body, limit).await;
            }
            let (reply, response) = oneshot::channel();
            let call = MemberCall { from: node.to_owned(), kind: kind.to_owned(), body, reply };
            let unreachable =
                |_| CallError::Unreachable { node: node.to_owned(), why: "the member is busy or shutting down".into() };
            self.inner().channels.calls.try_send(call).map_err(unreachable)?;
            match timeout(limit, response).await {
                Ok(Ok(response)) => {
                    response.map_err(|why| CallError::Failed { node: node.to_owned(), why: why.to_string() })
                }
                Ok(Err(_)) => Err(CallError::Failed {
                    node: node.to_owned(),
                    why: "the local request handler did not reply".into(),
                }),
                Err(_) => Err(CallError::TimedOut { node: node.to_owned(), limit }),
            }
        })
    }

    /// The status of all members, by name.
    #[must_use]
    pub fn members(&self) -> BTreeMap<String, MemberStatus> {
        self.inner().members()
    }

    /// Tells the other members that this daemon is shutting down. That needs no quorum.
    pub(crate) fn announce_exit(&self) {
        self.inner().transport.announce_exit();
    }

    /// Whether a member has reported that its daemon is shutting down.
    pub(crate) fn is_exiting(&self, node: &str) -> bool {
        self.inner().transport.is_exiting(node)
    }

    /// The other member, if it and this one each have half of the votes. Neither can then commit anything alone.
    #[must_use]
    pub fn other_half(&self) -> Option<String> {
        self.inner().other_half()
    }

    /// Whether the local log has a change of the timeouts that is not applied yet. Other members may have applied it.
    #[must_use]
    pub fn has_pending_timeouts(&self) -> bool {
        self.is_pending(StoredEntry::changes_timeouts)
    }

    /// Whether the local log has a matching configuration that is not applied yet. It may lack the unchanged resources.
    pub fn has_pending_configuration(&self, matches: impl Fn(&Configuration) -> bool) -> bool {
        self.is_pending(|entry| entry.configuration().is_some_and(&matches))
    }

    fn is_pending(&self, matches: impl Fn(&StoredEntry) -> bool) -> bool {
        let inner = self.inner();
        let next = inner.index.current().map_or(0, |applied| applied + 1);
        inner.log.any_since(next, matches)
    }

    /// The peers whose connections were refused here, by name or address, with the reason.
    #[must_use]
    pub fn turned_away(&self) -> BTreeMap<String, RejectedCaller> {
        self.inner().transport.rejected_callers()
    }

    /// The reason why this member no longer applies entries, if so: a failed or full disk, or another incarnation of
    /// it.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let inner = self.inner();
        let of_store = inner.channels.store_failure.current();
        let of_store = of_store.or_else(|| {
            self.is_store_stalled().then(|| "the state directory of this node does not respond".to_owned())
        });
        let of_store = of_store.or_else(|| self.pending_verification());
        of_store.or_else(|| inner.raft.metrics().current().running_state.as_ref().err().map(ToString::to_string))
    }

    /// The voters that do not list this node as a member, if they are most of the other voters. Fewer may only have an old log.
    pub(crate) fn voters_denying_membership(&self) -> Option<Vec<String>> {
        let others = self.members().into_iter().filter(|(name, member)| member.votes > 0 && name != self.node());
        let (denying, rest): (Vec<String>, Vec<String>) =
            others.map(|(name, _)| name).partition(|name| self.inner().transport.denies_membership(name));
        (denying.len() > rest.len()).then_some(denying)
    }

    /// Whether a write to the log is overdue. The other members cannot reach this one until it completes.
    pub(crate) fn is_store_stalled(&self) -> bool {
        self.inner().log.is_stalled().current()
    }

    /// The cause, once this member's store has failed. The member has then closed its connections, and takes part again only
    /// after it is stopped and started.
    #[must_use]
    pub fn store_failure(&self) -> watch::Receiver<Option<String>> {
        self.inner().channels.store_failure.subscribe()
    }
}

impl Inner {
    /// The timing under the cluster's timeouts setting. Its `election` and `heartbeat` are always those of `settings`.
    pub(super) fn timing(&self) -> RaftTiming {
        self.settings.timing.in_force(&self.state.current())
    }

    pub(super) fn tls(&self) -> TlsSettings {
        self.transport.tls()
    }

    /// Whether a member is reachable at one of its addresses, or was online when its idle connections were closed.
    pub(super) fn is_reachable(&self, node: &str) -> bool {
        self.transport.peers().get(node).is_some_and(|peer| peer.is_up() || peer.is_unchecked)
    }

    /// Raft's current voters and learners.
    fn membership(&self) -> Arc<openraft::StoredMembership<u64, openraft::EmptyNode>> {
        self.raft.metrics().with_current(|metrics| Arc::clone(&metrics.membership_config))
    }

    fn other_half(&self) -> Option<String> {
        let membership = self.membership();
        let other = ballots::other_half(membership.membership().get_joint_config(), self.number);
        // An unverified store may lack entries that both have committed.
        let other = other.filter(|_| self.is_verified())?;
        let state = self.state.current();
        state.members.iter().find(|(_, member)| member.number == other).map(|(name, _)| name.clone())
    }

    fn members(&self) -> BTreeMap<String, MemberStatus> {
        let mut peers = self.transport.peers();
        let voters = ballots::count(self.membership().voter_ids());
        let state = self.state.current();
        // The leader decides which members are online, so it must not rely on the log for that.
        let is_follower = !self.channels.leadership.current().is_ours();
        let status = |(name, member): (&String, &Member)| {
            let peer = peers.remove(name).unwrap_or_default();
            let (last_contact, start) = match *name == self.node {
                true => (Some(clock::now()), Some(self.incarnation)),
                false if peer.is_unchecked && is_follower && is_online(&state, name) => {
                    (Some(clock::now()), member.incarnation)
                }
                false => (peer.last_contact, self.transport.incarnation_of(member.number)),
            };
            let votes = voters.get(&member.number).copied().unwrap_or(0);
            let is_leaving = state.leaving.contains(name);
            let number = member.number;
            let kind = member.kind;
            let paths = peer.paths;
            (name.clone(), MemberStatus { number, kind, votes, is_leaving, last_contact, start, paths })
        };
        state.members.iter().map(status).collect()
    }
}

/// Builds the leader id that log entries use.
fn leader_id(term: u64, member: u64) -> LeaderId {
    LeaderId { term, member }
}

/// Chooses the urgent lane for a short message, so that long ones do not delay it.
fn lane_for(body: &[u8]) -> Lane {
    if body.len() <= URGENT_BYTES_MAX { Lane::Urgent } else { Lane::Bulk }
}
