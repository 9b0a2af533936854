//! The id of a snapshot that is kept in a backup target: `backup:TARGET/VOLUME/ID`. It must not change between releases.
//!
//! It refers to no catalog, so it is valid in every cluster that has the target.

use std::fmt;

use shimai_api::action::SnapshotName;
use shimai_api::build;
use shimai_api::view::SnapshotView;

use crate::names::{TARGET_LABEL, fingerprint, is_catalog_name};

/// The longest name of a target with which every handle fits the 128 bytes that CSI allows.
pub(crate) const TARGET_BYTES_MAX: usize = 24;
/// What precedes the ID in the name of the snapshot that is uploaded.
const SNAPSHOT_PREFIX: &str = "backup-";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BackupHandle {
    pub(crate) target: String,
    /// The snapshot, which exists in the cluster until it has been uploaded.
    pub(crate) source: SnapshotName,
}

/// The catalog's name for the snapshot of the backup that a caller names.
pub(crate) fn staging_name(name: &str) -> String {
    format!("{SNAPSHOT_PREFIX}{}", fingerprint(name))
}

impl BackupHandle {
    /// `None` unless the driver can have chosen these names.
    pub(crate) fn new(target: &str, volume: &str, snapshot: &str) -> Option<Self> {
        let is_valid = [target, volume, snapshot].into_iter().all(is_catalog_name)
            && target.len() <= TARGET_BYTES_MAX
            && snapshot.starts_with(SNAPSHOT_PREFIX);
        is_valid.then(|| Self {
            target: target.into(),
            source: build!(SnapshotName { volume: volume.into(), snapshot: snapshot.into() }),
        })
    }

    /// The backup for which a snapshot was taken.
    pub(crate) fn of_snapshot(snapshot: &SnapshotView) -> Option<Self> {
        Self::new(snapshot.labels.get(TARGET_LABEL)?, &snapshot.volume, &snapshot.name)
    }

    pub(crate) fn parse(handle: &str) -> Option<Self> {
        let (target, rest) = handle.strip_prefix("backup:")?.split_once('/')?;
        let (volume, id) = rest.split_once('/')?;
        Self::new(target, volume, &format!("{SNAPSHOT_PREFIX}{id}"))
    }
}

impl fmt::Display for BackupHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "backup:{}/{}/{}", self.target, self.source.volume, &self.source.snapshot[SNAPSHOT_PREFIX.len()..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handle_keeps_its_form_fits_its_limit_and_names_no_other_path() {
        let stored = BackupHandle::parse("backup:vault/data/ba7816bf8f01cfea414140de5dae2223").unwrap();
        assert_eq!(Some(stored), BackupHandle::new("vault", "data", &staging_name("abc")));
        let longest = BackupHandle::new(&"t".repeat(TARGET_BYTES_MAX), &"v".repeat(63), &staging_name(""));
        assert_eq!(longest.unwrap().to_string().len(), 128);
        for other in ["data@monday", "backup:vault/data", "backup:../data/1", "backup:vault/../1", "backup:vault/a/b/1"]
        {
            assert_eq!(BackupHandle::parse(other), None, "{other}");
        }
    }
}
