//! Tests of the virtual IP state machine: scripted scenarios, and random events against a model of the kernel.

use std::time::Duration;

use proptest::prelude::*;

use super::frames::AddressClaim;
use super::holder::{Action, AddressHolder, Event, LIFETIME_SECONDS};
use super::{Lease, LinkState, MacAddress};
use shimai_model::time::Instant;

const OTHER: MacAddress = MacAddress([2, 0, 0, 0, 0, 9]);

const fn at(milliseconds: u64) -> Instant {
    Instant::from_nanos(1_000_000 * milliseconds)
}

const fn until(milliseconds: u64) -> Lease {
    Lease::Until(at(milliseconds))
}

/// A scenario fixture: a `Holder` whose kernel requests succeed immediately.
struct Scenario {
    holder: AddressHolder,
    actions: Vec<Action>,
}

impl Scenario {
    fn start(now: u64, lease: Lease, link: LinkState, is_present: bool) -> Self {
        let mut actions = Vec::new();
        let address = "192.0.2.10".parse().unwrap();
        let holder = AddressHolder::start(at(now), address, lease, link, (true, is_present), &mut actions);
        let mut scenario = Self { holder, actions };
        scenario.complete_requests(at(now), 0);
        scenario
    }

    fn complete_requests(&mut self, now: Instant, from: usize) {
        if self.actions[from..].iter().any(|action| matches!(action, Action::Put { .. })) {
            let from = self.actions.len();
            self.holder.handle(now, Event::Put(Ok(())), &mut self.actions);
            self.complete_requests(now, from);
        }
    }

    fn send(&mut self, now: u64, event: Event) -> &mut Self {
        let from = self.actions.len();
        self.holder.handle(at(now), event, &mut self.actions);
        self.complete_requests(at(now), from);
        self
    }

    /// Fires every timer up to `to` milliseconds, and returns the actions with their times.
    fn run(&mut self, to: u64) -> Vec<(u64, String)> {
        let mut seen = Vec::new();
        let mut now = 0;
        loop {
            seen.extend(self.actions.drain(..).map(|action| (now, describe(&action))));
            match self.holder.next_deadline().filter(|due| *due <= at(to)) {
                Some(due) => now = due.as_nanos() / 1_000_000,
                None => return seen,
            }
            self.send(now, Event::Timer);
        }
    }

    fn take_actions(&mut self) -> String {
        self.actions.drain(..).map(|action| describe(&action)).collect::<Vec<_>>().join(", ")
    }
}

fn describe(action: &Action) -> String {
    match action {
        Action::Ask => "ask".into(),
        Action::Put { is_new, seconds } => {
            let how = if *is_new { "take" } else { "keep" };
            seconds.map_or_else(|| format!("{how} for good"), |seconds| format!("{how} {seconds} s"))
        }
        Action::Announce => "announce".into(),
        Action::Remove => "remove".into(),
        Action::Started(Ok(())) => "started".into(),
        Action::Started(Err(message)) | Action::Warn(message) => message.clone(),
    }
}

#[test]
fn address_is_probed_three_times_then_announced_with_growing_pauses() {
    let mut scenario = Scenario::start(0, Lease::Permanent, LinkState::Up, false);
    let seen = scenario.run(80_000);
    let expected = [
        (0, "ask"),
        (100, "ask"),
        (200, "ask"),
        (300, "take for good"),
        (300, "started"),
        (300, "announce"),
        (400, "announce"),
        (700, "announce"),
        (1_700, "announce"),
        (4_700, "announce"),
        (14_700, "announce"),
        (74_700, "announce"),
    ];
    assert_eq!(seen, expected.map(|(at, what)| (at, what.to_owned())));
}

#[test]
fn address_is_renewed_while_a_second_of_lease_is_left_and_removed_at_expiry() {
    let mut scenario = Scenario::start(0, until(2_000), LinkState::Up, true);
    let mut seen = scenario.run(5_000);
    seen.retain(|(_, what)| what != "announce");
    let expected = [
        (0, "keep 1 s"),
        (0, "started"),
        (250, "keep 1 s"),
        (500, "keep 1 s"),
        (750, "keep 1 s"),
        (1_000, "keep 1 s"),
        (2_000, "remove"),
        (2_000, "192.0.2.10 was removed because the lease expired"),
    ];
    assert_eq!(seen, expected.map(|(at, what)| (at, what.to_owned())));
    // A renewed lease restores the address, but only after probing.
    scenario.send(2_500, Event::Extended(at(9_000)));
    let seen = scenario.run(2_900);
    assert_eq!(seen.iter().map(|(_, what)| what.as_str()).collect::<Vec<_>>()[..4], ["ask", "ask", "ask", "take 1 s"]);
}

#[test]
fn start_waits_for_a_longer_lease_and_fails_if_it_expires() {
    let mut scenario = Scenario::start(0, until(900), LinkState::Up, true);
    assert_eq!(scenario.take_actions(), "");
    scenario.send(500, Event::Extended(at(1_600)));
    assert_eq!(scenario.take_actions(), "keep 1 s, started, announce");
    let mut scenario = Scenario::start(0, until(900), LinkState::Up, true);
    assert_eq!(
        scenario.run(2_000)[0].1,
        "cannot add the address 192.0.2.10: the lease expired before the address was added"
    );
}

#[test]
fn permanent_address_ignores_lease_extensions() {
    let mut scenario = Scenario::start(0, Lease::Permanent, LinkState::Up, true);
    scenario.take_actions();
    assert_eq!(scenario.send(10, Event::Extended(at(2_000))).take_actions(), "");
    assert!(scenario.run(90_000).iter().all(|(_, what)| what == "announce"));
}

#[test]
fn address_in_use_fails_the_start_and_names_the_other_mac() {
    let in_use =
        "02:00:00:00:00:09 already uses it; if a switch replies for the previous node, set `duplicate-check=no`";
    for (is_holder, message) in [(true, in_use), (false, "02:00:00:00:00:09 is also probing for it")] {
        let mut scenario = Scenario::start(0, Lease::Permanent, LinkState::Up, false);
        scenario.send(50, Event::Claimed(AddressClaim { by: OTHER, is_holder }));
        assert_eq!(scenario.take_actions(), format!("ask, cannot add the address 192.0.2.10: {message}"));
        assert_eq!(scenario.run(100_000), [], "no further actions are expected");
    }
}

#[test]
fn address_conflict_is_defended_at_a_limited_rate() {
    let mut scenario = Scenario::start(0, Lease::Permanent, LinkState::Up, true);
    scenario.take_actions();
    let claim = Event::Claimed(AddressClaim { by: OTHER, is_holder: true });
    scenario
        .send(10, claim.clone())
        .send(20, claim.clone())
        .send(9_000, Event::Claimed(AddressClaim { by: OTHER, is_holder: false }));
    let message = scenario.take_actions();
    assert!(
        message.starts_with(
            "address conflict: 192.0.2.10 is assigned on this node and also used by 02:00:00:00:00:09, announce"
        ),
        "{message}"
    );
    assert_eq!(message.matches("also used by").count(), 1);
    scenario.send(10_010, claim);
    assert!(scenario.take_actions().contains("also used by"));
}

#[test]
fn address_conflict_lasts_until_two_probes_get_no_reply() {
    let mut scenario = Scenario::start(0, Lease::Permanent, LinkState::Up, true);
    let claim = |is_holder| Event::Claimed(AddressClaim { by: OTHER, is_holder });
    let probes = |seen: Vec<(u64, String)>| Vec::from_iter(seen.into_iter().filter(|it| it.1 == "ask").map(|it| it.0));
    assert_eq!(scenario.send(5, claim(false)).holder.conflicting_host(), None);
    assert_eq!(probes(scenario.send(10, claim(true)).run(5_010)), [5_010]);
    assert_eq!(probes(scenario.send(5_011, claim(true)).run(20_000)), [10_011, 15_011]);
    assert_eq!(scenario.holder.conflicting_host(), Some(OTHER));
    assert!(probes(scenario.run(200_000)).is_empty());
    assert_eq!(scenario.holder.conflicting_host(), None);
}

#[test]
fn address_is_announced_again_after_link_up_or_a_healed_partition() {
    for link in [LinkState::NoCarrier, LinkState::Down] {
        let mut scenario = Scenario::start(0, Lease::Permanent, LinkState::Up, true);
        scenario.send(60_000, Event::Timer).send(60_001, Event::Link(link));
        scenario.take_actions();
        assert!(
            !scenario.send(65_000, Event::Timer).take_actions().contains("announce"),
            "no host could receive the announcement"
        );
        scenario.send(70_000, Event::Link(LinkState::Up));
        assert_eq!(scenario.take_actions(), "keep for good, announce", "{link:?}");
        assert_eq!(scenario.run(71_500).len(), 3, "the retry intervals grow again");
        scenario.send(72_000, Event::Healed);
        assert_eq!(scenario.take_actions(), "announce");
    }
    let mut scenario = Scenario::start(0, Lease::Permanent, LinkState::Down, false);
    assert_eq!(scenario.take_actions(), "cannot add the address 192.0.2.10: its interface is down");
}

#[test]
fn suspended_process_restores_the_address_only_within_its_lease() {
    let mut scenario = Scenario::start(0, until(10_000), LinkState::Up, true);
    scenario.take_actions();
    scenario.send(4_000, Event::Timer);
    assert!(scenario.take_actions().starts_with("keep 1 s, "), "the lease still lasts");
    // The process is suspended between reading the clock and the system call, so it renews after the lease has ended.
    scenario.holder.handle(at(4_300), Event::Timer, &mut scenario.actions);
    assert_eq!(scenario.take_actions(), "keep 1 s");
    scenario.holder.handle(at(12_000), Event::Put(Ok(())), &mut scenario.actions);
    assert!(scenario.take_actions().contains("remove"));
}

#[derive(Clone, Debug)]
enum Step {
    Pass {
        milliseconds: u64,
        fires_timers: bool,
    },
    /// The process is suspended, and its first event afterwards is a lease extension.
    Sleep(u64),
    Lease(u64),
    Link(LinkState),
    Claim(bool),
    Healed,
    Refuse,
}

fn step() -> impl Strategy<Value = Step> {
    let link = prop_oneof![3 => Just(LinkState::Up), 1 => Just(LinkState::NoCarrier), 1 => Just(LinkState::Down)];
    prop_oneof![
        8 => (0u64..1_500, prop::bool::weighted(0.8)).prop_map(|(milliseconds, fires_timers)| Step::Pass { milliseconds, fires_timers }),
        6 => (0u64..4_000).prop_map(Step::Lease),
        1 => (0u64..6_000).prop_map(Step::Sleep),
        2 => link.prop_map(Step::Link),
        1 => any::<bool>().prop_map(Step::Claim),
        1 => Just(Step::Healed),
        1 => Just(Step::Refuse),
    ]
}

/// A simulation run: a model of the kernel, with the state needed to check the invariants.
struct Simulation {
    holder: AddressHolder,
    now: Instant,
    /// Until when the kernel keeps the address by itself.
    expires_at: Option<Instant>,
    lease: Instant,
    probes: Vec<Instant>,
    /// Whether another node may have had the address since it was last put here.
    must_probe: bool,
    is_refusing: bool,
    has_ended: bool,
}

impl Simulation {
    fn send(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.holder.handle(self.now, event, &mut actions);
        self.perform(actions);
        assert!(
            self.holder.next_deadline().is_none_or(|due| due > self.now),
            "the timer would busy-loop: {:?}",
            self.holder
        );
        assert!(self.lease > self.now || self.expires_at.is_none(), "the address was kept after the lease expired");
    }

    fn perform(&mut self, actions: Vec<Action>) {
        assert!(!self.has_ended || actions.is_empty(), "{actions:?} after the end");
        for action in actions {
            match action {
                Action::Ask => self.probes.push(self.now),
                Action::Put { is_new, seconds } => {
                    let end = self.now + Duration::from_secs(seconds.expect("the lease has an end").into());
                    assert!(
                        seconds == Some(LIFETIME_SECONDS) && end <= self.lease,
                        "a dead host would keep the address too long"
                    );
                    if is_new || self.must_probe {
                        let has_probed =
                            self.probes.len() >= 3 && self.now.since(self.probes[2]) >= Duration::from_millis(100);
                        assert!(has_probed, "the address was added without a probe");
                    }
                    self.probes.clear();
                    self.must_probe = false;
                    let result = if self.is_refusing { Err("no room".to_owned()) } else { Ok(()) };
                    if result.is_ok() {
                        self.expires_at = Some(end);
                    }
                    self.send(Event::Put(result));
                }
                Action::Remove => self.expires_at = None,
                Action::Started(Err(_)) => self.has_ended = true,
                Action::Started(Ok(())) => assert!(self.expires_at.is_some(), "started without an address"),
                Action::Announce => assert!(self.expires_at.is_some(), "announced without an address"),
                Action::Warn(_) => {}
            }
        }
    }

    fn advance(&mut self, to: Instant, fires_timers: bool) {
        while let Some(due) = self.holder.next_deadline().filter(|due| fires_timers && *due <= to) {
            self.now = due.max(self.now);
            self.expire();
            self.send(Event::Timer);
        }
        self.now = to;
        self.expire();
        self.send(Event::Timer);
    }

    fn expire(&mut self) {
        self.expires_at = self.expires_at.filter(|end| *end > self.now);
        self.must_probe |= self.lease <= self.now;
    }
}

proptest! {
    #[test]
    fn no_address_outlives_its_lease(first in 0u64..3_000, steps in prop::collection::vec(step(), 1..80)) {
        let now = at(1_000);
        let lease = at(1_000 + first);
        let mut actions = Vec::new();
        let address = "2001:db8::10".parse().unwrap();
        let holder = AddressHolder::start(now, address, Lease::Until(lease), LinkState::Up, (true, false), &mut actions);
        let expires_at = None;
        let probes = Vec::new();
        let mut simulation =
            Simulation { holder, now, expires_at, lease, probes, must_probe: true, is_refusing: false, has_ended: false };
        simulation.perform(actions);
        for step in steps {
            match step {
                Step::Pass { milliseconds, fires_timers } => {
                    let to = simulation.now + Duration::from_millis(milliseconds);
                    simulation.advance(to, fires_timers);
                }
                Step::Sleep(milliseconds) => {
                    simulation.now = simulation.now + Duration::from_millis(milliseconds);
                    simulation.expire();
                    simulation.lease = simulation.lease.max(simulation.now + Duration::from_millis(3_000));
                    simulation.send(Event::Extended(simulation.lease));
                }
                Step::Lease(milliseconds) => {
                    // A manager's lease never gets shorter.
                    simulation.lease = simulation.lease.max(simulation.now + Duration::from_millis(milliseconds));
                    simulation.send(Event::Extended(simulation.lease));
                }
                Step::Link(link) => simulation.send(Event::Link(link)),
                Step::Claim(is_holder) => simulation.send(Event::Claimed(AddressClaim { by: OTHER, is_holder })),
                Step::Healed => simulation.send(Event::Healed),
                Step::Refuse => simulation.is_refusing = !simulation.is_refusing,
            }
        }
    }
}
