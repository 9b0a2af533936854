//! The warnings about volumes whose restore has not finished.

use super::{Code, Finding};

use crate::catalog::{Restore, RestoreStage, Volume, is_online, restore_snapshot};
use crate::state::ClusterState;
use shimai_model::advice::{Advice, StorageAction};
use shimai_model::shell;

/// One warning for each volume whose restore has not finished.
#[must_use]
pub fn of_restores(state: &ClusterState) -> Vec<Finding> {
    state.catalog.volumes.iter().filter_map(|(name, volume)| of_volume(state, name, volume)).collect()
}

fn of_volume(state: &ClusterState, name: &str, volume: &Volume) -> Option<Finding> {
    let creation = volume.restore_intent.as_ref().filter(|intent| intent.is_new_volume);
    if let Some((intent, import)) = creation.and_then(|it| Some((it, it.import.as_ref()?))) {
        return of_import(name, volume, &intent.backup, &import.node);
    }
    let create_from = |backup: &str| Advice::command(&["volume", "create", name, "--from-backup", backup]);
    let repetition = creation.map(|it| {
        let command = create_from(&it.backup);
        // The backup may be in a directory that only the first node has.
        if is_online(state, &it.node) { command.on(&it.node) } else { command }
    });
    let Some(Restore { stage, node, backup, is_new_volume, .. }) = &volume.restore else {
        // A grow of the command is an operation, which has findings of its own.
        return Some(Code::Restore.finding(
            name,
            "it has the data of its backup, but the command that restores it has not finished",
            "a restored volume gets its mount and its size after its data",
            repetition.filter(|_| volume.operation.is_none())?,
        ));
    };
    let backup = if backup.is_empty() { "LOCATION" } else { backup };
    let fact = match stage {
        RestoreStage::Saving | RestoreStage::Writing => format!("it is being restored from {backup} on {node}"),
        RestoreStage::Undoing => format!("its restore was interrupted, and {node} is writing the previous data back"),
        RestoreStage::Incomplete => "its restore has not finished, so its data is incomplete".to_owned(),
    };
    let command = match restore_snapshot(volume) {
        _ if *stage != RestoreStage::Incomplete => Advice::command(&["volume", "show", name]),
        Some(snapshot) => StorageAction::Rollback { volume: name.into(), snapshot: snapshot.into() }.into(),
        None if *is_new_volume => match waiting_claim(name, volume, backup) {
            Some((namespace, claim)) => {
                shell::join(&["kubectl", "--namespace", namespace, "describe", "pvc", claim]).into()
            }
            None => repetition.unwrap_or_else(|| create_from(backup)),
        },
        None => Advice::command(&["restore", name, backup]),
    };
    Some(Code::Restore.finding(
        name,
        fact,
        "a volume is not served until it has all of a backup, or all of its previous data",
        command,
    ))
}

/// The warning about a `volume create --from` of the source at `path` on `node`.
fn of_import(name: &str, volume: &Volume, path: &str, node: &str) -> Option<Finding> {
    let repetition = Advice::command(&["volume", "create", name, "--from", path]).on(node);
    let path = shell::quote(path);
    let (fact, command) = match volume.restore.as_ref().map(|it| it.stage) {
        Some(RestoreStage::Incomplete) => ("its import has not finished, so its data is incomplete".into(), repetition),
        Some(_) => (format!("it is being imported from {path} on {node}"), Advice::command(&["volume", "show", name])),
        // A grow of the command is an operation, which has findings of its own.
        None if volume.operation.is_some() => return None,
        None => ("it has its data, but the command that imports it has not finished".into(), repetition),
    };
    let rule = "an imported volume is served, mounted and grown only after all its data is copied and verified";
    Some(Code::Restore.finding(name, fact, rule, command))
}

/// The namespace and the name of the claim for which the CSI driver repeats the restore. The claim's events have the cause.
///
/// A volume that an operator restores under its old name has these labels too, but its backup is in a directory of that name.
fn waiting_claim<'a>(name: &str, volume: &'a Volume, backup: &str) -> Option<(&'a String, &'a String)> {
    let claim = volume.labels.get("kubernetes/namespace").zip(volume.labels.get("kubernetes/claim"));
    claim.filter(|_| backup.split('/').all(|directory| directory != name))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{ImportIntent, RestoreIntent};

    #[test]
    fn advice_to_repeat_an_import_quotes_the_path_and_names_the_node_with_the_source() {
        let import = Some(ImportIntent::new("c".into(), false));
        let backup = "/my disk".into();
        let intent = RestoreIntent { is_new_volume: true, node: "a".into(), backup, import, ..Default::default() };
        let volume = Volume { restore_intent: Some(intent), restore: Some(Restore::default()), ..Volume::default() };
        let finding = of_volume(&ClusterState::default(), "data", &volume).unwrap();
        assert_eq!(finding.advice.to_string(), "shimai volume create data --from '/my disk'    (on c)");
    }

    #[test]
    fn advice_to_repeat_a_restore_names_no_offline_node() {
        let intent = RestoreIntent { is_new_volume: true, node: "a".into(), backup: "/b".into(), ..Default::default() };
        let volume = Volume { restore_intent: Some(intent), ..Volume::default() };
        let finding = of_volume(&ClusterState::default(), "data", &volume).unwrap();
        assert_eq!(finding.advice.to_string(), "shimai volume create data --from-backup /b");
    }

    #[test]
    fn advice_to_repeat_a_restore_quotes_the_location() {
        let backup = "/old backups; touch ran #".into();
        let intent = RestoreIntent { is_new_volume: true, node: "a".into(), backup, ..Default::default() };
        let volume = Volume { restore_intent: Some(intent), ..Volume::default() };
        let finding = of_volume(&ClusterState::default(), "data", &volume).unwrap();
        assert_eq!(finding.advice.to_string(), "shimai volume create data --from-backup '/old backups; touch ran #'");
    }

    #[test]
    fn only_a_restore_by_the_csi_driver_has_a_waiting_claim() {
        let labels = [("kubernetes/namespace", "app"), ("kubernetes/claim", "data")];
        let volume =
            Volume { labels: labels.map(|(key, value)| (key.into(), value.into())).into(), ..Volume::default() };
        assert!(waiting_claim("pvc-2", &volume, "s3://vault/pvc-1/000001").is_some());
        assert!(waiting_claim("pvc-1", &volume, "s3://vault/pvc-1/000001").is_none());
        assert!(waiting_claim("pvc-2", &Volume::default(), "s3://vault/pvc-1/000001").is_none());
    }
}
