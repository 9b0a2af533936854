//! Converts the checksum options of a resource for its thread.

use std::path::PathBuf;

use shimai_config::{Resource, Volume};
use shimai_engine::ChecksumSpec;
use shimai_replica::ScrubOptions;

pub(super) fn spec(volume: &Volume) -> ChecksumSpec {
    let config = &volume.options.checksums;
    let disk = config.disk.as_ref().map(PathBuf::from);
    ChecksumSpec { is_enabled: config.is_enabled, disk, cache_bytes: config.cache_bytes }
}

pub(super) fn scrub_options(volume: &Volume) -> ScrubOptions {
    let config = &volume.options.checksums;
    ScrubOptions { interval: config.scrub_interval, rate: config.scrub_rate }
}

/// Copies the options of each volume that both resources have.
pub(super) fn copy_options(from: &Resource, to: &mut Resource) {
    for volume in &mut to.volumes {
        if let Some(source) = from.volumes.iter().find(|source| source.number == volume.number) {
            volume.options.checksums.clone_from(&source.options.checksums);
        }
    }
}

/// The names of the options that differ for any volume.
pub(super) fn changed_options(now: &Resource, wanted: &Resource) -> Vec<&'static str> {
    let volumes =
        || now.volumes.iter().zip(&wanted.volumes).map(|(old, new)| (&old.options.checksums, &new.options.checksums));
    let rows = [
        (volumes().any(|(old, new)| old.is_enabled != new.is_enabled), "checksums"),
        (volumes().any(|(old, new)| old.disk != new.disk), "checksum-disk"),
        (volumes().any(|(old, new)| old.cache_bytes != new.cache_bytes), "checksum-cache"),
        (volumes().any(|(old, new)| old.scrub_interval != new.scrub_interval), "scrub-interval"),
        (volumes().any(|(old, new)| old.scrub_rate != new.scrub_rate), "scrub-rate"),
    ];
    rows.into_iter().filter(|(is_changed, _)| *is_changed).map(|(_, name)| name).collect()
}
