//! A report in Prometheus' text format, version 0.0.4.
//!
//! What begins with `drbd_` has the name, labels and unit that drbd-reactor gives it, so that its dashboards and rules work. A state is one
//! series for each value, with the metric's name as label.

use std::collections::BTreeMap;
use std::fmt::{Display, Write};

use super::check::{Check, Scope, objection};
use super::{Report, ResourceReport};
use crate::cluster::overview::Overview;
use crate::control::status::PeerStatus;
use crate::control::status::events::Promotion;
use crate::model::state::{ConnectionState, DiskState, Role};
use crate::model::units::SECTOR_BYTES;

/// Every metric with its meaning. Those that end in `_total` are counters.
pub const FAMILIES: &[(&str, &str)] = &[
    ("drbd_resource_resources", "Resources that are up."),
    ("drbd_resource_role", "This node's role."),
    ("drbd_resource_suspended", "Whether I/O is held."),
    ("drbd_resource_maypromote", "Whether current data is in reach, and no Primary."),
    ("drbd_resource_promotionscore", "How good a Primary this node would be."),
    ("drbd_device_state", "What the data on this node's disk is worth."),
    ("drbd_device_quorum", "Whether a majority is heard; 1 without a cluster."),
    ("drbd_device_client", "Whether there is no disk on purpose."),
    ("drbd_device_unintentionaldiskless", "Whether a disk is missing."),
    ("drbd_device_size_bytes", "Size of the volume."),
    ("drbd_device_read_bytes_total", "Read from this node's disk."),
    ("drbd_device_written_bytes_total", "Written to this node's disk."),
    ("drbd_device_alwrites_total", "Records written to the activity log."),
    ("drbd_device_bmwrites_total", "Pages written to the bitmap."),
    ("drbd_device_upperpending", "Requests of clients that are not answered."),
    ("drbd_device_lowerpending", "Requests to the disk that are not answered."),
    ("drbd_connection_state", "State of the connection."),
    ("drbd_connection_congested", "Whether the link takes less than there is to send."),
    ("drbd_connection_apinflight_bytes", "Writes under way to the peer."),
    ("drbd_connection_rsinflight_bytes", "Resync under way."),
    ("drbd_peerdevice_outofsync_bytes", "What may differ between the two disks."),
    ("drbd_peerdevice_sent_bytes", "Sent to the peer."),
    ("drbd_peerdevice_received_bytes", "Received from the peer."),
    ("shimai_build_info", "Always 1; the labels name node and version."),
    ("shimai_resource_up", "Whether a resource that is configured here is up and answers."),
    ("shimai_resource_ready", "Whether it serves, or is a connected and current standby."),
    ("shimai_resource_copies", "Disks in reach with current data, of the volume with the fewest."),
    ("shimai_resource_split_brain", "Whether a split brain waits for a decision."),
    ("shimai_requests_total", "Requests of clients that were answered; flushes and trims count as writes."),
    ("shimai_request_errors_total", "Of these, with an error."),
    ("shimai_request_bytes_total", "Their data."),
    ("shimai_request_seconds_total", "The time that they have spent in the replica, those that still wait included."),
    ("shimai_resync_left_bytes", "What a resync or verify has still to do; absent while there is none."),
    ("shimai_resync_done_ratio", "How far it is, from 0 to 1."),
    ("shimai_resync_paused", "Whether it is held."),
    ("shimai_verify_last_timestamp_seconds", "When all blocks were last compared; 0 is never."),
    ("shimai_drill_last_timestamp_seconds", "When a whole drill that was run on this node last passed; 0 is never."),
    ("shimai_cluster_quorum", "Whether this node hears a majority."),
    ("shimai_cluster_survives_any_loss", "Whether the others would go on, whichever member were lost."),
    ("shimai_cluster_member_heard", "Whether a member is heard here."),
    ("shimai_service_instances", "Instances of a service that run."),
    ("shimai_service_failures", "Failures of a service that were not cleaned up, one for each node and operation."),
];

/// Samples by family, each of which has to stand together.
#[derive(Default)]
struct Samples(BTreeMap<&'static str, String>);

impl Samples {
    fn put(&mut self, name: &'static str, labels: &str, value: &dyn Display) {
        let _ = writeln!(self.0.entry(name).or_default(), "{name}{{{labels}}} {value}");
    }

    fn all(&mut self, labels: &str, rows: &[(&'static str, u64)]) {
        rows.iter().for_each(|(name, value)| self.put(name, labels, value));
    }

    fn state<'a>(&mut self, name: &'static str, labels: &str, states: impl Iterator<Item = &'a str>, now: &str) {
        states.for_each(|state| self.put(name, &format!("{labels},{}", label(name, state)), &u8::from(state == now)));
    }
}

fn label(name: &str, value: &str) -> String {
    format!("{name}=\"{}\"", value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n"))
}

/// What a scrape gets.
#[must_use]
pub fn render(report: &Report) -> String {
    let mut samples = Samples::default();
    samples.put("shimai_build_info", &[label("node", &report.node), label("version", &report.version)].join(","), &1);
    samples.put("drbd_resource_resources", "", &report.resources.len());
    for name in report.down.iter().chain(&report.silent) {
        samples.all(&label("name", name), &[("shimai_resource_up", 0), ("shimai_resource_ready", 0)]);
    }
    for resource in &report.resources {
        let labels = label("name", &resource.status.name);
        of_resource(&mut samples, &labels, report, resource);
        of_volumes(&mut samples, &labels, report, resource);
        resource.status.peers.iter().for_each(|peer| of_peer(&mut samples, &labels, peer));
    }
    report.cluster.iter().for_each(|cluster| of_cluster(&mut samples, report, cluster));
    let mut text = String::new();
    for (name, help) in FAMILIES {
        let Some(lines) = samples.0.remove(name) else { continue };
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let _ = write!(text, "# HELP {name} {help}\n# TYPE {name} {kind}\n{lines}");
    }
    assert!(samples.0.is_empty(), "every metric has its row");
    text
}

fn of_resource(samples: &mut Samples, labels: &str, report: &Report, resource: &ResourceReport) {
    let ResourceReport { status, vitals } = resource;
    let (promotion, scope) = (Promotion::of(status), Scope { resource: Some(&status.name), lag_bytes: None });
    samples.state("drbd_resource_role", labels, Role::ALL.iter().map(|it| it.name()), status.role.name());
    let rows = [
        ("drbd_resource_suspended", status.suspended.any().into()),
        ("drbd_resource_maypromote", promotion.may_promote.into()),
        ("drbd_resource_promotionscore", promotion.score as u64),
        ("shimai_resource_up", 1),
        ("shimai_resource_ready", objection(report, Check::Readiness, scope).is_none().into()),
        ("shimai_resource_copies", resource.copies() as u64),
        ("shimai_resource_split_brain", resource.is_split_brain().into()),
    ];
    samples.all(labels, &rows);
    for (direction, traffic) in [("read", vitals.reads), ("write", vitals.writes)] {
        let labels = format!("{labels},{}", label("direction", direction));
        samples.put("shimai_requests_total", &labels, &traffic.requests);
        samples.put("shimai_request_errors_total", &labels, &traffic.errors);
        samples.put("shimai_request_bytes_total", &labels, &traffic.bytes);
        samples.put("shimai_request_seconds_total", &labels, &(traffic.waited_us as f64 / 1e6));
    }
}

fn of_volumes(samples: &mut Samples, labels: &str, report: &Report, resource: &ResourceReport) {
    for volume in &resource.status.volumes {
        let labels = format!("{labels},volume=\"{}\",minor=\"{}\"", volume.number, volume.minor);
        let verified = report.proofs.verified_s.get(&format!("{}/{}", resource.status.name, volume.number));
        samples.state("drbd_device_state", &labels, DiskState::ALL.iter().map(|it| it.name()), volume.disk.name());
        let rows = [
            ("drbd_device_quorum", report.has_quorum().into()),
            ("drbd_device_client", volume.client.into()),
            ("drbd_device_unintentionaldiskless", (volume.disk == DiskState::Diskless && !volume.client).into()),
            ("drbd_device_size_bytes", volume.size_sectors * SECTOR_BYTES),
            ("drbd_device_read_bytes_total", volume.read_kib << 10),
            ("drbd_device_written_bytes_total", volume.written_kib << 10),
            ("drbd_device_alwrites_total", volume.al_writes),
            ("drbd_device_bmwrites_total", volume.bm_writes),
            ("drbd_device_upperpending", volume.upper_pending),
            ("drbd_device_lowerpending", volume.lower_pending),
            ("shimai_verify_last_timestamp_seconds", verified.copied().unwrap_or(0)),
        ];
        samples.all(&labels, &rows);
    }
}

fn of_peer(samples: &mut Samples, labels: &str, peer: &PeerStatus) {
    let labels = format!("{labels},{},peer_node_id=\"{}\"", label("conn_name", &peer.name), peer.node_id);
    let apart = ConnectionState::ALL.iter().filter(|it| **it < ConnectionState::WfConnection).map(|it| it.name());
    samples.state("drbd_connection_state", &labels, apart.chain(["Connecting", "Connected"]), peer.connection_name());
    samples.put("drbd_connection_congested", &labels, &u8::from(peer.congested));
    samples.put("drbd_connection_apinflight_bytes", &labels, &(peer.ap_in_flight * SECTOR_BYTES));
    samples.put("drbd_connection_rsinflight_bytes", &labels, &(peer.rs_in_flight * SECTOR_BYTES));
    for volume in &peer.volumes {
        let labels = format!("{labels},volume=\"{}\"", volume.number);
        samples.put("drbd_peerdevice_outofsync_bytes", &labels, &(volume.out_of_sync_kib << 10));
        samples.put("drbd_peerdevice_sent_bytes", &labels, &(volume.sent_kib << 10));
        samples.put("drbd_peerdevice_received_bytes", &labels, &(volume.received_kib << 10));
        let Some(sync) = volume.sync else { continue };
        samples.put("shimai_resync_left_bytes", &labels, &(sync.left_kib << 10));
        samples.put("shimai_resync_done_ratio", &labels, &(sync.done_percent / 100.0));
        samples.put("shimai_resync_paused", &labels, &u8::from(volume.resync_suspended.any()));
    }
}

fn of_cluster(samples: &mut Samples, report: &Report, cluster: &Overview) {
    let labels = label("cluster_name", &cluster.cluster);
    samples.put("shimai_cluster_quorum", &labels, &u8::from(cluster.has_quorum));
    samples.put("shimai_cluster_survives_any_loss", &labels, &u8::from(cluster.survives_any_loss));
    samples.put("shimai_drill_last_timestamp_seconds", &labels, &report.proofs.drilled_s.unwrap_or(0));
    for member in &cluster.members {
        let labels = format!("{labels},{}", label("member", &member.name));
        samples.put("shimai_cluster_member_heard", &labels, &u8::from(member.is_heard));
    }
    let mut services: BTreeMap<&str, [u64; 2]> = BTreeMap::new();
    cluster.services.iter().for_each(|it| services.entry(&it.service).or_default()[0] += it.nodes.len() as u64);
    cluster.failures.iter().for_each(|it| services.entry(&it.service).or_default()[1] += 1);
    for (service, [instances, failures]) in services {
        let labels = format!("{labels},{}", label("service", service));
        samples.all(&labels, &[("shimai_service_instances", instances), ("shimai_service_failures", failures)]);
    }
}
