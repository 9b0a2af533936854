//! Starts the controller's actions: log entries, calls to other members, and requests to replicas.

use tokio::sync::oneshot;

use super::{Event, Member, message};
use crate::consensus::CallError;
use crate::{Errand, outlook, program};
use shimai_cluster::controller::volumes::Order;
use shimai_cluster::controller::{self, Action, LOOK, Level};
use shimai_cluster::execution::Demand;
use shimai_cluster::grants::{self, Renewal};
use shimai_cluster::policy::{self, Question};
use shimai_cluster::state::Entry;
use shimai_io::clock;
use shimai_model::ids::Ticket;

/// The number of attempts to send a request to an unreachable node. A connection is made within a second of its
/// daemon's start.
const DEMAND_TRIES: usize = 15;

impl Member {
    pub(super) fn tell_controller(&mut self, event: controller::Event<'_>) {
        let mut actions = Vec::new();
        self.controller.handle((clock::now(), outlook::now()), &self.state, event, &mut actions);
        actions.into_iter().for_each(|action| self.perform(action));
    }

    fn perform(&mut self, action: Action) {
        match action {
            Action::Insist(entry) => self.insist((*entry).clone(), || Some(Event::Written(entry))),
            Action::Propose(entry) => self.propose(*entry),
            Action::Grant { resource, entry } => self.propose_grant(resource, entry),
            Action::Confirm(round) => self.confirm(round),
            Action::Renew(renewal) => self.renew(renewal),
            Action::Answer { node, answer } => self.answer_holder(&node, answer),
            Action::Demand { node, demand } => self.demand(node, &demand),
            Action::Decline(declined) => self.decline(&declined),
            Action::Inquire(node) => self.inquire(node),
            Action::Fence { node, how, delay, ticket } => self.fence(node, &how, delay, ticket),
            Action::WithdrawFencing => self.withdraw_fencing(),
            Action::FenceSelf(why) => self.end_itself(why),
            Action::Touch => self.touch(),
            Action::Run { number, call, tenure } => self.call_agent(number, call, tenure),
            Action::Consult { program, question } => self.consult(program, &question),
            Action::Kill(call) => self.kill(call),
            Action::Order { ticket, resource, order } => self.order(ticket, resource, order),
            Action::Result(report) => self.tell_of_result(&report),
            Action::Log(Level::Info, sentence) => tracing::info!("{sentence}"),
            Action::Log(Level::Warn, sentence) => tracing::warn!("{sentence}"),
            Action::Log(Level::Error, sentence) => tracing::error!("{sentence}"),
        }
    }

    /// Runs `work` in a task, and passes its event, if any, to the controller.
    pub(super) fn come_back_with(
        &self,
        work: impl Future<Output = Option<controller::Event<'static>>> + Send + 'static,
    ) {
        let events = self.events.clone();
        tokio::spawn(async move {
            if let Some(event) = work.await {
                let _ = events.send(Event::Controller(Box::new(event)));
            }
        });
    }

    fn propose(&self, entry: Entry) {
        let consensus = self.consensus.clone();
        tokio::spawn(async move {
            if let Err(error) = consensus.propose(entry).await {
                tracing::debug!("not followed: {error}");
            }
        });
    }

    fn propose_grant(&self, resource: String, entry: grants::Entry) {
        tracing::info!(resource, "a grant is due");
        let consensus = self.consensus.clone();
        self.come_back_with(async move {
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
        let (consensus, events, patience) = (self.consensus.clone(), self.lease_events.clone(), self.timing.renewal());
        self.consensus.runtime().spawn(async move {
            let is_confirmed = consensus.confirm(patience).await.is_ok();
            let _ = events.send(controller::Event::Confirmed { round, is_confirmed });
        });
    }

    fn leader(&self) -> Option<String> {
        self.consensus.leadership().borrow().leader.clone()
    }

    /// Queues a step of a lease renewal for the controller.
    fn come_back(&self, event: controller::Event<'static>) {
        let _ = self.lease_events.send(event);
    }

    fn renew(&self, renewal: Renewal) {
        if self.controller.is_leading() {
            return self.come_back(controller::Event::Renewal(renewal));
        }
        let Some(leader) = self.leader() else { return };
        let (consensus, body, patience) = (self.consensus.clone(), message::encode(&renewal), self.timing.lease());
        let events = self.lease_events.clone();
        self.consensus.runtime().spawn(async move {
            let answer = consensus.call(&leader, message::RENEW, body, patience).await.ok()?;
            events.send(controller::Event::Renewed(message::decode(&answer).ok()?)).ok()
        });
    }

    /// Runs the scheduler on another thread, if the controller wants a plan.
    pub(super) fn start_planning(&mut self) {
        let Some(request) = self.controller.take_plan_request() else { return };
        let events = self.events.clone();
        tokio::task::spawn_blocking(move || drop(events.send(Event::Planned(Box::new(request.compute())))));
    }

    fn answer_holder(&mut self, node: &str, answer: grants::Answer) {
        if node == self.node {
            self.come_back(controller::Event::Renewed(answer));
        } else if let Some(call) = self.renewing.remove(node) {
            call.answer(message::encode(&answer));
        }
    }

    fn demand(&self, node: String, demand: &Demand) {
        let (consensus, body) = (self.consensus.clone(), message::encode(demand));
        tokio::spawn(async move {
            for tries in 1.. {
                match consensus.call(&node, message::DEMAND, body.clone(), message::PROMPT).await {
                    Ok(_) => return,
                    Err(CallError::Unreachable { .. }) if tries < DEMAND_TRIES => tokio::time::sleep(LOOK).await,
                    Err(error) => return tracing::warn!("cannot send an operation to {node}: {error}"),
                }
            }
        });
    }

    /// Tells the leader that this node declines a request. If that leader is gone, its successor asks again.
    fn decline(&self, declined: &controller::Declined) {
        let Some(leader) = self.leader() else { return };
        let (consensus, body) = (self.consensus.clone(), message::encode(declined));
        tokio::spawn(async move {
            let _ = consensus.call(&leader, message::DECLINE, body, message::PROMPT).await;
        });
    }

    fn inquire(&self, node: String) {
        let consensus = self.consensus.clone();
        self.come_back_with(async move {
            let answer = consensus.call(&node, message::IN_FLIGHT, Vec::new(), message::PROMPT).await.ok()?;
            Some(controller::Event::InFlight { node, in_flight: message::decode(&answer).ok()? })
        });
    }

    fn consult(&self, line: String, question: &Question) {
        let input = message::encode(question);
        self.come_back_with(async move {
            Some(controller::Event::Policy(program::run_line(&line, input, policy::PATIENCE).await))
        });
    }

    fn order(&self, ticket: Option<Ticket>, resource: String, order: Order) {
        let (done, outcome) = oneshot::channel();
        let _ = self.errands.send(Errand { resource, order, done });
        let Some(ticket) = ticket else { return };
        self.come_back_with(async move {
            let result = outcome.await.unwrap_or_else(|_| Err("this daemon runs no replicated volumes".into()));
            Some(controller::Event::Done { ticket, result })
        });
    }

    pub(super) fn force(&self, resource: &str, answer: oneshot::Sender<Result<(), String>>) {
        let Some((leader, force)) = self.leader().zip(self.controller.force(resource)) else {
            return drop(answer.send(Err("there is no leader, or this node has no usable disk".into())));
        };
        let consensus = self.consensus.clone();
        tokio::spawn(async move {
            let told = consensus.call(&leader, message::FORCE, message::encode(&force), message::PROMPT).await;
            let _ = answer.send(told.map(|_| ()).map_err(|error| error.to_string()));
        });
    }
}
