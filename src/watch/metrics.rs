//! Renders a report in the Prometheus text format 0.0.4, and as an OpenTelemetry `ExportMetricsServiceRequest` in JSON
//! (OTLP 1).
//!
//! The `drbd_` metrics have drbd-reactor's names, labels and units, so that its dashboards and rules work. A state has
//! one series per possible value, with the metric's name as the label name.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::time::Duration;

use serde_json::{Value, json};
use shimai_api::view::{PoolSpace, StorageView, VolumeView};
use shimai_cluster::report::isolation::UNKNOWN;
use shimai_cluster::report::overview::Overview;
use shimai_control::copies::CopyStatus;
use shimai_control::status::events::Promotion;
use shimai_control::status::{PeerStatus, ResourceStatus};
use shimai_model::state::{ConnectionState, DiskState, Role};
use shimai_model::units::SECTOR_BYTES;

use super::check::is_ready;
use super::view::NodeView;

/// The name and help text of every metric. Names that end in `_total` are counters.
pub const FAMILIES: &[(&str, &str)] = &[
    ("drbd_resource_resources", "Number of resources that are up."),
    ("drbd_resource_role", "This node's role."),
    ("drbd_resource_suspended", "Whether I/O is suspended."),
    ("drbd_resource_maypromote", "Whether up-to-date data is reachable and no node is Primary."),
    ("drbd_resource_promotionscore", "This node's promotion score; higher is better."),
    ("drbd_device_state", "State of the local disk."),
    ("drbd_device_quorum", "Whether this node has quorum; 1 without a cluster."),
    ("drbd_device_client", "Whether the volume is intentionally diskless."),
    ("drbd_device_unintentionaldiskless", "Whether the configured disk is not attached."),
    ("drbd_device_size_bytes", "Size of the volume."),
    ("drbd_device_read_bytes_total", "Bytes read from the local disk."),
    ("drbd_device_written_bytes_total", "Bytes written to the local disk."),
    ("drbd_device_alwrites_total", "Records written to the activity log."),
    ("drbd_device_bmwrites_total", "Pages written to the bitmap."),
    ("drbd_device_upperpending", "Client requests in flight."),
    ("drbd_device_lowerpending", "Disk requests in flight."),
    ("drbd_connection_state", "State of the connection."),
    ("drbd_connection_congested", "Whether the replication link is congested."),
    ("drbd_connection_apinflight_bytes", "Bytes of client writes in flight to the peer."),
    ("drbd_connection_rsinflight_bytes", "Bytes of resync data in flight."),
    ("drbd_peerdevice_outofsync_bytes", "Bytes marked as out of sync with the peer."),
    ("drbd_peerdevice_sent_bytes", "Bytes sent to the peer."),
    ("drbd_peerdevice_received_bytes", "Bytes received from the peer."),
    ("shimai_build_info", "Always 1; the labels give the node name and version."),
    ("shimai_warnings", "Number of warnings and consequences behind `shimai top`; 0 if healthy."),
    ("shimai_resource_up", "Whether a configured resource is up and responding."),
    ("shimai_resource_ready", "Whether the resource is serving, or is a connected and up-to-date Secondary."),
    ("shimai_resource_copies", "Reachable up-to-date copies of the resource's least redundant volume."),
    ("shimai_resource_split_brain", "Whether a split brain is unresolved."),
    (
        "shimai_copies_listed",
        "Copies of a resource that has more than two hosts or a quorum; absent for others, like the next six.",
    ),
    ("shimai_copies_in_sync", "Copies in the in-sync set."),
    ("shimai_copies_minimum", "Copies that a write needs."),
    ("shimai_copies_quorum", "Whether the minimum of copies is in sync and reachable."),
    ("shimai_copy_marked_bytes", "Bytes that this node has marked for a resync of a copy."),
    (
        "shimai_copy_lag_seconds",
        "Age of the oldest write that an asynchronous copy lacks; absent if this node does not know it.",
    ),
    (
        "shimai_copy_outvoted_bytes",
        "Bytes of a copy that a verify found to differ from the majority, or to have no majority.",
    ),
    ("shimai_requests_total", "Completed client requests; flushes and trims count as writes."),
    ("shimai_request_errors_total", "Client requests that failed."),
    ("shimai_request_bytes_total", "Bytes in completed client requests."),
    ("shimai_request_seconds_total", "Time spent on client requests, including those still in flight."),
    ("shimai_resync_left_bytes", "Bytes left in the running resync or verify; absent if none is running."),
    ("shimai_resync_done_ratio", "Progress of the resync or verify, from 0 to 1."),
    ("shimai_resync_paused", "Whether the resync is paused."),
    (
        "shimai_blocks_healed_total",
        "Damaged blocks that were rewritten from another copy; absent without checksums, like the next six.",
    ),
    ("shimai_blocks_corrected_total", "Unverified blocks that got the data of another copy."),
    ("shimai_checksums_lost_total", "Blocks whose stored checksums were found damaged."),
    ("shimai_blocks_bad", "Damaged blocks that no copy could heal."),
    (
        "shimai_blocks_unverified_total",
        "Blocks that were served although no checksum and no other copy confirmed them.",
    ),
    ("shimai_scrub_last_timestamp_seconds", "Time of the last complete scrub; 0 if there was none."),
    ("shimai_scrub_done_ratio", "Progress of the scrub, from 0 to 1; absent if none is running."),
    (
        "shimai_snapshot_blocks_healed_total",
        "Damaged blocks of a snapshot that were healed; absent while it has had none, like the next.",
    ),
    ("shimai_snapshot_blocks_bad", "Damaged blocks of a snapshot that no node could heal."),
    ("shimai_verify_differences_bytes", "Bytes that a verify found to differ and that are not repaired."),
    ("shimai_verify_last_timestamp_seconds", "Time of the last complete verify; 0 if there was none."),
    (
        "shimai_drill_last_timestamp_seconds",
        "Time when a complete drill run from this node last passed; 0 if none has.",
    ),
    ("shimai_cluster_quorum", "Whether this node has quorum."),
    ("shimai_cluster_survives_any_loss", "Whether the cluster would continue after the loss of any one member."),
    ("shimai_cluster_member_heard", "Whether this node receives heartbeats from a member."),
    ("shimai_cluster_member_silent_seconds", "Time since the last heartbeat from an unreachable member."),
    ("shimai_service_instances", "Running instances of a service; absent without quorum."),
    ("shimai_service_failures", "Failures of a service since the last cleanup, one for each node and operation."),
    ("shimai_pool_up", "Whether this node can measure a pool."),
    ("shimai_pool_disks", "Copies and snapshots that this node has in a pool."),
    ("shimai_pool_thin", "Whether a pool is an LVM thin pool."),
    ("shimai_pool_size_bytes", "Capacity of a pool on this node."),
    ("shimai_pool_free_bytes", "Bytes that new disks can take in a pool on this node."),
    ("shimai_pool_used_ratio", "Used share of a pool, from 0 to 1; for a thin pool, the larger of data and metadata."),
    ("shimai_pool_disks_bytes", "Bytes that this node's copies and snapshots take in a pool."),
    ("shimai_pool_reserved_bytes", "Bytes of a pool that preallocated volumes can still take."),
    ("shimai_pool_other_bytes", "Bytes of a pool that other files or logical volumes take."),
    ("shimai_volume_used_bytes", "Bytes that this node's copy of a volume takes in its pool."),
    ("shimai_snapshot_used_bytes", "Bytes that a snapshot takes in its pool on this node."),
    ("shimai_file_system_used_bytes", "Bytes in use in a volume's file system, on the node that has mounted it."),
    ("shimai_file_system_available_bytes", "Bytes that a user other than root can still write to that file system."),
    ("shimai_file_system_used_inodes", "Inodes in use in that file system."),
    ("shimai_file_system_available_inodes", "Inodes that new files can take in that file system."),
    ("shimai_volume_snapshots", "Complete snapshots of a volume; absent without quorum, like the schedule metrics."),
    ("shimai_schedule_interval_seconds", "Interval of a schedule."),
    ("shimai_schedule_created_timestamp_seconds", "Time when a schedule was created."),
    (
        "shimai_schedule_last_success_timestamp_seconds",
        "Time of a schedule's last successful run; 0 if there was none.",
    ),
    ("shimai_schedule_failed", "Whether a schedule's last run failed."),
    ("shimai_certificate_expiry_timestamp_seconds", "Time when the first certificate in a loaded file expires."),
];

/// The end of the validity of a certificate file that the daemon has loaded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateExpiry {
    /// The interface that uses the certificate: `nbd`, `link` or `http`.
    pub interface: &'static str,
    pub file: String,
    /// The time in seconds since 1970.
    pub at: u64,
}

/// OTLP's `AGGREGATION_TEMPORALITY_CUMULATIVE`.
const CUMULATIVE: u8 = 2;

/// A sample's labels, as pairs of name and value.
type Labels<'a> = &'a [(&'a str, &'a str)];

/// A sink that passes each sample's name, labels and value to a callback.
struct Samples<'a>(&'a mut dyn FnMut(&'static str, Labels<'_>, f64));

impl Samples<'_> {
    fn put(&mut self, name: &'static str, labels: Labels<'_>, value: impl Into<u64>) {
        self.fraction(name, labels, value.into() as f64);
    }

    fn fraction(&mut self, name: &'static str, labels: Labels<'_>, value: f64) {
        self.0(name, labels, value);
    }

    fn all(&mut self, labels: Labels<'_>, rows: &[(&'static str, u64)]) {
        rows.iter().for_each(|(name, value)| self.put(name, labels, *value));
    }

    fn state<'a>(&mut self, name: &'static str, labels: Labels<'_>, states: impl Iterator<Item = &'a str>, now: &str) {
        states.for_each(|state| self.put(name, &[labels, &[(name, state)]].concat(), state == now));
    }
}

/// Returns the name, help text and encoded samples of each metric that has samples.
fn families<T>(view: &NodeView, encode: impl Fn(Labels<'_>, f64) -> T) -> Vec<(&'static str, &'static str, Vec<T>)> {
    let mut found: BTreeMap<&str, Vec<T>> = BTreeMap::new();
    add_node_samples(
        &mut Samples(&mut |name, labels, value| found.entry(name).or_default().push(encode(labels, value))),
        view,
    );
    let families = FAMILIES.iter().filter_map(|&(name, help)| Some((name, help, found.remove(name)?))).collect();
    assert!(found.is_empty(), "every metric must be documented");
    families
}

fn is_counter(name: &str) -> bool {
    name.ends_with("_total")
}

/// Renders a report in the Prometheus text format.
#[must_use]
pub fn render(view: &NodeView) -> String {
    let label = |(name, value): &(&str, &str)| match value.contains(['\\', '"', '\n']) {
        true => [name, "=\"", &value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n"), "\""].concat(),
        false => [name, "=\"", value, "\""].concat(),
    };
    let line =
        |labels: Labels<'_>, value| format!("{{{}}} {value}\n", Vec::from_iter(labels.iter().map(label)).join(","));
    let mut text = String::new();
    for (name, help, lines) in families(view, line) {
        let kind = if is_counter(name) { "counter" } else { "gauge" };
        let _ = writeln!(text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        text.extend(lines.iter().flat_map(|line| [name, line]));
    }
    text
}

/// Renders a report as an OTLP JSON export request. `now` is the time since 1970. Counters have no start time, because
/// each restarts whenever its resource comes up.
#[must_use]
pub fn export(view: &NodeView, now: Duration) -> String {
    let attributes = |labels: Labels<'_>| -> Value {
        labels.iter().map(|(key, value)| json!({ "key": key, "value": { "stringValue": value } })).collect()
    };
    let now = now.as_nanos().to_string();
    let point =
        |labels: Labels<'_>, value| json!({ "attributes": attributes(labels), "timeUnixNano": now, "asDouble": value });
    let metrics = families(view, point).into_iter().map(|(name, help, points)| {
        let (kind, data) = match is_counter(name) {
            true => ("sum", json!({ "dataPoints": points, "aggregationTemporality": CUMULATIVE, "isMonotonic": true })),
            false => ("gauge", json!({ "dataPoints": points })),
        };
        json!({ "name": name, "description": help, kind: data })
    });
    let scope = json!({ "scope": { "name": "shimai" }, "metrics": metrics.collect::<Value>() });
    let own = [("service.name", "shimai"), ("service.instance.id", &view.node), ("service.version", &view.version)];
    json!({ "resourceMetrics": [{ "resource": { "attributes": attributes(&own) }, "scopeMetrics": [scope] }] })
        .to_string()
}

fn add_node_samples(samples: &mut Samples<'_>, view: &NodeView) {
    samples.put("shimai_build_info", &[("node", &view.node), ("version", &view.version)], true);
    samples.put("shimai_warnings", &[], view.findings.len() as u64);
    samples.put("drbd_resource_resources", &[], view.resources.len() as u64);
    for name in view.down.iter().chain(&view.silent) {
        samples.all(&[("name", name)], &[("shimai_resource_up", 0), ("shimai_resource_ready", 0)]);
    }
    for status in &view.resources {
        let labels = [("name", status.name.as_str())];
        add_resource_samples(samples, &labels, view, status);
        add_volume_samples(samples, &labels, view, status);
        status.peers.iter().for_each(|peer| add_peer_samples(samples, &labels, status, peer));
        status.copies.iter().for_each(|copies| add_copy_samples(samples, &status.name, copies));
    }
    view.cluster.iter().for_each(|cluster| add_cluster_samples(samples, view, cluster));
    add_storage_samples(samples, &view.storage);
    add_checksum_samples(samples, view);
    for CertificateExpiry { interface, file, at } in &view.certificates {
        samples.put(
            "shimai_certificate_expiry_timestamp_seconds",
            &[("interface", *interface), ("file", file.as_str())],
            *at,
        );
    }
}

fn add_checksum_samples(samples: &mut Samples<'_>, view: &NodeView) {
    for (name, status) in view.resources.iter().flat_map(|all| all.checksums().map(move |it| (&all.name, it))) {
        let number = status.volume.to_string();
        let labels = [("name", name.as_str()), ("volume", &number)];
        let rows = [
            ("shimai_blocks_healed_total", status.healed_blocks),
            ("shimai_blocks_corrected_total", status.corrected_blocks),
            ("shimai_checksums_lost_total", status.lost_checksums),
            ("shimai_blocks_bad", status.bad_blocks),
            ("shimai_blocks_unverified_total", status.unverified_blocks),
            ("shimai_scrub_last_timestamp_seconds", status.scrubbed_at_s.unwrap_or(0)),
        ];
        samples.all(&labels, &rows);
        if let Some(percent) = status.scrub_percent {
            samples.fraction("shimai_scrub_done_ratio", &labels, f64::from(percent) / 100.0);
        }
    }
    for damage in &view.damaged_snapshots {
        let labels = [("name", damage.volume.as_str()), ("snapshot", &damage.snapshot)];
        samples.put("shimai_snapshot_blocks_healed_total", &labels, damage.healed_blocks);
        samples.put("shimai_snapshot_blocks_bad", &labels, damage.bad_blocks);
    }
}

fn add_copy_samples(samples: &mut Samples<'_>, name: &str, status: &CopyStatus) {
    let rows = [
        ("shimai_copies_listed", status.disks().count() as u64),
        ("shimai_copies_in_sync", status.in_sync_count() as u64),
        ("shimai_copies_minimum", status.minimum as u64),
        ("shimai_copies_quorum", (!status.lacks_quorum).into()),
    ];
    samples.all(&[("name", name)], &rows);
    for copy in status.disks() {
        let labels = [("name", name), ("copy", copy.node.as_str())];
        let verifies = status.verify.iter().filter(|verify| verify.compared.contains(&copy.node));
        let outvoted_kib: u64 =
            verifies.map(|it| it.outvoted_kib.get(&copy.node).copied().unwrap_or(0) + it.undecided_kib).sum();
        samples.put("shimai_copy_marked_bytes", &labels, copy.marked_kib << 10);
        samples.put("shimai_copy_outvoted_bytes", &labels, outvoted_kib << 10);
        if let Some(lag_ms) = copy.lag_ms.filter(|_| copy.is_asynchronous) {
            samples.fraction("shimai_copy_lag_seconds", &labels, lag_ms as f64 / 1e3);
        }
    }
}

fn add_storage_samples(samples: &mut Samples<'_>, storage: &StorageView) {
    for pool in &storage.pools {
        let labels = [("pool", pool.name.as_str())];
        samples
            .all(&labels, &[("shimai_pool_up", pool.usage.is_some().into()), ("shimai_pool_disks", pool.disks as u64)]);
        let Some(usage) = &pool.usage else { continue };
        samples.put("shimai_pool_thin", &labels, usage.is_thin);
        samples.all(&labels, &[("shimai_pool_size_bytes", usage.total), ("shimai_pool_free_bytes", usage.free)]);
        samples.fraction("shimai_pool_used_ratio", &labels, f64::from(usage.used_percent) / 100.0);
        let Some(PoolSpace { disks, reserved, other, .. }) = pool.space else { continue };
        let rows = [
            ("shimai_pool_disks_bytes", disks),
            ("shimai_pool_reserved_bytes", reserved),
            ("shimai_pool_other_bytes", other),
        ];
        samples.all(&labels, &rows);
    }
    storage.volumes.iter().for_each(|volume| add_space_samples(samples, volume));
    for volume in storage.volumes.iter().filter(|_| !storage.is_stale) {
        let name = ("name", volume.name.as_str());
        samples.put(
            "shimai_volume_snapshots",
            &[name],
            volume.snapshots.iter().filter(|it| it.is_ready).count() as u64,
        );
        for schedule in &volume.schedules {
            let rows = [
                ("shimai_schedule_interval_seconds", schedule.every_seconds),
                ("shimai_schedule_created_timestamp_seconds", schedule.created),
                ("shimai_schedule_last_success_timestamp_seconds", schedule.last_success.unwrap_or(0)),
                ("shimai_schedule_failed", schedule.last_error.is_some().into()),
            ];
            // Prometheus reserves the label `job`.
            samples.all(&[name, ("schedule", schedule.label().as_str())], &rows);
        }
    }
}

fn add_space_samples(samples: &mut Samples<'_>, volume: &VolumeView) {
    let name = ("name", volume.name.as_str());
    volume.used.into_iter().for_each(|used| samples.put("shimai_volume_used_bytes", &[name], used));
    for (snapshot, used) in volume.snapshots.iter().filter_map(|it| Some((it.name.as_str(), it.used?))) {
        samples.put("shimai_snapshot_used_bytes", &[name, ("snapshot", snapshot)], used);
    }
    let Some(file_system) = &volume.file_system else { return };
    let rows = [
        ("shimai_file_system_used_bytes", file_system.used),
        ("shimai_file_system_available_bytes", file_system.available),
        ("shimai_file_system_used_inodes", file_system.used_inodes),
        ("shimai_file_system_available_inodes", file_system.available_inodes),
    ];
    samples.all(&[name], &rows);
}

fn add_resource_samples(samples: &mut Samples<'_>, labels: Labels<'_>, view: &NodeView, status: &ResourceStatus) {
    let promotion = Promotion::of(status);
    samples.state("drbd_resource_role", labels, Role::ALL.iter().map(|it| it.name()), status.role.name());
    let rows = [
        ("drbd_resource_suspended", status.suspended.any().into()),
        ("drbd_resource_maypromote", promotion.may_promote.into()),
        ("drbd_resource_promotionscore", promotion.score as u64),
        ("shimai_resource_up", 1),
        ("shimai_resource_ready", is_ready(view, status).into()),
        ("shimai_resource_copies", status.up_to_date_disks() as u64),
        ("shimai_resource_split_brain", status.is_split_brain().into()),
    ];
    samples.all(labels, &rows);
    for (direction, traffic) in [("read", status.reads), ("write", status.writes)] {
        let labels = [labels, &[("direction", direction)]].concat();
        samples.put("shimai_requests_total", &labels, traffic.requests);
        samples.put("shimai_request_errors_total", &labels, traffic.errors);
        samples.put("shimai_request_bytes_total", &labels, traffic.bytes);
        samples.fraction("shimai_request_seconds_total", &labels, traffic.waited_us as f64 / 1e6);
    }
}

fn add_volume_samples(samples: &mut Samples<'_>, labels: Labels<'_>, view: &NodeView, status: &ResourceStatus) {
    for volume in &status.volumes {
        let number = volume.number.to_string();
        let minor = volume.minor.to_string();
        let labels = [labels, &[("volume", &number), ("minor", &minor)]].concat();
        let verified = view.last_checks.verified_s.get(&format!("{}/{}", status.name, volume.number));
        samples.state("drbd_device_state", &labels, DiskState::ALL.iter().map(|it| it.name()), volume.disk.name());
        let rows = [
            ("drbd_device_quorum", view.has_quorum().into()),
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

fn add_peer_samples(samples: &mut Samples<'_>, labels: Labels<'_>, status: &ResourceStatus, peer: &PeerStatus) {
    let id = peer.node_id.to_string();
    let labels = [labels, &[("conn_name", &peer.name), ("peer_node_id", &id)]].concat();
    let disconnected =
        ConnectionState::ALL.iter().filter(|it| **it < ConnectionState::WfConnection).map(|it| it.name());
    samples.state(
        "drbd_connection_state",
        &labels,
        disconnected.chain(["Connecting", "Connected"]),
        peer.connection_name(),
    );
    samples.put("drbd_connection_congested", &labels, peer.congested);
    samples.put("drbd_connection_apinflight_bytes", &labels, peer.ap_in_flight * SECTOR_BYTES);
    samples.put("drbd_connection_rsinflight_bytes", &labels, peer.rs_in_flight * SECTOR_BYTES);
    for volume in &peer.volumes {
        let number = volume.number.to_string();
        let labels = [&labels[..], &[("volume", &number)]].concat();
        samples.put("drbd_peerdevice_outofsync_bytes", &labels, volume.out_of_sync_kib << 10);
        samples.put("drbd_peerdevice_sent_bytes", &labels, volume.sent_kib << 10);
        samples.put("drbd_peerdevice_received_bytes", &labels, volume.received_kib << 10);
        samples.put("shimai_verify_differences_bytes", &labels, status.differing_kib(volume) << 10);
        let Some(sync) = volume.sync else { continue };
        samples.put("shimai_resync_left_bytes", &labels, sync.left_kib << 10);
        samples.fraction("shimai_resync_done_ratio", &labels, sync.done_percent / 100.0);
        samples.put("shimai_resync_paused", &labels, volume.resync_suspended.any());
    }
}

fn add_cluster_samples(samples: &mut Samples<'_>, view: &NodeView, cluster: &Overview) {
    let labels = [("cluster_name", cluster.cluster.as_str())];
    samples.put("shimai_cluster_quorum", &labels, cluster.has_quorum);
    samples.put("shimai_cluster_survives_any_loss", &labels, cluster.survives_any_loss);
    samples.put("shimai_drill_last_timestamp_seconds", &labels, view.last_checks.drilled_s.unwrap_or(0));
    for member in &cluster.members {
        let labels = [labels[0], ("member", &member.name)];
        samples.put("shimai_cluster_member_heard", &labels, member.is_heard);
        if let Some(seconds) = member.silent_for_s.filter(|_| !member.is_heard) {
            samples.fraction("shimai_cluster_member_silent_seconds", &labels, seconds);
        }
    }
    // A count of this node's instances alone would be read as the cluster's.
    if cluster.services.iter().any(|service| service.role == UNKNOWN) {
        return;
    }
    let mut services: BTreeMap<&str, [u64; 2]> = BTreeMap::new();
    cluster.services.iter().for_each(|it| services.entry(&it.service).or_default()[0] += it.nodes.len() as u64);
    cluster.failures.iter().for_each(|it| services.entry(&it.service).or_default()[1] += 1);
    for (service, [instances, failures]) in services {
        let labels = [labels[0], ("service", service)];
        samples.all(&labels, &[("shimai_service_instances", instances), ("shimai_service_failures", failures)]);
    }
}
