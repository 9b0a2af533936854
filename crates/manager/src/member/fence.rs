//! Requests the fencing of unreachable nodes, and records the results in the cluster log.
//!
//! Not here: choosing devices (`cluster::fencing`), and deciding whether to fence (`schedule`).

use std::time::Duration;

use super::hands::unsupervised;
use super::{Member, message};
use crate::consensus;
use crate::outlook;
use shimai_cluster::agent::{Answer, Call};
use shimai_cluster::controller::{self, Declined};
use shimai_cluster::effective;
use shimai_cluster::execution::Ticket;
use shimai_cluster::fencing::device::Device;
use shimai_cluster::fencing::machine::{Event, Request, Setup};
use shimai_cluster::fencing::report::Report;
use shimai_cluster::fencing::steps::Wish;
use shimai_cluster::history;
use shimai_cluster::state::{Entry, Incarnation};
use shimai_cluster::status::code;
use shimai_cluster::timeline::{Fencing, Stage};
use shimai_io::clock;

impl Member {
    /// Reloads the fence devices from the current configuration.
    pub(super) fn equip(&mut self) {
        self.guard.has_news();
        self.look_at_switches();
        self.find_unfencing_devices();
        let configuration = effective::configuration(&self.state);
        let (devices, errors) = Device::all_of(&configuration, &self.node);
        for error in errors {
            tracing::warn!("{error}");
        }
        let rounds_max = u32::try_from(configuration.pace.fencing_attempts_max).unwrap_or(u32::MAX);
        let setup = Setup { devices, levels: configuration.levels, timeout: configuration.pace.fencing, rounds_max };
        let fencing = self.fencing.clone();
        tokio::spawn(async move {
            for error in fencing.configure(setup).await {
                tracing::warn!("{error}");
            }
        });
    }

    /// Fences a node for a plan that waits for it.
    pub(super) fn fence(&mut self, node: String, how: &str, delay: Duration, ticket: Ticket) {
        let incarnation = self.state.start_of(&node);
        self.shoot(&node, incarnation, how, delay, false);
        self.fenced.insert(node, ticket);
    }

    /// Requests the fencing of a node with any suitable device. With `is_persistent`, retries until it succeeds.
    pub(super) fn shoot(
        &self,
        node: &str,
        incarnation: Option<Incarnation>,
        how: &str,
        wait: Duration,
        is_persistent: bool,
    ) {
        let known = effective::written(&self.state).nodes.into_iter().find(|known| known.name == node);
        self.fencing.tell(Event::Requested(Request {
            node: node.to_owned(),
            incarnation,
            wish: if how == "off" { Wish::Off } else { Wish::Reboot },
            by: self.node.clone(),
            attributes: known.map(|node| node.attributes).unwrap_or_default(),
            wait,
            is_persistent,
            chance: self.consensus.incarnation().random ^ clock::now().as_nanos(),
        }));
        self.tell_of_fencing(node.to_owned(), Stage::Begun);
    }

    /// Records a stage of fencing in the log, for operators.
    fn tell_of_fencing(&self, node: String, stage: Stage) {
        let (by, at) = (self.node.clone(), outlook::now());
        self.insist(Entry::Fencing(Fencing { node, by, at, stage }), || None);
    }

    /// Replies to a call with this node's fencing history.
    pub(super) fn tell_fenced(&self, call: consensus::Call) {
        let fencing = self.fencing.clone();
        tokio::spawn(async move {
            call.answer(message::encode(&fencing.look(|fencing, now| fencing.history_lines(now)).await));
        });
    }

    pub(super) fn on_fencing(&mut self, report: Report) {
        self.tell_pair_of_fencing(&report);
        match report {
            Report::Confirmed(confirmation) => {
                let report = history::Report::Fenced {
                    node: confirmation.node.clone(),
                    daemon: confirmation.incarnation,
                    at: outlook::now(),
                };
                self.insist(Entry::Report(report), || None);
                self.tell_of_fencing(confirmation.node, Stage::Succeeded(confirmation.proof.to_string()));
            }
            Report::Failed(failure) if failure.is_final => {
                self.give_up(&failure.node, "every device has failed".to_owned());
                let why = failure.tries.last().map_or("no device can fence it".to_owned(), ToString::to_string);
                self.tell_of_fencing(failure.node, Stage::Failed(why));
            }
            Report::Void { node, .. } => self.give_up(&node, "fencing is no longer needed".to_owned()),
            Report::Refused { node, refusal } => self.give_up(&node, format!("{refusal:?}")),
            Report::Failed(_) | Report::Lied { .. } => {}
        }
    }

    /// Reports a node's new incarnation, to which earlier fencing requests and results do not apply.
    pub(super) fn on_started(&self, node: &str, incarnation: Incarnation) {
        self.fencing.tell(Event::Heard { node: node.to_owned(), incarnation });
    }

    /// Withdraws the fencing requests of this node's plans, which are obsolete.
    pub(super) fn withdraw_fencing(&self) {
        for node in self.fenced.keys().filter(|node| !self.duel.aims_at(node)) {
            self.fencing.tell(Event::Withdrawn { node: node.clone() });
        }
    }

    pub(super) fn give_up(&mut self, node: &str, reason: String) {
        if let Some(ticket) = self.fenced.remove(node) {
            self.tell_controller(controller::Event::Declined(Declined { ticket, reason }));
        }
    }

    /// Runs an operation of a fence device resource. A device "runs" on the node that monitors it; no process is
    /// started.
    pub(super) fn run_device(&mut self, number: i64, call: Call) {
        let (operation, service) = (call.operation.clone(), call.service.clone());
        let is_watched = self.watched.contains(&service);
        let answer = match operation.as_str() {
            "start" => {
                self.watched.insert(service);
                // Test the device, or a broken one would start and be recovered forever.
                return self.ask_device(number, &call);
            }
            "stop" => {
                self.watched.remove(&service);
                Answer::of(code::OK)
            }
            "monitor" if !is_watched => Answer::of(code::NOT_RUNNING),
            "monitor" if call.interval.is_zero() => Answer::of(code::OK),
            "monitor" => return self.ask_device(number, &call),
            _ => unsupervised(&operation),
        };
        self.end_call(number, answer);
    }

    fn ask_device(&self, number: i64, call: &Call) {
        let device = Device::read(&call.service, call.agent.trim_start_matches("stonith:"), &call.parameters);
        let (fencing, limit) = (self.fencing.clone(), call.timeout);
        self.answer_with(number, async move {
            match device {
                Err(error) => Answer::because(code::NOT_CONFIGURED, error.to_string()),
                Ok(device) => match fencing.monitor(device, limit).await {
                    Ok(()) => Answer::of(code::OK),
                    Err(why) => Answer::because(code::FAILED, why),
                },
            }
        });
    }
}
