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

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::address::Addresses;
use super::agents::Host;
use super::consensus::{Call, Consensus, Followed, Leadership};
use super::fencing::service::Service;
use super::fencing::watcher::Watcher;
use super::volumes::{Errand, Facts, Word};
use crate::cluster::agent;
use crate::cluster::execution::{self, Executor, inquiry::InFlight, node};
use crate::cluster::fencing::report as fencing;
use crate::cluster::grants::{Answer, Grantee, Holder, HolderEvent, HolderSettings, Timing};
use crate::cluster::history::Report;
use crate::cluster::state::{ClusterState, Entry};
use crate::io::clock;
use crate::model::ids::Ticket;
use crate::model::time::Instant;
use lead::Lead;

/// How often is looked at what tells nobody that it has changed: who is heard, what has expired.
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
    /// Whether no majority is heard, and nothing runs here any more because of that.
    IsAtRest { answer: oneshot::Sender<bool> },
    /// The other one of two voters is dead.
    Bury { answer: oneshot::Sender<()> },
    /// The daemon ends, and nothing runs here that somebody would have to end.
    StandDown { answer: oneshot::Sender<()> },
}

/// What a member needs besides the log.
pub(super) struct Surroundings {
    pub(super) timing: Timing,
    pub(super) host: Host,
    /// To whoever runs the replicas.
    pub(super) errands: mpsc::UnboundedSender<Errand>,
    /// What makes sure that a node does nothing any more, and what becomes of that.
    pub(super) fencing: (Service, mpsc::UnboundedReceiver<fencing::Report>),
    /// What operators want.
    pub(super) asks: mpsc::UnboundedReceiver<Ask>,
}

/// The task.
pub(super) struct Member {
    consensus: Consensus,
    node: String,
    state: Arc<ClusterState>,
    events: mpsc::UnboundedSender<Event>,
    errands: mpsc::UnboundedSender<Errand>,
    host: Arc<Host>,
    executor: Executor,
    holder: Holder,
    facts: BTreeMap<String, Facts>,
    seats: BTreeMap<String, seat::Seat>,
    fencing: Service,
    /// Nodes that a plan has fenced, for its answer.
    fenced: BTreeMap<String, execution::Ticket>,
    /// Fencing devices that are watched from here.
    watched: BTreeSet<String>,
    addresses: Option<Addresses>,
    /// Services that have addresses here.
    held: BTreeSet<String>,
    /// Until when what is lent to this node may stay.
    quorate_until: Instant,
    /// Holders that wait for the renewal of their leases.
    renewing: BTreeMap<String, Call>,
    timing: Timing,
    lead: Option<Lead>,
    has_quorum: bool,
    alone: alone::Alone,
    duel: duel::Duel,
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
        let Surroundings { timing, host, errands, fencing: (fencing, mut reports), mut asks } = surroundings;
        let (events, mut inbox) = mpsc::unbounded_channel();
        let (mut states, mut leaders, mut quorum) = (consensus.state(), consensus.leadership(), consensus.has_quorum());
        let (node, incarnation) = (consensus.node().to_owned(), consensus.incarnation());
        let settings = HolderSettings { timing, ..HolderSettings::default() };
        let news = news::Herald::begin(&states.borrow());
        let own = Grantee { node: node.clone(), incarnation };
        let mut member = Self {
            state: Arc::clone(&states.borrow_and_update()),
            executor: Executor::new(node.clone(), incarnation),
            holder: Holder::new(node.clone(), incarnation, settings),
            consensus,
            node,
            events,
            errands,
            host: Arc::new(host),
            facts: BTreeMap::new(),
            seats: BTreeMap::new(),
            fencing,
            fenced: BTreeMap::new(),
            watched: BTreeSet::new(),
            addresses: Addresses::begin().map_err(|error| tracing::warn!("no addresses can be held: {error}")).ok(),
            held: BTreeSet::new(),
            quorate_until: clock::now(),
            renewing: BTreeMap::new(),
            timing,
            lead: None,
            has_quorum: false,
            alone: alone::Alone::default(),
            duel: duel::Duel::new(own),
            guard: guard::Guard::default(),
            unlogged: Vec::new(),
            news,
        };
        member.tell_cares();
        member.equip();
        member.on_quorum(*quorum.borrow_and_update());
        member.on_leader(&leaders.borrow_and_update().clone());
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
                Ok(()) = leaders.changed() => member.on_leader(&leaders.borrow_and_update().clone()),
                Ok(()) = quorum.changed() => member.on_quorum(*quorum.borrow_and_update()),
                () = tokio::time::sleep(deadline) => {}
            }
            member.state = member.consensus.latest();
            member.settle();
        }
    }

    fn next_deadline(&self) -> Duration {
        let now = clock::now();
        let own = [self.executor.next_deadline(), self.holder.next_deadline(now), Some(now + LOOK)];
        let lead = self.lead.as_ref().and_then(|lead| lead.next_deadline(&self.state));
        own.into_iter().chain([lead]).flatten().min().map_or(LOOK, |at| at.since(now))
    }

    /// What has become possible, or due.
    fn settle(&mut self) {
        self.tell_holder(HolderEvent::Tick);
        self.tell_executor(node::Event::Tick);
        self.tell_resources();
        self.settle_seats();
        self.settle_duel();
        self.prolong();
        self.settle_alone();
        self.settle_lead();
        self.stand_guard();
        self.tell_guard();
        self.tell_of_happenings();
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Ended { number, answer } => self.end_call(number, answer),
            Event::Renewed(answer) => self.tell_holder(HolderEvent::Answer(answer)),
            Event::Stepped { ticket, resource, result } => self.on_stepped(ticket, &resource, result),
            Event::Begun { resource } => self.on_begun(&resource),
            Event::Abdicated { resource } => self.tell_holder(HolderEvent::Stopped { resource }),
            Event::Confirmed { round, is_confirmed } => self.on_confirmed(round, is_confirmed),
            Event::InFlight { node, in_flight } => self.on_in_flight(&node, in_flight),
            Event::Decided { resource } => self.on_decided(resource),
            Event::Judged { node } => self.on_judged(&node),
            Event::Switches { is_possible } => self.on_switches(is_possible),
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
                    if let Report::Lost { node, .. } | Report::Left { node, .. } = report {
                        self.on_missed(node);
                    }
                    self.tell_of_attribute(report);
                    self.on_report(report);
                }
            }
            Entry::Configure { .. } if followed.is_news => {
                self.tell_cares();
                self.equip();
                self.on_change("the configuration");
            }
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

    /// Has an entry followed, whoever leads, and does not let go before that is certain. It must do no harm if it is followed twice.
    fn insist(&self, entry: Entry, after: impl FnOnce() -> Option<Event> + Send + 'static) {
        let (consensus, events) = (self.consensus.clone(), self.events.clone());
        tokio::spawn(async move {
            while let Err(error) = consensus.propose(entry.clone()).await {
                tracing::debug!("not followed yet: {error}");
                tokio::time::sleep(LOOK).await;
            }
            if let Some(event) = after() {
                let _ = events.send(event);
            }
        });
    }
}
