//! Explains a resync or verify that has stopped making progress.

use shimai_control::status::{PeerStatus, PeerVolumeStatus, SyncStatus};
use shimai_model::finding::Finding;
use shimai_model::state::ConnectionState;

use super::Subject;

/// A resync that has just begun or resumed has no rate yet.
const STARTING_MS: u64 = 10_000;

/// Whether a resync or verify that is not paused has stopped making progress.
fn is_stalled(sync: &SyncStatus) -> bool {
    let has_run = sync.elapsed_ms.saturating_sub(sync.paused_ms) >= STARTING_MS;
    sync.stalled || (has_run && sync.rate_kib_per_s == 0 && sync.left_kib > 0)
}

/// A stalled resync or verify, with the party that it waits for.
pub(super) fn stalled(subject: Subject<'_>, peer: &PeerStatus, volume: &PeerVolumeStatus) -> Option<Finding> {
    let sync = volume.sync.as_ref().filter(|sync| is_stalled(sync))?;
    let other = &peer.name;
    let number = volume.number;
    let label = subject.label(number);
    let percent = sync.done_percent;
    let what = match volume.replication {
        ConnectionState::SyncSource | ConnectionState::SyncTarget => {
            format!("the resync of volume {label} has stalled at {percent:.1}%")
        }
        ConnectionState::VerifyS | ConnectionState::VerifyT => {
            format!("the verify of volume {label} has stalled at {percent:.1}%")
        }
        _ => return None,
    };
    let on_disk = subject.status.volumes.iter().find(|own| own.number == number).map_or(0, |own| own.lower_pending);
    let (cause, rule, condition) = if on_disk > 0 {
        (
            format!("the local disk has not completed {on_disk} requests"),
            "without disk-timeout, a disk that does not respond is waited for indefinitely",
            "after checking the disk and the kernel log on this node".to_owned(),
        )
    } else if volume.pending > 0 {
        let address = peer.path.map_or_else(|| other.clone(), |path| path.remote_host.ip().to_string());
        (
            format!("{other} does not answer {} requests, although the connection is up", volume.pending),
            "either the peer's disk hangs, or the network passes small packets and drops large ones (an MTU mismatch)",
            format!("after checking the disk on {other}, and the MTU with ping -M do -s SIZE {address}"),
        )
    } else {
        (
            format!("{other} requests no more blocks"),
            "the target sets the pace; it may be waiting for its own disk or for a handler",
            format!("after checking the disk and the log on {other}"),
        )
    };
    let advice = subject.volume_command("wait-sync", number).condition(condition);
    Some(subject.finding(format!("{what}: {cause}"), rule, advice))
}
