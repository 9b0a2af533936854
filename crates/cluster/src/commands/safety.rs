//! Checks of a change as a whole, whichever command, file or rollback makes it.
//!
//! Only what a change introduces is refused, so a stored configuration never keeps an operator from changing it.

use std::collections::BTreeSet;

use super::{ADDRESS_AGENTS, ConfigurationChange};
use crate::configuration::dependencies::{Dependencies, ResourceIndex};
use crate::configuration::option_value::OptionValue;
use crate::configuration::{Configuration, Node, ServiceKind, domain, tree};
use crate::scheduler::effective;
use crate::scheduler::volume_users::{self, ImpliedConstraints, VolumeUse};

/// Why a change is refused.
#[derive(Debug, thiserror::Error)]
enum UnsafeChange {
    #[error("cannot remove the volume {resource}: it is in use by {user}; run `shimai resource delete {users}` first")]
    VolumeInUse { resource: String, user: String, users: String },
    #[error(
        "cannot remove {storage} while {user} depends on it, because {user} would then run without the volume {resource}; delete {user} too, or first take it out of their group or remove the constraints that `shimai constraint ref {storage}` lists"
    )]
    StorageInUse { storage: String, user: String, resource: String },
    #[error(
        "{user} uses the volume {resource} and must start after {provider}, but order constraints start it first; see `shimai constraint list`"
    )]
    UserStartsFirst { user: String, resource: String, provider: String },
    #[error(
        "the attribute terminate would get {node} fenced after each start; to fence it once, run `shimai stonith fence {node}`"
    )]
    Terminate { node: String },
    #[error("{service} cannot run the volume {resource}: {other} runs it already")]
    SecondProvider { service: String, resource: String, other: String },
}

/// Refuses a change that would take a volume from its users or get a node fenced, and adds hints about the constraints
/// that the change implies.
///
/// # Errors
/// The text says what is wrong and what to do.
pub fn review(before: &Configuration, change: &mut ConfigurationChange) -> Result<(), String> {
    check(before, change).map_err(|error| error.to_string())
}

fn check(before: &Configuration, change: &mut ConfigurationChange) -> Result<(), UnsafeChange> {
    let after = &change.configuration;
    refuse_terminate(before, after)?;
    refuse_second_provider(before, after)?;
    let (uses, known_uses) = (volume_users::uses(after), volume_users::uses(before));
    refuse_removed_storage((before, &known_uses), (after, &uses))?;
    if uses.is_empty() {
        return Ok(());
    }
    let (providers, known_providers) = (volume_users::providers(after), volume_users::providers(before));
    let mut hints = Vec::new();
    for it in uses.iter().filter(|it| !providers.contains_key(&it.resource)) {
        let (user, resource) = (&it.user, &it.resource);
        if !known_uses.contains(it) {
            hints.push(format!(
                "{user} needs the volume {resource}, which the cluster does not run: `shimai resource create {resource} volume promotable`"
            ));
        } else if known_providers.contains_key(resource) {
            let users = uses.iter().filter(|other| other.resource == *resource).map(|other| other.user.as_str());
            let users = Vec::from_iter(BTreeSet::from_iter(users)).join(" ");
            return Err(UnsafeChange::VolumeInUse { resource: resource.clone(), user: user.clone(), users });
        }
    }
    let known = volume_users::implied(&domain::compile(before));
    for ImpliedConstraints { cause, provider, is_contradicted, colocation, .. } in
        volume_users::implied(&domain::compile(after))
    {
        let (user, resource) = (&cause.user, &cause.resource);
        let earlier = known.iter().find(|it| it.cause == cause);
        if is_contradicted && !earlier.is_some_and(|it| it.is_contradicted) {
            return Err(UnsafeChange::UserStartsFirst { user: user.clone(), resource: resource.clone(), provider });
        }
        if colocation.is_some() && earlier.is_none() {
            hints.push(format!("{user} uses the volume {resource}, so it follows {provider} and starts after it"));
        }
    }
    change.hints.extend(hints);
    Ok(())
}

/// Refuses to remove a volume's `mount` or `disk` from under a service that stays, or the resource through which the service depends
/// on it. The service would lose its constraints, start again on any node, and write to that node's own disk.
fn refuse_removed_storage(
    (before, known_uses): (&Configuration, &BTreeSet<VolumeUse>),
    (after, uses): (&Configuration, &BTreeSet<VolumeUse>),
) -> Result<(), UnsafeChange> {
    let kept: BTreeSet<&str> = tree::all(&after.services).into_iter().map(|it| it.id.as_str()).collect();
    let removed: Vec<&str> =
        tree::all(&before.services).into_iter().map(|it| it.id.as_str()).filter(|id| !kept.contains(id)).collect();
    if removed.is_empty() || known_uses.is_empty() {
        return Ok(());
    }
    let providers = volume_users::providers(after);
    // Addresses write no files, and other storage follows its own volume.
    let may_write = |id: &str| {
        let is_address = |agent: &str| agent.rsplit(':').next().is_some_and(|it| ADDRESS_AGENTS.contains(&it));
        agent_of(after, id).is_some_and(|agent| !is_address(agent) && !volume_users::is_mount_or_disk(agent))
            && providers.values().all(|provider| *provider != id)
    };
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

fn agent_of<'a>(configuration: &'a Configuration, id: &str) -> Option<&'a str> {
    match &tree::find(&configuration.services, id)?.kind {
        ServiceKind::Primitive(primitive) => Some(primitive.agent.as_str()),
        ServiceKind::Group(_) | ServiceKind::Clone(_) => None,
    }
}

/// The primitives that start after one of `needed`, or must run on its node.
fn dependents(configuration: &Configuration, needed: &[&str]) -> BTreeSet<String> {
    let compiled = domain::compile(configuration);
    let index = ResourceIndex::of(&compiled);
    let (orders, colocations) =
        (Dependencies::of_orders(&compiled, &index), Dependencies::of_colocations(&compiled, &index));
    let mut found = BTreeSet::new();
    for root in &compiled.services {
        let leaders = colocations.needed_by(&[root.id.as_str()]);
        let is_colocated = leaders.into_iter().flat_map(|it| index.primitives(it)).any(|it| needed.contains(&it));
        for id in index.primitives(&root.id) {
            if is_colocated || orders.needed_by(&[id]).iter().any(|it| needed.contains(it)) {
                found.insert(id.to_owned());
            }
        }
    }
    found
}

/// As a permanent attribute, `terminate` would get the node fenced again after each start.
fn refuse_terminate(before: &Configuration, after: &Configuration) -> Result<(), UnsafeChange> {
    let is_set = |node: &&Node| node.attributes.get("terminate").and_then(|value| bool::read(value)) == Some(true);
    let was_set = |name: &String| before.nodes.iter().filter(is_set).any(|node| node.name == *name);
    match after.nodes.iter().filter(is_set).map(|node| &node.name).find(|name| !was_set(name)) {
        Some(node) => Err(UnsafeChange::Terminate { node: node.clone() }),
        None => Ok(()),
    }
}

/// The stop of either cluster resource would take the volume from the other.
fn refuse_second_provider(before: &Configuration, after: &Configuration) -> Result<(), UnsafeChange> {
    let (known, volumes) = (effective::volumes(before), effective::volumes(after));
    for (service, resource) in volumes.iter().filter(|(service, resource)| known.get(*service) != Some(resource)) {
        if let Some((other, _)) = volumes.iter().find(|(other, same)| *other != service && *same == resource) {
            return Err(UnsafeChange::SecondProvider {
                service: service.clone(),
                resource: resource.clone(),
                other: other.clone(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{load, replace};
    use crate::scheduler::effective::tests::state;

    const MOUNT_COMMAND: &str = "resource create files mount volume=data directory=/srv";

    fn reviewed(before: &Configuration, mut change: ConfigurationChange) -> String {
        review(before, &mut change).map_or_else(|why| format!("refused: {why}"), |()| change.hints.join("\n"))
    }

    #[test]
    fn change_that_endangers_a_volume_or_a_node_is_refused() {
        let before = effective::written(&state(&format!("resource create data volume promotable\n{MOUNT_COMMAND}")));
        for (text, is_refused, expected) in [
            ("resource delete data", true, "run `shimai resource delete files` first"),
            ("resource delete data-clone", true, "in use by files"),
            ("resource update data resource=other", true, "in use by files"),
            ("resource delete data files", false, ""),
            ("resource delete data\nresource create store volume resource=data promotable", false, ""),
            ("resource create twin volume resource=data promotable", true, "data runs it already"),
            ("constraint order files then promote data", true, "must start after data-clone"),
            ("resource create x Dummy\nconstraint order set files x data-clone", true, "must start after"),
            ("resource create raw disk volume=data/1", false, "raw uses the volume data, so it follows data-clone"),
            ("resource update files volume=other", false, "which the cluster does not run"),
            ("node attribute a terminate=true", true, "shimai stonith fence a"),
            ("node attribute a terminate=false", false, ""),
        ] {
            let found = reviewed(&before, load(&before, text).unwrap());
            assert!(found.contains(expected) && found.starts_with("refused") == is_refused, "{text}: {found}");
        }
        assert!(reviewed(&before, replace(&before, MOUNT_COMMAND).unwrap()).contains("in use by files"));
    }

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
    fn stored_faults_do_not_block_other_changes() {
        let text = format!(
            "resource create data volume promotable\nresource create twin volume resource=data\n{MOUNT_COMMAND}\n\
             constraint order files then promote data\nnode attribute a terminate=true\nresource create raw disk volume=gone"
        );
        let before = effective::written(&state(&text));
        assert_eq!(reviewed(&before, load(&before, "node standby b").unwrap()), "");
    }
}
