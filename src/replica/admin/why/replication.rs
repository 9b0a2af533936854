//! Explains what runs on an established connection: a resync, a verify, or nothing although the disks differ.

use shimai_control::status::{PeerStatus, PeerVolumeStatus, ResourceStatus};
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::{Explanation, explanation, with_notes};

/// The commands that resync marked blocks. They are copied from the node that was Primary at the disconnect, since it
/// starts a generation. Two Secondaries would reconnect without a resync.
fn repair(status: &ResourceStatus, peer: &PeerStatus) -> String {
    let name = &status.name;
    if status.is_granted || status.role == Role::Primary || peer.role == Role::Primary {
        return format!("shimai disconnect {name} && shimai connect {name}");
    }
    with_notes(
        format!("primary {name} && shimai disconnect {name} && shimai connect {name}"),
        &["on the node whose data is correct"],
    )
}

/// Explains the replication state of a volume with a connected peer.
pub(super) fn replication(status: &ResourceStatus, peer: &PeerStatus, volume: &PeerVolumeStatus) -> Vec<Explanation> {
    use ConnectionState as C;
    let (name, other, number) = (&status.name, &peer.name, volume.number);
    let target = format!("{name}/{number}");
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
        C::StartingSyncS | C::StartingSyncT | C::WfBitMapS | C::WfBitMapT | C::WfSyncUuid => found.push(explanation(
            format!("a resync of volume {number} {direction} {other} is about to start ({})", volume.replication),
            "the nodes first exchange their bitmaps",
            None,
        )),
        C::SyncSource | C::SyncTarget => found.push(explanation(
            format!("volume {number} is resynchronised {direction} {other}{progress_text}"),
            "blocks that were written while one node was away are copied; the target is Inconsistent until the end",
            format!("shimai wait-sync {target}"),
        )),
        C::PausedSyncS | C::PausedSyncT => found.push(paused(peer, volume, direction, &target, &progress_text)),
        C::VerifyS | C::VerifyT => found.push(explanation(
            format!("volume {number} is compared with {other}{progress_text}"),
            "an online verify reads both disks and marks the differences; stop it early with `verify --stop 0` on \
             the node that started it",
            None,
        )),
        C::Ahead => found.push(explanation(
            format!("volume {number} is Ahead of {other}, which lacks {} KiB", volume.out_of_sync_kib),
            "on-congestion pull-ahead: the link is too slow, so writes are only marked in the bitmap; a resync \
             starts automatically when the link has drained",
            format!("shimai wait-sync {target}"),
        )),
        C::Behind => found.push(explanation(
            format!("volume {number} is Behind {other} and lacks {} KiB or more", volume.out_of_sync_kib),
            "on-congestion pull-ahead: the Primary writes faster than the link; a resync follows automatically, \
             and this disk is outdated until it ends",
            format!("shimai wait-sync {target}"),
        )),
        C::Connected if own == DiskState::UpToDate && (DiskState::Inconsistent..=DiskState::Outdated).contains(&volume.peer_disk) => {
            found.push(explanation(
                format!("the disk of volume {number} on {other} is {}, and no resync is running", volume.peer_disk),
                "a disk that failed a write or a resync receives nothing more until the nodes compare their \
                 generations, which they do at each connect",
                format!("shimai disconnect {name} && shimai connect {name}"),
            ));
        }
        _ if status.differing_kib(volume) > 0 => found.push(explanation(
            format!("{} KiB of volume {number} are marked as different from {other}, and no resync is running", volume.out_of_sync_kib),
            "a verify marks the blocks that differ, but cannot tell which copy is right; a reconnect would copy the Primary's, \
             right or wrong",
            with_notes(format!("differences {name}"), &[&format!("then: shimai repair {name} --from NODE")]),
        )),
        // Marks for a missing disk need no explanation: the resync starts when the disk is back.
        _ if volume.out_of_sync_kib > 0 && volume.peer_disk > DiskState::Failed && own > DiskState::Failed => found
            .push(explanation(
                format!(
                    "{} KiB of volume {number} are marked as different from {other}, and no resync is running",
                    volume.out_of_sync_kib
                ),
                "an online verify marks what differs and repairs nothing; the next connect copies the marked blocks from the Primary",
                repair(status, peer),
            )),
        _ => {}
    }
    let is_resynced = volume.replication > C::Connected;
    if !is_resynced && matches!(volume.peer_disk, DiskState::Diskless | DiskState::Failed) {
        found.push(explanation(
            format!("{other} has no disk for volume {number}"),
            match own {
                DiskState::UpToDate => "writes are stored here only, and marked for a resync",
                own if own <= DiskState::Failed => "neither node has a disk attached: nothing can be read or written",
                _ => "this node's disk is not UpToDate: nothing can be read or written until the peer's is back",
            },
            format!("shimai attach {target}    (on {other})"),
        ));
    }
    found
}

fn paused(
    peer: &PeerStatus,
    volume: &PeerVolumeStatus,
    direction: &str,
    target: &str,
    progress_text: &str,
) -> Explanation {
    let (other, number, held) = (&peer.name, volume.number, volume.resync_suspended);
    let fact =
        |cause: &str| format!("the resync of volume {number} {direction} {other} is paused by {cause}{progress_text}");
    let rule = "a resync runs only while neither node has paused it";
    if held.user {
        explanation(fact("an operator of this node"), rule, format!("shimai resume-sync {target}"))
    } else if held.dependency {
        explanation(
            fact("another resync that must finish first (resync-after), or a nearly full thin pool"),
            "resyncs that share a disk or a link are done one after the other",
            "shimai status".to_owned(),
        )
    } else {
        explanation(fact("the peer"), rule, format!("shimai resume-sync {target}    (on {other})"))
    }
}
