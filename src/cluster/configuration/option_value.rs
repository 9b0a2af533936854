//! Formats option values. shimai uses Pacemaker's syntax, so the parsers are in `cib::values`.

use core::net::IpAddr;
use std::time::Duration;

use super::score::Score;
use super::values;
use crate::configuration::{
    AbsolutePath, AlertKind, Discovery, MultipleActive, NoQuorum, OnFail, OrderedAction, PlacementStrategy,
    Requirement, Role,
};

/// An option value that can be parsed from text and formatted.
pub trait OptionValue: Sized {
    /// A description of the valid values, for error messages.
    const ALLOWED: &'static str;

    /// Parses a value, or returns `None` if the text is invalid.
    fn read(text: &str) -> Option<Self>;

    /// Formats the option's value as text.
    fn show(&self) -> String;
}

impl OptionValue for Duration {
    const ALLOWED: &'static str = "a time (30, 30s, 5min, 500ms)";

    fn read(text: &str) -> Option<Self> {
        values::duration(text)
    }

    fn show(&self) -> String {
        duration(*self)
    }
}

impl OptionValue for bool {
    const ALLOWED: &'static str = "true or false";

    fn read(text: &str) -> Option<Self> {
        values::boolean(text)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl OptionValue for Score {
    const ALLOWED: &'static str = "an integer, INFINITY or -INFINITY";

    fn read(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl OptionValue for usize {
    const ALLOWED: &'static str = "a number of 0 or more";

    fn read(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl OptionValue for Option<AbsolutePath> {
    const ALLOWED: &'static str = "a path that begins with /, or none";

    fn read(text: &str) -> Option<Self> {
        if text == "none" { Some(None) } else { text.starts_with('/').then(|| Some(AbsolutePath(text.to_owned()))) }
    }

    fn show(&self) -> String {
        self.as_ref().map_or("none", |path| &path.0).to_owned()
    }
}

impl OptionValue for Vec<IpAddr> {
    const ALLOWED: &'static str = "IP addresses with commas between them, or none";

    fn read(text: &str) -> Option<Self> {
        if text == "none" {
            Some(Vec::new())
        } else {
            text.split(',').map(|argument| argument.trim().parse().ok()).collect()
        }
    }

    fn show(&self) -> String {
        let arguments: Vec<String> = self.iter().map(ToString::to_string).collect();
        if arguments.is_empty() { "none".into() } else { arguments.join(",") }
    }
}

impl OptionValue for Role {
    const ALLOWED: &'static str = "Stopped, Started, Unpromoted or Promoted";

    fn read(text: &str) -> Option<Self> {
        values::role(text)
    }

    fn show(&self) -> String {
        self.to_string()
    }
}

impl OptionValue for OnFail {
    const ALLOWED: &'static str = "ignore, demote, restart, migrate, block, stop, standby or fence";

    fn read(text: &str) -> Option<Self> {
        values::on_fail(text)
    }

    fn show(&self) -> String {
        on_fail(*self).to_owned()
    }
}

/// Implements `OptionValue` for an enum from one list of names, used for both parsing and formatting.
macro_rules! named {
    ($type:ty, $allowed:literal, $($name:literal => $value:path,)*) => {
        impl OptionValue for $type {
            const ALLOWED: &'static str = $allowed;

            fn read(text: &str) -> Option<Self> {
                match text {
                    $($name => Some($value),)*
                    _ => None,
                }
            }

            fn show(&self) -> String {
                let name = match self {
                    $($value => $name,)*
                };
                name.to_owned()
            }
        }
    };
}

named! { NoQuorum, "stop, freeze, ignore, demote or suicide",
    "stop" => NoQuorum::Stop,
    "freeze" => NoQuorum::Freeze,
    "ignore" => NoQuorum::Ignore,
    "demote" => NoQuorum::Demote,
    "suicide" => NoQuorum::Suicide,
}

named! { PlacementStrategy, "default, utilization, balanced or minimal",
    "default" => PlacementStrategy::Number,
    "utilization" => PlacementStrategy::Room,
    "balanced" => PlacementStrategy::Free,
    "minimal" => PlacementStrategy::Few,
}

named! { MultipleActive, "stop_start, stop_only, block or stop_unexpected",
    "stop_start" => MultipleActive::Restart,
    "stop_only" => MultipleActive::Stop,
    "block" => MultipleActive::Block,
    "stop_unexpected" => MultipleActive::StopUnexpected,
}

named! { Discovery, "always, never or exclusive",
    "always" => Discovery::Always,
    "never" => Discovery::Never,
    "exclusive" => Discovery::Exclusive,
}

named! { Requirement, "nothing, quorum or fencing",
    "nothing" => Requirement::Nothing,
    "quorum" => Requirement::Quorum,
    "fencing" => Requirement::Fencing,
}

/// Formats a duration in the largest unit that needs no fraction.
pub(crate) fn duration(value: Duration) -> String {
    if !value.as_micros().is_multiple_of(1000) {
        return format!("{}us", value.as_micros());
    }
    let milliseconds = value.as_millis();
    let units = [(3_600_000, "h"), (60_000, "min"), (1000, "s")];
    match units.into_iter().find(|(size, _)| milliseconds > 0 && milliseconds.is_multiple_of(*size)) {
        Some((size, unit)) => format!("{}{unit}", milliseconds / size),
        None if milliseconds == 0 => "0s".into(),
        None => format!("{milliseconds}ms"),
    }
}

/// The name of an `on-fail` value.
pub(crate) const fn on_fail(value: OnFail) -> &'static str {
    match value {
        OnFail::Ignore => "ignore",
        OnFail::Demote => "demote",
        OnFail::Restart => "restart",
        OnFail::Migrate => "migrate",
        OnFail::Block => "block",
        OnFail::Stop => "stop",
        OnFail::Standby => "standby",
        OnFail::Fence => "fence",
    }
}

/// The name of an action in an ordering constraint.
pub(crate) const fn action(value: OrderedAction) -> &'static str {
    match value {
        OrderedAction::Start => "start",
        OrderedAction::Stop => "stop",
        OrderedAction::Promote => "promote",
        OrderedAction::Demote => "demote",
    }
}

/// The kinds of alert events, by their names in commands.
pub(crate) const ALERT_KINDS: [(&str, AlertKind); 4] = [
    ("nodes", AlertKind::Nodes),
    ("fencing", AlertKind::Fencing),
    ("resources", AlertKind::Resources),
    ("attributes", AlertKind::Attributes),
];

/// The role names that constraints accept, including old ones.
pub(crate) const ROLES: [(&str, Role); 8] = [
    ("Promoted", Role::Promoted),
    ("Master", Role::Promoted),
    ("promoted", Role::Promoted),
    ("master", Role::Promoted),
    ("Unpromoted", Role::Unpromoted),
    ("Slave", Role::Unpromoted),
    ("Started", Role::Started),
    ("started", Role::Started),
];

/// Whether `text` is a valid object name. Names must be valid XML ids, because they appear in CIBs.
pub fn is_name(text: &str) -> bool {
    let mut characters = text.chars();
    let begins = characters.next().is_some_and(|first| first.is_ascii_alphabetic() || first == '_');
    begins && characters.all(|c| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_round_trip_through_text() {
        for (milliseconds, text) in [(0, "0s"), (1, "1ms"), (1500, "1500ms"), (90_000, "90s"), (7_200_000, "2h")] {
            let value = Duration::from_millis(milliseconds);
            assert_eq!((duration(value).as_str(), values::duration(text)), (text, Some(value)));
        }
        assert_eq!(duration(Duration::from_micros(1001)), "1001us");
    }
}
