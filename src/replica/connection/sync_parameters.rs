//! Exchanges resync parameters with P_SYNC_PARAM, in the handshake and at any later time.
//!
//! The peer's rate controller parameters replace the local ones. The last sender wins, so that an operator can change
//! them on either node (drbd-semantics 1.16). They apply until the peer sends others or the local configuration
//! changes. This node always sends its configured values. `c-min-rate` is not sent: each node protects its own
//! applications.
//!
//! `verify-alg` and `csums-alg` must match during the handshake. A later change by the peer is adopted into the local
//! settings, so that the next handshake matches too.

use super::digests::NamedHash;
use crate::model::state::ConnectionState;
use crate::replica::Resource;
use crate::replica::action::LogLevel;
use crate::replica::index::{PeerIndex, VolumeIndex};
use crate::replica::settings::ResyncSettings;
use crate::wire::framing::Stream;
use crate::wire::packet::{Packet, SyncParam};

/// The upper limits of the options, also enforced on the peer's values: the plan allocates one slot per step of
/// `c-plan-ahead`.
const RATE_KIB_MAX: u32 = 8 << 20;
const PLAN_AHEAD_MAX: u32 = 300;
const DELAY_TARGET_MAX: u32 = 100;
const FILL_TARGET_MAX: u32 = 1 << 20;
const MAX_RATE_KIB_MAX: u32 = 4 << 20;

/// The local parameters overridden by those that the peer sent, clamped to their valid ranges.
fn as_told(own: ResyncSettings, theirs: &SyncParam, version: u32) -> ResyncSettings {
    let told = ResyncSettings { rate_kib: theirs.resync_rate.clamp(1, RATE_KIB_MAX), ..own };
    if version < 95 {
        return told;
    }
    ResyncSettings {
        plan_ahead: theirs.c_plan_ahead.min(PLAN_AHEAD_MAX),
        delay_target: theirs.c_delay_target.clamp(1, DELAY_TARGET_MAX),
        fill_target: theirs.c_fill_target.min(FILL_TARGET_MAX),
        max_rate_kib: theirs.c_max_rate.min(MAX_RATE_KIB_MAX),
        ..told
    }
}

impl Resource {
    /// The resync controller parameters in effect: the peer's if it sent some, otherwise the configured ones.
    pub(in crate::replica) fn resync_settings(&self, volume: VolumeIndex, peer: PeerIndex) -> ResyncSettings {
        self.peers[peer].volumes[volume].connection.peer_resync_settings.unwrap_or(self.volumes[volume].settings.resync)
    }

    pub(in crate::replica) fn own_sync_parameters(&self, volume: VolumeIndex, peer: PeerIndex) -> SyncParam {
        let resync = &self.volumes[volume].settings.resync;
        let settings = &self.peers[peer].settings;
        SyncParam {
            resync_rate: resync.rate_kib,
            verify_alg: settings.verify_alg.clone(),
            csums_alg: NamedHash::wire_name(self.peers[peer].digests.csums.as_ref()),
            c_plan_ahead: resync.plan_ahead,
            c_delay_target: resync.delay_target,
            c_fill_target: resync.fill_target,
            // DRBD 8.4 would read 0 as a rate of zero rather than as unlimited.
            c_max_rate: if resync.max_rate_kib == 0 { MAX_RATE_KIB_MAX } else { resync.max_rate_kib },
        }
    }

    pub(in crate::replica) fn on_sync_parameters(&mut self, volume: VolumeIndex, peer: PeerIndex, theirs: &SyncParam) {
        let own = self.own_sync_parameters(volume, peer);
        let version = self.version(peer);
        let rows = [
            ("verify-alg", own.verify_alg, &theirs.verify_alg, 88),
            ("csums-alg", own.csums_alg, &theirs.csums_alg, 89),
        ];
        for (option, own, theirs, since) in rows {
            if version < since || own == *theirs {
                continue;
            }
            if self.view(volume, peer).conn < ConnectionState::Connected {
                let reason = format!("Different {option} settings. me=\"{own}\" peer=\"{theirs}\"");
                return self.refuse_terms(peer, &reason);
            }
            if !self.take_over_digest(peer, option, theirs) {
                let reason = format!("the peer switched to {option} \"{theirs}\", which this node does not support");
                return self.stand_alone(peer, &reason);
            }
        }
        self.take_over_pace(volume, peer, as_told(self.volumes[volume].settings.resync, theirs, version));
    }

    /// Adopts a digest that the peer changed while connected; an empty name changes nothing. Returns false if the
    /// algorithm is unknown.
    fn take_over_digest(&mut self, peer: PeerIndex, option: &str, name: &str) -> bool {
        if name.is_empty() {
            return true;
        }
        let Some(algorithm) = NamedHash::from_name(name) else { return false };
        match option {
            "csums-alg" => self.peers[peer].digests.csums = Some(algorithm),
            _ => name.clone_into(&mut self.peers[peer].settings.verify_alg),
        }
        let peer = self.peers[peer].settings.name.clone();
        self.log(LogLevel::Info, format!("peer {peer}: using {option}: \"{name}\""));
        true
    }

    /// Applies the locally changed resync rate settings, replacing the peer's, and sends them to the peer.
    pub(in crate::replica) fn tell_pace(&mut self, volume: VolumeIndex) {
        let own = self.volumes[volume].settings.resync;
        for peer in self.peers.indices() {
            let state = &mut self.peers[peer].volumes[volume];
            state.connection.peer_resync_settings = None;
            state.resync.set_rate(own);
            state.verify.set_rate(own);
            if self.view(volume, peer).conn >= ConnectionState::Connected {
                let parameters = Packet::SyncParam(self.own_sync_parameters(volume, peer));
                self.send(peer, Stream::Data, volume, &parameters);
            }
        }
    }

    fn take_over_pace(&mut self, volume: VolumeIndex, peer: PeerIndex, told: ResyncSettings) {
        if told == self.resync_settings(volume, peer) {
            return;
        }
        let state = &mut self.peers[peer].volumes[volume];
        state.connection.peer_resync_settings = Some(told);
        state.resync.set_rate(told);
        state.verify.set_rate(told);
        let (number, name) = (self.volumes[volume].settings.number, &self.peers[peer].settings.name);
        let pace = format!(
            "resync-rate {}, c-plan-ahead {}, c-delay-target {}, c-fill-target {}s, c-max-rate {}",
            told.rate_kib, told.plan_ahead, told.delay_target, told.fill_target, told.max_rate_kib
        );
        self.log(
            LogLevel::Info,
            format!("volume {number}, peer {name}: using the peer's resync rate settings: {pace}"),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: ResyncSettings = ResyncSettings {
        rate_kib: 250,
        plan_ahead: 20,
        delay_target: 10,
        fill_target: 100,
        max_rate_kib: 102_400,
        min_rate_kib: 99,
    };

    fn told() -> SyncParam {
        SyncParam {
            resync_rate: 5000,
            c_plan_ahead: 0,
            c_delay_target: 7,
            c_fill_target: 0,
            c_max_rate: 900,
            ..SyncParam::default()
        }
    }

    #[test]
    fn peer_parameters_override_local_ones_by_protocol_version() {
        let whole = ResyncSettings {
            rate_kib: 5000,
            plan_ahead: 0,
            delay_target: 7,
            fill_target: 0,
            max_rate_kib: 900,
            min_rate_kib: 99,
        };
        assert_eq!(as_told(OWN, &told(), 95), whole);
        assert_eq!(as_told(OWN, &told(), 94), ResyncSettings { rate_kib: 5000, ..OWN });
    }

    #[test]
    fn out_of_range_peer_parameters_are_clamped() {
        let most = u32::MAX;
        let wild = SyncParam {
            resync_rate: 0,
            c_plan_ahead: most,
            c_delay_target: 0,
            c_fill_target: most,
            c_max_rate: most,
            ..SyncParam::default()
        };
        let expected = ResyncSettings {
            rate_kib: 1,
            plan_ahead: 300,
            delay_target: 1,
            fill_target: 1 << 20,
            max_rate_kib: 4 << 20,
            min_rate_kib: 99,
        };
        assert_eq!(as_told(OWN, &wild, 101), expected);
    }
}
