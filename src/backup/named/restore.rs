//! Fills a new volume from a named backup. The daemon refuses the volume's clients until the last step.

use anyhow::{Context, Result, ensure};
use shimai_control::backup_record::{BackupSummary, Step};

use super::NewVolume;
use crate::directory::BackupDirectory;
use crate::encryption::Identities;
use crate::restore::{OpenBackup, Target};
use crate::{Daemon, Output, room};

pub(super) fn fill(
    daemon: &Daemon,
    directory: BackupDirectory,
    snapshot: &str,
    volume: &NewVolume,
    report: &dyn Fn(Output),
) -> Result<()> {
    let name = &volume.name;
    let mut backup = open(directory, snapshot, volume)?;
    let status = daemon.status(name)?.volumes.pop().context("it is not exported")?;
    ensure!(
        matches!(&backup.volumes[..], [only] if only.bytes <= status.size_sectors * 512),
        "the backup does not fit into {name}; create a larger volume"
    );
    let permit = backup.permit_for_new_volume(&|warning| report(Output::Note(warning.into())))?;
    let new_volume = Some(volume.id);
    let awaits_format = backup.description.awaits_format;
    let summary = BackupSummary { new_volume, awaits_format, ..backup.summary.clone() };
    let id = daemon.step(name, Step::Begin(summary.clone()))?.id;
    let id = id.with_context(|| format!("{name} was restored or replaced in the meantime"))?;
    let mut target = Target::open_exclusively(status.nbd.first().context("it is not exported")?, Some(id), report)?;
    daemon.step(name, Step::Save { id, takes_snapshot: false })?;
    target.write_backup(&permit, &mut backup.volumes[0], &|| Ok(room::allowance(daemon, name, false)?))?;
    daemon.step(name, Step::Finish { id: Some(id), backup: summary })?;
    target.close();
    report(Output::Summary(format!("{name} was restored from {backup}")));
    Ok(())
}

fn open(directory: BackupDirectory, snapshot: &str, volume: &NewVolume) -> Result<OpenBackup> {
    let id = super::find(&directory, snapshot)?.context("the backup was deleted; restore another one")?;
    let identity = directory.contents()?.is_encrypted(id).then_some(volume.identity.as_path());
    ensure!(
        identity.is_none_or(shimai_io::files::may_exist),
        "the backup is encrypted; add its secret key to the backup target as `identity`"
    );
    OpenBackup::open(directory, id, false, Identities::read(identity)?)
}
