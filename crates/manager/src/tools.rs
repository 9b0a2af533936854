//! Handles the requests that agents make through the stand-ins for Pacemaker's tools.
//!
//! Agents repeat the same writes at every monitor, so a write that changes nothing is not logged.
//!
//! Not here: the tools' command lines (`cluster::agent::tools`), and the transport to the manager (`cli`, `daemon`).

use std::sync::Arc;

use super::Manager;
use super::desk::{DeskError, Tell};
use super::outlook::now;
use crate::Boxed;
use shimai_cluster::agent::tools::{ClusterView, MemberLine, Query, Reply, Request, Subject};
use shimai_cluster::configuration::{Configuration, Role};
use shimai_cluster::effective;
use shimai_cluster::history::Report;
use shimai_cluster::state::{Entry, MemberKind};
use shimai_cluster::words;

impl Manager {
    /// Executes a tool's request, and returns the reply.
    pub async fn answer_tool(self: &Arc<Self>, request: Request) -> Reply {
        self.answer_tool_boxed(request).await
    }

    fn answer_tool_boxed(self: &Arc<Self>, request: Request) -> Boxed<'_, Reply> {
        Box::pin(async move {
            let done = |result: Result<(), DeskError>| match result {
                Ok(()) => Reply::Done,
                Err(error) => Reply::Refused(error.to_string()),
            };
            match request {
                Request::Read { subject, name } => self.read_attribute(&subject, &name),
                Request::Write { subject, name, value } => self.write_attribute(subject, name, value).await,
                Request::Members => self.tell_members(),
                Request::Locate { service } => self.locate(&service),
                Request::Cleanup { service, node } => done(self.propose(Report::Cleanup { service, node }).await),
                Request::Ban { service, node } => {
                    let words = ["resource", "ban", &service].into_iter().chain(node.as_deref()).map(str::to_owned);
                    self.run_command(&words.collect::<Vec<_>>()).await
                }
                Request::Status { is_xml: false } => Reply::Text(self.status(&[])),
                Request::Status { is_xml: true } => Reply::Text(self.with_view(|view| view.status_xml())),
                Request::Cib => Reply::Text(self.with_view(|view| view.cib())),
                Request::Parameter { service, name } => {
                    let written = effective::written(&self.consensus().state().borrow());
                    match effective::call_by_hand(&written, &service, "monitor", self.consensus().node()) {
                        Some(call) => Reply::Values(
                            call.parameters.get(&name).map(|it| (String::new(), it.clone())).into_iter().collect(),
                        ),
                        None => Reply::Unknown(format!("resource {service}")),
                    }
                }
            }
        })
    }

    /// Replies to a tool's query.
    pub fn answer_query(self: &Arc<Self>, query: Query) -> impl Future<Output = Reply> + Send {
        let own = self.consensus().node();
        let reply: Boxed<'_, Reply> = Box::pin(async move {
            match query {
                Query::LegacyStatusXml => Reply::Text(self.with_view(|view| view.legacy_status_xml())),
                Query::Transition => Reply::Text(self.with_view(|view| view.transition())),
                Query::Operations { service, node } => {
                    Reply::Text(self.with_view(|view| view.operations(service.as_deref(), node.as_deref())))
                }
                Query::Capacity { node, name } => {
                    self.with_view(|view| view.capacity(node.as_deref().unwrap_or(own), &name))
                }
                Query::SetCapacity { node, name, value } => {
                    let pair = format!("{name}={}", value.unwrap_or_default());
                    let words = ["node", "utilization", node.as_deref().unwrap_or(own), &pair];
                    self.run_command(&words.map(str::to_owned)).await
                }
                Query::Utilization { service, name } => self.with_view(|view| view.utilization(&service, &name)),
                Query::Meta { service, name } => self.with_view(|view| view.meta(&service, &name)),
                Query::Command { words } => self.run_command(&words).await,
                _ => Reply::Refused("this version of shimaid does not support the request".into()),
            }
        });
        reply
    }

    fn with_view<T>(&self, read: impl FnOnce(&ClusterView<'_>) -> T) -> T {
        let (state, configuration, plan) = self.plan();
        let has_quorum = *self.consensus().has_quorum().borrow();
        let leader = self.consensus().leadership().borrow().leader.clone().filter(|_| has_quorum);
        read(&ClusterView::new(&state, &configuration, &plan, leader.as_deref(), now()))
    }

    /// Runs a configuration command for an agent, unless it would change nothing.
    async fn run_command(self: &Arc<Self>, words: &[String]) -> Reply {
        let written = effective::written(&self.consensus().state().borrow());
        if let Ok(words::Command::Edit(change)) = words::read(&written, words)
            && change.configuration == written
        {
            return Reply::Done;
        }
        let silent: Tell = Arc::new(|_| {});
        let result = self.perform(words, &self.agent_here(), &silent).await;
        result.map_or_else(|error| Reply::Refused(error.to_string()), |_| Reply::Done)
    }

    fn agent_here(&self) -> String {
        format!("an agent on {}", self.consensus().node())
    }

    async fn propose(&self, report: Report) -> Result<(), DeskError> {
        Ok(self.consensus().propose(Entry::Report(report)).await??)
    }

    fn read_attribute(&self, subject: &Subject, name: &str) -> Reply {
        let state = self.consensus().state().borrow().clone();
        let written = effective::written(&state);
        let lasting = |node: &str| written.nodes.iter().find(|known| known.name == node)?.attributes.get(name).cloned();
        let passing = |node: &str| state.status.nodes.get(node)?.attributes.get(name).cloned();
        let with = |node: &str, value: Option<String>| value.map(|value| (node.to_owned(), value));
        Reply::Values(match subject {
            Subject::Node { name: node, is_for_good } => {
                let node = node.as_deref().unwrap_or(self.consensus().node());
                if !state.members.contains_key(node) {
                    return Reply::Unknown(format!("node {node}"));
                }
                with(node, if *is_for_good { lasting(node) } else { passing(node) }).into_iter().collect()
            }
            Subject::AllNodes => {
                written.nodes.iter().filter_map(|node| with(&node.name, passing(&node.name))).collect()
            }
            Subject::Cluster => {
                let of_nodes = written.nodes.iter().find_map(|node| lasting(&node.name));
                with("", property(&written, name).or(of_nodes)).into_iter().collect()
            }
        })
    }

    async fn write_attribute(&self, subject: Subject, name: String, value: Option<String>) -> Reply {
        if let Reply::Values(values) = self.read_attribute(&subject, &name)
            && values.first().map(|(_, value)| value) == value.as_ref()
        {
            return Reply::Done;
        }
        let own = self.consensus().node().to_owned();
        let state = self.consensus().state().borrow().clone();
        let result = match subject {
            Subject::Node { name: Some(node), .. } if !state.members.contains_key(&node) => {
                return Reply::Unknown(format!("node {node}"));
            }
            Subject::Node { name: node, is_for_good: false } => {
                self.propose(Report::Attribute { node: node.unwrap_or(own), name, value }).await
            }
            Subject::Node { name: node, is_for_good: true } => {
                let node = node.unwrap_or(own);
                self.note_for_good(&name, value.as_deref(), |other| other == node).await
            }
            // Store a custom cluster attribute on every node, so that it lasts as long as any of them.
            Subject::Cluster => self.note_for_good(&name, value.as_deref(), |_| true).await,
            Subject::AllNodes => return Reply::Refused("only one node's attributes can be changed at a time".into()),
        };
        result.map_or_else(|error| Reply::Refused(error.to_string()), |()| Reply::Done)
    }

    async fn note_for_good(
        &self,
        name: &str,
        value: Option<&str>,
        is_meant: impl Fn(&str) -> bool,
    ) -> Result<(), DeskError> {
        let sentence = format!("{name}={}", value.unwrap_or_default());
        let edit = |configuration: &mut Configuration| {
            for node in configuration.nodes.iter_mut().filter(|node| is_meant(&node.name)) {
                match value {
                    Some(value) => node.attributes.insert(name.to_owned(), value.to_owned()),
                    None => node.attributes.remove(name),
                };
            }
        };
        self.amend(edit, &sentence, &self.agent_here()).await
    }

    fn tell_members(&self) -> Reply {
        let state = self.consensus().state().borrow().clone();
        let nodes = state.members.iter().filter(|(_, member)| member.kind == MemberKind::Node);
        let line = |(name, member): (&String, &shimai_cluster::state::Member)| MemberLine {
            name: name.clone(),
            number: member.number,
            is_member: state.status.nodes.get(name).is_some_and(|node| node.is_member),
        };
        Reply::Members {
            own: self.consensus().node().to_owned(),
            has_quorum: *self.consensus().has_quorum().borrow(),
            all: nodes.map(line).collect(),
        }
    }

    fn locate(&self, service: &str) -> Reply {
        let (_, configuration, plan) = self.plan();
        let Some(first) = effective::primitives(&configuration, service).into_iter().next() else {
            return Reply::Unknown(format!("resource {service}"));
        };
        let fates = plan.fates.iter().filter(|fate| fate.service == first);
        let place = |fate: &shimai_cluster::plan::Fate| {
            let is_promoted = fate.before.role == Role::Promoted;
            fate.before.nodes.iter().map(move |node| (node.clone(), is_promoted)).collect::<Vec<_>>()
        };
        Reply::Places(fates.flat_map(place).collect())
    }
}

/// The value or default of a cluster property. `None` if there is no such property.
fn property(written: &Configuration, name: &str) -> Option<String> {
    let words = ["property", "show", name].map(str::to_owned);
    let Ok(words::Command::Show(text)) = words::read(written, &words) else { return None };
    let (_, value) = text.split_once('=')?;
    Some(value.trim_end_matches(" (default)").to_owned())
}
