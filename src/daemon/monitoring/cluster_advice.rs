//! Passes the advice of findings and refusals through the cluster's review, and adapts a replica's advice to the catalog.
//!
//! The replica's released `Explanation` has its command only as a line, so this module parses that line.

use std::sync::Arc;

use shimai_cluster::catalog;
use shimai_io::task::spawn_blocking;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_model::finding::Finding;

use super::node::Node;
use crate::host::error::Replacements;

/// Runs `work` off the async threads, because finding advice runs the scheduler several times.
pub(crate) async fn run_blocking<T: Send + 'static>(
    node: &Node,
    work: impl FnOnce(&Manager) -> T + Send + 'static,
) -> Option<T> {
    let manager: Arc<Manager> = node.manager.read().await.clone()?;
    spawn_blocking(move || shimai_manager::panics::or_empty(|| Some(work(&manager)))).await.ok()?
}

/// Replaces the commands that the cluster would refuse, first those of the findings about `focus`.
pub(crate) async fn review_findings(node: &Node, focus: Option<&str>, found: Vec<Finding>) -> Vec<Finding> {
    if found.is_empty() {
        return found;
    }
    let focus = focus.map(str::to_owned);
    let mut reviewed = found.clone();
    let work = move |manager: &Manager| {
        manager.review_findings(&mut reviewed, focus.as_deref());
        reviewed
    };
    run_blocking(node, work).await.unwrap_or(found)
}

/// Replaces the advice of a refusal, if the cluster would refuse that too.
pub(crate) async fn review_refusal(node: &Node, error: &mut Error) {
    let Some(advice) = error.advice.as_deref_mut() else { return };
    if let Some(replacement) = replacements(node, vec![advice.clone()]).await.remove(advice) {
        *advice = replacement;
    }
}

/// Reviews the advice of the refusals in one reply.
pub(crate) async fn replacements(node: &Node, advice: Vec<Advice>) -> Replacements {
    // The refusal must not wait for a manager that is starting or stopping.
    let Some(manager) = node.try_manager().filter(|_| !advice.iter().all(Advice::is_text)) else {
        return Replacements::new();
    };
    let work = move || {
        let mut reviewed = advice.clone();
        manager.review_refusals(&mut reviewed);
        advice.into_iter().zip(reviewed).collect()
    };
    spawn_blocking(work).await.unwrap_or_default()
}

/// Adapts the findings of a volume of the catalog. The replica knows it only as volume 0 of a configured resource.
pub(super) fn adapt_to_catalog(node: &Node, resource: &str, found: &mut [Finding]) {
    let state = node.try_manager().map(|manager| manager.consensus().latest());
    let Some(state) = state.filter(|state| state.catalog().volumes.contains_key(resource)) else { return };
    let in_place_of_force = catalog::newer_disk_command(&state, resource, node.name());
    for finding in found {
        finding.fact = finding.fact.replace("volume 0", &format!("volume {resource}"));
        let line = finding.advice.to_string();
        match &in_place_of_force {
            Some(advice) if line.contains("shimai primary --force") => finding.advice = advice.clone(),
            _ if finding.advice.is_text() => finding.advice = without_create_md(&line, resource, node.name()).into(),
            _ => {}
        }
    }
}

/// Replaces the notes about `create-md` after an `attach`, because the cluster creates the disks of its volumes.
fn without_create_md(line: &str, name: &str, node: &str) -> String {
    let Some((command, notes)) = line.strip_suffix(')').and_then(|line| line.split_once("    (")) else {
        return line.to_owned();
    };
    let mut notes = Vec::from_iter(notes.split("; "));
    if !command.starts_with("shimai attach ") || !line.contains("shimai create-md ") {
        return line.to_owned();
    }
    let replacement = format!("for a new disk instead: shimai volume replace-disk {name} {node}");
    notes.retain(|note| !note.contains("create-md "));
    notes.push(&replacement);
    format!("{command}    ({})", notes.join("; "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_disk_of_a_created_volume_needs_no_create_md() {
        let line = "shimai attach r/0    (for a new disk, first: shimai create-md r/0; create-md destroys data)";
        let expected = "shimai attach r/0    (for a new disk instead: shimai volume replace-disk r a)";
        assert_eq!(without_create_md(line, "r", "a"), expected);
        assert_eq!(without_create_md("shimai attach r/0    (on b)", "r", "a"), "shimai attach r/0    (on b)");
    }
}
