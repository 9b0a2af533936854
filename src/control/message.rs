//! The requests that the CLI sends to the daemon, and the daemon's responses.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;
use shimai_model::lookup::Object;

use super::names::{self, Named};
use super::refusal::{ConfigurationRefusal, EXIT_FAILURE, StateRefusal};
use super::status::ResourceStatus;

/// Defines the `Verb` enum and its names from one row per verb: the variant, then the name on the command line.
macro_rules! verbs {
    ($($(#[$doc:meta])* $variant:ident $name:literal,)+) => {
        /// The operation that a request asks for, named as on the command line.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Verb { $($(#[$doc])* $variant,)+ }

        impl Verb {
            /// Every verb.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// The name as typed on the command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }
        }
    };
}

verbs! {
    /// Configures the resource, attaches its disks and connects to the peer.
    Up "up",
    /// Disconnects, detaches and removes the resource from the daemon.
    Down "down",
    /// Attaches the backing disk.
    Attach "attach",
    /// Detaches the backing disk.
    Detach "detach",
    /// Starts connecting to the peer.
    Connect "connect",
    /// Disconnects from the peer.
    Disconnect "disconnect",
    /// Promotes this node to Primary, which allows writes.
    Primary "primary",
    /// Demotes this node to Secondary, which forbids writes.
    Secondary "secondary",
    /// Discards the local data and starts a full resync from the peer.
    Invalidate "invalidate",
    /// Discards the peer's data and starts a full resync to the peer.
    InvalidateRemote "invalidate-remote",
    /// Marks the local data as Outdated: another copy is newer.
    Outdate "outdate",
    /// Pauses the resync.
    PauseSync "pause-sync",
    /// Resumes the resync.
    ResumeSync "resume-sync",
    /// Suspends application I/O.
    SuspendIo "suspend-io",
    /// Resumes application I/O.
    ResumeIo "resume-io",
    /// Starts a new data generation.
    NewCurrentUuid "new-current-uuid",
    /// Starts an online verify.
    Verify "verify",
    /// Resizes the volume after the size of the backing disks has changed.
    Resize "resize",
    /// Wait until connected.
    WaitConnect "wait-connect",
    /// Waits until the peer is connected and both disks are UpToDate.
    WaitSync "wait-sync",
    /// Print `Local/Peer` roles.
    Role "role",
    /// Print the connection state.
    CState "cstate",
    /// Print `Local/Peer` disk states.
    DState "dstate",
    /// Returns the full state as structured data.
    Status "status",
    /// Generation identifiers with an explanation.
    ShowGi "show-gi",
    /// Generation identifiers on one line.
    GetGi "get-gi",
    /// Prints the commands that `adjust` would run.
    AdjustPlan "adjust-plan",
    /// Changes the running resources to match the configuration.
    Adjust "adjust",
    /// Changes disk options until the next `adjust`.
    DiskOptions "disk-options",
    /// Changes connection options until the next `adjust`.
    NetOptions "net-options",
    /// Changes resource options until the next `adjust`.
    ResourceOptions "resource-options",
    /// Changes peer-device options (replication between a disk and the peer's disk) until the next `adjust`.
    PeerDeviceOptions "peer-device-options",
    /// Passes a command line to the cluster manager.
    Cluster "cluster",
    /// Handles a query that a resource agent made through one of the emulated cluster tools.
    AgentTool "agent-tool",
    /// Explains a resource's state, its cause, and the command to run next.
    Why "why",
    /// Streams state changes, one line each.
    Events "events",
    /// Shows each node's changes in a split brain, and any undo snapshot.
    SplitBrainShow "split-brain-show",
    /// Exports the undo snapshot, which is this node's data before it was discarded, or stops that export.
    SplitBrainUndo "split-brain-undo",
    /// Deletes the undo snapshot.
    SplitBrainForget "split-brain-forget",
    /// Resolves a split brain by keeping one node's writes and discarding the other's.
    SplitBrainResolve "split-brain-resolve",
    /// Creates a checkpoint: tracks changes from now on, and exports the volumes as they are now.
    CheckpointCreate "checkpoint-create",
    /// Lists the checkpoints.
    CheckpointList "checkpoint-list",
    /// Stops exporting a checkpoint's images.
    CheckpointRelease "checkpoint-release",
    /// Deletes a checkpoint, which stops its change tracking.
    CheckpointForget "checkpoint-forget",
    /// Returns the full monitoring report as JSON.
    Report "report",
    /// Records that a complete drill has just passed.
    DrillPassed "drill-passed",
    /// The daemon's version.
    Version "version",
    /// Brings all resources down and stops the daemon.
    Shutdown "shutdown",
}

impl Named for Verb {
    const WHAT: &'static str = "verb";

    fn all() -> &'static [Self] {
        Self::ALL
    }

    fn name(self) -> &'static str {
        Verb::name(self)
    }
}

impl Verb {
    /// Whether the verb may wait indefinitely, so the caller must not apply a timeout of its own.
    #[must_use]
    pub const fn waits(self) -> bool {
        matches!(self, Self::WaitConnect | Self::WaitSync | Self::Events)
    }

    /// Whether the verb is read-only: it is run only for its output, so nothing depends on its completion.
    #[must_use]
    pub const fn only_looks(self) -> bool {
        matches!(
            self,
            Self::Role
                | Self::CState
                | Self::DState
                | Self::Status
                | Self::ShowGi
                | Self::GetGi
                | Self::AdjustPlan
                | Self::Why
                | Self::Events
                | Self::SplitBrainShow
                | Self::CheckpointList
                | Self::Report
                | Self::Version
        )
    }
}

impl fmt::Display for Verb {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl Serialize for Verb {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        names::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Verb {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        names::deserialize(deserializer)
    }
}

/// A request from the CLI to the daemon, sent as one line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Request {
    /// An identifier chosen by the client, which appears in the daemon's log.
    #[serde(default)]
    pub id: u64,
    /// The operation to perform.
    pub verb: Verb,
    /// The target resource. `None` means all resources, if the verb allows that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<String>,
    /// The target volume. `None` means all volumes of the resource.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<u16>,
    /// The options for the verb.
    #[serde(default, skip_serializing_if = "Options::is_default")]
    pub options: Options,
}

impl Request {
    /// Creates a request with default options, optionally for one resource.
    #[must_use]
    pub fn new(verb: Verb, resource: Option<&str>) -> Self {
        Self { id: 0, verb, resource: resource.map(str::to_owned), volume: None, options: Options::default() }
    }
}

/// The options of all verbs. The daemon refuses an option that does not apply to the request's verb, instead of
/// ignoring it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Options {
    /// `primary`, `detach`, `disconnect`: although it may lose data, or without the peer's word. `attach`: although the disk is
    /// labelled for another volume. `resize`: although it cuts off the volume's contents.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// `connect`: in a split brain, take the peer's data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub discard_my_data: bool,
    /// `connect`, `split-brain-resolve`: do not save this node's discarded data in an undo snapshot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_undo: bool,
    /// `split-brain-show`: list all changed ranges.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all: bool,
    /// `split-brain-show`, `checkpoint-create`, `checkpoint-list`, `events`: as JSON.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub json: bool,
    /// `split-brain-undo`: end the export.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stop: bool,
    /// `split-brain-resolve`: the node whose writes are kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep: Option<String>,
    /// `checkpoint-release`, `checkpoint-forget`: the checkpoint to act on. `checkpoint-create`: export only the blocks
    /// changed since this checkpoint.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<String>,
    /// `new-current-uuid`: declare both disks equal.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub clear_bitmap: bool,
    /// `resize`: do not resync what was added.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub assume_clean: bool,
    /// `resize`: grow without the peer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub assume_peer_has_space: bool,
    /// `resize`: the new size in sectors. Defaults to the configured size, or else the largest that both disks allow.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size_sectors: Option<u64>,
    /// `verify`: the first sector. Defaults to where the last verify stopped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_sector: Option<u64>,
    /// `verify`: the end sector, exclusive. Defaults to the end of the volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_sector: Option<u64>,
    /// `events`: end after the initial dump.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub now: bool,
    /// Whether the output of `events` includes counters.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub statistics: bool,
    /// `events`: each line begins with the time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub timestamps: bool,
    /// `events`: print all fields on a change, not only the changed ones.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub full: bool,
    /// `events`: also print the previous value on a change.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub diff: bool,
    /// `wait-connect`, `wait-sync`: keep waiting even while the connection is StandAlone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub wait_after_sb: bool,
    /// The request's timeout. When it expires, the daemon gives up and reports what it was waiting for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout_ms: Option<u64>,
    /// `adjust`: restore the previous configuration if the peers have not reconnected after this many seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trial_seconds: Option<u32>,
    /// `adjust`, `adjust-plan`: adjust either all nodes of the resource or none. Each daemon uses its own configuration
    /// file.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub all_nodes: bool,
    /// `disk-options` and the other `*-options` verbs: option names and values, in configuration file syntax.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub set: BTreeMap<String, String>,
    /// `disk-options` and the other `*-options` verbs: reset every option that is not in `set` to its default.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub defaults: bool,
    /// `status`: if the node is a cluster member, print the cluster status first, as text. A name that is not a
    /// resource may then name a cluster service.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub with_cluster: bool,
    /// `cluster`: the command-line arguments. `agent-tool`: a query as JSON.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub words: Vec<String>,
    /// `up`, `adjust`, `adjust-plan` and the `*-options` verbs: read this configuration file instead of the daemon's
    /// own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub config: Option<String>,
}

impl Options {
    fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// One line of the daemon's reply to the CLI.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Response {
    /// The request succeeded. This is the last line of the reply.
    Done {
        /// An optional message for the user, usually absent.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        sentence: Option<String>,
    },
    /// A progress update for a long-running request.
    Progress {
        /// What the daemon is doing or waiting for.
        sentence: String,
        /// The completed percentage, 0 to 100.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        percent: Option<f64>,
        /// The current rate.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        rate_bytes_per_s: Option<u64>,
        /// The estimated remaining time at the current rate.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        seconds_left: Option<u64>,
    },
    /// DRBD's state rules forbid the request. This is the last line of the reply.
    Refused {
        /// DRBD's number for the reason, negative.
        code: i32,
        /// The exit code of the command.
        exit: i32,
        /// The reason, as a message for the user.
        sentence: String,
        /// The suggested next command, without the program name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        next: Option<String>,
    },
    /// The request failed or could not be attempted. This is the last line of the reply.
    Failed {
        /// DRBD's number for the reason (above 100), where it has one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        code: Option<i32>,
        /// The exit code of the command.
        exit: i32,
        /// What failed, with its cause.
        sentence: String,
        /// The suggested next command, without the program name.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        next: Option<String>,
    },
    /// The answer to `status`.
    Status(Vec<ResourceStatus>),
    /// Lines for standard output, without a line feed at the end.
    Text(String),
}

impl Response {
    /// Returns `Done` without a message.
    #[must_use]
    pub const fn done() -> Self {
        Self::Done { sentence: None }
    }

    /// A refused state change with DRBD's text for it.
    #[must_use]
    pub fn refused(refusal: StateRefusal, next: Option<String>) -> Self {
        Self::refused_because(refusal, refusal.text(), next)
    }

    /// Returns a refused state change with a message that is more specific than DRBD's text.
    #[must_use]
    pub fn refused_because(refusal: StateRefusal, message: impl Into<String>, next: Option<String>) -> Self {
        Self::Refused { code: refusal.number(), exit: refusal.exit_code(), sentence: message.into(), next }
    }

    /// A configuration step that failed with one of DRBD's numbers.
    #[must_use]
    pub fn misconfigured(refusal: ConfigurationRefusal, message: impl Into<String>, next: Option<String>) -> Self {
        Self::Failed { code: Some(refusal.number()), exit: refusal.exit_code(), sentence: message.into(), next }
    }

    /// Formats a `Refused` or `Failed` response as DRBD's tools would print it. Returns `None` for other responses.
    #[must_use]
    pub fn complaint(&self) -> Option<String> {
        match self {
            Self::Refused { code, sentence: message, .. } => Some(format!("State change failed: ({code}) {message}")),
            Self::Failed { code: Some(code), sentence: message, .. } => Some(format!("Failure: ({code}) {message}")),
            Self::Failed { code: None, sentence: message, .. } => Some(message.clone()),
            Self::Done { .. } | Self::Progress { .. } | Self::Status(_) | Self::Text(_) => None,
        }
    }

    /// Like [`Self::complaint`], with the next command on a second line. For an interface that has only text.
    #[must_use]
    pub fn complaint_with_next(&self) -> Option<String> {
        let mut lines = vec![self.complaint()?];
        if let Self::Refused { next: Some(next), .. } | Self::Failed { next: Some(next), .. } = self {
            lines.push(format!("next: shimai {next}"));
        }
        Some(lines.join("\n"))
    }

    /// The error of a `Refused` or `Failed` response. A response has no kind, so only an unknown resource gets its own.
    #[must_use]
    pub fn error(&self) -> Option<Error> {
        let message = self.complaint()?;
        Some(match self {
            Self::Failed { exit: 1, next: Some(next), .. } if *next == Object::Resource.list_command() => {
                Error::of(ErrorKind::NotFound, message).next(next)
            }
            _ => Error::of(ErrorKind::Failed, message),
        })
    }

    /// The failure of `drbdadm status` and `drbdsetup status` for a resource that this node does not have.
    #[must_use]
    pub fn no_such_resource() -> Self {
        Self::Failed { code: None, exit: EXIT_FAILURE, sentence: "No such resource".into(), next: None }
    }

    /// Prefixes the message of a `Refused` or `Failed` response with `name`. Other responses are unchanged.
    #[must_use]
    pub fn about(mut self, name: &str) -> Self {
        if let Self::Refused { sentence: message, .. } | Self::Failed { sentence: message, .. } = &mut self {
            *message = format!("{name}: {message}");
        }
        self
    }

    /// Whether this response is the last line of a reply.
    #[must_use]
    pub const fn ends_answer(&self) -> bool {
        matches!(self, Self::Done { .. } | Self::Refused { .. } | Self::Failed { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn verb_names_are_unique() {
        for (index, verb) in Verb::ALL.iter().enumerate() {
            assert!(Verb::ALL[..index].iter().all(|other| other.name() != verb.name()), "{verb} is listed twice");
        }
    }

    #[test]
    fn only_a_final_result_ends_a_reply() {
        assert!(Response::done().ends_answer());
        assert!(Response::refused(StateRefusal::TwoPrimaries, None).ends_answer());
        assert!(!Response::Text("Primary/Secondary".into()).ends_answer());
        assert!(!Response::Status(Vec::new()).ends_answer());
    }

    #[test]
    fn only_an_unknown_resource_is_read_as_not_found() {
        let failed = |exit, next| Response::Failed { code: None, exit, sentence: "no".into(), next };
        let kind = |response: Response| response.error().map(|it| it.kind);
        assert_eq!(kind(failed(1, Some("status".into()))), Some(ErrorKind::NotFound));
        assert_eq!(kind(failed(20, Some("status".into()))), Some(ErrorKind::Failed));
        assert_eq!(kind(failed(1, None)), Some(ErrorKind::Failed));
        assert_eq!(kind(Response::done()), None);
    }
}
