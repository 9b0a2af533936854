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

use super::leftovers::MARK;
use super::script::{heard, plain_environment, program};
use super::{Host, http};
use shimai_cluster::agent::{Answer, Call, Class, Name, Native};
use shimai_cluster::status::code;

/// The polling interval while a service starts or stops.
const PAUSE: Duration = Duration::from_millis(250);

/// The part of a call's timeout that is reserved for reporting a failure.
const RESERVE: Duration = Duration::from_secs(1);

/// The most bytes to read from a checked port.
const GREETING_MAX: usize = 4096;

/// The result of a check.
type Found = Result<(), Answer>;

impl Host {
    pub(super) async fn run_checked(&self, name: &Name, call: &Call) -> Answer {
        let until = Instant::now() + call.timeout;
        let check = Check { host: self, name, call, note: self.note(&call.service), until };
        match call.operation.as_str() {
            "start" => check.start().await,
            "stop" => check.stop().await,
            "monitor" => check.monitor().await,
            other => Answer::because(code::UNIMPLEMENTED, format!("{name} cannot {other}")),
        }
    }

    /// Where it is noted that a service was started.
    pub(super) fn note(&self, service: &str) -> PathBuf {
        self.run.join("started").join(service.replace('/', "_"))
    }
}

struct Check<'a> {
    host: &'a Host,
    name: &'a Name,
    call: &'a Call,
    note: PathBuf,
    /// The call's deadline.
    until: Instant,
}

impl Check<'_> {
    async fn start(&self) -> Answer {
        if let Some(line) = self.parameter("start") {
            let begun = self.shell(line).await;
            if begun.code != Some(code::OK) {
                return begun;
            }
        }
        let deadline = self.last_try();
        while let Err(answer) = self.look().await {
            if is_hopeless(&answer) || Instant::now() >= deadline {
                return not_yet(answer);
            }
            sleep(PAUSE).await;
        }
        match write_note(&self.note) {
            Ok(()) => Answer::of(code::OK),
            Err(error) => Answer::because(code::FAILED, format!("{}: {error}", self.note.display())),
        }
    }

    async fn stop(&self) -> Answer {
        if let Some(line) = self.parameter("stop") {
            let ended = self.shell(line).await;
            if ended.code != Some(code::OK) {
                return ended;
            }
            let deadline = self.last_try();
            while self.look().await.is_ok() {
                if Instant::now() >= deadline {
                    return Answer::because(
                        code::FAILED,
                        "the stop command finished, but the service is still running",
                    );
                }
                sleep(PAUSE).await;
            }
        }
        match std::fs::remove_file(&self.note) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Answer::because(code::FAILED, format!("{}: {error}", self.note.display()))
            }
            _ => Answer::of(code::OK),
        }
    }

    async fn monitor(&self) -> Answer {
        let is_noted = self.note.exists();
        if !is_noted && self.parameter("start").is_none() {
            return Answer::of(code::NOT_RUNNING);
        }
        match self.look().await {
            Ok(()) => Answer::of(code::OK),
            Err(answer) if is_hopeless(&answer) => answer,
            Err(_) if !is_noted => Answer::of(code::NOT_RUNNING),
            Err(answer) => answer,
        }
    }

    fn parameter(&self, name: &str) -> Option<&str> {
        self.call.parameters.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    fn last_try(&self) -> Instant {
        self.until - RESERVE.min(self.call.timeout / 2)
    }

    /// The time left until the call's deadline.
    fn left(&self) -> Duration {
        self.until.saturating_duration_since(Instant::now())
    }

    async fn shell(&self, line: &str) -> Answer {
        let mut environment = plain_environment();
        environment.insert("SERVICE".into(), self.call.service.clone());
        // With no program in the mark, the process counts as part of the service, and is not killed as a leftover
        // agent.
        environment.insert(MARK.into(), self.host.mark(Path::new("")));
        self.host.run_agent(self.call, program(Path::new("/bin/sh"), &["-c", line], environment), self.left()).await
    }

    async fn look(&self) -> Found {
        let too_late = |_| Err(Answer::none("the check timed out"));
        match self.name.class {
            // In-process network checks are cancelled by dropping their future.
            Class::Native(Native::Http | Native::Tcp) => {
                timeout_at(self.until, self.ask()).await.unwrap_or_else(too_late)
            }
            _ => self.ask().await,
        }
    }

    async fn ask(&self) -> Found {
        let needed = |name: &str| {
            let missing =
                || Answer::because(code::NOT_CONFIGURED, format!("{} needs the parameter {name:?}", self.name));
            self.parameter(name).ok_or_else(missing)
        };
        match self.name.class {
            Class::Nagios => self.plugin().await,
            Class::Native(Native::Http) => {
                let contains = self.parameter("contains");
                http::check(needed("url")?, self.parameter("status"), contains).await
            }
            Class::Native(Native::Tcp) => self.port(needed("port")?).await,
            Class::Native(Native::Sql) => self.query().await,
            _ => {
                let found = self.shell(needed("monitor")?).await;
                match found.code {
                    Some(code::OK) => Ok(()),
                    Some(code::NOT_RUNNING) | None => Err(found),
                    // An arbitrary command does not use OCF exit codes, so treat any other code as a generic failure.
                    Some(_) => Err(Answer { code: Some(code::FAILED), ..found }),
                }
            }
        }
    }

    async fn port(&self, port: &str) -> Found {
        let number: u16 = port.parse().map_err(|_| {
            Answer::because(code::NOT_CONFIGURED, format!("invalid port={port:?}: expected a number from 1 to 65535"))
        })?;
        let host = self.parameter("host").unwrap_or("127.0.0.1");
        let failed = |error: io::Error| Answer::because(code::FAILED, format!("{host}:{port}: {error}"));
        let mut stream = TcpStream::connect((host, number)).await.map_err(failed)?;
        if let Some(text) = self.parameter("send") {
            stream.write_all(format!("{text}\r\n").as_bytes()).await.map_err(failed)?;
        }
        let Some(expected) = self.parameter("expect") else { return Ok(()) };
        let mut said = Vec::new();
        let mut buffer = [0; 512];
        while said.len() < GREETING_MAX && !String::from_utf8_lossy(&said).contains(expected) {
            match stream.read(&mut buffer).await.map_err(failed)? {
                0 => {
                    let said = String::from_utf8_lossy(&said).trim().to_owned();
                    return Err(Answer::because(
                        code::FAILED,
                        format!("{host}:{port} sent {said:?} instead of {expected:?}"),
                    ));
                }
                count => said.extend_from_slice(&buffer[..count]),
            }
        }
        if String::from_utf8_lossy(&said).contains(expected) {
            return Ok(());
        }
        Err(Answer::because(code::FAILED, format!("{host}:{port} sent a long reply without {expected:?}")))
    }

    /// Runs the SQL check with `psql`, which supports all of PostgreSQL's authentication methods.
    async fn query(&self) -> Found {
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
        let mut words = vec!["psql", "-X", "-A", "-t", "-q", "-v", "ON_ERROR_STOP=1", "-c", query];
        if let Some(user) = self.parameter("os_user") {
            words.splice(0..0, ["runuser", "-u", user, "--"]);
        }
        let (found, said) = heard(Path::new("/usr/bin/env"), &words, environment, self.left()).await;
        match found.code {
            Some(code::OK) => {}
            // `env` exits with 127 if the program is missing.
            Some(127) => return Err(Answer::because(code::NOT_INSTALLED, found.reason)),
            code => return Err(Answer { code: code.map(|_| code::FAILED), ..found }),
        }
        match self.parameter("expect") {
            Some(expected) if said.trim() != expected => {
                Err(Answer::because(code::FAILED, format!("the result is {:?} instead of {expected:?}", said.trim())))
            }
            _ => Ok(()),
        }
    }

    /// Runs a Nagios plugin with the parameters as long options. A warning counts as success.
    async fn plugin(&self) -> Found {
        let path = self.host.plugins.join(&self.name.kind);
        if !path.is_file() {
            return Err(Answer::because(code::NOT_INSTALLED, format!("there is no {}", path.display())));
        }
        let options: BTreeMap<String, &str> =
            self.call.parameters.iter().map(|(name, value)| (format!("--{name}"), value.as_str())).collect();
        let words = options.iter().flat_map(|(name, value)| [name.as_str(), value]).filter(|word| !word.is_empty());
        let words: Vec<&str> = words.collect();
        let (found, said) = heard(&path, &words, plain_environment(), self.left()).await;
        match found.code {
            Some(0 | 1) => Ok(()),
            Some(_) => {
                let first = said.lines().next().unwrap_or_default().trim().to_owned();
                Err(Answer::because(code::FAILED, if first.is_empty() { found.reason } else { first }))
            }
            None => Err(found),
        }
    }
}

/// Whether retrying cannot help, because a parameter is wrong or a program is missing.
fn is_hopeless(answer: &Answer) -> bool {
    matches!(answer.code, Some(code::NOT_CONFIGURED | code::NOT_INSTALLED | code::BAD_ARGUMENTS))
}

fn not_yet(answer: Answer) -> Answer {
    match answer.code {
        // "Not running" is not a valid result for a start.
        Some(code::NOT_RUNNING) => Answer::because(code::FAILED, "it was started, but is not running"),
        _ => answer,
    }
}

pub(super) fn write_note(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
    std::fs::write(path, "")
}
