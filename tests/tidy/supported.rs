//! The tables of supported features name tests that exist.

use std::fs;

use crate::repository::root;

#[test]
fn the_tests_that_a_page_names_exist() {
    let read = |page| fs::read_to_string(root().join(page)).expect("there is one");
    let page = ["docs/features.md", "docs/security.md", "docs/nbd.md", "docs/expectations.md"].map(read).concat();
    let named = named_tests(&page);
    assert!(named.len() > 30, "{} tests are named", named.len());
    let missing: Vec<&str> = named.into_iter().filter(|name| !exists(name)).collect();
    assert!(missing.is_empty(), "there is no {missing:?}");
    assert!(
        !exists("tests/tidy/docs.rs::no_such_test")
            && !exists("tests/none.rs::none")
            && !exists("interop: no such row")
    );
}

#[test]
fn every_expectation_has_a_test_or_a_reason() {
    let page = fs::read_to_string(root().join("docs/expectations.md")).expect("there is one");
    for (letter, count) in "EFGHIJKMQRSTUV".chars().zip([45, 21, 8, 11, 7, 8, 12, 10, 10, 4, 7, 6, 4, 15]) {
        for id in (1..=count).map(|number| format!("| {letter}{number} |")) {
            let row = page.lines().find(|row| row.starts_with(&id)).unwrap_or_default();
            assert!(!named_tests(row).is_empty() || row.contains("| Not shown") || row.contains("| Not done"), "{id}");
        }
    }
}

/// What stands between backticks and is a test by its form: `FILE::NAME` or `interop: ROW`.
fn named_tests(page: &str) -> Vec<&str> {
    let is_test = |word: &&str| word.contains(".rs::") || word.starts_with("interop: ");
    page.lines()
        .filter(|line| line.starts_with('|'))
        .flat_map(|line| line.split('`').skip(1).step_by(2))
        .filter(is_test)
        .collect()
}

fn exists(name: &str) -> bool {
    let (file, words) = match name.split_once("::") {
        Some((file, function)) => (file, format!("#[test]\nfn {function}(")),
        None => ("tests/interop/scenarios/mod.rs", format!("\"{}\"", name.trim_start_matches("interop: "))),
    };
    let text = fs::read_to_string(root().join(file)).unwrap_or_default();
    // Where a test stands in a module it is indented, and it may have further attributes.
    let plain: String = text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    plain.contains(&words)
}
