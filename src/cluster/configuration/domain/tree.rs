//! Service trees: parents start before their children, and children stop before their parents.
//!
//! A group starts its members in order, so a tree becomes a group in depth-first order. Top-level siblings are sorted
//! by type, as in rgmanager: storage, file systems, exports, addresses, programs. A branch that recovers independently
//! becomes its own group, ordered after and colocated with its parent.

use super::{FailurePolicy, Policy};
use crate::configuration::score::Score;
use crate::configuration::tree::unused_name;
use crate::configuration::{Colocation, Configuration, Meta, OrderConstraint, Service, ServiceKind};

/// Agent types in start order. Types that are not listed start last.
const START_ORDER: [&[&str]; 9] = [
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

fn start_level(member: &Service) -> usize {
    let ServiceKind::Primitive(primitive) = &member.kind else { return START_ORDER.len() };
    // Init system services start at the level of rgmanager's scripts.
    if ["systemd:", "lsb:", "service:"].iter().any(|class| primitive.agent.starts_with(class)) {
        return START_ORDER.len() - 1;
    }
    let kind = primitive.agent.rsplit(':').next().unwrap_or_default();
    START_ORDER.iter().position(|names| names.contains(&kind)).unwrap_or(START_ORDER.len())
}

/// A group member visited in the depth-first walk.
struct VisitedMember {
    id: String,
    /// The root and failure policy of the member's independent branch; `None` if it belongs to the main group.
    branch: Option<(String, FailurePolicy)>,
}

struct Walk<'a> {
    members: &'a [Service],
    policy: &'a Policy,
    found: Vec<VisitedMember>,
}

impl Walk<'_> {
    /// Visits the children of `parent` depth-first.
    fn visit(&mut self, parent: Option<&str>, branch: Option<&(String, FailurePolicy)>) {
        let policy = self.policy;
        let parent_of = |id: &str| policy.branches.get(id).and_then(|branch| branch.parent.as_deref());
        let mut children: Vec<&Service> = self.members.iter().filter(|it| parent_of(&it.id) == parent).collect();
        if parent.is_none() {
            children.sort_by_key(|member| start_level(member));
        }
        for child in children {
            let failure_policy = policy.branches.get(&child.id).map(|branch| branch.failure_policy).unwrap_or_default();
            let own = (failure_policy != FailurePolicy::Whole).then(|| (child.id.clone(), failure_policy));
            let branch = own.as_ref().or(branch);
            self.found.push(VisitedMember { id: child.id.clone(), branch: branch.cloned() });
            self.visit(Some(&child.id), branch);
        }
    }
}

/// Sorts the members of a group into tree order, and moves each independently recovering branch into its own group.
pub(super) fn expand_tree(configuration: &mut Configuration, id: &str, policy: &Policy) {
    let Some(place) = configuration.services.iter().position(|service| service.id == id) else { return };
    let ServiceKind::Group(members) = &configuration.services[place].kind else { return };
    let mut walk = Walk { members, policy, found: Vec::new() };
    walk.visit(None, None);
    let visited = walk.found;
    let take = |entry: &VisitedMember| {
        members.iter().find(|member| member.id == entry.id).cloned().expect("the tree walk found this member")
    };
    let main_group: Vec<Service> = visited.iter().filter(|entry| entry.branch.is_none()).map(take).collect();
    let mut branches: Vec<(String, FailurePolicy, Vec<Service>)> = Vec::new();
    for entry in &visited {
        let Some((begin, failure_policy)) = &entry.branch else { continue };
        match branches.iter_mut().find(|(known, ..)| known == begin) {
            Some((_, _, members)) => members.push(take(entry)),
            None => branches.push((begin.clone(), *failure_policy, vec![take(entry)])),
        }
    }
    let meta = configuration.services[place].meta.clone();
    // If all members are in such branches, no main group remains, and the branches are placed separately.
    let main_group_id = (!main_group.is_empty()).then(|| id.to_owned());
    match main_group.is_empty() {
        true => drop(configuration.services.remove(place)),
        false => configuration.services[place].kind = ServiceKind::Group(main_group),
    }
    let begin = place + usize::from(main_group_id.is_some());
    for (next, (begin, failure_policy, members)) in (begin..).zip(branches) {
        let group = unused_name(configuration, &format!("{id}-{begin}"));
        let parent = policy.branches.get(&begin).and_then(|branch| branch.parent.clone());
        let parent_id = parent.or_else(|| main_group_id.clone());
        let service =
            Service { id: group.clone(), meta: branch_meta(&meta, failure_policy), kind: ServiceKind::Group(members) };
        configuration.services.insert(next, service);
        if let Some(parent_id) = parent_id {
            attach_branch(configuration, &group, &parent_id, failure_policy);
        }
    }
}

/// The meta attributes of a branch: those of the service, without stickiness, because the branch follows the main
/// group.
fn branch_meta(meta: &Meta, failure_policy: FailurePolicy) -> Meta {
    // A non-critical branch never causes the rest to move.
    let is_critical = if failure_policy == FailurePolicy::NonCritical { Some(false) } else { meta.is_critical };
    Meta { stickiness: None, is_critical, ..meta.clone() }
}

/// Colocates a branch with its parent `parent_id`, and orders it after the parent. A failure of the branch is no reason to
/// move the rest.
fn attach_branch(configuration: &mut Configuration, branch: &str, parent_id: &str, failure_policy: FailurePolicy) {
    let name = unused_name(configuration, &format!("branch-{branch}"));
    configuration.colocations.push(Colocation::new(name, branch, parent_id, Score::ALWAYS));
    let name = unused_name(configuration, &format!("branch-{branch}-order"));
    // Nothing waits for a non-critical branch that is missing.
    let is_mandatory = failure_policy == FailurePolicy::Independent;
    configuration.orders.push(OrderConstraint { is_mandatory, ..OrderConstraint::new(name, parent_id, branch) });
}
