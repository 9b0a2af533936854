//! The tables that the manual of release 0.5.0 shows keep their columns, in the same order. Columns may be added at the end.
//!
//! `golden/manual.txt` has every command of that manual with its output.

use crate::samples::golden;
use crate::site::Site;

/// Each command of the manual that prints tables, and the same command for the fixture `level-5`. `status` has its tables only on a terminal.
const TABLES: [(&str, &str); 7] = [
    ("node list", "node list"),
    ("pool list", "pool list"),
    ("volume list", "volume list"),
    ("volume show data", "volume show triple"),
    ("snapshot list", "snapshot list"),
    ("schedule list", "schedule list"),
    ("backups /mnt/backups", "backups backups"),
];

/// Asserts that the running cluster of the fixture `level-5` prints every table of the manual.
pub(crate) fn assert_tables_remain(site: &Site) {
    let manual = golden("manual.txt");
    for (shown_command, command) in TABLES {
        let (_, rest) = manual.split_once(&format!("$ shimai {shown_command}\n")).expect(shown_command);
        let shown = headings(rest.split("\n$ ").next().unwrap());
        assert!(!shown.is_empty(), "the manual shows no table for `{shown_command}`");
        let output = String::from_utf8(site.output("alpha", command, "").stdout).unwrap();
        let printed = headings(&output);
        for columns in &shown {
            assert!(printed.iter().any(|it| it.starts_with(columns)), "`{command}` lacks {columns:?}:\n{output}");
        }
    }
}

/// The names of the columns of each table in `text`.
fn headings(text: &str) -> Vec<Vec<&str>> {
    let is_heading = |line: &&str| !line.is_empty() && line.chars().all(|it| matches!(it, 'A'..='Z' | '-' | ' '));
    text.lines().filter(is_heading).map(|line| line.split_whitespace().collect()).collect()
}
