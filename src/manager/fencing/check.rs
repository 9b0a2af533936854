//! Checks fencing without fencing a node: devices respond, they know their nodes, and their secrets exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use super::agents::{AgentError, FenceAgents};
use super::pill::PillDisk;
use shimai_cluster::fencing::built_in::POISON_PILL;
use shimai_cluster::fencing::call::{FenceCall, FenceResult, PowerState};
use shimai_cluster::fencing::device::{FenceDevice, FenceVerb};
use shimai_cluster::fencing::hosts::{HostCheck, PlugList};
use shimai_cluster::fencing::machine::Fencer;
use shimai_cluster::fencing::parameters::secret_file;
use shimai_model::shell;

/// The default timeout for a device action.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(20);

/// One result of the fencing check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FencingFinding {
    /// The device or node that was checked.
    pub subject: String,
    /// Whether the check passed.
    pub is_good: bool,
    /// A description of the result.
    pub words: String,
}

impl fmt::Display for FencingFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}{}", self.subject, if self.is_good { "" } else { "PROBLEM: " }, self.words)
    }
}

/// Checks every device and every node. Devices are queried one at a time, because many allow only one session.
pub(super) async fn check(
    agents: &FenceAgents,
    fencing: &Fencer,
    nodes: &BTreeMap<String, BTreeMap<String, String>>,
) -> Vec<FencingFinding> {
    let mut findings = Vec::new();
    // The nodes that each device has recognized.
    let mut known: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for device in fencing.devices() {
        let mut add_finding =
            |is_good, message| findings.push(FencingFinding { subject: device.name.clone(), is_good, words: message });
        device
            .faults()
            .into_iter()
            .chain(device.advice())
            .chain(check_secrets(device))
            .for_each(|fault| add_finding(false, fault));
        if device.metadata.is_none() || device.lacks_unfencing() {
            continue;
        }
        let result = run_action(agents, device, (FenceVerb::Monitor, DEFAULT_TIMEOUT), None, None).await;
        if !result.is_success() {
            add_finding(false, format!("the device does not respond: {result}"));
            continue;
        }
        add_finding(true, "the device responds".into());
        let listing = match device.offers(FenceVerb::List) {
            true => match run_action(agents, device, (FenceVerb::List, DEFAULT_TIMEOUT), None, None).await {
                FenceResult::Ended { code: 0, output, .. } => Some(PlugList::read(&output)),
                _ => None,
            },
            false => None,
        };
        for node in nodes.keys() {
            let matches = match device.host_check() {
                HostCheck::StaticList => device.hosts.names(node),
                HostCheck::DynamicList => listing.as_ref().is_some_and(|listing| device.hosts.is_listed(node, listing)),
                HostCheck::Status | HostCheck::None => true,
            };
            if !matches {
                continue;
            }
            if let Some(error) = agents.watchdog_error(device, node) {
                add_finding(false, error.to_string());
                continue;
            }
            if !device.offers(FenceVerb::Status) {
                add_finding(true, format!("the device cannot report whether {node} is on"));
                known.entry(&device.name).or_default().insert(node);
                continue;
            }
            let result =
                run_action(agents, device, (FenceVerb::Status, DEFAULT_TIMEOUT), Some(node), listing.as_ref()).await;
            match result.power() {
                Some(power) => {
                    let power_state = if power == PowerState::On { "on" } else { "off" };
                    add_finding(true, format!("{node} is {power_state}"));
                    known.entry(&device.name).or_default().insert(node);
                }
                // With `pcmk_host_check=status`, a device need not know every node.
                None if device.host_check() == HostCheck::Status => {}
                None => add_finding(false, format!("the device does not recognize {node}: {result}")),
            }
        }
    }
    for (node, attributes) in nodes {
        findings.push(check_node(fencing, node, attributes, &known));
    }
    findings
}

/// Why a fence device does not work.
#[derive(Debug, thiserror::Error)]
pub(super) enum MonitorError {
    #[error(transparent)]
    Agent(#[from] AgentError),
    #[error("{}", .0.join("; "))]
    Misconfigured(Vec<String>),
    #[error("the device does not respond: {result}")]
    NoResponse { result: FenceResult },
}

/// Checks that one device responds. Configuration advice is left to [`check`].
pub(super) async fn monitor(
    agents: &FenceAgents,
    mut device: FenceDevice,
    limit: Duration,
) -> Result<(), MonitorError> {
    device.metadata = Some(agents.describe(&device.agent).await?);
    if device.lacks_unfencing() {
        return Err(MonitorError::Misconfigured(device.faults()));
    }
    if !device.offers(FenceVerb::Monitor) {
        return Ok(());
    }
    let timeout = device.timeout(FenceVerb::Monitor, limit).min(limit);
    device.manners.entry(FenceVerb::Monitor).or_default().timeout = Some(timeout);
    let result = run_action(agents, &device, (FenceVerb::Monitor, DEFAULT_TIMEOUT), None, None).await;
    if result.is_success() { Ok(()) } else { Err(MonitorError::NoResponse { result }) }
}

/// Reports whether a node can be fenced: a level works if all its devices have recognized the node.
fn check_node(
    fencing: &Fencer,
    node: &str,
    attributes: &BTreeMap<String, String>,
    known: &BTreeMap<&str, BTreeSet<&str>>,
) -> FencingFinding {
    let results = |name: &&String| known.get(name.as_str()).is_some_and(|nodes| nodes.contains(node));
    let levels = fencing.levels_of(node, attributes);
    let good: Vec<&Vec<String>> = levels.iter().filter(|devices| devices.iter().all(|name| results(&name))).collect();
    let ends = good.iter().any(|devices| fencing.ends_the_run(devices));
    let message = match (levels.len(), good.len()) {
        (0, _) => "no device can fence it".into(),
        (all, 0) => format!("it cannot be fenced now: none of its {all} levels works"),
        (all, some) if some < all => format!("{some} of its {all} levels work"),
        _ if !ends => "it can be fenced, but not powered off for certain, so a two-node cluster will not fail over \
             automatically; if the device does cut the power, set switches-power=yes on it"
            .into(),
        _ => "it can be fenced".into(),
    };
    FencingFinding {
        subject: node.to_owned(),
        is_good: good.len() == levels.len() && !levels.is_empty(),
        words: message,
    }
}

/// Runs one action on a device. `limit` is the timeout unless the device configures its own.
pub(super) async fn run_action(
    agents: &FenceAgents,
    device: &FenceDevice,
    (verb, limit): (FenceVerb, Duration),
    node: Option<&str>,
    listing: Option<&PlugList>,
) -> FenceResult {
    let call = FenceCall {
        ticket: 0,
        device: device.name.clone(),
        agent: device.agent.clone(),
        verb,
        target: node.map(str::to_owned),
        input: device.input(verb, node, listing),
        timeout: device.timeout(verb, limit),
    };
    agents.run(&call).await
}

/// Reports secret files that are missing or world-readable, and a poison-pill disk without direct I/O.
fn check_secrets(device: &FenceDevice) -> Vec<String> {
    let mut faults = Vec::new();
    for (name, path) in device.parameters.0.iter().filter_map(|(name, value)| Some((name, secret_file(value)?))) {
        match std::fs::metadata(path) {
            Err(error) => faults.push(format!("{name}: {path}: {error}")),
            Ok(status) if status.permissions().mode() & 0o004 != 0 => {
                let path = shell::quote(path);
                faults.push(format!("{name}: {path} is readable by all users; chmod 600 {path}"));
            }
            Ok(_) => {}
        }
    }
    let disk = device.parameters.0.get("disk").filter(|_| device.agent == POISON_PILL);
    if let Some(disk) = disk.and_then(|disk| PillDisk::open(Path::new(disk)).ok()).filter(|disk| !disk.is_direct()) {
        let names = disk.names().join(" ");
        faults.push(format!(
            "writes by {names} may stay in the page cache, because the file system does not support O_DIRECT"
        ));
    }
    faults
}
