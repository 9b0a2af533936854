//! The leader's part of the controller: it decides membership, computes and runs plans, and renews leases.
//!
//! ```text
//! elected ─▶ ask for running operations ─▶ plan ─▶ transition ─▶ (something has changed) ─▶ plan …
//! ```
//!
//! This state is valid for one leader term only. Everything durable is in the cluster log.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::planning::{ComputedPlan, PlanRequest, Planning};
use super::policy::Consultation;
use super::{Action, Contact, Controller, Level, Reign};
use crate::execution::inquiry::InFlight;
use crate::execution::round::{self, End};
use crate::execution::{Demand, Inquiry, Round, Wish, node};
use crate::fencing::unfencing;
use crate::grants::{Leader, LeaderAction, LeaderEvent};
use crate::history::Report;
use crate::overview::Work;
use crate::plan::{Plan, Task};
use crate::state::{ClusterState, Entry, MemberKind, Revision};
use crate::words::Change;
use crate::{domain, effective};
use shimai_model::time::Instant;

/// How often the scheduler runs when nothing has changed, so that failures can expire.
pub(super) const REVIEW: Duration = Duration::from_secs(10);

/// The maximum number of status lines shown for a transition.
const LINES_MAX: usize = 40;

/// The timeout for a grant. It covers another holder's lease and a few elections.
const GRANT_PATIENCE: Duration = Duration::from_secs(10);

/// How long planning waits for a node that is unfencing itself. After that, the node is treated as in standby and its
/// services are moved.
const UNFENCING_PATIENCE: Duration = Duration::from_secs(5);

/// Outdated plans that are discarded in a row. The next one starts its first actions anyway, so that changes that come faster than
/// the scheduler runs cannot prevent a failover.
const DISCARDED_PLANS_MAX: u32 = 2;

/// The controller's state for one term as leader.
pub(super) struct Lead {
    reign: Reign,
    grants: Leader,
    /// Tracks the nodes that may still run operations for a former leader.
    inquiry: Inquiry,
    rounds: u64,
    round: Option<Round>,
    planning: Planning,
    /// Whether the plan that is being computed is only the periodic review.
    is_reviewing: bool,
    discarded_plans: u32,
    /// Something has changed since the last plan.
    is_stale: bool,
    /// Whether the last plan needs fencing that a tie-breaker forbids this node.
    is_vetoed: bool,
    /// When the self-stop grace period of a lost node ends, if a service is waiting for that.
    doubt_ends: Option<Instant>,
    /// The earliest time at which a node's heartbeat times out.
    patience_ends: Option<Instant>,
    /// The latest period in which this leader has checked heartbeats without a break and with quorum.
    listening: Range<Instant>,
    /// Whether quorum was seen in this term. It may be reported shortly after the election.
    has_had_quorum: bool,
    reviewed: Instant,
    /// The latest time at which a node may have joined.
    joined: Instant,
    /// Promotions that wait for their grant.
    turns: Vec<Turn>,
    /// Nodes whose join or loss is proposed but not committed yet.
    judging: BTreeSet<String>,
    pub(super) policy: Consultation,
}

/// A promotion that waits for its grant. The grant is requested only during this wait. A request that outlived its plan
/// could be granted to the daemon's next incarnation, which may have lost data that the other replica has.
struct Turn {
    service: String,
    resource: String,
    node: String,
    /// The request that is sent to the node once it has the grant.
    demand: Demand,
    /// When the wait times out and the plan is abandoned.
    until: Instant,
}

impl Lead {
    pub(super) fn check(&self) {
        self.round.iter().for_each(Round::check);
    }

    /// The latest time at which a member may have been in contact. The previous leader may have had contact until this
    /// one was elected.
    fn heard(&self, contact: Option<&Contact>) -> Instant {
        contact.map_or(self.reign.since, |contact| contact.heard.max(self.reign.since))
    }

    pub(super) fn is_idle(&self) -> bool {
        self.round.is_none() && !self.is_stale && !self.is_planning_a_change()
    }

    fn is_planning_a_change(&self) -> bool {
        !matches!(self.planning, Planning::Idle) && (self.is_stale || !self.is_reviewing)
    }

    pub(super) fn next_deadline(&self, state: &ClusterState) -> Option<Instant> {
        let round = self.round.as_ref().and_then(Round::next_deadline);
        let deadlines = [
            self.grants.next_deadline(state),
            self.inquiry.next_deadline(),
            round,
            self.doubt_ends,
            self.patience_ends,
        ];
        deadlines.into_iter().flatten().min()
    }
}

impl Controller {
    pub(super) fn begin_lead(&mut self, reign: Reign) {
        if self.lead.as_ref().is_some_and(|lead| lead.reign.number == reign.number) {
            return;
        }
        self.tell_executor(node::Event::Leader(reign.id));
        self.log(Level::Info, format!("this node is the cluster leader in term {}", reign.id.term));
        let now = self.now;
        let nodes = self.state.status.nodes.iter().filter(|(_, node)| node.is_member).map(|(name, _)| name.clone());
        let seed = self.incarnation.random ^ reign.number ^ reign.id.term.rotate_left(32);
        self.lead = Some(Lead {
            reign,
            grants: Leader::new(self.timing, seed),
            inquiry: Inquiry::new(now, nodes),
            // Nodes obey the highest transition number, and a restarted leader may continue in the same Raft term.
            rounds: self.incarnation.counter << 40 | reign.number << 20,
            round: None,
            planning: Planning::Idle,
            is_reviewing: false,
            discarded_plans: 0,
            is_stale: true,
            is_vetoed: false,
            doubt_ends: None,
            patience_ends: None,
            listening: reign.since..now,
            has_had_quorum: false,
            reviewed: now,
            joined: now,
            turns: Vec::new(),
            judging: BTreeSet::new(),
            policy: Consultation::default(),
        });
        self.tell_grants(LeaderEvent::Elected { leader: reign.id, since: reign.since });
    }

    pub(super) fn end_lead(&mut self) {
        if self.lead.take().is_some() {
            self.log(Level::Info, "this node is no longer the leader");
            self.actions.push(Action::WithdrawFencing);
        }
    }

    /// The leader's current activity for the status display: running and waiting steps, or the reason why it is idle.
    #[must_use]
    pub fn work(&self) -> Work {
        let idle = |why: String| Work { doing: Vec::new(), idle: Some(why) };
        let Some(lead) = &self.lead else { return idle(format!("{} is not the leader", self.node)) };
        let busy: Vec<&str> = lead.inquiry.status().map(|(node, _)| node).collect();
        let judged: Vec<&str> = lead.judging.iter().map(String::as_str).collect();
        match &lead.round {
            Some(round) => {
                let mut doing: Vec<String> = round.status(self.now).to_string().lines().map(str::to_owned).collect();
                let left = doing.len().saturating_sub(LINES_MAX);
                doing.truncate(LINES_MAX);
                doing.extend((left > 0).then(|| format!("  and {left} more")));
                let turns = lead.turns.iter();
                doing.extend(turns.map(|turn| format!("  {} is about to be granted to {}", turn.resource, turn.node)));
                Work { doing, idle: None }
            }
            None if !self.sight.has_quorum => idle("a majority has not confirmed this node as the leader".into()),
            None if !busy.is_empty() => {
                idle(format!("waiting for {} to report its running operations", busy.join(", ")))
            }
            None if !judged.is_empty() => {
                idle(format!("{} is joining or leaving, and the change is not committed yet", judged.join(", ")))
            }
            None if lead.is_planning_a_change() => idle("the scheduler is running".into()),
            None if lead.is_vetoed => idle(format!(
                "a node must be fenced, but {} is not allowed to fence; run `shimai quorum status` there for the \
                 reason",
                self.node
            )),
            None => lead.policy.failure.clone().map_or_else(Work::default, idle),
        }
    }

    /// Marks the current plan as outdated, because `what` has changed.
    pub(super) fn on_change(&mut self, what: &str) {
        self.tell_round(round::Event::Changed(what));
        if let Some(lead) = &mut self.lead {
            lead.is_stale = true;
        }
    }

    /// Requests a new plan after the current one. It is not aborted, because plans themselves change grant records.
    pub(super) fn on_record_changed(&mut self) {
        if let Some(lead) = &mut self.lead {
            lead.is_stale = true;
        }
    }

    pub(super) fn on_report(&mut self, report: &Report) {
        if let (Some(lead), Report::Lost { node, .. } | Report::Left { node, .. } | Report::Fenced { node, .. }) =
            (&mut self.lead, report)
        {
            lead.inquiry.on_lost(node);
        }
        if let (Some(lead), Report::Joined { .. }) = (&mut self.lead, report) {
            lead.joined = self.now;
        }
        // Services that were stopped until the next membership change may start now.
        let is_change = matches!(report, Report::Joined { .. } | Report::Lost { .. } | Report::Left { .. });
        if self.lead.is_some() && is_change {
            self.configure_after(report);
        }
        self.tell_round(round::Event::Report(report));
        if let Some(lead) = self.lead.as_mut().filter(|lead| lead.round.is_none()) {
            lead.is_stale = true;
        }
    }

    /// Applies the rgmanager-style policies for a membership change and for the first node to join.
    fn configure_after(&mut self, report: &Report) {
        let written = effective::written(&self.state);
        let takes_part = |name: &String| self.state.status.nodes.get(name).is_some_and(|node| node.is_member);
        let is_first = matches!(report, Report::Joined { node, .. } if !self.state.members.keys().any(|it| it != node && takes_part(it)));
        let anew = is_first.then(|| domain::on_new_quorum(&written)).flatten();
        let begun = anew.as_ref().map_or(&written, |change| &change.configuration);
        if let Some(change) = domain::on_node_change(begun).or(anew) {
            self.configure(change);
        }
    }

    /// Proposes an automatic configuration change. If it conflicts with a concurrent change, it is derived again later.
    pub(super) fn configure(&mut self, Change { configuration, sentence, .. }: Change) {
        let revision = Revision { number: 0, at: self.date, by: self.node.clone(), sentence, configuration };
        self.actions.push(Action::Propose(Box::new(Entry::Configure { from: self.state.revision(), revision })));
    }

    pub(super) fn settle_lead(&mut self) {
        if self.lead.is_none() {
            return;
        }
        self.tell_grants(LeaderEvent::Tick);
        self.judge_members();
        self.ask_what_is_under_way();
        self.take_turns();
        self.tell_round(round::Event::Tick);
        self.collect_plan();
        self.end_round();
        self.make_plan();
    }

    /// Proposes a join for each node that is in contact again, and a loss for each that timed out or restarted.
    fn judge_members(&mut self) {
        let Some(lead) = &mut self.lead else { return };
        let (now, at) = (self.now, Some(self.date));
        // Several heartbeats may be late on a busy machine.
        let patience = self.timing.lease() * 2 / 3;
        // A leader that was cut off or suspended sees every node as silent, and its successor would commit those
        // losses.
        lead.has_had_quorum |= self.sight.has_quorum;
        let was_deaf = (lead.has_had_quorum && !self.sight.has_quorum) || now.since(lead.listening.end) > patience / 2;
        lead.listening = if was_deaf { now } else { lead.listening.start }..now;
        lead.patience_ends = None;
        if !self.sight.has_quorum {
            return;
        }
        let mut reports = Vec::new();
        for (name, member) in &self.state.members {
            if member.kind != MemberKind::Node || lead.judging.contains(name) {
                continue;
            }
            let status = self.state.status.nodes.get(name);
            let (incarnation, contact) = (member.incarnation, self.sight.contacts.get(name));
            let is_heard = now.since(lead.heard(contact)) < patience;
            let heard = lead.heard(contact).max(lead.listening.start);
            let is_silent = now.since(heard) >= patience;
            lead.patience_ends = lead.patience_ends.into_iter().chain((!is_silent).then_some(heard + patience)).min();
            let takes_part = status.is_some_and(|node| node.is_member);
            let is_known = status.is_some_and(|node| node.daemon == incarnation);
            // Admit a restarted node only after the log has its new incarnation. Admitted under the old one, it would
            // be declared lost immediately.
            let is_latest =
                incarnation.is_some() && contact.and_then(|it| it.start).is_none_or(|start| Some(start) == incarnation);
            let has_ended = status.is_some_and(|node| node.ended.is_some() && node.ended == incarnation);
            let node = name.clone();
            reports.push(match (takes_part, is_heard) {
                (true, _) if is_silent || !is_known => Report::Lost { node, at },
                (false, true) if contact.is_some() && is_latest && !has_ended => {
                    Report::Joined { node, daemon: incarnation, at }
                }
                _ => continue,
            });
            lead.judging.insert(name.clone());
        }
        for report in reports {
            if let Report::Lost { node, .. } = &report {
                self.log(Level::Warn, format!("node {node} is lost: its heartbeat timed out or its daemon restarted"));
            }
            self.report(report);
        }
    }

    pub(super) fn on_judged(&mut self, node: &str) {
        if let Some(lead) = &mut self.lead {
            lead.judging.remove(node);
        }
    }

    fn ask_what_is_under_way(&mut self) {
        let Some(lead) = &mut self.lead else { return };
        self.actions.extend(lead.inquiry.ask(self.now).into_iter().map(Action::Inquire));
    }

    pub(super) fn on_in_flight(&mut self, node: &str, in_flight: Vec<InFlight>) {
        if let Some(lead) = &mut self.lead {
            lead.inquiry.on_answer(node, in_flight);
        }
    }

    fn end_round(&mut self) {
        let Some(lead) = &mut self.lead else { return };
        let Some(end) = lead.round.as_ref().and_then(Round::end) else { return };
        lead.round = None;
        lead.is_stale |= end == End::Again;
        for Turn { resource, .. } in std::mem::take(&mut lead.turns) {
            self.tell_grants(LeaderEvent::Want { resource, node: None });
        }
    }

    fn make_plan(&mut self) {
        let (now, is_vetoed) = (self.now, self.sight.is_vetoed);
        let Some(lead) = &mut self.lead else { return };
        if !matches!(lead.planning, Planning::Idle) {
            return;
        }
        lead.is_stale |= lead.is_vetoed && !is_vetoed;
        lead.is_stale |= lead.doubt_ends.take_if(|end| *end <= now).is_some();
        lead.is_reviewing = !lead.is_stale;
        lead.is_stale |= now.since(lead.reviewed) >= REVIEW;
        let is_busy = lead.round.is_some() || !lead.inquiry.is_over() || !lead.judging.is_empty();
        let is_joining = now.since(lead.joined) < UNFENCING_PATIENCE && unfencing::is_under_way(&self.state.status);
        let is_busy = is_busy || is_joining || lead.policy.is_awaited(now, self.state.revision());
        if is_busy || !lead.is_stale || !self.sight.has_quorum {
            return;
        }
        (lead.is_stale, lead.doubt_ends) = (false, None);
        let heard =
            self.state.members.keys().map(|name| (name.clone(), lead.heard(self.sight.contacts.get(name)))).collect();
        let (state, date, timing) = (Arc::clone(&self.state), self.date, self.timing);
        let leader = self.node.clone();
        let request =
            PlanRequest { state, leader, reign: lead.reign, round: lead.rounds + 1, heard, now, date, timing };
        if self.plans_in_background {
            lead.planning = Planning::Requested(request);
        } else {
            self.use_plan(request.compute());
        }
    }

    /// The plan that the caller has to compute, if one is due. Call this after each [`Event::Look`](super::Event::Look).
    pub fn take_plan_request(&mut self) -> Option<PlanRequest> {
        let planning = &mut self.lead.as_mut()?.planning;
        match std::mem::replace(planning, Planning::Running) {
            Planning::Requested(request) => Some(request),
            other => {
                *planning = other;
                None
            }
        }
    }

    /// Accepts the result of a [`PlanRequest`]. It takes effect at the next [`Event::Look`](super::Event::Look).
    pub fn on_plan_computed(&mut self, computed: ComputedPlan) {
        if let Some(lead) = self.lead.as_mut().filter(|lead| lead.reign == computed.request.reign) {
            lead.planning = Planning::Done(Box::new(computed));
        }
    }

    /// Uses or discards a plan that was computed in the background.
    fn collect_plan(&mut self) {
        let Some(lead) = self.lead.as_mut().filter(|lead| matches!(lead.planning, Planning::Done(_))) else { return };
        let Planning::Done(computed) = std::mem::take(&mut lead.planning) else { return };
        let is_usable =
            self.sight.has_quorum && lead.judging.is_empty() && computed.request.has_same_nodes(&self.state);
        let is_outdated = lead.is_stale;
        if !is_usable || (is_outdated && lead.discarded_plans < DISCARDED_PLANS_MAX) {
            (lead.is_stale, lead.discarded_plans) = (true, lead.discarded_plans + u32::from(is_usable));
            return;
        }
        lead.discarded_plans = 0;
        self.use_plan(*computed);
        if is_outdated {
            self.on_change("the cluster state");
        }
    }

    fn use_plan(&mut self, ComputedPlan { request, status, plan, doubt_ends, settled, round }: ComputedPlan) {
        let Some(lead) = &mut self.lead else { return };
        (lead.reviewed, lead.doubt_ends) = (self.now, doubt_ends);
        lead.is_vetoed = self.sight.is_vetoed && plan.actions.iter().any(|action| action.task == Task::Fence);
        if lead.is_vetoed {
            return;
        }
        if self.consult(&status, &plan) {
            return self.on_change("the placement from policy-exec");
        }
        // A change that is based on an older revision would undo the newer one.
        if let Some(change) = settled.filter(|_| request.state.revision() == self.state.revision()) {
            self.configure(change);
        }
        let Some(lead) = self.lead.as_mut().filter(|_| round.is_some()) else { return };
        (lead.rounds, lead.round) = (request.round, round);
        self.log(Level::Info, format!("plan {}: {}", request.round & 0xf_ffff, in_words(&plan)));
        self.tell_round(round::Event::Tick);
    }

    pub(super) fn tell_round(&mut self, event: round::Event<'_>) {
        let mut actions = Vec::new();
        if let Some(round) = self.lead.as_mut().and_then(|lead| lead.round.as_mut()) {
            round.handle(self.now, event, &mut actions);
        }
        for action in actions {
            match action {
                round::Action::Demand { node, demand } => self.demand(node, demand),
                round::Action::Turn { node, demand } => self.begin_turn(node, demand),
                round::Action::Fence { node, how, delay, ticket } => {
                    self.actions.push(Action::Fence { node, how, delay, ticket })
                }
                round::Action::Propose(report) => self.report(report),
                round::Action::Release { node } => {
                    self.report(Report::Left { node, at: Some(self.date) });
                }
            }
        }
    }

    /// Sends a request to a node. If it does not arrive, the transition resends it or the node is declared lost.
    fn demand(&mut self, node: String, demand: Demand) {
        self.actions.push(Action::Demand { node, demand });
    }

    /// Sends a request that changes a volume's role. A promotion first waits until the node has the grant.
    fn begin_turn(&mut self, node: String, demand: Demand) {
        let Wish::Call { call, .. } = &demand.wish else { return self.demand(node, demand) };
        if !effective::has_grants(&call.parameters) {
            return self.demand(node, demand);
        }
        let resource = effective::resource_of(&call.service, &call.parameters);
        if call.operation != "promote" {
            self.tell_grants(LeaderEvent::Want { resource, node: None });
            return self.demand(node, demand);
        }
        self.tell_grants(LeaderEvent::Want { resource: resource.clone(), node: Some(node.clone()) });
        if let Some(lead) = &mut self.lead {
            let asked = lead.turns.iter().position(|turn| turn.demand.ticket == demand.ticket);
            let until = match asked.map(|asked| lead.turns.remove(asked)) {
                Some(earlier) => earlier.until,
                None => self.now + GRANT_PATIENCE,
            };
            lead.turns.push(Turn { service: call.service.clone(), resource, node, demand, until });
        }
    }

    /// Sends the waiting promotions whose grants are committed, and abandons those that timed out.
    fn take_turns(&mut self) {
        let Some(lead) = &mut self.lead else { return };
        let holds = |resource: &str, node: &str| {
            let record = self.state.grants.record(resource).zip(self.state.start_of(node));
            record.is_some_and(|(record, start)| record.is_held_by(node, start))
        };
        let now = self.now;
        let (due, left): (Vec<_>, Vec<_>) =
            std::mem::take(&mut lead.turns).into_iter().partition(|turn| holds(&turn.resource, &turn.node));
        let (late, left): (Vec<_>, _) = left.into_iter().partition(|turn| turn.until <= now);
        lead.turns = left;
        for Turn { resource, node, demand, .. } in due {
            self.tell_grants(LeaderEvent::Want { resource, node: None });
            self.demand(node, demand);
        }
        late.into_iter().for_each(|turn| self.give_up_turn(turn));
    }

    fn give_up_turn(&mut self, Turn { service, resource, node, demand, .. }: Turn) {
        let reason = format!("{resource} was not granted to {node}");
        self.log(Level::Warn, format!("{reason}; computing a new plan"));
        // A node that got the grant for an aborted plan is serving, but no plan would demote it. A probe reveals that.
        let holder = self.state.grants.record(&resource).and_then(|record| record.holder.as_ref());
        let is_there = |name: &String| self.state.status.nodes.get(name).is_some_and(|it| it.is_member);
        if let Some(holder) = holder.map(|it| it.node.clone()).filter(is_there) {
            self.report(Report::Cleanup { service: Some(service), node: Some(holder) });
        }
        self.tell_grants(LeaderEvent::Want { resource, node: None });
        self.tell_round(round::Event::Declined { ticket: demand.ticket, reason });
    }

    pub(super) fn tell_grants(&mut self, event: LeaderEvent) {
        let mut actions = Vec::new();
        if let Some(lead) = &mut self.lead {
            lead.grants.handle(self.now, &self.state, event, &mut actions);
        }
        for action in actions {
            match action {
                LeaderAction::Confirm { round } => self.actions.push(Action::Confirm(round)),
                LeaderAction::Answer { node, answer } => self.actions.push(Action::Answer { node, answer }),
                LeaderAction::Propose { resource, entry } => self.actions.push(Action::Grant { resource, entry }),
                LeaderAction::Refuse { resource } => {
                    self.log(
                        Level::Warn,
                        format!("{resource}: cannot force the grant: its holder is alive and must release it first"),
                    );
                }
            }
        }
    }

    pub(super) fn on_confirmed(&mut self, round: u64, is_confirmed: bool) {
        self.tell_grants(match is_confirmed {
            true => LeaderEvent::Confirmed { round },
            false => LeaderEvent::Unconfirmed { round },
        });
    }
}

fn in_words(plan: &Plan) -> String {
    let mut words: Vec<String> = plan.actions.iter().map(ToString::to_string).collect();
    let left = words.len().saturating_sub(8);
    words.truncate(8);
    let more = if left > 0 { format!(", and {left} more") } else { String::new() };
    format!("{}{more}", words.join(", "))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::controller::{Event, Sight};
    use crate::grants::Timing;
    use crate::state::{LeaderId, Member};
    use crate::status::Moment;
    use shimai_model::member::Incarnation;

    /// Gives a leader each (milliseconds, has quorum) view, and returns when it declares a silent node lost.
    fn lost_at(looks: impl IntoIterator<Item = (u64, bool)>) -> Option<u64> {
        let (mut state, incarnation) = (ClusterState::default(), Incarnation { counter: 1, random: 1 });
        let (addresses, fingerprint) = Default::default();
        let member = Member { number: 1, kind: MemberKind::Node, addresses, fingerprint, incarnation: None };
        for entry in [
            Entry::Admit { node: "bravo".into(), member },
            Entry::Start { node: "bravo".into(), incarnation },
            Entry::Report(Report::Joined { node: "bravo".into(), daemon: Some(incarnation), at: None }),
        ] {
            state.apply(LeaderId::default(), &entry).expect("it is followed");
        }
        let (state, mut controller) =
            (Arc::new(state), Controller::new("alpha".into(), incarnation, Timing::ORDINARY, true));
        let mut finds = |milliseconds: u64, event: Event<'_>| {
            let (now, mut actions) = (Instant::default() + Duration::from_millis(milliseconds), Vec::new());
            controller.handle((now, Moment(0)), &state, event, &mut actions);
            actions
                .iter()
                .any(|it| matches!(it, Action::Insist(entry) if matches!(**entry, Entry::Report(Report::Lost { .. }))))
        };
        finds(0, Event::Reign(Some(Reign { number: 1, id: LeaderId::default(), since: Instant::default() })));
        let mut looks = looks.into_iter();
        looks
            .find(|&(at, has_quorum)| finds(at, Event::Look(Sight { has_quorum, ..Sight::default() })))
            .map(|look| look.0)
    }

    #[test]
    fn leader_does_not_count_its_own_outage_towards_a_heartbeat_timeout() {
        let times = || (0..50).map(|look| look * 100);
        assert_eq!(lost_at(times().map(|at| (at, at > 200))), Some(1000));
        assert_eq!(lost_at(times().map(|at| (at, !(600..=2000).contains(&at)))), Some(3000), "it was cut off");
        assert_eq!(
            lost_at(times().filter(|at| !(300..2000).contains(at)).map(|at| (at, true))),
            Some(3000),
            "it stood still"
        );
    }
}
