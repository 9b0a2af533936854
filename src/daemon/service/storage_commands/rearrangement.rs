//! The commands `volume move-pool` and `volume rebalance`. They commit their requests and wait, while the leader takes the steps.

use std::collections::BTreeSet;
use std::sync::Arc;

use shimai_api::{Note, Warning};
use shimai_cluster::catalog::{self, Balance, Edit, Goal};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_manager::Manager;
use shimai_model::Error;

use super::context::Context;
use super::places::{self, Place};
use super::repetition;
use super::volume::{Outcome, Run};
use super::wait::Waiter;
use crate::host::crash_point::crash_point;
use crate::storage::rearrangement::{find_move, offers_for_pool, reasons, refusal};

impl Run<'_> {
    /// Runs `volume move-pool`, or waits for the same move if that is running.
    pub(super) async fn move_pool(&self, pool: &str) -> Outcome {
        let context = self.context;
        let name = self.waiter.name;
        let before = &self.waiter.before;
        if let Some(earlier) = catalog::running_pool_move(before, name).filter(|it| it.object.as_deref() == Some(pool))
        {
            return repetition::join(context, before, Some(earlier.id)).await;
        }
        let offers = offers_for_pool(&self.manager, before, name, pool).await;
        let plan = |edit: &mut Edit<'_>| catalog::plan_pool_move(edit, name, pool, &offers);
        let moved = catalog::copies_outside(before, name, pool);
        let primary = catalog::holder(before, name);
        if let Some(primary) = primary.filter(|node| moved.contains(node)) {
            // The last step is the only one that concerns the volume's users, so it must not be refused after the others.
            let last = |edit: &mut Edit<'_>| catalog::plan_replace(edit, name, primary, pool, &offers).map(drop);
            let trial = context.rehearse(before, plan).and_then(|()| context.rehearse(before, last));
            trial.err().filter(|error| !error.is_transient).map_or(Ok(()), Err)?;
            context.review_move_of_primary(name, primary).await?;
        }
        let places = moved.iter().map(|node| Place::Pool { pool: pool.into(), node: (*node).into() }).collect();
        context.inspect_places(&places).await?;
        let volume = before.catalog.volume(name)?;
        let has_work = volume.pool != pool || !moved.is_empty();
        self.begin(if moved.is_empty() { Goal::Saved } else { Goal::InPool }, Some(pool), plan).await?;
        crash_point("command:planned");
        if let Some(id) = context.record() {
            self.waiter.until_rearranged(id).await?;
        }
        let state = self.waiter.until_disks_are_removed().await?;
        context.note(if has_work {
            Note::PoolMoved { volume: name.into(), pool: pool.into() }
        } else {
            Note::Unchanged
        });
        for (node, adopted) in volume.copies.iter().filter(|(_, copy)| copy.disk.pool.is_none()) {
            context.note(Note::DiskKept { path: adopted.disk.path.clone(), node: node.clone() });
        }
        if catalog::holder(&state, name) != primary {
            self.note_where_served(&state, state.catalog.volume(name)?).await;
        }
        Ok(())
    }
}

/// Runs `volume rebalance`, or waits for the one that is running.
pub(super) async fn rebalance(context: &Context, before: Arc<ClusterState>) -> Outcome {
    if let Some(earlier) = before.catalog.requests.iter().find(|it| it.ended.is_none() && it.goal == Goal::Balanced) {
        return repetition::join(context, &before, Some(earlier.id)).await;
    }
    let has_work = forecast_moves(context, &context.manager().await?, &before).await?;
    context.set_changed(has_work);
    context.commit(if has_work { Goal::Balanced } else { Goal::Saved }, |_| Ok(())).await?;
    crash_point("command:planned");
    if let Some(id) = context.record().filter(|_| has_work) {
        let waiter = Waiter { node: &context.node, out: &context.out, name: "", before: Arc::clone(&before) };
        let state = waiter.until_rearranged(id).await?;
        for (name, volume) in &before.catalog.volumes {
            let has_left = |node: &&String| state.catalog.volumes.get(name).is_some_and(|it| it.host(node).is_none());
            for old in volume.copies.keys().filter(has_left) {
                Run::new(context, name, Arc::clone(&before)).await?.finish_move(old).await?;
            }
        }
    }
    let manager = context.manager().await?;
    let state = manager.consensus().latest();
    let balance = Balance::of(&state);
    if has_work && let Err(objections) = find_move(&manager, &state, &balance, &BTreeSet::new()).await {
        warn_of_objections(context, &objections);
    }
    context.note(Note::CopiesByNode { copies: balance.0 });
    Ok(())
}

/// Returns whether the copies are uneven, and fails if none of them can move. It reviews the first move of each volume, and a dry
/// run gets a note for it.
async fn forecast_moves(context: &Context, manager: &Arc<Manager>, state: &ClusterState) -> Result<bool, Error> {
    let mut balance = Balance::of(state);
    let mut moved = BTreeSet::new();
    loop {
        let found = match find_move(manager, state, &balance, &moved).await {
            Ok(found) => found,
            Err(objections) if moved.is_empty() => return refusal(&objections).map_or(Ok(false), Err),
            Err(objections) => {
                if context.options.dry_run {
                    warn_of_objections(context, &objections);
                }
                return Ok(true);
            }
        };
        let mut trial = Edit::new(state, Timestamp::default(), 0);
        if let Ok(new) = found.plan(&mut trial, &mut balance) {
            context.inspect_places(&places::added_by(&trial)).await?;
            let volume = &found.volume;
            let old = &found.old;
            if context.options.dry_run {
                context.note(Note::CopyWillMove { volume: volume.clone(), old: old.clone(), node: new.node });
            }
            context.review_new_host(state, volume, Some(old)).await?;
            if catalog::holder(state, volume) == Some(old) {
                context.review_move_of_primary(volume, old).await?;
            }
        }
        moved.insert(found.volume);
    }
}

fn warn_of_objections(context: &Context, objections: &[Error]) {
    reasons(objections).for_each(|reason| context.warn(Warning::CopyStays { reason }));
}
