//! `shimai why` for a resource: explains its state with the facts, the rule that applies, and the next command.
//!
//! It is a pure function of the status. It returns nothing for a healthy resource: connected, both disks UpToDate,
//! nothing suspended. Conditions that need no command, such as a running resync, are listed too.
//!
//! `daemon` and `cli` explain resources that are not running and unusable configurations.

use super::why_causes;
use crate::control::status::{PeerStatus, PeerVolumeStatus, ResourceStatus, VolumeStatus};
use crate::model::state::{ConnectionState, DiskState, Role};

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
    let mut found = suspended(status);
    // With several peers, the status of the copies explains an old disk. These explanations assume a single peer.
    let is_explained = |disk: DiskState| !status.shows_multi_copy_rules() || disk <= DiskState::Failed;
    for volume in status.volumes.iter().filter(|volume| is_explained(volume.disk)) {
        let peer = sole_peer(status).and_then(|peer| Some((peer, peer.volume(volume.number)?)));
        // A volume that the peer lacks cannot get data from there, and `connection` already explains it.
        let is_missing_on_peer = peer.is_some_and(|(peer, _)| unannounced_volumes(peer).contains(&volume.number));
        if !is_missing_on_peer || volume.disk <= DiskState::Failed {
            found.extend(disk(status, volume, peer));
        }
    }
    for peer in &status.peers {
        found.extend(connection(status, peer));
        for volume in peer
            .volumes
            .iter()
            .filter(|it| !status.shows_multi_copy_rules() || it.replication > ConnectionState::Connected)
        {
            match why_causes::stalled(status, peer, volume) {
                Some(stalled) => found.push(stalled),
                None => found.extend(replication(status, peer, volume)),
            }
        }
    }
    found.extend(role(status));
    found.iter_mut().filter_map(|explanation| explanation.command.as_mut()).for_each(why_causes::add_consequences);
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
    if status.peers.len() > 1 {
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

/// The command that restores data when neither disk is usable. It assumes that the peer's disk was in use last, and
/// notes the alternative.
fn restore_data_command(status: &ResourceStatus) -> String {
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
fn disk(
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
            "a diskless node uses the peer's disk; a failed disk is not reattached automatically, and a disk \
             without metadata cannot be attached",
            why_causes::remedy_for_attach(name, volume).unwrap_or_else(|| {
                format!("shimai attach {target}    (for a new disk, first: shimai create-md {target})")
            }),
        )),
        DiskState::Attaching => Some(explanation(
            format!("the metadata of volume {number} is being read"),
            "a disk is not used before its metadata has been checked",
            None,
        )),
        DiskState::Failed => Some(explanation(
            format!(
                "the disk of volume {number} failed and is being detached{}; its pending I/O must complete first",
                volume.reason.as_ref().map_or_else(String::new, |reason| format!(" ({reason})"))
            ),
            "on-io-error detach: a failed disk is detached, and the peer's disk serves the I/O",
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

/// Explains the connection to a peer if it is not established.
fn connection(status: &ResourceStatus, peer: &PeerStatus) -> Option<Explanation> {
    let (name, other) = (&status.name, &peer.name);
    let because = peer.reason.as_ref().map_or_else(String::new, |reason| format!(": {reason}"));
    if peer.connection != ConnectionState::StandAlone
        && peer.connection < ConnectionState::WfReportParams
        && let Some((rule, command)) = peer.reason.as_deref().and_then(|reason| explain_mismatch(name, reason))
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

/// The numbers of the volumes that the peer has not announced although others are connected.
fn unannounced_volumes(peer: &PeerStatus) -> Vec<u16> {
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

/// The rule and remedy for a disconnect `reason` that indicates a mismatch in authentication, options or protocol
/// version.
fn explain_mismatch(name: &str, reason: &str) -> Option<(&'static str, String)> {
    let lower = reason.to_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| lower.contains(word));
    // This message contains a node name or address, which could match any keyword.
    if lower.starts_with("cannot reach") {
        None
    } else if has(&["auth", "secret", "hmac", "challenge"]) {
        Some((
            "both nodes must have the same shared-secret and cram-hmac-alg",
            format!(
                "shimai adjust {name}    (after making net {{ cram-hmac-alg, shared-secret }} equal on both nodes)"
            ),
        ))
    } else if has(&["option", "differ", "mismatch", "incompatible", "disagree", "settings"]) {
        Some((
            "protocol, after-sb-…, allow-two-primaries, data-integrity-alg and verify-alg must be the same on both nodes",
            format!("shimai adjust {name}    (after making the net section equal on both nodes)"),
        ))
    } else if has(&["version"]) {
        Some((
            "the nodes need a common protocol version between 86 and 101",
            format!("shimai connect {name}    (after updating the older node)"),
        ))
    } else {
        None
    }
}

/// Explains a StandAlone connection, choosing the rule and remedy from keywords in its reason.
fn stand_alone(status: &ResourceStatus, peer: &PeerStatus) -> Explanation {
    let (name, other) = (&status.name, &peer.name);
    let demote = if status.is_granted { "resource restart" } else { "secondary" };
    let reason = peer.reason.as_deref().unwrap_or("no connection was requested, or it was closed with disconnect");
    let fact = format!("not connected to {other}, and not trying to connect: {reason}");
    let lower = reason.to_lowercase();
    let has = |words: &[&str]| words.iter().any(|word| lower.contains(word));
    if has(&["a policy decides against"]) {
        return explanation(
            fact,
            "after-sb-… discards this node's changes regardless of --discard-my-data, but data is never replaced \
             while applications use it",
            format!(
                "shimai {demote} {name} && shimai connect --discard-my-data {name}    (here; to keep this node's changes \
                 instead, set after-sb-… to disconnect on both first)"
            ),
        );
    }
    if has(&["split"]) {
        return explanation(
            fact,
            "both nodes wrote while disconnected, and no automatic policy (after-sb-…) chooses whose changes to \
             discard",
            format!(
                "shimai connect --discard-my-data {name}    (on the node whose changes are discarded, as \
                 Secondary; on the other: shimai connect {name}; where both run shimai: shimai split-brain resolve \
                 --keep NODE {name})"
            ),
        );
    }
    if has(&["unrelated"]) {
        return explanation(
            fact,
            "disks with unrelated generations are never resynced automatically, because one of them may be the \
             wrong disk",
            format!("shimai create-md --force {name}    (on the node whose data is discarded, after down; then up)"),
        );
    }
    if has(&["but i am inconsistent"]) {
        return explanation(
            fact,
            "both disks are Inconsistent, and an Inconsistent disk cannot be a resync source until an operator \
             forces it",
            format!(
                "shimai {demote} {name} && shimai primary --force {name}    (on the node whose data to keep; then \
                 on both: shimai connect {name})"
            ),
        );
    }
    if has(&["multiple primaries"]) {
        return explanation(
            fact,
            "two Primaries do not connect without allow-two-primaries",
            format!(
                "shimai {demote} {name}    (on the node that should not serve; then on both: shimai connect {name})"
            ),
        );
    }
    if has(&["but i am primary", "and feature flags"]) {
        return explanation(
            fact,
            "a Primary's data is never overwritten, so this resync cannot start while the node is Primary",
            format!("shimai {demote} {name}    (on the Primary; then on both: shimai connect {name})"),
        );
    }
    if has(&["can only connect to data"]) {
        return explanation(
            fact,
            "a diskless Primary accepts only the generation that its applications have seen, because another may \
             contain other writes",
            format!("shimai {demote} {name} && shimai connect {name}"),
        );
    }
    if let Some((rule, command)) = explain_mismatch(name, reason) {
        return explanation(fact, rule, command);
    }
    if has(&["smaller", "size"]) {
        return explanation(
            fact,
            "a peer whose disk is smaller than the volume is refused, because the end of the data would have no copy",
            format!("shimai connect {name}    (after giving {other} a larger disk)"),
        );
    }
    explanation(fact, "a StandAlone node does not connect until it is told to", format!("shimai connect {name}"))
}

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
fn replication(status: &ResourceStatus, peer: &PeerStatus, volume: &PeerVolumeStatus) -> Vec<Explanation> {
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
            fact("another resync that must finish first (resync-after)"),
            "resyncs that share a disk or a link are done one after the other",
            "shimai status".to_owned(),
        )
    } else {
        explanation(fact("the peer"), rule, format!("shimai resume-sync {target}    (on {other})"))
    }
}

/// Explains that no reachable node is Primary.
fn role(status: &ResourceStatus) -> Option<Explanation> {
    if status.role == Role::Primary || status.peers.iter().any(|peer| peer.role == Role::Primary) {
        return None;
    }
    if status.is_granted {
        return Some(explanation(
            "no reachable node is Primary: applications cannot open the volume for writing",
            "the cluster promotes a node with an in-sync copy; run `why` on the volume's service to see what \
             prevents that",
            "shimai status".to_owned(),
        ));
    }
    let absent = status.peers.iter().find(|peer| peer.connection < ConnectionState::Connected);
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

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn healthy() -> Value {
        json!({
            "name": "data", "node_name": "alpha", "node_id": 0, "role": "Primary", "write_ordering": "flush",
            "volumes": [{"number": 0, "minor": 0, "device": "/dev/drbd0", "disk": "UpToDate", "size_sectors": 8}],
            "peers": [{"name": "bravo", "node_id": 1, "connection": "Connected", "role": "Secondary", "volumes": [
                {"number": 0, "replication": "Connected", "peer_disk": "UpToDate"}]}]
        })
    }

    /// The status of a healthy pair with some values changed.
    fn status(changes: &[(&str, Value)]) -> ResourceStatus {
        let mut status = healthy();
        for (pointer, value) in changes {
            let (parent, key) = pointer.rsplit_once('/').unwrap();
            let parent = status.pointer_mut(parent).unwrap().as_object_mut().unwrap();
            parent.insert(key.to_owned(), value.clone());
        }
        serde_json::from_value(status).unwrap()
    }

    const ROLE: &str = "/role";
    const DISK: &str = "/volumes/0/disk";
    const LINK: &str = "/peers/0/connection";
    const REASON: &str = "/peers/0/reason";
    const PEER_ROLE: &str = "/peers/0/role";
    const PEER_DISK: &str = "/peers/0/volumes/0/peer_disk";
    const REPLICATION: &str = "/peers/0/volumes/0/replication";
    const HELD: &str = "/peers/0/volumes/0/resync_suspended";

    /// Asserts that some explanation contains `fact` and suggests `command`.
    #[track_caller]
    fn case(changes: &[(&str, Value)], fact: &str, command: Option<&str>) {
        let found = explain(&status(changes));
        let is_expected = |explanation: &&Explanation| {
            explanation.fact.contains(fact)
                && command.is_none_or(|words| {
                    explanation.command.as_ref().is_some_and(|found| found.starts_with(&format!("shimai {words}")))
                })
        };
        assert!(found.iter().any(|explanation| is_expected(&explanation)), "{fact}: {found:#?}");
    }

    #[test]
    fn healthy_pair_has_no_explanations() {
        assert_eq!(explain(&status(&[])), []);
    }

    #[test]
    fn each_disconnect_reason_suggests_its_own_command() {
        let alone = |reason: &str, command: &str| {
            let changes = [(LINK, json!("StandAlone")), (REASON, json!(reason)), (PEER_ROLE, json!("Unknown"))];
            case(&changes, reason, Some(command));
        };
        alone("split brain, and no policy decides", "connect --discard-my-data data");
        alone(&crate::generation::RefuseReason::LoserInUse.to_string(), "secondary data && shimai connect");
        alone("unrelated data", "create-md --force data");
        alone("State change failed: (-1) Multiple primaries not allowed by config", "secondary data");
        alone("I shall become SyncSource, but I am inconsistent!", "secondary data && shimai primary --force data");
        alone("I shall become SyncTarget, but I am primary!", "secondary data");
        alone("both sides have to support at least protocol 101 and feature flags 0x4", "secondary data");
        alone("Can only connect to data with current UUID=0000000000001000", "secondary data");
        alone("authentication failed", "adjust data");
        alone("options differ: protocol", "adjust data");
        alone("no common version", "connect data");
        alone("the peer's disk is smaller", "connect data");
        case(&[(LINK, json!("StandAlone"))], "not trying to connect", Some("connect data"));
        case(&[(LINK, json!("WFConnection"))], "does not answer", Some("up data"));
        case(&[(LINK, json!("NetworkFailure"))], "lost (NetworkFailure)", Some("wait-connect data"));
        case(&[(LINK, json!("WFReportParams"))], "handshake", Some("wait-connect data"));
    }

    #[test]
    fn every_disk_state_except_uptodate_is_explained() {
        case(&[(DISK, json!("Diskless"))], "has no disk here", Some("attach data/0"));
        case(&[(DISK, json!("Failed"))], "failed", Some("detach data/0 --force"));
        case(&[(DISK, json!("Outdated")), (LINK, json!("StandAlone"))], "older", Some("connect data"));
        case(&[(DISK, json!("Consistent")), (LINK, json!("WFConnection"))], "newer data", Some("wait-connect data"));
        case(&[(PEER_DISK, json!("Inconsistent"))], "on bravo is Inconsistent", Some("disconnect data"));
        let both = [(DISK, json!("Inconsistent")), (PEER_DISK, json!("Inconsistent"))];
        case(&both, "on both nodes", Some("primary --force data"));
        let disconnected = [(DISK, json!("Inconsistent")), (LINK, json!("StandAlone")), (PEER_DISK, json!("DUnknown"))];
        case(&disconnected, "partly resynced", Some("connect data"));
        case(&[(DISK, json!("Inconsistent"))], "no resync is running", Some("disconnect data && shimai connect data"));
        case(&[(PEER_DISK, json!("Diskless"))], "bravo has no disk", Some("attach data/0"));
    }

    const VOLUME_REASON: &str = "/volumes/0/reason";
    const PEER_VOLUMES: &str = "/peers/0/volumes";

    #[test]
    fn connecting_node_suggests_up_on_the_peer() {
        let disconnected =
            [(LINK, json!("WFConnection")), (PEER_DISK, json!("DUnknown")), (PEER_ROLE, json!("Unknown"))];
        let with = |more: &[(&'static str, Value)]| [&disconnected[..], more].concat();
        let on_peer = Some("up data    (on bravo");
        case(&with(&[(DISK, json!("Inconsistent"))]), "no UpToDate copy", on_peer);
        case(&with(&[(DISK, json!("Outdated"))]), "older", on_peer);
        let held = [("/suspended", json!({"no_data": true})), (DISK, json!("Diskless"))];
        case(&with(&held), "neither this disk nor the peer's", on_peer);
        case(&with(&[(REASON, json!("cannot reach bravo: authority"))]), "does not answer", on_peer);
    }

    #[test]
    fn data_only_on_a_detached_peer_disk_suggests_attach_there() {
        let gone = (PEER_DISK, json!("Diskless"));
        let on_peer = Some("attach data/0    (on bravo");
        case(&[(DISK, json!("Outdated")), gone.clone()], "older", on_peer);
        case(&[(DISK, json!("Inconsistent")), gone.clone()], "no UpToDate copy", on_peer);
        case(&[("/suspended", json!({"no_data": true})), (DISK, json!("Diskless")), gone], "neither", on_peer);
        case(&[(DISK, json!("Outdated")), (REPLICATION, json!("SyncTarget"))], "older", Some("wait-sync data/0"));
        case(&[(DISK, json!("Outdated"))], "older", Some("disconnect data && shimai connect data"));
    }

    #[test]
    fn bits_for_a_missing_disk_are_not_attributed_to_a_verify() {
        let marked = ("/peers/0/volumes/0/out_of_sync_kib", json!(8));
        case(std::slice::from_ref(&marked), "marked as different", Some("differences data"));
        let idle = (ROLE, json!("Secondary"));
        case(&[marked.clone(), idle], "marked as different", Some("differences data"));
        for lost in [(PEER_DISK, json!("Diskless")), (DISK, json!("Diskless"))] {
            let found = explain(&status(&[marked.clone(), lost]));
            assert!(found.iter().all(|one| !one.rule.contains("verify")), "{found:#?}");
        }
        let both = explain(&status(&[(PEER_DISK, json!("Diskless")), (DISK, json!("Diskless"))]));
        assert!(both.iter().all(|one| !one.rule.contains("writes are stored here")), "{both:#?}");
    }

    #[test]
    fn diskless_explanation_includes_the_detach_reason() {
        let lost = [(DISK, json!("Diskless")), (VOLUME_REASON, json!("write: No space left on device"))];
        case(&lost, "no disk here: write: No space left on device", Some("attach data/0"));
        case(&lost[..1], "not attached since the resource came up", Some("attach data/0"));
    }

    #[test]
    fn repeating_handshake_failure_is_explained_while_reconnecting() {
        let reason = (REASON, json!("expected AuthResponse payload of wrong size: is cram-hmac-alg the same?"));
        case(&[(LINK, json!("WFConnection")), reason.clone()], "cram-hmac-alg", Some("adjust data"));
        case(
            &[(LINK, json!("Unconnected")), reason],
            "is reachable, but the connection is dropped",
            Some("adjust data"),
        );
    }

    #[test]
    fn a_volume_that_the_peer_lacks_is_named() {
        let volumes = json!([
            {"number": 0, "replication": "Connected", "peer_disk": "UpToDate"},
            {"number": 1, "replication": "WFReportParams", "peer_disk": "DUnknown"}
        ]);
        let second =
            json!({"number": 1, "minor": 1, "device": "/dev/drbd1", "disk": "Inconsistent", "size_sectors": 8});
        let mut missing_on_peer = status(&[(LINK, json!("WFReportParams")), (PEER_VOLUMES, volumes.clone())]);
        missing_on_peer.volumes.push(serde_json::from_value(second).unwrap());
        let found = explain(&missing_on_peer);
        assert!(found.len() == 1, "no better copy is promised: {found:#?}");
        case(
            &[(LINK, json!("WFReportParams")), (PEER_VOLUMES, volumes)],
            "does not report volume 1",
            Some("adjust data    (on bravo"),
        );
    }

    #[test]
    fn resync_explanation_shows_progress_or_the_cause_of_the_pause() {
        let target = [(DISK, json!("Inconsistent")), (REPLICATION, json!("SyncTarget"))];
        case(&target, "resynchronised from bravo", Some("wait-sync data/0"));
        let held = |cause: &str| [(REPLICATION, json!("PausedSyncT")), (HELD, json!({ cause: true }))];
        case(&held("user"), "paused by an operator", Some("resume-sync data/0"));
        case(&held("peer"), "paused by the peer", Some("resume-sync data/0"));
    }

    #[test]
    fn suspended_io_explanation_names_the_cause() {
        case(&[("/suspended", json!({"user": true}))], "an operator suspended it", Some("resume-io data"));
        case(&[("/suspended", json!({"fencing": true}))], "whether bravo is in use", Some("up data"));
        let lost = [("/suspended", json!({"no_data": true})), (DISK, json!("Diskless"))];
        case(&lost, "neither this disk nor the peer's", Some("attach data/0"));
    }

    #[test]
    fn a_pair_of_secondaries_waits_for_a_promotion() {
        case(&[(ROLE, json!("Secondary"))], "no reachable node is Primary", Some("primary data"));
        assert_eq!(explain(&status(&[(ROLE, json!("Secondary")), (PEER_ROLE, json!("Primary"))])), []);
    }

    #[test]
    fn every_explanation_has_a_rule() {
        for disk in DiskState::ALL {
            for link in ConnectionState::ALL {
                let changes =
                    [(DISK, json!(disk.name())), (LINK, json!(link.name())), (REPLICATION, json!(link.name()))];
                for explanation in explain(&status(&changes)) {
                    assert!(!explanation.rule.is_empty() && !explanation.fact.is_empty(), "{explanation:?}");
                }
            }
        }
    }
}
