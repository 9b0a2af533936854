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

use super::{Event, Member};
use crate::fencing::pill::Disk;
use shimai_cluster::configuration::AbsolutePath;
use shimai_cluster::effective;
use shimai_cluster::fencing::machine::Event as FencingEvent;
use shimai_cluster::fencing::report::Report;
use shimai_cluster::grants::{Grantee, Mark, Means, Pair, PairAction, PairEvent, PairView, Vote};
use shimai_cluster::quorum::Readiness;
use shimai_cluster::state::{Charter, Entry, MemberKind};
use shimai_io::clock;
use shimai_io::random::random_u64;
use shimai_model::time::Instant;

/// How long the node with less to lose waits before it fences its peer. It exceeds what most power switches need;
/// `priority-fencing-delay` overrides it.
const HEAD_START: Duration = Duration::from_secs(5);

/// The interval for checking that both nodes can be powered off, since an agent may be installed later.
const LOOK_AGAIN: Duration = Duration::from_secs(10);

/// The delay before retrying the log rewrite, for example after a full disk.
const AGAIN: Duration = Duration::from_secs(2);

/// The error for an operator's confirmation when the peer has claimed the quorum disk.
const OVERTAKEN: &str = "the quorum disk shows that the other node continued alone, so it has writes that this node lacks; bring it \
     back, or discard them with `shimai cluster promote RESOURCE --alone NODE`";

/// This node's state for two-node failover.
pub(super) struct Duel {
    pair: Pair,
    /// Whether each node can power off the other. `looked` is the time of that check.
    is_possible: bool,
    looked: Option<Instant>,
    /// The node with the other half of the votes.
    other: Option<String>,
    /// The mechanism by which this node could continue without its peer.
    means: Option<Means>,
    /// That mechanism, if this incarnation may use it now.
    ready: Option<Means>,
    /// The error from the last access to the quorum disk.
    disk_error: Option<String>,
    /// The end of the freeze, unless it is extended. It gives a node that has continued alone time to renew its lease.
    frozen_until: Option<Instant>,
    /// When the daemon last reported that it is shutting down, which it repeats meanwhile. Services that cannot move
    /// are then stopped.
    ending: Option<Instant>,
    /// When the peer's last message arrived. `is_told` is whether its loss was reported to `pair`.
    heard: Option<Instant>,
    is_told: bool,
    /// The request number and the target of the fencing that `pair` has requested.
    victim: Option<(u64, Grantee)>,
    /// Whether this node is becoming the only voter because the other one has lost its store.
    is_replacing_peer: bool,
    /// Reply channels of operators who confirmed that the peer is off, and wait for this node to continue alone.
    mourners: Vec<oneshot::Sender<Result<(), String>>>,
}

impl Duel {
    pub(super) fn new(own: Grantee) -> Self {
        Self {
            pair: Pair::new(own.node, own.incarnation, HEAD_START),
            is_possible: false,
            looked: None,
            other: None,
            means: None,
            ready: None,
            disk_error: None,
            frozen_until: None,
            ending: None,
            heard: None,
            is_told: false,
            victim: None,
            is_replacing_peer: false,
            mourners: Vec::new(),
        }
    }

    pub(super) fn aims_at(&self, node: &str) -> bool {
        self.victim.as_ref().is_some_and(|(_, victim)| victim.node == node)
    }
}

impl Member {
    /// Whether this node is frozen: without quorum, and waiting until its peer is confirmed dead or returns.
    pub(super) fn is_frozen(&self) -> bool {
        !self.has_quorum && self.freezes()
    }

    /// Whether this node freezes if it loses quorum.
    pub(super) fn freezes(&self) -> bool {
        self.duel.frozen_until.is_some()
    }

    /// Ends the freeze because the daemon is shutting down, so that services that cannot move are stopped.
    pub(super) fn thaw(&mut self) {
        self.duel.ending = Some(clock::now());
    }

    /// Schedules a new check of the fence devices, which may have changed.
    pub(super) fn look_at_switches(&mut self) {
        self.duel.looked = None;
    }

    pub(super) fn settle_duel(&mut self) {
        let is_node = |name: &str| self.state.members.get(name).is_some_and(|member| member.kind == MemberKind::Node);
        self.duel.other = self.consensus.other_half().filter(|other| is_node(other) && is_node(&self.node));
        let now = clock::now();
        if let Some(other) = &self.duel.other
            && self.duel.looked.is_none_or(|at| now.since(at) >= LOOK_AGAIN)
        {
            self.duel.looked = Some(now);
            self.ask_for_switches(vec![self.node.clone(), other.clone()]);
        }
        self.duel.ending.take_if(|at| now.since(*at) >= LOOK_AGAIN);
        self.replace_peer_without_store(now);
        self.duel.means = self.means();
        self.freeze_or_thaw(now);
        self.watch_other(now);
        self.tell_pair(PairEvent::Tick);
        let found = Readiness { means: self.duel.ready, disk: self.disk_trouble(now), veto: self.veto.why.clone() };
        self.readiness.send_replace(found);
    }

    /// A member whose store has failed hears nobody, and must not fence or outvote a peer that is healthy.
    fn has_store_failed(&self) -> bool {
        self.consensus.store_failure().borrow().is_some()
    }

    /// Becomes the only voter if the other one has lost its store and no tie-breaker is about to decide.
    fn replace_peer_without_store(&mut self, now: Instant) {
        if self.duel.ready.is_some() || self.is_vetoed() {
            return;
        }
        let Some(peer) = self.consensus.peer_without_store() else { return };
        let Ok(random) = random_u64() else { return };
        tracing::warn!("{peer} has lost its cluster store; this node becomes the only voter so that {peer} can rejoin");
        self.duel.is_replacing_peer = true;
        self.consensus.stand_aside(true);
        self.go_alone(Charter { number: self.consensus.charter().number + 1, random }, None, now);
    }

    fn quorum_disk(&self) -> Option<&AbsolutePath> {
        self.state.configuration()?.tiebreakers.disk.as_ref()
    }

    /// The tie-breaker that this node may use, if any. Both nodes must use the same one: if one fenced while the other
    /// claimed a disk, or they claimed different disks, both could continue. A change that the peer has applied is in
    /// the local log, though perhaps not applied yet.
    fn means(&self) -> Option<Means> {
        self.duel
            .other
            .as_ref()
            .filter(|_| self.duel.ending.is_none() && !self.duel.is_replacing_peer && !self.has_store_failed())?;
        let disk = self.quorum_disk();
        let changes_it = |entry: &Entry| matches!(entry, Entry::Configure { revision, .. } if revision.configuration.tiebreakers.disk.as_ref() != disk);
        match disk {
            _ if self.consensus.is_pending(changes_it) => None,
            Some(_) => Some(Means::Register),
            None => self.duel.is_possible.then_some(Means::Fencing),
        }
    }

    fn disk_trouble(&self, now: Instant) -> Option<String> {
        let (disk, other) = self.quorum_disk().zip(self.duel.other.as_ref())?;
        let unknown = || format!("{} does not respond, or {other} has not written to it", disk.0);
        match self.duel.pair.vote(now, self.consensus.charter()) {
            Vote::Free => {
                self.duel.ready.is_none().then(|| format!("it has not connected to {other} since it started"))
            }
            Vote::Taken => Some(format!("{other} has claimed it")),
            Vote::Unknown => Some(self.duel.disk_error.clone().unwrap_or_else(unknown)),
        }
    }

    fn watch_other(&mut self, now: Instant) {
        let other = self.duel.other.as_ref().and_then(|other| self.consensus.members().remove(other));
        if let Some((at, incarnation)) = other.and_then(|other| other.heard.zip(other.start))
            && self.duel.heard.is_none_or(|before| before < at)
        {
            (self.duel.heard, self.duel.is_told) = (Some(at), false);
            self.tell_pair(PairEvent::Heard { incarnation });
        }
        let is_silent = self.duel.heard.is_some_and(|at| now.since(at) >= self.timing.lease());
        if self.duel.means.is_some() && is_silent && !self.duel.is_told {
            self.duel.is_told = true;
            self.veto.doubt(now);
            self.tell_pair(PairEvent::Lost);
        }
    }

    /// Extends or ends the freeze. Once there is a third vote, a successor is possible while this node lives, so it
    /// must not freeze.
    fn freeze_or_thaw(&mut self, now: Instant) {
        // For a moment after the rewrite, no voters are known.
        let is_alone = || self.consensus.members().iter().all(|(name, it)| it.votes == 0 || *name == self.node);
        let longer = now + self.timing.lease();
        self.duel.frozen_until = match self.duel.frozen_until {
            _ if self.duel.means == Some(Means::Fencing) => Some(longer),
            Some(until) if self.duel.ending.is_none() && is_alone() && !self.has_store_failed() => {
                Some(if self.has_quorum { until } else { longer })
            }
            _ => None,
        };
        self.duel.frozen_until.take_if(|until| *until <= now);
    }

    fn ask_for_switches(&self, nodes: Vec<String>) {
        let written = effective::written(&self.state);
        let attributes =
            |node: &String| written.nodes.iter().find(|it| it.name == *node).map(|it| it.attributes.clone());
        let nodes: Vec<_> = nodes.iter().map(|node| (node.clone(), attributes(node).unwrap_or_default())).collect();
        let (fences, fencing, events) = (written.options.fences, self.fencing.clone(), self.events.clone());
        tokio::spawn(async move {
            let can_end = fencing.look(move |fencing, _| nodes.iter().all(|(node, it)| fencing.can_end_run(node, it)));
            let is_possible = fences && can_end.await;
            let _ = events.send(Event::Switches { is_possible });
        });
    }

    pub(super) fn on_switches(&mut self, is_possible: bool) {
        if std::mem::replace(&mut self.duel.is_possible, is_possible) != is_possible {
            let what = if is_possible { "can" } else { "cannot" };
            tracing::info!("the cluster has two votes, and each node {what} fence the other");
        }
    }

    fn tell_pair(&mut self, event: PairEvent) {
        let view = PairView {
            state: &self.state,
            voters: &self.duel.other.iter().chain([&self.node]).cloned().collect(),
            is_leading: self.has_quorum && self.controller.is_leading(),
            charter: self.consensus.charter(),
            means: self.duel.means,
            is_vetoed: self.is_vetoed() || self.has_store_failed(),
        };
        let (now, mut actions) = (clock::now(), Vec::new());
        self.duel.pair.handle(now, view, event, &mut actions);
        self.duel.ready = self.duel.pair.readiness(now, view);
        for action in actions {
            match action {
                PairAction::Arm { starts } => {
                    let consensus = self.consensus.clone();
                    // If the proposal is lost, `pair` requests it again.
                    tokio::spawn(async move { consensus.propose_here(Entry::Arm { starts }).await });
                }
                PairAction::StopConsensus => self.consensus.stand_aside(true),
                PairAction::StartConsensus => {
                    self.consensus.stand_aside(false);
                    if let Some((_, Grantee { node, .. })) = self.duel.victim.take() {
                        self.fencing.tell(FencingEvent::Withdrawn { node });
                    }
                }
                PairAction::Fence { request, victim } => {
                    tracing::warn!("{} is unreachable; fencing it before this node continues alone", victim.node);
                    let how = effective::configuration(&self.state).options.fencing_action;
                    self.shoot(&victim.node, Some(victim.incarnation), &how, Duration::ZERO, true);
                    self.duel.victim = Some((request, victim));
                }
                PairAction::Refuse => self.duel.mourners.drain(..).for_each(|it| _ = it.send(Err(OVERTAKEN.into()))),
                PairAction::Mark(mark) => self.mark(mark),
                PairAction::Rewrite { charter, dead, since } => self.go_alone(charter, dead, since),
            }
        }
    }

    /// Writes this node's mark to the quorum disk and reads the peer's, on a blocking thread. If the disk hangs, no
    /// further mark is written until it responds.
    fn mark(&self, mark: Mark) {
        let disk = self.quorum_disk().map(|disk| disk.0.clone()).unwrap_or_default();
        let (node, other, events) =
            (self.node.clone(), self.duel.other.clone().unwrap_or_default(), self.events.clone());
        tokio::task::spawn_blocking(move || {
            let found = Disk::open(Path::new(&disk)).and_then(|it| it.exchange(&node, mark, &other));
            let _ = events.send(Event::Marked { disk, found: found.map_err(|error| error.to_string()) });
        });
    }

    pub(super) fn on_marked(&mut self, disk: &str, found: Result<Option<Mark>, String>) {
        let is_ours = self.quorum_disk().is_some_and(|ours| ours.0 == disk);
        self.duel.disk_error = found.as_ref().err().cloned();
        self.duel.means = self.means().filter(|_| self.consensus.other_half() == self.duel.other);
        self.tell_pair(PairEvent::Marked { other: found.ok().flatten().filter(|_| is_ours) });
    }

    /// Passes the result of fencing the peer to `pair`, and ignores other reports.
    pub(super) fn tell_pair_of_fencing(&mut self, report: &Report) {
        let Some((request, victim)) = &self.duel.victim else { return };
        let (request, Grantee { node: wanted, incarnation }) = (*request, victim.clone());
        let is_confirmed = match report {
            Report::Confirmed(it) if it.node == wanted => it.ends_the_run && it.incarnation == Some(incarnation),
            Report::Failed(it) if it.node == wanted && it.is_final => false,
            Report::Void { node, .. } | Report::Refused { node, .. } if *node == wanted => false,
            _ => return,
        };
        self.duel.victim = None;
        self.tell_pair(PairEvent::Fenced { request, is_confirmed });
    }

    /// Handles an operator's confirmation that the peer is off.
    pub(super) fn bury(&mut self, answer: oneshot::Sender<Result<(), String>>) {
        self.duel.mourners.push(answer);
        self.tell_pair(PairEvent::Buried);
    }

    fn go_alone(&self, charter: Charter, dead: Option<String>, since: Instant) {
        let (consensus, events) = (self.consensus.clone(), self.events.clone());
        tokio::spawn(async move {
            while let Err(error) = consensus.go_alone(charter, dead.clone(), since).await {
                tracing::error!("this node cannot continue alone yet: {error}");
                if tokio::time::timeout(AGAIN, events.closed()).await.is_ok() {
                    return;
                }
            }
            let _ = events.send(Event::Alone);
        });
    }

    pub(super) fn on_alone(&mut self) {
        tracing::warn!("this node is now the only voter, in membership epoch {}", self.consensus.charter().number);
        (self.duel.heard, self.duel.is_told) = (None, false);
        (self.duel.other, self.duel.means, self.duel.is_replacing_peer) = (None, None, false);
        self.tell_pair(PairEvent::Rewritten);
        for mourner in self.duel.mourners.drain(..) {
            let _ = mourner.send(Ok(()));
        }
    }
}
