//! Handles `alert test`.

use std::sync::Arc;

use serde_json::json;
use shimai_api::ErrorKind;
use shimai_cluster::commands::{AdminOperation, ClusterCommand, ParsedCommand};
use shimai_cluster::scheduler::effective;
use shimai_control::Response;
use shimai_model::Error;
use shimai_watch::storage_view::api_error;

use super::cluster_json::send_error;
use crate::host::error::RequestError;
use crate::host::membership::manager;
use crate::host::reply_sink::{ReplySink, send_json};
use crate::monitoring::alerts::trial::{self, Attempt};
use crate::node::Node;

/// Prints one result for each recipient and member, and fails if any of them is a failure.
pub(super) async fn perform(node: &Arc<Node>, command: &ClusterCommand, out: &ReplySink) -> Result<(), RequestError> {
    let is_json = command.flags.is_json;
    out.set_waiting_for("the recipients of the alerts");
    let attempts = match attempt_all(node, command).await {
        Ok(attempts) => attempts,
        Err(error) if is_json => return Err(send_error(error, out).await.into()),
        Err(error) => return Err(error.into()),
    };
    let failed = attempts.iter().filter(|it| it.error.is_some()).count();
    let total = attempts.len();
    let message = format!("{failed} of {total} test messages were not sent; fix the cause, and repeat the test");
    let failure = (failed > 0).then(|| Error::of(ErrorKind::Failed, message));
    if is_json {
        let mut output = json!({ "attempts": attempts });
        if let Some(failure) = &failure {
            output["error"] = json!(api_error(failure.clone()));
        }
        send_json(&output, out).await;
    } else {
        for attempt in &attempts {
            out.send(Response::Text(attempt.line())).await;
        }
    }
    failure.map_or(Ok(()), |failure| Err(failure.into()))
}

async fn attempt_all(node: &Node, command: &ClusterCommand) -> Result<Vec<Attempt>, Error> {
    let manager = manager(node).await?;
    // An alert that another member has just created must be known here. Without quorum, the local configuration is tested.
    manager.catch_up_with_configuration().await;
    let (parsed, _) = command.interpret(&effective::written(&manager.consensus().latest()), &Default::default())?;
    let ParsedCommand::Admin(AdminOperation::TestAlerts(alerts)) = parsed else {
        unreachable!("`alert test` has no other value");
    };
    let attempts = trial::run(&manager, &alerts).await;
    if attempts.is_empty() {
        let error = Error::new("there is no enabled alert with a recipient").next("alert create mail=ADDRESS");
        return Err(error.with_kind(ErrorKind::NotFound));
    }
    Ok(attempts)
}
