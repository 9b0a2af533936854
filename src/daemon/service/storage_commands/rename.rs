//! The command `volume rename`.

use std::sync::Arc;

use shimai_api::action::RenameVolume;
use shimai_api::{ErrorKind, Note};
use shimai_cluster::catalog::{self, Edit, NodeOffers, Volume};
use shimai_model::Error;

use super::volume::{Outcome, Run};
use crate::storage::probe::{self, Needs};
use crate::storage::users;

impl Run<'_> {
    pub(super) async fn rename(&self, request: &RenameVolume) -> Outcome {
        let Self { context, manager, waiter } = self;
        let new = request.new_name.as_str();
        let volume = waiter.before.catalog.volume(waiter.name)?;
        if new == waiter.name {
            context.note(Note::Unchanged);
            return Ok(());
        }
        self.check_caller(volume)?;
        // The operator should not stop the users for a rename that cannot work.
        let trial =
            context.rehearse(&waiter.before, |edit| catalog::plan_rename(edit, waiter.name, new, &NodeOffers::new()));
        trial.err().filter(|error| !error.is_transient).map_or(Ok(()), Err)?;
        let needs = Needs::of_name(new);
        let mut offers = probe::offers(manager, &waiter.before, Some(&needs), |_| None).await;
        volume.hosts().find_map(|(node, _)| offers.get_mut(node)?.objection.take()).map_or(Ok(()), Err)?;
        self.check_users(users::Action::Rename, request.force).await?;
        let plan_rename = |edit: &mut Edit<'_>| {
            self.check_caller(edit.catalog.volume(waiter.name)?)?;
            catalog::plan_rename(edit, waiter.name, new, &offers)
        };
        let plan = |edit: &mut Edit<'_>| self.plan_checked(edit, request.force, plan_rename);
        let (_, awaited) = self.begin(self.served_as_before(), None, plan).await?;
        self.finish(&awaited).await?;

        let renamed = Run::new(context, new, Arc::clone(&waiter.before)).await?;
        let state = renamed.waiter.until_ended(&awaited.after_rename(new)).await?;
        context.note(Note::VolumeRenamed { old: waiter.name.into(), volume: new.into() });
        let volume = state.catalog.volume(new)?;
        if volume.newest_backup.is_some() {
            context.note(Note::BackupsKeepName { old: waiter.name.into(), volume: new.into() });
        }
        renamed.note_sync(volume, Vec::new()).await;
        renamed.note_where_served(&state, volume).await;
        Ok(())
    }

    /// Under another name, a schedule's `keep` could delete the backups of a deleted volume. A network caller must not cause that.
    fn check_caller(&self, volume: &Volume) -> Outcome {
        let name = self.waiter.name;
        let deletes_backups = volume.all_schedules().any(|(_, it)| it.directory.is_some() && it.keep.is_some());
        if deletes_backups && self.context.submission.received_by.is_some() {
            let message =
                format!("a schedule of {name} deletes old backups, so only a command on a node can rename it");
            return Err(Error::of(ErrorKind::Denied, message).next("schedule list"));
        }
        Ok(())
    }
}
