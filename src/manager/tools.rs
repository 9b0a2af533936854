//! Handles the requests that agents make through the stand-ins for Pacemaker's tools.
//!
//! Agents repeat the same writes at every monitor, so a write that changes nothing is not logged.
//!
//! Not here: the tools' command lines (`pacemaker::agent_tools`), and the transport to the manager (`cli`, `daemon`).

use std::sync::Arc;

use super::Manager;
use super::admin::Progress;
use super::status::now;
use crate::Boxed;
use shimai_cluster::commands;
use shimai_cluster::configuration::{Configuration, Role};
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::history::Report;
use shimai_cluster::state::{Entry, MemberKind};
use shimai_io::watched::Watched;
use shimai_model::Error;
use shimai_pacemaker::agent_tools::{AttributeScope, ClusterView, MemberInfo, ToolReply, ToolRequest};

impl Manager {
    /// Executes a tool's request, and returns the reply.
    pub fn answer_tool(self: &Arc<Self>, request: ToolRequest) -> Boxed<'_, ToolReply> {
        crate::panics::request(async move {
            let own = self.consensus().node();
            let done = |result: Result<(), Error>| match result {
                Ok(()) => ToolReply::Done,
                Err(error) => ToolReply::Refused(error.to_string()),
            };
            match request {
                ToolRequest::Read { subject, name } => self.read_attribute(&subject, &name),
                ToolRequest::Write { subject, name, value } => self.write_attribute(subject, name, value).await,
                ToolRequest::Members => self.list_members(),
                ToolRequest::Locate { service } => self.locate(&service),
                ToolRequest::Cleanup { service, node } => done(self.propose(Report::Cleanup { service, node }).await),
                ToolRequest::Ban { service, node } => {
                    let arguments = ["resource", "ban", &service].into_iter().chain(node.as_deref()).map(str::to_owned);
                    self.run_command(&arguments.collect::<Vec<_>>()).await
                }
                ToolRequest::Status { is_xml: false } => ToolReply::Text(self.status(&[])),
                ToolRequest::Status { is_xml: true } => ToolReply::Text(self.with_view(|view| view.status_xml())),
                ToolRequest::Cib => ToolReply::Text(self.with_view(|view| view.cib())),
                ToolRequest::Parameter { service, name } => {
                    let written = effective::written(&self.consensus().latest());
                    match effective::manual_call(&written, &service, "monitor", own) {
                        Some(call) => ToolReply::Values(
                            call.parameters.get(&name).map(|it| (String::new(), it.clone())).into_iter().collect(),
                        ),
                        None => ToolReply::Unknown(format!("resource {service}")),
                    }
                }
                ToolRequest::LegacyStatusXml => ToolReply::Text(self.with_view(|view| view.legacy_status_xml())),
                ToolRequest::Transition => ToolReply::Text(self.with_view(|view| view.transition())),
                ToolRequest::Operations { service, node } => {
                    ToolReply::Text(self.with_view(|view| view.operations(service.as_deref(), node.as_deref())))
                }
                ToolRequest::Capacity { node, name } => {
                    self.with_view(|view| view.capacity(node.as_deref().unwrap_or(own), &name))
                }
                ToolRequest::SetCapacity { node, name, value } => {
                    let pair = format!("{name}={}", value.unwrap_or_default());
                    let arguments = ["node", "utilization", node.as_deref().unwrap_or(own), &pair];
                    self.run_command(&arguments.map(str::to_owned)).await
                }
                ToolRequest::Utilization { service, name } => self.with_view(|view| view.utilization(&service, &name)),
                ToolRequest::Meta { service, name } => self.with_view(|view| view.meta(&service, &name)),
                ToolRequest::Command { words: arguments } => self.run_command(&arguments).await,
            }
        })
    }

    fn with_view<T>(&self, read: impl FnOnce(&ClusterView<'_>) -> T) -> T {
        let (state, configuration, plan) = self.plan();
        let has_quorum = self.consensus().has_quorum().current();
        let leader = self.consensus().leadership().current().leader.filter(|_| has_quorum);
        read(&ClusterView::new(&state, &configuration, &plan, leader.as_deref(), now()))
    }

    /// Runs a configuration command for an agent, unless it would change nothing.
    async fn run_command(self: &Arc<Self>, arguments: &[String]) -> ToolReply {
        let written = effective::written(&self.consensus().latest());
        if let Ok(commands::ParsedCommand::Edit(change)) = commands::read(&written, arguments)
            && change.configuration == written
        {
            return ToolReply::Done;
        }
        let no_progress: Progress = Arc::new(|_| {});
        let result = self.perform(arguments, &self.local_agent_name(), &no_progress).await;
        result.map_or_else(|error| ToolReply::Refused(error.to_string()), |_| ToolReply::Done)
    }

    fn local_agent_name(&self) -> String {
        format!("an agent on {}", self.consensus().node())
    }

    async fn propose(&self, report: Report) -> Result<(), Error> {
        Ok(self.consensus().propose(Entry::Report(report)).await??)
    }

    fn read_attribute(&self, subject: &AttributeScope, name: &str) -> ToolReply {
        let state = self.consensus().latest();
        let written = std::cell::LazyCell::new(|| effective::written(&state));
        let permanent =
            |node: &str| written.nodes.iter().find(|known| known.name == node)?.attributes.get(name).cloned();
        let transient = |node: &str| state.status.nodes.get(node)?.attributes.get(name).cloned();
        let with = |node: &str, value: Option<String>| value.map(|value| (node.to_owned(), value));
        ToolReply::Values(match subject {
            AttributeScope::Node { name: node, is_for_good: is_permanent } => {
                let node = node.as_deref().unwrap_or(self.consensus().node());
                if !state.members.contains_key(node) {
                    return ToolReply::Unknown(format!("node {node}"));
                }
                with(node, if *is_permanent { permanent(node) } else { transient(node) }).into_iter().collect()
            }
            AttributeScope::AllNodes => {
                written.nodes.iter().filter_map(|node| with(&node.name, transient(&node.name))).collect()
            }
            AttributeScope::Cluster => {
                let of_nodes = written.nodes.iter().find_map(|node| permanent(&node.name));
                with("", property(&written, name).or(of_nodes)).into_iter().collect()
            }
        })
    }

    async fn write_attribute(&self, subject: AttributeScope, name: String, value: Option<String>) -> ToolReply {
        if shimai_cluster::state::stored::is_command_attribute(&name) {
            return ToolReply::Refused(format!("the attribute {name} is reserved"));
        }
        if let ToolReply::Values(values) = self.read_attribute(&subject, &name)
            && values.first().map(|(_, value)| value) == value.as_ref()
        {
            return ToolReply::Done;
        }
        let own = self.consensus().node().to_owned();
        let state = self.consensus().latest();
        let result = match subject {
            AttributeScope::Node { name: Some(node), .. } if !state.members.contains_key(&node) => {
                return ToolReply::Unknown(format!("node {node}"));
            }
            AttributeScope::Node { name: node, is_for_good: false } => {
                self.propose(Report::Attribute { node: node.unwrap_or(own), name, value }).await
            }
            AttributeScope::Node { name: node, is_for_good: true } => {
                let node = node.unwrap_or(own);
                self.write_permanent_attribute(&name, value.as_deref(), |other| other == node).await
            }
            // Store a custom cluster attribute on every node, so that it lasts as long as any of them.
            AttributeScope::Cluster => self.write_permanent_attribute(&name, value.as_deref(), |_| true).await,
            AttributeScope::AllNodes => {
                return ToolReply::Refused("only one node's attributes can be changed at a time".into());
            }
        };
        result.map_or_else(|error| ToolReply::Refused(error.to_string()), |()| ToolReply::Done)
    }

    async fn write_permanent_attribute(
        &self,
        name: &str,
        value: Option<&str>,
        matches: impl Fn(&str) -> bool + Sync,
    ) -> Result<(), Error> {
        let message = format!("{name}={}", value.unwrap_or_default());
        let edit = |configuration: &mut Configuration| {
            for node in configuration.nodes.iter_mut().filter(|node| matches(&node.name)) {
                match value {
                    Some(value) => node.attributes.insert(name.to_owned(), value.to_owned()),
                    None => node.attributes.remove(name),
                };
            }
        };
        self.edit_configuration(edit, &message, &self.local_agent_name(), false).await.map(drop)
    }

    fn list_members(&self) -> ToolReply {
        let state = self.consensus().latest();
        let nodes = state.members.iter().filter(|(_, member)| member.kind == MemberKind::Node);
        let line = |(name, member): (&String, &shimai_cluster::state::Member)| MemberInfo {
            name: name.clone(),
            number: member.number,
            is_member: state.status.nodes.get(name).is_some_and(|node| node.is_member),
        };
        ToolReply::Members {
            own: self.consensus().node().to_owned(),
            has_quorum: self.consensus().has_quorum().current(),
            all: nodes.map(line).collect(),
        }
    }

    fn locate(&self, service: &str) -> ToolReply {
        let (_, configuration, plan) = self.plan();
        let Some(first) = effective::primitives(&configuration, service).into_iter().next() else {
            return ToolReply::Unknown(format!("resource {service}"));
        };
        let placements = plan.placements.iter().filter(|placement| placement.service == first);
        let place = |placement: &shimai_cluster::status::plan::Placement| {
            let is_promoted = placement.before.role == Role::Promoted;
            placement.before.nodes.iter().map(move |node| (node.clone(), is_promoted)).collect::<Vec<_>>()
        };
        ToolReply::Places(placements.flat_map(place).collect())
    }
}

/// The value or default of a cluster property. `None` if there is no such property.
fn property(written: &Configuration, name: &str) -> Option<String> {
    let arguments = ["property", "show", name].map(str::to_owned);
    let Ok(commands::ParsedCommand::Show(text)) = commands::read(written, &arguments) else { return None };
    let (_, value) = text.split_once('=')?;
    Some(value.trim_end_matches(" (default)").to_owned())
}
