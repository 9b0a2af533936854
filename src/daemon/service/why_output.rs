//! The output of `why`: text that is sent as it is found, or one JSON object at the end.

use serde::Serialize;
use serde_json::{Value, json};
use shimai_control::Response;
use shimai_replica::why::Explanation;

use super::cluster_json::Failure;
use crate::host::error::RequestError;
use crate::host::reply_sink::{ReplySink, send_json};
use crate::monitoring::cluster_advice::run_blocking;
use crate::node::Node;

/// Receives the findings of one `why`.
pub(super) struct WhyOutput<'a> {
    out: &'a ReplySink,
    /// `None` without `--json`.
    findings: Option<Findings>,
}

#[derive(Default, Serialize)]
struct Findings {
    placement: Option<Value>,
    problems: Vec<Value>,
}

impl<'a> WhyOutput<'a> {
    pub(super) fn new(out: &'a ReplySink, is_json: bool) -> Self {
        Self { out, findings: is_json.then(Findings::default) }
    }

    /// Adds the problems of `subject`. Without any, the text says that all is well.
    pub(super) async fn explain(&mut self, subject: &str, explanations: &[Explanation]) {
        match &mut self.findings {
            Some(findings) => findings.problems.extend(
                explanations
                    .iter()
                    .map(|it| json!({ "subject": subject, "fact": it.fact, "rule": it.rule, "next": it.command })),
            ),
            None => self.out.send(Response::Text(format_explanations(subject, explanations))).await,
        }
    }

    /// Adds the placement of a service. Returns false if the cluster has no such service.
    pub(super) async fn explain_placement(&mut self, node: &Node, service: &str) -> bool {
        let service = service.to_owned();
        if let Some(findings) = &mut self.findings {
            findings.placement = run_blocking(node, move |manager| manager.why_json(&service)).await.flatten();
            return findings.placement.is_some();
        }
        let Some(text) = run_blocking(node, move |manager| manager.why(&service)).await.flatten() else { return false };
        self.out.send(Response::Text(text)).await;
        true
    }

    /// Sends the JSON object, if one was requested, and passes on the result.
    pub(super) async fn finish(self, result: Result<(), RequestError>) -> Result<(), RequestError> {
        let Some(findings) = self.findings else { return result };
        if let Err(error) = result {
            return Err(Failure::from(error).send(self.out).await);
        }
        send_json(&findings, self.out).await;
        Ok(())
    }
}

/// Formats explanations as the text output of `why`.
fn format_explanations(name: &str, explanations: &[Explanation]) -> String {
    if explanations.is_empty() {
        return format!("{name}: all is well");
    }
    let mut lines = Vec::new();
    for explanation in explanations {
        lines.push(format!("{name}: {}", explanation.fact));
        lines.push(format!("    rule: {}", explanation.rule));
        lines.extend(explanation.command.iter().map(|command| format!("    next: {command}")));
    }
    lines.join("\n")
}
