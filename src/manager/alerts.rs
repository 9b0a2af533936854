//! Runs alert programs in the order of their events, several at a time, each with its own timeout.
//!
//! The cluster does not wait for them. Their output is logged, and a failure is kept for the health.
//!
//! Not here: choosing the programs and their environment (`cluster::report::alert`).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, mpsc};

use super::program::{self, Program, ProgramExit};
use shimai_cluster::configuration::Alert;
use shimai_cluster::report::alert::AlertCall;
use shimai_cluster::report::alert::timestamp::LocalTime;
use shimai_io::task::spawn;
use shimai_io::{clock, date};

/// The maximum number of concurrent alert programs, so that a hung one does not block the others.
const RUNNING_MAX: usize = 16;

/// The maximum number of queued alerts. It exceeds any normal burst; further alerts are dropped.
const WAITING_MAX: usize = 1000;

/// The default `PATH` for alert programs.
pub const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// A run of an alert's program that has failed. The text leaves out the output, which can have the recipient.
#[derive(Debug, thiserror::Error)]
#[error("{cause}")]
pub struct ProgramError {
    cause: Cause,
    /// What the program has printed.
    pub output: String,
}

#[derive(Debug, thiserror::Error)]
enum Cause {
    #[error("{path} cannot be run: {source}")]
    Start { path: String, source: io::Error },
    #[error("{path} has returned {code}")]
    Exited { path: String, code: i32 },
    #[error("{path} was killed by signal {signal}")]
    Signalled { path: String, signal: i32 },
    #[error("{path} was killed after {limit:?}")]
    TimedOut { path: String, limit: Duration },
}

impl ProgramError {
    /// Whether the program has run at all.
    #[must_use]
    pub const fn has_started(&self) -> bool {
        !matches!(self.cause, Cause::Start { .. })
    }
}

/// The deliveries whose last attempt on this member has failed.
#[derive(Clone, Debug, Default)]
pub struct AlertFailures(Arc<Mutex<FailureTable>>);

/// By the alert's id and the recipient: the alert as it was then, and the reason.
type FailureTable = BTreeMap<(String, String), (Alert, String)>;

impl AlertFailures {
    /// Keeps the reason, which viewers can read, until a delivery to this recipient succeeds or the alert is changed.
    pub fn record(&self, alert: &Alert, recipient: &str, reason: String) {
        self.0.lock().insert((alert.id.clone(), recipient.to_owned()), (alert.clone(), reason));
    }

    /// Notes a delivery that has succeeded.
    pub fn clear(&self, alert: &Alert, recipient: &str) {
        self.0.lock().remove(&(alert.id.clone(), recipient.to_owned()));
    }

    /// Forgets the failures of the alerts that were changed or removed.
    pub fn retain_configured(&self, alerts: &[Alert]) {
        self.0.lock().retain(|_, (failed, _)| alerts.contains(failed));
    }

    /// The reason for the first recipient of the alert that fails.
    #[must_use]
    pub fn reason(&self, alert: &Alert) -> Option<String> {
        self.0.lock().values().find(|(failed, _)| failed == alert).map(|(_, reason)| reason.clone())
    }
}

/// A handle to the alert task, which ends when the last handle is dropped.
#[derive(Clone, Debug)]
pub(super) struct Alerts {
    calls: mpsc::Sender<(Alert, AlertCall)>,
}

impl Alerts {
    /// Starts the alert task on the current runtime.
    pub(super) fn start(failures: AlertFailures) -> Self {
        let (calls, waiting) = mpsc::channel(WAITING_MAX);
        spawn(serve(waiting, failures));
        Self { calls }
    }

    /// Queues a run of the program of `alert`, or drops it with a warning if the queue is full.
    pub(super) fn run(&self, alert: &Alert, call: AlertCall) {
        if self.calls.try_send((alert.clone(), call)).is_err() {
            let path = alert.channel.path();
            tracing::warn!(
                alert = alert.id,
                "dropped an event for {path}: {WAITING_MAX} alert programs are already queued"
            );
        }
    }
}

async fn serve(mut waiting: mpsc::Receiver<(Alert, AlertCall)>, failures: AlertFailures) {
    let slots = Arc::new(Semaphore::new(RUNNING_MAX));
    while let Some((alert, call)) = waiting.recv().await {
        let slot = Arc::clone(&slots).acquire_owned().await.expect("the semaphore is never closed");
        let failures = failures.clone();
        spawn(async move {
            // The recipient is not logged, because it can be the key of a paging service.
            let recipient = call.recipient.clone();
            match run_call(call).await {
                Ok(()) => failures.clear(&alert, &recipient),
                Err(error) => {
                    tracing::warn!(alert = alert.id, "{error}: {}", error.output);
                    failures.record(&alert, &recipient, error.to_string());
                }
            }
            drop(slot);
        });
    }
}

/// Runs an alert program for one event, and logs its output if it succeeds.
///
/// # Errors
/// The program does not exit with 0.
pub async fn run_call(call: AlertCall) -> Result<(), ProgramError> {
    let AlertCall { alert, path, mut environment, timeout, .. } = call;
    // An option of the alert may override `PATH`.
    environment.entry("PATH".into()).or_insert_with(|| PATH.into());
    let environment = environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
    let output = run_program(Program { path: path.clone().into(), environment, ..Program::default() }, timeout).await?;
    match output.is_empty() {
        true => tracing::debug!(alert, "{path} has run"),
        false => tracing::info!(alert, "{path}: {output}"),
    }
    Ok(())
}

/// Runs an alert program or `sendmail`, and returns its output.
///
/// # Errors
/// The program does not exit with 0.
pub async fn run_program(program: Program, limit: Duration) -> Result<String, ProgramError> {
    let path = program.path.display().to_string();
    let result = match program::run_configured(program, limit).await {
        Ok(result) => result,
        Err(source) => return Err(ProgramError { cause: Cause::Start { path, source }, output: String::new() }),
    };
    let output = String::from_utf8_lossy(&[result.output, result.errors].concat()).trim().to_owned();
    let cause = match result.ending {
        ProgramExit::Exited(0) => return Ok(output),
        ProgramExit::Exited(code) => Cause::Exited { path, code },
        ProgramExit::Signalled(signal) => Cause::Signalled { path, signal },
        ProgramExit::TimedOut => Cause::TimedOut { path, limit },
    };
    Err(ProgramError { cause, output })
}

/// The present time, for the timestamp of an event.
#[must_use]
pub fn local_time() -> LocalTime {
    let now = clock::time_of_day();
    LocalTime {
        seconds: now.as_secs(),
        microseconds: now.subsec_micros(),
        ahead: date::utc_offset_seconds(now.as_secs()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    fn call(path: &str, timeout: Duration, variables: &[(&str, &str)]) -> AlertCall {
        let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        let environment: BTreeMap<String, String> = variables.collect();
        AlertCall { alert: "a".into(), recipient: "r".into(), path: path.into(), environment, timeout }
    }

    #[tokio::test]
    async fn hung_or_missing_alert_programs_do_not_block_others() {
        use std::os::unix::fs::PermissionsExt;
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o755)).unwrap();
            path.to_str().unwrap().to_owned()
        };
        let log_file = dir.path().join("diary");
        let hanging_script = write("hangs", "#!/bin/sh\nexec sleep 1000\n");
        let reporting_script =
            write("tells", "#!/bin/sh\necho \"$word\" >\"$diary.new\"; mv \"$diary.new\" \"$diary\"\n");
        let alerts = Alerts::start(AlertFailures::default());
        alerts.run(&Alert::default(), call("/nowhere/program", TEST_TIMEOUT, &[]));
        // Fill all slots, so that the last alert runs only after a hung one is killed.
        for _ in 0..RUNNING_MAX {
            alerts.run(&Alert::default(), call(&hanging_script, Duration::from_millis(200), &[]));
        }
        alerts.run(
            &Alert::default(),
            call(&reporting_script, TEST_TIMEOUT, &[("word", "said"), ("diary", log_file.to_str().unwrap())]),
        );
        let wait_for_log = async {
            while !log_file.try_exists().unwrap() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(TEST_TIMEOUT, wait_for_log).await.expect("the alert is delivered");
        assert_eq!(std::fs::read_to_string(log_file).unwrap(), "said\n");
    }

    #[test]
    fn failure_lasts_until_its_recipient_is_reached_or_its_alert_changes() {
        let failures = AlertFailures::default();
        let alert = Alert::default();
        failures.record(&alert, "first", "refused".into());
        failures.clear(&alert, "second");
        failures.retain_configured(std::slice::from_ref(&alert));
        assert_eq!(failures.reason(&alert).as_deref(), Some("refused"));
        failures.clear(&alert, "first");
        assert_eq!(failures.reason(&alert), None);
        failures.record(&alert, "first", "refused".into());
        failures.retain_configured(&[Alert { channel: "/bin/other".to_owned().into(), ..alert.clone() }]);
        assert_eq!(failures.reason(&alert), None);
    }
}
