//! Reads the directory that defines a backup target on this node. `docs/reference/kubernetes-backups.md` lists its files.

use std::path::PathBuf;

use serde::Deserialize;
use shimai_api::action::SnapshotName;
use shimai_backup::encryption::check_recipients;
use shimai_backup::named::Task;
use shimai_backup::{Job, Location, key_file};
use shimai_io::task::spawn_blocking;
use shimai_model::Error;

use crate::host::error::RequestError;

const DIRECTORY_VARIABLE: &str = "SHIMAI_BACKUP_TARGETS";
const DIRECTORY_DEFAULT: &str = "/etc/shimai/backup-targets";

/// A backup target. It is read for each task, so that new keys need no restart.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(super) struct Target {
    url: PathBuf,
    #[serde(default)]
    encrypt_to: Vec<String>,
    #[serde(skip)]
    directory: PathBuf,
}

impl Target {
    pub(super) async fn load(name: &str) -> Result<Self, Error> {
        let parent = PathBuf::from(std::env::var_os(DIRECTORY_VARIABLE).unwrap_or_else(|| DIRECTORY_DEFAULT.into()));
        let directory = parent.join(checked(name)?);
        let read = spawn_blocking(move || Self::read(directory)).await.map_err(|_| RequestError::Interrupted)?;
        read.map_err(|why| {
            Error::usage(format!(
                "cannot use the backup target {name}; check its name, its settings and its credentials: {why:#}"
            ))
        })
    }

    fn read(directory: PathBuf) -> anyhow::Result<Self> {
        let read = |name| {
            let path = directory.join(name);
            anyhow::Context::with_context(key_file::read(&path), || path.display().to_string())
        };
        let target: Self = serde_json::from_str(&read("target.json")?)?;
        read("credentials")?;
        anyhow::ensure!(matches!(Location::parse(&target.url)?, Location::S3 { .. }), "its URL must begin with s3://");
        check_recipients(&target.encrypt_to)?;
        Ok(Self { directory, ..target })
    }

    /// The file with the secret keys, which only the restore of an encrypted backup needs.
    pub(super) fn identity(&self) -> PathBuf {
        self.directory.join("identity")
    }

    /// The job for a task on one backup, or on all.
    pub(super) fn job(&self, task: Task, backup: Option<&SnapshotName>) -> Result<Job, Error> {
        Ok(Job {
            resource: backup.map_or(Ok(""), |it| checked(&it.volume))?.into(),
            snapshot: backup.map(|it| it.snapshot.clone()),
            directory: self.url.clone(),
            recipients: self.encrypt_to.clone(),
            credentials: Some(self.directory.join("credentials")),
            task: Some(task),
            ..Job::default()
        })
    }
}

/// Refuses a name that is not one component of a path.
fn checked(name: &str) -> Result<&str, Error> {
    match !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it)) {
        true => Ok(name),
        false => Err(Error::usage("the names of a backup target and its volumes have only letters, digits, - and _")),
    }
}
