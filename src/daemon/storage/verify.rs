//! Runs the subcommands of `verify`, and extends a verify of a whole volume to its snapshots.

use shimai_control::Request;

use super::node::Node;
use super::snapshots::verify_snapshots;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::resources::differences::{self, Subcommand};

/// Like [`differences::perform`]. The snapshots are verified after the copies have passed.
pub(crate) async fn perform(
    node: &Node,
    subcommand: Subcommand,
    request: &Request,
    out: &ReplySink,
) -> Result<(), RequestError> {
    differences::perform(node, subcommand, request, out).await?;
    let is_whole = request.options.start_sector.unwrap_or(0) == 0 && request.options.stop_sector.is_none();
    if subcommand != Subcommand::VerifyAndWait || !is_whole {
        return Ok(());
    }
    if let Some(name) = &request.resource {
        return Ok(verify_snapshots(node, name, out).await?);
    }
    let mut errors = Vec::new();
    for name in node.names() {
        let result = verify_snapshots(node, &name, out).await;
        errors.extend(result.err().map(|error| (name, error.into())));
    }
    RequestError::of_several(errors)
}
