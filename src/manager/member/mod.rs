//! A member at work: one task that joins the machines to each other and to the world.
//!
//! ```text
//!            consensus: state, entries, who leads, calls of others
//!                │                                        │
//!   every node   ▼                        who leads       ▼
//!   Executor: agents   Holder: leases     Leader: leases  membership ─▶ schedule ─▶ Round ─▶ demands
//!        │                  │                                                          │
//!   manager::agents    manager::volumes ──▶ whoever runs the replicas                  └──▶ nodes
//! ```
//!
//! Whatever takes time is a task of its own that comes back with an event. Nothing waits here, so a lease is renewed on time however
//! busy agents and disks are.
//!
//! Not here: decisions (`cluster`).

mod alone;
mod duel;
mod fence;
mod guard;
mod hands;
mod lead;
pub(in crate::manager) mod message;
mod news;
mod seat;
mod veto;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot, watch};

use super::address::Addresses;
use super::agents::Host;
use super::consensus::{Call, Consensus, Followed, Leadership};
use super::fencing::service::Service;
use super::fencing::watcher::Watcher;
use super::volumes::{Errand, Facts, Word};
use crate::cluster::agent;
use crate::cluster::execution::{self, Executor, inquiry::InFlight, node};
use crate::cluster::fencing::report as fencing;
use crate::cluster::grants::{Answer, Grantee, Holder, HolderEvent, HolderSettings, Mark, Timing};
use crate::cluster::history::Report;
use crate::cluster::quorum::Readiness;
use crate::cluster::state::{ClusterState, Entry};
use crate::io::clock;
use crate::model::ids::Ticket;
use crate::model::time::Instant;
pub(super) use alone::Rest;
use lead::Lead;

/// How often is looked at what tells nobody that it has changed: who is heard, what has expired. While all is calm, only as often
/// as leases are renewed.
const LOOK: Duration = Duration::from_millis(100);

/// What comes back from a task.
#[derive(Debug)]
enum Event {
    /// An agent has answered.
    Ended { number: i64, answer: agent::Answer },
    /// The leader has renewed leases.
    Renewed(Answer),
    /// A step towards serving, or away from it, is done, or has failed.
    Stepped { ticket: Ticket, resource: String, result: Result<(), String> },
    /// A resource runs here from now on.
    Begun { resource: String },
    /// A resource has stepped down because its tenure is over.
    Abdicated { resource: String },
    /// Whether a majority has confirmed that we lead.
    Confirmed { round: u64, is_confirmed: bool },
    /// What a node has under way.
    InFlight { node: String, in_flight: Vec<InFlight> },
    /// What was proposed about a grant has been followed, refused, or is not known to be.
    Decided { resource: String },
    /// What was proposed about a node has been followed, or not.
    Judged { node: String },
    /// A result of this node is in the log.
    Logged(Box<Report>),
    /// Whether each of two voters can have the other's power cut.
    Switches { is_possible: bool },
    /// This node's mark is on that shared disk, and the other one's was read after it; or why not.
    Marked { disk: String, found: Result<Option<Mark>, String> },
    /// Why this node must not act, as a look has found that began then.
    Looked { begun: Instant, why: Option<String> },
    /// The log has heard of an attribute of this node.
    Announced { name: String },
    /// All is known here that was decided while no majority was heard.
    CaughtUp,
    /// This node is the only voter now.
    Alone,
    /// This node can be told on that disk to end, or why not.
    Listens { disk: PathBuf, watcher: Result<Watcher, String> },
}

/// What an operator wants of this member.
#[derive(Debug)]
pub(super) enum Ask {
    /// The data here is good, and other copies are given up.
    Force { resource: String, answer: oneshot::Sender<Result<(), String>> },
    /// The manager is about to end: what is left here, if no majority is heard and all is done that follows from that.
    Rest { answer: oneshot::Sender<Option<Rest>> },
    /// The other one of two voters is dead.
    Bury { answer: oneshot::Sender<Result<(), String>> },
    /// The daemon ends, and nothing runs here that somebody would have to end.
    StandDown { answer: oneshot::Sender<()> },
}

/// What a member needs besides the log.
pub(super) struct Surroundings {
    pub(super) timing: Timing,
    pub(super) host: Host,
    /// To whoever runs the replicas.
    pub(super) errands: mpsc::UnboundedSender<Errand>,
    /// To the same, what other daemons ask of it.
    pub(super) rollouts: mpsc::UnboundedSender<Call>,
    /// What makes sure that a node does nothing any more, and what becomes of that.
    pub(super) fencing: (Service, mpsc::UnboundedReceiver<fencing::Report>),
    /// What operators want.
    pub(super) asks: mpsc::UnboundedReceiver<Ask>,
    /// Where they read how the tie-breakers do.
    pub(super) readiness: watch::Sender<Readiness>,
}

/// The task.
pub(super) struct Member {
    consensus: Consensus,
    node: String,
    state: Arc<ClusterState>,
    events: mpsc::UnboundedSender<Event>,
    errands: mpsc::UnboundedSender<Errand>,
    rollouts: mpsc::UnboundedSender<Call>,
    host: Arc<Host>,
    executor: Executor,
    /// Calls of agents that have not ended, and do more than look.
    changing: BTreeSet<i64>,
    /// No agent was called since the machine has started: nothing runs here, whatever the log remembers.
    is_untouched: bool,
    holder: Holder,
    facts: BTreeMap<String, Facts>,
    seats: BTreeMap<String, seat::Seat>,
    fencing: Service,
    /// Nodes that a plan has fenced, for its answer.
    fenced: BTreeMap<String, execution::Ticket>,
    /// Fencing devices that are watched from here.
    watched: BTreeSet<String>,
    addresses: Option<Addresses>,
    /// Services that have addresses here, each with how often this node had joined when it was started.
    held: BTreeMap<String, Option<u64>>,
    /// How often their time was over, and it is not known yet what the others did meanwhile.
    lapses: usize,
    /// The configuration that agents and devices go by.
    revision: Option<u64>,
    /// Until when what is lent to this node may stay.
    quorate_until: watch::Sender<Instant>,
    /// Holders that wait for the renewal of their leases.
    renewing: BTreeMap<String, Call>,
    timing: Timing,
    lead: Option<Lead>,
    has_quorum: bool,
    alone: alone::Alone,
    duel: duel::Duel,
    veto: veto::Veto,
    readiness: watch::Sender<Readiness>,
    /// Attributes of this node that are on their way to the log.
    announcing: BTreeSet<String>,
    guard: guard::Guard,
    /// Results of this node that are not in the log yet, and may never be if it is cut off.
    unlogged: Vec<Report>,
    news: news::Herald,
}

impl Member {
    /// Runs until consensus ends.
    pub(super) async fn run(
        consensus: Consensus,
        mut calls: mpsc::Receiver<Call>,
        mut entries: mpsc::UnboundedReceiver<Followed>,
        mut words: mpsc::UnboundedReceiver<Word>,
        surroundings: Surroundings,
    ) {
        let Surroundings { timing, host, errands, rollouts, fencing: (fencing, mut reports), mut asks, readiness } =
            surroundings;
        let (events, mut inbox) = mpsc::unbounded_channel();
        let (mut states, mut leaders, mut quorum) = (consensus.state(), consensus.leadership(), consensus.has_quorum());
        let (node, incarnation) = (consensus.node().to_owned(), consensus.incarnation());
        let settings = HolderSettings { timing, ..HolderSettings::default() };
        let news = news::Herald::begin(&states.borrow());
        let own = Grantee { node: node.clone(), incarnation };
        let mut member = Self {
            state: seen(&mut states),
            is_untouched: !host.run.join(hands::TOUCHED).exists(),
            executor: Executor::new(node.clone(), incarnation),
            holder: Holder::new(node.clone(), incarnation, settings),
            consensus,
            node,
            events,
            errands,
            rollouts,
            host: Arc::new(host),
            changing: BTreeSet::new(),
            facts: BTreeMap::new(),
            seats: BTreeMap::new(),
            fencing,
            fenced: BTreeMap::new(),
            watched: BTreeSet::new(),
            addresses: Addresses::begin().map_err(|error| tracing::warn!("no addresses can be held: {error}")).ok(),
            held: BTreeMap::new(),
            lapses: 0,
            revision: None,
            quorate_until: watch::Sender::new(clock::now()),
            renewing: BTreeMap::new(),
            timing,
            lead: None,
            has_quorum: false,
            alone: alone::Alone::default(),
            duel: duel::Duel::new(own),
            veto: veto::Veto::default(),
            readiness,
            announcing: BTreeSet::new(),
            guard: guard::Guard::default(),
            unlogged: Vec::new(),
            news,
        };
        member.follow_configuration();
        member.on_quorum(seen(&mut quorum));
        member.on_leader(&seen(&mut leaders));
        loop {
            let deadline = member.next_deadline();
            tokio::select! {
                Some(event) = inbox.recv() => {
                    // What a majority has confirmed, or the log decided, is in the state that the event is judged by.
                    member.state = Arc::clone(&states.borrow_and_update());
                    member.on_event(event);
                }
                followed = entries.recv() => match followed {
                    Some(followed) => {
                        // An entry is judged by the state that it has led to.
                        member.state = member.consensus.latest();
                        member.on_entry(&followed);
                    }
                    None => return,
                },
                Some(call) = calls.recv() => member.on_call(call),
                Some(word) = words.recv() => member.on_word(word),
                Some(ask) = asks.recv() => member.on_ask(ask),
                Some(report) = reports.recv() => member.on_fencing(report),
                Ok(()) = states.changed() => {}
                Ok(()) = leaders.changed() => member.on_leader(&seen(&mut leaders)),
                Ok(()) = quorum.changed() => member.on_quorum(seen(&mut quorum)),
                () = tokio::time::sleep(deadline) => {}
            }
            member.state = member.consensus.latest();
            member.settle();
        }
    }

    fn next_deadline(&self) -> Duration {
        let now = clock::now();
        let is_calm = self.has_quorum && self.changing.is_empty() && self.lead.as_ref().is_none_or(Lead::is_idle);
        let look = if is_calm { self.timing.renewal() } else { LOOK };
        let own = [self.executor.next_deadline(), self.holder.next_deadline(now), Some(now + look)];
        let lead = self.lead.as_ref().and_then(|lead| lead.next_deadline(&self.state));
        own.into_iter().chain([lead]).flatten().min().map_or(LOOK, |at| at.since(now))
    }

    /// What has become possible, or due.
    fn settle(&mut self) {
        self.follow_configuration();
        self.tell_holder(HolderEvent::Tick);
        self.tell_executor(node::Event::Tick);
        self.tell_resources();
        self.settle_seats();
        self.settle_duel();
        self.settle_veto();
        self.prolong();
        self.settle_alone();
        self.settle_lead();
        self.stand_guard();
        self.tell_guard();
        self.tell_of_happenings();
    }

    /// By the state and not by entries: a member that was long away hears of none.
    fn follow_configuration(&mut self) {
        if self.revision.replace(self.state.revision()) != self.revision {
            self.tell_cares();
            self.equip();
            self.on_change("the configuration");
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Ended { number, answer } => self.on_ended(number, answer),
            Event::CaughtUp => self.on_caught_up(),
            Event::Renewed(answer) => self.tell_holder(HolderEvent::Answer(answer)),
            Event::Stepped { ticket, resource, result } => self.on_stepped(ticket, &resource, result),
            Event::Begun { resource } => self.on_begun(&resource),
            Event::Abdicated { resource } => self.tell_holder(HolderEvent::Stopped { resource }),
            Event::Confirmed { round, is_confirmed } => self.on_confirmed(round, is_confirmed),
            Event::InFlight { node, in_flight } => self.on_in_flight(&node, in_flight),
            Event::Decided { resource } => self.on_decided(resource),
            Event::Judged { node } => self.on_judged(&node),
            Event::Switches { is_possible } => self.on_switches(is_possible),
            Event::Marked { disk, found } => self.on_marked(&disk, found),
            Event::Looked { begun, why } => self.on_looked(begun, why),
            Event::Announced { name } => _ = self.announcing.remove(&name),
            Event::Alone => self.on_alone(),
            Event::Listens { disk, watcher } => self.on_listens(disk, watcher),
            Event::Logged(report) => self.unlogged.retain(|other| *other != *report),
        }
    }

    fn on_entry(&mut self, followed: &Followed) {
        match &followed.entry {
            Entry::Report(report) => {
                self.tell_executor(node::Event::Recorded(report));
                if followed.is_news {
                    match report {
                        Report::Lost { node, .. } | Report::Left { node, .. } => {
                            self.on_missed(node);
                            self.part_from(node);
                        }
                        Report::Joined { .. } => self.on_healed(),
                        _ => {}
                    }
                    self.tell_of_attribute(report);
                    self.on_report(report);
                }
                if let Report::Fenced { node, .. } = report {
                    // A plan that has heard the report waits for nothing any more.
                    self.give_up(node, "it has started again meanwhile".to_owned());
                }
            }
            Entry::Start { node, incarnation } if followed.is_news => self.on_started(node, *incarnation),
            Entry::Admit { .. } | Entry::Dismiss { .. } if followed.is_news => self.on_change("the members"),
            Entry::Grant { .. } if followed.is_news => self.on_record_changed(),
            _ => {}
        }
    }

    fn on_call(&mut self, call: Call) {
        match call.kind.as_str() {
            message::DEMAND => self.on_demand(call),
            message::IN_FLIGHT => {
                let in_flight = self.executor.in_flight(clock::now());
                call.answer(message::encode(&in_flight));
            }
            message::RENEW => self.on_renewal(call),
            message::DECLINE => self.on_declined(call),
            message::FORCE => self.on_force(call),
            message::FENCED => self.tell_fenced(call),
            message::SURVEY => super::survey::answer(call, &self.host, self.fencing.agents()),
            message::ROLLOUT => drop(self.rollouts.send(call)),
            message::WORK => call.answer(message::encode(&self.work())),
            kind => {
                let why = format!("{kind:?} is nothing that this version knows");
                call.refuse(why);
            }
        }
    }

    fn on_leader(&mut self, leadership: &Leadership) {
        match leadership.reign {
            Some(reign) if self.lead.as_ref().is_none_or(|lead| lead.reign() != reign.number) => {
                self.tell_executor(node::Event::Leader(reign.id));
                self.begin_lead(reign);
            }
            Some(_) => {}
            None => self.end_lead(),
        }
    }

    /// How often this node has joined, if this start of it takes part as far as the log was followed.
    fn joins(&self) -> Option<u64> {
        let own = self.state.status.nodes.get(&self.node)?;
        (own.is_member && own.daemon == Some(self.consensus.incarnation())).then_some(own.joins)
    }

    /// Keeps an attribute of this node as it is said here. The log forgets it whenever the node joins, so it is said again and again.
    fn announce(&mut self, name: &str, value: Option<String>) {
        let is_known = self.state.attribute(&self.node, name) == value.as_deref();
        if is_known || self.joins().is_none() || !self.announcing.insert(name.to_owned()) {
            return;
        }
        let (node, name) = (self.node.clone(), name.to_owned());
        let report = Report::Attribute { node, name: name.clone(), value };
        self.insist(Entry::Report(report), || Some(Event::Announced { name }));
    }

    /// Has an entry followed, whoever leads, and does not let go before that is certain. It must do no harm if it is followed twice.
    fn insist(&self, entry: Entry, after: impl FnOnce() -> Option<Event> + Send + 'static) {
        let (consensus, events) = (self.consensus.clone(), self.events.clone());
        tokio::spawn(async move {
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

/// A copy, so that no lock is held while it is looked at: who takes that a second time waits behind a writer that waits for the first.
fn seen<T: Clone>(watched: &mut watch::Receiver<T>) -> T {
    watched.borrow_and_update().clone()
}
