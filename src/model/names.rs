//! Names that several packages share, and "Did you mean" suggestions for a mistyped name.

/// The value of the option `checksum-disk` for a file that the daemon allocates in its state directory.
pub const AUTOMATIC_CHECKSUM_DISK: &str = "auto";

/// A longer name gets no suggestion.
const NAME_CHARACTERS_MAX: usize = 128;

/// The name of `names` nearest to `name`, if it is near enough to be a typing error.
#[must_use]
pub fn nearest<'a>(name: &str, names: impl Iterator<Item = &'a str>) -> Option<String> {
    let length = name.chars().count();
    // At least one character must match.
    let limit = (length / 3).clamp(1, 3).min(length.saturating_sub(1));
    names
        // The distance takes quadratic time, and is at least the difference of the lengths.
        .filter(|candidate| length <= NAME_CHARACTERS_MAX && candidate.chars().count().abs_diff(length) <= limit)
        .map(|candidate| (strsim::osa_distance(name, candidate), candidate))
        .filter(|(distance, _)| *distance <= limit)
        .min()
        .map(|(_, candidate)| candidate.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typo_suggests_the_nearest_name() {
        let names = || ["ping-int", "connect-int", "timeout"].into_iter();
        assert_eq!(nearest("ping-itn", names()).as_deref(), Some("ping-int"));
        assert_eq!(nearest("conect-int", names()).as_deref(), Some("connect-int"));
        assert_eq!(nearest("zebra", names()), None);
        assert_eq!(nearest("y", ["x"].into_iter()), None);
        let long = "x".repeat(NAME_CHARACTERS_MAX);
        assert_eq!(nearest(&format!("{long}y"), [long.as_str()].into_iter()), None);
    }
}
