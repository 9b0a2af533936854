//! Reads, logs and sends DRBD's states, and requests changes of them. The rules commit each change.

use shimai_model::state::{ConnectionState, DiskState};
use shimai_wire::framing::Stream;
use shimai_wire::packet::Packet;

use super::{Constraints, Origin, View};
use crate::Resource;
use crate::action::LogLevel;
use crate::disk::metadata_writer::Then;
use crate::index::{PeerIndex, VolumeIndex};
use crate::output::Output;
use crate::peer::Peer;
use crate::volume::Volume;

impl Resource {
    /// The combined local and peer state of a volume, for one peer.
    #[inline]
    pub(crate) fn view(&self, volume: VolumeIndex, peer: PeerIndex) -> View {
        let towards = &self.peers[peer];
        let at = &towards.volumes[volume];
        let conn = if towards.conn < ConnectionState::WfReportParams { towards.conn } else { at.conn };
        View {
            role: self.role,
            peer: towards.role,
            conn,
            disk: self.volumes[volume].disk_state,
            pdsk: at.pdsk,
            user_isp: at.user_isp,
            peer_isp: at.peer_isp,
            aftr_isp: at.aftr_isp,
            susp: self.suspended,
            susp_nod: self.suspended_no_data,
            susp_fen: self.lease.gate().is_frozen(),
        }
    }

    pub(crate) fn constraints(&self, volume: VolumeIndex) -> Constraints {
        let may_wait = self.settings.suspend_without_data || self.connection.rejoin_deadline().is_some();
        Constraints {
            allow_two_primaries: self.peers.indices().all(|peer| self.peers[peer].allows_two_primaries(&self.lease)),
            openers: self.volumes[volume].openers,
            // No data can arrive after the tenure ends, and I/O waiting for it would keep this node Primary.
            suspend_without_data: may_wait && !self.lease.gate().is_over(),
            fencing: self.volumes[volume].fencing_rule(&self.peers),
            other_volume_peer_primary: false,
            differs_in_added_only: self.peers.iter().any(|peer| peer.volumes[volume].resync.is_due_after_grow()),
            uses_last_disk: self.peers.indices().any(|peer| self.exchanges_last_disk(peer)),
        }
    }

    /// Applies a state change that has already happened, as opposed to a requested one. An invalid state is logged and
    /// ignored.
    pub(crate) fn force_change(&mut self, volume: VolumeIndex, peer: PeerIndex, new: View) {
        if let Err(refusal) = self.change(volume, peer, new, Origin::Forced) {
            self.out.log(LogLevel::Debug, format!("ignored an invalid state: {refusal}"));
        }
    }

    /// True if every volume has an UpToDate disk, locally or on a connected peer.
    pub(crate) fn reaches_all_data(&self) -> bool {
        self.volumes.indices().all(|volume| {
            self.peers.indices().any(|peer| {
                let view = self.view(volume, peer);
                let remote = view.conn >= ConnectionState::Connected && view.pdsk == DiskState::UpToDate;
                view.disk == DiskState::UpToDate || remote
            })
        })
    }

    /// Sends P_STATE for all volumes but the first after a role change. The role is per resource, so only the first
    /// volume sees it change, but the peer expects a packet per volume.
    pub(super) fn send_role_of_other_volumes(&mut self) {
        for volume in self.volumes.indices().skip(1) {
            for peer in self.peers.indices() {
                if self.view(volume, peer).conn >= ConnectionState::Connected {
                    self.send_state(volume, peer);
                }
            }
        }
    }

    /// Sends the current state as P_STATE.
    pub(crate) fn send_state(&mut self, volume: VolumeIndex, peer: PeerIndex) {
        if !self.rules.negotiate_changes() {
            return;
        }
        self.send_last_disk(volume, peer);
        let word = self.view(volume, peer).word();
        self.send(peer, Stream::Data, volume, &Packet::State(word));
    }

    /// Sets a connection state below Connected for all volumes.
    pub(super) fn set_connection(&mut self, peer: PeerIndex, conn: ConnectionState) {
        self.set_connection_with(peer, conn, false);
    }

    /// Requests a superblock write and runs `then` once it is durable. Without a disk nothing is written, and a waiting
    /// command gets a reply saying so.
    pub(crate) fn after_superblock(&mut self, volume: VolumeIndex, then: Then) {
        self.superblock_changed(volume);
        match self.volumes[volume].disk.is_some() {
            true => self.volumes[volume].after_superblock(then),
            false => self.commands.continue_without_disk(&mut self.out, then),
        }
    }
}

impl Volume {
    pub(crate) fn log_change(&self, out: &mut Output, peer: &Peer, old: View, new: View) {
        let states = [
            ("role", old.role.name(), new.role.name()),
            ("peer role", old.peer.name(), new.peer.name()),
            ("connection", old.conn.name(), new.conn.name()),
            ("disk", old.disk.name(), new.disk.name()),
            ("peer disk", old.pdsk.name(), new.pdsk.name()),
        ];
        let changes = states.into_iter().filter(|(_, old, new)| old != new);
        let parts: Vec<_> = changes.map(|(what, old, new)| [what, ": ", old, " -> ", new].concat()).collect();
        if !parts.is_empty() {
            let number = self.settings.number;
            let name = &peer.settings.name;
            out.log(LogLevel::Info, format!("volume {number}, peer {name}: {}", parts.join(", ")));
        }
    }
}
