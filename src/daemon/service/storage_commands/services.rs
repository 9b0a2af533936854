//! The part of `volume set` that adds or removes the mount and the virtual IP.

use std::path::Path;

use shimai_api::action::SetVolume;
use shimai_api::{Note, Warning};
use shimai_cluster::catalog::{self, Edit};
use shimai_cluster::scheduler::effective;
use shimai_model::Error;

use super::volume::{Outcome, Run};
use crate::storage::probe::{self, Needs};
use crate::storage::users;

/// Whether the request concerns the mount or the virtual IP.
pub(super) fn are_named(request: &SetVolume) -> bool {
    request.mount.is_some() || request.vip.is_some()
}

/// Plans the changes of the mount and the virtual IP.
pub(super) fn plan(edit: &mut Edit<'_>, request: &SetVolume) -> Outcome {
    let name = &request.volume;
    if let Some(vip) = request.vip.as_deref() {
        catalog::plan_address(edit, name, Some(vip).filter(|vip| !vip.is_empty()))?;
    }
    match request.mount.as_deref() {
        None | Some("") if request.fs.is_some() || request.mkfs => {
            Err(Error::usage("--fs and --mkfs need --mount DIR"))
        }
        None => Ok(()),
        Some("") => catalog::plan_unmount(edit, name),
        Some(directory) => catalog::plan_mount(edit, name, (directory, request.fs.as_deref()), request.mkfs).map(drop),
    }
}

impl Run<'_> {
    /// Asks the volume's hosts whether they can run the new services, and whether the change would harm a user.
    pub(super) async fn check_services(&self, request: &SetVolume) -> Outcome {
        let name = self.waiter.name;
        let before = &self.waiter.before;
        let mut added =
            self.context.rehearse(before, |edit| plan(edit, request).and_then(|()| edit.volume(name).cloned()))?;
        let old = before.catalog.volume(name)?;
        match (&old.mount, &added.mount) {
            (None, Some(_)) => self.check_users(users::Action::NewWriter, request.force).await?,
            (Some(_), None) => self.check_users(users::Action::Unmount, request.force).await?,
            _ => added.mount = None,
        }
        added.vip.take_if(|_| old.vip.is_some());
        let may_serve =
            |node: &&String| catalog::is_online(before, node) && !catalog::is_asynchronous(before, name, node);
        let hosts: Vec<&String> = old.hosts().map(|(node, _)| node).filter(may_serve).collect();
        // After `config load`, the service exists and may hold the address.
        let is_new_address =
            effective::primitives(&effective::written(before), &catalog::address_service(name)).is_empty();
        // The probes of another node would fail the start that a concurrent request has caused on the Primary.
        let primary = catalog::holder(before, name).filter(|primary| hosts.iter().any(|node| node == primary));
        for node in hosts {
            let mut needs = Needs::of(name, &added);
            if is_new_address && primary.is_none_or(|primary| primary == node) {
                needs = needs.with_new_address();
            }
            probe::offer(&self.manager, node, Some(needs), None).await.objection.map_or(Ok(()), Err)?;
            if let Some(directory) = added.mount.as_ref().map(|mount| mount.directory.clone())
                && probe::has_files_in(&self.manager, node, &directory).await
            {
                // A restore or an import adds the mount last. Its first request has had the consent.
                let intended = catalog::restore_intent(old).and_then(|intent| intent.mount.as_ref());
                let is_accepted = intended.is_some_and(|it| Path::new(it) == Path::new(&directory));
                let warning = Warning::FilesHidden { directory, node: node.clone(), volume: name.into() };
                if is_accepted { self.context.report(warning) } else { self.context.warn(warning) }
            }
        }
        Ok(())
    }

    /// Waits until the new services run and the old ones have stopped.
    pub(super) async fn finish_services(&self, request: &catalog::AwaitedRequest) -> Outcome {
        let name = self.waiter.name;
        let state = self.waiter.until_ended(request).await?;
        let old = self.waiter.before.catalog.volume(name)?;
        let new = state.catalog.volume(name)?;
        if let Some(mount) = old.mount.as_ref().filter(|_| new.mount.is_none()) {
            self.context.note(Note::MountRemoved { volume: name.into(), directory: mount.directory.clone() });
        }
        if let Some(vip) = old.vip.clone().filter(|_| new.vip.is_none()) {
            self.context.note(Note::AddressRemoved { volume: name.into(), vip });
        }
        self.note_where_served(&state, new).await;
        Ok(())
    }
}
