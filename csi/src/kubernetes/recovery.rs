//! The command `backups`, which prints the objects that give a cluster the backups in a target. It needs no API server.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use serde_json::{Value, json};
use shimai_api::backup_target::{StoredBackup, TargetTask};

use super::Error;
use super::objects::quantity;
use super::origin::Origin;
use super::snapshots::GROUP;
use crate::Daemon;
use crate::backup_handle::BackupHandle;
use crate::names::{DRIVER, fingerprint};
use crate::request::signed;

/// The daemon reads one object for each backup, and fails by itself if the bucket hangs.
const LIST_TIMEOUT: Duration = Duration::from_secs(3600);
/// How much of a claim's name leaves room for the rest of its VolumeSnapshot's name.
const CLAIM_CHARACTERS_MAX: usize = 220;

/// The arguments of [`print_backups`].
#[derive(Clone, Debug, clap::Args)]
pub struct BackupsOptions {
    /// Name of the backup target
    target: String,
    /// Print only the backups of this namespace
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// Print the earlier backups too
    #[arg(long)]
    all: bool,
    /// Also print each claim, with its newest backup as its source
    #[arg(long)]
    claims: bool,
    /// Run directory of shimaid
    #[arg(long, env = "SHIMAI_RUN_DIR", value_name = "DIR", default_value = "/run/shimai")]
    run_dir: PathBuf,
}

/// Prints a list of objects for `kubectl apply`.
///
/// # Errors
/// The target cannot be read or has no such backup. A damaged backup is an error after the others were printed.
pub async fn print_backups(options: &BackupsOptions) -> Result<(), Error> {
    let stored = Daemon::new(&options.run_dir, LIST_TIMEOUT).backups(&options.target, TargetTask::List).await?;
    let (items, unusable) = select(options, &stored);
    if items.is_empty() && unusable.is_empty() {
        return Err(Error::NoBackups(options.target.clone()));
    }
    writeln!(std::io::stdout(), "{:#}", json!({ "apiVersion": "v1", "kind": "List", "items": items }))
        .map_err(Error::Output)?;
    for StoredBackup { location, problem, .. } in &unusable {
        eprintln!("{location} cannot be restored: {}", problem.as_deref().unwrap_or_default());
    }
    if unusable.is_empty() { Ok(()) } else { Err(Error::UnusableBackups(unusable.len())) }
}

/// Returns the objects, and the wanted backups that are damaged. An older backup never takes the place of such a one.
fn select<'a>(options: &BackupsOptions, stored: &'a [StoredBackup]) -> (Vec<Value>, Vec<&'a StoredBackup>) {
    let mut by_claim = BTreeMap::<_, Vec<_>>::new();
    let mut items = Vec::new();
    let mut unusable = Vec::new();
    for backup in stored {
        // A backup without a readable header belongs to the claim of the latest readable one in its directory.
        let directory = |it: &'a StoredBackup| it.location.rsplit_once('/').map(|parts| parts.0);
        let neighbours = stored.iter().filter(|it| backup.problem.is_some() && directory(it) == directory(backup));
        match [backup].into_iter().chain(neighbours.rev()).find_map(origin_of) {
            Some(origin) if options.namespace.as_ref().is_some_and(|it| *it != origin.namespace) => {}
            Some(origin) => {
                by_claim.entry((origin.namespace.clone(), origin.claim.clone())).or_default().push((backup, origin))
            }
            None => unusable.extend(backup.problem.is_some().then_some(backup)),
        }
    }
    for mut backups in by_claim.into_values() {
        // Within a second, the order of the uploads decides.
        backups.sort_by_key(|(it, _)| it.at);
        for (age, (backup, origin)) in backups.into_iter().rev().enumerate().filter(|(age, _)| *age == 0 || options.all)
        {
            let handle = BackupHandle::new(&options.target, &backup.source.volume, &backup.source.snapshot);
            match handle.filter(|_| backup.problem.is_none()) {
                Some(handle) => items.extend(objects(&handle.to_string(), backup, &origin, options.claims && age == 0)),
                None => unusable.push(backup),
            }
        }
    }
    (items, unusable)
}

fn origin_of(backup: &StoredBackup) -> Option<Origin> {
    serde_json::from_value(json!(backup.labels)).ok().filter(|it: &Origin| !it.claim.is_empty())
}

/// The policy is `Retain`, because the cluster that took the backup may still need it.
fn objects(handle: &str, backup: &StoredBackup, origin: &Origin, with_claim: bool) -> Vec<Value> {
    let Origin { namespace, claim, .. } = origin;
    let id = fingerprint(handle);
    let version = format!("{GROUP}/v1");
    let time = Timestamp::from_second(signed(backup.at)).unwrap_or_default().strftime("%Y%m%d-%H%M%S");
    let start: String = claim.chars().take(CLAIM_CHARACTERS_MAX).collect();
    let name = format!("{}-{time}-{}", start.trim_end_matches('.'), &id[..6]);
    let content = format!("shimai-backup-{id}");
    let mut objects = vec![
        json!({
            "apiVersion": version, "kind": "VolumeSnapshotContent", "metadata": { "name": content },
            "spec": {
                "driver": DRIVER, "deletionPolicy": "Retain", "source": { "snapshotHandle": handle },
                "sourceVolumeMode": origin.volume_mode, "volumeSnapshotRef": { "namespace": namespace, "name": name },
            },
        }),
        json!({
            "apiVersion": version, "kind": "VolumeSnapshot", "metadata": { "namespace": namespace, "name": name },
            "spec": { "source": { "volumeSnapshotContentName": content } },
        }),
    ];
    objects.extend(with_claim.then(|| {
        json!({
            "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "namespace": namespace, "name": claim },
            "spec": {
                "storageClassName": origin.class, "volumeMode": origin.volume_mode,
                "accessModes": Vec::from_iter(origin.access_modes.split(',')),
                "resources": { "requests": { "storage": quantity(backup.size) } },
                "dataSource": { "apiGroup": GROUP, "kind": "VolumeSnapshot", "name": name },
            },
        })
    }));
    objects
}

#[cfg(test)]
mod tests {
    use super::super::tests::*;
    use super::*;

    fn backup(volume: &str, at: u64) -> StoredBackup {
        parse(json!({
            "source": { "volume": volume, "snapshot": format!("backup-{at}") }, "location": format!("s3://b/{volume}/{at}"),
            "at": at, "size": 1 << 20, "labels": Origin::of_claim(&claim()).labels(),
        }))
    }

    /// The handles, the number of claims, and the number of unusable backups.
    fn printed(stored: &[StoredBackup], all: bool) -> (String, usize, usize) {
        let options =
            BackupsOptions { target: "t".into(), namespace: None, all, claims: true, run_dir: PathBuf::new() };
        let (items, unusable) = select(&options, stored);
        let handles = Vec::from_iter(items.iter().filter_map(|it| it["spec"]["source"]["snapshotHandle"].as_str()));
        (handles.join(" "), items.iter().filter(|it| it["kind"] == "PersistentVolumeClaim").count(), unusable.len())
    }

    #[test]
    fn claim_gets_the_newest_backup_of_all_its_volumes() {
        let stored = [backup("a", 2), backup("b", 1)];
        assert_eq!(printed(&stored, false), ("backup:t/a/2".into(), 1, 0));
        assert_eq!(printed(&stored, true), ("backup:t/a/2 backup:t/b/1".into(), 1, 0));
    }

    #[test]
    fn claim_does_not_get_an_older_backup_in_place_of_a_damaged_one() {
        let stored =
            [backup("a", 1), parse(json!({ "location": "s3://b/a/2", "at": 2, "problem": "it is truncated" }))];
        assert_eq!(printed(&stored, false), (String::new(), 0, 1));
        assert_eq!(printed(&stored, true), ("backup:t/a/1".into(), 0, 1));
    }

    #[test]
    fn damaged_backup_belongs_to_the_latest_claim_of_its_volume() {
        let rebound = with(backup("a", 2), "/labels", json!({ "kubernetes/claim": "archive" }));
        let damaged = parse(json!({ "location": "s3://b/a/3", "at": 3, "problem": "it is truncated" }));
        let stored = [backup("a", 1), rebound, damaged, backup("b", 4)];
        assert_eq!(printed(&stored, false), ("backup:t/b/4".into(), 1, 1));
    }
}
