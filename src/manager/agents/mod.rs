//! Runs resource agents: external programs by the rules of their class, and the built-in agents.
//!
//! ```text
//! let host = AgentHost::default();                                  // local paths
//! host.provide_tools(program)?; host.end_leftovers();               // when the daemon starts
//! match agent_backend(&call) {
//!     AgentBackend::Agents => host.run(&call).await,                // this module
//!     AgentBackend::Volume | Address | Device => …,                 // volumes, virtual IPs, fence devices
//! }
//! ```
//!
//! Every call returns, at the latest shortly after its timeout. Only an unkillable process delays it, and
//! `cluster::execution::node` then abandons the call. `mount` and `disk` can extend their timeout (`call_timer`).
//!
//! Not here: when agents are called (`cluster::execution`), and their environment (`cluster::agents`).

mod after_failure;
mod attached_device;
mod block_driver;
mod call_timer;
mod checks;
pub(super) mod device;
mod device_guard;
mod device_sharing;
mod device_timeout;
mod device_users;
mod disk;
mod export_size;
mod failure_reason;
mod forwarded_name;
mod freeze;
mod front_end;
mod growth;
mod helper;
mod http;
mod kernel_device;
mod leftovers;
mod local_devices;
mod loop_device;
mod mount;
mod mount_table;
mod mount_users;
mod processes;
mod remnants;
mod repetition;
mod script;
#[cfg_attr(not(feature = "full"), path = "demo_build/systemd.rs")]
mod systemd;
mod thaw;
mod unknown;
mod unused_devices;
mod volume_device;
mod volume_mounts;

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use thiserror::Error;

pub use attached_device::{AttachError, AttachedDevice};
pub use block_driver::{QueueError, configure_queue, disable_scheduler, selinux_breaks_nbd};
use call_timer::CallTimer;
pub(crate) use call_timer::Extender;
pub use device::DeviceOrigin;
pub use device_guard::guard_devices;
pub use device_timeout::{DEVICE_TIMEOUT, DEVICE_TIMEOUT_SECONDS, run_device_timeout, start_device_timeout};
pub use device_users::{DeviceUser, UsersError};
pub use export_size::{ExportInfo, describe_export, open_export};
pub use forwarded_name::ForwardedName;
pub use freeze::{FreezeError, Frozen, MountedFileSystem};
pub use front_end::{DEVICE_SOCKET, DeviceReply, DeviceRequest, DeviceTarget, FrontEnd, create_automatic_devices};
pub use growth::{GROW_DEVICES, grow_devices, run_grow_devices};
pub use helper::{FileSystemError, run_as_file_system_helper, stop_file_system_calls};
pub use kernel_device::KernelDevice;
pub use local_devices::{LocalDevice, check_devices_outlive_daemon, fail_device, fail_devices, local_devices};
pub use processes::{IN_CGROUP, run_in_cgroup};
pub(crate) use script::last_output;
use script::may_be_program;
use shimai_cluster::agents::metadata::AgentMetadataError;
use shimai_cluster::agents::name::AgentNameError;
use shimai_cluster::agents::{AgentCall, AgentClass, AgentMetadata, AgentName, AgentResult, Native, native};
use shimai_cluster::status::code;
use shimai_pacemaker::agent_tools::Tool;
pub use thaw::thaw_leftovers;
pub use unused_devices::{RemovedDevices, ResourceDevices};
pub use volume_device::{device_contents, flush_device, sync_device};
pub(crate) use volume_mounts::flush_volume;
pub use volume_mounts::{mount_users, mounted_at, volume_users};

/// The timeout for an agent's `meta-data` action.
const METADATA_TIMEOUT: Duration = Duration::from_secs(30);

/// The meta attribute that gives an agent with a `volume` parameter the tenure in which this node serves that volume.
pub(super) const TENURE: &str = "tenure";

/// The timeout for `meta-data` when a start waits for it. Without a result, a parameter change restarts the service,
/// which is always safe.
const START_METADATA_TIMEOUT: Duration = Duration::from_secs(5);

/// The local paths and settings for running agents.
#[derive(Clone, Debug)]
pub struct AgentHost {
    /// `OCF_ROOT`, with `resource.d` and the shell library of the agents.
    pub ocf_root: PathBuf,
    /// shimai's own OCF agents, with a directory for each provider. Searched first.
    pub own_agents: PathBuf,
    /// The directory with stand-ins for Pacemaker's tools (`pacemaker::agent_tools`), which agents call. See
    /// [`AgentHost::provide_tools`].
    pub tools: PathBuf,
    /// The daemon's run directory, through which those tools reach it.
    pub daemon: PathBuf,
    /// The directory for state that a reboot must erase, such as which services were started.
    pub run: PathBuf,
    /// The directory of init scripts.
    pub init_scripts: PathBuf,
    /// The directory of Nagios plugins.
    pub plugins: PathBuf,
    /// systemd's runtime unit directory. If it is missing, systemd is not running.
    pub systemd: PathBuf,
    /// The address of systemd's D-Bus. `None` for the system bus.
    pub bus: Option<String>,
    /// The watchdog device that resets this node when it must fence itself.
    pub watchdog: PathBuf,
    /// A program that fences this node instead of the kernel, for a node that does not own its machine.
    pub self_fence: Option<PathBuf>,
}

impl Default for AgentHost {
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

/// The component that executes an agent call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentBackend {
    /// The agent runner, [`AgentHost::run`].
    Agents,
    /// The component that runs the replicated volumes.
    Volume,
    /// The virtual IP task.
    Address,
    /// The component that runs the fence devices.
    Device,
}

/// The component that executes a call. An invalid agent name goes to [`AgentHost::run`], which reports it.
#[must_use]
pub fn agent_backend(call: &AgentCall) -> AgentBackend {
    match call.name().map(|name| name.class) {
        Ok(AgentClass::Native(Native::Volume)) => AgentBackend::Volume,
        Ok(AgentClass::Native(Native::Vip)) => AgentBackend::Address,
        Ok(AgentClass::Stonith) => AgentBackend::Device,
        _ => AgentBackend::Agents,
    }
}

/// The reason why an agent's metadata is unavailable.
#[derive(Debug, Error)]
pub enum DescribeError {
    /// The agent name is invalid.
    #[error(transparent)]
    Name(#[from] AgentNameError),
    /// Agents of this class take no parameters, or are described elsewhere.
    #[error("{0} provides no meta-data")]
    Silent(AgentName),
    /// The agent is not installed.
    #[error("{0} is not installed")]
    Missing(AgentName),
    /// The `meta-data` action failed.
    #[error("{agent} meta-data: {reason}")]
    Failed {
        /// The agent.
        agent: AgentName,
        /// The cause of the failure.
        reason: String,
    },
    /// The agent printed invalid metadata.
    #[error(transparent)]
    Metadata(#[from] AgentMetadataError),
}

impl AgentHost {
    /// Whether systemd is running on this machine. If that is unknown, the call to systemd decides.
    fn has_systemd(&self) -> bool {
        shimai_io::files::is_dir(&self.systemd).unwrap_or(true)
    }

    /// Links the names of Pacemaker's tools to `program`, in the directory where agents look for them. Call it once,
    /// when the daemon starts.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub fn provide_tools(&self, program: &Path) -> io::Result<()> {
        std::fs::create_dir_all(&self.tools)?;
        for name in Tool::names().chain([IN_CGROUP]) {
            let link = self.tools.join(name);
            match std::fs::remove_file(&link) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => std::os::unix::fs::symlink(program, &link)?,
            }
        }
        Ok(())
    }

    /// Runs one operation of an agent, and returns its result.
    pub async fn run(&self, call: &AgentCall) -> AgentResult {
        self.run_timed(call, &CallTimer::new(call, None)).await
    }

    async fn run_timed(&self, call: &AgentCall, timer: &CallTimer) -> AgentResult {
        let mut result = self.dispatch(call, timer).await;
        // The reason becomes part of a line in the status and the timeline of every member.
        result.reason = shimai_model::text::single_line(&shimai_cluster::agents::without_url_secrets(&result.reason));
        if call.is_stop_after_failure() && result.code == Some(code::OK) {
            Box::pin(self.end_remaining_processes(call)).await;
        }
        self.remove_empty_cgroup(call);
        let AgentCall { service, operation, .. } = call;
        tracing::debug!(service, operation, code = result.code, reason = result.reason, "agent");
        result
    }

    /// Like [`AgentHost::run`], for a result that is recorded. It also lists the parameters that cannot change without a
    /// restart. With `extender`, an agent that makes progress can ask for more time.
    pub(crate) async fn run_extensible(&self, call: &AgentCall, extender: Option<Extender>) -> AgentResult {
        let timer = CallTimer::new(call, extender);
        let run = repetition::run_until_attempted(call, &timer, || self.run_timed(call, &timer));
        let (result, non_reloadable_parameters) = tokio::join!(run, self.non_reloadable_parameters(call));
        let output = last_output(&crate::program::LastLine::current());
        let result = failure_reason::complete(call, result, timer.used(), output);
        AgentResult { fixed: non_reloadable_parameters.filter(|_| result.code == Some(code::OK)), ..result }
    }

    async fn non_reloadable_parameters(&self, call: &AgentCall) -> Option<BTreeSet<String>> {
        let AgentName { class: AgentClass::Ocf { provider }, kind } = call.name().ok()? else { return None };
        let is_compared = matches!(call.operation.as_str(), "start" | "monitor" | "migrate_from" | "reload-agent");
        // A reload is recorded as a start, which would lose an instance's Promoted role.
        if !is_compared || !call.interval.is_zero() || call.meta.contains_key("promoted_max") {
            return None;
        }
        let text = self.ocf_metadata(&provider, &kind, call.timeout.min(START_METADATA_TIMEOUT)).await.ok()?;
        AgentMetadata::parse(&text).ok()?.fixed(&call.parameters)
    }

    async fn dispatch(&self, call: &AgentCall, timer: &CallTimer) -> AgentResult {
        let name = match call.name() {
            Ok(name) => name,
            Err(error) => return AgentResult::because(code::NOT_CONFIGURED, error.to_string()),
        };
        // That includes `mount`, which could replace the node's programs.
        if let Err(error) = shimai_io::configured_programs::check() {
            return AgentResult::because(code::NOT_INSTALLED, error.to_string());
        }
        match &name.class {
            AgentClass::Ocf { provider } => self.run_ocf(provider, &name.kind, call).await,
            AgentClass::Lsb => self.run_init_script(&name.kind, call).await,
            AgentClass::Systemd | AgentClass::Service if self.has_systemd() => self.run_unit(&name.kind, call).await,
            // Without systemd, a distribution has either an init script with the unit's name, or nothing.
            AgentClass::Systemd | AgentClass::Service => {
                self.run_init_script(name.kind.trim_end_matches(".service"), call).await
            }
            AgentClass::Nagios | AgentClass::Native(Native::Exec | Native::Http | Native::Tcp | Native::Sql) => {
                self.run_checked(&name, call).await
            }
            AgentClass::Native(Native::Mount) => Box::pin(self.run_mount(call, timer)).await,
            AgentClass::Native(Native::Disk) => Box::pin(self.run_disk(call, timer)).await,
            AgentClass::Native(Native::Volume | Native::Vip) | AgentClass::Stonith => AgentResult::because(
                code::UNIMPLEMENTED,
                format!("{name} is built into the daemon and cannot be run as a program"),
            ),
        }
    }

    /// Returns an agent's metadata.
    ///
    /// # Errors
    /// The agent is missing, provides no metadata, or provides invalid metadata.
    pub async fn describe(&self, agent: &str) -> Result<AgentMetadata, DescribeError> {
        let name: AgentName = agent.parse()?;
        match &name.class {
            AgentClass::Native(kind) => native::describe(*kind).ok_or(DescribeError::Silent(name)),
            AgentClass::Ocf { provider } if self.find_ocf(provider, &name.kind).is_none() => {
                Err(DescribeError::Missing(name))
            }
            AgentClass::Lsb if !may_be_program(&self.init_scripts.join(&name.kind)) => {
                Err(DescribeError::Missing(name))
            }
            AgentClass::Nagios if !may_be_program(&self.plugins.join(&name.kind)) => Err(DescribeError::Missing(name)),
            AgentClass::Ocf { provider } => {
                let text = self.ocf_metadata(provider, &name.kind, METADATA_TIMEOUT).await;
                let text = text.map_err(|error| DescribeError::Failed { agent: name, reason: error.to_string() })?;
                Ok(AgentMetadata::parse(&text)?)
            }
            _ => Err(DescribeError::Silent(name)),
        }
    }

    /// Whether the script, plugin or unit of an agent is known to be missing. It runs no agent.
    pub(crate) async fn lacks(&self, AgentName { class, kind }: &AgentName) -> bool {
        match class {
            AgentClass::Ocf { provider } => self.find_ocf(provider, kind).is_none(),
            AgentClass::Lsb => !may_be_program(&self.init_scripts.join(kind)),
            AgentClass::Systemd | AgentClass::Service if self.has_systemd() => self.lacks_unit(kind).await,
            AgentClass::Systemd | AgentClass::Service => {
                !may_be_program(&self.init_scripts.join(kind.trim_end_matches(".service")))
            }
            AgentClass::Nagios => !may_be_program(&self.plugins.join(kind)),
            AgentClass::Native(_) | AgentClass::Stonith => false,
        }
    }

    /// The names of all OCF agents that are installed.
    #[must_use]
    pub fn installed(&self) -> Vec<String> {
        let files = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
        let text = |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
        let mut found = Vec::new();
        for providers in self.ocf_directories() {
            for provider in files(providers) {
                let agents = files(provider.path()).map(|agent| format!("ocf:{}:{}", text(&provider), text(&agent)));
                // Skip dotfiles, which are the agents' helper files.
                found.extend(agents.filter(|name| name.parse::<AgentName>().is_ok()));
            }
        }
        found.sort();
        found.dedup();
        found
    }
}

#[cfg(test)]
mod tests;
