//! Agents are called: programs by the rules of their class, and the kinds that are built in.
//!
//! ```text
//! let host = Host::default();                                       // where things are
//! host.provide_tools(program)?; host.end_leftovers();               // when the daemon starts
//! match performer(&call) {
//!     Performer::Agents => host.run(&call).await,                   // everything that this folder does
//!     Performer::Volume => …, Performer::Address => …, Performer::Device => …    // who has the volume, the address, the fencing
//! }
//! ```
//!
//! An answer always comes, a little after the call's time at the latest; only a process that cannot be killed makes it late, and
//! `cluster::execution::node` gives that up by itself.
//!
//! Not here: when something is called (`cluster::execution`), what agents are told (`cluster::agent`).

mod checks;
pub(super) mod device;
mod disk;
mod export_size;
mod growth;
mod http;
mod leftovers;
mod loop_device;
mod mount;
mod mount_probe;
mod mount_table;
mod processes;
mod script;
mod systemd;
mod traces;
mod users;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

pub use growth::{GROW_DEVICES, grow_devices, run_grow_devices};
pub use processes::{IN_CGROUP, run_in_cgroup};
use shimai_cluster::agent::metadata::MetadataError;
use shimai_cluster::agent::name::NameError;
use shimai_cluster::agent::tools::Invocation;
use shimai_cluster::agent::{Answer, Call, Class, Metadata, Name, Native, native};
use shimai_cluster::status::code;

/// How long an agent may take to describe itself.
const METADATA_TIMEOUT: Duration = Duration::from_secs(30);

/// Tells an agent that has the parameter `volume` in which tenure this node serves that.
pub(super) const TENURE: &str = "tenure";

/// The same beside a start, which waits for it. Without an answer a change restarts the service, which is always right.
const METADATA_BESIDE: Duration = Duration::from_secs(5);

/// Where agents are, and where they find things.
#[derive(Clone, Debug)]
pub struct Host {
    /// `OCF_ROOT`, with `resource.d` and the shell library of the agents.
    pub ocf_root: PathBuf,
    /// Our own OCF agents: a folder for each provider. They are looked for here first.
    pub own_agents: PathBuf,
    /// Programs under the names of Pacemaker's tools (`cluster::agent::tools`), which agents call: see [`Host::provide_tools`].
    pub tools: PathBuf,
    /// The run directory of the daemon, by which these programs find it.
    pub daemon: PathBuf,
    /// Notes that a restart of the machine must wipe out: what was started.
    pub run: PathBuf,
    /// Init scripts.
    pub init_scripts: PathBuf,
    /// Plugins of Nagios.
    pub plugins: PathBuf,
    /// Where systemd keeps what lasts until the machine restarts. Where this folder is missing, no systemd runs.
    pub systemd: PathBuf,
    /// The address of the bus that systemd listens to; `None` is the system's.
    pub bus: Option<String>,
    /// The watchdog that ends this node when it has no right to live.
    pub watchdog: PathBuf,
    /// What ends this node instead of the kernel, where the machine is not its own.
    pub self_fence: Option<PathBuf>,
}

impl Default for Host {
    fn default() -> Self {
        Self {
            ocf_root: "/usr/lib/ocf".into(),
            own_agents: "/usr/lib/shimai/agents".into(),
            tools: "/run/shimai/tools".into(),
            daemon: "/run/shimai".into(),
            run: "/run/shimai".into(),
            init_scripts: "/etc/init.d".into(),
            plugins: "/usr/lib/nagios/plugins".into(),
            systemd: "/run/systemd/system".into(),
            bus: None,
            watchdog: "/dev/watchdog".into(),
            self_fence: None,
        }
    }
}

/// Who carries out a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Performer {
    /// [`Host::run`].
    Agents,
    /// Who has the replicated volumes.
    Volume,
    /// Who has the addresses.
    Address,
    /// Who has the fencing devices.
    Device,
}

/// Who carries out this call. A name that is none is answered by [`Host::run`].
#[must_use]
pub fn performer(call: &Call) -> Performer {
    match call.name().map(|name| name.class) {
        Ok(Class::Native(Native::Volume)) => Performer::Volume,
        Ok(Class::Native(Native::Vip)) => Performer::Address,
        Ok(Class::Stonith) => Performer::Device,
        _ => Performer::Agents,
    }
}

/// Why an agent has not described itself.
#[derive(Debug, Error)]
pub enum DescribeError {
    /// The name is none.
    #[error(transparent)]
    Name(#[from] NameError),
    /// Agents of its class take no parameters, or are described elsewhere.
    #[error("{0} provides no meta-data")]
    Silent(Name),
    /// It is not there.
    #[error("{0} is not installed")]
    Missing(Name),
    /// It has failed.
    #[error("{agent} meta-data: {reason}")]
    Failed {
        /// Which.
        agent: Name,
        /// Why.
        reason: String,
    },
    /// What it has printed makes no sense.
    #[error(transparent)]
    Metadata(#[from] MetadataError),
}

impl Host {
    /// Puts `program` under the names of Pacemaker's tools where agents look for them. Once, when the daemon starts.
    ///
    /// # Errors
    /// The folder cannot be written.
    pub fn provide_tools(&self, program: &Path) -> io::Result<()> {
        std::fs::create_dir_all(&self.tools)?;
        for name in Invocation::programs().chain([IN_CGROUP]) {
            let link = self.tools.join(name);
            match std::fs::remove_file(&link) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => std::os::unix::fs::symlink(program, &link)?,
            }
        }
        Ok(())
    }

    /// Calls an agent.
    pub async fn run(&self, call: &Call) -> Answer {
        let mut answer = self.dispatch(call).await;
        // The reason becomes part of a line in the status and the timeline of every member.
        answer.reason = shimai_model::text::single_line(&answer.reason);
        self.tidy_cgroup(call);
        let Call { service, operation, .. } = call;
        tracing::debug!(service, operation, code = answer.code, reason = answer.reason, "agent");
        answer
    }

    /// As [`Host::run`], for a result that is kept: it says also which parameters cannot change without a restart.
    pub async fn run_recorded(&self, call: &Call) -> Answer {
        let (answer, fixed) = tokio::join!(self.run(call), self.fixed(call));
        Answer { fixed: fixed.filter(|_| answer.code == Some(code::OK)), ..answer }
    }

    async fn fixed(&self, call: &Call) -> Option<BTreeSet<String>> {
        let Name { class: Class::Ocf { provider }, kind } = call.name().ok()? else { return None };
        let is_compared = matches!(call.operation.as_str(), "start" | "monitor" | "migrate_from" | "reload-agent");
        // A reload is kept as a start, after which nobody would know that an instance is promoted.
        if !is_compared || !call.interval.is_zero() || call.meta.contains_key("promoted_max") {
            return None;
        }
        let text = self.ocf_metadata(&provider, &kind, call.timeout.min(METADATA_BESIDE)).await.ok()?;
        Metadata::parse(&text).ok()?.fixed(&call.parameters)
    }

    async fn dispatch(&self, call: &Call) -> Answer {
        let name = match call.name() {
            Ok(name) => name,
            Err(error) => return Answer::because(code::NOT_CONFIGURED, error.to_string()),
        };
        match &name.class {
            Class::Ocf { provider } => self.run_ocf(provider, &name.kind, call).await,
            Class::Lsb => self.run_init_script(&name.kind, call).await,
            Class::Systemd | Class::Service if self.has_systemd() => self.run_unit(&name.kind, call).await,
            // Without systemd the distributions that have units have init scripts of the same name, or nothing.
            Class::Systemd | Class::Service => self.run_init_script(name.kind.trim_end_matches(".service"), call).await,
            Class::Nagios | Class::Native(Native::Exec | Native::Http | Native::Tcp | Native::Sql) => {
                self.run_checked(&name, call).await
            }
            Class::Native(Native::Mount) => self.run_mount(call).await,
            Class::Native(Native::Disk) => self.run_disk(call).await,
            Class::Native(Native::Volume | Native::Vip) | Class::Stonith => Answer::because(
                code::UNIMPLEMENTED,
                format!("{name} is built into the daemon and cannot be run as a program"),
            ),
        }
    }

    /// What an agent says about itself.
    ///
    /// # Errors
    /// It does not, or not in a way that can be understood.
    pub async fn describe(&self, agent: &str) -> Result<Metadata, DescribeError> {
        let name: Name = agent.parse()?;
        match &name.class {
            Class::Native(kind) => native::describe(*kind).ok_or(DescribeError::Silent(name)),
            Class::Ocf { provider } if self.find_ocf(provider, &name.kind).is_none() => {
                Err(DescribeError::Missing(name))
            }
            Class::Lsb if !self.init_scripts.join(&name.kind).is_file() => Err(DescribeError::Missing(name)),
            Class::Nagios if !self.plugins.join(&name.kind).is_file() => Err(DescribeError::Missing(name)),
            Class::Ocf { provider } => {
                let text = self.ocf_metadata(provider, &name.kind, METADATA_TIMEOUT).await;
                let text = text.map_err(|reason| DescribeError::Failed { agent: name, reason })?;
                Ok(Metadata::parse(&text)?)
            }
            _ => Err(DescribeError::Silent(name)),
        }
    }

    /// The names of all OCF agents that are installed.
    #[must_use]
    pub fn installed(&self) -> Vec<String> {
        let files = |folder: PathBuf| std::fs::read_dir(folder).into_iter().flatten().flatten();
        let text = |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        let mut found = Vec::new();
        for providers in self.ocf_folders() {
            for provider in files(providers) {
                let agents = files(provider.path()).map(|agent| format!("ocf:{}:{}", text(&provider), text(&agent)));
                // What begins with a dot belongs to the agents.
                found.extend(agents.filter(|name| name.parse::<Name>().is_ok()));
            }
        }
        found.sort();
        found.dedup();
        found
    }
}

#[cfg(test)]
mod tests;
#[cfg(all(test, feature = "system-tests"))]
mod tests_systemd;
