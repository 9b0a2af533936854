//! `--json` for cluster commands: the output is one JSON object, also after an error.

use std::sync::Arc;

use serde_json::{Value, json};
use shimai_cluster::commands::{ClusterCommand, Hazard, MembershipCommand};
use shimai_control::Response;
use shimai_model::Error;
use shimai_watch::storage_view::api_error;

use super::cluster;
use crate::host::error::RequestError;
use crate::host::membership::manager;
use crate::host::reply_sink::{ReplySink, send_json};
use crate::node::Node;

/// Sends the JSON form of the error, and returns the error, which ends the reply.
pub(super) async fn send_error(error: Error, out: &ReplySink) -> Error {
    send_json(&json!({ "error": api_error(error.clone()) }), out).await;
    error
}

/// Runs a command that has the option `--json`.
pub(super) async fn perform(
    node: &Arc<Node>,
    command: &ClusterCommand,
    out: &Arc<ReplySink>,
) -> Result<(), RequestError> {
    match send_output(node, command, out).await {
        Ok(()) => Ok(()),
        Err(error) => Err(send_error(error, out).await.into()),
    }
}

async fn send_output(node: &Arc<Node>, command: &ClusterCommand, out: &Arc<ReplySink>) -> Result<(), Error> {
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

async fn query(node: &Arc<Node>, command: &ClusterCommand) -> Result<Option<Value>, Error> {
    let manager = manager(node).await?;
    let mut output = manager.query_json(command).await?;
    if let Some(Value::Array(findings)) = output.as_mut().and_then(|it| it.get_mut("findings")) {
        findings.extend(cluster::local_hazards(node, command).await.iter().map(Hazard::json));
    }
    Ok(output)
}

async fn change(node: &Arc<Node>, command: &ClusterCommand, out: &Arc<ReplySink>) -> Result<Value, Error> {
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
