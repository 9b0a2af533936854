//! Answers the queries that need this member's view of the cluster, as text or as JSON.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::admin::{no_revision, with_orphans_for};
use super::status::now;
use super::{Boxed, Manager};
use shimai_cluster::commands::{self, AdminOperation, ClusterCommand, ParsedCommand};
use shimai_cluster::report::health::confirm_command;
use shimai_cluster::report::json::{agent, instance};
use shimai_cluster::report::{PlacementReport, forecast, overview::Overview, status_text};
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::ClusterState;
use shimai_io::watched::Watched;
use shimai_model::Error;
use shimai_model::advice::Advice;
use shimai_pacemaker::foreign;

/// The form of an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// One string.
    Text,
    /// An object.
    Json,
}

impl Form {
    fn render(self, text: impl FnOnce() -> String, json: impl FnOnce() -> Value) -> Value {
        if self == Self::Text { text().into() } else { json() }
    }
}

impl Manager {
    /// Answers a query with a JSON object. Returns `None`, and does nothing, if the command is no query.
    ///
    /// # Errors
    /// The command is invalid, or the query has failed.
    pub fn query_json<'a>(&'a self, command: &'a ClusterCommand) -> Boxed<'a, Result<Option<Value>, Error>> {
        crate::panics::request(async move {
            let state = self.consensus.latest();
            let written = with_orphans_for(&state, command).unwrap_or_else(|| effective::written(&state));
            let parsed = foreign::interpret_typed(&written, &Default::default(), command);
            let mut output = match parsed.map_err(|error| error.explain(command))?.0 {
                ParsedCommand::Edit(_) => None,
                ParsedCommand::Show(_) => commands::query_json(&written, command),
                ParsedCommand::Admin(AdminOperation::ShowTimeouts) => return Ok(Some(self.timeouts_json())),
                ParsedCommand::Admin(operation) => self.answer(&state, &operation, Form::Json).await?,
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

    pub fn placement(&self, service: &str) -> Option<PlacementReport> {
        let (state, planned) = self.planned();
        let configurations = (&effective::written(&state), &*planned.configuration);
        let is_isolated = self.isolation().is_some();
        let review = |advice: &mut Advice| {
            if !is_isolated {
                self.with_gate(&mut |gate| gate.review(advice));
            }
        };
        let report =
            PlacementReport::new(&state, configurations, &planned.status, now(), &planned.plan, service, review)?;
        if !is_isolated {
            return Some(report);
        }
        let selectors = [service.to_owned()];
        let known = self.status(&selectors);
        let resources = resources(&state, &self.glance(), &selectors);
        let next = self
            .lost_peer()
            .map_or_else(|| "shimai quorum explain".to_owned(), |peer| confirm_command(&peer).to_string());
        Some(PlacementReport {
            text: format!("{known}\n  next: {next}"),
            json: json!({ "resources": resources, "nodes": [], "colocations": [], "next": next }),
        })
    }

    /// Returns `None`, and does nothing, if the operation is no query.
    pub(super) async fn answer(
        &self,
        state: &ClusterState,
        operation: &AdminOperation,
        form: Form,
    ) -> Result<Option<Value>, Error> {
        Ok(Some(match operation {
            AdminOperation::ShowTimeouts => form.render(|| self.timeouts_report(), || self.timeouts_json()),
            AdminOperation::NodeList => {
                let versions = self.versions().await;
                form.render(|| self.node_list(&versions), || self.node_list_json(state, &versions))
            }
            AdminOperation::Status { words } if form == Form::Json => self.selected_status(state, words.clone()),
            AdminOperation::Status { words } if words.iter().all(|word| word == "--full") => {
                self.status_report(!words.is_empty(), &self.health_with(Vec::new(), None)).await.into()
            }
            AdminOperation::Status { words } => self.status(words).into(),
            AdminOperation::Why { service } => {
                let (text, json) = self.placement(service).map(|it| (it.text, it.json)).unwrap_or_default();
                form.render(|| text, || json!({ "placement": json }))
            }
            &AdminOperation::QuorumStatus { is_explained } => {
                form.render(|| self.quorum_report(is_explained), || self.quorum_json(is_explained))
            }
            AdminOperation::Forecast { lost, cuts, bad_disks } => {
                let failures = forecast::SimulatedFailures::parse(state, lost, cuts, bad_disks)?;
                let voting = self.electorate(state);
                let text = || forecast::forecast(state, &voting, &failures, now());
                form.render(text, || forecast::forecast_json(state, &voting, &failures, now()))
            }
            AdminOperation::Failures { services, node } => form.render(
                || status_text::failures(&state.status, services, node.as_deref()),
                || json!({ "failures": failures(state, services, node.as_ref()) }),
            ),
            AdminOperation::Revisions => revisions(state, form),
            AdminOperation::Difference { from, to } => {
                let difference = difference(state, *from, *to)?;
                form.render(|| lines(&difference), || json!({ "difference": difference }))
            }
            AdminOperation::FencingHistory { node } => {
                let history = self.fencing_history(node.as_deref()).await;
                form.render(|| history.to_string(), || json!(history))
            }
            AdminOperation::Devices if form == Form::Json => self.fencing_devices_json().await,
            AdminOperation::Devices => self.fencing_devices().await.into(),
            AdminOperation::CheckFencing => {
                let findings = self.check_fencing().await?;
                let objects = findings.iter().map(|it| json!({ "subject": it.subject, "message": it.words }));
                form.render(|| lines(&findings), || json!({ "findings": objects.collect::<Value>() }))
            }
            AdminOperation::FencingAgents if form == Form::Text => self.fencing_agents().await.into(),
            AdminOperation::FencingAgents => json!({ "agents": self.fencing.agents().installed() }),
            AdminOperation::Agents { part } => {
                let (agents, warnings) = self.agents(part).await;
                let text = || lines(&[&agents[..], &warnings].concat());
                form.render(text, || json!({ "agents": agents, "warnings": warnings }))
            }
            AdminOperation::Describe { agent: name } => {
                let description = self.describe(name).await?;
                form.render(|| description.text(name), || agent(name, &description))
            }
            AdminOperation::Leftovers { services } => {
                let nodes = self.leftovers(&effective::written(state), services).await;
                form.render(|| lines(&nodes), || json!({ "nodes": nodes }))
            }
            // The client writes the JSON of the timeline.
            AdminOperation::Timeline(_)
            | AdminOperation::MoveAway { .. }
            | AdminOperation::Operate { .. }
            | AdminOperation::Cleanup { .. }
            | AdminOperation::Restart { .. }
            | AdminOperation::Debug { .. }
            | AdminOperation::Fence { .. }
            | AdminOperation::Confirm { .. }
            | AdminOperation::Save { .. }
            | AdminOperation::Load { .. }
            | AdminOperation::Rollback { .. }
            | AdminOperation::Prepare { .. }
            | AdminOperation::ChangeVoting(_)
            | AdminOperation::SetTimeouts(_)
            | AdminOperation::SetClusterStopped(_)
            | AdminOperation::TestAlerts(_)
            | AdminOperation::Membership(_) => return Ok(None),
        }))
    }

    /// Returns the output of `node list`.
    fn node_list(&self, versions: &BTreeMap<String, String>) -> String {
        if self.isolation().is_some() {
            return self.status(&["nodes".to_owned()]);
        }
        let (state, configuration, plan) = self.plan();
        let missing = self.missing();
        let is_reachable = |name: &str| missing.iter().all(|it| it != name);
        let table = commands::node_list(&state, &configuration, &plan, &is_reachable, versions);
        match self.consensus.has_quorum().current() {
            true => table,
            false => format!("warning: this node has no quorum, so this is the last known state\n{table}"),
        }
    }

    fn node_list_json(&self, state: &ClusterState, versions: &BTreeMap<String, String>) -> Value {
        let mut nodes = nodes(state, &self.glance());
        for node in nodes.as_array_mut().into_iter().flatten() {
            node["version"] = json!(node["name"].as_str().and_then(|name| versions.get(name)));
        }
        json!({ "nodes": nodes })
    }

    fn selected_status(&self, state: &ClusterState, mut selectors: Vec<String>) -> Value {
        selectors.retain(|it| it != "--full");
        let is_nodes = |it: &String| it == "nodes";
        let overview = self.glance();
        let mut output = json!({});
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
        let voting = self.electorate(&state);
        let missing = self.missing();
        let members = state.members.keys().map(|name| {
            json!({ "name": name, "votes": voting.votes(|it| it.name == *name), "is-reachable": !missing.contains(name) })
        });
        let mut warnings = voting.warnings();
        warnings.extend(self.member_warnings().iter().map(|it| format!("{}: {}", it.subject, it.fact)));
        let has_quorum = self.consensus.has_quorum().current();
        let mut output = json!({
            "has-quorum": has_quorum, "votes": voting.all(), "votes-needed": voting.needed(),
            "votes-present": voting.votes(|it| it.is_heard), "survives-any-loss": voting.survives_any_loss(),
            "voters-max": state.catalog.voters_max, "members": members.collect::<Value>(), "warnings": warnings,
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
        let state = overview.nodes.iter().find(|it| it.name == member.name).map_or(contact, |it| it.state.name());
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

fn revisions(state: &ClusterState, form: Form) -> Value {
    let rows = state.revisions.iter().map(|revision| {
        let at = shimai_io::date::date(revision.at.0);
        format!("{:4}  {at}  {}  {}", revision.number, revision.by, revision.sentence)
    });
    let objects = state
        .revisions
        .iter()
        .map(|it| json!({ "revision": it.number, "time": it.at.0, "by": it.by, "command": it.sentence }));
    form.render(|| lines(&Vec::from_iter(rows)), || json!({ "revisions": objects.collect::<Value>() }))
}

/// The lines of `config diff`. By default it compares the latest revision with the one before.
fn difference(state: &ClusterState, from: Option<u64>, to: Option<u64>) -> Result<Vec<String>, Error> {
    let latest = state.revision();
    let to = to.unwrap_or(latest);
    let from = from.unwrap_or(to.saturating_sub(1));
    let of = |number: u64| {
        let revision = state.revisions.iter().find(|revision| revision.number == number);
        revision.map(|revision| revision.configuration.clone()).ok_or_else(|| no_revision(number))
    };
    Ok(commands::difference(&of(from)?, &of(to)?))
}

pub(super) fn lines(items: &[impl ToString]) -> String {
    items.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n")
}
