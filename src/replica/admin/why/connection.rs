//! Explains why a peer is not connected.

use shimai_control::causes::DisconnectCause;
use shimai_control::status::{PeerStatus, PeerVolumeStatus};
use shimai_model::advice::{Advice, ReplicaVerb, Step};
use shimai_model::copies::CopyFault;
use shimai_model::finding::Finding;
use shimai_model::state::ConnectionState;

use super::{CREATE_MD_LOSS, Subject};

/// Explains the connection to a peer if it is not established.
pub(super) fn connection(subject: Subject<'_>, peer: &PeerStatus) -> Option<Finding> {
    if let Some(found) = left_behind(subject, peer) {
        return Some(found);
    }
    let name = &subject.status.name;
    let other = &peer.name;
    let because = peer.reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
    if peer.connection != ConnectionState::StandAlone
        && peer.connection < ConnectionState::WfReportParams
        && let Some((rule, advice)) = explain_mismatch(subject, peer.cause)
    {
        // The connection is retried forever and fails the same way each time.
        return Some(subject.finding(
            format!("{other} is reachable, but the connection is dropped{because}"),
            rule,
            advice,
        ));
    }
    match peer.connection {
        ConnectionState::StandAlone => Some(stand_alone(subject, peer)),
        ConnectionState::Disconnecting | ConnectionState::TearDown => Some(subject.finding(
            format!("the connection to {other} is being closed{because}"),
            "a closed connection is cleaned up before the next attempt",
            Advice::default(),
        )),
        ConnectionState::Unconnected
        | ConnectionState::Timeout
        | ConnectionState::BrokenPipe
        | ConnectionState::NetworkFailure
        | ConnectionState::ProtocolError => Some(subject.finding(
            format!("the connection to {other} was lost ({}){because}", peer.connection),
            "the node retries after connect-int",
            subject.command("wait-connect"),
        )),
        ConnectionState::WfConnection => Some(subject.finding(
            format!("{other} does not answer{because}"),
            "a node keeps connecting and listening until its peer responds, or until disconnect; both nodes must \
             be up, with the configured addresses and ports",
            Advice::verb(ReplicaVerb::Up, name).on(other).note("nothing needs to be done on this node"),
        )),
        ConnectionState::WfReportParams if !unannounced_volumes(peer).is_empty() => Some(subject.finding(
            format!(
                "{other} does not report volume {}, although its other volumes are connected",
                join_numbers(&unannounced_volumes(peer))
            ),
            "both nodes must have the same volumes; a volume that the peer lacks is not replicated",
            subject.command("adjust").on(other).condition(format!("after giving {name} the same volumes there")),
        )),
        ConnectionState::WfReportParams => Some(subject.finding(
            format!("{other} is reachable; the handshake is in progress{because}"),
            "nothing is replicated before the nodes have compared their options and generations",
            subject.command("wait-connect"),
        )),
        _ => None,
    }
}

/// Explains a connection that the Primary has closed because of a hung or slow copy, on either node.
fn left_behind(subject: Subject<'_>, peer: &PeerStatus) -> Option<Finding> {
    let is_connecting = peer.connection != ConnectionState::StandAlone && peer.connection < ConnectionState::Connected;
    let (node, fault) = match peer.cause {
        _ if !is_connecting => return None,
        DisconnectCause::PeerLeftBehind(fault) => (&peer.name, fault),
        DisconnectCause::LeftBehind(fault) => (&subject.status.node_name, fault),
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
    Some(subject.finding(format!("the copy on {node} is left behind: {cause}"), rule, subject.command("wait-connect")))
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
fn explain_mismatch(subject: Subject<'_>, cause: DisconnectCause) -> Option<(&'static str, Advice)> {
    match cause {
        DisconnectCause::Authentication => Some((
            "both nodes must have the same shared-secret and cram-hmac-alg",
            subject
                .command("adjust")
                .condition("after making net { cram-hmac-alg, shared-secret } equal on both nodes"),
        )),
        DisconnectCause::OptionMismatch => Some((
            "protocol, after-sb-…, allow-two-primaries, data-integrity-alg and verify-alg must be the same on both nodes",
            subject.command("adjust").condition("after making the net section equal on both nodes"),
        )),
        DisconnectCause::ProtocolVersion => Some((
            "the nodes need a common protocol version between 86 and 101",
            subject.command("connect").condition("after updating the older node"),
        )),
        _ => None,
    }
}

/// Explains a StandAlone connection.
fn stand_alone(subject: Subject<'_>, peer: &PeerStatus) -> Finding {
    let name = &subject.status.name;
    let other = &peer.name;
    let demote = match subject.status.is_granted {
        true => Advice::cluster(&["resource", "restart", name]),
        false => Advice::verb(ReplicaVerb::Secondary, name),
    };
    let connect = subject.connect_step();
    let then_connect = format!("then on both: {connect}");
    let discard = Step::command(&["connect", "--discard-my-data", name]);
    let discard_loss = "--discard-my-data discards what that node wrote since the split";
    let reason = peer.reason.as_deref().unwrap_or("no connection was requested, or it was closed with disconnect");
    let fact = format!("not connected to {other}, and not trying to connect: {reason}");
    let (rule, advice) = match peer.cause {
        DisconnectCause::LoserInUse => (
            "after-sb-… discards this node's changes regardless of --discard-my-data, but data is never replaced \
             while applications use it",
            demote
                .then(discard)
                .note("here; to keep this node's changes instead, set after-sb-… to disconnect on both first")
                .note(discard_loss),
        ),
        DisconnectCause::SplitBrain => {
            let resolve = Step::command(&["split-brain", "resolve", "--keep", "NODE", name]);
            let advice = Advice::from(discard)
                .at("on the node whose changes are discarded, as Secondary")
                .note(format!("on the other: {connect}"))
                .note(format!("where both run shimai: {resolve}"))
                .note(discard_loss)
                .note("split-brain resolve discards what the node not kept wrote since the split");
            let rule = "both nodes wrote while disconnected, and no automatic policy (after-sb-…) chooses whose changes to discard";
            (rule, advice)
        }
        DisconnectCause::UnrelatedData => (
            "disks with unrelated generations are never resynced automatically, because one of them may be the \
             wrong disk",
            Advice::command(&["create-md", "--force", name])
                .at("on the node whose data is discarded")
                .condition("after down; then up")
                .note(CREATE_MD_LOSS),
        ),
        DisconnectCause::SourceInconsistent => {
            let advice = demote.then(Step::force_primary(name)).at("on the node whose data to keep").note(then_connect);
            let rule = "both disks are Inconsistent, and an Inconsistent disk cannot be a resync source until an operator forces it";
            (rule, subject.forcing(advice, None))
        }
        DisconnectCause::TwoPrimaries => (
            "two Primaries do not connect without allow-two-primaries",
            demote.at("on the node that should not serve").note(then_connect),
        ),
        DisconnectCause::PrimaryBlocksResync => (
            "a Primary's data is never overwritten, so this resync cannot start while the node is Primary",
            demote.at("on the Primary").note(then_connect),
        ),
        DisconnectCause::OtherGeneration => (
            "a diskless Primary accepts only the generation that its applications have seen, because another may \
             contain other writes",
            demote.then(connect),
        ),
        DisconnectCause::PeerTooSmall => (
            "a peer whose disk is smaller than the volume is refused, because the end of the data would have no copy",
            Advice::from(connect).condition(format!("after giving {other} a larger disk")),
        ),
        cause => explain_mismatch(subject, cause)
            .unwrap_or_else(|| ("a StandAlone node does not connect until it is told to", connect.into())),
    };
    subject.finding(fact, rule, advice)
}
