//! Ends the processes that a failed service has left after its stop, as systemd does.
//!
//! An agent's stop usually succeeds as soon as the main process is gone. A surviving child can then block the next start.
//!
//! A signal goes only to a process of the service (`processes`), and only before the stop's result is reported. A search
//! that hangs in `/proc` may end after the next start, so the thread that searches never signals.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use tokio::time::{Instant, sleep, timeout};

use super::AgentHost;
use super::mount_users::process_name;
use super::processes::{KILL_PAUSE, KILLS_MAX, is_in_daemon_scope};
use super::unknown::Unknown;
use shimai_cluster::agents::{AgentCall, AgentClass, Native};
use shimai_io::process_handle::ProcessHandle;
use shimai_io::task::spawn_blocking;
use shimai_model::text::single_line;

/// The time between SIGTERM and SIGKILL. It is short, because the agent has had its stop and the service is down.
const TERM_TIMEOUT: Duration = Duration::from_secs(2);

/// The limit for everything. The executor waits for 5 s beyond the timeout of the stop.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(4);

/// The most processes that one search returns. Each takes a descriptor, and later rounds of SIGKILL find the others.
const HANDLES_MAX: usize = 512;

/// The most processes that one log line names.
const NAMES_MAX: usize = 20;

/// The server of a volume's FUSE device. `shimai attach-device` in an agent starts it, but other programs may use the device.
const DEVICE_SERVER: &str = "nbdfuse";

/// The evidence that a process belongs to a service.
#[derive(Clone, Copy)]
enum Evidence {
    Cgroup,
    /// For a service without a cgroup, and for what a monitor or a stop has started.
    Environment,
}

struct Leftover {
    handle: ProcessHandle,
    name: String,
}

impl AgentHost {
    /// Ends what is left of the service of a successful stop. A process that survives is logged, and does not fail the stop:
    /// after SIGKILL it runs no more code, and a failed stop would get the node fenced.
    pub(super) async fn end_remaining_processes(&self, stop: &AgentCall) {
        if !self.starts_processes(stop) {
            return;
        }
        let service = stop.service.as_str();
        let end = async |evidence| {
            let ended = timeout(TOTAL_TIMEOUT, self.end_by(evidence, service)).await;
            if let Err(error) = ended.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())) {
                tracing::error!(service, "cannot look for the remaining processes of {service}: {error}");
            }
        };
        // Separately, because reading the environment of any process may hang.
        tokio::join!(end(Evidence::Cgroup), end(Evidence::Environment));
    }

    /// False for a unit, whose `KillMode` decides, and for the agents that only run the daemon's own helpers.
    fn starts_processes(&self, call: &AgentCall) -> bool {
        call.name().is_ok_and(|name| match name.class {
            AgentClass::Systemd | AgentClass::Service => !self.has_systemd(),
            AgentClass::Native(Native::Mount | Native::Disk) => false,
            _ => true,
        })
    }

    async fn end_by(&self, evidence: Evidence, service: &str) -> io::Result<()> {
        let search = async || {
            let host = self.clone();
            let service = service.to_owned();
            spawn_blocking(move || host.open_leftovers(evidence, &service)).await.map_err(io::Error::other)?
        };
        let mut left = search().await?;
        if left.is_empty() {
            return Ok(());
        }
        let names = describe(&left);
        tracing::warn!(service, "{service} has failed, and its stop has left processes, which get SIGTERM: {names}");
        signal(&left, Signal::SIGTERM);
        // A stopped process handles no signal.
        signal(&left, Signal::SIGCONT);
        let deadline = Instant::now() + TERM_TIMEOUT;
        while !left.is_empty() && Instant::now() < deadline {
            left.clear();
            sleep(KILL_PAUSE).await;
            left = search().await?;
        }
        let mut killed = BTreeSet::new();
        for _ in 0..KILLS_MAX {
            if left.is_empty() {
                return Ok(());
            }
            signal(&left, Signal::SIGKILL);
            left.retain(|process| killed.insert(process.handle.id()));
            if !left.is_empty() {
                let names = describe(&left);
                tracing::warn!(service, "processes of {service} are still running, and get SIGKILL: {names}");
            }
            left.clear();
            sleep(KILL_PAUSE).await;
            left = search().await?;
        }
        if !left.is_empty() {
            let names = describe(&left);
            tracing::error!(service, "processes of {service} have survived SIGKILL, and may block its start: {names}");
        }
        Ok(())
    }

    fn open_leftovers(&self, evidence: Evidence, service: &str) -> io::Result<Vec<Leftover>> {
        let list = || -> Result<BTreeSet<Pid>, Unknown> {
            match evidence {
                Evidence::Cgroup => self.processes_in_cgroup(service),
                Evidence::Environment => self.processes_by_environment(service, is_in_daemon_scope),
            }
        };
        let mut found = Vec::new();
        for id in list()?.into_iter().take(HANDLES_MAX) {
            let Some(handle) = ProcessHandle::open(id)? else { continue };
            found.push(Leftover { handle, name: process_name(id.as_raw()) });
        }
        // A process without a name has exited, or cannot be told from the device's server.
        found.retain(|process| !process.name.is_empty() && process.name != DEVICE_SERVER);
        if !found.is_empty() {
            // Another process may have taken an id between the first list and the opening.
            let confirmed = list()?;
            found.retain(|process| confirmed.contains(&process.handle.id()));
        }
        Ok(found)
    }
}

/// Sends a signal to each process. The next search shows whether it has worked.
fn signal(processes: &[Leftover], signal: Signal) {
    processes.iter().for_each(|process| _ = process.handle.signal(signal));
}

/// Formats processes as `4242 (postgres), 4243 (postgres)`.
fn describe(processes: &[Leftover]) -> String {
    let named = processes.iter().take(NAMES_MAX).map(|it| format!("{} ({})", it.handle.id(), single_line(&it.name)));
    let rest = (processes.len() > NAMES_MAX).then(|| format!("… (+{})", processes.len() - NAMES_MAX));
    Vec::from_iter(named.chain(rest)).join(", ")
}
