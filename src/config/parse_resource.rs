//! Parses the body of a `resource` section.

use super::error::{ConfigError, ConfigErrorKind, Place};
use super::files::Files;
use super::parse::{self, Cursor, unknown};
use super::syntax::{HostKind, ResourceConfig, Sections};

const RESOURCE_KEYWORDS: [&str; 18] = [
    "protocol",
    "on",
    "floating",
    "stacked-on-top-of",
    "ignore-on",
    "connection",
    "connection-mesh",
    "volume",
    "device",
    "disk",
    "meta-disk",
    "net",
    "options",
    "startup",
    "handlers",
    "proxy",
    "syncer",
    "template-file",
];

impl Cursor {
    /// Parses a resource after the keyword `resource`.
    pub(super) fn resource(&mut self, files: &dyn Files, path: &str) -> Result<ResourceConfig, ConfigError> {
        let (name, place) = self.name("a resource name")?;
        if name.is_empty() || name.len() >= 128 || name.chars().any(char::is_control) {
            let rule = "a resource name has 1 to 127 bytes and no control characters";
            self.errors.push(ConfigError::new(&place, ConfigErrorKind::Rule(rule)));
        }
        let mut resource = ResourceConfig {
            name,
            place,
            sections: Sections::default(),
            template: None,
            volumes: Vec::new(),
            hosts: Vec::new(),
            connections: Vec::new(),
            meshes: Vec::new(),
        };
        let mut seen = Vec::new();
        self.sign('{')?;
        while !self.take('}') {
            if resource.hosts.len() >= 2 && self.ends_without_brace() {
                break;
            }
            let (word, place) = self.word("a section of the resource or '}'")?;
            self.resource_item(&mut resource, &mut seen, &word, place, (files, path))?;
        }
        resource.volumes.sort_by_key(|volume| volume.number);
        name_endpoints(&mut resource);
        complete_short_names(&mut resource);
        Ok(resource)
    }

    fn resource_item(
        &mut self,
        resource: &mut ResourceConfig,
        seen: &mut Vec<(String, Place)>,
        word: &str,
        place: Place,
        (files, path): (&dyn Files, &str),
    ) -> Result<(), ConfigError> {
        match word {
            "skip" => self.skip()?,
            "on" => resource.hosts.push(self.on(place)?),
            "floating" => resource.hosts.push(self.floating(place)?),
            "stacked-on-top-of" => resource.hosts.push(self.stacked(place)?),
            "ignore-on" => {
                self.word("a host name")?;
                self.sign(';')?;
            }
            "connection" => resource.connections.push(self.connection(place)?),
            "connection-mesh" => resource.meshes.push(self.mesh(place)?),
            "template-file" => {
                let (name, at) = self.word("a file name")?;
                self.sign(';')?;
                let name = parse::resolve_relative(path, &name);
                let sections = parse::template(files, &name, &at, self)?;
                // Store the canonical path, because a dump may be read from another directory.
                resource.template = Some((files.canonical(&name), Box::new(sections)));
            }
            _ if self.volume_item(&mut resource.volumes, word, &place)? => {}
            _ if self.section(word, &place, &mut resource.sections, seen)? => {}
            _ => {
                let section = format!("resource {:?}", resource.name);
                if let Some(error) = parse::misplaced_option_error(word, &section, &place) {
                    return Err(error);
                }
                return Err(unknown(&place, word, &section, RESOURCE_KEYWORDS.into_iter()));
            }
        }
        Ok(())
    }
}

/// Gives each connection end that is written as a bare `address` the name of the host with that address. An end that
/// matches no host keeps the address as its name, and `check` reports it.
fn name_endpoints(resource: &mut ResourceConfig) {
    let paths = resource.connections.iter_mut().flat_map(|connection| &mut connection.paths);
    for end in paths.flat_map(|path| &mut path.ends).filter(|end| end.host.is_empty()) {
        let Some(address) = &end.address else { continue };
        let owner = resource.hosts.iter().find(|host| host.address.as_ref().is_some_and(|own| own.value == *address));
        end.host = match owner.map(|host| &host.kind) {
            Some(HostKind::On(names)) => names.first().cloned().unwrap_or_default(),
            Some(HostKind::Stacked(lower)) => lower.clone(),
            Some(HostKind::Floating) | None => address.to_string(),
        };
    }
}

/// Replaces a host name without its domain, in a connection or a mesh, by the name in the `on` section. A name that
/// matches several hosts stays, and `check` reports it.
fn complete_short_names(resource: &mut ResourceConfig) {
    let ResourceConfig { hosts, connections, meshes, .. } = resource;
    let ends = connections.iter_mut().flat_map(|it| &mut it.paths).flat_map(|it| &mut it.ends).map(|it| &mut it.host);
    let meshed = meshes.iter_mut().flat_map(|mesh| &mut mesh.hosts).map(|host| &mut host.value);
    for name in ends.chain(meshed).filter(|name| !hosts.iter().any(|host| host.is_named(name))) {
        let prefix = format!("{name}.");
        let mut matches = hosts.iter().filter_map(|host| match &host.kind {
            HostKind::On(names) => names.iter().find(|full| full.starts_with(&prefix)),
            HostKind::Stacked(_) | HostKind::Floating => None,
        });
        if let (Some(full), None) = (matches.next(), matches.next()) {
            name.clone_from(full);
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Config, MemoryFiles};

    #[test]
    fn connection_names_a_host_without_its_domain_unless_that_is_ambiguous() {
        let load = |text: &str| Config::load("f", &MemoryFiles::single("f", text));
        for connection in ["connection-mesh { hosts a b.example.org; }", "connection { host a; host b.example.org; }"] {
            let text = format!(
                "resource data {{ device minor 0; disk /dev/vg/data; meta-disk internal; {connection}
                    on a.example.com {{ node-id 0; address 192.0.2.1:7789; }}
                    on b.example.org {{ node-id 1; address 192.0.2.2:7789; }} }}"
            );
            assert_eq!(load(&text).unwrap().resolve("data", "a.example.com").unwrap().peers.len(), 1);
            assert!(load(&text.replace("b.example", "a.example")).is_err());
        }
    }
}
