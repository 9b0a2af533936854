//! The intervals of schedules and options, as operators write and read them.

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

#[cfg(test)]
mod tests {
    use super::*;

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
