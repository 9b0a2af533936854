//! The requests of shimai's own programs that have no verb.
//!
//! Release 0.5.0 sends and expects them as the words of the verbs `cluster` and `verify`. Only this module knows those words.

use thiserror::Error;

use super::backup::BackupRequest;
use super::{Options, Request, Verb};

const PREVIEW: &str = "preview";
const RESTORE_NOTE: &str = "restore-note";
const DATA_IDENTITY: &str = "data-identity";
const BACKUP_STEP: &str = "backup-step";
const PREPARE_BACKUP: &str = "prepare-backup";
const REPLACEMENT: &str = "#replacement";

/// A request that is neither a plain verb nor a cluster command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PrivateRequest {
    /// Asks what a command would do, before the client sends it. It changes nothing.
    Preview(Preview),
    /// Adds the end of a restore to the timeline. `restore` writes as an ordinary NBD client, so the daemon does not know the outcome.
    RestoreNote { resource: String, is_done: bool, detail: String },
    /// Asks whose data a backup is about to copy. The reply is a [`DataIdentity`](super::identity::DataIdentity) in JSON.
    DataIdentity { resource: String },
    /// A step of a backup, a restore or an import. `json` is a `DaemonRequest` of the package `backup`, which depends on this one.
    BackupStep { resource: String, json: String },
    /// Prepares the source of a backup, or checks its target.
    PrepareBackup(BackupRequest),
    /// A step of the daemon's replacement.
    Replacement(ReplacementStep),
    /// A command about the differences that a verify finds. Its target and options are those of the [`Request`].
    Verify(VerifyCommand),
}

/// The command that a [`PrivateRequest::Preview`] is about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Preview {
    /// The reply has a warning for each group of volumes that the daemon's shutdown would stop.
    Shutdown,
    /// The same for `detach` of one resource, or of all.
    Detach { resource: Option<String> },
    /// The same for a cluster command.
    Command(Vec<String>),
    /// The reply is the refusal of `bench` in JSON, if the volume has or awaits another writer.
    Bench { resource: String, volume: u16 },
    /// The same for `attach-device`.
    AttachDevice { resource: String, is_forced: bool },
}

/// A request around the replacement of the daemon.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplacementStep {
    /// Succeeds if the daemon knows these requests.
    Probe,
    /// Checks that the daemon can be replaced.
    Check,
    /// Begins the replacement. The daemon exits soon after its reply.
    Start,
    /// Waits until a new daemon has taken over one resource, or all. It prints a line if it had to wait.
    Wait { resource: Option<String> },
    /// Succeeds once the daemon has recovered from its start.
    Ready,
}

/// A command that is sent with the verb `verify`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VerifyCommand {
    /// `verify --wait`.
    VerifyAndWait,
    /// `differences`.
    List,
    /// `repair`.
    Repair,
}

/// Why the words after the name of a private request cannot be decoded.
#[derive(Debug, Error)]
pub enum PrivateRequestError {
    /// The step of the replacement is unknown.
    #[error("the request is from a later version")]
    UnknownStep,
    /// The JSON is no [`BackupRequest`].
    #[error(transparent)]
    Backup(#[from] serde_json::Error),
}

impl PrivateRequest {
    /// Returns `None` for a plain verb or a cluster command.
    ///
    /// # Errors
    /// The request is private, and this version does not know its contents.
    pub fn decode(request: &Request) -> Result<Option<Self>, PrivateRequestError> {
        if request.verb != Verb::Cluster {
            return Ok(VerifyCommand::of(request).map(Self::Verify));
        }
        let words = Vec::from_iter(request.options.words.iter().map(String::as_str));
        Ok(Some(match words[..] {
            [PREVIEW, ref command @ ..] => Self::Preview(Preview::decode(command)),
            [RESTORE_NOTE, resource, outcome, detail] => {
                Self::RestoreNote { resource: resource.into(), is_done: outcome == "done", detail: detail.into() }
            }
            [DATA_IDENTITY, resource] => Self::DataIdentity { resource: resource.into() },
            [BACKUP_STEP, resource, json] => Self::BackupStep { resource: resource.into(), json: json.into() },
            [PREPARE_BACKUP, json] => Self::PrepareBackup(serde_json::from_str(json)?),
            [REPLACEMENT, ref step @ ..] => Self::Replacement(ReplacementStep::decode(step)?),
            _ => return Ok(None),
        }))
    }

    /// The request to send, without a target or other options.
    #[must_use]
    pub fn encode(&self) -> Request {
        let verb = if matches!(self, Self::Verify(_)) { Verb::Verify } else { Verb::Cluster };
        Request { options: Options { words: self.words(), ..Options::default() }, ..Request::new(verb, None) }
    }

    /// The value of [`Options::words`].
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        match self {
            Self::Preview(preview) => [owned([PREVIEW]), preview.words()].concat(),
            Self::RestoreNote { resource, is_done, detail } => {
                owned([RESTORE_NOTE, resource, if *is_done { "done" } else { "failed" }, detail])
            }
            Self::DataIdentity { resource } => owned([DATA_IDENTITY, resource]),
            Self::BackupStep { resource, json } => owned([BACKUP_STEP, resource, json]),
            Self::PrepareBackup(request) => {
                owned([PREPARE_BACKUP, &serde_json::to_string(request).expect("the request has no maps")])
            }
            Self::Replacement(step) => [owned([REPLACEMENT]), step.words()].concat(),
            Self::Verify(VerifyCommand::VerifyAndWait) => owned(["wait"]),
            Self::Verify(VerifyCommand::List) => owned(["differences"]),
            Self::Verify(VerifyCommand::Repair) => owned(["repair"]),
        }
    }
}

impl Preview {
    fn decode(words: &[&str]) -> Self {
        let command = || Self::Command(words.iter().map(|word| (*word).to_owned()).collect());
        match *words {
            ["shutdown"] => Self::Shutdown,
            ["detach"] => Self::Detach { resource: None },
            ["detach", resource] => Self::Detach { resource: Some(resource.into()) },
            ["bench", resource, volume] => {
                volume.parse().map_or_else(|_| command(), |volume| Self::Bench { resource: resource.into(), volume })
            }
            ["attach-device", resource] => Self::AttachDevice { resource: resource.into(), is_forced: false },
            ["attach-device", resource, "--force"] => Self::AttachDevice { resource: resource.into(), is_forced: true },
            _ => command(),
        }
    }

    /// The command as it is typed, without the program's name.
    #[must_use]
    pub fn words(&self) -> Vec<String> {
        match self {
            Self::Shutdown => owned(["shutdown"]),
            Self::Detach { resource: None } => owned(["detach"]),
            Self::Detach { resource: Some(resource) } => owned(["detach", resource]),
            Self::Command(words) => words.clone(),
            Self::Bench { resource, volume } => owned(["bench", resource, &volume.to_string()]),
            Self::AttachDevice { resource, is_forced: false } => owned(["attach-device", resource]),
            Self::AttachDevice { resource, is_forced: true } => owned(["attach-device", resource, "--force"]),
        }
    }
}

impl ReplacementStep {
    fn decode(words: &[&str]) -> Result<Self, PrivateRequestError> {
        Ok(match *words {
            ["probe"] => Self::Probe,
            ["check"] => Self::Check,
            ["start"] => Self::Start,
            ["wait"] => Self::Wait { resource: None },
            ["wait", resource] => Self::Wait { resource: Some(resource.into()) },
            ["ready"] => Self::Ready,
            _ => return Err(PrivateRequestError::UnknownStep),
        })
    }

    fn words(&self) -> Vec<String> {
        match self {
            Self::Probe => owned(["probe"]),
            Self::Check => owned(["check"]),
            Self::Start => owned(["start"]),
            Self::Wait { resource: None } => owned(["wait"]),
            Self::Wait { resource: Some(resource) } => owned(["wait", resource]),
            Self::Ready => owned(["ready"]),
        }
    }
}

impl VerifyCommand {
    /// Returns `None` for any other request, and for a range of sectors in a command that takes none.
    #[must_use]
    pub fn of(request: &Request) -> Option<Self> {
        let Options { words, start_sector, stop_sector, .. } = &request.options;
        let ([word], Verb::Verify) = (words.as_slice(), request.verb) else { return None };
        match word.as_str() {
            "wait" => Some(Self::VerifyAndWait),
            _ if start_sector.or(*stop_sector).is_some() => None,
            "differences" => Some(Self::List),
            "repair" => Some(Self::Repair),
            _ => None,
        }
    }

    /// The request without the options that only this command has. The remaining ones must be those of `verify`.
    #[must_use]
    pub fn without_own_options(self, request: &Request) -> Request {
        let options = Options { words: Vec::new(), ..request.options.clone() };
        let options = match self {
            Self::VerifyAndWait => options,
            Self::List => Options { all: false, json: false, ..options },
            Self::Repair => Options { keep: None, no_undo: false, ..options },
        };
        Request { options, ..request.clone() }
    }
}

fn owned<const N: usize>(words: [&str; N]) -> Vec<String> {
    words.map(str::to_owned).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(verb: Verb, line: &str) -> Request {
        let mut request = Request::new(verb, None);
        request.options.words = line.split(' ').map(str::to_owned).collect();
        request
    }

    #[test]
    fn words_of_the_previous_release_are_decoded_and_encoded_unchanged() {
        let of_cluster = [
            "preview shutdown",
            "preview detach",
            "preview detach data",
            "preview bench data 3",
            "preview attach-device data",
            "preview attach-device data --force",
            "preview node standby a",
            "restore-note data done detail",
            "restore-note data failed detail",
            "data-identity data",
            "backup-step data {}",
            r#"prepare-backup {"mount-points":{"current":"/srv/"}}"#,
            "#replacement probe",
            "#replacement check",
            "#replacement start",
            "#replacement wait",
            "#replacement wait data",
            "#replacement ready",
        ];
        let of_verify = ["wait", "differences", "repair"].map(|line| request(Verb::Verify, line));
        for sent in of_cluster.map(|line| request(Verb::Cluster, line)).into_iter().chain(of_verify) {
            assert_eq!(PrivateRequest::decode(&sent).unwrap().map(|it| it.encode()), Some(sent));
        }
    }

    #[test]
    fn other_requests_are_not_private() {
        let mut ranged = request(Verb::Verify, "repair");
        ranged.options.start_sector = Some(8);
        for sent in [request(Verb::Cluster, "node list"), request(Verb::AgentTool, "preview"), ranged] {
            assert_eq!(PrivateRequest::decode(&sent).unwrap(), None);
        }
    }

    #[test]
    fn private_request_with_unknown_contents_is_an_error() {
        for line in ["#replacement pause", "prepare-backup {}"] {
            assert!(PrivateRequest::decode(&request(Verb::Cluster, line)).is_err(), "{line}");
        }
    }
}
