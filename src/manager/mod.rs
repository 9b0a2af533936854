//! The I/O layer for `cluster`: the Raft log, resource agents, virtual IPs and fencing.
//!
//! ```text
//! let manager = Manager::start(settings, resumption, …).await?;       // once the node belongs to a cluster (`joining`)
//! manager.perform(&["resource", "create", …], "root", &tell).await?;  // an admin command
//! ```
//!
//! Not here: decisions (`cluster`), and replication (`daemon` connects it to the manager).

pub mod address;
mod admin;
mod advice;
pub mod agents;
pub mod alerts;
mod catalog_levels;
mod cluster_stop;
mod commit;
mod configuration_changes;
pub mod consensus;
mod dry_runs;
mod fence_commands;
pub mod fencing;
mod health;
mod heartbeat;
mod identity;
pub mod joining;
mod local_commands;
mod member;
mod node_changes;
mod node_queries;
pub mod panics;
mod plan_cache;
mod predictions;
pub mod program;
mod proposals;
mod queries;
mod replacement;
mod reply;
mod restart;
#[cfg(test)]
#[path = "../../tests/compat/samples.rs"]
mod samples;
mod shutdown;
mod status;
mod store;
mod timeouts;
mod tools;
mod transport;
mod versions;
mod volumes;
mod voting;
mod waiting;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::{Pid, gettid};
use tokio::sync::{mpsc, oneshot, watch};

pub use admin::Progress;
use agents::AgentHost;
pub use agents::device::Device;
pub use catalog_levels::{CATALOG_LEVEL_REQUEST, SupportedLevel};
use consensus::{Consensus, StartError};
use fencing::agents::FenceAgents;
use fencing::service::FencingService;
pub use identity::exports as export_tls;
pub use member::message::ROLLOUT;
use member::{ControllerThread, MemberContext, MemberRequest, MemberTask, RequestRefusal};
pub use reply::AdminReply;
use shimai_cluster::controller::volumes::{Order, ReplicaStatus};
use shimai_cluster::controller::{FORCE_TIMEOUT, Resumption};
use shimai_cluster::grants::quorum::TiebreakerState;
use shimai_cluster::grants::{Grantee, LeaseTiming};
use shimai_cluster::report::isolation::LocalResults;
use shimai_cluster::state::ClusterState;
use shimai_io::priority_thread::PriorityThread;
use shimai_io::task::boxed;
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::copies::{CopyReport, GrantView};
use shimai_model::replica_event::ReplicaEvent;

pub use configuration_changes::LEFT_BEHIND_REQUEST;
pub use versions::VERSION_REQUEST;
pub use volumes::DEFINITION_REQUEST;
pub use volumes::DRBD_SETUP_REQUEST;

/// The future of an entry point of this crate.
///
/// The body of an `async fn` is compiled in the crate that awaits it, with everything that it awaits or spawns. The large
/// entry points therefore create their futures in plain functions, so that Raft and its serialization are compiled once,
/// here, and not again after each edit of the daemon.
type Boxed<'a, T> = std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// A request from the manager to the component that runs a replicated resource.
#[derive(Debug)]
pub struct VolumeRequest {
    /// The resource's name.
    pub resource: String,
    /// The action to perform.
    pub order: Order,
    /// Receives the result when the action has completed or failed.
    pub done: oneshot::Sender<Result<(), String>>,
}

/// The number of retries for a forced promotion. With the pauses, they take three seconds.
const FORCE_ATTEMPTS: u32 = 30;
const FORCE_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The settings for starting a manager.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The directory with the member's certificate and log, created by `joining`.
    pub folder: PathBuf,
    /// The addresses to listen on for other members.
    pub listen: Vec<SocketAddr>,
    /// The heartbeat and election timeouts, which must be the same on all members.
    pub raft_timing: consensus::RaftTiming,
    /// The lease timing until an operator changes the timeouts. It must be the same on all members.
    pub timing: LeaseTiming,
    /// The local paths for running agents.
    pub host: AgentHost,
}

/// The cluster manager of this node.
#[derive(Debug)]
pub struct Manager {
    consensus: Consensus,
    host: Arc<AgentHost>,
    timing: LeaseTiming,
    fencing: FencingService,
    requests: mpsc::UnboundedSender<MemberRequest>,
    readiness: watch::Receiver<TiebreakerState>,
    local_results: watch::Receiver<LocalResults>,
    grant_views: watch::Receiver<BTreeMap<String, GrantView>>,
    view_readers: member::ViewReaders,
    alert_failures: alerts::AlertFailures,
    copy_reports: mpsc::UnboundedSender<(String, CopyReport)>,
    controller_thread: ControllerThread,
    /// Held during a change of the catalog, because concurrent changes from one member would only void each other.
    catalog_turn: tokio::sync::Mutex<()>,
    /// True from the beginning of [`Self::stop`].
    is_stopped: watch::Sender<bool>,
    plan_cache: plan_cache::PlanCache,
    risk_cache: predictions::RiskCache,
    /// The dedicated thread of `consensus`, so that scheduling, agents and admin commands cannot delay a heartbeat.
    _thread: PriorityThread,
}

impl Manager {
    /// Starts the manager. It sends volume requests to `volume_requests` and calls of the kind [`ROLLOUT`] to `rollouts`, both
    /// for the component that runs the replicated volumes. That component sends replica events through `replica_events`.
    /// With `resumption`, the manager continues the work of the previous daemon.
    ///
    /// # Errors
    /// The directory or the addresses cannot be used.
    pub fn start(
        settings: Settings,
        resumption: Option<Resumption>,
        volume_requests: mpsc::UnboundedSender<VolumeRequest>,
        replica_events: mpsc::UnboundedReceiver<ReplicaEvent<ReplicaStatus>>,
        rollouts: mpsc::UnboundedSender<consensus::MemberCall>,
    ) -> Boxed<'static, Result<Self, StartError>> {
        Box::pin(async move {
            let Settings { folder: dir, listen, raft_timing, timing, host } = settings;
            let thread = PriorityThread::start("consensus").map_err(StartError::Thread)?;
            let started = thread.runtime().spawn(boxed(Consensus::start(consensus::Settings {
                folder: dir,
                listen,
                timing: raft_timing,
            })));
            let (consensus, calls) = started.await.map_err(|error| StartError::Thread(error.into()))??;
            let entries = consensus.entries();
            let (fencing, reports) = FencingService::start(FenceAgents::of_member(&consensus));
            let (requests, request_receiver) = mpsc::unbounded_channel();
            let (readiness_sender, readiness) = watch::channel(TiebreakerState::default());
            let (results, local_results) = watch::channel(LocalResults::default());
            let (view_sender, grant_views) = watch::channel(BTreeMap::new());
            let view_readers = member::ViewReaders::default();
            let (copy_reports, report_receiver) = mpsc::unbounded_channel();
            let alert_failures = alerts::AlertFailures::default();
            let context = MemberContext {
                timing,
                host: host.clone(),
                volume_requests,
                rollouts,
                fencing: (fencing.clone(), reports),
                requests: request_receiver,
                readiness: readiness_sender,
                results,
                alert_failures: alert_failures.clone(),
                resumption,
                grant_views: view_sender,
                view_readers: view_readers.clone(),
                copy_reports: report_receiver,
            };
            let shared = consensus.clone();
            let run = move |alarm| MemberTask::run(shared, calls, entries, replica_events, context, alarm);
            let work = match ControllerThread::start(run) {
                Ok(work) => work,
                Err(error) => {
                    // The next attempt needs the store and the ports.
                    consensus.stop().await;
                    return Err(StartError::Thread(error));
                }
            };
            Ok(Self {
                consensus,
                host: Arc::new(host),
                timing,
                fencing,
                requests,
                readiness,
                local_results,
                grant_views,
                view_readers,
                alert_failures,
                copy_reports,
                controller_thread: work,
                catalog_turn: tokio::sync::Mutex::default(),
                is_stopped: watch::Sender::new(false),
                plan_cache: plan_cache::PlanCache::default(),
                risk_cache: predictions::RiskCache::default(),
                _thread: thread,
            })
        })
    }

    /// The cluster log and its membership.
    #[must_use]
    pub fn consensus(&self) -> &Consensus {
        &self.consensus
    }

    /// The alerts whose last delivery from this member has failed.
    #[must_use]
    pub fn alert_failures(&self) -> &alerts::AlertFailures {
        &self.alert_failures
    }

    /// The latest view of each multi-copy resource that is up on this node, by resource. Each replica must get its own.
    #[must_use]
    pub fn grant_views(&self) -> watch::Receiver<BTreeMap<String, GrantView>> {
        self.grant_views.clone()
    }

    /// Passes the report of a multi-copy replica to the controller. The reports of one resource must be passed in order.
    pub fn report_copies(&self, resource: &str, report: CopyReport) {
        let _ = self.copy_reports.send((resource.to_owned(), report));
    }

    /// Has the controller's thread reply with its id. A manager that has stopped drops `reply`.
    pub fn ping_controller(&self, reply: oneshot::Sender<Pid>) {
        let _ = self.requests.send(MemberRequest::Ping { reply });
    }

    /// Like [`Self::ping_controller`], for the thread of the cluster log.
    pub fn ping_consensus(&self, reply: oneshot::Sender<Pid>) {
        self.consensus.runtime().spawn(boxed(async { _ = reply.send(gettid()) }));
    }

    /// Reports a replica that will never reply to a client again. Repeat this until the manager has stopped the resource.
    pub fn report_failed_replica(&self, resource: &str) {
        let _ = self.requests.send(MemberRequest::ReplicaFailed { resource: resource.to_owned() });
    }

    /// Forces the grant for a replicated resource to this node: its data is declared good, and the other copies are
    /// discarded.
    ///
    /// # Errors
    /// There is no leader or no usable local disk, or the grant is refused, as while its holder is alive.
    pub async fn force(&self, resource: &str) -> Result<(), Error> {
        self.request_force(resource).await?;
        let holder = |state: &ClusterState| state.grants.record(resource)?.holder.clone();
        let own = Grantee { node: self.consensus.node().to_owned(), incarnation: self.consensus.incarnation() };
        let mut states = self.consensus.state();
        let granted = states.wait_for(|state| holder(state).as_ref() == Some(&own));
        if matches!(
            tokio::time::timeout(FORCE_TIMEOUT + self.longest_lease_timing().extra_wait(), granted).await,
            Ok(Ok(_))
        ) {
            return Ok(());
        }
        let refusal = |why: &str| Error::new(format!("{resource} was not granted to this node: {why}"));
        Err(match holder(&self.consensus.latest()) {
            Some(Grantee { node, .. }) => refusal(&format!("{node} holds the grant"))
                .advise(Advice::cluster(&["node", "standby", &node]).note("then repeat this command")),
            None => refusal("the leader was lost in the meantime; try again"),
        })
    }

    async fn request_force(&self, resource: &str) -> Result<(), Error> {
        let mut attempts = 0;
        loop {
            let (reply, outcome) = oneshot::channel();
            let _ = self.requests.send(MemberRequest::Force { resource: resource.to_owned(), reply });
            match outcome.await.unwrap_or(Err(RequestRefusal::Stopped)) {
                // The disk was only just marked good, or an election may be in progress.
                Err(_) if attempts < FORCE_ATTEMPTS => tokio::time::sleep(FORCE_RETRY_DELAY).await,
                outcome => return outcome.map_err(|why| Error::new(why.to_string())),
            }
            attempts += 1;
        }
    }

    /// Stops the manager without a handover. Local services keep running, and other members see a lost node.
    pub async fn stop(&self) {
        self.is_stopped.send_replace(true);
        self.controller_thread.stop().await;
        self.consensus.clone().stop().await;
    }

    /// Completes when this manager is stopped or dropped. The next one may start while a task still holds this one.
    pub fn stopped(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut is_stopped = self.is_stopped.subscribe();
        async move { _ = is_stopped.wait_for(|it| *it).await }
    }
}
