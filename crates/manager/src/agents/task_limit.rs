//! Delays a recurring monitor while the daemon can start no process, as at `pids.max` or `kernel.pid_max`.
//!
//! The monitor would fail although its service works. The stop that follows needs a process too, so it would fail and leave the
//! service blocked until an operator cleans up.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::call_timer::{EXTENSION_MAX, Extender};
use shimai_cluster::agent::{AgentCall, AgentClass, Native};

/// The interval between two checks. It is less than the time that the controller waits beyond a call's timeout.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Whether the daemon is at a limit of processes. A thread counts against the same limits, and costs less.
pub(super) fn is_reached() -> bool {
    std::thread::Builder::new().spawn(|| {}).is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
}

/// Waits while `is_at_limit` holds and the controller extends the call. Only a recurring monitor that starts a process
/// waits, because a failover may depend on other calls.
pub(super) async fn delay_monitor(call: &AgentCall, extend: &Extender, mut is_at_limit: impl FnMut() -> bool) {
    if call.operation != "monitor" || call.interval.is_zero() || !starts_process(call) || !is_at_limit() {
        return;
    }
    tracing::warn!("the monitor of {} waits until the daemon can start a process; check pids.max", call.service);
    let started_at = Instant::now();
    while started_at.elapsed() < EXTENSION_MAX && extend().await == Ok(true) {
        sleep(RETRY_INTERVAL).await;
        if !is_at_limit() {
            return;
        }
    }
}

fn starts_process(call: &AgentCall) -> bool {
    call.name().is_ok_and(|name| {
        matches!(
            name.class,
            AgentClass::Ocf { .. }
                | AgentClass::Lsb
                | AgentClass::Nagios
                | AgentClass::Native(Native::Mount | Native::Disk | Native::Exec)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::tests::{call, wait};

    /// How often a call checks a limit that ends at the third check.
    fn checks(agent: &str, operation: &str, interval_seconds: u64, is_granted: bool) -> u32 {
        let extender: Extender = Box::new(move || {
            let (sender, receiver) = tokio::sync::oneshot::channel();
            sender.send(is_granted).unwrap();
            receiver
        });
        let mut request = call(agent, operation, &[], Duration::from_secs(20));
        request.interval = Duration::from_secs(interval_seconds);
        let mut count = 0;
        wait(delay_monitor(&request, &extender, || {
            count += 1;
            count < 3
        }));
        count
    }

    #[test]
    fn only_a_recurring_monitor_waits_at_the_process_limit_while_it_is_extended() {
        assert_eq!(checks("mount", "monitor", 10, true), 3);
        assert_eq!(checks("ocf:heartbeat:Dummy", "monitor", 10, true), 3);
        assert_eq!(checks("mount", "monitor", 10, false), 1);
        for (agent, operation, interval) in [("mount", "monitor", 0), ("mount", "stop", 0), ("tcp", "monitor", 10)] {
            assert_eq!(checks(agent, operation, interval, true), 0, "{agent} {operation}");
        }
    }
}
