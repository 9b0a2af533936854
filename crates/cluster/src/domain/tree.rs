//! Services that are trees: parents start before their children, and children stop before their parents.
//!
//! A group starts its members one after the other, so a tree becomes a group in the order in which one walks it. Siblings at the
//! top start by their type, as rgmanager has it: storage, files, exports, addresses, programs. A branch that recovers by itself
//! becomes a group of its own, after its parent and where that is.

use super::{Bond, Policy};
use crate::configuration::{Colocation, Configuration, Meta, Order, Service, ServiceKind};
use crate::score::Score;
use crate::words::draft::unused_name;

/// Types by the time when they start, with the names that OCF agents have for them. What stands in no row starts last.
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
    // What an init system starts is what scripts were.
    if ["systemd:", "lsb:", "service:"].iter().any(|class| primitive.agent.starts_with(class)) {
        return LEVELS.len() - 1;
    }
    let kind = primitive.agent.rsplit(':').next().unwrap_or_default();
    LEVELS.iter().position(|names| names.contains(&kind)).unwrap_or(LEVELS.len())
}

/// A member in the order of the walk.
struct Stop {
    id: String,
    /// The member at which the branch begins that recovers by itself; `None`: it belongs to the trunk.
    branch: Option<(String, Bond)>,
}

struct Walk<'a> {
    members: &'a [Service],
    policy: &'a Policy,
    found: Vec<Stop>,
}

impl Walk<'_> {
    /// What stands on `parent`, each followed by what stands on it.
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

/// Puts the members of a group into the order of its tree, and gives branches that recover by themselves groups of their own.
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
    // A tree of nothing but such branches has no trunk: then they are services that are placed alone.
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

/// What holds for the service holds for its branches, but for where it likes to stay: they go where the trunk goes.
fn own_meta(meta: &Meta, bond: Bond) -> Meta {
    // Nobody goes elsewhere for what is not critical.
    let is_critical = if bond == Bond::NonCritical { Some(false) } else { meta.is_critical };
    Meta { stickiness: None, is_critical, ..meta.clone() }
}

/// A branch starts after what it stands on, and where that is. That it fails is no reason for the rest to move.
fn tie(configuration: &mut Configuration, branch: &str, under: &str, bond: Bond) {
    let name = unused_name(configuration, &format!("branch-{branch}"));
    configuration.colocations.push(Colocation::new(name, branch, under, Score::ALWAYS));
    let name = unused_name(configuration, &format!("branch-{branch}-order"));
    // What is not critical may be missing without anybody waiting for it.
    let is_mandatory = bond == Bond::Independent;
    configuration.orders.push(Order { is_mandatory, ..Order::new(name, under, branch) });
}
