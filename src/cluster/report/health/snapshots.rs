//! The warnings about snapshots that are lost, have a missing part, are on only one node, or are on none of their volume's copies.

use super::{Code, Finding};
use crate::catalog::{Snapshot, Volume};
use crate::state::ClusterState;
use shimai_model::advice::{Advice, StorageAction};

pub(super) fn warnings(state: &ClusterState) -> impl Iterator<Item = Finding> {
    state.catalog.volumes.iter().flat_map(move |(volume, record)| {
        record.snapshots.iter().filter_map(move |(name, snapshot)| of_snapshot(state, volume, record, name, snapshot))
    })
}

fn of_snapshot(
    state: &ClusterState,
    volume: &str,
    record: &Volume,
    name: &str,
    snapshot: &Snapshot,
) -> Option<Finding> {
    let nodes = snapshot.missing.keys().map(String::as_str).collect::<Vec<_>>().join(", ");
    if snapshot.is_lost() {
        return Some(
            Code::Snapshot.finding(
                volume,
                format!("the snapshot {name} is lost: its disk is missing on {nodes}"),
                "the snapshot can be used again if its disk returns",
                Advice::from(StorageAction::DeleteSnapshot { volume: volume.into(), snapshot: name.into() })
                    .condition("if the disk is gone for good"),
            ),
        );
    }
    let fact = if nodes.is_empty() {
        let node = snapshot.parts.keys().next()?;
        if !snapshot.parts.keys().any(|it| record.copies.contains_key(it)) {
            format!("the snapshot {name} is only on {node}, which no longer has a copy of the volume")
        } else if snapshot.awaits_second_part(state, volume, name) {
            format!("the snapshot {name} would not survive the loss of {node}")
        } else {
            return None;
        }
    } else {
        format!("the disk of the snapshot {name} is missing on {nodes}")
    };
    let rule = "a copy that is in sync gets the snapshot from an online node that has it";
    Some(Code::Snapshot.finding(volume, fact, rule, format!("shimai why {volume}")))
}
