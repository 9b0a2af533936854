//! Extracts the traffic and the replication of one resource from a node's report.

use serde::Serialize;
use shimai_api::build;
use shimai_api::view::{HealthProblem, HostActivity, LinkView, ProblemId, SyncProgress, TrafficView};
use shimai_control::status::{PeerVolumeStatus, SyncStatus, Traffic};
use shimai_model::finding::Finding;

use super::view::NodeView;

/// `None` if the resource is not up, or does not respond.
pub fn of(view: &NodeView, name: &str) -> Option<HostActivity> {
    let status = view.resource(name)?;
    let links = status.peers.iter().flat_map(|peer| peer.volumes.iter().map(move |volume| link(&peer.name, volume)));
    Some(build!(HostActivity {
        node: view.node.clone(),
        at_ms: view.at_ms,
        reads: traffic(status.reads),
        writes: traffic(status.writes),
        links: links.collect(),
        out_of_sync_map: status.volumes.iter().flat_map(|volume| volume.map.iter().copied()).collect(),
        problems: view.findings.iter().filter(|it| it.subject == name).cloned().map(problem).collect(),
    }))
}

/// Converts a finding for the API.
pub fn problem(Finding { code, severity, subject, fact, rule, advice, follows, .. }: Finding) -> HealthProblem {
    let follows = follows.map(|cause| build!(ProblemId { code: name_of(cause.code), subject: cause.subject }));
    let command = advice.to_string();
    build!(HealthProblem { code: name_of(code), severity: name_of(severity), follows, subject, fact, rule, command })
}

fn name_of(variant: impl Serialize) -> String {
    serde_json::json!(variant).as_str().unwrap_or_default().to_owned()
}

fn traffic(Traffic { requests, bytes, waited_us, .. }: Traffic) -> TrafficView {
    build!(TrafficView { requests, bytes, waited_micros: waited_us })
}

fn link(peer: &str, volume: &PeerVolumeStatus) -> LinkView {
    build!(LinkView {
        peer: peer.to_owned(),
        state: volume.replication.to_string(),
        out_of_sync: volume.out_of_sync_kib << 10,
        is_paused: volume.resync_suspended.user,
        progress: volume.sync.as_ref().map(progress),
    })
}

fn progress(sync: &SyncStatus) -> SyncProgress {
    build!(SyncProgress {
        total: sync.total_kib << 10,
        left: sync.left_kib << 10,
        bytes_per_second: sync.rate_kib_per_s << 10,
        seconds_left: sync.seconds_left,
    })
}
