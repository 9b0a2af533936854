//! Service trees: parents start before their children, and children stop before their parents.
//!
//! A group starts its members in order, so a tree becomes a group in depth-first order. Top-level siblings are sorted
//! by type, as in rgmanager: storage, file systems, exports, addresses, programs. A branch that recovers independently
//! becomes its own group, ordered after and colocated with its parent.

use super::{Bond, Policy};
use crate::configuration::{Colocation, Configuration, Meta, Order, Service, ServiceKind};
use crate::score::Score;
use crate::words::draft::unused_name;

/// Agent types in start order. Types that are not listed start last.
const LEVELS: [&[&str]; 9] = [
    &["LVM", "LVM-activate", "lvm", "disk"],
    &["Filesystem", "fs", "ZFS", "mount"],
    &["clusterfs"],
    &["netfs"],
    &["nfsexport", "exportfs", "nfsserver"],
    &["nfsclient"],
    &["IPaddr2", "IPaddr", "IPv6addr", "ip", "vip"],
    &["smb", "samba", "smbd"],
    &["script", "anything", "exec"],
];

fn level(member: &Service) -> usize {
    let ServiceKind::Primitive(primitive) = &member.kind else { return LEVELS.len() };
    // Init system services start at the level of rgmanager's scripts.
    if ["systemd:", "lsb:", "service:"].iter().any(|class| primitive.agent.starts_with(class)) {
        return LEVELS.len() - 1;
    }
    let kind = primitive.agent.rsplit(':').next().unwrap_or_default();
    LEVELS.iter().position(|names| names.contains(&kind)).unwrap_or(LEVELS.len())
}

/// A group member visited in the depth-first walk.
struct Stop {
    id: String,
    /// The root and failure policy of the member's independent branch; `None` if it belongs to the main group.
    branch: Option<(String, Bond)>,
}

struct Walk<'a> {
    members: &'a [Service],
    policy: &'a Policy,
    found: Vec<Stop>,
}

impl Walk<'_> {
    /// Visits the children of `parent` depth-first.
    fn visit(&mut self, parent: Option<&str>, branch: Option<&(String, Bond)>) {
        let policy = self.policy;
        let parent_of = |id: &str| policy.branches.get(id).and_then(|branch| branch.parent.as_deref());
        let mut children: Vec<&Service> = self.members.iter().filter(|it| parent_of(&it.id) == parent).collect();
        if parent.is_none() {
            children.sort_by_key(|member| level(member));
        }
        for child in children {
            let bond = policy.branches.get(&child.id).map(|branch| branch.bond).unwrap_or_default();
            let own = (bond != Bond::Whole).then(|| (child.id.clone(), bond));
            let branch = own.as_ref().or(branch);
            self.found.push(Stop { id: child.id.clone(), branch: branch.cloned() });
            self.visit(Some(&child.id), branch);
        }
    }
}

/// Sorts the members of a group into tree order, and moves each independently recovering branch into its own group.
pub(super) fn grow(configuration: &mut Configuration, id: &str, policy: &Policy) {
    let Some(place) = configuration.services.iter().position(|service| service.id == id) else { return };
    let ServiceKind::Group(members) = &configuration.services[place].kind else { return };
    let mut walk = Walk { members, policy, found: Vec::new() };
    walk.visit(None, None);
    let stops = walk.found;
    let take = |stop: &Stop| members.iter().find(|member| member.id == stop.id).cloned().expect("it was walked to");
    let trunk: Vec<Service> = stops.iter().filter(|stop| stop.branch.is_none()).map(take).collect();
    let mut branches: Vec<(String, Bond, Vec<Service>)> = Vec::new();
    for stop in &stops {
        let Some((begin, bond)) = &stop.branch else { continue };
        match branches.iter_mut().find(|(known, ..)| known == begin) {
            Some((_, _, members)) => members.push(take(stop)),
            None => branches.push((begin.clone(), *bond, vec![take(stop)])),
        }
    }
    let meta = configuration.services[place].meta.clone();
    // If all members are in such branches, no main group remains, and the branches are placed separately.
    let trunk_id = (!trunk.is_empty()).then(|| id.to_owned());
    match trunk.is_empty() {
        true => drop(configuration.services.remove(place)),
        false => configuration.services[place].kind = ServiceKind::Group(trunk),
    }
    let begin = place + usize::from(trunk_id.is_some());
    for (next, (begin, bond, members)) in (begin..).zip(branches) {
        let group = unused_name(configuration, &format!("{id}-{begin}"));
        let parent = policy.branches.get(&begin).and_then(|branch| branch.parent.clone());
        let under = parent.or_else(|| trunk_id.clone());
        let service = Service { id: group.clone(), meta: own_meta(&meta, bond), kind: ServiceKind::Group(members) };
        configuration.services.insert(next, service);
        if let Some(under) = under {
            tie(configuration, &group, &under, bond);
        }
    }
}

/// The meta attributes of a branch: those of the service, without stickiness, because the branch follows the main
/// group.
fn own_meta(meta: &Meta, bond: Bond) -> Meta {
    // A non-critical branch never causes the rest to move.
    let is_critical = if bond == Bond::NonCritical { Some(false) } else { meta.is_critical };
    Meta { stickiness: None, is_critical, ..meta.clone() }
}

/// Colocates a branch with its parent `under`, and orders it after the parent. A failure of the branch is no reason to
/// move the rest.
fn tie(configuration: &mut Configuration, branch: &str, under: &str, bond: Bond) {
    let name = unused_name(configuration, &format!("branch-{branch}"));
    configuration.colocations.push(Colocation::new(name, branch, under, Score::ALWAYS));
    let name = unused_name(configuration, &format!("branch-{branch}-order"));
    // Nothing waits for a non-critical branch that is missing.
    let is_mandatory = bond == Bond::Independent;
    configuration.orders.push(Order { is_mandatory, ..Order::new(name, under, branch) });
}
