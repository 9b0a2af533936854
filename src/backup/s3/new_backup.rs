//! Writes the objects of one backup: its marker, its images, and last its manifest.

use std::io::{self, Write};
use std::sync::Arc;

use anyhow::Result;

use super::S3Store;
use super::upload::Upload;
use crate::names::{BackupId, FileKind, HEADER};
use crate::store::{Attempt, NewBackup};

pub(super) struct Uploads<'a> {
    store: &'a S3Store,
    id: BackupId,
    current: Option<Upload>,
    /// The keys to delete on drop, the last one first.
    temporary: Vec<String>,
    is_committed: bool,
}

impl<'a> Uploads<'a> {
    pub(super) fn begin(store: &'a S3Store, &Attempt { id, parent, ref images, .. }: &Attempt) -> Result<Self> {
        let mut uploads = Self { store, id, current: None, temporary: Vec::new(), is_committed: false };
        let names: String = images.iter().map(|kind| id.file_name(*kind) + "\n").collect();
        store.client.put(&uploads.new_key(id, FileKind::Begun), false, names.into()).map_err(io::Error::from)?;
        if let Some((parent, tag)) = parent.filter(|it| it.tag.is_none()).zip(id.tag) {
            store
                .client
                .put(&uploads.new_key(parent, FileKind::ContinuedBy(tag)), false, Vec::new())
                .map_err(io::Error::from)?;
        }
        Ok(uploads)
    }

    fn new_key(&mut self, id: BackupId, kind: FileKind) -> String {
        let key = self.store.key(&id.path(kind));
        self.temporary.push(key.clone());
        key
    }
}

impl Write for Uploads<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.current.as_mut().expect("a file was started").append(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewBackup for Uploads<'_> {
    fn start_file(&mut self, kind: FileKind, bytes_max: u64) -> Result<()> {
        let key = self.new_key(self.id, kind);
        let is_image = !matches!(kind, FileKind::Volume(_, HEADER));
        self.current = Some(Upload::new(Arc::clone(&self.store.client), key, is_image, bytes_max));
        Ok(())
    }

    fn end_file(&mut self, head: &[u8]) -> Result<u64> {
        Ok(self.current.take().expect("a file was started").finish(head)?)
    }

    fn commit(&mut self, manifest: Vec<u8>) -> Result<()> {
        // Even a failed request may store the manifest, so from here on only the marker is deleted.
        self.temporary.truncate(1);
        let key = self.store.key(&self.id.path(FileKind::Manifest));
        self.store.client.put(&key, false, manifest).map_err(io::Error::from)?;
        self.is_committed = true;
        Ok(())
    }
}

impl Drop for Uploads<'_> {
    fn drop(&mut self) {
        self.current = None;
        // The retention deletes what stays.
        let deleted = self.temporary.iter().rev().try_for_each(|key| self.store.client.delete(key));
        if deleted.is_err() && self.is_committed {
            let _ = self.store.client.put_marker(&self.store.key(&self.id.path(FileKind::Ended)));
        }
    }
}
