//! A checksummed copy of a member's keys, certificates and addresses, from which damaged or missing files are restored.
//!
//! A member can get its log back from the others, but only if it can reach them and prove who it is.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use shimai_io::files;

use crate::host::membership::MemberFile;

/// The name of the copy in the member's directory.
pub(crate) const FILE: &str = "identity-backup.json";

/// Files that only `cluster rebuild` changes after a member has joined. An arbiter has no `authority.key`.
const CREDENTIALS: [&str; 4] = ["member.key", "member.pem", "authority.pem", "authority.key"];

/// The contents of each file, by name.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct IdentityBackup {
    files: BTreeMap<String, String>,
    /// Of each name and its contents, in the order of the names.
    crc32c: u32,
}

impl std::fmt::Debug for IdentityBackup {
    /// Omits the contents, which include private keys.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.files.keys()).finish()
    }
}

impl IdentityBackup {
    /// Copies the files as they are now.
    pub(crate) fn take(dir: &Path) -> io::Result<Self> {
        let mut files = BTreeMap::new();
        for name in CREDENTIALS.into_iter().chain([MemberFile::FILE]) {
            match fs::read_to_string(dir.join(name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound && name == "authority.key" => {}
                text => _ = files.insert(name.to_owned(), text?),
            }
        }
        Ok(Self { crc32c: checksum(&files), files })
    }

    /// Reads the stored copy. `None` if it is missing or damaged.
    pub(crate) fn load(dir: &Path) -> Option<Self> {
        let backup: Self = serde_json::from_slice(&fs::read(dir.join(FILE)).ok()?).ok()?;
        (backup.crc32c == checksum(&backup.files)).then_some(backup)
    }

    /// The member's certificate, as PEM.
    pub(super) fn into_certificate(mut self) -> Option<String> {
        self.files.remove("member.pem")
    }

    pub(crate) fn save(&self, dir: &Path) -> io::Result<()> {
        files::replace_privately(&dir.join(FILE), &serde_json::to_vec(self)?)
    }

    /// Rewrites each credential that differs from the copy, and the addresses if they cannot be read.
    pub(crate) fn restore(&self, dir: &Path) -> io::Result<()> {
        for name in CREDENTIALS.into_iter().chain([MemberFile::FILE]) {
            let (path, Some(text)) = (dir.join(name), self.files.get(name)) else { continue };
            let is_good = |found: Vec<u8>| match name {
                MemberFile::FILE => {
                    serde_json::from_slice::<MemberFile>(&found).is_ok_and(|member_file| !member_file.listen.is_empty())
                }
                _ => found == text.as_bytes(),
            };
            if !fs::read(&path).is_ok_and(is_good) {
                DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
                files::replace_privately(&path, text.as_bytes())?;
                tracing::warn!("{} was missing or damaged, and has been restored", path.display());
            }
        }
        Ok(())
    }
}

/// Durably removes the stored copy, before a credential is replaced.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_file(dir.join(FILE)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => fs::File::open(dir)?.sync_all(),
    }
}

fn checksum(files: &BTreeMap<String, String>) -> u32 {
    files.iter().flat_map(|(name, text)| [name, text]).fold(0, |crc, part| crc32c::crc32c_append(crc, part.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MEMBER_FILE: &str = r#"{"listen":["10.0.0.1:7780"]}"#;

    fn member() -> (tempfile::TempDir, IdentityBackup) {
        let dir = tempfile::tempdir().unwrap();
        CREDENTIALS.into_iter().for_each(|name| fs::write(dir.path().join(name), name).unwrap());
        fs::write(dir.path().join(MemberFile::FILE), MEMBER_FILE).unwrap();
        let backup = IdentityBackup::take(dir.path()).unwrap();
        (dir, backup)
    }

    #[test]
    fn damaged_and_missing_files_are_restored_and_newer_addresses_are_kept() {
        let (dir, backup) = member();
        for name in backup.files.keys() {
            fs::write(dir.path().join(name), "{").unwrap();
            backup.restore(dir.path()).unwrap();
            assert_eq!(IdentityBackup::take(dir.path()).unwrap(), backup, "{name}");
        }
        fs::remove_dir_all(dir.path()).unwrap();
        backup.restore(dir.path()).unwrap();
        assert_eq!(IdentityBackup::take(dir.path()).unwrap(), backup);

        let newer = MEMBER_FILE.replace("7780", "7781");
        fs::write(dir.path().join(MemberFile::FILE), &newer).unwrap();
        backup.restore(dir.path()).unwrap();
        assert_eq!(fs::read_to_string(dir.path().join(MemberFile::FILE)).unwrap(), newer);
    }

    #[test]
    fn stored_format_is_read() {
        let (dir, backup) = member();
        fs::write(dir.path().join(FILE), include_str!("../../../tests/compat/golden/members/identity-backup.json"))
            .unwrap();
        assert_eq!(IdentityBackup::load(dir.path()), Some(backup));
    }

    #[test]
    fn copy_with_any_flipped_bit_is_rejected_or_unchanged() {
        let (dir, backup) = member();
        backup.save(dir.path()).unwrap();
        assert_eq!(IdentityBackup::load(dir.path()).as_ref(), Some(&backup));
        let whole = fs::read(dir.path().join(FILE)).unwrap();
        for (at, bit) in (0..whole.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
            let mut damaged = whole.clone();
            damaged[at] ^= 1 << bit;
            fs::write(dir.path().join(FILE), damaged).unwrap();
            assert!(IdentityBackup::load(dir.path()).is_none_or(|found| found == backup), "byte {at}, bit {bit}");
        }
    }
}
