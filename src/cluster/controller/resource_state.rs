//! Per-resource lease state: passes the holder's actions to the local replicas, and their events to the holder.
//!
//! A promotion is a sequence of steps, which the replica performs. A failed step is retried after a delay while the
//! grant is valid.
//!
//! `cluster::grants` decides which step is due.

use std::collections::BTreeMap;
use std::time::Duration;

use super::orders::{OrderPurpose, WaitingCall};
use super::volumes::{HandshakeData, Order, ReplicaStatus};
use super::{Action, Controller, ForceRequest, LogLevel};
use crate::agents::{AgentCall, AgentResult};
use crate::grants::{self, Grantee, HolderAction, HolderEvent, Permit, RoleStep};
use crate::scheduler::bans;
use crate::scheduler::effective::{HOLDER_SCORE, LOST_CACHE, diskless_attribute, has_grants, resource_of};
use crate::state::Entry;
use crate::state::catalog::is_online;
use crate::status::code;
use shimai_model::ids::Ticket;
use shimai_model::member::Introduction;
use shimai_model::mutants::Mutant;
use shimai_model::replica_event::ReplicaEvent;
use shimai_model::time::Instant;

/// How long a Primary without a disk keeps its grant while it cannot reach the copy of an online peer. A mount that waits
/// for this Primary can then still stop within its default timeout.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(12);

mod comparison;
mod copies;
mod disk_versions;
mod failure;
mod lost_cache;
mod restart;
mod visit;

pub(super) use copies::GrantViews;
pub use restart::RestartStep;

/// How long to wait before a step that has failed is tried again.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The longest time that a newly attached disk needs to report its full state. A disk that is still unusable then is
/// not the in-sync copy.
const DISK_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// How much later than the leader this node may see the grant for a promotion. After that, the grant has gone to
/// another node, and a call that kept waiting would block planning on every leader.
const GRANT_LAG_MAX: Duration = Duration::from_secs(3);

/// How long a forcibly promoted replica waits for its grant. It covers another holder's lease and a few elections.
pub const FORCE_TIMEOUT: Duration = Duration::from_secs(10);

/// The controller's state for one replicated resource on this node.
#[derive(Debug, Default)]
pub(super) struct ResourceState {
    /// Whether the resource is up on this node.
    is_up: bool,
    /// Whether the replica has ended or hangs, and no plan has stopped the resource since.
    has_failed: bool,
    /// The service's name if the resource has no grants. An operator then promotes it, and the plan follows.
    unprotected_service: Option<String>,
    /// Whether the promotion is complete and the replica serves clients.
    is_serving: bool,
    /// Since when the replica is Primary without a grant.
    ungranted_since: Option<Instant>,
    /// Whether this replica is in the in-sync set. Stored so that it can be sent when the replica is up.
    is_in_sync: Option<bool>,
    permit: Option<Permit>,
    /// The value of `is_in_sync` that was last sent to the replica.
    sent_in_sync: Option<bool>,
    sent_handshake: Option<HandshakeData>,
    /// Since when the disks wait to be compared with the other in-sync copy.
    uncompared_since: Option<Instant>,
    disk_versions: disk_versions::DiskVersions,
    /// The generations that the grant record requires and that are not yet reported as durable.
    advancing: Option<BTreeMap<u16, u64>>,
    /// The running step, with its ticket and grant epoch.
    step: Option<(Ticket, u64, RoleStep)>,
    /// When to retry the step, if it failed.
    retry_at: Option<Instant>,
    /// The `Disk` step that is waiting for the disks' generations, and since when.
    pending_disk_step: Option<(Ticket, Instant)>,
    /// The node of the other replica, while that replica is connected.
    connected_peer: Option<Grantee>,
    /// Whether the peer was lost after the last `Facts`, so that their peer state is stale.
    is_peer_state_stale: bool,
    /// When the local disk was lost under the current grant. Replies wait until it leaves the in-sync set, which the
    /// last copy never does.
    disk_lost_at: Option<Instant>,
    lost_cache: Option<lost_cache::LostCache>,
    /// Since when this diskless Primary has been disconnected from the last in-sync copy, whose node is online.
    disconnected_since: Option<Instant>,
    /// The `promote` calls that wait for the replica to serve. `demote_calls` has the calls that wait for it to stop.
    promote_calls: Vec<WaitingCall>,
    demote_calls: Vec<i64>,
    multi_copy: copies::MultiCopyState,
    restart: Option<restart::Restart>,
}

impl Controller {
    /// Runs an operation of the built-in `volume` agent.
    pub(super) fn run_volume_agent(&mut self, number: i64, call: AgentCall) {
        let resource = resource_of(&call.service, &call.parameters);
        self.poll_scope.touch(&resource);
        let waiting_call = WaitingCall { number, started_at: self.now, timeout: call.timeout };
        let resource_state = self.resource_states.entry(resource.clone()).or_default();
        let reply = match call.operation.as_str() {
            "monitor" | "demote" if resource_state.has_failed => {
                Some(AgentResult::because(code::FAILED, failure::REASON))
            }
            "monitor" => {
                // A forcibly promoted replica may serve before the plan promotes it. That is not a monitor failure.
                let changes_role =
                    call.interval.is_zero() || call.meta.get("role").is_some_and(|role| role == "Promoted");
                Some(AgentResult::of(match (resource_state.is_running(), resource_state.is_serving && changes_role) {
                    (false, _) => code::NOT_RUNNING,
                    (true, false) => code::OK,
                    (true, true) => code::PROMOTED,
                }))
            }
            "start" if resource_state.restart.is_some() => Some(AgentResult::of(code::OK)),
            "start" => {
                let has_grants = has_grants(&call.parameters);
                resource_state.unprotected_service = (!has_grants).then_some(call.service);
                resource_state.has_failed = false;
                resource_state.multi_copy.on_start();
                self.send_tracked_order(OrderPurpose::Start(waiting_call), resource, Order::Start { has_grants });
                None
            }
            "stop" => {
                resource_state.has_failed = false;
                self.give_up_replica(&resource);
                self.send_tracked_order(OrderPurpose::Call(waiting_call), resource, Order::Stop);
                None
            }
            // The caller does not know yet that the resource was stopped.
            "promote" | "demote" if !resource_state.is_running() => Some(AgentResult::of(code::NOT_RUNNING)),
            "demote" if resource_state.unprotected_service.is_some() => {
                self.send_tracked_order(OrderPurpose::Call(waiting_call), resource, Order::StepDown);
                None
            }
            "promote" if resource_state.unprotected_service.is_some() && !resource_state.is_serving => Some(
                AgentResult::because(code::FAILED, "its peer runs kernel DRBD, so only `shimai primary` promotes it"),
            ),
            "promote" => {
                resource_state.promote_calls.push(waiting_call);
                None
            }
            "demote" => {
                resource_state.demote_calls.push(number);
                self.drive_holder(HolderEvent::Release { resource });
                None
            }
            "notify" | "validate-all" => Some(AgentResult::of(code::OK)),
            _ => Some(AgentResult::of(code::UNIMPLEMENTED)),
        };
        if let Some(reply) = reply {
            self.end_call(number, reply);
        }
    }

    /// Marks a resource as up, and sends it the state that was decided earlier.
    pub(super) fn on_resource_up(&mut self, resource: &str) {
        let resource_state = self.resource_states.entry(resource.to_owned()).or_default();
        (resource_state.is_up, resource_state.sent_in_sync, resource_state.sent_handshake) = (true, None, None);
        resource_state.uncompared_since = resource_state.unprotected_service.is_none().then_some(self.now);
        resource_state.lost_cache = None;
        resource_state.disk_versions.check_again();
        resource_state.multi_copy.on_up(self.now);
        if let Some(permit) = resource_state.permit.clone() {
            self.send_order(resource, Order::Permit(permit));
        }
        self.check_disk_generations(resource);
    }

    /// The tenure in which this node serves the volume named in the call's `volume` parameter.
    pub(super) fn tenure_for(&self, call: &AgentCall) -> Option<u64> {
        let resource = call.parameters.get("volume")?.split('/').next()?;
        let resource_state =
            self.resource_states.get(resource).filter(|resource_state| resource_state.unprotected_service.is_none())?;
        Some(resource_state.permit.as_ref()?.tenure)
    }

    /// Disconnects the serving replicas from a node that the cluster declared lost, so that they do not wait for their
    /// own timeouts.
    pub(super) fn disconnect_from(&mut self, node: &str) {
        // A daemon that restarts quickly may reconnect before the log reports its previous incarnation as lost.
        let lost = self.state.status.nodes.get(node).filter(|it| !it.is_member).and_then(|it| it.daemon);
        let is_connected_to_lost = |resource_state: &ResourceState| {
            resource_state
                .connected_peer
                .as_ref()
                .is_some_and(|connected_peer| connected_peer.node == node && Some(connected_peer.incarnation) == lost)
        };
        for resource in
            self.resources_where(|resource_state| resource_state.is_serving && is_connected_to_lost(resource_state))
        {
            self.send_order(&resource, Order::ClosePreviousHolder { keeps_secondary: false });
        }
    }

    fn resources_where(&self, matches: impl Fn(&ResourceState) -> bool) -> Vec<String> {
        self.resource_states
            .iter()
            .filter(|(_, resource_state)| matches(resource_state))
            .map(|(resource, _)| resource.clone())
            .collect()
    }

    pub(super) fn drive_holder(&mut self, event: HolderEvent) {
        let mut actions = Vec::new();
        self.holder.handle_with_polling(self.now, &self.state, event, &mut actions);
        actions.into_iter().for_each(|action| self.apply_holder_action(action));
    }

    fn apply_holder_action(&mut self, action: HolderAction) {
        self.touch_subject_of(&action);
        match action {
            HolderAction::Renew(renewal) => self.actions.push(Action::Renew(renewal)),
            HolderAction::Silence => self.log(LogLevel::Warn, "no lease was renewed for half of the lease period"),
            HolderAction::Propose { resource, entry: grants::GrantEntry::AddInSync { claim, replica } } => {
                // A replica that was lost before the permit included it lacks the writes acknowledged in between.
                let order = Order::ConfirmInSync { node: replica.node.clone() };
                self.send_tracked_order(
                    OrderPurpose::AddInSync(grants::GrantEntry::AddInSync { claim, replica }),
                    resource,
                    order,
                );
            }
            HolderAction::Propose { resource, entry: entry @ grants::GrantEntry::Drop { .. } } => {
                // The holder repeats the proposal for as long as it needs it.
                self.actions.push(Action::Propose(Box::new(Entry::Grant { resource, entry })));
            }
            HolderAction::Propose { resource, entry } => {
                self.actions.push(Action::ProposeUntilCommitted(Box::new(Entry::Grant { resource, entry })))
            }
            HolderAction::SetInSync { resource, is_in_sync } => {
                self.resource_states.entry(resource).or_default().is_in_sync = Some(is_in_sync);
            }
            HolderAction::Permit { resource, permit } => {
                let resource_state = self.resource_states.entry(resource.clone()).or_default();
                let counts = |permit: &Permit| permit.counted.contains(&self.node);
                if resource_state.permit.replace(permit.clone()).is_some_and(|former| !counts(&former))
                    && counts(&permit)
                {
                    resource_state.disk_lost_at = None;
                }
                self.send_order(&resource, Order::Permit(permit));
            }
            HolderAction::Begin { ticket, resource, epoch, step } => self.begin_step(ticket, resource, epoch, step),
            HolderAction::Advance { resource, generations } => {
                self.resource_states.entry(resource.clone()).or_default().advancing = Some(generations.clone());
                self.send_order(&resource, Order::Advance(generations));
            }
            HolderAction::Suspend { resource, .. } | HolderAction::End { resource, .. } => self.revoke_tenure(resource),
            HolderAction::Kill { resource } => {
                self.log(
                    LogLevel::Error,
                    format!("{resource}: a dependent service has not stopped although the lease expired"),
                );
            }
        }
    }

    fn begin_step(&mut self, ticket: Ticket, resource: String, epoch: u64, step: RoleStep) {
        self.log(LogLevel::Info, format!("{resource}: grant {epoch}: {step:?}"));
        let resource_state = self.resource_states.entry(resource.clone()).or_default();
        (resource_state.step, resource_state.retry_at, resource_state.pending_disk_step) =
            (Some((ticket, epoch, step)), None, None);
        let order = match step {
            RoleStep::Disk => {
                resource_state.pending_disk_step = Some((ticket, self.now));
                return self.check_disk_generations(&resource);
            }
            RoleStep::Close => Order::ClosePreviousHolder {
                keeps_secondary: self.is_multi_copy(&resource) || self.has_current_generations(&resource),
            },
            RoleStep::Serve => Order::Serve,
            RoleStep::Demote => Order::StepDown,
        };
        self.send_tracked_order(OrderPurpose::Step(ticket), resource, order);
    }

    /// Whether the local disks have the record's current generations. If so, the peer need not reconnect to learn of a
    /// new one.
    fn has_current_generations(&self, resource: &str) -> bool {
        let on_disk = self.replicas.get(resource).and_then(ReplicaStatus::carried);
        let plain = |generations: &BTreeMap<u16, u64>| generations.values().map(|id| id & !1).collect::<Vec<_>>();
        let record = self.state.grants.record(resource).map(|record| plain(&record.current()));
        record.is_some() && record == on_disk.as_ref().map(plain)
    }

    pub(super) fn on_step_done(&mut self, ticket: Ticket, resource: &str, result: Result<(), String>) {
        let Err(why) = result else { return self.drive_holder(HolderEvent::Done { ticket }) };
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        if let Some((.., step)) = resource_state.step.filter(|(current, ..)| *current == ticket) {
            resource_state.retry_at = Some(self.now + RETRY_DELAY);
            self.log(LogLevel::Warn, format!("{resource}: {step:?} failed and will be retried: {why}"));
        }
    }

    fn retry_step(&mut self, resource: &str) {
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        let Some((ticket, epoch, step)) =
            resource_state.retry_at.take_if(|at| *at <= self.now).and(resource_state.step)
        else {
            return;
        };
        if step == RoleStep::Serve {
            // The peer may still claim to be Primary although its grant has ended.
            self.send_order(resource, Order::ClosePreviousHolder { keeps_secondary: true });
        }
        self.begin_step(ticket, resource.to_owned(), epoch, step);
    }

    /// Completes a waiting `Disk` step once the disks have reported their generations, or releases the grant if there
    /// is no disk.
    fn check_disk_generations(&mut self, resource: &str) {
        if self.is_restarting(resource) {
            return;
        }
        if self.is_multi_copy(resource) && self.is_up(resource) {
            return self.check_multi_copy_disk(resource);
        }
        let has_objection = self.check_disk_versions(resource).is_some();
        let take_step = |it: &mut ResourceState| it.pending_disk_step.take().is_some();
        if has_objection && self.resource_states.get_mut(resource).is_some_and(take_step) {
            // The node is not reported as unfit, because the other copy or a forced promotion can end the objection.
            self.fail_promotions(Some(resource), "its disk may lack acknowledged writes");
            return self.drive_holder(HolderEvent::Release { resource: resource.to_owned() });
        }
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        if !resource_state.is_up {
            // The grant arrived after the stop, and would block a grant to the other node.
            if resource_state.pending_disk_step.take_if(|(_, since)| self.now.since(*since) >= GRANT_LAG_MAX).is_some()
            {
                self.release_diskless(resource);
            }
            return;
        }
        if let Some((_, since)) =
            resource_state.pending_disk_step.as_mut().filter(|_| resource_state.uncompared_since.is_some())
        {
            *since = self.now;
            return;
        }
        // Wait while a generation is being written, or the disk would be mistaken for a different one.
        let Some(status) = self.replicas.get(resource).filter(|status| status.is_settled()) else { return };
        let Some(record) = self.state.grants.record(resource) else { return };
        let on_disk = status.carried_as(record);
        let is_certain = |since: Instant| on_disk.is_some() || self.now.since(since) >= DISK_REPORT_TIMEOUT;
        let resource_state = self.resource_states.get_mut(resource);
        let ready_step = resource_state
            .and_then(|resource_state| resource_state.pending_disk_step.take_if(|(_, since)| is_certain(*since)));
        if ready_step.is_some() && status.lacks_disk() && record.before_force.is_none() {
            // Do not report a missing disk as a wrong disk, which would mark this node unfit until it restarts.
            self.release_diskless(resource);
        } else if let Some((ticket, _)) = ready_step {
            if on_disk.as_ref().is_none_or(|on_disk| !record.fits(on_disk)) {
                self.log(
                    LogLevel::Error,
                    format!(
                        "{resource}: the local disk is not the in-sync copy: it has generations {on_disk:x?} \
                         instead of {:x?}",
                        record.generations
                    ),
                );
            }
            self.drive_holder(HolderEvent::Disk { ticket, carried: on_disk });
        }
    }

    fn release_diskless(&mut self, resource: &str) {
        self.fail_promotions(Some(resource), "it has no disk on this node");
        self.drive_holder(HolderEvent::Release { resource: resource.to_owned() });
    }

    /// Fails the waiting `promote` calls of one resource, or of all if `resource` is `None`.
    pub(super) fn fail_promotions(&mut self, resource: Option<&str>, why: &str) {
        let matching =
            self.resource_states.iter_mut().filter(|(name, _)| resource.is_none_or(|resource| resource == *name));
        for WaitingCall { number, .. } in
            matching.flat_map(|(_, resource_state)| resource_state.promote_calls.drain(..)).collect::<Vec<_>>()
        {
            self.end_call(number, AgentResult::because(code::FAILED, why));
        }
    }

    /// Demotes a forced Primary whose grant never came because the leader refused or missed the request. Such a Primary
    /// answers no requests and blocks its peer.
    fn demote_ungranted(&mut self, resource: &str) {
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        let is_primary = resource_state.unprotected_service.is_none()
            && self.replicas.get(resource).is_some_and(|status| status.is_serving);
        resource_state.ungranted_since = (is_primary && self.holder.epoch(resource).is_none())
            .then(|| resource_state.ungranted_since.unwrap_or(self.now));
        let timeout = || FORCE_TIMEOUT + self.bounds.of_any_node(&self.state).extra_wait();
        if resource_state.ungranted_since.take_if(|since| self.now.since(*since) >= timeout()).is_some() {
            self.log(LogLevel::Warn, format!("{resource}: this node is Primary without a grant, and demotes itself"));
            self.revoke_tenure(resource.to_owned());
        }
    }

    /// Demotes the replica immediately, and forgets its permit and role step. The grant record does not change.
    fn revoke_tenure(&mut self, resource: String) {
        let resource_state = self.resource_states.entry(resource.clone()).or_default();
        (resource_state.permit, resource_state.step, resource_state.pending_disk_step) = (None, None, None);
        resource_state.stop_serving_through_restart();
        self.send_tracked_order(OrderPurpose::Release, resource, Order::RevokeTenure);
    }

    pub(super) fn on_replica_event(&mut self, event: ReplicaEvent<ReplicaStatus>) {
        let (ReplicaEvent::Lost { resource, .. }
        | ReplicaEvent::Back { resource, .. }
        | ReplicaEvent::Overtaken { resource, .. }
        | ReplicaEvent::Facts { resource, .. }) = &event;
        if self.resource_states.get(resource).is_some_and(|it| it.has_failed) {
            return;
        }
        self.poll_scope.touch(resource);
        match event {
            ReplicaEvent::Lost { resource, node } => {
                let resource_state = self.resource_states.entry(resource.clone()).or_default();
                (resource_state.connected_peer, resource_state.is_peer_state_stale) = (None, true);
                resource_state.disk_lost_at = resource_state.disk_lost_at.or((node == self.node).then_some(self.now));
                self.drive_holder(HolderEvent::Lost { resource, node });
            }
            ReplicaEvent::Back { resource, node } => self.drive_holder(HolderEvent::Back { resource, node }),
            ReplicaEvent::Overtaken { resource, floor: epoch_min } => {
                self.log(
                    LogLevel::Warn,
                    format!("{resource}: the peer reports that another node holds grant {epoch_min}"),
                );
                self.drive_holder(HolderEvent::Overtaken { resource, floor: epoch_min });
            }
            ReplicaEvent::Facts { resource, facts: status } => self.on_replica_status(resource, status),
        }
    }

    fn on_replica_status(&mut self, resource: String, status: ReplicaStatus) {
        let former = self.replicas.insert(resource.clone(), status.clone());
        let had_data = former.as_ref().is_some_and(|former| !former.lacks_data());
        let has_lost_data =
            had_data && status.lacks_data() && !self.is_multi_copy(&resource) && !self.is_restarting(&resource);
        if has_lost_data && status.lacks_disk() {
            self.on_disk_detached(&resource);
        }
        if has_lost_data && !status.is_serving && self.holder.epoch(&resource).is_some() {
            // The generation that it had to write before serving may be lost with the disk.
            self.release_diskless(&resource);
        }
        self.check_disk_generations(&resource);
        let resource_state = self.resource_states.entry(resource.clone()).or_default();
        resource_state.is_peer_state_stale = false;
        if former.is_some_and(|former| former.peer != status.peer) {
            // The replica still expects the handshake of its former peer.
            resource_state.sent_handshake = None;
        }
        let generations = status.volumes.iter().map(|(number, volume)| Some((*number, volume.generation?)));
        let generations: Option<BTreeMap<u16, u64>> = generations.collect();
        let is_reached = |wanted: &mut BTreeMap<u16, u64>| {
            let has = |(number, wanted): (&u16, &u64)| {
                generations.as_ref().and_then(|found| found.get(number)).is_some_and(|found| found & !1 == wanted & !1)
            };
            wanted.iter().all(has)
        };
        if let Some(generations) = resource_state.advancing.take_if(is_reached) {
            self.drive_holder(HolderEvent::Durable { resource: resource.clone(), generations });
        }
        self.report_peer_state(&resource);
    }

    /// Reports the peer replica's state to the holder. It runs repeatedly, because the grant may be newer than the
    /// connection and the log may not have the peer's incarnation yet. Duplicate reports have no effect.
    fn report_peer_state(&mut self, resource: &str) {
        if self.is_multi_copy(resource) {
            // The holder would propose entries by the two-copy rules. What it knew under those rules no longer holds.
            if let Some(resource_state) = self.resource_states.get_mut(resource) {
                (resource_state.connected_peer, resource_state.disk_lost_at) = (None, None);
            }
            return;
        }
        if let Some(generations) =
            self.replicas.get(resource).filter(|status| status.is_serving).and_then(ReplicaStatus::carried)
        {
            self.drive_holder(HolderEvent::LocalGenerations { resource: resource.to_owned(), generations });
        }
        let Some(status) = self.replicas.get(resource).filter(|status| !status.volumes.is_empty()) else { return };
        let is_connected = status.volumes.values().all(|volume| volume.is_connected);
        let is_mirrored = status.is_mirrored();
        let replica = self.peer_grantee(status).filter(|_| is_connected);
        let is_current = Some(status.is_serving && status.is_current()).filter(|it| !it || status.is_settled());
        let Some(resource_state) =
            self.resource_states.get_mut(resource).filter(|resource_state| !resource_state.is_peer_state_stale)
        else {
            return;
        };
        resource_state.connected_peer.clone_from(&replica);
        self.drive_holder(HolderEvent::PeerState { resource: resource.to_owned(), replica, is_mirrored, is_current });
    }

    /// The peer node with its latest incarnation.
    fn peer_grantee(&self, status: &ReplicaStatus) -> Option<Grantee> {
        let node = status.peer.clone()?;
        Some(Grantee { incarnation: self.state.start_of(&node)?, node })
    }

    /// Builds the request to the leader for a forced promotion of the local data. `None` if a local disk is
    /// missing or, under the two-copy rules, not consistent.
    #[must_use]
    pub fn force(&self, resource: &str) -> Option<ForceRequest> {
        let found = match self.is_multi_copy(resource) {
            true => self.volumes_to_force(resource)?,
            false => self.replicas.get(resource)?.carried()?,
        };
        let record = self.state.grants.record(resource);
        let others = record.iter().flat_map(|record| record.counted.keys()).filter(|node| **node != self.node);
        Some(ForceRequest {
            resource: resource.to_owned(),
            node: self.node.clone(),
            lost: others.cloned().collect(),
            found,
        })
    }

    /// Sends a running two-copy replica its in-sync status and its cluster handshake data from the log.
    fn sync_replica(&mut self, resource: &str) {
        let has_grants =
            self.resource_states.get(resource).is_some_and(|it| it.is_up && it.unprotected_service.is_none());
        if !has_grants || self.is_multi_copy(resource) {
            return;
        }
        // Entries from before this incarnation may be outdated. Once the log shows this incarnation, they have all been
        // applied.
        let own = self.state.members.get(&self.node).and_then(|member| member.incarnation);
        let is_certain = own == Some(self.incarnation);
        self.settle_comparison(resource, is_certain);
        let known = self.handshake_data(resource);
        let resource_state = self.resource_states.get_mut(resource).expect("the resource's state was looked up above");
        let is_due = is_certain && resource_state.uncompared_since.is_none();
        let is_in_sync =
            resource_state.is_in_sync.filter(|is_in_sync| is_due && resource_state.sent_in_sync != Some(*is_in_sync));
        let is_new = resource_state.sent_handshake.as_ref() != Some(&known);
        resource_state.sent_in_sync = is_in_sync.or(resource_state.sent_in_sync);
        if is_new {
            resource_state.sent_handshake = Some(known.clone());
        }
        // Send this first, because it takes effect only while no peer is connected.
        if let Some(counts) = is_in_sync {
            self.send_order(resource, Order::SetInSync(counts));
        }
        if is_new {
            self.send_order(resource, Order::SetHandshake(known));
        }
    }

    fn handshake_data(&self, resource: &str) -> HandshakeData {
        let record = self.state.grants.record(resource);
        let epoch = record.map_or(0, |record| record.epoch);
        let in_sync = record.iter().flat_map(|record| record.counted.keys().cloned()).collect();
        let own = Introduction {
            membership_epoch: self.membership.membership_epoch,
            resource: resource.to_owned(),
            node: self.node.clone(),
            incarnation: self.incarnation,
            epoch: self.holder.epoch(resource),
            // Entries are durable before they are applied, so this survives a restart.
            floor: if Mutant::ForgetSeal.active() { 0 } else { epoch },
        };
        let incarnations =
            self.state.members.iter().filter_map(|(name, member)| Some((name.clone(), member.incarnation?)));
        HandshakeData { own, starts: incarnations.collect(), epoch, counted: in_sync }
    }

    /// Drops the state of the stopped resources whose grant records were removed.
    pub(super) fn forget_deleted_volumes(&mut self) {
        if self.resource_states.len() > self.state.grants.records().count() {
            self.resource_states.retain(|name, it| {
                let has_calls = !it.promote_calls.is_empty() || !it.demote_calls.is_empty();
                it.is_in_sync.is_none()
                    || it.is_running()
                    || has_calls
                    || self.holder.knows(name)
                    || self.orders.is_pending_for(name)
            });
        }
    }

    /// Asks for probes if a volume runs here although this node has ceased to be its host, as can happen while it is cut off.
    pub(super) fn report_stray_volumes(&mut self) {
        let volumes = &self.state.catalog.volumes;
        let is_stray = |name: &String| volumes.get(name).is_some_and(|volume| volume.host(&self.node).is_none());
        let has_stray = bans::probes_only_hosts(&self.state)
            && self.resource_states.iter().any(|(name, it)| it.is_running() && is_stray(name));
        self.propose_attribute(bans::STRAY_ATTRIBUTE, has_stray.then(|| "true".to_owned()));
    }

    pub(super) fn is_up(&self, resource: &str) -> bool {
        self.resource_states.get(resource).is_some_and(|resource_state| resource_state.is_up)
    }

    pub(super) fn is_serving(&self, resource: &str) -> bool {
        self.resource_states.get(resource).is_some_and(|resource_state| resource_state.is_serving)
    }

    fn is_restarting(&self, resource: &str) -> bool {
        self.resource_states.get(resource).is_some_and(ResourceState::is_restarting)
    }

    fn holds_grant(&self, resource: &str) -> bool {
        self.state.grants.record(resource).is_some_and(|record| record.is_held_by(&self.node, self.incarnation))
    }

    fn complete_role_calls(&mut self, resource: &str) {
        let is_held = self.holds_grant(resource);
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        let may_serve = is_held || resource_state.unprotected_service.is_some();
        let is_primary = self.replicas.get(resource).is_some_and(|status| status.is_serving);
        resource_state.is_serving = may_serve && (is_primary || resource_state.will_serve_again());
        if resource_state.is_serving {
            let ResourceState { promote_calls, multi_copy, .. } = &mut *resource_state;
            let done = promote_calls.extract_if(.., |call| multi_copy.may_end_promotion(self.now, call));
            self.local_results.extend(done.map(|call| (call.number, AgentResult::of(code::OK))));
        }
        let limit = if may_serve { Duration::MAX } else { GRANT_LAG_MAX };
        let late = resource_state
            .promote_calls
            .extract_if(.., |call| self.now.since(call.started_at) >= call.timeout.min(limit));
        self.local_results.extend(
            late.map(|call| {
                (call.number, AgentResult::none("the volume is not granted to this node, or not served yet"))
            }),
        );
        // A replica that is not Primary may still be in the middle of a promotion.
        if !is_held || !resource_state.is_serving && self.holder.epoch(resource).is_none() {
            self.local_results
                .extend(resource_state.demote_calls.drain(..).map(|number| (number, AgentResult::of(code::OK))));
        }
        if let Some(service) = &resource_state.unprotected_service {
            let name = format!("master-{service}");
            let score = resource_state.is_serving.then(|| HOLDER_SCORE.to_owned());
            self.propose_attribute(&name, score);
        }
    }

    /// Ends the tenure if the last in-sync copy has lost its disk, and publishes whether this node is barred from
    /// promotion. The next tenure starts when the disk is back.
    fn report_disk_state(&mut self, resource: &str) {
        if self.is_restarting(resource) {
            return;
        }
        if self.is_multi_copy(resource) {
            return self.report_multi_copy_disk(resource);
        }
        let is_held = self.holds_grant(resource);
        let Some(resource_state) = self.resource_states.get_mut(resource) else { return };
        resource_state.disk_lost_at.take_if(|_| !is_held);
        let is_last = self.state.grants.record(resource).is_some_and(|record| record.counted.keys().eq([&self.node]));
        let lacks_data = resource_state.is_up && self.replicas.get(resource).is_some_and(ReplicaStatus::lacks_data);
        let is_diskless = if is_held {
            is_last && resource_state.disk_lost_at.is_some()
        } else {
            lacks_data && resource_state.is_in_sync == Some(true)
        };
        // A plan demotes the volume in the proper order, but only if it knows of the promotion.
        let is_overdue = |since: Instant| is_last && self.now.since(since) >= self.timing.unextended().lease() * 2;
        // The peer cannot leave the in-sync set, and may never reconnect. No plan demotes an attached volume, and a
        // plan for any other first stops its mount, whose requests wait.
        let is_online_peer = |node: &String| *node != self.node && is_online(&self.state, node);
        let is_disconnected = resource_state.disk_lost_at.is_some()
            && resource_state.connected_peer.is_none()
            && self.state.grants.record(resource).is_some_and(|record| record.counted.keys().all(is_online_peer));
        resource_state.disconnected_since =
            is_disconnected.then(|| resource_state.disconnected_since.unwrap_or(self.now));
        if resource_state.disk_lost_at.is_some_and(|since| !resource_state.is_serving || is_overdue(since))
            || resource_state.disconnected_since.is_some_and(|since| self.now.since(since) >= RECONNECT_TIMEOUT)
        {
            self.release_diskless(resource);
        }
        let is_barred = is_diskless || self.must_delay_promotion(resource);
        // The holder continues on the peer's disk.
        let has_lost_cache = self.settle_lost_cache(resource) && !is_held && self.is_up(resource);
        let bar = if has_lost_cache && !lacks_data { Some(LOST_CACHE) } else { is_barred.then_some("true") };
        let bar = self.check_disk_versions(resource).or(bar);
        self.propose_attribute(&diskless_attribute(resource), bar.map(str::to_owned));
    }
}

#[cfg(test)]
mod tests;
