//! Fills a new volume from a disk image, a block device or a directory, for `volume create --from`.
//!
//! ```text
//!   an image or a device ──NBD──────────────────────────────► the Primary's export
//!   a directory ──files──► a private mount ──► a block device ──┘
//! ```
//!
//! To the cluster, an import is the restore of a new volume: only its writer can open the volume until it has finished.
//!
//! Invariants: the source is only read. An import finishes only after its data is durable, was read back, and equals the source.
//! Memory does not grow with the amount of data.

mod error;
mod image;
mod image_writer;
mod qcow2;
mod sparse;
mod tree;

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde::{Deserialize, Serialize};
use shimai_client::admin::{ResponseStream, send_request};
use shimai_client::nbd::{ExportAddress, ServerAddress};
use shimai_control::Response;
use shimai_control::private_request::PrivateRequest;

pub use self::error::{CopyError, SourceError};
pub use self::image::{Image, ImageFormat};
use self::image_writer::ImageWriter;
pub(super) use self::qcow2::fuzz as fuzz_qcow2;
pub use self::tree::Tree;
use super::requests::DaemonRequest;
use super::{Daemon, room};

/// The shortest time between two reports of progress.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

/// The data for a new volume.
pub enum Source {
    Image(Image),
    Directory(Tree),
}

/// What the operator has stated about a source, and which parts of it the volume may lack.
#[derive(Clone, Copy, Debug, Default)]
pub struct SourceOptions {
    /// The format of an image. Without it, an image must be unmistakable.
    pub format: Option<ImageFormat>,
    /// Whether to leave out the file systems that are mounted below a directory.
    pub one_file_system: bool,
    /// Whether to leave out the attributes of files that the volume cannot have.
    pub drop_attributes: bool,
}

/// Begins an import on the Primary. The daemon keeps the [`Destination`] until the import ends or the client disconnects.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OpenImport {
    /// The id of the only volume that may be written, and only while that awaits its first data.
    pub volume_id: u64,
    /// The absolute path of the source.
    pub source: String,
    /// Whether the command has `--raw`.
    pub is_raw: bool,
    /// For a directory, the file system that the daemon creates.
    pub fs: Option<String>,
}

/// The reply to [`OpenImport`].
#[derive(Debug, Serialize, Deserialize)]
pub struct Destination {
    /// The id of the cluster's record.
    pub id: u64,
    /// The name of the only export that opens.
    pub export: String,
    /// An NBD socket with that export. For a directory, a block device with an empty file system.
    pub path: PathBuf,
}

/// What an import is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    Copying,
    Verifying,
}

/// What an import reports while it runs.
#[derive(Debug)]
pub enum Report {
    Progress { stage: Stage, done_bytes: u64, total_bytes: u64, elapsed: Duration },
    Warning(String),
}

impl Source {
    /// Opens a source, and makes all checks that need no volume.
    pub fn open(path: &Path, options: SourceOptions) -> Result<Self, SourceError> {
        let kind = std::fs::metadata(path)?.file_type();
        if kind.is_file() || kind.is_block_device() {
            Image::open(path, kind.is_block_device(), options.format).map(Self::Image)
        } else if !kind.is_dir() {
            Err(SourceError::WrongKind)
        } else if options.format.is_some() {
            Err(SourceError::FormatOfDirectory)
        } else {
            Tree::open(path, options).map(Self::Directory)
        }
    }

    /// A warning for each part of the source that the volume will lack.
    pub fn omissions(&self) -> Vec<String> {
        match self {
            Self::Image(image) => Vec::from_iter(image.omission()),
            Self::Directory(tree) => tree.omissions(),
        }
    }

    /// Writes the data to the volume `name`, verifies it, and ends the cluster's record, so that the volume is served.
    pub fn import(&mut self, daemon: &Daemon, name: &str, request: &OpenImport, report: &dyn Fn(Report)) -> Result<()> {
        let (mut connection, destination) = open_destination(daemon, name, request)?;
        let mut budget = Budget { allowance: &|| Ok(room::allowance(daemon, name, false)?), left: 0 };
        let finish = || daemon.require::<()>(name, &DaemonRequest::FinishImport { id: destination.id });
        match self {
            Self::Image(image) => {
                let server = ServerAddress::Unix(destination.path.clone());
                let mut writer = ImageWriter::open(&ExportAddress { server, export: destination.export.clone() })?;
                writer.write_and_verify(image, &mut budget, report)?;
                // The daemon would give up an import without a connection.
                finish()?;
                writer.close();
            }
            Self::Directory(tree) => {
                let fs = request.fs.as_deref().expect("the caller chooses a file system for a directory");
                tree.copy_and_verify(&destination.path, fs, &mut budget, report)?;
                finish()?;
            }
        }
        // The last reply comes when the daemon has closed its own connection, which excludes every other client.
        while connection.next_response()?.is_some() {}
        Ok(())
    }
}

fn open_destination(daemon: &Daemon, name: &str, request: &OpenImport) -> Result<(ResponseStream, Destination)> {
    let json = serde_json::to_string(&DaemonRequest::OpenImport(request.clone()))?;
    let step = PrivateRequest::BackupStep { resource: name.into(), json };
    let mut connection = send_request(&daemon.socket, step.encode(), None)?;
    while let Some(response) = connection.next_response()? {
        if let Response::Text(reply) = &response {
            return Ok((connection, serde_json::from_str(reply).context("cannot decode shimaid's reply")?));
        }
        if let Some(why) = response.complaint() {
            bail!("{why}");
        }
    }
    bail!("cannot decode shimaid's reply")
}

/// Keeps an import from filling a thin pool, which would fail the writes to all volumes in it.
struct Budget<'a> {
    /// Returns the bytes that may be written before its next call.
    allowance: &'a dyn Fn() -> Result<u64>,
    left: u64,
}

impl Budget<'_> {
    /// Accounts for a write. `flush` runs before each measurement, because a pool counts only what has reached it.
    fn spend(&mut self, bytes: u64, flush: &mut dyn FnMut() -> Result<()>) -> Result<()> {
        if self.left == 0 {
            flush()?;
            self.left = (self.allowance)()?;
        }
        self.left = self.left.saturating_sub(bytes);
        Ok(())
    }
}

/// Reports the progress of one stage.
struct Meter<'a> {
    report: &'a dyn Fn(Report),
    stage: Stage,
    total_bytes: u64,
    started_at: Instant,
    reported_at: Instant,
}

impl<'a> Meter<'a> {
    fn start(report: &'a dyn Fn(Report), stage: Stage, total_bytes: u64) -> Self {
        report(Report::Progress { stage, done_bytes: 0, total_bytes, elapsed: Duration::ZERO });
        let now = Instant::now();
        Self { report, stage, total_bytes, started_at: now, reported_at: now }
    }

    fn set(&mut self, done_bytes: u64) {
        if self.reported_at.elapsed() >= REPORT_INTERVAL {
            self.reported_at = Instant::now();
            let Self { stage, total_bytes, .. } = *self;
            (self.report)(Report::Progress { stage, done_bytes, total_bytes, elapsed: self.started_at.elapsed() });
        }
    }
}
