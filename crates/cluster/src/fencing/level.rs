//! Runs the fencing levels for a node: selects devices, fences, verifies the result, and falls back to the next level.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::call::{Answer, Call, Power, Purpose};
use super::case::{Doing, Progress, Stage};
use super::delay::mix;
use super::device::{Device, Verb};
use super::hosts::HostCheck;
use super::machine::{Action, Fencing};
use super::report::{Confirmation, End, Failure, Outcome, Proof, Report, Try};
use super::steps::{Task, Wish, plan, returns};
use super::topology::levels_of;
use shimai_model::time::Instant;

/// The delay before the power state is checked again, because a device may be slow to report a change.
const SECOND_LOOK: Duration = Duration::from_secs(1);

/// The longest pause before all levels are retried.
const PAUSE_MAX: Duration = Duration::from_secs(60);

impl Fencing {
    /// Starts a pass through all levels, from the first.
    pub(super) fn begin_round(&mut self, now: Instant, node: &str, actions: &mut Vec<Action>) {
        let Some(case) = self.cases.get_mut(node) else { return };
        case.begin_round();
        let is_told = !levels_of(&self.setup.levels, node, &case.request.attributes).is_empty();
        let open = if is_told { BTreeSet::new() } else { self.ask_about(node) };
        let is_known = open.is_empty();
        self.enter(node, Stage::Asking { open, known: BTreeSet::new() });
        if is_known {
            self.begin_levels(now, node, actions);
        }
    }

    /// Handles a device's reply about whether it can fence the node.
    pub(super) fn on_known(
        &mut self,
        now: Instant,
        node: &str,
        call: &Call,
        answer: &Answer,
        actions: &mut Vec<Action>,
    ) {
        let Some(Stage::Asking { open, known }) = self.cases.get_mut(node).map(|case| &mut case.stage) else { return };
        if open.remove(&call.ticket) {
            if call.verb == Verb::Status && answer.power().is_some() {
                known.insert(call.device.clone());
            }
            if open.is_empty() {
                self.begin_levels(now, node, actions);
            }
        }
    }

    /// The devices that fence a node, level by level. Without a topology, each capable device is one level. `known` has
    /// the devices that reported the node's status.
    pub(super) fn ways(
        &self,
        node: &str,
        attributes: &BTreeMap<String, String>,
        known: &BTreeSet<String>,
    ) -> Vec<Vec<String>> {
        let levels = levels_of(&self.setup.levels, node, attributes);
        if !levels.is_empty() {
            return levels.into_iter().map(|level| level.devices.clone()).collect();
        }
        self.able(node, known).map(|device| vec![device.name.clone()]).collect()
    }

    fn able<'a>(&'a self, node: &'a str, known: &'a BTreeSet<String>) -> impl Iterator<Item = &'a Device> {
        self.setup.devices.iter().filter(move |device| match device.host_check() {
            HostCheck::StaticList => device.hosts.names(node),
            HostCheck::DynamicList => {
                self.listings.get(&device.name).is_some_and(|listing| device.hosts.is_listed(node, listing))
            }
            HostCheck::Status => known.contains(&device.name),
            HostCheck::None => true,
        })
    }

    fn begin_levels(&mut self, now: Instant, node: &str, actions: &mut Vec<Action>) {
        let Some(case) = self.cases.get(node) else { return };
        let Stage::Asking { known, .. } = &case.stage else { return };
        let levels = self.ways(node, &case.request.attributes, known);
        self.begin_level(now, node, levels, 0, actions);
    }

    fn begin_level(
        &mut self,
        now: Instant,
        node: &str,
        levels: Vec<Vec<String>>,
        index: usize,
        actions: &mut Vec<Action>,
    ) {
        let Some(case) = self.cases.get(node) else { return };
        let Some(names) = levels.get(index) else { return self.end_round(now, node, levels.is_empty(), actions) };
        let wish = case.request.wish;
        let mut devices = Vec::new();
        for name in names {
            let why = match self.device(name) {
                None => "there is no such device",
                Some(device) if device.metadata.is_none() => "its agent did not return its meta-data",
                Some(device) if device.lacks_unfencing() => "it needs provides=unfencing",
                Some(device) => {
                    devices.push(device);
                    continue;
                }
            };
            let (device, outcome) = (name.clone(), Outcome::Unusable(why));
            self.note(node, Try { level: index + 1, device, verb: wish.verb(), outcome, took: Duration::ZERO });
            return self.begin_level(now, node, levels, index + 1, actions);
        }
        let progress = Progress {
            steps: plan(&devices, wish),
            levels,
            index,
            doing: Doing::Waiting { until: now },
            tries_left: 0,
            time_left: Duration::ZERO,
            ends_the_run: false,
        };
        self.enter(node, Stage::Level(progress));
        self.begin_step(now, node, actions);
    }

    /// Starts the next remaining step after its delay, or completes the level.
    fn begin_step(&mut self, now: Instant, node: &str, actions: &mut Vec<Action>) {
        let Some(case) = self.cases.get_mut(node) else { return };
        let Stage::Level(progress) = &mut case.stage else { return };
        let Some(step) = progress.steps.front() else { return self.end_level(now, node, actions) };
        let mut delay = Duration::ZERO;
        if let Some(device) = self.setup.devices.iter().find(|device| device.name == step.device) {
            let verb = step.task.verb();
            progress.tries_left = device.tries(verb);
            progress.time_left = device.timeout(verb, self.setup.timeout);
            if let Task::Shoot(_) = step.task {
                let chance = case.request.chance.wrapping_add(mix(u64::from(case.round)));
                delay = device.delays.before(node, chance);
                delay += if case.has_shot { Duration::ZERO } else { case.request.wait };
            }
        }
        match delay.is_zero() {
            true => self.go_on(now, node, actions),
            false => progress.doing = Doing::Waiting { until: now + delay },
        }
    }

    /// Queues the agent call for the current step.
    pub(super) fn go_on(&mut self, now: Instant, node: &str, actions: &mut Vec<Action>) {
        let Some(case) = self.cases.get_mut(node) else { return };
        let Stage::Level(progress) = &mut case.stage else { return };
        let step = progress.steps.front().expect("who waits has something to do");
        // The configuration may have changed during the delay.
        let Some(device) = self.setup.devices.iter().find(|device| device.name == step.device) else {
            let outcome = Outcome::Unusable("the device was deleted");
            return self.fail_level(now, node, outcome, Duration::ZERO, actions);
        };
        let (verb, purpose) = (step.task.verb(), Purpose::Step(node.to_owned()));
        let listing = self.listings.get(&device.name);
        progress.tries_left = progress.tries_left.saturating_sub(1);
        let ticket = self.calls.add(device, verb, Some(node), listing, progress.time_left, purpose);
        progress.doing = Doing::Running { ticket };
        if let Task::Shoot(_) = step.task {
            case.has_shot = true;
            // Do this even if the call fails: it may have partly succeeded, and `on` is harmless.
            if returns(device, case.request.wish, verb) && !case.cut.contains(&device.name) {
                case.cut.push(device.name.clone());
            }
        }
    }

    /// Handles the result of a step's agent call.
    pub(super) fn on_step_ended(
        &mut self,
        now: Instant,
        node: &str,
        call: &Call,
        answer: Answer,
        took: Duration,
        actions: &mut Vec<Action>,
    ) {
        let Some(case) = self.cases.get_mut(node).filter(|case| case.tickets().any(|ticket| ticket == call.ticket))
        else {
            return;
        };
        let Stage::Level(progress) = &mut case.stage else { return self.on_returned(now, node, call, answer, took) };
        let step = progress.steps.front().expect("who waits for an answer has asked something").clone();
        let is_timed_out = answer == Answer::TimedOut;
        let outcome = judge(step.task, answer);
        progress.time_left = progress.time_left.saturating_sub(took);
        if outcome == Outcome::Done {
            progress.steps.pop_front();
            let is_power = self.setup.devices.iter().any(|device| device.name == step.device && device.ends_the_run());
            progress.ends_the_run |= is_power && step.task == Task::Verify { is_off: true };
            let level = progress.index + 1;
            case.note(Try { level, device: step.device, verb: call.verb, outcome, took });
            return self.begin_step(now, node, actions);
        }
        if progress.tries_left == 0 || progress.time_left.is_zero() || is_timed_out {
            return self.fail_level(now, node, outcome, took, actions);
        }
        match step.task {
            Task::Verify { .. } => progress.doing = Doing::Waiting { until: now + SECOND_LOOK },
            _ => self.go_on(now, node, actions),
        }
    }

    /// Fails the current step and its level, and starts the next level.
    fn fail_level(&mut self, now: Instant, node: &str, outcome: Outcome, took: Duration, actions: &mut Vec<Action>) {
        let Some(case) = self.cases.get_mut(node) else { return };
        let Stage::Level(progress) = &mut case.stage else { return };
        let (levels, index) = (std::mem::take(&mut progress.levels), progress.index);
        let Some(step) = progress.steps.pop_front() else { return };
        if outcome == Outcome::Lied {
            let (device, node) = (step.device.clone(), node.to_owned());
            actions.push(Action::Report(Report::Lied { device, node }));
        }
        case.note(Try { level: index + 1, device: step.device, verb: step.task.verb(), outcome, took });
        self.begin_level(now, node, levels, index + 1, actions);
    }

    /// Confirms the fencing after all devices of a level have succeeded.
    fn end_level(&mut self, now: Instant, node: &str, actions: &mut Vec<Action>) {
        let Some(case) = self.cases.get_mut(node) else { return };
        let Stage::Level(progress) = &mut case.stage else { return };
        let proof = Proof::Devices(progress.levels.swap_remove(progress.index));
        let (incarnation, asked, ends_the_run) = (case.request.incarnation, case.begun, progress.ends_the_run);
        case.end = Some(End::Confirmed(proof.clone()));
        self.confirm(Confirmation { node: node.to_owned(), incarnation, ends_the_run, proof, asked }, actions);
        self.begin_return(now, node);
    }

    /// Reports that all levels have failed, then schedules a retry or gives up.
    fn end_round(&mut self, now: Instant, node: &str, has_no_device: bool, actions: &mut Vec<Action>) {
        let Some(case) = self.cases.get_mut(node) else { return };
        if has_no_device {
            let (device, outcome) = (String::new(), Outcome::Unusable("no device can fence it"));
            case.note(Try { level: 0, device, verb: case.request.wish.verb(), outcome, took: Duration::ZERO });
        }
        let is_final = case.is_withdrawn || !case.request.is_persistent && case.round >= self.setup.rounds_max;
        let (incarnation, rounds, tries) = (case.request.incarnation, case.round, case.tries_of_round());
        let failure = Failure { node: node.to_owned(), incarnation, rounds, is_final, tries };
        actions.push(Action::Report(Report::Failed(failure)));
        if is_final {
            return self.close(now, node, Some(End::Failed));
        }
        let pause = Duration::from_secs(1 << (rounds - 1).min(6)).min(PAUSE_MAX);
        self.enter(node, Stage::Resting { until: now + pause });
    }

    /// Switches the node on again after an `off` that was part of a reboot. A failure here does not change the outcome.
    pub(super) fn begin_return(&mut self, now: Instant, node: &str) {
        let Some(case) = self.cases.get_mut(node) else { return };
        // Wait for a running call, so that `on` comes last.
        let ticket = match &case.stage {
            Stage::Level(Progress { doing: Doing::Running { ticket }, .. }) if self.calls.is_open(*ticket) => {
                Some(*ticket)
            }
            _ => None,
        };
        let mut cut = std::mem::take(&mut case.cut);
        if let Some(End::Confirmed(Proof::Devices(names))) = &case.end {
            // The devices that succeeded go first, because they are keeping the node off.
            cut.sort_by_key(|name| !names.contains(name));
        }
        // Each device is listed once per allowed attempt.
        let mut rest = VecDeque::new();
        for name in cut.into_iter().filter(|_| case.request.wish == Wish::Reboot) {
            let device = self.setup.devices.iter().find(|device| device.name == name);
            let tries = device.map_or(0, |device| device.tries(Verb::On));
            rest.extend((0..tries).map(|_| name.clone()));
        }
        case.stage = Stage::Returning { rest, ticket };
        if ticket.is_none() {
            self.return_next(now, node);
        }
    }

    fn return_next(&mut self, now: Instant, node: &str) {
        let Some(Stage::Returning { rest, ticket }) = self.cases.get_mut(node).map(|case| &mut case.stage) else {
            return;
        };
        while let Some(name) = rest.pop_front() {
            if let Some(device) = self.setup.devices.iter().find(|device| device.name == name) {
                let timeout = device.timeout(Verb::On, self.setup.timeout);
                let (listing, purpose) = (self.listings.get(&name), Purpose::Step(node.to_owned()));
                *ticket = Some(self.calls.add(device, Verb::On, Some(node), listing, timeout, purpose));
                return;
            }
        }
        self.close(now, node, None);
    }

    fn on_returned(&mut self, now: Instant, node: &str, call: &Call, answer: Answer, took: Duration) {
        let is_over = answer.is_success() || answer == Answer::TimedOut;
        if let Some(Stage::Returning { rest, .. }) = self.cases.get_mut(node).map(|case| &mut case.stage)
            && is_over
            && call.verb == Verb::On
        {
            rest.retain(|name| *name != call.device);
        }
        let outcome = if answer.is_success() { Outcome::Done } else { Outcome::Failed(answer) };
        self.note(node, Try { level: 0, device: call.device.clone(), verb: call.verb, outcome, took });
        self.return_next(now, node);
    }

    fn enter(&mut self, node: &str, stage: Stage) {
        if let Some(case) = self.cases.get_mut(node) {
            case.stage = stage;
        }
    }

    fn note(&mut self, node: &str, tried: Try) {
        if let Some(case) = self.cases.get_mut(node) {
            case.note(tried);
        }
    }
}

/// Interprets an agent's result for a step.
fn judge(task: Task, answer: Answer) -> Outcome {
    let is_done = match task {
        Task::Shoot(_) => answer.is_success(),
        Task::Verify { is_off: true } if answer.power() == Some(Power::On) => return Outcome::Lied,
        Task::Verify { .. } => answer.power().is_some(),
    };
    if is_done { Outcome::Done } else { Outcome::Failed(answer) }
}
