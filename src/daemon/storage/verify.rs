//! Runs the subcommands of `verify`, and extends a verify of a whole volume to its snapshots.

use std::collections::BTreeMap;

use shimai_cluster::catalog;
use shimai_control::private_request::VerifyCommand;
use shimai_control::{Request, Response};

use super::node::Node;
use super::probe::probe;
use super::snapshots::verify_snapshots;
use crate::host::error::RequestError;
use crate::host::reply_sink::ReplySink;
use crate::resources::differences;

/// Like [`differences::perform`]. A verify also reports what the copies have healed, and checks the snapshots after
/// the copies have passed.
pub(crate) async fn perform(
    node: &Node,
    subcommand: VerifyCommand,
    request: &Request,
    out: &ReplySink,
) -> Result<(), RequestError> {
    if subcommand != VerifyCommand::VerifyAndWait {
        return differences::perform(node, subcommand, request, out).await;
    }
    let names = request.resource.clone().map_or_else(|| node.names(), |name| vec![name]);
    let before = healed_blocks(node, &names).await;
    let compared = differences::perform(node, subcommand, request, out).await;
    for (copy, count) in healed_blocks(node, &names).await {
        let healed = before.get(&copy).map_or(0, |earlier| count.saturating_sub(*earlier));
        let (target, node) = copy;
        if healed > 0 {
            out.send(Response::Text(format!("{target} on {node}: damaged blocks that were healed: {healed}"))).await;
        }
    }
    compared?;
    let is_whole = request.options.start_sector.unwrap_or(0) == 0 && request.options.stop_sector.is_none();
    if !is_whole {
        return Ok(());
    }
    if let Some(name) = &request.resource {
        return Ok(verify_snapshots(node, name, out).await?);
    }
    let mut errors = Vec::new();
    for name in names {
        let result = verify_snapshots(node, &name, out).await;
        errors.extend(result.err().map(|error| (name, error.into())));
    }
    RequestError::of_several(errors)
}

/// The counters of healed blocks, by volume and node. It leaves out `.res` resources, and copies that do not reply.
async fn healed_blocks(node: &Node, names: &[String]) -> BTreeMap<(String, String), u64> {
    let mut counts = BTreeMap::new();
    let Some(manager) = node.try_manager() else { return counts };
    let state = manager.consensus().latest();
    for (name, volume) in state.catalog.volumes.iter().filter(|(name, it)| it.has_checksums() && names.contains(name)) {
        for host in volume.copies.keys().filter(|host| catalog::is_online(&state, host)) {
            if let Some(found) = probe(&manager, host, name).await.ok().and_then(|it| it.checksums) {
                counts.insert((name.clone(), host.clone()), found.healed_blocks);
            }
        }
    }
    counts
}
