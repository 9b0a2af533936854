//! Keeps the peers and their connections in line with the hosts of the view.
//!
//! A peer is never removed, so its index stays valid. One that the view does not list is *unused*: it has no connection,
//! and its place can be given to another host.

use std::time::Duration;

use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::ids::NodeId;
use shimai_model::state::ConnectionState;
use shimai_model::time::Instant;

use super::members::node_id_of;
use super::state::{CopyPeer, MultiCopyState};
use crate::action::Action;
use crate::admin::refusal::Refusal;
use crate::index::{PEER_SLOTS, PeerIndex};
use crate::lease::state::LeaseState;
use crate::peer::{Peer, Peers};
use crate::request::Net;
use crate::request::state::RequestState;
use crate::settings::{Fencing, PeerSettings};
use crate::{Expectation, Precedence, Resource};

/// Resets the options that would start parts of the two-copy rules.
pub(super) fn drop_two_copy_options(settings: &mut PeerSettings) {
    (settings.fencing, settings.allow_two_primaries) = (Fencing::DontCare, false);
}

impl MultiCopyState {
    fn install_peer(
        &mut self,
        lease: &mut LeaseState,
        requests: &mut RequestState,
        peers: &mut Peers,
        peer: PeerIndex,
        settings: PeerSettings,
    ) {
        let mut state = Peer::new(settings, self.volumes.len());
        let mut copy = CopyPeer::new(&state.settings, self.volumes.len());
        for volume in self.volumes.indices() {
            copy.volumes[volume].required_since = self.volumes[volume].writes.next_number();
            // Every peer holds the volume's local pause flags.
            if let Some(other) = peers.iter().next().map(|other| &other.volumes[volume]) {
                (state.volumes[volume].user_isp, state.volumes[volume].aftr_isp) = (other.user_isp, other.aftr_isp);
            }
        }
        if peer.0 == self.peers.len() {
            peers.push(state);
            self.peers.push(copy);
            return lease.add_peer();
        }
        // Flushes in flight refer to the epoch numbers, and pending writes to the former peer's results.
        state.log = std::mem::take(&mut peers[peer].log);
        requests.writes.iter_mut().for_each(|(_, write)| write.net[peer] = Net::NotSent);
        (peers[peer], self.peers[peer]) = (state, copy);
    }

    pub(super) fn node_of(&self, peer: PeerIndex) -> NodeId {
        self.peers[peer].node_id
    }

    /// The peer of the view's host with this node id, unless the configuration lacks it.
    pub(super) fn peer_of(&self, node: NodeId) -> Option<PeerIndex> {
        self.peers.indices().find(|peer| self.peers[*peer].is_member && self.node_of(*peer) == node)
    }

    /// Notes which peers the view lists.
    pub(super) fn find_member_peers(&mut self) {
        let Some(view) = &self.view else { return };
        for peer in self.peers.iter_mut() {
            peer.is_member = node_id_of(view, &peer.name) == Some(peer.node_id);
        }
    }

    /// True if this node may connect to the peer. Before the first view, it establishes sockets to all and sends nothing.
    pub(super) fn may_connect(&self, peer: PeerIndex) -> bool {
        self.view.is_none() || self.members.is_listed && self.peers[peer].is_member
    }
}

impl Resource {
    /// Gives a multi-copy resource a peer, as [`Self::handle`] takes an event. `index` is that of the peer with this name,
    /// whose options change; that of an unused peer, which is replaced; or the number of peers, to add one.
    ///
    /// # Errors
    /// If `index` is none of these, there are too many peers, or an option cannot change during a handshake.
    pub fn set_peer(
        &mut self,
        now: Instant,
        index: usize,
        mut settings: PeerSettings,
        actions: &mut Vec<Action>,
    ) -> Result<(), Refusal> {
        drop_two_copy_options(&mut settings);
        self.handle_call(now, actions, |resource| {
            resource.place_peer(PeerIndex(index), settings)?;
            resource.settings.peers = resource.peers.iter().map(|peer| peer.settings.clone()).collect();
            resource.rules.copies_mut().find_member_peers();
            resource.connect_members();
            Ok(())
        })
    }

    /// True if a view has arrived that does not list the peer, and none of the peer's writes is in flight.
    #[must_use]
    pub fn is_peer_unused(&self, index: usize) -> bool {
        let peer = PeerIndex(index);
        self.is_multi_copy()
            && self.rules.copies().view.is_some()
            && self.rules.copies().peers.get(peer).is_some_and(|it| !it.is_member)
            && self.peers[peer].connection.is_off()
            && self.receiver.is_drained(&self.peers[peer], peer)
    }

    fn place_peer(&mut self, peer: PeerIndex, settings: PeerSettings) -> Result<(), Refusal> {
        let is_same = |it: &Peer| it.settings.name == settings.name && it.settings.node_id == settings.node_id;
        if !self.is_multi_copy() || peer.0 > self.peers.len() || peer.0 >= PEER_SLOTS {
            let message = format!("cannot add the peer {}: the resource has no room for another one", settings.name);
            return Err(Refusal::configuration(ConfigurationRefusal::InvalidRequest, message));
        }
        if self.peers.get(peer).is_some_and(is_same) {
            self.refuse_net_options(peer, &settings)?;
            self.apply_net_options(peer, settings);
        } else if peer.0 == self.peers.len() || self.is_peer_unused(peer.0) {
            self.rules.copies_mut().install_peer(&mut self.lease, &mut self.requests, &mut self.peers, peer, settings);
        } else {
            let message =
                format!("cannot replace the peer {}: it is still in use; try again", self.peers[peer].settings.name);
            return Err(Refusal::state(StateRefusal::InTransientState, message));
        }
        Ok(())
    }

    /// Updates the cluster handshakes, connects to the hosts of the view, and disconnects from all other peers.
    pub(super) fn connect_members(&mut self) {
        if let Some(view) = &self.rules.copies().view {
            let expectation = |peer: &Peer| Expectation {
                own: view.handshake.clone(),
                peer: peer.settings.name.clone(),
                latest: view.starts.get(&peer.settings.name).copied(),
                epoch: view.epoch,
                precedence: Precedence::Generations,
            };
            let expected = self.peers.iter().map(expectation).collect();
            self.peers.on_expectations(&mut self.out, &mut self.lease, expected);
        }
        for peer in self.peers.indices() {
            match (self.rules.copies().may_connect(peer), self.peers[peer].connection.is_off()) {
                (true, true) if self.rules.copies().wants_connections => self.start_connecting(peer, Duration::ZERO),
                (false, false) => {
                    self.end_link(peer, ConnectionState::Disconnecting);
                    let reason = "the cluster does not list both nodes as hosts of this resource";
                    self.peers[peer].connection.set_reason(Some(reason.into()));
                }
                _ => {}
            }
        }
    }
}
