//! Clones a volume through a temporary snapshot.

use std::sync::Arc;

use shimai_api::action::{CreateVolume, SnapshotName};
use shimai_api::{Action, build};
use shimai_cluster::catalog::{self, Edit, Origin};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_model::Error;

use super::context::Context;
use super::conversion::new_volume;
use super::volume::{self, Outcome};
use crate::storage::probe;
use crate::storage::snapshots::wait_until_finished;

/// Takes the snapshot, clones it and deletes it. The caller must run this to its end.
pub(super) async fn of_volume(context: Arc<Context>, state: Arc<ClusterState>, mut request: CreateVolume) -> Outcome {
    let source = request.source_volume.take().unwrap_or_default();
    check_fits(&context, &state, &source, &request).await?;
    let plan = |edit: &mut Edit<'_>| {
        context.submission.check_ids(&edit.catalog)?;
        catalog::request_clone_snapshot(edit, &source, &request.name, context.node.name())
    };
    if context.options.dry_run {
        let trial = context.rehearse(&state, plan);
        trial.err().filter(|error| !error.is_transient).map_or(Ok(()), Err)?;
        // Without the snapshot, a blank volume of the same size stands for the clone.
        let original = state.catalog.volume(&source)?;
        request.size.get_or_insert(original.size);
        request.pool.get_or_insert_with(|| original.pool.clone());
        return volume::perform(&context, state, &Action::CreateVolume(request)).await;
    }
    let (snapshot, id) = context.manager().await?.update_catalog(plan).await?;
    request.source = Some(build!(SnapshotName { volume: source.clone(), snapshot: snapshot.clone() }));
    let result = match wait_until_finished(&context.node, (&source, &snapshot, id), &context.out).await {
        Ok((state, _)) => volume::perform(&context, state, &Action::CreateVolume(request)).await,
        Err(error) => Err(error),
    };
    // This fails if the leader has deleted the snapshot, or will when the clone no longer reads it.
    let _ = context.manager().await?.update_catalog(|edit| catalog::delete_snapshot(edit, &source, &snapshot)).await;
    result
}

/// Refuses a request that cannot succeed before it costs a snapshot, because a caller may repeat it for hours.
async fn check_fits(context: &Context, state: &ClusterState, source: &str, request: &CreateVolume) -> Outcome {
    if request.source.is_some() {
        return Err(Error::usage("a clone has either a snapshot or a volume as its source, not both"));
    }
    catalog::check_unused_name(&state.catalog, &request.name)?;
    let original = state.catalog.volume(source)?;
    let mut new = new_volume(request);
    let pool = new.pool.get_or_insert_with(|| original.pool.clone()).clone();
    let origin = Origin::Blank { size: request.size.unwrap_or(original.size) };
    let offers = probe::offers(&context.manager().await?, state, None, |_| Some(pool.clone())).await;
    let mut trial = Edit::new(state, Timestamp::default(), 0);
    let clone = catalog::check_new_volume(&trial, &new, origin)?;
    if clone.size < original.size {
        let least = catalog::format_size(original.size);
        return Err(Error::usage(format!("the volume {source} has {least}, and its clone cannot be smaller")));
    }
    catalog::plan_create(&mut trial, &new, origin, clone, &offers).map(drop)
}
