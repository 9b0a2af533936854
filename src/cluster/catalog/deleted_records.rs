//! The grant records that deleted volumes leave behind.
//!
//! A delete removes the record, unless a cluster resource still has its name. The leader removes such a record later, and also those
//! that a stored catalog below level 5 has.

use std::collections::BTreeSet;

use super::{Edit, GrantChange};
use crate::scheduler::effective;
use crate::state::ClusterState;

/// The most records that one transaction removes. A stored catalog can have thousands.
const REMOVALS_MAX: usize = 64;

/// The names of the empty grant records that belong to no volume and to no cluster resource.
pub(crate) fn deleted_records(state: &ClusterState) -> BTreeSet<&str> {
    let empty = state.grants.records().filter(|(_, record)| record.holder.is_none() && record.counted.is_empty());
    let mut names: BTreeSet<&str> = empty.map(|(name, _)| name).collect();
    names.retain(|name| !state.catalog.volumes.contains_key(*name));
    if let Some(configuration) = state.configuration().filter(|_| !names.is_empty()) {
        effective::volumes(configuration).values().for_each(|resource| _ = names.remove(resource.as_str()));
    }
    names
}

/// Empties the record of a volume that the edit deletes, and removes it unless a cluster resource still has its name.
pub(super) fn delete_record(edit: &mut Edit<'_>, name: &str) {
    // The record's last epoch must be the one that ends the tenures.
    edit.change_grant(name, GrantChange::Clear);
    if effective::volumes(&edit.configuration()).values().all(|it| it.as_str() != name) {
        edit.change_grant(name, GrantChange::Remove);
    }
}

pub(super) fn has_removable_records(state: &ClusterState) -> bool {
    !deleted_records(state).is_empty()
}

pub(super) fn remove_deleted_records(edit: &mut Edit<'_>) {
    for name in deleted_records(edit.state).into_iter().take(REMOVALS_MAX) {
        edit.change_grant(name, GrantChange::Remove);
    }
}
