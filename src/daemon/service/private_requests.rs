//! Passes each request of shimai's own programs to its handler.

use std::sync::Arc;

use shimai_cluster::state::timeline::EventKind;
use shimai_control::Request;
use shimai_control::private_request::PrivateRequest;

use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::member::replacement;
use crate::monitoring::health;
use crate::node::Node;
use crate::storage::{backup_requests, restores, verify};

/// `private` was decoded from `request`.
pub(crate) async fn perform(
    node: &Arc<Node>,
    private: PrivateRequest,
    request: &Request,
    out: &Arc<ReplySink>,
) -> Result<(), RequestError> {
    match private {
        PrivateRequest::Preview(preview) => health::preview(node, preview, out).await,
        PrivateRequest::RestoreNote { resource, is_done, detail } => {
            let kind = if is_done { EventKind::Restored } else { EventKind::RestoreFailed };
            node.storage_reports.add(kind, node.require(&resource)?.name(), node.name(), &detail);
        }
        PrivateRequest::DataIdentity { resource } => restores::send_identity(node, &resource, out).await?,
        PrivateRequest::BackupStep { resource, json } => restores::perform(node, &resource, &json, out).await?,
        PrivateRequest::PrepareBackup(step) => backup_requests::perform(node, step, out).await?,
        PrivateRequest::Replacement(step) => replacement::perform(node, step, out).await?,
        PrivateRequest::Verify(command) => verify::perform(node, command, request, out).await?,
    }
    Ok(())
}
