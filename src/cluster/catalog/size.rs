//! The sizes of volumes as operators write and read them.

use shimai_model::Error;
pub use shimai_model::units::format_size;
use shimai_model::units::{BLOCK_BYTES, SIZE_UNITS};

/// The smallest volume size in bytes, which is that of the smallest EFI variable store.
const SIZE_MIN: u64 = 128 << 10;

/// The largest volume size in bytes, which is DRBD's limit.
const SIZE_MAX: u64 = 1 << 50;

/// The most digits in a number, so that it cannot overflow in any unit.
const DIGITS_MAX: usize = 20;

/// Parses a size such as `10G`, `10GB`, `10Gi` or `1.5TiB`, and rounds it up to 4 KiB. The units are powers of 1024.
///
/// # Errors
/// The text has no unit, is no size, or is outside 128 KiB to 1 PiB.
pub fn parse_size(text: &str) -> Result<u64, Error> {
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let digits = format!("{whole}{fraction}").parse::<u128>().ok().filter(|_| number.len() <= DIGITS_MAX);
    if digits.is_some() && unit.is_empty() {
        return Err(Error::usage(format!("the size {text} needs a unit, such as {text}M or {text}G")));
    }
    let unit = unit.trim_start().to_ascii_uppercase();
    let exponent =
        SIZE_UNITS.iter().find(|(letter, _)| matches!(unit.strip_prefix(letter), Some("" | "B" | "I" | "IB")));
    let Some((digits, (_, exponent))) = digits.zip(exponent) else {
        return Err(Error::usage(format!(
            "invalid size {text:?}: expected a number with the unit K, M, G, T or P (powers of 1024), such as 10G"
        )));
    };
    let bytes = (digits << *exponent).div_ceil(fraction.bytes().fold(1, |scale, _| scale * 10));
    checked_size(u64::try_from(bytes).unwrap_or(u64::MAX))
}

/// Checks a size against the limits, and rounds it up to 4 KiB.
pub(super) fn checked_size(bytes: u64) -> Result<u64, Error> {
    match (SIZE_MIN..=SIZE_MAX).contains(&bytes) {
        true => Ok(bytes.next_multiple_of(BLOCK_BYTES)),
        false => Err(Error::usage("the size of a volume must be between 128 KiB and 1 PiB")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn size_needs_a_unit_and_is_rounded_up_to_a_block() {
        for (text, bytes) in [
            ("10G", 10 << 30),
            ("10GB", 10 << 30),
            ("10Gi", 10 << 30),
            ("1.5TiB", 3 << 39),
            ("8m", 8 << 20),
            ("1025K", 1028 << 10),
            ("528K", 528 << 10),
            ("1P", 1 << 50),
        ] {
            assert_eq!(parse_size(text), Ok(bytes), "{text}");
        }
        for (text, expected) in [
            ("10", "needs a unit"),
            ("10GBi", "invalid size"),
            ("", "invalid size"),
            ("G", "invalid size"),
            ("-1G", "invalid size"),
            ("1.2.3G", "invalid size"),
            ("0G", "between"),
            ("127K", "between"),
            ("1.1P", "between"),
            ("99999999999999999999P", "between"),
        ] {
            assert!(parse_size(text).unwrap_err().message.contains(expected), "{text}");
        }
        assert_eq!([0, 100 << 20, 3 << 39].map(format_size), ["0 B", "100 MiB", "1.5 TiB"]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_text_gives_an_error_or_an_aligned_size(text in "[0-9.]{0,24}[KMGTPkié ]{0,3}|.*") {
            if let Ok(bytes) = parse_size(&text) {
                prop_assert!(bytes % BLOCK_BYTES == 0 && (SIZE_MIN..=SIZE_MAX).contains(&bytes));
            }
        }

        #[test]
        fn formatted_size_parses_to_within_one_percent(bytes in SIZE_MIN..=SIZE_MAX) {
            prop_assert!(parse_size(&format_size(bytes)).unwrap().abs_diff(bytes) <= bytes / 100);
        }
    }
}
