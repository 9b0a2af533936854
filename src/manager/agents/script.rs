//! Runs external agents: OCF agents and init scripts.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::AgentHost;
use super::leftovers::MARKER_VAR;
use super::processes::{SERVICE_VAR, may_leave_processes};
use crate::program::{self, LastLine, LogLabel, Program, ProgramExit};
use shimai_cluster::agents::result::reason;
use shimai_cluster::agents::{AgentCall, AgentResult};
use shimai_cluster::status::code;
use shimai_io::files;
use shimai_io::shortage;

/// The standard search path. OCF agents get our tools directory before it.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Why an agent's `meta-data` action has given no output.
#[derive(Debug, thiserror::Error)]
pub(super) enum MetadataError {
    #[error("it is not installed")]
    NotInstalled,
    #[error(transparent)]
    Spawn(#[from] std::io::Error),
    #[error("{}", .0.reason)]
    Failed(AgentResult),
}

/// False only if an agent's file is known to be missing, because "not installed" counts as stopped. Running the file reports any other error.
pub(super) fn may_be_program(path: &Path) -> bool {
    files::is_file(path).unwrap_or(true)
}

impl AgentHost {
    pub(super) async fn run_ocf(&self, provider: &str, kind: &str, call: &AgentCall) -> AgentResult {
        let Some(path) = self.find_ocf(provider, kind) else {
            return AgentResult::because(
                code::NOT_INSTALLED,
                format!("there is no agent ocf:{provider}:{kind} on this node"),
            );
        };
        let mut environment = self.ocf_environment(call.environment());
        environment.insert(MARKER_VAR.into(), self.marker(&path));
        self.run_agent(call, program(&path, &[&call.operation], environment), call.timeout).await
    }

    /// Runs a program for a call. Processes that it leaves running belong to the service.
    pub(super) async fn run_agent(&self, call: &AgentCall, mut program: Program, limit: Duration) -> AgentResult {
        program.environment.push((SERVICE_VAR.into(), call.service.clone().into()));
        let label = LogLabel::new(&call.service, &call.operation, may_leave_processes(call));
        run_captured(self.wrap_in_cgroup(call, program), limit, Some(label)).await.0
    }

    /// Returns the output of an OCF agent's `meta-data` action, which must work without parameters or the service
    /// installed.
    pub(super) async fn ocf_metadata(
        &self,
        provider: &str,
        kind: &str,
        limit: Duration,
    ) -> Result<String, MetadataError> {
        let path = self.find_ocf(provider, kind).ok_or(MetadataError::NotInstalled)?;
        let known = BTreeMap::from([("OCF_RESOURCE_TYPE".into(), kind.into())]);
        let program = program(&path, &["meta-data"], self.ocf_environment(known));
        let run_for_result = program::run_configured(program, limit).await?;
        match run_for_result.ending {
            ProgramExit::Exited(0) => Ok(String::from_utf8_lossy(&run_for_result.output).into_owned()),
            _ => Err(MetadataError::Failed(to_agent_result(&run_for_result, limit))),
        }
    }

    /// The directories that have a subdirectory for each OCF provider. shimai's own comes first.
    pub(super) fn ocf_directories(&self) -> [PathBuf; 2] {
        [self.own_agents.clone(), self.ocf_root.join("resource.d")]
    }

    pub(super) fn find_ocf(&self, provider: &str, kind: &str) -> Option<PathBuf> {
        let paths = self.ocf_directories().map(|dir| dir.join(provider).join(kind));
        paths.into_iter().find(|path| may_be_program(path))
    }

    fn ocf_environment(&self, mut all: BTreeMap<String, String>) -> BTreeMap<String, String> {
        let text = |path: &Path| path.to_string_lossy().into_owned();
        // Agents keep state files here between a start and a stop.
        let files = self.run.join("agents");
        let _ = std::fs::create_dir_all(&files);
        all.insert("OCF_ROOT".into(), text(&self.ocf_root));
        all.insert("HA_RSCTMP".into(), text(&files));
        all.insert("HA_SBIN_DIR".into(), text(&self.tools));
        all.insert("PATH".into(), format!("{}:{PATH}", text(&self.tools)));
        all.insert("SHIMAI_RUN_DIR".into(), text(&self.daemon));
        all
    }

    /// Runs an operation of an LSB init script, which takes no parameters and has its own status exit codes.
    pub(super) async fn run_init_script(&self, name: &str, call: &AgentCall) -> AgentResult {
        let path = self.init_scripts.join(name);
        if !may_be_program(&path) {
            return AgentResult::because(code::NOT_INSTALLED, format!("there is no {}", path.display()));
        }
        let argument = match call.operation.as_str() {
            "start" | "stop" => call.operation.as_str(),
            "monitor" => "status",
            other => return AgentResult::because(code::UNIMPLEMENTED, format!("init scripts do not support {other}")),
        };
        let mut environment = plain_environment();
        environment.insert(MARKER_VAR.into(), self.marker(&path));
        environment.insert("OCF_RESOURCE_INSTANCE".into(), call.service.clone());
        let mut run_for_result = self.run_agent(call, program(&path, &[argument], environment), call.timeout).await;
        run_for_result.code = run_for_result.code.map(|exit| lsb_to_ocf(argument, exit));
        run_for_result
    }
}

/// Translates the exit code of an init script as Pacemaker does.
fn lsb_to_ocf(action: &str, exit: u8) -> u8 {
    match (action, exit) {
        ("status", 0) => code::OK,
        // Dead with a pid file, dead with a lock file, and stopped.
        ("status", 1..=3) => code::NOT_RUNNING,
        ("status", 150) => code::NOT_INSTALLED,
        ("status", 151) => code::NO_PERMISSION,
        // Above 7, OCF codes mean "promoted" or "degraded", which an init script cannot be.
        ("status", _) | (_, 8..) => code::FAILED,
        _ => exit,
    }
}

/// The environment for programs that take no parameters: only `PATH`.
pub(super) fn plain_environment() -> BTreeMap<String, String> {
    BTreeMap::from([("PATH".into(), PATH.into())])
}

pub(super) fn program(path: &Path, arguments: &[&str], environment: BTreeMap<String, String>) -> Program {
    Program {
        path: path.into(),
        arguments: arguments.iter().map(OsString::from).collect(),
        environment: environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
        input: Vec::new(),
    }
}

/// Runs a program, and returns its exit code as an agent result.
pub(super) async fn run_for_result(
    path: &Path,
    arguments: &[&str],
    environment: BTreeMap<String, String>,
    limit: Duration,
) -> AgentResult {
    run_for_output(path, arguments, environment, limit).await.0
}

/// Runs a program, and returns its result and its standard output.
pub(super) async fn run_for_output(
    path: &Path,
    arguments: &[&str],
    environment: BTreeMap<String, String>,
    limit: Duration,
) -> (AgentResult, String) {
    run_captured(program(path, arguments, environment), limit, None).await
}

/// Whether a program, or the child of a shell, has ended with SIGKILL before its timeout. The kernel does that when it lacks memory.
fn was_killed(ending: &ProgramExit) -> bool {
    matches!(ending, ProgramExit::Signalled(libc::SIGKILL)) || *ending == ProgramExit::Exited(128 + libc::SIGKILL)
}

async fn run_captured(program: Program, limit: Duration, label: Option<LogLabel>) -> (AgentResult, String) {
    let path = program.path.clone();
    // The cluster or an operator may kill the programs of a service, which have a label.
    let is_own_tool = label.is_none();
    let oom_kills = label.as_ref().and_then(|_| shortage::oom_kills());
    let lacks_memory = || is_own_tool || oom_kills.is_some_and(|before| shortage::oom_kills() > Some(before));
    match program::run_labelled(program, limit, label).await {
        Ok(run_for_result) => {
            if was_killed(&run_for_result.ending) && lacks_memory() {
                shortage::record();
            }
            (to_agent_result(&run_for_result, limit), String::from_utf8_lossy(&run_for_result.output).into_owned())
        }
        Err(error) => {
            (AgentResult::because(code::NOT_INSTALLED, format!("{}: {error}", path.display())), String::new())
        }
    }
}

/// The most characters that are kept of the exit reason that an agent states.
const STATED_REASON_MAX: usize = 300;

/// The most characters that are kept of an output line that stands in for an exit reason.
const OUTPUT_LINE_MAX: usize = 200;

/// Escapes `text` for a status line, and cuts it so that the escaped text has at most `limit` characters.
fn excerpt(text: &str, limit: usize) -> String {
    let mut length = 0;
    let escaped = text.chars().map(|character| shimai_model::text::single_line(character.encode_utf8(&mut [0; 4])));
    escaped
        .take_while(|piece| {
            length += piece.chars().count();
            length <= limit
        })
        .collect()
}

/// The last output of a call, as a part of a status line.
pub(crate) fn last_output(line: &LastLine) -> Option<String> {
    line.text().map(|text| excerpt(&text, OUTPUT_LINE_MAX))
}

fn to_agent_result(outcome: &program::ProgramResult, limit: Duration) -> AgentResult {
    let stderr = String::from_utf8_lossy(&outcome.errors);
    // Agents log many lines, so prefer one that mentions an error. Other programs print the problem first.
    let mut lines = stderr.lines().map(str::trim).filter(|line| !line.is_empty());
    let first = lines.clone().next();
    let worst = lines.find(|line| line.to_ascii_lowercase().contains("error")).or(first);
    let why = match reason(&outcome.errors) {
        Some(stated) => excerpt(&stated, STATED_REASON_MAX),
        None => excerpt(worst.unwrap_or_default(), OUTPUT_LINE_MAX),
    };
    match outcome.ending {
        ProgramExit::Exited(exit) => {
            let exit = u8::try_from(exit).unwrap_or(code::FAILED);
            // Ignore the output of a successful operation.
            let is_good = matches!(exit, code::OK | code::NOT_RUNNING | code::PROMOTED);
            AgentResult::because(exit, if is_good { String::new() } else { why })
        }
        ProgramExit::Signalled(signal) => AgentResult::none(format!("it was killed by signal {signal}")),
        ProgramExit::TimedOut => {
            // A later program of a call gets the rest of the timeout, which is no round number.
            let limit = Duration::from_millis((limit.as_secs_f64() * 10.0).round() as u64 * 100);
            AgentResult::none(match last_output(&LastLine::current()).unwrap_or(why) {
                why if why.is_empty() => format!("it was killed after {limit:?}"),
                why => format!("it was killed after {limit:?}; its last output: {why}"),
            })
        }
    }
}
