//! Asks daemons which replicated resources their `.res` files define.
//!
//! Not here: what follows from the replies (`cluster::scheduler::volume_definitions`).

use std::collections::BTreeMap;
use std::time::Duration;

use super::Manager;
use super::consensus::Consensus;
use super::member::message::{self, ROLLOUT};
use super::status::has_recent_contact;
use shimai_cluster::agents::{AgentClass, Native};
use shimai_cluster::commands::ConfigurationChange;
use shimai_cluster::configuration::Configuration;
use shimai_cluster::execution::{NodeOperation, NodeRequest};
use shimai_cluster::scheduler::effective;
use shimai_cluster::scheduler::volume_definitions::{
    VolumeDefinition, VolumeDefinitions, new_references, undefined_resources,
};
use shimai_cluster::state::history::Report;
use shimai_cluster::state::{ClusterState, Entry};
use shimai_io::clock;
use shimai_model::Error;
use shimai_pacemaker::foreign::DrbdSetup;

/// Followed by a resource's name, the body of a [`ROLLOUT`] call that a daemon answers with a [`VolumeDefinition`] in JSON.
/// A daemon that does not know it refuses the call.
pub const DEFINITION_REQUEST: &str = "definition ";

/// The body of a [`ROLLOUT`] call that a daemon answers with its [`DrbdSetup`] in JSON.
pub const DRBD_SETUP_REQUEST: &str = "drbd-setup";

/// How long a daemon may take to read its files.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a node reads its files again while it does not define a volume of the cluster.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

async fn request_definition(consensus: &Consensus, node: &str, resource: &str) -> Option<VolumeDefinition> {
    let request = format!("{DEFINITION_REQUEST}{resource}").into_bytes();
    message::decode(&consensus.call(node, ROLLOUT, request, REQUEST_TIMEOUT).await.ok()?).ok()
}

impl Manager {
    /// Asks the nodes about their DRBD resources, if a change needs that. This node's reply counts first.
    pub(super) async fn drbd_setup(&self, before: &Configuration, after: &Configuration) -> DrbdSetup {
        let mut setup = DrbdSetup::default();
        if DrbdSetup::is_needed(before, after) {
            let mut nodes = self.reachable_nodes(before);
            nodes.sort_by_key(|node| *node != self.consensus.node());
            for node in nodes {
                let reply = self.consensus.call(node, ROLLOUT, DRBD_SETUP_REQUEST.into(), REQUEST_TIMEOUT).await;
                setup.merge(reply.ok().and_then(|reply| message::decode(&reply).ok()).unwrap_or_default());
            }
        }
        setup
    }

    /// Checks the volumes that a change names against the files of the nodes. What is forced becomes a hint.
    pub(super) async fn check_volumes(
        &self,
        before: &Configuration,
        change: &mut ConfigurationChange,
        is_forced: bool,
        is_rollback: bool,
    ) -> Result<(), Error> {
        let mut replies: BTreeMap<String, VolumeDefinitions> = BTreeMap::new();
        for reference in new_references(before, &change.configuration) {
            if self.consensus.latest().catalog.volumes.contains_key(&reference.resource)
                && reference.is_of_volume_zero()
            {
                continue;
            }
            if !replies.contains_key(&reference.resource) {
                replies.insert(reference.resource.clone(), self.definitions(before, &reference.resource).await);
            }
            match reference.check(before, &replies[&reference.resource]) {
                Ok(warnings) => change.hints.extend(warnings),
                Err(why) if is_forced || change.forced.contains(&reference.service) => change.hints.push(why),
                Err(why) if is_rollback => {
                    return Err(Error::new(format!(
                        "{why}; this revision needs a volume that was deleted or is no longer defined, so create that volume first, or see `shimai config diff` and undo the other changes one by one"
                    )));
                }
                Err(why) => {
                    return Err(Error::new(format!(
                        "{why}; create or restore the volume first, correct the name or the .res files, or add --force"
                    )));
                }
            }
        }
        Ok(())
    }

    async fn definitions(&self, configuration: &Configuration, resource: &str) -> VolumeDefinitions {
        let mut definitions = VolumeDefinitions::new();
        for node in self.reachable_nodes(configuration) {
            definitions
                .extend(request_definition(&self.consensus, node, resource).await.map(|it| (node.to_owned(), it)));
        }
        definitions
    }

    fn reachable_nodes<'a>(&self, configuration: &'a Configuration) -> Vec<&'a str> {
        let members = self.consensus.members();
        let is_reachable =
            |node: &&str| members.get(*node).is_some_and(|member| has_recent_contact(clock::now(), member));
        configuration.nodes.iter().map(|node| node.name.as_str()).filter(is_reachable).collect()
    }
}

/// The replicated resource that a request probes, if it is the probe of a volume.
pub(crate) fn probed_resource(request: &NodeRequest) -> Option<String> {
    let NodeOperation::Call { call, .. } = &request.operation else { return None };
    let is_probe = call.operation == "monitor" && call.interval.is_zero();
    let is_volume = || call.name().is_ok_and(|name| name.class == AgentClass::Native(Native::Volume));
    (is_probe && is_volume()).then(|| effective::resource_of(&call.service, &call.parameters))
}

/// Records in the log whether this node defines a resource. If that fails, a start here fails with the reason.
pub(crate) async fn publish_definition(consensus: &Consensus, resource: &str) {
    if consensus.latest().catalog.volumes.contains_key(resource) {
        set_attribute(consensus, VolumeDefinition::Missing(Vec::new()).attribute(resource).0, None).await;
    } else if let Some(definition) = request_definition(consensus, consensus.node(), resource).await {
        let (name, value) = definition.attribute(resource);
        set_attribute(consensus, name, value).await;
    }
}

async fn set_attribute(consensus: &Consensus, name: String, value: Option<String>) {
    let node = consensus.node().to_owned();
    if consensus.latest().attribute(&node, &name).is_some() != value.is_some()
        && let Err(error) = consensus.propose(Entry::Report(Report::Attribute { node, name, value })).await
    {
        tracing::warn!("cannot record which volumes this node defines: {error}");
    }
}

/// Lifts the ban of a volume when its definition appears on this node, or the cluster no longer has the volume.
pub(crate) async fn watch_undefined(consensus: Consensus) {
    let lacking = |state: &ClusterState| -> Vec<String> {
        let own = state.status.nodes.get(consensus.node());
        own.into_iter().flat_map(|node| undefined_resources(&node.attributes)).map(str::to_owned).collect()
    };
    let mut states = consensus.state();
    while states.wait_for(|state| !lacking(state).is_empty()).await.is_ok() {
        tokio::time::sleep(RECHECK_INTERVAL).await;
        let state = consensus.latest();
        let volumes = state.configuration().map(effective::volumes).unwrap_or_default();
        for resource in lacking(&state) {
            if volumes.values().any(|it| *it == resource) {
                publish_definition(&consensus, &resource).await;
            } else {
                set_attribute(&consensus, VolumeDefinition::Missing(Vec::new()).attribute(&resource).0, None).await;
            }
        }
    }
}
