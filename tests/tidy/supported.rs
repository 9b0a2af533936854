//! Checks the tables in `tests/supported.md`: each row has a test or a reason, and each named test exists.

use std::fs;

use crate::repository::root;

/// Each table's heading and its minimum number of rows. A feature that stops working must keep its row and say why.
const TABLES: [(&str, usize); 18] = [
    ("Cluster manager", 58),
    ("Replication", 26),
    ("Virtual IPs", 8),
    ("HAProxy", 11),
    ("keepalived", 7),
    ("Topologies", 8),
    ("Shared file systems and locks", 12),
    ("Configuration tools", 10),
    ("Monitoring", 10),
    ("Complete setups", 4),
    ("Troubleshooting", 7),
    ("Recommended practice", 6),
    ("Other features", 4),
    ("Risky configurations that lint reports", 15),
    ("NBD", 24),
    ("From a replication peer", 20),
    ("From an NBD client", 20),
    ("From operators, cluster members and disks", 14),
];

#[test]
fn every_named_test_exists() {
    let page = page();
    let named: Vec<&str> = rows(&page).flat_map(named_tests).collect();
    assert!(named.len() > 300, "only {} tests are named", named.len());
    let missing: Vec<&str> = named.into_iter().filter(|name| !exists(name)).collect();
    assert!(missing.is_empty(), "tests/supported.md names tests that do not exist: {missing:#?}");
}

#[test]
fn every_row_has_a_test_or_a_reason() {
    let page = page();
    let unexplained: Vec<&str> = rows(&page).filter(|row| !has_test_or_reason(row)).collect();
    assert!(unexplained.is_empty(), "name a test, or write `Not tested.` or `Not implemented.`: {unexplained:#?}");
}

#[test]
fn no_table_loses_a_row() {
    let page = page();
    for (heading, minimum) in TABLES {
        let (_, rest) = page.split_once(&format!("# {heading}\n")).unwrap_or_else(|| panic!("no table {heading}"));
        let count = rows(rest.split("\n#").next().unwrap_or_default()).count();
        assert!(count >= minimum, "the table {heading} has {count} rows, but should have at least {minimum}");
    }
}

#[test]
fn a_missing_test_and_a_row_without_evidence_are_detected() {
    for name in ["tests/tidy/docs.rs::no_such_test", "tests/none.rs::none", "interop: no such scenario"] {
        assert!(!exists(name), "{name}");
    }
    assert!(!has_test_or_reason("| GFS2 | It works. | |"));
    assert!(has_test_or_reason("| GFS2 | None | Not implemented. It needs two writers. |"));
}

fn page() -> String {
    fs::read_to_string(root().join("tests/supported.md")).expect("the page exists")
}

/// The rows of all tables, without their header rows.
fn rows(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter(|line| line.starts_with("| ") && !line.ends_with("| Tests |"))
}

fn has_test_or_reason(row: &str) -> bool {
    named_tests(row).next().is_some() || row.contains("| Not tested. ") || row.contains("| Not implemented. ")
}

/// The code spans of the form `FILE::NAME` or `interop: SCENARIO`.
fn named_tests(row: &str) -> impl Iterator<Item = &str> {
    row.split('`').skip(1).step_by(2).filter(|span| span.contains(".rs::") || span.starts_with("interop: "))
}

fn exists(name: &str) -> bool {
    let (file, expected) = match name.split_once("::") {
        Some((file, function)) => (file, format!("#[test]\nfn {function}(")),
        None => ("tests/interop/scenarios/mod.rs", format!("\"{}\"", name.trim_start_matches("interop: "))),
    };
    let text = fs::read_to_string(root().join(file)).unwrap_or_default();
    // A test inside a module is indented.
    let unindented: String = text.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let bodies = text.split("under_both_rules!(").skip(1).filter_map(|rest| rest.split(')').next());
    let mut bodies = bodies.flat_map(|list| list.split(',')).map(str::trim);
    unindented.contains(&expected)
        || name.split_once("::").is_some_and(|(_, function)| bodies.any(|body| body == function))
}
