//! The warnings about volumes that are not served because of a restore.

use super::{Code, Finding};
use crate::catalog::{Restore, RestoreStage, Volume, restore_snapshot};
use crate::state::ClusterState;

/// One warning for each volume whose restore has not finished.
#[must_use]
pub fn of_restores(state: &ClusterState) -> Vec<Finding> {
    state.catalog().volumes.iter().filter_map(|(name, volume)| of_volume(name, volume)).collect()
}

fn of_volume(name: &str, volume: &Volume) -> Option<Finding> {
    let Restore { stage, node, backup, is_new_volume, .. } = volume.restore.as_ref()?;
    let backup = if backup.is_empty() { "LOCATION" } else { backup };
    let fact = match stage {
        RestoreStage::Saving | RestoreStage::Writing => format!("it is being restored from {backup} on {node}"),
        RestoreStage::Undoing => format!("its restore was interrupted, and {node} is writing the previous data back"),
        RestoreStage::Incomplete => "its restore has not finished, so its data is incomplete".to_owned(),
    };
    let command = match restore_snapshot(volume) {
        _ if *stage != RestoreStage::Incomplete => format!("shimai volume show {name}"),
        Some(snapshot) => format!("shimai snapshot rollback {name} {snapshot}"),
        None if *is_new_volume => format!("shimai volume create {name} --from-backup {backup}"),
        None => format!("shimai restore {name} {backup}"),
    };
    Some(Code::Restore.finding(
        name,
        fact,
        "a volume is not served until it has all of a backup, or all of its previous data",
        command,
    ))
}
