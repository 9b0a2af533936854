//! The I/O layer for `cluster`: the Raft log, resource agents, virtual IPs and fencing.
//!
//! ```text
//! let manager = Manager::start(settings, errands, words, …).await?;   // once the node belongs to a cluster (`joining`)
//! manager.perform(&["resource", "create", …], "root", &tell).await?;  // an admin command
//! ```
//!
//! Not here: decisions (`cluster`), and replication (`daemon` connects it to the manager).

pub mod address;
pub mod agents;
mod alerts;
pub mod consensus;
mod desk;
mod farewell;
pub mod fencing;
mod health;
mod identity;
pub mod joining;
mod member;
mod outlook;
mod power;
pub mod program;
mod proposals;
mod pulse;
mod restart;
#[cfg(test)]
#[path = "../../../tests/compat/samples.rs"]
mod samples;
mod store;
mod survey;
mod tools;
mod transport;
mod volumes;
mod waiting;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};

use agents::Host;
pub use agents::device::Device;
use consensus::{Consensus, StartError};
pub use desk::{DeskError, Tell};
use fencing::agents::Agents;
use fencing::service::Service;
pub use member::message::ROLLOUT;
use member::{Ask, ControllerThread, Member, Surroundings};
use shimai_cluster::controller::FORCE_PATIENCE;
use shimai_cluster::controller::volumes::{Order, Word};
use shimai_cluster::grants::{Grantee, Timing};
use shimai_cluster::isolation::LocalResults;
use shimai_cluster::quorum::Readiness;
use shimai_cluster::state::ClusterState;
use shimai_io::urgent::UrgentThread;
pub use volumes::DEFINITION_QUESTION;

/// The future of an entry point of this crate.
///
/// The body of an `async fn` is compiled in the crate that awaits it, with everything that it awaits or spawns. The large
/// entry points therefore create their futures in plain functions, so that Raft and its serialization are compiled once,
/// here, and not again after each edit of the daemon.
type Boxed<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A request from the manager to the component that runs a replicated resource.
#[derive(Debug)]
pub struct Errand {
    /// The resource's name.
    pub resource: String,
    /// The action to perform.
    pub order: Order,
    /// Receives the result when the action has completed or failed.
    pub done: oneshot::Sender<Result<(), String>>,
}

/// The number of retries for a forced promotion. With the pauses, they take three seconds.
const FORCE_TRIES: u32 = 30;
const FORCE_PAUSE: Duration = Duration::from_millis(100);

/// The settings for starting a manager.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The directory with the member's certificate and log, created by `joining`.
    pub folder: PathBuf,
    /// The addresses to listen on for other members.
    pub listen: Vec<SocketAddr>,
    /// The heartbeat and election timeouts, which must be the same on all members.
    pub patience: consensus::Timing,
    /// The lease timing, which must be the same on all members.
    pub timing: Timing,
    /// The local paths for running agents.
    pub host: Host,
}

/// The cluster manager of this node.
#[derive(Debug)]
pub struct Manager {
    consensus: Consensus,
    host: Arc<Host>,
    timing: Timing,
    fencing: Service,
    asks: mpsc::UnboundedSender<Ask>,
    readiness: watch::Receiver<Readiness>,
    local_results: watch::Receiver<LocalResults>,
    work: ControllerThread,
    /// The dedicated thread of `consensus`, so that scheduling, agents and admin commands cannot delay a heartbeat.
    _thread: UrgentThread,
}

impl Manager {
    /// Starts the manager. It sends volume requests to `errands` and calls of the kind [`ROLLOUT`] to `rollouts`, both
    /// for the component that runs the replicated volumes. That component sends replica events through `words`.
    ///
    /// # Errors
    /// The directory or the addresses cannot be used.
    pub async fn start(
        settings: Settings,
        errands: mpsc::UnboundedSender<Errand>,
        words: mpsc::UnboundedReceiver<Word>,
        rollouts: mpsc::UnboundedSender<consensus::Call>,
    ) -> Result<Self, StartError> {
        Self::start_boxed(settings, errands, words, rollouts).await
    }

    fn start_boxed(
        settings: Settings,
        errands: mpsc::UnboundedSender<Errand>,
        words: mpsc::UnboundedReceiver<Word>,
        rollouts: mpsc::UnboundedSender<consensus::Call>,
    ) -> Boxed<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let Settings { folder, listen, patience, timing, host } = settings;
            let thread = UrgentThread::start("consensus").map_err(StartError::Thread)?;
            let started =
                thread.runtime().spawn(Consensus::start(consensus::Settings { folder, listen, timing: patience }));
            let (consensus, calls) = started.await.map_err(|error| StartError::Thread(error.into()))??;
            let entries = consensus.entries();
            let (fencing, reports) = Service::start(Agents::of_member(&consensus));
            let (asks, asked) = mpsc::unbounded_channel();
            let (told, readiness) = watch::channel(Readiness::default());
            let (results, local_results) = watch::channel(LocalResults::default());
            let surroundings = Surroundings {
                timing,
                host: host.clone(),
                errands,
                rollouts,
                fencing: (fencing.clone(), reports),
                asks: asked,
                readiness: told,
                results,
            };
            let shared = consensus.clone();
            let run = move |alarm| Member::run(shared, calls, entries, words, surroundings, alarm);
            let work = ControllerThread::start(run).map_err(StartError::Thread)?;
            Ok(Self {
                consensus,
                host: Arc::new(host),
                timing,
                fencing,
                asks,
                readiness,
                local_results,
                work,
                _thread: thread,
            })
        })
    }

    /// The cluster log and its membership.
    #[must_use]
    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// Forces the grant for a replicated resource to this node: its data is declared good, and the other copies are
    /// discarded.
    ///
    /// # Errors
    /// There is no leader or no usable local disk, or the grant is refused, as while its holder is alive.
    pub async fn force(&self, resource: &str) -> Result<(), DeskError> {
        self.ask_to_force(resource).await?;
        let holder = |state: &ClusterState| state.grants.record(resource)?.holder.clone();
        let own = Grantee { node: self.consensus.node().to_owned(), incarnation: self.consensus.incarnation() };
        let mut states = self.consensus.state();
        let granted = states.wait_for(|state| holder(state).as_ref() == Some(&own));
        if matches!(tokio::time::timeout(FORCE_PATIENCE, granted).await, Ok(Ok(_))) {
            return Ok(());
        }
        let why = match holder(&self.consensus.latest()) {
            Some(Grantee { node, .. }) => {
                format!("{node} holds the grant; run `shimai node standby {node}` before you force it")
            }
            None => "the leader was lost in the meantime; try again".into(),
        };
        Err(DeskError::Unfit(format!("{resource} was not granted to this node: {why}")))
    }

    async fn ask_to_force(&self, resource: &str) -> Result<(), DeskError> {
        let mut tries = 0;
        loop {
            let (answer, outcome) = oneshot::channel();
            let _ = self.asks.send(Ask::Force { resource: resource.to_owned(), answer });
            match outcome.await.unwrap_or_else(|_| Err("the manager has stopped".into())) {
                // The disk was only just marked good, or an election may be in progress.
                Err(_) if tries < FORCE_TRIES => tokio::time::sleep(FORCE_PAUSE).await,
                outcome => return outcome.map_err(DeskError::Unfit),
            }
            tries += 1;
        }
    }

    /// Stops the manager without a handover. Local services keep running, and other members see a lost node.
    pub async fn stop(&self) {
        self.work.stop();
        self.consensus.clone().stop().await;
    }
}
