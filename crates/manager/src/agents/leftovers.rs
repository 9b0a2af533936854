//! Agents that a daemon before this one has left running.
//!
//! A daemon that is killed leaves its agents behind, in the middle of something. The next one looks at every service anew, and must
//! not do so while an old start is still at work. So before it calls anything, it ends them as if their time was up: each with its
//! process group. What they had started to stay is not among them, if it has made itself independent, as servers do.

use std::fs;
use std::path::Path;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::{Pid, getpgid};

use super::Host;

/// Says in an agent's environment which daemon's it is, by its folder, and which program it is.
pub(super) const MARK: &str = "SHIMAI_AGENT";

impl Host {
    /// What stands after the mark.
    pub(super) fn mark(&self, program: &Path) -> String {
        format!("{}:{}", self.run.display(), program.display())
    }

    /// Ends agents that a former daemon has left, and says how many. Once, before the first call.
    pub fn end_leftovers(&self) -> usize {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        let processes = entries.filter_map(|entry| Some(Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)));
        let leftovers: Vec<Pid> = processes.filter(|process| self.is_agent(*process)).collect();
        leftovers.into_iter().filter(|process| killpg(*process, Signal::SIGKILL).is_ok()).count()
    }

    /// Whether this process was begun as an agent. What agents start has the same environment, but neither their command line nor a
    /// process group of its own.
    fn is_agent(&self, process: Pid) -> bool {
        let read = |name: &str| fs::read(format!("/proc/{process}/{name}")).unwrap_or_default();
        let prefix = format!("{MARK}={}:", self.run.display());
        let environment = read("environ");
        let mark = environment.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(prefix.as_bytes()));
        let Some(program) = mark.filter(|program| !program.is_empty()) else { return false };
        read("cmdline").split(|byte| *byte == 0).any(|word| word == program) && getpgid(Some(process)) == Ok(process)
    }
}
