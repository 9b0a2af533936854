//! Makes a change safe to repeat: idempotency keys, `if-not-exists` and `if-exists`.
//!
//! No handler knows about them. Its transaction refuses a repetition like any other conflict, and this module turns
//! the refusal into a reply without a change.

use std::sync::Arc;

use sha2::{Digest, Sha256};
use shimai_api::action::{CreateVolume, DeleteSnapshot, Rollback, SnapshotName};
use shimai_api::{Action, ChangeOptions, ErrorKind, Note, Warning};
use shimai_cluster::catalog::{
    self, Goal, OperationKind, RequestKey, RequestRecord, SnapshotState, Submission, Target, Volume,
};
use shimai_cluster::state::ClusterState;
use shimai_model::Error;

use super::context::Context;
use super::{dispatch, wait_for_request};
use crate::node::Node;
use crate::service::Caller;
use crate::service::views::request_record;
use crate::storage::volumes::definition;

/// Describes a request for the catalog.
pub(super) fn submission(
    node: &Node,
    caller: &Caller,
    action: &Action,
    options: &ChangeOptions,
) -> Result<Submission, Error> {
    let target = match action {
        Action::CreateVolume(_) | Action::ImportVolume(_) => Target::NewVolume,
        Action::CreateSnapshot(_) => Target::NewSnapshot,
        _ => Target::Other,
    };
    let (volume, snapshot) = match action {
        Action::CreateVolume(CreateVolume { source: Some(SnapshotName { volume, snapshot, .. }), .. })
        | Action::DeleteSnapshot(DeleteSnapshot { volume, snapshot, .. })
        | Action::Rollback(Rollback { volume, snapshot, .. }) => (Some(volume.as_str()), Some(snapshot.as_str())),
        Action::CreateVolume(request) => (request.source_volume.as_deref(), None),
        Action::AdoptVolume(_) | Action::ImportVolume(_) => (None, None),
        _ => (action.volume(), None),
    };
    if options.volume_id.is_some() && volume.is_none() || options.snapshot_id.is_some() && snapshot.is_none() {
        return Err(Error::usage("an expected id needs a request on an existing volume or snapshot"));
    }
    let record = RequestRecord {
        command: action.command().into(),
        volume: action.volume().map(str::to_owned),
        object: action.object().map(str::to_owned),
        caller: caller.name.clone(),
        spares_users: !action.is_forced(),
        key: options.key.clone().map(|text| RequestKey { text, digest: digest(action, options) }),
        ..RequestRecord::default()
    };
    let snapshot = volume.zip(snapshot).zip(options.snapshot_id);
    Ok(Submission {
        record,
        target,
        expected_volume: volume.zip(options.volume_id).map(|(name, id)| (name.into(), id.0)),
        expected_snapshot: snapshot.map(|((volume, name), id)| (volume.into(), name.into(), id.0)),
        needs_data: needs_data(action),
        received_by: (!caller.is_local).then(|| node.name().to_owned()),
    })
}

fn needs_data(action: &Action) -> bool {
    use Action as A;
    matches!(
        action,
        A::SetVolume(_)
            | A::GrowVolume(_)
            | A::RenameVolume(_)
            | A::ExportVolume(_)
            | A::AttachVolume(_)
            | A::Rollback(_)
            | A::SetSchedule(_)
            | A::StartBackup(_)
    )
}

/// The digest is stored, so it must not change between releases.
fn digest(action: &Action, options: &ChangeOptions) -> String {
    let mut action = action.clone();
    if let Action::CreateVolume(request) = &mut action {
        request.preferred_node = None;
    }
    let json = serde_json::to_vec(&(action, options.volume_id, options.snapshot_id)).expect("all keys are text");
    format!("{:032x}", Sha256::digest(json).iter().take(16).fold(0, |sum, byte| sum << 8 | u128::from(*byte)))
}

/// Runs the handler of an action, unless the request repeats another.
pub(super) async fn run_once(context: &Arc<Context>, action: &Action) -> Result<(), Error> {
    let Context { submission, options, .. } = &**context;
    let state = context.manager().await?.caught_up_state().await?;
    if let Some(earlier) = submission.repetition(&state.catalog)? {
        return join(context, &state, earlier.record).await;
    }
    let mut result = submission.check_ids(&state.catalog);
    if result.is_ok() {
        result = dispatch(context, state, action).await;
    }
    let error = match result {
        Err(error) if !context.is_admitted() && error.kind != ErrorKind::OutcomeUnknown => error,
        result => return context.recorded_result(result),
    };
    // A request with the same key may have been committed meanwhile.
    let state = context.manager().await?.consensus().latest();
    match (submission.repetition(&state.catalog)?, error.kind) {
        (Some(earlier), _) => join(context, &state, earlier.record).await,
        (None, ErrorKind::Exists) if options.if_not_exists => {
            let record = accept_existing(context, &state, action, error)?;
            join(context, &state, record).await
        }
        (None, ErrorKind::NotFound) if options.if_exists && deletes(action) => {
            // Without its key in the log, a late repetition would delete a new object of that name.
            if options.key.is_some() && options.volume_id.or(options.snapshot_id).is_none() {
                context.commit(Goal::Saved, |_| Ok(())).await?;
            }
            join(context, &state, None).await
        }
        _ => Err(error),
    }
}

fn deletes(action: &Action) -> bool {
    use Action as A;
    matches!(
        action,
        A::DetachVolume(_)
            | A::DeletePool(_)
            | A::UnexportVolume(_)
            | A::ForgetClient(_)
            | A::DeleteVolume(_)
            | A::DeleteSnapshot(_)
            | A::DeleteSchedule(_)
            | A::RemoveCopy(_)
    )
}

/// Changes nothing, and ends like the earlier request if that is still running.
pub(super) async fn join(context: &Context, state: &ClusterState, record: Option<u64>) -> Result<(), Error> {
    context.note(Note::Unchanged);
    let Some(id) = record else { return Ok(()) };
    context.join(id);
    let record = request_record(state, id)?;
    if context.options.no_wait || context.options.dry_run || record.ended.is_some() {
        return record.error.clone().map_or(Ok(()), Err);
    }
    let state = wait_for_request(&context.node, id, &context.out).await?;
    catalog::request_outcome(&state, request_record(&state, id)?).unwrap_or(Ok(()))
}

/// Checks that the existing object can stand for the requested one. Returns the request that is still building it.
fn accept_existing(
    context: &Context,
    state: &ClusterState,
    action: &Action,
    error: Error,
) -> Result<Option<u64>, Error> {
    let Some(name) = action.volume() else { return Ok(None) };
    let volume = state.catalog.volume(name)?;
    let own = &context.submission.record;
    let is_same =
        |it: &&RequestRecord| (&it.command, &it.volume, &it.object) == (&own.command, &own.volume, &own.object);
    let running = state.catalog.requests.iter().filter(is_same).find(|it| it.ended.is_none()).map(|it| it.id);
    let (is_unfinished, is_leaving) = match action {
        Action::CreateVolume(request) => {
            let settings = differences(volume, request)?;
            if !settings.is_empty() {
                context.warn(Warning::VolumeDiffers { volume: name.into(), settings });
            }
            (volume.copies.is_empty(), false)
        }
        Action::CreateSnapshot(request) => match volume.snapshots.get(&request.snapshot).filter(|it| !it.is_lost()) {
            Some(own) => {
                let group = catalog::group_members(&state.catalog, own);
                if !request.with.iter().all(|wanted| group.iter().any(|(name, _)| name == wanted)) {
                    return Err(error.with_kind(ErrorKind::Conflict));
                }
                let mut all = group.into_iter().map(|(_, it)| it).chain([own]);
                (all.any(|it| it.state != SnapshotState::Taken || it.parts.values().any(|part| !part.is_ready)), false)
            }
            None => return Err(error.with_kind(ErrorKind::Conflict)),
        },
        Action::AddCopy(request) => {
            let has_old = request.replaces.as_ref().is_some_and(|old| volume.host(old).is_some());
            if has_old || request.diskless == volume.copies.contains_key(&request.node) {
                return Err(error.with_kind(ErrorKind::Conflict));
            }
            (false, catalog::is_leaving(state, name, &request.node))
        }
        _ => (false, false),
    };
    let is_deleted = volume
        .operation
        .as_ref()
        .is_some_and(|it| matches!(it.kind, OperationKind::Delete { .. } | OperationKind::DeleteData));
    if is_deleted || is_leaving || is_unfinished && running.is_none() {
        let message = format!("another command is changing {name}; try again when that has finished");
        return Err(Error::of(ErrorKind::Busy, message).next(format!("volume show {name}")));
    }
    Ok(running)
}

/// The settings that a request gives, and that the volume does not have. A volume may have grown or moved since.
fn differences(volume: &Volume, request: &CreateVolume) -> Result<Vec<String>, Error> {
    let mut configured = volume.clone();
    definition::apply_options(&mut configured, &Vec::from_iter(request.options.clone()))?;
    let differs = |wanted: &Option<String>, found: Option<&String>| {
        wanted.as_ref().is_some_and(|it| Some(it.trim_end_matches('/')) != found.map(String::as_str))
    };
    let copies = request.copies.unwrap_or(request.nodes.len());
    let settings = [
        ("size", request.size > Some(volume.size)),
        ("copies", (1..copies).contains(&volume.copies.len())),
        ("multi-copy", request.multi_copy && !volume.is_multi_copy),
        ("pool", differs(&request.pool, Some(&volume.pool))),
        ("mount", differs(&request.mount, volume.mount.as_ref().map(|mount| &mount.directory))),
        ("fs", differs(&request.fs, volume.mount.as_ref().map(|mount| &mount.fs))),
        ("vip", differs(&request.vip, volume.vip.as_ref())),
        ("options", configured != *volume),
        (
            "labels",
            request.labels.iter().any(|(name, value)| volume.labels.get(name).map_or("", String::as_str) != value),
        ),
    ];
    Ok(settings.into_iter().filter(|(_, differs)| *differs).map(|(name, _)| name.to_owned()).collect())
}

#[cfg(test)]
mod tests {
    use shimai_api::build;

    use super::*;

    #[test]
    fn digest_of_a_request_is_that_of_earlier_releases() {
        let action = Action::CreateVolume(build!(CreateVolume { name: "data".into(), size: Some(1 << 20) }));
        assert_eq!(digest(&action, &build!(ChangeOptions { no_wait: true })), "ab17e93b54a741394727f52cac56f71a");
    }
}
