//! Changes options while the resource runs.
//!
//! No disconnect is needed. Options that the handshake compares are sent on the data stream as P_PROTOCOL_UPDATE and
//! apply to the packets after it. The peer decodes this node's writes accordingly and does not compare the options, so
//! its operator can adjust it later. A reconnect before then finds a mismatch. A node that knows of a recent change
//! keeps retrying, so that it is not StandAlone once the peer is adjusted too. Authentication happens once per
//! connection, so its options apply from the next connection.
//!
//! A change is applied or refused as a whole.

use std::time::Duration;

use shimai_control::refusal::{ConfigurationRefusal, StateRefusal};
use shimai_model::advice::{Advice, ReplicaVerb};
use shimai_model::state::{ConnectionState, Role};
use shimai_wire::framing::Stream;
use shimai_wire::packet::{Packet, ReplicationProtocol};

use super::refusal::Refusal;
use crate::Resource;
use crate::index::PeerIndex;
use crate::peer::Peer;
use crate::settings::{PeerSettings, VolumeSettings};

/// The first protocol version that allows an online change of the replication protocol, data integrity digest or
/// `allow-two-primaries`.
const VERSION_MIN: u32 = 100;

/// True if the current and the wanted settings are equal in everything that a handshake compares.
fn has_same_handshake_options(now: &Peer, wanted: &PeerSettings) -> bool {
    let compared = |settings: &PeerSettings| {
        (settings.protocol, settings.allow_two_primaries, settings.after_split_brain, settings.verify_alg.clone())
    };
    compared(&now.settings) == compared(wanted) && now.settings.digests == wanted.digests
}

impl Resource {
    /// Applies new peer and volume settings, or refuses and changes nothing.
    pub(crate) fn adjust(
        &mut self,
        peers: Vec<PeerSettings>,
        volumes: Vec<VolumeSettings>,
        suspend_without_data: bool,
    ) -> Result<(), Refusal> {
        for (peer, wanted) in self.peers.indices().zip(peers.iter()) {
            self.refuse_net_options(peer, wanted)?;
        }
        // I/O that is suspended for lack of data stays so until data is reachable or an operator resumes it.
        self.settings.suspend_without_data = suspend_without_data;
        let paces: Vec<_> = self.volumes.iter().map(|volume| volume.settings.resync).collect();
        for (state, settings) in self.volumes.iter_mut().zip(volumes) {
            state.settings = settings;
        }
        let mut sends_all_parameters = false;
        for (peer, wanted) in self.peers.indices().zip(peers) {
            sends_all_parameters |= self.apply_net_options(peer, wanted);
        }
        for (volume, before) in self.volumes.indices().zip(paces) {
            if sends_all_parameters || before != self.volumes[volume].settings.resync {
                self.apply_local_sync_rate(volume);
            }
        }
        Ok(())
    }

    /// Stores a peer's new net options. Returns true if an option that the handshake compares has changed.
    pub(crate) fn apply_net_options(&mut self, peer: PeerIndex, wanted: PeerSettings) -> bool {
        let before = self.peers[peer].own_protocol();
        let is_same = has_same_handshake_options(&self.peers[peer], &wanted);
        self.peers[peer].settings = wanted;
        if is_same {
            return false;
        }
        self.peers[peer].connection.set_new_options(true);
        let after = self.peers[peer].own_protocol();
        if self.peers[peer].connection.is_establishing() {
            // Retry now: the last attempt may have failed on an option that was just corrected.
            self.end_link(peer, ConnectionState::Unconnected);
            self.start_connecting(peer, Duration::ZERO);
        } else if before != after && self.peers[peer].version() >= VERSION_MIN {
            self.peers[peer].send_connection(&mut self.out, Stream::Data, &Packet::ProtocolUpdate(after));
        }
        true
    }

    pub(crate) fn refuse_net_options(&self, peer: PeerIndex, wanted: &PeerSettings) -> Result<(), Refusal> {
        let now = &self.peers[peer].settings;
        let Some(link) = self.peers[peer].link().filter(|_| !has_same_handshake_options(&self.peers[peer], wanted))
        else {
            return Ok(());
        };
        if !link.is_up() || self.is_in_handshake(peer) {
            let message = "a handshake is in progress; try again";
            return Err(Refusal::state(StateRefusal::InTransientState, message));
        }
        let states = || self.volumes.indices().map(|volume| self.view(volume, peer).conn);
        let is_verifying = states().any(|conn| matches!(conn, ConnectionState::VerifyS | ConnectionState::VerifyT));
        let is_resyncing = states().any(|conn| conn.is_syncing()) && !is_verifying;
        let both_primary = self.role == Role::Primary && self.peers[peer].role == Role::Primary;
        let sent_options = |settings: &PeerSettings| (settings.protocol, settings.allow_two_primaries);
        let name = &self.settings.name;
        let rows = [
            (
                link.version() < VERSION_MIN
                    && (sent_options(now) != sent_options(wanted) || now.digests.integrity != wanted.digests.integrity),
                ConfigurationRefusal::OnlineChangeNeedsPeer,
                Advice::verb(ReplicaVerb::Disconnect, name).note("then adjust on both nodes"),
            ),
            (
                both_primary && !wanted.allow_two_primaries,
                ConfigurationRefusal::BothPrimary,
                Advice::verb(ReplicaVerb::Secondary, name).at("on one of them"),
            ),
            (
                both_primary && wanted.protocol != ReplicationProtocol::C,
                ConfigurationRefusal::ProtocolCRequired,
                Advice::verb(ReplicaVerb::Secondary, name).at("on one of them"),
            ),
            (
                is_verifying && now.verify_alg != wanted.verify_alg,
                ConfigurationRefusal::VerifyRunning,
                Advice::command(&["wait-sync", name]),
            ),
            (
                is_resyncing && now.digests.csums != wanted.digests.csums,
                ConfigurationRefusal::CsumsDuringResync,
                Advice::command(&["wait-sync", name]),
            ),
        ];
        match rows.into_iter().find(|(is_refused, ..)| *is_refused) {
            Some((_, code, advice)) => Err(Refusal::configuration(code, code.text()).advise(advice)),
            None => Ok(()),
        }
    }

    /// Sets the NBD port offset that the handshake sends. Call it before the first event.
    pub fn set_nbd_port_offset(&mut self, offset: Option<u32>) {
        self.connection.set_own_nbd_port(offset);
    }
}
