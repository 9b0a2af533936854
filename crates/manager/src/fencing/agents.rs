//! Runs fence agents: `fence_*` programs that read their parameters from standard input.
//!
//! Secrets are read from files when needed and passed through a pipe, so they appear in no process list, log or result.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use thiserror::Error;

use super::{pill, watchdog};
use crate::consensus::Consensus;
use crate::program::{self, Ending, Program};
use shimai_cluster::fencing::built_in::{POISON_PILL, WATCHDOG};
use shimai_cluster::fencing::call::{Answer, Call};
use shimai_cluster::fencing::device::Device;
use shimai_cluster::fencing::metadata::{Metadata, MetadataError};
use shimai_cluster::fencing::parameters::{Parameters, is_secret, secret_file};

/// The directories that are searched for fence agents.
const FOLDERS: &[&str] = &["/usr/sbin", "/sbin", "/usr/local/sbin"];

/// The environment variable that names an extra directory, searched first, for unpackaged agents.
const OWN_FOLDER: &str = "SHIMAI_FENCE_AGENTS";

/// The `PATH` of fence agents.
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/sbin:/usr/local/bin";

/// The timeout for an agent's `metadata` action.
const INTRODUCTION: Duration = Duration::from_secs(20);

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
        answer: Answer,
    },
    /// The agent's metadata is invalid.
    #[error("{agent} returned invalid meta-data: {source}")]
    Metadata {
        /// The agent's name.
        agent: String,
        /// The parse error.
        source: MetadataError,
    },
}

/// The fence agents of this node. Clones share the metadata cache.
#[derive(Clone, Debug)]
pub struct Agents {
    node: String,
    folders: Vec<PathBuf>,
    known: Arc<Mutex<BTreeMap<String, Metadata>>>,
    /// The cluster log, which the watchdog agent uses to reach other nodes.
    cluster: Option<Consensus>,
}

impl Agents {
    /// The agents in this node's standard directories.
    #[must_use]
    pub fn new(node: &str) -> Self {
        let own = std::env::var_os(OWN_FOLDER).map(PathBuf::from);
        Self::in_folders(node, own.into_iter().chain(FOLDERS.iter().map(PathBuf::from)).collect())
    }

    /// The agents in the given directories.
    #[must_use]
    pub fn in_folders(node: &str, folders: Vec<PathBuf>) -> Self {
        Self { node: node.to_owned(), folders, known: Arc::default(), cluster: None }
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

    /// The names of all agents, including the built-in ones.
    #[must_use]
    pub fn installed(&self) -> Vec<String> {
        let entries = self.folders.iter().filter_map(|folder| std::fs::read_dir(folder).ok()).flatten().flatten();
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
    pub async fn describe(&self, agent: &str) -> Result<Metadata, AgentError> {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner).get(agent).cloned();
        if let Some(metadata) = known.or_else(|| Device::read("", agent, &BTreeMap::new()).ok()?.metadata) {
            return Ok(metadata);
        }
        let path = self.find(agent)?;
        let name = || agent.to_owned();
        let text = match talk(path, b"action=metadata\n".to_vec(), INTRODUCTION).await {
            Answer::Ended { code: 0, output, .. } => output,
            answer => return Err(AgentError::Silent { agent: name(), answer }),
        };
        let metadata = Metadata::parse(&text).map_err(|source| AgentError::Metadata { agent: name(), source })?;
        self.known.lock().unwrap_or_else(PoisonError::into_inner).insert(name(), metadata.clone());
        Ok(metadata)
    }

    /// Adds its agent's metadata to each device, and returns the errors of the agents that gave none.
    pub async fn equip(&self, devices: &mut [Device]) -> Vec<AgentError> {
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
    pub async fn run(&self, call: &Call) -> Answer {
        match call.agent.as_str() {
            POISON_PILL => pill::run(&self.node, call).await,
            WATCHDOG => watchdog::run(self.cluster.as_ref(), call).await,
            agent => match (self.find(agent), input(&call.input)) {
                (Err(error), _) => Answer::Failed(error.to_string()),
                (_, Err(error)) => Answer::Failed(error),
                (Ok(path), Ok((input, secrets))) => hide(talk(path, input, call.timeout).await, &secrets),
            },
        }
    }

    fn find(&self, agent: &str) -> Result<PathBuf, AgentError> {
        if !is_agent(agent) {
            return Err(AgentError::Name(agent.to_owned()));
        }
        let mut paths = self.folders.iter().map(|folder| folder.join(agent));
        paths.find(|path| path.is_file()).ok_or_else(|| AgentError::Missing(agent.to_owned()))
    }
}

fn is_agent(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    name.strip_prefix("fence_").is_some_and(|rest| !rest.is_empty() && rest.chars().all(is_plain))
}

async fn talk(path: PathBuf, input: Vec<u8>, limit: Duration) -> Answer {
    let environment =
        [("PATH", PATH), ("LC_ALL", "C.UTF-8")].map(|(name, value)| (OsString::from(name), OsString::from(value)));
    let program = Program { path, arguments: Vec::new(), environment: environment.into(), input };
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    match program::run(program, limit).await {
        Err(error) => Answer::Failed(format!("it cannot be started: {error}")),
        Ok(answer) => match answer.ending {
            Ending::Exited(code) => Answer::Ended { code, output: text(answer.output), errors: text(answer.errors) },
            Ending::Signalled(signal) => Answer::Failed(format!("it was killed by signal {signal}")),
            Ending::TimedOut => Answer::TimedOut,
        },
    }
}

/// Builds an agent's standard input, and also returns the secrets in it.
fn input(parameters: &Parameters) -> Result<(Vec<u8>, Vec<String>), String> {
    let (mut input, mut secrets) = (Vec::new(), Vec::new());
    for (name, value) in &parameters.0 {
        let value = match secret_file(value) {
            None => value.clone(),
            Some(path) => {
                let text = std::fs::read_to_string(path).map_err(|error| format!("{name}: {path}: {error}"))?;
                text.trim_end_matches(['\r', '\n']).to_owned()
            }
        };
        if value.contains('\n') {
            return Err(format!("{name} has more than one line"));
        }
        input.extend(format!("{name}={value}\n").into_bytes());
        if is_secret(name) && !value.is_empty() {
            secrets.push(value);
        }
    }
    Ok((input, secrets))
}

/// Masks secrets in an agent's output, since error messages may echo its input.
fn hide(answer: Answer, secrets: &[String]) -> Answer {
    let hide = |text: String| secrets.iter().fold(text, |text, secret| text.replace(secret, "********"));
    match answer {
        Answer::Ended { code, output, errors } => Answer::Ended { code, output: hide(output), errors: hide(errors) },
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shimai_cluster::fencing::device::Verb;

    fn call(folder: &std::path::Path, script: &str, parameters: &[(&str, &str)]) -> Answer {
        use std::os::unix::fs::PermissionsExt;
        let path = folder.join("fence_test");
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
        let pairs = parameters.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let call = Call {
            ticket: 1,
            device: "test".into(),
            agent: "fence_test".into(),
            verb: Verb::Off,
            target: None,
            input: Parameters(pairs.collect()),
            timeout: Duration::from_secs(60),
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(Agents::in_folders("n1", vec![folder.to_owned()]).run(&call))
    }

    #[test]
    fn secret_is_read_from_its_file_and_masked_in_the_output() {
        let folder = tempfile::tempdir().unwrap();
        let secret = folder.path().join("secret");
        std::fs::write(&secret, "hunter2\n").unwrap();
        let reference = format!("@{}", secret.display());
        let answer = call(
            folder.path(),
            "cat; echo password was hunter2 >&2; exit 3",
            &[("action", "off"), ("passwd", &reference)],
        );
        let (output, errors) = ("action=off\npasswd=********\n".into(), "password was ********\n".into());
        assert_eq!(answer, Answer::Ended { code: 3, output, errors });
        let answer = call(folder.path(), "grep -q passwd=hunter2", &[("passwd", &reference)]);
        assert!(answer.is_success(), "the agent itself is told: {answer:?}");
        let answer = call(folder.path(), "true", &[("passwd", "@/nowhere/secret")]);
        assert!(matches!(answer, Answer::Failed(words) if words.starts_with("passwd: /nowhere/secret: ")));
    }

    #[test]
    fn agent_name_cannot_refer_to_other_programs() {
        let agents = Agents::in_folders("n1", vec!["/usr/sbin".into()]);
        for name in ["../bin/reboot", "fence_", "fence_../x", "reboot"] {
            assert!(matches!(agents.find(name), Err(AgentError::Name(_))), "{name}");
        }
        assert!(matches!(agents.find("fence_nothing"), Err(AgentError::Missing(_))));
    }
}
