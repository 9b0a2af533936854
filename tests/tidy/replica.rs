//! The structure of `src/replica`: its structs stay small, only the coordinating folders see the whole resource, and only
//! `rules` chooses between the two sets of rules.

use crate::repository::{Violation, assert_clean, lines, sources, violation};
use crate::rust_text::{code_of, has_word, without_strings, without_tests};

const FIELDS_MAX: usize = 20;

/// The folders that may contain `impl Resource`, as the files directly in `src/replica` may.
const COORDINATING: &[&str] = &["admin", "dispatch", "request", "rules", "state"];

/// The sub-machines inside a coordinating folder.
const NESTED_SUB_MACHINES: &[&str] =
    &["src/replica/rules/pair/split_brain/", "src/replica/rules/pair/verify/", "src/replica/rules/multi_copy/verify/"];

/// The code that may name a set of rules: the seam, the constructor, and what shows the rules to operators.
const NAMING_RULES: &[&str] =
    &["src/replica/rules/", "src/replica/mod.rs", "src/replica/admin/status.rs", "src/replica/admin/why"];

#[test]
fn shared_code_names_neither_set_of_rules() {
    assert_clean(sources("src/replica", "rs"), named_rules);
}

#[test]
fn a_planted_choice_of_rules_in_shared_code_is_caught() {
    let planted = "//! Words.\nif self.is_multi_copy() {}\nlet Rules::Pair(_) = rules;\nrules.awaits(peer);\n";
    assert_eq!(lines(named_rules("src/replica/request/flush.rs", planted)), [2, 3]);
    assert_eq!(named_rules("src/replica/rules/route.rs", planted), []);
}

#[test]
fn replica_structs_have_at_most_20_fields() {
    assert_clean(sources("src/replica", "rs"), large_structs);
}

#[test]
fn only_coordinating_folders_implement_resource() {
    assert_clean(sources("src/replica", "rs"), misplaced_impls);
}

#[test]
fn a_planted_large_struct_is_caught() {
    let with_fields = |visibility: &str, count: usize| {
        let field = "    /// Note: a comment.\n    pub(in crate::disk) field: Vec<\n        a::B,\n    >,\n";
        format!("//! Words.\n{visibility}struct Large {{\n{}}}\n", field.repeat(count))
    };
    let path = "src/replica/peer.rs";
    assert_eq!(large_structs(path, &with_fields("", FIELDS_MAX)), []);
    assert_eq!(lines(large_structs(path, &with_fields("", FIELDS_MAX + 1))), [2]);
    assert_eq!(lines(large_structs(path, &with_fields("pub ", FIELDS_MAX + 1))), [2]);
    assert_eq!(lines(large_structs(path, &with_fields("pub(in crate::disk) ", FIELDS_MAX + 1))), [2]);
}

#[test]
fn a_planted_impl_of_resource_in_a_sub_machine_is_caught() {
    let planted = "//! Words.\nimpl Resource {\n}\nimpl crate::Resource {\n}\nimpl ResourceFacts {\n}\n";
    assert_eq!(lines(misplaced_impls("src/replica/disk/attach/mod.rs", planted)), [2, 4]);
    assert_eq!(misplaced_impls("src/replica/dispatch/disk.rs", planted), []);
    assert_eq!(misplaced_impls("src/replica/invariants.rs", planted), []);
}

/// Returns the structs with more than [`FIELDS_MAX`] fields. Tests are exempt, and so are the settings.
fn large_structs(path: &str, text: &str) -> Vec<Violation> {
    if path == "src/replica/settings.rs" || path.contains("/tests") {
        return Vec::new();
    }
    let code = code_of(text);
    let code: Vec<String> = without_tests(&code).lines().map(without_strings).collect();
    let mut violations = Vec::new();
    for (index, line) in code.iter().enumerate() {
        if has_word(line, "struct") && line.ends_with('{') {
            let body = code[index + 1..].iter().take_while(|line| line.trim() != "}");
            let fields = body.filter(|line| line.replace("::", "").contains(':')).count();
            if fields > FIELDS_MAX {
                violations.push(violation(path, index + 1, format!("{fields} fields: group those of one subject")));
            }
        }
    }
    violations
}

/// Returns each `impl Resource` in the folder of a sub-machine.
fn misplaced_impls(path: &str, text: &str) -> Vec<Violation> {
    let folder = path.strip_prefix("src/replica/").and_then(|inside| inside.split_once('/'));
    let is_nested = NESTED_SUB_MACHINES.iter().any(|folder| path.starts_with(folder));
    if !is_nested && folder.is_none_or(|(folder, _)| COORDINATING.contains(&folder)) {
        return Vec::new();
    }

    let message = "`impl Resource` in a sub-machine: take a context and return an outcome";
    let code = code_of(text);
    let found = code.lines().enumerate().filter(|(_, line)| is_impl_of_resource(line));
    found.map(|(index, _)| violation(path, index + 1, message.into())).collect()
}

fn is_impl_of_resource(line: &str) -> bool {
    line.trim_start().starts_with("impl") && has_word(line, "Resource")
}

/// Returns each line of shared code that chooses between the sets of rules.
fn named_rules(path: &str, text: &str) -> Vec<Violation> {
    if path.contains("/tests") || NAMING_RULES.iter().any(|allowed| path.starts_with(allowed)) {
        return Vec::new();
    }
    let names = ["multi_copy", "MultiCopy", "with_copies", "Rules::Pair"];
    let message = "shared code names a set of rules: add a question or a route in `rules`";
    let code = code_of(text);
    let found = code.lines().enumerate().filter(|(_, line)| names.iter().any(|name| line.contains(name)));
    found.map(|(index, _)| violation(path, index + 1, message.into())).collect()
}
