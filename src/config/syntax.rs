//! The syntax tree of a configuration, with source positions and before inheritance.

use super::error::Place;
use super::options::{OptionSpec, Section};
use super::value::Address;

/// An option as it was written.
#[derive(Clone, Debug)]
pub struct OptionLine {
    /// The option's definition in the table.
    pub spec: &'static OptionSpec,
    /// The option's value without quotes; `yes` and `no` for booleans, empty for flags.
    pub value: String,
    /// The option's position in the file.
    pub place: Place,
}

/// The option lines of one section, in file order.
#[derive(Clone, Debug, Default)]
pub struct Options(pub Vec<OptionLine>);

impl Options {
    /// Returns the effective line for `name`, which is the last one.
    #[must_use]
    pub fn line(&self, name: &str) -> Option<&OptionLine> {
        self.0.iter().rev().find(|line| line.spec.name == name)
    }
}

/// The sections that both `common` and a resource have.
#[derive(Clone, Debug, Default)]
pub struct Sections {
    /// The contents of the `options { }` section.
    pub options: Options,
    /// The contents of the `net { }` section.
    pub net: Options,
    /// The contents of the `disk { }` section.
    pub disk: Options,
    /// The contents of the `startup { }` section.
    pub startup: Options,
    /// The contents of the `proxy { }` section.
    pub proxy: Proxy,
    /// The contents of the `handlers { }` section.
    pub handlers: Options,
}

impl Sections {
    /// Returns the options of `section`, or `None` for `global`, which `Document` holds.
    pub(super) fn of(&self, section: Section) -> Option<&Options> {
        match section {
            Section::Global => None,
            Section::Options => Some(&self.options),
            Section::Net => Some(&self.net),
            Section::Disk => Some(&self.disk),
            Section::Startup => Some(&self.startup),
            Section::Proxy => Some(&self.proxy.options),
            Section::Handlers => Some(&self.handlers),
        }
    }
}

/// A parsed `proxy { options; plugin { … } }` section.
#[derive(Clone, Debug, Default)]
pub struct Proxy {
    /// The proxy's options.
    pub options: Options,
    /// The words of each line in the `plugin` block.
    pub plugins: Vec<Vec<String>>,
    /// The position of the first `plugin` block.
    pub plugin_place: Option<Place>,
}

/// A resource as it was written.
#[derive(Clone, Debug)]
pub struct ResourceConfig {
    /// The resource's name.
    pub name: String,
    /// The position of the resource's name.
    pub place: Place,
    /// The resource's option sections, such as `net` and `disk`.
    pub sections: Sections,
    /// The path and contents of the `template-file`, which supplies defaults.
    pub template: Option<(String, Box<Sections>)>,
    /// Volumes that all hosts share.
    pub volumes: Vec<VolumeConfig>,
    /// The resource's host sections.
    pub hosts: Vec<HostConfig>,
    /// The resource's `connection` sections.
    pub connections: Vec<ConnectionConfig>,
    /// The resource's `connection-mesh` sections.
    pub meshes: Vec<MeshConfig>,
}

/// A volume, on a host or shared.
#[derive(Clone, Debug)]
pub struct VolumeConfig {
    /// The volume number.
    pub number: u16,
    /// Written without a `volume` block.
    pub implicit: bool,
    /// The volume's position in the file.
    pub place: Place,
    /// The volume's `device` statement.
    pub device: Option<DeviceConfig>,
    /// The backing device, or `none`.
    pub disk: Option<Located<String>>,
    /// Where the volume's metadata is stored.
    pub meta: Option<Located<MetaConfig>>,
    /// `disk { }` within the volume.
    pub disk_options: Options,
    /// The volume's `tiebreaker` setting, if it has one.
    pub tiebreaker: Option<bool>,
}

impl VolumeConfig {
    pub(super) fn new(number: u16, implicit: bool, place: Place) -> Self {
        let disk_options = Options::default();
        Self { number, implicit, place, device: None, disk: None, meta: None, disk_options, tiebreaker: None }
    }
}

/// A value with its position in a file.
#[derive(Clone, Debug)]
pub struct Located<T> {
    /// The value that was parsed from the configuration.
    pub value: T,
    /// The value's position in the configuration file.
    pub place: Place,
}

/// A parsed `device NAME minor N;` statement.
#[derive(Clone, Debug)]
pub struct DeviceConfig {
    /// The device's name as the configuration writes it, with `/dev/`.
    pub name: Option<String>,
    /// The device's minor number, given explicitly or taken from its name.
    pub minor: u32,
    /// The position of the `device` statement.
    pub place: Place,
}

/// A parsed `meta-disk` or `flexible-meta-disk` statement: where a volume's metadata is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MetaConfig {
    /// `internal`: the metadata is on the backing device.
    Internal,
    /// A separate metadata device.
    Device(String),
    /// An indexed slot on a metadata device.
    Slot(String, u8),
}

/// Which machines a host section is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HostKind {
    /// An `on NAME…` section, for the hosts with these names.
    On(Vec<String>),
    /// A `floating ADDRESS` section, for the host that has this address.
    Floating,
    /// A `stacked-on-top-of RESOURCE` section, with the name of the lower resource.
    Stacked(String),
}

/// A host section.
#[derive(Clone, Debug)]
pub struct HostConfig {
    /// The machines that the section applies to.
    pub kind: HostKind,
    /// The section's position in the file.
    pub place: Place,
    /// The host's replication address, from its `address` statement.
    pub address: Option<Located<Address>>,
    /// The host's DRBD node id, from its `node-id` statement.
    pub node_id: Option<Located<u8>>,
    /// The volumes defined in this host section.
    pub volumes: Vec<VolumeConfig>,
    /// `options { }` for this node alone.
    pub options: Options,
    /// The host's `proxy on … { }` section.
    pub proxy: Option<HostProxy>,
}

impl HostConfig {
    /// Returns the host's name for messages.
    #[must_use]
    pub fn name(&self) -> String {
        match &self.kind {
            HostKind::On(names) => names.join(" "),
            HostKind::Stacked(lower) => lower.clone(),
            HostKind::Floating => self.address.as_ref().map(|address| address.value.to_string()).unwrap_or_default(),
        }
    }

    /// True if `name` in a `connection` or `connection-mesh` refers to this host.
    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        match &self.kind {
            HostKind::On(names) => names.iter().any(|own| own == name),
            HostKind::Stacked(lower) => lower == name,
            HostKind::Floating => self.address.as_ref().is_some_and(|address| {
                let address = &address.value;
                name == address.to_string()
                    || name == format!("{}:{}", address.host, address.port)
                    || name == format!("{}:[{}]:{}", address.family, address.host, address.port)
                    || name == format!("{}:{}:{}", address.family, address.host, address.port)
            }),
        }
    }
}

/// A parsed `proxy on HOST… { inside A; outside A; }` section.
#[derive(Clone, Debug)]
pub struct HostProxy {
    /// The hosts on which the proxy runs.
    pub hosts: Vec<String>,
    /// The proxy's address toward the local host.
    pub inside: Option<Address>,
    /// The proxy's address toward the peer.
    pub outside: Option<Address>,
    /// The options of this host's proxy.
    pub options: Proxy,
}

/// One end of a connection or path.
#[derive(Clone, Debug)]
pub struct EndpointConfig {
    /// The name of the host at this end of the connection.
    pub host: String,
    /// The endpoint's position in the file.
    pub place: Place,
    /// An address other than the host's.
    pub address: Option<Address>,
    /// A port other than the host's.
    pub port: Option<u16>,
    /// The proxy that this endpoint connects through (`via proxy`).
    pub proxy: Option<HostProxy>,
}

impl EndpointConfig {
    /// Returns the endpoint's explicit address, or the host's address with the endpoint's port. Returns `None` if the
    /// endpoint sets neither.
    #[must_use]
    pub fn own_address(&self, host: &HostConfig) -> Option<Address> {
        let port_alone = self.port.and(host.address.as_ref()).map(|address| address.value.clone());
        let mut address = self.address.clone().or(port_alone)?;
        address.port = self.port.unwrap_or(address.port);
        Some(address)
    }
}

/// A `connection` section.
#[derive(Clone, Debug)]
pub struct ConnectionConfig {
    /// The section's position in the file.
    pub place: Place,
    /// The connection's network paths; each has two ends. The first may stand without a `path` block.
    pub paths: Vec<PathConfig>,
    /// The contents of the `net { }` section.
    pub net: Options,
    /// The contents of the `disk { }` section.
    pub disk: Options,
    /// The `disk` options of each `volume N { disk { } }` section, with the volume number.
    pub volumes: Vec<(u16, Options)>,
}

/// A path of a connection.
#[derive(Clone, Debug)]
pub struct PathConfig {
    /// Written without a `path` block.
    pub implicit: bool,
    /// The endpoints of the network path.
    pub ends: Vec<EndpointConfig>,
}

/// A parsed `connection-mesh` section, which connects every pair of its hosts.
#[derive(Clone, Debug)]
pub struct MeshConfig {
    /// The section's position in the file.
    pub place: Place,
    /// The names of the hosts in the mesh.
    pub hosts: Vec<Located<String>>,
    /// The contents of the `net { }` section.
    pub net: Options,
    /// The contents of the `disk { }` section.
    pub disk: Options,
    /// The `disk` options of each `volume N { disk { } }` section, with the volume number.
    pub volumes: Vec<(u16, Options)>,
}

/// The syntax tree of a whole configuration, including all included files.
#[derive(Clone, Debug, Default)]
pub struct Document {
    /// The contents of the `global { }` section.
    pub global: Option<Options>,
    /// The contents of the `common { }` section.
    pub common: Option<Sections>,
    /// The `require-drbd-module-version-…` statements, with their positions.
    pub module_versions: Vec<Located<String>>,
    /// Resources in the order of the files.
    pub resources: Vec<ResourceConfig>,
}
