//! The leader moves copies to other nodes: those of a node that is leaving or gone, and those that `rebuild-after` gives up.
//!
//! It keeps only timers in memory. Not here: what is due, and how a move is planned (`catalog::evacuation`).

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use shimai_cluster::catalog::promises::ReviewOptions;
use shimai_cluster::catalog::{self, Edit, HostMove, MemberState, NodeOffers, OperationKind};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_io::clock;
use shimai_io::watched::WatchReceiver;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_model::finding::{Code, Finding};
use tokio::time::{Instant, sleep};

use super::lost_files::LostFiles;
use super::probe::replacement_offers;
use super::rearrangement::{self, Rearranger};
use super::users::departures;
use super::volumes::definition;

/// How often the leader looks at the time while a copy waits.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The shortest time between two passes over the catalog.
pub(crate) const PASS_INTERVAL: Duration = Duration::from_millis(200);

/// The first pause after a refused and after an undone move. The latter may have restarted the services of a pair.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);
const UNDO_DELAY: Duration = Duration::from_secs(30);

/// How often those pauses double.
const DOUBLINGS_MAX: u32 = 5;

/// How long an obstacle that usually passes by itself is not reported.
pub(super) const TRANSIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long such an obstacle to a new move holds back the next one. A copy that is starting can look like one that has failed.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The warnings about the rebuilds that this member, as the leader, cannot begin. A rebuild has no record in the log.
#[derive(Clone, Debug, Default)]
pub(crate) struct BlockedRebuilds(Arc<Mutex<Vec<Finding>>>);

impl BlockedRebuilds {
    pub(crate) fn warnings(&self) -> Vec<Finding> {
        self.0.lock().clone()
    }

    fn set(&self, warnings: Vec<Finding>) {
        *self.0.lock() = warnings;
    }
}

/// Runs until the manager ends.
pub(crate) async fn run(manager: &Weak<Manager>, blocked: &BlockedRebuilds) {
    let watch = |manager: Arc<Manager>| (manager.consensus().state(), manager.consensus().leadership());
    let Some((mut states, mut leadership)) = manager.upgrade().map(watch) else { return };
    let mut relocator = Relocator::default();
    let mut rearranger = Rearranger::default();
    let mut lost_files = LostFiles::default();
    loop {
        let state = states.current_and_update();
        let is_leader = leadership.current_and_update().leader_term.is_some();
        match manager.upgrade().filter(|_| is_leader) {
            Some(manager) => {
                relocator.run_pass(&manager, &state).await;
                rearranger.run_pass(&manager, &state).await;
                lost_files.run_pass(&manager, &state).await;
            }
            None => (relocator, rearranger, lost_files) = Default::default(),
        }
        blocked.set(std::mem::take(&mut relocator.blocked_rebuilds));
        let has_timers = !relocator.lost_since.is_empty()
            || !relocator.attempts.is_empty()
            || lost_files.has_timers()
            || catalog::running_evacuations(&state).next().is_some()
            || rearrangement::requests(&state).next().is_some();
        drop(state);
        sleep(PASS_INTERVAL).await;
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            result = leadership.changed() => if result.is_err() { return },
            () = sleep(POLL_INTERVAL), if has_timers => {}
        }
    }
}

/// A volume and one of its hosts.
type Host = (String, String);

/// Whether a move is still wanted in a later state.
type Condition<'a> = &'a (dyn Fn(&ClusterState) -> bool + Sync);

/// The timers of the moves.
#[derive(Default)]
pub(crate) struct Relocator {
    lost_since: BTreeMap<Host, Instant>,
    attempts: BTreeMap<Host, Attempt>,
    /// Since when no volume has been moving away from each evacuated node.
    blocked_since: BTreeMap<String, Instant>,
    /// The warnings of the current pass.
    blocked_rebuilds: Vec<Finding>,
}

/// The last attempt to move a host.
struct Attempt {
    at: Instant,
    circumstances: Circumstances,
    /// The number of earlier attempts under those circumstances.
    repeats: u32,
    refusal: Option<Error>,
}

/// After a change of these, an earlier failure says nothing about the next attempt.
#[derive(PartialEq, Eq)]
struct Circumstances {
    /// How often each online node has joined, and its state.
    nodes: Vec<(u64, Option<MemberState>)>,
    /// The id of each request for an evacuation, and whether it spares users.
    requests: Vec<(u64, bool)>,
}

impl Circumstances {
    fn of(state: &ClusterState) -> Self {
        let online = state.status.nodes.iter().filter(|(_, status)| status.is_member);
        Self {
            nodes: online.map(|(node, status)| (status.joins, catalog::member_state(state, node))).collect(),
            requests: catalog::running_evacuations(state).map(|(_, it)| (it.id, it.spares_users)).collect(),
        }
    }
}

impl Attempt {
    /// Fails with the result of this attempt until the next one is due. A planned move that is due again was undone.
    fn check_pause(&self, state: &ClusterState, name: &str) -> Result<(), Error> {
        let first = if self.refusal.is_some() { REFUSAL_DELAY } else { UNDO_DELAY };
        if self.at.elapsed() >= first * (1 << self.repeats.min(DOUBLINGS_MAX)) {
            return Ok(());
        }
        let failure = state.catalog.volume(name)?.failure.as_ref();
        let reason = failure.map_or("its new copy was removed", |failure| &failure.reason);
        Err(self.refusal.clone().unwrap_or_else(|| catalog::undone(name, &OperationKind::ReplaceCopy, reason)))
    }
}

impl Relocator {
    async fn run_pass(&mut self, manager: &Arc<Manager>, state: &ClusterState) {
        self.rebuild_lost_copies(manager, state).await;
        let nodes = catalog::evacuated_nodes(state);
        for &node in &nodes {
            let result = self.evacuate(manager, node, &|state| catalog::is_being_evacuated(state, node)).await;
            record_obstacle(manager, state, node, result.err().map(|error| error.message)).await;
        }
        self.blocked_since.retain(|node, _| nodes.contains(node.as_str()));
        self.attempts.retain(|host, _| {
            let is_host = state.catalog.volumes.get(&host.0).is_some_and(|volume| volume.host(&host.1).is_some());
            is_host && (nodes.contains(host.1.as_str()) || self.lost_since.contains_key(host))
        });
    }

    async fn rebuild_lost_copies(&mut self, manager: &Arc<Manager>, state: &ClusterState) {
        let known = std::mem::take(&mut self.lost_since);
        let now = Timestamp(clock::time_of_day().as_secs());
        for (name, volume) in &state.catalog.volumes {
            for node in volume.copies.keys() {
                let delay = |state: &ClusterState| catalog::rebuild_delay(state, (name, volume), node, now);
                let Some(limit) = delay(state) else { continue };
                let host = (name.clone(), node.clone());
                let since = known.get(&host).copied().unwrap_or_else(Instant::now);
                self.lost_since.insert(host, since);
                if since.elapsed() >= limit {
                    let obstacle = match catalog::host_move(state, name, node) {
                        Some(HostMove::Blocked(obstacle)) => Some(obstacle).filter(|it| !it.is_transient),
                        _ => self.attempt(manager, name, node, &|state| delay(state).is_some()).await.err(),
                    };
                    // An evacuation has its own warning.
                    let obstacle = obstacle.filter(|_| !catalog::is_being_evacuated(state, node));
                    self.blocked_rebuilds.extend(obstacle.map(|it| blocked_rebuild(name, node, &it)));
                }
            }
        }
    }

    /// Begins the next move away from a node, or all of them if it is gone. Fails if no volume can move.
    pub(crate) async fn evacuate(
        &mut self,
        manager: &Arc<Manager>,
        node: &str,
        is_wanted: Condition<'_>,
    ) -> Result<(), Error> {
        let state = manager.consensus().latest();
        let moves = Vec::from_iter(catalog::host_moves(&state, node));
        let is_gone = catalog::member_state(&state, node) == Some(MemberState::Gone);
        let has_just_begun = |name: &str| {
            let attempt = self.attempts.get(&(name.to_owned(), node.to_owned()));
            attempt.is_some_and(|it| it.refusal.is_none() && it.at.elapsed() < START_TIMEOUT)
        };
        let mut is_moving = moves.iter().any(|(name, found)| match found {
            HostMove::Running(_) => true,
            HostMove::Blocked(obstacle) => obstacle.is_transient && has_just_begun(name),
            HostMove::Due => false,
        });
        let mut obstacles = Vec::new();
        for (name, found) in moves {
            match found {
                HostMove::Due if is_gone || !is_moving => match self.attempt(manager, name, node, is_wanted).await {
                    Ok(()) => is_moving = true,
                    Err(obstacle) => obstacles.push(obstacle),
                },
                HostMove::Blocked(obstacle) => obstacles.push(obstacle),
                HostMove::Due | HostMove::Running(_) => {}
            }
        }
        if is_moving || obstacles.is_empty() {
            self.blocked_since.remove(node);
            return if is_moving { Ok(()) } else { catalog::check_snapshots_have_left(&state, node) };
        }
        let has_lasted =
            self.blocked_since.entry(node.into()).or_insert_with(Instant::now).elapsed() >= TRANSIENT_TIMEOUT;
        obstacles
            .into_iter()
            .find(|it| has_lasted || !(it.is_transient || it.kind == ErrorKind::Busy))
            .map_or(Ok(()), Err)
    }

    async fn attempt(
        &mut self,
        manager: &Arc<Manager>,
        name: &str,
        node: &str,
        is_wanted: Condition<'_>,
    ) -> Result<(), Error> {
        let is_due = |state: &ClusterState| {
            is_wanted(state) && matches!(catalog::host_move(state, name, node), Some(HostMove::Due))
        };
        let state = manager.consensus().latest();
        let host = (name.to_owned(), node.to_owned());
        if !is_due(&state) {
            return Ok(());
        }
        let circumstances = Circumstances::of(&state);
        let previous = self.attempts.get(&host).filter(|it| it.circumstances == circumstances);
        previous.map_or(Ok(()), |it| it.check_pause(&state, name))?;
        let refusal = match commit_move(manager, &state, (name, node), &is_due).await {
            Ok(false) => return Ok(()),
            result => result.err(),
        };
        match &refusal {
            None => tracing::warn!(resource = name, "moving the volume away from {node}"),
            Some(_) if previous.is_some_and(|it| it.refusal == refusal) => {}
            Some(error) => tracing::warn!(resource = name, "cannot move the volume away from {node}: {error}"),
        }
        let repeats = previous
            .filter(|it| it.refusal.is_some() == refusal.is_some())
            .map_or(0, |it| it.repeats.saturating_add(1));
        self.attempts.insert(host, Attempt { at: Instant::now(), circumstances, repeats, refusal: refusal.clone() });
        refusal.map_or(Ok(()), Err)
    }
}

fn blocked_rebuild(name: &str, node: &str, obstacle: &Error) -> Finding {
    let why = obstacle.message.replace('\n', "; ");
    Code::EvacuationBlocked.finding(
        name,
        format!("the rebuild of the copy on {node} is blocked: {why}"),
        "the rebuild continues by itself when the cause is gone",
        obstacle.advice.as_deref().cloned().unwrap_or_else(|| "shimai node list".into()),
    )
}

/// Returns false if the move is no longer due.
async fn commit_move(
    manager: &Arc<Manager>,
    state: &ClusterState,
    (name, node): (&str, &str),
    is_due: Condition<'_>,
) -> Result<bool, Error> {
    let offers = offers_for_move(manager, state, name, node).await?;
    if catalog::member_state(state, node) != Some(MemberState::Gone)
        && let Some((_, request)) = catalog::running_evacuations(state).find(|(evacuated, _)| *evacuated == node)
    {
        departures::check_step(manager, request, name, node).await?;
    }
    let plan = |edit: &mut Edit<'_>| {
        if !is_due(edit.state) {
            return Ok(false);
        }
        plan_move(edit, name, node, &offers).map(|()| true).map_err(without_wait)
    };
    manager.commit(&ReviewOptions::default(), plan).await.map(|(is_moved, _)| is_moved)
}

/// Keeps a commit from waiting until a transient error has passed. Waiting for one volume would delay all others.
pub(super) fn without_wait(mut error: Error) -> Error {
    if std::mem::take(&mut error.is_transient) { error.with_kind(ErrorKind::Busy) } else { error }
}

/// Asks the nodes what [`plan_move`] needs to know.
pub(crate) async fn offers_for_move(
    manager: &Arc<Manager>,
    state: &ClusterState,
    name: &str,
    old: &str,
) -> Result<NodeOffers, Error> {
    if !catalog::needs_replacement(state, name, old) {
        return Ok(NodeOffers::new());
    }
    if catalog::is_in_sync(state, name, old) {
        super::probe::check_memory_for_conversion(manager, state, name).await?;
    }
    replacement_offers(manager, state, name, old).await
}

/// Plans the move of a host, and checks that the volume's definition loads afterwards.
pub(crate) fn plan_move(edit: &mut Edit<'_>, name: &str, old: &str, offers: &NodeOffers) -> Result<(), Error> {
    catalog::plan_host_move(edit, name, old, offers)?.map_or(Ok(()), |new| definition::check_new_host(edit, name, &new))
}

/// Shows in the requests of `state` what delays the evacuation of a node.
async fn record_obstacle(manager: &Manager, state: &ClusterState, node: &str, obstacle: Option<String>) {
    let outdated =
        catalog::running_evacuations(state).filter(|(evacuated, it)| *evacuated == node && it.obstacle != obstacle);
    let ids = Vec::from_iter(outdated.map(|(_, request)| request.id));
    let record = |edit: &mut Edit<'_>| {
        let requests = edit.catalog.requests.iter_mut().filter(|it| ids.contains(&it.id) && it.ended.is_none());
        requests.for_each(|request| request.obstacle.clone_from(&obstacle));
        Ok(())
    };
    if !ids.is_empty() {
        // The next pass stores it again.
        let _ = manager.update_catalog(record).await;
    }
}
