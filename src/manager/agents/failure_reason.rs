//! Completes the reason of a failed call with what its agent has not said: its last output, and how long it has run.

use std::time::Duration;

use shimai_cluster::agents::result::is_expected;
use shimai_cluster::agents::{AgentCall, AgentResult};
use shimai_cluster::report::health::SLOW_ACTION_AGE;
use shimai_cluster::status::code;

/// Returns `result` with a longer reason, if it is a failure. `used` is the time that counts towards the call's timeout.
pub(super) fn complete(call: &AgentCall, result: AgentResult, used: Duration, output: Option<String>) -> AgentResult {
    // The reason of a call that was killed has its limit and its output.
    let Some(exit) = result.code else { return result };
    if exit == code::NOT_RUNNING || is_expected(exit, code::OK) || is_expected(exit, code::PROMOTED) {
        return result;
    }
    let reason = if result.reason.is_empty() { output.unwrap_or_default() } else { result.reason };
    let seconds = used.as_secs();
    let limit = call.timeout.as_secs();
    let reason = match reason {
        _ if used < SLOW_ACTION_AGE => reason,
        _ if reason.is_empty() => format!("it ran for {seconds} s, and its limit is {limit} s"),
        _ => format!("it ran for {seconds} s, and its limit is {limit} s: {reason}"),
    };
    AgentResult { reason, ..result }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::tests::call;

    #[test]
    fn failure_names_the_last_output_unless_it_has_a_reason_and_its_time_if_it_was_slow() {
        let call = call("exec", "start", &[], Duration::from_secs(20));
        for (exit, stated, seconds, expected) in [
            (code::FAILED, "", 0, "last"),
            (code::FAILED, "no disk", 0, "no disk"),
            (code::FAILED, "", 19, "it ran for 19 s, and its limit is 20 s: last"),
            (code::OK, "", 19, ""),
            (code::NOT_RUNNING, "", 19, ""),
        ] {
            let result = AgentResult::because(exit, stated);
            assert_eq!(complete(&call, result, Duration::from_secs(seconds), Some("last".into())).reason, expected);
        }
    }
}
