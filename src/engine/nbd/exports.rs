//! Presents a resource's volumes as NBD exports: `resource` (its first volume) and `resource/volume`.
//!
//! Under the cluster manager, either name may end with `@TENURE`. Such a name is valid only during that tenure. So a
//! client with a cache that reconnects by it cannot write stale pages over data that another node has served in
//! between. `resource@NAME`, where the name starts with a letter, is a snapshot.
//!
//! `resource/id=ID` is valid on every node, until a rollback, a restore or a new volume of that name replaces the contents.

use std::collections::BTreeSet;

use shimai_control::status::ResourceStatus;
use shimai_model::ids::CheckpointId;
use shimai_model::shell;
use shimai_model::state::Role;
use shimai_model::time::Instant;
use shimai_model::units::SECTOR_BYTES;
use shimai_nbd::terms::{EXCLUSIVE, UNPROTECTED};
use shimai_nbd::{Context, Export, ExportLookup};
use shimai_replica::Resource;
use shimai_replica::settings::Settings;

use super::client::OpenExport;
use super::registry::ClientRegistry;
use super::snapshot_reader::SnapshotExport;
use crate::disk::local::LocalDisks;
use crate::resource::Images;

/// The last component of an undo snapshot's export name.
const UNDO_SUFFIX: &str = "before-split-brain";

/// The suffix of a volume's name under which it claims to have [`GROWABLE_BYTES`]. It is for nbdfuse, which cannot change
/// the size of its file; a loop device on that file limits access to the real size.
pub(crate) const GROWABLE: &str = "/growable";

/// The suffix of a volume's name for a client that reconnects by itself. It is disconnected when the volume grows, because NBD has no
/// other way to give it the new size.
pub(super) const RESIZABLE: &str = "/resizable";

/// The largest size of a volume in DRBD, 1 PiB.
const GROWABLE_BYTES: u64 = 1 << 50;

/// A resource's exports as a negotiating client sees them. It is rebuilt for each client request.
pub(crate) struct Exports<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) resource: &'a Resource,
    pub(crate) disks: &'a LocalDisks,
    pub(crate) registry: &'a ClientRegistry,
    /// The volumes whose undo snapshot is exported.
    pub(crate) exported_undo: &'a BTreeSet<usize>,
    pub(crate) snapshots: &'a [SnapshotExport],
    pub(crate) images: Option<&'a Images>,
    /// The checkpoint whose images ended last, and why.
    pub(crate) ended_images: Option<&'a (CheckpointId, String)>,
    pub(crate) now: Instant,
}

impl ExportLookup for Exports<'_> {
    fn exports(&self) -> Vec<Export> {
        let all = [export_names(self.settings), undo_names(self.settings, self.exported_undo), self.image_names()];
        let snapshots = self.snapshots.iter().map(|snapshot| format!("{}@{}", self.settings.name, snapshot.name));
        all.into_iter().flatten().map(|(name, _)| name).chain(snapshots).filter_map(|name| self.find(&name)).collect()
    }

    fn find(&self, name: &str) -> Option<Export> {
        let Some(open) = self.resolve(name) else { return self.ended_image(name) };
        let name = if name.is_empty() { &self.settings.name } else { name }.to_owned();
        Some(match open {
            OpenExport::Volume(volume) => self.export(name, volume),
            OpenExport::Undo(volume) => {
                let sectors = self.resource.snapshot(volume).map_or(0, |snapshot| snapshot.sectors);
                self.snapshot_export(name, volume, sectors * SECTOR_BYTES, "before it lost a split brain")
            }
            OpenExport::Image(volume) => {
                let image = &self.images?.volumes[volume];
                let contexts =
                    [Context::Allocation].into_iter().chain(bitmaps(&self.images?.earlier[volume])).collect();
                Export { contexts, ..self.snapshot_export(name, volume, image.bytes, "at a checkpoint") }
            }
            OpenExport::Snapshot(id) => {
                let snapshot = self.snapshots.iter().find(|snapshot| snapshot.id == id)?;
                let export = self.snapshot_export(name, 0, snapshot.bytes, "at a snapshot");
                Export { contexts: vec![Context::Allocation], block_bytes_min: 1, ..export }
            }
        })
    }
}

impl Exports<'_> {
    fn export(&self, name: String, volume: usize) -> Export {
        let bytes = self.resource.device_sectors(volume) * SECTOR_BYTES;
        let number = self.settings.volumes.get(volume).map_or(0, |volume| volume.number.0);
        Export {
            refusal: self.refusal(bytes, &name),
            description: format!("volume {number} of {}", self.settings.name),
            bytes: if name.ends_with(GROWABLE) { bytes.max(GROWABLE_BYTES) } else { bytes },
            name,
            read_only: false,
            block_bytes_min: if self.allows_two_primaries() { SECTOR_BYTES as u32 } else { 1 },
            rotational: self.disks.is_rotational(volume),
            // A trimmed range reads as zeroes on both replicas. Trim gains nothing if the zeroes would have to be
            // written, and on the thin volume of a peer they could fill the pool.
            may_trim: self.disks.has_fast_zeroes(volume)
                && (self.disks.data(volume).is_none_or(|disk| !disk.is_thin_volume())
                    || self.resource.peers_stay_thin()),
            may_write_zeroes: true,
            multi_conn: true,
            contexts: Context::ALL.into_iter().chain(bitmaps(self.resource.checkpoints(volume).keys())).collect(),
        }
    }

    /// Whether network clients must not write to the volume with this index, because the cluster mounts it.
    pub(super) fn is_mounted(&self, volume: usize) -> bool {
        self.settings.volumes.get(volume).is_some_and(|volume| self.registry.is_mounted(volume.number.0))
    }

    /// Whether `allow-two-primaries` is set. If so, sub-sector writes are unsafe, because the peer might write the same
    /// sector concurrently.
    pub(crate) fn allows_two_primaries(&self) -> bool {
        self.settings.peers.iter().any(|peer| peer.allow_two_primaries)
    }

    /// Resolves an export name to a volume, an undo snapshot, a checkpoint image or a snapshot.
    pub(crate) fn resolve(&self, name: &str) -> Option<OpenExport> {
        let among =
            |all: Vec<(String, usize)>| all.into_iter().find(|(known, _)| known == name).map(|(_, volume)| volume);
        let undo = || among(undo_names(self.settings, self.exported_undo)).map(OpenExport::Undo);
        volume_named(self.settings, name)
            .map(OpenExport::Volume)
            .or_else(undo)
            .or_else(|| among(self.image_names()).map(OpenExport::Image))
            .or_else(|| {
                let wanted = name.strip_prefix(&self.settings.name)?.strip_prefix('@')?;
                self.snapshots.iter().find(|it| it.name == wanted).map(|it| OpenExport::Snapshot(it.id))
            })
    }

    /// An image that has ended is refused with the reason: a reader that was cut off has no other way to learn it.
    fn ended_image(&self, name: &str) -> Option<Export> {
        let (id, reason) = self.ended_images?;
        let volume = (0..self.settings.volumes.len()).find(|volume| image_name(self.settings, *volume, *id) == name)?;
        Some(Export {
            refusal: Some(reason.clone()),
            ..self.snapshot_export(name.to_owned(), volume, 0, "at a checkpoint")
        })
    }

    fn image_names(&self) -> Vec<(String, usize)> {
        let Some(Images { id, volumes, .. }) = self.images else { return Vec::new() };
        (0..volumes.len()).map(|volume| (image_name(self.settings, volume, *id), volume)).collect()
    }

    fn snapshot_export(&self, name: String, volume: usize, bytes: u64, when: &str) -> Export {
        let number = self.settings.volumes.get(volume).map_or(0, |volume| volume.number.0);
        Export {
            description: format!("volume {number} of {}, as it was {when}", self.settings.name),
            name,
            bytes,
            read_only: true,
            block_bytes_min: SECTOR_BYTES as u32,
            rotational: self.disks.is_rotational(volume),
            may_trim: false,
            may_write_zeroes: false,
            multi_conn: true,
            contexts: Vec::new(),
            refusal: None,
        }
    }

    fn refusal(&self, bytes: u64, export: &str) -> Option<String> {
        let name = &self.settings.name;
        let VolumeName { tenure, contents_id, .. } = VolumeName::parse(export);
        if self.resource.role() != Role::Primary {
            return Some(not_primary_message(&self.resource.status(self.now)));
        }
        if self.resource.is_lease_withdrawn() {
            return Some(format!(
                "the lease of {name} has expired on this node, and another node may be Primary; run `shimai quorum status`"
            ));
        }
        if let Some(requested) = tenure.filter(|_| tenure != self.resource.tenure()) {
            return Some(format!(
                "{name} is no longer served in tenure {requested}: another node may have written since, so drop cached \
                 data and mount it again"
            ));
        }
        let rules = self.registry.rules();
        let is_being_restored = rules.restore_id.is_some() || self.resource.has_unfinished_restore();
        let is_restore = export.ends_with(EXCLUSIVE) && (rules.restore_id.is_none() || contents_id == rules.restore_id);
        if is_being_restored && !is_restore {
            return Some(format!(
                "{name} is not served, because its restore has not finished; run `shimai why {name}`",
                name = shell::quote(name)
            ));
        }
        if contents_id.is_some() && contents_id != rules.restore_id.or(rules.contents_id) {
            return Some(format!(
                "{name} does not have the contents with this id: it may have been rolled back, restored or created again, so \
                 drop cached data and use the new name, which `shimai volume export` or `shimai volume show {name}` prints"
            ));
        }
        if self.registry.has_exclusive_client() {
            return Some(format!("{name} is being restored; try again when that has finished"));
        }
        if export.ends_with(EXCLUSIVE) && self.registry.has_device() {
            return Some(format!("{name} is in use as a block device; unmount and detach it first"));
        }
        (bytes == 0).then(|| format!("{name} has no disk here, and its size is not known"))
    }
}

fn bitmaps<'a>(checkpoints: impl IntoIterator<Item = &'a CheckpointId>) -> impl Iterator<Item = Context> {
    checkpoints.into_iter().zip(0..).map(|(id, index)| Context::Bitmap { name: id.0, place: index })
}

/// The export name of a checkpoint's image: `RESOURCE/VOLUME/CHECKPOINT`.
pub(crate) fn image_name(settings: &Settings, volume: usize, id: CheckpointId) -> String {
    format!("{}/{}/{id}", settings.name, settings.volumes[volume].number)
}

/// Builds the refusal message for a node that is not Primary. It names the Primary if that is known.
fn not_primary_message(status: &ResourceStatus) -> String {
    let primary = status.peers.iter().find(|peer| peer.role == Role::Primary);
    let here = format!("{} is {} here", status.name, status.role);
    match primary {
        Some(peer) => format!("{here}; {} is Primary", peer.name),
        None => here,
    }
}

/// Returns the export names of all volumes, each with its volume's index.
pub(crate) fn export_names(settings: &Settings) -> Vec<(String, usize)> {
    let whole = (!settings.volumes.is_empty()).then(|| (settings.name.clone(), 0));
    let each = settings.volumes.iter().enumerate();
    whole
        .into_iter()
        .chain(each.map(|(index, volume)| (format!("{}/{}", settings.name, volume.number), index)))
        .collect()
}

/// Returns the export names of the undo snapshots in `shown`: `RESOURCE/VOLUME/before-split-brain` for each, and also
/// `RESOURCE/before-split-brain` for the first.
pub(crate) fn undo_names(settings: &Settings, shown: &BTreeSet<usize>) -> Vec<(String, usize)> {
    let name = &settings.name;
    let first = shown.first().map(|volume| (format!("{name}/{UNDO_SUFFIX}"), *volume));
    let each = shown.iter().filter_map(|volume| {
        let number = settings.volumes.get(*volume)?.number;
        Some((format!("{name}/{number}/{UNDO_SUFFIX}"), *volume))
    });
    first.into_iter().chain(each).collect()
}

/// Returns the index of the volume that an export name refers to. The empty name means the first volume.
fn volume_named(settings: &Settings, name: &str) -> Option<usize> {
    let name = VolumeName::parse(name).plain;
    if name.is_empty() {
        return (!settings.volumes.is_empty()).then_some(0);
    }
    export_names(settings).into_iter().find(|(known, _)| known == name).map(|(_, volume)| volume)
}

/// Whether an export name has a form that the agents use for block devices.
pub(super) fn is_device_name(name: &str) -> bool {
    name.ends_with(GROWABLE) || VolumeName::parse(name).tenure.is_some()
}

/// The serial in an export name, which is 0 if it has none.
pub(crate) fn serial_of(name: &str) -> u64 {
    VolumeName::parse(name).serial.unwrap_or(0)
}

/// The parts of a volume's export name: `PLAIN[@TENURE][/id=ID][/serial=N][/growable|/exclusive|/resizable|/unprotected]`.
struct VolumeName<'a> {
    plain: &'a str,
    tenure: Option<u64>,
    contents_id: Option<u64>,
    serial: Option<u64>,
}

impl<'a> VolumeName<'a> {
    /// A malformed number stays in the plain name, which then matches no volume.
    fn parse(name: &'a str) -> Self {
        let split = |name: &'a str, separator: &str, radix| {
            let parts = name.rsplit_once(separator);
            let parts = parts.and_then(|(rest, number)| Some((rest, Some(u64::from_str_radix(number, radix).ok()?))));
            parts.unwrap_or((name, None))
        };
        let name = [GROWABLE, EXCLUSIVE, RESIZABLE, UNPROTECTED]
            .iter()
            .find_map(|suffix| name.strip_suffix(suffix))
            .unwrap_or(name);
        let (name, serial) = split(name, "/serial=", 10);
        let (name, contents_id) = split(name, "/id=", 16);
        let (plain, tenure) = split(name, "@", 10);
        Self { plain, tenure, contents_id, serial }
    }
}
