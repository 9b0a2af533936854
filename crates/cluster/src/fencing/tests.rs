//! Scripted and random tests of fencing, with devices that work, fail, hang or report false success.

use std::collections::BTreeMap;
use std::time::Duration;

use super::call::{Answer, Call};
use super::delay::mix;
use super::device::{Device, Verb};
use super::machine::{Action, Event, Fencing, Request, Setup};
use super::metadata::Metadata;
use super::metadata::tests::POWER;
use super::report::{Confirmation, Proof, Report};
use super::steps::Wish;
use super::topology::Level;
use crate::state::Incarnation;
use shimai_model::time::Instant;

/// The behaviour of a simulated device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Manner {
    Works,
    Fails,
    /// Reports success without doing anything.
    Lies,
    /// Performs the action, but times out.
    Hangs,
    /// Fails every other call.
    Stutters,
}

const MANNERS: [Manner; 5] = [Manner::Works, Manner::Fails, Manner::Lies, Manner::Hangs, Manner::Stutters];

/// A simulation of devices that each control one power switch of the same node.
struct World {
    now: Instant,
    fencing: Fencing,
    manners: BTreeMap<String, Manner>,
    /// Switches that are off.
    cut: Vec<String>,
    asked: BTreeMap<String, u32>,
    answers: BTreeMap<(Instant, u64), Answer>,
    reports: Vec<Report>,
    /// Every call, as `device verb`.
    calls: Vec<String>,
}

fn start(counter: u64) -> Incarnation {
    Incarnation { counter, random: counter * 3 }
}

fn request(wish: Wish) -> Request {
    Request {
        node: "n2".into(),
        incarnation: Some(start(1)),
        wish,
        by: "n1".into(),
        attributes: BTreeMap::new(),
        wait: Duration::ZERO,
        is_persistent: false,
        chance: 1,
    }
}

fn device(name: &str, options: &[(&str, &str)]) -> Device {
    let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Device { metadata: Metadata::parse(POWER).ok(), ..Device::read(name, "fence_ipmilan", &options).unwrap() }
}

impl World {
    /// Creates the simulation. `levels` has the form `a+b,c`: `a` and `b` together, then `c`.
    fn new(devices: &[(&str, Manner)], levels: &str) -> Self {
        Self::with_options(devices, levels, &[("pcmk_host_list", "n2")])
    }

    fn with_options(devices: &[(&str, Manner)], levels: &str, options: &[(&str, &str)]) -> Self {
        let levels =
            levels.split(',').filter(|level| !level.is_empty()).enumerate().map(|(index, devices)| {
                Level::read(&(index + 1).to_string(), "n2", &[devices.replace('+', ",")]).unwrap()
            });
        let known = devices.iter().map(|(name, _)| device(name, options));
        let setup = Setup { devices: known.collect(), levels: levels.collect(), rounds_max: 2, ..Setup::default() };
        let mut world = Self {
            now: Instant::from_nanos(0),
            fencing: Fencing::default(),
            manners: devices.iter().map(|(name, manner)| ((*name).to_owned(), *manner)).collect(),
            cut: Vec::new(),
            asked: BTreeMap::new(),
            answers: BTreeMap::new(),
            reports: Vec::new(),
            calls: Vec::new(),
        };
        world.tell(Event::Configured(setup));
        world
    }

    fn tell(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.fencing.handle(self.now, event, &mut actions);
        self.fencing.check();
        for action in actions {
            match action {
                Action::Report(report) => self.hear(report),
                Action::Run(call) => self.run(call),
            }
        }
    }

    /// Records a report, and asserts that the confirming devices have really cut the power.
    fn hear(&mut self, report: Report) {
        if let Report::Confirmed(Confirmation { proof: Proof::Devices(names), .. }) = &report {
            assert!(names.iter().all(|name| self.cut.contains(name)), "{names:?}, and off are {:?}", self.cut);
        }
        self.reports.push(report);
    }

    fn run(&mut self, call: Call) {
        let output = if call.verb == Verb::List { "n2\n" } else { "" };
        let ended = |code| Answer::Ended { code, output: output.into(), errors: "it hurts".into() };
        let name = call.device.clone();
        self.calls.push(format!("{name} {}", call.verb));
        let asked = self.asked.entry(name.clone()).or_default();
        *asked += 1;
        let manner = match self.manners[&name] {
            Manner::Stutters if *asked % 2 == 1 => Manner::Fails,
            Manner::Stutters => Manner::Works,
            manner => manner,
        };
        let is_cut = self.cut.contains(&name);
        if manner == Manner::Works || manner == Manner::Hangs {
            match call.verb {
                Verb::Off => self.cut.push(name.clone()),
                Verb::On => self.cut.retain(|other| *other != name),
                _ => {}
            }
        }
        let answer = match (manner, call.verb) {
            (Manner::Hangs, _) => Answer::TimedOut,
            (Manner::Fails, _) => ended(1),
            (_, Verb::Status) => ended(if is_cut { 2 } else { 0 }),
            _ => ended(0),
        };
        let took = if answer == Answer::TimedOut { call.timeout } else { Duration::from_secs(1) };
        self.answers.insert((self.now + took, call.ticket), answer);
    }

    /// Lets time pass until nothing is left to do.
    fn settle(&mut self) {
        while self.pass(None) {}
    }

    /// Processes the next result or timer, unless it is after `until`. Returns false if there was none.
    fn pass(&mut self, until: Option<Instant>) -> bool {
        let answer = self.answers.first_key_value().map(|((at, ticket), _)| (*at, *ticket));
        let deadline = self.fencing.next_deadline();
        let Some(next) = answer.map(|(at, _)| at).into_iter().chain(deadline).min() else { return false };
        if until.is_some_and(|until| next > until) {
            return false;
        }
        self.now = next.max(self.now);
        match answer.filter(|(at, _)| *at <= self.now) {
            Some(key) => {
                let answer = self.answers.remove(&key).unwrap();
                self.tell(Event::Ended { ticket: key.1, answer });
            }
            None => self.tell(Event::Timer),
        }
        true
    }

    fn confirmations(&self) -> Vec<&Confirmation> {
        let confirmed = self.reports.iter().filter_map(|report| match report {
            Report::Confirmed(confirmation) => Some(confirmation),
            _ => None,
        });
        confirmed.collect()
    }
}

/// Requests a reboot, and checks the agent calls and the last report.
fn check(devices: &[(&str, Manner)], levels: &str, calls: &str, last: &str) -> World {
    let mut world = World::new(devices, levels);
    world.tell(Event::Requested(request(Wish::Reboot)));
    world.settle();
    assert_eq!(world.calls.join(", "), calls, "{devices:?} {levels}");
    let reports: Vec<String> = world.reports.iter().map(Report::to_string).collect();
    assert!(reports.last().is_some_and(|report| report.contains(last)), "{reports:?}");
    assert_eq!(world.cut, Vec::<String>::new(), "all is on again");
    world
}

#[test]
fn reboot_is_confirmed_while_the_node_is_off_and_then_powers_it_on() {
    let world = check(&[("a", Manner::Works)], "", "a off, a status, a on", "n2 is fenced, confirmed by a");
    assert!(world.confirmations()[0].ends_the_run);
    let lines = world.fencing.history_lines(world.now).join("\n");
    assert_eq!(
        lines,
        "n2: reboot 3 s ago, requested by n1: fenced, confirmed by a (3.0 s)\n  level 1, a off: done (1.0 s)\n  \
         level 1, a status: done (1.0 s)\n  a on: done (1.0 s)"
    );
}

#[test]
fn two_power_supplies_are_off_together() {
    let (a, b) = (("a", Manner::Works), ("b", Manner::Works));
    check(&[a, b], "a+b", "a off, a status, b off, b status, a on, b on", "confirmed by a and b");
}

#[test]
fn next_level_is_tried_after_a_failure_false_success_or_timeout() {
    let b = ("b", Manner::Works);
    check(&[("a", Manner::Fails), b], "a,b", "a off, a off, b off, b status, b on, a on, a on", "confirmed by b");
    check(&[("a", Manner::Hangs), b], "", "a off, b off, b status, b on, a on", "confirmed by b");
    check(&[("a", Manner::Stutters), b], "", "a off, a off, a status, a status, a on, a on", "confirmed by a");
    let world = check(
        &[("a", Manner::Lies), b],
        "a,b",
        "a off, a status, a status, b off, b status, b on, a on",
        "confirmed by b",
    );
    assert!(matches!(&world.reports[0], Report::Lied { device, .. } if device == "a"), "{:?}", world.reports);
}

#[test]
fn all_levels_are_retried_up_to_the_limit() {
    let calls = "a off, a off, a off, a off";
    let world =
        check(&[("a", Manner::Fails)], "", calls, "attempt 2, the last one): level 1, a off: exit code 1: it hurts");
    assert_eq!(world.reports.len(), 2);
    let world = check(&[], "", "", "cannot be fenced (attempt 2, the last one): no device can fence it");
    assert!(world.confirmations().is_empty());
    check(&[], "ghost", "", "level 1, ghost: there is no such device");
}

#[test]
fn persistent_request_is_retried_until_it_succeeds() {
    let mut world = World::new(&[("a", Manner::Fails)], "");
    world.tell(Event::Requested(Request { is_persistent: true, ..request(Wish::Off) }));
    let hour = world.now + Duration::from_secs(3600);
    while world.pass(Some(hour)) {}
    assert!((60..120).contains(&world.reports.len()), "{}", world.reports.len());
    world.manners.insert("a".into(), Manner::Works);
    world.settle();
    assert_eq!((world.confirmations().len(), &world.cut[..]), (1, &["a".to_owned()][..]), "it stays off");
}

/// The peer is back, and the switch is repaired later.
#[test]
fn withdrawn_persistent_request_is_not_retried() {
    let mut world = World::new(&[("a", Manner::Fails)], "");
    let request = Request { is_persistent: true, ..request(Wish::Off) };
    for event in [Event::Requested(request.clone()), Event::Withdrawn { node: request.node }] {
        world.tell(event);
        let later = world.now + Duration::from_secs(600);
        while world.pass(Some(later)) {}
    }
    world.manners.insert("a".into(), Manner::Works);
    world.settle();
    assert!(world.cut.is_empty(), "{:?}", world.cut);
}

#[test]
fn concurrent_requests_for_one_node_are_merged() {
    let mut world = World::new(&[("a", Manner::Works)], "");
    world.tell(Event::Requested(request(Wish::Reboot)));
    world.tell(Event::Requested(Request { by: "n3".into(), ..request(Wish::Reboot) }));
    world.tell(Event::Requested(Request { by: "operator".into(), ..request(Wish::Off) }));
    world.settle();
    assert_eq!(world.calls.join(", "), "a off, a status", "the operator wants it off");
    assert_eq!(world.confirmations().len(), 1);
    assert_eq!(world.fencing.history().next().unwrap().by, ["n1", "n3", "operator"]);
}

#[test]
fn confirmation_is_removed_when_a_later_incarnation_is_seen() {
    let mut world = World::new(&[("a", Manner::Works)], "");
    world.tell(Event::Requested(request(Wish::Reboot)));
    world.settle();
    let heard = |counter| Event::Heard { node: "n2".into(), incarnation: start(counter) };
    world.tell(heard(1));
    assert!(world.fencing.confirmation("n2").is_some(), "a late word of the one that was ended");
    world.tell(heard(2));
    assert_eq!(world.fencing.confirmation("n2"), None);
}

#[test]
fn a_node_that_has_started_again_is_not_confirmed() {
    let mut world = World::new(&[("a", Manner::Works), ("b", Manner::Works)], "a+b");
    world.tell(Event::Requested(request(Wish::Reboot)));
    world.pass(None);
    world.tell(Event::Heard { node: "n2".into(), incarnation: start(2) });
    world.settle();
    assert_eq!(world.reports.len(), 1);
    assert_eq!(world.reports[0].to_string(), "n2 is not fenced: its daemon has restarted (2-00000006)");
    assert_eq!((world.cut.len(), world.fencing.confirmation("n2")), (0, None));
}

#[test]
fn an_operator_types_the_name_of_a_node_that_is_off() {
    let mut world = World::new(&[("a", Manner::Fails)], "");
    world.tell(Event::Requested(Request { is_persistent: true, ..request(Wish::Reboot) }));
    let confirm = |typed: &str| Event::Acknowledged {
        node: "n2".into(),
        incarnation: Some(start(9)),
        typed: typed.into(),
        by: "eve".into(),
    };
    world.tell(confirm("n1"));
    assert!(world.reports.last().unwrap().to_string().contains("you typed \"n1\""));
    assert!(world.fencing.is_busy_with("n2"));
    world.tell(confirm("n2"));
    let confirmation = world.fencing.confirmation("n2").unwrap();
    assert_eq!((confirmation.incarnation, confirmation.ends_the_run), (Some(start(1)), true), "what was asked for");
    assert_eq!(confirmation.proof, Proof::Operator("eve".into()));
    world.settle();
    assert_eq!(world.confirmations().len(), 1, "what the device answers later is not heard");
}

#[test]
fn request_can_be_withdrawn_only_before_a_device_acts() {
    let mut world = World::new(&[("a", Manner::Works)], "");
    let wait = Duration::from_secs(10);
    world.tell(Event::Requested(Request { wait, ..request(Wish::Reboot) }));
    world.tell(Event::Withdrawn { node: "n2".into() });
    world.settle();
    assert_eq!(world.calls, Vec::<String>::new());
    world.tell(Event::Requested(Request { wait, ..request(Wish::Reboot) }));
    let begun = world.now;
    world.pass(None);
    assert_eq!((world.now, world.calls.len()), (begun + wait, 1));
    world.tell(Event::Withdrawn { node: "n2".into() });
    assert!(world.reports.last().unwrap().to_string().contains("already fencing"));
    world.settle();
    assert_eq!(world.confirmations().len(), 1);
}

#[test]
fn devices_are_queried_for_their_target_nodes() {
    let mut world = World::new(&[("a", Manner::Works), ("b", Manner::Works), ("c", Manner::Works)], "");
    let devices =
        vec![device("a", &[]), device("b", &[("pcmk_host_check", "status")]), device("c", &[("pcmk_host_list", "n3")])];
    let setup = Setup { devices, ..Setup::default() };
    world.tell(Event::Configured(setup));
    world.answers.clear();
    let answer = |ticket, output: &str| Event::Ended {
        ticket,
        answer: Answer::Ended { code: 0, output: output.into(), errors: String::new() },
    };
    world.tell(answer(1, "1,n1\n"));
    world.tell(Event::Requested(request(Wish::Off)));
    world.settle();
    assert_eq!(world.calls.join(", "), "a list, a list, b status, a off, a status", "it is on its list by now");
    let listed = world.fencing.device_lines();
    assert!(listed[0].starts_with("a (fence_ipmilan): n2;"), "{listed:?}");
}

#[test]
fn a_device_does_one_thing_at_a_time() {
    let mut world = World::new(&[("a", Manner::Works)], "");
    let devices = vec![device("a", &[("pcmk_host_check", "none")])];
    world.tell(Event::Configured(Setup { devices, ..Setup::default() }));
    world.tell(Event::Requested(request(Wish::Off)));
    world.tell(Event::Requested(Request { node: "n3".into(), ..request(Wish::Off) }));
    assert_eq!(world.calls.len(), 1);
    world.settle();
    assert_eq!(world.confirmations().len(), 2);
}

/// With random devices and requests, a confirmed node is really off, and every operation ends.
#[test]
fn no_node_that_runs_is_ever_confirmed() {
    for seed in 0..3000_u64 {
        let chance = |salt: u64, limit: u64| mix(seed.wrapping_mul(1000) + salt) % limit;
        let manner = |salt| MANNERS[chance(salt, 5) as usize];
        let levels = ["", "a,b", "a+b", "a+b,c", "c,a+b", "b,ghost,c"][chance(1, 6) as usize];
        let check = ["static-list", "dynamic-list", "status", "none"][chance(5, 4) as usize];
        let options = [("pcmk_host_list", "n2"), ("pcmk_host_check", check), ("pcmk_delay_max", "3s")];
        let devices = [("a", manner(2)), ("b", manner(3)), ("c", manner(4))];
        let mut world = World::with_options(&devices, levels, &options);
        let mut latest = 1;
        for salt in 0..12 {
            let salt = 10 + salt * 10;
            let wish = if chance(salt, 3) == 0 { Wish::Off } else { Wish::Reboot };
            match chance(salt + 1, 8) {
                0..=2 => world.tell(Event::Requested(Request {
                    incarnation: Some(start(latest)),
                    chance: seed,
                    ..request(wish)
                })),
                3 => world.tell(Event::Withdrawn { node: "n2".into() }),
                4 => {
                    latest += 1;
                    world.tell(Event::Heard { node: "n2".into(), incarnation: start(latest) });
                    assert_eq!(world.fencing.confirmation("n2"), None);
                }
                _ => {}
            }
            for _ in 0..chance(salt + 2, 6) {
                world.pass(None);
            }
        }
        world.settle();
        assert!(!world.fencing.is_busy_with("n2"), "seed {seed}");
    }
}
