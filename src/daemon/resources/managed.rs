//! What differs for a resource that the cluster manages: its link's certificates, and the manual commands that it refuses.

use shimai_cluster::catalog;
use shimai_cluster::catalog::CatalogError;
use shimai_control::{Request, Verb};
use shimai_engine::LinkTls;
use shimai_manager::joining::read_member_tls;
use tokio::sync::watch;

use super::node::Node;
use crate::host::error::RequestError;
use crate::host::{membership, volume_files};

/// Whether grants control promotion of a resource. Returns `None` if the cluster manager neither runs it nor is about
/// to.
pub(crate) async fn has_grants(node: &Node, resource: &str) -> Option<bool> {
    let manager = node.manager.read().await.clone();
    node.has_grants(resource).or_else(|| manager?.has_grants(resource))
}

/// Refuses a manual `up`, `down`, `primary` or `secondary` that would bypass the cluster manager.
pub(crate) async fn refuse_manual_command(node: &Node, request: &Request, name: &str) -> Result<(), RequestError> {
    let is_running = node.has_grants(name).is_some();
    let has_died = node.find(name).is_some_and(|running| running.has_died());
    let (what, next) = match (request.verb, has_grants(node, name).await) {
        (Verb::Up, Some(_)) if !is_running || has_died => ("brings it up", format!("why {name}")),
        (Verb::Down, Some(_)) if is_running => ("brings it down", format!("node standby {}", node.name())),
        (Verb::Primary, Some(true)) if request.options.force && is_running && request.resource.is_some() => {
            return Ok(());
        }
        (Verb::Primary | Verb::Secondary, Some(true)) => {
            ("chooses its Primary", format!("resource move {name} NODE --promoted"))
        }
        (Verb::Invalidate, Some(true)) => {
            return Ok(check_invalidate(node, name)?);
        }
        _ => return Ok(()),
    };
    let message = format!("{name} is managed by the cluster, which {what}");
    Err(RequestError::Cluster { message, is_usage: false, next: Some(next) })
}

/// Refuses `invalidate` on the only in-sync copy of a two-copy volume. The replica of a multi-copy volume checks that itself.
fn check_invalidate(node: &Node, name: &str) -> Result<(), CatalogError> {
    let Some(state) = node.try_manager().map(|manager| manager.consensus().latest()) else { return Ok(()) };
    let Some(volume) = state.catalog().volumes.get(name).filter(|volume| !volume.is_multi_copy) else { return Ok(()) };
    let own = node.name();
    if volume.copies.keys().map(String::as_str).filter(|it| catalog::is_in_sync(&state, name, it)).ne([own]) {
        return Ok(());
    }
    Err(CatalogError::new(format!(
        "cannot invalidate {name}: {own} has the only copy that is in sync; to keep the other copy's older data instead, run \
         `shimai primary --force {name}` on its node"
    )))
}

/// Whether the cluster runs a resource and [`link_tls`] gives it this member's certificate, so that its peers must be current members.
pub(super) fn checks_members(node: &Node, name: &str) -> bool {
    node.has_grants(name).is_some() && (node.certificates.link().is_none() || volume_files::uses_member_tls(node, name))
}

/// Returns the certificates for a resource's link: those of `--link-tls-certificates`, or else this member's. A volume
/// that was created with TLS always uses the member's.
pub(crate) fn link_tls(node: &Node, name: &str) -> Option<watch::Receiver<LinkTls>> {
    node.certificates.link().filter(|_| !volume_files::uses_member_tls(node, name)).or_else(|| {
        let (client, server) = match node.try_manager() {
            Some(manager) => manager.member_tls(),
            None => read_member_tls(&membership::directory(node)).ok()?,
        };
        // A member's certificate changes only while its volumes are down.
        Some(watch::channel(LinkTls { client, server }).1)
    })
}
