//! The result of an agent call, and the meaning of OCF exit codes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::status::code;

/// The result of an agent call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AgentResult {
    /// The exit code; `None` if the agent timed out, was killed by a signal, or could not be started.
    pub code: Option<u8>,
    /// The reason for a failure, from the agent or from shimai; empty if there is none.
    pub reason: String,
    /// For an agent that can reload some parameters while its service runs, the parameters that it cannot reload.
    pub fixed: Option<BTreeSet<String>>,
}

impl AgentResult {
    /// A result with an exit code and no reason.
    #[must_use]
    pub const fn of(code: u8) -> Self {
        Self { code: Some(code), reason: String::new(), fixed: None }
    }

    /// A result with an exit code and a reason.
    #[must_use]
    pub fn because(code: u8, reason: impl Into<String>) -> Self {
        Self { code: Some(code), reason: reason.into(), fixed: None }
    }

    /// A result without an exit code, and the reason for that.
    #[must_use]
    pub fn none(reason: impl Into<String>) -> Self {
        Self { code: None, reason: reason.into(), fixed: None }
    }
}

/// Whether exit code `code` satisfies `expected`. A degraded service counts as running.
#[must_use]
pub fn is_expected(code: u8, expected: u8) -> bool {
    match code {
        code::DEGRADED => expected == code::OK,
        code::DEGRADED_PROMOTED => expected == code::PROMOTED,
        code => code == expected,
    }
}

/// The text that describes an OCF exit code.
#[must_use]
pub fn describe_code(code: u8) -> &'static str {
    match code {
        code::OK => "ok",
        code::FAILED => "error",
        code::BAD_ARGUMENTS => "invalid parameter",
        code::UNIMPLEMENTED => "unimplemented feature",
        code::NO_PERMISSION => "insufficient privileges",
        code::NOT_INSTALLED => "not installed",
        code::NOT_CONFIGURED => "not configured",
        code::NOT_RUNNING => "not running",
        code::PROMOTED => "promoted",
        code::FAILED_PROMOTED => "promoted (failed)",
        code::BUSY => "busy",
        code::DEGRADED => "ok (degraded)",
        code::DEGRADED_PROMOTED => "promoted (degraded)",
        _ => "unknown error",
    }
}

/// The prefix of the standard error line in which an agent gives its exit reason.
pub const REASON_PREFIX: &str = "ocf-exit-reason:";

/// Extracts the exit reason from an agent's standard error. The last reason wins, because an agent that tries several
/// things reports the deciding failure last.
#[must_use]
pub fn reason(stderr: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(stderr);
    let raw_reason = text.lines().rev().find_map(|line| line.trim_start().strip_prefix(REASON_PREFIX))?;
    let clean: String = raw_reason.trim().chars().filter(|c| !c.is_control()).take(REASON_MAX).collect();
    Some(clean).filter(|reason| !reason.is_empty())
}

/// The maximum length of an exit reason in characters. It goes into the cluster log and onto one status line.
const REASON_MAX: usize = 300;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_the_last_one_given() {
        let check = |stderr: &[u8], expected: Option<&str>| assert_eq!(reason(stderr).as_deref(), expected);
        check(b"starting\nocf-exit-reason:no disk\nbye\n", Some("no disk"));
        check(b"ocf-exit-reason:one\nocf-exit-reason: two \x1b[31m\n", Some("two [31m"));
        check(b"ocf-exit-reason:\n", None);
        check(b"\xff\xfeocf-exit-reason:x", None);
        check(b"", None);
        let flood = format!("ocf-exit-reason:{}", "x".repeat(5000));
        assert_eq!(reason(flood.as_bytes()).map(|reason| reason.len()), Some(REASON_MAX));
    }

    #[test]
    fn degraded_is_still_running() {
        for (code, expected, fits) in [(0, 0, true), (190, 0, true), (191, 8, true), (190, 8, false), (7, 0, false)] {
            assert_eq!(is_expected(code, expected), fits, "{code} for {expected}");
        }
    }
}
