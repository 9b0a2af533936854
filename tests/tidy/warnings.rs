//! Each warning that a changing command prints has a class, which says why the command need not refuse.

use crate::repository::{Violation, assert_clean, lines, product_sources, violation};
use crate::rust_text::{code_of, without_tests};

/// The code whose warnings need no `warning!`.
const EXCEPTIONS: &[&str] = &[
    // `Warning::harm` has their classes.
    "src/api/notice.rs",
    // These only report a state, or convert a file.
    "src/cli/import.rs",
    "src/cli/status_summary.rs",
    "src/pacemaker/foreign/mod.rs",
    "src/cluster/commands/implied.rs",
    "src/cluster/report/health/mod.rs",
    "src/cluster/report/isolation.rs",
    "src/cluster/report/status_text.rs",
    "src/daemon/resources/differences.rs",
    "src/daemon/service/query.rs",
    "src/manager/queries.rs",
    "src/watch/copies.rs",
];

#[test]
fn every_warning_has_a_class() {
    let mut files = product_sources();
    files.retain(|(path, _)| !path.contains("/tests/") && !path.ends_with("/tests.rs"));
    for exception in EXCEPTIONS {
        let is_needed = |(path, text): &(String, String)| path == exception && !rule(path, text).is_empty();
        assert!(files.iter().any(is_needed), "{exception} needs no exception any more");
        files.retain(|(path, _)| path != exception);
    }
    assert_clean(files, rule);
}

#[test]
fn warning_without_a_class_is_found() {
    let code = r#"format!("WARNING: {it}");
        remark!("{file}: warning: late");
        warning!(Cost, "WARNING: {it}");
        warning!(
            Cost,
            "WARNING: {it}"
        );
        line.trim_start_matches("WARNING: ");"#;
    assert_eq!(lines(rule("", code)), [1, 2]);
}

fn rule(path: &str, text: &str) -> Vec<Violation> {
    let code = code_of(text);
    let code = without_tests(&code);
    let mut found = Vec::new();
    for (at, word) in code.to_ascii_lowercase().match_indices("warning: ") {
        let line_start = code[..at].rfind('\n').map_or(0, |it| it + 1);
        let is_in_string = code[line_start..at].matches('"').count() % 2 == 1;
        if !is_in_string || code[at + word.len()..].starts_with('"') {
            continue;
        }
        let before = code[..at].rsplit_once('"').map_or("", |it| it.0);
        let call = before.trim_end_matches(|it: char| it.is_alphabetic() || it.is_whitespace() || it == ',');
        if !call.ends_with("warning!(") {
            let line = code[..at].matches('\n').count() + 1;
            found.push(violation(path, line, "write it with `warning!`, which needs its class".into()));
        }
    }
    found
}
