//! Keeps the plan for the latest state, so that the queries between two log entries run the scheduler once.
//!
//! The leader's controller makes its own plans, and never reads this one.

use std::sync::{Arc, OnceLock, Weak};

use super::Manager;
use super::status::now;
use parking_lot::Mutex;
use shimai_cluster::configuration::Configuration;
use shimai_cluster::report::overview::Overview;
use shimai_cluster::scheduler::effective;
use shimai_cluster::scheduler::schedule;
use shimai_cluster::state::ClusterState;
use shimai_cluster::status::plan::Plan;
use shimai_cluster::status::{Status, Timestamp};
use shimai_io::watched::Watched;
use shimai_model::finding::Finding;

/// How long a plan is reused at most, in case it depends on the time without saying so.
const REUSE_SECONDS: u64 = 10;

#[derive(Debug, Default)]
pub(super) struct PlanCache(Mutex<Option<CachedPlan>>);

#[derive(Debug)]
struct CachedPlan {
    state: Weak<ClusterState>,
    contact: Contact,
    planned: Arc<Planned>,
}

/// The scheduler's inputs that are not in the log, except for the time.
#[derive(Debug, PartialEq, Eq)]
struct Contact {
    has_quorum: bool,
    leader: Option<String>,
    missing: Vec<String>,
}

/// One run of the scheduler.
#[derive(Debug, Default)]
pub(super) struct Planned {
    /// The effective configuration.
    pub(super) configuration: Arc<Configuration>,
    pub(super) status: Status,
    pub(super) plan: Arc<Plan>,
    /// The part of the overview that follows from the state and the plan.
    pub(super) overview: OnceLock<Overview>,
    /// The findings for the promises that the state breaks.
    pub(super) broken_promises: OnceLock<Vec<Finding>>,
    at: Timestamp,
}

impl Planned {
    fn holds_at(&self, now: Timestamp) -> bool {
        (self.at.0..self.at.0 + REUSE_SECONDS).contains(&now.0)
            && self.plan.next_change.is_none_or(|change| now < change)
            // A self-stop grace period ends without a log entry.
            && self.status.nodes.values().all(|node| node.doubtful.is_empty())
    }
}

impl Manager {
    /// The committed state, and what the scheduler would plan for it now.
    pub(super) fn planned(&self) -> (Arc<ClusterState>, Arc<Planned>) {
        let state = self.consensus.latest();
        let at = now();
        let key = Arc::downgrade(&state);
        let leader = self.consensus.leadership().current().leader;
        let contact = Contact { has_quorum: self.consensus.has_quorum().current(), leader, missing: self.missing() };
        // The scheduler runs without the lock, so that no async thread waits for another one's plan.
        let cache = || self.plan_cache.0.lock();
        if let Some(known) = &*cache()
            && known.state.ptr_eq(&key)
            && known.contact == contact
            && known.planned.holds_at(at)
        {
            return (state, Arc::clone(&known.planned));
        }
        let configuration = Arc::new(effective::configuration(&state));
        let status = self.scheduler_status(&state, &configuration);
        let contact = Contact { has_quorum: status.has_quorum, ..contact };
        // An empty plan is not kept, because no request may decide by it.
        let Some(plan) = crate::panics::or_empty(|| Some(Arc::new(schedule(&configuration, &status, at)))) else {
            return (state, Arc::new(Planned { configuration, status, at, ..Planned::default() }));
        };
        let planned = Arc::new(Planned { configuration, status, plan, at, ..Planned::default() });
        *cache() = Some(CachedPlan { state: key, contact, planned: Arc::clone(&planned) });
        (state, planned)
    }

    /// The committed state, the effective configuration, and the plan.
    pub(super) fn plan(&self) -> (Arc<ClusterState>, Arc<Configuration>, Arc<Plan>) {
        let (state, planned) = self.planned();
        (state, Arc::clone(&planned.configuration), Arc::clone(&planned.plan))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_is_not_reused_once_the_time_can_have_changed_it() {
        let seconds = |planned: &Planned| Vec::from_iter((90..120).filter(|now| planned.holds_at(Timestamp(*now))));
        let mut planned = Planned { at: Timestamp(100), ..Planned::default() };
        assert_eq!(seconds(&planned), Vec::from_iter(100..110));
        planned.plan = Arc::new(Plan { next_change: Some(Timestamp(102)), ..Plan::default() });
        assert_eq!(seconds(&planned), [100, 101]);
        planned.status.nodes.entry("a".into()).or_default().doubtful.insert("web".into());
        assert!(seconds(&planned).is_empty());
    }
}
