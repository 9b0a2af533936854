//! A resource's volumes as NBD exports: `resource` (its first volume) and `resource/volume`.
//!
//! Under the cluster manager either may end with `@TENURE`. That name is open in this tenure only: a client with a cache that connects anew
//! by it cannot write old pages over what another node has served meanwhile.

use std::collections::BTreeSet;

use crate::control::status::ResourceStatus;
use crate::model::state::Role;
use crate::model::time::Instant;
use crate::model::units::SECTOR_BYTES;
use crate::nbd::{Catalogue, Context, Export};
use crate::replica::Resource;
use crate::replica::settings::Settings;

use super::local_disk::LocalDisks;

/// The last part of the name of an image that a snapshot keeps.
const BEFORE: &str = "before-split-brain";

/// What a negotiating client sees; made anew for each time it asks.
pub(super) struct Exports<'a> {
    pub(super) settings: &'a Settings,
    pub(super) resource: &'a Resource,
    pub(super) disks: &'a LocalDisks,
    /// Volumes of which the image that a snapshot keeps is shown.
    pub(super) undo_shown: &'a BTreeSet<usize>,
    pub(super) now: Instant,
}

impl Catalogue for Exports<'_> {
    fn exports(&self) -> Vec<Export> {
        let volumes = names(self.settings).into_iter().map(|(name, volume)| self.export(name, volume));
        let undo = undo_names(self.settings, self.undo_shown).into_iter();
        volumes.chain(undo.map(|(name, volume)| self.undo_export(name, volume))).collect()
    }

    fn find(&self, name: &str) -> Option<Export> {
        if let Some(volume) = self.undo_named(name) {
            return Some(self.undo_export(name.to_owned(), volume));
        }
        let volume = volume_named(self.settings, name)?;
        let name = if name.is_empty() { &self.settings.name } else { name };
        Some(self.export(name.to_owned(), volume))
    }
}

impl Exports<'_> {
    fn export(&self, name: String, volume: usize) -> Export {
        let bytes = self.resource.device_sectors(volume) * SECTOR_BYTES;
        let number = self.settings.volumes.get(volume).map_or(0, |volume| volume.number.0);
        Export {
            refusal: self.refusal(bytes, split_tenure(&name).1),
            description: format!("volume {number} of {}", self.settings.name),
            name,
            bytes,
            read_only: false,
            rotational: self.disks.is_rotational(volume),
            // A trimmed range reads as zeroes on both replicas. Where they would have to be written nothing is won by it.
            may_trim: self.disks.zeroes_fast(volume),
            may_write_zeroes: true,
            multi_conn: true,
            contexts: Context::ALL.into(),
        }
    }

    /// The volume whose kept image has that name.
    pub(super) fn undo_named(&self, name: &str) -> Option<usize> {
        undo_names(self.settings, self.undo_shown)
            .into_iter()
            .find(|(known, _)| known == name)
            .map(|(_, volume)| volume)
    }

    fn undo_export(&self, name: String, volume: usize) -> Export {
        let sectors = self.resource.snapshot(volume).map_or(0, |snapshot| snapshot.sectors);
        let number = self.settings.volumes.get(volume).map_or(0, |volume| volume.number.0);
        Export {
            description: format!("volume {number} of {}, as it was before it lost a split brain", self.settings.name),
            name,
            bytes: sectors * SECTOR_BYTES,
            read_only: true,
            rotational: self.disks.is_rotational(volume),
            may_trim: false,
            may_write_zeroes: false,
            multi_conn: true,
            contexts: Vec::new(),
            refusal: None,
        }
    }

    fn refusal(&self, bytes: u64, tenure: Option<u64>) -> Option<String> {
        let name = &self.settings.name;
        if self.resource.role() != Role::Primary {
            return Some(not_primary(&self.resource.status(self.now)));
        }
        if let Some(asked) = tenure.filter(|_| tenure != self.resource.tenure()) {
            return Some(format!(
                "{name} is not served in tenure {asked}: others may have written since, so drop what is cached and mount it anew"
            ));
        }
        (bytes == 0).then(|| format!("{name} has no disk here, and its size is not known"))
    }
}

/// Why a client must go elsewhere, and where to, if that is known.
fn not_primary(status: &ResourceStatus) -> String {
    let primary = status.peers.iter().find(|peer| peer.role == Role::Primary);
    let here = format!("{} is {} here", status.name, status.role);
    match primary {
        Some(peer) => format!("{here}; {} is Primary", peer.name),
        None => here,
    }
}

/// All names, each with the index of its volume.
pub(super) fn names(settings: &Settings) -> Vec<(String, usize)> {
    let whole = (!settings.volumes.is_empty()).then(|| (settings.name.clone(), 0));
    let each = settings.volumes.iter().enumerate();
    whole
        .into_iter()
        .chain(each.map(|(index, volume)| (format!("{}/{}", settings.name, volume.number), index)))
        .collect()
}

/// What the images are called that snapshots keep: `RESOURCE/VOLUME/before-split-brain`, and the first that is shown also
/// `RESOURCE/before-split-brain`.
pub(super) fn undo_names(settings: &Settings, shown: &BTreeSet<usize>) -> Vec<(String, usize)> {
    let name = &settings.name;
    let first = shown.first().map(|volume| (format!("{name}/{BEFORE}"), *volume));
    let each = shown.iter().filter_map(|volume| {
        let number = settings.volumes.get(*volume)?.number;
        Some((format!("{name}/{number}/{BEFORE}"), *volume))
    });
    first.into_iter().chain(each).collect()
}

/// The volume that a client means; the empty name is the first volume's.
pub(super) fn volume_named(settings: &Settings, name: &str) -> Option<usize> {
    let (name, _) = split_tenure(name);
    if name.is_empty() {
        return (!settings.volumes.is_empty()).then_some(0);
    }
    names(settings).into_iter().find(|(known, _)| known == name).map(|(_, volume)| volume)
}

/// A name without its tenure, and that, if it has one.
fn split_tenure(name: &str) -> (&str, Option<u64>) {
    let split = name.rsplit_once('@').and_then(|(plain, tenure)| Some((plain, Some(tenure.parse().ok()?))));
    split.unwrap_or((name, None))
}
