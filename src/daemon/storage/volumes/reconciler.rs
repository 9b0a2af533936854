//! Runs the due steps of one volume, one after the other, so that a disk is never built and removed at the same time.
//!
//! Not here: when they run (`cluster::reconciler`).

use std::sync::{Arc, Weak};
use std::time::Duration;

use shimai_cluster::catalog::{self, Step, StepResult};
use shimai_cluster::reconciler::Outcome;
use shimai_cluster::state::history::Report;
use shimai_cluster::state::{ClusterState, Entry};
use shimai_manager::Manager;

use super::steps::{self, Unfinished};
use super::{VolumeError, backlog, checksums, file_system, start, superblock};
use crate::host::crash_point::crash_point;
use crate::storage::node::Node;

/// Whether the cluster has recorded a failure of the volume's service on this node.
fn has_failed(state: &ClusterState, node: &Node, name: &str) -> bool {
    state.status.nodes.get(node.name()).is_some_and(|status| status.failures.iter().any(|it| it.service == name))
}

/// The work of this node on one volume.
#[derive(Clone)]
pub(crate) struct VolumeTask {
    pub(crate) node: Arc<Node>,
    /// Weak, because a manager that has stopped must be able to release its store during a long step.
    pub(crate) manager: Weak<Manager>,
    pub(crate) name: String,
}

impl VolumeTask {
    pub(super) fn manager(&self) -> Result<Arc<Manager>, VolumeError> {
        self.manager.upgrade().ok_or(VolumeError::ManagerStopped)
    }

    pub(super) fn has_checksums(&self, state: &ClusterState) -> bool {
        state.catalog.volumes.get(&self.name).is_some_and(catalog::Volume::has_checksums)
    }

    pub(crate) async fn run_steps(self) -> Outcome {
        let (outcome, problem) = match self.run_due_steps().await {
            Ok(outcome) => (outcome, None),
            Err(Unfinished::Waiting) => (Outcome::Waiting, None),
            Err(Unfinished::Failed(problem)) => (Outcome::Failed, Some(problem)),
        };
        self.set_problem(problem.as_ref());
        outcome
    }

    /// Runs the due steps until one has been recorded. A step that cannot finish does not hold back the others.
    async fn run_due_steps(&self) -> Result<Outcome, Unfinished> {
        let node = &self.node;
        let name = &self.name;
        let state = self.manager()?.current_state().ok_or(Unfinished::Waiting)?;
        // This comes first, so that it normally precedes the start of the mount.
        let mut unfinished = superblock::examine_kept_copy(self, &state).await.err();
        unfinished = unfinished.or(start::update_definition(node, name).await.err());
        unfinished = unfinished.or(file_system::detach_format_device(node.run_dir(), name).await.err());
        unfinished = unfinished.or(self.clear_obsolete_failure(&state).await.err());
        unfinished = unfinished.or(backlog::reconnect_prepared_hosts(self, &state).await.err());
        let mut unfinished = unfinished.map(Unfinished::Failed).or(checksums::make_room(self, &state).await.err());
        unfinished = unfinished.or(backlog::repeat_missed_growth(self, &state).await.err());
        for step in catalog::due_steps(&state, node.name(), name) {
            match self.run_step(&state, &step).await {
                Ok(()) => return Ok(Outcome::RepeatAfter(Duration::ZERO)),
                Err(_) if matches!(unfinished, Some(Unfinished::Failed(_))) => {}
                Err(why) => unfinished = Some(why),
            }
        }
        unfinished.map_or(Ok(Outcome::Done), Err)
    }

    async fn run_step(&self, state: &Arc<ClusterState>, step: &Step) -> Result<(), Unfinished> {
        let node = self.node.name();
        let name = &self.name;
        let label = steps::label(step);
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
        let node = &self.node;
        let name = &self.name;
        let Some(copy) = start::local_copy(state, node, name) else {
            node.volumes.last_starts.lock().remove(name);
            return Ok(());
        };
        let is_obsolete = || node.volumes.last_starts.lock().get(name).is_some_and(|disk| *disk != Some(copy.disk.id));
        let may_run = state.catalog.volumes.get(name).is_some_and(|volume| volume.may_run_on(node.name()));
        if !(may_run && has_failed(state, node, name) && is_obsolete()) {
            return Ok(());
        }
        let cleanup = Report::Cleanup { service: Some(name.clone()), node: Some(node.name().to_owned()) };
        let outcome = self.manager()?.consensus().propose(Entry::Report(cleanup)).await;
        outcome.map(drop).map_err(|error| VolumeError::Cleanup { name: name.clone(), error })
    }

    fn set_problem(&self, problem: Option<&VolumeError>) {
        let mut problems = self.node.volumes.problems.lock();
        let Some(problem) = problem else { return drop(problems.remove(&self.name)) };
        if problems.insert(self.name.clone(), problem.to_string()) != Some(problem.to_string()) {
            tracing::warn!(resource = self.name, "{problem}; trying again");
        }
    }
}
