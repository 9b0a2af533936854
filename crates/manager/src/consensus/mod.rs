//! One log for all members: what is proposed here, whoever proposes it, is followed by everybody in the same order.
//!
//! ```text
//! propose ──> leader ──> log of a majority ──> ClusterState::apply on every member ──> state()
//! ```
//!
//! Raft is openraft's. Here are its surroundings: who leads and for how long (`reign`), who may elect (`election`), and how the list of
//! members becomes the set of voters (`voters`). Who is a member stands in the log, so whatever is interrupted is taken up again by
//! whoever leads next.
//!
//! Not here: bytes on disk (`store`) and between members (`transport`), how a node becomes a member (`joining`).

mod ballots;
mod election;
mod lost_peer;
mod network;
mod reception;
mod reign;
#[cfg(test)]
mod tests;
mod upkeep;
mod voters;

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use openraft::error::{ClientWriteError, RaftError};
use openraft::{Raft, SnapshotPolicy};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant as Deadline, sleep, timeout, timeout_at};

use super::identity::{Identity, IdentityError, TlsSettings};
use super::joining::Invitations;
use super::pulse::Pulse;
pub use super::store::Followed;
use super::store::{LogStore, Machine, Store, StoreError, Types};
pub use super::transport::{CallError, PathState, PathStatus, TurnedAway};
use super::transport::{Lane, Myself, Transport};
use crate::Boxed;
use network::Network;
pub use reign::{Leadership, Reign};
use shimai_cluster::state::{Charter, ClusterState, Entry, Incarnation, LeaderId, Member, MemberKind, Refusal};
use shimai_io::alarm::Alarm;
use shimai_io::clock;
use shimai_io::tcp::SocketError;
use shimai_model::time::Instant;

/// How long a proposal is pursued until its fate is called unknown.
const PROPOSAL_MAX: Duration = Duration::from_secs(10);

/// How long a member waits until it has followed what it has proposed itself.
const FOLLOWING_MAX: Duration = Duration::from_secs(1);

/// Calls from others that wait for the rest of the manager.
const CALLS_MAX: usize = 256;

/// Who waits longer than this for an answer is in no hurry.
const URGENT_LIMIT: Duration = Duration::from_secs(2);

/// Longer messages do not go where votes and heartbeats go.
const URGENT_MAX: usize = 16 << 10;

/// Entries after which the state is written down.
const SNAPSHOT_EVERY: u64 = 1000;

/// A state is sent in pieces of this size.
const SNAPSHOT_PIECE: u64 = 1 << 20;

/// How long a piece may take.
const SNAPSHOT_PIECE_MAX: Duration = Duration::from_secs(10);

/// How patient members are with each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    /// A leader that was not heard for so long is replaced: at least, and less than.
    pub election: (Duration, Duration),
    /// How often a leader speaks.
    pub heartbeat: Duration,
    /// The same while a majority answers it. Renewals of a lease count as beats: at a little more than their distance few others are
    /// needed.
    pub calm_heartbeat: Duration,
    /// A leader that was not heard for so long is missed, and misses its majority. Raft elects when the longest time of `election` and
    /// another one have passed; up to that it delays no successor.
    pub silence: Duration,
}

impl Timing {
    /// For networks where nothing is ever late.
    pub const TIGHT: Self = Self {
        election: (Duration::from_millis(50), Duration::from_millis(100)),
        heartbeat: Duration::from_millis(20),
        calm_heartbeat: Duration::from_millis(35),
        silence: Duration::from_millis(100),
    };

    fn raft_config(self) -> Result<openraft::Config, StartError> {
        let Self { election: (shortest, longest), heartbeat, .. } = self;
        let milliseconds = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let times = [0, milliseconds(heartbeat), milliseconds(shortest), milliseconds(longest)];
        if !times.is_sorted_by(|one, next| one < next) {
            return Err(StartError::Timing { heartbeat, shortest, longest });
        }
        Ok(openraft::Config {
            cluster_name: "shimai".into(),
            election_timeout_min: milliseconds(shortest),
            election_timeout_max: milliseconds(longest),
            heartbeat_interval: milliseconds(heartbeat),
            install_snapshot_timeout: milliseconds(SNAPSHOT_PIECE_MAX),
            snapshot_max_chunk_size: SNAPSHOT_PIECE,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(SNAPSHOT_EVERY),
            // `judge_elections` allows it.
            enable_elect: false,
            ..openraft::Config::default()
        })
    }
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            election: (Duration::from_millis(150), Duration::from_millis(300)),
            heartbeat: Duration::from_millis(50),
            calm_heartbeat: Duration::from_millis(400),
            silence: Duration::from_millis(575),
        }
    }
}

/// What a member needs to start.
#[derive(Clone, Debug)]
pub struct Settings {
    /// Its folder, which `joining::found` or `joining::join` has made.
    pub folder: PathBuf,
    /// Where it listens. Others call the addresses that the list of members names.
    pub listen: Vec<SocketAddr>,
    /// The same on all members.
    pub timing: Timing,
}

/// Why a member does not start.
#[derive(Debug, Error)]
pub enum StartError {
    /// It cannot say who it is.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// It does not remember what it has promised.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// It cannot be called.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// The system has nothing left.
    #[error("cannot create a thread or timer for the cluster log: {0}")]
    Thread(#[source] std::io::Error),
    /// The patience is impossible.
    #[error(
        "invalid timing: the heartbeat {heartbeat:?} and the election timeouts {shortest:?} and {longest:?} must \
         increase in that order"
    )]
    Timing {
        /// How often a leader would speak.
        heartbeat: Duration,
        /// When it would be replaced, at least.
        shortest: Duration,
        /// The same, less than.
        longest: Duration,
    },
    /// What is stored cannot be followed.
    #[error("cannot apply the cluster log: {0}")]
    Log(#[source] Box<openraft::error::Fatal<u64>>),
}

/// Why nobody knows, or nobody will do, what was proposed.
#[derive(Clone, Debug, PartialEq, Eq, Error, Serialize, Deserialize)]
pub enum ProposeError {
    /// It has not been proposed: nobody leads.
    #[error("there is no leader: a majority of the members has not elected one")]
    NoLeader,
    /// It has not been proposed: somebody else leads.
    #[error("this member is not the leader")]
    NotLeader,
    /// It may be followed, now or much later, or never.
    #[error("outcome unknown, the change may still be committed: {0}")]
    Unknown(String),
}

/// Why this member cannot say that it leads right now.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConfirmError {
    /// Somebody else does, or nobody.
    #[error("this member is not the leader")]
    NotLeader,
    /// Too few have answered in time.
    #[error("a majority has not confirmed this member as the leader")]
    NoMajority,
}

/// A call from another member, or from this one.
#[derive(Debug)]
pub struct Call {
    /// Who calls.
    pub from: String,
    /// What it is about, as given to [`Consensus::call`].
    pub kind: String,
    /// What it says.
    pub body: Vec<u8>,
    reply: oneshot::Sender<Result<Vec<u8>, String>>,
}

impl Call {
    /// Answers it. Without an answer the caller hears that there is none.
    pub fn answer(self, body: Vec<u8>) {
        // Who has lost patience hears nothing any more.
        let _ = self.reply.send(Ok(body));
    }

    /// Says in words why it is not answered.
    pub fn refuse(self, why: impl Into<String>) {
        let _ = self.reply.send(Err(why.into()));
    }
}

/// How a member does, as far as is known here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// Its number.
    pub number: u64,
    /// What it is there for.
    pub kind: MemberKind,
    /// How many votes it has; every member gets its own once it has the log. In the midst of a change: the most.
    pub votes: usize,
    /// Whether it is about to leave.
    pub is_leaving: bool,
    /// When it has last said anything; of this member itself: now.
    pub heard: Option<Instant>,
    /// The start of its daemon that has said it. The log may not know it yet.
    pub start: Option<Incarnation>,
    /// Its addresses; none of this member itself.
    pub paths: Vec<PathStatus>,
}

/// A member of the cluster, running. All clones are one; it stops when the last is dropped, or by [`stop`](Self::stop).
#[derive(Clone)]
pub struct Consensus(Arc<Life>);

/// Ends what was begun.
struct Life {
    node: String,
    /// Another one once this member has gone on alone.
    part: RwLock<Part>,
    runtime: Handle,
}

/// The part that a member takes in one history of the voters.
struct Part {
    inner: Arc<Inner>,
    tasks: JoinSet<()>,
}

impl Drop for Life {
    fn drop(&mut self) {
        let part = self.part.get_mut().unwrap_or_else(PoisonError::into_inner);
        part.tasks.abort_all();
        let inner = Arc::clone(&part.inner);
        self.runtime.spawn(async move { inner.end().await });
    }
}

/// What its tasks know.
pub(super) struct Inner {
    pub(super) settings: Settings,
    pub(super) node: String,
    number: u64,
    pub(super) charter: Charter,
    incarnation: Incarnation,
    raft: Raft<Types>,
    log: LogStore,
    machine: Machine,
    transport: Arc<Transport>,
    /// What raft's ticks wait for.
    ticks: Arc<Pulse>,
    pub(super) state: watch::Receiver<Arc<ClusterState>>,
    /// How far the state is.
    index: watch::Receiver<Option<u64>>,
    /// When a leader has last been followed.
    led: Mutex<Option<Instant>>,
    /// When the last round began in which a majority has confirmed this member as its leader, a heartbeat or another.
    confirmed: Mutex<Option<Instant>>,
    /// Tells of each such round that was no heartbeat: it is as good as one.
    has_spoken: Notify,
    /// From when a successor's wait is counted in the first reign, if the other voter was ended for that.
    since: Option<Instant>,
    /// Whether it neither sends nor takes anything that others could build on.
    is_aside: Arc<AtomicBool>,
    /// The member that last reported the loss of its store, and when.
    lost_store: Mutex<Option<(String, Instant)>>,
    pub(super) ways: Ways,
}

/// Where the rest of the manager hears of a member, whatever history it takes part in.
#[derive(Clone)]
pub(super) struct Ways {
    leadership: watch::Sender<Leadership>,
    /// How often this process has led.
    reigns: Arc<AtomicU64>,
    has_quorum: watch::Sender<bool>,
    is_superseded: watch::Sender<bool>,
    store_failure: watch::Sender<Option<String>>,
    calls: mpsc::Sender<Call>,
    pub(super) invitations: Arc<Invitations>,
}

impl fmt::Debug for Consensus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Consensus").field("node", &self.inner().node).finish_non_exhaustive()
    }
}

impl Consensus {
    /// Starts the member whose folder this is. The receiver gets what others [`call`](Self::call).
    ///
    /// # Errors
    /// Its folder or its addresses cannot be used.
    pub async fn start(settings: Settings) -> Result<(Self, mpsc::Receiver<Call>), StartError> {
        let identity = Identity::read(&settings.folder)?;
        let store = Store::open(&settings.folder, &identity.cluster())?;
        let (calls, receiver) = mpsc::channel(CALLS_MAX);
        let ways = Ways {
            leadership: watch::Sender::default(),
            reigns: Arc::default(),
            has_quorum: watch::Sender::new(false),
            is_superseded: watch::Sender::new(false),
            store_failure: watch::Sender::default(),
            calls,
            invitations: Arc::default(),
        };
        let node = store.head.node.clone();
        let part = RwLock::new(Part::begin(settings, store, ways, None).await?);
        Ok((Self(Arc::new(Life { node, part, runtime: Handle::current() })), receiver))
    }

    /// Ends everything, and lets go of the folder.
    pub async fn stop(self) {
        self.end().await.machine.close();
    }

    async fn end(&self) -> Arc<Inner> {
        let inner = {
            let mut part = self.0.part.write().unwrap_or_else(PoisonError::into_inner);
            part.tasks.abort_all();
            Arc::clone(&part.inner)
        };
        inner.end().await;
        inner
    }

    /// Makes this member the only voter of a new history; its process goes on, with all that it knows. Whoever took
    /// part in the old history is refused from then on, and has to `joining::rejoin`. `dead` is the other one if its run was ended, `since` from
    /// when on it could renew no lease.
    ///
    /// Right only if there were two voters, and the other can never do the same, and has agreed to nothing that
    /// this one lacks. Whoever calls this knows that (rules 32 to 34); nothing here can.
    ///
    /// # Errors
    /// The store cannot be written, or the addresses cannot be used again. Then this member takes no part in anything until it is tried
    /// again, with the same charter.
    pub async fn go_alone(&self, charter: Charter, dead: Option<String>, since: Instant) -> Result<(), StartError> {
        let consensus = self.clone();
        // It does not end half-way, and lives on where this member was begun.
        let work = self.0.runtime.spawn(async move { consensus.begin_anew(charter, dead, since).await });
        work.await.map_err(|error| StartError::Thread(error.into()))?
    }

    async fn begin_anew(&self, charter: Charter, dead: Option<String>, since: Instant) -> Result<(), StartError> {
        let former = self.end().await;
        let store = Store::rewrite(&former.settings.folder, charter, dead, former.machine.clone())?;
        let part = Part::begin(former.settings.clone(), store, former.ways.clone(), Some(since)).await?;
        *self.0.part.write().unwrap_or_else(PoisonError::into_inner) = part;
        Ok(())
    }

    /// Whether this member takes no part in the log for now: it neither votes nor answers, and is still heard.
    pub fn stand_aside(&self, is_aside: bool) {
        self.inner().is_aside.store(is_aside, Ordering::Release);
    }

    pub(super) fn inner(&self) -> Arc<Inner> {
        Arc::clone(&self.0.part.read().unwrap_or_else(PoisonError::into_inner).inner)
    }

    /// This member's name.
    #[must_use]
    pub fn node(&self) -> &str {
        &self.0.node
    }

    /// This start of it.
    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        self.inner().incarnation
    }

    /// The history of the voter set that it takes part in.
    #[must_use]
    pub fn charter(&self) -> Charter {
        self.inner().charter
    }

    /// What all members agree on, after each batch of entries that this one has followed.
    #[must_use]
    pub fn state(&self) -> watch::Receiver<Arc<ClusterState>> {
        self.inner().state.clone()
    }

    /// The same as it is now.
    #[must_use]
    pub fn latest(&self) -> Arc<ClusterState> {
        Arc::clone(&self.inner().state.borrow())
    }

    /// Hears of all entries that this member follows from now on. Each comes after the state that it has led to. What a member that was
    /// long away gets as a whole state, it does not hear of one by one.
    #[must_use]
    pub fn entries(&self) -> mpsc::UnboundedReceiver<Followed> {
        self.inner().machine.listeners().listen()
    }

    /// Who leads, as far as this member knows. That it leads itself may be over already: see [`confirm`](Self::confirm).
    #[must_use]
    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.inner().ways.leadership.subscribe()
    }

    /// Whether this member and a majority of the voters follow the same leader, within [`Timing::silence`].
    #[must_use]
    pub fn has_quorum(&self) -> watch::Receiver<bool> {
        self.inner().ways.has_quorum.subscribe()
    }

    /// When that was last so for certain.
    #[must_use]
    pub fn majority_heard(&self) -> Option<Instant> {
        self.inner().majority_heard()
    }

    /// Whether the voters went on without this member (rule 35), or know that its store has forgotten something (rule 36): it has to
    /// stop, and to `joining::rejoin`.
    #[must_use]
    pub fn is_superseded(&self) -> watch::Receiver<bool> {
        self.inner().ways.is_superseded.subscribe()
    }

    /// Has an entry written by whoever leads. Returns once this member has followed it too, if it is able to soon.
    ///
    /// Only [`ProposeError::Unknown`] leaves open what happens. What rests on a clock is not for this: see
    /// [`propose_here`](Self::propose_here).
    ///
    /// # Errors
    /// There is no leader, or no answer.
    pub async fn propose(&self, entry: Entry) -> Result<Result<(), Refusal>, ProposeError> {
        self.propose_boxed(entry).await
    }

    fn propose_boxed(&self, entry: Entry) -> Boxed<'_, Result<Result<(), Refusal>, ProposeError>> {
        Box::pin(async move { self.inner().propose(entry).await })
    }

    /// Has an entry written by this member, if it leads, and by nobody else. The entry names the leader that it counts on:
    /// `Leadership::reign` has its id, and [`ClusterState::apply`] gets the id of the leader that wrote it.
    /// The answer comes when the entry's fate is known or the lead is lost, however long a majority is away.
    ///
    /// # Errors
    /// This member does not lead, or does not know whether it did.
    pub async fn propose_here(&self, entry: Entry) -> Result<Result<(), Refusal>, ProposeError> {
        self.inner().write(entry).await.map(|(_, answer)| answer)
    }

    /// Makes sure that this member leads: a majority says so in a round that begins now, and all that was agreed on before is
    /// in its state.
    ///
    /// # Errors
    /// It does not, or cannot know within `limit`.
    pub async fn confirm(&self, limit: Duration) -> Result<(), ConfirmError> {
        self.inner().confirm(limit).await
    }

    /// Where raft runs: what waits for nothing else wakes no other thread there.
    pub(super) fn runtime(&self) -> &Handle {
        &self.0.runtime
    }

    /// Asks another member, or this one, something that only the rest of the manager understands.
    ///
    /// With a `limit` of at most two seconds a short question goes where heartbeats go, and nothing long is in its way; its answer must be
    /// short, too.
    ///
    /// # Errors
    /// There is no answer within `limit`. Only [`CallError::Unreachable`] says that it was not even heard.
    pub async fn call(&self, node: &str, kind: &str, body: Vec<u8>, limit: Duration) -> Result<Vec<u8>, CallError> {
        self.call_boxed(node, kind, body, limit).await
    }

    fn call_boxed<'a>(
        &'a self,
        node: &'a str,
        kind: &'a str,
        body: Vec<u8>,
        limit: Duration,
    ) -> Boxed<'a, Result<Vec<u8>, CallError>> {
        Box::pin(async move {
            if node != self.0.node {
                let lane = if limit <= URGENT_LIMIT { lane_for(&body) } else { Lane::Bulk };
                return self.inner().transport.ask(node, lane, &format!("call {kind}"), body, limit).await;
            }
            let (reply, answer) = oneshot::channel();
            let call = Call { from: node.to_owned(), kind: kind.to_owned(), body, reply };
            let unreachable =
                |_| CallError::Unreachable { node: node.to_owned(), why: "the member is busy or shutting down".into() };
            self.inner().ways.calls.try_send(call).map_err(unreachable)?;
            match timeout(limit, answer).await {
                Ok(Ok(answer)) => answer.map_err(|why| CallError::Failed { node: node.to_owned(), why }),
                Ok(Err(_)) => Err(CallError::Failed {
                    node: node.to_owned(),
                    why: "the local request handler did not reply".into(),
                }),
                Err(_) => Err(CallError::TimedOut { node: node.to_owned(), limit }),
            }
        })
    }

    /// Has a member called at other addresses from now on, the best way first.
    ///
    /// # Errors
    /// It is not known whether that will be followed.
    pub async fn readdress(&self, node: &str, addresses: Vec<SocketAddr>) -> Result<Result<(), Refusal>, ProposeError> {
        let member = self.inner().state.borrow().members.get(node).cloned();
        let Some(member) = member else { return Ok(Err(Refusal::Unknown(node.to_owned()))) };
        self.propose(Entry::Admit { node: node.to_owned(), member: Member { addresses, ..member } }).await
    }

    /// All members by name, and how they do.
    #[must_use]
    pub fn members(&self) -> BTreeMap<String, MemberStatus> {
        self.inner().members()
    }

    /// The member that has one half of the votes, if this one has the other: neither has decided anything alone, or can.
    #[must_use]
    pub fn other_half(&self) -> Option<String> {
        self.inner().other_half()
    }

    /// Whether such an entry is stored here and not followed yet. Others may have followed it.
    pub fn is_pending(&self, is_meant: impl Fn(&Entry) -> bool) -> bool {
        let inner = self.inner();
        let next = inner.index.borrow().map_or(0, |followed| followed + 1);
        inner.log.any_since(next, is_meant)
    }

    /// Who was turned away here, by name or address, and why.
    #[must_use]
    pub fn turned_away(&self) -> BTreeMap<String, TurnedAway> {
        self.inner().transport.turned_away()
    }

    /// Why nothing is followed here any more: a disk that fails or is full, or another start of this member.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        let inner = self.inner();
        let of_store = inner.ways.store_failure.borrow().clone();
        of_store.or_else(|| inner.raft.metrics().borrow().running_state.as_ref().err().map(ToString::to_string))
    }

    /// The cause, once this member's store has failed. The member has then closed its connections, and takes part again only
    /// after it is stopped and started.
    #[must_use]
    pub fn store_failure(&self) -> watch::Receiver<Option<String>> {
        self.inner().ways.store_failure.subscribe()
    }
}

impl Part {
    /// Takes part in the history that the store is for.
    async fn begin(settings: Settings, store: Store, ways: Ways, since: Option<Instant>) -> Result<Self, StartError> {
        let identity = Identity::read(&settings.folder)?;
        let tls = TlsSettings::new(&identity)?;
        let config = Arc::new(settings.timing.raft_config()?);
        let Store { log, machine, head } = store;
        let incarnation = *head.starts.last().expect("opening counts a start");
        let myself =
            Myself { node: head.node.clone(), number: head.number, charter: head.charter, starts: head.starts.clone() };
        let heartbeat = settings.timing.heartbeat;
        let superseded = ways.is_superseded.clone();
        let (transport, questions) = Transport::start(tls, myself, &settings.listen, heartbeat, superseded)?;
        let transport = Arc::new(transport);
        let (state, index) = (machine.state(), machine.index());
        let (members, directory) = watch::channel(BTreeMap::new());
        let is_aside = Arc::<AtomicBool>::default();
        let network = Network {
            transport: Arc::clone(&transport),
            members: directory,
            timing: settings.timing,
            is_aside: Arc::clone(&is_aside),
            has_majority: ways.has_quorum.subscribe(),
            number: head.number,
            log: log.clone(),
        };
        let alarm = Alarm::new().map_err(StartError::Thread)?;
        let ticks = Arc::<Pulse>::default();
        let raft = Arc::clone(&ticks).pace(Raft::new(head.number, config, network, log.clone(), machine.clone())).await;
        let raft = raft.map_err(|error| StartError::Log(Box::new(error)))?;
        // Nobody is listened to before this. Until the log tells who is a member, those count who were there at the joining.
        let known = state.borrow().members.clone();
        let known = if has_reached(&known, head.number) { known } else { head.members };
        transport.follow(&known);
        members.send_replace(known);
        let inner = Arc::new(Inner {
            settings,
            node: head.node,
            number: head.number,
            charter: head.charter,
            incarnation,
            raft,
            log,
            machine,
            transport,
            ticks,
            state,
            index,
            led: Mutex::default(),
            confirmed: Mutex::default(),
            has_spoken: Notify::new(),
            since,
            is_aside,
            lost_store: Mutex::default(),
            ways,
        });
        let mut tasks = JoinSet::new();
        tasks.spawn(Arc::clone(&inner).receive(questions));
        tasks.spawn(Arc::clone(&inner).follow_members(members));
        tasks.spawn(Arc::clone(&inner).follow_leadership());
        tasks.spawn(Arc::clone(&inner).judge_elections());
        tasks.spawn(Arc::clone(&inner).beat_while_leading(alarm));
        tasks.spawn(Arc::clone(&inner).keep_voters());
        tasks.spawn(Arc::clone(&inner).announce());
        tasks.spawn(Arc::clone(&inner).withdraw_on_failure());
        tasks.spawn(Arc::clone(&inner).trim_history());
        tasks.spawn(Arc::clone(&inner).compact_log());
        Ok(Self { inner, tasks })
    }
}

impl Inner {
    async fn end(&self) {
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!("Raft did not shut down cleanly: {error}");
        }
        self.transport.hang_up().await;
        self.log.close();
    }

    async fn confirm(self: Arc<Self>, limit: Duration) -> Result<(), ConfirmError> {
        let deadline = Deadline::now() + limit;
        loop {
            let begun = clock::now();
            // A round has the time of one heartbeat only. A further one is as good, since it begins after the call too.
            match timeout_at(deadline, self.raft.ensure_linearizable()).await {
                Ok(Ok(_)) => {
                    self.hear_majority(begun);
                    return self.catch_up(deadline).await;
                }
                Ok(Err(RaftError::APIError(openraft::error::CheckIsLeaderError::QuorumNotEnough(_)))) => {}
                Ok(Err(_)) => return Err(ConfirmError::NotLeader),
                Err(_) => return Err(ConfirmError::NoMajority),
            }
            if Deadline::now() >= deadline {
                return Err(ConfirmError::NoMajority);
            }
            sleep(self.settings.timing.heartbeat / 4).await;
        }
    }

    /// Waits for what stood in the log when this reign began. A process that led, ended and leads again at once, in the same term, may
    /// have written an entry that is still to commit, and openraft does not wait for that.
    async fn catch_up(&self, deadline: Deadline) -> Result<(), ConfirmError> {
        let last_log = self.ways.leadership.borrow().reign.map(|reign| reign.last_log);
        let rest = deadline.saturating_duration_since(Deadline::now());
        let wait = self.raft.wait(Some(rest));
        let followed = wait.applied_index_at_least(last_log, "the log entries from before this leader's term").await;
        followed.map(|_| ()).map_err(|_| ConfirmError::NoMajority)
    }

    pub(super) async fn propose(&self, entry: Entry) -> Result<Result<(), Refusal>, ProposeError> {
        let deadline = Deadline::now() + PROPOSAL_MAX;
        let mut leadership = self.ways.leadership.subscribe();
        loop {
            let leader = leadership.borrow_and_update().clone();
            let answer = match &leader.leader {
                _ if leader.reign.is_some() => self.propose_here(entry.clone()).await,
                Some(node) => self.propose_to(node, &entry).await,
                None => Err(ProposeError::NoLeader),
            };
            match answer {
                Ok((index, answer)) => {
                    let mut followed = self.index.clone();
                    let _ = timeout(FOLLOWING_MAX, followed.wait_for(|followed| *followed >= Some(index))).await;
                    return Ok(answer);
                }
                Err(error @ ProposeError::Unknown(_)) => return Err(error),
                // It was not written, so it may be proposed again; elsewhere if this member has ended, or takes part in another history.
                Err(_) if Deadline::now() >= deadline || self.has_ended() => return Err(ProposeError::NoLeader),
                Err(_) => {}
            }
            let _ = timeout(self.settings.timing.heartbeat, leadership.changed()).await;
        }
    }

    async fn propose_to(&self, node: &str, entry: &Entry) -> Result<(u64, Result<(), Refusal>), ProposeError> {
        let unknown = |error: &dyn std::fmt::Display| ProposeError::Unknown(error.to_string());
        let body = serde_json::to_vec(entry).map_err(|error| unknown(&error))?;
        match self.transport.ask(node, lane_for(&body), "propose", body, PROPOSAL_MAX).await {
            Ok(answer) => serde_json::from_slice(&answer).unwrap_or_else(|error| Err(unknown(&error))),
            Err(CallError::Unreachable { .. }) => Err(ProposeError::NoLeader),
            Err(error) => Err(unknown(&error)),
        }
    }

    /// Returns where the entry stands, too.
    async fn propose_here(&self, entry: Entry) -> Result<(u64, Result<(), Refusal>), ProposeError> {
        let late = |_| ProposeError::Unknown(format!("a majority did not commit it within {PROPOSAL_MAX:?}"));
        timeout(PROPOSAL_MAX, self.write(entry)).await.map_err(late)?
    }

    async fn write(&self, entry: Entry) -> Result<(u64, Result<(), Refusal>), ProposeError> {
        // Raft gives the same answer to who does not lead and to who has lost the lead after writing. Only the former is harmless.
        let is_leader = self.raft.with_raft_state(|state| state.server_state == openraft::ServerState::Leader);
        if !is_leader.await.unwrap_or(false) {
            return Err(ProposeError::NotLeader);
        }
        match self.raft.client_write(entry).await {
            Ok(written) => Ok((written.log_id.index, written.data)),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_))) => {
                Err(ProposeError::Unknown("this member is no longer the leader".into()))
            }
            Err(error) => Err(ProposeError::Unknown(error.to_string())),
        }
    }

    /// Whether a member answers at one of its addresses.
    pub(super) fn reaches(&self, node: &str) -> bool {
        self.transport.peers().get(node).is_some_and(|peer| peer.is_up())
    }

    fn other_half(&self) -> Option<String> {
        let membership = Arc::clone(&self.raft.metrics().borrow().membership_config);
        let other = ballots::other_half(membership.membership().get_joint_config(), self.number)?;
        let state = self.state.borrow();
        state.members.iter().find(|(_, member)| member.number == other).map(|(name, _)| name.clone())
    }

    fn has_ended(&self) -> bool {
        self.raft.metrics().borrow().running_state.is_err()
    }

    fn members(&self) -> BTreeMap<String, MemberStatus> {
        let mut peers = self.transport.peers();
        let metrics = self.raft.metrics();
        let voters = ballots::count(metrics.borrow().membership_config.voter_ids());
        let state = Arc::clone(&self.state.borrow());
        let status = |(name, member): (&String, &Member)| {
            let peer = peers.remove(name).unwrap_or_default();
            let (heard, start) = match *name == self.node {
                true => (Some(clock::now()), Some(self.incarnation)),
                false => (peer.heard, self.transport.start_of(member.number)),
            };
            let (votes, is_leaving) = (voters.get(&member.number).copied().unwrap_or(0), state.leaving.contains(name));
            let (number, kind, paths) = (member.number, member.kind, peer.paths);
            (name.clone(), MemberStatus { number, kind, votes, is_leaving, heard, start, paths })
        };
        state.members.iter().map(status).collect()
    }

    /// Tells the connections who is a member.
    async fn follow_members(self: Arc<Self>, members: watch::Sender<BTreeMap<String, Member>>) {
        let mut state = self.state.clone();
        let mut has_caught_up = false;
        loop {
            let latest = Arc::clone(&state.borrow_and_update());
            has_caught_up |= has_reached(&latest.members, self.number);
            if has_caught_up && !latest.members.is_empty() && *members.borrow() != latest.members {
                members.send_replace(latest.members.clone());
                self.transport.follow(&latest.members);
            }
            if state.changed().await.is_err() {
                return;
            }
        }
    }

    /// Has this start written down. A later one, or one of a copy, ends it.
    async fn announce(self: Arc<Self>) {
        let entry = Entry::Start { node: self.node.clone(), incarnation: self.incarnation };
        loop {
            match self.propose(entry.clone()).await {
                Ok(Ok(())) => return,
                Ok(Err(refusal @ Refusal::OldStart { .. })) => {
                    tracing::error!("this incarnation of {} cannot join: {refusal}", self.node);
                    let _ = self.raft.shutdown().await;
                    return;
                }
                Ok(Err(refusal)) => tracing::warn!("the restart of {} was refused: {refusal}", self.node),
                Err(error) => tracing::debug!("the start of {} is not written yet: {error}", self.node),
            }
            sleep(self.settings.timing.election.1).await;
        }
    }
}

/// The id of a leader, as entries name it.
fn leader_id(term: u64, member: u64) -> LeaderId {
    LeaderId { term, member }
}

/// What is short goes where nothing long is in its way.
fn lane_for(body: &[u8]) -> Lane {
    if body.len() <= URGENT_MAX { Lane::Urgent } else { Lane::Bulk }
}

/// Whether a log with these members has come as far as the joining of member `number`; numbers only grow. Who has joined is sent the log
/// from its beginning, and by a list from before its time it would turn away the leader that has the rest.
fn has_reached(members: &BTreeMap<String, Member>, number: u64) -> bool {
    members.values().any(|member| member.number >= number)
}
