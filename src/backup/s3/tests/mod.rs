//! Takes and restores backups with the real client and a bucket in memory. No test opens a socket or reads the environment's keys.

mod bucket;
mod faults;
mod named;
mod servers;

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use shimai_control::identity::DataIdentity;
use shimai_io::clock;

use self::bucket::Bucket;
use super::client::Transport;
use super::credentials::Credentials;
use super::settings::parse_profiles;
use super::*;
use crate::chain::Piece;
use crate::directory::BackupDirectory;
use crate::encryption::Identities;
use crate::image::Source;
use crate::next_backup::{Destination, NextBackup};
use crate::qcow2::CLUSTER_BYTES;
use crate::restore::OpenBackup;
use crate::{Output, retention};

/// A volume at one checkpoint. Version `n` has written `n` to the start of cluster `n % 2`, and the last cluster never changes.
struct Volume {
    version: u8,
    since: u8,
}

impl Volume {
    fn first_bytes(version: u8) -> [u8; 3] {
        [version & !1, (version - 1) | 1, 1]
    }
}

impl Source for Volume {
    fn bytes(&self) -> u64 {
        3 * CLUSTER_BYTES
    }

    fn read(&mut self, _: bool, visit: &mut dyn FnMut(u64, &[u8]) -> Result<()>) -> Result<u64> {
        for (cluster, byte) in (0..).zip(Self::first_bytes(self.version)).filter(|it| it.1 > self.since) {
            visit(cluster * CLUSTER_BYTES, &vec![byte; CLUSTER_BYTES as usize])?;
        }
        Ok(0)
    }
}

/// A bucket, and the history of the volume's backups.
#[derive(Clone, Default)]
struct State {
    bucket: Bucket,
    /// The last byte of a checkpoint is the volume's version.
    checkpoints: Vec<CheckpointId>,
    /// The backups that have reported success, each with its version.
    reported: Vec<(BackupId, u8)>,
    /// `F` for each full one of them, and `i` for each incremental one.
    kinds: String,
    output: String,
}

#[derive(Clone, Default)]
struct Lab {
    state: Arc<Mutex<State>>,
    /// Further lines of the credentials file.
    settings: &'static str,
    keep: Option<u32>,
    is_full: bool,
    uses_parts: bool,
    /// How long ago the checkpoints are made.
    age: u64,
}

impl Lab {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// An independent copy.
    fn fork(&self) -> Self {
        Self { state: Arc::new(Mutex::new(self.state().clone())), ..self.clone() }
    }

    fn transport(&self) -> Transport {
        let lab = self.clone();
        Box::new(move |request| Ok(lab.state().bucket.serve(&request)))
    }

    fn client(&self, transport: Transport) -> Client {
        let mut profiles = BTreeMap::new();
        let common = "aws_access_key_id=k\naws_secret_access_key=s\nendpoint_url=http://localhost";
        parse_profiles(&[common, self.settings].join("\n"), &mut profiles).unwrap();
        let settings = Settings::resolve("vault", profiles, &|_| None).unwrap();
        let settings = Settings { first_pause: Duration::ZERO, always_uses_parts: self.uses_parts, ..settings };
        let current = settings.credentials.load().unwrap();
        let renewed = Credentials { token: current.token.map(|_| "renewed".into()), ..current };
        Client::new(settings, transport, Box::new(move || Ok(renewed.clone()))).unwrap()
    }

    fn directory(&self, transport: Transport) -> BackupDirectory {
        let store = S3Store::new(self.client(transport), "vault", "data/");
        BackupDirectory::new(Box::new(store), Location::parse("s3://vault/data".as_ref()).unwrap())
    }

    fn destination<'a>(
        &self,
        directory: &'a BackupDirectory,
        identity: &'a DataIdentity,
        report: &'a dyn Fn(Output),
    ) -> Destination<'a> {
        Destination {
            directory,
            identity,
            volumes: vec![0],
            recipients: Vec::new(),
            keep: self.keep,
            may_delete: &|| true,
            registrations: None,
            restored_from: None,
            register: &|_, _| false,
            shared_room: None,
            report,
        }
    }

    fn checkpoint(&self) -> CheckpointId {
        let checkpoints = &mut self.state().checkpoints;
        let next = CheckpointId(((clock::time_of_day().as_secs() - self.age) << 32) + checkpoints.len() as u64 + 1);
        checkpoints.push(next);
        next
    }

    /// Does what `shimai backup` does, with [`Volume`] in place of the daemon.
    fn back_up_to(&self, directory: &BackupDirectory) -> Result<()> {
        let identity = DataIdentity { volume_id: Some(1), ..DataIdentity::default() };
        let report = |output| self.state().output += &format!("{output:?}\n");
        let to = self.destination(directory, &identity, &report);
        let take = |is_full| {
            let known = self.state().checkpoints.clone();
            let next = NextBackup::plan(&to, &known, is_full)?;
            let checkpoint = self.checkpoint();
            let version = checkpoint.0 as u8;
            let since = next.since().map_or(0, |it| it.0 as u8);
            let written = next.write(checkpoint, &|_| Ok(Volume { version, since }))?;
            self.state().reported.push((written.id, version));
            self.state().kinds.push(if since == 0 { 'F' } else { 'i' });
            Ok(written)
        };
        let taken = retention::take_with_room(&to, &|| take(self.is_full));
        let result = taken.and_then(|written| retention::apply(&to, &written, &|| take(true)));
        result.inspect_err(|error| self.state().output += &format!("{error:#}\n"))
    }

    fn try_backup(&self) -> Result<()> {
        self.back_up_to(&self.directory(self.transport()))
    }

    fn back_up(self, count: usize) -> Self {
        (0..count).for_each(|_| self.try_backup().unwrap());
        self
    }

    /// Opens a backup, or the latest one.
    fn open(&self, id: Option<BackupId>) -> Result<OpenBackup> {
        let directory = self.directory(self.transport());
        let id = id.map_or_else(|| directory.latest()?.context("no backup"), |id| directory.resolve(id))?;
        OpenBackup::open(directory, id, false, Identities::default())
    }

    /// Restores a backup, compares its data, and returns its version.
    fn restore(&self, id: Option<BackupId>) -> Result<u8> {
        let mut backup = self.open(id)?;
        let mut found = [0; 3];
        backup.volumes[0].scan(&mut |piece| {
            if let Piece::Data(at, data) = piece {
                found[(at / CLUSTER_BYTES) as usize] = data[0];
            }
            Ok(())
        })?;
        let version = backup.summary.checkpoint as u8;
        assert_eq!(found, Volume::first_bytes(version));
        Ok(version)
    }

    #[track_caller]
    fn assert_said(&self, text: &str) {
        let output = &self.state().output;
        assert!(output.contains(text), "{output}");
    }
}
