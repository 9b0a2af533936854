//! Starts the controller's actions: log entries, calls to other members, and requests to replicas.

use std::collections::VecDeque;

use tokio::sync::oneshot;

use super::RequestRefusal;
use super::{MemberTask, TaskEvent, message};
use crate::consensus::CallError;
use crate::{VolumeRequest, program, status};
use shimai_cluster::commands::policy::{self, PolicyInput};
use shimai_cluster::controller::volumes::Order;
use shimai_cluster::controller::{self, Action, LogLevel, POLL_INTERVAL};
use shimai_cluster::execution::NodeRequest;
use shimai_cluster::execution::in_flight::LatestTransition;
use shimai_cluster::grants::{self, Renewal};
use shimai_cluster::state::Entry;
use shimai_io::clock;
use shimai_io::task::{boxed, spawn, spawn_blocking};
use shimai_io::watched::Watched;
use shimai_model::ids::Ticket;

/// The number of attempts to send a request to an unreachable node. A connection is made within a second of its
/// daemon's start.
const REQUEST_ATTEMPTS: usize = 15;

impl MemberTask {
    pub(super) fn notify_controller(&mut self, event: controller::Event<'_>) {
        let mut actions = Vec::new();
        self.controller.handle((clock::now(), status::now()), &self.state, event, &mut actions);
        self.publish_grant_views();
        actions.into_iter().for_each(|action| self.perform(action));
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::ProposeUntilCommitted(entry) => {
                self.propose_until_committed((*entry).clone(), || Some(TaskEvent::Written(entry)))
            }
            Action::Propose(entry) => self.propose(*entry),
            Action::Grant { resource, entry } => self.propose_grant(resource, entry),
            Action::Confirm(round) => self.confirm(round),
            Action::Renew(renewal) => self.renew(renewal),
            Action::Answer { node, answer: reply } => self.reply_to_holder(&node, reply),
            Action::Request { node, request } => self.send_node_request(node, &request),
            Action::Decline(declined) => self.decline(&declined),
            Action::Inquire(node, asked) => self.query_in_flight(node, asked),
            Action::Fence { node, how, delay, ticket } => self.fence(node, &how, delay, ticket),
            Action::WithdrawFencing => self.withdraw_fencing(),
            Action::FenceSelf(why) => self.fence_self(why),
            Action::Touch => self.write_called_marker(),
            Action::Run { number, call, tenure } => self.call_agent(number, call, tenure),
            Action::Consult { program, question: query } => self.run_policy_program(program, &query),
            Action::Kill(call) => self.kill(call),
            Action::Order { ticket, resource, order } => self.send_volume_request(ticket, resource, order),
            Action::Result(report) => self.alert_on_result(&report),
            Action::Log(LogLevel::Info, message) => tracing::info!("{message}"),
            Action::Log(LogLevel::Warn, message) => tracing::warn!("{message}"),
            Action::Log(LogLevel::Error, message) => tracing::error!("{message}"),
        }
    }

    /// Runs `work` in a task, and passes its event, if any, to the controller.
    pub(super) fn spawn_for_controller(
        &self,
        work: impl Future<Output = Option<controller::Event<'static>>> + Send + 'static,
    ) {
        let events = self.events.clone();
        spawn(async move {
            if let Some(event) = work.await {
                let _ = events.send(TaskEvent::Controller(Box::new(event)));
            }
        });
    }

    fn propose(&self, entry: Entry) {
        let consensus = self.consensus.clone();
        spawn(async move {
            if let Err(error) = consensus.propose(entry).await {
                tracing::debug!("not followed: {error}");
            }
        });
    }

    fn propose_grant(&self, resource: String, entry: grants::GrantEntry) {
        tracing::info!(resource, "a grant is due");
        let consensus = self.consensus.clone();
        self.spawn_for_controller(async move {
            let outcome = consensus.propose_here(Entry::Grant { resource: resource.clone(), entry }).await;
            match &outcome {
                Ok(Ok(())) => tracing::info!(resource, "granted"),
                Ok(Err(refusal)) => tracing::info!(resource, "not granted: {refusal}"),
                // It may still be committed, but this leader term is over or about to end.
                Err(error) => tracing::warn!(resource, "outcome unknown, the grant may still be committed: {error}"),
            }
            outcome.is_ok().then_some(controller::Event::Decided(resource))
        });
    }

    fn confirm(&self, round: u64) {
        let consensus = self.consensus.clone();
        let events = self.lease_events.clone();
        let timeout = self.controller.timing().unextended().lease() / 2;
        self.consensus.runtime().spawn(boxed(async move {
            let is_confirmed = consensus.confirm(timeout).await.is_ok();
            let _ = events.send(controller::Event::Confirmed { round, is_confirmed });
        }));
    }

    fn leader(&self) -> Option<String> {
        self.consensus.leadership().current().leader
    }

    /// Queues a step of a lease renewal for the controller.
    fn queue_lease_event(&self, event: controller::Event<'static>) {
        let _ = self.lease_events.send(event);
    }

    fn renew(&self, renewal: Renewal) {
        if self.controller.is_leading() {
            return self.queue_lease_event(controller::Event::Renewal(renewal));
        }
        let Some(leader) = self.leader() else { return };
        let consensus = self.consensus.clone();
        let body = message::encode(&renewal);
        let timeout = self.controller.timing().unextended().lease();
        let events = self.lease_events.clone();
        self.consensus.runtime().spawn(boxed(async move {
            let reply = consensus.call(&leader, message::RENEW, body, timeout).await.ok()?;
            events.send(controller::Event::Renewed(message::decode(&reply).ok()?)).ok()
        }));
    }

    /// Runs the scheduler on another thread, if the controller wants a plan.
    pub(super) fn start_planning(&mut self) {
        let Some(request) = self.controller.take_plan_request() else { return };
        let events = self.events.clone();
        spawn_blocking(move || {
            let term = request.term();
            let plan = crate::panics::contain(|| Box::new(request.compute()));
            let _ = events.send(plan.map_or_else(|panic| TaskEvent::PlanFailed(term, panic), TaskEvent::Planned));
        });
    }

    fn reply_to_holder(&mut self, node: &str, reply: grants::RenewalReply) {
        if node == self.node {
            self.queue_lease_event(controller::Event::Renewed(reply));
        } else if let Some(call) = self.renewing.get_mut(node).and_then(VecDeque::pop_front) {
            call.answer(message::encode(&reply));
        }
    }

    fn send_node_request(&self, node: String, node_request: &NodeRequest) {
        let consensus = self.consensus.clone();
        let body = message::encode(node_request);
        spawn(async move {
            for attempts in 1.. {
                match consensus.call(&node, message::NODE_REQUEST, body.clone(), message::QUICK_REPLY_TIMEOUT).await {
                    Ok(_) => return,
                    Err(CallError::Unreachable { .. }) if attempts < REQUEST_ATTEMPTS => {
                        tokio::time::sleep(POLL_INTERVAL).await
                    }
                    Err(error) => return tracing::warn!("cannot send an operation to {node}: {error}"),
                }
            }
        });
    }

    /// Tells the leader that this node declines a request. If that leader is gone, its successor asks again.
    fn decline(&self, declined: &controller::DeclinedStep) {
        let Some(leader) = self.leader() else { return };
        let consensus = self.consensus.clone();
        let body = message::encode(declined);
        spawn(async move {
            let _ = consensus.call(&leader, message::DECLINE, body, message::QUICK_REPLY_TIMEOUT).await;
        });
    }

    fn query_in_flight(&self, node: String, asked: LatestTransition) {
        let consensus = self.consensus.clone();
        self.spawn_for_controller(async move {
            let reply = consensus
                .call(&node, message::IN_FLIGHT, message::encode(&asked), message::QUICK_REPLY_TIMEOUT)
                .await
                .ok()?;
            Some(controller::Event::InFlight { asked, node, in_flight: message::decode(&reply).ok()? })
        });
    }

    fn run_policy_program(&self, line: String, query: &PolicyInput) {
        let input = message::encode(query);
        self.spawn_for_controller(async move {
            Some(controller::Event::Policy(match shimai_io::configured_programs::check() {
                Ok(()) => program::run_line(&line, input, policy::TIMEOUT).await,
                Err(error) => Err(error.to_string()),
            }))
        });
    }

    fn send_volume_request(&self, ticket: Option<Ticket>, resource: String, order: Order) {
        let (done, outcome) = oneshot::channel();
        let _ = self.volume_requests.send(VolumeRequest { resource, order, done });
        let Some(ticket) = ticket else { return };
        self.spawn_for_controller(async move {
            let result = outcome.await.unwrap_or_else(|_| Err("this daemon runs no replicated volumes".into()));
            Some(controller::Event::Done { ticket, result })
        });
    }

    pub(super) fn force(&self, resource: &str, reply: oneshot::Sender<Result<(), RequestRefusal>>) {
        let Some((leader, force)) = self.leader().zip(self.controller.force(resource)) else {
            return drop(reply.send(Err(RequestRefusal::CannotForce)));
        };
        let consensus = self.consensus.clone();
        spawn(async move {
            let sent =
                consensus.call(&leader, message::FORCE, message::encode(&force), message::QUICK_REPLY_TIMEOUT).await;
            let _ = reply.send(sent.map(|_| ()).map_err(RequestRefusal::from));
        });
    }
}
