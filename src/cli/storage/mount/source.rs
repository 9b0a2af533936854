//! Opens what `mount` names: a snapshot, or one volume of a backup.

use std::path::Path;

use anyhow::Result;
use shimai_api::ErrorKind;
use shimai_backup::Location;
use shimai_backup::block_reader::BlockReader;
use shimai_backup::former_names::FormerNames;
use shimai_backup::restore::OpenBackup;
use shimai_io::date::date;
use shimai_io::files;
use shimai_model::warning;

use super::snapshot::AttachedSnapshot;
use super::{MountArguments, VIEW_TIMEOUT, refusal};
use crate::arguments::Common;
use crate::storage::arguments::parse_snapshot;
use crate::storage::fetch_view;

/// Data that never changes.
pub(super) trait Source {
    fn bytes(&self) -> u64;

    /// Fills `buffer` from a range within the data.
    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<()>;

    /// Is called every few seconds while nothing is read.
    fn maintain(&mut self) {}
}

struct MountedBackup {
    reader: BlockReader,
    /// Keeps `--keep` from deleting the chain.
    _backup: OpenBackup,
}

impl Source for MountedBackup {
    fn bytes(&self) -> u64 {
        self.reader.bytes()
    }

    fn read(&mut self, offset: u64, buffer: &mut [u8]) -> Result<()> {
        self.reader.read(offset, buffer)
    }
}

/// The names of the volume and the snapshot, or `None` for the location of a backup.
pub(super) fn snapshot_name(source: &Path) -> Result<Option<(String, String)>> {
    let Location::Directory(path) = Location::parse(source)? else { return Ok(None) };
    let Some(word) = path.to_str().filter(|it| !it.contains('/')) else { return Ok(None) };
    match parse_snapshot(word) {
        Ok(names) => Ok(Some(names)),
        Err(_) if files::exists(&path)? => Ok(None),
        Err(_) => Err(refusal(
            ErrorKind::Invalid,
            format!(
                "{word} is neither VOLUME@SNAPSHOT nor the path of a backup; to mount a volume itself, run `shimai volume set VOLUME --mount DIR`"
            ),
        )),
    }
}

/// A source that is known, and neither attached nor marked as in use yet.
pub(super) enum Found {
    Snapshot { volume: String, snapshot: String },
    Backup { backup: Box<OpenBackup>, index: usize },
}

impl Found {
    /// This may read a key from the terminal.
    pub(super) fn find(
        common: &Common,
        source: &Path,
        arguments: &MountArguments,
        warn: &dyn Fn(&str),
    ) -> Result<Self> {
        if let Some((volume, snapshot)) = snapshot_name(source)? {
            if arguments.identity.is_some() || arguments.volume.is_some() {
                return Err(refusal(
                    ErrorKind::Invalid,
                    "--identity and --volume are only for backups; leave them out",
                ));
            }
            return Ok(Self::Snapshot { volume, snapshot });
        }
        let source = FormerNames::follow(&crate::backup::daemon(common), source)?;
        let backup = OpenBackup::find_at(&source, arguments.identity.as_deref())?;
        backup.check_is_unambiguous()?;
        warn_of_newer_backup(common, &backup, warn);
        let numbers = Vec::from_iter(backup.volumes.iter().map(|it| it.number));
        let index = match arguments.volume {
            Some(wanted) => numbers.iter().position(|it| *it == wanted),
            None => (numbers.len() == 1).then_some(0),
        };
        let unclear =
            || refusal(ErrorKind::Invalid, format!("the backup has the volumes {numbers:?}; choose one with --volume"));
        Ok(Self::Backup { backup: Box::new(backup), index: index.ok_or_else(unclear)? })
    }

    pub(super) fn description(&self) -> String {
        match self {
            Self::Snapshot { volume, snapshot } => format!("{volume}@{snapshot}"),
            Self::Backup { backup, .. } => backup.summary.location.clone(),
        }
    }

    pub(super) fn open(self, socket: &Path, warn: &dyn Fn(&str)) -> Result<Box<dyn Source>> {
        match self {
            Self::Snapshot { volume, snapshot } => Ok(Box::new(AttachedSnapshot::open(socket, volume, snapshot)?)),
            Self::Backup { mut backup, index } => {
                backup.mark_in_use(warn)?;
                let reader = BlockReader::new(backup.volumes.swap_remove(index), warn)?;
                Ok(Box::new(MountedBackup { reader, _backup: *backup }))
            }
        }
    }
}

/// Checks that the source could be opened, and returns its description. It changes nothing.
pub(super) fn rehearse(common: &Common, source: &Path, arguments: &MountArguments) -> Result<String> {
    let warn = &|warning: &str| remark!("{warning}");
    let found = Found::find(common, source, arguments, warn)?;
    let description = found.description();
    match found {
        Found::Snapshot { volume, snapshot } => AttachedSnapshot::rehearse(&common.socket(), volume, snapshot)?,
        Found::Backup { mut backup, index } => drop(BlockReader::new(backup.volumes.swap_remove(index), warn)?),
    }
    Ok(description)
}

/// Each node may have a directory of its own, so the latest backup here need not be the newest one.
fn warn_of_newer_backup(common: &Common, backup: &OpenBackup, warn: &dyn Fn(&str)) {
    if !backup.summary.is_latest {
        return;
    }
    let volumes = fetch_view(&common.socket(), Some(VIEW_TIMEOUT)).unwrap_or_default().volumes;
    let newest = volumes.into_iter().find(|it| it.name == backup.description.name).and_then(|it| it.newest_backup);
    if let Some(newer) = newest.filter(|it| it.at > backup.taken_at()) {
        let writer = newer.node;
        let when = date(newer.at);
        let location = newer.location;
        warn(&warning!(Existing, "WARNING: {writer} wrote a newer backup on {when} to {location}"));
    }
}
