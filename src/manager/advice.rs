//! Passes advice through the review before a reply or the health prints it.
//!
//! Not here: the review itself (`cluster::catalog::advice`).

use super::Manager;
use super::panics::contain;
use super::status::now;
use shimai_cluster::catalog::advice::AdviceGate;
use shimai_model::advice::Advice;
use shimai_model::finding::{Finding, why_on};

impl Manager {
    /// Replaces the commands of findings that the cluster would refuse. It reviews only a few, and first those about `focus`.
    pub fn review_findings(&self, findings: &mut [Finding], focus: Option<&str>) {
        let mut in_order = Vec::from_iter(findings);
        in_order.sort_by_key(|finding| Some(finding.subject.as_str()) != focus);
        self.with_gate(&mut |gate| in_order.iter_mut().for_each(|finding| gate.review(&mut finding.advice)));
    }

    /// Replaces the advice of refusals that the cluster would refuse too.
    pub fn review_refusals(&self, all: &mut [Advice]) {
        self.with_gate(&mut |gate| all.iter_mut().for_each(|advice| gate.review_refusal(advice)));
    }

    pub(super) fn with_gate(&self, review: &mut dyn FnMut(&mut AdviceGate<'_>)) {
        let state = self.consensus().latest();
        let own = self.consensus().node();
        let start = |resource: &str, node: &str| {
            // A kernel DRBD peer is brought up by hand.
            let is_managed_peer = node != own && self.has_grants(resource) == Some(true);
            let on_peer = || match state.members.contains_key(node) {
                true => why_on(resource, node).note("if it runs there, check the network"),
                false => Advice::from("shimai cluster token")
                    .note(format!("{node} is not a member, and needs a token to join")),
            };
            self.advice_to_start(resource, node).or_else(|| is_managed_peer.then(on_peer))
        };
        let mut gate = AdviceGate::new(&state, now(), own, self.current_state().is_some(), &start);
        // If the scheduler fails on this state, the operator still needs the reply. The health reports that failure.
        let _ = contain(|| review(&mut gate));
    }
}
