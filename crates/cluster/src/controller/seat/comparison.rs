//! Delays the promotion of a copy that has just started until it has been compared with the other in-sync copy.
//!
//! A disk can be reverted to a snapshot while its resource is down. Its generation still matches the grant record, and only the
//! peer's disk shows that it lacks writes. So while both copies are in the in-sync set, the replica is not notified that its copy is
//! in the set, and the disk stays Consistent. The handshake makes it UpToDate, or Inconsistent if it was reverted.

use std::time::Duration;

use crate::controller::volumes::Facts;
use crate::controller::{Controller, Level};
use crate::grants::Record;

/// How long a copy waits for its peer, which may never return. Shorter than the default timeout of a promotion.
pub(super) const COMPARISON_TIMEOUT: Duration = Duration::from_secs(10);

impl Controller {
    /// The resource's grant record, if its in-sync set has both this node and another one.
    fn shared_record(&self, resource: &str) -> Option<&Record> {
        let record = self.state.grants.record(resource)?;
        (record.counted.len() > 1 && record.counted.contains_key(&self.node)).then_some(record)
    }

    /// Ends the wait if the disks were compared, need no comparison, or have waited too long. `is_log_current` is false while the
    /// applied log may be older than this daemon's start.
    pub(super) fn settle_comparison(&mut self, resource: &str, is_log_current: bool) {
        let Some(since) = self.seats.get(resource).and_then(|seat| seat.uncompared_since) else { return };
        let facts = self.facts.get(resource);
        let is_inconsistent = |facts: &Facts| facts.volumes.values().any(|volume| volume.is_inconsistent);
        let is_decided = facts.is_some_and(|facts| facts.is_current() || is_inconsistent(facts));
        if !is_decided && (!is_log_current || self.shared_record(resource).is_some()) {
            if self.now.since(since) < COMPARISON_TIMEOUT {
                return;
            }
            let seconds = COMPARISON_TIMEOUT.as_secs();
            let sentence = format!(
                "{resource}: the disk was not compared with the peer's within {seconds} s; it can be promoted without that check"
            );
            self.log(Level::Warn, sentence);
        }
        self.seats.get_mut(resource).into_iter().for_each(|seat| seat.uncompared_since = None);
    }

    /// Whether the leader must not grant the resource to this node yet. A grant that replaces a lost holder removes the other copy
    /// from the in-sync set at once, so it would be too late to wait after that grant.
    pub(super) fn must_not_take_over(&self, resource: &str) -> bool {
        let is_takeover_after_restart =
            |record: &Record| record.holder.is_some() && record.counted.get(&self.node) != Some(&self.incarnation);
        self.seats.get(resource).is_some_and(|seat| !seat.is_up || seat.uncompared_since.is_some())
            && self.shared_record(resource).is_some_and(is_takeover_after_restart)
    }
}
