//! Sorts the files of one listing into backups.

use std::collections::{BTreeMap, BTreeSet};

use crc32c::crc32c_append;

use crate::names::{BackupId, ENCRYPTED, FileKind, RestoreMarker, parse_file_name};

/// What a listing says about one file.
#[derive(Clone, Debug, Default)]
pub(crate) struct StoredFile {
    /// `None` if the file system has returned an error.
    pub(crate) bytes: Option<u64>,
    /// Changes when an object is replaced. It is empty in a directory.
    pub(crate) etag: String,
    /// Whether the file is so old that its writer is presumed dead.
    pub(crate) is_old: bool,
}

/// The files below a location, by backup.
#[derive(Default)]
pub(crate) struct Contents {
    files: BTreeMap<BackupId, BTreeMap<FileKind, StoredFile>>,
    /// The numbers whose directories have other files too.
    pub(crate) with_foreign_files: BTreeSet<u32>,
    /// The markers of running and killed restores.
    pub(crate) restores: Vec<(RestoreMarker, StoredFile)>,
}

impl Contents {
    pub(crate) fn add(&mut self, number: u32, name: &str, file: StoredFile) {
        match parse_file_name(name) {
            Some((tag, kind)) => _ = self.files.entry(BackupId { number, tag }).or_default().insert(kind, file),
            None => _ = self.with_foreign_files.insert(number),
        }
    }

    /// Makes a directory without any file of a backup appear as a damaged one.
    pub(crate) fn reserve(&mut self, number: u32) {
        if self.with_number(number).next().is_none() {
            self.files.insert(BackupId::untagged(number), BTreeMap::new());
        }
    }

    /// All backups in order, including those that are being written and the remains of killed ones.
    pub(crate) fn all(&self) -> impl DoubleEndedIterator<Item = BackupId> {
        self.files.keys().copied()
    }

    pub(crate) fn with_number(&self, number: u32) -> impl Iterator<Item = BackupId> {
        self.files.range(BackupId::untagged(number)..).map(|(id, _)| *id).take_while(move |id| id.number == number)
    }

    pub(crate) fn finished(&self) -> impl DoubleEndedIterator<Item = BackupId> {
        self.all().filter(|id| self.is_finished(*id))
    }

    pub(crate) fn unfinished(&self) -> impl DoubleEndedIterator<Item = BackupId> {
        self.all().filter(|id| !self.is_finished(*id))
    }

    /// A backup after all finished ones that has images, but neither a manifest nor the marker of a running or killed writer.
    pub(crate) fn newest_without_manifest(&self) -> Option<BackupId> {
        let last = self.finished().next_back();
        self.unfinished().rfind(|id| {
            last.is_none_or(|last| last.number < id.number && last.tag < id.tag)
                && (self.file(*id, FileKind::Begun).is_none() || self.file(*id, FileKind::Ended).is_some())
                && !self.volumes(*id).is_empty()
        })
    }

    pub(crate) fn is_finished(&self, id: BackupId) -> bool {
        self.files.get(&id).is_some_and(|files| match id.tag {
            Some(_) => files.contains_key(&FileKind::Manifest),
            None => files.is_empty() || !self.volumes(id).is_empty(),
        })
    }

    /// Whether each numbered directory has files, and none of them is part of a backup.
    pub(crate) fn has_only_foreign_files(&self) -> bool {
        self.files.iter().all(|(id, files)| files.is_empty() && self.with_foreign_files.contains(&id.number))
    }

    pub(crate) fn is_deleted(&self, id: BackupId) -> bool {
        self.file(id, FileKind::Deleted).is_some()
    }

    pub(crate) fn is_being_restored(&self, id: BackupId) -> bool {
        self.restores.iter().any(|(marker, file)| marker.backup == id && !file.is_old)
    }

    pub(crate) fn kinds(&self, id: BackupId) -> impl Iterator<Item = FileKind> {
        self.files.get(&id).into_iter().flat_map(BTreeMap::keys).copied()
    }

    pub(crate) fn file(&self, id: BackupId, kind: FileKind) -> Option<&StoredFile> {
        self.files.get(&id)?.get(&kind)
    }

    pub(crate) fn volumes(&self, id: BackupId) -> BTreeSet<u16> {
        self.kinds(id).filter_map(|it| if let FileKind::Volume(volume, _) = it { Some(volume) } else { None }).collect()
    }

    pub(crate) fn is_encrypted(&self, id: BackupId) -> bool {
        self.kinds(id).any(|it| matches!(it, FileKind::Volume(_, ENCRYPTED)))
    }

    /// A checksum that changes when an object of a volume is added, replaced or deleted.
    pub(crate) fn fingerprint(&self, id: BackupId) -> u32 {
        let files = self.files.get(&id).into_iter().flatten().filter(|it| matches!(it.0, FileKind::Volume(..)));
        let lines =
            files.map(|(kind, file)| format!("{} {} {}\n", id.file_name(*kind), file.bytes.unwrap_or(0), file.etag));
        lines.fold(0, |sum, line| crc32c_append(sum, line.as_bytes()))
    }
}
