//! Repeats an agent call that has failed while the daemon lacked processes, descriptors or memory.
//!
//! The result would count against a service that works. The stop that follows needs the same resources, so it would fail too,
//! and the service would stay blocked until an operator cleans up.
//!
//! A failed stop of `mount` or `disk` is repeated a few times whatever its cause, because it would block the service or get
//! the node fenced.

use shimai_cluster::agents::result::is_expected;
use shimai_cluster::agents::{AgentCall, AgentClass, AgentResult, Native};
use shimai_cluster::status::code;
use shimai_io::retry::{Importance, Retry};
use shimai_io::shortage::ShortageWatch;

use super::call_timer::CallTimer;

/// The operations that OCF requires to be idempotent.
const REPEATABLE: [&str; 5] = ["start", "stop", "monitor", "promote", "demote"];

/// How often a failed stop of a built-in agent is repeated without a shortage. The pauses add up to 6.3 s.
const STOP_REPEATS_MAX: u32 = 6;

/// Runs `attempt` until its result is a success or has no shortage to explain it, or until the call's time is used up.
pub(super) async fn run_until_attempted<F: Future<Output = AgentResult>>(
    call: &AgentCall,
    timer: &CallTimer,
    mut attempt: impl FnMut() -> F,
) -> AgentResult {
    let mut watch = ShortageWatch::begin();
    let mut retry = Retry::new(Importance::Required);
    let mut stop_repeats = 0;
    loop {
        let result = attempt().await;
        let is_success = result.code.is_some_and(|it| is_expected(it, code::OK) || is_expected(it, code::PROMOTED));
        let is_repeatable = REPEATABLE.contains(&call.operation.as_str());
        if is_success || !is_repeatable || timer.is_used_up() {
            return result;
        }
        let AgentCall { operation, service, .. } = call;
        if !watch.has_seen_shortage() {
            if stop_repeats == STOP_REPEATS_MAX || !is_early_failure_of_stop(call, timer, &result) {
                return result;
            }
            stop_repeats += 1;
            retry.report(format!("the stop of {service} has failed, and is repeated: {}", result.reason));
            retry.pause().await;
            continue;
        }
        retry.report(format!(
            "the {operation} of {service} waits until the daemon has processes, descriptors and memory; check pids.max and the limit of open files"
        ));
        let end_of_shortage = async {
            retry.pause().await;
            watch.wait_for_end().await;
        };
        // A failover may depend on any call but a recurring monitor.
        let has_passed = match call.interval.is_zero() {
            true => tokio::time::timeout(timer.left(), end_of_shortage).await.is_ok(),
            false => timer.wait_extended(end_of_shortage).await.is_some(),
        };
        if !has_passed {
            return result;
        }
    }
}

/// Whether a stop of `mount` or `disk` has failed with most of its time left. One that waits for users takes all of it.
fn is_early_failure_of_stop(call: &AgentCall, timer: &CallTimer, result: &AgentResult) -> bool {
    call.operation == "stop"
        && call.name().is_ok_and(|name| matches!(name.class, AgentClass::Native(Native::Mount | Native::Disk)))
        && matches!(result.code, None | Some(code::FAILED | code::BUSY))
        && timer.used() < call.timeout / 4
}

/// Fails a step that has found no device, if a shortage may have hidden one.
pub(super) fn check_no_shortage(watch: &ShortageWatch) -> Result<(), AgentResult> {
    let reason = "cannot look for the device, because the node lacks descriptors, processes or memory; try again";
    if watch.has_seen_shortage() { Err(AgentResult::because(code::FAILED, reason)) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::agents::tests::{call, wait};

    /// The result of a call whose first attempts lack a process, and the number of its attempts.
    fn run(operation: &str, timeout: Duration, failures: u32) -> (Option<u8>, u32) {
        let call = call("mount", operation, &[], timeout);
        let mut attempts = 0;
        let result = wait(run_until_attempted(&call, &CallTimer::new(&call, None), || {
            attempts += 1;
            let is_short = attempts <= failures;
            if is_short {
                shimai_io::shortage::record();
            }
            async move { AgentResult::of(if is_short { code::FAILED } else { code::OK }) }
        }));
        (result.code, attempts)
    }

    #[test]
    fn idempotent_call_is_repeated_until_the_shortage_has_passed() {
        for operation in ["start", "monitor", "stop"] {
            assert_eq!(run(operation, Duration::from_secs(600), 2), (Some(code::OK), 3), "{operation}");
        }
        assert_eq!(run("migrate_to", Duration::from_secs(600), 2), (Some(code::FAILED), 1));
    }

    #[test]
    fn only_an_early_failure_of_a_built_in_stop_is_repeated_without_a_shortage() {
        let long = Duration::from_secs(600);
        for (agent, operation, exit, timeout, expected) in [
            ("mount", "stop", code::FAILED, long, true),
            ("disk", "stop", code::FAILED, long, true),
            ("mount", "stop", code::FAILED, Duration::ZERO, false),
            ("mount", "stop", code::BUSY, long, true),
            ("mount", "stop", code::NOT_CONFIGURED, long, false),
            ("mount", "start", code::FAILED, long, false),
            ("ocf:heartbeat:Dummy", "stop", code::FAILED, long, false),
        ] {
            let call = call(agent, operation, &[], timeout);
            let is_repeated = is_early_failure_of_stop(&call, &CallTimer::new(&call, None), &AgentResult::of(exit));
            assert_eq!(is_repeated, expected, "{agent} {operation} {exit}");
        }
    }

    #[test]
    fn lasting_shortage_fails_the_call_at_its_timeout() {
        assert_eq!(run("start", Duration::from_millis(600), u32::MAX).0, Some(code::FAILED));
    }
}
