//! The names of backups and of their files. `docs/dev/disk-formats.md` has the layout.

use std::fmt;

/// The endings of a plain image, of an encrypted one, and of the readable header of an encrypted one.
pub(super) const PLAIN: &str = "qcow2";
pub(super) const ENCRYPTED: &str = "qcow2.age";
pub(super) const HEADER: &str = "qcow2.json";
/// The file that the first backup creates in the directory of a resource, and that each one locks.
pub(super) const LOCK: &str = "lock";
/// The file beside [`LOCK`] that names the checkpoint of the last attempt, which a killed backup has not deleted.
pub(super) const LAST_BEGUN: &str = "last-begun";

/// What distinguishes the files of one writer from those of another that has chosen the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Tag {
    pub(super) checkpoint: u64,
    /// Two backups of one snapshot have the same checkpoint.
    pub(super) random: u32,
}

impl Tag {
    fn parse(text: &str) -> Option<Self> {
        let bits = u128::from_str_radix(text, 16).ok()?;
        Some(Self { checkpoint: (bits >> 32) as u64, random: bits as u32 }).filter(|it| it.to_string() == text)
    }
}

impl fmt::Display for Tag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:08x}", self.checkpoint, self.random)
    }
}

/// One backup of a resource. It has no tag if it was written to a directory, or by release 0.3.0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct BackupId {
    /// One more than the highest number that was finished when the backup began.
    pub(super) number: u32,
    pub(super) tag: Option<Tag>,
}

/// A file of a backup. The variants are in the order of their deletion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum FileKind {
    /// Written last. A backup with a tag exists only if it has this file.
    Manifest,
    /// A file of this volume, with this ending.
    Volume(u16, &'static str),
    /// Written first, with the names of the images, so that the uploads of a killed writer can be found.
    Begun,
    /// Written after the manifest if [`Self::Begun`] cannot be deleted, so that the loss of the manifest shows.
    Ended,
    /// Shows that the backup with this tag is based on one without a tag.
    ContinuedBy(Tag),
    /// Shows that the backup was deleted, and stays only for those that are based on it.
    Deleted,
}

impl BackupId {
    pub(super) const fn untagged(number: u32) -> Self {
        Self { number, tag: None }
    }

    /// Parses `NUMBER` or `NUMBER.TAG`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let Some((number, tag)) = text.split_once('.') else { return text.parse().ok().map(Self::untagged) };
        Some(Self { number: number.parse().ok()?, tag: Some(Tag::parse(tag)?) })
    }

    pub(super) fn file_name(self, kind: FileKind) -> String {
        let tag = self.tag.map(|tag| format!(".{tag}")).unwrap_or_default();
        match kind {
            FileKind::Manifest => format!("manifest{tag}"),
            FileKind::Volume(volume, ending) => format!("volume-{volume}{tag}.{ending}"),
            FileKind::Begun => format!("begun{tag}"),
            FileKind::Ended => format!("ended{tag}"),
            FileKind::Deleted => format!("deleted{tag}"),
            FileKind::ContinuedBy(next) => format!("continued-by.{next}"),
        }
    }

    pub(super) fn path(self, kind: FileKind) -> String {
        format!("{}/{}", directory_name(self.number), self.file_name(kind))
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&directory_name(self.number))?;
        self.tag.map_or(Ok(()), |tag| write!(f, ".{tag}"))
    }
}

/// The name of the file that shows that a restore is reading a backup, so that the retention keeps its chain.
///
/// The file is beside the backup's directory.
#[derive(Clone, Copy)]
pub(super) struct RestoreMarker {
    pub(super) backup: BackupId,
    /// Distinguishes two restores of one backup.
    pub(super) random: u32,
}

impl RestoreMarker {
    pub(super) fn parse(name: &str) -> Option<Self> {
        let (backup, random) = name.strip_prefix("restoring-")?.split_once('-')?;
        Some(Self { backup: BackupId::parse(backup)?, random: random.parse().ok()? })
            .filter(|it| it.to_string() == name)
    }
}

impl fmt::Display for RestoreMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "restoring-{}-{}", self.backup, self.random)
    }
}

pub(super) fn directory_name(number: u32) -> String {
    format!("{number:06}")
}

/// The inverse of [`directory_name`].
pub(super) fn backup_number(name: &str) -> Option<u32> {
    name.parse().ok().filter(|number| name == directory_name(*number) && *number < u32::MAX)
}

/// The inverse of [`BackupId::file_name`]: the tag of the file's backup, and the kind of the file.
pub(super) fn parse_file_name(name: &str) -> Option<(Option<Tag>, FileKind)> {
    let mut parts = name.split('.');
    let (tag, kind) = match (parts.next()?, parts.next().and_then(Tag::parse)) {
        ("manifest", tag @ Some(_)) => (tag, FileKind::Manifest),
        ("begun", tag @ Some(_)) => (tag, FileKind::Begun),
        ("ended", tag @ Some(_)) => (tag, FileKind::Ended),
        ("deleted", tag @ Some(_)) => (tag, FileKind::Deleted),
        ("continued-by", Some(next)) => (None, FileKind::ContinuedBy(next)),
        (stem, tag) => {
            let ending = [PLAIN, ENCRYPTED, HEADER].into_iter().find(|it| name.ends_with(it))?;
            (tag, FileKind::Volume(stem.strip_prefix("volume-")?.parse().ok()?, ending))
        }
    };
    (BackupId { number: 0, tag }.file_name(kind) == name).then_some((tag, kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_names_belong_to_a_backup() {
        let id = BackupId::parse("000007.000000000000000100000002").unwrap();
        for kind in [FileKind::Manifest, FileKind::Deleted, FileKind::Begun, FileKind::Volume(3, HEADER)] {
            assert_eq!(parse_file_name(&id.file_name(kind)), Some((id.tag, kind)));
            assert_eq!(parse_file_name(&(id.file_name(kind) + ".old")), None);
        }
        for foreign in ["", "manifest", "manifest.12", "volume-00.qcow2", "volume-0.copy.qcow2", "a/volume-0.qcow2"] {
            assert_eq!(parse_file_name(foreign), None, "{foreign}");
        }
    }
}
