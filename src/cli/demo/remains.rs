//! Cleanup of a demo's daemons and directory. However the demo ends, it removes them or reports what it left.
//!
//! A dedicated thread waits for signals, so that an interrupt is handled while the demo blocks on a command or the
//! load. That thread never releases the lock, so nothing new starts during cleanup.

use std::path::PathBuf;
use std::process::Child;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nix::sys::signal::{SigSet, Signal};

use crate::io::cgroup::Cgroup;

/// The signals that a user, a shell or an init system sends to stop a program.
const INTERRUPTS: [Signal; 3] = [Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP];
/// By shell convention, a program ended by a signal exits with this plus the signal number.
const EXIT_SIGNAL: i32 = 128;

/// The cleanup state, shared by the demo and the signal thread.
#[derive(Clone, Debug)]
pub(super) struct Remains(Arc<Mutex<Things>>);

/// The processes and files to clean up.
#[derive(Debug)]
pub(super) struct Things {
    /// The running daemons. A cluster has three.
    pub(super) processes: [Option<Child>; 3],
    /// The run directories of daemons that start services, whose cgroups must be cleared.
    pub(super) run_dirs: Vec<PathBuf>,
    /// The demo's directory, or `None` if it is to be kept.
    folder: Option<PathBuf>,
}

impl Remains {
    /// Creates the cleanup state for a demo whose files will be in `folder`.
    pub(super) fn new(folder: PathBuf) -> Self {
        Self(Arc::new(Mutex::new(Things { processes: Default::default(), run_dirs: Vec::new(), folder: Some(folder) })))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Things> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a thread that cleans up and exits on an interrupt. Programs started later inherit the blocked signals;
    /// the daemon unblocks them.
    pub(super) fn clear_when_interrupted(&self) {
        let signals: SigSet = INTERRUPTS.into_iter().collect();
        if signals.thread_block().is_err() {
            return;
        }
        let remains = self.clone();
        std::thread::spawn(move || {
            let Ok(signal) = signals.wait() else { return };
            let mut things = remains.lock();
            remark!("\nshimai: interrupted ({signal}); {}", things.clear());
            std::process::exit(EXIT_SIGNAL + signal as i32);
        });
    }
}

impl Things {
    /// Kills the daemons and waits for them.
    pub(super) fn kill(&mut self) {
        for mut process in self.processes.iter_mut().filter_map(Option::take) {
            let _ = process.kill();
            let _ = process.wait();
        }
    }

    /// Kills the daemons and removes the files. Returns a message that describes the result.
    pub(super) fn clear(&mut self) -> String {
        self.kill();
        self.run_dirs.drain(..).for_each(|run_dir| Cgroup::clear_all_of(&run_dir));
        match self.folder.take() {
            None => "there was nothing to clean up".into(),
            Some(folder) => match std::fs::remove_dir_all(&folder) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    format!("the daemons have stopped; cannot remove {}: {error}", folder.display())
                }
                _ => format!("the daemons have stopped and {} was removed", folder.display()),
            },
        }
    }

    /// Cancels the cleanup, so that the files and any running daemons stay.
    pub(super) fn leave(&mut self) {
        self.folder = None;
        self.run_dirs.clear();
        // Dropping a `Child` does not kill the process.
        self.processes = Default::default();
    }
}
