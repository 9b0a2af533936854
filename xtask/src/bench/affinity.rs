//! Divides the CPUs, so that work which would run on another machine does not compete with what is measured.

use anyhow::{Result, ensure};
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

pub(super) const THIS_THREAD: Pid = Pid::from_raw(0);

/// Returns the first of these CPUs, and the others.
pub(super) fn split(mut others: CpuSet) -> Result<[CpuSet; 2]> {
    let index = (0..CpuSet::count()).find(|it| others.is_set(*it) == Ok(true)).unwrap_or(0);
    let mut first = CpuSet::new();
    others.unset(index).and(first.set(index))?;
    ensure!(others != CpuSet::new(), "this benchmark needs two CPUs");
    Ok([first, others])
}

/// Pins each thread of a process to the CPUs that `cpus_of` returns for its name.
pub(super) fn pin_threads(process: u32, cpus_of: impl Fn(&str) -> CpuSet) -> Result<()> {
    for thread in std::fs::read_dir(format!("/proc/{process}/task"))?.flatten() {
        let Ok(name) = std::fs::read_to_string(thread.path().join("comm")) else { continue };
        let id = Pid::from_raw(thread.file_name().to_string_lossy().parse()?);
        match sched_setaffinity(id, &cpus_of(name.trim_end())) {
            // The thread has ended.
            Err(Errno::ESRCH) => {}
            result => result?,
        }
    }
    Ok(())
}
