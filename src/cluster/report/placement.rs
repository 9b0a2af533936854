//! Explains the placement of a service.

use serde_json::{Value, json};

use super::json::instance;
use super::overview::service_line;
use super::remedy::remedy;
use crate::catalog::empty_copies_command;
use crate::commands::json::list;
use crate::configuration::Configuration;
use crate::configuration::option_value::OptionValue;
use crate::scheduler::storage_in_use::StopObstacle;
use crate::scheduler::{self, effective, schedule};
use crate::state::ClusterState;
use crate::status::plan::{Placement, Plan};
use crate::status::{Status, Timestamp};
use shimai_model::advice::Advice;

/// Explains why a service runs where it does, or is stopped; `None` if there is no such service.
/// It takes the configuration both as it was written and in its effective form.
#[must_use]
pub fn why(
    (written, configuration): (&Configuration, &Configuration),
    status: &Status,
    now: Timestamp,
    service: &str,
) -> Option<String> {
    let plan = schedule(configuration, status, now);
    PlacementReport::new(&ClusterState::default(), (written, configuration), status, now, &plan, service, |_| {})
        .map(|it| it.text)
}

/// Why a service runs where it does, in both output forms.
#[derive(Clone, Debug)]
pub struct PlacementReport {
    pub text: String,
    pub json: Value,
}

impl PlacementReport {
    /// `None` if there is no such service.
    /// The advice names only what commands can change in `written`, and respects what the catalog knows about the disks.
    /// `review` can replace it.
    pub fn new(
        state: &ClusterState,
        (written, configuration): (&Configuration, &Configuration),
        status: &Status,
        now: Timestamp,
        plan: &Plan,
        service: &str,
        review: impl FnOnce(&mut Advice),
    ) -> Option<Self> {
        let orphans = scheduler::orphans(configuration, status);
        let explanation = scheduler::Scheduler::new(configuration, &orphans, status, now).explain_placement(service)?;
        let parts = effective::primitives(configuration, service);
        let placements = || plan.placements.iter().filter(|placement| parts.contains(&placement.service));
        let volumes = effective::granted_volumes(configuration);
        let mut advice = parts.iter().find_map(|part| {
            let command = volumes.get(part).and_then(|volume| empty_copies_command(state, volume));

            command.or_else(|| remedy((written, configuration), status, now, plan, part))
        });
        if let Some(advice) = &mut advice {
            review(advice);
        }
        let remedy = advice.map(|advice| advice.to_string());
        let nodes = list(
            &explanation.nodes,
            |it| json!({ "name": it.name, "score": it.score.map(|score| score.show()), "reasons": it.reasons }),
        );
        let json = json!({
            "resources": list(placements(), |it| instance(&service_line(it))), "nodes": nodes,
            "colocations": list(&explanation.colocations, |it| json!(it.trim_start())), "next": remedy,
        });
        let mut lines = Vec::new();
        for Placement { service, before, after, reason } in placements() {
            let next = if before == after { String::new() } else { format!(" -> {after}") };
            let reason = reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
            lines.push(format!("{service}: {before}{next}{reason}"));
        }
        if lines.is_empty() {
            lines.push(format!("{service}: Stopped"));
        }
        let obstacles = StopObstacle::all(configuration, status, now).into_iter();
        lines.extend(obstacles.filter(|it| parts.iter().any(|part| it.concerns(part))).map(|it| it.to_string()));
        lines.push(explanation.text());
        lines.extend(remedy.map(|command| format!("  next: {command}")));
        Some(Self { text: lines.join("\n"), json })
    }
}
