//! Selects the pools, volumes, snapshots or schedules that a query asks for.

use std::collections::BTreeMap;

use shimai_api::view::{StorageView, VolumeView};
use shimai_api::{ApiError, ErrorKind, Reply, Request, Selection};
use shimai_cluster::catalog::CatalogError;

use super::storage_view::api_error;

/// Answers a query from a view of the whole catalog.
pub fn answer(view: &StorageView, request: &Request) -> Result<Reply, ApiError> {
    let reply = select(view, request);
    // A caller may act on the absence of an object, which a member without quorum cannot know.
    reply.map_err(|mut error| {
        if view.is_stale && error.kind == ErrorKind::NotFound {
            (error.kind, error.next) = (ErrorKind::NoQuorum, Some("quorum status".into()));
        }
        error
    })
}

fn select(view: &StorageView, request: &Request) -> Result<Reply, ApiError> {
    Ok(match request {
        Request::Pools(Selection { name, .. }) => {
            let missing = |pool: &str| not_found(format!("there is no pool {pool:?}"), "pool list");
            Reply::Pools(view.list(named(&view.pools, name, |it| &it.name, missing)?))
        }
        Request::Volumes(Selection { name, labels, .. }) => {
            let mut all = volumes(view, name)?;
            all.retain(|it| includes(&it.labels, labels));
            Reply::Volumes(view.list(all))
        }
        Request::Snapshots(Selection { name, volume, labels, .. }) => {
            let all: Vec<_> = volumes(view, volume)?.into_iter().flat_map(|it| it.snapshots).collect();
            let missing = |name: &str| api_error(CatalogError::no_snapshot(volume.as_deref().unwrap_or("*"), name));
            let mut all = named(&all, name, |it| &it.name, missing)?;
            all.retain(|it| includes(&it.labels, labels));
            Reply::Snapshots(view.list(all))
        }
        Request::Schedules(Selection { name, volume, .. }) => {
            let all: Vec<_> =
                volumes(view, volume)?.into_iter().flat_map(|it| it.schedules).map(|it| (it.label(), it)).collect();
            let volume = volume.as_deref().unwrap_or("*");
            let missing =
                |job: &str| not_found(format!("{volume} has no {} schedule", job.escape_debug()), "schedule list");
            let found = named(&all, name, |it| it.0.as_str(), missing)?;
            Reply::Schedules(view.list(found.into_iter().map(|it| it.1).collect()))
        }
        Request::Watch(_) => Reply::Storage(view.clone()),
        _ => return Err(ApiError::new(ErrorKind::Unsupported, "this version does not support the request")),
    })
}

fn volumes(view: &StorageView, name: &Option<String>) -> Result<Vec<VolumeView>, ApiError> {
    named(&view.volumes, name, |it| &it.name, |name| not_found(format!("there is no volume {name:?}"), "volume list"))
}

/// The items of that name, of which there must be one. Without a name, all items.
pub fn named<T: Clone>(
    items: &[T],
    name: &Option<String>,
    name_of: fn(&T) -> &str,
    missing: impl FnOnce(&str) -> ApiError,
) -> Result<Vec<T>, ApiError> {
    let Some(name) = name else { return Ok(items.to_vec()) };
    let found: Vec<T> = items.iter().filter(|it| name_of(it) == name).cloned().collect();
    if found.is_empty() { Err(missing(name)) } else { Ok(found) }
}

pub fn not_found(message: String, next: &str) -> ApiError {
    ApiError::new(ErrorKind::NotFound, message).next(next)
}

fn includes(labels: &BTreeMap<String, String>, wanted: &BTreeMap<String, String>) -> bool {
    wanted.iter().all(|(name, value)| labels.get(name) == Some(value))
}

#[cfg(test)]
mod tests {
    use shimai_api::build;

    use super::*;

    #[test]
    fn member_without_quorum_does_not_report_a_volume_as_absent() {
        let request = Request::Volumes(build!(Selection { name: Some("data".into()) }));
        for (is_stale, kind) in [(false, ErrorKind::NotFound), (true, ErrorKind::NoQuorum)] {
            assert_eq!(answer(&build!(StorageView { is_stale }), &request).unwrap_err().kind, kind);
        }
    }
}
