//! Where a message begins and ends. What is printed and what stands in the source are cut alike: `xtask` reads this file, too.

/// What stands around a message and is no part of it.
const EDGES: [char; 8] = [' ', '\t', '\n', '*', ',', ';', ':', '.'];

/// Lines, and within them columns. Together they are the text.
pub(super) fn cells(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive(['\n', '\t']).flat_map(|line| line.split_inclusive("  "))
}

/// What is before the message, the message, and what is after it.
pub(super) fn edges(text: &str) -> (&str, &str, &str) {
    let (before, rest) = text.split_at(text.len() - text.trim_start_matches(EDGES).len());
    let (message, after) = rest.split_at(rest.trim_end_matches(EDGES).len());
    (before, message, after)
}
