//! The `volume` commands, and `snapshot rollback`.

use std::collections::BTreeSet;
use std::sync::Arc;

use shimai_api::action::{CreateVolume, DeleteVolume, SetVolume};
use shimai_api::{Action, ErrorKind, Note, Warning};
use shimai_cluster::catalog::{
    self, AwaitedRequest, Edit, Goal, ImportIntent, MountState, NewVolume, NodeOffers, Origin, RestoreIntent, Source,
    Volume,
};
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::Timestamp;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::advice::Advice;

use super::context::Context;
use super::conversion::{new_copy, new_volume};
use super::services;
use super::wait::{Waiter, pending_removal};
use super::warnings::{PlacementCheck, warn_of_absent_copies, warn_of_ignored_options, warn_of_shared_zone};
use crate::host::crash_point::crash_point;
use crate::storage::probe::{self, Needs};
use crate::storage::volumes::definition;
use crate::storage::{adopt, schedules, users};

/// The result of a handler. What it has done is in its context.
pub(super) type Outcome = Result<(), Error>;

pub(super) async fn perform(context: &Context, state: Arc<ClusterState>, action: &Action) -> Outcome {
    let name = action.volume().unwrap_or_default();
    let run = Run::new(context, name, Arc::clone(&state)).await?;
    let manager = &run.manager;
    check_is_not_in_files(manager, &state, name, action)?;
    check_needs_no_forbidden_program(action)?;
    let placement = PlacementCheck::of(&state, action);
    match action {
        Action::CreateVolume(request) => run.create(request).await?,
        Action::SetVolume(request) => run.set(request).await?,
        Action::GrowVolume(request) => run.grow(request.size).await?,
        Action::DeleteVolume(request) => run.delete(request).await?,
        Action::ReplaceDisk(request) if request.undo => run.take_back(request).await?,
        Action::ReplaceDisk(request) => run.replace_disk(&request.node, request.pool.as_deref()).await?,
        Action::Rollback(request) => run.roll_back(&request.snapshot, request.force).await?,
        Action::AddCopy(request) => run.add_copy(&new_copy(request)).await?,
        Action::RemoveCopy(request) => run.remove_copy(&request.node).await?,
        Action::MoveSite(request) => run.move_site(&request.node).await?,
        Action::RenameVolume(request) => run.rename(request).await?,
        Action::MovePool(request) => run.move_pool(&request.pool).await?,
        Action::MoveVolume(request) => run.move_primary(request).await?,
        Action::AttachVolume(request) => run.attach(request).await?,
        Action::DetachVolume(request) => run.detach(request).await?,
        Action::ConvertVolume(request) => run.convert(request.multi_copy).await?,
        Action::ImportVolume(request) => run.import(request).await?,
        Action::AdoptVolume(request) => run.adopt(request.pool.as_deref()).await?,
        _ => return Err(Error::of(ErrorKind::Unsupported, "this version does not support the request")),
    }
    warn_of_absent_copies(context, &manager.consensus().latest(), name);
    warn_of_ignored_options(context, &state, &manager.consensus().latest(), name);
    if let Some(placement) = placement {
        placement.warn(context, manager).await;
    }
    if let Action::AddCopy(_) | Action::MoveSite(_) = action {
        // The sites decide which members vote. `quorum status` shows a change that is still pending after the timeout.
        manager.wait_for_votes().await;
        for warning in manager.member_warnings().into_iter().filter(|warning| warning.subject == name) {
            context.warn(Warning::Votes { volume: warning.subject, fact: warning.fact, rule: warning.rule });
        }
    }
    Ok(())
}

/// Refuses a change of a resource that the cluster runs from `.res` files, with the way to make it a volume.
fn check_is_not_in_files(manager: &Manager, state: &ClusterState, name: &str, action: &Action) -> Outcome {
    use Action as A;
    let is_exempt = matches!(
        action,
        A::CreateVolume(_) | A::AdoptVolume(_) | A::ImportVolume(_) | A::DeleteVolume(_) | A::Rollback(_)
    );
    if is_exempt || state.catalog.volumes.contains_key(name) || manager.has_grants(name).is_none() {
        return Ok(());
    }
    let message = format!("{name} is defined in .res files, and this command needs a volume; adopt it first");
    Err(Error::usage(message).next(format!("volume adopt {name}")))
}

/// Refuses a mount or a handler that this daemon would not run.
fn check_needs_no_forbidden_program(action: &Action) -> Outcome {
    let (Action::CreateVolume(CreateVolume { mount, options, .. })
    | Action::SetVolume(SetVolume { mount, options, .. })) = action
    else {
        return Ok(());
    };
    let sets_handler = options.iter().any(|(name, value)| !value.is_empty() && definition::is_handler(name));
    if sets_handler || mount.as_ref().is_some_and(|directory| !directory.is_empty()) {
        shimai_io::configured_programs::check().map_err(|error| Error::of(ErrorKind::Denied, error.to_string()))?;
    }
    Ok(())
}

/// One run of a command on one volume.
pub(super) struct Run<'a> {
    pub(super) context: &'a Context,
    pub(super) manager: Arc<Manager>,
    pub(super) waiter: Waiter<'a>,
}

impl<'a> Run<'a> {
    pub(super) async fn new(context: &'a Context, name: &'a str, before: Arc<ClusterState>) -> Result<Self, Error> {
        let waiter = Waiter { node: &context.node, out: &context.out, name, before };
        Ok(Self { context, manager: context.manager().await?, waiter })
    }

    /// The goal of an operation that stops the volume.
    pub(super) fn served_as_before(&self) -> Goal {
        if catalog::holder(&self.waiter.before, self.waiter.name).is_some() { Goal::Served } else { Goal::Committed }
    }

    async fn create(&self, wanted: &CreateVolume) -> Outcome {
        let name = self.waiter.name;
        let before = &self.waiter.before;
        let origin = match &wanted.source {
            Some(source) => Origin::Snapshot { volume: &source.volume, snapshot: &source.snapshot },
            None => Origin::Blank { size: wanted.size.unwrap_or_default() },
        };
        if let Some(source) = &wanted.source {
            self.warn_of_damaged_source(&source.volume, &source.snapshot).await;
        }
        let mut request = new_volume(wanted);
        let own = self.waiter.node.name();
        let import = (wanted.awaits_restore && wanted.from_source.is_some())
            .then(|| ImportIntent::new(own.to_owned(), wanted.raw_source));
        request.restoring_node = (wanted.awaits_restore && !wanted.from_target && import.is_none()).then(|| own.into());
        request.preferred_node = wanted.preferred_node.clone().or_else(|| import.is_some().then(|| own.into()));
        request.awaits_format = wanted.awaits_format;
        let without_growth = self.choose_file_system(&mut request, origin).await;
        let request = &request;
        // A clone has the options of its source.
        let gets_checksums = wanted.source.is_none() && !wanted.options.contains_key(definition::CHECKSUMS);
        let checked = |edit: &Edit<'_>| {
            let mut volume = catalog::check_new_volume(edit, request, origin)?;
            if gets_checksums {
                volume.set_checksums(true);
            }
            definition::apply_options(&mut volume, &request.options)?;
            definition::check(name, &volume)?;
            catalog::check_quorum_options(name, &volume, &[(catalog::copy_count(request)?, 0)]).map(|()| volume)
        };
        let volume = checked(&Edit::new(before, Timestamp::default(), 0))?;
        if self.grows_ext4(wanted, request, origin, &volume) {
            self.check_new_ext4_can_grow(request).await?;
        }
        let is_candidate = |node: &str| request.nodes.is_empty() || request.nodes.iter().any(|it| it == node);
        let pool_on = |node: &str| is_candidate(node).then(|| volume.pool.clone());
        let needs = Needs::of(name, &volume).with_new_address();
        let offers = probe::offers(&self.manager, before, Some(&needs), pool_on).await;
        let location = wanted.from_source.as_ref().or(wanted.from_backup.as_ref());
        let intent = location.filter(|_| wanted.awaits_restore).map(|backup| RestoreIntent {
            node: self.waiter.node.name().to_owned(),
            backup: backup.clone(),
            mount: wanted.mount.clone(),
            fs: request.fs.clone(),
            size: wanted.final_size,
            import: import.clone(),
            ..RestoreIntent::default()
        });
        let plan = |edit: &mut Edit<'_>| {
            let mut volume = checked(edit)?;
            if wanted.awaits_restore {
                catalog::await_restore(edit, &mut volume);
            }
            volume.restore_intent = intent.clone().map(|intent| RestoreIntent { is_new_volume: true, ..intent });
            catalog::plan_create(edit, request, origin, volume, &offers)?;
            let is_unforced_clone = wanted.source.is_some() && !wanted.force;
            edit.volume(name)?.operation.iter_mut().for_each(|it| it.needs_no_clients = is_unforced_clone);
            catalog::change_labels(edit, name, None, &wanted.labels)?;
            Ok(resync_targets(edit.volume(name)?))
        };
        let (targets, awaited) = self.begin(Goal::Served, None, plan).await?;
        self.finish(&awaited).await?;
        let state = self.waiter.until_ended(&awaited).await?;
        let volume = state.catalog.volume(name)?;
        let nodes = volume.copies.keys().cloned().collect();
        self.context.note(Note::VolumeCreated { volume: name.into(), size: volume.size, nodes });
        if volume.copies.len() == 1 {
            self.context.warn(Warning::SingleCopy { volume: name.into() });
        }
        warn_of_shared_zone(self.context, &state, name);
        match without_growth {
            Some(node) if request.fs != wanted.fs => self.context.note(Note::XfsChosen { node }),
            Some(node) => self.context.warn(Warning::FileSystemCannotGrow { node }),
            None => {}
        }
        self.note_sync(volume, targets).await;
        self.note_where_served(&state, volume).await;
        Ok(())
    }

    fn online_candidates(&self, request: &NewVolume) -> Vec<&String> {
        let before = &self.waiter.before;
        let is_wanted = |node: &&String| request.nodes.is_empty() || request.nodes.contains(node);
        before.members.keys().filter(is_wanted).filter(|node| catalog::is_online(before, node)).collect()
    }

    /// Whether a new volume gets a mounted ext4 file system from a smaller snapshot, backup or image.
    fn grows_ext4(&self, wanted: &CreateVolume, request: &NewVolume, origin: Origin<'_>, new: &Volume) -> bool {
        let Origin::Snapshot { volume, snapshot } = origin else {
            let is_ext4 = wanted.mount.is_some() && request.fs.as_deref() == Some("ext4");
            return is_ext4 && wanted.final_size.is_some_and(|size| size > new.size);
        };
        let snapshot = self.waiter.before.catalog.volumes.get(volume).and_then(|it| it.snapshots.get(snapshot));
        snapshot.is_some_and(|it| it.size != new.size) && new.mount.as_ref().is_some_and(|it| it.fs == "ext4")
    }

    async fn check_new_ext4_can_grow(&self, request: &NewVolume) -> Outcome {
        match probe::file_system_support(&self.manager, &self.online_candidates(request)).await.without_ext4_growth {
            Some(node) => Err(Error::new(format!(
                "a mounted ext4 file system grows only with CAP_SYS_RESOURCE, which shimaid on {node} lacks; give it that capability, or omit --size or --mount"
            ))),
            None => Ok(()),
        }
    }

    /// Chooses XFS in place of the default if ext4 could not grow while it is mounted. Returns the node where it could not.
    async fn choose_file_system(&self, request: &mut NewVolume, origin: Origin<'_>) -> Option<String> {
        let before = &self.waiter.before;
        if request.restoring_node.is_some()
            || request.mount.is_none()
            || request.fs.as_deref() == Some("xfs")
            || !matches!(origin, Origin::Blank { .. })
        {
            return None;
        }
        let support = probe::file_system_support(&self.manager, &self.online_candidates(request)).await;
        let node = support.without_ext4_growth?;
        let mut xfs = request.clone();
        xfs.fs = Some("xfs".into());
        let fits = catalog::check_new_volume(&Edit::new(before, Timestamp::default(), 0), &xfs, origin).is_ok();
        if request.fs.is_none() && fits && !support.lacks_xfs {
            *request = xfs;
        }
        Some(node)
    }

    async fn adopt(&self, pool: Option<&str>) -> Outcome {
        let name = self.waiter.name;
        let adoption = adopt::inspect(&self.manager, &self.waiter.before, name, pool).await?;
        let nodes = self.context.commit(Goal::Saved, |edit| adoption.record(edit, name)).await?;
        self.context.note(Note::Adopted { volume: name.into(), nodes });
        if adoption.wants_checksums() {
            self.report_default_checksums().await;
        }
        self.context.note(Note::DefinitionUnused { volume: name.into() });
        Ok(())
    }

    /// Fails if the Primary has the volume mounted, and could not grow its file system.
    async fn check_file_system_can_grow(&self) -> Result<(), Error> {
        let name = self.waiter.name;
        let before = &self.waiter.before;
        let service = catalog::mount_service(name);
        let is_mounted =
            catalog::holder(before, name).is_some_and(|it| catalog::has_reached(before, it, &service, "start"));
        let Some(mount) = before.catalog.volume(name)?.mount.as_ref().filter(|_| is_mounted) else { return Ok(()) };
        match self.primary_without_growth(before, mount).await {
            Some(node) => Err(Error::new(format!(
                "cannot grow {name}: a mounted ext4 file system grows only with CAP_SYS_RESOURCE, which shimaid on {node} lacks; give \
                 it that capability, or disable the mount and repeat `shimai volume grow`, which then names the other steps"
)).advise(Advice::cluster(&["resource", "disable", &service, "--wait"]))),
            None => Ok(()),
        }
    }

    /// The Primary, if it cannot grow this file system while it is mounted.
    async fn primary_without_growth(&self, state: &ClusterState, mount: &catalog::Mount) -> Option<String> {
        let primary = catalog::holder(state, self.waiter.name).filter(|_| mount.fs == "ext4")?.to_owned();
        probe::file_system_support(&self.manager, &[&primary]).await.without_ext4_growth
    }

    async fn set(&self, request: &SetVolume) -> Outcome {
        let name = self.waiter.name;
        let options = &Vec::from_iter(request.options.clone());
        let change = |edit: &mut Edit<'_>| {
            catalog::change_labels(edit, name, None, &request.labels)?;
            request.formatted_by.map_or(Ok(()), |id| catalog::record_formatted(edit, name, id.0))?;
            let sites = catalog::copy_set(edit.state, name).map(catalog::site_sizes).unwrap_or_default();
            let volume = edit.volume(name)?;
            let had_checksums = volume.has_checksums();
            definition::apply_options(volume, options)?;
            // The nodes may have sized the disks of the operation already.
            if volume.has_checksums() && !had_checksums && volume.operation.is_some() {
                let message = format!(
                    "cannot turn on the checksums of {name} during another operation; try again when that has finished"
                );
                return Err(Error::of(ErrorKind::Busy, message).next(format!("volume show {name}")));
            }
            definition::check(name, volume)?;
            catalog::forwarded_attachments::check_options(name, volume)?;
            if options.iter().any(|(option, _)| option.starts_with("quorum")) {
                catalog::check_quorum_options(name, volume, &sites)?;
            }
            let rebuilds = volume.rebuild_after_seconds.is_some();
            if volume.has_automatic_checksum_disk() {
                edit.require_safe_defaults_level();
            }
            services::plan(edit, request)?;
            let is_off = edit.volume(name)?.rebuild_after_seconds >= Some(Volume::NO_REBUILD_SECONDS);
            Ok(rebuilds && !is_off && sites.len() > 1)
        };
        if request.options.get(definition::CHECKSUMS).is_some_and(|it| it == "off") {
            self.check_has_no_bad_blocks().await?;
        }
        let changes_services = services::are_named(request);
        if changes_services {
            self.check_services(request).await?;
        }
        let goal = if changes_services { Goal::ServicesChanged } else { Goal::Saved };
        let (cannot_rebuild, awaited) = self.begin(goal, None, change).await?;
        match (self.context.has_changed(), options.is_empty()) {
            (false, _) => self.context.note(Note::Unchanged),
            (true, true) if request.labels.is_empty() => {}
            (true, true) => self.context.note(Note::LabelsSaved { volume: name.into() }),
            (true, false) => self.context.note(Note::OptionsSaved { volume: name.into() }),
        }
        if changes_services {
            self.finish_services(&awaited).await?;
        }
        if request.options.get(definition::CHECKSUMS).is_some_and(|it| it != "off")
            && self.context.has_changed()
            && !self.context.options.no_wait
        {
            self.until_copies_have_checksums().await;
        }
        if cannot_rebuild {
            self.context.warn(Warning::RebuildHasNoEffect { volume: name.into() });
        }
        Ok(())
    }

    async fn grow(&self, size: u64) -> Outcome {
        let name = self.waiter.name;
        let volume = self.waiter.before.catalog.volume(name)?;
        let pool_on = |node: &str| volume.copies.get(node)?.disk.pool.clone();
        let needs = Needs::of_size(name, size, volume.is_multi_copy);
        let offers = probe::offers(&self.manager, &self.waiter.before, Some(&needs), pool_on).await;
        // A node may have been lost while it was asked.
        let state = self.manager.consensus().latest();
        let trial = catalog::plan_grow(&mut Edit::new(&state, Timestamp::default(), 0), name, size, &offers);
        trial.err().filter(|error| !error.is_transient).map_or(Ok(()), Err)?;
        self.check_tables_cover(size).await?;
        self.check_file_system_can_grow().await?;
        let (planned, awaited) =
            self.begin(Goal::Served, None, |edit| catalog::plan_grow(edit, name, size, &offers)).await?;
        self.context.set_changed(planned.is_some());
        if planned.is_some() {
            self.finish(&awaited).await?;
        }
        let state = self.waiter.until_ended(&awaited).await?;
        let volume = state.catalog.volume(name)?;
        self.context.note(Note::VolumeSize { volume: name.into(), size: volume.size });
        if !volume.exports.is_empty() {
            self.context.note(Note::GuestNeedsResize { size: volume.size });
        }
        if let Some(mount) = volume.mount.clone() {
            let unable = self.primary_without_growth(&state, &mount).await;
            match (mount.state, unable) {
                (MountState::Ready, _) => self.context.note(Note::FileSystemGrown { directory: mount.directory }),
                (_, Some(node)) => self.context.warn(Warning::FileSystemNeedsResize { volume: name.into(), node }),
                _ => self.context.note(Note::FileSystemGrowsLater { volume: name.into(), directory: mount.directory }),
            }
        }
        for node in self.waiter.until_in_sync(&[]).await {
            self.context.note(Note::Resyncing { node });
        }
        Ok(())
    }

    async fn roll_back(&self, snapshot: &str, is_forced: bool) -> Outcome {
        let name = self.waiter.name;
        let before = &self.waiter.before;
        let has_schedule = catalog::snapshot_schedules_of(&before.catalog, name).next().is_some();
        let is_dry_run = self.context.options.dry_run;
        if has_schedule && !is_dry_run {
            // A rollback that is refused for its users must not cancel a scheduled snapshot.
            users::check(self.waiter.node, name, users::Action::Rollback, is_forced).await?;
            schedules::yield_to_rollback(self.waiter.node, name, snapshot).await?;
        }
        let offers = self.offers_for_copies().await?;
        let plan_rollback = |edit: &mut Edit<'_>| {
            if has_schedule && is_dry_run {
                schedules::cancel_for_rollback(edit, name, snapshot)?;
            }
            catalog::plan_rollback(edit, name, snapshot, &offers)
        };
        // The operator should not stop the users for a rollback that cannot work.
        let trial = plan_rollback(&mut Edit::new(&self.manager.consensus().latest(), Timestamp::default(), 0));
        trial.err().filter(|error| !error.is_transient).map_or(Ok(()), Err)?;
        self.check_users(users::Action::Rollback, is_forced).await?;
        self.warn_of_damaged_source(name, snapshot).await;
        let plan = |edit: &mut Edit<'_>| {
            let (_, saved_as) = self.plan_checked(edit, is_forced, plan_rollback)?;
            Ok((saved_as, resync_targets(edit.volume(name)?)))
        };
        let ((saved_as, targets), awaited) = self.begin(self.served_as_before(), None, plan).await?;
        self.finish(&awaited).await?;
        let state = self.waiter.until_ended(&awaited).await?;
        let volume = state.catalog.volume(name)?;
        self.context.note(Note::RolledBack { volume: name.into(), snapshot: snapshot.into() });
        for client in volume.exports.keys() {
            self.context.note(Note::ExportNameChanged { volume: name.into(), client: client.clone() });
        }
        if volume.snapshots.contains_key(&saved_as) {
            self.context.note(Note::ReplacedDataSaved { volume: name.into(), snapshot: saved_as });
        }
        self.note_sync(volume, targets).await;
        self.note_where_served(&state, volume).await;
        Ok(())
    }

    async fn replace_disk(&self, node: &str, pool: Option<&str>) -> Outcome {
        let name = self.waiter.name;
        let before = &self.waiter.before;
        let volume = before.catalog.volume(name)?;
        let old = volume.copies.get(node);
        let pool = pool.or_else(|| old?.disk.pool.as_deref()).unwrap_or(&volume.pool);
        // A node without a copy must also be able to mount the volume.
        let needs = old.is_none().then(|| Needs::of_new_host(name, volume, None, false));
        let offers =
            probe::offers(&self.manager, before, needs.as_ref(), |it| (it == node).then(|| pool.to_owned())).await;
        let (_, awaited) =
            self.begin(Goal::Committed, None, |edit| catalog::plan_replace(edit, name, node, pool, &offers)).await?;
        self.finish(&awaited).await?;
        self.context.note(Note::DiskReplaced { volume: name.into(), node: node.into() });
        if let Some(adopted) = old.filter(|copy| copy.disk.pool.is_none()) {
            self.context.note(Note::DiskKept { path: adopted.disk.path.clone(), node: node.into() });
        }
        Ok(())
    }

    async fn delete(&self, request: &DeleteVolume) -> Outcome {
        let keeps_disks = request.keep_disks;
        let is_forced = request.force;
        let name = self.waiter.name;
        let before = &self.waiter.before;
        let needs_new_disks = request.keep_snapshots && !before.catalog.volume(name)?.snapshots.is_empty();
        let offers = if needs_new_disks { self.offers_for_copies().await? } else { NodeOffers::new() };
        let plan_delete = |edit: &mut Edit<'_>| match request.keep_snapshots {
            true if keeps_disks => Err(Error::usage("a delete keeps either the disks or the snapshots, not both")),
            true => catalog::plan_delete_data(edit, name, &offers),
            false => catalog::plan_delete(edit, name, keeps_disks),
        };
        // A cluster resource that depends on the volume is a better explanation than its processes.
        self.context.rehearse(before, plan_delete)?;
        let volume = before.catalog.volume(name)?;
        if request.keep_snapshots && volume.has_only_snapshots {
            self.context.note(Note::Unchanged);
            return Ok(());
        }
        self.check_users(users::Action::Delete, is_forced).await?;
        let plan = |edit: &mut Edit<'_>| self.plan_checked(edit, is_forced, plan_delete);
        if let (Some(_), awaited) = self.begin(Goal::Committed, None, plan).await? {
            self.finish(&awaited).await?;
        }
        let state = self.waiter.until_disks_are_removed().await?;
        self.context.note(Note::VolumeDeleted { volume: name.into() });
        for (node, copy) in volume.copies.iter().filter(|(_, copy)| keeps_disks || copy.disk.pool.is_none()) {
            self.context.note(Note::DiskKept { path: copy.disk.path.clone(), node: node.clone() });
        }
        let absent: BTreeSet<&String> =
            state.catalog.tombstones.values().filter(|it| it.disk.volume == name).map(|it| &it.node).collect();
        absent.iter().for_each(|node| self.context.note(pending_removal(&state, name, node)));
        Ok(())
    }

    /// Refuses the command while the volume has users, or warns about them if it is forced.
    pub(super) async fn check_users(&self, action: users::Action, is_forced: bool) -> Result<(), Error> {
        for warning in users::check(self.waiter.node, self.waiter.name, action, is_forced).await? {
            self.context.warn(warning);
        }
        Ok(())
    }

    /// Plans an operation that ends the clients of the volume whose users were checked. Unless it is forced, a later client undoes it.
    pub(super) fn plan_checked<T>(
        &self,
        edit: &mut Edit<'_>,
        is_forced: bool,
        plan: impl FnOnce(&mut Edit<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let name = self.waiter.name;
        if edit.volume(name)?.id != self.waiter.before.catalog.volume(name)?.id {
            return Err(
                Error::new(format!("the volume {name} was deleted in the meantime")).with_kind(ErrorKind::NotFound)
            );
        }
        let planned = plan(edit)?;
        if let Some(operation) = edit.catalog.volumes.get_mut(name).and_then(|volume| volume.operation.as_mut()) {
            operation.needs_no_clients = !is_forced;
        }
        Ok(planned)
    }

    /// Asks the nodes of the copies for the room in their pools. An adopted copy needs room in the volume's pool.
    async fn offers_for_copies(&self) -> Result<NodeOffers, Error> {
        let volume = self.waiter.before.catalog.volume(self.waiter.name)?;
        let pool_on = |node: &str| volume.copies.get(node)?.disk.pool.clone().or_else(|| Some(volume.pool.clone()));
        Ok(probe::offers(&self.manager, &self.waiter.before, None, pool_on).await)
    }

    /// Commits a plan, and returns its request too. `node` is the host that the goal is about.
    pub(super) async fn begin<T: Send>(
        &self,
        goal: Goal,
        node: Option<&str>,
        mut plan: impl FnMut(&mut Edit<'_>) -> Result<T, Error> + Send,
    ) -> Result<(T, AwaitedRequest), Error> {
        // Only the first commit of a request gets a record.
        let name = self.waiter.name;
        let gets_record = !self.context.is_admitted();
        let plan = |edit: &mut Edit<'_>| Ok((plan(edit)?, AwaitedRequest::new(edit, name, node, &goal)));
        let (value, mut request) = self.context.commit(goal.clone(), plan).await?;
        request.id = self.context.record().filter(|_| gets_record);
        Ok((value, request))
    }

    /// Waits for an operation that has just been planned. If it is undone, also waits until its new disks are gone.
    pub(super) async fn finish(&self, request: &AwaitedRequest) -> Result<Arc<ClusterState>, Error> {
        crash_point("command:planned");
        let result = self.waiter.until_committed(request).await;
        if result.is_err() && self.manager.current_state().is_some() {
            // The first error is the one that the operator needs.
            let _ = self.waiter.until_disks_are_removed().await;
        }
        result
    }

    /// Waits for the copies that need no resync, and reports each copy that is not in sync.
    pub(super) async fn note_sync(&self, volume: &Volume, targets: Vec<String>) {
        for node in self.waiter.until_in_sync(&targets).await {
            self.context.warn(Warning::CopyNotInSync { node, port: volume.port, volume: self.waiter.name.into() });
        }
        targets.into_iter().for_each(|node| self.context.note(Note::Resyncing { node }));
    }

    /// Reports where clients find the volume.
    pub(super) async fn note_where_served(&self, state: &ClusterState, volume: &Volume) {
        let name = self.waiter.name;
        let context = self.context;
        let Some(primary) = catalog::holder(state, name) else { return };
        let uris = probe::probe(&self.manager, primary, name).await.map(|probe| probe.uris).unwrap_or_default();
        uris.iter().for_each(|uri| context.note(Note::Served { node: primary.into(), uri: uri.clone() }));
        let enabled = catalog::enabled_services(state, name, volume);
        if let Some(mount) = volume.mount.as_ref().filter(|_| enabled.contains(&catalog::mount_service(name))) {
            context.note(Note::Mounted { node: primary.into(), directory: mount.directory.clone() });
        }
        let is_read_only = !catalog::VolumeMounts::of(state).protected_volumes(state, name).is_empty();
        if is_read_only && uris.iter().any(|uri| !uri.starts_with("nbd+unix:")) {
            context.note(Note::ReadOnlyOverNetwork { volume: name.into() });
        }
        if let Some(vip) = volume.vip.clone().filter(|_| enabled.contains(&catalog::address_service(name))) {
            context.note(Note::AddressStarted { vip, node: primary.into() });
        }
    }
}

/// The nodes whose new disks get their data from the peer.
fn resync_targets(volume: &Volume) -> Vec<String> {
    let nodes = volume.operation.iter().flat_map(|operation| &operation.nodes);
    nodes.filter(|(_, progress)| progress.source == Source::Peer).map(|(node, _)| node.clone()).collect()
}
