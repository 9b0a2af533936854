//! No product code decides by English text, because rewording a message would then change the behaviour.

use crate::repository::{Violation, assert_clean, lines, product_sources, sources, violation};
use crate::rust_text::{code_of, without_tests};

/// The code whose input has no other form than text.
const EXCEPTIONS: &[&str] = &[
    // The stored form of a storage event.
    "src/cluster/state/stored/event.rs",
    // A handler that release 0.2.0 has stored in definitions.
    "src/daemon/host/config_files.rs",
    // The commands and the output of other programs.
    "src/pacemaker/foreign/",
    "csi/src/node/expand.rs",
];

const COMPARISONS: &[&str] = &[
    ".contains(",
    ".starts_with(",
    ".ends_with(",
    ".strip_prefix(",
    ".strip_suffix(",
    ".split_once(",
    ".replace(",
    "== ",
    "!= ",
];

/// The names of the fields and variables that hold a sentence or a command line.
const SENTENCES: &[&str] = &["fact", "message", "next", "note", "reason", "rule", "sentence", "why"];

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

#[test]
fn search_in_a_sentence_is_found_by_its_name() {
    let code = r#"next.starts_with("create-md")
        why.ends_with(&AdmissionError::Taken(name).to_string())
        refusal.sentence.contains(&path)
        reason.contains("split")
        finding.fact.replace("volume 0", name)
        next.starts_with('-') && message.replace("{nodes}", nodes) == name && path.ends_with(suffix)"#;
    assert_eq!(lines(rule("", code)), [1, 2, 3, 4, 5]);
}

fn rule(path: &str, text: &str) -> Vec<Violation> {
    let code = code_of(text).replace("pub(crate) mod tests", "mod tests").replace("pub(super) mod tests", "mod tests");
    let found = without_tests(&code).lines().zip(1..).filter(|(line, _)| compares_sentence(line));
    found.map(|(_, number)| violation(path, number, "decide by a code or a type, not by a sentence".into())).collect()
}

fn compares_sentence(line: &str) -> bool {
    COMPARISONS.iter().flat_map(|it| line.match_indices(it)).any(|(at, comparison)| {
        let left = &line[..at];
        let right = &line[at + comparison.len()..];
        let right = right.trim_start_matches("Some(").trim_start_matches('&').trim_start_matches("format!(");
        let literal = right.strip_prefix('"').and_then(|rest| rest.split('"').next()).unwrap_or_default();
        let has_words = literal.split(' ').skip(1).any(|word| word.starts_with(char::is_alphabetic));
        let receiver = left.rsplit(|it: char| !it.is_alphanumeric() && it != '_').next().unwrap_or_default();
        let is_field = left[..left.len() - receiver.len()].ends_with('.');
        let searches_text = match comparison {
            ".starts_with(" | ".ends_with(" => !right.starts_with(['\'', '[']),
            ".contains(" => !literal.is_empty() || is_field && !right.starts_with(['\'', '[']),
            ".replace(" => literal.contains(' '),
            _ => false,
        };
        has_words || searches_text && SENTENCES.contains(&receiver)
    })
}
