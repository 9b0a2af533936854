//! Lists the backups of a volume for a caller of the API. Each node may have a directory of its own, so all are asked.

use std::cmp::Reverse;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shimai_api::action::StartRestore;
use shimai_api::view::{BackupListView, ListedBackup};
use shimai_api::{BackupQuery, ErrorKind, Id, build};
use shimai_backup::Job;
use shimai_backup::listing::{Entry, ON_DEMAND};
use shimai_backup::named::Task;
use shimai_cluster::catalog;
use shimai_cluster::state::ClusterState;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::lookup::Object;
use tokio::time::timeout;

use super::{Question, ask_each, locations, nodes};
use crate::host::member_calls::AskError;
use crate::host::membership;
use crate::host::reply_sink::ReplySink;
use crate::storage::backups;
use crate::storage::node::Node;

/// The listings that run on a node at once. Each is a process, and any viewer can ask for one.
pub(super) const RUNNING_MAX: usize = 2;
/// How long a listing waits for its turn, and how long it may then make no progress.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);
const STALL_SECONDS: u64 = 15;
/// Shorter than the limit of a query over HTTP.
const CALL_TIMEOUT: Duration = Duration::from_secs(50);
/// The newest backups that a node reports. A schedule with the largest `--keep` has up to this number.
const ENTRIES_MAX: usize = 2000;

/// Answers the request for the backups of a volume, which may have been deleted.
pub(crate) async fn answer(node: &Node, query: BackupQuery) -> Result<BackupListView, Error> {
    let manager = membership::manager(node).await?;
    let state = manager.consensus().latest();
    let name = &query.volume;
    catalog::check_name("volume", name)?;
    let known = match &query.location {
        Some(location) => Some(locations::for_reading(&state.catalog, name, location)?),
        None => locations::of_volume(&state.catalog, name).into_iter().next(),
    };
    Ok(match known {
        Some(known) => list(&manager, &state, name, &known.location).await,
        None => BackupListView::default(),
    })
}

/// The backup of a restore, if its node lists it now.
pub(crate) async fn find(
    manager: &Arc<Manager>,
    state: &ClusterState,
    request: &StartRestore,
) -> Result<ListedBackup, Error> {
    let StartRestore { volume, node, .. } = request;
    catalog::check_name("volume", volume)?;
    let location = locations::for_reading(&state.catalog, volume, &request.location)?.location;
    let asked = nodes(state).find(|it| *it == node).ok_or_else(|| Object::Node.unknown(node, nodes(state)))?;
    let BackupListView { items, problems, .. } = list_on(manager, state, vec![asked], volume, &location).await;
    if let Some(problem) = problems.into_iter().next() {
        return Err(Error::of(ErrorKind::Unavailable, problem));
    }
    let backup = items.into_iter().find(|it| it.path == request.backup).ok_or_else(|| {
        let message = format!("{node} finds no such backup of {volume} at {location}; list the backups again");
        Error::of(ErrorKind::NotFound, message)
    })?;
    backup.problem.clone().map_or(Ok(backup), |problem| Err(Error::new(problem)))
}

/// Whether it is known that a schedule with `--keep` would find no earlier backups of the volume at the location.
pub(crate) async fn has_no_scheduled(
    manager: &Arc<Manager>,
    state: &ClusterState,
    volume: &str,
    location: &str,
) -> Result<bool, Error> {
    catalog::check_name("volume", volume)?;
    let found = list(manager, state, volume, location).await;
    let is_on_demand =
        |it: &ListedBackup| Path::new(&it.path).ancestors().nth(2).is_some_and(|it| it.ends_with(ON_DEMAND));
    Ok(found.problems.is_empty() && found.items.len() < ENTRIES_MAX && found.items.iter().all(is_on_demand))
}

async fn list(manager: &Arc<Manager>, state: &ClusterState, volume: &str, location: &str) -> BackupListView {
    let mut all = Vec::from_iter(nodes(state));
    if location.starts_with('/') {
        return list_on(manager, state, all, volume, location).await;
    }
    // A bucket is the same for all nodes. Those with a copy are the most likely to have its credentials.
    let record = state.catalog.volumes.get(volume);
    all.sort_by_key(|node| !record.is_some_and(|it| it.copies.contains_key(*node)));
    let mut problems = Vec::new();
    for node in all {
        let found = list_on(manager, state, vec![node], volume, location).await;
        if found.problems.is_empty() {
            return found;
        }
        problems.extend(found.problems);
    }
    build!(BackupListView { problems })
}

async fn list_on(
    manager: &Arc<Manager>,
    state: &ClusterState,
    nodes: Vec<&String>,
    volume: &str,
    location: &str,
) -> BackupListView {
    let (online, offline): (Vec<_>, Vec<_>) = nodes.into_iter().partition(|node| catalog::is_online(state, node));
    let question = Question::List { volume: volume.into(), location: location.into() };
    let replies = ask_each(manager, online, &question, CALL_TIMEOUT).await;
    let mut view = merge(replies, state.catalog.volumes.get(volume).map(|it| Id(it.id)));
    view.problems.extend(offline.iter().map(|node| format!("{node} is offline, so its backups are not listed")));
    view
}

/// Joins the lists of the nodes. Two backups with the same path are the same only if they have the same time and volume.
fn merge(replies: Vec<(String, Result<Vec<Entry>, AskError>)>, volume_id: Option<Id>) -> BackupListView {
    let own_id = volume_id.map(|id| id.to_string());
    let mut view = BackupListView::default();
    for (node, reply) in replies {
        let entries = reply.unwrap_or_else(|why| {
            view.problems.push(format!("{node} cannot list the backups: {why}"));
            Vec::new()
        });
        for Entry { location: path, at, is_full, is_encrypted, size, stored, problem, volume_id, .. } in entries {
            let is_own = volume_id.is_some() && volume_id == own_id;
            match view.items.iter_mut().find(|it| it.path == path && it.at == at && it.is_own == is_own) {
                Some(known) => known.nodes.push(node.clone()),
                None => {
                    let nodes = vec![node.clone()];
                    view.items.push(build!(ListedBackup {
                        path,
                        nodes,
                        at,
                        is_full,
                        is_encrypted,
                        is_own,
                        size,
                        stored,
                        problem
                    }));
                }
            }
        }
    }
    view.items.sort_by_cached_key(|it| Reverse((it.at, it.path.clone())));
    view
}

/// This node's reply to [`Question::List`]. It includes the volume's backups under its former names.
pub(super) async fn list_here(node: &Node, volume: String, location: String) -> Result<Vec<Entry>, Error> {
    let _place = timeout(QUEUE_TIMEOUT, node.backup_jobs.listings.acquire())
        .await
        .map_err(|_| Error::of(ErrorKind::Busy, "other listings of backups have not finished; try again later"))?;
    let mut entries = list_directory(node, &volume, &location).await?;
    let state = membership::manager(node).await?.consensus().latest();
    if let Some(record) = state.catalog.volumes.get(&volume) {
        let own_id = Some(Id(record.id).to_string());
        for former in &record.former_names {
            let found = list_directory(node, former, &location).await?;
            entries.extend(found.into_iter().filter(|it| it.volume_id == own_id));
        }
    }
    entries.sort_by_key(|entry| Reverse(entry.at));
    entries.truncate(ENTRIES_MAX);
    entries.iter_mut().for_each(|entry| entry.description = None);
    Ok(entries)
}

async fn list_directory(node: &Node, name: &str, location: &str) -> Result<Vec<Entry>, Error> {
    let job = Job {
        resource: name.into(),
        directory: location.into(),
        task: Some(Task::ListResource),
        stall_seconds: Some(STALL_SECONDS),
        ..Job::default()
    };
    let finished = backups::take(node, &job, &ReplySink::discarding()).await;
    Ok(finished.map_err(|error| Error::new(error.to_string()))?.found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_backup_is_listed_once_and_equal_paths_on_two_disks_twice() {
        let entry = |path: &str, at, id| Entry {
            location: path.into(),
            at: Some(at),
            volume_id: Some(Id(id).to_string()),
            ..Entry::default()
        };
        let replies = vec![
            ("a".to_owned(), Ok(vec![entry("/b/1", 10, 6), entry("/b/2", 20, 7)])),
            ("b".to_owned(), Ok(vec![entry("/b/1", 10, 6), entry("/b/2", 30, 7)])),
            ("c".to_owned(), Err(AskError::Unsupported { node: "c".into() })),
        ];
        let view = merge(replies, Some(Id(7)));
        let rows =
            Vec::from_iter(view.items.iter().map(|it| format!("{} {} {}", it.path, it.nodes.concat(), it.is_own)));
        assert_eq!(rows, ["/b/2 b true", "/b/2 a true", "/b/1 ab false"]);
        assert!(matches!(&view.problems[..], [only] if only.starts_with("c cannot list")));
    }
}
