//! Which `mount` and `disk` resources use the one device that a volume has on this node.
//!
//! Only a forced change gives a volume two of them. The stop of each then removes its own mount or link, and the last one
//! removes the device.
//!
//! ```text
//! RUN/agents/holders/data.0/SERVICE ──link──► the resource's directory, or its link to the device
//! ```
//!
//! Invariant: a record counts only while its path has the device, so a record that is left behind keeps no device attached.

use std::fs;
use std::path::{Path, PathBuf};

use super::AgentHost;
use super::call_timer::CallTimer;
use super::device_users::DeviceTree;
use super::disk::{VolumeDisk, create_link, unlink};
use super::mount_table::mounts;
use super::unknown::Unknown;
use shimai_cluster::agents::{AgentCall, AgentResult};
use shimai_cluster::status::code;
use shimai_io::files;
use shimai_io::lock_file::Lock;
use shimai_io::task::spawn_blocking;

/// One resource's part in the device of a volume.
pub(super) struct DeviceShare<'a> {
    disk: &'a VolumeDisk,
    /// The directory with the records of all resources on this device.
    records: PathBuf,
    own_record: PathBuf,
}

impl AgentHost {
    pub(super) fn device_share<'a>(&self, disk: &'a VolumeDisk, service: &str) -> DeviceShare<'a> {
        let records = self.run.join("holders").join(format!("{}.{}", disk.resource, disk.volume));
        DeviceShare { disk, own_record: records.join(service.replace('/', "_")), records }
    }
}

impl DeviceShare<'_> {
    /// Updates the record after a call has succeeded. `path` is the resource's directory or link.
    ///
    /// A recurring monitor records a resource that an earlier release has started. A probe does not, because no stop may follow.
    pub(super) fn record_success(&self, call: &AgentCall, path: &Path) {
        let is_running = call.operation == "start" || !call.interval.is_zero();
        let recorded = match call.operation.as_str() {
            "stop" => unlink(&self.own_record),
            _ if is_running && !fs::read_link(&self.own_record).is_ok_and(|it| it == path) => {
                create_link(&self.own_record, path)
            }
            _ => Ok(()),
        };
        if let Err(AgentResult { reason, .. }) = recorded {
            tracing::warn!("cannot record which resources use the device of {}: {reason}", self.disk.resource);
        }
    }

    /// Whether another resource uses the device. One at or below the own `path` does not count, because it ends with that path.
    pub(super) fn is_shared(&self, path: &Path) -> Result<bool, AgentResult> {
        let mut others = self.other_paths()?;
        others.retain(|other| !other.starts_with(path));
        if others.is_empty() {
            return Ok(false);
        }
        let Some(device) = self.disk.device()? else { return Ok(false) };
        let tree = DeviceTree::of(&device)?;
        let table = mounts()?;
        let is_mounted_at = |other: &Path| {
            table.iter().any(|mount| mount.directory == other && tree.as_ref().is_some_and(|tree| tree.has(mount)))
        };
        for other in &others {
            if is_mounted_at(other) || files::read_optional_link(other).map_err(Unknown)?.as_ref() == Some(&device) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Waits for the stops of other resources on the device. Two concurrent stops would each leave the device to the other.
    pub(super) async fn wait_for_turn(&self, timer: &CallTimer) -> Result<Option<Lock>, AgentResult> {
        if self.other_paths()?.is_empty() {
            return Ok(None);
        }
        let file = PathBuf::from(format!("{}.lock", self.records.display()));
        let timeout = timer.left();
        match spawn_blocking(move || Lock::on_file(&file, timeout)).await {
            Ok(Ok(lock)) => Ok(Some(lock)),
            Ok(Err(error)) => Err(AgentResult::because(code::FAILED, error.to_string())),
            Err(error) => Err(AgentResult::because(code::FAILED, error.to_string())),
        }
    }

    fn other_paths(&self) -> Result<Vec<PathBuf>, Unknown> {
        let mut paths = Vec::new();
        for record in files::list(&self.records)?.iter().filter(|record| **record != self.own_record) {
            // A concurrent stop can remove its record.
            paths.extend(files::read_optional_link(record)?);
        }
        Ok(paths)
    }
}
