//! The promises that concern only the configuration. The review of every change (`catalog::promises`) includes them.
//!
//! Only what a change introduces is refused, so a stored configuration never keeps an operator from changing it.

mod group_orders;
mod kept_dependencies;
pub(crate) mod storage_users;

use std::collections::BTreeSet;
use std::fmt;

pub(crate) use self::kept_dependencies::keep_dependencies;
pub(crate) use self::storage_users::colocated_users;
use super::ConfigurationChange;
use crate::configuration::option_value::OptionValue;
use crate::configuration::{Configuration, Node, domain};
use crate::scheduler::effective;
use crate::scheduler::volume_users::{self, ImpliedConstraints};
use shimai_model::advice::Advice;

/// Why a change is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum UnsafeChange {
    #[error("cannot remove the volume {resource}: it is in use by {user}")]
    VolumeInUse { resource: String, user: String, users: Vec<String> },
    #[error(
        "cannot remove {storage} while {user} depends on it, because {user} would then run without the volume {resource}; delete {user} too, or first take it out of their group or remove the constraints that `shimai constraint ref {storage}` lists"
    )]
    StorageInUse { storage: String, user: String, resource: String },
    #[error(
        "{user} uses the volume {resource} and must start after {provider}, but order constraints start it first; see `shimai constraint list`"
    )]
    UserStartsFirst { user: String, resource: String, provider: String },
    #[error(
        "an order constraint would start {then} after {first}, but their group {group} would start it first; use only one of the two orders"
    )]
    AgainstGroupOrder { group: String, first: String, then: String, members: Vec<String> },
    #[error(
        "the attribute terminate would get {node} fenced after each start; to fence it once, run `shimai stonith fence {node}`"
    )]
    Terminate { node: String },
    #[error("{service} cannot run the volume {resource}: {other} runs it already")]
    SecondProvider { service: String, resource: String, other: String },
}

impl UnsafeChange {
    /// What to run first, or in place of the change.
    pub(crate) fn advice(&self) -> Option<Advice> {
        let command = |first: &[&str], rest: &[String]| {
            Advice::cluster(&Vec::from_iter(first.iter().copied().chain(rest.iter().map(String::as_str))))
        };
        match self {
            Self::VolumeInUse { users, .. } => Some(command(&["resource", "delete"], users)),
            Self::StorageInUse { storage, .. } => Some(Advice::command(&["constraint", "ref", storage])),
            Self::AgainstGroupOrder { group, members, .. } => Some(
                command(&["resource", "group", "add", group], members)
                    .note("gives the group the order of the constraint"),
            ),
            Self::UserStartsFirst { .. } | Self::Terminate { .. } | Self::SecondProvider { .. } => None,
        }
    }
}

/// A service that can now run without the storage that it has depended on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Separation {
    pub(crate) fact: String,
    /// What restores the dependency.
    pub(crate) repair: Advice,
}

impl fmt::Display for Separation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { fact, repair } = self;
        write!(f, "{fact}; if it needs the volume, run `{repair}`")
    }
}

/// Refuses a change that would take a volume from its users or get a node fenced, and adds hints about the constraints
/// that the change implies.
///
/// # Errors
/// The text says what is wrong and what to do.
pub fn review(before: &Configuration, change: &mut ConfigurationChange) -> Result<(), String> {
    let notes = judge(before, &change.configuration).map_err(|error| match error.advice() {
        Some(advice) => format!("{error}; next: {advice}"),
        None => error.to_string(),
    })?;
    change.hints.extend(notes.separations.iter().map(Separation::to_string).chain(notes.hints));
    Ok(())
}

/// What an operator should know about a configuration that is not refused.
#[derive(Debug, Default)]
pub(crate) struct Notes {
    pub(crate) separations: Vec<Separation>,
    pub(crate) hints: Vec<String>,
}

/// Finds what would be refused in a stored configuration if all of it were new.
pub(crate) fn judge_as_new(configuration: &Configuration) -> Result<Notes, UnsafeChange> {
    judge(&Configuration::default(), configuration)
}

pub(crate) fn judge(before: &Configuration, after: &Configuration) -> Result<Notes, UnsafeChange> {
    refuse_terminate(before, after)?;
    refuse_second_provider(before, after)?;
    group_orders::refuse_contradiction(before, after)?;
    let uses = volume_users::uses(after);
    let known_uses = volume_users::uses(before);
    storage_users::refuse_removed_storage((before, &known_uses), (after, &uses))?;
    if uses.is_empty() {
        return Ok(Notes::default());
    }
    let providers = volume_users::providers(after);
    let known_providers = volume_users::providers(before);
    let mut hints = Vec::new();
    for it in uses.iter().filter(|it| !providers.contains_key(&it.resource)) {
        let user = &it.user;
        let resource = &it.resource;
        if !known_uses.contains(it) {
            hints.push(format!(
                "{user} needs the volume {resource}, which the cluster does not run: `shimai resource create {resource} volume promotable`"
            ));
        } else if known_providers.contains_key(resource) {
            let users = uses.iter().filter(|other| other.resource == *resource).map(|other| other.user.as_str());
            let users = BTreeSet::from_iter(users).into_iter().map(str::to_owned).collect();
            return Err(UnsafeChange::VolumeInUse { resource: resource.clone(), user: user.clone(), users });
        }
    }
    let known = volume_users::implied(&domain::compile(before));
    for ImpliedConstraints { cause, provider, is_contradicted, colocation, .. } in
        volume_users::implied(&domain::compile(after))
    {
        let user = &cause.user;
        let resource = &cause.resource;
        let earlier = known.iter().find(|it| it.cause == cause);
        if is_contradicted && !earlier.is_some_and(|it| it.is_contradicted) {
            return Err(UnsafeChange::UserStartsFirst { user: user.clone(), resource: resource.clone(), provider });
        }
        if colocation.is_some() && earlier.is_none() {
            hints.push(format!("{user} uses the volume {resource}, so it follows {provider} and starts after it"));
        }
    }
    Ok(Notes { separations: storage_users::separations(before, (after, &uses)), hints })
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
    let known = effective::volumes(before);
    let volumes = effective::volumes(after);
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

    pub(super) const MOUNT_COMMAND: &str = "resource create files mount volume=data directory=/srv";

    pub(super) fn reviewed(before: &Configuration, mut change: ConfigurationChange) -> String {
        review(before, &mut change).map_or_else(|why| format!("refused: {why}"), |()| change.hints.join("\n"))
    }

    #[test]
    fn change_that_endangers_a_volume_or_a_node_is_refused() {
        let before = effective::written(&state(&format!("resource create data volume promotable\n{MOUNT_COMMAND}")));
        for (text, is_refused, expected) in [
            ("resource delete data", true, "next: shimai resource delete files"),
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
    fn stored_faults_do_not_block_other_changes() {
        let text = format!(
            "resource create data volume promotable\nresource create twin volume resource=data\n{MOUNT_COMMAND}\n\
             constraint order files then promote data\nnode attribute a terminate=true\nresource create raw disk volume=gone"
        );
        let before = effective::written(&state(&text));
        assert_eq!(reviewed(&before, load(&before, "node standby b").unwrap()), "");
    }
}
