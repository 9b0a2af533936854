//! How a daemon hands its node over to the next daemon, and how that one adopts what still runs.
//!
//! ```text
//! old daemon   announce ─▶ release every grant ─▶ exit
//! new daemon   start the volumes ─▶ claim the next grants ─▶ serve in the same tenures ─▶ join ─▶ restore the attributes and
//!              adopt the virtual IPs ─▶ done
//! ```
//!
//! The new daemon does this without a plan, because a probe of a mounted file system would wait for its paused device. The leader's
//! probes afterwards find the services running.
//!
//! `replacement` has the side of the other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::replacement::{Notice, REPLACEMENT_ATTRIBUTE};
use super::{Controller, LogLevel};
use crate::agents::{AgentCall, AgentClass, AgentResult, Native};
use crate::grants::{HolderEvent, Record, SELF_STOP_TIMEOUT};
use crate::scheduler::effective;
use crate::state::history::{Report, SHUTDOWN_ATTRIBUTE};
use crate::state::{ClusterState, MemberKind};
use crate::status::{NodeStatus, code, is_active};
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// What a daemon continues of the previous daemon of the same boot.
#[derive(Clone, Debug)]
pub struct Resumption {
    /// Whether the previous daemon announced its replacement. Otherwise it crashed.
    pub is_planned: bool,
    /// When this daemon gives up.
    pub deadline: Instant,
    /// By resource, the epoch and the tenure of the previous daemon's grant. Its disks must have every acknowledged write.
    pub grants: BTreeMap<String, (u64, u64)>,
}

impl Resumption {
    /// Creates the value from its fields.
    #[must_use]
    pub fn new(is_planned: bool, deadline: Instant, grants: BTreeMap<String, (u64, u64)>) -> Self {
        Self { is_planned, deadline, grants }
    }
}

/// A step of the old daemon in a planned replacement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplacementStep {
    /// Ask the cluster to wait for the next daemon.
    Announce,
    /// Withdraw the announcement.
    Cancel,
    /// Call no more agents, demote the volumes and release their grants. The caller has paused their clients.
    Release,
}

/// This daemon's part in a replacement.
#[derive(Debug, Default)]
pub(super) struct Succession {
    stage: Stage,
    attempts: u64,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Announcing,
    Releasing,
    Resuming(Box<Resuming>),
    /// `Notice::Done` is due. The flag is set once the log has shown it after this daemon's join.
    Done(bool),
}

#[derive(Debug)]
struct Resuming {
    resumption: Resumption,
    /// The last state before this daemon's join, which clears the node's status.
    previous: Arc<ClusterState>,
    phase: Phase,
    claims: BTreeMap<String, u64>,
    /// The services of the running agent calls. Their numbers are negative, unlike the executor's.
    calls: BTreeMap<i64, String>,
    last_call: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The applied log may be older than this daemon.
    CatchingUp,
    Promoting,
    Adopting,
    /// Results of probes from before the promotions are being cleared.
    CleaningUp,
}

impl Succession {
    /// Whether a new daemon may delay its self-stop. The other members wait until after its deadline, which leaves time for the stop.
    pub(super) fn may_wait_for_quorum(&self, now: Instant) -> bool {
        let Stage::Resuming(resuming) = &self.stage else { return false };
        resuming.resumption.is_planned && now + SELF_STOP_TIMEOUT < resuming.resumption.deadline
    }

    pub(super) fn is_releasing(&self) -> bool {
        matches!(self.stage, Stage::Releasing)
    }
}

/// The old daemon.
impl Controller {
    /// Begins a step, which takes effect at the next [`Event::Poll`](super::Event::Poll). A daemon that is still resuming ignores it.
    pub fn begin_replacement_step(&mut self, step: ReplacementStep) {
        let Succession { stage, attempts } = &mut self.succession;
        match (step, &*stage) {
            (ReplacementStep::Announce, Stage::Idle | Stage::Done(_)) => {
                (*stage, *attempts) = (Stage::Announcing, *attempts + 1)
            }
            (ReplacementStep::Cancel, Stage::Announcing) => *stage = Stage::Done(false),
            (ReplacementStep::Release, Stage::Announcing) => *stage = Stage::Releasing,
            _ => {}
        }
    }

    /// Whether the last step is complete on this node: the log has the announcement and no operation runs, or no grant is left.
    #[must_use]
    pub fn is_replacement_step_done(&self) -> bool {
        match self.succession.stage {
            Stage::Announcing => {
                self.is_published(&self.announcement())
                    && self.is_active()
                    && self.replacements.is_planned(&self.node)
                    && self.running_changes.is_empty()
            }
            Stage::Releasing => self.held_resources().is_empty(),
            Stage::Resuming(_) => false,
            Stage::Idle | Stage::Done(_) => true,
        }
    }

    fn announcement(&self) -> Notice {
        Notice::Announced { daemon: self.incarnation, attempt: self.succession.attempts }
    }

    fn held_resources(&self) -> Vec<String> {
        let held = self.state.grants.records().filter(|(_, record)| record.is_held_by(&self.node, self.incarnation));
        held.map(|(resource, _)| resource.to_owned()).collect()
    }

    fn is_published(&self, notice: &Notice) -> bool {
        self.state.attribute(&self.node, REPLACEMENT_ATTRIBUTE) == Some(&notice.encode())
    }

    /// Unlike `propose_attribute`, this does not wait for the join.
    fn publish(&mut self, notice: &Notice) {
        if !self.is_published(notice) && self.pending_attributes.insert(REPLACEMENT_ATTRIBUTE.to_owned()) {
            let node = self.node.clone();
            let name = REPLACEMENT_ATTRIBUTE.to_owned();
            self.report(Report::Attribute { node, name, value: Some(notice.encode()) });
        }
    }

    pub(super) fn settle_succession(&mut self) {
        match std::mem::take(&mut self.succession.stage) {
            Stage::Idle => {}
            Stage::Announcing => {
                self.publish(&self.announcement());
                self.succession.stage = Stage::Announcing;
            }
            Stage::Releasing => {
                self.held_resources()
                    .into_iter()
                    .for_each(|resource| self.drive_holder(HolderEvent::Release { resource }));
                self.succession.stage = Stage::Releasing;
            }
            Stage::Resuming(mut resuming) => {
                let is_done = self.resume(&mut resuming);
                // An attribute would give an arbiter a node status.
                let has_status = self.state.status.nodes.contains_key(&self.node);
                if !is_done {
                    self.succession.stage = Stage::Resuming(resuming);
                } else if has_status {
                    self.succession.stage = Stage::Done(false);
                    self.finish_resuming();
                }
            }
            Stage::Done(was_published) => {
                let done = Notice::Done { daemon: self.incarnation, attempt: self.succession.attempts };
                // An earlier notice may commit late, and a later join clears the attribute.
                if !was_published || self.state.attribute(&self.node, REPLACEMENT_ATTRIBUTE).is_some() {
                    self.publish(&done);
                }
                self.succession.stage = Stage::Done(was_published || self.is_active() && self.is_published(&done));
            }
        }
    }
}

/// The new daemon.
impl Controller {
    /// Makes a new controller continue the work of the previous daemon.
    #[must_use]
    pub fn with_resumption(mut self, resumption: Resumption) -> Self {
        self.holder.inherit(resumption.grants.clone());
        let previous = Arc::default();
        let phase = Phase::CatchingUp;
        let resuming =
            Resuming { resumption, previous, phase, claims: BTreeMap::new(), calls: BTreeMap::new(), last_call: 0 };
        self.succession.stage = Stage::Resuming(Box::new(resuming));
        self
    }

    /// Whether this daemon is still continuing the work of the previous one.
    #[must_use]
    pub fn is_resuming(&self) -> bool {
        matches!(self.succession.stage, Stage::Resuming(_))
    }

    pub(super) fn remember_previous_state(&mut self) {
        if let Stage::Resuming(resuming) = &mut self.succession.stage
            && self.state.status.nodes.get(&self.node).is_some_and(|status| status.daemon != Some(self.incarnation))
        {
            resuming.previous = Arc::clone(&self.state);
        }
    }

    /// Handles the result of one of this module's agent calls. A plan repeats a failed start, and records its failure.
    pub(super) fn on_adoption_ended(&mut self, number: i64, result: &AgentResult) {
        let Stage::Resuming(resuming) = &mut self.succession.stage else { return };
        if let Some(service) = resuming.calls.remove(&number).filter(|_| result.code != Some(code::OK)) {
            self.log(LogLevel::Warn, format!("cannot take over {service} from the previous daemon: {}", result.reason));
        }
    }

    /// Advances the phases. Returns true when nothing is left to do, or the time is up.
    fn resume(&mut self, resuming: &mut Resuming) -> bool {
        if resuming.resumption.deadline <= self.now {
            self.log(LogLevel::Warn, "this daemon has not taken over from the previous one within the time limit");
            if self.is_active() {
                self.clear_history();
            }
            return true;
        }
        if resuming.phase == Phase::CatchingUp {
            if self.state.start_of(&self.node) != Some(self.incarnation) {
                return false;
            }
            if self.state.members.get(&self.node).is_some_and(|member| member.kind == MemberKind::Arbiter) {
                return true;
            }
            resuming.phase = Phase::Promoting;
            self.start_volumes(resuming);
        }
        let is_promoting = self.update_claims(resuming);
        let is_planned = resuming.resumption.is_planned;
        let claims = resuming.claims.clone();
        self.publish(&Notice::Resuming { daemon: self.incarnation, is_planned, claims });
        let is_busy = !resuming.calls.is_empty() || !self.pending_attributes.is_empty() || !self.unlogged.is_empty();
        if is_promoting || is_busy || !self.is_active() {
            return false;
        }
        if resuming.phase == Phase::Promoting {
            resuming.phase = Phase::Adopting;
            self.adopt(resuming);
            return false;
        }
        let has_history = self.state.status.nodes.get(&self.node).is_some_and(|status| !status.history.is_empty());
        if has_history && resuming.phase == Phase::Adopting {
            resuming.phase = Phase::CleaningUp;
            self.clear_history();
            return false;
        }
        true
    }

    /// Has all services of this node probed again.
    fn clear_history(&mut self) {
        let cleanup = Report::Cleanup { service: None, node: Some(self.node.clone()) };
        self.unlogged.push(cleanup.clone());
        self.report(cleanup);
    }

    fn finish_resuming(&mut self) {
        if !Mutant::ContinueTenureAfterOtherHolder.active() {
            self.holder.inherit(BTreeMap::new());
        }
        self.publish(&Notice::Done { daemon: self.incarnation, attempt: 0 });
    }

    /// The start calls of the services that ran under the previous daemon, or that `is_wanted` names, if they use this agent.
    fn start_calls(&self, resuming: &Resuming, agent: Native, is_wanted: impl Fn(&str) -> bool) -> Vec<AgentCall> {
        let configuration = effective::configuration(&self.state);
        let previous =
            resuming.previous.status.nodes.get(&self.node).filter(|it| it.is_member && resuming.resumption.is_planned);
        let history = previous.into_iter().flat_map(|status: &NodeStatus| &status.history);
        let mut services: BTreeSet<String> =
            history.filter(|(_, records)| is_active(records)).map(|(service, _)| service.clone()).collect();
        let volumes = effective::granted_volumes(&configuration).into_iter();
        services.extend(volumes.filter(|(_, resource)| is_wanted(resource)).map(|(service, _)| service));
        let calls =
            services.iter().filter_map(|service| effective::manual_call(&configuration, service, "start", &self.node));
        calls.filter(|call| call.name().is_ok_and(|name| name.class == AgentClass::Native(agent))).collect()
    }

    fn run_calls(&mut self, resuming: &mut Resuming, calls: Vec<AgentCall>) {
        for call in calls {
            resuming.last_call -= 1;
            resuming.calls.insert(resuming.last_call, call.service.clone());
            self.call_agent(resuming.last_call, call);
        }
    }

    fn start_volumes(&mut self, resuming: &mut Resuming) {
        let calls =
            self.start_calls(resuming, Native::Volume, |resource| resuming.resumption.grants.contains_key(resource));
        self.run_calls(resuming, calls);
    }

    /// Whether the replica has the data that `record` describes. `None` while that is unknown.
    fn has_data_to_serve(&self, resource: &str, record: &Record) -> Option<bool> {
        if self.is_multi_copy(resource) && self.is_up(resource) {
            return self.has_usable_source(resource);
        }
        let Some(status) = self.replicas.get(resource).filter(|status| self.is_up(resource) && !status.lacks_data())
        else {
            return Some(false);
        };
        (status.is_current() && status.carried_as(record).is_some_and(|it| record.fits(&it))).then_some(true)
    }

    /// Claims each resource whose disks are ready, because a grant can remove the other copy from the in-sync set. Returns whether
    /// a resource may still come to serve.
    fn update_claims(&self, resuming: &mut Resuming) -> bool {
        let mut is_promoting = false;
        for (resource, (epoch, _)) in &resuming.resumption.grants {
            let Some(record) = self.state.grants.record(resource) else { continue };
            let is_diskless =
                self.state.grants.copies(resource).is_some_and(|it| it.can_continue_without_copy(record, &self.node));
            let is_next = record.epoch == *epoch && (is_diskless || record.counted.contains_key(&self.node));
            match self.has_data_to_serve(resource, record).filter(|_| is_next) {
                Some(true) => _ = resuming.claims.insert(resource.clone(), *epoch),
                Some(false) => _ = resuming.claims.remove(resource),
                None => {}
            }
            let is_granted = self.holder.epoch(resource).is_some();
            is_promoting |= (is_next || is_granted) && self.is_up(resource) && !self.is_serving(resource);
        }
        is_promoting
    }

    /// Restores the attributes that agents had set, and renews the virtual IPs, which the previous daemon left in the kernel.
    fn adopt(&mut self, resuming: &mut Resuming) {
        let previous = Arc::clone(&resuming.previous);
        let is_agents =
            |name: &str| name != SHUTDOWN_ATTRIBUTE && (!name.starts_with('#') || name.starts_with("#health"));
        for (name, value) in previous.status.nodes.get(&self.node).into_iter().flat_map(|status| &status.attributes) {
            if is_agents(name) && self.state.attribute(&self.node, name).is_none() {
                self.propose_attribute(name, Some(value.clone()));
            }
        }
        let serves_all = resuming.resumption.grants.keys().all(|resource| self.is_serving(resource));
        let has_grants = !resuming.resumption.grants.is_empty();
        let mut calls = self.start_calls(resuming, Native::Vip, |_| false);
        // The probe removes an address whose volume is not served here any more.
        calls.retain(|call| has_grants && serves_all || !self.lease_bound_services.contains(&call.service));
        self.run_calls(resuming, calls);
    }
}
