//! Builds a resource's status from its state.

use std::collections::BTreeSet;

use shimai_control::status::{
    MAP_CELLS, Parting, PeerStatus, PeerVolumeStatus, ResourceStatus, ResyncSuspended, Suspended, Traffic, VolumeStatus,
};
use shimai_model::state::{ConnectionState, DiskState};
use shimai_model::time::Instant;
use shimai_model::units::BlockIndex;
use shimai_wire::packet::ReplicationProtocol;

use crate::Resource;
use crate::index::{PeerIndex, VolumeIndex};
use crate::request::state::RequestState;
use crate::resync::progress::BLOCK_KIB;
use crate::settings::Fencing;
use crate::volume::Volume;

/// The data socket backlog above which the link is reported as congested: one request of the largest size.
const CONGESTED_BYTES: u64 = 1 << 20;

/// The fields of a volume whose changes are reported to the cluster. Cheap enough to read after every event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VolumeCondition {
    disk: DiskState,
    /// The connection state with each peer, in five bits each.
    connections: u64,
    sectors: u64,
    is_suspended: bool,
    is_split_brain: bool,
    /// When a verify of every block last ended.
    pub verified: Option<Instant>,
    verify_of_copies: Option<(bool, bool)>,
    /// The number of bad blocks, and `Healing::condition`.
    checksums: Option<(usize, [u64; 4])>,
}

impl VolumeCondition {
    pub(super) fn without_checksums(self) -> Self {
        Self { checksums: None, ..self }
    }
}

impl Resource {
    /// The condition of each volume.
    pub fn conditions(&self) -> impl Iterator<Item = VolumeCondition> {
        self.volumes.entries().map(|(index, volume)| VolumeCondition {
            disk: volume.disk_state,
            connections: self
                .peers
                .indices()
                .fold(0, |all: u64, peer| all.rotate_left(5) ^ self.view(index, peer).conn as u64),
            sectors: volume.device_sectors,
            is_suspended: self.suspended,
            is_split_brain: self.split_brain(index.0).is_some(),
            verified: self.verified_at(index),
            verify_of_copies: self.rules.verify_condition(index),
            checksums: volume.checksums().map(|layer| (layer.bad_blocks().len(), volume.healing.condition())),
        })
    }

    /// The resource's status at `now`, without the details that take a scan to compute.
    #[must_use]
    pub fn status(&self, now: Instant) -> ResourceStatus {
        ResourceStatus {
            name: self.settings.name.clone(),
            node_name: self.settings.node_name.clone(),
            node_id: self.settings.node_id.number(),
            role: self.role,
            suspended: Suspended {
                user: self.suspended,
                no_data: self.suspended_no_data,
                fencing: self.lease.gate().is_frozen() || self.rules.is_below_minimum(&self.lease),
            },
            is_granted: self.lease.gate().is_managed(),
            write_ordering: if self.volumes.iter().all(|volume| volume.settings.disk_flushes) {
                "flush"
            } else {
                "drain"
            }
            .into(),
            volumes: self.volumes.indices().map(|volume| self.volume_status(volume, now)).collect(),
            peers: self.peers.indices().map(|peer| self.peer_status(peer, now)).collect(),
            is_multi_copy: self.is_multi_copy(),
            has_unfinished_restore: self.has_unfinished_restore(),
            lacks_lease: self.lease.gate().is_lapsed(now) || self.lease.gate().is_over(),
            has_fencing: self.peers.iter().all(|peer| peer.settings.fencing != Fencing::DontCare),
            copies: None,
            reads: Traffic::default(),
            writes: Traffic::default(),
        }
    }

    /// Adds the copies, the checksums and the maps to a [status](Self::status) of the same instant.
    pub fn add_details(&self, status: &mut ResourceStatus, now: Instant) {
        status.copies = self.copy_status(now);
        for (index, volume) in self.volumes.indices().zip(&mut status.volumes) {
            volume.map = self.map(index).unwrap_or_default();
            volume.checksums = self.checksum_status(index.0);
        }
    }

    /// When a verify of every block last ended.
    fn verified_at(&self, volume: VolumeIndex) -> Option<Instant> {
        self.sole_peer()
            .map_or(self.rules.verified_at(volume), |peer| self.peers[peer].volumes[volume].verify.completed_at())
    }

    /// The regions that any other copy lacks. Each shows the copy that lacks most of it, which needs no scan of the bits.
    fn map(&self, volume: VolumeIndex) -> Option<Vec<u8>> {
        let disk = self.volumes[volume].disk.as_ref()?;
        let slots = self
            .peers
            .indices()
            .filter_map(|peer| disk.try_slot(self.rules.slot_node(volume, peer, &self.peers[peer]).index()));
        let slots: BTreeSet<usize> = slots.filter(|slot| disk.bitmap.count(*slot) > 0).collect();
        let percent = |cell: u64| {
            let [first, end] = [cell, cell + 1].map(|edge| BlockIndex(disk.bitmap.blocks() * edge / MAP_CELLS));
            let marked = slots.iter().map(|slot| disk.bitmap.count_range(*slot, first, end)).max().unwrap_or(0);
            (marked * 100).div_ceil((end.0 - first.0).max(1)) as u8
        };
        (!slots.is_empty()).then(|| (0..MAP_CELLS).map(percent).collect())
    }

    fn volume_status(&self, volume: VolumeIndex, now: Instant) -> VolumeStatus {
        let state = &self.volumes[volume];
        VolumeStatus {
            number: state.settings.number.0,
            minor: state.settings.minor,
            device: state.settings.device_name.clone(),
            disk: state.disk_state,
            size_sectors: state.device_sectors,
            read_kib: state.counters.sectors_read / 2,
            written_kib: state.counters.sectors_written / 2,
            al_writes: state.counters.activity_writes,
            bm_writes: state.counters.bitmap_writes,
            upper_pending: self.requests.upper_pending(&self.volumes[volume], volume),
            lower_pending: state.in_flight as u64,
            blocked_upper: self.is_blocked(volume),
            client: self.volumes[volume].is_client(),
            open: state.openers > 0,
            nbd: Vec::new(),
            backing_dev: state.settings.backing_device.clone().filter(|_| state.disk.is_some()),
            reason: state.detach_reason().map(|(_, reason)| reason.clone()),
            cause: state.detach_reason().map(|(cause, _)| *cause).unwrap_or_default(),
            is_split_brain: self.split_brain(volume.0).is_some(),
            verified_ago_s: self.verified_at(volume).map(|at| now.since(at).as_secs()),
            map: Vec::new(),
            checksums: None,
        }
    }

    fn peer_status(&self, peer: PeerIndex, now: Instant) -> PeerStatus {
        let state = &self.peers[peer];
        let connection = self.volumes.indices().map(|volume| self.view(volume, peer).conn).min().unwrap_or(state.conn);
        let writes = self.requests.writes.iter().filter(|(_, write)| write.epoch[peer].is_some());
        let resync = state
            .volumes
            .iter()
            .map(|at| at.resync.requested().sectors + self.resync.unconfirmed(&at.resync).sectors)
            .sum::<u64>();
        let is_ahead = self.volumes.indices().any(|volume| self.view(volume, peer).conn == ConnectionState::Ahead);
        PeerStatus {
            name: state.settings.name.clone(),
            node_id: state.settings.node_id.number(),
            connection,
            role: state.role,
            protocol: Some(match state.settings.protocol {
                ReplicationProtocol::A => 'A',
                ReplicationProtocol::B => 'B',
                ReplicationProtocol::C => 'C',
            }),
            congested: self.peers[peer].backlog() > CONGESTED_BYTES || is_ahead,
            ap_in_flight: writes.map(|(_, write)| write.range.sectors).sum(),
            rs_in_flight: resync,
            epochs: (state.log.len() + state.receiver.epochs().open_epochs()) as u64,
            reason: state.connection.reason().map(ToString::to_string),
            cause: state.connection.reason().map(|reason| reason.cause()).unwrap_or_default(),
            away_ms: state.connection.away_since().map(|seen| now.since(seen).as_millis() as u64),
            path: None,
            volumes: self.volumes.indices().map(|volume| self.peer_volume_status(volume, peer, now)).collect(),
        }
    }

    fn peer_volume_status(&self, volume: VolumeIndex, peer: PeerIndex, now: Instant) -> PeerVolumeStatus {
        let view = self.view(volume, peer);
        let state = &self.peers[peer].volumes[volume];
        let resyncing = state.resync.requested().ranges + self.resync.unconfirmed(&state.resync).ranges;
        let (comparing, digesting) = self.rules.open_comparisons(volume, peer);
        let replies_pending = self.resync.unacknowledged(volume, peer, &state.resync) + digesting;
        PeerVolumeStatus {
            number: self.volumes[volume].settings.number.0,
            replication: view.conn,
            peer_disk: view.pdsk,
            parting: if view.pdsk == DiskState::Outdated {
                Parting::PeerOutdated
            } else {
                state.handshake.last_shutdown
            },
            resync_suspended: ResyncSuspended { user: view.user_isp, peer: view.peer_isp, dependency: view.aftr_isp },
            received_kib: state.counters.sectors_received / 2,
            sent_kib: state.counters.sectors_sent / 2,
            out_of_sync_kib: self.bits_left(volume, peer) * BLOCK_KIB,
            pending: state.counters.pending_acks + self.requests.remote_pieces(volume, peer) + resyncing + comparing,
            unacked: state.counters.unacked
                + self.receiver.peer_reads(&self.peers[peer], volume, peer)
                + replies_pending,
            // A resync whose source has gone Ahead makes no progress, so none is shown.
            sync: state.verify.status(now).or_else(|| {
                state.resync.status(now, self.bits_left(volume, peer)).filter(|_| view.conn != ConnectionState::Behind)
            }),
        }
    }
}

impl RequestState {
    /// The number of application requests without a reply: blocked, reading, flushing or writing.
    fn upper_pending(&self, local: &Volume, volume: VolumeIndex) -> u64 {
        let writes = self.writes.iter().filter(|(_, write)| write.volume == volume && !write.is_completed());
        let writing: BTreeSet<_> = writes.map(|(_, write)| write.parent).collect();
        (local.requests.blocked.len() + self.reads_pending(volume) + local.requests.flushes.len() + writing.len())
            as u64
    }
}

impl Volume {
    /// True if the volume is intentionally diskless on this node.
    pub(crate) fn is_client(&self) -> bool {
        self.settings.backing_device.is_none() && self.disk_state == DiskState::Diskless
    }
}
