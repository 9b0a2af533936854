//! The main task of a member: it feeds events to the controller, and performs the controller's actions.
//!
//! ```text
//! consensus: state, entries, leader, calls ─┐                          ┌─▶ consensus
//! replicas: `ReplicaEvent` ─────────────────┼─▶ Controller ─▶ actions ─┼─▶ replicas: `VolumeRequest`
//! two_node, veto, self_fence ───────────────┘                          └─▶ agent_runner, fence, alerting
//! ```
//!
//! Slow work runs in separate tasks that return an event. This task never blocks, so leases are renewed on time however
//! busy agents and disks are.
//!
//! Not here: decisions (`cluster`).

mod actions;
mod agent_runner;
mod alerting;
mod definitions;
mod fence;
mod grant_views;
pub(crate) mod message;
mod refusal;
mod replacement;
mod self_fence;
mod thread;
mod two_node;
mod unfence;
mod veto;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::VolumeRequest;
use super::address::{AddressConflict, Addresses};
use super::agents::AgentHost;
use super::consensus::{AppliedEntry, Consensus, Leadership, MemberCall};
use super::fencing::pill::PillError;
use super::fencing::service::FencingService;
use super::fencing::slot_watcher::SlotWatcher;
use super::program::LastLine;
pub(super) use grant_views::ViewReaders;
pub(super) use refusal::RequestRefusal;
pub(super) use replacement::ReplacementRequest;
use shimai_cluster::controller::volumes::ReplicaStatus;
use shimai_cluster::controller::{
    self, ComputedPlan, Contact, Controller, LeaderTerm, MembershipView, POLL_INTERVAL, SelfStopOutcome,
};
use shimai_cluster::execution;
use shimai_cluster::fencing::report as fencing;
use shimai_cluster::fencing::slot::QuorumMark;
use shimai_cluster::grants::quorum::TiebreakerState;
use shimai_cluster::grants::{Grantee, LeaseTiming, Renewal};
use shimai_cluster::state::history::Report;
use shimai_cluster::state::planned_stop::is_active;
use shimai_cluster::state::{ClusterState, Entry};
use shimai_io::alarm::Alarm;
use shimai_io::clock;
use shimai_io::task::spawn;
use shimai_io::watched::{WatchReceiver, Watched};
use shimai_model::copies::{CopyReport, GrantView};
use shimai_model::finding::Finding;
use shimai_model::replica_event::ReplicaEvent;
use shimai_model::time::Instant;
pub(super) use thread::ControllerThread;

/// Results of operations that are proposed at the same time. Raft writes proposals one by one, and the confirmation of a lease
/// waits in the same queue.
const RESULTS_IN_FLIGHT_MAX: usize = 4;

/// The maximum number of events that are taken from each queue between two calls of `settle`. That call reads every lease, so one
/// per event would make the failover of many volumes quadratic. The limit bounds the delay of timers.
const QUEUED_EVENTS_MAX: usize = 16;

/// The pending renewal calls of one holder: two in overlapping confirmation rounds, and one that waits for the next round.
const RENEWAL_CALLS_MAX: usize = 3;

/// The result of a background task.
#[derive(Debug)]
enum TaskEvent {
    /// An action that the controller requested has finished.
    Controller(Box<controller::Event<'static>>),
    /// An agent asks for more time for the call with this number.
    ExtendCall { number: i64, reply: oneshot::Sender<bool> },
    /// The scheduler has finished.
    Planned(Box<ComputedPlan>),
    /// The scheduler has panicked.
    PlanFailed(LeaderTerm, crate::panics::Panicked),
    /// An entry proposed with `propose_until_committed` is in the log.
    Written(Box<Entry>),
    /// Whether each of two voters can power off the other.
    FenceDevicesChecked { can_power_off: bool },
    /// The result of writing this node's mark to the quorum disk, and then reading the peer's.
    MarksExchanged { disk: String, found: Result<Option<QuorumMark>, PillError> },
    /// The result of a `quorum-ping` and `quorum-exec` check that started at `started_at`. `why` is the failure, if any.
    VetoChecked { started_at: Instant, why: Option<String> },
    /// This node has applied everything that was committed while it had no contact with a majority.
    CaughtUp,
    /// An unfencing attempt has finished.
    UnfenceFinished(unfence::UnfenceAttempt),
    /// This node is now the only voter.
    SoleVoter,
    /// The result of starting to poll this node's slot on a shared disk.
    SlotWatcherStarted { disk: PathBuf, watcher: Result<SlotWatcher, PillError> },
}

/// A request from the admin API or the shutdown code to the member task.
#[derive(Debug)]
pub(super) enum MemberRequest {
    /// Force the grant to this node, and discard the other copies.
    Force { resource: String, reply: oneshot::Sender<Result<(), RequestRefusal>> },
    /// The manager is about to exit. The reply says what is left on this node, once it has no quorum and has finished
    /// reacting to that.
    PrepareToExit { reply: oneshot::Sender<Option<SelfStopOutcome>> },
    /// An operator confirms that the other of two voters is off.
    ConfirmPeerOff { reply: oneshot::Sender<Result<(), RequestRefusal>> },
    /// The daemon is exiting, and nothing that would need fencing runs here.
    StopSelfFencing { reply: oneshot::Sender<()> },
    /// Asks for the id of the controller's thread, as a sign of progress.
    Ping { reply: oneshot::Sender<nix::unistd::Pid> },
    /// The thread of a replica has ended or was given up.
    ReplicaFailed { resource: String },
    /// Asks which of this node's virtual IPs another host uses.
    AddressConflicts { reply: oneshot::Sender<Vec<AddressConflict>> },
    /// Asks for the warnings about this node's slow agent calls.
    SlowActions { reply: oneshot::Sender<Vec<Finding>> },
    /// The daemon is being replaced.
    Replacement(ReplacementRequest),
}

/// The settings and channels of the member task, other than the log.
pub(super) struct MemberContext {
    pub(super) timing: LeaseTiming,
    pub(super) host: AgentHost,
    /// Sends requests to the component that runs the replicas.
    pub(super) volume_requests: mpsc::UnboundedSender<VolumeRequest>,
    /// Forwards other daemons' rollout calls to that component.
    pub(super) rollouts: mpsc::UnboundedSender<MemberCall>,
    /// The fencing service, and the receiver of its reports.
    pub(super) fencing: (FencingService, mpsc::UnboundedReceiver<fencing::FenceReport>),
    /// Receives operators' requests.
    pub(super) requests: mpsc::UnboundedReceiver<MemberRequest>,
    /// Publishes the state of the tie-breakers.
    pub(super) readiness: watch::Sender<TiebreakerState>,
    /// Where they read what runs on this node while it has no quorum.
    pub(super) results: watch::Sender<shimai_cluster::report::isolation::LocalResults>,
    /// Where the runs of alert programs record their failures.
    pub(super) alert_failures: crate::alerts::AlertFailures,
    /// What this daemon continues of the previous one.
    pub(super) resumption: Option<controller::Resumption>,
    /// Publishes the view of each multi-copy resource.
    pub(super) grant_views: watch::Sender<BTreeMap<String, GrantView>>,
    pub(super) view_readers: ViewReaders,
    /// Receives the reports of their replicas.
    pub(super) copy_reports: mpsc::UnboundedReceiver<(String, CopyReport)>,
}

/// The state of the member task.
pub(super) struct MemberTask {
    consensus: Consensus,
    node: String,
    state: Arc<ClusterState>,
    events: mpsc::UnboundedSender<TaskEvent>,
    /// Steps of lease renewals, which must not queue behind other events.
    lease_events: mpsc::UnboundedSender<controller::Event<'static>>,
    /// Limits the results of operations that are proposed at the same time.
    result_slots: Arc<Semaphore>,
    volume_requests: mpsc::UnboundedSender<VolumeRequest>,
    rollouts: mpsc::UnboundedSender<MemberCall>,
    host: Arc<AgentHost>,
    /// The output of the running agent calls, by their numbers.
    last_lines: BTreeMap<i64, LastLine>,
    controller: Controller,
    grant_views: watch::Sender<BTreeMap<String, GrantView>>,
    view_readers: ViewReaders,
    fencing: FencingService,
    /// The nodes being fenced for a plan, each with the id of the plan's operation.
    fenced: BTreeMap<String, execution::OperationId>,
    /// The fence devices that this node monitors.
    monitored_devices: BTreeSet<String>,
    addresses: Addresses,
    /// The address leases on this node, by service.
    address_leases: BTreeMap<String, agent_runner::AddressLease>,
    /// The number of lease lapses after which this node has not yet caught up with the log.
    lapses: usize,
    /// The configuration revision from which the fence devices were loaded.
    revision: Option<u64>,
    /// Until when this node may keep running, based on its last contact with a majority. Long timeouts do not extend it, because
    /// fencing by watchdog relies on it.
    quorate_until: Instant,
    /// The pending lease renewal calls, by holder, newest first. A reply names its renewal, so any of them can carry it.
    renewing: BTreeMap<String, VecDeque<MemberCall>>,
    has_quorum: bool,
    unfencing: unfence::Unfencing,
    two_node: two_node::TwoNode,
    veto: veto::Veto,
    readiness: watch::Sender<TiebreakerState>,
    self_fence: self_fence::SelfFence,
    alerting: alerting::Alerting,
}

impl MemberTask {
    /// Runs the member task until the consensus layer stops.
    pub(super) async fn run(
        consensus: Consensus,
        mut calls: mpsc::Receiver<MemberCall>,
        mut entries: mpsc::UnboundedReceiver<AppliedEntry>,
        mut replica_events: mpsc::UnboundedReceiver<ReplicaEvent<ReplicaStatus>>,
        context: MemberContext,
        mut alarm: Alarm,
    ) {
        let MemberContext {
            timing,
            host,
            volume_requests,
            rollouts,
            fencing: (fencing, mut reports),
            mut requests,
            readiness,
            results,
            alert_failures,
            resumption,
            grant_views,
            view_readers,
            mut copy_reports,
        } = context;
        let (events, mut inbox) = mpsc::unbounded_channel();
        let (lease_events, mut lease_inbox) = mpsc::unbounded_channel();
        let mut states = consensus.state();
        let mut leaders = consensus.leadership();
        let mut quorum = consensus.has_quorum();
        let node = consensus.node().to_owned();
        let incarnation = consensus.incarnation();
        let is_untouched = !shimai_io::files::may_exist(&host.run.join(agent_runner::CALLED_MARKER));
        let alerting = alerting::Alerting::start(&states.current(), results, alert_failures);
        let own = Grantee { node: node.clone(), incarnation };
        let controller = Controller::new(node.clone(), incarnation, timing, is_untouched).with_background_planning();
        let mut member = Self {
            state: states.current_and_update(),
            controller: resumption.into_iter().fold(controller, Controller::with_resumption),
            grant_views,
            view_readers,
            consensus,
            node,
            events,
            lease_events,
            result_slots: Arc::new(Semaphore::new(RESULTS_IN_FLIGHT_MAX)),
            volume_requests,
            rollouts,
            host: Arc::new(host),
            last_lines: BTreeMap::new(),
            fencing,
            fenced: BTreeMap::new(),
            monitored_devices: BTreeSet::new(),
            addresses: Addresses::begin_or_retry(),
            address_leases: BTreeMap::new(),
            lapses: 0,
            revision: None,
            quorate_until: clock::now(),
            renewing: BTreeMap::new(),
            has_quorum: false,
            unfencing: unfence::Unfencing::default(),
            two_node: two_node::TwoNode::new(own),
            veto: veto::Veto::default(),
            readiness,
            self_fence: self_fence::SelfFence::default(),
            alerting,
        };
        member.apply_configuration();
        member.watch_definitions();
        member.on_quorum(quorum.current_and_update());
        member.on_leader(&leaders.current_and_update());
        let mut overtaken = VecDeque::<MemberCall>::new();
        loop {
            let deadline = member.controller.next_deadline();
            tokio::select! {
                Some(event) = inbox.recv() => {
                    // Refresh the state, so that it includes whatever the event confirms or reports as committed.
                    member.state = states.current_and_update();
                    member.on_event(event);
                }
                Some(event) = lease_inbox.recv() => {
                    member.state = states.current_and_update();
                    member.notify_controller(event);
                }
                applied = entries.recv() => match applied {
                    Some(applied) => {
                        // Handle an entry with a state that already includes it.
                        member.state = member.consensus.latest();
                        member.on_entry(&applied);
                    }
                    None => return,
                },
                Some(call) = calls.recv(), if overtaken.is_empty() => member.on_call(call),
                () = std::future::ready(()), if !overtaken.is_empty() => {
                    overtaken.pop_front().into_iter().for_each(|call| member.on_call(call));
                }
                Some(replica_event) = replica_events.recv() => member.notify_controller(controller::Event::Replica(replica_event)),
                Some((resource, report)) = copy_reports.recv() => member.controller.on_copy_report(&resource, report),
                Some(request) = requests.recv() => member.on_request(request),
                Some(report) = reports.recv() => member.on_fencing(report),
                Ok(()) = states.changed() => {}
                Ok(()) = leaders.changed() => member.on_leader(&leaders.current_and_update()),
                Ok(()) = quorum.changed() => {
                    // Quorum triggers a lease renewal, which must go to the current leader.
                    member.on_leader(&leaders.current_and_update());
                    member.on_quorum(quorum.current_and_update());
                }
                () = alarm.at(deadline) => {}
            }
            for turn in 0..=QUEUED_EVENTS_MAX {
                // Lease renewals overtake all other work, so a backlog delays each of their steps by one turn at most.
                while overtaken.len() < calls.max_capacity()
                    && let Ok(call) = calls.try_recv()
                {
                    member.state = member.consensus.latest();
                    if call.kind == message::RENEW { member.on_call(call) } else { overtaken.push_back(call) }
                }
                while let Ok(event) = lease_inbox.try_recv() {
                    member.state = member.consensus.latest();
                    member.notify_controller(event);
                }
                if turn == QUEUED_EVENTS_MAX
                    || !member.handle_queued(&mut entries, &mut inbox, &mut replica_events, &mut overtaken)
                {
                    break;
                }
            }
            // A report is only stored, so all that have arrived share one call of `settle`.
            while let Ok((resource, report)) = copy_reports.try_recv() {
                member.controller.on_copy_report(&resource, report);
            }
            // This marks the state as seen, so that it does not cause another call of `settle`.
            member.state = states.current_and_update();
            member.settle();
        }
    }

    /// Handles the next event of each queue that grows with the number of resources. Returns false if there was none.
    fn handle_queued(
        &mut self,
        entries: &mut mpsc::UnboundedReceiver<AppliedEntry>,
        inbox: &mut mpsc::UnboundedReceiver<TaskEvent>,
        replica_events: &mut mpsc::UnboundedReceiver<ReplicaEvent<ReplicaStatus>>,
        calls: &mut VecDeque<MemberCall>,
    ) -> bool {
        let applied = entries.try_recv().ok();
        let event = inbox.try_recv().ok();
        let replica_event = replica_events.try_recv().ok();
        // Other calls ask for the controller's state, which is complete only after `settle`.
        let is_request = calls.front().is_some_and(|call| call.kind == message::NODE_REQUEST);
        let request = if is_request { calls.pop_front() } else { None };
        if applied.is_none() && event.is_none() && replica_event.is_none() && request.is_none() {
            return false;
        }
        // The state is read after the events, so it includes whatever they report as committed.
        self.state = self.consensus.latest();
        if let Some(applied) = applied {
            self.on_entry(&applied);
        }
        if let Some(event) = event {
            self.on_event(event);
        }
        if let Some(replica_event) = replica_event {
            self.notify_controller(controller::Event::Replica(replica_event));
        }
        if let Some(request) = request {
            self.on_call(request);
        }
        true
    }

    /// Runs all work that has become possible or due, after each batch of events.
    fn settle(&mut self) {
        self.apply_configuration();
        self.settle_two_node();
        self.settle_veto();
        self.settle_unfencing();
        self.extend_leases();
        if self.controller.is_leading() {
            self.check_unapplied_timeouts();
            self.controller.set_quorum_ending(self.consensus.is_quorum_ending(&self.state));
        }
        self.notify_controller(controller::Event::Poll(self.membership_view()));
        if cfg!(debug_assertions) {
            self.controller.check_audits();
        }
        self.start_planning();
        self.start_self_fencing();
        self.update_self_fence_deadlines();
        self.alert_on_timeline();
    }

    fn check_unapplied_timeouts(&mut self) {
        self.controller.set_has_unapplied_timeouts(self.consensus.has_pending_timeouts());
        // A change that was applied a moment ago is no longer pending.
        self.state = self.consensus.latest();
    }

    fn membership_view(&self) -> MembershipView {
        let members = self.controller.is_leading().then(|| self.consensus.members()).into_iter().flatten();
        // A node that has left must not join again just before its exit, because it could not record that.
        let stays_out = |name: &str| self.consensus.is_exiting(name) && !is_active(&self.consensus.latest(), name);
        let contacts = members
            .filter(|(name, _)| !stays_out(name))
            .filter_map(|(name, it)| Some((name, Contact { received_at: it.last_contact?, start: it.start })));
        MembershipView {
            membership_epoch: self.consensus.membership_epoch(),
            has_quorum: self.has_quorum,
            freezes: self.freezes_without_quorum(),
            is_vetoed: self.is_vetoed(),
            contacts: contacts.collect(),
        }
    }

    /// Reloads the devices when the revision changes. It uses the state, because a member that installs a snapshot
    /// receives no entries.
    fn apply_configuration(&mut self) {
        if self.revision.replace(self.state.revision()) != self.revision {
            self.reload_fence_devices();
        }
    }

    fn on_event(&mut self, event: TaskEvent) {
        match event {
            TaskEvent::Controller(event) => self.notify_controller(*event),
            TaskEvent::Written(entry) => self.notify_controller(controller::Event::Written(&entry)),
            TaskEvent::ExtendCall { number, reply } => {
                _ = reply.send(self.controller.extend_call(clock::now(), number))
            }
            TaskEvent::Planned(plan) => self.controller.on_plan_computed(*plan),
            TaskEvent::PlanFailed(term, panic) => self.controller.on_plan_failed(term, &panic.0),
            TaskEvent::CaughtUp => self.on_caught_up(),
            TaskEvent::FenceDevicesChecked { can_power_off } => self.on_fence_devices_checked(can_power_off),
            TaskEvent::MarksExchanged { disk, found } => self.on_marks_exchanged(&disk, found),
            TaskEvent::VetoChecked { started_at, why } => self.on_veto_checked(started_at, why),
            TaskEvent::UnfenceFinished(attempt) => self.on_unfence_finished(attempt),
            TaskEvent::SoleVoter => self.on_sole_voter(),
            TaskEvent::SlotWatcherStarted { disk, watcher } => self.on_slot_watcher_started(disk, watcher),
        }
    }

    fn on_entry(&mut self, AppliedEntry { entry, is_news, .. }: &AppliedEntry) {
        self.notify_controller(controller::Event::Followed { entry, is_news: *is_news });
        match entry {
            // If the report has satisfied the plan, the plan ignores this.
            Entry::Report(Report::Fenced { node, .. }) => {
                self.fail_fencing(node, "the node has restarted in the meantime".to_owned())
            }
            _ if !is_news => {}
            Entry::Report(Report::Joined { .. }) => self.on_node_returned(),
            Entry::Report(report) => self.alert_on_attribute(report),
            Entry::Start { node, incarnation } => self.on_started(node, *incarnation),
            _ => {}
        }
    }

    fn on_call(&mut self, call: MemberCall) {
        match call.kind.as_str() {
            message::RENEW | message::FORCE if !self.controller.is_leading() => {
                call.refuse("this node is not the leader")
            }
            message::RENEW => self.on_renewal(call),
            message::FORCE => self.forward_call(call, controller::Event::Force),
            message::NODE_REQUEST => self.on_node_request(call),
            message::DECLINE => self.forward_call(call, controller::Event::Declined),
            message::IN_FLIGHT => self.on_in_flight_query(call),
            message::FENCING_HISTORY => self.send_fencing_history(call),
            message::NODE_QUERY => super::node_queries::handle_query(call, &self.host, self.fencing.agents()),
            message::FLUSH => super::shutdown::handle_flush(call, &self.host),
            message::ROLLOUT => drop(self.rollouts.send(call)),
            message::REPLACEMENTS => call.answer(message::encode(&self.controller.replaced_nodes())),
            message::WORK => call.answer(message::encode(&self.controller.work())),
            kind => {
                let why = format!("this version does not support the request {kind:?}");
                call.refuse(why);
            }
        }
    }

    /// Decodes a call, acknowledges it with an empty reply, and passes it to the controller.
    fn forward_call<T: DeserializeOwned>(&mut self, call: MemberCall, event: fn(T) -> controller::Event<'static>) {
        match message::decode(&call.body) {
            Ok(decoded) => {
                call.answer(Vec::new());
                self.notify_controller(event(decoded));
            }
            Err(why) => call.refuse(why.to_string()),
        }
    }

    fn on_in_flight_query(&mut self, call: MemberCall) {
        if let Ok(asked) = message::decode(&call.body) {
            self.notify_controller(controller::Event::Inquired(asked));
        }
        call.answer(message::encode(&self.controller.in_flight(clock::now())));
    }

    fn on_renewal(&mut self, call: MemberCall) {
        match message::decode::<Renewal>(&call.body) {
            Ok(renewal) if self.consensus.renewal_blocks_failover(&renewal) => {}
            Ok(renewal) => {
                let calls = self.renewing.entry(renewal.node.clone()).or_default();
                calls.push_front(call);
                calls.truncate(RENEWAL_CALLS_MAX);
                self.notify_controller(controller::Event::Renewal(renewal));
            }
            Err(why) => call.refuse(why.to_string()),
        }
    }

    fn on_request(&mut self, request: MemberRequest) {
        match request {
            MemberRequest::Force { resource, reply } => self.force(&resource, reply),
            MemberRequest::ConfirmPeerOff { reply } => self.confirm_peer_off(reply),
            MemberRequest::Replacement(request) => self.on_replacement_request(request),
            MemberRequest::AddressConflicts { reply } => self.addresses.report_conflicts(reply),
            MemberRequest::SlowActions { reply } => _ = reply.send(self.slow_actions()),
            MemberRequest::Ping { reply } => _ = reply.send(nix::unistd::gettid()),
            MemberRequest::ReplicaFailed { resource } => self.controller.on_replica_failed(&resource),
            MemberRequest::StopSelfFencing { reply } => {
                self.stop_self_fencing();
                let _ = reply.send(());
            }
            MemberRequest::PrepareToExit { reply } => {
                self.thaw();
                self.controller.give_up_waiting_for_quorum();
                let _ = reply.send(self.controller.rest());
            }
        }
    }

    fn on_leader(&mut self, leadership: &Leadership) {
        let leader_term = leadership.leader_term.map(|leader_term| LeaderTerm {
            number: leader_term.number,
            id: leader_term.id,
            since: leader_term.since,
        });
        if leader_term.is_some() {
            self.check_unapplied_timeouts();
        } else {
            self.renewing.clear();
            self.controller.set_has_unapplied_timeouts(false);
        }
        self.notify_controller(controller::Event::Leadership(leader_term));
    }

    fn on_quorum(&mut self, has_quorum: bool) {
        // First extend the leases under the previous quorum state, however long ago they were last extended.
        self.extend_leases();
        self.has_quorum = has_quorum;
    }

    /// This node's join count, if the applied log shows this incarnation as taking part.
    fn joins(&self) -> Option<u64> {
        self.state.joins_of(&self.node, self.consensus.incarnation())
    }

    fn announce(&mut self, name: &str, value: Option<String>) {
        self.notify_controller(controller::Event::Attribute { name, value });
    }

    /// Proposes an entry repeatedly until it is committed, then sends the event from `after`. The entry must be safe to
    /// apply twice.
    fn propose_until_committed(&self, entry: Entry, after: impl FnOnce() -> Option<TaskEvent> + Send + 'static) {
        let consensus = self.consensus.clone();
        let events = self.events.clone();
        let slots = matches!(entry, Entry::Report(Report::Operation { .. })).then(|| Arc::clone(&self.result_slots));
        spawn(async move {
            let _slot = match &slots {
                Some(slots) => slots.acquire().await.ok(),
                None => None,
            };
            while let Err(error) = consensus.propose(entry.clone()).await {
                tracing::debug!("not followed yet: {error}");
                if tokio::time::timeout(POLL_INTERVAL, events.closed()).await.is_ok() {
                    return;
                }
            }
            if let Some(event) = after() {
                let _ = events.send(event);
            }
        });
    }
}
