//! One address on one host, from the question whether it is free to the last second in which the kernel keeps it.
//!
//! ```text
//!  start ──> Asking ──nobody answers──> Putting ──the kernel has it──> Held <── every 250 ms: valid for one second more
//!               │    ╲                  ╱   │                           │
//!          it is taken  lease too short    refused                  the lease ends
//!               │        ╲            ╱     │                           │
//!               v         ╲> Waiting ╱      v                           v
//!             Ended <───── the lease ends ──┘                         Lapsed ──a longer lease──> Asking
//! ```
//!
//! To stop is to drop the machine and remove the address.
//!
//! Invariants: the kernel is told to keep an address only while the lease has at least as long to go as it is told; an address is
//! taken only after the segment was asked, and one that was held is put back without asking only within the same lease; after
//! `Ended` nothing is done any more.

use core::net::IpAddr;
use std::time::Duration;

use super::frames::Claim;
use super::{Hardware, Lease, Link};
use shimai_model::time::Instant;

/// How long the kernel keeps an address that nobody prolongs, in seconds, its smallest unit. It takes up to 0.3 s longer.
pub const VALID_SECONDS: u32 = 1;
const VALID: Duration = Duration::from_secs(VALID_SECONDS as u64);

/// How often the address is prolonged: three attempts may be late.
const PROLONG_INTERVAL: Duration = Duration::from_millis(250);

/// How often the segment is asked, and how long each time. A kernel answers within a millisecond; the rest is for networks that are
/// busy, and to be short, since clients wait.
const QUESTIONS: u32 = 3;
const QUESTION_INTERVAL: Duration = Duration::from_millis(100);

/// Pauses between announcements: neighbours should know at once, and those that were busy or cut off soon after.
const ANNOUNCEMENT_PAUSES: [Duration; 6] = [
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_secs(1),
    Duration::from_secs(3),
    Duration::from_secs(10),
    // From then on: for a neighbour or a switch that was told something else meanwhile.
    Duration::from_secs(60),
];

/// How often another host with the same address is spoken of, and spoken against (RFC 5227, 2.4).
const DEFENCE_INTERVAL: Duration = Duration::from_secs(10);

/// What can happen to an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Its lease lasts until then. What is held for good has none, and stays.
    Extended(Instant),
    /// Its interface has changed.
    Link(Link),
    /// Another host has spoken for it.
    Claimed(Claim),
    /// What became of [`Action::Put`].
    Put(Result<(), String>),
    /// Parts of the network that did not hear each other do so again: each may have learned something else.
    Healed,
    /// It is [`Holder::next_deadline`].
    Timer,
}

/// What can be asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Ask the segment who has it.
    Ask,
    /// Have the kernel keep it for so many seconds, or for good.
    Put {
        /// Whether it must not be there yet.
        is_new: bool,
        /// How long.
        seconds: Option<u32>,
    },
    /// Tell the segment that it is here.
    Announce,
    /// Take it away.
    Remove,
    /// The start has ended: it is here, or why not.
    Started(Result<(), String>),
    /// Something for an operator to know.
    Warn(String),
}

/// The machine of an address.
#[derive(Clone, Debug)]
pub struct Holder {
    address: IpAddr,
    lease: Lease,
    link: Link,
    state: State,
    /// Whether somebody still waits for the start to end.
    is_starting: bool,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Asking { asked: u32, next: Instant },
    Waiting { is_new: bool },
    Putting { since: Instant },
    Held(Held),
    Lapsed,
    Ended,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    /// When the kernel was last told successfully to keep it.
    put: Instant,
    /// When it is told again; `None` if that is not needed, or not allowed.
    prolong: Option<Instant>,
    /// How many pauses have begun.
    announced: usize,
    announce: Instant,
    /// When another host with the address was last spoken against.
    defended: Option<Instant>,
    /// Whether the kernel has refused last time; it is told of once.
    is_refused: bool,
}

impl Holder {
    /// Begins to take an address. `asks` is false where there is nobody to ask, or nobody wants it; `is_there` is true if the host
    /// has it already from an earlier run of ours.
    #[must_use]
    pub fn start(
        now: Instant,
        address: IpAddr,
        lease: Lease,
        link: Link,
        (asks, is_there): (bool, bool),
        actions: &mut Vec<Action>,
    ) -> Self {
        let state = State::Asking { asked: 0, next: now };
        let mut holder = Self { address, lease, link, state, is_starting: true };
        match link {
            Link::Up if asks && !is_there => holder.on_time(now, actions),
            Link::Up => holder.put(now, !is_there, actions),
            Link::NoCarrier => holder.end("its interface has no carrier".into(), actions),
            Link::Down => holder.end("its interface is down".into(), actions),
        }
        holder
    }

    /// Something has happened.
    pub fn handle(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Extended(until) => self.on_lease(now, until, actions),
            Event::Link(link) => self.on_link(now, link, actions),
            Event::Claimed(claim) => self.on_claim(now, claim, actions),
            Event::Put(result) => self.on_put(now, result, actions),
            Event::Healed => self.announce_anew(now),
            Event::Timer => {}
        }
        self.on_time(now, actions);
    }

    /// Whether the kernel has it from us.
    #[must_use]
    pub const fn is_held(&self) -> bool {
        matches!(self.state, State::Held(_))
    }

    /// When [`Event::Timer`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let end = match self.lease {
            Lease::Permanent => None,
            Lease::Until(until) => Some(until),
        };
        match self.state {
            State::Asking { next, .. } => Some(next),
            State::Waiting { .. } => end,
            State::Held(held) => {
                // Nobody is woken to find the lease too short: a longer one is an event.
                let prolong = held.prolong.filter(|at| self.seconds(*at).is_some());
                [end, prolong, Some(held.announce)].into_iter().flatten().min()
            }
            State::Putting { .. } | State::Lapsed | State::Ended => None,
        }
    }

    fn on_time(&mut self, now: Instant, actions: &mut Vec<Action>) {
        match self.state {
            State::Asking { asked: QUESTIONS, next } if next <= now => self.put(now, true, actions),
            State::Asking { asked, next } if next <= now => {
                self.state = State::Asking { asked: asked + 1, next: now + QUESTION_INTERVAL };
                actions.push(Action::Ask);
            }
            State::Waiting { .. } | State::Held(_) if self.is_over(now) => self.lapse(actions),
            State::Held(held) => self.keep(now, held, actions),
            _ => {}
        }
    }

    fn keep(&mut self, now: Instant, mut held: Held, actions: &mut Vec<Action>) {
        let seconds = self.seconds(now).filter(|_| held.prolong.is_some_and(|at| at <= now));
        if held.prolong.is_some_and(|at| at <= now) {
            // With less to go the address ends with the lease, not after it.
            held.prolong = seconds.flatten().map(|_| now + PROLONG_INTERVAL);
        }
        if let Some(seconds) = seconds {
            // An announcement that is due, too, waits for the answer.
            actions.push(Action::Put { is_new: false, seconds });
        } else if held.announce <= now {
            held.announce = now + ANNOUNCEMENT_PAUSES[held.announced];
            held.announced = (held.announced + 1).min(ANNOUNCEMENT_PAUSES.len() - 1);
            if self.link == Link::Up && self.is_here(now, &held) {
                actions.push(Action::Announce);
            }
        }
        self.state = State::Held(held);
    }

    /// Whether the kernel still has it, as far as is known here.
    fn is_here(&self, now: Instant, held: &Held) -> bool {
        !held.is_refused && (self.lease == Lease::Permanent || now.since(held.put) < VALID)
    }

    fn on_lease(&mut self, now: Instant, until: Instant, actions: &mut Vec<Action>) {
        if self.lease == Lease::Permanent {
            return;
        }
        // A lease that ended while nobody looked has ended all the same, and another node may have the address by now.
        if matches!(self.state, State::Waiting { .. } | State::Held(_)) && self.is_over(now) {
            self.lapse(actions);
        }
        self.lease = Lease::Until(until);
        let may_ask = self.link == Link::Up && self.seconds(now).is_some();
        match &mut self.state {
            State::Waiting { is_new } => {
                let is_new = *is_new;
                self.put(now, is_new, actions);
            }
            // It was given up for lack of a lease, and nobody may have taken it since; the segment is asked all the same.
            State::Lapsed if may_ask => self.state = State::Asking { asked: 0, next: now },
            State::Held(held) if self.link != Link::Down => held.prolong = held.prolong.or(Some(now)),
            _ => {}
        }
    }

    fn on_link(&mut self, now: Instant, link: Link, actions: &mut Vec<Action>) {
        let former = std::mem::replace(&mut self.link, link);
        match &mut self.state {
            State::Held(held) if link == Link::Down => held.prolong = None,
            // The kernel may have removed it with the link.
            State::Held(held) if former != link => {
                held.prolong = Some(now);
                self.announce_anew(now);
            }
            State::Asking { .. } | State::Waiting { .. } if link != Link::Up => {
                self.end("its interface has gone down".into(), actions);
            }
            _ => {}
        }
    }

    fn on_claim(&mut self, now: Instant, claim: Claim, actions: &mut Vec<Action>) {
        let Claim { by, is_holder } = claim;
        match self.state {
            State::Asking { .. } | State::Waiting { .. } => self.end(taken(by, is_holder), actions),
            State::Held(held)
                if is_holder
                    && self.is_here(now, &held)
                    && held.defended.is_none_or(|at| now.since(at) >= DEFENCE_INTERVAL) =>
            {
                self.state = State::Held(Held { defended: Some(now), ..held });
                actions.push(Action::Warn(format!(
                    "address conflict: {} is assigned on this node and also used by {by}",
                    self.address
                )));
                actions.push(Action::Announce);
            }
            _ => {}
        }
    }

    fn on_put(&mut self, now: Instant, result: Result<(), String>, actions: &mut Vec<Action>) {
        match (&mut self.state, result) {
            (State::Putting { since }, Ok(())) => {
                let put = *since;
                let prolong = matches!(self.lease, Lease::Until(_)).then_some(put + PROLONG_INTERVAL);
                let held = Held { put, prolong, announced: 0, announce: now, defended: None, is_refused: false };
                self.state = State::Held(held);
                if !self.is_over(now) {
                    self.answer(Ok(()), actions);
                }
            }
            (State::Putting { .. }, Err(why)) => self.end(why, actions),
            (State::Held(held), Ok(())) => {
                let was_away = matches!(self.lease, Lease::Until(_)) && now.since(held.put) > VALID;
                (held.put, held.is_refused) = (now, false);
                if was_away {
                    actions.push(Action::Warn(format!(
                        "{} was not renewed for more than a second, and has been added again",
                        self.address
                    )));
                    self.announce_anew(now);
                }
            }
            (State::Held(held), Err(why)) => {
                let was_refused = std::mem::replace(&mut held.is_refused, true);
                if !was_refused {
                    actions.push(Action::Warn(format!("cannot keep the address {}: {why}", self.address)));
                }
            }
            _ => {}
        }
    }

    fn announce_anew(&mut self, now: Instant) {
        if let State::Held(held) = &mut self.state {
            (held.announced, held.announce) = (0, now);
        }
    }

    fn put(&mut self, now: Instant, is_new: bool, actions: &mut Vec<Action>) {
        match self.seconds(now) {
            Some(seconds) => {
                self.state = State::Putting { since: now };
                actions.push(Action::Put { is_new, seconds });
            }
            None if self.is_over(now) => self.lapse(actions),
            None => self.state = State::Waiting { is_new },
        }
    }

    /// For how long the kernel may be told to keep it: `Some(None)` is for good, `None` is not at all.
    fn seconds(&self, now: Instant) -> Option<Option<u32>> {
        match self.lease {
            Lease::Permanent => Some(None),
            Lease::Until(until) => (until.since(now) >= VALID).then_some(Some(VALID_SECONDS)),
        }
    }

    fn is_over(&self, now: Instant) -> bool {
        matches!(self.lease, Lease::Until(until) if until <= now)
    }

    fn lapse(&mut self, actions: &mut Vec<Action>) {
        let was_held = matches!(self.state, State::Held(_));
        if was_held {
            actions.push(Action::Remove);
        }
        if self.is_starting {
            return self.end("the lease expired before the address was added".into(), actions);
        }
        if was_held {
            actions.push(Action::Warn(format!("{} was removed because the lease expired", self.address)));
        }
        self.state = State::Lapsed;
    }

    fn end(&mut self, why: String, actions: &mut Vec<Action>) {
        self.state = State::Ended;
        self.answer(Err(why), actions);
    }

    fn answer(&mut self, result: Result<(), String>, actions: &mut Vec<Action>) {
        let result = result.map_err(|why| format!("cannot add the address {}: {why}", self.address));
        match (std::mem::replace(&mut self.is_starting, false), result) {
            (true, result) => actions.push(Action::Started(result)),
            (false, Err(why)) => actions.push(Action::Warn(why)),
            (false, Ok(())) => {}
        }
    }
}

fn taken(by: Hardware, is_holder: bool) -> String {
    if is_holder { format!("{by} already uses it") } else { format!("{by} is also probing for it") }
}
