//! Keeps a service with the `mount` or `disk` that it has depended on, when a change removes the constraint or the group that
//! said so.
//!
//! The need is recorded as constraints of its own. Members of every release obey those, and `config save` keeps them. They are
//! removed with `--force`, or when other constraints say the same again.

use std::collections::BTreeSet;

use shimai_model::warning;

use super::group_orders::GroupOrders;
use super::storage_users::{Link, LinkKind, links, lost_links, storage_of};
use crate::commands::{ConfigurationChange, check};
use crate::configuration::score::Score;
use crate::configuration::{Colocation, Configuration, OrderConstraint, ServiceKind, tree};
use crate::scheduler::volume_users;

const PREFIX: &str = "needs-";

fn constraint_id(Link { user, storage, kind }: &Link) -> String {
    match kind {
        LinkKind::Colocation => format!("{PREFIX}{user}-with-{storage}"),
        LinkKind::Order => format!("{PREFIX}{user}-after-{storage}"),
    }
}

/// Adds the constraints for the dependencies that `change` ends, unless it is forced. A dependency that contradicts the new
/// configuration is left to the review.
pub(crate) fn keep_dependencies(before: &Configuration, change: &mut ConfigurationChange, is_forced: bool) {
    remove_redundant(&mut change.configuration);
    let after = &change.configuration;
    let uses = volume_users::uses(after);
    let mut lost = lost_links(before, after, &uses);
    let groups = GroupOrders::of(after);
    lost.retain(|link| groups.starting_before(&link.user, &link.storage).is_none());
    if is_forced || lost.is_empty() || super::judge(before, after).is_err() {
        return;
    }
    let mut kept = after.clone();
    lost.retain(|link| add_constraint(&mut kept, link));
    if check(&kept).is_err() {
        return;
    }
    change.configuration = kept;
    for (user, storage) in lost.iter().map(|link| (&link.user, &link.storage)).collect::<BTreeSet<_>>() {
        let own = lost.iter().filter(|link| link.user == *user && link.storage == *storage);
        let ids = Vec::from_iter(own.map(constraint_id)).join(" ");
        change.hints.push(warning!(NoEffect, "WARNING: {user} keeps its dependency on {storage}, because it would otherwise write to the node's own disk; if it does not need the volume, run `shimai constraint remove {ids} --force`"
        ));
    }
}

/// Returns false if the link needs no constraint, because both resources are in one group.
fn add_constraint(configuration: &mut Configuration, link: &Link) -> bool {
    let root = |id: &str| tree::root(&configuration.services, id);
    // Constraints name a clone, and not its instances.
    let [user, storage] = [&link.user, &link.storage]
        .map(|id| root(id).filter(|it| matches!(it.kind, ServiceKind::Clone(_))).map_or(id, |it| &it.id).clone());
    let is_in_one_group = root(&user).map(|it| &it.id) == root(&storage).map(|it| &it.id);
    let id = constraint_id(link);
    match link.kind {
        LinkKind::Colocation if is_in_one_group => return false,
        LinkKind::Colocation => configuration.colocations.push(Colocation::new(id, user, storage, Score::ALWAYS)),
        LinkKind::Order => configuration.orders.push(OrderConstraint::new(id, storage, user)),
    }
    true
}

/// Removes the constraints of this module that the operator's own constraints and groups make unnecessary.
fn remove_redundant(configuration: &mut Configuration) {
    if !tree::constraints(configuration).any(|id| id.starts_with(PREFIX)) {
        return;
    }
    let uses = volume_users::uses(configuration);
    let storage = storage_of(configuration, &uses);
    let own: BTreeSet<String> = links(configuration, &storage).iter().map(constraint_id).collect();
    let mut rest = configuration.clone();
    remove_constraints(&mut rest, &own);
    remove_constraints(configuration, &links(&rest, &storage).iter().map(constraint_id).collect());
}

fn remove_constraints(configuration: &mut Configuration, ids: &BTreeSet<String>) {
    configuration.colocations.retain(|it| !ids.contains(&it.id));
    configuration.orders.retain(|it| !ids.contains(&it.id));
}

#[cfg(test)]
mod tests {
    use super::super::tests::MOUNT_COMMAND;
    use super::*;
    use crate::commands::load;
    use crate::scheduler::effective::{self, tests::state};

    fn changed(before: &Configuration, text: &str, is_forced: bool) -> Configuration {
        let mut change = load(before, text).unwrap();
        keep_dependencies(before, &mut change, is_forced);
        change.configuration
    }

    fn kept(configuration: &Configuration) -> String {
        let ids = tree::constraints(configuration).filter(|id| id.starts_with(PREFIX));
        Vec::from_iter(ids.map(String::as_str)).join(" ")
    }

    fn with_services(services: &str) -> Configuration {
        let commands = format!("resource create data volume promotable\n{MOUNT_COMMAND}\n{services}");
        effective::written(&state(&commands))
    }

    #[test]
    fn service_keeps_its_mount_when_its_constraint_or_group_is_removed() {
        const WITH: &str = "resource create db Dummy --with files";
        const GROUP: &str = "resource create db Dummy\nresource group add g files db";
        for (services, text, expected) in [
            (WITH, "constraint remove colocation-db-files-INFINITY", "needs-db-with-files"),
            (WITH, "constraint remove order-files-db-mandatory", "needs-db-after-files"),
            (WITH, "resource delete db", ""),
            (GROUP, "resource ungroup g", "needs-db-with-files needs-db-after-files"),
            (GROUP, "resource group add g db --before files", ""),
        ] {
            let before = with_services(services);
            assert_eq!(kept(&changed(&before, text, false)), expected, "{text}");
            assert_eq!(kept(&changed(&before, text, true)), "", "{text}");
        }
    }

    #[test]
    fn kept_dependency_ends_only_by_force_or_with_an_equal_constraint() {
        let before = with_services("resource create db Dummy --with files");
        let separated = changed(&before, "constraint remove order-files-db-mandatory", false);
        for (text, is_forced, expected) in [
            ("node standby b", false, "needs-db-after-files"),
            ("node standby b", true, "needs-db-after-files"),
            ("constraint remove needs-db-after-files", false, "needs-db-after-files"),
            ("constraint remove needs-db-after-files", true, ""),
            ("constraint order files then db", false, ""),
        ] {
            assert_eq!(kept(&changed(&separated, text, is_forced)), expected, "{text}");
        }
    }
}
