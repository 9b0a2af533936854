//! Parsers for option values in Pacemaker's syntax.

use std::time::Duration;

use crate::configuration::{MultipleActive, OnFail, OrderedAction, Requirement, Role};

/// Parses a boolean in any of Pacemaker's spellings.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "y" | "1" => Some(true),
        "false" | "off" | "no" | "n" | "0" => Some(false),
        _ => None,
    }
}

/// A time in seconds, with a unit, or as an ISO 8601 duration.
pub(crate) fn duration(text: &str) -> Option<Duration> {
    let text = text.trim();
    if let Some(period) = text.strip_prefix('P') {
        return iso_duration(period);
    }
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let number: u64 = text[..end].parse().ok()?;
    match text[end..].trim() {
        "" | "s" | "sec" => Some(Duration::from_secs(number)),
        "ms" | "msec" => Some(Duration::from_millis(number)),
        "us" | "usec" => Some(Duration::from_micros(number)),
        "m" | "min" => number.checked_mul(60).map(Duration::from_secs),
        "h" | "hr" => number.checked_mul(3600).map(Duration::from_secs),
        _ => None,
    }
}

/// An ISO 8601 duration without its `P`. As in Pacemaker, a month has 30 days, and `T` is needed only before minutes.
fn iso_duration(text: &str) -> Option<Duration> {
    const DAY: u64 = 86_400;
    let mut seconds = None;
    let mut is_time = false;
    for part in text.split_inclusive(|c: char| !c.is_ascii_digit()) {
        if part == "T" {
            is_time = true;
            continue;
        }
        let number = part.trim_end_matches(|c: char| !c.is_ascii_digit());
        let unit = match &part[number.len()..] {
            "Y" => 365 * DAY,
            "M" if !is_time => 30 * DAY,
            "W" => 7 * DAY,
            "D" => DAY,
            "H" => 3600,
            "M" => 60,
            "S" => 1,
            _ => return None,
        };
        seconds = Some(number.parse::<u64>().ok()?.checked_mul(unit)?.checked_add(seconds.unwrap_or(0))?);
    }
    seconds.map(Duration::from_secs)
}

/// Parses a role, including the old names `master` and `slave`.
pub fn role(text: &str) -> Option<Role> {
    match text.to_ascii_lowercase().as_str() {
        "stopped" => Some(Role::Stopped),
        "started" => Some(Role::Started),
        "unpromoted" | "slave" => Some(Role::Unpromoted),
        "promoted" | "master" => Some(Role::Promoted),
        _ => None,
    }
}

/// Parses `on-fail`, the reaction to a failed operation.
pub(crate) fn on_fail(text: &str) -> Option<OnFail> {
    match text {
        "ignore" => Some(OnFail::Ignore),
        "demote" => Some(OnFail::Demote),
        "restart" => Some(OnFail::Restart),
        "migrate" => Some(OnFail::Migrate),
        "block" => Some(OnFail::Block),
        "stop" => Some(OnFail::Stop),
        "standby" => Some(OnFail::Standby),
        "fence" => Some(OnFail::Fence),
        _ => None,
    }
}

/// Parses `multiple-active`, the reaction to a service that is active on several nodes.
pub(crate) fn multiple_active(text: &str) -> Option<MultipleActive> {
    match text {
        "stop_start" => Some(MultipleActive::Restart),
        "stop_only" => Some(MultipleActive::Stop),
        "block" => Some(MultipleActive::Block),
        "stop_unexpected" => Some(MultipleActive::StopUnexpected),
        _ => None,
    }
}

/// Parses `requires`, the precondition for starting a service.
pub(crate) fn requirement(text: &str) -> Option<Requirement> {
    match text {
        "nothing" => Some(Requirement::Nothing),
        "quorum" => Some(Requirement::Quorum),
        "fencing" => Some(Requirement::Fencing),
        _ => None,
    }
}

/// Parses the action of an ordering constraint.
pub(crate) fn action(text: &str) -> Option<OrderedAction> {
    match text {
        "start" => Some(OrderedAction::Start),
        "stop" => Some(OrderedAction::Stop),
        "promote" => Some(OrderedAction::Promote),
        "demote" => Some(OrderedAction::Demote),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_have_units() {
        let cases = [("10", 10_000), ("10s", 10_000), ("5 min", 300_000), ("20ms", 20), ("1h", 3_600_000)];
        let iso =
            [("PT15S", 15_000), ("P40S", 40_000), ("PT1M30S", 90_000), ("P1DT1H", 90_000_000), ("P1M", 2_592_000_000)];
        for (text, milliseconds) in cases.into_iter().chain(iso) {
            assert_eq!(duration(text), Some(Duration::from_millis(milliseconds)), "{text}");
        }
        for text in ["", "s", "10 fortnights", "-1", "P", "PT", "P1", "PS", "P1é", "99999999999999999999"] {
            assert_eq!(duration(text), None, "{text}");
        }
    }
}
