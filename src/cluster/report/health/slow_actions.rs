//! The warning about an agent call that takes long. Only its node knows the agent's output, so the log has no part in this.

use std::time::Duration;

use crate::execution::node::CallProgress;
use shimai_model::finding::{Code, Finding};

/// The running time from which a call is worth a mention.
pub const SLOW_ACTION_AGE: Duration = Duration::from_secs(3);

/// The warning about a call on `node`, if it is slow. `output` is the last line that its agent has printed.
#[must_use]
pub fn of_running_call(node: &str, progress: CallProgress<'_>, output: Option<&str>) -> Option<Finding> {
    let CallProgress { call, age, limit, .. } = progress;
    // Some monitors always take seconds, and nothing waits for them.
    let usual = if call.interval.is_zero() { Duration::ZERO } else { limit / 2 };
    if age < usual.max(SLOW_ACTION_AGE) {
        return None;
    }
    let service = &call.service;
    let operation = &call.operation;
    let age = age.as_secs();
    let limit = limit.as_secs();
    let fact = match output {
        Some(output) => {
            format!(
                "{operation} has been running on {node} for {age} s, and its limit is {limit} s; its last output: {output}"
            )
        }
        None => format!("{operation} has been running on {node} for {age} s, and its limit is {limit} s"),
    };
    let rule = "an action fails at its limit; until it ends, the cluster does not start, stop or move related services";
    Some(Code::SlowAction.finding(service, fact, rule, format!("journalctl SERVICE={service}    (on {node})")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::AgentCall;

    /// The fact about a call with a limit of 20 s.
    fn fact(operation: &str, interval_s: u64, age_s: u64, output: Option<&str>) -> Option<String> {
        let limit = Duration::from_secs(20);
        let call = AgentCall {
            service: "db".into(),
            agent: "exec".into(),
            operation: operation.into(),
            interval: Duration::from_secs(interval_s),
            timeout: limit,
            parameters: Default::default(),
            meta: Default::default(),
            check_level: None,
        };
        let progress = CallProgress { number: 1, call: &call, age: Duration::from_secs(age_s), limit };
        of_running_call("a", progress, output).map(|it| it.fact)
    }

    #[test]
    fn call_is_slow_after_seconds_and_a_recurring_monitor_after_half_its_limit() {
        assert_eq!([fact("start", 0, 2, None), fact("monitor", 10, 9, None)], [None, None]);
        assert_eq!(
            fact("start", 0, 3, Some("redo at 40%")).unwrap(),
            "start has been running on a for 3 s, and its limit is 20 s; its last output: redo at 40%"
        );
        assert_eq!(
            fact("monitor", 10, 10, None).unwrap(),
            "monitor has been running on a for 10 s, and its limit is 20 s"
        );
    }
}
