//! The copy set of a volume: its sites, the hosts that are leaving, and the minimum of each site.
//!
//! The grant record is the only place that stores these, because a forced grant changes them too. The catalog stores
//! the disks.

use std::collections::{BTreeMap, BTreeSet};

use super::{Edit, GrantChange, Volume, VolumeCopy, is_in_sync};
use crate::state::ClusterState;
use shimai_model::Error;
use shimai_model::copies::{CopyHost, CopySet};

/// The keys of [`Volume::options`] that set the minimum.
pub const QUORUM_OPTIONS: [&str; 2] = ["options.quorum", "options.quorum-minimum-redundancy"];

/// Whether a key of [`Volume::options`] applies only to a multi-copy volume.
#[must_use]
pub fn is_multi_copy_option(key: &str) -> bool {
    QUORUM_OPTIONS.contains(&key) || key == "options.on-no-quorum"
}

/// Whether a host is being removed, or its replacement is ready.
#[must_use]
pub fn is_leaving(state: &ClusterState, volume: &str, node: &str) -> bool {
    let records = state.grants.copies(volume).zip(state.grants.record(volume));
    records.is_some_and(|(copies, record)| copies.is_leaving(record, node))
}

/// Whether a copy of a multi-copy volume has finished its first resync.
#[must_use]
pub fn is_filled(state: &ClusterState, volume: &str, node: &str) -> bool {
    state.grants.copies(volume).is_some_and(|copies| copies.set.has_copy(node) && !copies.unsynced.contains(node))
}

/// The epoch of the last forced grant, or 0.
pub(super) fn last_forced_epoch(state: &ClusterState, volume: &str) -> u64 {
    state.grants.record(volume).and_then(|record| record.forced.last()).map_or(0, |forced| forced.epoch)
}

/// The epoch of the last forced grant that has discarded the copy on `node`, unless a resync has overwritten that copy since.
pub(super) fn discarding_force(state: &ClusterState, volume: &str, node: &str, copy: &VolumeCopy) -> Option<u64> {
    let forced = &state.grants.record(volume)?.forced;
    forced.iter().rfind(|it| it.epoch > copy.forced_epoch && it.lost.contains(node)).map(|it| it.epoch)
}

pub(super) fn new_host(node_id: u8, site: u8, is_diskless: bool) -> CopyHost {
    CopyHost { node_id, site, is_diskless, ..CopyHost::default() }
}

/// A set with all `copies` in one site.
pub(super) fn single_site(copies: &BTreeMap<String, VolumeCopy>) -> CopySet {
    CopySet {
        hosts: copies.iter().map(|(node, copy)| (node.clone(), new_host(copy.node_id, 0, false))).collect(),
        ..CopySet::default()
    }
}

/// The minimum that the volume's options ask of a site with so many copies and diskless hosts, as in DRBD 9. It can
/// exceed the number of copies. `None` without such an option.
pub(super) fn configured_minimum(volume: &Volume, copies: usize, diskless: usize) -> Option<usize> {
    let option = |key: &str, all: usize| match volume.options.get(key)?.as_str() {
        "majority" => Some(all / 2 + 1),
        "all" => Some(all),
        number => Some(number.parse().unwrap_or(0)),
    };
    let [quorum, redundancy] = QUORUM_OPTIONS;
    let by_quorum = option(quorum, copies + diskless).map(|hosts| hosts.saturating_sub(diskless));
    by_quorum.max(option(redundancy, copies)).map(|minimum| minimum.max(1))
}

/// Checks that some site can meet the volume's quorum options. `sites` has the copies and the diskless hosts of each.
///
/// # Errors
/// The options need more copies than any site has.
pub fn check_quorum_options(name: &str, volume: &Volume, sites: &[(usize, usize)]) -> Result<(), Error> {
    let excess =
        |&(copies, diskless): &(usize, usize)| configured_minimum(volume, copies, diskless).filter(|it| *it > copies);
    match sites.iter().map(excess).min().flatten() {
        Some(wanted) => Err(Error::usage(format!(
            "the quorum options need {wanted} synchronous copies for a write, and {name} has fewer; choose a lower number"
        ))),
        None => Ok(()),
    }
}

/// The numbers of copies and diskless hosts in each site.
#[must_use]
pub fn site_sizes(set: &CopySet) -> Vec<(usize, usize)> {
    let mut sites: BTreeMap<u8, (usize, usize)> = BTreeMap::new();
    for host in set.hosts.values() {
        let (copies, diskless) = sites.entry(host.site).or_default();
        *if host.is_diskless { diskless } else { copies } += 1;
    }
    sites.into_values().collect()
}

/// The site of a multi-copy volume's Primary, or else the one that should serve. They differ during `move-site`.
#[must_use]
pub fn serving_site(state: &ClusterState, volume: &str) -> Option<u8> {
    Some(state.grants.copies(volume)?.serving_site(state.grants.record(volume)?))
}

/// The minimum of a site with so many copies and diskless hosts. By default, it survives the loss of one copy.
pub(super) fn site_minimum(volume: &Volume, copies: usize, diskless: usize) -> usize {
    let default = if copies <= 2 { 1 } else { copies / 2 + 1 };
    configured_minimum(volume, copies, diskless).unwrap_or(default).min(copies)
}

/// Gives each site the minimum for those of its hosts that `counts` accepts.
///
/// In a site with a member of the in-sync set, the minimum rises no further than that set, so a change never stops
/// writes.
fn set_minimums(set: &mut CopySet, volume: &Volume, counts: impl Fn(&str) -> bool, in_sync: impl Fn(&str) -> bool) {
    let sites: BTreeSet<u8> = set.hosts.values().map(|host| host.site).collect();
    let minimum = |site: u8| {
        let hosts = || set.hosts.iter().filter(move |(_, host)| host.site == site);
        let count = |is_diskless| hosts().filter(|(node, it)| it.is_diskless == is_diskless && counts(node)).count();
        let wanted = site_minimum(volume, count(false), count(true));
        match hosts().filter(|(node, _)| in_sync(node)).count() {
            0 => wanted,
            reached => wanted.min(reached.max(set.minimum(site))),
        }
    };
    let minimums = sites.into_iter().map(|site| (site, u8::try_from(minimum(site)).unwrap_or(u8::MAX)));
    set.minimums = minimums.filter(|(_, minimum)| *minimum > 1).collect();
}

/// Whether a copy counts for the minimum although it may not be filled. An outage must not lower the minimum.
fn is_late(volume: &Volume, node: &str) -> bool {
    volume.copies.get(node).is_some_and(|copy| copy.backlog.is_late)
}

/// Returns `set` with the minimums for its filled copies that stay. A copy and its replacement count as one.
pub(super) fn with_current_minimums(state: &ClusterState, name: &str, volume: &Volume, set: &CopySet) -> CopySet {
    let leaves =
        |node: &str, host: &CopyHost| host.is_leaving || host.replaced_by.is_some() && is_leaving(state, name, node);
    let is_stand_in =
        |node: &str| set.hosts.iter().any(|(old, it)| it.replaced_by.as_deref() == Some(node) && !leaves(old, it));
    let counts = |node: &str| {
        set.hosts.get(node).is_some_and(|host| {
            !leaves(node, host)
                && !is_stand_in(node)
                && (host.is_diskless || is_filled(state, name, node) || is_late(volume, node))
        })
    };
    let mut updated = set.clone();
    set_minimums(&mut updated, volume, counts, |node| is_in_sync(state, name, node));
    updated
}

/// Starts the grant record again with `nodes`, whose disks are equal, as the in-sync set. Without `set`, the volume
/// follows the two-copy rules.
pub(super) fn seed(
    edit: &mut Edit<'_>,
    name: &str,
    volume: &Volume,
    (nodes, generation): (BTreeSet<String>, u64),
    set: Option<CopySet>,
) {
    let set = set.map(|mut set| {
        let counts =
            |node: &str| nodes.contains(node) || volume.diskless_hosts.contains_key(node) || is_late(volume, node);
        set_minimums(&mut set, volume, counts, |_| false);
        set
    });
    let is_held = super::holder(edit.state, name).is_some_and(|holder| nodes.contains(holder));
    if is_held && super::in_place_operation(edit.state, name).is_some() {
        return edit.change_grant(name, GrantChange::ChangeRules { nodes, generation, set });
    }
    edit.change_grant(name, GrantChange::Seed { nodes, generation });
    if let Some(set) = set {
        edit.change_grant(name, GrantChange::SetCopies { set });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minimum_is_a_majority_of_three_or_more_copies_unless_an_option_sets_it() {
        let minimum = |options: [&str; 2], copies, diskless| {
            let options = QUORUM_OPTIONS.into_iter().zip(options).filter(|(_, value)| !value.is_empty());
            let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
            site_minimum(&Volume { options, ..Volume::default() }, copies, diskless)
        };
        assert_eq!([1, 2, 3, 4, 5].map(|copies| minimum(["", ""], copies, 1)), [1, 1, 2, 3, 3]);
        for (options, copies, diskless, expected) in [
            (["off", ""], 3, 0, 1),
            (["all", ""], 3, 1, 3),
            (["majority", ""], 2, 0, 2),
            (["majority", ""], 2, 1, 1),
            (["3", ""], 1, 0, 1),
            (["1", "2"], 3, 0, 2),
            (["", "majority"], 4, 2, 3),
        ] {
            assert_eq!(minimum(options, copies, diskless), expected, "{options:?} with {copies} and {diskless}");
        }
    }

    #[test]
    fn quorum_option_must_fit_at_least_one_site() {
        let volume = Volume { options: [(QUORUM_OPTIONS[0].into(), "3".into())].into(), ..Volume::default() };
        let is_accepted = |sites: &[(usize, usize)]| check_quorum_options("data", &volume, sites).is_ok();
        assert!(is_accepted(&[(3, 0), (1, 0)]) && is_accepted(&[(2, 1)]) && is_accepted(&[]));
        assert!(!is_accepted(&[(2, 0), (1, 0)]));
    }
}
