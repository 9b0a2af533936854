//! What differs for a resource that the cluster manages: its link's certificates, and the manual commands that it refuses.

use std::sync::Arc;

use shimai_cluster::catalog::promises::{Consent, LocalChange, check_not_reserved};
use shimai_config::Resource;
use shimai_control::Request;
use shimai_engine::{ClientRegistry, LinkTls, MemberLink, MemberLinks};
use shimai_manager::joining::read_member_tls;
use shimai_model::advice::ReplicaVerb;
use tokio::sync::watch;

use super::node::Node;
use super::running::RunningResource;
use crate::host::error::RequestError;
use crate::host::{membership, volume_files};

/// Whether grants control promotion of a resource. Returns `None` if the cluster manager neither runs it nor is about
/// to.
pub(crate) async fn has_grants(node: &Node, resource: &str) -> Option<bool> {
    let manager = node.manager.read().await.clone();
    node.has_grants(resource).or_else(|| manager?.has_grants(resource))
}

/// Refuses a manual command that would bypass the cluster manager, lose the last data or stall an attached device.
pub(crate) async fn refuse_manual_command(node: &Node, request: &Request, name: &str) -> Result<(), RequestError> {
    let Some(verb) = ReplicaVerb::named(request.verb.name()) else { return Ok(()) };
    let Some(has_grants) = has_grants(node, name).await else { return Ok(()) };
    let is_running = node.has_grants(name).is_some();
    let has_died = node.find(name).is_some_and(|running| running.has_died());
    let is_forced = match verb {
        // These two have nothing to do.
        ReplicaVerb::Up if is_running && !has_died => return Ok(()),
        ReplicaVerb::Down if !is_running => return Ok(()),
        // `primary --force all` must not give up the writes of every volume.
        ReplicaVerb::Primary => request.options.force && is_running && request.resource.is_some(),
        _ => request.options.force,
    };
    let consent = if is_forced { Consent::Forced } else { Consent::Plain };
    check_not_reserved(verb, node.name(), name, has_grants, consent)?;
    let Some(manager) = node.try_manager().filter(|_| has_grants && !is_forced) else { return Ok(()) };
    // Without quorum the state may be old, and must not prevent a repair. Only the `invalidate` of a pair cannot be undone.
    let is_pair = || manager.consensus().latest().catalog.volumes.get(name).is_some_and(|it| !it.is_multi_copy);
    if manager.current_state().is_some() || verb == ReplicaVerb::Invalidate && is_pair() {
        manager.review_local(&LocalChange::Verb { resource: name.into(), verb }, consent)?;
    }
    Ok(())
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

/// Lets a resource ask the manager, also one that starts later, whether a link without the option `tls` uses the members' certificates.
pub(super) fn member_links(node: &Node, members: Arc<ClientRegistry>) -> MemberLinks {
    let slot = node.copy_manager.clone();
    let runtime = tokio::runtime::Handle::current();
    let find = move |peer: &str| {
        let _context = runtime.enter();
        let Some(manager) = slot.get().upgrade() else { return MemberLink::Unknown };
        if !manager.has_default_link_tls(peer) {
            return MemberLink::Clear;
        }
        let (client, server) = manager.member_tls();
        MemberLink::Tls(LinkTls { client, server })
    };
    MemberLinks { find: Arc::new(find), members }
}

/// Reconnects a catalog volume whose option `tls` differs from that in `before`. All its hosts get the same change.
pub(crate) fn apply_tls_change(node: &Node, running: &RunningResource, before: &Resource) -> Result<(), RequestError> {
    let setting = |resource: &Resource| resource.peers.first().map(|peer| (peer.net.tls, peer.net.is_tls_set));
    if running.with_resource(setting) == setting(before) {
        return Ok(());
    }
    running.on_tls_changed(link_tls(node, running.name()), checks_members(node, running.name()))
}
