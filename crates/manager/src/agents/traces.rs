//! Finds what remains of a service on this node, for an operator who investigates a failed stop.
//!
//! The agent has just failed, so besides running its monitor this inspects the mounts, addresses and processes of the
//! service. It changes nothing.

use std::fs;
use std::net::IpAddr;
use std::time::Duration;

use super::mount_table::mounts;
use super::users::users;
use super::{Host, Performer, performer};
use shimai_cluster::agent::{Call, answer};
use shimai_cluster::status::code;
use shimai_io::interfaces;

/// The timeout for the agent, and again for the kernel queries. A file system without its disk can block forever.
const PATIENCE: Duration = Duration::from_secs(15);

impl Host {
    /// Describes the remains of a service, one line each. `look` is the service's monitor call.
    pub async fn traces(&self, mut look: Call) -> Vec<String> {
        let mut found = Vec::new();
        look.timeout = look.timeout.min(PATIENCE);
        if performer(&look) == Performer::Agents {
            match self.run(&look).await.code {
                Some(code::NOT_RUNNING) => {}
                Some(code::OK) => found.push("its agent reports that it is running".into()),
                other => found.push(format!("its agent reports: {}", other.map_or("nothing", answer::words))),
            }
        }
        let host = self.clone();
        let seen = tokio::task::spawn_blocking(move || {
            [mounted(&look), addresses(&look), processes(&host, &look.service)].concat()
        });
        match tokio::time::timeout(PATIENCE, seen).await {
            Ok(Ok(seen)) => found.extend(seen),
            _ => found.push("its mounts or processes hang".into()),
        }
        found
    }
}

fn mounted(look: &Call) -> Vec<String> {
    let Some(said) = look.parameters.get("directory") else { return Vec::new() };
    let directory = fs::canonicalize(said).unwrap_or_else(|_| said.into());
    if mounts().iter().all(|mounted| mounted.directory != directory) {
        return Vec::new();
    }
    let users =
        users(&directory).into_iter().map(|user| format!("process {} ({}) uses {said}", user.process, user.name));
    std::iter::once(format!("{said} is mounted")).chain(users).collect()
}

fn addresses(look: &Call) -> Vec<String> {
    let said = ["address", "ip", "ipv6addr"].into_iter().filter_map(|name| look.parameters.get(name));
    let said = said.flat_map(|value| value.split([',', ' ', '/'])).filter_map(|word| word.parse::<IpAddr>().ok());
    match interfaces::addresses() {
        Ok(held) => said.filter(|it| held.contains(it)).map(|it| format!("the address {it} is assigned")).collect(),
        Err(error) => vec![format!("addresses cannot be listed: {error}")],
    }
}

fn processes(host: &Host, service: &str) -> Vec<String> {
    let line = |process| {
        let name = fs::read_to_string(format!("/proc/{process}/comm")).ok()?;
        Some(format!("process {process} ({}) is running", name.trim()))
    };
    host.processes(service).into_iter().filter_map(line).collect()
}
