//! Converts the checksum options of a resource for its thread.

use std::path::PathBuf;

use crate::config::ChecksumConfig;
use crate::engine::ChecksumSpec;
use crate::replica::ScrubOptions;

pub(super) fn spec(config: &ChecksumConfig) -> ChecksumSpec {
    let disk = config.disk.as_ref().map(PathBuf::from);
    ChecksumSpec { is_enabled: config.is_enabled, disk, cache_bytes: config.cache_bytes }
}

pub(super) fn scrub_options(config: &ChecksumConfig) -> ScrubOptions {
    ScrubOptions { interval: config.scrub_interval, rate: config.scrub_rate }
}
