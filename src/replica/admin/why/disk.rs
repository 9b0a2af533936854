//! Explains the state of a local disk.

use shimai_control::causes::DetachCause;
use shimai_control::status::{PeerStatus, PeerVolumeStatus, VolumeStatus};
use shimai_model::advice::{Advice, ReplicaVerb, Step, StorageAction};
use shimai_model::finding::Finding;
use shimai_model::state::{ConnectionState, DiskState};

use super::{CREATE_MD_LOSS, Subject, sole_peer};

/// The only peer, and its side of the volume.
type Link<'a> = Option<(&'a PeerStatus, &'a PeerVolumeStatus)>;

/// The advice that restores data when neither disk is usable. It assumes that the peer's disk was in use last, and
/// notes the alternative.
pub(super) fn restore_data_advice(subject: Subject<'_>) -> Advice {
    let peer = sole_peer(subject.status);
    let Some(volume) = subject.status.volumes.iter().find(|volume| volume.disk <= DiskState::Failed) else {
        return subject.reach(peer);
    };
    let attach = subject.volume_command("attach", volume.number);
    let own = format!("if this node's disk was lost last: {attach}");
    match peer {
        Some(peer) if peer.connection < ConnectionState::Connected => subject.reach(Some(peer)).note(own),
        Some(peer) if peer.volume(volume.number).is_some_and(|it| it.peer_disk <= DiskState::Failed) => {
            attach.on(&peer.name).note(own)
        }
        _ => attach,
    }
}

/// Explains a local disk that is not UpToDate.
pub(super) fn disk(subject: Subject<'_>, volume: &VolumeStatus, peer: Link<'_>) -> Option<Finding> {
    let number = volume.number;
    let label = subject.label(number);
    let is_connected = peer.is_some_and(|(peer, _)| peer.connection >= ConnectionState::Connected);
    match volume.disk {
        DiskState::Diskless if volume.client => None,
        DiskState::Diskless => Some(subject.finding(
            format!(
                "volume {label} has no disk here: {}",
                volume.reason.as_deref().unwrap_or("it was not attached since the resource came up")
            ),
            "a diskless node uses the peer's disk; a disk with I/O errors is reattached automatically only if its \
             volume is managed, and a disk without metadata cannot be attached",
            attach_advice(subject, volume),
        )),
        DiskState::Attaching => Some(subject.finding(
            format!("the metadata of volume {label} is being read"),
            "a disk is not used before its metadata has been checked",
            Advice::default(),
        )),
        DiskState::Failed => {
            let resource = subject.status.name.clone();
            let detach = Step::Verb { verb: ReplicaVerb::Detach, resource, volume: Some(number), is_forced: true };
            Some(subject.finding(
                format!(
                    "the disk of volume {label} is being detached{}; its pending I/O must complete first",
                    volume.reason.as_ref().map_or_else(String::new, |reason| format!(" ({reason})"))
                ),
                "a disk is detached after a command, a refusal or an I/O error (on-io-error detach), and the peer's disk \
                 serves the I/O",
                Advice::from(detach).note("applications then no longer wait for it"),
            ))
        }
        DiskState::Negotiating => Some(subject.finding(
            format!("volume {label} is attached and its generations are being compared with the peer's"),
            "attaching a disk while connected needs a new handshake",
            Advice::default(),
        )),
        // `replication` explains a running or paused resync.
        DiskState::Inconsistent
            if is_connected && peer.is_some_and(|(_, it)| it.replication > ConnectionState::Connected) =>
        {
            None
        }
        DiskState::Inconsistent => Some(inconsistent(subject, number, peer)),
        DiskState::Outdated => Some(subject.finding(
            format!("the data of volume {label} is older than the peer's"),
            "an Outdated disk is never promoted or read, because the newer copy may hold acknowledged writes",
            update_disk_advice(subject, number, peer),
        )),
        DiskState::Consistent if is_connected && peer.is_some_and(|(_, it)| it.peer_disk <= DiskState::Failed) => {
            let other = peer.map_or("the peer", |(peer, _)| &peer.name);
            Some(subject.finding(
                format!("volume {label} is Consistent, and the detached disk on {other} may have newer data"),
                "a disk becomes UpToDate only when the other disk, or the other node's record of it, shows that it is current",
                with_last_resort(subject, subject.volume_command("attach", number).on(other)),
            ))
        }
        DiskState::Consistent => Some(subject.finding(
            format!("the data of volume {label} is consistent, but the peer may have newer data"),
            "after a start without the peer a disk is Consistent; the handshake, or an operator, makes it UpToDate",
            with_last_resort(subject, subject.command("wait-connect")),
        )),
        DiskState::UpToDate | DiskState::Unknown => None,
    }
}

/// The advice for a volume that has no disk.
fn attach_advice(subject: Subject<'_>, volume: &VolumeStatus) -> Advice {
    let name = &subject.status.name;
    let target = subject.target(volume.number);
    let attach = Step::command(&["attach", &target]);
    match volume.cause {
        DetachCause::Grown => Advice::command(&["check-resize", &target]).then(attach),
        DetachCause::Faulty => Advice::from(attach)
            .condition("when the disk works again")
            .note("check the kernel log, or replace the disk"),
        DetachCause::WrongNodeId => Advice::verb(ReplicaVerb::Down, name)
            .then(Step::verb(ReplicaVerb::Up, name))
            .condition("after correcting node-id or the disk's path"),
        DetachCause::WrongOwner => Advice::from(attach).condition("after correcting the disk's path"),
        DetachCause::RefusedByHandshake => {
            let create = Step::command(&["create-md", "--force", &target]);
            let advice = Advice::from(attach).condition("after checking that this is the right disk");
            with_new_disk(subject, advice, format!("to refill it from the peer, first: {create}"))
        }
        DetachCause::NoMetadata | DetachCause::IoError | DetachCause::Operator | DetachCause::Other => {
            let create = Step::command(&["create-md", &target]);
            with_new_disk(subject, attach.into(), format!("for a new disk, first: {create}"))
        }
    }
}

/// Adds the note about `create-md`. The cluster creates the disks of its own volumes, so those get another command.
fn with_new_disk(subject: Subject<'_>, advice: Advice, create_md_note: String) -> Advice {
    if subject.catalog.is_none() {
        return advice.note(create_md_note).note(CREATE_MD_LOSS);
    }
    let status = subject.status;
    let replace =
        Advice::from(StorageAction::ReplaceDisk { volume: status.name.clone(), node: status.node_name.clone() });
    advice.note(format!("for a new disk instead: {replace}"))
}

/// Adds the command for the case that the newer disk cannot be brought back, with its cost.
fn with_last_resort(subject: Subject<'_>, advice: Advice) -> Advice {
    let force = Step::force_primary(&subject.status.name);
    let note = format!("if the peer's disk is lost for good, give up the writes that only it has: {force}");
    subject.forcing(advice.note(note), None)
}

/// The advice that brings an Outdated disk up to date.
fn update_disk_advice(subject: Subject<'_>, number: u16, peer: Link<'_>) -> Advice {
    match peer {
        Some((peer, volume)) if peer.connection >= ConnectionState::Connected => match volume.peer_disk {
            _ if volume.replication > ConnectionState::Connected => subject.volume_command("wait-sync", number),
            disk if disk <= DiskState::Failed => {
                with_last_resort(subject, subject.volume_command("attach", number).on(&peer.name))
            }
            _ => subject.reconnect(),
        },
        peer => with_last_resort(subject, subject.reach(peer.map(|(peer, _)| peer))),
    }
}

/// Explains an Inconsistent disk that is not being resynced.
fn inconsistent(subject: Subject<'_>, number: u16, peer: Link<'_>) -> Finding {
    let label = subject.label(number);
    match peer.map_or(DiskState::Unknown, |(_, volume)| volume.peer_disk) {
        DiskState::UpToDate => subject.finding(
            format!("the data of volume {label} is incomplete, the peer's is UpToDate, and no resync is running"),
            "a resync starts when the nodes compare their generations, which they do at each connect",
            subject.reconnect(),
        ),
        DiskState::Inconsistent => {
            let skip = Step::command(&["new-current-uuid", "--clear-bitmap", &subject.target(number)]);
            let advice = Advice::force_primary(&subject.status.name)
                .note("keeps this disk's data")
                .note(format!("for two blank disks: {skip}"));
            let loss = "--clear-bitmap skips the first sync, so data on only one disk can be lost";
            subject.finding(
                format!("volume {label} is Inconsistent on both nodes: neither copy has been declared UpToDate"),
                "new metadata does not show which disk has valid data; an operator must choose one disk, once",
                subject.forcing(advice, Some(loss)),
            )
        }
        peer_disk => subject.finding(
            format!(
                "the data of volume {label} is partly resynced or was never initialized, and no UpToDate copy is \
                 reachable"
            ),
            "an Inconsistent disk is not promoted or read without an UpToDate copy",
            reach_replica_advice(subject, number, peer.map(|(peer, _)| peer), peer_disk),
        ),
    }
}

/// The advice that gives an Inconsistent disk access to an UpToDate replica.
fn reach_replica_advice(subject: Subject<'_>, number: u16, peer: Option<&PeerStatus>, peer_disk: DiskState) -> Advice {
    let advice = match peer {
        Some(peer) if peer.connection >= ConnectionState::Connected && peer_disk <= DiskState::Failed => {
            subject.volume_command("attach", number).on(&peer.name)
        }
        peer => subject.reach(peer),
    };
    let force = Step::force_primary(&subject.status.name);
    subject.forcing(advice.note(format!("if there is no other copy: {force}")), None)
}
