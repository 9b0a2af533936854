//! Checks that a change does not separate a service from the `mount` or `disk` that has its data.

use std::collections::{BTreeMap, BTreeSet};

use super::group_orders::GroupOrders;
use super::{Separation, UnsafeChange};
use crate::commands::ADDRESS_AGENTS;
use crate::configuration::dependencies::{Dependencies, ResourceIndex, mandatory_colocations};
use crate::configuration::{Configuration, Service, ServiceKind, domain, tree};
use crate::scheduler::volume_users::{self, VolumeUse};
use shimai_model::advice::Advice;
use shimai_model::mutants::Mutant;

/// Refuses to remove a volume's `mount` or `disk` from under a service that stays, or the resource through which the service depends
/// on it. The service would lose its constraints, start again on any node, and write to that node's own disk.
pub(super) fn refuse_removed_storage(
    (before, known_uses): (&Configuration, &BTreeSet<VolumeUse>),
    (after, uses): (&Configuration, &BTreeSet<VolumeUse>),
) -> Result<(), UnsafeChange> {
    let kept: BTreeSet<&str> = tree::all(&after.services).into_iter().map(|it| it.id.as_str()).collect();
    let removed: Vec<&str> =
        tree::all(&before.services).into_iter().map(|it| it.id.as_str()).filter(|id| !kept.contains(id)).collect();
    if removed.is_empty() || known_uses.is_empty() || Mutant::MountRemovedUnderService.active() {
        return Ok(());
    }
    let providers = volume_users::providers(after);
    let may_write = |id: &str| may_write(after, &providers, id);
    if !dependents(before, &removed).iter().any(|id| may_write(id)) {
        return Ok(());
    }
    for known in known_uses.iter().filter(|it| agent_of(before, &it.user).is_some_and(volume_users::is_mount_or_disk)) {
        let users = dependents(before, &[known.user.as_str()]);
        for gone in removed.iter().copied().filter(|id| *id == known.user.as_str() || users.contains(*id)) {
            let successors = uses.iter().filter(|it| it.resource == known.resource || it.user == known.user);
            let served = dependents(after, &Vec::from_iter(successors.map(|it| it.user.as_str())));
            let affected = dependents(before, &[gone]);
            if let Some(user) =
                affected.into_iter().find(|id| may_write(id) && users.contains(id) && !served.contains(id))
            {
                return Err(UnsafeChange::StorageInUse {
                    storage: gone.to_owned(),
                    user,
                    resource: known.resource.clone(),
                });
            }
        }
    }
    Ok(())
}

/// The resources among `uses` that are a `mount` or a `disk`.
pub(super) fn storage_of<'a>(configuration: &Configuration, uses: &'a BTreeSet<VolumeUse>) -> BTreeSet<&'a str> {
    let users = uses.iter().map(|it| it.user.as_str());
    users.filter(|id| agent_of(configuration, id).is_some_and(volume_users::is_mount_or_disk)).collect()
}

/// The dependencies of services that stay on a `mount` or `disk` that stays too, which `after` lacks. `uses` are those of `after`.
pub(super) fn lost_links(before: &Configuration, after: &Configuration, uses: &BTreeSet<VolumeUse>) -> Vec<Link> {
    if uses.is_empty() || has_same_dependencies(before, after) {
        return Vec::new();
    }
    let storage = storage_of(after, uses);
    let kept = links(after, &storage);
    let providers = volume_users::providers(after);
    let known = links(before, &storage).into_iter();
    known.filter(|link| !kept.contains(link) && may_write(after, &providers, &link.user)).collect()
}

/// Each service that may write files, with a `mount` or `disk` on whose node it must run.
pub(crate) fn colocated_users(configuration: &Configuration, uses: &BTreeSet<VolumeUse>) -> Vec<(String, String)> {
    if uses.is_empty() {
        return Vec::new();
    }
    let providers = volume_users::providers(configuration);
    let all = links(configuration, &storage_of(configuration, uses)).into_iter();
    let colocated = all.filter(|it| it.kind == LinkKind::Colocation && it.user != it.storage);
    colocated.filter(|it| may_write(configuration, &providers, &it.user)).map(|it| (it.user, it.storage)).collect()
}

fn has_same_dependencies(one: &Configuration, other: &Configuration) -> bool {
    one.colocations == other.colocations
        && one.colocation_sets == other.colocation_sets
        && one.orders == other.orders
        && one.order_sets == other.order_sets
        && one.policies == other.policies
        && one.services == other.services
}

/// Describes each of the [`lost_links`], with the command that restores it.
pub(super) fn separations(
    before: &Configuration,
    (after, uses): (&Configuration, &BTreeSet<VolumeUse>),
) -> Vec<Separation> {
    let lost = lost_links(before, after, uses);
    let groups = GroupOrders::of(after);
    let describe = |Link { user, storage, kind }: &Link| match (groups.starting_before(user, storage), kind) {
        (Some(group), _) => {
            let (users, last) = misplaced_members(group, &lost, &groups);
            let group = group.id.as_str();
            Separation {
                fact: format!(
                    "{user} starts before {storage} in the group {group}, so it may write to the node's own disk"
                ),
                repair: Advice::cluster(
                    &[vec!["resource", "group", "add", group], users, vec!["--after", last]].concat(),
                ),
            }
        }
        (None, LinkKind::Colocation) => Separation {
            fact: format!(
                "{user} no longer follows {storage}, so it may run on a node without that volume and write to the node's own disk"
            ),
            repair: Advice::cluster(&["constraint", "colocation", "add", user, "with", storage]),
        },
        (None, LinkKind::Order) => Separation {
            fact: format!("{user} no longer starts after {storage}, so it may write to the node's own disk"),
            repair: Advice::cluster(&["constraint", "order", storage, "then", user]),
        },
    };
    let mut found: Vec<Separation> = lost.iter().map(describe).collect();
    found.dedup();
    found
}

/// The members of a group that start before storage which they have lost, and the last such storage. One command moves them
/// all, because a command for each would change their order among themselves.
fn misplaced_members<'a>(group: &'a Service, lost: &[Link], groups: &GroupOrders<'_>) -> (Vec<&'a str>, &'a str) {
    let reversed = Vec::from_iter(lost.iter().filter(|it| groups.starting_before(&it.user, &it.storage).is_some()));
    let members = || tree::children(group).iter().map(|it| it.id.as_str());
    let users = Vec::from_iter(members().filter(|id| reversed.iter().any(|it| it.user == *id)));
    (users, members().rfind(|id| reversed.iter().any(|it| it.storage == *id)).unwrap_or_default())
}

/// A direct or indirect dependency of the primitive `user` on the primitive `storage`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Link {
    pub(crate) user: String,
    pub(crate) storage: String,
    pub(crate) kind: LinkKind,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LinkKind {
    Colocation,
    Order,
}

/// All dependencies on one of `storage`.
pub(crate) fn links(configuration: &Configuration, storage: &BTreeSet<&str>) -> BTreeSet<Link> {
    let compiled = domain::compile(configuration);
    let index = ResourceIndex::of(&compiled);
    let orders = Dependencies::of_orders(&compiled, &index);
    let colocations = Dependencies::of_colocations(&compiled, &index);
    let mut primaries = BTreeMap::<&str, Vec<&str>>::new();
    for (dependent, primary) in mandatory_colocations(&compiled) {
        for user in index.primitives(dependent) {
            primaries.entry(user).or_default().extend(index.root(primary).map(|root| root.id.as_str()));
        }
    }
    let mut found = BTreeSet::new();
    for root in &compiled.services {
        let members = index.primitives(&root.id);
        // A member of a group can run without the later ones, so their colocations do not bind it.
        let mut leaders = BTreeSet::new();
        for user in &members {
            let own = primaries.get(user).map_or(&[][..], Vec::as_slice);
            let roots = colocations.needed_by(own).into_iter().chain(own.iter().copied());
            leaders.extend(roots.flat_map(|it| index.primitives(it)).filter(|it| storage.contains(it)));
            let mut add = |storage: &str, kind| {
                found.insert(Link { user: (*user).to_owned(), storage: storage.to_owned(), kind });
            };
            for leader in &leaders {
                add(leader, LinkKind::Colocation);
            }
            for first in orders.needed_by(&[*user]).into_iter().filter(|it| storage.contains(it)) {
                add(first, LinkKind::Order);
                if members.contains(&first) {
                    add(first, LinkKind::Colocation);
                }
            }
        }
    }
    found
}

/// Addresses write no files, and other storage follows its own volume.
fn may_write(configuration: &Configuration, providers: &BTreeMap<String, &str>, id: &str) -> bool {
    agent_of(configuration, id).is_some_and(|agent| !volume_users::is_mount_or_disk(agent))
        && !is_address(configuration, id)
        && providers.values().all(|provider| *provider != id)
}

/// Whether the primitive `id` holds an IP address.
pub(crate) fn is_address(configuration: &Configuration, id: &str) -> bool {
    agent_of(configuration, id)
        .and_then(|agent| agent.rsplit(':').next())
        .is_some_and(|it| ADDRESS_AGENTS.contains(&it))
}

fn agent_of<'a>(configuration: &'a Configuration, id: &str) -> Option<&'a str> {
    match &tree::find(&configuration.services, id)?.kind {
        ServiceKind::Primitive(primitive) => Some(primitive.agent.as_str()),
        ServiceKind::Group(_) | ServiceKind::Clone(_) => None,
    }
}

/// The primitives that start after one of `needed`, or must run on its node.
fn dependents(configuration: &Configuration, needed: &[&str]) -> BTreeSet<String> {
    links(configuration, &needed.iter().copied().collect()).into_iter().map(|it| it.user).collect()
}

#[cfg(test)]
mod tests {
    use super::super::tests::{MOUNT_COMMAND, reviewed};
    use crate::commands::load;
    use crate::scheduler::effective::{self, tests::state};

    #[test]
    fn mount_is_not_removed_from_under_a_service_that_depends_on_it() {
        const WITH: &str = "resource create db Dummy --with files";
        const RENAME: &str = "resource delete files\nresource create store mount volume=data directory=/srv\n\
                              constraint order store then db";
        for (services, text, is_refused) in [
            (WITH, "resource delete files", true),
            (WITH, "resource delete files db", false),
            (WITH, RENAME, false),
            ("resource create db Dummy\nconstraint colocation add db with files", "resource delete files", true),
            ("resource create db Dummy\nresource group add g files db", "resource delete files", true),
            ("resource create db Dummy\nresource group add g db files", "resource delete files", false),
            ("resource create ip vip address=192.0.2.1 --with files", "resource delete files", false),
        ] {
            let commands = format!("resource create data volume promotable\n{MOUNT_COMMAND}\n{services}");
            let before = effective::written(&state(&commands));
            let found = reviewed(&before, load(&before, text).unwrap());
            assert_eq!(found.starts_with("refused: cannot remove files while db"), is_refused, "{services}: {found}");
            assert_eq!(found.starts_with("refused"), is_refused, "{services}: {found}");
        }
    }

    #[test]
    fn resource_that_links_a_service_to_its_mount_is_not_removed() {
        const CHAIN: &str = "resource create link Dummy --with files\nresource create db Dummy --with link";
        const RELINK: &str =
            "resource delete link\nconstraint colocation add db with files\nconstraint order files then db";
        const GROUP: &str = "resource create link Dummy\nresource create db Dummy\nresource group add g files link db";
        for (services, text, is_refused) in [
            (CHAIN, "resource delete link", true),
            (CHAIN, "resource delete link db", false),
            (CHAIN, "resource delete db", false),
            (CHAIN, RELINK, false),
            (GROUP, "resource delete link", false),
            ("resource create link Dummy\nresource create db Dummy --with link", "resource delete link", false),
        ] {
            let commands = format!("resource create data volume promotable\n{MOUNT_COMMAND}\n{services}");
            let before = effective::written(&state(&commands));
            let found = reviewed(&before, load(&before, text).unwrap());
            assert_eq!(found.starts_with("refused: cannot remove link while db"), is_refused, "{text}: {found}");
            assert_eq!(found.starts_with("refused"), is_refused, "{text}: {found}");
        }
    }

    #[test]
    fn change_that_ends_a_dependency_on_a_mount_warns_with_the_command_that_restores_it() {
        const FOLLOW: &str = "constraint colocation add db with files";
        const ORDER: &str = "constraint order files then db";
        const CONSTRAINTS: &str =
            "constraint colocation add db with files id=near\nconstraint order files then db id=later";
        const OUTER: &str = "resource create x Dummy\nresource group add g x db\n\
                             constraint colocation add g with files\nconstraint order files then g";
        const THREE: &str = "resource create web Dummy\nresource group add g files db web";
        const MOVE: &str = "resource group add g db --after files";
        const MOVE_BOTH: &str = "resource group add g db web --after files";
        for (services, text, expected) in [
            (CONSTRAINTS, "constraint remove near", &[FOLLOW][..]),
            (CONSTRAINTS, "constraint remove later", &[ORDER]),
            (CONSTRAINTS, "constraint remove near later\nresource group add g files db", &[]),
            (CONSTRAINTS, "resource delete db", &[]),
            ("resource group add g files db", "resource ungroup g", &[FOLLOW, ORDER]),
            ("resource group add g files db", "resource group remove g files", &[FOLLOW, ORDER]),
            ("resource group add g db files", "resource ungroup g", &[]),
            (OUTER, "resource group remove g db", &[FOLLOW, ORDER]),
            (THREE, "resource group add g db --before files", &[MOVE]),
            (THREE, "resource group add g files --after web", &[MOVE_BOTH, MOVE_BOTH]),
            (CONSTRAINTS, "constraint remove near later\nresource group add g db files", &[MOVE]),
            ("resource create ip vip address=192.0.2.1\nresource group add g files ip", "resource ungroup g", &[]),
        ] {
            let commands = format!(
                "resource create data volume promotable\n{MOUNT_COMMAND}\nresource create db Dummy\n{services}"
            );
            let before = effective::written(&state(&commands));
            let found = reviewed(&before, load(&before, text).unwrap());
            let advice = found.lines().filter_map(|it| it.split_once("if it needs the volume, run `shimai "));
            let advice: Vec<&str> = advice.map(|(_, command)| command.trim_end_matches('`')).collect();
            assert_eq!(advice, expected, "{services}, then {text}: {found}");

            let repaired = [&[text][..], &advice].concat().join("\n");
            let found = reviewed(&before, load(&before, &repaired).unwrap());
            assert!(!found.contains("own disk") && !found.starts_with("refused"), "{repaired}: {found}");
        }
    }
}
