//! The `--json` output of the queries that need this member's view of the cluster.

use serde_json::{Value, json};

use super::status::now;
use super::{AdminFailure, Boxed, Manager};
use shimai_cluster::commands::{self, AdminOperation, ParsedCommand};
use shimai_cluster::effective;
use shimai_cluster::report::json::{agent, instance};
use shimai_cluster::report::{PlacementReport, forecast, overview::Overview};
use shimai_cluster::state::ClusterState;
use shimai_io::watched::Watched;

impl Manager {
    /// Answers a query with a JSON object. Returns `None`, and does nothing, if the command is no query.
    ///
    /// # Errors
    /// The command is invalid, or the query has failed.
    pub fn query_json<'a>(&'a self, arguments: &'a [String]) -> Boxed<'a, Result<Option<Value>, AdminFailure>> {
        Box::pin(async move {
            if commands::voting_change(arguments).is_some() {
                return Ok(None);
            }
            let state = self.consensus.latest();
            let written = effective::written(&state);
            let mut output = match commands::read(&written, arguments)? {
                ParsedCommand::Edit(_) => None,
                ParsedCommand::Show(_) => commands::query_json(&written, arguments),
                ParsedCommand::Wish(operation) => self.operation_json(&state, operation).await?,
            };
            if let Some(output) = &mut output {
                output["is-stale"] = json!(self.isolation().is_some());
            }
            Ok(output)
        })
    }

    /// Explains why a service runs where it does, or nowhere. `None` if there is no such service.
    #[must_use]
    pub fn why(&self, service: &str) -> Option<String> {
        self.placement(service).map(|it| it.text)
    }

    /// The JSON form of [`why`](Self::why).
    #[must_use]
    pub fn why_json(&self, service: &str) -> Option<Value> {
        self.placement(service).map(|it| it.json)
    }

    #[doc(hidden)]
    pub fn placement(&self, service: &str) -> Option<PlacementReport> {
        let (state, planned) = self.planned();
        let configurations = (&effective::written(&state), &*planned.configuration);
        let report = PlacementReport::new(configurations, &planned.status, now(), &planned.plan, service)?;
        if self.isolation().is_none() {
            return Some(report);
        }
        let selectors = [service.to_owned()];
        let (known, resources) = (self.status(&selectors), resources(&state, &self.glance(), &selectors));
        Some(PlacementReport {
            text: format!("{known}\n  next: shimai quorum explain"),
            json: json!({ "resources": resources, "nodes": [], "colocations": [], "next": "shimai quorum explain" }),
        })
    }

    async fn operation_json(
        &self,
        state: &ClusterState,
        operation: AdminOperation,
    ) -> Result<Option<Value>, AdminFailure> {
        Ok(Some(match operation {
            AdminOperation::Status { words } => self.selected_status(state, words),
            AdminOperation::Why { service } => json!({ "placement": self.why_json(&service) }),
            AdminOperation::Votes { is_explained } => self.quorum_json(is_explained),
            AdminOperation::Forecast { lost, cuts, bad_disks } => {
                let failures = super::status::simulated_failures(state, &lost, &cuts, &bad_disks)?;
                forecast::forecast_json(state, &self.electorate(state), &failures, now())
            }
            AdminOperation::Failures { services, node } => {
                json!({ "failures": failures(state, &services, node.as_ref()) })
            }
            AdminOperation::Revisions => {
                let revisions = state
                    .revisions
                    .iter()
                    .map(|it| json!({ "revision": it.number, "time": it.at.0, "by": it.by, "command": it.sentence }));
                json!({ "revisions": revisions.collect::<Value>() })
            }
            AdminOperation::Difference { from, to } => {
                json!({ "difference": super::admin::difference(state, from, to)? })
            }
            AdminOperation::FencingHistory { node } => json!(self.fencing_history(node.as_deref()).await),
            AdminOperation::Devices => self.fencing_devices_json().await,
            AdminOperation::CheckFencing => {
                let findings = self.check_fencing().await?;
                let findings = findings.iter().map(|it| json!({ "subject": it.subject, "message": it.words }));
                json!({ "findings": findings.collect::<Value>() })
            }
            AdminOperation::FencingAgents => json!({ "agents": self.fencing.agents().installed() }),
            AdminOperation::Agents { part } => {
                let (agents, warnings) = self.agents(&part).await;
                json!({ "agents": agents, "warnings": warnings })
            }
            AdminOperation::Describe { agent: name } => agent(&name, &self.describe(&name).await?),
            AdminOperation::Leftovers { services } => {
                let nodes = self.leftovers(&effective::written(state), &services).await;
                json!({ "nodes": nodes })
            }
            // The client writes the JSON of the timeline.
            AdminOperation::Timeline(_)
            | AdminOperation::Leave { .. }
            | AdminOperation::Operate { .. }
            | AdminOperation::Cleanup { .. }
            | AdminOperation::Restart { .. }
            | AdminOperation::Debug { .. }
            | AdminOperation::Fence { .. }
            | AdminOperation::Confirm { .. }
            | AdminOperation::Save { .. }
            | AdminOperation::Load { .. }
            | AdminOperation::Return { .. }
            | AdminOperation::Prepare { .. }
            | AdminOperation::Weigh { .. }
            | AdminOperation::Membership(_) => return Ok(None),
        }))
    }

    fn selected_status(&self, state: &ClusterState, mut selectors: Vec<String>) -> Value {
        selectors.retain(|it| it != "--full");
        let is_nodes = |it: &String| it == "nodes" || it == commands::NODE_LIST;
        let (overview, mut output) = (self.glance(), json!({}));
        if selectors.is_empty() || selectors.iter().any(is_nodes) {
            output["nodes"] = nodes(state, &overview);
        }
        if selectors.is_empty() || !selectors.iter().all(is_nodes) {
            output["resources"] = resources(state, &overview, &selectors);
        }
        output
    }

    fn quorum_json(&self, is_explained: bool) -> Value {
        let state = self.consensus.latest();
        let (voting, missing) = (self.electorate(&state), self.missing());
        let members = state.members.keys().map(|name| {
            json!({ "name": name, "votes": voting.votes(|it| it.name == *name), "is-reachable": !missing.contains(name) })
        });
        let mut warnings = voting.warnings();
        warnings.extend(self.member_warnings().iter().map(|it| format!("{}: {}", it.subject, it.fact)));
        let has_quorum = self.consensus.has_quorum().current();
        let mut output = json!({
            "has-quorum": has_quorum, "votes": voting.all(), "votes-needed": voting.needed(),
            "votes-present": voting.votes(|it| it.is_heard), "survives-any-loss": voting.survives_any_loss(),
            "voters-max": state.catalog().voters_max, "members": members.collect::<Value>(), "warnings": warnings,
        });
        if is_explained {
            output["losses"] = forecast::losses_json(&voting, &self.loss_risks(&state));
        }
        output
    }
}

fn nodes(state: &ClusterState, overview: &Overview) -> Value {
    let configured = effective::written(state).nodes;
    let nodes = overview.members.iter().map(|member| {
        let storage = shimai_cluster::catalog::member_state(state, &member.name).map(|it| it.name());
        let contact = if member.is_heard { "online" } else { "offline" };
        let state = overview.nodes.iter().find(|it| it.name == member.name).map_or(contact, |it| it.state.as_str());
        let here = overview.services.iter().filter(|it| it.nodes.contains(&member.name));
        let resources: Value = here.map(|it| json!({ "id": it.service, "role": it.role })).collect();
        let attributes = configured.iter().find(|it| it.name == member.name).map(|it| it.attributes.clone());
        json!({
            "name": member.name, "state": state, "is-arbiter": member.is_arbiter, "is-voter": member.is_voter,
            "resources": resources, "attributes": attributes.unwrap_or_default(), "storage": storage,
        })
    });
    nodes.collect()
}

fn resources(state: &ClusterState, overview: &Overview, selectors: &[String]) -> Value {
    let written = effective::written(state);
    let named: Vec<String> = selectors.iter().flat_map(|it| effective::primitives(&written, it)).collect();
    let is_all = selectors.is_empty() || selectors.iter().any(|it| it == "resources");
    overview.services.iter().filter(|it| is_all || named.contains(&it.service)).map(instance).collect()
}

fn failures(state: &ClusterState, services: &[String], node: Option<&String>) -> Vec<Value> {
    let mut found = Vec::new();
    for (name, status) in state.status.nodes.iter().filter(|(name, _)| node.is_none_or(|node| node == *name)) {
        for it in status.failures.iter().filter(|it| services.is_empty() || services.contains(&it.service)) {
            found.push(json!({
                "resource": it.service, "node": name, "action": it.operation, "count": it.count.to_string(),
                "reason": status.reasons.get(&it.service),
            }));
        }
    }
    found
}
