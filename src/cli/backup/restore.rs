//! The `restore` command. It writes a backup through the Primary's export, which updates all copies, from any member. No other client can open the
//! volume meanwhile, and the daemon has a record of the restore from before its first write until after its last.

use std::cell::Cell;

use anyhow::{Context, Result, bail, ensure};
use shimai_api::{self as api, PrepareRestore, Reply, build};
use shimai_backup::former_names::FormerNames;
use shimai_backup::requests::DaemonRequest;
use shimai_backup::restore::{OpenBackup, RestorePermit, Target};
use shimai_control::backup_record::Step;
use shimai_model::shell;
use shimai_model::warning;

use super::continuation::{outlast_restarts, progress_when_idle};
use super::primary::Primary;
use super::take::Printer;
use super::{Restore, daemon, room};
use crate::arguments::Common;
use crate::device::without_automatic_devices;
use crate::dispatch::exit_with_error;
use crate::{confirmation, storage};

pub(crate) fn restore(common: &Common, options: &Restore) -> Result<u8> {
    let name = &options.resource;
    let Some(location) = &options.backup else {
        daemon(common).require::<()>(name, &DaemonRequest::AbandonRestore)?;
        tell!("{name} has no unfinished restore on this node any more; check its data");
        return Ok(0);
    };
    let former_names = FormerNames::of(&daemon(common), name);
    let directory = former_names.latest_directory(location, name)?;
    let mut backup = OpenBackup::find(location, directory, options.identity.as_deref())?;
    backup.check_is_unambiguous()?;
    if options.dry_run {
        warn_of_newer_backup(common, name, &backup);
        backup.verify(&|warning| remark!("{warning}"))?;
        tell!("{backup} is intact");
        return Ok(0);
    }
    without_automatic_devices(common, name, || overwrite(common, options, backup))
}

fn overwrite(common: &Common, options: &Restore, mut backup: OpenBackup) -> Result<u8> {
    let name = &options.resource;
    let run = Restoration { force: options.force, ..Restoration::new(common, name)? };
    let progress = progress_when_idle(&daemon(common), name)?;
    let warnings = run.exports(&Primary::find(daemon(common), name)?, &backup)?.1;
    warnings.iter().for_each(|warning| remark!("{warning}"));
    let takes_snapshot = run.check_with_cluster(&backup, !options.no_snapshot)?;
    // A schedule may run while the prompt waits.
    backup.mark_in_use(&|warning| remark!("{warning}"))?;
    let losses = Vec::from_iter(
        (!options.yes).then(|| format!("all data on {name} will be replaced by {backup}, on every copy")),
    );
    if let Err(exit) = confirmation::require_confirmation(&losses, "Restore it?", "restore --yes") {
        return Ok(exit);
    }
    let permit = backup.download_and_verify(&|warning| remark!("{warning}"))?;
    // A resource outside the catalog does not start again with its daemon.
    let snapshot = outlast_restarts(&daemon(common), &Cell::new(progress.volume_id.is_some()), &mut || {
        let current = progress_when_idle(&daemon(common), name)?;
        ensure!(current.volume_id == progress.volume_id, "{name} was restored or replaced in the meantime");
        run.write(&permit, &mut backup, takes_snapshot)
    })?;
    // This restore has taken the place of a `volume create --from-backup`.
    if progress.command.is_some_and(|command| command.is_new_volume) {
        daemon(common).require::<()>(name, &DaemonRequest::EndRestore)?;
    }
    tell!("{name} was restored from {backup}");
    if let Some(snapshot) = snapshot {
        tell!("{}", api::Note::ReplacedDataSaved { volume: name.clone(), snapshot });
    }
    report_unused_space(common, name, &backup);
    Ok(0)
}

/// Says how to grow a file system that the cluster had mounted, if the volume is larger than its backup.
fn report_unused_space(common: &Common, name: &str, backup: &OpenBackup) {
    // A volume of the cluster is a resource with one volume.
    if backup.description.mount.is_some()
        && let Some(bytes) =
            Primary::find(daemon(common), name).ok().and_then(|it| Some(it.status.volumes.first()?.size_sectors * 512))
        && bytes > backup.volumes[0].bytes
    {
        let size = format!("{}K", bytes >> 10);
        tell!(
            "{name} is larger than its backup, and a restored file system has its former size; once the cluster mounts it again, run `shimai volume grow {name} --size {size}`"
        );
    }
}

/// Asks the daemon, if one runs, whether the cluster knows a newer backup. That is no error for a dry run, because it is normal for
/// a volume with two locations.
fn warn_of_newer_backup(common: &Common, name: &str, backup: &OpenBackup) {
    if backup.summary.is_latest
        && Restoration::new(common, name).is_ok()
        && let Err(why) = daemon(common).step(name, Step::Check(backup.summary.clone()))
    {
        remark!("{}", warning!(Cost, "WARNING: a restore from this location would fail: {why:#}"));
    }
}

/// The restore of one resource.
pub(crate) struct Restoration<'a> {
    common: &'a Common,
    name: &'a str,
    /// Whether to continue although NBD clients are connected or may reconnect.
    force: bool,
}

impl<'a> Restoration<'a> {
    pub(crate) fn new(common: &'a Common, name: &'a str) -> Result<Self> {
        crate::daemon_release::check(common)?;
        Ok(Self { common, name, force: false })
    }

    /// Fails if the volume is in use. Returns the warnings of `--force`.
    fn check_users(&self) -> Result<Vec<String>> {
        let Self { common, name, force, .. } = *self;
        let check = api::Request::PrepareRestore(build!(PrepareRestore { resource: name.into(), force }));
        Ok(match storage::call(&common.socket(), &check, common.deadline(false), &mut drop)? {
            Reply::Change(change) => change.lines().map(str::to_owned).collect(),
            _ => Vec::new(),
        })
    }

    /// Fails if the cluster knows a newer backup, or cannot keep the replaced data as it should. Returns whether to keep that data.
    fn check_with_cluster(&self, backup: &OpenBackup, takes_snapshot: bool) -> Result<bool> {
        let obstacle = daemon(self.common).step(self.name, Step::Check(backup.summary.clone()))?.obstacle;
        if let Some(why) = obstacle.filter(|_| takes_snapshot) {
            let name = self.name;
            bail!(
                "cannot keep the present data of {name} in a snapshot: {why}; make room, or add --no-snapshot to lose that data"
            );
        }
        Ok(takes_snapshot)
    }

    /// Returns the URI of each volume, and the warnings of `--force`. Fails unless the volumes match the backup,
    /// are unused and are large enough.
    fn exports(&self, primary: &Primary<'_>, backup: &OpenBackup) -> Result<(Vec<String>, Vec<String>)> {
        let name = self.name;
        let status = primary.status.clone();
        let ours: Vec<_> = status.volumes.iter().map(|it| it.number).collect();
        let theirs: Vec<_> = backup.volumes.iter().map(|it| it.number).collect();
        ensure!(ours == theirs, "{name} has the volumes {ours:?}, but the backup has {theirs:?}");
        let uris = status.volumes.into_iter().zip(&backup.volumes).map(|(volume, saved)| {
            let number = volume.number;
            let has = volume.size_sectors * 512;
            let needs = saved.bytes;
            ensure!(
                has >= needs,
                "{name}/{number} has {has} bytes, but the backup needs {needs}; grow it first, with `shimai volume grow` or `shimai resize`"
            );
            volume.nbd.into_iter().next().context("it is not exported")
        });
        let uris = uris.collect::<Result<_>>()?;
        Ok((uris, self.check_users()?))
    }

    /// Overwrites the volumes, and returns the name of the snapshot that has the replaced data.
    pub(crate) fn write(
        &self,
        permit: &RestorePermit,
        backup: &mut OpenBackup,
        takes_snapshot: bool,
    ) -> Result<Option<String>> {
        let name = self.name;
        let daemon = daemon(self.common);
        let printer = Printer::new("restore");
        // The last check may be hours old.
        let primary = Primary::find(daemon.clone(), name)?;
        let uris = self.exports(&primary, backup)?.0;
        let report = |output| printer.print(output);
        // A resource in a pool has one volume.
        let only_overwrites = room::check_start(&daemon, name, &uris[0], &mut backup.volumes[0], takes_snapshot)?;
        let allowance = || room::allowance(&daemon, name, only_overwrites);
        let id = primary.step(Step::Begin(backup.summary.clone()))?.id;
        let mut snapshot = None;
        let mut open = None;
        for (uri, volume) in uris.iter().zip(&mut backup.volumes) {
            open.take().into_iter().for_each(Target::close);
            let target = Target::open_exclusively(uri, id, &report);
            // The connection has ended those of other clients, so the snapshot has their last writes.
            if let Some(id) = id.filter(|_| target.is_ok()) {
                let saved = primary.step(Step::Save { id, takes_snapshot });
                snapshot = saved
                    .context("nothing was restored; to restore without keeping the replaced data, add --no-snapshot")?
                    .snapshot;
            }
            let location = &backup.summary.location;
            let outcome = self.outcome(volume.number, id, snapshot.as_deref());
            let on_stall = |seconds: u64| {
                let cause = anyhow::anyhow!(
                    "the restore from {location} has made no progress for {seconds} seconds; check that storage, and see `shimai why {name}`",
                    name = shell::quote(name)
                );
                exit_with_error(&cause.context(outcome.clone()));
            };
            let written = target.and_then(|target| {
                open.insert(target).write_backup_unless_stalled(permit, volume, &allowance, &on_stall)
            });
            if let (Err(error), None) = (&written, id) {
                primary.report_to_timeline(false, format!("volume {}: {error:#}", volume.number));
            }
            written.context(outcome)?;
        }
        // The daemon would undo a restore without a connection.
        let finished = primary.step(Step::Finish { id, backup: backup.summary.clone() });
        finished.with_context(|| {
            format!("the end of the restore was not confirmed; see `shimai why {name}`", name = shell::quote(name))
        })?;
        open.into_iter().for_each(Target::close);
        if let Some(source) = backup.as_source() {
            // Without this record, the earlier backups only stay, and `--keep` says so.
            let _ = daemon.require::<()>(name, &DaemonRequest::RecordSource(source));
        }
        primary.report_to_timeline(true, backup.to_string());
        Ok(snapshot)
    }

    /// What becomes of the volume after a failed write.
    fn outcome(&self, volume: u16, id: Option<u64>, snapshot: Option<&str>) -> String {
        let name = self.name;
        match (id, snapshot) {
            (_, Some(snapshot)) => {
                format!("the restore has failed, and the cluster returns {name} to the snapshot {snapshot}")
            }
            (Some(_), None) => format!("the restore has failed, and {name} is not served until you repeat the command"),
            (None, None) => format!("{name} is only partly restored, so repeat the restore: volume {volume}"),
        }
    }
}
