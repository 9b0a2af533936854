//! The requests of backups and restores to the daemon.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result, anyhow};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shimai_client::admin::{ResponseStream, request_text, send_request};
use shimai_control::Response;
use shimai_control::backup_record::{Step, StepReply};
use shimai_control::private_request::PrivateRequest;
use shimai_model::warning;

use super::import::OpenImport;
use super::{Daemon, Output};

/// A request about one resource. Each reply is JSON.
#[derive(Debug, Serialize, Deserialize)]
pub enum DaemonRequest {
    /// Replies with a [`RestoreProgress`].
    RestoreProgress,
    /// Records that the command which has restored the volume has no step left.
    EndRestore,
    /// Serves the data that an interrupted restore has left in a resource outside the catalog.
    AbandonRestore,
    /// Replies with the [`Registrations`], if the catalog's level allows them.
    Registrations,
    /// Records the checkpoint of a backup before its first write.
    RegisterInSeries { series: u64, checkpoint: u64 },
    /// Replies with each [`ThinDirectory`] of this node.
    ThinDirectories,
    /// Replies with the bytes that a backup may write to the file system of a thin pool before it asks again.
    Allowance { pool: String },
    /// Keeps its schedule from deleting a snapshot until the client disconnects. Replies at once, with the obstacle if there is one.
    HoldSnapshot { snapshot: String },
    /// Records the backup that the volume was filled from.
    RecordSource(RestoredFrom),
    /// Replies with that record, if the volume of that backup is known to be gone.
    Source,
    /// Records the operator's statement that the volume of that backup is gone.
    AdoptBackups,
    /// Replies with the volume's `FormerNames`.
    FormerNames,
    /// Passes the connections to a new socket on to the NBD server of the Primary, until the client disconnects. Replies at once, with
    /// a [`RelayReply`].
    OpenRelay,
    /// Forwards a request to the Primary `node`, and returns its reply.
    OnPrimary { node: String, request: PrimaryRequest },
    /// Checks that this node could create a block device, and a file system of this type on it.
    CheckFormat { fs: String },
    /// Replies with a `Destination`, and ends when the daemon has no connection to the volume any more.
    OpenImport(OpenImport),
    /// Records that the imported data is complete, durable and verified.
    FinishImport { id: u64 },
    /// Replies with a [`StepReply`]. The JSON is that of the step alone.
    #[serde(untagged)]
    Step(Step),
}

/// The backup of another volume, from which a volume has got its data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct RestoredFrom {
    pub volume_id: u64,
    pub checkpoint: u64,
    pub history: Option<String>,
}

/// What a restore on another member needs from the Primary.
#[derive(Debug, Serialize, Deserialize)]
pub enum PrimaryRequest {
    /// Replies with the `ResourceStatus`.
    Status,
    /// Replies with a `StepReply`.
    Step(Step),
    /// Adds the end of the restore to the timeline.
    Report { is_done: bool, detail: String },
}

/// The reply to [`DaemonRequest::OpenRelay`].
#[derive(Debug, Serialize, Deserialize)]
pub enum RelayReply {
    Open {
        primary: String,
        socket: PathBuf,
    },
    /// The catalog lacks the resource, or this node is its Primary.
    NotNeeded,
    Impossible {
        why: String,
    },
}

/// What the cluster log has about the restore of a volume.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreProgress {
    /// The daemon's node.
    pub node: String,
    /// `None` unless the catalog has the volume.
    pub volume_id: Option<u64>,
    /// Whether the cluster is creating the volume for a restore, or is undoing a restore.
    pub is_busy: bool,
    /// Whether the volume has the record of a restore, and is therefore not served.
    pub is_unfinished: bool,
    /// Whether that restore has no writer on another node.
    pub is_abandoned: bool,
    pub command: Option<RestoreCommand>,
}

/// The command that has begun a restore, and has not ended it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreCommand {
    pub node: String,
    pub backup: String,
    /// Whether the command is `volume create --from-backup`. Only that one has the settings below.
    pub is_new_volume: bool,
    pub mount: Option<String>,
    pub fs: Option<String>,
    /// The size to which the volume grows after it was filled.
    pub size: Option<u64>,
    /// For `volume create --from`, the node that has the source. `backup` is its path there.
    pub source_node: Option<String>,
    /// Whether that command has `--raw`.
    pub is_raw: bool,
}

/// The checkpoints that the backups of a volume have registered in the cluster log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Registrations {
    /// The highest checkpoint whose series the log does not have.
    pub of_unknown_series: u64,
    /// The highest checkpoint of each series.
    pub by_series: BTreeMap<u64, u64>,
}

impl Registrations {
    /// The highest checkpoint that a backup of this series can have registered.
    pub(super) fn highest(&self, series: u64) -> u64 {
        self.by_series.get(&series).map_or(self.of_unknown_series, |own| self.of_unknown_series.max(*own))
    }
}

/// A thin pool in a directory.
#[derive(Debug, Serialize, Deserialize)]
pub struct ThinDirectory {
    pub pool: String,
    pub path: PathBuf,
}

impl Daemon {
    /// Sends a request whose refusal is an error.
    pub fn require<T: DeserializeOwned>(&self, resource: &str, request: &DaemonRequest) -> Result<T> {
        let step = PrivateRequest::BackupStep { resource: resource.into(), json: serde_json::to_string(request)? };
        // A snapshot takes as long as there is data to copy.
        let saves = matches!(
            request,
            DaemonRequest::Step(Step::Save { .. })
                | DaemonRequest::OnPrimary { request: PrimaryRequest::Step(Step::Save { .. }), .. }
        );
        match request_text(&self.socket, step.encode(), Some(self.timeout).filter(|_| !saves))? {
            Ok(reply) => serde_json::from_str(&reply).context("cannot decode shimaid's reply"),
            Err(refusal) => Err(anyhow!("{}", refusal.complaint().unwrap_or_default())),
        }
    }

    /// Has the daemon check or record one step of a backup or a restore.
    pub fn step(&self, resource: &str, step: Step) -> Result<StepReply> {
        self.require(resource, &DaemonRequest::Step(step))
    }

    /// Sends a request that lasts until the returned connection is dropped. The reply is `None` after a refusal.
    pub fn hold<T: DeserializeOwned>(
        &self,
        resource: &str,
        request: &DaemonRequest,
    ) -> Result<(Option<T>, ResponseStream)> {
        let step = PrivateRequest::BackupStep { resource: resource.into(), json: serde_json::to_string(request)? };
        let mut connection = send_request(&self.socket, step.encode(), None)?;
        let Some(Response::Text(reply)) = connection.next_response()? else { return Ok((None, connection)) };
        Ok((Some(serde_json::from_str(&reply).context("cannot decode shimaid's reply")?), connection))
    }

    /// Keeps its schedule from deleting a snapshot until the returned connection is dropped.
    pub(super) fn hold_snapshot(
        &self,
        resource: &str,
        snapshot: &str,
        report: &dyn Fn(Output),
    ) -> Result<ResponseStream> {
        let request = DaemonRequest::HoldSnapshot { snapshot: snapshot.to_owned() };
        let (obstacle, connection) = self.hold::<Option<String>>(resource, &request)?;
        if let Some(why) = obstacle.flatten() {
            report(Output::Note(warning!(
                Cost,
                "WARNING: the backup fails if the schedule of {resource}@{snapshot} deletes that snapshot meanwhile: {why}"
            )));
        }
        Ok(connection)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_is_sent_without_a_tag_of_its_own() {
        let json = r#"{"Register":{"checkpoint":7}}"#;
        let request: DaemonRequest = serde_json::from_str(json).unwrap();
        assert!(matches!(request, DaemonRequest::Step(Step::Register { checkpoint: 7 })));
        assert_eq!(serde_json::to_string(&request).unwrap(), json);
    }
}
