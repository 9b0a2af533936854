//! What the `volume` commands ask the nodes about checksums: to turn them on or off, and before a grow, a clone or a rollback.

use std::time::Duration;

use shimai_api::{Note, Warning};
use shimai_cluster::catalog;
use shimai_model::Error;
use shimai_model::units::format_size;
use tokio::time::{Instant, sleep};

use super::volume::Run;
use crate::storage::probe::probe;

/// How long the command waits for all copies, and how long for one whose node reports a problem.
const CONVERSION_TIMEOUT: Duration = Duration::from_secs(60);
const PROBLEM_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

impl Run<'_> {
    /// Fails if a copy has bad blocks, or cannot be asked. Without checksums, it would serve their wrong data.
    pub(super) async fn check_has_no_bad_blocks(&self) -> Result<(), Error> {
        let name = self.waiter.name;
        let state = &self.waiter.before;
        let volume = state.catalog.volume(name)?;
        for (node, _) in volume.copies.iter().filter(|(_, copy)| volume.has_checksums() && !copy.disk.is_unbuilt()) {
            let unknown = || {
                let message = format!(
                    "the copy of {name} on {node} is not running, and may have damaged blocks that only its checksums reveal; start, replace or remove that copy first"
                );
                Error::new(message).next(format!("why {name}"))
            };
            if !catalog::is_online(state, node) {
                return Err(unknown());
            }
            let status = probe(&self.manager, node, name).await.map_err(|why| {
                let message = format!("cannot ask {node} whether its copy of {name} has damaged blocks: {why}");
                Error::of(why.kind(), message).next("node list")
            })?;
            // A copy whose `checksum-disk` is lost starts only without checksums.
            if !status.has_disk && !volume.options.contains_key(catalog::CHECKSUM_DISK_OPTION) {
                return Err(unknown());
            }
            if status.checksums.is_some_and(|it| it.bad_blocks > 0) {
                let message = format!(
                    "the copy of {name} on {node} has damaged blocks, which would read as wrong data without checksums; overwrite them first, or accept them with `shimai repair`"
                );
                return Err(Error::new(message).next(format!("why {name}")));
            }
        }
        Ok(())
    }

    /// Fails if the table on a `checksum-disk` does not cover `size`. Such a table keeps the size with which it was started.
    pub(super) async fn check_tables_cover(&self, size: u64) -> Result<(), Error> {
        let name = self.waiter.name;
        let volume = self.waiter.before.catalog.volume(name)?;
        if size <= volume.size || !volume.has_checksums() {
            return Ok(());
        }
        for (node, _) in volume.copies.iter().filter(|(_, copy)| copy.disk.pool.is_none()) {
            let status = probe(&self.manager, node, name).await.map_err(|why| {
                let message = format!("cannot ask {node} whether the checksums of {name} allow that size: {why}");
                Error::of(why.kind(), message).next("node list")
            })?;
            if let Some(limit) = status.covered_bytes.filter(|bytes| *bytes < size).map(format_size) {
                return Err(Error::new(format!(
                    "cannot grow {name}: its checksum-disk on {node} covers only {limit}; extend the adopted disks, and start larger tables with `shimai volume set {name} checksums=off`, `shimai resource restart {name}` and `shimai volume set {name} checksums=on`"
                )));
            }
        }
        Ok(())
    }

    /// Warns if a snapshot that is about to be cloned or rolled back to has blocks that no node could heal.
    pub(super) async fn warn_of_damaged_source(&self, volume: &str, snapshot: &str) {
        let state = &self.waiter.before;
        let source = state.catalog.volumes.get(volume).filter(|it| it.has_checksums());
        let Some(record) = source.and_then(|it| it.snapshots.get(snapshot)) else { return };
        for node in record.parts.keys().filter(|node| catalog::is_online(state, node)) {
            // The build has its own checks for a node that does not reply.
            let Ok(status) = probe(&self.manager, node, volume).await else { continue };
            if let Some(&blocks) = status.bad_snapshots.get(snapshot) {
                let warning = Warning::SourceDamaged { volume: volume.into(), snapshot: snapshot.into(), blocks };
                return self.context.warn(warning);
            }
        }
    }

    /// Reports whether a volume that has just been adopted has got its checksums.
    pub(super) async fn report_default_checksums(&self) {
        let name = self.waiter.name;
        let state = self.manager.consensus().latest();
        if !state.catalog.volumes.get(name).is_some_and(catalog::Volume::has_checksums) {
            self.context.note(Note::ChecksumsUnsupported { volume: name.into() });
        } else if !self.context.options.no_wait {
            self.until_copies_have_checksums().await;
        }
    }

    /// Waits until each running copy has its table, and reports on all copies.
    pub(super) async fn until_copies_have_checksums(&self) {
        let name = self.waiter.name;
        let since = Instant::now();
        let state = self.manager.consensus().latest();
        let Some(volume) = state.catalog.volumes.get(name) else { return };
        for node in volume.copies.keys() {
            loop {
                let is_online = catalog::is_online(&self.manager.consensus().latest(), node);
                let reply = if is_online { probe(&self.manager, node, name).await } else { Ok(Default::default()) };
                let node = node.clone();
                let (problem, limit) = match reply {
                    Ok(status) if status.checksums.is_some() => {
                        break self.context.note(Note::ChecksumsEnabled { node });
                    }
                    Ok(status) if !status.has_disk => break self.context.note(Note::ChecksumsDeferred { node }),
                    Ok(status) => match status.problem {
                        Some(problem) => (problem, PROBLEM_TIMEOUT),
                        None => ("the log of its daemon has the reason".to_owned(), CONVERSION_TIMEOUT),
                    },
                    Err(error) => (error.to_string(), CONVERSION_TIMEOUT),
                };
                if since.elapsed() >= limit {
                    break self.context.warn(Warning::ChecksumsPending { node, problem });
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }
}
