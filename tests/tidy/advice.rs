//! Printed commands are safe to paste, and those that change the cluster reach the review as steps.

use crate::repository::{Violation, assert_clean, lines, product_sources, violation};
use crate::rust_text::{code_of, without_tests};

/// The names of placeholders whose values can contain any character.
const FREE_TEXT: &str = "backup device dir directory file location options path source url value";

/// How the commands begin that the gate reviews.
const REVIEWED: &str = "up {, down {, primary {, primary --force {, secondary {, disconnect {, invalidate {, outdate {, \
    resource create {, resource delete {, resource disable {, resource enable {, resource manage {, resource meta {, \
    resource move {, resource update {, constraint remove {, node evacuate {, node standby {, node state {, \
    node unmaintenance {, node unstandby {, service unfreeze {, cluster leave {, volume attach {, volume delete {, \
    volume detach {, volume move {, volume move-site {, volume remove-copy {, volume replace-copy {, volume unexport {, \
    snapshot delete {, snapshot rollback {";

/// The code whose advice may be text: the command line has no gate.
const WITHOUT_STEPS: &[&str] = &["src/cli/"];

fn files() -> Vec<(String, String)> {
    let mut files = product_sources();
    files.retain(|(path, _)| !path.contains("/tests/") && !path.ends_with("tests.rs"));
    files
}

#[test]
fn free_text_enters_a_printed_command_only_as_a_quoted_word() {
    assert_clean(files(), unquoted_text);
}

#[test]
fn advice_that_the_gate_can_review_is_not_text() {
    let mut files = files();
    files.retain(|(path, _)| !WITHOUT_STEPS.iter().any(|it| path.starts_with(it)));
    assert_clean(files, unreviewed_change);
}

#[test]
fn path_in_a_formatted_command_is_found() {
    let code = r#"format!("shimai restore {name} {backup}")
        tell!("it is on {directory}; run `shimai umount {directory}`")
        error.next(format!("pool scan {path}"))
        format!("run `shimai why {name}`, and check {path}")
        format!("shimai volume show {name}    (the data is in {path})")
        format!("shimai cannot read {path}")"#;
    assert_eq!(lines(unquoted_text("", code)), [1, 2, 3]);
}

#[test]
fn formatted_change_is_found() {
    let code = r#"error.next(format!("node standby {node}"))
        code.finding(name, fact, rule, format!("shimai up {name}"))
        error.next(format!("why {name}"))
        edit.configure(&format!("resource delete {id}"), by)"#;
    assert_eq!(lines(unreviewed_change("", code)), [1, 2]);
}

fn unquoted_text(path: &str, text: &str) -> Vec<Violation> {
    let has_free_text = |command: &str| FREE_TEXT.split(' ').any(|name| command.contains(&format!("{{{name}}}")));
    let starts = ["`shimai ", "\"shimai ", "next: shimai ", ".next(format!(\""];
    find(path, text, &starts, has_free_text, "build this command with `shell::command` or `Advice::command`")
}

fn unreviewed_change(path: &str, text: &str) -> Vec<Violation> {
    let is_reviewed = |command: &str| REVIEWED.split(", ").any(|it| command.starts_with(it));
    find(path, text, &["\"shimai ", ".next(format!(\""], is_reviewed, "give this advice as a typed `Step`")
}

/// The lines with a command that follows one of `starts` and is wrong. A command ends with its quotation or at its notes.
fn find(path: &str, text: &str, starts: &[&str], is_wrong: impl Fn(&str) -> bool, what: &str) -> Vec<Violation> {
    let has_wrong_command = |line: &str| {
        starts.iter().flat_map(|start| line.split(start).skip(1)).any(|rest| {
            let command =
                rest.split(['`', '"', '\\']).next().and_then(|it| it.split("    (").next()).unwrap_or_default();
            // A sentence can begin with the program's name too.
            !command.starts_with("cannot ") && is_wrong(command)
        })
    };
    let code = code_of(text);
    let found = without_tests(&code).lines().zip(1..).filter(|(line, _)| has_wrong_command(line));
    found.map(|(_, number)| violation(path, number, what.into())).collect()
}
