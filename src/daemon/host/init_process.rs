//! The first process of a container. It runs the daemon as its child, passes signals on, and reaps orphans.
//!
//! The daemon cannot reap them itself, because a wait for any child would take the exit codes of the programs that it runs.

use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};

use nix::sys::signal::{SigSet, Signal, kill};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::Pid;

/// Runs this program again with the same arguments, and returns its exit code. Call it before any thread is started.
pub(crate) fn run() -> std::io::Result<ExitCode> {
    let signals = SigSet::from_iter([Signal::SIGCHLD, Signal::SIGTERM, Signal::SIGINT, Signal::SIGHUP]);
    signals.thread_block()?;
    let mut command = Command::new(std::env::current_exe()?);
    let mut arguments = std::env::args_os();
    command.arg0(arguments.next().unwrap_or_default()).args(arguments);
    let daemon = Pid::from_raw(command.spawn()?.id().cast_signed());
    loop {
        match signals.wait()? {
            Signal::SIGCHLD => {
                if let Some(code) = reap(daemon) {
                    return Ok(ExitCode::from(code as u8));
                }
            }
            signal => kill(daemon, signal)?,
        }
    }
}

/// Reaps the children that have exited. Returns the daemon's exit code as a shell would, if the daemon is one of them.
fn reap(daemon: Pid) -> Option<i32> {
    loop {
        match waitpid(None, Some(WaitPidFlag::WNOHANG)) {
            Ok(WaitStatus::Exited(child, code)) if child == daemon => return Some(code),
            Ok(WaitStatus::Signaled(child, signal, _)) if child == daemon => return Some(128 + signal as i32),
            Ok(WaitStatus::StillAlive) => return None,
            // A real-time signal has ended the daemon, and its status could not be decoded.
            Err(nix::errno::Errno::ECHILD) => return Some(1),
            _ => {}
        }
    }
}
