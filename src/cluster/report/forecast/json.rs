//! The `--json` output of `simulate` and `quorum explain`.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::prediction::{Prediction, Predictor};
use super::{LossRisk, SimulatedFailures};
use crate::commands::json::list;
use crate::grants::quorum::{LossImpact, VoterSet};
use crate::report::overview::service_line;
use crate::state::ClusterState;
use crate::status::Timestamp;
use crate::status::plan::Placement;

/// The JSON form of [`forecast`](super::forecast). Without a quorate partition there is no plan, so its parts are null.
#[must_use]
pub fn forecast_json(state: &ClusterState, voting: &VoterSet, failures: &SimulatedFailures, now: Timestamp) -> Value {
    let Prediction { partitions, plan, unfenceable, volumes } = Predictor::new(state, voting, now).predict(failures);
    let has_quorum = voting.votes(|voter| partitions.is_quorate(&voter.name)) > 0;
    let volumes = list(&volumes, |(name, it)| json!({ "name": name, "is-served": it.is_served, "message": it.text }));
    let resources = list(&plan.placements, |it| {
        crate::report::json::instance(&service_line(&Placement { before: it.after.clone(), ..it.clone() }))
    });
    json!({
        "has-quorum": has_quorum, "quorate": partitions.quorate, "unfenceable": unfenceable, "volumes": volumes,
        "resources": has_quorum.then_some(resources),
        "actions": has_quorum.then(|| list(&plan.actions, crate::report::json::action)),
    })
}

/// What the loss of each reachable voter, and of each node with a risk, would cost.
#[must_use]
pub fn losses_json(voting: &VoterSet, risks: &[LossRisk]) -> Value {
    let voters = voting.voters.iter().filter(|it| it.is_heard).map(|it| &it.name);
    let names: BTreeSet<&String> = voters.chain(risks.iter().map(|it| &it.node)).collect();
    list(names, |name| {
        let quorum = match voting.without(name) {
            LossImpact::GoesOn { .. } => "kept",
            LossImpact::AfterFencing => "after-fencing",
            LossImpact::WithDisk => "with-quorum-disk",
            LossImpact::ByHand => "after-confirmation",
            LossImpact::Stops { .. } => "lost",
        };
        let own = || risks.iter().filter(move |it| it.node == *name);
        json!({
            "node": name, "quorum": quorum, "is-unfenceable": own().any(|it| it.is_unfenceable),
            "stopped-volumes": own().flat_map(|it| it.volumes.keys()).collect::<Vec<_>>(),
            "stopped-resources": own().flat_map(|it| &it.services).collect::<Vec<_>>(),
        })
    })
}
