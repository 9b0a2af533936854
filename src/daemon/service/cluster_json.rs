//! `--json` for cluster commands: the output is one JSON object, also after an error.

use std::sync::Arc;

use serde_json::{Value, json};
use shimai_api::{ApiError, ErrorKind};
use shimai_cluster::commands::{ClusterCommand, Hazard, MembershipCommand};
use shimai_control::Response;
use shimai_manager::AdminFailure;

use super::cluster;
use crate::host::error::RequestError;
use crate::host::reply_sink::{ReplySink, send_json};
use crate::monitoring::cluster_advice;
use crate::node::Node;

/// A failed command with its kind. The error alone determines the exit code, which releases have fixed.
pub(super) struct Failure {
    pub(super) kind: ErrorKind,
    pub(super) error: RequestError,
}

impl From<RequestError> for Failure {
    fn from(error: RequestError) -> Self {
        let kind = match error {
            RequestError::Unknown { .. } => ErrorKind::NotFound,
            RequestError::Cluster { is_usage: true, .. } => ErrorKind::Invalid,
            RequestError::Cluster { .. } => ErrorKind::Refused,
            _ => ErrorKind::Failed,
        };
        Self { kind, error }
    }
}

impl Failure {
    pub(super) fn of(failure: impl Into<AdminFailure>, arguments: &[String]) -> Self {
        let failure = failure.into();
        Self { kind: failure.kind, error: cluster::from_admin_error(&failure.error, arguments) }
    }

    /// Replaces the advised commands that the cluster would refuse too.
    pub(super) async fn with_reviewed_advice(mut self, node: &Node) -> Self {
        if let RequestError::Cluster { message, next, .. } = &mut self.error {
            cluster_advice::review_refusal(node, message, next).await;
        }
        self
    }

    pub(super) fn api_error(&self) -> ApiError {
        let mut error = ApiError::new(self.kind, self.error.to_string());
        if let Response::Refused { exit, next, .. } | Response::Failed { exit, next, .. } = self.error.response() {
            (error.exit_code, error.next) = (u8::try_from(exit).unwrap_or(error.exit_code), next);
        }
        error
    }

    /// Sends the JSON form, and returns the error that ends the reply.
    pub(super) async fn send(self, out: &ReplySink) -> RequestError {
        send_json(&json!({ "error": self.api_error() }), out).await;
        self.error
    }
}

/// Runs a command that has the option `--json`.
pub(super) async fn perform(
    node: &Arc<Node>,
    command: &ClusterCommand,
    out: &Arc<ReplySink>,
) -> Result<(), RequestError> {
    match send_output(node, command, out).await {
        Ok(()) => Ok(()),
        Err(failure) => Err(failure.send(out).await),
    }
}

async fn send_output(node: &Arc<Node>, command: &ClusterCommand, out: &Arc<ReplySink>) -> Result<(), Failure> {
    let output = match cluster::membership_command(command)? {
        // Released clients read this object from a single response.
        Some(MembershipCommand::Status { .. }) => {
            out.send(Response::Text(cluster::status(node, true).await?)).await;
            return Ok(());
        }
        Some(MembershipCommand::Invite { .. }) => {
            let reply = cluster::execute(node, command, out).await?;
            json!({ "changed": reply.is_changed, "token": reply.text })
        }
        Some(_) => change(node, command, out).await?,
        None => match query(node, command).await? {
            Some(output) => output,
            None => change(node, command, out).await?,
        },
    };
    send_json(&output, out).await;
    Ok(())
}

async fn query(node: &Arc<Node>, command: &ClusterCommand) -> Result<Option<Value>, Failure> {
    let manager = cluster::running_manager(node).await?;
    let mut output = manager.query_json(command).await.map_err(|failure| Failure::of(failure, command.words()))?;
    if let Some(Value::Array(findings)) = output.as_mut().and_then(|it| it.get_mut("findings")) {
        findings.extend(cluster::local_hazards(node, command).await.iter().map(Hazard::json));
    }
    Ok(output)
}

async fn change(node: &Arc<Node>, command: &ClusterCommand, out: &Arc<ReplySink>) -> Result<Value, Failure> {
    let reply = cluster::execute(node, command, out).await?;
    let messages: Vec<&str> = reply.text.lines().collect();
    Ok(match &reply.difference {
        Some(lines) => {
            let effects = super::dry_runs::effect_views(&reply.effects);
            json!({
                "changed": reply.is_changed, "dry-run": true, "difference": lines, "effects": effects, "messages": messages,
            })
        }
        None => json!({ "changed": reply.is_changed, "revision": reply.revision, "messages": messages }),
    })
}
