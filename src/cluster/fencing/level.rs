//! Runs the fencing levels for a node: selects devices, fences, verifies the result, and falls back to the next level.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::call::{CallPurpose, FenceCall, FenceResult, PowerState};
use super::delay::mix;
use super::device::{FenceDevice, FenceVerb};
use super::hosts::HostCheck;
use super::machine::{Action, Fencer};
use super::operation::{FenceStepState, LevelProgress, OperationStage};
use super::report::{
    Attempt, AttemptOutcome, Confirmation, ConfirmationSource, FenceFailure, FenceOutcome, FenceReport,
};
use super::steps::{FenceAction, FenceStep, FenceTask, needs_power_on, plan};
use crate::configuration::topology::levels_of;
use shimai_model::time::Instant;

/// The delay before the power state is checked again, because a device may be slow to report a change.
const POWER_RECHECK_DELAY: Duration = Duration::from_secs(1);

/// The longest pause before all levels are retried.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

impl Fencer {
    /// Starts a pass through all levels, from the first.
    pub(super) fn begin_pass(&mut self, now: Instant, node: &str, actions: &mut Vec<Action>) {
        let Some(operation) = self.operations.get_mut(node) else { return };
        operation.begin_pass();
        let is_configured = !levels_of(&self.settings.levels, node, &operation.request.attributes).is_empty();
        let pending = if is_configured { BTreeSet::new() } else { self.query_devices(node) };
        let is_known = pending.is_empty();
        self.set_stage(node, OperationStage::Querying { pending, known: BTreeSet::new() });
        if is_known {
            self.begin_levels(now, node, actions);
        }
    }

    /// Handles a device's reply about whether it can fence the node.
    pub(super) fn on_target_checked(
        &mut self,
        now: Instant,
        node: &str,
        call: &FenceCall,
        result: &FenceResult,
        actions: &mut Vec<Action>,
    ) {
        let Some(OperationStage::Querying { pending, known }) =
            self.operations.get_mut(node).map(|operation| &mut operation.stage)
        else {
            return;
        };
        if pending.remove(&call.ticket) {
            if call.verb == FenceVerb::Status && result.power().is_some() {
                known.insert(call.device.clone());
            }
            if pending.is_empty() {
                self.begin_levels(now, node, actions);
            }
        }
    }

    /// The devices that fence a node, level by level. Without a topology, each capable device is one level. `known` has
    /// the devices that reported the node's status.
    pub(super) fn devices_by_level(
        &self,
        node: &str,
        attributes: &BTreeMap<String, String>,
        known: &BTreeSet<String>,
    ) -> Vec<Vec<String>> {
        let levels = levels_of(&self.settings.levels, node, attributes);
        if !levels.is_empty() {
            return levels.into_iter().map(|level| level.devices.clone()).collect();
        }
        self.capable_devices(node, known).map(|device| vec![device.name.clone()]).collect()
    }

    fn capable_devices<'a>(
        &'a self,
        node: &'a str,
        known: &'a BTreeSet<String>,
    ) -> impl Iterator<Item = &'a FenceDevice> {
        self.settings.devices.iter().filter(move |device| match device.host_check() {
            HostCheck::StaticList => device.hosts.names(node),
            HostCheck::DynamicList => {
                self.listings.get(&device.name).is_some_and(|listing| device.hosts.is_listed(node, listing))
            }
            HostCheck::Status => known.contains(&device.name),
            HostCheck::None => true,
        })
    }

    fn begin_levels(&mut self, now: Instant, node: &str, actions: &mut Vec<Action>) {
        let Some(operation) = self.operations.get(node) else { return };
        let OperationStage::Querying { known, .. } = &operation.stage else { return };
        let levels = self.devices_by_level(node, &operation.request.attributes, known);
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
        let Some(operation) = self.operations.get(node) else { return };
        let Some(names) = levels.get(index) else { return self.end_pass(now, node, levels.is_empty(), actions) };
        let action = operation.request.action;
        let race_delay = if operation.request.is_persistent { self.race_delay } else { Duration::ZERO };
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
            let device = name.clone();
            let outcome = AttemptOutcome::Unusable(why);
            self.record_attempt(
                node,
                Attempt { level: index + 1, device, verb: action.verb(), outcome, took: Duration::ZERO },
            );
            return self.begin_level(now, node, levels, index + 1, actions);
        }
        let queries = devices
            .iter()
            .filter(|device| !race_delay.is_zero() && device.ends_the_run())
            .map(|device| FenceStep { device: device.name.clone(), task: FenceTask::Verify { is_off: false } });
        let progress = LevelProgress {
            steps: queries.chain(plan(&devices, action)).collect(),
            levels,
            index,
            step_state: FenceStepState::Waiting { until: now },
            attempts_left: 0,
            time_left: Duration::ZERO,
            race_delay,
            is_powered_off: false,
        };
        self.set_stage(node, OperationStage::Level(progress));
        self.begin_step(now, node, actions);
    }

    /// Starts the next remaining step after its delay, or completes the level.
    fn begin_step(&mut self, now: Instant, node: &str, actions: &mut Vec<Action>) {
        let Some(operation) = self.operations.get_mut(node) else { return };
        let OperationStage::Level(progress) = &mut operation.stage else { return };
        let Some(step) = progress.steps.front() else { return self.end_level(now, node, actions) };
        let mut delay = Duration::ZERO;
        if let Some(device) = self.settings.devices.iter().find(|device| device.name == step.device) {
            let verb = step.task.verb();
            progress.attempts_left = device.tries(verb);
            progress.time_left = device.timeout(verb, self.settings.timeout);
            if let FenceTask::Shoot(_) = step.task {
                let seed = operation.request.chance.wrapping_add(mix(u64::from(operation.pass)));
                delay = device.delays.before(node, seed);
                delay += if operation.has_issued_action { Duration::ZERO } else { operation.request.wait };
                // A device that replied at once was reachable for the target too, so the failover need not wait long.
                delay += std::mem::take(&mut progress.race_delay).min(now.since(operation.started_at) * 2);
            }
        }
        match delay.is_zero() {
            true => self.queue_step_call(now, node, actions),
            false => progress.step_state = FenceStepState::Waiting { until: now + delay },
        }
    }

    /// Queues the agent call for the current step.
    pub(super) fn queue_step_call(&mut self, now: Instant, node: &str, actions: &mut Vec<Action>) {
        let Some(operation) = self.operations.get_mut(node) else { return };
        let OperationStage::Level(progress) = &mut operation.stage else { return };
        let step = progress.steps.front().expect("a waiting operation has a step left");
        // The configuration may have changed during the delay.
        let Some(device) = self.settings.devices.iter().find(|device| device.name == step.device) else {
            let outcome = AttemptOutcome::Unusable("the device was deleted");
            return self.fail_level(now, node, outcome, Duration::ZERO, actions);
        };
        let verb = step.task.verb();
        let purpose = CallPurpose::Step(node.to_owned());
        let listing = self.listings.get(&device.name);
        progress.attempts_left = progress.attempts_left.saturating_sub(1);
        let ticket = self.calls.add(device, verb, Some(node), listing, progress.time_left, purpose);
        progress.step_state = FenceStepState::Running { ticket };
        if let FenceTask::Shoot(_) = step.task {
            operation.has_issued_action = true;
            // Do this even if the call fails: it may have partly succeeded, and `on` is harmless.
            if needs_power_on(device, operation.request.action, verb) && !operation.switched_off.contains(&device.name)
            {
                operation.switched_off.push(device.name.clone());
            }
        }
    }

    /// Handles the result of a step's agent call.
    pub(super) fn on_step_ended(
        &mut self,
        now: Instant,
        node: &str,
        call: &FenceCall,
        result: FenceResult,
        took: Duration,
        actions: &mut Vec<Action>,
    ) {
        let Some(operation) =
            self.operations.get_mut(node).filter(|operation| operation.tickets().any(|ticket| ticket == call.ticket))
        else {
            return;
        };
        let OperationStage::Level(progress) = &mut operation.stage else {
            return self.on_powered_on(now, node, call, result, took);
        };
        let step = progress.steps.front().expect("an operation that waits for a result has a current step").clone();
        let is_timed_out = result == FenceResult::TimedOut;
        let outcome = step_outcome(step.task, result);
        progress.time_left = progress.time_left.saturating_sub(took);
        if outcome == AttemptOutcome::Done {
            progress.steps.pop_front();
            let is_power =
                self.settings.devices.iter().any(|device| device.name == step.device && device.ends_the_run());
            progress.is_powered_off |= is_power && step.task == FenceTask::Verify { is_off: true };
            let level = progress.index + 1;
            operation.record_attempt(Attempt { level, device: step.device, verb: call.verb, outcome, took });
            return self.begin_step(now, node, actions);
        }
        if progress.attempts_left == 0 || progress.time_left.is_zero() || is_timed_out {
            return self.fail_level(now, node, outcome, took, actions);
        }
        match step.task {
            FenceTask::Verify { .. } => {
                progress.step_state = FenceStepState::Waiting { until: now + POWER_RECHECK_DELAY }
            }
            _ => self.queue_step_call(now, node, actions),
        }
    }

    /// Fails the current step and its level, and starts the next level.
    fn fail_level(
        &mut self,
        now: Instant,
        node: &str,
        outcome: AttemptOutcome,
        took: Duration,
        actions: &mut Vec<Action>,
    ) {
        let Some(operation) = self.operations.get_mut(node) else { return };
        let OperationStage::Level(progress) = &mut operation.stage else { return };
        let levels = std::mem::take(&mut progress.levels);
        let index = progress.index;
        let Some(step) = progress.steps.pop_front() else { return };
        if outcome == AttemptOutcome::Lied {
            let device = step.device.clone();
            let node = node.to_owned();
            actions.push(Action::Report(FenceReport::Lied { device, node }));
        }
        operation.record_attempt(Attempt {
            level: index + 1,
            device: step.device,
            verb: step.task.verb(),
            outcome,
            took,
        });
        self.begin_level(now, node, levels, index + 1, actions);
    }

    /// Confirms the fencing after all devices of a level have succeeded.
    fn end_level(&mut self, now: Instant, node: &str, actions: &mut Vec<Action>) {
        let Some(operation) = self.operations.get_mut(node) else { return };
        let OperationStage::Level(progress) = &mut operation.stage else { return };
        let proof = ConfirmationSource::Devices(progress.levels.swap_remove(progress.index));
        let incarnation = operation.request.incarnation;
        let requested_at = operation.started_at;
        let is_powered_off = progress.is_powered_off;
        operation.end = Some(FenceOutcome::Confirmed(proof.clone()));
        self.confirm(
            Confirmation {
                node: node.to_owned(),
                incarnation,
                ends_the_run: is_powered_off,
                proof,
                asked: requested_at,
            },
            actions,
        );
        self.begin_power_on(now, node);
    }

    /// Reports that all levels have failed, then schedules a retry or gives up.
    fn end_pass(&mut self, now: Instant, node: &str, has_no_device: bool, actions: &mut Vec<Action>) {
        let Some(operation) = self.operations.get_mut(node) else { return };
        if has_no_device {
            let device = String::new();
            let outcome = AttemptOutcome::Unusable("no device can fence it");
            operation.record_attempt(Attempt {
                level: 0,
                device,
                verb: operation.request.action.verb(),
                outcome,
                took: Duration::ZERO,
            });
        }
        let is_final =
            operation.is_withdrawn || !operation.request.is_persistent && operation.pass >= self.settings.rounds_max;
        let incarnation = operation.request.incarnation;
        let passes = operation.pass;
        let attempts = operation.attempts_of_pass();
        let failure = FenceFailure { node: node.to_owned(), incarnation, rounds: passes, is_final, tries: attempts };
        actions.push(Action::Report(FenceReport::Failed(failure)));
        if is_final {
            return self.finish_operation(now, node, Some(FenceOutcome::Failed));
        }
        let backoff = Duration::from_secs(1 << (passes - 1).min(6)).min(BACKOFF_MAX);
        self.set_stage(node, OperationStage::Backoff { until: now + backoff });
    }

    /// Switches the node on again after an `off` that was part of a reboot. A failure here does not change the outcome.
    pub(super) fn begin_power_on(&mut self, now: Instant, node: &str) {
        let Some(operation) = self.operations.get_mut(node) else { return };
        // Wait for a running call, so that `on` comes last.
        let ticket = match &operation.stage {
            OperationStage::Level(LevelProgress { step_state: FenceStepState::Running { ticket }, .. })
                if self.calls.is_pending(*ticket) =>
            {
                Some(*ticket)
            }
            _ => None,
        };
        let mut switched_off = std::mem::take(&mut operation.switched_off);
        if let Some(FenceOutcome::Confirmed(ConfirmationSource::Devices(names))) = &operation.end {
            // The devices that succeeded go first, because they are keeping the node off.
            switched_off.sort_by_key(|name| !names.contains(name));
        }
        // Each device is listed once per allowed attempt.
        let mut rest = VecDeque::new();
        for name in switched_off.into_iter().filter(|_| operation.request.action == FenceAction::Reboot) {
            let device = self.settings.devices.iter().find(|device| device.name == name);
            let attempts = device.map_or(0, |device| device.tries(FenceVerb::On));
            rest.extend((0..attempts).map(|_| name.clone()));
        }
        operation.stage = OperationStage::PoweringOn { remaining: rest, ticket };
        if ticket.is_none() {
            self.power_on_next(now, node);
        }
    }

    fn power_on_next(&mut self, now: Instant, node: &str) {
        let Some(OperationStage::PoweringOn { remaining: rest, ticket }) =
            self.operations.get_mut(node).map(|operation| &mut operation.stage)
        else {
            return;
        };
        while let Some(name) = rest.pop_front() {
            if let Some(device) = self.settings.devices.iter().find(|device| device.name == name) {
                let timeout = device.timeout(FenceVerb::On, self.settings.timeout);
                let listing = self.listings.get(&name);
                let purpose = CallPurpose::Step(node.to_owned());
                *ticket = Some(self.calls.add(device, FenceVerb::On, Some(node), listing, timeout, purpose));
                return;
            }
        }
        self.finish_operation(now, node, None);
    }

    fn on_powered_on(&mut self, now: Instant, node: &str, call: &FenceCall, result: FenceResult, took: Duration) {
        let is_over = result.is_success() || result == FenceResult::TimedOut;
        if let Some(OperationStage::PoweringOn { remaining: rest, .. }) =
            self.operations.get_mut(node).map(|operation| &mut operation.stage)
            && is_over
            && call.verb == FenceVerb::On
        {
            rest.retain(|name| *name != call.device);
        }
        let outcome = if result.is_success() { AttemptOutcome::Done } else { AttemptOutcome::Failed(result) };
        self.record_attempt(node, Attempt { level: 0, device: call.device.clone(), verb: call.verb, outcome, took });
        self.power_on_next(now, node);
    }

    fn set_stage(&mut self, node: &str, stage: OperationStage) {
        if let Some(operation) = self.operations.get_mut(node) {
            operation.stage = stage;
        }
    }

    fn record_attempt(&mut self, node: &str, attempt: Attempt) {
        if let Some(operation) = self.operations.get_mut(node) {
            operation.record_attempt(attempt);
        }
    }
}

/// Interprets an agent's result for a step.
fn step_outcome(task: FenceTask, result: FenceResult) -> AttemptOutcome {
    let is_done = match task {
        FenceTask::Shoot(_) => result.is_success(),
        FenceTask::Verify { is_off: true } if result.power() == Some(PowerState::On) => return AttemptOutcome::Lied,
        FenceTask::Verify { .. } => result.power().is_some(),
    };
    if is_done { AttemptOutcome::Done } else { AttemptOutcome::Failed(result) }
}
