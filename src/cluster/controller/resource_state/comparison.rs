//! Delays the promotion of a copy that has just started until it has been compared with the other in-sync copy.
//!
//! A disk can be reverted to a snapshot while its resource is down. Its generation still matches the grant record. The peer's disk
//! shows that it lacks writes, and so do the record's `disk_versions`, but they lag by some seconds. So while both copies are in the
//! in-sync set, the replica is not notified that its copy is in the set, and the disk stays Consistent. The handshake makes it
//! UpToDate, or Inconsistent if it was reverted.

use std::time::Duration;

use crate::controller::volumes::ReplicaStatus;
use crate::controller::{Controller, LogLevel};
use crate::grants::Record;

/// How long a copy waits for its peer, which may never return, unless the grant record objects to its disk. Shorter than the default
/// timeout of a promotion.
pub(super) const COMPARISON_TIMEOUT: Duration = Duration::from_secs(10);

impl Controller {
    /// The resource's grant record, if its in-sync set has both this node and another one.
    pub(super) fn shared_record(&self, resource: &str) -> Option<&Record> {
        let record = self.state.grants.record(resource)?;
        (record.counted.len() > 1 && record.counted.contains_key(&self.node)).then_some(record)
    }

    /// Ends the wait if the disks were compared, need no comparison, or have waited too long. `is_log_current` is false while the
    /// applied log may be older than this daemon's start.
    pub(super) fn settle_comparison(&mut self, resource: &str, is_log_current: bool) {
        let Some(since) = self.resource_states.get(resource).and_then(|resource_state| resource_state.uncompared_since)
        else {
            return;
        };
        if self.check_disk_versions(resource).is_some() {
            return;
        }
        let status = self.replicas.get(resource);
        let is_inconsistent = |status: &ReplicaStatus| status.volumes.values().any(|volume| volume.is_inconsistent);
        let is_decided = status.is_some_and(|status| status.is_current() || is_inconsistent(status));
        if !is_decided && (!is_log_current || self.shared_record(resource).is_some()) {
            if self.now.since(since) < COMPARISON_TIMEOUT {
                return;
            }
            let seconds = COMPARISON_TIMEOUT.as_secs();
            let message = format!(
                "{resource}: the disk was not compared with the peer's within {seconds} s; it can be promoted without that check"
            );
            self.log(LogLevel::Warn, message);
        }
        self.resource_states
            .get_mut(resource)
            .into_iter()
            .for_each(|resource_state| resource_state.uncompared_since = None);
    }

    /// Whether the leader must not grant the resource to this node yet. A grant that replaces a lost holder removes the other copy
    /// from the in-sync set at once, so it would be too late to wait after that grant.
    pub(super) fn must_delay_promotion(&self, resource: &str) -> bool {
        let is_promotion_after_restart =
            |record: &Record| record.holder.is_some() && record.counted.get(&self.node) != Some(&self.incarnation);
        self.resource_states
            .get(resource)
            .is_some_and(|resource_state| !resource_state.is_up || resource_state.uncompared_since.is_some())
            && self.shared_record(resource).is_some_and(is_promotion_after_restart)
    }
}
