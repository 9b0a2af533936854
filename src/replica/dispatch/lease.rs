//! Passes the cluster manager's events and the peer's cluster handshake to the lease, and acts on the results.

use shimai_model::member::Introduction;
use shimai_model::state::{DiskState, Role};
use shimai_wire::framing::{Features, Stream};
use shimai_wire::packet::Packet;

use crate::Resource;
use crate::index::PeerIndex;
use crate::lease::cluster_handshake::Expectation;
use crate::lease::in_sync_set::Roles;
use crate::lease::reply_gate::Grant;
use crate::lease::state::LeaseState;
use crate::output::Output;
use crate::peer::{Peer, Peers};

impl Resource {
    /// Applies a new grant or lease from the cluster manager, and releases the replies that it allows.
    pub(crate) fn on_grant(&mut self, grant: Option<Grant>) {
        let before = self.lease.replace_grant(grant);
        if self.rules.follow_view() {
            // The in-sync set arrives in the view.
            self.out.needs_another_pass = true;
            return self.lease.release_replies(&mut self.out, self.role);
        }
        for peer in self.peers.indices() {
            let is_behind = || self.volumes.indices().any(|volume| self.view(volume, peer).pdsk != DiskState::UpToDate);
            if !before.counts(peer) && self.lease.gate().counts(peer) && is_behind() {
                // The peer was lost while this grant was in flight.
                self.on_replica_lost(peer);
            }
            if self.lease.is_peer_loss_reported(peer) && !self.lease.gate().counts(peer) {
                self.on_peer_left_in_sync_set(peer);
            }
        }
        let is_behind = self.role == Role::Primary && !self.volumes.are_disks_up_to_date();
        self.lease.update_own_loss(&mut self.out, before, is_behind);
        self.lease.release_replies(&mut self.out, self.role);
        if self.lease.gate().is_open(self.out.now) {
            self.volumes.indices().for_each(|volume| self.release_frozen(volume));
        }
        self.out.needs_another_pass = true;
    }

    /// Pings the in-sync copies for the reads that wait for a confirmation of the grant, and replies to the confirmed ones. A copy
    /// without a connection holds them up until it returns or leaves the in-sync set.
    pub(crate) fn confirm_reads(&mut self) {
        while self.lease.has_unconfirmed_reads() {
            let round = self.lease.confirmation_round();
            let mut is_confirmed = true;
            for peer in self.peers.indices() {
                if self.may_take_over(peer) {
                    let link = self.peers[peer].link_mut().filter(|link| link.is_up());
                    is_confirmed &= link.is_some_and(|link| link.confirm_round(&mut self.out, round));
                }
            }
            if !is_confirmed {
                return;
            }
            self.lease.on_grant_confirmed(&mut self.out, self.role);
        }
    }

    /// Checks the peer's cluster handshake (`None` if it sends none), and disconnects if it is refused. Returns true if
    /// the connection continues.
    pub(super) fn on_cluster_handshake(&mut self, peer: PeerIndex, found: Option<&Introduction>) -> bool {
        let result = self.lease.check_handshake(&mut self.out, peer, found);
        result.map_err(|reason| self.disconnect_and_retry(peer, reason)).is_ok()
    }

    /// True if only the Secondary's replica is in the in-sync set while the other node is Primary.
    pub(crate) fn is_only_secondary_in_sync(&self, peer: PeerIndex) -> bool {
        self.lease.is_only_secondary_in_sync(peer, Roles { own: self.role, peer: self.peers[peer].role })
    }
}

impl Peer {
    /// Sends this node's cluster handshake, if the peer supports grants.
    pub(super) fn send_cluster_handshake(&mut self, out: &mut Output, lease: &LeaseState, peer: PeerIndex) {
        if let Some(own) = lease.own_handshake(peer).filter(|_| self.has_feature(Features::GRANTS)) {
            self.send_connection(out, Stream::Data, &Packet::Introduction(own.clone()));
        }
    }
}

impl Peers {
    /// Stores the manager's new data for the cluster handshake, and resends this node's part if it changed.
    pub(crate) fn on_expectations(&mut self, out: &mut Output, lease: &mut LeaseState, expected: Vec<Expectation>) {
        for peer in lease.replace_expectations(expected) {
            if self[peer].link().is_some_and(|link| link.is_authenticated()) {
                self[peer].send_cluster_handshake(out, lease, peer);
            }
        }
        self.iter_mut().for_each(|peer| peer.connection.on_grant_record_changed(out.now));
        out.needs_another_pass = true;
    }
}
