//! Checks fencing without fencing a node: devices respond, they know their nodes, and their secrets exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use super::agents::Agents;
use super::pill::Disk;
use shimai_cluster::fencing::built_in::POISON_PILL;
use shimai_cluster::fencing::call::{Answer, Call, Power};
use shimai_cluster::fencing::device::{Device, Verb};
use shimai_cluster::fencing::hosts::{HostCheck, Listing};
use shimai_cluster::fencing::machine::Fencing;
use shimai_cluster::fencing::parameters::secret_file;

/// The default timeout for a device action.
const PATIENCE: Duration = Duration::from_secs(20);

/// One result of the fencing check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The device or node that was checked.
    pub subject: String,
    /// Whether the check passed.
    pub is_good: bool,
    /// A description of the result.
    pub words: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}{}", self.subject, if self.is_good { "" } else { "PROBLEM: " }, self.words)
    }
}

/// Checks every device and every node. Devices are queried one at a time, because many allow only one session.
pub(super) async fn check(
    agents: &Agents,
    fencing: &Fencing,
    nodes: &BTreeMap<String, BTreeMap<String, String>>,
) -> Vec<Finding> {
    let mut findings = Vec::new();
    // The nodes that each device has recognized.
    let mut known: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for device in fencing.devices() {
        let mut tell = |is_good, words| findings.push(Finding { subject: device.name.clone(), is_good, words });
        device.faults().into_iter().chain(device.advice()).chain(secrets(device)).for_each(|fault| tell(false, fault));
        if device.metadata.is_none() || device.lacks_unfencing() {
            continue;
        }
        let answer = ask(agents, device, (Verb::Monitor, PATIENCE), None, None).await;
        if !answer.is_success() {
            tell(false, format!("the device does not respond: {answer}"));
            continue;
        }
        tell(true, "the device responds".into());
        let listing = match device.offers(Verb::List) {
            true => match ask(agents, device, (Verb::List, PATIENCE), None, None).await {
                Answer::Ended { code: 0, output, .. } => Some(Listing::read(&output)),
                _ => None,
            },
            false => None,
        };
        for node in nodes.keys() {
            let is_meant = match device.host_check() {
                HostCheck::StaticList => device.hosts.names(node),
                HostCheck::DynamicList => listing.as_ref().is_some_and(|listing| device.hosts.is_listed(node, listing)),
                HostCheck::Status | HostCheck::None => true,
            };
            if !is_meant {
                continue;
            }
            if !device.offers(Verb::Status) {
                tell(true, format!("the device cannot report whether {node} is on"));
                known.entry(&device.name).or_default().insert(node);
                continue;
            }
            let answer = ask(agents, device, (Verb::Status, PATIENCE), Some(node), listing.as_ref()).await;
            match answer.power() {
                Some(power) => {
                    let word = if power == Power::On { "on" } else { "off" };
                    tell(true, format!("{node} is {word}"));
                    known.entry(&device.name).or_default().insert(node);
                }
                // With `pcmk_host_check=status`, a device need not know every node.
                None if device.host_check() == HostCheck::Status => {}
                None => tell(false, format!("the device does not recognize {node}: {answer}")),
            }
        }
    }
    for (node, attributes) in nodes {
        findings.push(judge_node(fencing, node, attributes, &known));
    }
    findings
}

/// Checks that one device responds. Configuration advice is left to [`check`].
pub(super) async fn monitor(agents: &Agents, mut device: Device, limit: Duration) -> Result<(), String> {
    device.metadata = Some(agents.describe(&device.agent).await.map_err(|error| error.to_string())?);
    if device.lacks_unfencing() {
        return Err(device.faults().join("; "));
    }
    if !device.offers(Verb::Monitor) {
        return Ok(());
    }
    let timeout = device.timeout(Verb::Monitor, limit).min(limit);
    device.manners.entry(Verb::Monitor).or_default().timeout = Some(timeout);
    let answer = ask(agents, &device, (Verb::Monitor, PATIENCE), None, None).await;
    if answer.is_success() { Ok(()) } else { Err(format!("the device does not respond: {answer}")) }
}

/// Reports whether a node can be fenced: a level works if all its devices have recognized the node.
fn judge_node(
    fencing: &Fencing,
    node: &str,
    attributes: &BTreeMap<String, String>,
    known: &BTreeMap<&str, BTreeSet<&str>>,
) -> Finding {
    let answers = |name: &&String| known.get(name.as_str()).is_some_and(|nodes| nodes.contains(node));
    let ways = fencing.levels_of(node, attributes);
    let good: Vec<&Vec<String>> = ways.iter().filter(|devices| devices.iter().all(|name| answers(&name))).collect();
    let ends = good.iter().any(|devices| fencing.ends_the_run(devices));
    let words = match (ways.len(), good.len()) {
        (0, _) => "no device can fence it".into(),
        (all, 0) => format!("it cannot be fenced now: none of its {all} levels works"),
        (all, some) if some < all => format!("{some} of its {all} levels work"),
        _ if !ends => "it can be fenced, but not powered off for certain, so a two-node cluster will not fail over \
             automatically"
            .into(),
        _ => "it can be fenced".into(),
    };
    Finding { subject: node.to_owned(), is_good: good.len() == ways.len() && !ways.is_empty(), words }
}

/// Runs one action on a device. `limit` is the timeout unless the device configures its own.
pub(super) async fn ask(
    agents: &Agents,
    device: &Device,
    (verb, limit): (Verb, Duration),
    node: Option<&str>,
    listing: Option<&Listing>,
) -> Answer {
    let call = Call {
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
fn secrets(device: &Device) -> Vec<String> {
    let mut faults = Vec::new();
    for (name, path) in device.parameters.0.iter().filter_map(|(name, value)| Some((name, secret_file(value)?))) {
        match std::fs::metadata(path) {
            Err(error) => faults.push(format!("{name}: {path}: {error}")),
            Ok(status) if status.permissions().mode() & 0o004 != 0 => {
                faults.push(format!("{name}: {path} is readable by all users; chmod 600 {path}"));
            }
            Ok(_) => {}
        }
    }
    let disk = device.parameters.0.get("disk").filter(|_| device.agent == POISON_PILL);
    if let Some(disk) = disk.and_then(|disk| Disk::open(Path::new(disk)).ok()).filter(|disk| !disk.is_direct()) {
        let names = disk.names().join(" ");
        faults.push(format!(
            "writes by {names} may stay in the page cache, because the file system does not support O_DIRECT"
        ));
    }
    faults
}
