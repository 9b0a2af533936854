//! Plans `operation cancel`. A change can be undone until its commit, and a new host or snapshot until it is ready.

use super::advance::undo;
use super::member_states::cancel_evacuation;
use super::{
    Activity, Edit, Goal, RequestRecord, delete_snapshot, end_request, is_leaving, plan_detach, plan_remove_copy,
    request_outcome,
};
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

const REASON: &str = "an operator has cancelled the operation";

/// Undoes a running request, which then fails. It changes nothing if the request has ended.
///
/// # Errors
/// The change can only be completed. The message says what it waits for.
pub fn cancel_request(edit: &mut Edit<'_>, record: &RequestRecord) -> Result<(), Error> {
    let state = edit.state;
    let object = record.object.as_deref().unwrap_or_default();
    if request_outcome(state, record).is_some() {
        return Ok(());
    }
    if matches!(record.goal, Goal::InPool | Goal::Balanced) {
        // The step that has begun is completed, which keeps the volume's copies.
        end_request(edit, record.id, Err(Error::of(ErrorKind::Failed, REASON)));
        return Ok(());
    }
    let Some(name) = &record.volume else {
        cancel_evacuation(edit, object);
        return Ok(());
    };
    let volume = state.catalog.volume(name)?;
    if let Some(operation) = volume.operation.as_ref().filter(|it| Some(it.id) == record.work) {
        undo(edit, name, &Vec::from_iter(operation.nodes.keys().map(String::as_str)).join(", "), REASON);
        return Ok(());
    }
    let stays = |old: &String| volume.host(old).is_some() && !is_leaving(state, name, old);
    match &record.goal {
        Goal::HostReady { replaces } if replaces.as_ref().is_none_or(stays) => plan_remove_copy(edit, name, object)?,
        Goal::SnapshotReady => cancel_snapshots(edit, name, object)?,
        Goal::Attached => _ = plan_detach(edit, name, (None, None), false)?,
        _ => {
            let command = &record.command;
            let activity = Activity::of_request(state, record).text;
            let message =
                format!("cannot cancel `shimai {command}`, because its change is committed; what remains: {activity}");
            return Err(Error::new(message).next(format!("why {name}")));
        }
    }
    end_request(edit, record.id, Err(Error::of(ErrorKind::Failed, REASON)));
    Ok(())
}

/// Deletes a snapshot and the others of its group, some of which may be finished.
fn cancel_snapshots(edit: &mut Edit<'_>, volume: &str, name: &str) -> Result<(), Error> {
    let snapshot = delete_snapshot(edit, volume, name)?;
    while let Some((other, _)) = super::group_members(&edit.catalog, &snapshot).pop() {
        delete_snapshot(edit, &other, name)?;
    }
    Ok(())
}
