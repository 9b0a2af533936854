//! Prints a configuration as XML, byte for byte like `drbdadm dump-xml` of DRBD 9, because other tools parse it.
//!
//! Unlike the text dump, it includes derived values: every host lists all its volumes, and every pair of hosts has its
//! connection with both addresses. shimai never reads it back. It differs from `drbdadm` in two ways: the template
//! element is closed, so that the XML is well-formed, and shimai's own options are included.

use shimai_model::text::xml as escaped;

use super::check::volumes_of;
use super::options::{Section, Settable};
use super::resolve::is_own;
use super::syntax::{
    ConnectionConfig, Document, EndpointConfig, HostConfig, HostKind, HostProxy, MetaConfig, OptionLine, Options,
    PathConfig, Proxy, ResourceConfig, Sections, VolumeConfig,
};
use super::value::Address;

/// The options that `drbdadm` parses but omits from the XML.
const OMITTED_OPTIONS: [&str; 2] = ["become-primary-on", "stacked-timeouts"];
/// The global options that are printed, in this order, each with the attribute that holds its value.
const GLOBAL: [(&str, &str); 3] =
    [("disable-ip-verification", ""), ("minor-count", "count"), ("dialog-refresh", "refresh")];

/// Prints a whole document as XML.
pub(super) fn document(document: &Document, main_file: &str) -> String {
    let mut printer = XmlPrinter::new(document);
    printer.element("config", &[("file", main_file)], |printer| {
        printer.global(document.global.as_ref());
        if let Some(common) = &document.common {
            printer.element("common", &[], |printer| printer.sections(common));
        }
        for resource in &document.resources {
            printer.resource(resource, None);
        }
    });
    printer.text
}

/// Prints one resource as XML from the view of `node`, whose connections are labelled with the peer's name.
pub(super) fn resource(document: &Document, resource: &ResourceConfig, node: &str) -> String {
    let mut printer = XmlPrinter::new(document);
    printer.resource(resource, Some(node));
    printer.text
}

struct XmlPrinter<'a> {
    document: &'a Document,
    text: String,
    depth: usize,
}

/// A written or implied connection, ready for printing.
struct Connection {
    written: ConnectionConfig,
    /// The peer's name, if the connection belongs to the node for which the XML is printed.
    peer: Option<String>,
}

impl<'a> XmlPrinter<'a> {
    const fn new(document: &'a Document) -> Self {
        Self { document, text: String::new(), depth: 0 }
    }

    fn line(&mut self, text: &str) {
        self.text.push_str(&"    ".repeat(self.depth));
        self.text.push_str(text);
        self.text.push('\n');
    }

    fn element(&mut self, name: &str, attributes: &[(&str, &str)], body: impl FnOnce(&mut Self)) {
        self.line(&format!("<{}>", start_tag(name, attributes)));
        self.depth += 1;
        body(self);
        self.depth -= 1;
        self.line(&format!("</{name}>"));
    }

    fn empty(&mut self, name: &str, attributes: &[(&str, &str)]) {
        self.line(&format!("<{}/>", start_tag(name, attributes)));
    }

    fn global(&mut self, options: Option<&Options>) {
        let line = |name| options.and_then(|options| options.line(name));
        let written: Vec<_> = GLOBAL.iter().filter_map(|(name, key)| Some((*name, *key, line(name)?))).collect();
        if written.is_empty() {
            return;
        }
        self.element("global", &[], |printer| {
            for (name, key, line) in written {
                let attributes = [(key, line.value.as_str())];
                printer.empty(name, if key.is_empty() { &[] } else { &attributes });
            }
        });
    }

    fn option(&mut self, line: &OptionLine) {
        self.empty("option", &[("name", line.spec.name), ("value", &line.value)]);
    }

    fn section(&mut self, name: &str, options: &Options) {
        let mut kept: Vec<_> = options.0.iter().filter(|line| !OMITTED_OPTIONS.contains(&line.spec.name)).collect();
        // DRBD 9 prints the peer-device options after the disk options.
        let is_of_peer = |line: &&OptionLine| Settable::PeerDevice.specs().any(|spec| spec == line.spec);
        kept.sort_by_key(is_of_peer);
        if !kept.is_empty() {
            self.element("section", &[("name", name)], |printer| {
                kept.into_iter().for_each(|line| printer.option(line))
            });
        }
    }

    fn sections(&mut self, sections: &Sections) {
        for section in Section::ALL {
            match sections.of(*section) {
                Some(_) if *section == Section::Proxy => self.proxy("proxy", &sections.proxy),
                Some(options) => self.section(section.keyword(), options),
                None => {}
            }
        }
    }

    fn proxy(&mut self, name: &str, proxy: &Proxy) {
        if proxy.options.0.is_empty() && proxy.plugins.is_empty() {
            return;
        }
        self.element("section", &[("name", name)], |printer| {
            proxy.options.0.iter().for_each(|line| printer.option(line));
            if !proxy.plugins.is_empty() {
                printer.element("section", &[("name", "plugin")], |printer| {
                    proxy.plugins.iter().for_each(|plugin| printer.empty("option", &[("name", &plugin.join(" "))]));
                });
            }
        });
    }

    fn resource(&mut self, resource: &ResourceConfig, node: Option<&str>) {
        let place = format!("{}:{}", resource.place.file, resource.place.line);
        self.element("resource", &[("name", &resource.name), ("conf-file-line", &place)], |printer| {
            if let Some((file, _)) = &resource.template {
                printer.empty("template", &[("file", file)]);
            }
            resource.hosts.iter().for_each(|host| printer.host(resource, host));
            for connection in printer.connections(resource, node) {
                printer.connection(resource, &connection);
            }
            printer.sections(&resource.sections);
        });
    }

    /// Returns a host's names. A stacked host has those of the lower resource's hosts.
    fn names(&self, host: &HostConfig) -> Vec<String> {
        match &host.kind {
            HostKind::On(names) => names.clone(),
            HostKind::Floating => vec![host.name()],
            HostKind::Stacked(lower) => {
                let lower = self.document.resources.iter().find(|resource| resource.name == *lower);
                lower.into_iter().flat_map(|lower| &lower.hosts).flat_map(|host| self.names(host)).collect()
            }
        }
    }

    fn host(&mut self, resource: &ResourceConfig, host: &HostConfig) {
        let names = self.names(host).join(" ");
        let name = if host.kind == HostKind::Floating { ("floating", "1") } else { ("name", names.as_str()) };
        self.element("host", &[name], |printer| {
            printer.section("options", &host.options);
            for mut volume in volumes_of(resource, host) {
                // `drbdadm` omits the options of volumes that all hosts share.
                let own = host.volumes.iter().find(|own| own.number == volume.number);
                volume.disk_options = own.map(|own| own.disk_options.clone()).unwrap_or_default();
                printer.volume(&volume, &host.kind);
            }
            if let Some(address) = &host.address {
                printer.line(&address_element("address", &address.value));
            }
        });
    }

    fn volume(&mut self, volume: &VolumeConfig, host: &HostKind) {
        self.element("volume", &[("vnr", &volume.number.to_string())], |printer| {
            printer.section("disk", &volume.disk_options);
            if let Some(device) = &volume.device {
                let name = device.name.as_deref().unwrap_or_default();
                printer.line(&text_element("device", &[("minor", &device.minor.to_string())], name));
            }
            let is_stacked = matches!(host, HostKind::Stacked(_));
            if volume.disk.is_some() || is_stacked {
                // A stacked volume's disk is the lower device, which `drbdadm` does not name.
                let disk = volume.disk.as_ref().map_or("", |disk| disk.value.as_str());
                printer.line(&text_element("disk", &[], disk));
            }
            match volume.meta.as_ref().map(|meta| &meta.value) {
                None if is_stacked => printer.line(&text_element("meta-disk", &[], "internal")),
                None => {}
                Some(MetaConfig::Internal) => printer.line(&text_element("meta-disk", &[], "internal")),
                Some(MetaConfig::Device(path)) => printer.line(&text_element("meta-disk", &[], path)),
                Some(MetaConfig::Slot(path, slot)) => {
                    printer.line(&text_element("meta-disk", &[("index", &slot.to_string())], path));
                }
            }
        });
    }

    /// Returns the explicit connections, then those of meshes. If there are none, returns the implied connection of two
    /// hosts.
    fn connections(&self, resource: &ResourceConfig, node: Option<&str>) -> Vec<Connection> {
        let mut found = resource.connections.clone();
        for mesh in &resource.meshes {
            let names: Vec<&str> = mesh.hosts.iter().map(|host| host.value.as_str()).collect();
            for (at, one) in names.iter().enumerate() {
                for other in names.iter().skip(at + 1) {
                    let mut connection = implied_connection(resource, one, other);
                    // `drbdadm` reverses the order of these options.
                    connection.net.0.extend(mesh.net.0.iter().rev().cloned());
                    connection.disk.0.extend(mesh.disk.0.iter().rev().cloned());
                    connection.volumes.clone_from(&mesh.volumes);
                    found.push(connection);
                }
            }
        }
        if let ([one, other], true) = (&resource.hosts[..], found.is_empty()) {
            found.push(implied_connection(resource, &self.end_name(one), &self.end_name(other)));
        }
        let mine = node.and_then(|node| resource.hosts.iter().find(|host| is_own(host, node)));
        let peer = |connection: &ConnectionConfig| {
            let ends = &connection.paths.first()?.ends;
            let is_mine = |end: &EndpointConfig| mine.is_some_and(|mine| self.is_at(end, mine));
            let other = ends.iter().find(|end| !is_mine(end)).filter(|_| ends.iter().any(is_mine))?;
            let host = resource.hosts.iter().find(|host| self.is_at(other, host))?;
            Some(self.names(host).join("_"))
        };
        found.into_iter().map(|written| Connection { peer: peer(&written), written }).collect()
    }

    /// Returns a host's name in an implied connection.
    fn end_name(&self, host: &HostConfig) -> String {
        match host.kind {
            HostKind::On(_) => self.names(host).swap_remove(0),
            HostKind::Stacked(_) => self.names(host).join("_"),
            HostKind::Floating => host.name().trim_start_matches("ipv4 ").to_owned(),
        }
    }

    fn is_at(&self, end: &EndpointConfig, host: &HostConfig) -> bool {
        host.is_named(&end.host) || self.end_name(host) == end.host
    }

    fn connection(&mut self, resource: &ResourceConfig, connection: &Connection) {
        let Connection { written, peer } = connection;
        self.element("connection", &[], |printer| {
            for path in &written.paths {
                if path.implicit {
                    path.ends.iter().for_each(|end| printer.end(resource, end));
                } else {
                    printer.element("path", &[], |printer| path.ends.iter().for_each(|end| printer.end(resource, end)));
                }
            }
            match peer {
                None => printer.section("net", &written.net),
                Some(peer) => printer.element("section", &[("name", "net")], |printer| {
                    printer.empty("option", &[("name", "_name"), ("value", peer)]);
                    written.net.0.iter().for_each(|line| printer.option(line));
                }),
            }
            printer.section("disk", &written.disk);
            for (number, options) in &written.volumes {
                let number = number.to_string();
                printer.element("volume", &[("vnr", &number)], |printer| printer.section("disk", options));
            }
        });
    }

    fn end(&mut self, resource: &ResourceConfig, end: &EndpointConfig) {
        let host = resource.hosts.iter().find(|host| self.is_at(end, host));
        let inherited = || host.and_then(|host| Some(host.address.as_ref()?.value.clone()));
        let address = host.and_then(|host| end.own_address(host)).or_else(inherited);
        let address = address.map(|address| address_element("address", &address)).unwrap_or_default();
        let name = [("name", end.host.as_str())];
        match end.proxy.as_ref().or_else(|| host?.proxy.as_ref()) {
            None => self.line(&format!("<{}>{address}</host>", start_tag("host", &name))),
            Some(proxy) => self.element("host", &name, |printer| {
                printer.line(&address);
                printer.host_proxy(proxy);
            }),
        }
    }

    fn host_proxy(&mut self, proxy: &HostProxy) {
        self.element("proxy", &[("hostname", &proxy.hosts.join(" "))], |printer| {
            for (name, address) in [("inside", &proxy.inside), ("outside", &proxy.outside)] {
                if let Some(address) = address {
                    printer.line(&address_element(name, address));
                }
            }
            printer.proxy("options", &proxy.options);
        });
    }
}

/// Builds an implied connection between two hosts, without options.
fn implied_connection(resource: &ResourceConfig, one: &str, other: &str) -> ConnectionConfig {
    let end = |host: &str| EndpointConfig {
        host: host.to_owned(),
        place: resource.place.clone(),
        address: None,
        port: None,
        proxy: None,
    };
    ConnectionConfig {
        place: resource.place.clone(),
        paths: vec![PathConfig { implicit: true, ends: vec![end(one), end(other)] }],
        net: Options::default(),
        disk: Options::default(),
        volumes: Vec::new(),
    }
}

fn start_tag(name: &str, attributes: &[(&str, &str)]) -> String {
    let attributes = attributes.iter().map(|(key, value)| format!(" {key}=\"{}\"", escaped(value)));
    format!("{name}{}", attributes.collect::<String>())
}

fn text_element(name: &str, attributes: &[(&str, &str)], text: &str) -> String {
    format!("<{}>{}</{name}>", start_tag(name, attributes), escaped(text))
}

fn address_element(name: &str, address: &Address) -> String {
    let port = address.port.to_string();
    text_element(name, &[("family", &address.family.to_string()), ("port", &port)], &address.host)
}
