//! Recovers the causes from the sentences of a released status, for callers and members that send nothing else.
//!
//! Only this module may recognize the sentences of earlier releases.

use shimai_model::copies::CopyFault;
use shimai_model::state::{ConnectionState, DiskState};

use super::{Causes, DetachCause, DisconnectCause};
use crate::status::{PeerStatus, PeerVolumeStatus, ResourceStatus, VolumeStatus};

/// Lowercase keywords, in the order in which they decide.
const DISCONNECT_KEYWORDS: &[(&[&str], DisconnectCause)] = &[
    (&["a policy decides against"], DisconnectCause::LoserInUse),
    (&["split"], DisconnectCause::SplitBrain),
    (&["unrelated"], DisconnectCause::UnrelatedData),
    (&["but i am inconsistent"], DisconnectCause::SourceInconsistent),
    (&["multiple primaries"], DisconnectCause::TwoPrimaries),
    (&["but i am primary", "and feature flags"], DisconnectCause::PrimaryBlocksResync),
    (&["can only connect to data"], DisconnectCause::OtherGeneration),
    (&["auth", "secret", "hmac", "challenge"], DisconnectCause::Authentication),
    (&["option", "differ", "mismatch", "incompatible", "disagree", "settings"], DisconnectCause::OptionMismatch),
    (&["version"], DisconnectCause::ProtocolVersion),
    (&["smaller", "size"], DisconnectCause::PeerTooSmall),
];

const DETACH_KEYWORDS: &[(&[&str], DetachCause)] = &[
    (&["the disk has grown;"], DetachCause::Grown),
    (&["does not complete its requests", "is much slower", "is still slow"], DetachCause::Faulty),
    (&["node id: configured"], DetachCause::WrongNodeId),
    (&["disks have swapped names"], DetachCause::WrongOwner),
    (&["refused by the handshake"], DetachCause::RefusedByHandshake),
];

/// The start of a warning's fact or rule up to release 0.3.0, and its code. Clients need no other codes.
const WARNING_CODES: &[(&str, &str)] = &[
    ("it is unreachable", "node-unreachable"),
    ("its health is unknown", "health-unknown"),
    ("one more failure can stop the cluster", "no-spare-vote"),
    ("it would stop if ", "no-failover"),
    ("it is not up on this node", "not-up"),
    ("its thread is not responding", "thread-failed"),
    ("failures count against a node until they are cleaned up", "service-failed"),
];

/// The name of the finding code for a warning that came without one.
pub fn warning_code(fact: &str, rule: &str) -> Option<&'static str> {
    WARNING_CODES.iter().find(|(start, _)| fact.starts_with(start) || rule.starts_with(start)).map(|(_, code)| *code)
}

impl Causes {
    /// The causes for a status that came without any.
    pub fn of_released(status: &ResourceStatus) -> Self {
        Self { is_multi_copy: shows_multi_copy_rules(status), ..Self::default() }
    }

    /// The cause of the peer's reason, if it has one.
    pub fn of_peer(&self, peer: &PeerStatus) -> Option<DisconnectCause> {
        let reason = peer.reason.as_deref()?;
        Some(self.peers.get(&peer.name).copied().unwrap_or_else(|| disconnect_cause(reason)))
    }

    /// The cause of the volume's reason, if it has one.
    pub fn of_disk(&self, volume: &VolumeStatus) -> Option<DetachCause> {
        let reason = volume.reason.as_deref()?;
        let cause = self.disks.get(&volume.number).copied().or_else(|| find_keyword(DETACH_KEYWORDS, reason));
        Some(cause.unwrap_or(DetachCause::Other))
    }
}

impl PeerStatus {
    /// The reason why the peer is disconnected, unless an operator has asked for that.
    pub fn fault(&self) -> Option<&str> {
        self.reason.as_deref().filter(|reason| !reason.contains("by the operator"))
    }
}

fn disconnect_cause(reason: &str) -> DisconnectCause {
    if let Some(fault) = CopyFault::all().find(|fault| reason.starts_with(fault.text())) {
        DisconnectCause::PeerLeftBehind(fault)
    } else if let Some(fault) = CopyFault::all().find(|fault| reason.starts_with(fault.own_text())) {
        DisconnectCause::LeftBehind(fault)
    } else if reason.starts_with("cannot reach") {
        // This message contains a node name or address, which could match any keyword.
        DisconnectCause::Other
    } else {
        find_keyword(DISCONNECT_KEYWORDS, &reason.to_lowercase()).unwrap_or(DisconnectCause::Other)
    }
}

fn find_keyword<T: Copy>(table: &[(&[&str], T)], reason: &str) -> Option<T> {
    table.iter().find(|(keywords, _)| keywords.iter().any(|keyword| reason.contains(keyword))).map(|(_, cause)| *cause)
}

/// Whether the status can only be that of a multi-copy resource: it has several peers, or its copy or the peer's is
/// a connected asynchronous one. Such a copy stays Outdated, and in a pair a connected disk does not.
fn shows_multi_copy_rules(status: &ResourceStatus) -> bool {
    let [peer] = &status.peers[..] else { return status.peers.len() > 1 };
    let is_asynchronous = |(volume, link): (&VolumeStatus, &PeerVolumeStatus)| {
        let disks = (volume.disk.min(link.peer_disk), volume.disk.max(link.peer_disk));
        link.replication == ConnectionState::Connected && disks == (DiskState::Outdated, DiskState::UpToDate)
    };
    status.is_granted && peer.protocol == Some('A') && status.volumes.iter().zip(&peer.volumes).any(is_asynchronous)
}
