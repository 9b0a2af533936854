//! What differs between two configurations: the commands that only one of them has.
//!
//! A list of commands that lead from one to the other would hide what was there before. These are lines as `diff` shows them, and
//! what they say can be typed.

use super::render::{render, without_secrets};
use crate::configuration::Configuration;

/// Lines of `before` after `-`, those of `after` after `+`, in their order. Nothing, if they are the same.
#[must_use]
pub fn difference(before: &Configuration, after: &Configuration) -> Vec<String> {
    let (shown, others) = (render(&without_secrets(before)), render(&without_secrets(after)));
    let mut lines = Vec::new();
    let (mut old, mut new) = (shown.as_slice(), others.as_slice());
    for common in common(&shown, &others) {
        for (sign, side) in [('-', &mut old), ('+', &mut new)] {
            let end = side.iter().position(|line| line == common).expect("it is in both, in this order");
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

/// The longest list of lines that both have in this order.
fn common<'a>(one: &'a [String], other: &[String]) -> Vec<&'a String> {
    // At each place the length of the longest list from there on.
    let mut lengths = vec![vec![0_usize; other.len() + 1]; one.len() + 1];
    for (i, line) in one.iter().enumerate().rev() {
        for (j, against) in other.iter().enumerate().rev() {
            let best =
                if line == against { lengths[i + 1][j + 1] + 1 } else { lengths[i + 1][j].max(lengths[i][j + 1]) };
            lengths[i][j] = best;
        }
    }
    let (mut i, mut j, mut found) = (0, 0, Vec::new());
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
