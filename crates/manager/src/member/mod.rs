//! The main task of a member: it feeds events to the controller, and performs the controller's actions.
//!
//! ```text
//!   consensus: state, entries, leader, incoming calls ──────▶ Controller ─▶ perform ─┬─▶ consensus
//!   replicas: events (`Word`) ──────────────────────────────▶                        ├─▶ replicas: requests (`Errand`)
//!   duel, veto, guard: two voters, tie-breakers, watchdog ──▶                        └─▶ hands (agents, addresses), fence, news
//! ```
//!
//! Slow work runs in separate tasks that return an event. This task never blocks, so leases are renewed on time however
//! busy agents and disks are.
//!
//! Not here: decisions (`cluster`).

mod admission;
mod definitions;
mod duel;
mod fence;
mod guard;
mod hands;
pub(crate) mod message;
mod news;
mod perform;
mod thread;
mod veto;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;

use serde::de::DeserializeOwned;
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

use super::Errand;
use super::address::Addresses;
use super::agents::Host;
use super::consensus::{Call, Consensus, Followed, Leadership};
use super::fencing::service::Service;
use super::fencing::watcher::Watcher;
use shimai_cluster::controller::volumes::Word;
use shimai_cluster::controller::{self, ComputedPlan, Contact, Controller, LOOK, Reign, Rest, Sight};
use shimai_cluster::execution;
use shimai_cluster::fencing::report as fencing;
use shimai_cluster::grants::{Grantee, Mark, Renewal, Timing};
use shimai_cluster::history::Report;
use shimai_cluster::quorum::Readiness;
use shimai_cluster::state::{ClusterState, Entry};
use shimai_io::alarm::Alarm;
use shimai_io::clock;
use shimai_model::time::Instant;
pub(super) use thread::ControllerThread;

/// Results of operations that are proposed at the same time. Raft writes proposals one by one, and the confirmation of a lease
/// waits in the same queue.
const RESULTS_IN_FLIGHT_MAX: usize = 4;

/// The result of a background task.
#[derive(Debug)]
enum Event {
    /// An action that the controller requested has finished.
    Controller(Box<controller::Event<'static>>),
    /// The scheduler has finished.
    Planned(Box<ComputedPlan>),
    /// An entry proposed with `insist` is in the log.
    Written(Box<Entry>),
    /// Whether each of two voters can power off the other.
    Switches { is_possible: bool },
    /// The result of writing this node's mark to the quorum disk, and then reading the peer's.
    Marked { disk: String, found: Result<Option<Mark>, String> },
    /// The result of a `quorum-ping` and `quorum-exec` check that started at `begun`. `why` is the failure, if any.
    Looked { begun: Instant, why: Option<String> },
    /// This node has applied everything that was committed while it had no contact with a majority.
    CaughtUp,
    /// An unfencing attempt has finished.
    Admission(admission::Attempt),
    /// This node is now the only voter.
    Alone,
    /// The result of starting to poll this node's slot on a shared disk.
    Listens { disk: PathBuf, watcher: Result<Watcher, String> },
}

/// A request from the admin API or the shutdown code to the member task.
#[derive(Debug)]
pub(super) enum Ask {
    /// Force the grant to this node, and discard the other copies.
    Force { resource: String, answer: oneshot::Sender<Result<(), String>> },
    /// The manager is about to exit. The reply says what is left on this node, once it has no quorum and has finished
    /// reacting to that.
    Rest { answer: oneshot::Sender<Option<Rest>> },
    /// An operator confirms that the other of two voters is off.
    Bury { answer: oneshot::Sender<Result<(), String>> },
    /// The daemon is exiting, and nothing that would need fencing runs here.
    StandDown { answer: oneshot::Sender<()> },
}

/// The settings and channels of the member task, other than the log.
pub(super) struct Surroundings {
    pub(super) timing: Timing,
    pub(super) host: Host,
    /// Sends requests to the component that runs the replicas.
    pub(super) errands: mpsc::UnboundedSender<Errand>,
    /// Forwards other daemons' rollout calls to that component.
    pub(super) rollouts: mpsc::UnboundedSender<Call>,
    /// The fencing service, and the receiver of its reports.
    pub(super) fencing: (Service, mpsc::UnboundedReceiver<fencing::Report>),
    /// Receives operators' requests.
    pub(super) asks: mpsc::UnboundedReceiver<Ask>,
    /// Publishes the state of the tie-breakers.
    pub(super) readiness: watch::Sender<Readiness>,
    /// Where they read what runs on this node while it has no quorum.
    pub(super) results: watch::Sender<shimai_cluster::isolation::LocalResults>,
}

/// The state of the member task.
pub(super) struct Member {
    consensus: Consensus,
    node: String,
    state: Arc<ClusterState>,
    events: mpsc::UnboundedSender<Event>,
    /// Steps of lease renewals, which must not queue behind other events.
    lease_events: mpsc::UnboundedSender<controller::Event<'static>>,
    /// Limits the results of operations that are proposed at the same time.
    result_slots: Arc<Semaphore>,
    errands: mpsc::UnboundedSender<Errand>,
    rollouts: mpsc::UnboundedSender<Call>,
    host: Arc<Host>,
    controller: Controller,
    fencing: Service,
    /// The nodes being fenced for a plan, each with the id of the plan's operation.
    fenced: BTreeMap<String, execution::Ticket>,
    /// The fence devices that this node monitors.
    watched: BTreeSet<String>,
    addresses: Option<Addresses>,
    /// The address leases on this node, by service.
    held: BTreeMap<String, hands::Loan>,
    /// The number of lease lapses after which this node has not yet caught up with the log.
    lapses: usize,
    /// The configuration revision from which the fence devices were loaded.
    revision: Option<u64>,
    /// Until when this node may keep running, based on its last contact with a majority.
    quorate_until: Instant,
    /// The pending lease renewal calls, by holder.
    renewing: BTreeMap<String, Call>,
    timing: Timing,
    has_quorum: bool,
    admission: admission::Admission,
    duel: duel::Duel,
    veto: veto::Veto,
    readiness: watch::Sender<Readiness>,
    guard: guard::Guard,
    news: news::Herald,
}

impl Member {
    /// Runs the member task until the consensus layer stops.
    pub(super) async fn run(
        consensus: Consensus,
        mut calls: mpsc::Receiver<Call>,
        mut entries: mpsc::UnboundedReceiver<Followed>,
        mut words: mpsc::UnboundedReceiver<Word>,
        surroundings: Surroundings,
        mut alarm: Alarm,
    ) {
        let Surroundings {
            timing,
            host,
            errands,
            rollouts,
            fencing: (fencing, mut reports),
            mut asks,
            readiness,
            results,
        } = surroundings;
        let (events, mut inbox) = mpsc::unbounded_channel();
        let (lease_events, mut lease_inbox) = mpsc::unbounded_channel();
        let (mut states, mut leaders, mut quorum) = (consensus.state(), consensus.leadership(), consensus.has_quorum());
        let (node, incarnation) = (consensus.node().to_owned(), consensus.incarnation());
        let is_untouched = !host.run.join(hands::TOUCHED).exists();
        let news = news::Herald::begin(&states.borrow(), results);
        let own = Grantee { node: node.clone(), incarnation };
        let mut member = Self {
            state: seen(&mut states),
            controller: Controller::new(node.clone(), incarnation, timing, is_untouched).with_background_planning(),
            consensus,
            node,
            events,
            lease_events,
            result_slots: Arc::new(Semaphore::new(RESULTS_IN_FLIGHT_MAX)),
            errands,
            rollouts,
            host: Arc::new(host),
            fencing,
            fenced: BTreeMap::new(),
            watched: BTreeSet::new(),
            addresses: Addresses::begin()
                .map_err(|error| tracing::warn!("virtual IP addresses are unavailable: {error}"))
                .ok(),
            held: BTreeMap::new(),
            lapses: 0,
            revision: None,
            quorate_until: clock::now(),
            renewing: BTreeMap::new(),
            timing,
            has_quorum: false,
            admission: admission::Admission::default(),
            duel: duel::Duel::new(own),
            veto: veto::Veto::default(),
            readiness,
            guard: guard::Guard::default(),
            news,
        };
        member.follow_configuration();
        member.watch_definitions();
        member.on_quorum(seen(&mut quorum));
        member.on_leader(&seen(&mut leaders));
        let mut overtaken = VecDeque::<Call>::new();
        loop {
            let deadline = member.controller.next_deadline();
            tokio::select! {
                Some(event) = inbox.recv() => {
                    // Refresh the state, so that it includes whatever the event confirms or reports as committed.
                    member.state = Arc::clone(&states.borrow_and_update());
                    member.on_event(event);
                }
                Some(event) = lease_inbox.recv() => {
                    member.state = Arc::clone(&states.borrow_and_update());
                    member.tell_controller(event);
                }
                followed = entries.recv() => match followed {
                    Some(followed) => {
                        // Handle an entry with a state that already includes it.
                        member.state = member.consensus.latest();
                        member.on_entry(&followed);
                    }
                    None => return,
                },
                Some(call) = calls.recv(), if overtaken.is_empty() => member.on_call(call),
                () = std::future::ready(()), if !overtaken.is_empty() => {
                    overtaken.pop_front().into_iter().for_each(|call| member.on_call(call));
                }
                Some(word) = words.recv() => member.tell_controller(controller::Event::Word(word)),
                Some(ask) = asks.recv() => member.on_ask(ask),
                Some(report) = reports.recv() => member.on_fencing(report),
                Ok(()) = states.changed() => {}
                Ok(()) = leaders.changed() => member.on_leader(&seen(&mut leaders)),
                Ok(()) = quorum.changed() => member.on_quorum(seen(&mut quorum)),
                () = alarm.at(deadline) => {}
            }
            // Lease renewals overtake all other work, so a backlog delays each of their steps by one turn at most.
            while overtaken.len() < calls.max_capacity()
                && let Ok(call) = calls.try_recv()
            {
                member.state = member.consensus.latest();
                if call.kind == message::RENEW { member.on_call(call) } else { overtaken.push_back(call) }
            }
            while let Ok(event) = lease_inbox.try_recv() {
                member.state = member.consensus.latest();
                member.tell_controller(event);
            }
            member.state = member.consensus.latest();
            member.settle();
        }
    }

    /// Runs all work that has become possible or due, after each event.
    fn settle(&mut self) {
        self.follow_configuration();
        self.settle_duel();
        self.settle_veto();
        self.settle_admission();
        self.prolong();
        self.tell_controller(controller::Event::Look(self.sight()));
        self.start_planning();
        self.stand_guard();
        self.tell_guard();
        self.tell_of_happenings();
    }

    fn sight(&self) -> Sight {
        let members = self.controller.is_leading().then(|| self.consensus.members()).into_iter().flatten();
        let contacts = members.filter_map(|(name, it)| Some((name, Contact { heard: it.heard?, start: it.start })));
        Sight {
            charter: self.consensus.charter(),
            has_quorum: self.has_quorum,
            freezes: self.freezes(),
            is_vetoed: self.is_vetoed(),
            contacts: contacts.collect(),
        }
    }

    /// Reloads the devices when the revision changes. It uses the state, because a member that installs a snapshot
    /// receives no entries.
    fn follow_configuration(&mut self) {
        if self.revision.replace(self.state.revision()) != self.revision {
            self.equip();
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Controller(event) => self.tell_controller(*event),
            Event::Written(entry) => self.tell_controller(controller::Event::Written(&entry)),
            Event::Planned(plan) => self.controller.on_plan_computed(*plan),
            Event::CaughtUp => self.on_caught_up(),
            Event::Switches { is_possible } => self.on_switches(is_possible),
            Event::Marked { disk, found } => self.on_marked(&disk, found),
            Event::Looked { begun, why } => self.on_looked(begun, why),
            Event::Admission(attempt) => self.on_admission(attempt),
            Event::Alone => self.on_alone(),
            Event::Listens { disk, watcher } => self.on_listens(disk, watcher),
        }
    }

    fn on_entry(&mut self, Followed { entry, is_news, .. }: &Followed) {
        self.tell_controller(controller::Event::Followed { entry, is_news: *is_news });
        match entry {
            // If the report has satisfied the plan, the plan ignores this.
            Entry::Report(Report::Fenced { node, .. }) => {
                self.give_up(node, "the node has restarted in the meantime".to_owned())
            }
            _ if !is_news => {}
            Entry::Report(Report::Joined { .. }) => self.on_healed(),
            Entry::Report(report) => self.tell_of_attribute(report),
            Entry::Start { node, incarnation } => self.on_started(node, *incarnation),
            _ => {}
        }
    }

    fn on_call(&mut self, call: Call) {
        match call.kind.as_str() {
            message::RENEW | message::FORCE if !self.controller.is_leading() => {
                call.refuse("this node is not the leader")
            }
            message::RENEW => self.on_renewal(call),
            message::FORCE => self.pass_on(call, controller::Event::Force),
            message::DEMAND => self.on_demand(call),
            message::DECLINE => self.pass_on(call, controller::Event::Declined),
            message::IN_FLIGHT => call.answer(message::encode(&self.controller.in_flight(clock::now()))),
            message::FENCED => self.tell_fenced(call),
            message::SURVEY => super::survey::answer(call, &self.host, self.fencing.agents()),
            message::ROLLOUT => drop(self.rollouts.send(call)),
            message::WORK => call.answer(message::encode(&self.controller.work())),
            kind => {
                let why = format!("this version does not support the request {kind:?}");
                call.refuse(why);
            }
        }
    }

    /// Decodes a call, acknowledges it with an empty reply, and passes it to the controller.
    fn pass_on<T: DeserializeOwned>(&mut self, call: Call, event: fn(T) -> controller::Event<'static>) {
        match message::decode(&call.body) {
            Ok(said) => {
                call.answer(Vec::new());
                self.tell_controller(event(said));
            }
            Err(why) => call.refuse(why),
        }
    }

    fn on_renewal(&mut self, call: Call) {
        match message::decode::<Renewal>(&call.body) {
            Ok(renewal) => {
                self.renewing.insert(renewal.node.clone(), call);
                self.tell_controller(controller::Event::Renewal(renewal));
            }
            Err(why) => call.refuse(why),
        }
    }

    fn on_ask(&mut self, ask: Ask) {
        match ask {
            Ask::Force { resource, answer } => self.force(&resource, answer),
            Ask::Bury { answer } => self.bury(answer),
            Ask::StandDown { answer } => {
                self.stand_down();
                let _ = answer.send(());
            }
            Ask::Rest { answer } => {
                self.thaw();
                let _ = answer.send(self.controller.rest());
            }
        }
    }

    fn on_leader(&mut self, leadership: &Leadership) {
        let reign = leadership.reign.map(|reign| Reign { number: reign.number, id: reign.id, since: reign.since });
        if reign.is_none() {
            self.renewing.clear();
        }
        self.tell_controller(controller::Event::Reign(reign));
    }

    fn on_quorum(&mut self, has_quorum: bool) {
        // First extend the leases under the previous quorum state, however long ago they were last extended.
        self.prolong();
        self.has_quorum = has_quorum;
    }

    /// This node's join count, if the applied log shows this incarnation as taking part.
    fn joins(&self) -> Option<u64> {
        self.state.joins_of(&self.node, self.consensus.incarnation())
    }

    fn announce(&mut self, name: &str, value: Option<String>) {
        self.tell_controller(controller::Event::Attribute { name, value });
    }

    /// Proposes an entry repeatedly until it is committed, then sends the event from `after`. The entry must be safe to
    /// apply twice.
    fn insist(&self, entry: Entry, after: impl FnOnce() -> Option<Event> + Send + 'static) {
        let (consensus, events) = (self.consensus.clone(), self.events.clone());
        let slots = matches!(entry, Entry::Report(Report::Operation { .. })).then(|| Arc::clone(&self.result_slots));
        tokio::spawn(async move {
            let _slot = match &slots {
                Some(slots) => slots.acquire().await.ok(),
                None => None,
            };
            while let Err(error) = consensus.propose(entry.clone()).await {
                tracing::debug!("not followed yet: {error}");
                if tokio::time::timeout(LOOK, events.closed()).await.is_ok() {
                    return;
                }
            }
            if let Some(event) = after() {
                let _ = events.send(event);
            }
        });
    }
}

/// Clones a watched value, so that no read lock is held. A second read lock would deadlock behind a waiting writer.
fn seen<T: Clone>(watched: &mut watch::Receiver<T>) -> T {
    watched.borrow_and_update().clone()
}
