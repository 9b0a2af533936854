//! Finds the backup that a location means, and writes it to an export.
//!
//! Invariant: a write succeeds only if the checksums match for the very bytes that it has sent.

use std::fmt;
use std::net::Shutdown;
use std::ops::Range;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use shimai_client::nbd::{Connection, ExportAddress};
use shimai_control::backup_record::BackupSummary;
use shimai_control::identity::Description;
use shimai_io::date::date;
use shimai_io::random::random_u64;
use shimai_model::destruction::{Permit, Proof, Reading, permit};
use shimai_model::ids::CheckpointId;
use shimai_model::warning;
use shimai_nbd::terms::EXCLUSIVE;

pub use super::chain::BackedUpVolume;
use super::chain::{Piece, replaced_damage_warning};
use super::directory::BackupDirectory;
use super::encryption::Identities;
use super::header::Header;
use super::inventory::check_latest_is_unambiguous;
use super::names::{BackupId, RestoreMarker};
use super::pipeline::Pipeline;
use super::qcow2::CLUSTER_BYTES;
use super::requests::RestoredFrom;
use super::restore_lease::{RENEWAL_INTERVAL, RestoreLease};
use super::watchdog::{STALL_SECONDS_DEFAULT, run_watched};
use super::{Location, Output, activity};

/// Adjacent clusters are sent in writes of this size.
const WRITE_BYTES: usize = 512 << 10;
const WRITES_IN_FLIGHT_MAX: u64 = 8;
const ZEROES_BYTES_MAX: u64 = 128 << 20;

/// The data that a restore overwrites.
pub struct ReplacedData {
    /// Whether the backup was read before.
    is_verified: bool,
}

/// The permission to overwrite a resource, which only an [`OpenBackup`] gives.
pub type RestorePermit = Permit<ReplacedData>;

/// A backup with all the images of its chains open.
pub struct OpenBackup {
    directory: BackupDirectory,
    id: BackupId,
    /// Keeps `--keep` from deleting the backup.
    lease: Option<RestoreLease>,
    /// A location that has refused the lease is not asked again.
    has_requested_lease: bool,
    /// The size of all images.
    stored_bytes: u64,
    pub summary: BackupSummary,
    /// Releases before 0.3.0 wrote none.
    pub description: Description,
    pub volumes: Vec<BackedUpVolume>,
}

impl OpenBackup {
    /// Opens the latest backup in `location/resource` or in `location`, or else the backup that `location` is.
    pub fn find(location: &Path, resource: &str, identity: Option<&Path>) -> Result<Self> {
        let identities = Identities::read(identity)?;
        let (directory, id, is_latest) = locate(location, Some(resource))?;
        Self::open(directory, id, is_latest, identities)
    }

    /// Opens the latest backup in the directory of one resource, or else the backup that `location` is.
    pub fn find_at(location: &Path, identity: Option<&Path>) -> Result<Self> {
        let identities = Identities::read(identity)?;
        let (directory, id, is_latest) = locate(location, None)?;
        Self::open(directory, id, is_latest, identities)
    }

    pub(super) fn open(
        mut directory: BackupDirectory,
        id: BackupId,
        is_latest: bool,
        identities: Identities,
    ) -> Result<Self> {
        directory.set_identities(identities);
        // If the limit stays too low, opening a file reports the error.
        let _ = shimai_io::descriptor_limit::raise();
        let chains = directory.chains(id)?;
        let mut volumes = Vec::new();
        for chain in &chains {
            let images = chain.backups.iter().map(|it| directory.image(*it, chain.volume)).collect::<Result<_>>()?;
            volumes.push(BackedUpVolume { number: chain.volume, bytes: chain.header.label.bytes, images });
        }
        let description = chains[0].header.description.clone().unwrap_or_default();
        let summary = summary(directory.backup_dir(id), &chains[0].header, is_latest);
        let ids = chains.iter().flat_map(|chain| chain.backups.iter().map(|id| (*id, chain.volume)));
        let stored_bytes = ids.map(|(id, volume)| Ok(directory.header(id, volume)?.file_bytes)).sum::<Result<u64>>()?;
        Ok(Self { directory, id, lease: None, has_requested_lease: false, stored_bytes, summary, description, volumes })
    }

    /// Fails if this was chosen as the latest backup among those of two volumes, or if a later one may have lost its manifest.
    pub fn check_is_unambiguous(&self) -> Result<()> {
        if !self.summary.is_latest {
            return Ok(());
        }
        if let Some(id) = self.directory.known_contents().and_then(|it| it.newest_without_manifest()) {
            let newer = self.directory.backup_dir(id);
            let chosen = &self.summary.location;
            bail!("the newest backup, {newer}, has no manifest; to restore the one before it, give {chosen}");
        }
        // The backups of the other volume may have another key, so this reads the headers without one.
        check_latest_is_unambiguous(&BackupDirectory::open(self.directory.location.clone())?)
    }

    /// The time of the backup's data, in Unix seconds.
    pub fn taken_at(&self) -> u64 {
        CheckpointId(self.summary.checkpoint).made()
    }

    /// What a volume records when it was filled from this backup. `None` unless the backup is of a volume of a cluster.
    pub fn as_source(&self) -> Option<RestoredFrom> {
        let BackupSummary { volume_id, checkpoint, .. } = self.summary;
        Some(RestoredFrom { volume_id: volume_id?, checkpoint, history: self.description.history.clone() })
    }

    /// Keeps `--keep` from deleting the backup until this value is dropped. A read-only location causes only a warning.
    pub fn mark_in_use(&mut self, warn: &dyn Fn(&str)) -> Result<()> {
        if std::mem::replace(&mut self.has_requested_lease, true) {
            return Ok(());
        }
        let marker = RestoreMarker { backup: self.id, random: random_u64()? as u32 };
        match RestoreLease::acquire(self.directory.store.markers(), marker, RENEWAL_INTERVAL) {
            Ok(lease) => self.lease = Some(lease),
            Err(error) => warn(&warning!(
                Cost,
                "WARNING: cannot mark the backup as in use, so stop any backups with --keep to its location until the restore ends: {error}"
            )),
        }
        Ok(())
    }

    /// Like [`Self::verify`], and keeps what it downloads in a temporary file, from which the restore then writes.
    pub fn download_and_verify(&mut self, warn: &dyn Fn(&str)) -> Result<RestorePermit> {
        self.mark_in_use(warn)?;
        if let Err(why) = self.directory.store.keep_downloads(self.stored_bytes) {
            warn(&format!(
                "the backup is downloaded twice, to verify it and to write it; to avoid that, set TMPDIR: {why:#}"
            ));
        }
        self.verify(warn)
    }

    /// Permits writing to a volume that has never had data. A backup in a bucket is verified only while it is written.
    pub fn permit_for_new_volume(&mut self, warn: &dyn Fn(&str)) -> Result<RestorePermit> {
        self.mark_in_use(warn)?;
        if !self.directory.is_bucket() {
            return self.verify(warn);
        }
        self.directory.store.warnings().iter().for_each(|it| warn(it));
        Ok(permit(ReplacedData { is_verified: false }, Proof::Absent).expect("nothing objects to this proof"))
    }

    /// Reads all images, and permits overwriting a resource with them unless a needed block is damaged or unreadable.
    pub fn verify(&mut self, warn: &dyn Fn(&str)) -> Result<RestorePermit> {
        self.directory.store.warnings().iter().for_each(|it| warn(it));
        let read = self.volumes.iter_mut().try_for_each(|it| it.verify().map(|all| all.iter().for_each(|it| warn(it))));
        let reading = if read.is_ok() { Reading::Intact } else { Reading::Unread };
        // The operator has chosen this instant, so the age of the backup is no objection.
        match permit(ReplacedData { is_verified: true }, Proof::Successor { reading, is_as_new: true }) {
            Ok(permit) => Ok(permit),
            Err(_) => Err(read.expect_err("only a failed read is an objection").context("nothing was restored")),
        }
    }
}

impl fmt::Display for OpenBackup {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.summary.location, date(self.taken_at()))
    }
}

fn summary(place: Location, header: &Header, is_latest: bool) -> BackupSummary {
    BackupSummary {
        location: place.to_string(),
        checkpoint: header.label.checkpoint,
        volume_id: header.origin.as_ref().and_then(|origin| origin.volume_id),
        fs: header.description.as_ref().and_then(|it| it.fs.clone()),
        is_latest,
        ..BackupSummary::default()
    }
}

/// The directory and the id of a backup, and whether it was chosen as the latest.
fn locate(location: &Path, resource: Option<&str>) -> Result<(BackupDirectory, BackupId, bool)> {
    let location = Location::parse(location)?;
    // `NUMBER.TAG` is no directory.
    if let Some((parent, name)) = location.clone().absolute().split_last()
        && let Some(id @ BackupId { tag: Some(_), .. }) = BackupId::parse(name)
    {
        return locate_named(parent, id);
    }
    let location = match location {
        Location::Directory(path) => {
            Location::Directory(path.canonicalize().with_context(|| path.display().to_string())?)
        }
        url @ Location::S3 { .. } => url,
    };
    let inner = resource.map(|it| location.join(it)).filter(Location::may_have_backups);
    for candidate in inner.into_iter().chain([location.clone()]) {
        let directory = BackupDirectory::open(candidate)?;
        if let Some(last) = directory.latest()? {
            return Ok((directory, last, true));
        }
    }
    let named = location.split_last().and_then(|(parent, name)| Some((parent, BackupId::parse(name)?)));
    let (parent, id) = named.with_context(|| match resource {
        Some(resource) => format!(
            "{} has no backup of {}; give the DIRECTORY of `backup`, DIRECTORY/RESOURCE or DIRECTORY/RESOURCE/NUMBER",
            location, resource
        ),
        None => format!(
            "{location} is no backup; give DIRECTORY/VOLUME for the latest, or a path that `shimai backups DIRECTORY` lists"
        ),
    })?;
    locate_named(parent, id)
}

fn locate_named(location: Location, named: BackupId) -> Result<(BackupDirectory, BackupId, bool)> {
    let directory = BackupDirectory::open(location)?;
    directory.resolve(named).map(|id| (directory, id, false))
}

/// Whether the export at `uri` has data wherever the backup has. Zeroes do not count, because a copy may store them as a hole.
pub fn only_overwrites(backup: &mut BackedUpVolume, uri: &str) -> Result<bool> {
    let pipeline = Pipeline::new(Connection::open_with_context(&uri.parse()?, "base:allocation")?, &drop);
    let mut has_data = vec![false; pipeline.connection.bytes.div_ceil(CLUSTER_BYTES) as usize];
    let mut target = Target { pipeline, pending: Vec::new(), pending_at: 0 };
    let read = target.pipeline.read_extents(false, &mut |at, data| {
        for (number, cluster) in (at / CLUSTER_BYTES..).zip(data.chunks(CLUSTER_BYTES as usize)) {
            has_data[number as usize] = cluster.iter().any(|byte| *byte != 0);
        }
        Ok(())
    });
    target.close();
    read?;
    Ok(backup.count_data_clusters(&|number| has_data.get(number as usize) != Some(&true))? == 0)
}

/// The export that a restore overwrites.
pub struct Target<'a> {
    pipeline: Pipeline<'a>,
    /// Adjacent data that has not been sent yet, and its offset.
    pending: Vec<u8>,
    pending_at: u64,
}

impl<'a> Target<'a> {
    /// Opens the export at `uri` as its only client. `restore` is the id of the cluster's record, if there is one.
    pub fn open_exclusively(uri: &str, restore: Option<u64>, report: &'a dyn Fn(Output)) -> Result<Self> {
        let mut address: ExportAddress = uri.parse()?;
        address.export.extend(restore.map(|id| format!("/id={id:016x}")));
        address.export += EXCLUSIVE;
        Ok(Self { pipeline: Pipeline::new(Connection::open(&address)?, report), pending: Vec::new(), pending_at: 0 })
    }

    /// Writes a volume of a backup, and makes it durable. `allowance` returns the bytes of data that may be written before
    /// its next call.
    pub fn write_backup(
        &mut self,
        permit: &RestorePermit,
        volume: &mut BackedUpVolume,
        allowance: &dyn Fn() -> Result<u64>,
    ) -> Result<()> {
        // The volume may have grown since the backup, and must not mix two instants.
        self.write_zeroes(volume.bytes..self.pipeline.connection.bytes)?;
        let mut allowed = 0_u64;
        let mut has_warned = permit.target().is_verified;
        volume.scan(&mut |piece| match piece {
            Piece::Data(at, data) => {
                if allowed == 0 {
                    // A pool counts only what has reached it.
                    self.flush()?;
                    allowed = allowance()?;
                }
                allowed = allowed.saturating_sub(CLUSTER_BYTES);
                self.write(at, &data)
            }
            Piece::Zeroes(range) => self.write_zeroes(range),
            Piece::Bad(place, bad) => Err(bad).context(place.clone()),
            Piece::Replaced(place) => {
                if !std::mem::replace(&mut has_warned, true) {
                    (self.pipeline.report)(Output::Note(replaced_damage_warning(place)));
                }
                Ok(())
            }
        })?;
        self.flush()
    }

    /// Like [`Self::write_backup`]. If that stalls, another thread ends the connection, so that the daemon can undo the restore, and
    /// calls `on_stall` with the seconds without progress. A read from a dead file system cannot be interrupted, so `on_stall`
    /// should end the process.
    pub fn write_backup_unless_stalled(
        &mut self,
        permit: &RestorePermit,
        volume: &mut BackedUpVolume,
        allowance: &dyn Fn() -> Result<u64>,
        on_stall: &(dyn Fn(u64) + Sync),
    ) -> Result<()> {
        // An exit alone may not close the socket, because it waits for the dead file system too.
        let socket = UnixStream::from(self.pipeline.connection.clone_socket()?);
        let disconnect = || {
            // The connection may have ended already.
            let _ = socket.shutdown(Shutdown::Both);
            on_stall(STALL_SECONDS_DEFAULT);
        };
        let limit = (STALL_SECONDS_DEFAULT, Duration::from_secs(1));
        run_watched(limit, activity::count, &disconnect, || self.write_backup(permit, volume, allowance))
    }

    /// Writes the contents of the export at `uri`, and makes them durable.
    pub fn write_export(&mut self, uri: &str) -> Result<()> {
        let mut source = Pipeline::new(Connection::open_with_context(&uri.parse()?, "base:allocation")?, &drop);
        let size = source.connection.bytes;
        let mut done = 0;
        ensure!(size <= self.pipeline.connection.bytes, "the volume is smaller than its snapshot");
        source.read_extents(false, &mut |at, data| {
            self.write_zeroes(std::mem::replace(&mut done, at + data.len() as u64)..at)?;
            self.write(at, data)
        })?;
        self.write_zeroes(done..size)?;
        self.flush()
    }

    fn write(&mut self, at: u64, data: &[u8]) -> Result<()> {
        if self.pending_at + self.pending.len() as u64 != at || self.pending.len() >= WRITE_BYTES {
            self.send_pending()?;
            self.pending_at = at;
        }
        self.pending.extend_from_slice(data);
        Ok(())
    }

    fn send_pending(&mut self) -> Result<()> {
        if !self.pending.is_empty() {
            self.pipeline
                .submit(|client, cookie, out| client.write(cookie, self.pending_at, &self.pending, false, out));
            self.pending.clear();
        }
        self.pipeline.show_progress(self.pending_at);
        self.pipeline.drain(WRITES_IN_FLIGHT_MAX)
    }

    fn write_zeroes(&mut self, range: Range<u64>) -> Result<()> {
        for at in range.clone().step_by(ZEROES_BYTES_MAX as usize) {
            let bytes = ZEROES_BYTES_MAX.min(range.end - at) as u32;
            self.pipeline.submit(|client, cookie, out| client.zeroes(cookie, at, bytes, true, false, out));
            self.pipeline.show_progress(at);
            self.pipeline.drain(WRITES_IN_FLIGHT_MAX)?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<()> {
        self.send_pending()?;
        self.pipeline.drain(0)?;
        self.pipeline.submit(|client, cookie, out| client.flush(cookie, out));
        self.pipeline.drain(0)
    }

    /// Disconnects, and waits until the server has closed the connection, so that the next client is admitted.
    pub fn close(mut self) {
        self.pipeline.submit(|client, _, out| client.disconnect(out));
        // A disconnect has no reply.
        let _ = self.pipeline.drain(0);
    }
}
