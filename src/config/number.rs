//! Parses numbers with suffixes, and validates option values.

use super::checksums::scrub_interval;
use super::error::ConfigErrorKind;
use super::options::{Kind, OptionSpec, Unit};

/// The reason why text cannot be parsed as a number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NumberError {
    /// The text is not a number.
    Malformed,
    /// The number does not fit in 64 bits.
    Overflow,
}

/// Reads digits with an optional suffix K, M, G (or k, m, g; powers of 1024) or s (sectors). The result counts `unit`s,
/// rounded up; without suffix the digits count them.
pub(super) fn parse(text: &str, unit: Unit) -> Result<u64, NumberError> {
    let digits = text.trim_end_matches(|c: char| !c.is_ascii_digit());
    let suffix = text.strip_prefix(digits).unwrap_or_default();
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(NumberError::Malformed);
    }
    let scale: u128 = match suffix {
        "" => u128::from(unit.scale()),
        "k" | "K" => 1 << 10,
        "m" | "M" => 1 << 20,
        "g" | "G" => 1 << 30,
        "s" => 512,
        _ => return Err(NumberError::Malformed),
    };
    let number: u64 = digits.parse().map_err(|_| NumberError::Overflow)?;
    let bytes = u128::from(number) * scale;
    u64::try_from(bytes.div_ceil(u128::from(unit.scale()))).map_err(|_| NumberError::Overflow)
}

/// Parses a volume offset or size into sectors, as DRBD's tools do. Plain digits count sectors. The suffixes K, M and G
/// mean powers of 1024 bytes, and s means sectors.
///
/// # Errors
/// The text is not such a number, or does not fit in 64 bits.
pub fn sectors(text: &str) -> Result<u64, String> {
    parse(text, Unit::Sector)
        .map_err(|_| format!("invalid number of sectors {text:?}: expected digits, or K, M or G for bytes"))
}

/// Checks that `value` is valid for the option `spec`.
pub(super) fn check(spec: &OptionSpec, value: &str) -> Result<(), ConfigErrorKind> {
    match spec.kind {
        Kind::Number { unit, min, max } => check_number(spec, value, unit, min, max),
        Kind::NumberOr { words, .. } if words.contains(&value) => Ok(()),
        Kind::NumberOr { min, max, .. } => match parse(value, Unit::One) {
            Ok(number) if (min..=max).contains(&number) => Ok(()),
            _ => Err(not_allowed(spec, value)),
        },
        Kind::Choice(words) if words.contains(&value) => Ok(()),
        Kind::Boolean if value == "yes" || value == "no" => Ok(()),
        Kind::Interval if value == "off" || scrub_interval(value).is_some() => Ok(()),
        Kind::Text(limit) if value.len() <= limit => Ok(()),
        Kind::Words | Kind::Flag => Ok(()),
        Kind::Choice(_) | Kind::Boolean | Kind::Interval | Kind::Text(_) => Err(not_allowed(spec, value)),
    }
}

fn check_number(spec: &OptionSpec, value: &str, unit: Unit, min: u64, max: u64) -> Result<(), ConfigErrorKind> {
    let option = spec.name.to_owned();
    let range = spec.allowed();
    match parse(value, unit) {
        Ok(number) if (min..=max).contains(&number) => Ok(()),
        Ok(_) | Err(NumberError::Overflow) => {
            Err(ConfigErrorKind::OutOfRange { option, value: value.to_owned(), range })
        }
        Err(NumberError::Malformed) => Err(ConfigErrorKind::NotANumber { option, value: value.to_owned(), range }),
    }
}

/// If the option is a secret, returns an error that does not include its value.
pub(super) fn bad_secret(spec: &OptionSpec) -> Option<ConfigErrorKind> {
    (spec.name == "shared-secret")
        .then(|| ConfigErrorKind::BadSecret { option: spec.name.to_owned(), allowed: spec.allowed() })
}

fn not_allowed(spec: &OptionSpec, value: &str) -> ConfigErrorKind {
    bad_secret(spec).unwrap_or_else(|| ConfigErrorKind::NotAllowed {
        option: spec.name.to_owned(),
        value: value.to_owned(),
        allowed: spec.allowed(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suffixes_convert_into_the_unit_and_round_up() {
        let case = |text, unit, expected| assert_eq!(parse(text, unit), expected, "{text}");
        case("10", Unit::KibibytePerSecond, Ok(10));
        case("10M", Unit::KibibytePerSecond, Ok(10_240));
        case("1s", Unit::KibibytePerSecond, Ok(1));
        case("3s", Unit::KibibytePerSecond, Ok(2));
        case("1M", Unit::Sector, Ok(2048));
        case("7", Unit::Sector, Ok(7));
        case("8k", Unit::One, Ok(8192));
        case("1g", Unit::Byte, Ok(1 << 30));
        case("-1", Unit::One, Err(NumberError::Malformed));
        case("1x", Unit::One, Err(NumberError::Malformed));
        case("", Unit::One, Err(NumberError::Malformed));
        case("99999999999999999999", Unit::One, Err(NumberError::Overflow));
        case("18446744073709551615G", Unit::One, Err(NumberError::Overflow));
    }
}
