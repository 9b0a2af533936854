//! Changes the rules of a volume while its services keep running.
//!
//! ```text
//! the holder stops its replica ─▶ the other copy stops ─▶ commit, with the same grant ─▶ both start again
//! ```
//!
//! The nodes do that by themselves (`controller`), and the scheduler bans no running instance. A holder that cannot
//! keep its users waiting undoes the operation. One of release 0.5.0 lets the scheduler stop the services instead.

use super::advance::undo;
use super::attachments::check_not_pinned;
use super::users::check_primary_can_stop;
use super::{Edit, Operation, Stage, holder};
use crate::state::ClusterState;

/// The volume's operation, if the nodes restart their replicas for it.
#[must_use]
pub fn in_place_operation<'a>(state: &'a ClusterState, name: &str) -> Option<&'a Operation> {
    state.catalog.volumes.get(name)?.operation.as_ref().filter(|operation| operation.is_in_place)
}

/// Whether a node may stop its replica now. A Secondary that stopped before the Primary would miss writes.
#[must_use]
pub fn may_stop_in_place(state: &ClusterState, name: &str, node: &str) -> bool {
    in_place_operation(state, name).is_some_and(|operation| {
        let has_stopped = |holder: &str| operation.nodes.get(holder).is_some_and(|it| it.stage == Stage::Stopped);
        holder(state, name).is_none_or(|holder| holder == node || has_stopped(holder))
    })
}

/// Lets the scheduler stop the volume and its services for the operation `id`. It would not stop an attached volume, or one
/// whose service has failed to stop, so their operation is undone instead.
///
/// This is the edit of a holder of release 0.5.0, whose result every member must handle during an upgrade. Only the simulator and
/// the tests still make it.
pub fn stop_services_for(edit: &mut Edit<'_>, name: &str, id: u64, node: &str) {
    let state = edit.state;
    let checked = check_not_pinned(state, name, |attached| attached == node)
        .and_then(|()| check_primary_can_stop(state, name, state.catalog.volume(name)?));
    if let Err(refusal) = checked {
        return undo_in_place(edit, name, id, node, &refusal.message);
    }
    let operation = edit.catalog.volumes.get_mut(name).and_then(|volume| volume.operation.as_mut());
    if let Some(operation) = operation.filter(|operation| operation.id == id) {
        operation.is_in_place = false;
    }
}

/// Undoes the operation `id`, unless it has ended, so that the clients on `node` can continue.
pub fn undo_in_place(edit: &mut Edit<'_>, name: &str, id: u64, node: &str, reason: &str) {
    if in_place_operation(edit.state, name).is_some_and(|operation| operation.id == id) {
        undo(edit, name, node, reason);
    }
}
