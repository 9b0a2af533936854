//! Keeps backups in an S3 bucket, under the names that they would have in a directory.
//!
//! Invariants: no file of a backup is visible before all of them are uploaded. A file is created only if it does not exist, so the
//! writer that creates the first file has the backup's number. Only the retention deletes finished files.

pub(super) mod client;
mod download;
mod http;
mod lock;
pub(super) mod settings;
mod upload;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io::{self, Write};
use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Result, ensure};
use bytes::Bytes;
use rusty_s3::actions::ListObjectsV2;
use shimai_model::destruction::Permit;

use self::client::{Client, S3Error};
use self::download::{Download, Window};
use self::lock::Lock;
use self::settings::Settings;
pub use self::settings::environment;
use self::upload::Upload;
use super::store::{Input, NewBackup, Store, directory_name, files_to_delete};
use super::{Output, activity};

struct S3Store {
    client: Arc<Client>,
    prefix: String,
    window: Rc<RefCell<Window>>,
    lock: Option<Lock>,
}

pub(super) fn open(bucket: &str, prefix: &str) -> Result<Box<dyn Store>> {
    let client = Arc::new(Client::new(Settings::find(bucket)?)?);
    Ok(Box::new(S3Store { client, prefix: prefix.into(), window: Rc::default(), lock: None }))
}

impl S3Store {
    fn key(&self, path: &str) -> String {
        format!("{}{path}", self.prefix)
    }

    fn check_lock(&self) -> Result<()> {
        self.lock.as_ref().expect("a writer locks the store").check()
    }
}

impl Store for S3Store {
    fn list(&self, directory: &str) -> Result<Vec<String>> {
        let prefix = self.key(directory) + if directory.is_empty() { "" } else { "/" };
        let (bucket, credentials) = self.client.access();
        let mut action = bucket.list_objects_v2(credentials);
        action.with_prefix(prefix.clone());
        action.with_delimiter("/");
        let (mut names, mut tokens) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let reply = self.client.send(action.clone(), None, Bytes::new())?;
            let page = ListObjectsV2::parse_response(reply.text()).map_err(|_| S3Error::InvalidReply)?;
            for key in page.contents.iter().map(|it| &it.key).chain(page.common_prefixes.iter().map(|it| &it.prefix)) {
                let name = key.strip_prefix(&prefix).ok_or(S3Error::InvalidReply)?.trim_end_matches('/');
                names.extend((!["", ".", ".."].contains(&name)).then(|| name.to_owned()));
            }
            activity::record();
            let Some(token) = page.next_continuation_token else { return Ok(names.into_iter().collect()) };
            ensure!(tokens.insert(token.clone()), S3Error::InvalidReply);
            action.with_continuation_token(token);
        }
    }

    fn open(&self, path: &str) -> io::Result<Box<dyn Input>> {
        Ok(Box::new(Download::open(Arc::clone(&self.client), Rc::clone(&self.window), self.key(path))?))
    }

    fn lock(&mut self, report: &dyn Fn(Output)) -> Result<()> {
        self.lock = Some(Lock::acquire(Arc::clone(&self.client), self.key("lock"), report)?);
        if let Err(error) = upload::abort_leftovers(&self.client, &self.prefix) {
            report(Output::Note(format!("cannot clean up the uploads of earlier backups: {error}")));
        }
        Ok(())
    }

    fn write_note(&self, name: &str, text: &str) -> Result<()> {
        Ok(self.client.put(&self.key(name), None, text.into())?)
    }

    fn begin(&self, directory: &str) -> Result<Box<dyn NewBackup + '_>> {
        Ok(Box::new(Uploads { store: self, directory: self.key(directory), files: Vec::new() }))
    }

    fn delete(&self, backup: &Permit<u32>) -> Result<()> {
        let directory = &directory_name(*backup.target());
        self.check_lock()?;
        let names = files_to_delete(self, directory)?;
        Ok(names.iter().try_for_each(|name| self.client.delete(&self.key(&format!("{directory}/{name}"))))?)
    }
}

/// The files of a new backup.
struct Uploads<'a> {
    store: &'a S3Store,
    directory: String,
    files: Vec<Upload>,
}

impl Write for Uploads<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.files.last_mut().expect("a file was started").append(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewBackup for Uploads<'_> {
    fn start_file(&mut self, name: &str, bytes_max: u64) -> Result<()> {
        self.files.push(Upload::start(
            Arc::clone(&self.store.client),
            format!("{}/{name}", self.directory),
            bytes_max,
        )?);
        Ok(())
    }

    fn end_file(&mut self, head: &[u8]) -> Result<()> {
        Ok(self.files.last_mut().expect("a file was started").finish(head)?)
    }

    fn commit(&mut self) -> Result<()> {
        self.store.check_lock()?;
        self.files.iter_mut().try_for_each(Upload::complete)
    }
}
