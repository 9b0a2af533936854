//! Keeps backups in an S3 bucket. It needs no conditional write and no deletion, but a listing must show each finished write.
//!
//! Invariants: no key is written twice, because each has the tag of its writer. The manifest of a backup is written after its
//! images, and deleted before them. Only the retention and `named` delete the images of another writer.

pub(super) mod client;
mod credentials;
mod download;
mod error;
mod http;
mod new_backup;
pub(super) mod settings;
mod signature;
mod spool;
mod trial;
mod upload;
pub(super) mod xml;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use shimai_model::destruction::Permit;
use shimai_model::ids::CheckpointId;

use self::client::Client;
use self::download::{Download, Window};
use self::error::{S3Error, unless_missing};
use self::http::HttpClient;
use self::new_backup::Uploads;
use self::settings::Settings;
pub use self::settings::environment;
use self::spool::Spool;
pub(super) use self::trial::trial;
use super::Location;
use super::failure::FailedRequest;
use super::names::{BackupId, FileKind, RestoreMarker, backup_number, directory_name, parse_file_name};
use super::store::{Attempt, ChainLimits, Contents, Expiry, Input, MarkerStore, NewBackup, Store};

/// The number of killed writers that one backup cleans up after. A write-once bucket keeps listing them.
const CLEANUPS_MAX: usize = 4;
const MARKER_BYTES_MAX: u64 = 1 << 20;

struct S3Store {
    client: Arc<Client>,
    bucket: String,
    prefix: String,
    window: Rc<RefCell<Window>>,
}

pub(super) fn open(bucket: &str, prefix: &str) -> Result<Box<dyn Store>> {
    // A wrong setting says nothing about the backups either.
    let failed = |error| io::Error::other(FailedRequest { cause: format!("{error:#}").into(), is_archived: false });
    Ok(Box::new(S3Store::new(connect(bucket).map_err(failed)?, bucket, prefix)))
}

fn connect(bucket: &str) -> Result<Client> {
    let settings = Settings::find(bucket)?;
    let bucket = bucket.to_owned();
    let http = HttpClient::new(&settings.url, settings.ca_bundle.as_deref())?;
    let url = settings.url.clone();
    let renew = move || {
        let current = Settings::find(&bucket)?;
        ensure!(current.url == url, "the S3 endpoint was changed in the meantime; repeat the command");
        current.credentials.load()
    };
    Client::new(settings, Box::new(move |request| http.send(request)), Box::new(renew))
}

impl S3Store {
    fn new(client: Client, bucket: &str, prefix: &str) -> Self {
        Self { client: Arc::new(client), bucket: bucket.into(), prefix: prefix.into(), window: Rc::default() }
    }

    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    fn place(&self, path: &str) -> Location {
        Location::S3 { bucket: self.bucket.clone(), prefix: self.prefix.clone() }.join(path)
    }

    /// Aborts the uploads that the marker of a backup names. MinIO lists an upload only by its whole key.
    fn abort_uploads(&self, id: BackupId) -> Result<(), S3Error> {
        let marker = unless_missing(self.client.read(&self.key(&id.path(FileKind::Begun)), 0..MARKER_BYTES_MAX))?;
        for (_, kind) in String::from_utf8_lossy(&marker.unwrap_or_default().0).lines().filter_map(parse_file_name) {
            upload::abort_leftovers(&self.client, &self.prefix, Some(&id.path(kind)))?;
        }
        Ok(())
    }
}

impl Store for S3Store {
    fn list(&self, directory: &str) -> io::Result<Vec<String>> {
        let found =
            self.client.list(&(self.key(directory) + if directory.is_empty() { "" } else { "/" }), Some("/"))?;
        let names = BTreeSet::from_iter(found.keys().map(|key| key.trim_end_matches('/')));
        Ok(names.into_iter().filter(|name| !["", ".", ".."].contains(name)).map(str::to_owned).collect())
    }

    /// Only objects count, because a versioned bucket can list the prefix of a deleted backup.
    fn contents(&self) -> io::Result<Contents> {
        let mut contents = Contents::default();
        for (path, file) in self.client.list(&self.prefix, None)? {
            if let Some((directory, name)) = path.split_once('/').filter(|(_, name)| !name.is_empty())
                && let Some(number) = backup_number(directory)
            {
                contents.add(number, name, file);
            } else if let Some(marker) = RestoreMarker::parse(&path) {
                contents.restores.push((marker, file));
            }
        }
        Ok(contents)
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Input>> {
        Ok(Box::new(Download::open(Arc::clone(&self.client), Rc::clone(&self.window), self.key(path))?))
    }

    fn keep_downloads(&self, bytes: u64) -> Result<()> {
        self.window.borrow_mut().spool = Some(Spool::create(bytes)?);
        Ok(())
    }

    fn warnings(&self) -> Vec<String> {
        self.client.settings.warnings.clone()
    }

    fn chain_limits(&self) -> Option<ChainLimits> {
        Some(self.client.settings.chain_limits)
    }

    fn expiry(&self, path: &str) -> io::Result<Option<Expiry>> {
        Ok(self.client.expiry(&self.key(path))?)
    }

    fn clean_up(&self, contents: &Contents) -> io::Result<()> {
        let is_abandoned = |id: &BackupId| contents.file(*id, FileKind::Begun).is_some_and(|it| it.is_old);
        for id in contents.unfinished().rev().filter(is_abandoned).take(CLEANUPS_MAX) {
            self.abort_uploads(id)?;
            // A write-once bucket refuses this.
            let _ = self.client.delete(&self.key(&id.path(FileKind::Begun)));
        }
        Ok(upload::abort_leftovers(&self.client, &self.prefix, None)?)
    }

    fn abandoned_checkpoints(&self, contents: &Contents) -> Vec<CheckpointId> {
        // The newest writer may still run.
        contents.unfinished().rev().filter_map(|id| Some(CheckpointId(id.tag?.checkpoint))).skip(1).collect()
    }

    fn begin(&self, attempt: &Attempt) -> Result<Box<dyn NewBackup + '_>> {
        Ok(Box::new(Uploads::begin(self, attempt).with_context(|| self.place(&directory_name(attempt.id.number)))?))
    }

    fn mark_deleted(&self, backup: BackupId) -> io::Result<()> {
        Ok(self.client.put(&self.key(&backup.path(FileKind::Deleted)), false, Vec::new())?)
    }

    fn markers(&self) -> Box<dyn MarkerStore> {
        Box::new(S3Markers { client: Arc::clone(&self.client), prefix: self.prefix.clone() })
    }

    fn delete(&self, backup: &Permit<BackupId>, contents: &Contents) -> Result<()> {
        let id = *backup.target();
        ensure!(
            !contents.with_foreign_files.contains(&id.number),
            "it has files that are not part of a backup; move them elsewhere"
        );
        if !contents.is_finished(id) && contents.file(id, FileKind::Begun).is_some() {
            // A key may lack the permission, which each backup reports.
            let _ = self.abort_uploads(id);
        }
        self.unmark_all_restores(id, contents);
        Ok(contents.kinds(id).try_for_each(|kind| self.client.delete(&self.key(&id.path(kind))))?)
    }
}

struct S3Markers {
    client: Arc<Client>,
    prefix: String,
}

impl MarkerStore for S3Markers {
    fn mark_restoring(&self, marker: RestoreMarker) -> io::Result<()> {
        Ok(self.client.put_marker(&format!("{}{marker}", self.prefix))?)
    }

    fn unmark_restoring(&self, marker: RestoreMarker) -> io::Result<()> {
        Ok(self.client.delete(&format!("{}{marker}", self.prefix))?)
    }
}

#[cfg(test)]
mod tests;
