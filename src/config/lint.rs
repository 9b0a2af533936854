//! Finds settings that have no effect, are unsupported, or are valid but probably unintended.
//!
//! Single options are checked where they are written. `relations` checks combinations of options after inheritance. The
//! caller supplies the product's other limits in [`SupportedLimits`].

pub(super) mod copies;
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
pub struct SupportedLimits {
    /// The maximum number of peers per resource.
    pub peers_max: usize,
    /// Names of digests for `cram-hmac-alg`.
    pub macs: Vec<&'static str>,
    /// Names of digests for `csums-alg` and `data-integrity-alg`.
    pub digests: Vec<&'static str>,
}

/// Ignored options whose default does not describe shimai's behaviour. They are reported even when set to the default.
const DIFFERENT_DEFAULTS: &[(Section, &str)] = &[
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
    /// The configuration file that the finding is about.
    pub file: String,
    /// The line number of the finding.
    pub line: u32,
    /// The column of the finding in its line.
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
pub(super) fn document(
    document: &Document,
    remarks: &[Remark],
    only: Option<&str>,
    supported: &SupportedLimits,
) -> Vec<Lint> {
    let mut lints = Lints { findings: Vec::new(), supported };
    for requirement in &document.module_versions {
        lints.report(&requirement.place, format!("{} is not checked: there is no kernel module", requirement.value));
    }
    if let Some(global) = &document.global {
        lints.options(global);
    }
    if let Some(common) = &document.common {
        lints.sections(common);
    }
    let is_selected = |resource: &&ResourceConfig| only.is_none_or(|name| resource.name == name);
    for resource in document.resources.iter().filter(is_selected) {
        lints.resource(document, resource);
    }
    for remark in remarks.iter().filter(|remark| only.zip(remark.resource.as_deref()).is_none_or(|(a, b)| a == b)) {
        lints.report_once(&remark.place, remark.message.clone());
    }
    relations::document(document, only, &mut lints);
    lints.findings
}

struct Lints<'a> {
    findings: Vec<Lint>,
    supported: &'a SupportedLimits,
}

impl Lints<'_> {
    fn report(&mut self, place: &Place, message: String) {
        self.findings.push(Lint {
            file: place.file.to_string(),
            line: place.line,
            column: place.column,
            sentence: message,
        });
    }

    /// Like `report`, but skips duplicates, such as a setting that many resources inherit.
    fn report_once(&mut self, place: &Place, message: String) {
        let lint = Lint { file: place.file.to_string(), line: place.line, column: place.column, sentence: message };
        if !self.findings.contains(&lint) {
            self.findings.push(lint);
        }
    }

    fn option(&mut self, line: &OptionLine) {
        let name = line.spec.name;
        let section = line.spec.section;
        let value = line.value.as_str();
        let is_default = line.spec.default == Some(value) && !DIFFERENT_DEFAULTS.contains(&(section, name));
        match (section, name, value) {
            (Section::Handlers, ..) if !line.spec.effect => {
                self.report(&line.place, format!("handler {name} is not called yet"))
            }
            (Section::Handlers, _, command) if command.contains("invalidate-remote") => {
                self.report(&line.place, format!("BLIND-INVALIDATE: {}", foreign::INVALIDATE_WARNING));
            }
            // shimai never reports usage, so `no` is accurate.
            (Section::Global, "usage-count", "no") => {}
            (Section::Net, "cram-hmac-alg", _) => self.algorithm(line, &self.supported.macs),
            (Section::Net, "verify-alg", _) => self.verify_algorithm(line),
            (Section::Net, "csums-alg" | "data-integrity-alg", _) => self.algorithm(line, &self.supported.digests),
            _ if !line.spec.effect && !is_default => {
                self.report(&line.place, format!("{name} in section {} has no effect yet", section.keyword()));
            }
            _ => {}
        }
    }

    fn algorithm(&mut self, line: &OptionLine, known: &[&str]) {
        if !is_supported(&line.value, known) {
            let name = line.spec.name;
            let known = known.join(", ");
            self.report(
                &line.place,
                format!("{name} {} is not supported, so the resource stays down; supported are {known}", line.value),
            );
        }
    }

    /// Checks `verify-alg`. An unsupported algorithm prevents only verification: to connect, the nodes just need the
    /// same name.
    fn verify_algorithm(&mut self, line: &OptionLine) {
        let known = &self.supported.digests;
        if !is_supported(&line.value, known) {
            let message = format!(
                "verify-alg {} is not supported, so verify cannot start; supported are {}",
                line.value,
                known.join(", ")
            );
            self.report(&line.place, message);
        }
    }

    fn proxy(&mut self, proxy: &Proxy) {
        if let Some(place) = &proxy.plugin_place {
            self.report(place, "plugins of the proxy have no effect yet".to_owned());
        }
    }

    fn options(&mut self, options: &Options) {
        for (at, line) in options.0.iter().enumerate() {
            self.option(line);
            let later = options.0.iter().skip(at + 1).find(|later| later.spec.name == line.spec.name);
            if let Some(later) = later {
                self.report(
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
                self.report(
                    &host.place,
                    format!("resource {} is stacked on {lower}; stacking is not supported, so add the third host to {lower} with protocol A", resource.name),
                );
            }
            if host.proxy.is_some() {
                self.report(&host.place, format!("the proxy of host {} is not used", host.name()));
            }
            if let Some(address) = &host.address
                && matches!(address.value.family, Family::Sdp | Family::Ssocks)
            {
                self.report(&address.place, format!("addresses of family {} are not supported", address.value.family));
            }
        }
        for volume in resource.volumes.iter().chain(resource.hosts.iter().flat_map(|host| &host.volumes)) {
            self.options(&volume.disk_options);
            if volume.tiebreaker.is_some() {
                self.report(&volume.place, format!("tiebreaker of volume {} has no effect yet", volume.number));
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
                self.report(&end.place, "only the first path of a connection is used; this one is not".to_owned());
            }
        }
        for end in connection.paths.iter().flat_map(|path| &path.ends).filter(|end| end.proxy.is_some()) {
            self.report(&end.place, format!("the proxy of host {} is not used", end.host));
        }
    }

    /// Reports the problems that each host would have when it brings the resource up.
    fn peers(&mut self, document: &Document, resource: &ResourceConfig) {
        let hosts = resource.hosts.iter().filter(|host| !matches!(host.kind, HostKind::Stacked(_)));
        let mut is_multi_copy = false;
        for host in hosts {
            let name = match &host.kind {
                HostKind::On(names) => names.first().cloned().unwrap_or_default(),
                _ => host.name(),
            };
            match resolve::resource(document, &resource.name, &name, &[]) {
                Ok(resolved) if resolved.peers.len() > self.supported.peers_max => {
                    let count = resolved.peers.len();
                    let max = self.supported.peers_max;
                    let message = format!(
                        "host {name} of resource {} has {count} peers, so the resource stays down: the limit is {max}",
                        resource.name
                    );
                    self.report(&host.place, message);
                }
                Ok(resolved) if resolved.peers.is_empty() && resource.hosts.len() > 1 => {
                    let message = format!("host {name} of resource {} has no connection: it runs alone", resource.name);
                    self.report(&host.place, message);
                }
                Ok(resolved) => is_multi_copy |= resolved.is_multi_copy(),
                Err(error) if error.is_fault() => return self.report(&resource.place, error.to_string()),
                Err(_) => {}
            }
        }
        if is_multi_copy {
            copies::resource(document, resource, self);
        }
    }
}

/// Whether a digest option is unset or names a known algorithm, with or without the suffix of a kernel driver.
fn is_supported(name: &str, known: &[&str]) -> bool {
    name.is_empty() || known.contains(&name.split_once('-').map_or(name, |(algorithm, _)| algorithm))
}
