//! Agents whose state comes from a health check: shell commands, an HTTP or SQL reply, an open port, or a Nagios
//! plugin.
//!
//! A check can pass although the service was never started here, because another program has the port or another node
//! replies. So a marker file records each start, and disappears on reboot. Without the marker the service counts as
//! stopped, unless it has a `start` command: then the check alone decides.
//!
//! A start waits until the check passes, so that dependents find the service working.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};

use super::leftovers::MARKER_VAR;
use super::script::{plain_environment, program, run_for_output};
use super::unknown::Unknown;
use super::{AgentHost, http};
use shimai_cluster::agents::{AgentCall, AgentClass, AgentName, AgentResult, Native};
use shimai_cluster::status::code;
use shimai_io::files;
use shimai_io::retry::{Importance, Retry};

/// The polling interval while a service starts or stops.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The part of a call's timeout that is reserved for reporting a failure.
const TIMEOUT_RESERVE: Duration = Duration::from_secs(1);

/// The most bytes to read from a checked port.
const GREETING_MAX: usize = 4096;

/// The result of a check.
type CheckResult = Result<(), AgentResult>;

impl AgentHost {
    pub(super) async fn run_checked(&self, name: &AgentName, call: &AgentCall) -> AgentResult {
        let until = Instant::now() + call.timeout;
        let check = HealthCheck { host: self, name, call, marker: self.marker_path(&call.service), until };
        match call.operation.as_str() {
            "start" => check.start().await,
            "stop" => check.stop().await,
            "monitor" => check.monitor().await,
            other => AgentResult::because(code::UNIMPLEMENTED, format!("{name} cannot {other}")),
        }
    }

    /// Where it is noted that a service was started.
    pub(super) fn marker_path(&self, service: &str) -> PathBuf {
        self.run.join("started").join(service.replace('/', "_"))
    }
}

struct HealthCheck<'a> {
    host: &'a AgentHost,
    name: &'a AgentName,
    call: &'a AgentCall,
    marker: PathBuf,
    /// The call's deadline.
    until: Instant,
}

impl HealthCheck<'_> {
    async fn start(&self) -> AgentResult {
        if let Some(line) = self.parameter("start") {
            let started_at = self.shell(line).await;
            if started_at.code != Some(code::OK) {
                return started_at;
            }
        }
        let deadline = self.last_attempt_at();
        while let Err(result) = self.check_once().await {
            if is_permanent_failure(&result) || Instant::now() >= deadline {
                return as_start_failure(result);
            }
            sleep(POLL_INTERVAL).await;
        }
        // The service runs, so only this step is repeated.
        let mut retry = Retry::new(Importance::Required);
        while let Err(error) = write_marker(&self.marker) {
            let reason = format!("cannot write {}: {error}", self.marker.display());
            if Instant::now() >= deadline {
                return AgentResult::because(code::FAILED, reason);
            }
            retry.report(reason);
            let _ = timeout_at(deadline, retry.pause()).await;
        }
        AgentResult::of(code::OK)
    }

    async fn stop(&self) -> AgentResult {
        if let Some(line) = self.parameter("stop") {
            let ended = self.shell(line).await;
            if ended.code != Some(code::OK) {
                return ended;
            }
            let deadline = self.last_attempt_at();
            while self.check_once().await.is_ok() {
                if Instant::now() >= deadline {
                    return AgentResult::because(
                        code::FAILED,
                        "the stop command finished, but the service is still running",
                    );
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        match std::fs::remove_file(&self.marker) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                AgentResult::because(code::FAILED, format!("{}: {error}", self.marker.display()))
            }
            _ => AgentResult::of(code::OK),
        }
    }

    async fn monitor(&self) -> AgentResult {
        let has_marker = match files::exists(&self.marker) {
            Ok(has_marker) => has_marker,
            Err(error) => return Unknown(error).into(),
        };
        if !has_marker && self.parameter("start").is_none() {
            return AgentResult::of(code::NOT_RUNNING);
        }
        match self.check_once().await {
            Ok(()) => AgentResult::of(code::OK),
            Err(result) if is_permanent_failure(&result) => result,
            Err(_) if !has_marker => AgentResult::of(code::NOT_RUNNING),
            Err(result) => result,
        }
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.call.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn last_attempt_at(&self) -> Instant {
        self.until - TIMEOUT_RESERVE.min(self.call.timeout / 2)
    }

    /// The time left until the call's deadline.
    fn time_left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    async fn shell(&self, line: &str) -> AgentResult {
        let mut environment = plain_environment();
        environment.insert("SERVICE".into(), self.call.service.clone());
        // With no program in the mark, the process counts as part of the service, and is not killed as a leftover
        // agent.
        environment.insert(MARKER_VAR.into(), self.host.marker(Path::new("")));
        self.host
            .run_agent(self.call, program(Path::new("/bin/sh"), &["-c", line], environment), self.time_left())
            .await
    }

    async fn check_once(&self) -> CheckResult {
        let too_late = |_| Err(AgentResult::none("the check timed out"));
        match self.name.class {
            // In-process network checks are cancelled by dropping their future.
            AgentClass::Native(Native::Http | Native::Tcp) => {
                timeout_at(self.until, self.check_service()).await.unwrap_or_else(too_late)
            }
            _ => self.check_service().await,
        }
    }

    async fn check_service(&self) -> CheckResult {
        let needed = |name: &str| {
            let missing =
                || AgentResult::because(code::NOT_CONFIGURED, format!("{} needs the parameter {name:?}", self.name));
            self.parameter(name).ok_or_else(missing)
        };
        match self.name.class {
            AgentClass::Nagios => self.check_plugin().await,
            AgentClass::Native(Native::Http) => {
                let contains = self.parameter("contains");
                http::check(needed("url")?, self.parameter("status"), contains).await
            }
            AgentClass::Native(Native::Tcp) => self.check_port(needed("port")?).await,
            AgentClass::Native(Native::Sql) => self.check_sql().await,
            _ => {
                let found = self.shell(needed("monitor")?).await;
                match found.code {
                    Some(code::OK) => Ok(()),
                    Some(code::NOT_RUNNING) | None => Err(found),
                    // An arbitrary command does not use OCF exit codes, so treat any other code as a generic failure.
                    Some(_) => Err(AgentResult { code: Some(code::FAILED), ..found }),
                }
            }
        }
    }

    async fn check_port(&self, port: &str) -> CheckResult {
        let number: u16 = port.parse().map_err(|_| {
            AgentResult::because(
                code::NOT_CONFIGURED,
                format!("invalid port={port:?}: expected a number from 1 to 65535"),
            )
        })?;
        let host = self.parameter("host").unwrap_or("127.0.0.1");
        let failed = |error: io::Error| AgentResult::because(code::FAILED, format!("{host}:{port}: {error}"));
        let mut stream = TcpStream::connect((host, number)).await.map_err(failed)?;
        if let Some(text) = self.parameter("send") {
            stream.write_all(format!("{text}\r\n").as_bytes()).await.map_err(failed)?;
        }
        let Some(expected) = self.parameter("expect") else { return Ok(()) };
        let mut output = Vec::new();
        let mut buffer = [0; 512];
        while output.len() < GREETING_MAX && !String::from_utf8_lossy(&output).contains(expected) {
            match stream.read(&mut buffer).await.map_err(failed)? {
                0 => {
                    let output = String::from_utf8_lossy(&output).trim().to_owned();
                    return Err(AgentResult::because(
                        code::FAILED,
                        format!("{host}:{port} sent {output:?} instead of {expected:?}"),
                    ));
                }
                count => output.extend_from_slice(&buffer[..count]),
            }
        }
        if String::from_utf8_lossy(&output).contains(expected) {
            return Ok(());
        }
        Err(AgentResult::because(code::FAILED, format!("{host}:{port} sent a long reply without {expected:?}")))
    }

    /// Runs the SQL check with `psql`, which supports all of PostgreSQL's authentication methods.
    async fn check_sql(&self) -> CheckResult {
        let mut environment = plain_environment();
        let variables = [
            ("host", "PGHOST"),
            ("port", "PGPORT"),
            ("user", "PGUSER"),
            ("database", "PGDATABASE"),
            ("password", "PGPASSWORD"),
        ];
        for (name, variable) in variables {
            environment.extend(self.parameter(name).map(|value| (variable.to_owned(), value.to_owned())));
        }
        let query = self.parameter("query").unwrap_or("SELECT 1");
        let mut arguments = vec!["psql", "-X", "-A", "-t", "-q", "-v", "ON_ERROR_STOP=1", "-c", query];
        if let Some(user) = self.parameter("os_user") {
            arguments.splice(0..0, ["runuser", "-u", user, "--"]);
        }
        let (found, output) =
            run_for_output(Path::new("/usr/bin/env"), &arguments, environment, self.time_left()).await;
        match found.code {
            Some(code::OK) => {}
            // `env` exits with 127 if the program is missing.
            Some(127) => return Err(AgentResult::because(code::NOT_INSTALLED, found.reason)),
            code => return Err(AgentResult { code: code.map(|_| code::FAILED), ..found }),
        }
        match self.parameter("expect") {
            Some(expected) if output.trim() != expected => Err(AgentResult::because(
                code::FAILED,
                format!("the result is {:?} instead of {expected:?}", output.trim()),
            )),
            _ => Ok(()),
        }
    }

    /// Runs a Nagios plugin with the parameters as long options. A warning counts as success.
    async fn check_plugin(&self) -> CheckResult {
        let path = self.host.plugins.join(&self.name.kind);
        if !files::is_file(&path).map_err(Unknown)? {
            return Err(AgentResult::because(code::NOT_INSTALLED, format!("there is no {}", path.display())));
        }
        let options: BTreeMap<String, &str> =
            self.call.parameters.iter().map(|(name, value)| (format!("--{name}"), value.as_str())).collect();
        let arguments =
            options.iter().flat_map(|(name, value)| [name.as_str(), value]).filter(|argument| !argument.is_empty());
        let arguments: Vec<&str> = arguments.collect();
        let (found, output) = run_for_output(&path, &arguments, plain_environment(), self.time_left()).await;
        match found.code {
            Some(0 | 1) => Ok(()),
            Some(_) => {
                let first = output.lines().next().unwrap_or_default().trim().to_owned();
                Err(AgentResult::because(code::FAILED, if first.is_empty() { found.reason } else { first }))
            }
            None => Err(found),
        }
    }
}

/// Whether retrying cannot help, because a parameter is wrong or a program is missing.
fn is_permanent_failure(result: &AgentResult) -> bool {
    matches!(result.code, Some(code::NOT_CONFIGURED | code::NOT_INSTALLED | code::BAD_ARGUMENTS))
}

fn as_start_failure(result: AgentResult) -> AgentResult {
    match result.code {
        // "Not running" is not a valid result for a start.
        Some(code::NOT_RUNNING) => AgentResult::because(code::FAILED, "it was started, but is not running"),
        _ => result,
    }
}

pub(super) fn write_marker(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    std::fs::write(path, "")
}
