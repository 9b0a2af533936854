//! Exchanges resync parameters with P_SYNC_PARAM, in the handshake and at any later time.
//!
//! The peer's rate controller parameters replace the local ones. The last sender wins, so that an operator can change
//! them on either node (drbd-semantics 1.16). They apply until the peer sends others or the local configuration
//! changes. This node always sends its configured values. `c-min-rate` is not sent: each node protects its own
//! applications.
//!
//! `verify-alg` and `csums-alg` must match during the handshake. A later change by the peer is adopted into the local
//! settings, so that the next handshake matches too.

use shimai_control::causes::DisconnectCause;
use shimai_wire::packet::SyncParam;

use super::Failure;
use super::digests::NamedHash;
use super::state::PeerVolumeConnection;
use crate::action::LogLevel;
use crate::connection::reason::DisconnectReason;
use crate::output::Output;
use crate::settings::{PeerSettings, ResyncSettings, VolumeSettings};

/// The upper limits of the options, also enforced on the peer's values: the plan allocates one slot per step of
/// `c-plan-ahead`.
const RATE_KIB_MAX: u32 = 8 << 20;
const PLAN_AHEAD_MAX: u32 = 300;
const DELAY_TARGET_MAX: u32 = 100;
const FILL_TARGET_MAX: u32 = 1 << 20;
const MAX_RATE_KIB_MAX: u32 = 4 << 20;

/// The local parameters overridden by those that the peer sent, clamped to their valid ranges.
fn overridden_by(own: ResyncSettings, theirs: &SyncParam, version: u32) -> ResyncSettings {
    let received = ResyncSettings { rate_kib: theirs.resync_rate.clamp(1, RATE_KIB_MAX), ..own };
    if version < 95 {
        return received;
    }
    ResyncSettings {
        plan_ahead: theirs.c_plan_ahead.min(PLAN_AHEAD_MAX),
        delay_target: theirs.c_delay_target.clamp(1, DELAY_TARGET_MAX),
        fill_target: theirs.c_fill_target.min(FILL_TARGET_MAX),
        max_rate_kib: theirs.c_max_rate.min(MAX_RATE_KIB_MAX),
        ..received
    }
}

/// The parameters that this node sends.
pub(crate) fn own_parameters(resync: &ResyncSettings, settings: &PeerSettings) -> SyncParam {
    SyncParam {
        resync_rate: resync.rate_kib,
        verify_alg: settings.verify_alg.clone(),
        csums_alg: NamedHash::wire_name(settings.digests.csums.as_ref()),
        c_plan_ahead: resync.plan_ahead,
        c_delay_target: resync.delay_target,
        c_fill_target: resync.fill_target,
        // DRBD 8.4 would read 0 as a rate of zero rather than as unlimited.
        c_max_rate: if resync.max_rate_kib == 0 { MAX_RATE_KIB_MAX } else { resync.max_rate_kib },
    }
}

/// Checks the peer's `verify-alg` and `csums-alg` during the handshake, and adopts a change once connected. An empty name
/// then changes nothing.
pub(crate) fn on_peer_algorithms(
    out: &mut Output,
    settings: &mut PeerSettings,
    theirs: &SyncParam,
    version: u32,
    is_connected: bool,
) -> Result<(), Failure> {
    let rows = [
        ("verify-alg", settings.verify_alg.clone(), &theirs.verify_alg, 88),
        ("csums-alg", NamedHash::wire_name(settings.digests.csums.as_ref()), &theirs.csums_alg, 89),
    ];
    for (option, own, theirs, since) in rows {
        if version < since || own == *theirs {
            continue;
        }
        if !is_connected {
            let reason = format!("Different {option} settings. me=\"{own}\" peer=\"{theirs}\"");
            return Err(Failure::OptionMismatch(DisconnectReason::new(DisconnectCause::OptionMismatch, reason)));
        }
        if theirs.is_empty() {
            continue;
        }
        let Some(algorithm) = NamedHash::from_name(theirs) else {
            let reason = format!("the peer switched to {option} \"{theirs}\", which this node does not support");
            return Err(Failure::Fatal(reason.into()));
        };
        match option {
            "csums-alg" => settings.digests.csums = Some(algorithm),
            _ => settings.verify_alg.clone_from(theirs),
        }
        let peer = &settings.name;
        let name = theirs;
        out.log(LogLevel::Info, format!("peer {peer}: using {option}: \"{name}\""));
    }
    Ok(())
}

impl PeerVolumeConnection {
    /// The resync controller parameters in effect: the peer's if it sent some, otherwise the configured ones.
    pub(crate) fn resync_settings(&self, volume: &VolumeSettings) -> ResyncSettings {
        self.peer_resync_settings.unwrap_or(volume.resync)
    }

    /// Returns to the configured parameters, because they have changed.
    pub(crate) fn forget_peer_rate(&mut self) {
        self.peer_resync_settings = None;
    }

    /// Adopts the rate parameters of the peer `name`. Returns them if they differ from those in effect.
    pub(crate) fn on_peer_rate(
        &mut self,
        out: &mut Output,
        volume: &VolumeSettings,
        name: &str,
        theirs: &SyncParam,
        version: u32,
    ) -> Option<ResyncSettings> {
        let received = overridden_by(volume.resync, theirs, version);
        if received == self.resync_settings(volume) {
            return None;
        }
        self.peer_resync_settings = Some(received);
        let number = volume.number;
        let pace = format!(
            "resync-rate {}, c-plan-ahead {}, c-delay-target {}, c-fill-target {}s, c-max-rate {}",
            received.rate_kib, received.plan_ahead, received.delay_target, received.fill_target, received.max_rate_kib
        );
        out.log(LogLevel::Info, format!("volume {number}, peer {name}: using the peer's resync rate settings: {pace}"));
        Some(received)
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

    fn received() -> SyncParam {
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
        let all = ResyncSettings {
            rate_kib: 5000,
            plan_ahead: 0,
            delay_target: 7,
            fill_target: 0,
            max_rate_kib: 900,
            min_rate_kib: 99,
        };
        assert_eq!(overridden_by(OWN, &received(), 95), all);
        assert_eq!(overridden_by(OWN, &received(), 94), ResyncSettings { rate_kib: 5000, ..OWN });
    }

    #[test]
    fn out_of_range_peer_parameters_are_clamped() {
        let max = u32::MAX;
        let extreme = SyncParam {
            resync_rate: 0,
            c_plan_ahead: max,
            c_delay_target: 0,
            c_fill_target: max,
            c_max_rate: max,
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
        assert_eq!(overridden_by(OWN, &extreme, 101), expected);
    }
}
