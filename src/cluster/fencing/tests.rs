//! Scripted and random tests of fencing, with devices that work, fail, hang or report false success.

use std::collections::BTreeMap;
use std::time::Duration;

use super::call::{FenceCall, FenceResult};
use super::delay::mix;
use super::device::{FenceDevice, FenceVerb};
use super::machine::{Action, Event, FenceRequest, Fencer, FencingSettings};
use super::metadata::FenceMetadata;
use super::metadata::tests::POWER;
use super::report::{Confirmation, ConfirmationSource, FenceReport};
use super::steps::FenceAction;
use crate::configuration::topology::FencingLevel;
use shimai_model::member::Incarnation;
use shimai_model::time::Instant;

/// The behaviour of a simulated device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behaviour {
    Works,
    Fails,
    /// Reports success without doing anything.
    FalseSuccess,
    /// Performs the action, but times out.
    Hangs,
    /// Fails every other call.
    Flaky,
}

const BEHAVIOURS: [Behaviour; 5] =
    [Behaviour::Works, Behaviour::Fails, Behaviour::FalseSuccess, Behaviour::Hangs, Behaviour::Flaky];

/// A simulation of devices that each control one power switch of the same node.
struct Simulation {
    now: Instant,
    fencer: Fencer,
    behaviours: BTreeMap<String, Behaviour>,
    /// Switches that are off.
    switched_off: Vec<String>,
    call_counts: BTreeMap<String, u32>,
    results: BTreeMap<(Instant, u64), FenceResult>,
    reports: Vec<FenceReport>,
    /// Every call, as `device verb`.
    calls: Vec<String>,
}

fn incarnation(counter: u64) -> Incarnation {
    Incarnation { counter, random: counter * 3 }
}

fn request(action: FenceAction) -> FenceRequest {
    FenceRequest {
        node: "n2".into(),
        incarnation: Some(incarnation(1)),
        action,
        by: "n1".into(),
        attributes: BTreeMap::new(),
        wait: Duration::ZERO,
        is_persistent: false,
        chance: 1,
    }
}

fn device(name: &str, options: &[(&str, &str)]) -> FenceDevice {
    let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    FenceDevice {
        metadata: FenceMetadata::parse(POWER).ok(),
        ..FenceDevice::read(name, "fence_ipmilan", &options).unwrap()
    }
}

impl Simulation {
    /// Creates the simulation. `levels` has the form `a+b,c`: `a` and `b` together, then `c`.
    fn new(devices: &[(&str, Behaviour)], levels: &str) -> Self {
        Self::with_options(devices, levels, &[("pcmk_host_list", "n2")])
    }

    fn with_options(devices: &[(&str, Behaviour)], levels: &str, options: &[(&str, &str)]) -> Self {
        let levels = levels.split(',').filter(|level| !level.is_empty()).enumerate().map(|(index, devices)| {
            FencingLevel::read(&(index + 1).to_string(), "n2", &[devices.replace('+', ",")]).unwrap()
        });
        let known = devices.iter().map(|(name, _)| device(name, options));
        let settings = FencingSettings {
            devices: known.collect(),
            levels: levels.collect(),
            rounds_max: 2,
            ..FencingSettings::default()
        };
        let mut simulation = Self {
            now: Instant::from_nanos(0),
            fencer: Fencer::default(),
            behaviours: devices.iter().map(|(name, behaviour)| ((*name).to_owned(), *behaviour)).collect(),
            switched_off: Vec::new(),
            call_counts: BTreeMap::new(),
            results: BTreeMap::new(),
            reports: Vec::new(),
            calls: Vec::new(),
        };
        simulation.send(Event::Configured(settings));
        simulation
    }

    fn send(&mut self, event: Event) {
        let mut actions = Vec::new();
        self.fencer.handle(self.now, event, &mut actions);
        self.fencer.check();
        for action in actions {
            match action {
                Action::Report(report) => self.on_report(report),
                Action::Run(call) => self.run(call),
            }
        }
    }

    /// Records a report, and asserts that the confirming devices have really cut the power.
    fn on_report(&mut self, report: FenceReport) {
        if let FenceReport::Confirmed(Confirmation { proof: ConfirmationSource::Devices(names), .. }) = &report {
            assert!(
                names.iter().all(|name| self.switched_off.contains(name)),
                "expected {names:?} to be off, but off are {:?}",
                self.switched_off
            );
        }
        self.reports.push(report);
    }

    fn run(&mut self, call: FenceCall) {
        let output = if call.verb == FenceVerb::List { "n2\n" } else { "" };
        let ended = |code| FenceResult::Ended { code, output: output.into(), errors: "it hurts".into() };
        let name = call.device.clone();
        self.calls.push(format!("{name} {}", call.verb));
        let count = self.call_counts.entry(name.clone()).or_default();
        *count += 1;
        let behaviour = match self.behaviours[&name] {
            Behaviour::Flaky if *count % 2 == 1 => Behaviour::Fails,
            Behaviour::Flaky => Behaviour::Works,
            behaviour => behaviour,
        };
        let is_off = self.switched_off.contains(&name);
        if behaviour == Behaviour::Works || behaviour == Behaviour::Hangs {
            match call.verb {
                FenceVerb::Off => self.switched_off.push(name.clone()),
                FenceVerb::On => self.switched_off.retain(|other| *other != name),
                _ => {}
            }
        }
        let result = match (behaviour, call.verb) {
            (Behaviour::Hangs, _) => FenceResult::TimedOut,
            (Behaviour::Fails, _) => ended(1),
            (_, FenceVerb::Status) => ended(if is_off { 2 } else { 0 }),
            _ => ended(0),
        };
        let took = if result == FenceResult::TimedOut { call.timeout } else { Duration::from_secs(1) };
        self.results.insert((self.now + took, call.ticket), result);
    }

    /// Lets time pass until nothing is left to do.
    fn settle(&mut self) {
        while self.advance(None) {}
    }

    /// Processes the next result or timer, unless it is after `until`. Returns false if there was none.
    fn advance(&mut self, until: Option<Instant>) -> bool {
        let result = self.results.first_key_value().map(|((at, ticket), _)| (*at, *ticket));
        let deadline = self.fencer.next_deadline();
        let Some(next) = result.map(|(at, _)| at).into_iter().chain(deadline).min() else { return false };
        if until.is_some_and(|until| next > until) {
            return false;
        }
        self.now = next.max(self.now);
        match result.filter(|(at, _)| *at <= self.now) {
            Some(key) => {
                let result = self.results.remove(&key).unwrap();
                self.send(Event::Ended { ticket: key.1, answer: result });
            }
            None => self.send(Event::Timer),
        }
        true
    }

    fn confirmations(&self) -> Vec<&Confirmation> {
        let confirmed = self.reports.iter().filter_map(|report| match report {
            FenceReport::Confirmed(confirmation) => Some(confirmation),
            _ => None,
        });
        confirmed.collect()
    }
}

/// Requests a reboot, and checks the agent calls and the last report.
fn check(devices: &[(&str, Behaviour)], levels: &str, calls: &str, last: &str) -> Simulation {
    let mut simulation = Simulation::new(devices, levels);
    simulation.send(Event::Requested(request(FenceAction::Reboot)));
    simulation.settle();
    assert_eq!(simulation.calls.join(", "), calls, "{devices:?} {levels}");
    let reports: Vec<String> = simulation.reports.iter().map(FenceReport::to_string).collect();
    assert!(reports.last().is_some_and(|report| report.contains(last)), "{reports:?}");
    assert_eq!(simulation.switched_off, Vec::<String>::new(), "all devices are on again");
    simulation
}

#[test]
fn reboot_is_confirmed_while_the_node_is_off_and_then_powers_it_on() {
    let simulation = check(&[("a", Behaviour::Works)], "", "a off, a status, a on", "n2 is fenced, confirmed by a");
    assert!(simulation.confirmations()[0].ends_the_run);
    let lines = simulation.fencer.history_lines(simulation.now).join("\n");
    assert_eq!(
        lines,
        "n2: reboot 3 s ago, requested by n1: fenced, confirmed by a (3.0 s)\n  level 1, a off: done (1.0 s)\n  \
         level 1, a status: done (1.0 s)\n  a on: done (1.0 s)"
    );
}

#[test]
fn two_power_supplies_are_off_together() {
    let a = ("a", Behaviour::Works);
    let b = ("b", Behaviour::Works);
    check(&[a, b], "a+b", "a off, a status, b off, b status, a on, b on", "confirmed by a and b");
}

#[test]
fn next_level_is_tried_after_a_failure_false_success_or_timeout() {
    let b = ("b", Behaviour::Works);
    check(&[("a", Behaviour::Fails), b], "a,b", "a off, a off, b off, b status, b on, a on, a on", "confirmed by b");
    check(&[("a", Behaviour::Hangs), b], "", "a off, b off, b status, b on, a on", "confirmed by b");
    check(&[("a", Behaviour::Flaky), b], "", "a off, a off, a status, a status, a on, a on", "confirmed by a");
    let simulation = check(
        &[("a", Behaviour::FalseSuccess), b],
        "a,b",
        "a off, a status, a status, b off, b status, b on, a on",
        "confirmed by b",
    );
    assert!(
        matches!(&simulation.reports[0], FenceReport::Lied { device, .. } if device == "a"),
        "{:?}",
        simulation.reports
    );
}

#[test]
fn all_levels_are_retried_up_to_the_limit() {
    let calls = "a off, a off, a off, a off";
    let simulation =
        check(&[("a", Behaviour::Fails)], "", calls, "attempt 2, the last one): level 1, a off: exit code 1: it hurts");
    assert_eq!(simulation.reports.len(), 2);
    let simulation = check(&[], "", "", "cannot be fenced (attempt 2, the last one): no device can fence it");
    assert!(simulation.confirmations().is_empty());
    check(&[], "ghost", "", "level 1, ghost: there is no such device");
}

#[test]
fn persistent_request_is_retried_until_it_succeeds() {
    let mut simulation = Simulation::new(&[("a", Behaviour::Fails)], "");
    simulation.send(Event::Requested(FenceRequest { is_persistent: true, ..request(FenceAction::Off) }));
    let hour = simulation.now + Duration::from_secs(3600);
    while simulation.advance(Some(hour)) {}
    assert!((60..120).contains(&simulation.reports.len()), "{}", simulation.reports.len());
    simulation.behaviours.insert("a".into(), Behaviour::Works);
    simulation.settle();
    assert_eq!(
        (simulation.confirmations().len(), &simulation.switched_off[..]),
        (1, &["a".to_owned()][..]),
        "it stays off"
    );
}

/// The peer is back, and the switch is repaired later.
#[test]
fn withdrawn_persistent_request_is_not_retried() {
    let mut simulation = Simulation::new(&[("a", Behaviour::Fails)], "");
    let request = FenceRequest { is_persistent: true, ..request(FenceAction::Off) };
    for event in [Event::Requested(request.clone()), Event::Withdrawn { node: request.node }] {
        simulation.send(event);
        let later = simulation.now + Duration::from_secs(600);
        while simulation.advance(Some(later)) {}
    }
    simulation.behaviours.insert("a".into(), Behaviour::Works);
    simulation.settle();
    assert!(simulation.switched_off.is_empty(), "{:?}", simulation.switched_off);
}

#[test]
fn concurrent_requests_for_one_node_are_merged() {
    let mut simulation = Simulation::new(&[("a", Behaviour::Works)], "");
    simulation.send(Event::Requested(request(FenceAction::Reboot)));
    simulation.send(Event::Requested(FenceRequest { by: "n3".into(), ..request(FenceAction::Reboot) }));
    simulation.send(Event::Requested(FenceRequest { by: "operator".into(), ..request(FenceAction::Off) }));
    simulation.settle();
    assert_eq!(simulation.calls.join(", "), "a off, a status", "the operator wants it off");
    assert_eq!(simulation.confirmations().len(), 1);
    assert_eq!(simulation.fencer.history().next().unwrap().by, ["n1", "n3", "operator"]);
}

#[test]
fn confirmation_is_removed_when_a_later_incarnation_is_seen() {
    let mut simulation = Simulation::new(&[("a", Behaviour::Works)], "");
    simulation.send(Event::Requested(request(FenceAction::Reboot)));
    simulation.settle();
    let contact = |counter| Event::Heard { node: "n2".into(), incarnation: incarnation(counter) };
    simulation.send(contact(1));
    assert!(simulation.fencer.confirmation("n2").is_some(), "a late message from the fenced incarnation is ignored");
    simulation.send(contact(2));
    assert_eq!(simulation.fencer.confirmation("n2"), None);
}

#[test]
fn a_node_that_has_started_again_is_not_confirmed() {
    let mut simulation = Simulation::new(&[("a", Behaviour::Works), ("b", Behaviour::Works)], "a+b");
    simulation.send(Event::Requested(request(FenceAction::Reboot)));
    simulation.advance(None);
    simulation.send(Event::Heard { node: "n2".into(), incarnation: incarnation(2) });
    simulation.settle();
    assert_eq!(simulation.reports.len(), 1);
    assert_eq!(simulation.reports[0].to_string(), "n2 is not fenced: its daemon has restarted (2-00000006)");
    assert_eq!((simulation.switched_off.len(), simulation.fencer.confirmation("n2")), (0, None));
}

#[test]
fn an_operator_types_the_name_of_a_node_that_is_off() {
    let mut simulation = Simulation::new(&[("a", Behaviour::Fails)], "");
    simulation.send(Event::Requested(FenceRequest { is_persistent: true, ..request(FenceAction::Reboot) }));
    let confirm = |typed: &str| Event::Acknowledged {
        node: "n2".into(),
        incarnation: Some(incarnation(9)),
        typed: typed.into(),
        by: "eve".into(),
    };
    simulation.send(confirm("n1"));
    assert!(simulation.reports.last().unwrap().to_string().contains("you typed \"n1\""));
    assert!(simulation.fencer.is_busy_with("n2"));
    simulation.send(confirm("n2"));
    let confirmation = simulation.fencer.confirmation("n2").unwrap();
    assert_eq!(
        (confirmation.incarnation, confirmation.ends_the_run),
        (Some(incarnation(1)), true),
        "the requested incarnation is confirmed as powered off"
    );
    assert_eq!(confirmation.proof, ConfirmationSource::Operator("eve".into()));
    simulation.settle();
    assert_eq!(simulation.confirmations().len(), 1, "a late result from the device is ignored");
}

#[test]
fn request_can_be_withdrawn_only_before_a_device_acts() {
    let mut simulation = Simulation::new(&[("a", Behaviour::Works)], "");
    let wait = Duration::from_secs(10);
    simulation.send(Event::Requested(FenceRequest { wait, ..request(FenceAction::Reboot) }));
    simulation.send(Event::Withdrawn { node: "n2".into() });
    simulation.settle();
    assert_eq!(simulation.calls, Vec::<String>::new());
    simulation.send(Event::Requested(FenceRequest { wait, ..request(FenceAction::Reboot) }));
    let begun = simulation.now;
    simulation.advance(None);
    assert_eq!((simulation.now, simulation.calls.len()), (begun + wait, 1));
    simulation.send(Event::Withdrawn { node: "n2".into() });
    assert!(simulation.reports.last().unwrap().to_string().contains("already fencing"));
    simulation.settle();
    assert_eq!(simulation.confirmations().len(), 1);
}

#[test]
fn second_ranked_node_waits_after_an_unreachable_device_replies() {
    let second_ranked = |behaviour| {
        let mut simulation = Simulation::new(&[("a", behaviour)], "");
        simulation.fencer.set_race_delay(Duration::from_secs(5));
        simulation.send(Event::Requested(FenceRequest { is_persistent: true, ..request(FenceAction::Off) }));
        simulation
    };
    let mut simulation = second_ranked(Behaviour::Works);
    simulation.settle();
    assert_eq!(simulation.calls, ["a status", "a off", "a status"]);
    assert_eq!(simulation.confirmations().len(), 1);
    assert_eq!(simulation.now, Instant::from_nanos(0) + Duration::from_secs(5), "three calls, and a wait of 2 s");

    let mut simulation = second_ranked(Behaviour::Hangs);
    simulation.behaviours.insert("a".into(), Behaviour::Works);
    // The first query times out, the backoff ends, and the device replies to the second query.
    (0..3).for_each(|_| assert!(simulation.advance(None)));
    assert_eq!(simulation.fencer.next_deadline(), Some(simulation.now + Duration::from_secs(5)));
    simulation.send(Event::Withdrawn { node: "n2".into() });
    simulation.settle();
    assert_eq!(simulation.calls, ["a status", "a status"], "the peer has returned, so it keeps its power");
}

#[test]
fn devices_are_queried_for_their_target_nodes() {
    let mut simulation =
        Simulation::new(&[("a", Behaviour::Works), ("b", Behaviour::Works), ("c", Behaviour::Works)], "");
    let devices =
        vec![device("a", &[]), device("b", &[("pcmk_host_check", "status")]), device("c", &[("pcmk_host_list", "n3")])];
    let settings = FencingSettings { devices, ..FencingSettings::default() };
    simulation.send(Event::Configured(settings));
    simulation.results.clear();
    let result = |ticket, output: &str| Event::Ended {
        ticket,
        answer: FenceResult::Ended { code: 0, output: output.into(), errors: String::new() },
    };
    simulation.send(result(1, "1,n1\n"));
    simulation.send(Event::Requested(request(FenceAction::Off)));
    simulation.settle();
    assert_eq!(
        simulation.calls.join(", "),
        "a list, a list, b status, a off, a status",
        "the device now lists the node"
    );
    let listed = simulation.fencer.device_lines();
    assert!(listed[0].starts_with("a (fence_ipmilan): n2;"), "{listed:?}");
}

#[test]
fn a_device_does_one_thing_at_a_time() {
    let mut simulation = Simulation::new(&[("a", Behaviour::Works)], "");
    let devices = vec![device("a", &[("pcmk_host_check", "none")])];
    simulation.send(Event::Configured(FencingSettings { devices, ..FencingSettings::default() }));
    simulation.send(Event::Requested(request(FenceAction::Off)));
    simulation.send(Event::Requested(FenceRequest { node: "n3".into(), ..request(FenceAction::Off) }));
    assert_eq!(simulation.calls.len(), 1);
    simulation.settle();
    assert_eq!(simulation.confirmations().len(), 2);
}

/// With random devices and requests, a confirmed node is really off, and every operation ends.
#[test]
fn no_node_that_runs_is_ever_confirmed() {
    for seed in 0..3000_u64 {
        let chance = |salt: u64, limit: u64| mix(seed.wrapping_mul(1000) + salt) % limit;
        let behaviour = |salt| BEHAVIOURS[chance(salt, 5) as usize];
        let levels = ["", "a,b", "a+b", "a+b,c", "c,a+b", "b,ghost,c"][chance(1, 6) as usize];
        let check = ["static-list", "dynamic-list", "status", "none"][chance(5, 4) as usize];
        let options = [("pcmk_host_list", "n2"), ("pcmk_host_check", check), ("pcmk_delay_max", "3s")];
        let devices = [("a", behaviour(2)), ("b", behaviour(3)), ("c", behaviour(4))];
        let mut simulation = Simulation::with_options(&devices, levels, &options);
        let mut latest = 1;
        for salt in 0..12 {
            let salt = 10 + salt * 10;
            let action = if chance(salt, 3) == 0 { FenceAction::Off } else { FenceAction::Reboot };
            match chance(salt + 1, 8) {
                0..=2 => simulation.send(Event::Requested(FenceRequest {
                    incarnation: Some(incarnation(latest)),
                    chance: seed,
                    ..request(action)
                })),
                3 => simulation.send(Event::Withdrawn { node: "n2".into() }),
                4 => {
                    latest += 1;
                    simulation.send(Event::Heard { node: "n2".into(), incarnation: incarnation(latest) });
                    assert_eq!(simulation.fencer.confirmation("n2"), None);
                }
                _ => {}
            }
            for _ in 0..chance(salt + 2, 6) {
                simulation.advance(None);
            }
        }
        simulation.settle();
        assert!(!simulation.fencer.is_busy_with("n2"), "seed {seed}");
    }
}
