//! A program that says where services go (`policy-exec`), as rgmanager's event scripts do.
//!
//! It is told how things are, and answers with the nodes that it wants for each service. That is never carried out as it stands: it
//! is checked, and becomes locations in the configuration. So the scheduler keeps orders, bans and grants as ever, every member can work
//! out the same plan and say why, and a program that fails changes nothing.
//!
//! Not here: when it is asked (`controller::policy`), running it (`manager`).

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;
use thiserror::Error;

use super::configuration::{Configuration, Location, Role, Service};
use super::effective;
use super::plan::Plan;
use super::score::Score;
use super::state::ClusterState;
use super::words::Change;

/// How long the program may take. Plans wait for it.
pub const PATIENCE: Duration = Duration::from_secs(2);

/// How the names of locations begin that the program has asked for.
const PREFIX: &str = "policy-exec-";

/// What the first node of a list is worth: more than any stickiness of a domain, and less than an operator's move.
const BEST: i64 = 900_000;

/// What the program reads, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Question {
    cluster: String,
    nodes: BTreeMap<String, NodeFacts>,
    services: BTreeMap<String, ServiceFacts>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct NodeFacts {
    state: &'static str,
    attributes: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
struct ServiceFacts {
    running_on: Vec<String>,
    promoted_on: Vec<String>,
    failed_on: Vec<String>,
}

/// Why an answer is not followed.
#[derive(Debug, Error)]
pub enum PolicyError {
    /// It has another form.
    #[error(r#"its answer is not like {{"SERVICE": ["NODE", …], …}}: {0}"#)]
    Form(#[from] serde_json::Error),
    /// Members of groups and clones go where these go.
    #[error("it places {0:?}, which is not among the services that it was told of")]
    Service(String),
    /// An arbiter is none.
    #[error("it wants {service} on {node:?}, which is not among the nodes that it was told of")]
    Node {
        /// Which service.
        service: String,
        /// What was said.
        node: String,
    },
    /// It would have two places in the order.
    #[error("it names {node} twice for {service}")]
    Twice {
        /// Which service.
        service: String,
        /// Which node.
        node: String,
    },
}

impl Question {
    /// How things are; `plan` is the one that would be carried out now.
    #[must_use]
    pub fn new(state: &ClusterState, plan: &Plan) -> Self {
        let written = effective::written(state);
        let node = |(name, words): &(String, &'static str)| {
            let lasting = written.nodes.iter().filter(|node| node.name == *name).flat_map(|node| &node.attributes);
            let passing = state.status.nodes.get(name).into_iter().flat_map(|node| &node.attributes);
            let attributes = lasting.chain(passing).map(|(name, value)| (name.clone(), value.clone())).collect();
            (name.clone(), NodeFacts { state: words, attributes })
        };
        let service = |service: &Service| {
            (service.id.clone(), ServiceFacts::new(state, plan, &effective::primitives(&written, &service.id)))
        };
        Self {
            cluster: state.name.clone(),
            nodes: plan.nodes.iter().map(node).collect(),
            services: written.services.iter().map(service).collect(),
        }
    }
}

impl ServiceFacts {
    fn new(state: &ClusterState, plan: &Plan, parts: &[String]) -> Self {
        let places = || plan.fates.iter().filter(|fate| parts.contains(&fate.service)).map(|fate| &fate.before);
        let names = |mut nodes: Vec<String>| {
            nodes.sort();
            nodes.dedup();
            nodes
        };
        let promoted = places().filter(|place| place.role == Role::Promoted);
        let failed =
            state.status.nodes.iter().filter(|(_, it)| it.failures.iter().any(|it| parts.contains(&it.service)));
        Self {
            running_on: names(places().flat_map(|place| place.nodes.clone()).collect()),
            promoted_on: names(promoted.flat_map(|place| place.nodes.clone()).collect()),
            failed_on: failed.map(|(name, _)| name.clone()).collect(),
        }
    }
}

/// The configuration that follows from an answer, in place of what followed from the one before; `None` if it is the same.
///
/// # Errors
/// If any part of the answer makes no sense; then none is followed.
pub fn follow(written: &Configuration, answer: &[u8]) -> Result<Option<Change>, PolicyError> {
    let wishes: BTreeMap<String, Vec<String>> = serde_json::from_slice(answer)?;
    let mut locations = Vec::new();
    for (id, nodes) in &wishes {
        let service = written.services.iter().find(|service| service.id == *id);
        locations.extend(place(written, service.ok_or_else(|| PolicyError::Service(id.clone()))?, nodes)?);
    }
    let words = |(id, nodes): (&String, &Vec<String>)| match nodes.is_empty() {
        true => format!("{id} nowhere"),
        false => format!("{id} on {}", nodes.join(" or ")),
    };
    let said: Vec<String> = wishes.iter().map(words).collect();
    let said = if said.is_empty() { "nothing".to_owned() } else { said.join(", ") };
    Ok(replace(written, locations, format!("policy-exec wants {said}")))
}

/// What is left of a program that is not asked any more goes, too.
#[must_use]
pub fn withdraw(written: &Configuration) -> Option<Change> {
    replace(written, Vec::new(), "there is no policy-exec any more".into())
}

/// Nodes that are not named stay possible: a service whose nodes are all lost must not depend on the program then.
fn place(written: &Configuration, service: &Service, nodes: &[String]) -> Result<Vec<Location>, PolicyError> {
    let id = &service.id;
    let is_for_promoted = service.meta.is_promotable == Some(true);
    let location = |node: &str, score| Location {
        is_for_promoted,
        ..Location::new(format!("{PREFIX}{id}-on-{node}"), id, node, score)
    };
    if nodes.is_empty() {
        return Ok(written.nodes.iter().map(|node| location(&node.name, Score::NEVER)).collect());
    }
    let step = BEST / i64::try_from(nodes.len()).unwrap_or(BEST);
    let mut locations = Vec::new();
    for (before, node) in (0..).zip(nodes) {
        if written.nodes.iter().all(|known| known.name != *node) {
            return Err(PolicyError::Node { service: id.clone(), node: node.clone() });
        }
        if locations.iter().any(|known: &Location| known.node == *node) {
            return Err(PolicyError::Twice { service: id.clone(), node: node.clone() });
        }
        locations.push(location(node, Score::new(BEST - before * step)));
    }
    Ok(locations)
}

fn replace(written: &Configuration, locations: Vec<Location>, sentence: String) -> Option<Change> {
    let is_ours = |location: &Location| location.id.starts_with(PREFIX);
    if written.locations.iter().filter(|location| is_ours(location)).eq(&locations) {
        return None;
    }
    let mut configuration = written.clone();
    configuration.locations.retain(|location| !is_ours(location));
    configuration.locations.extend(locations);
    Some(Change { configuration, sentence, ..Change::default() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::domain;
    use crate::cluster::effective::tests::state;
    use crate::cluster::status::Moment;

    const SHOP: &str = "property set stonith-enabled=false\nresource create web Dummy --group shop\n\
                        resource create db Dummy\nconstraint location db prefers a=500\nnode attribute b rack=7\n";

    /// Where things start after these answers, one after the other; or why the last one is not followed.
    fn check(more: &str, answers: &[&str], expected: &str) {
        let state = state(&format!("{SHOP}{more}"));
        let mut written = effective::written(&state);
        for answer in answers {
            match follow(&written, answer.as_bytes()) {
                Ok(change) => written = change.map_or(written, |change| change.configuration),
                Err(error) => return assert!(error.to_string().contains(expected), "{error}"),
            }
            assert!(follow(&written, answer.as_bytes()).unwrap().is_none(), "the same answer is no change");
        }
        let plan = domain::plan(&written, &effective::status(&state, true), Moment(0));
        let mut starts: Vec<String> = plan.actions.iter().map(ToString::to_string).collect();
        starts.retain(|action| action.starts_with("start "));
        starts.sort();
        assert_eq!(starts.join(", "), expected);
        let withdrawn = withdraw(&written).map_or(written, |change| change.configuration);
        assert_eq!(withdrawn, effective::written(&state), "nothing stays");
    }

    #[test]
    fn an_answer_counts_more_than_wishes_and_less_than_bans() {
        check("", &["{}"], "start db on a, start web on b");
        check("", &[r#"{"db": ["b", "a"], "shop": ["b"]}"#], "start db on b, start web on b");
        check("", &[r#"{"db": []}"#], "start web on a");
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
    }

    #[test]
    fn the_question_keeps_its_form() {
        let state = state(SHOP);
        let plan = domain::plan(&effective::written(&state), &effective::status(&state, true), Moment(0));
        let idle = serde_json::json!({"running_on": [], "promoted_on": [], "failed_on": []});
        let expected = serde_json::json!({
            "cluster": "",
            "nodes": {"a": {"state": "online", "attributes": {}}, "b": {"state": "online", "attributes": {"rack": "7"}}},
            "services": {"db": idle, "shop": idle},
        });
        assert_eq!(serde_json::to_value(Question::new(&state, &plan)).unwrap(), expected);
    }
}
