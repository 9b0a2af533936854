//! What an agent answers, and what its exit codes mean.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::status::code;

/// What has become of a call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answer {
    /// The exit code; `None` if its time was up, a signal ended it, or it could not be begun.
    pub code: Option<u8>,
    /// Why it failed, in the agent's own words or ours; empty if nobody said anything.
    pub reason: String,
    /// Of an agent that takes some parameters while its service runs: the others.
    pub fixed: Option<BTreeSet<String>>,
}

impl Answer {
    /// An exit code without words.
    #[must_use]
    pub const fn of(code: u8) -> Self {
        Self { code: Some(code), reason: String::new(), fixed: None }
    }

    /// An exit code, and why.
    #[must_use]
    pub fn because(code: u8, reason: impl Into<String>) -> Self {
        Self { code: Some(code), reason: reason.into(), fixed: None }
    }

    /// There was no exit code.
    #[must_use]
    pub fn none(reason: impl Into<String>) -> Self {
        Self { code: None, reason: reason.into(), fixed: None }
    }
}

/// Whether an answer is what was expected. Worse than it should be is still running.
#[must_use]
pub fn is_expected(found: u8, expected: u8) -> bool {
    match found {
        code::DEGRADED => expected == code::OK,
        code::DEGRADED_PROMOTED => expected == code::PROMOTED,
        found => found == expected,
    }
}

/// An exit code in words.
#[must_use]
pub fn words(found: u8) -> &'static str {
    match found {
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
        code::DEGRADED => "ok (degraded)",
        code::DEGRADED_PROMOTED => "promoted (degraded)",
        _ => "unknown error",
    }
}

/// What begins the line that says why an agent failed.
pub const REASON_PREFIX: &str = "ocf-exit-reason:";

/// Why an agent failed, from what it wrote to its standard error: the last such line, since an agent that tries several things
/// says last what counted.
#[must_use]
pub fn reason(errors: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(errors);
    let said = text.lines().rev().find_map(|line| line.trim_start().strip_prefix(REASON_PREFIX))?;
    let clean: String = said.trim().chars().filter(|c| !c.is_control()).take(REASON_MAX).collect();
    Some(clean).filter(|reason| !reason.is_empty())
}

/// Characters of a reason that are kept: it goes into the log of all members, and onto one line of a status.
const REASON_MAX: usize = 300;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reason_is_the_last_one_given() {
        let check = |errors: &[u8], expected: Option<&str>| assert_eq!(reason(errors).as_deref(), expected);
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
        for (found, expected, fits) in [(0, 0, true), (190, 0, true), (191, 8, true), (190, 8, false), (7, 0, false)] {
            assert_eq!(is_expected(found, expected), fits, "{found} for {expected}");
        }
    }
}
