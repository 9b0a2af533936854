//! `drbdadm sh-…`: configuration queries for scripts, which print one value per line.

use std::io::{ErrorKind, Write};

use shimai_config::{MetaDisk, ResolveError, Resource, Volume};

use super::ToolError;
use super::wait::WaitTimeouts;
use crate::arguments::{Common, Target};
use crate::{configuration, target_forms};

/// Exit code: an unknown resource, wrong usage.
const EXIT_USAGE: u8 = 1;
/// Exit code: the configuration is invalid.
const EXIT_CONFIGURATION: u8 = 10;
/// Exit code: the command could not be executed.
const EXIT_EXECUTION: u8 = 20;

/// A `drbdadm sh-…` query.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Query {
    /// `sh-nop` only checks that the configuration can be read.
    Nothing,
    /// The names of all resources of this node, one per line.
    Resources,
    /// Print the resource's name.
    Resource,
    /// Print the name of the replicated device.
    Device,
    /// The replicated device's minor number.
    Minor,
    /// Print the path of the backing device.
    LowerDevice,
    /// The device that the metadata is on.
    MetaDevice,
    /// The metadata's position on its device: `internal`, `flexible` or a slot index.
    MetaIndex,
    /// Print this node's address.
    Address,
    /// Print the device's names for udev.
    Udev,
    /// The parameters that the kernel module would be loaded with.
    ModuleParameters,
    /// The resource below a stacked one.
    LowerResource,
}

impl Query {
    pub(super) const ALL: [Self; 12] = [
        Self::Nothing,
        Self::Resources,
        Self::Resource,
        Self::Device,
        Self::Minor,
        Self::LowerDevice,
        Self::MetaDevice,
        Self::MetaIndex,
        Self::Address,
        Self::Udev,
        Self::ModuleParameters,
        Self::LowerResource,
    ];

    /// Returns the query with this command name.
    pub(super) fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|query| query.name() == name)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Nothing => "sh-nop",
            Self::Resources => "sh-resources",
            Self::Resource => "sh-resource",
            Self::Device => "sh-dev",
            Self::Minor => "sh-minor",
            Self::LowerDevice => "sh-ll-dev",
            Self::MetaDevice => "sh-md-dev",
            Self::MetaIndex => "sh-md-idx",
            Self::Address => "sh-ip",
            Self::Udev => "sh-udev",
            Self::ModuleParameters => "sh-mod-parms",
            Self::LowerResource => "sh-lr-of",
        }
    }

    /// True if the query requires a resource argument.
    pub(super) const fn needs_target(self) -> bool {
        !matches!(self, Self::Nothing | Self::Resources | Self::ModuleParameters)
    }

    /// Returns the query's output lines for one volume.
    fn of_volume(self, resource: &Resource, volume: &Volume) -> Result<Vec<String>, ToolError> {
        let device = volume.device_name.clone().unwrap_or_else(|| format!("drbd{}", volume.minor));
        let name = &resource.name;
        let disk = volume.disk.as_deref();
        let needs_disk = || {
            let message =
                format!("The {} command requires a local disk, but the configuration gives none.", self.name());
            ToolError { message, exit: EXIT_CONFIGURATION }
        };
        Ok(match self {
            Self::Nothing | Self::Resources | Self::ModuleParameters | Self::Resource => vec![name.clone()],
            Self::LowerResource => {
                return Err(usage_error("sh-lr-of is for stacked resources, which are not supported".into()));
            }
            Self::Device => vec![format!("/dev/{device}")],
            Self::Minor => vec![volume.minor.to_string()],
            Self::LowerDevice => vec![disk.unwrap_or("none").to_owned()],
            Self::MetaDevice => {
                let disk = disk.ok_or_else(needs_disk)?;
                match &volume.meta {
                    MetaDisk::Internal => vec![disk.to_owned()],
                    MetaDisk::Flexible(path) | MetaDisk::Indexed(path, _) => vec![path.clone()],
                }
            }
            Self::MetaIndex => {
                disk.ok_or_else(needs_disk)?;
                match &volume.meta {
                    MetaDisk::Internal => vec!["internal".into()],
                    MetaDisk::Flexible(_) => vec!["flexible".into()],
                    MetaDisk::Indexed(_, index) => vec![index.to_string()],
                }
            }
            // One address per path.
            Self::Address => resource
                .peers
                .iter()
                .flat_map(|peer| [&peer.my_address].into_iter().chain(peer.more_paths.iter().map(|(ours, _)| ours)))
                .map(|address| address.host.clone())
                .collect(),
            Self::Udev => {
                let is_only = matches!(&resource.volumes[..], [only] if only.number.0 == 0);
                let number = if is_only { String::new() } else { format!("/{}", volume.number) };
                let by_name = format!("drbd/by-res/{name}{number}");
                let disk = disk.unwrap_or("none");
                let disk = disk.strip_prefix("/dev/").unwrap_or(disk);
                vec![
                    format!("DEVICE={device}"),
                    format!("SYMLINK={by_name}"),
                    format!("SYMLINK_BY_RES={by_name}"),
                    format!("SYMLINK_BY_DISK=drbd/by-disk/{disk}"),
                ]
            }
        })
    }
}

/// Prints the query's result for each target, and returns the exit code.
pub(super) fn run_query(common: &Common, query: Query, targets: &[String]) -> Result<u8, ToolError> {
    let everything = Target { resource: None, volume: None };
    if !query.needs_target() {
        if !targets.is_empty() {
            remark!("This command will ignore resource names!");
        }
        // The targets are ignored, but must still exist.
        for argument in targets {
            let target = parse_target(common, argument)?;
            for_each_resource(common, &target, |resource| match (target.volume, &resource.volumes[..]) {
                (None, _) => Ok(()),
                (Some(number), [only]) if only.number.0 == number => Ok(()),
                (Some(_), _) => Err(usage_error(format!(
                    "{} operates on whole resources, but you specified a specific volume!",
                    query.name()
                ))),
            })?;
        }
        let mut lines = Vec::new();
        let exit = for_each_resource(common, &everything, |resource| {
            lines.push(resource.name.clone());
            Ok(())
        })?;
        match query {
            Query::Resources => print(&lines)?,
            Query::ModuleParameters => print(&[format!("minor_count={}", minor_count(common)?)])?,
            _ => {}
        }
        return Ok(exit);
    }
    let mut highest = 0;
    for argument in targets {
        let target = parse_target(common, argument)?;
        if query == Query::Udev && target.volume.is_none() && target.resource.is_none() {
            return Err(usage_error("volume not specified".into()));
        }
        highest = highest
            .max(for_each_resource(common, &target, |resource| print_query_result(query, resource, target.volume))?);
    }
    Ok(highest)
}

pub(super) fn parse_target(common: &Common, argument: &str) -> Result<Target, ToolError> {
    target_forms::resolve_target(common, argument.parse().map_err(usage_error)?, false)
        .map_err(execution_error)?
        .map_err(already_reported)
}

/// Prints the query's result for a resource, or for its volume `number`.
fn print_query_result(query: Query, resource: &Resource, number: Option<u16>) -> Result<(), ToolError> {
    let name = &resource.name;
    let is_selected = |volume: &&Volume| number.is_none_or(|number| number == volume.number.0);
    let volumes: Vec<&Volume> = resource.volumes.iter().filter(is_selected).collect();
    match (number, query) {
        (Some(number), _) if volumes.is_empty() => {
            Err(usage_error(format!("Resource '{name}' has no volume {number}")))
        }
        (_, Query::Resource) => print(std::slice::from_ref(name)),
        (None, Query::Udev) if volumes.len() != 1 => Err(usage_error(format!(
            "sh-udev needs one volume: try sh-udev minor-<minor_number> or sh-udev {name}/<vnr>"
        ))),
        // Print the results of earlier volumes even if a later one fails.
        _ => volumes.into_iter().try_for_each(|volume| print(&query.of_volume(resource, volume)?)),
    }
}

/// Runs `act` on each target resource. Returns the exit code caused by resources that could not be resolved.
fn for_each_resource(
    common: &Common,
    target: &Target,
    mut act: impl FnMut(&Resource) -> Result<(), ToolError>,
) -> Result<u8, ToolError> {
    let node = configuration::node(common).map_err(execution_error)?;
    let config = configuration::load(common).map_err(already_reported)?;
    if let Some(name) = &target.resource {
        return match config.resolve(name, &node) {
            Ok(resource) => act(&resource).map(|()| 0),
            Err(ResolveError::UnknownResource { .. } | ResolveError::NotForThisNode { .. }) => {
                Err(usage_error(format!("'{name}' not defined in your config (for this host).")))
            }
            Err(error) => Err(ToolError { message: error.to_string(), exit: EXIT_CONFIGURATION }),
        };
    }
    let selected = configuration::resources(common, target).map_err(execution_error)?.map_err(already_reported)?;
    selected.resources.iter().try_for_each(act)?;
    Ok(selected.exit)
}

/// Returns the `minor_count` parameter that the kernel module would get.
fn minor_count(common: &Common) -> Result<u32, ToolError> {
    const DEFAULT: u32 = 32;
    let config = configuration::load(common).map_err(already_reported)?;
    let line = config.document().global.as_ref().and_then(|global| global.line("minor-count").cloned());
    Ok(line.and_then(|line| line.value.parse().ok()).unwrap_or(DEFAULT))
}

/// Expands `targets` to single resources or volumes, each with its configured wait timeouts.
pub(super) fn wait_timeouts(common: &Common, targets: &[String]) -> Result<Vec<(Target, WaitTimeouts)>, ToolError> {
    let mut found = Vec::new();
    for argument in targets {
        let target = parse_target(common, argument)?;
        for_each_resource(common, &target, |resource| {
            let selected = Target { resource: Some(resource.name.clone()), volume: target.volume };
            found.push((selected, WaitTimeouts::from(&resource.startup)));
            Ok(())
        })?;
    }
    Ok(found)
}

/// Checks that the resource has a peer with this node ID.
pub(super) fn check_peer(common: &Common, name: &str, peer: u8) -> Result<(), ToolError> {
    let target = Target { resource: Some(name.into()), volume: None };
    for_each_resource(common, &target, |resource| {
        let known: Vec<String> = resource.peers.iter().map(|peer| peer.node_id.to_string()).collect();
        if known.contains(&peer.to_string()) {
            return Ok(());
        }
        let message = format!("{name} has no peer with node id {peer}; it has {}", known.join(", "));
        Err(ToolError { message, exit: EXIT_CONFIGURATION })
    })
    .map(|_| ())
}

fn usage_error(message: String) -> ToolError {
    ToolError { message, exit: EXIT_USAGE }
}

fn execution_error(error: anyhow::Error) -> ToolError {
    ToolError { message: format!("{error:#}"), exit: EXIT_EXECUTION }
}

/// Builds the error for a failure whose message has already been printed.
fn already_reported(exit: u8) -> ToolError {
    ToolError { message: String::new(), exit }
}

/// Prints `lines`, ignoring a closed pipe.
fn print(lines: &[String]) -> Result<(), ToolError> {
    let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
    match std::io::stdout().write_all(crate::administer::escaped_on_terminal(&text).as_bytes()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(ToolError { message: format!("cannot write: {error}"), exit: EXIT_EXECUTION })
        }
        _ => Ok(()),
    }
}
