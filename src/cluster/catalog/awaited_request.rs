//! The result of a request, for the command that waits for it.
//!
//! The result is that of the request's record. The catalog has none after the record has expired.
//! An operation then counts as committed only if the state shows its effect.
//!
//! Invariant: no result rests on the absence of a failure. A command can miss any number of states.

use super::goals::{awaited_work, deleted};
use super::{Edit, Goal, Operation, OperationKind, RequestRecord, Volume, request_outcome, undone};
use crate::state::ClusterState;
use crate::state::timeline::EventKind;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// A request on a volume that has been planned.
#[derive(Clone, Debug)]
pub struct AwaitedRequest {
    /// The id of the request's record, if the catalog got one.
    pub id: Option<u64>,
    /// What stands in for that record.
    pub record: RequestRecord,
    /// The volume as the plan has left it.
    planned: Option<Volume>,
    /// The number of the last event in the timeline before the plan.
    last_event: u64,
}

impl AwaitedRequest {
    /// Describes what `edit` has just planned for the volume `name`. `node` is the host that the goal is about.
    #[must_use]
    pub fn new(edit: &Edit<'_>, name: &str, node: Option<&str>, goal: &Goal) -> Self {
        let planned = edit.catalog.volumes.get(name).cloned();
        let record = RequestRecord {
            volume: Some(name.into()),
            object: node.map(str::to_owned),
            work: planned.as_ref().and_then(|volume| awaited_work(goal, volume)),
            goal: goal.clone(),
            ..RequestRecord::default()
        };
        Self { id: None, record, planned, last_event: edit.state.timeline.last() }
    }

    /// The same request, after the commit of a rename.
    #[must_use]
    pub fn after_rename(mut self, name: &str) -> Self {
        self.record.volume = Some(name.into());
        self
    }

    /// The operation that the request has begun or joined.
    #[must_use]
    pub fn operation(&self) -> Option<&Operation> {
        self.planned.as_ref()?.operation.as_ref().filter(|operation| Some(operation.id) == self.record.work)
    }

    /// The result, or `None` while the request runs.
    #[must_use]
    pub fn outcome(&self, state: &ClusterState) -> Option<Result<(), Error>> {
        if let Some(record) = self.id.and_then(|id| state.catalog.request(id)) {
            return request_outcome(state, record);
        }
        if self.is_uncommitted(state) {
            return None;
        }
        match self.check_effect(state) {
            Ok(()) => request_outcome(state, &self.record),
            failure => Some(failure),
        }
    }

    /// Like [`outcome`](Self::outcome), but succeeds as soon as the operation is committed. An undo ends the request in the
    /// same transaction, so a request that outlasts its operation has passed the commit.
    #[must_use]
    pub fn commit_outcome(&self, state: &ClusterState) -> Option<Result<(), Error>> {
        self.outcome(state).or_else(|| (!self.is_uncommitted(state)).then_some(Ok(())))
    }

    fn name(&self) -> &str {
        self.record.volume.as_deref().unwrap_or_default()
    }

    /// The request's volume, unless it is gone. Its name may belong to a new one.
    fn volume<'a>(&self, state: &'a ClusterState) -> Option<&'a Volume> {
        let id = self.planned.as_ref()?.id;
        state.catalog.volumes.get(self.name()).filter(|volume| volume.id == id)
    }

    fn is_uncommitted(&self, state: &ClusterState) -> bool {
        self.volume(state).and_then(|it| it.operation.as_ref()).is_some_and(|it| Some(it.id) == self.record.work)
    }

    /// Fails unless the state shows the effect of the operation, which has ended.
    fn check_effect(&self, state: &ClusterState) -> Result<(), Error> {
        let (name, Some(planned)) = (self.name(), &self.planned) else { return Ok(()) };
        let Some(volume) = self.volume(state) else {
            return match self.operation().map(|operation| &operation.kind) {
                Some(OperationKind::Delete { .. } | OperationKind::DeleteData) => Ok(()),
                Some(OperationKind::Rename { name })
                    if state.catalog.volumes.get(name).is_some_and(|it| it.id == planned.id) =>
                {
                    Ok(())
                }
                Some(OperationKind::Create) => Err(self.creation_failure(state)),
                _ => Err(deleted(name)),
            };
        };
        let Some(operation) = self.operation() else { return Ok(()) };
        if let Some(failure) = volume.failure.as_ref().filter(|failure| failure.operation == operation.id) {
            return Err(undone(name, &operation.kind, &failure.reason));
        }
        if shows_effect(volume, planned, operation) {
            return Ok(());
        }
        let command = operation.kind.command();
        let message = format!("`shimai {command}` was undone, or a later command has changed {name} again");
        Err(Error::of(ErrorKind::OutcomeUnknown, message).next("timeline"))
    }

    /// An undone creation leaves no volume, so only the timeline has the reason.
    fn creation_failure(&self, state: &ClusterState) -> Error {
        use EventKind::{OperationUndone, VolumeCreated};
        let name = self.name();
        let mut events = state.timeline.after(self.last_event);
        let end = events.find(|it| matches!(it.kind, OperationUndone | VolumeCreated) && it.subject() == name);
        match end.filter(|event| event.kind == OperationUndone) {
            Some(event) => undone(name, &OperationKind::Create, &event.detail),
            None => deleted(name),
        }
    }
}

fn shows_effect(volume: &Volume, planned: &Volume, operation: &Operation) -> bool {
    use OperationKind as K;
    match operation.kind {
        K::Create => true,
        K::Delete { .. } => false,
        K::DeleteData => volume.has_only_snapshots,
        K::Rename { .. } => volume.former_names != planned.former_names,
        K::Grow => volume.size >= operation.size,
        K::Convert => volume.is_multi_copy != planned.is_multi_copy,
        K::RemoveCopy => operation.nodes.keys().all(|node| volume.host(node).is_none()),
        K::Rollback { .. } | K::Replace | K::AddCopy | K::ReplaceCopy => {
            operation.nodes.iter().any(|(node, progress)| match &progress.new_disk {
                Some(disk) => volume.copies.get(node).is_some_and(|copy| copy.disk.id == disk.id),
                None => planned.host(node).is_none() && volume.diskless_hosts.contains_key(node),
            })
        }
    }
}
