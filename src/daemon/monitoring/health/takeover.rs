//! Checks that this node has what a failover to it would need: privileges, programs, drivers, links and a writable store.
//! It also checks the programs of alerts.
//!
//! One check runs at a time, on a thread that may block, because a mount point or systemd can hang.

use std::cell::LazyCell;
use std::fs::File;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::address::parameters::VipParameters;
use shimai_cluster::agents::{AgentClass, AgentName, Native};
use shimai_cluster::report::health::{StandbyService, VolumeServices};
use shimai_cluster::status::Timestamp;
use shimai_io::files::ReadError;
use shimai_io::task::spawn_blocking;
use shimai_io::{clock, configured_programs};
use shimai_manager::address::{LinkFault, Links};
use shimai_manager::agents::FrontEnd;
use shimai_manager::panics::or_empty;
use shimai_model::finding::{Code, Finding};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use crate::devices::{self, FrontEndError};
use crate::host::membership;
use crate::monitoring;
use crate::storage::mount_points::is_inside_another_mount;
use crate::storage::node::Node;
use crate::storage::requirements::{self, Lack};

/// The limit for a check. It is below that of the member who asks.
const TIMEOUT: Duration = Duration::from_millis(1500);

/// How long the result for a front end is reused, because finding a missing driver runs `modprobe`.
const DRIVER_CACHE_TIME: Duration = Duration::from_secs(60);

/// What the check keeps between requests.
#[derive(Debug, Default)]
pub(super) struct Checker {
    services: VolumeServices,
    drivers: Vec<(FrontEnd, Instant, Result<bool, FrontEndError>)>,
}

pub(super) async fn warnings(node: &monitoring::node::Node) -> Vec<Finding> {
    let check = async {
        let mut checker = Arc::clone(&node.health.takeover).lock_owned().await;
        let node = Arc::<Node>::clone(node);
        spawn_blocking(move || or_empty(|| Some(checker.run(&node)))).await.ok()?
    };
    let found = timeout(TIMEOUT, check).await.ok().flatten();
    found.unwrap_or_else(|| {
        vec![super::unknown(node.name(), &"the check of its mount points and agents has not finished")]
    })
}

impl Checker {
    fn run(&mut self, node: &Node) -> Vec<Finding> {
        let Some(state) = node.try_manager().and_then(|manager| manager.current_state()) else { return Vec::new() };
        let own = node.name();
        let links = LazyCell::new(Links::read);
        let mut found = Vec::from_iter(read_only_store(node));
        found.extend(monitoring::alerts::findings::warnings(node, &state));
        let services = self.services.on_standby(&state, own, Timestamp(clock::time_of_day().as_secs()));
        let mut unread_links = None;
        for service in &services {
            let result = match service.agent.class {
                AgentClass::Native(Native::Volume) | AgentClass::Stonith => Ok(()),
                AgentClass::Native(Native::Vip) => {
                    let result = check_address(own, service, links.as_ref().ok());
                    unread_links = links.as_ref().err().filter(|_| result.is_ok());
                    result
                }
                AgentClass::Native(Native::Mount | Native::Disk) => self.check_mount(node, service, &services),
                _ => check_agent(node, &service.agent),
            };
            found.extend(result.err().map(|lack| warning(own, &service.id, &lack)));
        }
        found.extend(unread_links.map(|error| super::unknown(own, error)));
        found
    }

    fn check_mount(
        &mut self,
        node: &Node,
        StandbyService { agent, parameters, .. }: &StandbyService,
        all: &[StandbyService],
    ) -> Result<(), Lack> {
        check_agent(node, agent)?;
        if parameters.get("volume").is_none_or(String::is_empty) {
            return requirements::check_device(node.name(), Ok(false));
        }
        let front_end = parameters.get("front_end").and_then(|name| name.parse().ok()).unwrap_or_default();
        requirements::check_device(node.name(), self.would_use_fuse(node, front_end))?;
        let Some(directory) = parameters.get("directory") else { return Ok(()) };
        requirements::check_mount_point(node.name(), directory)?;
        if is_inside_another_mount(directory, all) {
            return Ok(());
        }
        requirements::check_room_for_mount_point(node.name(), directory)
    }

    fn would_use_fuse(&mut self, node: &Node, front_end: FrontEnd) -> Result<bool, FrontEndError> {
        self.drivers.retain(|(_, at, _)| at.elapsed() < DRIVER_CACHE_TIME);
        if let Some((.., known)) = self.drivers.iter().find(|(known, ..)| *known == front_end) {
            return *known;
        }
        let found = Handle::current().block_on(devices::would_use_fuse(node, front_end));
        self.drivers.push((front_end, Instant::now(), found));
        found
    }
}

/// Warns if the cluster log cannot be written. An idle cluster writes nothing, so its next write may be that of a failover.
fn read_only_store(node: &Node) -> Option<Finding> {
    let own = node.name();
    let dir = membership::directory(node);
    // After an error, ext4 may refuse writes although the mount table says `rw`.
    let error = File::options().write(true).open(dir.join("log")).err()?;
    if error.kind() != ErrorKind::ReadOnlyFilesystem {
        let error = ReadError::new(&dir.join("log"), error);
        // The manager writes a missing log again.
        return (error.source.kind() != ErrorKind::NotFound).then(|| super::unknown(own, &error));
    }
    Some(Code::StoreReadOnly.finding(
        own,
        format!("its cluster store {path} is on a read-only file system", path = dir.display()),
        "the member loses its vote at the next change, so a failover may find no majority",
        format!("dmesg    (on {own}; repair the file system, and reboot)"),
    ))
}

fn check_address(node: &str, service: &StandbyService, links: Option<&Links>) -> Result<(), Lack> {
    requirements::check_address_privileges(node)?;
    let known = links.zip(VipParameters::parse(&service.parameters).ok());
    Ok(known.map_or(Ok(()), |(links, parameters)| links.check(&parameters))?)
}

fn check_agent(node: &Node, agent: &AgentName) -> Result<(), Lack> {
    configured_programs::check().map_err(Lack::Permission)?;
    let lookup = node.try_manager().map(|manager| manager.lacks_agent(agent.clone()));
    if lookup.is_some_and(|it| Handle::current().block_on(it)) { Err(Lack::Agent(agent.clone())) } else { Ok(()) }
}

fn warning(node: &str, service: &str, lack: &Lack) -> Finding {
    let command = match lack {
        Lack::Root { .. } | Lack::AddressPrivileges { .. } => format!("shimai run-as-root    (on {node})"),
        Lack::Link(LinkFault::Foreign { .. }) => format!("shimai status    (after fixing that on {node})"),
        Lack::Link(_) | Lack::Network { .. } => format!("ip address    (on {node}; check the cable and the switch)"),
        _ => format!("shimai status    (after fixing that on {node})"),
    };
    let rule = "a node that takes a volume over must also start its services";
    Code::CannotTakeOver.finding(service, format!("{node} could not take it over: {lack}"), rule, command)
}
