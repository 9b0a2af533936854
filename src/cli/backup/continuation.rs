//! Continues a restore that was interrupted: by itself after a restart of the daemon, and from the cluster's record when the command
//! is repeated.

use std::cell::Cell;
use std::io::{ErrorKind as IoErrorKind, Read};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use anyhow::Result;
use shimai_api::{ApiError, ErrorKind};
use shimai_backup::Daemon;
use shimai_backup::requests::{DaemonRequest, RestoreProgress};
use shimai_client::admin::connect;
use shimai_io::clock;

/// The restarts that one command outlasts. The restore itself may be what ends the daemon.
const RESTARTS_MAX: u32 = 3;
/// How long the daemon may take to start, to join and to get its copy in sync.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// An exiting process closes its sockets one after the other.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);
const DELAY_MIN: Duration = Duration::from_millis(250);
const DELAY_MAX: Duration = Duration::from_secs(2);

/// Runs `attempt`, and repeats it for a while if the daemon has ended during it. `has_begun` tells whether the cluster may have a
/// record of the restore. An attempt must continue from that record.
pub(crate) fn outlast_restarts<T>(
    daemon: &Daemon,
    has_begun: &Cell<bool>,
    attempt: &mut dyn FnMut() -> Result<T>,
) -> Result<T> {
    let mut restarts = 0;
    let mut deadline = clock::now();
    let mut delay = DELAY_MIN;
    loop {
        // If this fails, so does the attempt.
        let connection = connect(&daemon.socket);
        let error = match attempt() {
            Err(error) if has_begun.get() && !is_final(&error) => error,
            result => return result,
        };
        if restarts < RESTARTS_MAX && connection.is_ok_and(has_closed) {
            remark!("shimaid has ended; the restore continues if it starts again within a minute");
            restarts += 1;
            deadline = clock::now() + RESTART_TIMEOUT;
        }
        if clock::now() >= deadline {
            return Err(error);
        }
        clock::pause(delay);
        delay = DELAY_MAX.min(delay * 2);
    }
}

/// Whether an error needs an operator, whatever has happened to the daemon.
fn is_final(error: &anyhow::Error) -> bool {
    use ErrorKind::{Denied, InUse, Invalid, NoSpace};
    error.downcast_ref::<ApiError>().is_some_and(|it| matches!(it.kind, Invalid | InUse | NoSpace | Denied))
}

/// Whether the daemon has closed a connection on which it has received no request.
fn has_closed(mut connection: UnixStream) -> bool {
    match connection.set_read_timeout(Some(EXIT_TIMEOUT)).and_then(|()| connection.read(&mut [0])) {
        Ok(count) => count == 0,
        Err(error) => error.kind() == IoErrorKind::ConnectionReset,
    }
}

/// What the cluster has recorded about the restore of a volume.
pub(crate) fn progress(daemon: &Daemon, name: &str) -> Result<RestoreProgress> {
    daemon.require(name, &DaemonRequest::RestoreProgress)
}

/// Like [`progress`], after the cluster has finished what it does for an earlier attempt.
pub(crate) fn progress_when_idle(daemon: &Daemon, name: &str) -> Result<RestoreProgress> {
    let mut has_told = false;
    loop {
        let found = progress(daemon, name)?;
        if !found.is_busy {
            return Ok(found);
        }
        if !std::mem::replace(&mut has_told, true) {
            remark!("waiting until the cluster has created {name}, or has undone its interrupted restore");
        }
        clock::pause(DELAY_MIN);
    }
}
