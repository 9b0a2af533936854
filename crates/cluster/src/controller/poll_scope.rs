//! Chooses the resources that a poll visits, so that an event of one resource does not cost a pass over all of them.
//!
//! A poll visits the resources that had an event recently. It visits all after a change of any grant record or member, when a timer
//! is due, and a few times a second. So a missing call of `touch` can only delay a step.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::state::{ClusterState, Incarnation};
use shimai_model::time::Instant;

/// With up to this many resources, every poll visits all.
pub(super) const FEW_RESOURCES: usize = 8;

/// The time after which a poll visits all resources again.
const FULL_PASS_INTERVAL: Duration = Duration::from_millis(250);

/// The resources that the current poll visits.
#[derive(Debug, Default)]
pub(super) struct PollScope {
    /// When each resource last had an event.
    touched: BTreeMap<String, Instant>,
    last_full_pass: Option<(Instant, SharedInputs)>,
    is_partial: bool,
}

/// The parts of the cluster state that all resources depend on.
#[derive(Debug, PartialEq, Eq)]
struct SharedInputs {
    /// The sum of the versions of the grant records, which only grow.
    versions: u64,
    /// The incarnation of each member, and whether it is online.
    members: Vec<(Option<Incarnation>, bool)>,
}

impl PollScope {
    /// Records an event of a resource.
    pub(super) fn touch(&mut self, now: Instant, resource: &str) {
        self.touched.insert(resource.to_owned(), now);
    }

    /// Begins a poll of a node with `count` resources, and returns whether it visits all. `is_forced` demands that.
    pub(super) fn begin(&mut self, now: Instant, state: &ClusterState, count: usize, is_forced: bool) -> bool {
        let members = state.members.iter().map(|(name, it)| (it.incarnation, crate::catalog::is_online(state, name)));
        let versions = state.grants.version();
        let inputs = SharedInputs { versions, members: members.collect() };
        let is_current = self
            .last_full_pass
            .as_ref()
            .is_some_and(|(at, known)| now.since(*at) < FULL_PASS_INTERVAL && *known == inputs);
        self.is_partial = is_current && !is_forced && count > FEW_RESOURCES;
        if !self.is_partial {
            self.last_full_pass = Some((now, inputs));
            self.touched.retain(|_, at| now.since(*at) < FULL_PASS_INTERVAL);
        }
        !self.is_partial
    }

    /// The names of the `resources` that the poll visits, if `matches` selects them.
    pub(super) fn select<T>(&self, resources: &BTreeMap<String, T>, matches: impl Fn(&T) -> bool) -> Vec<String> {
        match self.is_partial {
            true => self.touched.keys().filter(|name| resources.get(*name).is_some_and(&matches)).cloned().collect(),
            false => resources.iter().filter(|&(_, it)| matches(it)).map(|(name, _)| name.clone()).collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::GrantChange;
    use crate::sample::Sample;
    use crate::state::history::Report;

    #[test]
    fn poll_visits_only_touched_resources_until_a_shared_input_changes_or_time_passes() {
        let resources: BTreeMap<String, ()> = (0..20).map(|number| (format!("v{number}"), ())).collect();
        let (mut scope, mut sample) = (PollScope::default(), Sample::new(""));
        scope.touch(Instant::default(), "v3");
        let mut visited = |milliseconds, state: &ClusterState, is_forced| {
            scope.begin(Instant::default() + Duration::from_millis(milliseconds), state, resources.len(), is_forced);
            scope.select(&resources, |_| true).len()
        };
        assert_eq!([0, 10, 250, 260].map(|at| visited(at, &sample.state, false)), [20, 1, 20, 0]);
        assert_eq!(visited(270, &sample.state, true), 20);
        sample.report(Report::Lost { node: "b".into(), at: None });
        assert_eq!([280, 290].map(|at| visited(at, &sample.state, false)), [20, 0]);
        sample.state.grants.change("data", &GrantChange::Clear, |_| None);
        assert_eq!(visited(300, &sample.state, false), 20);
    }
}
