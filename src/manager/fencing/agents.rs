//! Runs fence agents: `fence_*` programs that read their parameters from standard input.
//!
//! Secrets are read from files when needed and passed through a pipe, so they appear in no process list, log or result.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use thiserror::Error;

use super::{pill, watchdog};
use crate::consensus::Consensus;
use crate::program::{self, Program, ProgramExit};
use shimai_cluster::fencing::built_in::{POISON_PILL, WATCHDOG};
use shimai_cluster::fencing::call::{FenceCall, FenceResult};
use shimai_cluster::fencing::device::FenceDevice;
use shimai_cluster::fencing::metadata::{FenceMetadata, FenceMetadataError};
use shimai_cluster::fencing::parameters::{FenceParameters, is_secret, secret_file};

/// The directories that are searched for fence agents.
const DIRECTORIES: &[&str] = &["/usr/sbin", "/sbin", "/usr/local/sbin"];

/// The environment variable that names an extra directory, searched first, for unpackaged agents.
const DIRECTORY_VAR: &str = "SHIMAI_FENCE_AGENTS";

/// The `PATH` of fence agents.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/sbin:/usr/local/bin";

/// The timeout for an agent's `metadata` action.
const METADATA_TIMEOUT: Duration = Duration::from_secs(20);

/// The reason why a fence agent cannot be used.
#[derive(Debug, Error)]
pub enum AgentError {
    /// The name is invalid, and could refer to an arbitrary program.
    #[error("invalid fence agent name {0:?}: it must start with fence_ and contain only letters, digits, - and _")]
    Name(String),
    /// The agent is in none of the directories.
    #[error("{0} is not installed on this node")]
    Missing(String),
    /// The agent's `metadata` action failed.
    #[error("{agent} did not return its meta-data: {answer}")]
    Silent {
        /// The agent's name.
        agent: String,
        /// The result of the action.
        answer: FenceResult,
    },
    /// The agent's metadata is invalid.
    #[error("{agent} returned invalid meta-data: {source}")]
    Metadata {
        /// The agent's name.
        agent: String,
        /// The parse error.
        source: FenceMetadataError,
    },
}

/// The fence agents of this node. Clones share the metadata cache.
#[derive(Clone, Debug)]
pub struct FenceAgents {
    node: String,
    directories: Vec<PathBuf>,
    known: Arc<Mutex<BTreeMap<String, FenceMetadata>>>,
    /// The cluster log, which the watchdog agent uses to reach other nodes.
    cluster: Option<Consensus>,
}

impl FenceAgents {
    /// The agents in this node's standard directories.
    #[must_use]
    pub fn new(node: &str) -> Self {
        let own = std::env::var_os(DIRECTORY_VAR).map(PathBuf::from);
        Self::in_folders(node, own.into_iter().chain(DIRECTORIES.iter().map(PathBuf::from)).collect())
    }

    /// The agents in the given directories.
    #[must_use]
    pub fn in_folders(node: &str, dirs: Vec<PathBuf>) -> Self {
        Self { node: node.to_owned(), directories: dirs, known: Arc::default(), cluster: None }
    }

    /// The agents in the standard directories, with access to the cluster for watchdog fencing.
    #[must_use]
    pub fn of_member(cluster: &Consensus) -> Self {
        Self { cluster: Some(cluster.clone()), ..Self::new(cluster.node()) }
    }

    /// The name of the local node.
    pub(super) fn node(&self) -> &str {
        &self.node
    }

    /// Why a device cannot fence `node`, if it is a watchdog that the node has failed to open.
    pub(super) fn watchdog_error(&self, device: &FenceDevice, node: &str) -> Option<watchdog::WatchdogError> {
        let cluster = self.cluster.as_ref().filter(|_| device.agent == WATCHDOG)?;
        let error = watchdog::announced_timeout(&cluster.latest(), node).err();
        // A node that is down or starting has announced nothing, which is no fault of the device.
        error.filter(|it| matches!(it, watchdog::WatchdogError::Unusable { .. }))
    }

    /// The names of all agents, including the built-in ones.
    #[must_use]
    pub fn installed(&self) -> Vec<String> {
        let entries = self.directories.iter().filter_map(|dir| std::fs::read_dir(dir).ok()).flatten().flatten();
        let names = entries.filter_map(|entry| entry.file_name().into_string().ok()).filter(|name| is_agent(name));
        let mut names: Vec<String> = names.chain([POISON_PILL, WATCHDOG].map(str::to_owned)).collect();
        names.sort();
        names.dedup();
        names
    }

    /// Returns an agent's metadata, which is cached after the first success.
    ///
    /// # Errors
    /// If the agent is missing, or returns no valid metadata.
    pub async fn describe(&self, agent: &str) -> Result<FenceMetadata, AgentError> {
        let known = self.known.lock().get(agent).cloned();
        if let Some(metadata) = known.or_else(|| FenceDevice::read("", agent, &BTreeMap::new()).ok()?.metadata) {
            return Ok(metadata);
        }
        let path = self.find(agent)?;
        let name = || agent.to_owned();
        let text = match run_program(path, b"action=metadata\n".to_vec(), METADATA_TIMEOUT).await {
            FenceResult::Ended { code: 0, output, .. } => output,
            result => return Err(AgentError::Silent { agent: name(), answer: result }),
        };
        let metadata = FenceMetadata::parse(&text).map_err(|source| AgentError::Metadata { agent: name(), source })?;
        self.known.lock().insert(name(), metadata.clone());
        Ok(metadata)
    }

    /// Adds its agent's metadata to each device, and returns the errors of the agents that gave none.
    pub async fn equip(&self, devices: &mut [FenceDevice]) -> Vec<AgentError> {
        let mut errors = Vec::new();
        for device in devices {
            match self.describe(&device.agent).await {
                Ok(metadata) => device.metadata = Some(metadata),
                Err(error) => errors.push(error),
            }
        }
        errors
    }

    /// Runs one agent call that the fencing state machine requested.
    pub async fn run(&self, call: &FenceCall) -> FenceResult {
        match call.agent.as_str() {
            POISON_PILL => pill::run(&self.node, call).await,
            WATCHDOG => watchdog::run(self.cluster.as_ref(), call).await,
            agent => match (self.find(agent), input(&call.input)) {
                (Err(error), _) => FenceResult::Failed(error.to_string()),
                (_, Err(error)) => FenceResult::Failed(error.to_string()),
                (Ok(path), Ok((input, secrets))) => {
                    mask_secrets(run_program(path, input, call.timeout).await, &secrets)
                }
            },
        }
    }

    fn find(&self, agent: &str) -> Result<PathBuf, AgentError> {
        if !is_agent(agent) {
            return Err(AgentError::Name(agent.to_owned()));
        }
        let mut paths = self.directories.iter().map(|dir| dir.join(agent));
        // Running a file that cannot be examined reports why.
        paths
            .find(|path| shimai_io::files::is_file(path).unwrap_or(true))
            .ok_or_else(|| AgentError::Missing(agent.to_owned()))
    }
}

fn is_agent(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    name.strip_prefix("fence_").is_some_and(|rest| !rest.is_empty() && rest.chars().all(is_plain))
}

async fn run_program(path: PathBuf, input: Vec<u8>, limit: Duration) -> FenceResult {
    let environment =
        [("PATH", PATH), ("LC_ALL", "C.UTF-8")].map(|(name, value)| (OsString::from(name), OsString::from(value)));
    let program = Program { path, arguments: Vec::new(), environment: environment.into(), input };
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    match program::run_configured(program, limit).await {
        Err(error) => FenceResult::Failed(format!("it cannot be started: {error}")),
        Ok(result) => match result.ending {
            ProgramExit::Exited(code) => {
                FenceResult::Ended { code, output: text(result.output), errors: text(result.errors) }
            }
            ProgramExit::Signalled(signal) => FenceResult::Failed(format!("it was killed by signal {signal}")),
            ProgramExit::TimedOut => FenceResult::TimedOut,
        },
    }
}

/// Why a parameter cannot be passed to a fence agent.
#[derive(Debug, Error)]
enum InputError {
    #[error("{name}: {path}: {error}")]
    SecretFile { name: String, path: String, error: std::io::Error },
    #[error("{name} has more than one line")]
    SeveralLines { name: String },
}

/// Builds an agent's standard input, and also returns the secrets in it.
fn input(parameters: &FenceParameters) -> Result<(Vec<u8>, Vec<String>), InputError> {
    let mut input = Vec::new();
    let mut secrets = Vec::new();
    for (name, value) in &parameters.0 {
        let value = match secret_file(value) {
            None => value.clone(),
            Some(path) => {
                let text = shimai_io::files::read_text(path).map_err(|error| InputError::SecretFile {
                    name: name.clone(),
                    path: path.into(),
                    error,
                })?;
                text.trim_end_matches(['\r', '\n']).to_owned()
            }
        };
        if value.contains('\n') {
            return Err(InputError::SeveralLines { name: name.clone() });
        }
        input.extend(format!("{name}={value}\n").into_bytes());
        if is_secret(name) && !value.is_empty() {
            secrets.push(value);
        }
    }
    Ok((input, secrets))
}

/// Masks secrets in an agent's output, since error messages may echo its input.
fn mask_secrets(result: FenceResult, secrets: &[String]) -> FenceResult {
    let mask_secrets = |text: String| secrets.iter().fold(text, |text, secret| text.replace(secret, "********"));
    match result {
        FenceResult::Ended { code, output, errors } => {
            FenceResult::Ended { code, output: mask_secrets(output), errors: mask_secrets(errors) }
        }
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shimai_cluster::fencing::device::FenceVerb;

    fn call(dir: &std::path::Path, script: &str, parameters: &[(&str, &str)]) -> FenceResult {
        use std::os::unix::fs::PermissionsExt;
        let path = dir.join("fence_test");
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let pairs = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let call = FenceCall {
            ticket: 1,
            device: "test".into(),
            agent: "fence_test".into(),
            verb: FenceVerb::Off,
            target: None,
            input: FenceParameters(pairs.collect()),
            timeout: Duration::from_secs(60),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(FenceAgents::in_folders("n1", vec![dir.to_owned()]).run(&call))
    }

    #[test]
    fn secret_is_read_from_its_file_and_masked_in_the_output() {
        let dir = tempfile::tempdir().unwrap();
        let secret = dir.path().join("secret");
        std::fs::write(&secret, "hunter2\n").unwrap();
        let reference = format!("@{}", secret.display());
        let result = call(
            dir.path(),
            "cat; echo password was hunter2 >&2; exit 3",
            &[("action", "off"), ("passwd", &reference)],
        );
        let output = "action=off\npasswd=********\n".into();
        let errors = "password was ********\n".into();
        assert_eq!(result, FenceResult::Ended { code: 3, output, errors });
        let result = call(dir.path(), "grep -q passwd=hunter2", &[("passwd", &reference)]);
        assert!(result.is_success(), "the agent receives the parameter: {result:?}");
        let result = call(dir.path(), "true", &[("passwd", "@/nowhere/secret")]);
        assert!(matches!(result, FenceResult::Failed(message) if message.starts_with("passwd: /nowhere/secret: ")));
    }

    #[test]
    fn agent_name_cannot_refer_to_other_programs() {
        let agents = FenceAgents::in_folders("n1", vec!["/usr/sbin".into()]);
        for name in ["../bin/reboot", "fence_", "fence_../x", "reboot"] {
            assert!(matches!(agents.find(name), Err(AgentError::Name(_))), "{name}");
        }
        assert!(matches!(agents.find("fence_nothing"), Err(AgentError::Missing(_))));
    }
}
