//! The externally visible status of a resource, and its renderings.
//!
//! The daemon sends the structured value, and checkers inspect it. `text`, `json`, `proc_drbd`, `shell` and `events`
//! render it for people and for scripts that already parse DRBD's output.
//!
//! Sizes are in KiB, except `size_sectors`. Counters start when the resource comes up.
//!
//! The reply to `status` lacks the fields that serde skips. The report of `watch` has most of them.
//!
//! Some fields take a scan to compute. Only a *detailed* status has them, and they are empty in any other.

mod daemon_info;
pub mod events;
mod json;
mod proc_drbd;
// The unit tests of other packages use these too.
pub mod samples;
mod shell;
mod text;

use core::net::SocketAddr;

pub use daemon_info::{BlockDevice, DaemonInfo};
pub use json::json;
pub use proc_drbd::proc_drbd;
use serde::{Deserialize, Serialize};
pub use shell::shell;
use shimai_model::state::{ConnectionState, DiskState, Role};
pub use text::{RenderOptions, text};

use super::causes::{DetachCause, DisconnectCause};
use super::checksums::ChecksumStatus;
use super::copies::CopyStatus;
use super::names;

/// The number of equal-sized regions in a volume's [map](VolumeStatus::map).
pub const MAP_CELLS: u64 = 128;

/// The status of a resource, including its volumes and peers.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ResourceStatus {
    /// The resource name from the configuration.
    pub name: String,
    /// The host name of this node.
    pub node_name: String,
    /// This node's id in the resource.
    pub node_id: u8,
    /// This node's role.
    #[serde(with = "names")]
    pub role: Role,
    /// Whether the cluster manager's grants decide which node is Primary.
    #[serde(default)]
    pub is_granted: bool,
    /// Whether application I/O is suspended, and why.
    #[serde(default)]
    pub suspended: Suspended,
    /// The write ordering method on the backing disks: `none`, `drain`, `flush` or `barrier`.
    pub write_ordering: String,
    /// The local volumes, sorted by number.
    #[serde(default)]
    pub volumes: Vec<VolumeStatus>,
    /// The peers, sorted by node id.
    #[serde(default)]
    pub peers: Vec<PeerStatus>,
    /// Whether the resource follows the multi-copy rules.
    #[serde(skip)]
    pub is_multi_copy: bool,
    /// Whether the disks of a pair have the mark of a restore that has not finished.
    #[serde(skip)]
    pub has_unfinished_restore: bool,
    /// Whether the cluster manager controls promotion and this node currently has no lease.
    #[serde(skip)]
    pub lacks_lease: bool,
    /// Whether a `fencing` policy prevents promotion while the peer may be in use.
    #[serde(skip)]
    pub has_fencing: bool,
    /// The copies of a multi-copy resource. Only in a detailed status.
    #[serde(skip)]
    pub copies: Option<CopyStatus>,
    /// The read statistics of all NBD clients. Only in a detailed status.
    #[serde(skip)]
    pub reads: Traffic,
    /// The write statistics of all NBD clients, including flushes, trims and write-zeroes. Only in a detailed status.
    #[serde(skip)]
    pub writes: Traffic,
}

/// NBD request statistics for reads or for writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// The number of completed requests.
    pub requests: u64,
    /// The number of completed requests that failed.
    pub errors: u64,
    /// The bytes requested by reads or carried by writes.
    pub bytes: u64,
    /// The total time that requests have spent in the daemon, including those still in flight.
    pub waited_us: u64,
}

/// The reasons why application I/O is suspended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Suspended {
    /// The operator suspended I/O.
    pub user: bool,
    /// Neither the local disk nor the peer's disk has usable data.
    pub no_data: bool,
    /// The peer is unreachable, and it is not known whether the peer is in use.
    pub fencing: bool,
}

impl Suspended {
    /// Whether I/O is suspended for any reason.
    #[must_use]
    pub const fn any(self) -> bool {
        self.user || self.no_data || self.fencing
    }
}

/// One volume on this node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct VolumeStatus {
    /// The volume number within the resource.
    pub number: u16,
    /// The minor number that the configuration gives it.
    pub minor: u32,
    /// The `device` of the configuration.
    pub device: String,
    /// The state of the local disk.
    #[serde(with = "names")]
    pub disk: DiskState,
    /// Size of the replicated device; 0 while it is not known.
    pub size_sectors: u64,
    /// The amount read from the backing disk.
    #[serde(default)]
    pub read_kib: u64,
    /// The amount written to the backing disk.
    #[serde(default)]
    pub written_kib: u64,
    /// Records written to the activity log.
    #[serde(default)]
    pub al_writes: u64,
    /// Pages written to the bitmap.
    #[serde(default)]
    pub bm_writes: u64,
    /// The number of application requests that have not completed.
    #[serde(default)]
    pub upper_pending: u64,
    /// The number of backing disk requests that have not completed.
    #[serde(default)]
    pub lower_pending: u64,
    /// Whether new application requests are blocked.
    #[serde(default)]
    pub blocked_upper: bool,
    /// Whether the volume is intentionally diskless.
    #[serde(default)]
    pub client: bool,
    /// At least one application holds the volume open.
    #[serde(default)]
    pub open: bool,
    /// The NBD addresses of the volume's export.
    #[serde(default)]
    pub nbd: Vec<String>,
    /// The path of the backing disk, while attached.
    #[serde(default)]
    pub backing_dev: Option<String>,
    /// A message that explains why the volume has no disk. `None` if it has one, or if no attach was attempted.
    #[serde(default)]
    pub reason: Option<String>,
    /// The cause of `reason`.
    #[serde(skip)]
    pub cause: DetachCause,
    /// Whether a split brain was detected and is still unresolved.
    #[serde(skip)]
    pub is_split_brain: bool,
    /// The seconds since the end of the last verify that compared all blocks in one run. `None` if there was none since
    /// the resource came up.
    #[serde(skip)]
    pub verified_ago_s: Option<u64>,
    /// The percentage out of sync, rounded up, for each of the [`MAP_CELLS`] regions. Empty if the volume is fully in
    /// sync. Only in a detailed status.
    #[serde(skip)]
    pub map: Vec<u8>,
    /// `None` if the disk has no checksums. Only in a detailed status.
    #[serde(skip)]
    pub checksums: Option<ChecksumStatus>,
}

/// One peer of the resource.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerStatus {
    /// The peer's host name.
    pub name: String,
    /// The peer's node id in the resource.
    pub node_id: u8,
    /// The DRBD 8.4 connection state. If the volumes' states differ, the lowest one.
    #[serde(with = "names")]
    pub connection: ConnectionState,
    /// The peer's role, or `Unknown` while disconnected.
    #[serde(with = "names")]
    pub role: Role,
    /// The protocol of the connection (`A`, `B`, `C`); absent without a network configuration.
    #[serde(default)]
    pub protocol: Option<char>,
    /// Whether the link is congested: more than one request's worth of data is waiting for the socket.
    #[serde(default)]
    pub congested: bool,
    /// The sectors of application writes in flight to the peer.
    #[serde(default)]
    pub ap_in_flight: u64,
    /// The sectors of resync data in flight.
    #[serde(default)]
    pub rs_in_flight: u64,
    /// The number of write epochs that the peer or this node has not yet confirmed.
    #[serde(default)]
    pub epochs: u64,
    /// A message that explains why the peer is not connected.
    #[serde(default)]
    pub reason: Option<String>,
    /// The cause of `reason`.
    #[serde(skip)]
    pub cause: DisconnectCause,
    /// The time since the peer last showed activity. `None` while it is connected, or if it has not connected since the
    /// daemon started.
    #[serde(default)]
    pub away_ms: Option<u64>,
    /// The addresses of the connection.
    #[serde(default)]
    pub path: Option<PathStatus>,
    /// The replication status of each volume, sorted by number.
    #[serde(default)]
    pub volumes: Vec<PeerVolumeStatus>,
}

/// The two ends of a connection, as configured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathStatus {
    /// The local address.
    pub this_host: SocketAddr,
    /// The peer's address.
    pub remote_host: SocketAddr,
    /// Whether both streams are encrypted now.
    #[serde(default)]
    pub has_tls: bool,
}

/// The replication status of one volume with one peer (DRBD's peer device).
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct PeerVolumeStatus {
    /// The volume number within the resource.
    pub number: u16,
    /// The replication state. Any state below `Connected` means that replication is off.
    #[serde(with = "names")]
    pub replication: ConnectionState,
    /// The state of the peer's disk.
    #[serde(with = "names")]
    pub peer_disk: DiskState,
    /// The relationship to the peer when this node last went down. Valid until the peer reconnects.
    #[serde(default)]
    pub parting: Parting,
    /// Whether the resync is paused, and why.
    #[serde(default)]
    pub resync_suspended: ResyncSuspended,
    /// The amount received from the peer.
    #[serde(default)]
    pub received_kib: u64,
    /// The amount sent to the peer.
    #[serde(default)]
    pub sent_kib: u64,
    /// The amount that is marked out of sync.
    #[serde(default)]
    pub out_of_sync_kib: u64,
    /// The number of writes, reads and resync ranges sent to the peer and not yet acknowledged.
    #[serde(default)]
    pub pending: u64,
    /// The number of writes, reads and resync ranges received from the peer and not yet acknowledged.
    #[serde(default)]
    pub unacked: u64,
    /// The progress of a running or paused resync or verify.
    #[serde(default)]
    pub sync: Option<SyncStatus>,
}

/// The peer's last state as recorded on the local disk. It determines how long startup waits for the peer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Parting {
    /// Nothing suggests that the peer will stay away.
    #[default]
    Ordinary,
    /// This node crashed as Primary while disconnected, so the peer is probably still down.
    Alone,
    /// The peer's disk is outdated, so it has no data that this node lacks.
    PeerOutdated,
}

/// The reasons why a resync is paused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ResyncSuspended {
    /// The local operator paused the resync.
    pub user: bool,
    /// The peer paused the resync.
    pub peer: bool,
    /// The resync is waiting for another one to finish (`resync-after`).
    pub dependency: bool,
}

impl ResyncSuspended {
    /// Whether the resync is paused for any reason.
    #[must_use]
    pub const fn any(self) -> bool {
        self.user || self.peer || self.dependency
    }
}

/// The progress of a resync or verify.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SyncStatus {
    /// The completed percentage, 0 to 100.
    pub done_percent: f64,
    /// The amount to process when the resync or verify started.
    pub total_kib: u64,
    /// The amount still to process.
    pub left_kib: u64,
    /// The rate over the last few seconds, or 0 while paused.
    pub rate_kib_per_s: u64,
    /// The average rate since the start, excluding pauses.
    pub average_kib_per_s: u64,
    /// The rate controller's target rate. Known only on the node that requests blocks from its peer.
    pub want_kib_per_s: Option<u64>,
    /// The estimated remaining time, at the rate of the last few seconds.
    pub seconds_left: Option<u64>,
    /// Whether there has been no progress for minutes, although the operation is not paused.
    pub stalled: bool,
    /// The time since the start.
    pub elapsed_ms: u64,
    /// The part of `elapsed_ms` spent paused.
    pub paused_ms: u64,
    /// Blocks that could not be read or written.
    pub failed_kib: u64,
    /// Blocks found equal by checksum, not transferred.
    pub same_kib: u64,
}

impl ResourceStatus {
    /// The peer to show in a format that has room for one: the Primary, or else the peer in the worst state.
    pub fn main_peer(&self) -> Option<&PeerStatus> {
        self.peers.iter().min_by_key(|peer| {
            let is_resyncing = peer.volumes.iter().any(|volume| volume.replication > ConnectionState::Connected);
            let disk = peer.volumes.iter().map(|volume| volume.peer_disk).min();
            (peer.role != Role::Primary, peer.connection >= ConnectionState::Connected, !is_resyncing, disk)
        })
    }

    /// How much of a volume differs from the peer's copy although both are connected and UpToDate: what a verify has found.
    pub fn differing_kib(&self, link: &PeerVolumeStatus) -> u64 {
        use ConnectionState as C;
        if self.peers.len() > 1 {
            // A verify of several copies marks nothing. These are marks that the Primary has yet to clear.
            return 0;
        }
        let is_current = self.volumes.iter().any(|it| it.number == link.number && it.disk == DiskState::UpToDate);
        let is_replicating = matches!(link.replication, C::Connected | C::VerifyS | C::VerifyT);
        if is_current && is_replicating && link.peer_disk == DiskState::UpToDate { link.out_of_sync_kib } else { 0 }
    }

    /// The replication status of every volume with every peer.
    pub fn links(&self) -> impl Iterator<Item = &PeerVolumeStatus> {
        self.peers.iter().flat_map(|peer| &peer.volumes)
    }

    /// The checksum status of each volume whose disk has checksums. Empty unless the status is detailed.
    pub fn checksums(&self) -> impl Iterator<Item = &ChecksumStatus> {
        self.volumes.iter().filter_map(|volume| volume.checksums.as_ref())
    }

    /// Whether any disk has checksums. False unless the status is detailed.
    #[must_use]
    pub fn has_checksums(&self) -> bool {
        self.checksums().next().is_some()
    }

    /// The number of reachable UpToDate disks of the volume that has the fewest.
    #[must_use]
    pub fn up_to_date_disks(&self) -> usize {
        let counts = self.volumes.iter().map(|volume| {
            let links =
                self.links().filter(|it| it.number == volume.number && it.replication >= ConnectionState::Connected);
            links.map(|it| it.peer_disk).chain([volume.disk]).filter(|disk| *disk == DiskState::UpToDate).count()
        });
        counts.min().unwrap_or(0)
    }

    /// The worst state among this node's disks.
    #[must_use]
    pub fn worst_disk(&self) -> DiskState {
        self.volumes.iter().map(|volume| volume.disk).min().unwrap_or(DiskState::Diskless)
    }

    /// The amount out of sync, summed over all volumes. With several peers, it is the largest such sum.
    #[must_use]
    pub fn out_of_sync_kib(&self) -> u64 {
        let sums = self.peers.iter().map(|peer| peer.volumes.iter().map(|link| link.out_of_sync_kib).sum());
        sums.max().unwrap_or(0)
    }

    /// Whether any volume has an unresolved split brain.
    #[must_use]
    pub fn is_split_brain(&self) -> bool {
        self.volumes.iter().any(|volume| volume.is_split_brain)
    }
}

impl PeerStatus {
    /// Whether the peer is connected, which includes a handshake in progress.
    #[must_use]
    pub fn is_connected(&self) -> bool {
        self.connection >= ConnectionState::WfReportParams
    }

    /// The reason why the peer is disconnected, unless an operator has asked for that.
    #[must_use]
    pub fn fault(&self) -> Option<&str> {
        self.reason.as_deref().filter(|_| self.cause != DisconnectCause::Operator)
    }

    /// The volume with that number.
    #[must_use]
    pub fn volume(&self, number: u16) -> Option<&PeerVolumeStatus> {
        self.volumes.iter().find(|volume| volume.number == number)
    }

    /// The connection state as DRBD 9's tools name it.
    #[must_use]
    pub fn connection_name(&self) -> &'static str {
        match self.connection {
            ConnectionState::WfConnection => "Connecting",
            state if state >= ConnectionState::WfReportParams => "Connected",
            state => state.name(),
        }
    }
}

impl PeerVolumeStatus {
    /// The replication state in the terms of DRBD 9's tools.
    #[must_use]
    pub fn replication_name(&self) -> &'static str {
        match self.replication {
            ConnectionState::Connected => "Established",
            state if state < ConnectionState::Connected => "Off",
            state => state.name(),
        }
    }
}

impl ResyncSuspended {
    /// Returns the reasons as a comma-separated list, or `no`.
    fn list(self) -> String {
        list(&[(self.user, "user"), (self.peer, "peer"), (self.dependency, "dependency")])
    }
}

impl Suspended {
    /// Returns the reasons as a comma-separated list, or `no`.
    fn list(self) -> String {
        list(&[(self.user, "user"), (self.no_data, "no-data"), (self.fencing, "fencing")])
    }
}

impl VolumeStatus {
    /// Returns DRBD's `blocked` value: `upper` or `no`.
    fn blocked(&self) -> String {
        list(&[(self.blocked_upper, "upper")])
    }
}

/// Joins the names of the set flags with commas. Returns `no` if none is set.
fn list(flags: &[(bool, &str)]) -> String {
    let set: Vec<&str> = flags.iter().filter(|(is_set, _)| *is_set).map(|(_, name)| *name).collect();
    if set.is_empty() { "no".into() } else { set.join(",") }
}

const fn yes_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Response, decode_response, encode};

    #[test]
    fn status_round_trips_and_is_far_below_the_line_limit() {
        for status in [samples::pair(), samples::second_volume(), samples::syncing()] {
            let response = Response::Status(vec![status]);
            let line = encode(&response);
            assert!(line.len() < crate::LINE_BYTES_MAX / 100, "{} bytes", line.len());
            assert_eq!(decode_response(&line), Ok(response));
        }
    }

    #[test]
    fn disconnect_by_an_operator_is_no_fault_whatever_its_reason_says() {
        let mut peer = samples::pair().peers.remove(0);
        peer.reason = Some("reworded".into());
        assert_eq!(peer.fault(), Some("reworded"));
        peer.cause = DisconnectCause::Operator;
        assert_eq!(peer.fault(), None);
    }

    #[test]
    fn states_below_connected_have_the_names_of_drbd_9() {
        let mut peer = samples::pair().peers.remove(0);
        let names = [ConnectionState::StandAlone, ConnectionState::WfConnection, ConnectionState::WfReportParams].map(
            |state| {
                peer.connection = state;
                peer.connection_name()
            },
        );
        assert_eq!(names, ["StandAlone", "Connecting", "Connected"]);
    }
}
