//! Checks the names and the severities of the finding codes, on which scripts rely, against their reference page.

use serde_json::json;
use shimai::model::finding::Code;

#[test]
fn reference_page_lists_exactly_the_codes() {
    let (_, table) = include_str!("../../docs/reference/findings.md").split_once("|---|---|---|\n").unwrap();
    assert_eq!(table.lines().count(), Code::ALL.len());
    for (row, code) in table.lines().zip(Code::ALL) {
        let start = format!("| `{}` | {} |", json!(code), json!(code.finding("", "", "", "").severity));
        assert!(row.starts_with(&start.replace('"', "")), "{start} is not {row}");
    }
}
