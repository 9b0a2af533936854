//! Follows the cluster state, and runs one task for each volume that has work on this node.
//!
//! A volume's task runs its steps one after the other, so a disk is never built and removed at the same time. It ends
//! when nothing is due, and starts again when something that its steps depend on changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::{self, Step, StepResult};
use shimai_cluster::history::Report;
use shimai_cluster::state::{ClusterState, Entry};
use shimai_io::task::boxed;
use shimai_manager::Manager;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::steps::{self, Unfinished};
use super::{VolumeError, backlog, checksums, file_system, lock, start};
use crate::host::crash_point::crash_point;
use crate::host::volume_files;
use crate::storage::node::Node;

/// The first pause before unfinished work is tried again. Most of it waits for a start or a stop that takes milliseconds.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(20);
/// The pause grows by half each time, up to this.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(5);

/// Runs until the manager ends.
pub(crate) async fn run(node: Weak<Node>, manager: Weak<Manager>) {
    let Some(consensus) = manager.upgrade().map(|manager| manager.consensus().clone()) else { return };
    let (mut states, mut quorum) = (consensus.state(), consensus.has_quorum());
    drop(consensus);
    let mut previous: Option<Arc<ClusterState>> = None;
    let mut wakers: BTreeMap<String, watch::Sender<()>> = BTreeMap::new();
    let mut tasks = JoinSet::new();
    loop {
        let Some((node, state)) = node.upgrade().zip(manager.upgrade().map(|it| it.current_state())) else { return };
        let task = |name| VolumeTask { node: Arc::clone(&node), manager: manager.clone(), name };
        for name in state.iter().flat_map(|state| changed_volumes(&node, previous.as_deref(), state)) {
            // A closed channel belongs to a task that has panicked.
            if wakers.get(&name).is_none_or(|waker| waker.send(()).is_err()) {
                let (waker, woken) = watch::channel(());
                wakers.insert(name.clone(), waker);
                tasks.spawn(boxed(task(name).run(woken)));
            }
        }
        previous = state;
        tokio::select! {
            result = states.changed() => if result.is_err() { return },
            result = quorum.changed() => if result.is_err() { return },
            Some(Ok((name, woken))) = tasks.join_next() => {
                if woken.has_changed().unwrap_or(false) {
                    tasks.spawn(boxed(task(name).run(woken)));
                } else {
                    wakers.remove(&name);
                }
            }
        }
    }
}

/// Returns the volumes for which this node may have something new to do.
fn changed_volumes(node: &Node, previous: Option<&ClusterState>, state: &ClusterState) -> BTreeSet<String> {
    if previous.is_some_and(|previous| has_same_inputs(node, previous, state)) {
        return BTreeSet::new();
    }
    let mut names = catalog::volumes_of(state, node.name());
    let Some(previous) = previous else {
        // A volume may have been deleted while this node was down.
        names.extend(volume_files::defined_names(node));
        return names;
    };
    let (before, now) = (previous.catalog(), state.catalog());
    let has_new_catalog = before.version != now.version;
    if has_new_catalog {
        names.extend(catalog::volumes_of(previous, node.name()));
    }
    let have_members_changed = previous.members != state.members;
    names.retain(|name| {
        let [old_tombstones, new_tombstones] =
            [before, now].map(|catalog| catalog.tombstones.values().filter(move |it| it.disk.volume == *name));
        have_members_changed
            || has_new_catalog
                && (before.volumes.get(name) != now.volumes.get(name) || !old_tombstones.eq(new_tombstones))
            || previous.grants.record(name) != state.grants.record(name)
            || has_failed(previous, node, name) != has_failed(state, node, name)
    });
    names
}

/// Whether nothing that `changed_volumes` compares can differ, which holds after most entries of the log.
fn has_same_inputs(node: &Node, before: &ClusterState, now: &ClusterState) -> bool {
    let [old_versions, versions] = [before, now].map(|state| state.grants.records().map(|(_, record)| record.version));
    let [old_failures, failures] =
        [before, now].map(|state| state.status.nodes.get(node.name()).map(|it| &it.failures));
    before.catalog().version == now.catalog().version
        && before.members == now.members
        && old_failures == failures
        && old_versions.eq(versions)
}

/// Whether the cluster has recorded a failure of the volume's service on this node.
fn has_failed(state: &ClusterState, node: &Node, name: &str) -> bool {
    state.status.nodes.get(node.name()).is_some_and(|status| status.failures.iter().any(|it| it.service == name))
}

/// The work of this node on one volume.
#[derive(Clone)]
pub(super) struct VolumeTask {
    pub(super) node: Arc<Node>,
    /// Weak, because a manager that has stopped must be able to release its store during a long step.
    pub(super) manager: Weak<Manager>,
    pub(super) name: String,
}

impl VolumeTask {
    pub(super) fn manager(&self) -> Result<Arc<Manager>, VolumeError> {
        self.manager.upgrade().ok_or(VolumeError::ManagerStopped)
    }

    pub(super) fn has_checksums(&self, state: &ClusterState) -> bool {
        state.catalog().volumes.get(&self.name).is_some_and(catalog::Volume::has_checksums)
    }

    async fn run(self, mut woken: watch::Receiver<()>) -> (String, watch::Receiver<()>) {
        let mut delay = RETRY_DELAY_MIN;
        loop {
            woken.mark_unchanged();
            let outcome = self.run_due_steps().await;
            self.set_problem(match &outcome {
                Err(Unfinished::Failed(problem)) => Some(problem),
                _ => None,
            });
            match outcome {
                Ok(Progress::Idle) => return (self.name, woken),
                Ok(Progress::Recorded) => delay = RETRY_DELAY_MIN,
                // A failed format changes the catalog itself, which must not shorten its pause.
                Err(Unfinished::Failed(_)) if delay >= Duration::from_secs(1) => tokio::time::sleep(delay).await,
                Err(_) => drop(tokio::time::timeout(delay, woken.changed()).await),
            }
            delay = (delay * 3 / 2).min(RETRY_DELAY_MAX);
        }
    }

    /// Runs the due steps until one has been recorded. A step that cannot finish does not hold back the others.
    async fn run_due_steps(&self) -> Result<Progress, Unfinished> {
        let (node, name) = (&self.node, &self.name);
        let state = self.manager()?.current_state().ok_or(Unfinished::Waiting)?;
        let mut unfinished = start::update_definition(node, name).await.err();
        unfinished = unfinished.or(file_system::detach_format_device(node.run_dir(), name).await.err());
        unfinished = unfinished.or(self.clear_obsolete_failure(&state).await.err());
        unfinished = unfinished.or(backlog::reconnect_prepared_hosts(self, &state).await.err());
        let mut unfinished = unfinished.map(Unfinished::Failed).or(checksums::make_room(self, &state).await.err());
        for step in catalog::due_steps(&state, node.name(), name) {
            match self.run_step(&state, &step).await {
                Ok(()) => return Ok(Progress::Recorded),
                Err(_) if matches!(unfinished, Some(Unfinished::Failed(_))) => {}
                Err(why) => unfinished = Some(why),
            }
        }
        unfinished.map_or(Ok(Progress::Idle), Err)
    }

    async fn run_step(&self, state: &Arc<ClusterState>, step: &Step) -> Result<(), Unfinished> {
        let (node, name, label) = (self.node.name(), &self.name, steps::label(step));
        crash_point(&format!("{label}:before"));
        let result = steps::perform(self, state, step).await?;
        crash_point(&format!("{label}:after"));
        let record = |edit: &mut catalog::Edit<'_>| {
            catalog::record_step(edit, node, name, step, &result);
            Ok(())
        };
        self.manager()?.update_catalog(record).await?;
        crash_point(&format!("{label}:recorded"));
        match &result {
            StepResult::Failed { reason } => tracing::warn!(resource = name, "{label} failed: {reason}"),
            _ => tracing::info!(resource = name, "{label}: done"),
        }
        // Repeating a step whose result changed nothing must not keep a processor busy.
        let is_still_due = catalog::due_steps(&self.manager()?.consensus().latest(), node, name).contains(step);
        if is_still_due { Err(Unfinished::Waiting) } else { Ok(()) }
    }

    /// Clears a failure whose cause is gone: the failed start had another disk, or the catalog did not allow it. A failed
    /// start would otherwise keep the volume off this node.
    async fn clear_obsolete_failure(&self, state: &ClusterState) -> Result<(), VolumeError> {
        let (node, name) = (&self.node, &self.name);
        let Some(copy) = start::local_copy(state, node, name) else {
            lock(&node.volumes.last_starts).remove(name);
            return Ok(());
        };
        let is_obsolete = || lock(&node.volumes.last_starts).get(name).is_some_and(|disk| *disk != Some(copy.disk.id));
        let may_run = state.catalog().volumes.get(name).is_some_and(|volume| volume.may_run_on(node.name()));
        if !(may_run && has_failed(state, node, name) && is_obsolete()) {
            return Ok(());
        }
        let cleanup = Report::Cleanup { service: Some(name.clone()), node: Some(node.name().to_owned()) };
        let outcome = self.manager()?.consensus().propose(Entry::Report(cleanup)).await;
        outcome.map(drop).map_err(|error| VolumeError::Cleanup { name: name.clone(), error })
    }

    fn set_problem(&self, problem: Option<&VolumeError>) {
        let mut problems = lock(&self.node.volumes.problems);
        let Some(problem) = problem else { return drop(problems.remove(&self.name)) };
        if problems.insert(self.name.clone(), problem.to_string()) != Some(problem.to_string()) {
            tracing::warn!(resource = self.name, "{problem}; trying again");
        }
    }
}

/// The outcome of one pass over a volume's steps.
enum Progress {
    /// No step is due.
    Idle,
    /// A step was recorded, so others may have become due.
    Recorded,
}
