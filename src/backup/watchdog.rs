//! Fails a backup or a restore that makes no progress.
//!
//! A system call on a dead file system cannot be interrupted, so the backup runs on a thread that can be left behind.

use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Result, bail};
use parking_lot::Mutex;
use shimai_control::{Request, Verb};

use super::{Daemon, Job, Location, Output, activity, create, trial};

/// The default of `--stall-timeout`. It lets an NFS server restart.
pub(super) const STALL_SECONDS_DEFAULT: u64 = 300;

/// The name of the checkpoint that a backup is reading.
#[derive(Clone, Default)]
pub(super) struct OpenCheckpoint(Arc<Mutex<Option<String>>>);

impl OpenCheckpoint {
    pub(super) fn replace(&self, name: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.0.lock(), name)
    }
}

/// Takes a backup from the node of `daemon`, if `check` accepts its location. The process must exit after an error, because
/// the backup's thread may still exist.
pub fn take(daemon: &Daemon, job: &Job, check: fn(&Location) -> Result<()>, report: &dyn Fn(Output)) -> Result<()> {
    let location = Location::parse(&job.directory)?;
    let open = OpenCheckpoint::default();
    let (sender, outputs) = mpsc::channel();
    let worker = std::thread::Builder::new().name("backup".into()).spawn({
        let daemon = daemon.clone();
        let job = job.clone();
        let location = location.clone();
        let open = open.clone();
        move || {
            check(&location)?;
            let report = &|output| drop(sender.send(output));
            if let Some(task) = &job.task {
                return super::named::perform(&daemon, &job, task, &open, report);
            }
            match location {
                Location::Directory(_) if job.is_trial => trial::run(&daemon, &job, report),
                Location::S3 { bucket, prefix } if job.is_trial => crate::s3::trial(&bucket, &prefix, &job, report),
                _ if job.is_check => super::check::run(&job, report),
                _ => create::take(&daemon, &job, &open, report),
            }
        }
    })?;
    let seconds = job.stall_seconds.unwrap_or(STALL_SECONDS_DEFAULT);
    // Counting the waits ignores the time for which the process was stopped.
    let mut idle_seconds = 0;
    let mut count = activity::count();
    while idle_seconds < seconds {
        match outputs.recv_timeout(Duration::from_secs(1)) {
            Ok(output) => report(output),
            Err(RecvTimeoutError::Timeout) => idle_seconds += 1,
            Err(RecvTimeoutError::Disconnected) => {
                return worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            }
        }
        if count != activity::count() {
            (idle_seconds, count) = (0, activity::count());
        }
    }
    // The thread keeps its connection to the images, which would slow down writes and exclude other backups.
    if let Some(name) = open.replace(None) {
        for verb in [Verb::CheckpointRelease, Verb::CheckpointForget] {
            let mut request = Request::new(verb, Some(&job.resource));
            request.options.checkpoint = Some(name.clone());
            let _ = daemon.send(request);
        }
    }
    bail!(
        "the backup to {location} has made no progress for {seconds} seconds; check that storage, or raise --stall-timeout"
    )
}

/// Runs `work` on this thread. Another thread calls `on_stall` once if `progress` stays the same for `checks` times `interval`.
pub(super) fn run_watched<T>(
    (checks, interval): (u64, Duration),
    progress: fn() -> u64,
    on_stall: &(dyn Fn() + Sync),
    work: impl FnOnce() -> Result<T>,
) -> Result<T> {
    std::thread::scope(|scope| -> Result<T> {
        let (_running, ended) = mpsc::channel::<()>();
        std::thread::Builder::new().name("watchdog".into()).spawn_scoped(scope, move || {
            let mut idle_checks = 0;
            let mut count = progress();
            while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                let before = std::mem::replace(&mut count, progress());
                idle_checks = if before == count { idle_checks + 1 } else { 0 };
                if idle_checks == checks {
                    on_stall();
                    break;
                }
            }
        })?;
        work()
    })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[test]
    fn stall_is_reported_only_while_the_work_makes_no_progress() {
        fn rising() -> u64 {
            static COUNT: AtomicU64 = AtomicU64::new(0);
            COUNT.fetch_add(1, Ordering::Relaxed)
        }
        let stalls = |progress: fn() -> u64, wait: Duration| {
            let (sender, stalled) = mpsc::channel();
            let work = || Ok(stalled.recv_timeout(wait).is_ok());
            run_watched((2, Duration::from_millis(1)), progress, &|| sender.send(()).unwrap(), work).unwrap()
        };
        assert!(stalls(|| 0, Duration::from_secs(30)));
        assert!(!stalls(rising, Duration::from_millis(50)));
    }
}
