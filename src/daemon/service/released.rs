//! Serves the storage commands of release 0.2.0, which expect lines of text.

use std::sync::Arc;

use shimai_api::{ChangeOptions, ErrorKind, Reply, Request};
use shimai_api_conversion as api_conversion;
use shimai_cluster::catalog::{CatalogError, StorageCommand, VolumeCommand};
use shimai_control::Response;

use super::{Caller, call, views};
use crate::host::error::RequestError;
use crate::host::membership;
use crate::host::reply_sink::{ReplySink, send_json};
use crate::monitoring::storage_status::from_log;
use crate::node::Node;
use crate::storage::snapshots;

/// Runs a [`StorageCommand`] that is given in JSON.
pub(super) async fn perform(node: &Arc<Node>, json: &str, out: &Arc<ReplySink>) -> Result<(), RequestError> {
    let command = serde_json::from_str(json)
        .map_err(|error| CatalogError::usage(format!("cannot decode the request: {error}")))?;
    let request = match command {
        StorageCommand::ResyncSnapshot { volume, has_finished } => {
            return snapshots::perform_resync_handler(node, volume, has_finished).await;
        }
        StorageCommand::Show { with_usage } => {
            let manager = membership::manager(node).await?;
            let mut view = from_log(&manager);
            if with_usage {
                tokio::join!(
                    views::add_usage(&manager, &mut view.pools),
                    views::add_status(&manager, &mut view.volumes)
                );
            }
            send_json(&view, out).await;
            return Ok(());
        }
        StorageCommand::Volume(VolumeCommand::Dump { name }) => Request::Definition(name),
        command => {
            let unsupported = || CatalogError::usage("this version does not support the request");
            Request::change(api_conversion::action_of(command).ok_or_else(unsupported)?, ChangeOptions::default())
        }
    };
    let lines = match call(node, &Caller::local(node, 0), request, out).await {
        Ok(Reply::Change(change)) => change.lines().map(str::to_owned).collect(),
        Ok(Reply::Definition(text)) => vec![text],
        Ok(_) => Vec::new(),
        Err(error) => {
            let is_usage = error.exit_code == ErrorKind::Invalid.exit_code();
            return Err(shimai_api::build!(CatalogError { message: error.message, next: error.next, is_usage }).into());
        }
    };
    for line in lines {
        out.send(Response::Text(line)).await;
    }
    Ok(())
}
