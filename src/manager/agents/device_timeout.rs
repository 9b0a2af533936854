//! The process that fails a dead daemon's devices if no other daemon takes them over in time.
//!
//! The kernel has no such limit: requests would wait for ever, and with them `umount` and a shutdown of the machine. The
//! daemon starts this process with its first device, and holds the other end of its standard input. After a SIGTERM, as at a
//! shutdown, the process fails the devices as soon as the daemon is gone.

use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;
use std::process::{ExitCode, Stdio};
use std::time::Duration;

use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::kernel_device::KernelDevice;
use shimai_io::files::retry_or_skip;
use shimai_io::task::spawn_blocking;

/// The name under which the daemon's program is [`run_device_timeout`].
pub const DEVICE_TIMEOUT: &str = "device-timeout";

/// The default of `--device-timeout`. It is less than the 60 s in which Pacemaker expects a file system to stop.
pub const DEVICE_TIMEOUT_SECONDS: u64 = 45;

/// How often the process checks whether another daemon has the devices.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// How often it checks for a daemon that cannot finish exiting.
const ZOMBIE_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the process for the daemon with the id `daemon`. The time begins to run when the result is dropped.
///
/// # Errors
/// The process cannot be started.
pub fn start_device_timeout(run_dir: &Path, daemon: u64, limit: Duration) -> io::Result<Child> {
    let mut command = Command::new("/proc/self/exe");
    command
        .arg0(DEVICE_TIMEOUT)
        .arg(std::path::absolute(run_dir)?)
        .args([daemon, limit.as_secs()].map(|it| it.to_string()));
    // In a process group of its own, it is not killed together with the daemon.
    command.current_dir("/").process_group(0).stdin(Stdio::piped()).stdout(Stdio::null()).spawn()
}

/// `RUN_DIR DAEMON SECONDS`: the child process of [`start_device_timeout`].
pub fn run_device_timeout(mut arguments: impl Iterator<Item = OsString>) -> ExitCode {
    let run_dir = arguments.next().unwrap_or_default();
    let [Some(daemon), Some(seconds)] = [(); 2].map(|()| arguments.next()?.to_str()?.parse::<u64>().ok()) else {
        return ExitCode::FAILURE;
    };
    // The name would be `exe`.
    let _ = nix::sys::prctl::set_name(c"device-timeout");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let run = |runtime: tokio::runtime::Runtime| {
        let result = runtime.block_on(fail_after_timeout(run_dir.as_ref(), daemon, Duration::from_secs(seconds)));
        // A thread may still be reading standard input.
        runtime.shutdown_background();
        result
    };
    match runtime.and_then(run) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let _ = writeln!(io::stderr(), "shimaid: cannot stop the block devices: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn fail_after_timeout(run_dir: &Path, daemon: u64, limit: Duration) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        ended = spawn_blocking(|| io::copy(&mut io::stdin(), &mut io::sink())) => drop(ended??),
        () = parent_is_zombie() => {}
    }
    let deadline = Instant::now() + limit;
    let is_waiting = |device: &KernelDevice| device.daemon == daemon && !device.has_failed;
    let may_wait = || KernelDevice::all(run_dir).map_or(true, |devices| devices.iter().any(is_waiting));
    while may_wait() && Instant::now() < deadline {
        tokio::select! {
            () = sleep(CHECK_INTERVAL) => {}
            _ = terminate.recv() => break,
        }
    }
    let devices = retry_or_skip(|| KernelDevice::all(run_dir)).await;
    let results: Vec<_> = devices.into_iter().filter(is_waiting).map(fail_abandoned).collect();
    results.into_iter().collect()
}

/// Fails a device, unless another daemon has taken it since its record was read.
pub(super) fn fail_abandoned(mut device: KernelDevice) -> io::Result<()> {
    let daemon = device.daemon;
    // Another daemon may be taking the device at this moment. The record's lock decides.
    let _ = device.update(|it| it.has_failed |= it.daemon == daemon);
    if device.daemon != daemon {
        return Ok(());
    }
    let _ = writeln!(io::stderr(), "shimaid: failing {}, because no daemon has taken it over", device.path().display());
    device.fail()
}

/// Completes when the daemon's main thread has exited. Another thread that waits for a device keeps the pipe open then.
async fn parent_is_zombie() {
    let status = format!("/proc/{}/status", nix::unistd::getppid());
    while !std::fs::read_to_string(&status).is_ok_and(|text| text.contains("State:\tZ")) {
        sleep(ZOMBIE_CHECK_INTERVAL).await;
    }
}
