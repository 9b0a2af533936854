//! Finds out before a change whether it restarts the mount of a volume or moves its Primary, and which users that would end.
//!
//! The stop of a mount ends every process that uses it, and the cluster starts only its own services again.

use shimai_api::view::NodeState;
use shimai_api::{Action, Note, Warning};
use shimai_cluster::catalog::{self, Edit};
use shimai_cluster::state::ClusterState;
use shimai_model::Error;

use super::context::Context;
use super::volume::Outcome;
use crate::storage::{probe, users};

/// Whether an action takes the Primary's role of `volume` from the node `primary`.
fn displaces(state: &ClusterState, action: &Action, volume: &str, primary: &str) -> bool {
    match action {
        Action::EvacuateNode(request) => request.node == primary,
        Action::SetNodeState(request) => request.node == primary && request.state == Some(NodeState::Leaving),
        _ if action.volume() != Some(volume) => false,
        Action::MoveVolume(request) => request.node != primary,
        Action::MoveSite(request) => catalog::is_asynchronous(state, volume, &request.node),
        Action::RemoveCopy(request) => request.node == primary,
        Action::ReplaceDisk(request) => request.node == primary,
        Action::AddCopy(request) => request.replaces.as_deref() == Some(primary),
        _ => false,
    }
}

impl Context {
    /// Warns of the users of each Primary that must leave its node for `action`.
    pub(super) async fn review_departures(&self, state: &ClusterState, action: &Action) -> Outcome {
        for volume in state.catalog.volumes.keys() {
            if catalog::holder(state, volume).is_some_and(|primary| displaces(state, action, volume, primary)) {
                self.warn_of_users_left_behind(volume).await?;
            }
        }
        Ok(())
    }

    /// Call this before a change whose plan, and not its request, takes the Primary's role from `node`.
    pub(super) async fn review_move_of_primary(&self, volume: &str, node: &str) -> Outcome {
        if self.options.dry_run {
            self.note(Note::PrimaryWillMove { volume: volume.into(), node: node.into() });
        }
        self.warn_of_users_left_behind(volume).await
    }

    async fn warn_of_users_left_behind(&self, volume: &str) -> Outcome {
        let manager = self.manager().await?;
        users::departures::left_behind(&manager, volume).await.into_iter().for_each(|warning| self.warn(warning));
        Ok(())
    }

    /// Lets the running request `id` move Primaries away from their users, if this repetition of it has `--force`.
    /// Returns whether that has changed the request.
    pub(super) async fn pass_on_force(&self, id: u64) -> Result<bool, Error> {
        if !self.is_forced() || self.options.dry_run {
            return Ok(false);
        }
        let consent = |edit: &mut Edit<'_>| {
            let mut requests = edit.catalog.requests.iter_mut();
            let Some(request) = requests.find(|it| it.id == id && it.spares_users) else { return Ok(false) };
            request.spares_users = false;
            request.obstacle = None;
            Ok(true)
        };
        self.manager().await?.update_catalog(consent).await
    }

    /// Call this before a change of the rules of a volume. Only a Primary of release 0.5.0 may restart its services for that.
    pub(super) async fn review_change_of_rules(&self, state: &ClusterState, volume: &str) -> Outcome {
        let has_services = |node: &&str| catalog::active_services(state, volume).iter().any(|(host, _)| host == node);
        let Some(primary) = catalog::holder(state, volume).filter(has_services) else { return Ok(()) };
        let manager = self.manager().await?;
        if !probe::must_restart_services(&manager, primary, volume).await {
            return Ok(());
        }
        self.review_restart(volume, Note::ServicesWillRestart { volume: volume.into(), node: primary.into() }).await
    }

    /// Call this before a volume gets a new host. A pair changes its rules for that, unless the host replaces a copy that is not
    /// in sync.
    pub(super) async fn review_new_host(&self, state: &ClusterState, volume: &str, replaces: Option<&str>) -> Outcome {
        let is_pair = state.catalog.volumes.get(volume).is_some_and(|it| !it.is_multi_copy);
        if is_pair && replaces.is_none_or(|old| catalog::is_in_sync(state, volume, old)) {
            self.review_change_of_rules(state, volume).await?;
        }
        Ok(())
    }

    /// A dry run shows `forecast`.
    async fn review_restart(&self, volume: &str, forecast: Note) -> Outcome {
        if self.options.dry_run {
            self.note(forecast);
        }
        let programs = users::ended_by_restart(&self.node, volume).await;
        programs.into_iter().for_each(|user| self.warn(Warning::ProgramEnded { user }));
        Ok(())
    }
}
