//! Finds settings that have no effect, are unsupported, or are valid but probably unintended.
//!
//! Single options are checked where they are written. `relations` checks combinations of options after inheritance. The
//! caller supplies the product's other limits in [`Served`].

pub(super) mod foreign;
mod relations;

use super::error::Place;
use super::legacy::Remark;
use super::options::Section;
use super::resolve;
use super::syntax::{ConnectionConfig, Document, HostKind, OptionLine, Options, Proxy, ResourceConfig, Sections};
use super::value::Family;

/// The product's limits that a configuration can exceed.
#[derive(Clone, Debug, Default)]
pub struct Served {
    /// The maximum number of peers per resource.
    pub peers_max: usize,
    /// Names of digests for `cram-hmac-alg`.
    pub macs: Vec<&'static str>,
    /// Names of digests for `csums-alg` and `data-integrity-alg`.
    pub digests: Vec<&'static str>,
}

/// Ignored options whose default does not describe shimai's behaviour. They are reported even when set to the default.
const DEFAULTS_NOT_KEPT: &[(Section, &str)] = &[
    (Section::Options, "auto-promote"),
    (Section::Options, "auto-promote-timeout"),
    (Section::Options, "max-io-depth"),
    (Section::Options, "peer-ack-window"),
    (Section::Options, "peer-ack-delay"),
    (Section::Options, "twopc-timeout"),
    (Section::Options, "twopc-retry-timeout"),
    (Section::Net, "unplug-watermark"),
];

/// One lint finding, with its position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lint {
    /// The file.
    pub file: String,
    /// The line.
    pub line: u32,
    /// The column.
    pub column: u32,
    /// The message.
    pub sentence: String,
}

impl std::fmt::Display for Lint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}:{}: {}", self.file, self.line, self.column, self.sentence)
    }
}

/// Returns all findings for a document, or for the resource `only`, in the order of its sections.
pub(super) fn document(document: &Document, remarks: &[Remark], only: Option<&str>, served: &Served) -> Vec<Lint> {
    let mut lints = Lints { found: Vec::new(), served };
    for requirement in &document.module_versions {
        lints.say(&requirement.place, format!("{} is not checked: there is no kernel module", requirement.value));
    }
    if let Some(global) = &document.global {
        lints.options(global);
    }
    if let Some(common) = &document.common {
        lints.sections(common);
    }
    let is_meant = |resource: &&ResourceConfig| only.is_none_or(|name| resource.name == name);
    for resource in document.resources.iter().filter(is_meant) {
        lints.resource(document, resource);
    }
    for remark in remarks.iter().filter(|remark| only.zip(remark.resource.as_deref()).is_none_or(|(a, b)| a == b)) {
        lints.say_once(&remark.place, remark.sentence.clone());
    }
    relations::document(document, only, &mut lints);
    lints.found
}

struct Lints<'a> {
    found: Vec<Lint>,
    served: &'a Served,
}

impl Lints<'_> {
    fn say(&mut self, place: &Place, sentence: String) {
        self.found.push(Lint { file: place.file.to_string(), line: place.line, column: place.column, sentence });
    }

    /// Like `say`, but skips duplicates, such as a setting that many resources inherit.
    fn say_once(&mut self, place: &Place, sentence: String) {
        let lint = Lint { file: place.file.to_string(), line: place.line, column: place.column, sentence };
        if !self.found.contains(&lint) {
            self.found.push(lint);
        }
    }

    fn option(&mut self, line: &OptionLine) {
        let (name, section, value) = (line.spec.name, line.spec.section, line.value.as_str());
        let is_default = line.spec.default == Some(value) && !DEFAULTS_NOT_KEPT.contains(&(section, name));
        match (section, name, value) {
            (Section::Handlers, ..) if !line.spec.effect => {
                self.say(&line.place, format!("handler {name} is not called yet"))
            }
            (Section::Handlers, _, command) if command.contains("invalidate-remote") => {
                self.say(&line.place, format!("BLIND-INVALIDATE: {}", foreign::BLIND_INVALIDATE));
            }
            // shimai never reports usage, so `no` is accurate.
            (Section::Global, "usage-count", "no") => {}
            (Section::Net, "cram-hmac-alg", _) => self.algorithm(line, &self.served.macs),
            (Section::Net, "verify-alg", _) => self.verify_algorithm(line),
            (Section::Net, "csums-alg" | "data-integrity-alg", _) => self.algorithm(line, &self.served.digests),
            (Section::Options, "quorum", value) if value != "off" => {
                let instead = "use fencing resource-and-stonith and a fence-peer handler instead";
                self.say(
                    &line.place,
                    format!("quorum {value} is not supported, so the resource stays down; {instead}"),
                );
            }
            _ if !line.spec.effect && !is_default => {
                self.say(&line.place, format!("{name} in section {} has no effect yet", section.keyword()));
            }
            _ => {}
        }
    }

    fn algorithm(&mut self, line: &OptionLine, known: &[&str]) {
        if !is_served(&line.value, known) {
            let (name, known) = (line.spec.name, known.join(", "));
            self.say(
                &line.place,
                format!("{name} {} is not supported, so the resource stays down; supported are {known}", line.value),
            );
        }
    }

    /// Checks `verify-alg`. An unsupported algorithm prevents only verification: to connect, the nodes just need the
    /// same name.
    fn verify_algorithm(&mut self, line: &OptionLine) {
        let known = &self.served.digests;
        if !is_served(&line.value, known) {
            let sentence = format!(
                "verify-alg {} is not supported, so verify cannot start; supported are {}",
                line.value,
                known.join(", ")
            );
            self.say(&line.place, sentence);
        }
    }

    fn proxy(&mut self, proxy: &Proxy) {
        if let Some(place) = &proxy.plugin_place {
            self.say(place, "plugins of the proxy have no effect yet".to_owned());
        }
    }

    fn options(&mut self, options: &Options) {
        for (at, line) in options.0.iter().enumerate() {
            self.option(line);
            let later = options.0.iter().skip(at + 1).find(|later| later.spec.name == line.spec.name);
            if let Some(later) = later {
                self.say(
                    &line.place,
                    format!("{} is set again at {}; the last value applies", line.spec.name, later.place),
                );
            }
        }
    }

    fn sections(&mut self, sections: &Sections) {
        for section in Section::ALL {
            if let Some(options) = sections.of(*section) {
                self.options(options);
            }
        }
        self.proxy(&sections.proxy);
    }

    fn resource(&mut self, document: &Document, resource: &ResourceConfig) {
        self.sections(&resource.sections);
        if let Some((_, template)) = &resource.template {
            self.sections(template);
        }
        for host in &resource.hosts {
            self.options(&host.options);
            if let HostKind::Stacked(lower) = &host.kind {
                self.say(
                    &host.place,
                    format!("resource {} is stacked on {lower}; stacking is not supported", resource.name),
                );
            }
            if host.proxy.is_some() {
                self.say(&host.place, format!("the proxy of host {} is not used", host.name()));
            }
            if let Some(address) = &host.address
                && matches!(address.value.family, Family::Sdp | Family::Ssocks)
            {
                self.say(&address.place, format!("addresses of family {} are not supported", address.value.family));
            }
        }
        for volume in resource.volumes.iter().chain(resource.hosts.iter().flat_map(|host| &host.volumes)) {
            self.options(&volume.disk_options);
            if volume.tiebreaker.is_some() {
                self.say(&volume.place, format!("tiebreaker of volume {} has no effect yet", volume.number));
            }
        }
        resource.connections.iter().for_each(|connection| self.connection(connection));
        resource.meshes.iter().for_each(|mesh| self.options(&mesh.net));
        self.peers(document, resource);
    }

    fn connection(&mut self, connection: &ConnectionConfig) {
        self.options(&connection.net);
        self.options(&connection.disk);
        connection.volumes.iter().for_each(|(_, options)| self.options(options));
        for path in connection.paths.iter().skip(1) {
            if let Some(end) = path.ends.first() {
                self.say(&end.place, "only the first path of a connection is used; this one is not".to_owned());
            }
        }
        for end in connection.paths.iter().flat_map(|path| &path.ends).filter(|end| end.proxy.is_some()) {
            self.say(&end.place, format!("the proxy of host {} is not used", end.host));
        }
    }

    /// Reports the problems that each host would have when it brings the resource up.
    fn peers(&mut self, document: &Document, resource: &ResourceConfig) {
        let hosts = resource.hosts.iter().filter(|host| !matches!(host.kind, HostKind::Stacked(_)));
        for host in hosts {
            let name = match &host.kind {
                HostKind::On(names) => names.first().cloned().unwrap_or_default(),
                _ => host.name(),
            };
            match resolve::resource(document, &resource.name, &name, &[]) {
                Ok(resolved) if resolved.peers.len() > self.served.peers_max => {
                    let (count, max) = (resolved.peers.len(), self.served.peers_max);
                    let sentence = format!(
                        "host {name} of resource {} has {count} peers, so the resource stays down: the limit is {max}",
                        resource.name
                    );
                    self.say(&host.place, sentence);
                }
                Ok(resolved) if resolved.peers.is_empty() && resource.hosts.len() > 1 => {
                    let sentence =
                        format!("host {name} of resource {} has no connection: it runs alone", resource.name);
                    self.say(&host.place, sentence);
                }
                Err(error) if error.is_fault() => return self.say(&resource.place, error.to_string()),
                _ => {}
            }
        }
    }
}

/// Whether a digest option is unset or names a known algorithm, with or without the suffix of a kernel driver.
fn is_served(name: &str, known: &[&str]) -> bool {
    name.is_empty() || known.contains(&name.split_once('-').map_or(name, |(algorithm, _)| algorithm))
}
