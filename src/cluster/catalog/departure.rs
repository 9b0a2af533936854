//! What the removal of a member takes out of the catalog, and what an operator has to do for its volumes and services.

use super::{Edit, end_attachment};
use crate::scheduler::effective;
use crate::state::ClusterState;

/// Removes the records that are of no use without `node`, in the transaction that begins its removal.
///
/// Its copies and parts stay, because it may join again with its disks. Its tombstones stay while it is a member that can delete
/// the disks. An attachment that has the Primary role stays until the next grant, which waits for the node's lease.
pub(super) fn remove_references(edit: &mut Edit<'_>, node: &str) {
    let reason = format!("{node} leaves the cluster");
    for (name, volume) in &edit.state.catalog.volumes {
        for attachment in volume.attachments().filter(|it| it.node == node && it.forwarding.is_some()) {
            end_attachment(edit, name, attachment.id, Some(&reason));
        }
    }
    for volume in edit.catalog.volumes.values_mut() {
        volume.lost_attachments.remove(node);
    }
    // The leader rebuilds the copies of a former member by its record.
    if edit.catalog.volumes.values().all(|volume| volume.host(node).is_none()) {
        edit.catalog.members.remove(node);
    }
}

/// A note for each copy, diskless host and restricted service that the cluster loses with `node`.
pub(super) fn departure_notes(state: &ClusterState, node: &str) -> Vec<String> {
    let mut notes = Vec::new();
    for (name, volume) in state.catalog.volumes.iter().filter(|(_, volume)| volume.copies.contains_key(node)) {
        notes.push(match volume.is_multi_copy {
            true => format!(
                "{name} has lost a copy; give it a new one with `shimai volume replace-copy {name} {node} NODE`"
            ),
            false => format!("{name} has lost a copy; give it a new one with `shimai volume replace-disk {name} NODE`"),
        });
    }
    for (name, _) in state.catalog.volumes.iter().filter(|(_, volume)| volume.diskless_hosts.contains_key(node)) {
        notes
            .push(format!("{name} has lost a diskless host; remove it with `shimai volume remove-copy {name} {node}`"));
    }
    let configuration = effective::written(state);
    for domain in configuration.domains.iter().filter(|it| it.is_restricted && it.members.keys().all(|it| it == node)) {
        for (service, _) in configuration.policies.iter().filter(|(_, it)| it.domain.as_ref() == Some(&domain.id)) {
            notes.push(format!("{service} was restricted to {node}, and is now disabled; `shimai service enable {service}` lets it run on any node"));
        }
    }
    notes
}
