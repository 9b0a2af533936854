//! Writes the member numbers into the snapshot parts, tombstones and attachments that an edit stores.
//!
//! A decision leaves the number out, which means the present member. It removes the number of a record that a node has confirmed
//! after it joined again. Incoming and missing parts need none, because they count only when their node has reported the disk.

use super::{Catalog, is_node};
use crate::state::ClusterState;

/// Fills in the missing numbers of the records that differ from those of `state`. The other records stay out of the entry.
pub(super) fn add_member_numbers(state: &ClusterState, catalog: &mut Catalog) {
    let before = &state.catalog;
    let fill = |node: &str, number: &mut Option<u64>| {
        if number.is_none() && is_node(state, node) {
            *number = Some(state.members[node].number);
        }
    };
    for (name, volume) in &mut catalog.volumes {
        if before.volumes.get(name) == Some(volume) {
            continue;
        }
        for (node, part) in volume.snapshots.values_mut().flat_map(|snapshot| &mut snapshot.parts) {
            fill(node, &mut part.member);
        }
        for attachment in volume.attachments_mut() {
            fill(&attachment.node, &mut attachment.member);
        }
    }
    for (id, tombstone) in &mut catalog.tombstones {
        if before.tombstones.get(id) != Some(tombstone) {
            fill(&tombstone.node, &mut tombstone.member);
        }
    }
}
