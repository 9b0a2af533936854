//! A checksummed copy of a member's keys, certificates and addresses, from which damaged or missing files are restored.
//!
//! A member can get its log back from the others, but only if it can reach them and prove who it is.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::member::Notes;
use crate::io::files;

/// The name of the copy in the member's directory.
pub(super) const FILE: &str = "identity-backup.json";

/// Files that never change after a member has joined. An arbiter has no `authority.key`.
const CREDENTIALS: [&str; 4] = ["member.key", "member.pem", "authority.pem", "authority.key"];

/// The contents of each file, by name.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Backup {
    files: BTreeMap<String, String>,
    /// Of each name and its contents, in the order of the names.
    crc32c: u32,
}

impl std::fmt::Debug for Backup {
    /// Omits the contents, which include private keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.files.keys()).finish()
    }
}

impl Backup {
    /// Copies the files as they are now.
    pub(super) fn take(folder: &Path) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        for name in CREDENTIALS.into_iter().chain([Notes::FILE]) {
            match fs::read_to_string(folder.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && name == "authority.key" => {}
                text => _ = files.insert(name.to_owned(), text?),
            }
        }
        Ok(Self { crc32c: checksum(&files), files })
    }

    /// Reads the stored copy. `None` if it is missing or damaged.
    pub(super) fn load(folder: &Path) -> Option<Self> {
        let backup: Self = serde_json::from_slice(&fs::read(folder.join(FILE)).ok()?).ok()?;
        (backup.crc32c == checksum(&backup.files)).then_some(backup)
    }

    pub(super) fn save(&self, folder: &Path) -> io::Result<()> {
        files::replace_privately(&folder.join(FILE), &serde_json::to_vec(self)?)
    }

    /// Rewrites each credential that differs from the copy, and the addresses if they cannot be read.
    pub(super) fn restore(&self, folder: &Path) -> io::Result<()> {
        for name in CREDENTIALS.into_iter().chain([Notes::FILE]) {
            let (path, Some(text)) = (folder.join(name), self.files.get(name)) else { continue };
            let is_good = |found: Vec<u8>| match name {
                Notes::FILE => serde_json::from_slice::<Notes>(&found).is_ok_and(|notes| !notes.listen.is_empty()),
                _ => found == text.as_bytes(),
            };
            if !fs::read(&path).is_ok_and(is_good) {
                DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
                files::replace_privately(&path, text.as_bytes())?;
                tracing::warn!("{} was missing or damaged, and has been restored", path.display());
            }
        }
        Ok(())
    }
}

fn checksum(files: &BTreeMap<String, String>) -> u32 {
    files.iter().flat_map(|(name, text)| [name, text]).fold(0, |sum, part| crc32c::crc32c_append(sum, part.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOTES: &str = r#"{"listen":["10.0.0.1:7780"]}"#;

    fn member() -> (tempfile::TempDir, Backup) {
        let folder = tempfile::tempdir().unwrap();
        CREDENTIALS.into_iter().for_each(|name| fs::write(folder.path().join(name), name).unwrap());
        fs::write(folder.path().join(Notes::FILE), NOTES).unwrap();
        let backup = Backup::take(folder.path()).unwrap();
        (folder, backup)
    }

    #[test]
    fn damaged_and_missing_files_are_restored_and_newer_addresses_are_kept() {
        let (folder, backup) = member();
        for name in backup.files.keys() {
            fs::write(folder.path().join(name), "{").unwrap();
            backup.restore(folder.path()).unwrap();
            assert_eq!(Backup::take(folder.path()).unwrap(), backup, "{name}");
        }
        fs::remove_dir_all(folder.path()).unwrap();
        backup.restore(folder.path()).unwrap();
        assert_eq!(Backup::take(folder.path()).unwrap(), backup);

        let newer = NOTES.replace("7780", "7781");
        fs::write(folder.path().join(Notes::FILE), &newer).unwrap();
        backup.restore(folder.path()).unwrap();
        assert_eq!(fs::read_to_string(folder.path().join(Notes::FILE)).unwrap(), newer);
    }

    #[test]
    fn stored_format_is_read() {
        let (folder, backup) = member();
        fs::write(folder.path().join(FILE), include_str!("../../tests/compat/golden/members/identity-backup.json"))
            .unwrap();
        assert_eq!(Backup::load(folder.path()), Some(backup));
    }

    #[test]
    fn copy_with_any_flipped_bit_is_rejected_or_unchanged() {
        let (folder, backup) = member();
        backup.save(folder.path()).unwrap();
        assert_eq!(Backup::load(folder.path()).as_ref(), Some(&backup));
        let whole = fs::read(folder.path().join(FILE)).unwrap();
        for (at, bit) in (0..whole.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            fs::write(folder.path().join(FILE), damaged).unwrap();
            assert!(Backup::load(folder.path()).is_none_or(|found| found == backup), "byte {at}, bit {bit}");
        }
    }
}
