//! Spreads the Primaries of the catalog's volumes over their nodes.
//!
//! Pacemaker promotes the first of several equal instances, so one node would serve every volume. Here the node with the fewest
//! Primaries wins that tie. Scores and the current role come first, so no Primary moves for this.
//!
//! Only the volumes that are placed earlier count. A plan that is interrupted after some of its promotions then chooses the same
//! nodes again, for which grants may be under way.

use std::collections::BTreeSet;

use super::Scheduler;
use super::part::PartIndex;
use crate::configuration::Role;
use crate::state::ClusterState;
use crate::status::Status;

/// The derived node attribute that lists the volumes of the catalog. Pacemaker's inputs do not have it.
const VOLUMES_ATTRIBUTE: &str = "#catalog-volumes";

/// The ends of the ids of the mount and the virtual IP that are created with a volume.
const OWN_SUFFIXES: [&str; 2] = ["-mount", "-ip"];

/// Names the volumes in the scheduler's input. Every node gets the list, because a forecast may clear some.
pub(super) fn mark(state: &ClusterState, status: &mut Status) {
    let volumes = &state.catalog.volumes;
    if volumes.len() > 1 {
        let names = volumes.keys().map(String::as_str).collect::<Vec<_>>().join(" ");
        status.nodes.values_mut().for_each(|node| _ = node.attributes.insert(VOLUMES_ATTRIBUTE.into(), names.clone()));
    }
}

pub(super) fn marked_volumes(status: &Status) -> BTreeSet<&str> {
    let names = status.nodes.values().find_map(|node| node.attributes.get(VOLUMES_ATTRIBUTE));
    names.into_iter().flat_map(|names| names.split(' ')).collect()
}

impl Scheduler<'_> {
    /// Whether a clone is a volume that only its own mount and address follow. A service that needs two volumes relies on
    /// Pacemaker's tie-break, which promotes both on one node.
    pub(super) fn is_spread(&self, clone: PartIndex) -> bool {
        let Some(name) = self.volume_name(clone) else { return false };
        let is_own = |part: PartIndex| {
            self[part].name().strip_prefix(name).is_some_and(|suffix| OWN_SUFFIXES.contains(&suffix))
                && self[part].parent.is_none()
                && self.colocations_as_primary(part).is_empty()
                && self.colocations_as_dependent(part).iter().all(|it| it.primary == clone)
        };
        self.colocations_as_dependent(clone).is_empty()
            && self.colocations_as_primary(clone).iter().all(|it| is_own(it.dependent))
    }

    /// Orders the equal instances of a volume that is spread. The least is promoted.
    pub(super) fn spreading_key(&self, instance: PartIndex) -> (bool, usize) {
        (self[instance].is_failed, self.instance_node(instance).map_or(usize::MAX, |node| self[node].primaries))
    }

    /// Counts the Primary of a volume whose roles have just been chosen.
    pub(super) fn count_primary(&mut self, clone: PartIndex) {
        let promoted = self[clone].children.iter().find(|it| self[**it].next_role == Some(Role::Promoted));
        if let Some(node) = self.volume_name(clone).and(promoted).and_then(|it| self.instance_node(*it)) {
            self[node].primaries += 1;
        }
    }

    fn volume_name(&self, clone: PartIndex) -> Option<&str> {
        self.catalog_volumes.get(self[*self[clone].children.first()?].name()).copied()
    }
}
