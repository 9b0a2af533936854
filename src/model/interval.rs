//! The intervals and times of schedules and options, as operators write and read them.

/// The units of an interval with their lengths in seconds, longest first.
const INTERVAL_UNITS: [(&str, u64); 5] = [("w", 7 * 86_400), ("d", 86_400), ("h", 3600), ("m", 60), ("s", 1)];

/// Parses an interval such as `15m` into seconds.
///
/// # Errors
/// The text has no unit, or is no whole number.
pub fn parse_interval(text: &str) -> Result<u64, &'static str> {
    let with_unit = |(unit, seconds): &(&str, u64)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(*seconds);
    INTERVAL_UNITS.iter().find_map(with_unit).ok_or("expected a number with the unit s, m, h, d or w, such as 1h")
}

/// Formats an interval in the longest unit that divides it.
#[must_use]
pub fn format_interval(seconds: u64) -> String {
    let (unit, length) =
        INTERVAL_UNITS.into_iter().find(|(_, length)| seconds.is_multiple_of(*length)).unwrap_or(("s", 1));
    format!("{}{unit}", seconds / length)
}

/// Parses a time such as `02:30` into seconds after midnight.
#[must_use]
pub fn parse_time_of_day(text: &str) -> Option<u32> {
    let (hours, minutes) = text.split_once(':').filter(|(_, minutes)| minutes.len() == 2 && !text.contains('+'))?;
    let hours: u32 = hours.parse().ok()?;
    let minutes: u32 = minutes.parse().ok()?;
    (hours < 24 && minutes < 60).then(|| hours * 3600 + minutes * 60)
}

/// Formats seconds after midnight as `02:30`.
#[must_use]
pub fn format_time_of_day(seconds: u32) -> String {
    format!("{:02}:{:02}", seconds / 3600, seconds / 60 % 60)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_day_has_hours_and_minutes() {
        assert_eq!(["0:00", "02:30", "23:59"].map(parse_time_of_day), [0, 9000, 86_340].map(Some));
        assert_eq!(["2", "24:00", "1:60", "1:5", "1:+5", "1:30pm", "1:30:00"].map(parse_time_of_day), [None; 7]);
        assert_eq!(format_time_of_day(9000), "02:30");
    }

    #[test]
    fn interval_needs_a_unit_and_must_not_overflow() {
        assert_eq!(["90s", "15m", "1h", "7d"].map(parse_interval), [90, 900, 3600, 604_800].map(Ok));
        for text in ["", "5", "h", "-1h", "1.5h", "1y", "18446744073709551615w"] {
            assert!(parse_interval(text).is_err(), "{text}");
        }
    }

    #[test]
    fn formatted_interval_parses_to_the_same_value() {
        for seconds in INTERVAL_UNITS.iter().flat_map(|(_, length)| (1..1000).map(move |count| count * length)) {
            assert_eq!(parse_interval(&format_interval(seconds)), Ok(seconds));
        }
    }
}
