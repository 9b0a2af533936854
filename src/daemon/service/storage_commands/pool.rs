//! The commands `pool create` and `pool delete`.
//!
//! `pool create` checks the pool on every node before it sets up any, and removes the markers again if one node fails, or two share a directory.

use std::sync::Arc;

use shimai_api::action::CreatePool;
use shimai_api::{ErrorKind, Note, Warning};
use shimai_cluster::catalog::{self, Goal};
use shimai_model::Error;

use super::context::Context;
use super::conversion::stored_pool_kind;
use crate::storage::pools::{self, SetupAction, SetupRequest, SetupState};

pub(super) async fn create(context: Arc<Context>, request: CreatePool) -> Result<(), Error> {
    let manager = context.manager().await?;
    let name = &request.name;
    let kind = stored_pool_kind(request.kind);
    let state = manager.consensus().latest();
    let mut nodes = request.nodes;
    if let Some(pool) = state.catalog.pools.get(name).filter(|_| context.options.if_not_exists) {
        // A node that has the pool may be offline.
        let wanted =
            if nodes.is_empty() && pool.nodes.is_empty() { catalog::pool_nodes(&state, pool) } else { nodes.clone() };
        let is_done =
            |node: &String| !catalog::is_online(&state, node) && catalog::pool_nodes(&state, pool).contains(node);
        if !wanted.iter().all(is_done) {
            nodes = wanted.into_iter().filter(|node| !is_done(node)).collect();
        }
    }
    let plan = catalog::plan_pool(&state, name, &kind, &nodes)?;
    let setup = SetupRequest::new(name, plan.kind.clone());
    let mut unprepared = Vec::new();
    for node in &plan.nodes {
        if setup.send(&manager, node, SetupAction::Check).await? == SetupState::NotSetUp {
            unprepared.push(node.clone());
        }
    }
    if unprepared.is_empty() && !plan.changes_catalog {
        return Err(Error::new(format!("pool {name} already exists")).with_kind(ErrorKind::Exists).next("pool list"));
    }
    for node in &plan.nodes {
        pools::harms(&manager, name, plan.kind.clone(), node).await.into_iter().for_each(|it| context.warn(it));
    }
    context.check_consent()?;
    if context.options.dry_run {
        context.set_changed(!unprepared.is_empty());
        unprepared.clear();
    }
    for node in &unprepared {
        match setup.send(&manager, node, SetupAction::SetUp).await {
            // The marker has appeared since the check, so another node has written it.
            Ok(SetupState::Ready) => context.warn(Warning::PoolShared { node: node.clone(), pool: name.clone() }),
            Ok(_) => context.set_changed(true),
            Err(error) => {
                setup.release(&manager, &unprepared).await;
                return Err(error);
            }
        }
    }
    if let Err(refusal) = context.check_consent() {
        setup.release(&manager, &unprepared).await;
        return Err(refusal);
    }
    // If the outcome is unknown, the markers must stay, because the pool may exist.
    context.commit(Goal::Saved, |edit| catalog::create_pool(edit, name, &kind, &nodes)).await?;
    context.note(Note::PoolReady { pool: name.clone(), nodes: plan.nodes });
    pools::warnings(&manager, |pool, _| pool == name).await.into_iter().for_each(|warning| context.warn(warning));
    Ok(())
}

pub(super) async fn delete(context: Arc<Context>, name: String) -> Result<(), Error> {
    let manager = context.manager().await?;
    let pool = context.commit(Goal::Saved, |edit| catalog::delete_pool(edit, &name)).await?;
    let nodes = catalog::pool_nodes(&manager.consensus().latest(), &pool);
    SetupRequest::new(&name, pool.kind).release(&manager, &nodes).await;
    context.note(Note::PoolDeleted { pool: name });
    Ok(())
}
