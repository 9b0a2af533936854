//! The nodes: which are there, and which may run something.

use std::collections::BTreeMap;

use crate::configuration::{Configuration, Node, Options};
use crate::status::{Join, NodeStatus, Status};

/// The node attribute that is `true` on the leader, which Pacemaker calls the DC.
pub(crate) const IS_DC: &str = "#is_dc";

/// The node attribute with a node's position in the status of a CIB. Pacemaker numbers clone instances in that order,
/// and the lower number wins a tie.
pub(crate) const STATUS_POSITION: &str = "#status-position";

/// A node of this round.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct NodeIndex(pub(super) usize);

/// What is known about a node.
#[derive(Clone, Debug)]
pub(super) struct Machine {
    pub(super) name: String,
    pub(super) is_online: bool,
    /// It may still be doing something, and nobody can ask it.
    pub(super) is_unclean: bool,
    /// It is unclean, and will be fenced.
    pub(super) is_fenced: bool,
    /// It is there and does not take part yet.
    pub(super) is_pending: bool,
    /// It wants to end in order, and waits for its services to leave.
    pub(super) is_leaving: bool,
    pub(super) is_standby: bool,
    pub(super) is_maintained: bool,
    /// Permanent ones, and over them those that last until it leaves.
    pub(super) attributes: BTreeMap<String, String>,
    /// What is left of what it has.
    pub(super) capacity: BTreeMap<String, i64>,
    /// Services that were given to it in this round; who has fewer gets the next one.
    pub(super) load: usize,
}

impl Machine {
    fn new(node: &Node, status: Option<&NodeStatus>, options: &Options) -> Self {
        let mut attributes = node.attributes.clone();
        attributes.extend(status.iter().flat_map(|status| status.attributes.clone()));
        let facts = [("#uname", &node.name), ("#id", &node.id), ("#kind", &"cluster".to_owned())];
        attributes.extend(facts.map(|(name, value)| (name.to_owned(), value.clone())));
        attributes.entry(IS_DC.into()).or_insert_with(|| "false".into());
        let site = attributes.get("site-name").or(attributes.get("#cluster-name")).cloned();
        attributes.extend(site.map(|site| ("#site-name".to_owned(), site)));
        let is_set = |name: &str| attributes.get(name).is_some_and(|value| is_true(value));
        let fences = options.fences;
        let mut machine = Self {
            name: node.name.clone(),
            is_online: false,
            // One that was never seen may be running anything.
            is_unclean: fences && options.fences_unseen && status.is_none(),
            is_fenced: false,
            is_pending: false,
            is_leaving: attributes.get("shutdown").is_some_and(|since| since != "0"),
            is_standby: is_set("standby"),
            is_maintained: is_set("maintenance"),
            attributes: BTreeMap::new(),
            capacity: node.capacity.clone(),
            load: 0,
        };
        if let Some(status) = status {
            let is_there = status.is_member && status.has_manager;
            machine.is_online = is_there && status.join == Join::Member;
            machine.is_pending = is_there && status.join == Join::Pending;
            // Who has said that it would go is not missed.
            let is_lost = !is_there && status.is_expected && !machine.is_leaving;
            let is_sentenced = is_there && !machine.is_leaving && is_set("terminate");
            machine.is_unclean = fences && (is_lost || is_sentenced);
        }
        machine.attributes = attributes;
        machine
    }

    /// Whether what runs there is compared with the configuration. Where everything has to leave, that is no matter.
    pub(super) const fn is_compared(&self) -> bool {
        self.is_available() || (self.is_maintained && self.is_online && !self.is_unclean)
    }

    /// Whether something may be placed there.
    pub(super) const fn is_available(&self) -> bool {
        self.is_online
            && !self.is_unclean
            && !self.is_pending
            && !self.is_leaving
            && !self.is_standby
            && !self.is_maintained
    }
}

fn is_true(value: &str) -> bool {
    matches!(value.to_ascii_lowercase().as_str(), "true" | "on" | "yes" | "y" | "1")
}

/// All nodes by name.
pub(super) fn all(configuration: &Configuration, status: &Status) -> Vec<Machine> {
    let mut machines: Vec<Machine> = configuration
        .nodes
        .iter()
        .map(|node| Machine::new(node, status.nodes.get(&node.name), &configuration.options))
        .collect();
    machines.sort_by(|one, other| one.name.cmp(&other.name));
    machines
}
