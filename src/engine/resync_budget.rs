//! Shares a node between the paced resyncs of all its resources.
//!
//! The most urgent resync runs at full speed, and the others yield to it. Each of them also learns how many requests the
//! applications of the other resources make, because they may use the same disks and links.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shimai_model::time::Instant;
use shimai_replica::{Resource, ResyncClaim};

/// The shortest interval at which a resource looks at the others.
const INTERVAL: Duration = Duration::from_millis(5);

struct Entry {
    resource: String,
    requests: Arc<AtomicU64>,
    claims: Vec<Option<ResyncClaim>>,
}

/// The state that all resources of a daemon share. Clones refer to the same state.
#[derive(Clone, Default)]
pub(super) struct ResyncBudget(Arc<Mutex<BTreeMap<u64, Entry>>>);

impl ResyncBudget {
    /// Adds a resource, until the result is dropped.
    pub(super) fn join(&self, resource: &str) -> BudgetShare {
        let mut entries = self.lock();
        let requests = Arc::new(AtomicU64::new(0));
        let key = entries.last_key_value().map_or(0, |(key, _)| key + 1);
        entries
            .insert(key, Entry { resource: resource.to_owned(), requests: Arc::clone(&requests), claims: Vec::new() });
        BudgetShare { budget: self.clone(), key, requests, has_claims: false, due: Instant::default() }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Entry>> {
        self.0.lock()
    }
}

/// One resource's access to the budget.
pub(super) struct BudgetShare {
    budget: ResyncBudget,
    key: u64,
    requests: Arc<AtomicU64>,
    has_claims: bool,
    due: Instant,
}

impl BudgetShare {
    /// Publishes the resource's state, and gives it that of the others. It takes no lock unless a paced resync runs.
    #[inline]
    pub(super) fn update(&mut self, now: Instant, resource: &mut Resource) {
        self.requests.store(resource.application_requests(), Ordering::Relaxed);
        if self.due <= now {
            self.due = now + INTERVAL;
            self.exchange(now, resource);
        }
    }

    fn exchange(&mut self, now: Instant, resource: &mut Resource) {
        let claims: Vec<_> = resource.paced_resyncs().map(|(claim, _)| claim).collect();
        if std::mem::replace(&mut self.has_claims, !claims.is_empty()) || self.has_claims {
            resource.paced_resyncs().zip(self.claim(now, &claims)).for_each(|((_, place), yielding)| *place = yielding);
            resource.set_other_application_requests(self.other_requests());
        }
    }

    /// Replaces the resource's claims. Returns for each the number of resyncs that yield, or 0 if it is not among them.
    fn claim(&self, now: Instant, claims: &[Option<ResyncClaim>]) -> Vec<u32> {
        let mut entries = self.budget.lock();
        if let Some(entry) = entries.get_mut(&self.key) {
            entry.claims = claims.to_vec();
        }
        let urgency = |claim: &Option<ResyncClaim>| claim.filter(|claim| now < claim.until).map(|claim| claim.urgency);
        let mut ranks = Vec::new();
        for (key, entry) in entries.iter() {
            for (index, claim) in entry.claims.iter().enumerate() {
                // The name breaks ties in the same way on all nodes.
                ranks.extend(urgency(claim).map(|urgency| (urgency, &entry.resource, (*key, index))));
            }
        }
        let first = ranks.iter().min().map(|rank| rank.2);
        let yielding = ranks.len().saturating_sub(1) as u32;
        let yields = |index: usize| urgency(&claims[index]).is_some() && first != Some((self.key, index));
        (0..claims.len()).map(|index| if yields(index) { yielding } else { 0 }).collect()
    }

    fn other_requests(&self) -> u64 {
        let entries = self.budget.lock();
        let others = entries.iter().filter(|(key, _)| **key != self.key);
        others.map(|(_, entry)| entry.requests.load(Ordering::Relaxed)).sum()
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.budget.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::from_nanos(0);

    fn claim(good_copies: u8, size_class: u8, until: u64) -> Option<ResyncClaim> {
        Some(ResyncClaim { urgency: (good_copies, size_class), until: Instant::from_nanos(until) })
    }

    #[test]
    fn least_redundant_volume_goes_first_and_then_the_shortest_resync() {
        let budget = ResyncBudget::default();
        let [triple, large, small] = ["a", "b", "c"].map(|name| budget.join(name));
        assert_eq!(triple.claim(NOW, &[claim(2, 13, 9)]), [0]);
        assert_eq!(large.claim(NOW, &[claim(1, 28, 9)]), [0]);
        assert_eq!(small.claim(NOW, &[claim(1, 20, 9)]), [0]);
        assert_eq!(triple.claim(NOW, &[claim(2, 13, 9), None]), [2, 0]);
        assert_eq!(large.claim(NOW, &[claim(1, 28, 9)]), [2]);
        drop(small);
        assert_eq!(large.claim(NOW, &[claim(1, 28, 9)]), [0]);
    }

    #[test]
    fn name_breaks_a_tie_and_an_expired_claim_does_not_count() {
        let budget = ResyncBudget::default();
        let [second, first] = ["b", "a"].map(|name| budget.join(name));
        first.claim(NOW, &[claim(1, 20, 5)]);
        assert_eq!(second.claim(NOW, &[claim(1, 20, 9)]), [1]);
        assert_eq!(second.claim(Instant::from_nanos(5), &[claim(1, 20, 9)]), [0]);
    }

    #[test]
    fn resource_sees_the_requests_of_the_others() {
        let budget = ResyncBudget::default();
        let shares = ["a", "b", "c"].map(|name| budget.join(name));
        shares.iter().zip([1, 10, 100]).for_each(|(share, count)| share.requests.store(count, Ordering::Relaxed));
        assert_eq!(shares[1].other_requests(), 101);
    }
}
