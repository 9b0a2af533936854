//! Finds what remains of a service on this node, for an operator who investigates a failed stop.
//!
//! The agent has just failed, so besides running its monitor this inspects the mounts, addresses and processes of the
//! service. It changes nothing.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use super::mount_table::mounts;
use super::mount_users::users;
use super::unknown::Unknown;
use super::{AgentBackend, AgentHost, agent_backend};
use shimai_cluster::agents::{AgentCall, result};
use shimai_cluster::status::code;
use shimai_io::interfaces;
use shimai_io::task::spawn_blocking;

/// The timeout for the agent, and again for the kernel queries. A file system without its disk can block forever.
const TIMEOUT: Duration = Duration::from_secs(15);

impl AgentHost {
    /// Describes the remains of a service, one line each. `monitor_call` is the service's monitor call.
    pub async fn traces(&self, mut monitor_call: AgentCall) -> Vec<String> {
        let mut found = Vec::new();
        monitor_call.timeout = monitor_call.timeout.min(TIMEOUT);
        if agent_backend(&monitor_call) == AgentBackend::Agents {
            match self.run(&monitor_call).await.code {
                Some(code::NOT_RUNNING) => {}
                Some(code::OK) => found.push("its agent reports that it is running".into()),
                other => found.push(format!("its agent reports: {}", other.map_or("nothing", result::describe_code))),
            }
        }
        let host = self.clone();
        let remnants = spawn_blocking(move || {
            let lines = |found: Result<Vec<String>, Unknown>| found.unwrap_or_else(|error| vec![error.to_string()]);
            [lines(mounted(&monitor_call)), addresses(&monitor_call), lines(processes(&host, &monitor_call.service))]
                .concat()
        });
        match tokio::time::timeout(TIMEOUT, remnants).await {
            Ok(Ok(remnants)) => found.extend(remnants),
            _ => found.push("its mounts or processes hang".into()),
        }
        found
    }
}

fn mounted(monitor_call: &AgentCall) -> Result<Vec<String>, Unknown> {
    let Some(configured) = monitor_call.parameters.get("directory") else { return Ok(Vec::new()) };
    let directory = fs::canonicalize(configured).unwrap_or_else(|_| configured.into());
    if mounts()?.iter().all(|mounted| mounted.directory != directory) {
        return Ok(Vec::new());
    }
    let users = users(&directory)?
        .into_iter()
        .map(|user| format!("process {} ({}) uses {configured}", user.process, user.name));
    Ok(std::iter::once(format!("{configured} is mounted")).chain(users).collect())
}

fn addresses(monitor_call: &AgentCall) -> Vec<String> {
    let configured = ["address", "ip", "ipv6addr"].into_iter().filter_map(|name| monitor_call.parameters.get(name));
    let configured =
        configured.flat_map(|value| value.split([',', ' ', '/'])).filter_map(|part| part.parse::<IpAddr>().ok());
    match interfaces::addresses() {
        Ok(held) => {
            configured.filter(|it| held.contains(it)).map(|it| format!("the address {it} is assigned")).collect()
        }
        Err(error) => vec![format!("addresses cannot be listed: {error}")],
    }
}

fn processes(host: &AgentHost, service: &str) -> Result<Vec<String>, Unknown> {
    let line = |process| {
        let name = fs::read_to_string(format!("/proc/{process}/comm")).ok()?;
        Some(format!("process {process} ({}) is running", name.trim()))
    };
    Ok(host.processes(service)?.into_iter().filter_map(line).collect())
}
