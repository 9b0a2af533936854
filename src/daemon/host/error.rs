//! The errors of admin requests, and their responses and exit codes.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use shimai_config::CopySetError;
use shimai_control::refusal::{ConfigurationRefusal, EXIT_FAILURE};
use shimai_control::{Response, Verb};
use shimai_engine::EngineError;
use shimai_metadata::superblock::SuperblockError;
use shimai_model::Error;
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::error_kind::ErrorKind;
use shimai_replica::refusal::{Code, Refusal};

use crate::settings::SettingsError;

/// The exit code for a usage error or an unknown resource.
const EXIT_USAGE: i32 = 1;
/// The exit code of a wait command that timed out.
const EXIT_WAITED: i32 = 5;
/// The exit code of a request that could not be attempted.
const EXIT_EXECUTION: i32 = 20;

/// What the cluster's review prints in place of each advice that it refuses.
pub(crate) type Replacements = BTreeMap<Advice, Advice>;

/// The reason why an admin request failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    /// The replica state machine refused the request.
    #[error("{0}")]
    Refused(Refusal),
    /// The resource's engine cannot be started or reached.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The configuration cannot be read.
    #[error("{message}")]
    NoConfiguration {
        /// A message that names the file and the cause.
        message: String,
    },
    /// The configuration has errors.
    #[error("{message}")]
    Configuration {
        /// A message with the position and cause of the errors.
        message: String,
    },
    /// The configuration uses an unsupported feature.
    #[error("{message}")]
    Unsupported {
        /// A message that names the feature.
        message: String,
    },
    /// The request names a volume number or a host that the resource lacks, or is otherwise invalid.
    #[error("{message}")]
    Unknown {
        /// A message that names what was requested and what exists.
        message: String,
    },
    /// The resource of a `status` is for other nodes. The message is that of `drbdadm status`.
    #[error("No such resource")]
    NoSuchResource,
    /// The resource is configured but not running.
    #[error("{name} is not up on this node")]
    NotUp {
        /// The resource name.
        name: String,
    },
    /// The resource's thread exited unexpectedly.
    #[error("the thread of {name} exited unexpectedly, so {name} is not served; see the daemon's log")]
    ThreadExited {
        /// The resource name.
        name: String,
    },
    /// The resource's thread was given up, and has not exited.
    #[error("the thread of {name} hangs on this node; check its disk, or restart shimaid")]
    ThreadHangs {
        /// The resource name.
        name: String,
    },
    /// The daemon is shutting down.
    #[error("shimaid is shutting down and brings up no more resources")]
    ShuttingDown,
    /// The task that ran the request panicked or was cancelled.
    #[error("the operation was aborted; see the daemon's log")]
    Interrupted,
    /// Metadata cannot be read.
    #[error(transparent)]
    Metadata(#[from] ReadError),
    /// A system call failed.
    #[error("cannot {action}: {source}")]
    System {
        /// The operation that failed.
        action: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The request's timeout expired.
    #[error("timed out after {seconds:.0} s; waited for: {waited_for}")]
    TimedOut {
        /// The time waited, in seconds.
        seconds: f64,
        /// What the request was waiting for.
        waited_for: String,
        /// The request's verb. Wait verbs have their own exit code.
        verb: Verb,
    },
    /// A failure for which DRBD has no number, such as that of a cluster command.
    #[error(transparent)]
    Command(#[from] Error),
    /// The errors of a request on several resources, each with the resource's name.
    #[error("{}", format_several(.0, &Replacements::new()))]
    Several(Vec<(String, RequestError)>),
}

impl From<shimai_io::files::ReadError> for RequestError {
    fn from(error: shimai_io::files::ReadError) -> Self {
        Self::System { action: format!("read {}", error.path.display()), source: error.source }
    }
}

impl From<CopySetError> for RequestError {
    fn from(error: CopySetError) -> Self {
        Self::Unsupported { message: error.to_string() }
    }
}

impl From<SettingsError> for RequestError {
    fn from(error: SettingsError) -> Self {
        let message = error.to_string();
        let code = match error {
            SettingsError::Stonith { .. } => ConfigurationRefusal::StonithNeedsBOrC,
            SettingsError::Congestion { .. } => ConfigurationRefusal::PullAheadNeedsA,
            _ => return Self::Unsupported { message },
        };
        Self::Refused(Refusal::configuration(code, message).next("lint"))
    }
}

/// For a command of the cluster that has failed on a resource or on this host.
impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        let kind = match error {
            RequestError::Command(error) => return error,
            RequestError::Unknown { .. } | RequestError::NoSuchResource => ErrorKind::NotFound,
            RequestError::ShuttingDown
            | RequestError::Interrupted
            | RequestError::NotUp { .. }
            | RequestError::Engine(_)
            | RequestError::ThreadExited { .. }
            | RequestError::ThreadHangs { .. } => ErrorKind::Unavailable,
            _ => ErrorKind::Failed,
        };
        let response = error.response();
        let converted = Self::of(kind, response.complaint().unwrap_or_default());
        match response {
            Response::Refused { exit, .. } | Response::Failed { exit, .. } => converted
                .with_exit_code(u8::try_from(exit).unwrap_or(kind.exit_code()))
                .with_advice(error.advice().map(Box::new)),
            _ => converted,
        }
    }
}

/// Whether the error means that the replication address is already in use.
fn is_address_in_use(error: &EngineError) -> bool {
    matches!(error, EngineError::Listen(error) if error.is_in_use())
}

/// Formats each resource's error, followed by its suggested next command.
fn format_several(errors: &[(String, RequestError)], replacements: &Replacements) -> String {
    let mut lines = vec![format!("{} resources failed", errors.len())];
    for (name, error) in errors {
        let response = error.reviewed_response(replacements);
        lines.extend(response.complaint().map(|error_response| format!("{name}: {error_response}")));
        if let Response::Refused { next: Some(next), .. } | Response::Failed { next: Some(next), .. } = response {
            lines.push(format!("next: shimai {next}"));
        }
    }
    lines.join("\n")
}

impl RequestError {
    /// Combines the errors of several resources. Returns `Ok` if there are none.
    pub(crate) fn of_several(errors: Vec<(String, RequestError)>) -> Result<(), Self> {
        if errors.is_empty() { Ok(()) } else { Err(Self::Several(errors)) }
    }

    /// The exit code of the command.
    pub(crate) fn exit_code(&self) -> i32 {
        match self {
            Self::Refused(refusal) => match refusal.code {
                Code::State(code) => code.exit_code(),
                Code::Configuration(code) => code.exit_code(),
            },
            Self::Configuration { .. } | Self::Unsupported { .. } | Self::NotUp { .. } | Self::NoSuchResource => {
                EXIT_FAILURE
            }
            Self::Engine(error) if is_address_in_use(error) => ConfigurationRefusal::LocalAddressInUse.exit_code(),
            Self::Unknown { .. } | Self::Metadata(_) => EXIT_USAGE,
            Self::Command(error) => error.exit_code().into(),
            Self::TimedOut { verb, .. } if verb.waits() => EXIT_WAITED,
            Self::NoConfiguration { .. }
            | Self::Engine(_)
            | Self::System { .. }
            | Self::TimedOut { .. }
            | Self::ThreadExited { .. }
            | Self::ThreadHangs { .. }
            | Self::ShuttingDown
            | Self::Interrupted => EXIT_EXECUTION,
            Self::Several(errors) => {
                errors.iter().map(|(_, problem)| problem.exit_code()).max().unwrap_or(EXIT_EXECUTION)
            }
        }
    }

    /// What the operator should run next. An error of several resources has that of each in its message.
    fn advice(&self) -> Option<Advice> {
        match self {
            Self::Refused(Refusal { advice, .. }) | Self::Command(Error { advice, .. }) => advice.as_deref().cloned(),
            Self::NotUp { name } | Self::ThreadExited { name } => Some(Advice::verb(ReplicaVerb::Up, name)),
            Self::Several(errors) if errors.len() == 1 => errors[0].1.advice(),
            _ => None,
        }
    }

    /// Every advice that the response prints.
    pub(crate) fn all_advice(&self) -> Vec<Advice> {
        match self {
            Self::Several(errors) => errors.iter().flat_map(|(_, error)| error.all_advice()).collect(),
            _ => Vec::from_iter(self.advice()),
        }
    }

    /// Converts the error into the final response of a reply, with its advice as it is.
    pub(crate) fn response(&self) -> Response {
        self.reviewed_response(&Replacements::new())
    }

    /// Converts the error into the final response of a reply.
    pub(crate) fn reviewed_response(&self, replacements: &Replacements) -> Response {
        let exit = self.exit_code();
        let next = self.advice().and_then(|advice| replacements.get(&advice).unwrap_or(&advice).to_next());
        match self {
            Self::Several(errors) => match &errors[..] {
                [(name, problem)] => problem.reviewed_response(replacements).about(name),
                _ => Response::Failed { code: None, exit, sentence: format_several(errors, replacements), next },
            },
            Self::Refused(Refusal { code: Code::State(code), sentence, .. }) => {
                Response::refused_because(*code, sentence, next)
            }
            Self::Refused(Refusal { code: Code::Configuration(code), sentence, .. }) => {
                Response::misconfigured(*code, sentence, next)
            }
            Self::NotUp { .. } => {
                Response::misconfigured(ConfigurationRefusal::ResourceUnknown, self.to_string(), next)
            }
            Self::Engine(error) if is_address_in_use(error) => {
                Response::misconfigured(ConfigurationRefusal::LocalAddressInUse, self.to_string(), next)
            }
            Self::NoSuchResource => Response::no_such_resource(),
            problem => Response::Failed { code: None, exit, sentence: problem.to_string(), next },
        }
    }
}

/// The reason why a superblock cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ReadError {
    /// The configuration gives the volume no disk on this node.
    #[error("the volume has no disk on this node")]
    NoDisk,
    /// The disk cannot be opened or read.
    #[error("{path}: {source}", path = path.display())]
    Unreadable {
        /// The path of the disk.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The disk is too small to hold metadata.
    #[error("{path}: too small for metadata", path = path.display())]
    TooSmall {
        /// The path of the disk.
        path: PathBuf,
    },
    /// The disk has no metadata, or metadata that must not be used.
    #[error("{path}: {reason}", path = path.display())]
    Unusable {
        /// The path of the disk.
        path: PathBuf,
        /// Why the superblock was rejected.
        reason: SuperblockError,
    },
    /// The thread that was reading the disk panicked or was cancelled.
    #[error("reading the disk was aborted; see the daemon's log")]
    Interrupted,
}

impl ReadError {
    /// Whether the disk has no metadata at all, so that creating metadata would destroy none.
    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Self::Unusable { reason, .. } if reason.is_absence())
    }

    /// The DRBD error code for this error.
    pub(crate) fn code(&self) -> ConfigurationRefusal {
        match self {
            Self::Unusable { .. } => ConfigurationRefusal::NoMetadata,
            _ => ConfigurationRefusal::CannotOpenDisk,
        }
    }
}

#[cfg(test)]
mod tests {
    use shimai_control::StateRefusal;

    use super::*;

    #[test]
    fn error_keeps_its_kind_and_a_refusal_its_number_and_exit_code() {
        let error = Error::of(ErrorKind::InUse, "mounted").next("status");
        assert_eq!(Error::from(RequestError::from(error.clone())), error);
        let refusal = Error::from(RequestError::Refused(StateRefusal::NoUpToDateDisk.into()));
        assert_eq!(refusal.message, "State change failed: (-2) Need access to UpToDate data");
        assert_eq!(refusal.exit_code(), 17);
    }

    #[test]
    fn the_highest_exit_code_of_several_resources_counts() {
        let refused = || RequestError::Refused(StateRefusal::NoUpToDateDisk.into());
        let not_up = || RequestError::NotUp { name: "logs".into() };
        let several = RequestError::Several(vec![("logs".into(), not_up()), ("data".into(), refused())]);
        assert_eq!(several.exit_code(), 17);
        let Response::Failed { sentence: message, exit: 17, .. } = several.response() else {
            panic!("expected a failure response")
        };
        assert_eq!(
            message,
            "2 resources failed\nlogs: Failure: (158) logs is not up on this node\nnext: shimai up logs\n\
             data: State change failed: (-2) Need access to UpToDate data"
        );
        let alone = RequestError::Several(vec![("data".into(), refused())]).response();
        let Response::Refused { code: -2, exit: 17, sentence: message, .. } = alone else { panic!("{alone:?}") };
        assert_eq!(message, "data: Need access to UpToDate data", "the error names the resource that failed");
    }
}
