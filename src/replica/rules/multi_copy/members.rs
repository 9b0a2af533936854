//! The sets of a grant view as sets of node ids, for the write path and the bitmap slots.

use std::collections::BTreeSet;

use shimai_model::copies::GrantView;
use shimai_model::ids::NodeId;

use crate::node_set::NodeSet;
use crate::settings::Settings;

/// The hosts of the latest view. All sets are empty before the first one.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Members {
    /// True if the view lists this node with the node id of its configuration. Otherwise it takes no part.
    pub(super) is_listed: bool,
    /// True if the view lists this node without a disk.
    pub(super) is_diskless: bool,
    /// The copies, and the copies on other nodes.
    pub(super) copies: NodeSet,
    pub(super) others: NodeSet,
    pub(super) counted: NodeSet,
    pub(super) required: NodeSet,
    /// The hosts in this node's site.
    pub(super) local: NodeSet,
    pub(super) offline: NodeSet,
    /// The uncounted copies that may have missed a forced grant. Their disks can have data beyond the volume's end.
    pub(super) unmerged: NodeSet,
}

impl Members {
    pub(super) fn of(view: &GrantView, settings: &Settings) -> Self {
        let own = view.set.hosts.get(&settings.node_name);
        let ids_of = |nodes: &BTreeSet<String>| nodes.iter().filter_map(|node| node_id_of(view, node)).collect();
        let local = view.set.hosts.values().filter(|host| own.is_some_and(|own| own.site == host.site));
        let copies = NodeSet(view.set.node_ids());
        let has_merged = |node: &str| {
            view.counted.contains(node)
                || view.generations.oldest.get(node).copied().unwrap_or(0) >= view.generations.merge_number
        };
        let unmerged = view.set.copies().filter(|(node, _)| !has_merged(node));
        Self {
            is_listed: node_id_of(view, &settings.node_name) == Some(settings.node_id),
            is_diskless: own.is_some_and(|own| own.is_diskless),
            copies,
            others: copies.without(settings.node_id),
            counted: ids_of(&view.counted),
            required: ids_of(&view.required),
            local: local.filter_map(|host| NodeId::new(host.node_id)).collect(),
            offline: ids_of(&view.offline),
            unmerged: unmerged.filter_map(|(_, host)| NodeId::new(host.node_id)).collect(),
        }
    }

    /// True if writes and flushes of this Primary wait for the copy.
    pub(super) fn is_awaited(&self, node: NodeId) -> bool {
        (self.local | self.required).contains(node)
    }
}

/// The node id of a host of the view.
pub(super) fn node_id_of(view: &GrantView, node: &str) -> Option<NodeId> {
    NodeId::new(view.set.hosts.get(node)?.node_id)
}

/// The names of the view's hosts with these node ids.
pub(super) fn names_of(view: &GrantView, nodes: NodeSet) -> Vec<String> {
    let is_named = |node: &&String| node_id_of(view, node).is_some_and(|id| nodes.contains(id));
    view.set.hosts.keys().filter(is_named).cloned().collect()
}
