//! Runs system calls that can hang on a device or file system in a child process of our own program.
//!
//! A thread that waited for a device which the daemon itself serves could not be killed, and would keep the daemon from
//! exiting. Programs such as `dd` and `sync` are no alternative, because their options and messages differ between systems.
//!
//! The child's standard input is a socket, which carries one request and its replies as lines of JSON. Parent and child
//! are the same executable, so the format needs no compatibility.

mod namespaces;
mod requests;

use std::ffi::{CString, OsStr};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::process::{ExitCode, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};
use shimai_io::shortage;
use thiserror::Error;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, Command};
use tokio::sync::{RwLock, RwLockReadGuard};

pub(super) use requests::{MountPoint, Reply, Request};

/// The name of the child process.
pub(super) const HELPER_NAME: &str = "shimai-fs";

/// Whether this program's `main` can be the child.
static HAS_ENTRY_POINT: AtomicBool = AtomicBool::new(false);

/// Each running helper holds a read lock.
static RUNNING: RwLock<()> = RwLock::const_new(());

/// Waits until no helper runs, and makes later calls wait for ever. A container does not end while one of its processes waits for
/// a paused device, so the daemon that would serve the device could not start.
pub async fn stop_file_system_calls() {
    // A waiting writer would block the second freeze of a group snapshot, for which the first one waits.
    while RUNNING.try_write().map(std::mem::forget).is_err() {
        tokio::time::sleep(super::disk::POLL_INTERVAL).await;
    }
}

/// Serves a request if `program`, the first word of the command line, says that this process is the helper for file system
/// calls. Call it at the start of `main`. A program that does not call it makes those calls on threads.
#[must_use]
pub fn run_as_file_system_helper(program: &OsStr) -> Option<ExitCode> {
    HAS_ENTRY_POINT.store(true, Ordering::Relaxed);
    if program != HELPER_NAME {
        return None;
    }
    // The name would be `exe`.
    let _ = CString::new(HELPER_NAME).map(|name| nix::sys::prctl::set_name(&name));
    let served = io::stdin().as_fd().try_clone_to_owned().and_then(|socket| requests::serve(&socket.into()));
    Some(if served.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// The reason why a call on a device or file system has failed.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileSystemError {
    /// A system call has failed with this error number.
    #[error("{}", io::Error::from_raw_os_error(*.0))]
    System(i32),
    /// The directory has another file system now.
    #[error("it is not mounted")]
    NotMounted,
    /// The call has not returned in time.
    #[error("the file system did not respond in time")]
    TimedOut,
    /// The child process has thawed the file system before it was asked to.
    #[error("the freeze reached its time limit")]
    FreezeExpired,
    /// The child process has ended without a reply.
    #[error("the helper process was killed")]
    Killed,
}

impl From<io::Error> for FileSystemError {
    fn from(error: io::Error) -> Self {
        Self::System(error.raw_os_error().unwrap_or(libc::EIO))
    }
}

impl From<nix::Error> for FileSystemError {
    fn from(error: nix::Error) -> Self {
        Self::System(error as i32)
    }
}

/// A running helper. Dropping it kills the process, unless that has a file system to thaw.
pub(super) struct Helper {
    socket: BufReader<UnixStream>,
    _child: Option<Child>,
    _running: RwLockReadGuard<'static, ()>,
}

/// Runs a request that has one reply. It has no timeout of its own.
pub(super) async fn run(request: Request) -> Result<Reply, FileSystemError> {
    let reply = async { Helper::start(&request).await?.reply().await }.await;
    reply.inspect_err(|error| match error {
        FileSystemError::System(number) => shortage::record_error(&io::Error::from_raw_os_error(*number)),
        // The kernel kills processes when it lacks memory.
        FileSystemError::Killed => shortage::record(),
        _ => {}
    })
}

impl Helper {
    pub(super) async fn start(request: &Request) -> io::Result<Self> {
        let running = RUNNING.read().await;
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        let child = if HAS_ENTRY_POINT.load(Ordering::Relaxed) {
            let mut command = Command::new("/proc/self/exe");
            command.arg0(HELPER_NAME).stdin(OwnedFd::from(theirs)).stdout(Stdio::null()).stderr(Stdio::null());
            // In its own process group, the child outlives a signal to the daemon's group.
            let must_finish = matches!(request, Request::Freeze { .. } | Request::Thaw(_));
            Some(command.process_group(0).kill_on_drop(!must_finish).spawn()?)
        } else {
            std::thread::Builder::new().name(HELPER_NAME.into()).spawn(move || requests::serve(&theirs))?;
            None
        };
        ours.set_nonblocking(true)?;
        let mut socket = UnixStream::from_std(ours)?;
        let line = serde_json::to_string(request)? + "\n";
        // This fails only if the helper has been killed, which its reply then shows.
        let _ = socket.write_all(line.as_bytes()).await;
        Ok(Self { socket: BufReader::new(socket), _child: child, _running: running })
    }

    /// Waits for the next reply. After the last one, the helper has no file open.
    pub(super) async fn reply(&mut self) -> Result<Reply, FileSystemError> {
        let mut line = String::new();
        self.socket.read_line(&mut line).await.map_err(|_| FileSystemError::Killed)?;
        serde_json::from_str(&line).unwrap_or(Err(FileSystemError::Killed))
    }

    /// Ends the helper's input, and waits for its last reply.
    pub(super) async fn finish(&mut self) -> Result<Reply, FileSystemError> {
        self.socket.shutdown().await?;
        self.reply().await
    }

    /// Ends the helper's input, and waits until the helper has exited. The socket fails only if it has.
    pub(super) async fn wait_for_exit(mut self) {
        let _ = self.socket.shutdown().await;
        let _ = self.socket.read_to_end(&mut Vec::new()).await;
    }
}
