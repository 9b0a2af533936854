//! Converts the options of a volume: its disks, its activity log and its resync rates.

use std::path::PathBuf;
use std::time::Duration;

use shimai_config::{self as config, MetaDisk, OnIoError as ConfiguredOnIoError, PeerDeviceOptions, Resource, Volume};
use shimai_engine::BackingPaths;
use shimai_metadata::layout::Placement;
use shimai_model::ids::VolumeNumber;
use shimai_replica::settings::{OnIoError, ReadBalancing, ResyncAfter, ResyncSettings, VolumeSettings};

/// The upper bound for `al-extents`, which must fit into the on-disk activity log. The replica limits it further.
const AL_EXTENTS_MAX: u32 = u16::MAX as u32;

pub(super) fn volume_settings(resource: &Resource, volume: &Volume) -> VolumeSettings {
    let options = &volume.options;
    VolumeSettings {
        number: volume.number,
        minor: volume.minor,
        device_name: device_name(volume),
        backing_device: volume.disk.clone(),
        placement: placement(&volume.meta),
        size_sectors: options.size_sectors,
        al_extents: options.al_extents.min(AL_EXTENTS_MAX) as u16,
        on_io_error: match options.on_io_error {
            ConfiguredOnIoError::PassOn => OnIoError::PassOn,
            ConfiguredOnIoError::Detach => OnIoError::Detach,
            ConfiguredOnIoError::CallLocalIoError => OnIoError::CallHandler,
        },
        disk_flushes: options.disk_flushes,
        md_flushes: options.md_flushes,
        disk_timeout: options.disk_timeout,
        read_balancing: read_balancing(options.read_balancing),
        discard_granularity: match options.rs_discard_granularity {
            config::DiskOptions::AUTOMATIC_DISCARD => VolumeSettings::AUTOMATIC_DISCARD,
            bytes => bytes,
        },
        resync_after: options.resync_after.as_deref().and_then(resync_after),
        resync: resync_settings(resource, volume.number),
        split_brain_undo: resource.options.split_brain_undo,
    }
}

/// Parses a `resync-after` value: `RESOURCE/VOLUME`, `RESOURCE` for volume 0, or a minor number.
pub(crate) fn resync_after(text: &str) -> Option<ResyncAfter> {
    if let Ok(minor) = text.parse() {
        return Some(ResyncAfter::Minor(minor));
    }
    let (name, number) = text.split_once('/').unwrap_or((text, "0"));
    Some(ResyncAfter::Volume(name.to_owned(), VolumeNumber(number.parse().ok()?)))
}

fn read_balancing(keyword: config::ReadBalancing) -> ReadBalancing {
    use config::ReadBalancing as Word;
    match keyword {
        Word::PreferLocal | Word::WhenCongestedRemote => ReadBalancing::PreferLocal,
        Word::PreferRemote => ReadBalancing::PreferRemote,
        Word::RoundRobin => ReadBalancing::RoundRobin,
        Word::LeastPending => ReadBalancing::LeastPending,
        Word::Striping32K => ReadBalancing::Striping(6),
        Word::Striping64K => ReadBalancing::Striping(7),
        Word::Striping128K => ReadBalancing::Striping(8),
        Word::Striping256K => ReadBalancing::Striping(9),
        Word::Striping512K => ReadBalancing::Striping(10),
        Word::Striping1M => ReadBalancing::Striping(11),
    }
}

/// The path of the volume's device, as status shows it.
fn device_name(volume: &Volume) -> String {
    match &volume.device_name {
        Some(name) => format!("/dev/{name}"),
        None => format!("/dev/drbd{}", volume.minor),
    }
}

/// Where the metadata of a volume is.
#[must_use]
pub fn placement(meta: &MetaDisk) -> Placement {
    match meta {
        MetaDisk::Internal => Placement::Internal,
        MetaDisk::Flexible(_) => Placement::FlexibleExternal,
        MetaDisk::Indexed(_, index) => Placement::Indexed(*index),
    }
}

/// Returns a volume's resync settings from the first peer's connection, also if there are several. Without a peer there is no resync, so the
/// defaults are used.
fn resync_settings(resource: &Resource, number: VolumeNumber) -> ResyncSettings {
    let volumes = resource.peers.first().map_or(&[][..], |peer| &peer.volumes);
    match volumes.iter().find(|volume| volume.number == number) {
        Some(volume) => resync_from(&volume.options),
        None => ResyncSettings::DEFAULT,
    }
}

fn resync_from(options: &PeerDeviceOptions) -> ResyncSettings {
    ResyncSettings {
        rate_kib: kib(options.resync_rate),
        plan_ahead: tenths(options.c_plan_ahead),
        delay_target: tenths(options.c_delay_target),
        fill_target: saturate_u32(options.c_fill_target_sectors),
        max_rate_kib: kib(options.c_max_rate),
        min_rate_kib: kib(options.c_min_rate),
    }
}

fn kib(bytes: u64) -> u32 {
    saturate_u32(bytes / 1024)
}

fn tenths(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis() / 100).unwrap_or(u32::MAX)
}

fn saturate_u32(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

/// Where a volume's data and metadata are; `None` without a disk.
#[must_use]
pub fn backing_paths(volume: &Volume) -> Option<BackingPaths> {
    let data = PathBuf::from(volume.disk.as_ref()?);
    let metadata = match &volume.meta {
        MetaDisk::Internal => None,
        MetaDisk::Flexible(path) | MetaDisk::Indexed(path, _) => Some(PathBuf::from(path)),
    };
    let slot = match &volume.meta {
        MetaDisk::Indexed(_, slot) => Some(*slot),
        MetaDisk::Internal | MetaDisk::Flexible(_) => None,
    };
    Some(BackingPaths { data, metadata, slot })
}
