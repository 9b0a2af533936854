//! The `restore` command. It takes each cluster from the newest image of the chain that has it, and writes it through
//! the Primary's export, which updates all copies. No other client can open the volume meanwhile.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};

use super::qcow2::{CLUSTER_BYTES, TABLE_CLUSTERS};
use super::take::Printer;
use super::{Restore, status};
use crate::api::{self, PrepareRestore, Reply, build};
use crate::backup::pipeline::Pipeline;
use crate::backup::{BackupDirectory, Chain};
use crate::cli::arguments::Common;
use crate::cli::client::manager_request;
use crate::cli::nbd::{Connection, ExportAddress};
use crate::cli::{confirmation, storage};
use crate::cluster::storage::RESTORE_NOTE;
use crate::control::{Request, Response, Verb};
use crate::io::date::date;
use crate::model::ids::CheckpointId;
use crate::model::state::Role;
use crate::nbd::terms::EXCLUSIVE;

/// The maximum number of writes in flight.
const WRITES_IN_FLIGHT_MAX: u64 = 32;

pub(in crate::cli) fn restore(common: &Common, options: &Restore) -> Result<u8> {
    let path = options.backup.canonicalize().with_context(|| options.backup.display().to_string())?;
    let path = resource_directory(path, &options.resource);
    let (backup_dir, number) = match BackupDirectory(path.clone()).last_number()? {
        0 => (BackupDirectory(path.with_file_name("")), path.file_name().and_then(|name| name.to_str()?.parse().ok())),
        last if options.dry_run => (BackupDirectory(path.clone()), Some(last)),
        last => {
            let backup_dir = BackupDirectory(path.clone());
            crate::backup::inventory::check_latest_is_unambiguous(&backup_dir)?;
            (backup_dir, Some(last))
        }
    };
    let number = number.with_context(|| {
        format!(
            "{} has no backup of {}; give the DIRECTORY of `backup`, DIRECTORY/RESOURCE or DIRECTORY/RESOURCE/NUMBER",
            path.display(),
            options.resource
        )
    })?;
    let mut chains = backup_dir.chains(number)?;
    let checkpoint = chains[0].1[0].1.label.checkpoint;
    let (name, backup) = (
        &options.resource,
        format!("{} of {}", backup_dir.backup_dir(number).display(), date(CheckpointId(checkpoint).made())),
    );
    ensure!(
        chains.iter().all(|(_, chain)| chain[0].1.label.checkpoint == checkpoint),
        "{backup} contains a volume of another backup"
    );
    if !options.dry_run {
        exports(common, name, &chains, false)?;
        let losses = Vec::from_iter(
            (!options.yes).then(|| format!("all data on {name} will be replaced by {backup}, on both nodes")),
        );
        if let Err(exit) = confirmation::require_confirmation(&losses, "Restore it?", "restore --yes") {
            return Ok(exit);
        }
    }
    for (path, reader) in chains.iter_mut().flat_map(|(_, chain)| chain) {
        reader.verify().with_context(|| format!("nothing was restored: {}", path.display()))?;
    }
    if options.dry_run {
        tell!("{backup} is intact");
        return Ok(0);
    }
    // Check the exports again, because the verification may have taken hours.
    for (export, (volume, chain)) in exports(common, name, &chains, true)?.iter().zip(&mut chains) {
        let written = Connection::open(export).and_then(|connection| {
            let printer = Printer::new("restore");
            write(&mut Pipeline::new(connection, &|output| printer.print(output)), chain)
        });
        if let Err(error) = &written {
            report_to_timeline(common, name, "failed", &format!("volume {volume}: {error:#}"));
        }
        written.with_context(|| format!("{name} is only partly restored, so repeat the restore: volume {volume}"))?;
    }
    report_to_timeline(common, name, "done", &backup);
    tell!("{name} was restored from {backup}");
    Ok(0)
}

/// Returns `path/resource` if that has backups, which means that `path` was given to `backup`. Otherwise returns `path`.
fn resource_directory(path: PathBuf, resource: &str) -> PathBuf {
    let inner = BackupDirectory(path.join(resource));
    if inner.last_number().is_ok_and(|last| last > 0) { inner.0 } else { path }
}

fn report_to_timeline(common: &Common, name: &str, outcome: &str, detail: &str) {
    // The outcome of the restore does not depend on it, and an older daemon refuses the request.
    let _ = super::send_request(common, manager_request([RESTORE_NOTE, name, outcome, detail]));
}

/// Returns the export of each volume. Fails unless this node is Primary and the volumes match the backup, are unused
/// and are large enough. With `begins`, the daemon records that the contents are being replaced.
fn exports(common: &Common, name: &str, chains: &[(u16, Chain)], begins: bool) -> Result<Vec<ExportAddress>> {
    let status = status(common, name)?;
    ensure!(status.role == Role::Primary, "{name} is {} on this node; restore it on the Primary", status.role);
    let (ours, theirs): (Vec<_>, Vec<_>) =
        (status.volumes.iter().map(|it| it.number).collect(), chains.iter().map(|it| it.0).collect());
    ensure!(ours == theirs, "{name} has the volumes {ours:?}, but the backup has {theirs:?}");
    let open = status.volumes.iter().find(|volume| volume.open).map(|volume| volume.number);
    let exports = status.volumes.into_iter().zip(chains).map(|(volume, (number, chain))| {
        let (has, needs) = (volume.size_sectors * 512, chain[0].1.label.bytes);
        ensure!(
            has >= needs,
            "{name}/{number} has {has} bytes, but the backup needs {needs}; grow it first, with `shimai volume grow` or `shimai resize`"
        );
        volume.nbd.into_iter().next().context("it is not exported")?.parse()
    });
    let mut exports = exports.collect::<Result<Vec<ExportAddress>>>()?;
    if has_user_check(common)? {
        let check = build!(PrepareRestore { resource: name.into(), force: common.added.force, begins });
        let reply =
            storage::call(&common.socket(), &api::Request::PrepareRestore(check), common.deadline(false), &mut drop)?;
        if let (Reply::Change(change), false) = (reply, begins) {
            change.lines().for_each(|warning| remark!("{warning}"));
        }
        exports.iter_mut().for_each(|address| address.export += EXCLUSIVE);
    } else if let Some(number) = open {
        bail!("{name}/{number} is in use; unmount it and disconnect its clients");
    }
    Ok(exports)
}

/// Whether the daemon can check the users of a volume. One from before 0.3.0 still runs after a package upgrade.
fn has_user_check(common: &Common) -> Result<bool> {
    let replies = super::send_request(common, Request::new(Verb::Version, None))?;
    let is_old = |version: &str| version.split(' ').any(|it| it.starts_with("0.1.") || it.starts_with("0.2."));
    Ok(!replies.iter().any(|reply| matches!(reply, Response::Text(version) if is_old(version))))
}

fn write(pipeline: &mut Pipeline<'_>, chain: &mut Chain) -> Result<()> {
    let (label, mut done) = (chain[0].1.label, 0);
    for table in 0..label.tables() {
        let mut newest = BTreeMap::new();
        for (file, (_, reader)) in chain.iter_mut().enumerate().rev() {
            newest.extend(reader.clusters(table)?.into_iter().map(|(number, cluster)| (number, (file, cluster))));
        }
        for (&number, &(file, cluster)) in newest.range(..label.bytes.div_ceil(CLUSTER_BYTES)) {
            let (at, mut data) = (number * CLUSTER_BYTES, chain[file].1.read(number, cluster)?);
            // The volume may have been larger when an older image of the chain was taken.
            data.truncate(CLUSTER_BYTES.min(label.bytes - at) as usize);
            if !data.is_empty() {
                write_zeroes(pipeline, done, at)?;
                pipeline.submit(|client, cookie, out| client.write(cookie, at, &data, false, out));
                done = at + data.len() as u64;
            }
        }
        let end = label.bytes.min((table + 1) * TABLE_CLUSTERS * CLUSTER_BYTES);
        write_zeroes(pipeline, std::mem::replace(&mut done, end), end)?;
        pipeline.drain(0)?;
    }
    pipeline.submit(|client, cookie, out| client.flush(cookie, out));
    pipeline.drain(0)
}

/// Zeroes a range that no image has data for, then waits until there is room for the next write.
fn write_zeroes(pipeline: &mut Pipeline<'_>, from: u64, to: u64) -> Result<()> {
    if from < to {
        pipeline.submit(|client, cookie, out| client.zeroes(cookie, from, (to - from) as u32, true, false, out));
    }
    pipeline.show_progress(to);
    pipeline.drain(WRITES_IN_FLIGHT_MAX)
}
