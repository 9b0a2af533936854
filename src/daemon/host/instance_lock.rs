//! Allows one daemon per run directory.

use std::io::Write;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail};
use nix::unistd::Pid;
use shimai_io::lock_file::{Lock, LockError};
use shimai_io::thread_state::{Activity, ThreadState};
use shimai_io::{clock, unix};

/// How long a daemon that has ended may take to close its files.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The instance lock, which makes this the only daemon in its run directory. Dropping it removes the admin socket and
/// releases the lock.
pub(crate) struct InstanceLock {
    _lock: Lock,
    socket: PathBuf,
}

impl Drop for InstanceLock {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.socket);
    }
}

/// Takes the instance lock and binds the admin socket. The lock comes first, so an existing socket can only be a dead
/// daemon's.
pub(crate) fn take_instance_lock(run_dir: &Path) -> anyhow::Result<(InstanceLock, OwnedFd)> {
    std::fs::create_dir_all(run_dir)
        .with_context(|| format!("cannot create the run directory {}", run_dir.display()))?;
    let lock = lock(&run_dir.join("shimaid.lock"), run_dir)?;
    lock.file().set_len(0)?;
    writeln!(lock.file(), "{}", std::process::id())?;
    let socket = run_dir.join("control.sock");
    let listener = unix::listener(&socket)?;
    Ok((InstanceLock { _lock: lock, socket }, listener))
}

fn lock(path: &Path, run_dir: &Path) -> anyhow::Result<Lock> {
    let deadline = clock::now() + RELEASE_TIMEOUT;
    loop {
        let holder = match Lock::on_file(path, Duration::ZERO) {
            Err(LockError::Held { holder, .. }) => holder,
            other => return Ok(other?),
        };
        let daemon = std::fs::read_to_string(path).unwrap_or_default();
        let daemon = daemon.trim();
        let state = daemon.parse().ok().map(Pid::from_raw).and_then(|process| ThreadState::of(process, process));
        match (state.map(|state| state.activity), holder) {
            (None | Some(Activity::Exited), _) if clock::now() < deadline => clock::pause(RETRY_DELAY),
            (Some(Activity::Exited), _) => bail!(
                "the previous shimaid (process {daemon}) has ended, but still waits for a hung disk; repair that disk, or restart the machine"
            ),
            (None, Some(holder)) => {
                bail!(
                    "{} is locked by {holder}; end that process, or give this daemon its own --run-dir",
                    path.display()
                )
            }
            _ => bail!(
                "another shimaid (process {}) is using {}; give this one its own --run-dir",
                daemon,
                run_dir.display()
            ),
        }
    }
}
