//! No product code decides by English text, because rewording a message would then change the behaviour.

use crate::repository::{Violation, assert_clean, lines, product_sources, sources, violation};
use crate::rust_text::{code_of, without_tests};

/// The code whose input has no other form than text.
const EXCEPTIONS: &[&str] = &[
    // The command line in the replica's released `Explanation`.
    "src/daemon/monitoring/cluster_advice.rs",
    // The stored form of a storage event.
    "src/cluster/state/timeline/storage.rs",
    // The commands and the output of other programs.
    "src/cluster/commands/foreign/",
    "csi/src/node/expand.rs",
];

const COMPARISONS: &[&str] =
    &[".contains(", ".starts_with(", ".ends_with(", ".strip_prefix(", ".strip_suffix(", ".split_once(", "== ", "!= "];

/// The fields that hold a sentence.
const FIELDS: &[&str] = &[".fact", ".message", ".rule", ".sentence"];

#[test]
fn product_does_not_decide_by_sentences() {
    let mut files = [product_sources(), sources("csi/src", "rs")].concat();
    files.retain(|(path, _)| !path.contains("/tests/") && !path.ends_with("/tests.rs"));
    for exception in EXCEPTIONS {
        let is_needed = |(path, text): &(String, String)| path.starts_with(exception) && !rule(path, text).is_empty();
        assert!(files.iter().any(is_needed), "{exception} needs no exception any more");
        files.retain(|(path, _)| !path.starts_with(exception));
    }
    assert_clean(files, rule);
}

#[test]
fn comparison_with_a_sentence_is_found() {
    let code = r#"it == "one more failure"
        line.contains(" cleanup ")
        change.sentence.starts_with(UNCHANGED)
        it.command != Some(format!("shimai why {name}"))
        word == "all" && text.split_once(": ") && header.strip_prefix("bytes ")"#;
    assert_eq!(lines(rule("", code)), [1, 2, 3, 4]);
}

fn rule(path: &str, text: &str) -> Vec<Violation> {
    let code = code_of(text).replace("pub(crate) mod tests", "mod tests").replace("pub(super) mod tests", "mod tests");
    let found = without_tests(&code).lines().zip(1..).filter(|(line, _)| compares_sentence(line));
    found.map(|(_, number)| violation(path, number, "decide by a code or a type, not by a sentence".into())).collect()
}

fn compares_sentence(line: &str) -> bool {
    COMPARISONS.iter().flat_map(|it| line.match_indices(it)).any(|(at, comparison)| {
        let (left, right) = (&line[..at], &line[at + comparison.len()..]);
        let right = right.trim_start_matches("Some(").trim_start_matches('&').trim_start_matches("format!(");
        let literal = right.strip_prefix('"').and_then(|rest| rest.split('"').next()).unwrap_or_default();
        let has_words = literal.split(' ').skip(1).any(|word| word.starts_with(char::is_alphabetic));
        has_words || comparison.ends_with("_with(") && FIELDS.iter().any(|it| left.ends_with(it))
    })
}
