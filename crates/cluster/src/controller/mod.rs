//! The controller: the state machine of one member, which connects leases, plans and agents.
//!
//! ```text
//!   every node                                          the leader (`lead`)
//!   Executor ─▶ agent calls                             membership ─▶ schedule ─▶ Round ─▶ requests to nodes
//!      └─▶ volume agent (`seat`) ◀─▶ Holder ◀── renewals ──▶ Leader ◀── promotions wait for their grant
//!                 └─▶ orders to replicas, and their events (`volumes`)
//!   without quorum (`alone`): a local plan stops this node's services
//! ```
//!
//! The same code runs in `manager` and in the simulator, where its orders also go to the real replica code.
//!
//! Handled elsewhere: the Raft log, member connections, running agents and fence devices, and two-node failover
//! (`grants::Pair`).

mod alone;
mod event;
mod lead;
mod orders;
mod planning;
mod policy;
mod seat;
pub mod volumes;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use alone::Rest;
pub use event::{Action, Contact, Declined, Event, Force, Level, Reign, Sight};
pub use planning::{ComputedPlan, PlanRequest};
pub use seat::FORCE_PATIENCE;

use super::agent::{Answer, Call, Class, Native};
use super::doubt;
use super::execution::inquiry::InFlight;
use super::execution::{Executor, cares, node, round};
use super::grants::{Holder, HolderEvent, HolderSettings, LeaderEvent, Timing};
use super::history::Report;
use super::state::{ClusterState, Entry, Incarnation};
use super::status::Moment;
use lead::Lead;
use shimai_model::time::Instant;

/// The interval for polling heartbeats and expiry times, which raise no events. While the cluster is idle, the lease
/// renewal interval is used instead.
pub const LOOK: Duration = Duration::from_millis(100);

/// The state machine that makes all cluster decisions of one member. It does no I/O.
pub struct Controller {
    node: String,
    incarnation: Incarnation,
    timing: Timing,
    now: Instant,
    date: Moment,
    state: Arc<ClusterState>,
    sight: Sight,
    /// The configuration revision that the executor last received.
    revision: Option<u64>,
    /// The services in that configuration that are colocated with a promoted volume.
    under_leases: BTreeSet<String>,
    executor: Executor,
    /// The numbers of the running agent calls, except monitors.
    changing: BTreeSet<i64>,
    /// Results of calls that the controller handled itself. They are delivered after the caller's other actions are
    /// processed.
    ended: VecDeque<(i64, Answer)>,
    /// Whether no agent has been called since boot. If so, nothing runs here, whatever the log says.
    is_untouched: bool,
    /// Per service, the last call that was passed to alerts. This prevents duplicates when results are resent to a new
    /// leader.
    told: BTreeMap<String, i64>,
    /// Results of this node that are not in the log yet, and may never be if it is cut off.
    unlogged: Vec<Report>,
    /// Attributes of this node that are proposed but not committed yet.
    announcing: BTreeSet<String>,
    holder: Holder,
    facts: BTreeMap<String, volumes::Facts>,
    seats: BTreeMap<String, seat::Seat>,
    orders: orders::Orders,
    lead: Option<Lead>,
    plans_in_background: bool,
    alone: alone::Alone,
    /// The actions collected while an event is handled.
    actions: Vec<Action>,
}

impl Controller {
    /// Creates the controller of a daemon that has just started. `is_untouched` is true unless an earlier daemon
    /// performed [`Action::Touch`] since boot.
    #[must_use]
    pub fn new(node: String, incarnation: Incarnation, timing: Timing, is_untouched: bool) -> Self {
        Self {
            executor: Executor::new(node.clone(), incarnation),
            holder: Holder::new(node.clone(), incarnation, HolderSettings { timing, ..HolderSettings::default() }),
            node,
            incarnation,
            timing,
            now: Instant::default(),
            date: Moment(0),
            state: Arc::default(),
            sight: Sight::default(),
            revision: None,
            under_leases: BTreeSet::new(),
            changing: BTreeSet::new(),
            ended: VecDeque::new(),
            is_untouched,
            told: BTreeMap::new(),
            unlogged: Vec::new(),
            announcing: BTreeSet::new(),
            facts: BTreeMap::new(),
            seats: BTreeMap::new(),
            orders: orders::Orders::default(),
            lead: None,
            plans_in_background: false,
            alone: alone::Alone::default(),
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
        (now, date): (Instant, Moment),
        state: &Arc<ClusterState>,
        event: Event<'_>,
        actions: &mut Vec<Action>,
    ) {
        (self.now, self.date, self.state) = (now, date, Arc::clone(state));
        self.follow_configuration();
        self.dispatch(event);
        actions.append(&mut self.actions);
    }

    /// The latest time at which the caller must send [`Event::Look`].
    #[must_use]
    pub fn next_deadline(&self) -> Instant {
        let is_calm = self.sight.has_quorum && self.changing.is_empty() && self.lead.as_ref().is_none_or(Lead::is_idle);
        let look = self.now + if is_calm { self.timing.renewal() } else { LOOK };
        let lead = self.lead.as_ref().and_then(|lead| lead.next_deadline(&self.state));
        let own = [self.executor.next_deadline(), self.holder.next_deadline(), self.next_retry(), lead];
        own.into_iter().flatten().fold(look, Instant::min)
    }

    /// Whether this member is the leader.
    #[must_use]
    pub fn is_leading(&self) -> bool {
        self.lead.is_some()
    }

    /// The operations running on this node, as the reply to a leader's [`Action::Inquire`].
    #[must_use]
    pub fn in_flight(&self, now: Instant) -> Vec<InFlight> {
        self.executor.in_flight(now)
    }

    /// Until when this node may keep the virtual IPs of `service`, given its last contact with a majority at `heard`.
    /// Addresses that follow a volume never outlast the volume's lease, because a successor waits only for that lease.
    #[must_use]
    pub fn addresses_until(&self, service: &str, now: Instant, heard: Instant) -> Instant {
        let answered = self.holder.answered().filter(|_| self.under_leases.contains(service));
        self.timing.lent_until(now, answered.map_or(heard, |answered| answered.min(heard)))
    }

    /// Whether the watchdog may be fed. False while something is still served here long after it should have stopped.
    #[must_use]
    pub fn may_feed_watchdog(&self, now: Instant) -> bool {
        self.holder.may_feed_watchdog(now)
    }

    /// Asserts all invariants.
    pub fn check(&self) {
        self.holder.check();
        self.lead.iter().for_each(Lead::check);
    }

    fn dispatch(&mut self, event: Event<'_>) {
        match event {
            Event::Look(sight) => self.on_look(sight),
            Event::Followed { entry, is_news } => self.on_entry(entry, is_news),
            Event::Written(entry) => self.on_written(entry),
            Event::Reign(Some(reign)) => self.begin_lead(reign),
            Event::Reign(None) => self.end_lead(),
            Event::Confirmed { round, is_confirmed } => self.on_confirmed(round, is_confirmed),
            Event::Decided(resource) => self.tell_grants(LeaderEvent::Decided { resource }),
            Event::Renewal(renewal) => self.tell_grants(LeaderEvent::Renewal(renewal)),
            Event::Renewed(answer) => self.tell_holder(HolderEvent::Answer(answer)),
            Event::Demand(demand) => self.tell_executor(node::Event::Demand(demand)),
            Event::Declined(Declined { ticket, reason }) => self.tell_round(round::Event::Declined { ticket, reason }),
            Event::InFlight { node, in_flight } => self.on_in_flight(&node, in_flight),
            Event::Force(Force { resource, node, lost, found }) => {
                self.tell_grants(LeaderEvent::Force { resource, node, lost, found });
            }
            Event::Ended { number, answer } => self.on_ended(number, answer),
            Event::Done { ticket, result } => self.on_done(ticket, result),
            Event::Policy(answer) => self.on_policy(answer),
            Event::Word(word) => self.on_word(word),
            Event::Attribute { name, value } => self.announce(name, value),
        }
    }

    fn on_look(&mut self, sight: Sight) {
        self.holder.set_freezes(sight.freezes);
        let is_back = sight.has_quorum && !self.sight.has_quorum;
        self.sight = sight;
        if is_back {
            self.tell_holder(HolderEvent::Reachable);
        }
        loop {
            self.tell_holder(HolderEvent::Tick);
            self.tell_executor(node::Event::Tick);
            self.settle_orders();
            self.tell_resources();
            self.settle_seats();
            self.settle_alone();
            self.settle_lead();
            let Some((number, answer)) = self.ended.pop_front() else { return };
            self.on_ended(number, answer);
        }
    }

    /// Picks up a new configuration revision. It compares the state, because a member that was long absent does not
    /// receive the individual entries.
    fn follow_configuration(&mut self) {
        if self.revision.replace(self.state.revision()) == self.revision {
            return;
        }
        if let Some(configuration) = self.state.configuration() {
            self.under_leases = doubt::under_leases(&crate::effective::compiled(configuration));
            let cares = cares(configuration, &self.state.status, &self.node);
            self.tell_executor(node::Event::Cares { revision: self.state.revision(), cares });
        }
        self.on_change("the configuration");
    }

    fn on_entry(&mut self, entry: &Entry, is_news: bool) {
        if let Entry::Report(report) = entry {
            self.tell_executor(node::Event::Recorded(report));
            if let Some(configuration) = self.state.configuration() {
                self.executor.forget_deleted(configuration, report);
            }
        }
        match entry {
            _ if !is_news => {}
            // No plan depends on it, so it must not interrupt a failover.
            Entry::Report(Report::Attribute { name, .. }) if super::storage::resource_of(name).is_some() => {}
            Entry::Report(report) => {
                if let Report::Lost { node, .. } | Report::Left { node, .. } = report {
                    self.on_missed(node);
                    self.part_from(node);
                }
                self.on_report(report);
            }
            Entry::Admit { .. } | Entry::Dismiss { .. } => self.on_change("the members"),
            Entry::Grant { .. } => self.on_record_changed(),
            _ => {}
        }
    }

    fn on_written(&mut self, entry: &Entry) {
        let Entry::Report(report) = entry else { return };
        match report {
            Report::Lost { node, .. } | Report::Joined { node, .. } => self.on_judged(node),
            Report::Attribute { node, name, .. } if *node == self.node => _ = self.announcing.remove(name),
            _ => self.unlogged.retain(|other| other != report),
        }
    }

    fn tell_executor(&mut self, event: node::Event<'_>) {
        let mut actions = Vec::new();
        self.executor.handle(self.now, self.date, event, &mut actions);
        for action in actions {
            match action {
                node::Action::Run { number, call } => self.call_agent(number, call),
                node::Action::Report(report) => self.report_result(report),
                node::Action::Decline { ticket, reason } => {
                    self.actions.push(Action::Decline(Declined { ticket, reason }))
                }
            }
        }
    }

    fn report_result(&mut self, report: Report) {
        if let Report::Operation { service, record, .. } = &report
            && self.told.get(service).is_none_or(|last| *last < record.call)
        {
            self.told.insert(service.clone(), record.call);
            self.actions.push(Action::Result(report.clone()));
        }
        // The executor repeats a result until the log has it. A repetition is no reason to plan again without quorum.
        if !self.unlogged.contains(&report) {
            self.unlogged.push(report.clone());
        }
        self.report(report);
    }

    fn call_agent(&mut self, number: i64, call: Call) {
        if std::mem::take(&mut self.is_untouched) {
            self.actions.push(Action::Touch);
        }
        self.changing.extend((call.operation != "monitor").then_some(number));
        if call.name().is_ok_and(|name| name.class == Class::Native(Native::Volume)) {
            return self.run_volume(number, call);
        }
        let tenure = self.tenure_for(&call);
        self.actions.push(Action::Run { number, call, tenure });
    }

    fn end_call(&mut self, number: i64, answer: Answer) {
        self.ended.push_back((number, answer));
    }

    fn on_ended(&mut self, number: i64, answer: Answer) {
        self.changing.remove(&number);
        if number >= alone::CALLS {
            return self.tell_alone(node::Event::Ended { number: number - alone::CALLS, answer });
        }
        self.tell_executor(node::Event::Ended { number, answer });
    }

    fn takes_part(&self) -> bool {
        self.state.joins_of(&self.node, self.incarnation).is_some()
    }

    fn announce(&mut self, name: &str, value: Option<String>) {
        let is_known = self.state.attribute(&self.node, name) == value.as_deref();
        if !is_known && self.takes_part() && self.announcing.insert(name.to_owned()) {
            self.report(Report::Attribute { node: self.node.clone(), name: name.to_owned(), value });
        }
    }

    fn report(&mut self, report: Report) {
        self.actions.push(Action::Insist(Box::new(Entry::Report(report))));
    }

    fn log(&mut self, level: Level, sentence: impl Into<String>) {
        self.actions.push(Action::Log(level, sentence.into()));
    }
}
