//! The commands that change the hosts of a volume: `volume add-copy`, `replace-copy`, `remove-copy`, `move-site`,
//! and `convert`.

use shimai_api::{Note, Warning};
use shimai_cluster::catalog::{self, AwaitedRequest, Edit, Goal, NewCopy};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_model::Error;

use super::volume::{Outcome, Run};
use super::wait::pending_removal;
use crate::storage::probe::{self, Needs};
use crate::storage::volumes::definition;

impl Run<'_> {
    /// Runs `add-copy` or `replace-copy`. For a replacement that is in progress already, it only waits.
    pub(super) async fn add_copy(&self, request: &NewCopy) -> Outcome {
        let name = self.waiter.name;
        let before = &self.waiter.before;
        let node = &request.node;
        let was_multi_copy = before.catalog.volume(name)?.is_multi_copy;
        let old = request.replaces.as_deref();
        let awaited = if old.is_none_or(|old| replacement_of(before, name, old) != Some(node)) {
            self.commit_new_host(request).await?
        } else {
            self.begin(goal_of(request), Some(node), |_| Ok(())).await?.1
        };
        let state = self.manager.consensus().latest();
        if !was_multi_copy && state.catalog.volume(name)?.is_multi_copy {
            self.context.note(Note::ConvertedToMultiCopy { volume: name.into() });
        }
        super::warnings::warn_of_shared_zone(self.context, &state, name);
        if catalog::holder(before, name).is_none() {
            self.context.note(Note::HostAwaitsPrimary { node: node.clone(), volume: name.into() });
            return Ok(());
        }
        if !was_multi_copy {
            self.waiter.until_served().await?;
        }
        let state = self.waiter.until_ended(&awaited).await?;
        let volume = name.to_owned();
        let node = node.clone();
        self.context.note(match old {
            Some(old) => Note::CopyMoved { volume, old: old.into(), node },
            None if request.is_diskless => Note::DisklessHostAdded { volume, node },
            None if catalog::is_asynchronous(&state, name, &node) => Note::AsynchronousCopyAdded { volume, node },
            None => Note::CopyAdded { volume, node },
        });
        if let Some(old) = old {
            self.until_removed(old).await?;
        }
        self.note_copies();
        Ok(())
    }

    async fn commit_new_host(&self, request: &NewCopy) -> Result<AwaitedRequest, Error> {
        let name = self.waiter.name;
        let before = &self.waiter.before;
        let volume = before.catalog.volume(name)?;
        let old = request.replaces.as_deref();
        let mut request = request.clone();
        if let Some(address) = request.address.as_mut().filter(|address| address.port() == 0) {
            address.set_port(volume.port);
        }
        let beside = old.or(request.site_of.as_deref());
        let is_remote =
            request.is_asynchronous || beside.is_some_and(|host| catalog::is_asynchronous(before, name, host));
        let mut needs = Needs::of_new_host(name, volume, request.address, is_remote);
        if old.is_none_or(|old| catalog::is_in_sync(before, name, old)) {
            needs = needs.as_multi_copy();
            probe::check_memory_for_conversion(&self.manager, before, name).await?;
        }
        let pool = request.pool.as_deref().unwrap_or_else(|| catalog::copy_pool(volume, old));
        let pool_on = |node: &str| (node == request.node && !request.is_diskless).then(|| pool.to_owned());
        let offers = probe::offers(&self.manager, before, Some(&needs), pool_on).await;
        self.context.review_new_host(before, name, old).await?;
        let plan = |edit: &mut Edit<'_>| {
            catalog::plan_add_copy(edit, name, &request, &offers)?;
            definition::check_new_host(edit, name, &request)
        };
        let (_, awaited) = self.begin(goal_of(&request), Some(&request.node), plan).await?;
        self.finish(&awaited).await?;
        Ok(awaited)
    }

    pub(super) async fn remove_copy(&self, node: &str) -> Outcome {
        let name = self.waiter.name;
        let ((), awaited) =
            self.begin(Goal::HostRemoved, Some(node), |edit| catalog::plan_remove_copy(edit, name, node)).await?;
        self.waiter.until_ended(&awaited).await?;
        self.context.note(Note::HostRemoved { volume: name.into(), node: node.into() });
        self.until_removed(node).await?;
        self.note_copies();
        Ok(())
    }

    /// Reports where an evacuation has moved the host `old`, and waits for what follows that as the other commands do.
    pub(super) async fn finish_move(&self, old: &str) -> Outcome {
        let name = self.waiter.name;
        let state = self.manager.consensus().latest();
        let before = self.waiter.before.catalog.volume(name)?;
        let Some(after) = state.catalog.volumes.get(name).filter(|it| it.id == before.id) else { return Ok(()) };
        if after.is_multi_copy && !before.is_multi_copy {
            self.context.note(Note::ConvertedToMultiCopy { volume: name.into() });
        }
        let added = after.copies.keys().find(|node| before.copies.contains_key(old) && before.host(node).is_none());
        let new = added.or_else(|| replacement_of(&self.waiter.before, name, old));
        if let Some(node) = new.filter(|_| !after.is_multi_copy && catalog::holder(&self.waiter.before, name).is_some())
        {
            // A pair drops a lost copy before its successor is filled.
            let goal = Goal::HostReady { replaces: None };
            let filled = AwaitedRequest::new(&Edit::new(&state, Timestamp::default(), 0), name, Some(node), &goal);
            self.waiter.until_ended(&filled).await?;
        }
        self.context.note(match new.cloned() {
            Some(node) => Note::CopyMoved { volume: name.into(), old: old.into(), node },
            None => Note::HostRemoved { volume: name.into(), node: old.into() },
        });
        super::warnings::warn_of_shared_zone(self.context, &state, name);
        self.until_removed(old).await?;
        self.note_copies();
        Ok(())
    }

    /// Waits until the disks of a removed host are gone, and the volume is served as before. Reports what else has happened to its data.
    async fn until_removed(&self, node: &str) -> Outcome {
        let name = self.waiter.name;
        let before = &self.waiter.before;
        if catalog::holder(before, name).is_some() {
            self.waiter.until_served().await?;
        }
        if !before.catalog.volume(name)?.snapshots.is_empty() {
            self.waiter.until_snapshots_have_left(node).await?;
        }
        let state = self.waiter.until_disks_are_removed().await?;
        let old = before.catalog.volume(name)?;
        let new = state.catalog.volume(name)?;
        if let Some(adopted) = old.copies.get(node).filter(|copy| copy.disk.pool.is_none()) {
            self.context.note(Note::DiskKept { path: adopted.disk.path.clone(), node: node.into() });
        }
        for (snapshot, _) in old.snapshots.iter().filter(|(_, it)| it.parts.keys().eq([node])) {
            if !new.snapshots.contains_key(snapshot) {
                self.context.warn(Warning::SnapshotLost {
                    volume: name.into(),
                    snapshot: snapshot.clone(),
                    node: node.into(),
                });
            }
        }
        for (snapshot, _) in new.snapshots.iter().filter(|(_, it)| it.parts.contains_key(node)) {
            self.context.warn(Warning::SnapshotStays {
                volume: name.into(),
                snapshot: snapshot.clone(),
                node: node.into(),
            });
        }
        let mut discarded = state.catalog.tombstones.values().filter(|it| it.node == node && it.disk.volume == name);
        if discarded.any(|it| !catalog::is_online(&state, node) || !catalog::is_removal_deferred(&state, &it.disk)) {
            self.context.note(pending_removal(&state, name, node));
        }
        Ok(())
    }

    pub(super) async fn move_site(&self, node: &str) -> Outcome {
        let name = self.waiter.name;
        let (_, awaited) =
            self.begin(Goal::SiteServes, Some(node), |edit| catalog::plan_move_site(edit, name, node)).await?;
        let state = self.waiter.until_ended(&awaited).await?;
        self.context.note(Note::SiteMoved { volume: name.into(), node: node.into() });
        self.note_where_served(&state, state.catalog.volume(name)?).await;
        Ok(())
    }

    pub(super) async fn convert(&self, is_multi_copy: bool) -> Outcome {
        if is_multi_copy {
            probe::check_memory_for_conversion(&self.manager, &self.waiter.before, self.waiter.name).await?;
        }
        let name = self.waiter.name;
        if self.waiter.before.catalog.volume(name)?.is_multi_copy != is_multi_copy {
            self.context.review_change_of_rules(&self.waiter.before, name).await?;
        }
        let plan = |edit: &mut Edit<'_>| {
            if !is_multi_copy {
                return catalog::plan_convert(edit, name).map(Some);
            }
            let id = catalog::plan_convert_to_multi_copy(edit, name)?;
            let mut volume = edit.volume(name)?.clone();
            volume.is_multi_copy = true;
            definition::check(name, &volume).map(|()| id)
        };
        let (Some(_), awaited) = self.begin(self.served_as_before(), None, plan).await? else {
            self.context.note(Note::Unchanged);
            return Ok(());
        };
        self.finish(&awaited).await?;
        self.waiter.until_ended(&awaited).await?;
        let volume = name.to_owned();
        self.context.note(if is_multi_copy {
            Note::ConvertedToMultiCopy { volume }
        } else {
            Note::ConvertedToPair { volume }
        });
        Ok(())
    }

    /// Reports where the copies of a multi-copy volume are now.
    fn note_copies(&self) {
        let name = self.waiter.name;
        let state = self.manager.consensus().latest();
        if let Some(volume) = state.catalog.volumes.get(name).filter(|volume| volume.is_multi_copy) {
            self.context.note(Note::Copies { volume: name.into(), nodes: volume.copies.keys().cloned().collect() });
        }
    }
}

fn goal_of(request: &NewCopy) -> Goal {
    Goal::HostReady { replaces: request.replaces.clone() }
}

fn replacement_of<'a>(state: &'a ClusterState, name: &str, old: &str) -> Option<&'a String> {
    catalog::copy_set(state, name)?.hosts.get(old)?.replaced_by.as_ref()
}
