//! Option overrides that are given on the command line while a resource runs.
//!
//! An override is appended to every scope of the resource where its section is valid, so it wins regardless of
//! inheritance. The files are not changed.

use std::sync::Arc;

use super::error::{ConfigErrorKind, Place};
use super::options::{OptionSpec, Section, Settable};
use super::syntax::{ConnectionConfig, OptionLine, Options, ResourceConfig};
use super::{Config, number};

/// One option override from the command line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OptionOverride {
    /// The option group, which identifies the command.
    pub of: Settable,
    /// The volume that the override is limited to, if any.
    pub volume: Option<u16>,
    /// The name of the overridden option.
    pub name: String,
    /// The option's value, written as in a configuration file.
    pub value: String,
}

impl OptionOverride {
    /// Returns overrides that reset every option of a group to its default. An option without a default is unset, or
    /// skipped if it cannot be unset.
    pub fn defaults(of: Settable, volume: Option<u16>) -> impl Iterator<Item = Self> {
        let value = |spec: &OptionSpec| spec.default.unwrap_or_default().to_owned();
        let specs = of.specs().filter(move |spec| number::check(spec, &value(spec)).is_ok());
        specs.map(move |spec| Self { of, volume, name: spec.name.to_owned(), value: value(spec) })
    }

    fn line(&self) -> Result<OptionLine, ConfigErrorKind> {
        let Some(spec) = self.of.find(&self.name) else {
            let name = self.name.clone();
            let section = self.of.command().to_owned();
            let nearest = shimai_model::names::nearest(&self.name, self.of.specs().map(|spec| spec.name));
            return Err(ConfigErrorKind::UnknownName { name, section, nearest });
        };
        number::check(spec, &self.value)?;
        let place = Place { file: Arc::from("the command line"), line: 1, column: 1 };
        Ok(OptionLine { spec, value: self.value.clone(), place })
    }
}

impl Config {
    /// Returns the configuration with `overrides` applied to `resource`. For the same option, the later
    /// override wins.
    ///
    /// # Errors
    /// An option is unknown, or its value is invalid.
    pub fn with(&self, resource: &str, overrides: &[OptionOverride]) -> Result<Self, ConfigErrorKind> {
        let mut config = self.clone();
        let mut selected = config.document.resources.iter_mut().filter(|found| found.name == resource);
        if let Some(resource) = selected.next() {
            for overrides in overrides {
                let line = overrides.line()?;
                for_each_scope(resource, overrides, |options| options.0.push(line.clone()));
            }
        }
        Ok(config)
    }
}

/// Checks that `name` is an option of the group `of`, and that `value` is valid for it.
///
/// # Errors
/// The option is unknown, or the value is invalid.
pub fn check_override(of: Settable, name: &str, value: &str) -> Result<(), ConfigErrorKind> {
    OptionOverride { of, volume: None, name: name.to_owned(), value: value.to_owned() }.line().map(|_| ())
}

fn for_each_scope(resource: &mut ResourceConfig, overrides: &OptionOverride, mut add: impl FnMut(&mut Options)) {
    match overrides.of.section() {
        Section::Net => {
            add(&mut resource.sections.net);
            resource.connections.iter_mut().for_each(|connection| add(&mut connection.net));
            resource.meshes.iter_mut().for_each(|mesh| add(&mut mesh.net));
        }
        Section::Disk => for_each_disk_scope(resource, overrides.volume, add),
        _ => {
            add(&mut resource.sections.options);
            resource.hosts.iter_mut().for_each(|host| add(&mut host.options));
        }
    }
}

fn for_each_disk_scope(resource: &mut ResourceConfig, only: Option<u16>, mut add: impl FnMut(&mut Options)) {
    let volumes = resource.hosts.iter_mut().flat_map(|host| &mut host.volumes).chain(&mut resource.volumes);
    let selected = volumes.filter(|volume| only.is_none_or(|only| only == volume.number));
    selected.for_each(|volume| add(&mut volume.disk_options));
    if only.is_none() {
        add(&mut resource.sections.disk);
    }
    for ConnectionConfig { disk, volumes, .. } in &mut resource.connections {
        match only {
            Some(number) => {
                let mut options = Options::default();
                add(&mut options);
                volumes.push((number, options));
            }
            None => {
                add(disk);
                volumes.iter_mut().for_each(|(_, options)| add(options));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MemoryFiles;

    fn new_override(of: Settable, volume: Option<u16>, name: &str, value: &str) -> OptionOverride {
        OptionOverride { of, volume, name: name.into(), value: value.into() }
    }

    fn config() -> Config {
        let text = "common { disk { c-max-rate 1M; } }
            resource data {
                disk { c-max-rate 2M; }
                volume 0 { device minor 3; disk /dev/vg/data; meta-disk internal; disk { c-max-rate 3M; } }
                volume 1 { device minor 4; disk /dev/vg/logs; meta-disk internal; }
                on alpha { node-id 0; address 10.0.0.1:7789; }
                on bravo { node-id 1; address 10.0.0.2:7788; }
                connection { host alpha; host bravo; disk { c-max-rate 4M; } net { ping-int 5; } }
            }";
        Config::load("t.res", &MemoryFiles::single("t.res", text)).unwrap_or_else(|e| panic!("{e:?}"))
    }

    fn rates(overrides: &[OptionOverride]) -> Vec<u64> {
        let resource = config().with("data", overrides).unwrap().resolve("data", "alpha").unwrap();
        resource.peers[0].volumes.iter().map(|volume| volume.options.c_max_rate >> 20).collect()
    }

    #[test]
    fn override_wins_over_every_configured_scope() {
        let rate = |volume, value: &str| new_override(Settable::Disk, volume, "c-max-rate", value);
        assert_eq!(rates(&[]), [4, 4]);
        assert_eq!(rates(&[rate(None, "9M")]), [9, 9]);
        assert_eq!(rates(&[rate(Some(1), "9M")]), [4, 9]);
        assert_eq!(rates(&[rate(Some(1), "9M"), rate(None, "8M")]), [8, 8]);
        let net = [new_override(Settable::Net, None, "ping-int", "7")];
        let resource = config().with("data", &net).unwrap().resolve("data", "alpha").unwrap();
        assert_eq!(resource.peers[0].net.ping_int.as_secs(), 7);
    }

    #[test]
    fn defaults_of_all_options_are_valid_overrides() {
        for of in Settable::ALL {
            let overrides: Vec<OptionOverride> = OptionOverride::defaults(of, None).collect();
            assert!(!overrides.is_empty());
            config().with("data", &overrides).unwrap_or_else(|error| panic!("{}: {error}", of.command()));
        }
        assert_eq!(rates(&OptionOverride::defaults(Settable::PeerDevice, None).collect::<Vec<_>>()), [100, 100]);
    }

    #[test]
    fn invalid_override_is_refused_with_a_message() {
        let error = |of, name, value| check_override(of, name, value).unwrap_err().to_string();
        assert!(error(Settable::Net, "pingint", "5").contains("ping-int"));
        assert!(error(Settable::Net, "ping-int", "500").contains("500"));
        // Only `resize` changes the size, and a disk option is not a peer-device option.
        assert!(check_override(Settable::Disk, "size", "1G").is_err());
        assert!(check_override(Settable::PeerDevice, "on-io-error", "detach").is_err());
    }
}
