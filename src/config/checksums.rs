//! The options of block checksums.

use std::time::Duration;

use shimai_model::interval::parse_interval;

use super::merged_options::MergedOptions;
use super::number;
use super::options::{self, Section, Unit};
use super::syntax::{Options, ResourceConfig, Sections, VolumeConfig};

/// How one copy of a volume keeps and checks its block checksums.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChecksumConfig {
    pub is_enabled: bool,
    /// The file or device that holds the table. With `None`, the table lies behind the data.
    pub disk: Option<String>,
    /// The most memory for cached checksums. With `None`, the machine's memory decides.
    pub cache_bytes: Option<u64>,
    /// The time between two scrubs. `None` means that no scrub is scheduled.
    pub scrub_interval: Option<Duration>,
    /// The most bytes per second that a scrub reads. With `None`, the scrub paces itself.
    pub scrub_rate: Option<u64>,
}

impl ChecksumConfig {
    /// Builds the options from the valid values that `written` returns by name, and from the defaults.
    pub fn parse<'a>(written: impl Fn(&str) -> Option<&'a str>) -> Self {
        let text = |name| written(name).or_else(|| options::find(Section::Disk, name)?.default).unwrap_or_default();
        let bytes =
            |name, unit: Unit| number::parse(text(name), unit).ok()?.checked_mul(unit.scale()).filter(|it| *it != 0);
        Self {
            is_enabled: text("checksums") == "on",
            disk: Some(text("checksum-disk").to_owned()).filter(|path| !path.is_empty()),
            cache_bytes: bytes("checksum-cache", Unit::Byte),
            scrub_interval: scrub_interval(text("scrub-interval")),
            scrub_rate: bytes("scrub-rate", Unit::KibibytePerSecond),
        }
    }
}

/// Merges the disk options of a volume with those that it inherits.
pub(super) fn disk_options<'a>(
    common: Option<&'a Sections>,
    resource: &'a ResourceConfig,
    volume: Option<&'a VolumeConfig>,
) -> MergedOptions<'a> {
    let inherited = resource.template.as_ref().map(|(_, template)| &**template).or(common);
    let scopes = [inherited.map(|it| &it.disk), Some(&resource.sections.disk), volume.map(|it| &it.disk_options)];
    MergedOptions::new(Section::Disk, &scopes.into_iter().flatten().collect::<Vec<&Options>>())
}

/// Parses an interval of at most ten years. Returns `None` for `off` and for any other text.
pub(super) fn scrub_interval(text: &str) -> Option<Duration> {
    parse_interval(text).ok().filter(|seconds| (1..=3650 * 86_400).contains(seconds)).map(Duration::from_secs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::Settable;
    use crate::{Config, MemoryFiles, OptionOverride};

    fn load(common: &str, on_a: &str) -> Option<Config> {
        let text = format!(
            "common {{ disk {{ {common} }} }} resource r0 {{ device minor 0; disk /d; meta-disk internal; \
             on a {{ address 10.0.0.1:7788; disk {{ {on_a} }} }} on b {{ address 10.0.0.2:7788; }} }}"
        );
        Config::load("r0.res", &MemoryFiles::single("r0.res", text)).ok()
    }

    fn on(config: &Config, node: &str) -> ChecksumConfig {
        config.resolve("r0", node).unwrap().volumes.remove(0).options.checksums
    }

    #[test]
    fn checksums_are_off_by_default_and_each_host_has_its_own_options() {
        let scrub_interval = Some(Duration::from_secs(30 * 86_400));
        let default =
            ChecksumConfig { is_enabled: false, disk: None, cache_bytes: None, scrub_interval, scrub_rate: None };
        assert_eq!(on(&load("", "").unwrap(), "a"), default);
        let config =
            load("checksums on;", "checksum-disk /c; checksum-cache 1G; scrub-interval off; scrub-rate 2M;").unwrap();
        assert_eq!(on(&config, "b"), ChecksumConfig { is_enabled: true, ..default });
        let disk = Some("/c".into());
        let cache_bytes = Some(1 << 30);
        let scrub_rate = Some(2 << 20);
        assert_eq!(
            on(&config, "a"),
            ChecksumConfig { is_enabled: true, disk, cache_bytes, scrub_interval: None, scrub_rate }
        );
    }

    #[test]
    fn resetting_the_disk_options_keeps_the_checksums() {
        let defaults: Vec<_> = OptionOverride::defaults(Settable::Disk, None).collect();
        let reset = on(&load("checksums on;", "checksum-disk /c;").unwrap().with("r0", &defaults).unwrap(), "a");
        assert_eq!((reset.is_enabled, reset.disk.as_deref()), (true, Some("/c")));
    }

    #[test]
    fn interval_without_a_unit_and_a_table_on_a_used_disk_are_refused() {
        for line in ["scrub-interval 30;", "scrub-interval 0d;", "scrub-interval 999w;", "checksum-disk /d;"] {
            assert!(load(line, "").is_none() && load("", line).is_none(), "{line}");
        }
    }
}
