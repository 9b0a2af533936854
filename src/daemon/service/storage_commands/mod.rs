//! Handles the commands on pools, volumes, snapshots and schedules.
//!
//! ```text
//!   check the request ──► probe the nodes ──► commit an operation ──► wait
//! ```
//!
//! Bad input, and a harm without `consent`, are refused before anything is committed. After that, the command only waits, so the
//! client or this daemon may die without affecting the operation.
//!
//! Not here: the decisions (`cluster::catalog`), and the work on the nodes (`volumes`, `pools`, `snapshots`).

mod attachment;
mod backup;
mod checksums;
mod clone;
mod consent;
mod context;
mod conversion;
mod copies;
mod evacuation;
mod export;
mod import;
mod places;
mod pool;
mod rearrangement;
mod rename;
mod repetition;
mod restarts;
mod schedule;
mod services;
mod snapshot;
mod snapshot_costs;
mod take_back;
mod volume;
mod wait;
mod warnings;

use std::sync::Arc;

use shimai_api::action::{CreateVolume, SetVolume};
use shimai_api::{Action, Change, ChangeOptions, Id, Note, PrepareRestore, build};
use shimai_cluster::catalog::{self, Edit, Goal};
use shimai_cluster::state::ClusterState;
use shimai_io::task::spawn;
use shimai_model::Error;

use self::consent::Agreement;
use self::context::Context;
pub(super) use self::wait::wait_for_request;
use super::views::request_record;
use super::{Caller, FailedRequest};
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::node::Node;
use crate::storage::volumes::definition;
use crate::storage::{pools, users};

/// Performs a change, and returns the objects as they are afterwards.
pub(super) async fn perform(
    node: &Arc<Node>,
    caller: &Caller,
    action: &Action,
    options: ChangeOptions,
    out: &Arc<ReplySink>,
) -> Result<Change, FailedRequest> {
    let action = &with_plain_option_names(action.clone())?;
    let submission = repetition::submission(node, caller, action, &options)?;
    let agreement = Agreement::of(action, pools::PoolLimits::allow_unsafe_pools());
    let context = Context::new(node, out, submission, options, agreement);
    let result = tokio::select! {
        biased;
        id = context.until_detached() => {
            id.into_iter().for_each(|id| context.note(Note::Started { id: Id(id) }));
            Ok(())
        }
        result = repetition::run_once(&context, action) => result,
    };
    context.reply(action, result)
}

fn with_plain_option_names(mut action: Action) -> Result<Action, Error> {
    if let Action::CreateVolume(CreateVolume { options, .. }) | Action::SetVolume(SetVolume { options, .. }) =
        &mut action
    {
        definition::remove_sections(options)?;
    }
    Ok(action)
}

/// Runs the handler of an action. `state` is the state before the change.
async fn dispatch(context: &Arc<Context>, state: Arc<ClusterState>, action: &Action) -> Result<(), Error> {
    context.review_departures(&state, action).await?;
    match action {
        Action::CreatePool(request) => to_the_end(context, pool::create(Arc::clone(context), request.clone())).await,
        Action::DeletePool(request) => {
            to_the_end(context, pool::delete(Arc::clone(context), request.name.clone())).await
        }
        Action::CreateVolume(request) if request.source_volume.is_some() => {
            to_the_end(context, clone::of_volume(Arc::clone(context), state, request.clone())).await
        }
        Action::ExportVolume(request) => export::export(context, &state, request).await,
        Action::UnexportVolume(request) => export::unexport(context, request).await,
        Action::ForgetClient(request) => export::forget_client(context, &request.client).await,
        Action::CreateSnapshot(request) => snapshot::create(context, request).await,
        Action::DeleteSnapshot(request) => snapshot::delete(context, request).await,
        Action::SetSchedule(request) => schedule::set(context, &state, request).await,
        Action::DeleteSchedule(request) => schedule::delete(context, request).await,
        Action::EvacuateNode(request) => evacuation::evacuate(context, state, &request.node).await,
        Action::RebalanceCopies(_) => rearrangement::rebalance(context, state).await,
        Action::SetNodeState(request) => evacuation::set_state(context, state, request).await,
        Action::CancelOperation(request) => cancel(context, request.id).await,
        Action::StartBackup(request) => backup::start_backup(context, &state, request).await,
        Action::StartRestore(request) => backup::start_restore(context, &state, request).await,
        _ => volume::perform(context, state, action).await,
    }
}

/// Runs `operation cancel`.
async fn cancel(context: &Context, id: Id) -> Result<(), Error> {
    let plan = |edit: &mut Edit<'_>| {
        let record = request_record(edit.state, id.0)?;
        catalog::cancel_request(edit, record)?;
        let is_undone = record.volume.is_some() && record.goal != Goal::InPool;
        Ok(if is_undone { Note::Undone { id } } else { Note::Cancelled { id } })
    };
    let note = context.commit(Goal::Saved, plan).await?;
    context.note(if context.has_changed() { note } else { Note::Unchanged });
    Ok(())
}

/// Runs a handler in a task that continues if the client disconnects. That of a dry run ends with its request.
async fn to_the_end(
    context: &Context,
    handler: impl Future<Output = Result<(), Error>> + Send + 'static,
) -> Result<(), Error> {
    let handler = Box::pin(handler);
    if context.options.dry_run {
        return handler.await;
    }
    spawn(handler).await.map_err(|_| RequestError::Interrupted)?
}

/// Runs the check of `restore`.
pub(super) async fn prepare_restore(node: &Arc<Node>, check: &PrepareRestore) -> Result<Change, Error> {
    let warnings = users::prepare_restore(node, &check.resource, check.force).await?;
    Ok(build!(Change { warnings: warnings.into_iter().map(Into::into).collect() }))
}
