//! The state machine for one virtual IP on one host, from the duplicate address probe until the address is removed.
//!
//! ```text
//!  start ─> Probing ──no probe reply──> Adding ───the kernel has it──> Held <── every 250 ms: valid for one second more
//!               │    ╲                  ╱   │                           │
//!          it is taken  lease too short    refused                  the lease ends
//!               │        ╲            ╱     │                           │
//!               v         ╲> Waiting ╱      v                           v
//!             Ended <───── the lease ends ──┘                        Expired ──a longer lease──> Probing
//! ```
//!
//! To stop the service, the caller drops the state machine and removes the address.
//!
//! Invariants: the lifetime given to the kernel never exceeds the remaining lease. An address is added only after a
//! probe, and is restored without one only within the same lease. No action follows `Ended`.

use core::net::IpAddr;
use std::time::Duration;

use super::frames::AddressClaim;
use super::{Lease, LinkState, MacAddress};
use shimai_model::time::Instant;

/// The address lifetime given to the kernel, in seconds (its smallest unit). Removal can take up to 0.3 s longer.
pub const LIFETIME_SECONDS: u32 = 1;

const LIFETIME: Duration = Duration::from_secs(LIFETIME_SECONDS as u64);

/// How often the address lifetime is renewed. Three renewals may be late before it expires.
const RENEW_INTERVAL: Duration = Duration::from_millis(250);

/// The number of duplicate address probes, sent `PROBE_INTERVAL` apart. A kernel replies within a millisecond. The
/// rest allows for busy networks, but is short because clients are waiting.
const PROBES: u32 = 3;
const PROBE_INTERVAL: Duration = Duration::from_millis(100);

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

/// During an address conflict, the pause between the probes that ask whether the other host still uses the address.
const CONFLICT_PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// How many of those probes must get no reply before the conflict counts as ended.
const CONFLICT_PROBES: u32 = 2;

/// An input to the `AddressHolder` state machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The lease now lasts until this time. Ignored for a permanent address.
    Extended(Instant),
    /// The link state of the interface has changed.
    Link(LinkState),
    /// Another host uses the address or is probing for it.
    Claimed(AddressClaim),
    /// The result of [`Action::Put`].
    Put(Result<(), String>),
    /// A network partition has healed. Each side may have learned a different MAC address.
    Healed,
    /// [`AddressHolder::next_deadline`] has been reached.
    Timer,
}

/// An action that the `AddressHolder` asks its caller to perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Send a duplicate address probe.
    Ask,
    /// Add the address to the interface, or renew its lifetime.
    Put {
        /// Whether the address must not exist yet.
        is_new: bool,
        /// The lifetime of the IP address in seconds, or `None` for unlimited.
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
pub struct AddressHolder {
    address: IpAddr,
    lease: Lease,
    link: LinkState,
    state: State,
    /// Whether the result of the start operation has yet to be reported.
    is_starting: bool,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Probing { sent: u32, next: Instant },
    Waiting { is_new: bool },
    Adding { since: Instant },
    Held(Held),
    Expired,
    Ended,
}

#[derive(Clone, Copy, Debug)]
struct Held {
    /// When the address was last added or renewed successfully.
    added_at: Instant,
    /// When to renew the lifetime next; `None` if that is not needed or not allowed.
    renew_at: Option<Instant>,
    /// The index of the next pause in `ANNOUNCEMENT_PAUSES`.
    announced: usize,
    announce_at: Instant,
    /// When the address was last defended against a conflicting host.
    defended_at: Option<Instant>,
    /// Whether the kernel refused the last renewal. Used to warn only once.
    is_refused: bool,
    conflict: Option<Conflict>,
}

/// Another host's use of a held address.
#[derive(Clone, Copy, Debug)]
struct Conflict {
    by: MacAddress,
    /// The number of probes since that host's last claim.
    probes: u32,
    probe_at: Instant,
}

impl AddressHolder {
    /// Starts acquiring an address. `checks_duplicates` is false if probing is impossible or disabled. `is_present` is true if the
    /// host still has the address from an earlier run of the daemon.
    #[must_use]
    pub fn start(
        now: Instant,
        address: IpAddr,
        lease: Lease,
        link: LinkState,
        (checks_duplicates, is_present): (bool, bool),
        actions: &mut Vec<Action>,
    ) -> Self {
        let state = State::Probing { sent: 0, next: now };
        let mut holder = Self { address, lease, link, state, is_starting: true };
        match link {
            LinkState::Up if checks_duplicates && !is_present => holder.on_time(now, actions),
            LinkState::Up => holder.add_address(now, !is_present, actions),
            LinkState::NoCarrier => holder.end("its interface has no carrier".into(), actions),
            LinkState::Down => holder.end("its interface is down".into(), actions),
        }
        holder
    }

    /// Processes an event and appends the resulting actions.
    pub fn handle(&mut self, now: Instant, event: Event, actions: &mut Vec<Action>) {
        match event {
            Event::Extended(until) => self.on_lease(now, until, actions),
            Event::Link(link) => self.on_link(now, link, actions),
            Event::Claimed(claim) => self.on_claim(now, claim, actions),
            Event::Put(result) => self.on_added(now, result, actions),
            Event::Healed => self.restart_announcements(now),
            Event::Timer => {}
        }
        self.on_time(now, actions);
    }

    /// Whether this state machine has added the address and still holds it.
    #[must_use]
    pub const fn is_held(&self) -> bool {
        matches!(self.state, State::Held(_))
    }

    /// The other host that uses the held address, until it no longer replies to probes.
    #[must_use]
    pub fn conflicting_host(&self) -> Option<MacAddress> {
        let State::Held(held) = self.state else { return None };
        held.conflict.map(|conflict| conflict.by)
    }

    /// When [`Event::Timer`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let end = match self.lease {
            Lease::Permanent => None,
            Lease::Until(until) => Some(until),
        };
        match self.state {
            State::Probing { next, .. } => Some(next),
            State::Waiting { .. } => end,
            State::Held(held) => {
                // Skip a renewal for which the lease would be too short. An extension arrives as an event.
                let renew_at = held.renew_at.filter(|at| self.lifetime_seconds(*at).is_some());
                let probe_at = held.conflict.map(|conflict| conflict.probe_at);
                [end, renew_at, Some(held.announce_at), probe_at].into_iter().flatten().min()
            }
            State::Adding { .. } | State::Expired | State::Ended => None,
        }
    }

    fn on_time(&mut self, now: Instant, actions: &mut Vec<Action>) {
        match self.state {
            State::Probing { sent: PROBES, next } if next <= now => self.add_address(now, true, actions),
            State::Probing { sent, next } if next <= now => {
                self.state = State::Probing { sent: sent + 1, next: now + PROBE_INTERVAL };
                actions.push(Action::Ask);
            }
            State::Waiting { .. } | State::Held(_) if self.is_lease_expired(now) => self.expire(actions),
            State::Held(held) => self.maintain(now, held, actions),
            _ => {}
        }
    }

    fn maintain(&mut self, now: Instant, mut held: Held, actions: &mut Vec<Action>) {
        if let Some(Conflict { by, probes, .. }) = held.conflict.take_if(|conflict| conflict.probe_at <= now)
            && probes < CONFLICT_PROBES
        {
            held.conflict = Some(Conflict { by, probes: probes + 1, probe_at: now + CONFLICT_PROBE_INTERVAL });
            if self.link == LinkState::Up {
                actions.push(Action::Ask);
            }
        }
        let seconds = self.lifetime_seconds(now).filter(|_| held.renew_at.is_some_and(|at| at <= now));
        if held.renew_at.is_some_and(|at| at <= now) {
            // With too little lease left, stop renewing so that the address does not outlive the lease.
            held.renew_at = seconds.flatten().map(|_| now + RENEW_INTERVAL);
        }
        if let Some(seconds) = seconds {
            // An announcement that is also due waits for the kernel's reply.
            actions.push(Action::Put { is_new: false, seconds });
        } else if held.announce_at <= now {
            held.announce_at = now + ANNOUNCEMENT_PAUSES[held.announced];
            held.announced = (held.announced + 1).min(ANNOUNCEMENT_PAUSES.len() - 1);
            if self.link == LinkState::Up && self.is_assigned(now, &held) {
                actions.push(Action::Announce);
            }
        }
        self.state = State::Held(held);
    }

    /// Whether the kernel should still have the address: the last renewal succeeded and has not expired.
    fn is_assigned(&self, now: Instant, held: &Held) -> bool {
        !held.is_refused && (self.lease == Lease::Permanent || now.since(held.added_at) < LIFETIME)
    }

    fn on_lease(&mut self, now: Instant, until: Instant, actions: &mut Vec<Action>) {
        if self.lease == Lease::Permanent {
            return;
        }
        // The lease may have expired unnoticed before this extension, and another node may have the address by now.
        if matches!(self.state, State::Waiting { .. } | State::Held(_)) && self.is_lease_expired(now) {
            self.expire(actions);
        }
        self.lease = Lease::Until(until);
        let may_probe = self.link == LinkState::Up && self.lifetime_seconds(now).is_some();
        match &mut self.state {
            State::Waiting { is_new } => {
                let is_new = *is_new;
                self.add_address(now, is_new, actions);
            }
            // The address was removed when the lease expired. Probe again, although it may still be free.
            State::Expired if may_probe => self.state = State::Probing { sent: 0, next: now },
            State::Held(held) if self.link != LinkState::Down => held.renew_at = held.renew_at.or(Some(now)),
            _ => {}
        }
    }

    fn on_link(&mut self, now: Instant, link: LinkState, actions: &mut Vec<Action>) {
        let former = std::mem::replace(&mut self.link, link);
        match &mut self.state {
            State::Held(held) if link == LinkState::Down => held.renew_at = None,
            // The kernel may have removed it with the link.
            State::Held(held) if former != link => {
                held.renew_at = Some(now);
                self.restart_announcements(now);
            }
            State::Probing { .. } | State::Waiting { .. } if link != LinkState::Up => {
                self.end("its interface has gone down".into(), actions);
            }
            _ => {}
        }
    }

    fn on_claim(&mut self, now: Instant, claim: AddressClaim, actions: &mut Vec<Action>) {
        let AddressClaim { by, is_holder } = claim;
        match self.state {
            State::Probing { .. } | State::Waiting { .. } => self.end(conflict_message(by, is_holder), actions),
            State::Held(mut held) if is_holder && self.is_assigned(now, &held) => {
                held.conflict = Some(Conflict { by, probes: 0, probe_at: now + CONFLICT_PROBE_INTERVAL });
                if held.defended_at.is_none_or(|at| now.since(at) >= DEFENCE_INTERVAL) {
                    held.defended_at = Some(now);
                    actions.push(Action::Warn(format!(
                        "address conflict: {} is assigned on this node and also used by {by}",
                        self.address
                    )));
                    actions.push(Action::Announce);
                }
                self.state = State::Held(held);
            }
            _ => {}
        }
    }

    fn on_added(&mut self, now: Instant, result: Result<(), String>, actions: &mut Vec<Action>) {
        match (&mut self.state, result) {
            (State::Adding { since }, Ok(())) => {
                let added_at = *since;
                let renew_at = matches!(self.lease, Lease::Until(_)).then_some(added_at + RENEW_INTERVAL);
                let held = Held {
                    added_at,
                    renew_at,
                    announced: 0,
                    announce_at: now,
                    defended_at: None,
                    is_refused: false,
                    conflict: None,
                };
                self.state = State::Held(held);
                if !self.is_lease_expired(now) {
                    self.report_start(Ok(()), actions);
                }
            }
            (State::Adding { .. }, Err(why)) => self.end(why, actions),
            (State::Held(held), Ok(())) => {
                let was_absent = matches!(self.lease, Lease::Until(_)) && now.since(held.added_at) > LIFETIME;
                (held.added_at, held.is_refused) = (now, false);
                if was_absent {
                    actions.push(Action::Warn(format!(
                        "{} was not renewed for more than a second, and has been added again",
                        self.address
                    )));
                    self.restart_announcements(now);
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

    fn restart_announcements(&mut self, now: Instant) {
        if let State::Held(held) = &mut self.state {
            (held.announced, held.announce_at) = (0, now);
        }
    }

    fn add_address(&mut self, now: Instant, is_new: bool, actions: &mut Vec<Action>) {
        match self.lifetime_seconds(now) {
            Some(seconds) => {
                self.state = State::Adding { since: now };
                actions.push(Action::Put { is_new, seconds });
            }
            None if self.is_lease_expired(now) => self.expire(actions),
            None => self.state = State::Waiting { is_new },
        }
    }

    /// The lifetime that the lease allows: `Some(None)` is unlimited, and `None` means that too little lease is left.
    fn lifetime_seconds(&self, now: Instant) -> Option<Option<u32>> {
        match self.lease {
            Lease::Permanent => Some(None),
            Lease::Until(until) => (until.since(now) >= LIFETIME).then_some(Some(LIFETIME_SECONDS)),
        }
    }

    fn is_lease_expired(&self, now: Instant) -> bool {
        matches!(self.lease, Lease::Until(until) if until <= now)
    }

    fn expire(&mut self, actions: &mut Vec<Action>) {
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
        self.state = State::Expired;
    }

    fn end(&mut self, why: String, actions: &mut Vec<Action>) {
        self.state = State::Ended;
        self.report_start(Err(why), actions);
    }

    fn report_start(&mut self, result: Result<(), String>, actions: &mut Vec<Action>) {
        let result = result.map_err(|why| format!("cannot add the address {}: {why}", self.address));
        match (std::mem::replace(&mut self.is_starting, false), result) {
            (true, result) => actions.push(Action::Started(result)),
            (false, Err(why)) => actions.push(Action::Warn(why)),
            (false, Ok(())) => {}
        }
    }
}

fn conflict_message(by: MacAddress, is_holder: bool) -> String {
    if is_holder {
        format!("{by} already uses it; if a switch replies for the previous node, set `duplicate-check=no`")
    } else {
        format!("{by} is also probing for it")
    }
}
