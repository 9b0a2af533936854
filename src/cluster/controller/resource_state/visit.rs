//! The visit of one resource during a poll. `poll_scope` chooses the resources.

use super::ResourceState;
use crate::controller::poll_scope::{NextVisit, Pass};
use crate::controller::{Controller, LogLevel};
use crate::grants::{HolderAction, Permit};
use shimai_model::time::{Instant, earlier};

impl ResourceState {
    fn next_deadline(&self) -> Option<Instant> {
        earlier(earlier(self.retry_at, self.disk_versions.due_at), self.multi_copy.next_deadline())
    }
}

impl Controller {
    /// Asserts that no audit has found work.
    pub fn check_audits(&self) {
        assert_eq!(self.poll_scope.missed, None, "a resource must be due whenever it has work");
    }

    /// The next retry of a step, or timer of a multi-copy resource.
    pub(in crate::controller) fn next_resource_deadline(&self) -> Option<Instant> {
        let due = self.poll_scope.due().filter_map(|resource| self.resource_states.get(resource)?.next_deadline());
        due.chain(self.poll_scope.next_deadline()).min()
    }

    pub(in crate::controller) fn settle_resources(&mut self, pass: Pass) {
        for resource in self.poll_scope.select(pass, &self.resource_states) {
            let is_expected = self.poll_scope.begin_visit(&resource);
            let before = self.effects(&resource);
            if self.resource_states.contains_key(&resource) {
                self.visit(&resource);
            }
            let is_rescheduled = self.poll_scope.schedule(&resource, self.next_visit(&resource));
            if !is_rescheduled && self.effects(&resource) == before {
                continue;
            }
            self.poll_scope.touch(&resource);
            if !is_expected {
                self.log(
                    LogLevel::Warn,
                    format!("{resource}: a periodic check has found overdue work, and starts it now; report this bug"),
                );
                self.poll_scope.missed = Some(resource);
            }
        }
    }

    /// Runs the pending work of a resource: agent calls, retries, and disk and peer checks.
    fn visit(&mut self, resource: &str) {
        self.sync_replica(resource);
        self.settle_restart(resource);
        self.settle_multi_copy(resource);
        self.complete_role_calls(resource);
        self.report_disk_state(resource);
        self.retry_step(resource);
        self.demote_ungranted(resource);
        self.check_disk_generations(resource);
        self.report_peer_state(resource);
        self.commit_disk_versions(resource);
    }

    /// A value that changes whenever a visit does something.
    fn effects(&self, resource: &str) -> (usize, usize, u64, bool) {
        (self.actions.len(), self.local_results.len(), self.grant_views.last_number, self.is_serving(resource))
    }

    fn next_visit(&self, resource: &str) -> NextVisit {
        let Some(it) = self.resource_states.get(resource) else { return NextVisit::default() };
        let is_multi_copy = self.is_multi_copy(resource);
        let is_busy = !it.promote_calls.is_empty()
            || it.restart.is_some()
            || it.pending_disk_step.is_some()
            || it.ungranted_since.is_some()
            || it.disk_lost_at.is_some()
            || it.unprotected_service.is_some()
            || it.is_up
                && if is_multi_copy {
                    it.multi_copy.is_busy()
                } else {
                    it.uncompared_since.is_some() || it.lost_cache.is_some()
                };
        NextVisit { deadline: it.next_deadline(), is_busy }
    }

    /// Makes the resource of an action due, unless the action only extends its lease.
    pub(super) fn touch_subject_of(&mut self, action: &HolderAction) {
        let is_renewal = |resource: &str, new: &Permit| {
            let old = self.resource_states.get(resource).and_then(|it| it.permit.as_ref());
            old.is_some_and(|old| old.epoch == new.epoch && old.counted == new.counted)
        };
        match action {
            HolderAction::Renew(_) | HolderAction::Silence => {}
            HolderAction::Permit { resource, permit } if is_renewal(resource, permit) => {}
            HolderAction::Permit { resource, .. }
            | HolderAction::Propose { resource, .. }
            | HolderAction::SetInSync { resource, .. }
            | HolderAction::Begin { resource, .. }
            | HolderAction::Advance { resource, .. }
            | HolderAction::Suspend { resource, .. }
            | HolderAction::End { resource, .. }
            | HolderAction::Kill { resource } => self.poll_scope.touch(resource),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::catalog::GrantChange;
    use crate::controller::poll_scope::AUDIT_INTERVAL;
    use crate::controller::{Event, MembershipView};
    use crate::grants::LeaseTiming;
    use crate::sample::Sample;
    use crate::status::Timestamp;

    /// The controller of a node that has settled with `count` multi-copy Secondaries.
    fn settled(count: usize) -> (Controller, Sample) {
        let mut sample = Sample::with_copies("a b c", 2, "a b c");
        let mut controller = Controller::new("a".into(), sample.grantee("a").incarnation, LeaseTiming::ORDINARY, true);
        (0..count).for_each(|number| add(&mut controller, &mut sample, &format!("v{number}")));
        visits(&mut controller, &sample, Duration::ZERO);
        (controller, sample)
    }

    fn add(controller: &mut Controller, sample: &mut Sample, name: &str) {
        let seed =
            GrantChange::Seed { nodes: sample.state.members.keys().cloned().collect(), generation: Sample::BASE };
        for change in [seed, GrantChange::SetCopies { set: sample.copies().set.clone() }] {
            sample.state.grants.change(name, &change, |_| None);
        }
        sample.state.changes.record(crate::state::changes::ChangedKey::Grant(name.into()));
        controller.resource_states.entry(name.into()).or_default().multi_copy.on_start();
        controller.on_resource_up(name);
        controller.on_copy_report(name, Default::default());
    }

    /// Counts the visits of five polls, which follow after `pause`.
    fn visits(controller: &mut Controller, sample: &Sample, pause: Duration) -> usize {
        let now = controller.now + pause;
        let state = Arc::new(sample.state.clone());
        for _ in 0..5 {
            let poll = Event::Poll(MembershipView { has_quorum: true, ..MembershipView::default() });
            controller.handle((now, Timestamp(0)), &state, poll, &mut Vec::new());
        }
        std::mem::take(&mut controller.poll_scope.visits)
    }

    #[test]
    fn new_volume_costs_the_same_visits_among_ten_and_a_thousand() {
        for count in [10, 1000] {
            let (mut controller, mut sample) = settled(count);
            let pause = Duration::from_secs(1);
            assert_eq!(visits(&mut controller, &sample, pause), 0);
            add(&mut controller, &mut sample, "new");
            assert_eq!(visits(&mut controller, &sample, pause), 3);
            assert_eq!(visits(&mut controller, &sample, AUDIT_INTERVAL), count + 2);
            controller.check();
        }
    }

    #[test]
    fn audit_does_and_reports_the_work_of_a_missed_event() {
        let (mut controller, sample) = settled(10);
        controller.take_grant_views();
        controller.on_resource_up("v3");
        assert_eq!(visits(&mut controller, &sample, Duration::ZERO), 0);
        visits(&mut controller, &sample, AUDIT_INTERVAL);
        assert_eq!((controller.take_grant_views().len(), controller.poll_scope.missed.as_deref()), (1, Some("v3")));
    }
}
