//! The commands `node state` and `node evacuate`. They commit the node's state and wait, while the leader moves the copies.

use std::collections::BTreeSet;
use std::sync::Arc;

use shimai_api::action::SetNodeState;
use shimai_api::view::NodeState;
use shimai_api::{Note, Warning};
use shimai_cluster::catalog::{self, Edit, Goal, HostMove, MemberState};
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::storage::StorageReport;
use shimai_cluster::state::{ClusterState, Incarnation};
use shimai_cluster::status::Timestamp;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::lookup::Object;
use tokio::time::Instant;

use super::context::Context;
use super::places::{self, Place};
use super::repetition;
use super::volume::{Outcome, Run};
use super::wait::Waiter;
use crate::host::crash_point::crash_point;
use crate::storage::relocation;

/// Runs `node state`.
pub(super) async fn set_state(context: &Context, before: Arc<ClusterState>, request: &SetNodeState) -> Outcome {
    let wanted = match request.state {
        Some(NodeState::Storing) => MemberState::Storing,
        Some(NodeState::AttachOnly) => MemberState::AttachOnly,
        Some(NodeState::Restarting) => MemberState::Restarting,
        Some(NodeState::Leaving) => MemberState::Leaving,
        Some(NodeState::Gone) => MemberState::Gone,
        _ => {
            return Err(Error::usage("the request needs a state: storing, attach-only, restarting, leaving or gone"));
        }
    };
    let node = &request.node;
    let earlier = running_request(&before, &request.node).filter(|_| wanted.is_departing());
    if wanted == MemberState::Leaving && earlier.is_none() {
        // The state is accepted even while a volume cannot move yet.
        let places = plan_on_trial(&context.manager().await?, node).await.unwrap_or_default();
        review_moves(context, &before, node, &places).await?;
    }
    let goal = if wanted.is_departing() && earlier.is_none() { evacuation_goal() } else { Goal::Saved };
    context.commit(goal, |edit| catalog::set_member_state(edit, node, wanted)).await?;
    context.note(match context.has_changed() {
        true => Note::NodeStateSet { node: node.clone(), state: wanted.name().into() },
        false => Note::Unchanged,
    });
    if let Some(id) = earlier {
        context.pass_on_force(id).await?;
        context.join(id);
    }
    if wanted.is_departing() && !context.options.no_wait { finish(context, before, node).await } else { Ok(()) }
}

/// Runs `node evacuate`, or waits for the evacuation that is running.
pub(super) async fn evacuate(context: &Context, before: Arc<ClusterState>, old: &str) -> Outcome {
    if let Some(earlier) = running_request(&before, old) {
        if !context.pass_on_force(earlier).await? || context.options.no_wait {
            return repetition::join(context, &before, Some(earlier)).await;
        }
        context.join(earlier);
        context.set_changed(true);
        return finish(context, before, old).await;
    }
    let has_work = !catalog::is_evacuated(&before, old);
    if !has_work {
        Object::Node.find(&before.members, old)?;
    }
    let manager = context.manager().await?;
    let since = Instant::now();
    let places = loop {
        let mut error = match plan_on_trial(&manager, old).await {
            Ok(places) => break places,
            Err(error) => error,
        };
        error.message = format!("cannot evacuate {old}, and nothing was changed: {}", error.message);
        context.wait_if_transient(error, since).await?;
    };
    review_moves(context, &before, old, &places).await?;
    drop(manager);
    context.set_changed(has_work);
    context.commit(evacuation_goal(), |_| Ok(())).await?;
    finish(context, before, old).await
}

/// Warns of what the moves of the copies on `old` to `places` would do to programs and files.
async fn review_moves(context: &Context, before: &ClusterState, old: &str, places: &BTreeSet<Place>) -> Outcome {
    for (name, _) in before.catalog.volumes.iter().filter(|(_, volume)| volume.copies.contains_key(old)) {
        context.review_new_host(before, name, Some(old)).await?;
    }
    context.inspect_places(places).await
}

fn running_request(state: &ClusterState, node: &str) -> Option<u64> {
    catalog::running_evacuations(state).find(|(evacuated, _)| *evacuated == node).map(|(_, request)| request.id)
}

/// The leader moves the copies, so the stored runner stays empty.
fn evacuation_goal() -> Goal {
    Goal::Evacuated { runner: String::new(), incarnation: Incarnation::default() }
}

/// Plans all moves in one edit, so that the disks of earlier volumes count against the free space. Returns the new places.
async fn plan_on_trial(manager: &Arc<Manager>, old: &str) -> Result<BTreeSet<Place>, Error> {
    let state = manager.writable_state().await?;
    let mut trial = Edit::new(&state, Timestamp::default(), 0);
    for (name, found) in Vec::from_iter(catalog::host_moves(&state, old)) {
        match found {
            HostMove::Due => {
                let offers = relocation::offers_for_move(manager, &state, name, old).await?;
                relocation::plan_move(&mut trial, name, old, &offers)?;
            }
            HostMove::Blocked(obstacle) => return Err(obstacle),
            HostMove::Running(_) => {}
        }
    }
    Ok(places::added_by(&trial))
}

/// Waits for a committed evacuation, and reports what has become of each volume.
async fn finish(context: &Context, before: Arc<ClusterState>, old: &str) -> Outcome {
    crash_point("command:planned");
    if let Some(id) = context.record() {
        Waiter { node: &context.node, out: &context.out, name: old, before: Arc::clone(&before) }
            .until_evacuated(id)
            .await?;
    }
    for (name, volume) in &before.catalog.volumes {
        if volume.host(old).is_some() {
            Run::new(context, name, Arc::clone(&before)).await?.finish_move(old).await?;
        }
    }
    context.note(Note::Evacuated { node: old.into() });
    file_resources_on(&before, old)
        .for_each(|resource| context.warn(Warning::ResourceNotEvacuated { node: old.into(), resource }));
    Ok(())
}

/// The resources from `.res` files that the cluster runs, and that have `node` as a host.
fn file_resources_on(state: &ClusterState, node: &str) -> impl Iterator<Item = String> {
    let resources = state.configuration().into_iter().flat_map(|it| effective::granted_volumes(it).into_values());
    resources.filter(|name| !state.catalog.volumes.contains_key(name)).filter(move |name| {
        catalog::copy_set(state, name).is_some_and(|set| set.hosts.contains_key(node))
            || catalog::is_in_sync(state, name, node)
            || StorageReport::stored(&state.status, node, name).is_some_and(|report| report.condition.is_up)
    })
}
