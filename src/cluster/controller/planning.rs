//! The expensive part of making a plan, as a value that can be computed on another thread.
//!
//! Scheduling a large configuration takes longer than a lease lasts, and the controller renews leases. So the daemon takes a
//! [`PlanRequest`] from the controller, computes it elsewhere, and returns the [`ComputedPlan`].
//!
//! Not here: when a plan is requested, and whether its result is still usable (`leader`).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::LeaderTerm;
use super::replacement_plans::IndependentVolumes;
use crate::commands::{ConfigurationChange, service_control};
use crate::execution::start_retry::{FailedService, RetryCheck};
use crate::execution::transition::ConcurrencyLimits;
use crate::execution::{OperationKey, Transition, deferral};
use crate::grants::{LeaseBounds, self_stop};
use crate::scheduler::{effective, planned_stop, schedule};
use crate::state::ClusterState;
use crate::status::plan::{Action, Plan, Task};
use crate::status::{Status, Timestamp};
use shimai_model::time::Instant;

/// Concurrent actions on one node if `node-action-limit` is 0. Without a limit, probing a thousand resources would fill the queues
/// that heartbeats and lease renewals use too.
const NODE_ACTIONS_DEFAULT: usize = 32;

/// Everything that the scheduler needs for one plan.
#[derive(Debug)]
pub struct PlanRequest {
    pub(super) state: Arc<ClusterState>,
    /// The name of this member.
    pub(super) leader: String,
    pub(super) term: LeaderTerm,
    /// The number that the plan's transition gets.
    pub(super) transition_number: u64,
    /// When each member was last heard.
    pub(super) last_contacts: BTreeMap<String, Instant>,
    /// The nodes whose daemon has just been replaced. Until they are probed, their services seem to be stopped.
    pub(super) nodes_to_probe: BTreeSet<String>,
    /// The nodes whose daemon is being replaced.
    pub(super) replaced_nodes: Vec<String>,
    /// The operations that earlier transitions have left running, each with its node.
    pub(super) in_flight: Vec<(String, OperationKey)>,
    /// The failed starts whose retry delay is over.
    pub(super) due_retries: Vec<FailedService>,
    /// Whether the members that are shutting down take the quorum with them.
    pub(super) is_quorum_ending: bool,
    pub(super) now: Instant,
    pub(super) date: Timestamp,
    pub(super) bounds: LeaseBounds,
}

/// The result of [`PlanRequest::compute`].
#[derive(Debug)]
pub struct ComputedPlan {
    pub(super) request: PlanRequest,
    pub(super) status: Status,
    pub(super) plan: Plan,
    /// Whether the plan was reduced to the probes of `nodes_to_probe`.
    pub(super) is_partial: bool,
    /// When the next self-stop grace period of a lost node ends.
    pub(super) self_stop_deadline: Option<Instant>,
    /// The change that removes the constraints of finished moves.
    pub(super) move_cleanup: Option<ConfigurationChange>,
    /// The failures to clear, so that the next plan repeats their starts.
    pub(super) retries: Vec<FailedService>,
    /// `None` if the plan has no actions.
    pub(super) transition: Option<Transition>,
}

/// The progress of a plan that is computed outside the controller.
#[derive(Debug, Default)]
pub(super) enum Planning {
    #[default]
    Idle,
    Requested(PlanRequest),
    Running,
    Done(Box<ComputedPlan>),
}

impl PlanRequest {
    /// The leader term in which the plan was requested.
    #[must_use]
    pub const fn term(&self) -> LeaderTerm {
        self.term
    }

    /// Runs the scheduler.
    #[must_use]
    pub fn compute(self) -> ComputedPlan {
        let mut configuration = effective::configuration(&self.state);
        let mut status = effective::status(&self.state, true);
        effective::add_cluster_attributes(&mut status, &self.state.name, Some(&self.leader));
        if self.is_quorum_ending {
            planned_stop::prepare_for_quorum_loss(&mut configuration, &mut status);
        }
        let self_stop_deadline = self_stop::mark_possibly_running(
            &configuration,
            &mut status,
            &self.last_contacts,
            (self.now, self.date),
            &|node| self.bounds.of(&self.state, node),
        );
        let independent = (!self.replaced_nodes.is_empty())
            .then(|| IndependentVolumes::find(&self.state, &configuration, &self.replaced_nodes));
        independent.iter().for_each(|volumes| volumes.forbid_promotions(&mut status));
        let mut plan = schedule(&configuration, &status, self.date);
        let check = RetryCheck {
            state: &self.state,
            configuration: &configuration,
            status: &status,
            plan: &plan,
            date: self.date,
        };
        let retries = check.select(&self.due_retries);
        independent.iter().for_each(|volumes| volumes.reduce(&mut plan));
        let is_due_first = |action: &Action| action.task == Task::Probe && self.nodes_to_probe.contains(&action.node);
        let is_partial = plan.actions.iter().any(is_due_first);
        if is_partial {
            plan.retain(is_due_first);
        }
        let move_cleanup = service_control::settle(&effective::written(&self.state), &status, self.date, &plan)
            .filter(|_| !is_partial && independent.is_none() && !self.is_quorum_ending);
        deferral::defer_related(&mut plan, &mut configuration, &self.state, &self.in_flight);
        let transition = (!plan.actions.is_empty()).then(|| {
            let limit = |count: usize| (count > 0).then_some(count);
            let node = limit(configuration.pace.node_actions_max).or(Some(NODE_ACTIONS_DEFAULT));
            let limits = ConcurrencyLimits { cluster: limit(configuration.pace.actions_max), node };
            let mut planned = ClusterState { status: status.clone(), ..(*self.state).clone() };
            if let Some(revision) = planned.revisions.last_mut() {
                Arc::make_mut(revision).configuration = configuration;
            }
            Transition::new(self.term.id, self.transition_number, &plan, &planned, self.date, limits)
        });
        ComputedPlan { request: self, status, plan, is_partial, self_stop_deadline, move_cleanup, retries, transition }
    }

    /// Whether no node has joined, left, restarted or been fenced between this request and `state`.
    pub(super) fn has_same_nodes(&self, state: &ClusterState) -> bool {
        let nodes = |state: &ClusterState| -> Vec<_> {
            state.status.nodes.iter().map(|(name, it)| (name.clone(), it.is_member, it.is_expected, it.joins)).collect()
        };
        self.state.members == state.members && nodes(&self.state) == nodes(state)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::LeaderActivity;
    use crate::controller::{Action, Controller, Event, MembershipView};
    use crate::state::history::Report;
    use crate::state::{Entry, Incarnation, LeaderId};

    /// A leader of the nodes `a` and `b` that plans in the background.
    struct Fixture {
        controller: Controller,
        state: Arc<ClusterState>,
    }

    impl Fixture {
        fn new(text: &str) -> Self {
            let state = Arc::new(effective::tests::state(&format!("property set stonith-enabled=false\n{text}")));
            let controller =
                Controller::new("a".into(), Incarnation::default(), crate::grants::LeaseTiming::ORDINARY, true);
            let mut leader = Self { controller: controller.with_background_planning(), state };
            leader.elect(1);
            leader
        }

        fn elect(&mut self, number: u64) {
            self.handle(Event::Leadership(Some(LeaderTerm {
                number,
                id: LeaderId::default(),
                since: Instant::default(),
            })));
            for node in ["a", "b"] {
                self.handle(Event::InFlight { asked: Default::default(), node: node.into(), in_flight: Vec::new() });
            }
        }

        /// Handles an event, and counts the operations that are sent to nodes.
        fn handle(&mut self, event: Event<'_>) -> usize {
            let mut actions = Vec::new();
            for event in [event, Event::Poll(MembershipView { has_quorum: true, ..MembershipView::default() })] {
                self.controller.handle((Instant::default(), Timestamp(0)), &self.state, event, &mut actions);
            }
            actions.iter().filter(|action| matches!(action, Action::Request { .. })).count()
        }

        fn apply(&mut self, report: Report) {
            let entry = Entry::Report(report);
            Arc::make_mut(&mut self.state).apply(LeaderId::default(), &entry).unwrap();
            self.handle(Event::Followed { entry: &entry, is_news: true });
        }

        /// Computes the requested plan while `meanwhile` happens, and counts the operations that the result starts.
        fn plan(&mut self, meanwhile: impl FnOnce(&mut Self)) -> usize {
            let request = self.controller.take_plan_request().expect("a plan is requested");
            meanwhile(self);
            self.controller.on_plan_computed(request.compute());
            self.handle(Event::Poll(MembershipView { has_quorum: true, ..MembershipView::default() }))
        }
    }

    const WEB: &str = "resource create web Dummy";

    fn set_attribute(leader: &mut Fixture) {
        leader.apply(Report::Attribute { node: "a".into(), name: "load".into(), value: Some("1".into()) });
    }

    #[test]
    fn plan_starts_only_when_its_result_is_returned() {
        let started = Fixture::new(WEB).plan(|leader| {
            assert!(leader.controller.take_plan_request().is_none());
            assert_ne!(leader.controller.work(), LeaderActivity::default());
        });
        assert_eq!(started, 2);
    }

    #[test]
    fn outdated_plan_is_discarded_but_constant_changes_do_not_block_all_actions() {
        let mut leader = Fixture::new(WEB);
        assert_eq!([(); 3].map(|()| leader.plan(set_attribute)), [0, 0, 2]);
    }

    #[test]
    fn plan_is_never_used_after_a_node_has_rejoined_or_the_term_has_changed() {
        let mut leader = Fixture::new(WEB);
        for _ in 0..5 {
            assert_eq!(leader.plan(|it| it.apply(Report::Joined { node: "b".into(), daemon: None, at: None })), 0);
        }
        assert_eq!(leader.plan(|leader| leader.elect(2)), 0);
        assert_eq!(leader.plan(|_| {}), 2);
    }

    #[test]
    fn failed_plan_is_reported_and_is_repeated_at_once_only_for_a_new_configuration() {
        let mut leader = Fixture::new(WEB);
        let term = leader.controller.take_plan_request().unwrap().term();
        leader.controller.on_plan_failed(term, "overflow");
        set_attribute(&mut leader);
        assert!(leader.controller.take_plan_request().is_none());
        assert_eq!(leader.controller.work().idle.unwrap(), "the scheduler has failed: overflow");

        let revision = (**leader.state.revisions.last().unwrap()).clone();
        let change = Entry::Configure { from: revision.number, revision };
        Arc::make_mut(&mut leader.state).apply(LeaderId::default(), &change).unwrap();
        leader.handle(Event::Followed { entry: &change, is_news: true });
        assert_eq!(leader.plan(|_| {}), 2);
        assert_eq!(leader.controller.work().idle, None);
    }

    #[test]
    fn probes_of_many_resources_are_limited_on_each_node() {
        let lines: Vec<String> = (0..50).map(|number| format!("resource create x{number} Dummy")).collect();
        assert_eq!(Fixture::new(&lines.join("\n")).plan(|_| {}), 2 * NODE_ACTIONS_DEFAULT);
    }
}
