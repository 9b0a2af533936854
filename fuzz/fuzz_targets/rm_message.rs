//! Fuzzes a leader that also serves a volume: its messages to itself are delayed, duplicated, dropped or corrupted, and
//! arbitrary bytes arrive as frames. Nothing may panic.
#![no_main]

#[path = "../../src/manager/transport"]
mod manager {
    #[allow(dead_code, reason = "nothing is written here")]
    mod frame;

    /// Returns the body if `bytes` is a valid frame.
    pub(crate) fn body(mut bytes: &[u8]) -> Option<Vec<u8>> {
        let read = std::pin::pin!(frame::Frame::read(&mut bytes, frame::MESSAGE_BYTES_MAX));
        match read.poll(&mut std::task::Context::from_waker(std::task::Waker::noop())) {
            std::task::Poll::Ready(frame) => frame.ok().map(|frame| frame.body),
            std::task::Poll::Pending => unreachable!("the whole input is in memory"),
        }
    }
}

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use libfuzzer_sys::fuzz_target;
use serde::{Deserialize, Serialize};
use shimai::cluster::agents::AgentResult;
use shimai::cluster::commands;
use shimai::cluster::controller::volumes::{Order, ReplicaStatus, VolumeStatus};
use shimai::cluster::controller::{
    Action, Contact, Controller, DeclinedStep, Event, ForceRequest, LeaderTerm, MembershipView,
};
use shimai::cluster::execution::NodeRequest;
use shimai::cluster::execution::in_flight::{InFlight, LatestTransition};
use shimai::cluster::grants::{self, LeaseTiming, Renewal};
use shimai::cluster::scheduler::effective;
use shimai::cluster::state::stored::StoredEntry;
use shimai::cluster::state::{
    ClusterState, Entry, Incarnation, LeaderId, Member, MemberKind, MembershipEpoch, Revision,
};
use shimai::cluster::status::{Timestamp, code};
use shimai::model::replica_event::ReplicaEvent;
use shimai::model::time::Instant;
use shimai_fuzz::script::{Step, steps};

const NODE: &str = "a";
const LEADER: LeaderId = LeaderId { term: 1, member: 1 };
const SERVICES: &str = "\
property set stonith-enabled=false
resource create data volume promotable
resource create address vip address=192.0.2.1/24 op monitor interval=2s
constraint colocation add address with Promoted data-clone
constraint order promote data-clone then start address
";

/// The most steps per input. More would only slow the fuzzer down.
const STEPS_MAX: usize = 64;

/// A message between cluster members.
#[expect(clippy::large_enum_variant, reason = "few of these values exist at a time")]
#[derive(Serialize, Deserialize)]
enum Message {
    Entry(StoredEntry),
    Renewal(Renewal),
    Renewed(grants::RenewalReply),
    Demand(NodeRequest),
    Declined(DeclinedStep),
    InFlight(LatestTransition, Vec<InFlight>),
    Force(ForceRequest),
}

struct Node {
    controller: Controller,
    start: Incarnation,
    state: Arc<ClusterState>,
    now: Instant,
    disk: ReplicaStatus,
    /// The serialized messages in transit.
    messages: VecDeque<Vec<u8>>,
    /// Pending results from agents and disks.
    events: VecDeque<Event<'static>>,
}

fuzz_target!(|input: &[u8]| {
    let mut node = Node::begin();
    for Step { which, bytes } in steps(input).take(STEPS_MAX) {
        let argument = bytes.first().copied().unwrap_or(0);
        match which % 8 {
            0 => (0..=argument % 32).for_each(|_| node.hear_next(|_| {})),
            1 => node.now = node.now + Duration::from_millis(u64::from(argument) * 20),
            2 => node.hear_next(|text| damage(text, &bytes)),
            3 => node.messages.extend(manager::body(&bytes)),
            4 => drop(node.messages.pop_front()),
            5 => node.messages.extend(node.messages.front().cloned()),
            6 => node.messages.rotate_left(node.messages.len().min(1)),
            _ => node.controller.force("data").into_iter().for_each(|force| node.say(&Message::Force(force))),
        }
        node.settle();
    }
});

/// Corrupts `text`. `how` is `| offset (2) | bytes to remove (1) | replacement |`.
fn damage(text: &mut Vec<u8>, how: &[u8]) {
    let Some((&[low, high, cut], instead)) = how.split_first_chunk() else { return };
    let at = usize::from(u16::from_le_bytes([low, high])) % (text.len() + 1);
    text.splice(at..text.len().min(at + usize::from(cut)), instead.iter().copied());
}

impl Node {
    fn begin() -> Self {
        let start = Incarnation { counter: 1, random: 1 };
        let volume =
            VolumeStatus { has_disk: true, is_consistent: true, generation: Some(8), ..VolumeStatus::default() };
        let mut node = Self {
            controller: Controller::new(NODE.into(), start, LeaseTiming::ORDINARY, true),
            start,
            state: Arc::default(),
            now: Instant::from_nanos(1),
            disk: ReplicaStatus { volumes: BTreeMap::from([(0, volume)]), ..ReplicaStatus::default() },
            messages: VecDeque::new(),
            events: VecDeque::new(),
        };
        let kind = MemberKind::Node;
        let addresses = Vec::new();
        let fingerprint = String::new();
        let member = Member { number: 1, kind, addresses, fingerprint, incarnation: None };
        node.follow(&Entry::Found { name: "demo".into(), membership_epoch: MembershipEpoch { number: 1, random: 1 } });
        node.follow(&Entry::Admit { node: NODE.into(), member });
        let change =
            commands::load(&effective::written(&node.state), SERVICES).expect("the service commands are valid");
        let by = String::new();
        let sentence = String::new();
        let configuration = change.configuration;
        node.follow(&Entry::Configure {
            from: 0,
            revision: Revision { number: 0, at: Timestamp(0), by, sentence, configuration },
        });
        node.follow(&Entry::Start { node: NODE.into(), incarnation: start });
        node.tell(Event::Leadership(Some(LeaderTerm { number: 1, id: LEADER, since: node.now })));
        node.settle();
        node
    }

    fn say(&mut self, message: &Message) {
        self.messages.push_back(serde_json::to_vec(message).expect("messages have only string keys"));
    }

    fn hear_next(&mut self, change: impl FnOnce(&mut Vec<u8>)) {
        let Some(mut text) = self.messages.pop_front() else { return };
        change(&mut text);
        match serde_json::from_slice(&text) {
            Ok(Message::Entry(entry)) => entry.decode(&self.state).iter().for_each(|entry| self.follow(entry)),
            Ok(Message::Renewal(renewal)) => self.tell(Event::Renewal(renewal)),
            Ok(Message::Renewed(answer)) => self.tell(Event::Renewed(answer)),
            Ok(Message::Demand(request)) => self.tell(Event::Request(request)),
            Ok(Message::Declined(declined)) => self.tell(Event::Declined(declined)),
            Ok(Message::InFlight(asked, in_flight)) => {
                self.tell(Event::InFlight { asked, node: NODE.into(), in_flight })
            }
            Ok(Message::Force(force)) => self.tell(Event::Force(force)),
            Err(_) => {}
        }
        self.settle();
    }

    fn follow(&mut self, entry: &Entry) {
        let is_news = Arc::make_mut(&mut self.state).apply(LEADER, entry).is_ok();
        self.tell(Event::Followed { entry, is_news });
        self.tell(Event::Written(entry));
        if let Entry::Grant { resource, .. } = entry {
            self.tell(Event::Decided(resource.clone()));
        }
    }

    fn settle(&mut self) {
        loop {
            let contacts = BTreeMap::from([(NODE.into(), Contact { received_at: self.now, start: Some(self.start) })]);
            self.tell(Event::Poll(MembershipView {
                membership_epoch: self.state.membership_epoch,
                has_quorum: true,
                contacts,
                ..MembershipView::default()
            }));
            let Some(event) = self.events.pop_front() else { return };
            self.tell(event);
        }
    }

    fn tell(&mut self, event: Event<'_>) {
        let mut actions = Vec::new();
        let date = Timestamp(self.now.as_nanos() / 1_000_000_000);
        self.controller.handle((self.now, date), &self.state, event, &mut actions);
        actions.into_iter().for_each(|action| self.perform(action));
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::ProposeUntilCommitted(entry) | Action::Propose(entry) => self.say(&Message::Entry((*entry).into())),
            Action::Grant { resource, entry } => self.say(&Message::Entry(Entry::Grant { resource, entry }.into())),
            Action::Renew(renewal) => self.say(&Message::Renewal(renewal)),
            Action::Answer { answer, .. } => self.say(&Message::Renewed(answer)),
            Action::Request { request, .. } => self.say(&Message::Demand(request)),
            Action::Decline(declined) => self.say(&Message::Declined(declined)),
            Action::Inquire(_, asked) => self.say(&Message::InFlight(asked, self.controller.in_flight(self.now))),
            Action::Confirm(round) => self.events.push_back(Event::Confirmed { round, is_confirmed: true }),
            Action::Run { number, .. } => {
                self.events.push_back(Event::Ended { number, answer: AgentResult::of(code::OK) })
            }
            Action::Order { ticket, resource, order } => {
                if self.obey(order) {
                    self.events.push_back(Event::Replica(ReplicaEvent::Facts { resource, facts: self.disk.clone() }));
                }
                self.events.extend(ticket.map(|ticket| Event::Done { ticket, result: Ok(()) }));
            }
            _ => {}
        }
    }

    /// Applies `order` to the simulated volume. Returns true if the volume must then report its state.
    fn obey(&mut self, order: Order) -> bool {
        match order {
            Order::Start { .. } => {}
            Order::Serve => self.disk.is_serving = true,
            Order::StepDown | Order::RevokeTenure => self.disk.is_serving = false,
            Order::Advance(names) => self.disk.volumes.iter_mut().for_each(|(number, volume)| {
                volume.generation = names.get(number).copied().or(volume.generation);
            }),
            _ => return false,
        }
        true
    }
}
