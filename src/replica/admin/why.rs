//! `shimai why` for a resource: explains its state with the facts, the rule that applies, and the next command.
//!
//! It is a pure function of the status. It returns nothing for a healthy resource: connected, both disks UpToDate,
//! nothing suspended. Conditions that need no command, such as a running resync, are listed too.
//!
//! `daemon` and `cli` explain resources that are not running and unusable configurations.

#[cfg(test)]
mod tests;

mod causes;
pub(super) mod checksums;
mod connection;
mod disk;
mod replication;

use shimai_control::causes::DisconnectCause;
use shimai_control::status::{PeerStatus, ResourceStatus};
use shimai_model::state::{ConnectionState, DiskState, Role};

use self::connection::{connection, unannounced_volumes};
use self::disk::{disk, restore_data_command};
use self::replication::replication;

/// One problem with a resource, with its cause and remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Explanation {
    /// The observed condition.
    pub fact: String,
    /// The rule that leads to this condition.
    pub rule: String,
    /// The suggested command, or `None` if the operator only has to wait.
    pub command: Option<String>,
}

fn explanation(fact: impl Into<String>, rule: &str, command: impl Into<Option<String>>) -> Explanation {
    Explanation { fact: fact.into(), rule: rule.to_owned(), command: command.into() }
}

/// Lists all problems of a resource, the most urgent first.
#[must_use]
pub fn explain(status: &ResourceStatus) -> Vec<Explanation> {
    let copies = status.copies.as_ref();
    let is_multi_copy = status.is_multi_copy;
    // Without the cluster's record of the copies, no host connects and none is promoted.
    let is_recorded = copies.is_none_or(|copies| !copies.copies.is_empty());
    let is_offline =
        |peer: &PeerStatus| copies.iter().flat_map(|it| &it.copies).any(|it| it.is_offline && it.node == peer.name);
    let mut found = suspended(status);
    let is_left_behind = status.peers.iter().any(|peer| matches!(peer.cause, DisconnectCause::LeftBehind(_)));
    // The explanations of an old disk assume a single peer, which cannot be reached.
    let is_explained = |disk: DiskState| !(is_multi_copy || is_left_behind) || disk <= DiskState::Failed;
    for volume in status.volumes.iter().filter(|volume| is_explained(volume.disk)) {
        let peer = sole_peer(status).and_then(|peer| Some((peer, peer.volume(volume.number)?)));
        // A volume that the peer lacks cannot get data from there, and `connection` already explains it.
        let is_missing_on_peer = peer.is_some_and(|(peer, _)| unannounced_volumes(peer).contains(&volume.number));
        if !is_missing_on_peer || volume.disk <= DiskState::Failed {
            found.extend(disk(status, volume, peer));
        }
    }
    for peer in status.peers.iter().filter(|peer| is_recorded && !is_offline(peer)) {
        found.extend(connection(status, peer));
        for volume in peer.volumes.iter().filter(|it| !is_multi_copy || it.replication > ConnectionState::Connected) {
            match causes::stalled(status, peer, volume) {
                Some(stalled) => found.push(stalled),
                None => found.extend(replication(status, peer, volume)),
            }
        }
    }
    found.extend(role(status).filter(|_| is_recorded && !is_left_behind));
    found.iter_mut().filter_map(|explanation| explanation.command.as_mut()).for_each(causes::add_consequences);
    found
}

/// The only peer, if one is configured. Code that would be wrong with several peers calls this.
fn sole_peer(status: &ResourceStatus) -> Option<&PeerStatus> {
    status.peers.first()
}

/// Formats a suggested command with notes in parentheses, such as where to run it or what to do first.
fn with_notes(command: impl AsRef<str>, notes: &[&str]) -> String {
    let command = command.as_ref();
    if notes.is_empty() { format!("shimai {command}") } else { format!("shimai {command}    ({})", notes.join("; ")) }
}

/// The command that makes the peer reachable. If this node is already connecting, the peer must be brought up.
fn reconnect_command(name: &str, peer: Option<&PeerStatus>, notes: &[&str]) -> String {
    match peer {
        Some(peer) if peer.connection >= ConnectionState::WfReportParams => {
            with_notes(format!("wait-connect {name}"), notes)
        }
        Some(peer) if peer.connection != ConnectionState::StandAlone => {
            let place = format!("on {}; this node is already trying to connect", peer.name);
            with_notes(format!("up {name}"), &[&[place.as_str()], notes].concat())
        }
        _ => with_notes(format!("connect {name}"), notes),
    }
}

/// Explains why application I/O is suspended.
fn suspended(status: &ResourceStatus) -> Vec<Explanation> {
    let name = &status.name;
    let mut found = Vec::new();
    if status.suspended.user {
        found.push(explanation(
            "application I/O is suspended: an operator suspended it",
            "suspend-io holds reads and writes until resume-io",
            format!("shimai resume-io {name}"),
        ));
    }
    if status.suspended.no_data {
        found.push(explanation(
            "application I/O is suspended: neither this disk nor the peer's can be used",
            "on-no-data-accessible suspend-io: requests wait for data instead of failing; only the disk that was in use last \
             has it",
            restore_data_command(status),
        ));
    }
    if status.is_multi_copy {
        // The status of the copies explains why replies are held.
    } else if status.suspended.fencing && status.is_granted {
        found.push(explanation(
            "application I/O is suspended: a copy is lost, and the cluster still lists it as in sync",
            "an acknowledged write must be on every in-sync copy, and removing a copy from that set needs quorum",
            "shimai quorum explain".to_owned(),
        ));
    } else if status.suspended.fencing {
        let other = sole_peer(status).map_or("the peer", |peer| &peer.name);
        found.push(explanation(
            format!("application I/O is suspended: it is not known whether {other} is in use"),
            "fencing resource-and-stonith: I/O waits until the fence-peer handler has fenced the peer, or the peer \
             is back",
            with_notes(
                format!("up {name}"),
                &[
                    &format!("on {other}; this node is already trying to connect"),
                    &format!("if {other} is certainly not in use: shimai resume-io {name}"),
                ],
            ),
        ));
    }
    found
}

/// Explains that no reachable node is Primary.
fn role(status: &ResourceStatus) -> Option<Explanation> {
    if status.role == Role::Primary || status.peers.iter().any(|peer| peer.role == Role::Primary) {
        return None;
    }
    let absent = status.peers.iter().find(|peer| peer.connection < ConnectionState::Connected);
    if status.is_granted && absent.is_some() {
        return Some(explanation(
            "no connected node is Primary, but a disconnected node may serve the volume",
            "this node knows only the roles of its connected peers; the cluster knows which node serves the volume",
            "shimai status".to_owned(),
        ));
    }
    if status.is_granted {
        return Some(explanation(
            "no reachable node is Primary: applications cannot open the volume for writing",
            "the cluster promotes a node with an in-sync copy; run `why` on the volume's service to see what \
             prevents that",
            "shimai status".to_owned(),
        ));
    }
    // Without a connection, a promotion runs fence-peer for a Consistent disk.
    let least = if absent.is_some() { DiskState::Consistent } else { DiskState::UpToDate };
    let is_good = status.volumes.iter().all(|volume| volume.disk >= least);
    let risk = absent.map(|peer| format!("{} is not connected: this gives up any writes that only it has", peer.name));
    let has_good_peer = status.peers.iter().any(|peer| {
        peer.connection >= ConnectionState::Connected
            && peer.volumes.iter().all(|volume| volume.peer_disk >= DiskState::UpToDate)
    });
    (is_good || has_good_peer).then(|| {
        explanation(
            "no reachable node is Primary: applications cannot open the volume for writing",
            "exactly one node writes, and it is promoted by an operator or a manager",
            with_notes(format!("primary {}", status.name), risk.as_deref().as_slice()),
        )
    })
}
