//! Additions to `why`: the cause of a stalled resync, the remedy for a failed attach, and what a command destroys.

use shimai_control::causes::DetachCause;
use shimai_control::status::{PeerStatus, PeerVolumeStatus, ResourceStatus, SyncStatus};
use shimai_model::state::ConnectionState;

use super::Explanation;

/// A resync that has just begun or resumed has no rate yet.
const STARTING_MS: u64 = 10_000;

/// Commands that can destroy data, by the words that they begin with, and what each destroys.
const DESTRUCTIVE: &[(&[&str], &str)] = &[
    (&["primary", "--force"], "primary --force discards all data that only the other node has"),
    (&["connect", "--discard-my-data"], "--discard-my-data discards what that node wrote since the split"),
    (&["split-brain", "resolve"], "split-brain resolve discards what the node not kept wrote since the split"),
    (&["create-md"], "create-md destroys that disk's metadata, and a full resync then overwrites its data"),
    (&["invalidate"], "invalidate overwrites all data on that node with the peer's"),
    (&["invalidate-remote"], "invalidate-remote overwrites all data on the peer"),
    (
        &["new-current-uuid", "--clear-bitmap"],
        "--clear-bitmap skips the first sync, so data on only one disk can be lost",
    ),
];

/// Adds to the advice what each destructive command in it destroys.
pub(super) fn add_consequences(advice: &mut String) {
    let commands: Vec<Vec<&str>> =
        advice.split("shimai ").skip(1).map(|rest| rest.split([' ', ')', ';']).collect()).collect();
    let is_advised = |start: &[&str]| commands.iter().any(|words| words.starts_with(start));
    let notes: Vec<&str> = DESTRUCTIVE.iter().filter(|(start, _)| is_advised(start)).map(|(_, note)| *note).collect();
    if !notes.is_empty() {
        let notes = notes.join("; ");
        *advice = match advice.strip_suffix(')') {
            Some(open) => format!("{open}; {notes})"),
            None => format!("{advice}    ({notes})"),
        };
    }
}

/// The advice for the volume `target` of the resource `name`, which has no disk.
pub(super) fn remedy_for_attach(name: &str, target: &str, cause: DetachCause) -> String {
    match cause {
        DetachCause::Grown => format!("shimai check-resize {target} && shimai attach {target}"),
        DetachCause::Faulty => {
            format!("shimai attach {target}    (when the disk works again; check the kernel log, or replace the disk)")
        }
        DetachCause::WrongNodeId => {
            format!("shimai down {name} && shimai up {name}    (after correcting node-id or the disk's path)")
        }
        DetachCause::WrongOwner => format!("shimai attach {target}    (after correcting the disk's path)"),
        DetachCause::RefusedByHandshake => format!(
            "shimai attach {target}    (after checking that this is the right disk; to refill it from the peer, first: shimai \
             create-md --force {target})"
        ),
        DetachCause::NoMetadata | DetachCause::IoError | DetachCause::Operator | DetachCause::Other => {
            format!("shimai attach {target}    (for a new disk, first: shimai create-md {target})")
        }
    }
}

/// Whether a resync or verify that is not paused has stopped making progress.
fn is_stalled(sync: &SyncStatus) -> bool {
    let has_run = sync.elapsed_ms.saturating_sub(sync.paused_ms) >= STARTING_MS;
    sync.stalled || (has_run && sync.rate_kib_per_s == 0 && sync.left_kib > 0)
}

/// A stalled resync or verify, with the party that it waits for.
pub(super) fn stalled(status: &ResourceStatus, peer: &PeerStatus, volume: &PeerVolumeStatus) -> Option<Explanation> {
    let sync = volume.sync.as_ref().filter(|sync| is_stalled(sync))?;
    let (name, other, number, percent) = (&status.name, &peer.name, volume.number, sync.done_percent);
    let what = match volume.replication {
        ConnectionState::SyncSource | ConnectionState::SyncTarget => {
            format!("the resync of volume {number} has stalled at {percent:.1}%")
        }
        ConnectionState::VerifyS | ConnectionState::VerifyT => {
            format!("the verify of volume {number} has stalled at {percent:.1}%")
        }
        _ => return None,
    };
    let on_disk = status.volumes.iter().find(|own| own.number == number).map_or(0, |own| own.lower_pending);
    let (cause, rule, note) = if on_disk > 0 {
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
    let command = Some(format!("shimai wait-sync {name}/{number}    ({note})"));
    Some(Explanation { fact: format!("{what}: {cause}"), rule: rule.to_owned(), command })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::admin::why::explain;

    fn status(own: &Value, towards: &Value) -> ResourceStatus {
        let with = |mut base: Value, more: &Value| {
            base.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            base
        };
        let own =
            with(json!({"number": 0, "minor": 0, "device": "/dev/drbd0", "disk": "UpToDate", "size_sectors": 8}), own);
        let towards = with(json!({"number": 0, "replication": "Connected", "peer_disk": "Inconsistent"}), towards);
        serde_json::from_value(json!({
            "name": "data", "node_name": "alpha", "node_id": 0, "role": "Primary", "write_ordering": "flush", "volumes": [own],
            "peers": [{"name": "bravo", "node_id": 1, "connection": "Connected", "role": "Secondary", "volumes": [towards]}]
        }))
        .unwrap()
    }

    #[test]
    fn stalled_resync_names_what_it_waits_for() {
        let fact = |on_disk: u64, pending: u64, rate: u64, elapsed_ms: u64| {
            let sync = json!({"left_kib": 8, "rate_kib_per_s": rate, "elapsed_ms": elapsed_ms});
            let towards = json!({"replication": "SyncSource", "pending": pending, "sync": sync});
            explain(&status(&json!({"lower_pending": on_disk}), &towards)).remove(0).fact
        };
        assert!(fact(2, 1, 0, 20_000).ends_with("the local disk has not completed 2 requests"));
        assert!(fact(0, 3, 0, 20_000).contains("bravo does not answer 3 requests"));
        assert!(fact(0, 0, 0, 20_000).ends_with("bravo requests no more blocks"));
        assert!(!fact(2, 1, 100, 20_000).contains("stalled"));
        assert!(!fact(2, 1, 0, 500).contains("stalled"));
    }

    #[test]
    fn destructive_advice_says_what_it_destroys() {
        let advice = |own: Value| explain(&status(&own, &json!({}))).remove(0).command.unwrap();
        let blank = advice(json!({"disk": "Inconsistent"}));
        assert!(blank.contains("discards all data") && blank.contains("skips the first sync"), "{blank}");
        let mut refused = status(&json!({"disk": "Diskless"}), &json!({}));
        refused.volumes[0].cause = DetachCause::RefusedByHandshake;
        let refused = explain(&refused).remove(0).command.unwrap();
        assert!(refused.contains("a full resync then overwrites its data"), "{refused}");
        let mut harmless = "shimai primary data".to_owned();
        add_consequences(&mut harmless);
        assert_eq!(harmless, "shimai primary data");
    }
}
