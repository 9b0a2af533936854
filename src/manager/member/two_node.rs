//! Two-node failover. While both voters are present, they agree that one may continue without the other. When one is
//! lost, the survivor first powers it off, or claims the vote of a shared disk.
//!
//! Until the power-off is confirmed, this node is *frozen*: it acknowledges nothing, and keeps its addresses and
//! services, since no successor is possible while it lives. With a quorum disk a successor is possible, so the cluster
//! behaves as with an arbiter.
//!
//! Not here: which node fences when (`grants::Pair`), the devices (`cluster::fencing`), and the new membership epoch
//! (`consensus`).

use std::path::Path;
use std::time::Duration;

use tokio::sync::oneshot;

use super::RequestRefusal;
use super::{MemberTask, TaskEvent};
use crate::fencing::pill::{PillDisk, PillError};
use shimai_cluster::configuration::AbsolutePath;
use shimai_cluster::fencing::machine::Event as FencingEvent;
use shimai_cluster::fencing::report::FenceReport;
use shimai_cluster::fencing::slot::QuorumMark;
use shimai_cluster::grants::quorum::TiebreakerState;
use shimai_cluster::grants::{
    FailoverMethod, Grantee, TwoNodeAction, TwoNodeEvent, TwoNodeFailover, TwoNodeView, Vote,
};
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::{Entry, MemberKind, MembershipEpoch};
use shimai_io::clock;
use shimai_io::random::random_u64;
use shimai_io::task::{spawn, spawn_blocking};
use shimai_io::watched::Watched;
use shimai_model::time::Instant;

/// How long the node with less to lose waits before it fences its peer. It exceeds what most power switches need;
/// `priority-fencing-delay` overrides it.
const FENCE_DELAY: Duration = Duration::from_secs(5);

/// The interval for checking that both nodes can be powered off, since an agent may be installed later.
const RECHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The delay before retrying the log rewrite, for example after a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// This node's state for two-node failover.
pub(super) struct TwoNode {
    pair: TwoNodeFailover,
    /// Whether each node can power off the other. `checked_at` is the time of that check.
    can_power_off: bool,
    checked_at: Option<Instant>,
    /// The node with the other half of the votes.
    other: Option<String>,
    /// The mechanism by which this node could continue without its peer.
    tiebreaker: Option<FailoverMethod>,
    /// The mechanism in `tiebreaker`, if this incarnation may use it now.
    ready_tiebreaker: Option<FailoverMethod>,
    /// The error from the last access to the quorum disk.
    disk_error: Option<String>,
    /// The end of the freeze, unless it is extended. It gives a node that has continued alone time to renew its lease.
    frozen_until: Option<Instant>,
    /// When the daemon last reported that it is shutting down, which it repeats meanwhile. Services that cannot move
    /// are then stopped.
    shutdown_reported_at: Option<Instant>,
    /// When the peer's last message arrived. `is_loss_reported` is whether its loss was reported to `pair`.
    last_contact: Option<Instant>,
    is_loss_reported: bool,
    /// The request number and the target of the fencing that `pair` has requested.
    fence_target: Option<(u64, Grantee)>,
    /// Whether this node is becoming the only voter because the other one has lost its store.
    is_replacing_peer: bool,
    /// Reply channels of operators who confirmed that the peer is off, and wait for this node to continue alone.
    confirm_replies: Vec<oneshot::Sender<Result<(), RequestRefusal>>>,
}

impl TwoNode {
    pub(super) fn new(own: Grantee) -> Self {
        Self {
            pair: TwoNodeFailover::new(own.node, own.incarnation, FENCE_DELAY),
            can_power_off: false,
            checked_at: None,
            other: None,
            tiebreaker: None,
            ready_tiebreaker: None,
            disk_error: None,
            frozen_until: None,
            shutdown_reported_at: None,
            last_contact: None,
            is_loss_reported: false,
            fence_target: None,
            is_replacing_peer: false,
            confirm_replies: Vec::new(),
        }
    }

    pub(super) fn is_fencing(&self, node: &str) -> bool {
        self.fence_target.as_ref().is_some_and(|(_, fence_target)| fence_target.node == node)
    }
}

impl MemberTask {
    /// Whether this node is frozen: without quorum, and waiting until its peer is confirmed dead or returns.
    pub(super) fn is_frozen(&self) -> bool {
        !self.has_quorum && self.freezes_without_quorum()
    }

    /// Whether this node freezes if it loses quorum.
    pub(super) fn freezes_without_quorum(&self) -> bool {
        self.two_node.frozen_until.is_some()
    }

    /// Ends the freeze because the daemon is shutting down, so that services that cannot move are stopped.
    pub(super) fn thaw(&mut self) {
        self.two_node.shutdown_reported_at = Some(clock::now());
    }

    /// Schedules a new check of the fence devices, which may have changed.
    pub(super) fn recheck_fence_devices(&mut self) {
        self.two_node.checked_at = None;
    }

    pub(super) fn settle_two_node(&mut self) {
        let is_node = |name: &str| self.state.members.get(name).is_some_and(|member| member.kind == MemberKind::Node);
        self.two_node.other = self.consensus.other_half().filter(|other| is_node(other) && is_node(&self.node));
        let now = clock::now();
        if let Some(other) = &self.two_node.other
            && self.two_node.checked_at.is_none_or(|at| now.since(at) >= RECHECK_INTERVAL)
        {
            self.two_node.checked_at = Some(now);
            self.check_fence_devices(vec![self.node.clone(), other.clone()]);
        }
        self.two_node.shutdown_reported_at.take_if(|at| now.since(*at) >= RECHECK_INTERVAL);
        self.replace_peer_without_store(now);
        self.two_node.tiebreaker = self.tiebreaker();
        self.freeze_or_thaw(now);
        self.watch_peer(now);
        self.notify_two_node(TwoNodeEvent::Tick);
        let found = TiebreakerState {
            means: self.two_node.ready_tiebreaker,
            disk: self.quorum_disk_error(now),
            veto: self.veto.why.clone(),
        };
        self.readiness.send_replace(found);
    }

    /// A member whose store has failed hears nobody, and must not fence or outvote a peer that is healthy.
    fn has_store_failed(&self) -> bool {
        self.consensus.store_failure().current().is_some()
    }

    /// Becomes the only voter if the other one has lost its store and no tie-breaker is about to decide.
    fn replace_peer_without_store(&mut self, now: Instant) {
        if self.two_node.ready_tiebreaker.is_some() || self.is_vetoed() {
            return;
        }
        let Some(peer) = self.consensus.peer_without_store() else { return };
        let Ok(random) = random_u64() else { return };
        tracing::warn!("{peer} has lost its cluster store; this node becomes the only voter so that {peer} can rejoin");
        self.two_node.is_replacing_peer = true;
        self.consensus.stand_aside(true);
        self.become_sole_voter(
            MembershipEpoch { number: self.consensus.membership_epoch().number + 1, random },
            None,
            now,
        );
    }

    fn quorum_disk(&self) -> Option<&AbsolutePath> {
        self.state.configuration()?.tiebreakers.disk.as_ref()
    }

    /// The tie-breaker that this node may use, if any. Both nodes must use the same one: if one fenced while the other
    /// claimed a disk, or they claimed different disks, both could continue. A change that the peer has applied is in
    /// the local log, though perhaps not applied yet.
    fn tiebreaker(&self) -> Option<FailoverMethod> {
        self.two_node.other.as_ref().filter(|_| {
            self.two_node.shutdown_reported_at.is_none() && !self.two_node.is_replacing_peer && !self.has_store_failed()
        })?;
        let disk = self.quorum_disk();
        match disk {
            _ if self.consensus.has_pending_configuration(|it| it.tiebreakers.disk.as_ref() != disk) => None,
            Some(_) => Some(FailoverMethod::Register),
            None => self.two_node.can_power_off.then_some(FailoverMethod::Fencing),
        }
    }

    fn quorum_disk_error(&self, now: Instant) -> Option<String> {
        let (disk, other) = self.quorum_disk().zip(self.two_node.other.as_ref())?;
        let unknown = || format!("{} does not respond, or {other} has not written to it", disk.0);
        match self.two_node.pair.vote(now, self.consensus.membership_epoch()) {
            Vote::Free => self
                .two_node
                .ready_tiebreaker
                .is_none()
                .then(|| format!("it has not connected to {other} since it started")),
            Vote::Taken => Some(format!("{other} has claimed it")),
            Vote::Unknown => Some(self.two_node.disk_error.clone().unwrap_or_else(unknown)),
        }
    }

    fn watch_peer(&mut self, now: Instant) {
        let other = self.two_node.other.as_ref().and_then(|other| self.consensus.members().remove(other));
        let lease = self.controller.lease_bounds().of_any_node(&self.state).lease();
        // A peer whose firewall admits no connection never replies. But with two voters, a quorum shows that it is alive.
        let is_overdue = self.two_node.last_contact.is_some_and(|at| now.since(at) >= lease);
        let counts_as_heard = (is_overdue && self.has_quorum && self.only_peer_can_serve()).then_some(now);
        if let Some((at, incarnation)) = other.and_then(|other| counts_as_heard.or(other.last_contact).zip(other.start))
            && self.two_node.last_contact.is_none_or(|before| before < at)
        {
            (self.two_node.last_contact, self.two_node.is_loss_reported) = (Some(at), false);
            self.notify_two_node(TwoNodeEvent::Heard { incarnation });
        }
        let is_silent = self.two_node.last_contact.is_some_and(|at| now.since(at) >= lease);
        if self.two_node.tiebreaker.is_some()
            && is_silent
            && !self.two_node.is_loss_reported
            && !self.is_peer_replaced()
        {
            self.two_node.is_loss_reported = true;
            self.veto.invalidate(now);
            self.notify_two_node(TwoNodeEvent::Lost);
        }
    }

    /// Whether the peer serves a volume of which this node has no in-sync copy, and this node serves none. Fencing the peer would
    /// then stop that volume.
    fn only_peer_can_serve(&self) -> bool {
        let held = || self.state.grants.records().filter_map(|(_, it)| Some((&it.holder.as_ref()?.node, &it.counted)));
        held().all(|(holder, _)| *holder != self.node) && held().any(|(_, in_sync)| !in_sync.contains_key(&self.node))
    }

    /// Whether the other voter has announced that its daemon is being replaced.
    fn is_peer_replaced(&self) -> bool {
        self.two_node.other.as_ref().is_some_and(|other| self.controller.is_replacement_planned(other))
    }

    /// Extends or ends the freeze. Once there is a third vote, a successor is possible while this node lives, so it
    /// must not freeze.
    fn freeze_or_thaw(&mut self, now: Instant) {
        // For a moment after the rewrite, no voters are known.
        let is_alone = || self.consensus.members().iter().all(|(name, it)| it.votes == 0 || *name == self.node);
        let longer = now + self.controller.timing().unextended().lease();
        self.two_node.frozen_until = match self.two_node.frozen_until {
            _ if self.two_node.tiebreaker == Some(FailoverMethod::Fencing) => Some(longer),
            // Without a quorum disk, the peer's next daemon cannot continue while this node is alive.
            _ if self.is_peer_replaced()
                && self.quorum_disk().is_none()
                && self.two_node.shutdown_reported_at.is_none() =>
            {
                Some(longer)
            }
            Some(until) if self.two_node.shutdown_reported_at.is_none() && is_alone() && !self.has_store_failed() => {
                Some(if self.has_quorum { until } else { longer })
            }
            _ => None,
        };
        self.two_node.frozen_until.take_if(|until| *until <= now);
    }

    fn check_fence_devices(&self, nodes: Vec<String>) {
        let written = effective::written(&self.state);
        let attributes =
            |node: &String| written.nodes.iter().find(|it| it.name == *node).map(|it| it.attributes.clone());
        let nodes: Vec<_> = nodes.iter().map(|node| (node.clone(), attributes(node).unwrap_or_default())).collect();
        let fences = written.options.fences;
        let fencing = self.fencing.clone();
        let events = self.events.clone();
        spawn(async move {
            let can_fence =
                fencing.look(move |fencing, _| nodes.iter().all(|(node, it)| fencing.can_end_run(node, it)));
            let can_power_off = fences && can_fence.await;
            let _ = events.send(TaskEvent::FenceDevicesChecked { can_power_off });
        });
    }

    pub(super) fn on_fence_devices_checked(&mut self, can_power_off: bool) {
        if std::mem::replace(&mut self.two_node.can_power_off, can_power_off) != can_power_off {
            let what = if can_power_off { "can" } else { "cannot" };
            tracing::info!("the cluster has two votes, and each node {what} fence the other");
        }
    }

    fn notify_two_node(&mut self, event: TwoNodeEvent) {
        let view = TwoNodeView {
            state: &self.state,
            voters: &self.two_node.other.iter().chain([&self.node]).cloned().collect(),
            is_leading: self.has_quorum && self.controller.is_leading(),
            membership_epoch: self.consensus.membership_epoch(),
            means: self.two_node.tiebreaker,
            is_vetoed: self.is_vetoed() || self.has_store_failed() || self.consensus.is_store_stalled(),
        };
        let now = clock::now();
        let mut actions = Vec::new();
        self.two_node.pair.handle(now, view, event, &mut actions);
        self.two_node.ready_tiebreaker = self.two_node.pair.readiness(now, view);
        for action in actions {
            match action {
                TwoNodeAction::Arm { starts } => {
                    let consensus = self.consensus.clone();
                    // If the proposal is lost, `pair` requests it again.
                    spawn(async move { consensus.propose_here(Entry::Arm { starts }).await });
                }
                TwoNodeAction::StopConsensus => self.consensus.stand_aside(true),
                TwoNodeAction::StartConsensus => {
                    self.consensus.stand_aside(false);
                    if let Some((_, Grantee { node, .. })) = self.two_node.fence_target.take() {
                        self.fencing.tell(FencingEvent::Withdrawn { node });
                    }
                }
                TwoNodeAction::Fence { request, victim: fence_target } => {
                    tracing::warn!("{} is unreachable; fencing it before this node continues alone", fence_target.node);
                    let how = effective::configuration(&self.state).options.fencing_action;
                    let delay = self.two_node.pair.delay_before_fencing(&self.state, &fence_target.node);
                    self.fencing.set_race_delay(delay);
                    self.request_fencing(
                        &fence_target.node,
                        Some(fence_target.incarnation),
                        &how,
                        Duration::ZERO,
                        true,
                    );
                    self.two_node.fence_target = Some((request, fence_target));
                }
                TwoNodeAction::Refuse => self
                    .two_node
                    .confirm_replies
                    .drain(..)
                    .for_each(|it| _ = it.send(Err(RequestRefusal::PeerClaimedDisk))),
                TwoNodeAction::Mark(mark) => self.exchange_marks(mark),
                TwoNodeAction::Rewrite { membership_epoch: epoch, dead, since } => {
                    self.become_sole_voter(epoch, dead, since)
                }
            }
        }
    }

    /// Writes this node's mark to the quorum disk and reads the peer's, on a blocking thread. If the disk hangs, no
    /// further mark is written until it responds.
    fn exchange_marks(&self, mark: QuorumMark) {
        let disk = self.quorum_disk().map(|disk| disk.0.clone()).unwrap_or_default();
        let node = self.node.clone();
        let other = self.two_node.other.clone().unwrap_or_default();
        let events = self.events.clone();
        spawn_blocking(move || {
            let found = PillDisk::open(Path::new(&disk)).and_then(|it| it.exchange(&node, mark, &other));
            let _ = events.send(TaskEvent::MarksExchanged { disk, found });
        });
    }

    pub(super) fn on_marks_exchanged(&mut self, disk: &str, found: Result<Option<QuorumMark>, PillError>) {
        let is_ours = self.quorum_disk().is_some_and(|ours| ours.0 == disk);
        self.two_node.disk_error = found.as_ref().err().map(ToString::to_string);
        self.two_node.tiebreaker = self.tiebreaker().filter(|_| self.consensus.other_half() == self.two_node.other);
        self.notify_two_node(TwoNodeEvent::Marked { other: found.ok().flatten().filter(|_| is_ours) });
    }

    /// Passes the result of fencing the peer to `pair`, and ignores other reports.
    pub(super) fn notify_two_node_of_fencing(&mut self, report: &FenceReport) {
        let Some((request, fence_target)) = &self.two_node.fence_target else { return };
        let request = *request;
        let Grantee { node: wanted, incarnation } = fence_target.clone();
        let is_confirmed = match report {
            FenceReport::Confirmed(it) if it.node == wanted => it.ends_the_run && it.incarnation == Some(incarnation),
            FenceReport::Failed(it) if it.node == wanted && it.is_final => false,
            FenceReport::Void { node, .. } | FenceReport::Refused { node, .. } if *node == wanted => false,
            _ => return,
        };
        self.two_node.fence_target = None;
        self.notify_two_node(TwoNodeEvent::Fenced { request, is_confirmed });
    }

    /// Handles an operator's confirmation that the peer is off.
    pub(super) fn confirm_peer_off(&mut self, reply: oneshot::Sender<Result<(), RequestRefusal>>) {
        self.two_node.confirm_replies.push(reply);
        self.notify_two_node(TwoNodeEvent::Buried);
    }

    fn become_sole_voter(&self, epoch: MembershipEpoch, dead: Option<String>, since: Instant) {
        let consensus = self.consensus.clone();
        let events = self.events.clone();
        spawn(async move {
            while let Err(error) = consensus.go_alone(epoch, dead.clone(), since).await {
                tracing::error!("this node cannot continue alone yet: {error}");
                if tokio::time::timeout(RETRY_DELAY, events.closed()).await.is_ok() {
                    return;
                }
            }
            let _ = events.send(TaskEvent::SoleVoter);
        });
    }

    pub(super) fn on_sole_voter(&mut self) {
        tracing::warn!(
            "this node is now the only voter, in membership epoch {}",
            self.consensus.membership_epoch().number
        );
        (self.two_node.last_contact, self.two_node.is_loss_reported) = (None, false);
        (self.two_node.other, self.two_node.tiebreaker, self.two_node.is_replacing_peer) = (None, None, false);
        self.notify_two_node(TwoNodeEvent::Rewritten);
        for waiter in self.two_node.confirm_replies.drain(..) {
            let _ = waiter.send(Ok(()));
        }
    }
}
