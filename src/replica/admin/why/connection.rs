//! Explains why a peer is not connected.

use shimai_control::causes::DisconnectCause;
use shimai_control::status::{PeerStatus, PeerVolumeStatus, ResourceStatus};
use shimai_model::copies::CopyFault;
use shimai_model::state::ConnectionState;

use super::{Explanation, explanation};

/// Explains the connection to a peer if it is not established.
pub(super) fn connection(status: &ResourceStatus, peer: &PeerStatus) -> Option<Explanation> {
    if let Some(found) = left_behind(status, peer) {
        return Some(found);
    }
    let (name, other) = (&status.name, &peer.name);
    let because = peer.reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
    if peer.connection != ConnectionState::StandAlone
        && peer.connection < ConnectionState::WfReportParams
        && let Some((rule, command)) = explain_mismatch(name, peer.cause)
    {
        // The connection is retried forever and fails the same way each time.
        return Some(explanation(
            format!("{other} is reachable, but the connection is dropped{because}"),
            rule,
            command,
        ));
    }
    match peer.connection {
        ConnectionState::StandAlone => Some(stand_alone(status, peer)),
        ConnectionState::Disconnecting | ConnectionState::TearDown => Some(explanation(
            format!("the connection to {other} is being closed{because}"),
            "a closed connection is cleaned up before the next attempt",
            None,
        )),
        ConnectionState::Unconnected
        | ConnectionState::Timeout
        | ConnectionState::BrokenPipe
        | ConnectionState::NetworkFailure
        | ConnectionState::ProtocolError => Some(explanation(
            format!("the connection to {other} was lost ({}){because}", peer.connection),
            "the node retries after connect-int",
            format!("shimai wait-connect {name}"),
        )),
        ConnectionState::WfConnection => Some(explanation(
            format!("{other} does not answer{because}"),
            "a node keeps connecting and listening until its peer responds, or until disconnect; both nodes must \
             be up, with the configured addresses and ports",
            format!("shimai up {name}    (on {other}; nothing needs to be done on this node)"),
        )),
        ConnectionState::WfReportParams if !unannounced_volumes(peer).is_empty() => Some(explanation(
            format!(
                "{other} does not report volume {}, although its other volumes are connected",
                join_numbers(&unannounced_volumes(peer))
            ),
            "both nodes must have the same volumes; a volume that the peer lacks is not replicated",
            format!("shimai adjust {name}    (on {other}, after giving {name} the same volumes there)"),
        )),
        ConnectionState::WfReportParams => Some(explanation(
            format!("{other} is reachable; the handshake is in progress{because}"),
            "nothing is replicated before the nodes have compared their options and generations",
            format!("shimai wait-connect {name}"),
        )),
        _ => None,
    }
}

/// Explains a connection that the Primary has closed because of a hung or slow copy, on either node.
fn left_behind(status: &ResourceStatus, peer: &PeerStatus) -> Option<Explanation> {
    let is_connecting = peer.connection != ConnectionState::StandAlone && peer.connection < ConnectionState::Connected;
    let (node, fault) = match peer.cause {
        _ if !is_connecting => return None,
        DisconnectCause::PeerLeftBehind(fault) => (&peer.name, fault),
        DisconnectCause::LeftBehind(fault) => (&status.node_name, fault),
        _ => return None,
    };
    let cause = fault.text();
    let rule = match fault {
        CopyFault::LinkSilent => {
            "the copy returns by itself when its link works; check that node, the network and the firewalls"
        }
        CopyFault::LinkStalled => {
            "the copy returns by itself when its link carries large packets; check the MTU along the path"
        }
        _ => "the copy returns by itself when its disk passes a test write; check the disk and the kernel log there",
    };
    let name = &status.name;
    Some(explanation(
        format!("the copy on {node} is left behind: {cause}"),
        rule,
        format!("shimai wait-connect {name}"),
    ))
}

/// The numbers of the volumes that the peer has not announced although others are connected.
pub(super) fn unannounced_volumes(peer: &PeerStatus) -> Vec<u16> {
    let is_announced = |volume: &&PeerVolumeStatus| volume.replication >= ConnectionState::Connected;
    if peer.connection != ConnectionState::WfReportParams || !peer.volumes.iter().any(|volume| is_announced(&volume)) {
        return Vec::new();
    }
    peer.volumes.iter().filter(|volume| !is_announced(volume)).map(|volume| volume.number).collect()
}

/// Formats numbers as a list, such as `1, 2`.
fn join_numbers(numbers: &[u16]) -> String {
    numbers.iter().map(u16::to_string).collect::<Vec<_>>().join(", ")
}

/// The rule and remedy for a mismatch in authentication, options or protocol version.
fn explain_mismatch(name: &str, cause: DisconnectCause) -> Option<(&'static str, String)> {
    match cause {
        DisconnectCause::Authentication => Some((
            "both nodes must have the same shared-secret and cram-hmac-alg",
            format!(
                "shimai adjust {name}    (after making net {{ cram-hmac-alg, shared-secret }} equal on both nodes)"
            ),
        )),
        DisconnectCause::OptionMismatch => Some((
            "protocol, after-sb-…, allow-two-primaries, data-integrity-alg and verify-alg must be the same on both nodes",
            format!("shimai adjust {name}    (after making the net section equal on both nodes)"),
        )),
        DisconnectCause::ProtocolVersion => Some((
            "the nodes need a common protocol version between 86 and 101",
            format!("shimai connect {name}    (after updating the older node)"),
        )),
        _ => None,
    }
}

/// Explains a StandAlone connection.
fn stand_alone(status: &ResourceStatus, peer: &PeerStatus) -> Explanation {
    let (name, other) = (&status.name, &peer.name);
    let demote = if status.is_granted { "resource restart" } else { "secondary" };
    let reason = peer.reason.as_deref().unwrap_or("no connection was requested, or it was closed with disconnect");
    let fact = format!("not connected to {other}, and not trying to connect: {reason}");
    let (rule, command) = match peer.cause {
        DisconnectCause::LoserInUse => (
            "after-sb-… discards this node's changes regardless of --discard-my-data, but data is never replaced \
             while applications use it",
            format!(
                "shimai {demote} {name} && shimai connect --discard-my-data {name}    (here; to keep this node's changes \
                 instead, set after-sb-… to disconnect on both first)"
            ),
        ),
        DisconnectCause::SplitBrain => (
            "both nodes wrote while disconnected, and no automatic policy (after-sb-…) chooses whose changes to \
             discard",
            format!(
                "shimai connect --discard-my-data {name}    (on the node whose changes are discarded, as \
                 Secondary; on the other: shimai connect {name}; where both run shimai: shimai split-brain resolve \
                 --keep NODE {name})"
            ),
        ),
        DisconnectCause::UnrelatedData => (
            "disks with unrelated generations are never resynced automatically, because one of them may be the \
             wrong disk",
            format!("shimai create-md --force {name}    (on the node whose data is discarded, after down; then up)"),
        ),
        DisconnectCause::SourceInconsistent => (
            "both disks are Inconsistent, and an Inconsistent disk cannot be a resync source until an operator \
             forces it",
            format!(
                "shimai {demote} {name} && shimai primary --force {name}    (on the node whose data to keep; then \
                 on both: shimai connect {name})"
            ),
        ),
        DisconnectCause::TwoPrimaries => (
            "two Primaries do not connect without allow-two-primaries",
            format!(
                "shimai {demote} {name}    (on the node that should not serve; then on both: shimai connect {name})"
            ),
        ),
        DisconnectCause::PrimaryBlocksResync => (
            "a Primary's data is never overwritten, so this resync cannot start while the node is Primary",
            format!("shimai {demote} {name}    (on the Primary; then on both: shimai connect {name})"),
        ),
        DisconnectCause::OtherGeneration => (
            "a diskless Primary accepts only the generation that its applications have seen, because another may \
             contain other writes",
            format!("shimai {demote} {name} && shimai connect {name}"),
        ),
        DisconnectCause::PeerTooSmall => (
            "a peer whose disk is smaller than the volume is refused, because the end of the data would have no copy",
            format!("shimai connect {name}    (after giving {other} a larger disk)"),
        ),
        _ => explain_mismatch(name, peer.cause).unwrap_or_else(|| {
            ("a StandAlone node does not connect until it is told to", format!("shimai connect {name}"))
        }),
    };
    explanation(fact, rule, command)
}
