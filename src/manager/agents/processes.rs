//! Tracks a service's processes, and kills them if its agent fails to stop them.
//!
//! An agent that may leave processes running is started in the service's cgroup. Without cgroups, its processes are
//! identified by the environment that they inherit, as long as they keep it.
//!
//! Not here: ending what a failed service has left after its stop (`after_failure`).

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::AgentHost;
use super::leftovers::MARKER_VAR;
use super::mount_users::{processes, read_of_process};
use super::unknown::Unknown;
use crate::program::Program;
use shimai_cluster::agents::{AgentCall, AgentClass, AgentName};
use shimai_cluster::status::code;
use shimai_io::cgroup::Cgroup;
use shimai_io::files;
use shimai_io::task::spawn_blocking;

/// The program name under which the daemon's binary runs [`run_in_cgroup`].
pub const IN_CGROUP: &str = "in-cgroup";

/// The environment variable that names the service of an agent.
pub(super) const SERVICE_VAR: &str = "SHIMAI_SERVICE";

/// Operations that may leave new processes running. Monitors skip the cgroup, because entering one takes milliseconds.
const SPAWNING_OPERATIONS: [&str; 6] = ["start", "promote", "demote", "migrate_from", "reload", "reload-agent"];

/// The number of rounds of SIGKILL, to catch processes that fork meanwhile. With the pauses, they take one second.
pub(super) const KILLS_MAX: usize = 20;
pub(super) const KILL_PAUSE: Duration = Duration::from_millis(50);

/// Enters the service's cgroup if possible, and executes a program. The arguments are `RUN_DIR SERVICE PROGRAM
/// ARGUMENT…`.
pub fn run_in_cgroup(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let [Some(owner), Some(name), Some(program)] = [(); 3].map(|()| arguments.next()) else {
        return code::BAD_ARGUMENTS.into();
    };
    // A failure must not keep the service down. Its processes are then identified by their environment.
    let _ = Cgroup::of(owner.as_ref(), &name.to_string_lossy()).map(|group| group.enter());
    let error = Command::new(&program).args(arguments).exec();
    let _ = writeln!(std::io::stderr(), "{}: {error}", program.to_string_lossy());
    code::NOT_INSTALLED.into()
}

/// Whether the operation may start processes that outlive it.
pub(super) fn may_leave_processes(call: &AgentCall) -> bool {
    SPAWNING_OPERATIONS.contains(&call.operation.as_str())
}

impl AgentHost {
    /// Wraps a program so that it runs in the service's cgroup, if the operation may leave processes.
    pub(super) fn wrap_in_cgroup(&self, call: &AgentCall, mut program: Program) -> Program {
        let wrapper = self.tools.join(IN_CGROUP);
        if may_leave_processes(call) && files::may_exist(&wrapper) {
            let path = std::mem::replace(&mut program.path, wrapper);
            program.arguments.splice(0..0, [self.daemon.clone().into(), call.service.clone().into(), path.into()]);
        }
        program
    }

    /// Removes the service's cgroup after a call, if it is empty.
    pub(super) fn remove_empty_cgroup(&self, call: &AgentCall) {
        if call.operation != "monitor" {
            self.cgroup(&call.service).inspect(Cgroup::remove_if_empty);
        }
    }

    /// Kills all processes of the call's service, including a hung agent.
    ///
    /// # Errors
    /// A description of what could not be killed.
    pub async fn kill(&self, call: &AgentCall) -> Result<(), String> {
        if let Ok(AgentName { class: AgentClass::Systemd | AgentClass::Service, kind }) = call.name()
            && self.has_systemd()
        {
            return self.kill_unit(&kind).await.map_err(|result| result.reason);
        }
        let mut left = BTreeSet::new();
        for _ in 0..KILLS_MAX {
            // Kill the cgroup first: reading the environment of a process that is blocked on a dead disk may hang.
            self.cgroup(&call.service).inspect(Cgroup::kill);
            let host = self.clone();
            let service = call.service.clone();
            let found = spawn_blocking(move || host.processes(&service)).await.map_err(|it| it.to_string())?;
            left = found.map_err(|it| it.to_string())?;
            if left.is_empty() {
                self.remove_empty_cgroup(call);
                return Ok(());
            }
            left.iter().for_each(|process| _ = kill(*process, Signal::SIGKILL));
            tokio::time::sleep(KILL_PAUSE).await;
        }
        Err(format!("{} of its processes are still running", left.len()))
    }

    /// The processes of a service, by cgroup and by environment. Reads all of `/proc`, which may hang.
    pub(super) fn processes(&self, service: &str) -> Result<BTreeSet<Pid>, Unknown> {
        Ok(&self.processes_by_environment(service, |_| Ok(true))? | &self.processes_in_cgroup(service)?)
    }

    pub(super) fn processes_in_cgroup(&self, service: &str) -> Result<BTreeSet<Pid>, Unknown> {
        let processes = self.cgroup(service).map(|group| group.processes()).transpose()?;
        Ok(processes.into_iter().flatten().collect())
    }

    /// The processes that have inherited the environment of the service's agent, among those whose directory in `/proc`
    /// `is_candidate` accepts.
    pub(super) fn processes_by_environment(
        &self,
        service: &str,
        is_candidate: fn(&Path) -> Result<bool, Unknown>,
    ) -> Result<BTreeSet<Pid>, Unknown> {
        let marker = format!("{MARKER_VAR}={}:", self.run.display());
        let mut found = BTreeSet::new();
        for (pid, directory) in processes()? {
            if !is_candidate(&directory)? {
                continue;
            }
            let environment = read_of_process(&directory, "environ")?;
            let is_ours = environment.split('\0').any(|it| it.starts_with(&marker));
            found.extend((is_ours && names_service(&environment, service)).then_some(Pid::from_raw(pid)));
        }
        Ok(found)
    }

    fn cgroup(&self, service: &str) -> Option<Cgroup> {
        Cgroup::of(&self.daemon, service)
    }
}

/// Whether an environment is that of `service`. Releases up to 0.4.0 set only variables that an agent may change for a child.
fn names_service(environment: &str, service: &str) -> bool {
    let value = |name: &str| environment.split('\0').find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
    match value(SERVICE_VAR) {
        Some(named) => named == service,
        None => ["OCF_RESOURCE_INSTANCE", "SERVICE"].into_iter().any(|name| value(name) == Some(service)),
    }
}

/// Whether a process is in the daemon's own cgroups and PID namespace. One that has moved to a login session, a unit or a
/// container keeps its environment, and the daemon of a container may have the same run directory as this one.
pub(super) fn is_in_daemon_scope(process: &Path) -> Result<bool, Unknown> {
    let own = Path::new("/proc/self");
    let namespace = |process: &Path| std::fs::read_link(process.join("ns/pid")).ok();
    Ok(namespace(process).is_some_and(|it| Some(it) == namespace(own))
        && read_of_process(process, "cgroup")? == read_of_process(own, "cgroup")?)
}
