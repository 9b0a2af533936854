//! Finds the snapshots that a schedule must not delete, because one of them may be its last intact one.
//!
//! A scrub can take longer than the interval, so not every snapshot is read: one among the newer half of the kept ones is
//! enough. All lists are ordered from the newest snapshot to the oldest.

use std::sync::Weak;
use std::time::Duration;

use shimai_cluster::catalog::{self, Snapshot, SnapshotRetention};
use shimai_cluster::state::ClusterState;
use shimai_io::clock;
use shimai_manager::Manager;
use shimai_model::Error;
use shimai_model::destruction::{Proof, Reading, permit};
use tokio::time::sleep;

use crate::storage::snapshots::Condition;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the names of the snapshots to spare, and the run's error if damage keeps one beyond `--keep`.
///
/// If a deletion may depend on a running scrub, this waits for it until the next snapshot of the volume is due.
pub(super) async fn find(
    manager: &Weak<Manager>,
    node: &str,
    volume: &str,
    retention: &SnapshotRetention,
) -> (Vec<String>, Option<Error>) {
    loop {
        let state = manager.upgrade().map(|it| it.consensus().latest()).unwrap_or_default();
        let Some((all, keep)) = retention.checkable(&state.catalog).filter(|(all, _)| all.len() > 1) else {
            return (Vec::new(), None);
        };
        let conditions = examine(manager, node, &all, keep).await;
        let spared = spared(&conditions, keep);
        let is_scrubbing = conditions.contains(&Condition::Scrubbing);
        let oldest = spared.last().copied().unwrap_or(0);
        if is_scrubbing && oldest >= keep.min(all.len() - 1) && !is_snapshot_due(&state, volume) {
            sleep(POLL_INTERVAL).await;
            continue;
        }
        let name = all[oldest].0;
        let has_failed = conditions[..oldest].contains(&Condition::Damaged) || !is_scrubbing;
        let error = (oldest >= keep && has_failed).then(|| {
            Error::new(format!(
                "kept {volume}@{name} beyond --keep, because newer snapshots are damaged or unreadable; run `shimai verify --wait {volume}`"
            ))
        });
        return (spared.into_iter().map(|index| all[index].0.clone()).collect(), error);
    }
}

fn is_snapshot_due(state: &ClusterState, volume: &str) -> bool {
    let now = clock::time_of_day().as_secs();
    catalog::snapshot_schedules_of(&state.catalog, volume).any(|(.., it)| catalog::next_start(it).0 <= now)
}

/// Returns the conditions up to the first intact snapshot. Has a newer one scrubbed if that one is too old.
async fn examine(manager: &Weak<Manager>, node: &str, all: &[(&String, &Snapshot)], keep: usize) -> Vec<Condition> {
    let mut found = Vec::new();
    while found.len() < all.len() && found.last() != Some(&Condition::Intact) {
        found.push(Condition::of(manager, node, all[found.len()].1, false).await);
    }
    while let Some(index) = next_to_scrub(&found, keep.min(all.len())) {
        found[index] = match Condition::of(manager, node, all[index].1, true).await {
            Condition::Unread => Condition::Unreachable,
            condition => condition,
        };
    }
    found
}

fn next_to_scrub(conditions: &[Condition], kept: usize) -> Option<usize> {
    let newer = conditions.split(|it| *it == Condition::Intact).next()?;
    let is_needed = newer.len() >= kept.div_ceil(2) && !newer.contains(&Condition::Scrubbing);
    newer.iter().position(|it| is_needed && *it == Condition::Unread)
}

/// The indexes of the newest intact snapshot, and of a newer one that is being scrubbed. While none is known to be intact,
/// the oldest `keep` that may be intact stay instead.
fn spared(conditions: &[Condition], keep: usize) -> Vec<usize> {
    let has_intact = conditions.contains(&Condition::Intact);
    let proof = |index: usize| {
        let older = conditions[index + 1..].iter().filter(|it| **it != Condition::Damaged).count();
        let reading = match (conditions[index], conditions[..index].iter().min()) {
            (_, Some(Condition::Intact)) => Reading::Intact,
            // Without these two cases, lasting damage or a slow scrub would let the series grow without a limit.
            (Condition::Damaged, _) => return Proof::Unwanted,
            (Condition::Unread | Condition::Unreachable, _) if has_intact || older >= keep => return Proof::Unwanted,
            (_, Some(Condition::Damaged)) => Reading::Damaged,
            _ => Reading::Unread,
        };
        Proof::Successor { reading, is_as_new: true }
    };
    (0..conditions.len()).filter(|index| permit((), proof(*index)).is_err()).collect()
}

#[cfg(test)]
mod tests {
    use super::Condition::{Damaged, Intact, Scrubbing, Unreachable, Unread};
    use super::*;

    #[test]
    fn last_intact_snapshot_is_spared_and_a_newer_one_is_scrubbed_in_time() {
        let check = |conditions: &[Condition], keep, stay: &[usize], next| {
            assert_eq!(
                (&spared(conditions, keep)[..], next_to_scrub(conditions, keep)),
                (stay, next),
                "{conditions:?}"
            );
        };
        check(&[Intact, Unread, Intact], 1, &[0], None);
        check(&[Unread, Intact], 4, &[1], None);
        check(&[Unread, Unread, Intact], 4, &[2], Some(0));
        check(&[Damaged, Unreachable, Unread, Intact], 2, &[3], Some(2));
        check(&[Unread, Scrubbing, Unread, Intact], 1, &[1, 3], None);
        check(&[Unread, Scrubbing, Unread, Unreachable, Damaged], 2, &[1, 2, 3], None);
        check(&[Damaged, Damaged], 1, &[], None);
    }
}
