//! Cleanup of a demo's daemons and directory. However the demo ends, it removes them or reports what it left.
//!
//! A dedicated thread waits for signals, so that an interrupt is handled while the demo blocks on a command or the
//! load. That thread never releases the lock, so nothing new starts during cleanup.

use std::path::PathBuf;
use std::process::Child;
use std::sync::Arc;

use nix::sys::signal::{SigSet, Signal};
use parking_lot::{Mutex, MutexGuard};
use shimai_io::cgroup::Cgroup;

/// The signals that a user, a shell or an init system sends to stop a program.
const INTERRUPTS: [Signal; 3] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP];
/// By shell convention, a program ended by a signal exits with this plus the signal number.
const EXIT_SIGNAL: i32 = 128;

/// The cleanup state, shared by the demo and the signal thread.
#[derive(Clone, Debug)]
pub(super) struct Cleanup(Arc<Mutex<CleanupState>>);

/// The processes and files to clean up.
#[derive(Debug)]
pub(super) struct CleanupState {
    /// The running daemons. A cluster has three.
    pub(super) processes: [Option<Child>; 3],
    /// The run directories of daemons that start services, whose cgroups must be cleared.
    pub(super) run_dirs: Vec<PathBuf>,
    /// The demo's directory, or `None` if it is to be kept.
    directory: Option<PathBuf>,
}

impl Cleanup {
    /// Creates the cleanup state for a demo whose files will be in `dir`.
    pub(super) fn new(dir: PathBuf) -> Self {
        Self(Arc::new(Mutex::new(CleanupState {
            processes: Default::default(),
            run_dirs: Vec::new(),
            directory: Some(dir),
        })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, CleanupState> {
        self.0.lock()
    }

    /// Starts a thread that cleans up and exits on an interrupt. Programs started later inherit the blocked signals;
    /// the daemon unblocks them.
    pub(super) fn clean_up_on_interrupt(&self) {
        let signals: SigSet = INTERRUPTS.into_iter().collect();
        if signals.thread_block().is_err() {
            return;
        }
        let cleanup = self.clone();
        std::thread::spawn(move || {
            let Ok(signal) = signals.wait() else { return };
            let mut state = cleanup.lock();
            remark!("\nshimai: interrupted ({signal}); {}", state.clean_up());
            std::process::exit(EXIT_SIGNAL + signal as i32);
        });
    }
}

impl CleanupState {
    /// Kills the daemons and waits for them.
    pub(super) fn kill(&mut self) {
        for mut process in self.processes.iter_mut().filter_map(Option::take) {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Kills the daemons and removes the files. Returns a message that describes the result.
    pub(super) fn clean_up(&mut self) -> String {
        self.kill();
        self.run_dirs.drain(..).for_each(|run_dir| Cgroup::clear_all_of(&run_dir));
        match self.directory.take() {
            None => "there was nothing to clean up".into(),
            Some(dir) => match std::fs::remove_dir_all(&dir) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    format!("the daemons have stopped; cannot remove {}: {error}", dir.display())
                }
                _ => format!("the daemons have stopped and {} was removed", dir.display()),
            },
        }
    }

    /// Cancels the cleanup, so that the files and any running daemons stay.
    pub(super) fn cancel(&mut self) {
        self.directory = None;
        self.run_dirs.clear();
        // Dropping a `Child` does not kill the process.
        self.processes = Default::default();
    }
}
