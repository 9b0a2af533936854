//! Lists the services that a node would have to start if it took its volumes over. The daemon checks what they need.

use std::collections::{BTreeMap, BTreeSet};
use std::slice::from_ref;
use std::sync::Arc;

use super::target_roles;
use crate::agents::AgentName;
use crate::catalog::is_in_sync;
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Role, ScoreSource, ServiceKind, tree};
use crate::scheduler::effective;
use crate::state::{ClusterState, Revision};
use crate::status::{Timestamp, is_active};

/// A service that a failover would start on a node.
#[derive(Debug)]
pub struct StandbyService {
    pub id: String,
    pub agent: AgentName,
    /// The parameters on that node.
    pub parameters: BTreeMap<String, String>,
}

/// The services that must run with each volume. They are derived once for each revision.
#[derive(Debug, Default)]
pub struct VolumeServices {
    source: (Option<Arc<Revision>>, Vec<String>),
    compiled: Configuration,
    dependents: BTreeMap<String, Vec<String>>,
}

impl VolumeServices {
    /// The enabled services that neither run on `node` nor are banned from it, of the volumes that are in sync there.
    pub fn on_standby(&mut self, state: &ClusterState, node: &str, now: Timestamp) -> Vec<StandbyService> {
        self.update(state);
        let configuration = &self.compiled;
        let attributes = effective::node_attributes(state, node);
        let roots = tree::roots(&configuration.services);
        let banned = banned(configuration, node, &attributes, now);
        let runs =
            |id: &str| state.status.nodes.get(node).and_then(|it| it.history.get(id)).is_some_and(|it| is_active(it));
        let is_allowed =
            |id: &str| roots.get(id).is_some_and(|root| !banned.contains(id) && !banned.contains(root.id.as_str()));
        let mut volumes = effective::granted_volumes(configuration);
        volumes.retain(|id, resource| runs(id) && is_allowed(id) && is_in_sync(state, resource, node));
        let needed = BTreeSet::from_iter(volumes.values().filter_map(|it| self.dependents.get(it)).flatten());
        let describe = |id: &String| {
            let root = roots[id.as_str()];
            let ServiceKind::Primitive(primitive) = &tree::find(from_ref(root), id)?.kind else { return None };
            let parameters = configuration.parameters(id, &configuration.whole(primitive), &attributes, now);
            let service = StandbyService { id: id.clone(), agent: primitive.agent.parse().ok()?, parameters };
            (!target_roles(configuration, root, id).contains(&Role::Stopped)).then_some(service)
        };
        needed.into_iter().filter(|id| !runs(id) && is_allowed(id)).filter_map(describe).collect()
    }

    /// The services that need a volume, with their parameters on `node`, whether or not they may run there.
    pub fn all(&mut self, state: &ClusterState, node: &str, now: Timestamp) -> Vec<StandbyService> {
        self.update(state);
        let configuration = &self.compiled;
        let attributes = effective::node_attributes(state, node);
        let needed = BTreeSet::from_iter(self.dependents.values().flatten());
        let mut found = Vec::new();
        for service in tree::all(&configuration.services).into_iter().filter(|it| needed.contains(&it.id)) {
            let ServiceKind::Primitive(primitive) = &service.kind else { continue };
            let Ok(agent) = primitive.agent.parse() else { continue };
            let parameters = configuration.parameters(&service.id, &configuration.whole(primitive), &attributes, now);
            found.push(StandbyService { id: service.id.clone(), agent, parameters });
        }
        found
    }

    fn update(&mut self, state: &ClusterState) {
        let revision = state.revisions.last();
        let (known, members) = &self.source;
        if revision.map(Arc::as_ptr) == known.as_ref().map(Arc::as_ptr) && state.members.keys().eq(members) {
            return;
        }
        let services = state.configuration().map(|it| tree::all(&it.services)).unwrap_or_default();
        let has_others =
            services.iter().any(|it| matches!(&it.kind, ServiceKind::Primitive(it) if !effective::is_volume(it)));
        self.compiled =
            if has_others { effective::compiled(&effective::written(state)) } else { Configuration::default() };
        self.dependents = effective::dependents(&self.compiled);
        self.source = (revision.cloned(), state.members.keys().cloned().collect());
    }
}

/// The services that a constraint keeps from running, or from being promoted, on a node.
fn banned<'a>(
    configuration: &'a Configuration,
    node: &str,
    attributes: &BTreeMap<String, String>,
    now: Timestamp,
) -> BTreeSet<&'a str> {
    let named = configuration.locations.iter().filter(|it| it.node == node && it.score == Score::NEVER);
    let rules = configuration.location_rules.iter();
    let matching = rules.filter(|it| it.worth == ScoreSource::Score(Score::NEVER) && it.rule.holds(attributes, now));
    named.map(|it| it.service.as_str()).chain(matching.map(|it| it.service.as_str())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sample;

    #[test]
    fn node_stands_by_only_for_what_a_failover_would_start_there() {
        let mut services = VolumeServices::default();
        for (command, count) in [
            ("resource create unrelated systemd:web", 1),
            ("resource create web systemd:web --with files", 2),
            ("resource disable files", 0),
            ("constraint location files avoids b", 0),
            ("constraint location add no data-clone b -INFINITY role=Promoted", 0),
        ] {
            let mut sample = Sample::new(&format!("resource create files mount volume=data directory=/srv\n{command}"));
            sample.result("files", "a", "start", 0);
            assert!(services.on_standby(&sample.state, "a", Timestamp(0)).iter().all(|it| it.id != "files"));
            assert_eq!(services.on_standby(&sample.state, "b", Timestamp(0)).len(), count, "{command}");
            sample.grant(Some("a"), &["a"]);
            assert!(services.on_standby(&sample.state, "b", Timestamp(0)).is_empty());
        }
    }
}
