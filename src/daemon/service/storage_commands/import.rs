//! The command `volume import`.

use std::sync::Arc;
use std::time::Duration;

use shimai_api::action::ImportVolume;
use shimai_api::{ErrorKind, Note, Warning};
use shimai_cluster::catalog::{self, Edit, Goal, Import, NodeOffers};
use shimai_io::task::spawn_blocking;
use shimai_model::Error;
use shimai_pool_disks::Condition;

use super::places::added_by;
use super::volume::{Outcome, Run};
use crate::host::error::RequestError;
use crate::storage::import;
use crate::storage::probe::{self, Needs};
use crate::storage::volumes::{definition, lock_disk};

/// The time after which the search in this node's pools counts as hung.
const SCAN_TIMEOUT: Duration = Duration::from_secs(60);

impl Run<'_> {
    pub(super) async fn import(&self, request: &ImportVolume) -> Outcome {
        let name = self.waiter.name;
        let before = &self.waiter.before;
        catalog::check_unused_name(&before.catalog, name)?;
        let (mut found, condition) = self.find_disks(request).await?;
        let disk = found.disk.clone();
        let size = found.settings.size;
        let warning = match risk(condition, &disk.path) {
            None => Warning::ImportedInSync { volume: name.into() },
            Some(risk) if request.force => Warning::ImportForced { risk },
            Some(risk) => {
                return Err(
                    Error::new(format!("{risk}; if no better disk is left, add --force")).next("pool scan PATH")
                );
            }
        };
        let pool_on = |_: &str| Some(found.settings.pool.clone());
        let offers = probe::offers(&self.manager, before, Some(&Needs::of(name, &found.settings)), pool_on).await;
        // A refused import leaves the disk unchanged.
        let rehearsed =
            self.context.rehearse(before, |edit| plan(edit, name, &found, &offers).map(|()| added_by(edit)));
        let places = rehearsed.map_err(|error| advise_bare(error, name, &found))?;
        self.context.inspect_places(&places).await?;
        self.context.check_consent()?;
        // The removal of a former copy may be due.
        let guard = lock_disk(&self.context.node, disk.id).await;
        if !self.context.options.dry_run {
            let prepared = spawn_blocking(move || import::prepare(&disk, size)).await;
            found.generation = prepared.map_err(|_| RequestError::Interrupted)??;
        }
        self.context.warn(warning);
        let ((), awaited) = self.begin(Goal::Served, None, |edit| plan(edit, name, &found, &offers)).await?;
        drop(guard);

        let state = self.waiter.until_ended(&awaited).await?;
        let volume = state.catalog.volume(name)?;
        self.context.note(Note::Imported {
            volume: name.into(),
            path: found.disk.path,
            snapshots: found.snapshots.len(),
        });
        for node in volume.copies.keys().filter(|node| !catalog::is_in_sync(&state, name, node)) {
            self.context.note(Note::Resyncing { node: node.clone() });
        }
        match volume.copies.len() {
            1 => self.context.warn(Warning::SingleCopy { volume: name.into() }),
            copies if copies < found.copies => {
                self.context.warn(Warning::FewerCopies { volume: name.into(), copies, before: found.copies })
            }
            _ => {}
        }
        self.note_where_served(&state, volume).await;
        Ok(())
    }

    async fn find_disks(&self, request: &ImportVolume) -> Result<(Import, Condition), Error> {
        let node = Arc::clone(&self.context.node);
        let state = Arc::clone(&self.waiter.before);
        let request = request.clone();
        let search = spawn_blocking(move || import::find(&node, &state, &request));
        let hung = |_| Error::of(ErrorKind::Unavailable, "a pool does not respond; name the disk's pool with --pool");
        tokio::time::timeout(SCAN_TIMEOUT, search).await.map_err(hung)?.map_err(|_| RequestError::Interrupted)?
    }
}

fn plan(edit: &mut Edit<'_>, name: &str, found: &Import, offers: &NodeOffers) -> Outcome {
    catalog::record_import(edit, name, found, offers)?;
    definition::check(name, edit.volume(name)?)
}

fn advise_bare(error: Error, name: &str, found: &Import) -> Error {
    match error.advice.is_none() && (found.settings.mount.is_some() || found.settings.vip.is_some()) {
        true => error.next(format!("volume import {name} --disk {} --bare", found.disk.id)),
        false => error,
    }
}

/// Why the import of a disk needs `--force`.
fn risk(condition: Condition, path: &str) -> Option<String> {
    Some(match condition {
        Condition::InSync => return None,
        Condition::Behind | Condition::Snapshot => format!("{path} was not in sync, and may lack acknowledged writes"),
        Condition::Undescribed => {
            format!("{path} has no description, so it may be a snapshot or lack acknowledged writes")
        }
        Condition::Inconsistent => format!("{path} is Inconsistent, so it is blank or a mixture of old and new blocks"),
    })
}
