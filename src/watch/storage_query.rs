//! Selects the pools, volumes, snapshots or schedules that a query asks for.

use std::collections::BTreeMap;

use shimai_api::view::{StorageView, VolumeView};
use shimai_api::{ErrorKind, Reply, Request, Selection};
use shimai_model::Error;
use shimai_model::lookup::Object;

/// Answers a query from a view of the whole catalog.
pub fn answer(view: &StorageView, request: &Request) -> Result<Reply, Error> {
    let reply = select(view, request);
    // A caller may act on the absence of an object, which a member without quorum cannot know.
    reply.map_err(|error| match view.is_stale && error.kind == ErrorKind::NotFound {
        true => error.with_kind(ErrorKind::NoQuorum).next("quorum status"),
        false => error,
    })
}

fn select(view: &StorageView, request: &Request) -> Result<Reply, Error> {
    Ok(match request {
        Request::Pools(Selection { name, .. }) => {
            Reply::Pools(view.list(named(Object::Pool, &view.pools, name, |it| &it.name)?))
        }
        Request::Volumes(Selection { name, labels, .. }) => {
            let mut all = volumes(view, name)?;
            all.retain(|it| includes(&it.labels, labels));
            Reply::Volumes(view.list(all))
        }
        Request::Snapshots(Selection { name, volume, labels, .. }) => {
            let all: Vec<_> = volumes(view, volume)?.into_iter().flat_map(|it| it.snapshots).collect();
            let mut all = named(Object::Snapshot(volume.as_deref().unwrap_or("*")), &all, name, |it| &it.name)?;
            all.retain(|it| includes(&it.labels, labels));
            Reply::Snapshots(view.list(all))
        }
        Request::Schedules(Selection { name, volume, .. }) => {
            let all = volumes(view, volume)?.into_iter().flat_map(|it| it.schedules);
            let found = Vec::from_iter(all.filter(|it| name.as_ref().is_none_or(|job| it.label() == *job)));
            if let Some(job) = name.as_ref().filter(|_| found.is_empty()) {
                let volume = volume.as_deref().unwrap_or("*");
                let message = format!("{volume} has no {} schedule", job.escape_debug());
                return Err(Error::of(ErrorKind::NotFound, message).next("schedule list"));
            }
            Reply::Schedules(view.list(found))
        }
        Request::Watch(_) => Reply::Storage(view.clone()),
        _ => return Err(Error::of(ErrorKind::Unsupported, "this version does not support the request")),
    })
}

fn volumes(view: &StorageView, name: &Option<String>) -> Result<Vec<VolumeView>, Error> {
    named(Object::Volume, &view.volumes, name, |it| &it.name)
}

/// The items of that name, of which there must be one. Without a name, all items.
pub fn named<T: Clone>(
    object: Object<'_>,
    items: &[T],
    name: &Option<String>,
    name_of: fn(&T) -> &str,
) -> Result<Vec<T>, Error> {
    let Some(name) = name else { return Ok(items.to_vec()) };
    let found: Vec<T> = items.iter().filter(|it| name_of(it) == name).cloned().collect();
    if found.is_empty() { Err(object.unknown(name, items.iter().map(name_of))) } else { Ok(found) }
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
