//! Runs the commands of the guides for Kubernetes.

use std::fs;

use super::machines::{directory, root, try_cluster};

const PAGES: [&str; 2] = ["docs/guide/kubernetes.md", "docs/guide/kubernetes-backups.md"];

/// The code blocks in one language below a heading.
pub(crate) fn blocks(heading: &str, language: &str) -> String {
    let page = PAGES.map(|it| fs::read_to_string(root().join(it)).unwrap()).join("\n## ");
    let section = page.split("\n## ").find(|it| it.lines().next() == Some(heading)).expect("the guide has the heading");
    let blocks: String = section.split("```").skip(1).step_by(2).filter_map(|it| it.strip_prefix(language)).collect();
    assert!(!blocks.is_empty(), "the section {heading} has no {language} block");
    blocks
}

/// Runs the commands below a heading in the cluster's directory, and returns their output.
#[track_caller]
pub(crate) fn run(heading: &str) -> String {
    fs::copy(root().join("target/dist/shimai-chart.tgz"), directory().join("shimai-chart.tgz")).unwrap();
    try_cluster(&["on", "control", "timeout", "300", "bash", "-ec", &format!("cd\n{}", blocks(heading, "sh"))], "")
        .unwrap()
}
