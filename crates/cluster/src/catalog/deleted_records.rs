//! The grant records that deleted volumes leave behind.
//!
//! A delete empties its own record, and removes those of earlier deletes. So their number does not grow.

use std::collections::BTreeSet;

use super::{Edit, GrantChange};
use crate::scheduler::effective;
use crate::state::ClusterState;

/// The most records that one transaction removes. Release 0.2.0 may have left thousands.
const REMOVALS_MAX: usize = 64;

/// The names of the empty grant records that belong to no volume and to no cluster resource.
pub(crate) fn deleted_records(state: &ClusterState) -> BTreeSet<&str> {
    let empty = state.grants.records().filter(|(_, record)| record.holder.is_none() && record.counted.is_empty());
    let mut names: BTreeSet<&str> = empty.map(|(name, _)| name).collect();
    names.retain(|name| !state.catalog().volumes.contains_key(*name));
    if let Some(configuration) = state.configuration().filter(|_| !names.is_empty()) {
        effective::volumes(configuration).values().for_each(|resource| _ = names.remove(resource.as_str()));
    }
    names
}

pub(super) fn remove_deleted_records(edit: &mut Edit<'_>) {
    if edit.has_safety_level() {
        for name in deleted_records(edit.state).into_iter().take(REMOVALS_MAX) {
            edit.change_grant(name, GrantChange::Remove);
        }
    }
}
