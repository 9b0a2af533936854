//! Explains the state of a local disk.

use shimai_control::status::{PeerStatus, PeerVolumeStatus, ResourceStatus, VolumeStatus};
use shimai_model::state::{ConnectionState, DiskState};

use super::{Explanation, causes, explanation, reconnect_command, sole_peer, with_notes};

/// The command that restores data when neither disk is usable. It assumes that the peer's disk was in use last, and
/// notes the alternative.
pub(super) fn restore_data_command(status: &ResourceStatus) -> String {
    let (name, peer) = (&status.name, sole_peer(status));
    let Some(volume) = status.volumes.iter().find(|volume| volume.disk <= DiskState::Failed) else {
        return reconnect_command(name, peer, &[]);
    };
    let attach = format!("attach {name}/{}", volume.number);
    let own = format!("if this node's disk was lost last: shimai {attach}");
    match peer {
        Some(peer) if peer.connection < ConnectionState::Connected => reconnect_command(name, Some(peer), &[&own]),
        Some(peer) if peer.volume(volume.number).is_some_and(|it| it.peer_disk <= DiskState::Failed) => {
            with_notes(attach, &[&format!("on {}", peer.name), &own])
        }
        _ => with_notes(attach, &[]),
    }
}

/// Explains a local disk that is not UpToDate.
pub(super) fn disk(
    status: &ResourceStatus,
    volume: &VolumeStatus,
    peer: Option<(&PeerStatus, &PeerVolumeStatus)>,
) -> Option<Explanation> {
    let (name, number) = (&status.name, volume.number);
    let target = format!("{name}/{number}");
    let is_connected = peer.is_some_and(|(peer, _)| peer.connection >= ConnectionState::Connected);
    match volume.disk {
        DiskState::Diskless if volume.client => None,
        DiskState::Diskless => Some(explanation(
            format!(
                "volume {number} has no disk here: {}",
                volume.reason.as_deref().unwrap_or("it was not attached since the resource came up")
            ),
            "a diskless node uses the peer's disk; a disk with I/O errors is reattached automatically only if its \
             volume is managed, and a disk without metadata cannot be attached",
            causes::remedy_for_attach(name, &target, volume.cause),
        )),
        DiskState::Attaching => Some(explanation(
            format!("the metadata of volume {number} is being read"),
            "a disk is not used before its metadata has been checked",
            None,
        )),
        DiskState::Failed => Some(explanation(
            format!(
                "the disk of volume {number} is being detached{}; its pending I/O must complete first",
                volume.reason.as_ref().map_or_else(String::new, |reason| format!(" ({reason})"))
            ),
            "a disk is detached after a command, a refusal or an I/O error (on-io-error detach), and the peer's disk serves the I/O",
            with_notes(format!("detach {target} --force"), &["applications then no longer wait for it"]),
        )),
        DiskState::Negotiating => Some(explanation(
            format!("volume {number} is attached and its generations are being compared with the peer's"),
            "attaching a disk while connected needs a new handshake",
            None,
        )),
        DiskState::Inconsistent => {
            let is_resynced = peer.is_some_and(|(_, volume)| volume.replication > ConnectionState::Connected);
            inconsistent(name, volume, is_connected && is_resynced, peer)
        }
        DiskState::Outdated => Some(explanation(
            format!("the data of volume {number} is older than the peer's"),
            "an Outdated disk is never promoted or read, because the newer copy may hold acknowledged writes",
            update_disk_command(name, number, peer),
        )),
        DiskState::Consistent if is_connected && peer.is_some_and(|(_, it)| it.peer_disk <= DiskState::Failed) => {
            let other = peer.map_or("the peer", |(peer, _)| &peer.name);
            Some(explanation(
                format!("volume {number} is Consistent, and the detached disk on {other} may have newer data"),
                "a disk becomes UpToDate only when the other disk, or the other node's record of it, shows that it is current",
                with_notes(format!("attach {target}"), &[&format!("on {other}"), &lost_disk_command(name)]),
            ))
        }
        DiskState::Consistent => Some(explanation(
            format!("the data of volume {number} is consistent, but the peer may have newer data"),
            "after a start without the peer a disk is Consistent; the handshake, or an operator, makes it UpToDate",
            with_notes(format!("wait-connect {name}"), &[&lost_disk_command(name)]),
        )),
        DiskState::UpToDate | DiskState::Unknown => None,
    }
}

/// The last resort when the newer disk cannot be brought back, with its cost.
fn lost_disk_command(name: &str) -> String {
    format!("if the peer's disk is lost for good, give up the writes that only it has: shimai primary --force {name}")
}

/// The command that brings an Outdated disk up to date.
fn update_disk_command(name: &str, number: u16, peer: Option<(&PeerStatus, &PeerVolumeStatus)>) -> String {
    let target = format!("{name}/{number}");
    match peer {
        Some((peer, volume)) if peer.connection >= ConnectionState::Connected => match volume.peer_disk {
            _ if volume.replication > ConnectionState::Connected => with_notes(format!("wait-sync {target}"), &[]),
            disk if disk <= DiskState::Failed => {
                with_notes(format!("attach {target}"), &[&format!("on {}", peer.name), &lost_disk_command(name)])
            }
            _ => with_notes(format!("disconnect {name} && shimai connect {name}"), &[]),
        },
        peer => reconnect_command(name, peer.map(|(peer, _)| peer), &[&lost_disk_command(name)]),
    }
}

fn inconsistent(
    name: &str,
    volume: &VolumeStatus,
    is_resynced: bool,
    peer: Option<(&PeerStatus, &PeerVolumeStatus)>,
) -> Option<Explanation> {
    let number = volume.number;
    match peer.map_or(DiskState::Unknown, |(_, volume)| volume.peer_disk) {
        // `replication` explains a running or paused resync.
        _ if is_resynced => None,
        DiskState::UpToDate => Some(explanation(
            format!("the data of volume {number} is incomplete, the peer's is UpToDate, and no resync is running"),
            "a resync starts when the nodes compare their generations, which they do at each connect",
            format!("shimai disconnect {name} && shimai connect {name}"),
        )),
        DiskState::Inconsistent => Some(explanation(
            format!("volume {number} is Inconsistent on both nodes: neither copy has been declared UpToDate"),
            "new metadata does not show which disk has valid data; an operator must choose one disk, once",
            format!(
                "shimai primary --force {name}    (keeps this disk's data; for two blank disks: shimai \
                 new-current-uuid --clear-bitmap {name}/{number})"
            ),
        )),
        peer_disk => Some(explanation(
            format!(
                "the data of volume {number} is partly resynced or was never initialized, and no UpToDate copy is \
                 reachable"
            ),
            "an Inconsistent disk is not promoted or read without an UpToDate copy",
            reach_replica_command(name, number, peer.map(|(peer, _)| peer), peer_disk),
        )),
    }
}

/// The command that gives an Inconsistent disk access to an UpToDate replica.
fn reach_replica_command(name: &str, number: u16, peer: Option<&PeerStatus>, peer_disk: DiskState) -> String {
    let lost = format!("if there is no other copy: shimai primary --force {name}");
    match peer {
        Some(peer) if peer.connection >= ConnectionState::Connected && peer_disk <= DiskState::Failed => {
            with_notes(format!("attach {name}/{number}"), &[&format!("on {}", peer.name), &lost])
        }
        peer => reconnect_command(name, peer, &[&lost]),
    }
}
