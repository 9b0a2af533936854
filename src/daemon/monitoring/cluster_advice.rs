//! Passes the advice of findings and refusals through the cluster's review.

use std::sync::Arc;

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
