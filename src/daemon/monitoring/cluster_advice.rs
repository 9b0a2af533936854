//! Adapts the advice of `why` to a resource that the cluster manages, where `up` and `down` are refused.

use std::sync::Arc;

use shimai_cluster::report::health::{HealthWarning, ReplicaAdvice};
use shimai_io::task::spawn_blocking;
use shimai_manager::Manager;
use shimai_replica::why::Explanation;

use super::health;
use super::node::Node;

/// Runs `work` off the async threads, because finding advice runs the scheduler several times.
pub(crate) async fn run_blocking<T: Send + 'static>(
    node: &Node,
    work: impl FnOnce(&Manager) -> T + Send + 'static,
) -> Option<T> {
    let manager: Arc<Manager> = node.manager.read().await.clone()?;
    spawn_blocking(move || work(&manager)).await.ok()
}

/// The cluster's warnings about one resource, or about everything.
pub(crate) async fn warnings(node: &Node, resource: Option<&str>) -> Vec<(String, Explanation)> {
    let found = match node.try_manager() {
        Some(manager) => {
            // `storage_status::explain` covers the pools.
            let mut health = health::with_pools(&manager, async { Vec::new() }, resource).await;
            // The first warning then names the cause, which concerns every managed resource.
            if health.status == "NO QUORUM"
                && let Some(name) = resource.filter(|name| manager.has_grants(name).is_some())
                && let Some(cause) = health.warnings.first_mut()
            {
                name.clone_into(&mut cause.subject);
            }
            health.warnings
        }
        None => health::local_warnings(node, false).await,
    };
    let matching = found.into_iter().filter(|finding| resource.is_none_or(|name| name == finding.subject));
    matching
        .map(|HealthWarning { subject, fact, rule, command, .. }| {
            (subject, Explanation { fact, rule, command: Some(command) })
        })
        .collect()
}

/// Replaces the commands that the cluster would refuse. Changes nothing if it does not manage the resource.
pub(crate) async fn adapt(node: &Node, resource: &str, found: Vec<Explanation>) -> Vec<Explanation> {
    let (resource, own, mut adapted) = (resource.to_owned(), node.name().to_owned(), found.clone());
    let work = move |manager: &Manager| {
        if manager.has_grants(&resource).is_some() {
            let is_multi_copy = manager.consensus().latest().grants.copies(&resource).is_some();
            let advice = |resource: &str, node: &str| {
                let on_peer = || format!("shimai why {resource}    (on {node}; if it runs there, check the network)");
                manager.advice_to_start(resource, node).or_else(|| (is_multi_copy && node != own).then(on_peer))
            };
            adapted.iter_mut().for_each(|explanation| adapt_one(explanation, &resource, &own, &advice));
        }
        adapted
    };
    run_blocking(node, work).await.unwrap_or(found)
}

/// Adapts the explanations of a volume of the catalog. The replica knows it only as volume 0 of a configured resource.
pub(super) fn adapt_to_catalog(node: &Node, resource: &str, found: &mut [Explanation]) {
    if node.try_manager().is_some_and(|it| it.consensus().latest().catalog().volumes.contains_key(resource)) {
        for explanation in found {
            explanation.fact = explanation.fact.replace("volume 0", &format!("volume {resource}"));
            explanation.command =
                explanation.command.as_deref().map(|line| without_create_md(line, resource, node.name()));
        }
    }
}

/// Replaces the notes about `create-md` after an `attach`, because the cluster creates the disks of its volumes.
fn without_create_md(line: &str, name: &str, node: &str) -> String {
    let (command, mut notes) = split(line);
    if !command.starts_with("shimai attach ") || !line.contains("shimai create-md ") {
        return line.to_owned();
    }
    let replacement = format!("for a new disk instead: shimai volume replace-disk {name} {node}");
    notes.retain(|note| !note.contains("create-md "));
    notes.push(&replacement);
    format!("{command}    ({})", notes.join("; "))
}

/// Replaces `up` and `down` in one explanation of the node `own`.
pub(crate) fn adapt_one(explanation: &mut Explanation, resource: &str, own: &str, advice: ReplicaAdvice<'_>) {
    let Some(line) = &explanation.command else { return };
    let (command, notes) = split(line);
    let peer = notes.first().and_then(|note| note.strip_prefix("on "));
    let replacement = match command.split(' ').collect::<Vec<_>>()[..] {
        ["shimai", "up", name] if name == resource => advice(resource, peer.unwrap_or(own)),
        ["shimai", "down", name, "&&", ..] if name == resource => Some(format!("shimai resource restart {name} {own}")),
        _ => None,
    };
    let Some(replacement) = replacement else { return };
    let (command, mut all_notes) = split(&replacement);
    // The first two notes say that `up` is for the peer.
    all_notes.extend(notes.iter().skip(if peer.is_some() { 2 } else { 0 }));
    let line =
        if all_notes.is_empty() { command.to_owned() } else { format!("{command}    ({})", all_notes.join("; ")) };
    explanation.command = Some(line);
}

/// A command, and the notes in the parentheses after it.
fn split(line: &str) -> (&str, Vec<&str>) {
    match line.strip_suffix(')').and_then(|line| line.split_once("    (")) {
        Some((command, notes)) => (command, notes.split("; ").collect()),
        None => (line, Vec::new()),
    }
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

    #[test]
    fn up_and_down_are_replaced_and_other_notes_stay() {
        let advice = |_: &str, node: &str| (node != "running").then(|| format!("shimai node unstandby {node}"));
        for (before, after) in [
            ("shimai up r", "shimai node unstandby a"),
            ("shimai up r    (on b; nothing here)", "shimai node unstandby b"),
            ("shimai up r    (on b; nothing here; else: x)", "shimai node unstandby b    (else: x)"),
            ("shimai up r    (on running; nothing here)", "shimai up r    (on running; nothing here)"),
            ("shimai down r && shimai up r    (after x)", "shimai resource restart r a    (after x)"),
            ("shimai attach r/0    (on b)", "shimai attach r/0    (on b)"),
        ] {
            let mut explanation =
                Explanation { fact: String::new(), rule: String::new(), command: Some(before.into()) };
            adapt_one(&mut explanation, "r", "a", &advice);
            assert_eq!(explanation.command.as_deref(), Some(after));
        }
    }
}
