//! Explains what runs on an established connection: a resync, a verify, or nothing although the disks differ.

use shimai_control::status::{PeerStatus, PeerVolumeStatus};
use shimai_model::advice::{Advice, ReplicaVerb, Step};
use shimai_model::finding::Finding;
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::Subject;

/// The commands that resync marked blocks. They are copied from the node that was Primary at the disconnect, since it
/// starts a generation. Two Secondaries would reconnect without a resync.
fn repair(subject: Subject<'_>, peer: &PeerStatus) -> Advice {
    let status = subject.status;
    if status.is_granted || status.role == Role::Primary || peer.role == Role::Primary {
        return subject.reconnect();
    }
    Advice::verb(ReplicaVerb::Primary, &status.name)
        .then(Step::verb(ReplicaVerb::Disconnect, &status.name))
        .then(subject.connect_step())
        .at("on the node whose data is correct")
}

/// Explains the replication state of a volume with a connected peer.
pub(super) fn replication(subject: Subject<'_>, peer: &PeerStatus, volume: &PeerVolumeStatus) -> Vec<Finding> {
    use ConnectionState as C;
    let status = subject.status;
    let other = &peer.name;
    let number = volume.number;
    let label = subject.label(number);
    let mut found = Vec::new();
    let own = status.volumes.iter().find(|volume| volume.number == number);
    let own = own.map_or(DiskState::Unknown, |volume| volume.disk);
    if peer.connection < C::Connected {
        return found;
    }
    let is_target = matches!(volume.replication, C::SyncTarget | C::PausedSyncT | C::WfBitMapT | C::WfSyncUuid);
    let direction = if is_target { "from" } else { "to" };
    let progress_text =
        volume.sync.as_ref().map_or_else(String::new, |sync| format!(", {:.1}% done", sync.done_percent));
    match volume.replication {
        C::StartingSyncS | C::StartingSyncT | C::WfBitMapS | C::WfBitMapT | C::WfSyncUuid => found.push(subject.finding(
            format!("a resync of volume {label} {direction} {other} is about to start ({})", volume.replication),
            "the nodes first exchange their bitmaps",
            Advice::default(),
        )),
        C::SyncSource | C::SyncTarget => found.push(subject.finding(
            format!("volume {label} is resynchronised {direction} {other}{progress_text}"),
            "blocks that were written while one node was away are copied; the target is Inconsistent until the end",
            subject.volume_command("wait-sync", number),
        )),
        C::PausedSyncS | C::PausedSyncT => found.push(paused(subject, peer, volume, direction, &progress_text)),
        C::VerifyS | C::VerifyT => found.push(subject.finding(
            format!("volume {label} is compared with {other}{progress_text}"),
            "an online verify reads both disks and marks the differences; stop it early with `verify --stop 0` on \
             the node that started it",
            Advice::default(),
        )),
        C::Ahead => found.push(subject.finding(
            format!("volume {label} is Ahead of {other}, which lacks {} KiB", volume.out_of_sync_kib),
            "on-congestion pull-ahead: the link is too slow, so writes are only marked in the bitmap; a resync \
             starts automatically when the link has drained",
            subject.volume_command("wait-sync", number),
        )),
        C::Behind => found.push(subject.finding(
            format!("volume {label} is Behind {other} and lacks {} KiB or more", volume.out_of_sync_kib),
            "on-congestion pull-ahead: the Primary writes faster than the link; a resync follows automatically, \
             and this disk is outdated until it ends",
            subject.volume_command("wait-sync", number),
        )),
        C::Connected if own == DiskState::UpToDate && (DiskState::Inconsistent..=DiskState::Outdated).contains(&volume.peer_disk) => {
            found.push(subject.finding(
                format!("the disk of volume {label} on {other} is {}, and no resync is running", volume.peer_disk),
                "a disk that failed a write or a resync receives nothing more until the nodes compare their \
                 generations, which they do at each connect",
                subject.reconnect(),
            ));
        }
        _ if status.differing_kib(volume) > 0 => found.push(subject.finding(
            format!("{} KiB of volume {label} are marked as different from {other}, and no resync is running", volume.out_of_sync_kib),
            "a verify marks the blocks that differ, but cannot tell which copy is right; a reconnect would copy the Primary's, \
             right or wrong",
            subject.command("differences").note(format!("then: {}", Step::command(&["repair", &status.name, "--from", "NODE"]))),
        )),
        // Marks for a missing disk need no explanation: the resync starts when the disk is back.
        _ if volume.out_of_sync_kib > 0 && volume.peer_disk > DiskState::Failed && own > DiskState::Failed => found
            .push(subject.finding(
                format!(
                    "{} KiB of volume {label} are marked as different from {other}, and no resync is running",
                    volume.out_of_sync_kib
                ),
                "an online verify marks what differs and repairs nothing; the next connect copies the marked blocks from the Primary",
                repair(subject, peer),
            )),
        _ => {}
    }
    let is_resynced = volume.replication > C::Connected;
    if !is_resynced && matches!(volume.peer_disk, DiskState::Diskless | DiskState::Failed) {
        found.push(subject.finding(
            format!("{other} has no disk for volume {label}"),
            match own {
                DiskState::UpToDate => "writes are stored here only, and marked for a resync",
                own if own <= DiskState::Failed => "neither node has a disk attached: nothing can be read or written",
                _ => "this node's disk is not UpToDate: nothing can be read or written until the peer's is back",
            },
            subject.volume_command("attach", number).on(other),
        ));
    }
    found
}

fn paused(
    subject: Subject<'_>,
    peer: &PeerStatus,
    volume: &PeerVolumeStatus,
    direction: &str,
    progress_text: &str,
) -> Finding {
    let other = &peer.name;
    let label = subject.label(volume.number);
    let held = volume.resync_suspended;
    let resume = subject.volume_command("resume-sync", volume.number);
    let fact =
        |cause: &str| format!("the resync of volume {label} {direction} {other} is paused by {cause}{progress_text}");
    let rule = "a resync runs only while neither node has paused it";
    if held.user {
        subject.finding(fact("an operator of this node"), rule, resume)
    } else if held.dependency {
        subject.finding(
            fact("another resync that must finish first (resync-after), or a nearly full thin pool"),
            "resyncs that share a disk or a link are done one after the other",
            Advice::command(&["status"]),
        )
    } else {
        subject.finding(fact("the peer"), rule, resume.on(other))
    }
}
