//! Collects the summary of the cluster, and the activity and the explanation of one volume.
//!
//! These queries also work on a node that is in no cluster, and for the resources of `.res` files.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shimai_api::build;
use shimai_api::view::{ActivityView, CopyState, EventView, HostActivity, SummaryView, VolumeSummary, WhyView};
use shimai_cluster::catalog::last_good_backup;
use shimai_cluster::state::ClusterState;
use shimai_cluster::state::timeline::{EventKind, TimelineEvent, format_event};
use shimai_io::clock;
use shimai_io::task::boxed;
use shimai_model::Error;
use shimai_model::lookup::Object;
use shimai_watch::summary::ManagedVolumes;
use shimai_watch::view::NodeView;
use shimai_watch::{activity, summary};
use tokio::task::JoinSet;

use super::collector::{self, REPORT_CACHE_TIME};
use super::node::Node;
use super::{explain, health};
use crate::host::member_calls;

/// The number of incidents in a summary. An event that belongs to no other counts as one.
const INCIDENTS_MAX: usize = 50;
const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// Asks a host for the activity of the named volume.
#[derive(Serialize, Deserialize)]
pub(crate) struct ActivityCall(pub(crate) String);

impl member_calls::Call for ActivityCall {
    const TOPIC: &'static str = "volume-activity";
    type Reply = Option<HostActivity>;
}

pub(crate) async fn of_cluster(node: &Arc<Node>) -> SummaryView {
    let Some(manager) = node.try_manager() else { return summary::of(&health::report(node).await, None) };
    let warnings = health::warnings(node).await;
    let mut view = NodeView::clone(&*collector::report(node, REPORT_CACHE_TIME).await);
    let state = manager.consensus().latest();
    let managed = ManagedVolumes::of(&state);
    let mut deleted = Vec::from_iter(view.down.iter().filter(|name| !managed.contains(name)).cloned());
    if !deleted.is_empty() {
        // The collector caches the configured names, so it reports a volume as down just after its deletion.
        let configured = node.all().unwrap_or_default();
        deleted.retain(|name| !configured.contains(name));
        view.down.retain(|name| !deleted.contains(name));
    }
    // The cluster's warnings cover its own volumes, and are the same on all members.
    view.findings.retain(|it| !managed.contains(&it.subject) && !deleted.contains(&it.subject));
    let mut summary = summary::of(&view.with_warnings(warnings), Some(&managed));
    let ages = backup_ages(node);
    summary.volumes.iter_mut().for_each(|volume| volume.backup_age_seconds = ages.get(&volume.name).copied());
    summary.events = events(&state);
    summary
}

/// The events of the latest incidents. An incident is complete, so that its cause is shown however many consequences it has.
fn events(state: &ClusterState) -> Vec<EventView> {
    let incidents = state.incidents();
    let first_of = |event: &TimelineEvent| incidents.get(&event.number).copied().unwrap_or(event.number);
    let mut latest = BTreeSet::new();
    for event in state.timeline.after(0).rev() {
        if latest.len() < INCIDENTS_MAX {
            latest.insert(first_of(event));
        }
    }
    let view = |event: &TimelineEvent| {
        build!(EventView {
            number: event.number,
            cause: event.cause,
            at: event.at.0,
            message: format_event(&collector::without_values(event)),
            node: event.node.clone(),
            incident: incidents.get(&event.number).copied(),
            is_outcome: matches!(
                event.kind,
                EventKind::FailoverSucceeded | EventKind::FencingFailed | EventKind::ResyncFinished
            ),
        })
    };
    state.timeline.after(0).filter(|event| latest.contains(&first_of(event))).map(view).collect()
}

/// The seconds since the last good backup, by volume.
pub(crate) fn backup_ages(node: &Node) -> BTreeMap<String, u64> {
    let state = node.try_manager().map(|manager| manager.consensus().latest());
    let now = clock::time_of_day().as_secs();
    let volumes = state.iter().flat_map(|state| &state.catalog.volumes);
    volumes.filter_map(|(name, it)| Some((name.clone(), now.saturating_sub(last_good_backup(it)?.0)))).collect()
}

async fn find_volume(node: &Arc<Node>, name: &str) -> Result<VolumeSummary, Error> {
    let view = collector::report(node, REPORT_CACHE_TIME).await;
    let state = node.try_manager().map(|manager| manager.consensus().latest());
    summary::volume(&view, state.as_deref().map(ManagedVolumes::of).as_ref(), name)
        .ok_or_else(|| Object::Volume.unknown(name, &view.catalog_volumes))
}

pub(crate) async fn local_activity(node: &Arc<Node>, name: &str) -> Option<HostActivity> {
    activity::of(&*collector::report(node, REPORT_CACHE_TIME).await, name)
}

/// Asks all hosts of the volume at once.
pub(crate) async fn volume_activity(node: &Arc<Node>, name: &str) -> Result<ActivityView, Error> {
    let mut calls = JoinSet::new();
    for (host, state) in find_volume(node, name).await?.copies {
        let is_asked = host != node.name() && state != CopyState::Offline;
        let Some(manager) = node.try_manager().filter(|_| is_asked) else { continue };
        let name = name.to_owned();
        calls.spawn(boxed(async move {
            member_calls::ask(&manager, &host, &ActivityCall(name), CALL_TIMEOUT).await.ok().flatten()
        }));
    }
    let mut hosts = Vec::from_iter(local_activity(node, name).await);
    hosts.extend(calls.join_all().await.into_iter().flatten());
    hosts.sort_by(|one, other| one.node.cmp(&other.node));
    Ok(build!(ActivityView { hosts }))
}

/// The part of `why` that is the same on all members. The activity has what each host adds.
pub(crate) async fn why(node: &Arc<Node>, name: &str) -> Result<WhyView, Error> {
    find_volume(node, name).await?;
    Ok(explain::of_cluster(node, Some(name)).await.view())
}
