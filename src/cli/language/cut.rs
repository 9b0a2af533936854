//! Finds where messages begin and end. `xtask` includes this file too, so that output and source strings are split the
//! same way.

/// The characters that surround a message without being part of it.
const EDGES: [char; 8] = [' ', '\t', '\n', '*', ',', ';', ':', '.'];

/// Splits text into lines, and lines into columns. The pieces concatenate to the original text.
pub(super) fn cells(text: &str) -> impl Iterator<Item = &str> {
    text.split_inclusive(['\n', '\t']).flat_map(|line| line.split_inclusive("  "))
}

/// Splits `text` into leading punctuation, the message and trailing punctuation.
pub(super) fn edges(text: &str) -> (&str, &str, &str) {
    let (before, rest) = text.split_at(text.len() - text.trim_start_matches(EDGES).len());
    let (message, after) = rest.split_at(rest.trim_end_matches(EDGES).len());
    (before, message, after)
}
