//! Requests the fencing of unreachable nodes, and records the results in the cluster log.
//!
//! Not here: choosing devices (`cluster::fencing`), and deciding whether to fence (`schedule`).

use std::time::Duration;

use super::agent_runner::unimplemented_result;
use super::{MemberTask, message};
use crate::consensus;
use crate::status;
use shimai_cluster::agents::{AgentCall, AgentResult};
use shimai_cluster::controller::{self, DeclinedStep};
use shimai_cluster::execution::OperationId;
use shimai_cluster::fencing::device::FenceDevice;
use shimai_cluster::fencing::machine::{Event, FenceRequest, FencingSettings};
use shimai_cluster::fencing::report::FenceReport;
use shimai_cluster::fencing::steps::FenceAction;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::history;
use shimai_cluster::state::timeline::{FencingProgress, FencingStage};
use shimai_cluster::state::{Entry, Incarnation, MemberKind};
use shimai_cluster::status::code;
use shimai_io::clock;
use shimai_io::task::spawn;

impl MemberTask {
    /// Reloads the fence devices from the current configuration.
    pub(super) fn reload_fence_devices(&mut self) {
        self.recheck_fence_devices();
        self.find_unfencing_devices();
        let configuration = effective::compiled(&effective::written(&self.state));
        if !configuration.options.fences {
            // The plan that asked for the fencing would wait until every attempt has failed.
            self.withdraw_fencing();
        }
        let (devices, errors) = FenceDevice::all_of(&configuration, &self.node);
        self.self_fence.set_devices(&devices);
        for error in errors {
            tracing::warn!("{error}");
        }
        let rounds_max = u32::try_from(configuration.pace.fencing_attempts_max).unwrap_or(u32::MAX);
        let setup =
            FencingSettings { devices, levels: configuration.levels, timeout: configuration.pace.fencing, rounds_max };
        let fencing = self.fencing.clone();
        spawn(async move {
            for error in fencing.configure(setup).await {
                tracing::warn!("{error}");
            }
        });
    }

    /// Fences a node for a plan that waits for it.
    pub(super) fn fence(&mut self, node: String, how: &str, delay: Duration, ticket: OperationId) {
        let incarnation = self.state.start_of(&node);
        self.request_fencing(&node, incarnation, how, delay, false);
        self.fenced.insert(node, ticket);
    }

    /// Requests the fencing of a node with any suitable device. With `is_persistent`, retries until it succeeds.
    pub(super) fn request_fencing(
        &self,
        node: &str,
        incarnation: Option<Incarnation>,
        how: &str,
        wait: Duration,
        is_persistent: bool,
    ) {
        let known = effective::written(&self.state).nodes.into_iter().find(|known| known.name == node);
        self.fencing.tell(Event::Requested(FenceRequest {
            node: node.to_owned(),
            incarnation,
            action: if how == "off" { FenceAction::Off } else { FenceAction::Reboot },
            by: self.node.clone(),
            attributes: known.map(|node| node.attributes).unwrap_or_default(),
            wait,
            is_persistent,
            chance: self.consensus.incarnation().random ^ clock::now().as_nanos(),
        }));
        self.record_fencing_stage(node.to_owned(), FencingStage::Begun);
    }

    /// Records a stage of fencing in the log, for operators.
    fn record_fencing_stage(&self, node: String, stage: FencingStage) {
        let by = self.node.clone();
        let at = status::now();
        self.propose_until_committed(Entry::Fencing(FencingProgress { node, by, at, stage }), || None);
    }

    /// Replies to a call with this node's fencing history.
    pub(super) fn send_fencing_history(&self, call: consensus::MemberCall) {
        let fencing = self.fencing.clone();
        spawn(async move {
            call.answer(message::encode(&fencing.look(|fencing, now| fencing.history_lines(now)).await));
        });
    }

    pub(super) fn on_fencing(&mut self, report: FenceReport) {
        self.notify_two_node_of_fencing(&report);
        if let FenceReport::Failed(failure) = &report {
            self.leave_fencing_to_a_node(&failure.node);
        }
        match report {
            FenceReport::Confirmed(confirmation) => {
                let report = history::Report::Fenced {
                    node: confirmation.node.clone(),
                    daemon: confirmation.incarnation,
                    at: status::now(),
                };
                self.propose_until_committed(Entry::Report(report), || None);
                self.record_fencing_stage(confirmation.node, FencingStage::Succeeded(confirmation.proof.to_string()));
            }
            FenceReport::Failed(failure) if failure.is_final => {
                self.fail_fencing(&failure.node, "every device has failed".to_owned());
                let why = failure.tries.last().map_or("no device can fence it".to_owned(), ToString::to_string);
                self.record_fencing_stage(failure.node, FencingStage::Failed(why));
            }
            FenceReport::Void { node, .. } => self.fail_fencing(&node, "fencing is no longer needed".to_owned()),
            FenceReport::Refused { node, refusal } => self.fail_fencing(&node, refusal.to_string()),
            FenceReport::Failed(_) | FenceReport::Lied { .. } => {}
        }
    }

    /// Makes an arbiter that has failed to fence `target` for its plan transfer the leadership. An arbiter often lacks the
    /// agent, the password file or the route, and no monitor tests them there.
    fn leave_fencing_to_a_node(&self, target: &str) {
        let is_arbiter = self.state.members.get(&self.node).is_some_and(|member| member.kind == MemberKind::Arbiter);
        if is_arbiter && self.fenced.contains_key(target) {
            let consensus = self.consensus.clone();
            let target = target.to_owned();
            spawn(async move { consensus.transfer_to_node_other_than(&target).await });
        }
    }

    /// Reports a node's new incarnation, to which earlier fencing requests and results do not apply.
    pub(super) fn on_started(&self, node: &str, incarnation: Incarnation) {
        self.fencing.tell(Event::Heard { node: node.to_owned(), incarnation });
    }

    /// Withdraws the fencing requests of this node's plans, which are obsolete.
    pub(super) fn withdraw_fencing(&self) {
        for node in self.fenced.keys().filter(|node| !self.two_node.is_fencing(node)) {
            self.fencing.tell(Event::Withdrawn { node: node.clone() });
        }
    }

    pub(super) fn fail_fencing(&mut self, node: &str, reason: String) {
        if let Some(ticket) = self.fenced.remove(node) {
            self.notify_controller(controller::Event::Declined(DeclinedStep { ticket, reason }));
        }
    }

    /// Runs an operation of a fence device resource. A device "runs" on the node that monitors it; no process is
    /// started.
    pub(super) fn run_device(&mut self, number: i64, call: AgentCall) {
        let operation = call.operation.clone();
        let service = call.service.clone();
        let is_watched = self.monitored_devices.contains(&service);
        let result = match operation.as_str() {
            "start" => {
                self.monitored_devices.insert(service);
                // Test the device, or a broken one would start and be recovered forever.
                return self.call_device(number, &call);
            }
            "stop" => {
                self.monitored_devices.remove(&service);
                AgentResult::of(code::OK)
            }
            "monitor" if !is_watched => AgentResult::of(code::NOT_RUNNING),
            "monitor" if call.interval.is_zero() => AgentResult::of(code::OK),
            "monitor" => return self.call_device(number, &call),
            _ => unimplemented_result(&operation),
        };
        self.complete_call(number, result);
    }

    fn call_device(&self, number: i64, call: &AgentCall) {
        let device = FenceDevice::read(&call.service, call.agent.trim_start_matches("stonith:"), &call.parameters);
        let fencing = self.fencing.clone();
        let limit = call.timeout;
        self.spawn_call(number, async move {
            match device {
                Err(error) => AgentResult::because(code::NOT_CONFIGURED, error.to_string()),
                Ok(device) => match fencing.monitor(device, limit).await {
                    Ok(()) => AgentResult::of(code::OK),
                    Err(why) => AgentResult::because(code::FAILED, why),
                },
            }
        });
    }
}
