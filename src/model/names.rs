//! Names that several packages share, and "Did you mean" suggestions for a mistyped name.

/// The value of the option `checksum-disk` for a file that the daemon allocates in its state directory.
pub const AUTOMATIC_CHECKSUM_DISK: &str = "auto";

/// The name of `names` nearest to `name`, if it is near enough to be a typing error.
#[must_use]
pub fn nearest<'a>(name: &str, names: impl Iterator<Item = &'a str>) -> Option<String> {
    let length = name.chars().count();
    // At least one character must match.
    let limit = (length / 3).clamp(1, 3).min(length.saturating_sub(1));
    names
        .map(|candidate| (distance(name, candidate), candidate))
        .filter(|(distance, _)| *distance <= limit)
        .min()
        .map(|(_, candidate)| candidate.to_owned())
}

/// The edit distance: the number of insertions, deletions, substitutions and adjacent swaps.
fn distance(left: &str, right: &str) -> usize {
    let (left, right): (Vec<char>, Vec<char>) = (left.chars().take(64).collect(), right.chars().take(64).collect());
    let mut before: Vec<usize> = Vec::new();
    let mut last: Vec<usize> = (0..=right.len()).collect();
    for (i, l) in left.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, r) in right.iter().enumerate() {
            let mut best = (last[j + 1] + 1).min(row[j] + 1).min(last[j] + usize::from(l != r));
            if i > 0 && j > 0 && *l == right[j - 1] && left[i - 1] == *r {
                best = best.min(before[j - 1] + 1);
            }
            row.push(best);
        }
        before = std::mem::replace(&mut last, row);
    }
    last[right.len()]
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
    }
}
