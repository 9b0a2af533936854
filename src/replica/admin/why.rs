//! `shimai why` for a resource: explains its state with the facts, the rule that applies, and the next command.
//!
//! It is a pure function of the status. It returns nothing for a healthy resource: connected, both disks UpToDate,
//! nothing suspended. Conditions that need no command, such as a running resync, are listed too.
//!
//! `daemon` and `cli` explain resources that are not running and unusable configurations.

#[cfg(test)]
mod tests;

pub(super) mod checksums;
mod connection;
mod disk;
mod replication;
mod stalled;

use shimai_control::causes::DisconnectCause;
use shimai_control::status::{PeerStatus, ResourceStatus};
use shimai_model::advice::{Advice, ReplicaVerb, Step};
use shimai_model::finding::{Code, Finding};
use shimai_model::state::{ConnectionState, DiskState, Role};

use self::connection::{connection, unannounced_volumes};
use self::disk::{disk, restore_data_advice};
use self::replication::replication;
use self::stalled::stalled;

/// The note for any advice that names `create-md`.
const CREATE_MD_LOSS: &str = "create-md destroys that disk's metadata, and a full resync then overwrites its data";

/// What the cluster knows about a resource that is a volume of its catalog. The replica sees only a configured resource.
#[derive(Clone, Debug, Default)]
pub struct CatalogVolume {
    /// What replaces any advice that names `primary --force`, because a disk with newer data has been found.
    pub in_place_of_force: Option<Advice>,
}

/// The resource that is being explained.
#[derive(Clone, Copy)]
struct Subject<'a> {
    status: &'a ResourceStatus,
    catalog: Option<&'a CatalogVolume>,
}

impl Subject<'_> {
    fn finding(self, fact: impl Into<String>, rule: &str, advice: Advice) -> Finding {
        Code::Replica.finding(&self.status.name, fact, rule, advice)
    }

    /// What a sentence calls a volume: the name of a volume of the catalog, or else the number.
    fn label(self, number: u16) -> String {
        if self.catalog.is_some() { self.status.name.clone() } else { number.to_string() }
    }

    /// The advice to run a command that needs no review on the whole resource.
    fn command(self, verb: &str) -> Advice {
        Advice::command(&[verb, &self.status.name])
    }

    /// The advice to run a command that needs no review on one volume.
    fn volume_command(self, verb: &str, number: u16) -> Advice {
        Advice::command(&[verb, &self.target(number)])
    }

    /// A volume as the argument of a command.
    fn target(self, number: u16) -> String {
        format!("{}/{number}", self.status.name)
    }

    fn connect_step(self) -> Step {
        Step::command(&["connect", &self.status.name])
    }

    /// The advice that makes the nodes compare their generations again.
    fn reconnect(self) -> Advice {
        Advice::verb(ReplicaVerb::Disconnect, &self.status.name).then(self.connect_step())
    }

    /// The advice that makes the peer reachable. If this node is already connecting, the peer must be brought up.
    fn reach(self, peer: Option<&PeerStatus>) -> Advice {
        match peer {
            Some(peer) if peer.connection >= ConnectionState::WfReportParams => self.command("wait-connect"),
            Some(peer) if peer.connection != ConnectionState::StandAlone => self.bring_up(&peer.name),
            _ => self.command("connect"),
        }
    }

    fn bring_up(self, peer: &str) -> Advice {
        Advice::verb(ReplicaVerb::Up, &self.status.name).on(peer).note("this node is already trying to connect")
    }

    /// Completes advice that names `primary --force` by what that destroys, unless the cluster has a better command.
    fn forcing(self, advice: Advice, other_loss: Option<&str>) -> Advice {
        let replacement = self.catalog.and_then(|volume| volume.in_place_of_force.clone());
        replacement.unwrap_or_else(|| {
            let advice = advice.note("primary --force discards all data that only the other node has");
            other_loss.into_iter().fold(advice, Advice::note)
        })
    }
}

/// Lists all problems of a resource, the most urgent first. The status of a multi-copy resource should have its copies.
#[must_use]
pub fn explain(status: &ResourceStatus, catalog: Option<&CatalogVolume>) -> Vec<Finding> {
    let subject = Subject { status, catalog };
    let copies = status.copies.as_ref();
    let is_multi_copy = status.is_multi_copy;
    // Without the cluster's record of the copies, no host connects and none is promoted.
    let is_recorded = copies.is_none_or(|copies| !copies.copies.is_empty());
    let is_offline =
        |peer: &PeerStatus| copies.iter().flat_map(|it| &it.copies).any(|it| it.is_offline && it.node == peer.name);
    let mut found = suspended(subject);
    let is_left_behind = status.peers.iter().any(|peer| matches!(peer.cause, DisconnectCause::LeftBehind(_)));
    // The explanations of an old disk assume a single peer, which cannot be reached.
    let is_explained = |disk: DiskState| !(is_multi_copy || is_left_behind) || disk <= DiskState::Failed;
    for volume in status.volumes.iter().filter(|volume| is_explained(volume.disk)) {
        let peer = sole_peer(status).and_then(|peer| Some((peer, peer.volume(volume.number)?)));
        // A volume that the peer lacks cannot get data from there, and `connection` already explains it.
        let is_missing_on_peer = peer.is_some_and(|(peer, _)| unannounced_volumes(peer).contains(&volume.number));
        if !is_missing_on_peer || volume.disk <= DiskState::Failed {
            found.extend(disk(subject, volume, peer));
        }
    }
    for peer in status.peers.iter().filter(|peer| is_recorded && !is_offline(peer)) {
        found.extend(connection(subject, peer));
        for volume in peer.volumes.iter().filter(|it| !is_multi_copy || it.replication > ConnectionState::Connected) {
            match stalled(subject, peer, volume) {
                Some(stalled) => found.push(stalled),
                None => found.extend(replication(subject, peer, volume)),
            }
        }
    }
    found.extend(role(subject).filter(|_| is_recorded && !is_left_behind));
    found
}

/// The only peer, if one is configured. Code that would be wrong with several peers calls this.
fn sole_peer(status: &ResourceStatus) -> Option<&PeerStatus> {
    status.peers.first()
}

/// Explains why application I/O is suspended.
fn suspended(subject: Subject<'_>) -> Vec<Finding> {
    let status = subject.status;
    let mut found = Vec::new();
    if status.suspended.user {
        found.push(subject.finding(
            "application I/O is suspended: an operator suspended it",
            "suspend-io holds reads and writes until resume-io",
            subject.command("resume-io"),
        ));
    }
    if status.suspended.no_data {
        found.push(subject.finding(
            "application I/O is suspended: neither this disk nor the peer's can be used",
            "on-no-data-accessible suspend-io: requests wait for data instead of failing; only the disk that was in use last \
             has it",
            restore_data_advice(subject),
        ));
    }
    if status.is_multi_copy {
        // The status of the copies explains why replies are held.
    } else if status.suspended.fencing && status.is_granted {
        found.push(subject.finding(
            "application I/O is suspended: a copy is lost, and the cluster still lists it as in sync",
            "an acknowledged write must be on every in-sync copy, and removing a copy from that set needs quorum",
            Advice::command(&["quorum", "explain"]),
        ));
    } else if status.suspended.fencing {
        let other = sole_peer(status).map_or("the peer", |peer| &peer.name);
        let resume = subject.command("resume-io");
        found.push(subject.finding(
            format!("application I/O is suspended: it is not known whether {other} is in use"),
            "fencing resource-and-stonith: I/O waits until the fence-peer handler has fenced the peer, or the peer \
             is back",
            subject.bring_up(other).note(format!("if {other} is certainly not in use: {resume}")),
        ));
    }
    found
}

/// Explains that no reachable node is Primary.
fn role(subject: Subject<'_>) -> Option<Finding> {
    let status = subject.status;
    if status.role == Role::Primary || status.peers.iter().any(|peer| peer.role == Role::Primary) {
        return None;
    }
    let absent = status.peers.iter().find(|peer| peer.connection < ConnectionState::Connected);
    if status.is_granted && absent.is_some() {
        return Some(subject.finding(
            "no connected node is Primary, but a disconnected node may serve the volume",
            "this node knows only the roles of its connected peers; the cluster knows which node serves the volume",
            Advice::command(&["status"]),
        ));
    }
    if status.is_granted {
        return Some(subject.finding(
            "no reachable node is Primary: applications cannot open the volume for writing",
            "the cluster promotes a node with an in-sync copy; run `why` on the volume's service to see what \
             prevents that",
            Advice::command(&["status"]),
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
        subject.finding(
            "no reachable node is Primary: applications cannot open the volume for writing",
            "exactly one node writes, and it is promoted by an operator or a manager",
            risk.into_iter().fold(Advice::verb(ReplicaVerb::Primary, &status.name), Advice::note),
        )
    })
}
