//! Follows the cluster's timeouts setting, and reports when this node's longer leases have ended.
//!
//! `state::timeouts` describes the protocol.

use std::time::Duration;

use super::{Action, Controller};
use crate::agents::AgentCall;
use crate::grants::{LeaseBounds, LeaseTiming};
use crate::state::Entry;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// The pause before a report that has not been applied is proposed again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// This node's wait for the end of its leases from before a change to shorter timeouts.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settling {
    /// The number of the change.
    number: u64,
    report_at: Instant,
}

impl Controller {
    /// Sets whether the local log has a change of the timeouts that is not applied yet. Another node may have applied it, and may
    /// hold a longer lease. A leader calls this before [`Event::Leadership`](super::Event::Leadership) and each
    /// [`Event::Poll`](super::Event::Poll), and reads the state afterwards.
    pub fn set_has_unapplied_timeouts(&mut self, has_change: bool) {
        if std::mem::replace(&mut self.bounds.has_unapplied_change, has_change) && !has_change {
            self.on_change("the timeouts");
        }
    }

    /// The timing of this node's new leases.
    #[must_use]
    pub const fn timing(&self) -> LeaseTiming {
        self.timing
    }

    /// The timings of the longest leases that the nodes may hold.
    #[must_use]
    pub const fn lease_bounds(&self) -> LeaseBounds {
        self.bounds
    }

    pub(super) fn apply_timeouts(&mut self) {
        self.timing = self.bounds.initial.in_force(&self.state);
        self.holder.set_timing(self.timing);
    }

    /// Reports that this node is settled, once every lease from before the latest change must have ended.
    pub(super) fn settle_timeouts(&mut self) {
        // An earlier daemon of this node can renew its leases until the log has this one.
        let is_latest = self.state.start_of(&self.node) == Some(self.incarnation);
        let setting = self.state.timeouts().filter(|it| is_latest && it.unsettled.contains_key(&self.node));
        let Some(setting) = setting else { return self.settling = None };
        let number = setting.number;
        let wait = match Mutant::SettleBeforeLongLeaseEnds.active() {
            true => Duration::ZERO,
            false => LeaseTiming::of(setting.longest_on(&self.node)).wait(),
        };
        self.settling.take_if(|settling| settling.number != number);
        let settling = self.settling.get_or_insert(Settling { number, report_at: self.now + wait });
        if self.now >= settling.report_at && self.membership.has_quorum {
            settling.report_at = self.now + RETRY_DELAY;
            let entry = Entry::TimeoutsSettled { node: self.node.clone(), number };
            self.actions.push(Action::Propose(Box::new(entry)));
        }
    }

    /// Lengthens the timeout of a monitor, which a pause of this node or of a volume's other copy must not fail.
    pub(super) fn extend_monitor(&mut self, number: i64, call: &mut AgentCall) {
        let extension = self.timing.extension();
        if call.operation == "monitor" && !extension.is_zero() {
            call.timeout += extension;
            self.executor.extend(self.now + extension, number, &|_| true);
        }
    }
}
