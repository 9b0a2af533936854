//! Which processes a service has, and their end where its agent does not bring it about.
//!
//! An agent that may leave something running is begun in a cgroup of the service. Where there are no cgroups, what it starts is known
//! by the environment that it inherits, as long as it keeps that.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use super::Host;
use super::leftovers::MARK;
use crate::program::Program;
use shimai_cluster::agent::{Call, Class, Name};
use shimai_cluster::status::code;
use shimai_io::cgroup::Cgroup;

/// The name under which the daemon's program is [`run_in_cgroup`].
pub const IN_CGROUP: &str = "in-cgroup";

/// Operations after which something may run that did not before. Entering a cgroup takes milliseconds, which monitors are spared.
const LEAVING_PROCESSES: [&str; 6] = ["start", "promote", "demote", "migrate_from", "reload", "reload-agent"];

/// How often processes are killed that fork meanwhile, and how long they get to go: a second in all.
const KILLS_MAX: usize = 20;
const KILL_PAUSE: Duration = Duration::from_millis(50);

/// `RUN_DIR SERVICE PROGRAM ARGUMENT…`: becomes that program, in the service's cgroup if it can be entered.
pub fn run_in_cgroup(mut words: impl Iterator<Item = OsString>) -> ExitCode {
    let [Some(owner), Some(name), Some(program)] = [(); 3].map(|()| words.next()) else {
        return code::BAD_ARGUMENTS.into();
    };
    // A service does not stay down for this: it is known by its environment then.
    let _ = Cgroup::of(owner.as_ref(), &name.to_string_lossy()).map(|group| group.enter());
    let error = Command::new(&program).args(words).exec();
    let _ = writeln!(std::io::stderr(), "{}: {error}", program.to_string_lossy());
    code::NOT_INSTALLED.into()
}

/// Whether the operation may start processes that outlive it.
pub(super) fn may_leave_processes(call: &Call) -> bool {
    LEAVING_PROCESSES.contains(&call.operation.as_str())
}

impl Host {
    /// The program, such that what it leaves running is found.
    pub(super) fn enclosed(&self, call: &Call, mut program: Program) -> Program {
        let door = self.tools.join(IN_CGROUP);
        if may_leave_processes(call) && door.exists() {
            let path = std::mem::replace(&mut program.path, door);
            program.arguments.splice(0..0, [self.daemon.clone().into(), call.service.clone().into(), path.into()]);
        }
        program
    }

    /// After a call: a service without processes has no cgroup.
    pub(super) fn tidy_cgroup(&self, call: &Call) {
        if call.operation != "monitor" {
            self.cgroup(&call.service).inspect(Cgroup::remove_if_empty);
        }
    }

    /// Kills all processes of the service that this call is about, an agent that hangs among them.
    ///
    /// # Errors
    /// In words, what is left.
    pub async fn kill(&self, call: &Call) -> Result<(), String> {
        if let Ok(Name { class: Class::Systemd | Class::Service, kind }) = call.name()
            && self.has_systemd()
        {
            return self.kill_unit(&kind).await;
        }
        let mut left = BTreeSet::new();
        for _ in 0..KILLS_MAX {
            // First, since the environment of a process that waits for a dead disk may never be read.
            self.cgroup(&call.service).inspect(Cgroup::kill);
            let (host, service) = (self.clone(), call.service.clone());
            left = tokio::task::spawn_blocking(move || host.processes(&service)).await.map_err(|it| it.to_string())?;
            if left.is_empty() {
                self.tidy_cgroup(call);
                return Ok(());
            }
            left.iter().for_each(|process| _ = kill(*process, Signal::SIGKILL));
            tokio::time::sleep(KILL_PAUSE).await;
        }
        Err(format!("{} of its processes are still running", left.len()))
    }

    /// Reads all of `/proc`, which may hang.
    pub(super) fn processes(&self, service: &str) -> BTreeSet<Pid> {
        let mark = format!("{MARK}={}:", self.run.display());
        let names = [format!("OCF_RESOURCE_INSTANCE={service}"), format!("SERVICE={service}")];
        let marked = |entry: fs::DirEntry| {
            let process = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?);
            let bytes = fs::read(entry.path().join("environ")).ok()?;
            let environment = String::from_utf8_lossy(&bytes);
            let is_ours = environment.split('\0').any(|it| it.starts_with(&mark));
            let is_its = environment.split('\0').any(|it| names.iter().any(|name| name == it));
            (is_ours && is_its).then_some(process)
        };
        let enclosed = self.cgroup(service).into_iter().flat_map(|group| group.processes());
        fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(marked).chain(enclosed).collect()
    }

    fn cgroup(&self, service: &str) -> Option<Cgroup> {
        Cgroup::of(&self.daemon, service)
    }
}
