//! Reads a snapshot from the device of `volume attach --snapshot`, which finds a node that has it and keeps it from being deleted.
//!
//! That device may end with the daemon, so the snapshot is attached again after a restart. A forced detach is not undone before that.
//!
//! Invariant: all reads are of the snapshot with the id that the first attachment had.

use std::fs::File;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use shimai_api::action::{AttachVolume, DetachVolume};
use shimai_api::view::VolumeView;
use shimai_api::{Action, ApiError, ChangeOptions, ErrorKind, Id, Reply, Request, build};
use shimai_backup::Daemon;
use shimai_client::admin::connect;
use shimai_cluster::catalog::owners;
use shimai_io::clock;

use super::source::Source;
use crate::backup::continuation::progress;
use crate::storage::{call, fetch_view};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// How long reads wait for a daemon that has ended.
const RESTART_TIMEOUT: Duration = Duration::from_secs(60);
/// A daemon that ends fails its devices before it closes its admin socket.
const EXIT_DELAY: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Identifies one run of the daemon by the inode and the time of its admin socket.
type DaemonRun = (u64, i64, i64);

/// `None` while no daemon runs.
fn daemon_run(socket: &Path) -> Option<DaemonRun> {
    connect(socket).ok()?;
    socket.metadata().ok().map(|it| (it.ino(), it.mtime(), it.mtime_nsec()))
}

/// A snapshot on this node, as the requests name it.
struct Attachment {
    socket: PathBuf,
    node: String,
    volume: String,
    snapshot: String,
}

impl Attachment {
    fn new(socket: &Path, volume: String, snapshot: String) -> Result<Self> {
        let progress = progress(&Daemon { socket: socket.into(), timeout: REQUEST_TIMEOUT }, &volume)?;
        Ok(Self { socket: socket.into(), node: progress.node, volume, snapshot })
    }

    fn change(&self, action: Action, options: ChangeOptions) -> Result<Reply, ApiError> {
        call(&self.socket, &Request::change(action, options), Some(REQUEST_TIMEOUT), &mut drop)
    }

    fn view(&self) -> Result<Option<VolumeView>> {
        Ok(fetch_view(&self.socket, Some(REQUEST_TIMEOUT))?.volumes.into_iter().find(|it| it.name == self.volume))
    }

    fn device_in(&self, view: &VolumeView) -> Option<String> {
        let own = view.readers.iter().find(|it| it.node == self.node && it.snapshot.as_ref() == Some(&self.snapshot));
        own?.device.clone()
    }

    /// The id and the size of the snapshot.
    fn identity_in(&self, view: &VolumeView) -> Option<(Option<Id>, u64)> {
        view.snapshots.iter().find(|it| it.name == self.snapshot).map(|it| (it.id, it.size))
    }

    /// Attaches the snapshot, unless another owner has it attached on this node.
    fn attach(&self, dry_run: bool) -> Result<()> {
        let action = Action::AttachVolume(build!(AttachVolume {
            volume: self.volume.clone(),
            snapshot: Some(self.snapshot.clone()),
            owner: Some(owners::MOUNT.into())
        }));
        match self.change(action, build!(ChangeOptions { dry_run })) {
            Err(error)
                if error.kind == ErrorKind::InUse && self.view()?.and_then(|it| self.device_in(&it)).is_some() =>
            {
                Ok(())
            }
            result => Ok(result.map(drop)?),
        }
    }

    /// Attaches the snapshot, and returns its device and its identity.
    fn open(&self) -> Result<(File, (Option<Id>, u64))> {
        self.attach(false)?;
        let found = self.view()?.and_then(|view| self.device_in(&view).zip(self.identity_in(&view)));
        let (device, identity) = found.context("the snapshot was detached in the meantime; repeat the command")?;
        Ok((File::open(&device).context(device)?, identity))
    }
}

/// Fails unless a daemon runs that can attach and detach snapshots for a mount.
pub(super) fn check_daemon(socket: &Path, volume: String, snapshot: String) -> Result<()> {
    Attachment::new(socket, volume, snapshot).map(drop)
}

/// Ends the attachment of the mounts of a snapshot.
pub(super) fn detach(socket: &Path, volume: String, snapshot: String) -> Result<()> {
    let attachment = Attachment::new(socket, volume.clone(), snapshot.clone())?;
    // A refused `mount` has attached nothing, and must be able to end without quorum.
    let is_own = |view: VolumeView| {
        view.readers.iter().any(|it| it.node == attachment.node && it.snapshot.as_ref() == Some(&snapshot))
    };
    if !attachment.view()?.is_some_and(is_own) {
        return Ok(());
    }
    let node = Some(attachment.node.clone());
    let action = Action::DetachVolume(build!(DetachVolume {
        volume,
        snapshot: Some(snapshot),
        node,
        owner: Some(owners::MOUNT.into())
    }));
    Ok(attachment.change(action, build!(ChangeOptions { if_exists: true })).map(drop)?)
}

enum State {
    Open {
        device: File,
        under: Option<DaemonRun>,
    },
    /// The daemon has ended. `why` says what keeps the device from returning.
    Waiting {
        since: Instant,
        why: anyhow::Error,
    },
    Deleted,
}

pub(super) struct AttachedSnapshot {
    attachment: Attachment,
    identity: (Option<Id>, u64),
    state: State,
}

impl AttachedSnapshot {
    pub(super) fn open(socket: &Path, volume: String, snapshot: String) -> Result<Self> {
        let under = daemon_run(socket);
        let attachment = Attachment::new(socket, volume, snapshot)?;
        let (device, identity) = attachment.open()?;
        Ok(Self { attachment, identity, state: State::Open { device, under } })
    }

    pub(super) fn rehearse(socket: &Path, volume: String, snapshot: String) -> Result<()> {
        Attachment::new(socket, volume, snapshot)?.attach(true)
    }

    fn reopen(&self) -> Result<State> {
        let under = daemon_run(&self.attachment.socket);
        // A daemon that has just started may not have its catalog yet, so only the attach proves that the snapshot is gone.
        let known = self.attachment.view()?.and_then(|view| self.attachment.identity_in(&view));
        if known.is_some_and(|it| it != self.identity) {
            return Ok(State::Deleted);
        }
        match self.attachment.open() {
            Ok((device, identity)) if identity == self.identity => Ok(State::Open { device, under }),
            Err(error) if error.downcast_ref::<ApiError>().is_none_or(|it| it.kind != ErrorKind::NotFound) => {
                Err(error)
            }
            _ => Ok(State::Deleted),
        }
    }
}

impl Source for AttachedSnapshot {
    fn bytes(&self) -> u64 {
        self.identity.1
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<()> {
        let name = format!("{}@{}", self.attachment.volume, self.attachment.snapshot);
        loop {
            match &self.state {
                State::Open { device, under } => {
                    let Err(error) = device.read_exact_at(buffer, offset) else { return Ok(()) };
                    clock::pause(EXIT_DELAY);
                    if daemon_run(&self.attachment.socket) == *under {
                        let volume = &self.attachment.volume;
                        return Err(anyhow!("cannot read byte {offset} of {name}; see `shimai why {volume}`: {error}"));
                    }
                }
                State::Waiting { since, why } if since.elapsed() >= RESTART_TIMEOUT => {
                    return Err(anyhow!("cannot attach {name} again since shimaid has ended: {why:#}"));
                }
                State::Waiting { .. } => clock::pause(RETRY_DELAY),
                State::Deleted => return Err(anyhow!("{name} was deleted while shimaid did not run on this node")),
            }
            self.maintain();
        }
    }

    fn maintain(&mut self) {
        let since = match &self.state {
            State::Open { under, .. } if daemon_run(&self.attachment.socket) != *under => Instant::now(),
            State::Waiting { since, .. } => *since,
            State::Open { .. } | State::Deleted => return,
        };
        // The next daemon removes a failed device only when that is closed.
        self.state = State::Deleted;
        self.state = self.reopen().unwrap_or_else(|why| State::Waiting { since, why });
    }
}
