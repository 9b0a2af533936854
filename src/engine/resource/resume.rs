//! Stores the resume record for the next daemon, reports whether a promotion continues, and pauses for a replacement or
//! a restart.
//!
//! The record is in the run directory and is never flushed, because it is void after a reboot. `replica::resume` has the rules.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use shimai_model::time::Instant;
use shimai_replica::{Resource, ResumeRecord, ResumeRefusal};
use tokio::sync::mpsc::UnboundedSender;

use super::ResourceLoop;
use crate::ParkedClients;

/// The contents of a resource's file in `RUN-DIR/resume`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResumeFile {
    /// The configuration file that the resource was started from.
    pub configuration: PathBuf,
    pub record: ResumeRecord,
}

impl ResumeFile {
    /// The file of a resource.
    pub fn path(run_dir: &Path, resource: &str) -> PathBuf {
        run_dir.join("resume").join(resource)
    }

    /// Reads a file. One that is missing or damaged means that no promotion continues.
    pub fn read(path: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(path).ok()?).ok()
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        let mut partial = path.as_os_str().to_owned();
        partial.push("~");
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&partial, serde_json::to_vec(self)?)?;
        fs::rename(partial, path)
    }
}

/// Where a resource stores its record, and the promotion that it is to continue.
#[derive(Clone, Debug)]
pub struct ResumeSpec {
    pub path: PathBuf,
    pub configuration: PathBuf,
    pub predecessor: Option<Predecessor>,
}

/// The promotion of the previous daemon.
#[derive(Clone, Debug)]
pub struct Predecessor {
    pub record: ResumeRecord,
    pub deadline: Instant,
    /// Receives the promotion's id if it continues.
    pub outcome: UnboundedSender<Result<u64, ResumeRefusal>>,
}

impl ResumeSpec {
    /// Gives a new resource the previous daemon's record, or removes one that is not used.
    pub(super) fn apply(&self, resource: &mut Resource) {
        match &self.predecessor {
            Some(Predecessor { record, deadline, .. }) => resource.resume_promotion(record.clone(), *deadline),
            None => self.store(None),
        }
    }

    fn store(&self, record: Option<&ResumeRecord>) {
        let file =
            record.map(|record| ResumeFile { configuration: self.configuration.clone(), record: record.clone() });
        match file.map(|file| file.write(&self.path)) {
            Some(Ok(())) => return,
            Some(Err(error)) => {
                tracing::warn!(
                    "cannot write {}, so block devices fail if the daemon restarts: {error}",
                    self.path.display()
                );
            }
            None => {}
        }
        if let Some(error) = fs::remove_file(&self.path).err().filter(|_| shimai_io::files::may_exist(&self.path)) {
            tracing::error!("cannot remove the outdated {}: {error}", self.path.display());
        }
    }
}

/// Why the next daemon could not continue what a resource does.
#[derive(Debug, thiserror::Error)]
pub enum ReplaceRefusal {
    #[error("a backup is reading its checkpoint")]
    Backup,
    #[error("its I/O is suspended")]
    Suspended,
    #[error(transparent)]
    Promotion(ResumeRefusal),
}

/// A request to a resource's thread that concerns the next daemon.
pub enum ResumeRequest {
    /// Asks for [`Resource::promotion_id`].
    PromotionId(Box<dyn FnOnce(Option<u64>) + Send>),
    /// Asks whether the next daemon could continue what this resource does, or why not.
    Check(Box<dyn FnOnce(Result<(), ReplaceRefusal>) + Send>),
    /// Ends all client connections for this reason without replies, and keeps the record through the next demotion.
    Pause(&'static str, Box<dyn FnOnce(()) + Send>),
    /// Stops taking the requests of NBD clients, and replies when those in flight have completed.
    HoldClients(Box<dyn FnOnce(()) + Send>),
    /// Ends that hold.
    ReleaseClients(Box<dyn FnOnce(()) + Send>),
    /// Like `Pause`, but replies with the held clients, which the next thread of this daemon continues.
    ParkClients(Box<dyn FnOnce(ParkedClients) + Send>),
}

impl ResourceLoop {
    /// Stores the record if the last event has changed it. Call it before performing that event's actions.
    #[inline]
    pub(super) fn store_resume_record(&mut self) {
        if self.resource.take_resume_record_change()
            && let Some(spec) = &self.resume
        {
            spec.store(self.resource.resume_record());
        }
    }

    /// Called after each pass of the loop.
    pub(super) fn report_resume_outcome(&mut self) {
        if let Some(outcome) = self.resource.take_resume_outcome()
            && let Some(predecessor) = self.resume.as_mut().and_then(|spec| spec.predecessor.take())
        {
            self.unpark(outcome.is_ok());
            // The daemon may have stopped waiting.
            let _ = predecessor.outcome.send(outcome);
        }
    }

    /// Called before the first pass. Without a promotion to continue, the parked clients have nothing to wait for.
    pub(super) fn unpark_unless_resuming(&mut self) {
        if self.resume.as_ref().is_none_or(|spec| spec.predecessor.is_none()) {
            self.unpark(false);
        }
    }

    fn unpark(&mut self, continues_promotion: bool) {
        if let Some(parked) = self.parked_clients.take() {
            self.nbd.unpark(parked, continues_promotion, self.now, &mut self.ring, &mut self.events);
            // The clients may have input that no completion will announce.
            self.handle_events();
        }
    }

    /// Called in each pass, before the loop waits.
    #[inline]
    pub(super) fn report_held_clients(&mut self) {
        if let Some(callback) = self.on_clients_held.take_if(|_| self.nbd.is_ready_to_park()) {
            callback(());
        }
    }

    /// Whether the daemon is being replaced. Local block devices then get no replies, and stay in the kernel for the next daemon.
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(super) fn on_resume_request(&mut self, request: ResumeRequest) {
        self.handle_events();
        match request {
            ResumeRequest::PromotionId(callback) => {
                callback(self.resource.promotion_id().filter(|_| !self.is_paused()))
            }
            ResumeRequest::Check(callback) => callback(self.check_replaceable()),
            ResumeRequest::Pause(reason, callback) => {
                self.pause(reason);
                callback(());
            }
            ResumeRequest::HoldClients(callback) => {
                self.nbd.hold_clients();
                self.on_clients_held = Some(callback);
            }
            ResumeRequest::ReleaseClients(callback) => {
                self.on_clients_held = None;
                self.nbd.release_clients(self.now);
                callback(());
            }
            ResumeRequest::ParkClients(callback) => {
                let parked = self.nbd.park(&self.volume_snapshots.exports, &mut self.events);
                self.pause("the resource is restarting");
                callback(parked);
            }
        }
    }

    fn check_replaceable(&self) -> Result<(), ReplaceRefusal> {
        if self.images.is_some() {
            return Err(ReplaceRefusal::Backup);
        }
        if self.resource.status(self.now).suspended.any() {
            return Err(ReplaceRefusal::Suspended);
        }
        self.resource.check_resumable().map_err(ReplaceRefusal::Promotion)
    }

    /// An error reply would reach the applications, but a client whose connection ends sends its requests again.
    fn pause(&mut self, reason: &str) {
        self.is_paused = true;
        self.nbd.abort_all(reason, self.now, &mut self.ring);
        self.resource.pause_promotion();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The daemon that reads the file may be a later release than the one that wrote it.
    #[test]
    fn released_resume_file_is_read_and_written_unchanged() {
        let text = include_str!("../../../tests/compat/run_directory/resume.json");
        let file: ResumeFile = serde_json::from_str(text).unwrap();
        assert_eq!((file.record.promotion, file.record.grant), (u64::MAX - 1, Some((7, 5))));
        assert_eq!(file.record.generations[&0], [4096, 8192]);
        let dir = tempfile::tempdir().unwrap();
        let path = ResumeFile::path(dir.path(), "data");
        file.write(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), text.trim_end());
        for length in 0..text.trim_end().len() {
            fs::write(&path, &text[..length]).unwrap();
            assert_eq!(ResumeFile::read(&path), None);
        }
    }
}
