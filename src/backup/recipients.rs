//! Chooses the public keys that a backup is encrypted to.
//!
//! Invariant: only `--no-encryption` ends the encryption of a volume's backups at a location. Leaving `--encrypt-to` out does not.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, anyhow};
use shimai_control::identity::DataIdentity;
use shimai_model::ids::CheckpointId;

use super::directory::BackupDirectory;
use super::inventory::Inventory;
use super::listing::ON_DEMAND;
use super::{Job, Location, Output};

/// What shows how a resource's backups at one location are encrypted.
pub(super) struct KeySources<'a> {
    pub(super) location: &'a Location,
    /// The directory that the backup is written to.
    pub(super) directory: &'a BackupDirectory,
    pub(super) identity: &'a DataIdentity,
    /// The checkpoints since which this node tracks the changes.
    pub(super) checkpoints: &'a [CheckpointId],
    /// The volume's earlier names, oldest first.
    pub(super) former_names: &'a [String],
}

impl KeySources<'_> {
    /// The sorted keys of the job, or else of the volume's schedule for the location, or else of its last backup there.
    pub(super) fn choose(&self, job: &Job, report: &dyn Fn(Output)) -> Result<Vec<String>> {
        let mut keys = job.recipients.clone();
        if keys.is_empty() && !job.ends_encryption {
            keys = self.of_schedule().map_or_else(|| self.of_earlier_backups(), Ok)?;
            if !keys.is_empty() {
                let list = keys.join(",");
                report(Output::Note(format!(
                    "{}: encrypting to the keys that this location has had: {list}",
                    job.resource
                )));
            }
        }
        Ok(Vec::from_iter(BTreeSet::from_iter(keys)))
    }

    /// The location that a schedule would name. The backups that the API starts are in a subdirectory of it.
    fn scheduled_location(&self) -> Location {
        let location = self.location.clone().absolute();
        let parent = location.split_last().filter(|(_, name)| *name == ON_DEMAND).map(|(parent, _)| parent);
        parent.unwrap_or(location)
    }

    fn of_schedule(&self) -> Option<Vec<String>> {
        let location = self.scheduled_location();
        // Only this path is resolved, because the storage of another schedule may hang.
        let resolved = match &location {
            Location::Directory(path) => path.canonicalize().ok().map(Location::Directory),
            Location::S3 { .. } => None,
        };
        let is_same =
            |text: &str| Location::parse(Path::new(text)).is_ok_and(|it| it == location || Some(it) == resolved);
        self.identity.scheduled_recipients.iter().find(|(text, _)| is_same(text)).map(|(_, keys)| keys.clone())
    }

    fn of_earlier_backups(&self) -> Result<Vec<String>> {
        let contents = self.directory.contents()?;
        if let Some(last) = contents.finished().next_back() {
            return match self.of_last_own(self.directory)? {
                // The volume may have been restored from that backup, but another volume's keys may have no known secret key.
                None if contents.is_encrypted(last) => Err(unknown_keys(&self.directory.backup_dir(last))),
                keys => Ok(keys.unwrap_or_default()),
            };
        }
        let location = self.scheduled_location();
        let names = [&self.identity.description.name].into_iter().chain(self.former_names.iter().rev());
        let own_path = self.directory.location.clone().absolute();
        for path in names.map(|name| location.join(name)).filter(|it| *it != own_path && it.may_have_backups()) {
            if let Some(keys) = self.of_last_own(&BackupDirectory::open(path)?)? {
                return Ok(keys);
            }
        }
        Ok(Vec::new())
    }

    /// The keys of the resource's last backup in a directory. `None` if it has no backup there, or if no backup there is encrypted.
    fn of_last_own(&self, directory: &BackupDirectory) -> Result<Option<Vec<String>>> {
        let contents = directory.contents()?;
        if !contents.finished().any(|id| contents.is_encrypted(id)) {
            return Ok(None);
        }
        let inventory = Inventory::read(directory)?;
        let Some(own) = inventory.of_resource(self.identity, self.checkpoints).pop().map(|it| it.id) else {
            return Ok(None);
        };
        let contents = &inventory.contents;
        // A later backup that cannot be read may be this resource's, with other keys.
        let mut later = contents.finished().filter(|id| *id > own);
        if let Some(unreadable) = later.rfind(|id| contents.is_encrypted(*id) && inventory.get(*id).is_none()) {
            return Err(unknown_keys(&directory.backup_dir(unreadable)));
        }
        let keys = directory.any_header(own)?.map(|header| header.recipients().to_vec()).unwrap_or_default();
        if keys.is_empty() && contents.is_encrypted(own) {
            return Err(unknown_keys(&directory.backup_dir(own)));
        }
        Ok(Some(keys))
    }
}

fn unknown_keys(backup: &Location) -> anyhow::Error {
    anyhow!(
        "the previous backup {backup} is encrypted, and is damaged or of another volume; add --encrypt-to, or --no-encryption to write clear text"
    )
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tempfile::TempDir;

    use super::*;
    use crate::header::{Encryption, Header};
    use crate::origin::Origin;
    use crate::qcow2::{ImageLabel, Writer};

    fn identity(volume_id: u64) -> DataIdentity {
        let mut identity = DataIdentity { volume_id: Some(volume_id), ..DataIdentity::default() };
        identity.description.name = "data".into();
        identity
    }

    /// Writes the backup `path`, which ends with its number. An empty key means no encryption.
    fn write(root: &TempDir, path: &str, volume_id: u64, key: &str) {
        let directory = root.path().join(path);
        fs::create_dir_all(&directory).unwrap();
        let checkpoint = path.rsplit('/').next().unwrap().parse().unwrap();
        let label = ImageLabel { bytes: 512, checkpoint, parent: None, volumes: 1 };
        let origin = Some(Origin::new(checkpoint, &identity(volume_id)));
        if key.is_empty() {
            let mut writer = Writer::new(fs::File::create_new(directory.join("volume-0.qcow2")).unwrap(), label);
            writer.origin = origin;
            writer.finish(None).unwrap();
        } else {
            let encryption = Some(Encryption { recipients: vec![key.into()], checksum: 0 });
            let header = Header { label, origin, description: None, file_bytes: 0, encryption };
            fs::write(directory.join("volume-0.qcow2.json"), serde_json::to_vec(&header).unwrap()).unwrap();
            fs::write(directory.join("volume-0.qcow2.age"), "").unwrap();
        }
    }

    /// The keys for a backup of `data`, which was called `old`, or `None` for a refusal.
    fn choose(location: &Path, identity: &DataIdentity, job: &Job) -> Option<String> {
        fs::create_dir_all(location.join("data")).unwrap();
        let location = &Location::Directory(location.into());
        let directory = &BackupDirectory::open(location.join("data")).unwrap();
        let sources = KeySources { location, directory, identity, checkpoints: &[], former_names: &["old".into()] };
        sources.choose(job, &drop).ok().map(|keys| keys.concat())
    }

    #[test]
    fn full_backup_without_keys_keeps_those_of_the_last_own_backup_and_takes_none_from_another_volume() {
        let job = Job { is_full: true, ..Job::default() };
        for (backups, expected) in [
            (&[][..], Some("")),
            (&[("data/000001", 1, "a"), ("data/000002", 1, "b")], Some("b")),
            (&[("data/000001", 1, "a"), ("data/000002", 1, "")], Some("")),
            (&[("data/000001", 1, "a"), ("data/000002", 2, "")], Some("a")),
            (&[("data/000001", 1, ""), ("data/000002", 2, "b")], Some("")),
            (&[("data/000001", 2, "b")], None),
            (&[("old/000001", 1, "a")], Some("a")),
            (&[("old/000001", 2, "b")], Some("")),
        ] {
            let root = TempDir::new().unwrap();
            backups.iter().for_each(|(path, volume_id, key)| write(&root, path, *volume_id, key));
            assert_eq!(choose(root.path(), &identity(1), &job).as_deref(), expected, "{backups:?}");
        }
    }

    #[test]
    fn option_wins_over_the_schedule_and_the_schedule_over_the_last_backup() {
        let root = TempDir::new().unwrap();
        write(&root, "data/000001", 1, "last");
        let mut own = identity(1);
        own.scheduled_recipients.insert("/elsewhere".into(), vec!["other".into()]);
        let locations = [root.path().to_owned(), root.path().join(ON_DEMAND)];
        let keys = |own: &DataIdentity, job: Job| locations.each_ref().map(|it| choose(it, own, &job).unwrap());
        assert_eq!(keys(&own, Job::default()), ["last"; 2]);
        own.scheduled_recipients.insert(format!("{}/", root.path().display()), vec!["scheduled".into()]);
        assert_eq!(keys(&own, Job::default()), ["scheduled"; 2]);
        assert_eq!(keys(&own, Job { recipients: vec!["given".into()], ..Job::default() }), ["given"; 2]);
        assert_eq!(keys(&own, Job { ends_encryption: true, ..Job::default() }), [""; 2]);
    }

    #[test]
    fn encrypted_backup_without_its_header_is_not_followed_by_clear_text() {
        let root = TempDir::new().unwrap();
        write(&root, "data/000001", 1, "");
        write(&root, "data/000002", 1, "a");
        fs::remove_file(root.path().join("data/000002/volume-0.qcow2.json")).unwrap();
        assert_eq!(choose(root.path(), &identity(1), &Job::default()), None);
    }
}
