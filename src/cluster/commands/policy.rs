//! `policy-exec`: an external program that chooses the placement of services, like rgmanager's event scripts.
//!
//! The program reads the cluster state, and prints its preferred nodes for each service. That output is validated and
//! becomes location constraints in the configuration. So the scheduler still enforces orders, bans and grants, every
//! member can compute and explain the same plan, and a failing program changes nothing.
//!
//! `controller::policy` decides when to run the program, and `manager` runs it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use thiserror::Error;

use super::ConfigurationChange;
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Location, Role, Service, ServiceKind, tree};
use crate::scheduler::effective;
use crate::status::plan::Plan;
use crate::status::{NodeState, Status};

/// The timeout of the program. Planning waits for it.
pub const TIMEOUT: Duration = Duration::from_secs(2);

/// The id prefix of the location constraints that come from the program.
const PREFIX: &str = "policy-exec-";

/// The score of the most preferred node. It exceeds any domain's stickiness, and is below an operator's move.
const TOP_SCORE: i64 = 900_000;

/// The input of the `policy-exec` program, which it receives as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PolicyInput {
    cluster: String,
    nodes: BTreeMap<String, NodeInput>,
    services: BTreeMap<String, ServiceInput>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct NodeInput {
    state: &'static str,
    attributes: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
struct ServiceInput {
    running_on: Vec<String>,
    promoted_on: Vec<String>,
    failed_on: Vec<String>,
}

/// The validated output of the `policy-exec` program: the preferred nodes of some services, best first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Preferences(BTreeMap<String, Vec<String>>);

/// Why the output of the `policy-exec` program is rejected.
#[derive(Debug, Error)]
pub enum PolicyError {
    /// The output is not JSON of the expected form.
    #[error(r#"its answer is not like {{"SERVICE": ["NODE", …], …}}: {0}"#)]
    Form(#[from] serde_json::Error),
    /// The output names a service that it cannot place. Members follow their group or clone, and a fence device that
    /// runs nowhere could not fence.
    #[error("it places {0:?}, which is not one of the services in its input")]
    Service(String),
    /// The output names an unknown node or an arbiter.
    #[error("it places {service} on {node:?}, which is not one of the nodes in its input")]
    Node {
        /// The service whose list has the name.
        service: String,
        /// The invalid node name.
        node: String,
    },
    /// The output lists a node twice for one service.
    #[error("it names {node} twice for {service}")]
    Twice {
        /// The service whose list has the duplicate.
        service: String,
        /// The duplicated node.
        node: String,
    },
}

impl PolicyInput {
    /// Builds the program's input from the plan that would run now and the `status` that it was computed from.
    #[must_use]
    pub fn new(cluster: &str, written: &Configuration, status: &Status, plan: &Plan) -> Self {
        let node = |(name, state): &(String, NodeState)| {
            (name.clone(), NodeInput { state: state.name(), attributes: attributes(written, status, name) })
        };
        let service = |service: &Service| {
            (service.id.clone(), ServiceInput::new(status, plan, &effective::primitives(written, &service.id)))
        };
        Self {
            cluster: cluster.to_owned(),
            nodes: plan.nodes.iter().map(node).collect(),
            services: placeable(written).map(service).collect(),
        }
    }
}

impl ServiceInput {
    fn new(status: &Status, plan: &Plan, parts: &[String]) -> Self {
        let places = || {
            plan.placements
                .iter()
                .filter(|placement| parts.contains(&placement.service))
                .map(|placement| &placement.before)
        };
        let names = |mut nodes: Vec<String>| {
            nodes.sort();
            nodes.dedup();
            nodes
        };
        let promoted = places().filter(|place| place.role == Role::Promoted);
        let failed = status.nodes.iter().filter(|(_, it)| it.failures.iter().any(|it| parts.contains(&it.service)));
        Self {
            running_on: names(places().flat_map(|place| place.nodes.clone()).collect()),
            promoted_on: names(promoted.flat_map(|place| place.nodes.clone()).collect()),
            failed_on: failed.map(|(name, _)| name.clone()).collect(),
        }
    }
}

impl Preferences {
    /// Parses and validates the program's output.
    ///
    /// # Errors
    /// If any part is invalid. The whole output is then rejected.
    pub fn read(written: &Configuration, output: &[u8]) -> Result<Self, PolicyError> {
        let preferences: BTreeMap<String, Vec<String>> = serde_json::from_slice(output)?;
        for (service, nodes) in &preferences {
            if placeable(written).all(|known| known.id != *service) {
                return Err(PolicyError::Service(service.clone()));
            }
            for (index, node) in nodes.iter().enumerate() {
                let service = service.clone();
                let name = node.clone();
                if !is_node(written, node) {
                    return Err(PolicyError::Node { service, node: name });
                }
                if nodes[..index].contains(node) {
                    return Err(PolicyError::Twice { service, node: name });
                }
            }
        }
        Ok(Self(preferences))
    }

    /// The change that replaces the program's earlier location constraints with these preferences; `None` if they are
    /// the same. Services and nodes that were removed since are skipped.
    #[must_use]
    pub fn follow(&self, written: &Configuration, status: &Status) -> Option<ConfigurationChange> {
        let wanted = placeable(written).filter_map(|service| Some((service, self.0.get(&service.id)?)));
        let locations = wanted.flat_map(|(service, nodes)| place(written, status, service, nodes)).collect();
        let describe = |(id, nodes): (&String, &Vec<String>)| match nodes.is_empty() {
            true => format!("{id} nowhere"),
            false => format!("{id} on {}", nodes.join(" or ")),
        };
        let descriptions: Vec<String> = self.0.iter().map(describe).collect();
        let descriptions = if descriptions.is_empty() { "nothing".to_owned() } else { descriptions.join(", ") };
        replace(written, locations, format!("policy-exec wants {descriptions}"))
    }
}

/// The change that removes the program's location constraints for nodes that have left. Used while there is no new
/// output; the other constraints stay.
#[must_use]
pub fn prune(written: &Configuration) -> Option<ConfigurationChange> {
    let kept =
        written.locations.iter().filter(|location| is_policy_location(location) && is_node(written, &location.node));
    replace(written, kept.cloned().collect(), "policy-exec placed a service on a node that has left".into())
}

fn placeable(written: &Configuration) -> impl Iterator<Item = &Service> {
    let is_device = |part: &&Service| matches!(&part.kind, ServiceKind::Primitive(it) if it.is_device());
    written.services.iter().filter(move |service| !tree::all(std::slice::from_ref(*service)).iter().any(is_device))
}

fn is_node(written: &Configuration, name: &str) -> bool {
    written.nodes.iter().any(|node| node.name == name)
}

fn is_policy_location(location: &Location) -> bool {
    location.id.starts_with(PREFIX)
}

fn attributes(written: &Configuration, status: &Status, name: &str) -> BTreeMap<String, String> {
    let permanent = written.nodes.iter().filter(|node| node.name == name).flat_map(|node| &node.attributes);
    let transient = status.nodes.get(name).into_iter().flat_map(|node| &node.attributes);
    let transient = transient.filter(|(name, _)| ![crate::scheduler::IS_DC, "#cluster-name"].contains(&name.as_str()));
    permanent.chain(transient).map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Builds the location constraints for one service. Unlisted nodes stay allowed, so that a failover does not depend on
/// the program when all listed nodes are lost.
fn place(written: &Configuration, status: &Status, service: &Service, nodes: &[String]) -> Vec<Location> {
    let id = &service.id;
    let is_for_promoted = service.meta.is_promotable == Some(true);
    let location = |node: &str, score| Location {
        is_for_promoted,
        ..Location::new(format!("{PREFIX}{id}-on-{node}"), id, node, score)
    };
    if nodes.is_empty() {
        return written.nodes.iter().map(|node| location(&node.name, Score::NEVER)).collect();
    }
    let step = TOP_SCORE / i64::try_from(nodes.len()).unwrap_or(TOP_SCORE);
    let is_open =
        |node: &str| is_node(written, node) && !(is_for_promoted && is_unpromotable(written, status, id, node));
    let ranked = (0..).zip(nodes).filter(|(_, node)| is_open(node));
    ranked.map(|(before, node)| location(node, Score::new(TOP_SCORE - before * step))).collect()
}

/// Whether the instance on `node` has no promotion score or a negative one, so that a location score could wrongly
/// promote it. `-INFINITY` is safe, because no score outweighs it.
fn is_unpromotable(written: &Configuration, status: &Status, clone: &str, node: &str) -> bool {
    let attributes = attributes(written, status, node);
    let parts = effective::primitives(written, clone);
    let mut scores = parts.iter().filter_map(|part| attributes.get(&format!("master-{part}"))?.parse::<Score>().ok());
    !scores.any(|score| score >= Score::ZERO || score == Score::NEVER)
}

fn replace(written: &Configuration, locations: Vec<Location>, description: String) -> Option<ConfigurationChange> {
    if written.locations.iter().filter(|location| is_policy_location(location)).eq(&locations) {
        return None;
    }
    let mut configuration = written.clone();
    configuration.locations.retain(|location| !is_policy_location(location));
    configuration.locations.extend(locations);
    Some(ConfigurationChange { configuration, sentence: description, ..ConfigurationChange::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::service_control;
    use crate::scheduler::effective::tests::state;
    use crate::status::Timestamp;

    const SHOP: &str = "property set stonith-enabled=false\nresource create web Dummy --group shop\n\
                        resource create db Dummy\nconstraint location db prefers a=500\nconstraint location shop prefers b=5\n\
                        node attribute b rack=7\n";

    /// Applies the outputs in order, and checks the planned starts, or the error for a rejected output.
    fn check(more: &str, outputs: &[&str], expected: &str) {
        let state = state(&format!("{SHOP}{more}"));
        let mut written = effective::written(&state);
        let status = effective::status(&state, true);
        for output in outputs {
            let preferences = match Preferences::read(&written, output.as_bytes()) {
                Ok(preferences) => preferences,
                Err(error) => return assert!(error.to_string().contains(expected), "{error}"),
            };
            written = preferences.follow(&written, &status).map_or(written, |change| change.configuration);
            assert!(preferences.follow(&written, &status).is_none(), "an identical result is not a change");
        }
        let plan = service_control::plan(&written, &status, Timestamp(0));
        let mut starts: Vec<String> = plan.actions.iter().map(ToString::to_string).collect();
        starts.retain(|action| action.starts_with("start ") || action.starts_with("promote "));
        starts.sort();
        assert_eq!(starts.join(", "), expected);
        let withdrawn = Preferences::default().follow(&written, &status).map_or(written, |change| change.configuration);
        assert_eq!(withdrawn, effective::written(&state), "no preference remains");
    }

    #[test]
    fn policy_output_outweighs_preferences_but_not_bans() {
        check("", &["{}"], "start db on a, start web on b");
        check("", &[r#"{"db": ["b", "a"], "shop": ["b"]}"#], "start db on b, start web on b");
        check("", &[r#"{"db": []}"#], "start web on b");
        check("", &[r#"{"db": []}"#, r#"{"shop": ["a"]}"#], "start db on a, start web on a");
        check("resource ban db b", &[r#"{"db": ["b"], "shop": []}"#], "start db on a");
        check("node standby b", &[r#"{"db": ["b"], "shop": []}"#], "start db on a");
    }

    #[test]
    fn a_bad_answer_is_rejected_as_a_whole() {
        check("", &[""], "is not like");
        check("", &[r#"{"db": "a"}"#], "is not like");
        check("", &[r#"{"db": ["a"], "web": ["a"]}"#], r#"it places "web""#);
        check("", &[r#"{"db": ["c"]}"#], r#"db on "c""#);
        check("", &[r#"{"db": ["a", "b", "a"]}"#], "names a twice");
        check("stonith create power fence_x", &[r#"{"power": []}"#], r#"it places "power""#);
    }

    #[test]
    fn policy_does_not_promote_an_instance_without_a_promotion_score() {
        let output = [r#"{"db": [], "shop": [], "pg-clone": ["b", "a"]}"#];
        for (score, promoted) in [("", "a"), ("-1", "a"), ("-INFINITY", "a"), ("1", "b")] {
            let scores = format!("node attribute a master-pg=100\nnode attribute b master-pg={score}");
            let expected = format!("promote pg on {promoted}, start pg on a, start pg on b");
            check(&format!("resource create pg pgsql promotable\n{scores}"), &output, &expected);
        }
    }

    #[test]
    fn policy_locations_for_a_removed_node_are_dropped() {
        let state = state("resource create db Dummy");
        let written = effective::written(&state);
        let status = effective::status(&state, true);
        let preferences = Preferences::read(&written, br#"{"db": ["a", "b"]}"#).unwrap();
        let mut written = preferences.follow(&written, &status).unwrap().configuration;
        assert!(prune(&written).is_none());
        written.nodes.pop();
        for change in [prune(&written), preferences.follow(&written, &status)] {
            assert_eq!(crate::commands::check(&change.unwrap().configuration), Ok(()));
        }
    }

    #[test]
    fn policy_input_has_a_stable_json_format() {
        let state = state(SHOP);
        let written = effective::written(&state);
        let status = effective::status(&state, true);
        let plan = service_control::plan(&written, &status, Timestamp(0));
        let idle = serde_json::json!({"running_on": [], "promoted_on": [], "failed_on": []});
        let expected = serde_json::json!({
            "cluster": "lab",
            "nodes": {"a": {"state": "online", "attributes": {}}, "b": {"state": "online", "attributes": {"rack": "7"}}},
            "services": {"db": idle, "shop": idle},
        });
        assert_eq!(serde_json::to_value(PolicyInput::new("lab", &written, &status, &plan)).unwrap(), expected);
    }
}
