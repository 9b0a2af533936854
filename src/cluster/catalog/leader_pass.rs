//! The changes of the catalog that the leader commits without a request. The daemon and the simulator both call this.

use super::deleted_records::{has_removable_records, remove_deleted_records};
use super::member_states::due_records;
use super::{
    Edit, Identity, advance, advance_attachments, delete_emptied_volumes, delete_spent_clone_snapshots,
    emptied_volumes, end_requests, has_due_attachment_changes, has_requests_to_end, spent_clone_snapshots,
};
use crate::state::ClusterState;
use crate::status::Timestamp;

/// Whether [`run_leader_pass`] may have anything to do.
#[must_use]
pub fn needs_leader_pass(state: &ClusterState) -> bool {
    let catalog = &state.catalog;
    catalog.volumes.values().any(|volume| volume.operation.is_some())
        || has_due_attachment_changes(state)
        || catalog.tombstones.values().any(|tombstone| tombstone.identity(state) == Identity::Absent)
        || has_requests_to_end(state)
        || emptied_volumes(catalog).next().is_some()
        || spent_clone_snapshots(state).next().is_some()
        || has_removable_records(state)
        || due_records(state, Timestamp::default()) != catalog.members
}

/// Commits or undoes the operations that are due, records the results of requests, and removes what is no longer needed.
pub fn run_leader_pass(edit: &mut Edit<'_>) {
    edit.catalog.members = due_records(edit.state, edit.now);
    remove_deleted_records(edit);
    advance(edit);
    advance_attachments(edit);
    delete_spent_clone_snapshots(edit);
    delete_emptied_volumes(edit);
    end_requests(edit);
}
