//! Controls systemd units through D-Bus.
//!
//! While shimai runs a unit, a runtime drop-in orders the unit before the daemon. A system shutdown therefore stops the
//! daemon first, which moves or stops the service in its own order. The drop-in also disables systemd's automatic
//! restart.
//!
//! That order also makes every job of the unit wait while systemd stops the daemon, and the daemon waits for the job.
//! So the order is removed before a stop, and from a start that overlaps with the daemon's shutdown.
//!
//! Without systemd, the init script of the same name is called instead (`script`).

use std::time::Duration;

use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};
use zbus::{Connection, DynamicType, OwnedObjectPath, OwnedVariant, Type};

use super::AgentHost;
use shimai_cluster::agents::{AgentCall, AgentResult};
use shimai_cluster::status::code;

/// The bus name of systemd.
const SYSTEMD: &str = "org.freedesktop.systemd1";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const UNIT: &str = "org.freedesktop.systemd1.Unit";

/// The polling interval for jobs and unit states.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The timeout of a question that belongs to no operation.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The unit type suffixes. A name without one is a service.
const SUFFIXES: &[&str] =
    &["service", "socket", "target", "mount", "automount", "swap", "timer", "path", "slice", "scope"];

/// The unit of the daemon.
const DAEMON: &str = "shimaid.service";

/// The file name of shimai's drop-in for a unit.
const OVERRIDE: &str = "50-shimai.conf";

/// The part of the drop-in that orders the unit before the daemon.
const ORDERING: &str = "[Unit]\nBefore=shimaid.service\n";
const NO_RESTART: &str = "[Service]\nRestart=no\n";

impl AgentHost {
    pub(super) async fn run_unit(&self, unit: &str, call: &AgentCall) -> AgentResult {
        let unit = full_unit_name(unit);
        let work = async {
            let connection = self.connect().await?;
            let systemd = Systemd { host: self, connection, unit: &unit };
            match call.operation.as_str() {
                "start" => systemd.start().await,
                "stop" => systemd.stop().await,
                "monitor" => systemd.monitor().await,
                other => Ok(AgentResult::because(code::UNIMPLEMENTED, format!("systemd units do not support {other}"))),
            }
        };
        match timeout(call.timeout, work).await {
            Ok(Ok(result)) => result,
            Ok(Err(error)) => dbus_error_result(&unit, &error),
            Err(_) => AgentResult::none(format!("systemd did not finish the {} of {unit} in time", call.operation)),
        }
    }

    /// Asks systemd to kill all processes of a unit.
    pub(super) async fn kill_unit(&self, unit: &str) -> Result<(), AgentResult> {
        let unit = full_unit_name(unit);
        let work = async {
            let systemd = Systemd { host: self, connection: self.connect().await?, unit: &unit };
            systemd.manager("KillUnit", &(unit.as_str(), "all", libc::SIGKILL)).await
        };
        work.await.map_err(|error| dbus_error_result(&unit, &error))
    }

    /// Whether systemd reports the unit as missing or masked. A probe finds such a unit only stopped.
    pub(super) async fn lacks_unit(&self, unit: &str) -> bool {
        let unit = full_unit_name(unit);
        let work = async {
            let systemd = Systemd { host: self, connection: self.connect().await?, unit: &unit };
            systemd.property(&unit, "LoadState").await
        };
        matches!(timeout(QUERY_TIMEOUT, work).await, Ok(Ok(state)) if state == "not-found" || state == "masked")
    }

    async fn connect(&self) -> zbus::Result<Connection> {
        match &self.bus {
            Some(address) => zbus::connection::Builder::address(address.as_str()).build().await,
            None => Connection::system().await,
        }
    }
}

/// A unit, with a D-Bus connection to systemd.
struct Systemd<'a> {
    host: &'a AgentHost,
    connection: Connection,
    unit: &'a str,
}

impl Systemd<'_> {
    async fn start(&self) -> zbus::Result<AgentResult> {
        self.write_override(ORDERING).await?;
        let job = self.queue("StartUnit").await?;
        let mut is_ordered = true;
        while self.is_pending(job).await {
            if is_ordered && self.state(DAEMON).await? == "deactivating" {
                self.write_override("").await?;
                is_ordered = false;
            }
            sleep(POLL_INTERVAL).await;
        }
        let state = self.settled().await?;
        Ok(match state.as_str() {
            state if is_running(state) => AgentResult::of(code::OK),
            state => AgentResult::because(code::FAILED, format!("{} is {state} after its start", self.unit)),
        })
    }

    async fn stop(&self) -> zbus::Result<AgentResult> {
        self.remove_override().await?;
        match self.queue("StopUnit").await {
            Ok(job) => {
                while self.is_pending(job).await {
                    sleep(POLL_INTERVAL).await;
                }
            }
            // A unit that does not exist is already stopped.
            Err(error) if is_missing(&error) => return Ok(AgentResult::of(code::OK)),
            Err(error) => return Err(error),
        }
        let state = self.settled().await?;
        if !matches!(state.as_str(), "inactive" | "failed") {
            return Ok(AgentResult::because(code::FAILED, format!("{} is {state} after its stop", self.unit)));
        }
        Ok(AgentResult::of(code::OK))
    }

    async fn monitor(&self) -> zbus::Result<AgentResult> {
        let state = self.settled().await?;
        Ok(match state.as_str() {
            state if is_running(state) => AgentResult::of(code::OK),
            // As in Pacemaker. Otherwise a probe would count an old failure as a second instance of the service.
            "failed" => AgentResult::because(code::NOT_RUNNING, format!("{} has failed", self.unit)),
            _ => AgentResult::of(code::NOT_RUNNING),
        })
    }

    /// Queues a job for the unit, and returns the job's number.
    async fn queue(&self, method: &str) -> zbus::Result<Option<u32>> {
        let path: OwnedObjectPath = self.manager(method, &(self.unit, "replace")).await?;
        Ok(path.as_str().rsplit('/').next().and_then(|number| number.parse().ok()))
    }

    /// Whether the job is waiting or running. systemd forgets a job that has ended.
    async fn is_pending(&self, job: Option<u32>) -> bool {
        let Some(number) = job else { return false };
        self.manager::<_, OwnedObjectPath>("GetJob", &number).await.is_ok()
    }

    /// Waits until the unit is neither starting nor stopping, and returns its state.
    async fn settled(&self) -> zbus::Result<String> {
        loop {
            let state = self.state(self.unit).await?;
            if !matches!(state.as_str(), "activating" | "deactivating") {
                return Ok(state);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn state(&self, unit: &str) -> zbus::Result<String> {
        self.property(unit, "ActiveState").await
    }

    async fn property(&self, unit: &str, name: &str) -> zbus::Result<String> {
        let path: OwnedObjectPath = self.manager("LoadUnit", &unit).await?;
        let properties = Some("org.freedesktop.DBus.Properties");
        let reply = self.connection.call_method(Some(SYSTEMD), &path, properties, "Get", &(UNIT, name)).await?;
        let state: OwnedVariant = reply.body().deserialize()?;
        String::try_from(state)
    }

    async fn manager<B, T>(&self, method: &str, body: &B) -> zbus::Result<T>
    where
        B: serde::Serialize + DynamicType,
        T: DeserializeOwned + Type,
    {
        let reply = self.connection.call_method(Some(SYSTEMD), MANAGER_PATH, Some(MANAGER), method, body).await?;
        reply.body().deserialize()
    }

    async fn write_override(&self, order: &str) -> zbus::Result<()> {
        let dir = self.host.systemd.join(format!("{}.d", self.unit));
        let is_service = self.unit.ends_with(".service");
        let text = if is_service { format!("{order}\n{NO_RESTART}") } else { order.into() };
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join(OVERRIDE), text)?;
        self.manager("Reload", &()).await
    }

    async fn remove_override(&self) -> zbus::Result<()> {
        let dir = self.host.systemd.join(format!("{}.d", self.unit));
        if std::fs::remove_file(dir.join(OVERRIDE)).is_ok() {
            // This fails if the directory has other drop-ins.
            let _ = std::fs::remove_dir(&dir);
        }
        // Also without a file: an earlier stop may have removed it and then failed to reload.
        self.manager("Reload", &()).await
    }
}

fn is_running(state: &str) -> bool {
    matches!(state, "active" | "reloading" | "refreshing")
}

fn full_unit_name(unit: &str) -> String {
    let has_suffix = unit.rsplit_once('.').is_some_and(|(_, suffix)| SUFFIXES.contains(&suffix));
    if has_suffix { unit.to_owned() } else { format!("{unit}.service") }
}

fn is_missing(error: &zbus::Error) -> bool {
    let zbus::Error::MethodError(name, ..) = error else { return false };
    matches!(name.as_str(), "org.freedesktop.systemd1.NoSuchUnit" | "org.freedesktop.systemd1.LoadFailed")
}

fn dbus_error_result(unit: &str, error: &zbus::Error) -> AgentResult {
    match error {
        error if is_missing(error) => AgentResult::because(code::NOT_INSTALLED, format!("there is no unit {unit}")),
        zbus::Error::MethodError(_, Some(message), _) => AgentResult::because(code::FAILED, message.clone()),
        error => AgentResult::because(code::FAILED, format!("cannot query systemd: {error}")),
    }
}
