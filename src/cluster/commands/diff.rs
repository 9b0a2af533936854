//! Compares two configurations as a diff of the commands that create them.
//!
//! A list of commands that turns one into the other would hide the old values. Each line of the diff is still a valid
//! command.

use super::{render, without_secrets};
use crate::configuration::Configuration;

/// The commands only in `before`, prefixed with `-`, and those only in `after`, prefixed with `+`. Empty if both are
/// equal.
#[must_use]
pub fn difference(before: &Configuration, after: &Configuration) -> Vec<String> {
    let shown = render(&without_secrets(before));
    let others = render(&without_secrets(after));
    let mut lines = Vec::new();
    let mut old = shown.as_slice();
    let mut new = others.as_slice();
    for longest_common_subsequence in longest_common_subsequence(&shown, &others) {
        for (sign, side) in [('-', &mut old), ('+', &mut new)] {
            let end = side
                .iter()
                .position(|line| line == longest_common_subsequence)
                .expect("the common subsequence occurs in both lists");
            lines.extend(side[..end].iter().map(|line| format!("{sign} {line}")));
            *side = &side[end + 1..];
        }
    }
    lines.extend(old.iter().map(|line| format!("- {line}")));
    lines.extend(new.iter().map(|line| format!("+ {line}")));
    if lines.is_empty() && before != after {
        lines.push("only secrets differ".into());
    }
    lines
}

/// The longest common subsequence of two lists of lines.
fn longest_common_subsequence<'a>(one: &'a [String], other: &[String]) -> Vec<&'a String> {
    // The length of the longest common subsequence from each pair of positions on.
    let mut lengths = vec![vec![0_usize; other.len() + 1]; one.len() + 1];
    for (i, line) in one.iter().enumerate().rev() {
        for (j, against) in other.iter().enumerate().rev() {
            let best =
                if line == against { lengths[i + 1][j + 1] + 1 } else { lengths[i + 1][j].max(lengths[i][j + 1]) };
            lengths[i][j] = best;
        }
    }
    let mut i = 0;
    let mut j = 0;
    let mut found = Vec::new();
    while i < one.len() && j < other.len() {
        if one[i] == other[j] {
            found.push(&one[i]);
            (i, j) = (i + 1, j + 1);
        } else if lengths[i + 1][j] >= lengths[i][j + 1] {
            i += 1;
        } else {
            j += 1;
        }
    }
    found
}

/// Whether two configurations are equal, apart from the order of their location constraints, which a repeated command changes.
#[must_use]
pub fn is_same_configuration(one: &Configuration, other: &Configuration) -> bool {
    let sorted = |configuration: &Configuration| {
        let mut sorted = configuration.clone();
        sorted.locations.sort_by(|one, other| one.id.cmp(&other.id));
        sorted
    };
    one.services == other.services && sorted(one) == sorted(other)
}
