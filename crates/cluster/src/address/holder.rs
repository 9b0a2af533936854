//! The state machine for one virtual IP on one host, from the duplicate address probe until the address is removed.
//!
//! ```text
//!  start ──> Asking ──no probe reply──> Putting ──the kernel has it──> Held <── every 250 ms: valid for one second more
//!               │    ╲                  ╱   │                           │
//!          it is taken  lease too short    refused                  the lease ends
//!               │        ╲            ╱     │                           │
//!               v         ╲> Waiting ╱      v                           v
//!             Ended <───── the lease ends ──┘                         Lapsed ──a longer lease──> Asking
//! ```
//!
//! To stop the service, the caller drops the state machine and removes the address.
//!
//! Invariants: the lifetime given to the kernel never exceeds the remaining lease. An address is added only after a
//! probe, and is restored without one only within the same lease. No action follows `Ended`.

use core::net::IpAddr;
use std::time::Duration;

use super::frames::Claim;
use super::{Hardware, Lease, Link};
use shimai_model::time::Instant;

/// The address lifetime given to the kernel, in seconds (its smallest unit). Removal can take up to 0.3 s longer.
pub const VALID_SECONDS: u32 = 1;
const VALID: Duration = Duration::from_secs(VALID_SECONDS as u64);

/// How often the address lifetime is renewed. Three renewals may be late before it expires.
const PROLONG_INTERVAL: Duration = Duration::from_millis(250);

/// The number of duplicate address probes, sent `QUESTION_INTERVAL` apart. A kernel replies within a millisecond. The
/// rest allows for busy networks, but is short because clients are waiting.
const QUESTIONS: u32 = 3;
const QUESTION_INTERVAL: Duration = Duration::from_millis(100);

/// Pauses between announcements. They grow so that neighbours learn immediately, and busy or unreachable ones soon
/// after.
const ANNOUNCEMENT_PAUSES: [Duration; 6] = [
    Duration::from_millis(100),
    Duration::from_millis(300),
    Duration::from_secs(1),
    Duration::from_secs(3),
    Duration::from_secs(10),
    // Repeats indefinitely, to correct a neighbour or switch that has since learned another location.
    Duration::from_secs(60),
];

/// The minimum time between warnings about, and defences against, an address conflict (RFC 5227, 2.4).
const DEFENCE_INTERVAL: Duration = Duration::from_secs(10);

/// An input to the `Holder` state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The lease now lasts until this time. Ignored for a permanent address.
    Extended(Instant),
    /// The link state of the interface has changed.
    Link(Link),
    /// Another host uses the address or is probing for it.
    Claimed(Claim),
    /// The result of [`Action::Put`].
    Put(Result<(), String>),
    /// A network partition has healed. Each side may have learned a different MAC address.
    Healed,
    /// [`Holder::next_deadline`] has been reached.
    Timer,
}

/// An action that the `Holder` asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a duplicate address probe.
    Ask,
    /// Add the address to the interface, or renew its lifetime.
    Put {
        /// Whether the address must not exist yet.
        is_new: bool,
        /// The address lifetime, or `None` for unlimited.
        seconds: Option<u32>,
    },
    /// Announce the address with gratuitous ARP or a neighbour advertisement.
    Announce,
    /// Remove the address from the interface.
    Remove,
    /// Report the result of the start operation.
    Started(Result<(), String>),
    /// Warn the operator.
    Warn(String),
}

/// The state machine that probes for, adds, renews and announces one virtual IP.
#[derive(Clone, Debug)]
pub struct Holder {
    address: IpAddr,
    lease: Lease,
    link: Link,
    state: State,
    /// Whether the result of the start operation has yet to be reported.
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
    /// When the address was last added or renewed successfully.
    put: Instant,
    /// When to renew the lifetime next; `None` if that is not needed or not allowed.
    prolong: Option<Instant>,
    /// The index of the next pause in `ANNOUNCEMENT_PAUSES`.
    announced: usize,
    announce: Instant,
    /// When the address was last defended against a conflicting host.
    defended: Option<Instant>,
    /// Whether the kernel refused the last renewal. Used to warn only once.
    is_refused: bool,
}

impl Holder {
    /// Starts acquiring an address. `asks` is false if probing is impossible or disabled. `is_there` is true if the
    /// host still has the address from an earlier run of the daemon.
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

    /// Processes an event and appends the resulting actions.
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

    /// Whether this state machine has added the address and still holds it.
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
                // Skip a renewal for which the lease would be too short. An extension arrives as an event.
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
            // With too little lease left, stop renewing so that the address does not outlive the lease.
            held.prolong = seconds.flatten().map(|_| now + PROLONG_INTERVAL);
        }
        if let Some(seconds) = seconds {
            // An announcement that is also due waits for the kernel's reply.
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

    /// Whether the kernel should still have the address: the last renewal succeeded and has not expired.
    fn is_here(&self, now: Instant, held: &Held) -> bool {
        !held.is_refused && (self.lease == Lease::Permanent || now.since(held.put) < VALID)
    }

    fn on_lease(&mut self, now: Instant, until: Instant, actions: &mut Vec<Action>) {
        if self.lease == Lease::Permanent {
            return;
        }
        // The lease may have expired unnoticed before this extension, and another node may have the address by now.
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
            // The address was removed when the lease expired. Probe again, although it may still be free.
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

    /// The lifetime that the lease allows: `Some(None)` is unlimited, and `None` means that too little lease is left.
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
