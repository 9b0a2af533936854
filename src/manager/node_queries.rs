//! Queries that only a node can answer about its own machine: its agents, their metadata, and the remains of a service.
//!
//! Any member can query the nodes. So a command entered on an arbiter, which needs no agents, is validated like any
//! other.
//!
//! Not here: interpreting the replies (`cluster::commands::catalogue`).

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Manager;
use super::agents::{AgentHost, DescribeError};
use super::consensus::{CallError, MemberCall};
use super::fencing::agents::{AgentError, FenceAgents};
use super::member::message;
use super::status::has_recent_contact;
use shimai_cluster::agents::{AgentCall, Native};
use shimai_cluster::commands::catalogue::{AgentCatalogue, Description, changed_agents};
use shimai_cluster::configuration::Configuration;
use shimai_cluster::scheduler::effective;
use shimai_cluster::state::MemberKind;
use shimai_io::clock;
use shimai_io::task::spawn;
use shimai_model::Error;
use shimai_model::error_kind::ErrorKind;

/// The timeout for a node's reply, slightly longer than its own timeout for agent metadata.
const REPLY_TIMEOUT: Duration = Duration::from_secs(35);

#[derive(Debug, Serialize, Deserialize)]
enum MachineQuery {
    /// Lists the installed agents. The reply is their names.
    Agents,
    /// Describes an agent. The reply is a [`Description`].
    Describe(String),
    /// Finds the remains of the service in this monitor call. The reply is a list of lines.
    Leftovers(Box<AgentCall>),
}

/// What remains of services on one node.
#[derive(Serialize)]
pub(super) struct Leftovers {
    name: String,
    /// The findings for each service that has any.
    leftovers: BTreeMap<String, Vec<String>>,
    /// Why the findings are incomplete.
    error: Option<String>,
}

impl fmt::Display for Leftovers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let node = &self.name;
        let mut lines = Vec::new();
        for (service, found) in &self.leftovers {
            lines.extend(found.iter().map(|what| format!("{node}: {service}: {what}")));
        }
        lines.extend(self.error.clone());
        if lines.is_empty() { write!(f, "{node}: nothing was found") } else { f.write_str(&lines.join("\n")) }
    }
}

/// Why a node has not answered a query.
#[derive(Debug, thiserror::Error)]
enum QueryError {
    #[error("member {node} is unreachable")]
    Unreachable { node: String },
    #[error("{node} did not reply: {error}")]
    NoReply { node: String, error: CallError },
    #[error(transparent)]
    Message(#[from] message::MessageError),
}

/// Handles a member's query in a separate task.
pub(super) fn handle_query(call: MemberCall, host: &Arc<AgentHost>, devices: &FenceAgents) {
    let host = Arc::clone(host);
    let devices = devices.clone();
    spawn(async move {
        match message::decode(&call.body) {
            Ok(MachineQuery::Agents) => call.answer(message::encode(&host.installed())),
            Ok(MachineQuery::Describe(agent)) => call.answer(message::encode(&describe(&host, &devices, &agent).await)),
            Ok(MachineQuery::Leftovers(monitor_call)) => {
                call.answer(message::encode(&host.traces(*monitor_call).await))
            }
            Err(why) => call.refuse(why.to_string()),
        }
    });
}

async fn describe(host: &AgentHost, devices: &FenceAgents, agent: &str) -> Description {
    if let Some(kind) = agent.strip_prefix("stonith:") {
        return match devices.describe(kind).await {
            Ok(metadata) => Description::Device(metadata),
            Err(AgentError::Missing(_)) => Description::missing(kind, &devices.installed()),
            Err(error) => Description::Unusable(error.to_string()),
        };
    }
    match host.describe(agent).await {
        Ok(metadata) => Description::Agent(metadata),
        Err(DescribeError::Silent(_)) => Description::Silent,
        Err(DescribeError::Missing(_)) => Description::missing(agent, &host.installed()),
        Err(error) => Description::Unusable(error.to_string()),
    }
}

impl Manager {
    /// Collects the metadata of the agents that a configuration change involves.
    pub(super) async fn catalogue(&self, before: &Configuration, after: &Configuration) -> AgentCatalogue {
        let mut catalogue = AgentCatalogue::new();
        for agent in changed_agents(before, after) {
            catalogue.extend(self.description(&agent).await.map(|found| (agent, found)));
        }
        catalogue
    }

    /// An agent's description from the first node that has it. A service need not be able to run on every node.
    async fn description(&self, agent: &str) -> Option<Description> {
        let mut unusable = None;
        for node in self.queried_nodes() {
            match self.query_node(&node, &MachineQuery::Describe(agent.to_owned())).await {
                Ok(found @ Description::Unusable(_)) => unusable = unusable.or(Some(found)),
                Ok(found) => return Some(found),
                Err(why) => tracing::debug!("{why}"),
            }
        }
        unusable
    }

    /// Returns the output of `resource describe`: the description of a resource agent.
    pub(super) async fn describe(&self, agent: &str) -> Result<Description, Error> {
        match self.description(agent).await {
            None => Err(Error::of(ErrorKind::Unavailable, "no node is reachable")),
            Some(Description::Unusable(why)) => Err(Error::of(ErrorKind::NotFound, why)),
            Some(found) => Ok(found),
        }
    }

    /// Returns the output of `resource agents`: the built-in and installed agents whose names contain `part`, ignoring
    /// case, and a warning for each node that did not reply.
    pub(super) async fn agents(&self, part: &str) -> (Vec<String>, Vec<String>) {
        let mut names: BTreeSet<String> = Native::all().map(|kind| format!("shimai:{}", kind.name())).collect();
        let mut silent = Vec::new();
        for node in self.queried_nodes() {
            match self.query_node::<Vec<String>>(&node, &MachineQuery::Agents).await {
                Ok(found) => names.extend(found),
                Err(why) => silent.push(why.to_string()),
            }
        }
        names.retain(|name| name.to_lowercase().contains(&part.to_lowercase()));
        (names.into_iter().collect(), silent)
    }

    /// Returns the output of `service leftovers`: asks the nodes what remains of `services` on them.
    pub(super) async fn leftovers(&self, configuration: &Configuration, services: &[String]) -> Vec<Leftovers> {
        let mut nodes = Vec::new();
        for node in self.queried_nodes() {
            let mut leftovers = BTreeMap::new();
            let mut error = None;
            for service in services {
                let Some(monitor_call) = effective::manual_call(configuration, service, "monitor", &node) else {
                    continue;
                };
                match self.query_node::<Vec<String>>(&node, &MachineQuery::Leftovers(Box::new(monitor_call))).await {
                    Ok(found) => leftovers.extend((!found.is_empty()).then(|| (service.clone(), found))),
                    Err(why) => {
                        error = Some(format!("{why}; the service may still be running there"));
                        break;
                    }
                }
            }
            nodes.push(Leftovers { name: node, leftovers, error });
        }
        nodes
    }

    /// The members that can run services, this one first.
    fn queried_nodes(&self) -> Vec<String> {
        let nodes = self.consensus.members().into_iter().filter(|(_, member)| member.kind == MemberKind::Node);
        let mut names: Vec<String> = nodes.map(|(name, _)| name).collect();
        names.sort_by_key(|name| name != self.consensus.node());
        names
    }

    async fn query_node<T: DeserializeOwned>(&self, node: &str, query: &MachineQuery) -> Result<T, QueryError> {
        if !self.consensus.members().get(node).is_some_and(|member| has_recent_contact(clock::now(), member)) {
            return Err(QueryError::Unreachable { node: node.into() });
        }
        let reply = self.consensus.call(node, message::NODE_QUERY, message::encode(query), REPLY_TIMEOUT).await;
        message::decode(&reply.map_err(|error| QueryError::NoReply { node: node.into(), error })?)
            .map_err(QueryError::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn released_survey_questions_keep_every_field() {
        crate::samples::assert_samples_survive::<MachineQuery>("members/survey-question");
    }
}
