//! The controller: the state machine of one member, which connects leases, plans and agents.
//!
//! ```text
//!   every node                                     the leader (`leader`)
//!   Executor ─▶ agent calls                        membership ─▶ schedule ─▶ Transition ─▶ requests to nodes
//!      └─▶ volume agent ◀─▶ Holder ◀── renewals ──▶ Leader ◀── promotions wait for their grant
//!                 └─▶ orders to replicas, and their events (`resource_state`, `volumes`)
//!   without quorum (`quorum_loss`): a local plan stops this node's services; those of a volume wait first (`outage`)
//! ```
//!
//! A promotion takes this path from the plan to the replica.
//!
//! | Where | The promotion is | Next |
//! |---|---|---|
//! | The plan | `Task::Promote` | The transition waits for its prerequisites. |
//! | The transition | `transition::Action::ChangeRole`, a role change | `start_role_change` asks for the grant. |
//! | The leader | A `PendingPromotion` | Once the grant is committed, the leader sends the call to the node. |
//! | The node's `volume` agent | A `promote` call | The call waits until the replica is Primary. |
//! | The node's `Holder` | `RoleStep::Close`, `Disk` and `Serve` | The grant, not the call, starts these steps. |
//! | The daemon | `Order::Serve` | `Indices::action_for` turns it into the replica's `Command::Primary`. |
//!
//! The same code runs in `manager` and in the simulator, where its orders also go to the real replica code.
//!
//! Handled elsewhere: the Raft log, member connections, running agents and fence devices, and two-node failover
//! (`grants::TwoNodeFailover`).

mod event;
mod leader;
mod orders;
mod orphans;
mod outage;
mod pins;
mod planning;
mod policy;
mod poll_scope;
mod quorum_loss;
mod replacement;
mod replacement_plans;
mod resource_state;
mod succession;
mod timeouts;
pub mod volumes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use event::{
    Action, Contact, DeclinedStep, Event, ForceRequest, LeaderActivity, LeaderTerm, LogLevel, MembershipView,
};
pub use planning::{ComputedPlan, PlanRequest};
pub use quorum_loss::SelfStopOutcome;
pub use replacement::{CRASH_RESUME_TIMEOUT, REPLACEMENT_TIMEOUT};
pub use resource_state::{FORCE_TIMEOUT, RestartStep};
pub use succession::{ReplacementStep, Resumption};

use super::execution::in_flight::InFlight;
use super::execution::{Executor, management_modes, node, transition};
use super::grants::{GrantEntry, Holder, HolderEvent, HolderSettings, LeaderEvent, LeaseBounds, LeaseTiming};
use super::state::{ClusterState, Entry, Incarnation};
use super::status::Timestamp;
use crate::agents::call::REPETITION;
use crate::agents::{AgentCall, AgentClass, AgentResult, Native};
use crate::grants::self_stop;
use crate::state::history::Report;
use leader::LeaderState;
use shimai_model::time::Instant;

/// The interval for polling heartbeats and expiry times, which raise no events. While the cluster is idle, the lease
/// renewal interval is used instead.
pub const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The state machine that makes all cluster decisions of one member. It does no I/O.
pub struct Controller {
    node: String,
    incarnation: Incarnation,
    /// The timing of this node's new leases. A wait for another node's lease uses `bounds`.
    timing: LeaseTiming,
    bounds: LeaseBounds,
    settling: Option<timeouts::Settling>,
    now: Instant,
    date: Timestamp,
    state: Arc<ClusterState>,
    membership: MembershipView,
    /// The configuration revision that the executor last received.
    revision: Option<u64>,
    /// The catalog's placement version that the last plan was requested for.
    placement_version: u64,
    /// The services in that configuration that are colocated with a promoted volume.
    lease_bound_services: BTreeSet<String>,
    executor: Executor,
    /// The numbers of the running agent calls, except monitors.
    running_changes: BTreeSet<i64>,
    /// Results of calls that the controller handled itself. They are delivered after the caller's other actions are
    /// processed.
    local_results: VecDeque<(i64, AgentResult)>,
    /// Whether no agent has been called since boot. If so, nothing runs here, whatever the log says.
    is_fresh_boot: bool,
    /// Per service, the last call that was passed to alerts. This prevents duplicates when results are resent to a new
    /// leader.
    last_alerted: BTreeMap<String, i64>,
    /// Results of this node that are not in the log yet, and may never be if it is cut off.
    unlogged: Vec<Report>,
    /// Attributes of this node that are proposed but not committed yet.
    pending_attributes: BTreeSet<String>,
    holder: Holder,
    replicas: BTreeMap<String, volumes::ReplicaStatus>,
    resource_states: BTreeMap<String, resource_state::ResourceState>,
    grant_views: resource_state::GrantViews,
    poll_scope: poll_scope::PollScope,
    orders: orders::PendingOrders,
    leader_state: Option<LeaderState>,
    plans_in_background: bool,
    self_stop_state: quorum_loss::SelfStop,
    outage: outage::OutageState,
    replacements: replacement::Replacements,
    succession: succession::Succession,
    /// The actions collected while an event is handled.
    actions: Vec<Action>,
}

impl Controller {
    /// Creates the controller of a daemon that has just started. `is_fresh_boot` is true unless an earlier daemon
    /// performed [`Action::Touch`] since boot.
    #[must_use]
    pub fn new(node: String, incarnation: Incarnation, timing: LeaseTiming, is_fresh_boot: bool) -> Self {
        Self {
            executor: Executor::new(node.clone(), incarnation),
            holder: Holder::new(node.clone(), incarnation, HolderSettings { timing, ..HolderSettings::default() }),
            node,
            incarnation,
            timing,
            bounds: LeaseBounds::new(timing),
            settling: None,
            now: Instant::default(),
            date: Timestamp(0),
            state: Arc::default(),
            membership: MembershipView::default(),
            revision: None,
            placement_version: 0,
            lease_bound_services: BTreeSet::new(),
            running_changes: BTreeSet::new(),
            local_results: VecDeque::new(),
            is_fresh_boot,
            last_alerted: BTreeMap::new(),
            unlogged: Vec::new(),
            pending_attributes: BTreeSet::new(),
            replicas: BTreeMap::new(),
            resource_states: BTreeMap::new(),
            grant_views: resource_state::GrantViews::default(),
            poll_scope: poll_scope::PollScope::default(),
            orders: orders::PendingOrders::default(),
            leader_state: None,
            plans_in_background: false,
            self_stop_state: quorum_loss::SelfStop::default(),
            outage: outage::OutageState::default(),
            replacements: replacement::Replacements::default(),
            succession: succession::Succession::default(),
            actions: Vec::new(),
        }
    }

    /// Makes the caller run the scheduler, through [`take_plan_request`](Self::take_plan_request) and
    /// [`on_plan_computed`](Self::on_plan_computed). Otherwise it runs inside [`handle`](Self::handle).
    #[must_use]
    pub fn with_background_planning(self) -> Self {
        Self { plans_in_background: true, ..self }
    }

    /// Processes an event and appends the resulting actions. `state` is this member's applied state; it and `now` must
    /// be read after the event occurred. `date` is the wall-clock time, for display and for date rules.
    pub fn handle(
        &mut self,
        (now, date): (Instant, Timestamp),
        state: &Arc<ClusterState>,
        event: Event<'_>,
        actions: &mut Vec<Action>,
    ) {
        (self.now, self.date, self.state) = (now, date, Arc::clone(state));
        self.apply_timeouts();
        self.apply_configuration();
        self.update_replacements();
        self.dispatch(event);
        actions.append(&mut self.actions);
    }

    /// The latest time at which the caller must send [`Event::Poll`].
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        let is_idle = self.membership.has_quorum
            && self.running_changes.is_empty()
            && !self.is_resuming()
            && self.leader_state.as_ref().is_none_or(LeaderState::is_idle);
        let next_poll = self.now + if is_idle { self.timing.renewal() } else { POLL_INTERVAL };
        let leader_state = self.leader_state.as_ref().and_then(|leader_state| leader_state.next_deadline(&self.state));
        // The monitors of many volumes run together at the next poll. A poll for each would make an idle node's work quadratic.
        let batches_monitors = is_idle && self.replicas.len() > poll_scope::FEW_RESOURCES;
        let executor = if batches_monitors { None } else { self.executor.next_deadline() };
        let own = [executor, self.holder.next_deadline(), self.next_resource_deadline(), leader_state];
        own.into_iter().flatten().fold(next_poll, Instant::min)
    }

    /// Whether this member is the leader.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.leader_state.is_some()
    }

    /// The operations running on this node, as the reply to a leader's [`Action::Inquire`].
    #[must_use]
    pub fn in_flight(&self, now: Instant) -> Vec<InFlight> {
        self.executor.in_flight(now)
    }

    /// The agent calls that are running on this node for a leader.
    #[must_use]
    pub fn running_calls(&self, now: Instant) -> Vec<node::CallProgress<'_>> {
        self.executor.running_calls(now)
    }

    /// Restarts the timeout of an agent call that makes progress, and returns whether it did. It refuses for a self-stop,
    /// without quorum, and for a volume that this node no longer serves, because other nodes rely on those deadlines.
    pub fn extend_call(&mut self, now: Instant, number: i64) -> bool {
        let has_volume = |call: &AgentCall| {
            let resource = call.parameters.get("volume").and_then(|volume| volume.split('/').next());
            resource.is_none_or(|resource| self.replicas.get(resource).is_some_and(|replica| replica.is_serving))
        };
        self.membership.has_quorum && self.executor.extend(now, number, &has_volume)
    }

    /// Until when this node may keep the virtual IPs of `service`, given its last contact with a majority at `last_contact`.
    /// Addresses that follow a volume never outlast the volume's lease, because a successor waits only for that lease.
    #[must_use]
    pub fn addresses_until(&self, service: &str, now: Instant, last_contact: Instant) -> Instant {
        let of_leases = self.holder.lent_until(now).filter(|_| self.lease_bound_services.contains(service));
        of_leases.into_iter().fold(self.timing.lent_until(now, last_contact), Instant::min)
    }

    /// Whether the watchdog may be fed. False while something is still served here long after it should have stopped.
    #[must_use]
    pub fn may_feed_watchdog(&self, now: Instant) -> bool {
        self.holder.may_feed_watchdog(now)
    }

    /// Asserts all invariants.
    pub fn check(&self) {
        self.check_audits();
        self.holder.check();
        self.leader_state.iter().for_each(LeaderState::check);
    }

    fn dispatch(&mut self, event: Event<'_>) {
        match event {
            Event::Poll(membership) => self.on_poll(membership),
            Event::Followed { entry, is_news: is_new } => self.on_entry(entry, is_new),
            Event::Written(entry) => self.on_written(entry),
            Event::Leadership(Some(term)) => self.become_leader(term),
            Event::Leadership(None) => self.step_down(),
            Event::Confirmed { round, is_confirmed } => self.on_confirmed(round, is_confirmed),
            Event::Decided(resource) => self.drive_grants(LeaderEvent::Decided { resource }),
            Event::Renewal(renewal) => self.drive_grants(LeaderEvent::Renewal(renewal)),
            Event::Renewed(reply) => self.drive_holder(HolderEvent::Answer(reply)),
            Event::Request(request) => self.on_request(request),
            Event::Declined(DeclinedStep { ticket, reason }) => {
                self.drive_transition(transition::Event::Declined { ticket, reason })
            }
            Event::Inquired(latest) => self.drive_executor(node::Event::Leader(latest)),
            Event::InFlight { asked, node, in_flight } => self.on_in_flight(asked, &node, in_flight),
            Event::Force(ForceRequest { resource, node, lost, found }) => {
                self.drive_grants(LeaderEvent::Force { resource, node, lost, found });
            }
            Event::Ended { number, answer: reply } => self.on_call_ended(number, reply),
            Event::Done { ticket, result } => self.on_order_done(ticket, result),
            Event::Policy(reply) => self.on_policy_output(reply),
            Event::Replica(replica_event) => self.on_replica_event(replica_event),
            Event::Attribute { name, value } => self.propose_attribute(name, value),
        }
    }

    fn on_poll(&mut self, membership: MembershipView) {
        self.holder.set_freezes(membership.freezes);
        let is_back = membership.has_quorum && !self.membership.has_quorum;
        self.membership = membership;
        if is_back {
            self.drive_holder(HolderEvent::Reachable);
        }
        loop {
            let pass =
                self.poll_scope.begin(self.now, &self.state, self.membership.membership_epoch, &self.resource_states);
            if pass.ticks_holder || self.holder.next_deadline().is_some_and(|at| at <= self.now) {
                self.drive_holder(HolderEvent::Tick);
            }
            if pass.cleans_up || is_back {
                self.report_stray_volumes();
                self.forget_deleted_volumes();
                self.settle_orphans();
            }
            self.settle_timeouts();
            self.settle_outage();
            self.drive_executor(node::Event::Tick);
            self.settle_orders();
            self.settle_resources(pass);
            self.settle_succession();
            self.settle_self_stop();
            self.settle_leader();
            if self.local_results.is_empty() {
                return;
            }
            for (number, reply) in std::mem::take(&mut self.local_results) {
                self.on_call_ended(number, reply);
            }
        }
    }

    /// Picks up a new configuration revision. It compares the state, because a member that was long absent does not
    /// receive the individual entries.
    fn apply_configuration(&mut self) {
        let placement_version = self.state.catalog.placement_version;
        if std::mem::replace(&mut self.placement_version, placement_version) != placement_version {
            self.on_change("the volumes");
        }
        if self.revision.replace(self.state.revision()) == self.revision {
            return;
        }
        if let Some(configuration) = self.state.configuration() {
            let compiled = crate::scheduler::effective::compiled(configuration);
            self.lease_bound_services = self_stop::lease_bound_services(&compiled);
            let modes = management_modes(configuration, &self.state.status, &self.node);
            self.configure_outages(&compiled);
            self.drive_executor(node::Event::Cares { revision: self.state.revision(), cares: modes });
        }
        self.on_change("the configuration");
    }

    fn on_entry(&mut self, entry: &Entry, is_new: bool) {
        if let Entry::Report(report) = entry {
            self.drive_executor(node::Event::Recorded(report));
            if let Some(configuration) = self.state.configuration() {
                self.executor.forget_deleted(configuration, report, self.state.joins_of(&self.node, self.incarnation));
            }
        } else if let Entry::Transaction { revision: None, .. } | Entry::Copies { .. } | Entry::TimeoutsSettled { .. } =
            entry
        {
            // As after a report, start the operations that have become due since the last poll.
            self.drive_executor(node::Event::Tick);
        }
        match entry {
            _ if !is_new => {}
            // No plan depends on it, so it must not interrupt a failover.
            Entry::Report(Report::Attribute { name, .. }) if crate::state::is_reserved_attribute(name) => {}
            Entry::Report(report) => {
                if let Report::Lost { node, .. } | Report::Left { node, .. } = report {
                    self.on_absence_logged(node);
                    self.disconnect_from(node);
                }
                self.on_report(report);
            }
            Entry::Admit { .. } | Entry::Dismiss { .. } => self.on_change("the members"),
            Entry::Grant { entry: GrantEntry::DisksStored { .. }, .. } => {}
            Entry::Grant { .. } => self.on_record_changed(),
            _ => {}
        }
    }

    fn on_written(&mut self, entry: &Entry) {
        let Entry::Report(report) = entry else { return };
        match report {
            Report::Lost { node, .. } | Report::Joined { node, .. } => self.on_membership_committed(node),
            Report::Attribute { node, name, .. } if *node == self.node => {
                self.pending_attributes.remove(name);
                self.poll_scope.touch_attribute(name);
            }
            _ => self.unlogged.retain(|other| other != report),
        }
    }

    fn drive_executor(&mut self, event: node::Event<'_>) {
        let mut actions = Vec::new();
        self.executor.handle(self.now, self.date, event, &mut actions);
        for action in actions {
            match action {
                node::Action::Run { number, call } => self.call_agent(number, call),
                node::Action::Report(report) => self.report_result(report),
                node::Action::Decline { ticket, reason } => {
                    self.actions.push(Action::Decline(DeclinedStep { ticket, reason }))
                }
            }
        }
    }

    fn report_result(&mut self, report: Report) {
        if let Report::Operation { service, record, .. } = &report
            && self.last_alerted.get(service).is_none_or(|last| *last < record.call)
        {
            self.last_alerted.insert(service.clone(), record.call);
            self.actions.push(Action::Result(report.clone()));
        }
        // The executor repeats a result until the log has it. A repetition is no reason to plan again without quorum.
        if !self.unlogged.contains(&report) {
            self.unlogged.push(report.clone());
        }
        self.report(report);
    }

    fn call_agent(&mut self, number: i64, mut call: AgentCall) {
        if self.succession.is_releasing() {
            // A monitor would find the volumes demoted and their devices paused.
            return;
        }
        if std::mem::take(&mut self.is_fresh_boot) {
            self.actions.push(Action::Touch);
        }
        if call.meta.contains_key(REPETITION) {
            let service = &call.service;
            self.log(
                LogLevel::Warn,
                format!("the monitor of {service} has timed out, and is repeated as timeout-retries allows"),
            );
        }
        self.extend_monitor(number, &mut call);
        self.running_changes.extend((call.operation != "monitor").then_some(number));
        if call.name().is_ok_and(|name| name.class == AgentClass::Native(Native::Volume)) {
            return self.run_volume_agent(number, call);
        }
        let tenure = self.tenure_for(&call);
        self.actions.push(Action::Run { number, call, tenure });
    }

    fn end_call(&mut self, number: i64, reply: AgentResult) {
        self.local_results.push_back((number, reply));
    }

    fn on_call_ended(&mut self, number: i64, reply: AgentResult) {
        self.running_changes.remove(&number);
        if number < 0 {
            return self.on_adoption_ended(number, &reply);
        }
        if number >= quorum_loss::CALL_NUMBER_BASE {
            return self
                .drive_self_stop(node::Event::Ended { number: number - quorum_loss::CALL_NUMBER_BASE, answer: reply });
        }
        self.drive_executor(node::Event::Ended { number, answer: reply });
    }

    fn is_active(&self) -> bool {
        self.state.joins_of(&self.node, self.incarnation).is_some()
    }

    fn propose_attribute(&mut self, name: &str, value: Option<String>) {
        let is_known = self.state.attribute(&self.node, name) == value.as_deref();
        if !is_known && self.is_active() && self.pending_attributes.insert(name.to_owned()) {
            self.report(Report::Attribute { node: self.node.clone(), name: name.to_owned(), value });
        }
    }

    fn report(&mut self, report: Report) {
        self.actions.push(Action::ProposeUntilCommitted(Box::new(Entry::Report(report))));
    }

    fn log(&mut self, level: LogLevel, message: impl Into<String>) {
        self.actions.push(Action::Log(level, message.into()));
    }
}
