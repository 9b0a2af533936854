//! Which nodes define a replicated resource in their `.res` files, and what follows for the cluster configuration.
//!
//! The files are local to each node, so the nodes are asked: when a command names a resource, and before each probe of
//! it. A node that does not define the resource sets an attribute, which bans the volume from that node.
//!
//! Not here: asking the nodes (`manager`), reading the files (`daemon`).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use shimai_model::warning;

use super::{effective, volume_users};
use crate::configuration::score::Score;
use crate::configuration::{Configuration, Location, tree};
use crate::state::ClusterState;
use shimai_model::names;

/// Followed by a resource's name, the node attribute that says why the node cannot run that resource.
const UNDEFINED_PREFIX: &str = "#undefined-";

/// The parameter of `volume` that says how a volume without an in-sync set gets its Primary.
pub const FIRST_PRIMARY: &str = "first-primary";
/// DRBD's disk states and roles choose it.
pub const AUTOMATIC: &str = "auto";
/// An operator chooses it with `primary --force`. This is the default.
pub const MANUAL: &str = "manual";

/// What the files of one node say about one replicated resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeDefinition {
    /// The resource is defined for this node.
    Here {
        /// The hosts that it replicates with.
        peers: Vec<String>,
        /// The numbers of its volumes.
        volumes: Vec<u16>,
    },
    /// The resource is defined only for these other hosts.
    Elsewhere(Vec<String>),
    /// The resource is not defined. Holds the names of those that are.
    Missing(Vec<String>),
    /// The files or the definition cannot be used, for this reason.
    Invalid(String),
}

/// The replies of the nodes about one resource, by node. A node that could not be asked has no entry.
pub type VolumeDefinitions = BTreeMap<String, VolumeDefinition>;

impl VolumeDefinition {
    /// Why the node cannot run the resource; `None` if it can.
    fn unusable_reason(&self, resource: &str) -> Option<String> {
        match self {
            Self::Here { .. } => None,
            Self::Elsewhere(hosts) => Some(format!("its definition names only {}", hosts.join(" and "))),
            Self::Missing(defined) => Some(match names::nearest(resource, defined.iter().map(String::as_str)) {
                Some(nearest) => format!("it is not defined there; did you mean {nearest}?"),
                None => "it is not defined there".into(),
            }),
            Self::Invalid(why) => Some(why.clone()),
        }
    }

    /// The name and value of the node attribute that bans the resource from the node.
    ///
    /// Invalid files ban nothing: the start then fails with the reason, which an operator sees in the status.
    #[must_use]
    pub fn attribute(&self, resource: &str) -> (String, Option<String>) {
        let is_ban = matches!(self, Self::Elsewhere(_) | Self::Missing(_));
        (format!("{UNDEFINED_PREFIX}{resource}"), self.unusable_reason(resource).filter(|_| is_ban))
    }
}

/// The resources that a node with these attributes does not define.
pub fn undefined_resources(attributes: &BTreeMap<String, String>) -> impl Iterator<Item = &str> {
    attributes.keys().filter_map(|name| name.strip_prefix(UNDEFINED_PREFIX))
}

/// Bans each volume from the nodes that do not define it. The volumes of the catalog need no files.
pub(crate) fn ban_undefined(configuration: &mut Configuration, state: &ClusterState) {
    for (name, node) in &state.status.nodes {
        for resource in undefined_resources(&node.attributes).filter(|it| !state.catalog.volumes.contains_key(*it)) {
            for (service, _) in effective::volumes(configuration).into_iter().filter(|(_, it)| it == resource) {
                let Some(root) = tree::root(&configuration.services, &service) else { continue };
                let ban = Location::new(format!("{resource}-is-not-defined-on-{name}"), &root.id, name, Score::NEVER);
                configuration.locations.push(ban);
            }
        }
    }
}

/// Bans each volume with `first-primary=auto` from all nodes until it is promotable. With crmsh, that takes a second command, and a
/// start on one node before it would break the connection of a running pair.
pub(crate) fn ban_unpromotable(configuration: &mut Configuration) {
    for service in effective::volumes_with_automatic_primary(configuration).into_keys() {
        let Some(root) = tree::root(&configuration.services, &service) else { continue };
        for node in configuration.nodes.iter().filter(|_| root.meta.is_promotable != Some(true)) {
            let id = format!("{service}-is-not-promotable-on-{}", node.name);
            configuration.locations.push(Location::new(id, &root.id, &node.name, Score::NEVER));
        }
    }
}

/// Whether a resource has `first-primary=auto`, and no copy of it has been chosen yet.
#[must_use]
pub fn awaits_first_primary(state: &ClusterState, resource: &str) -> bool {
    let is_automatic =
        |it: &Configuration| effective::volumes_with_automatic_primary(it).values().any(|it| it == resource);
    state.grants.record(resource).is_none_or(|record| record.counted.is_empty())
        && !state.catalog.volumes.contains_key(resource)
        && state.configuration().is_some_and(is_automatic)
}

/// A cluster resource that names a replicated resource.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct VolumeReference {
    /// The cluster resource: a `volume`, a `disk` or a `mount`.
    pub service: String,
    /// The replicated resource.
    pub resource: String,
    number: Option<String>,
}

/// The references that a change adds. Those that were accepted earlier are not checked again.
#[must_use]
pub fn new_references(before: &Configuration, after: &Configuration) -> Vec<VolumeReference> {
    references(after).difference(&references(before)).cloned().collect()
}

fn references(configuration: &Configuration) -> BTreeSet<VolumeReference> {
    let volumes = effective::volumes(configuration).into_iter().map(|(service, resource)| (service, resource, None));
    let uses = volume_users::uses(configuration).into_iter().map(|it| (it.user, it.resource, it.number));
    volumes.chain(uses).map(|(service, resource, number)| VolumeReference { service, resource, number }).collect()
}

impl VolumeReference {
    /// Whether the reference is to the whole resource or to its volume 0, the only one that a volume of the catalog has.
    #[must_use]
    pub fn is_of_volume_zero(&self) -> bool {
        self.number.as_deref().is_none_or(|number| number == "0")
    }

    /// Checks the reference against the replies of the cluster's nodes, and returns warnings.
    ///
    /// # Errors
    /// No node can run it; the text says why.
    pub fn check(&self, configuration: &Configuration, definitions: &VolumeDefinitions) -> Result<Vec<String>, String> {
        let Self { service, resource, number } = self;
        let is_silent = |host: &String| {
            !definitions.contains_key(host) && configuration.nodes.iter().any(|node| node.name == *host)
        };
        let mut hosts = BTreeSet::new();
        let mut numbers = BTreeSet::new();
        let mut may_be_elsewhere = definitions.is_empty();
        for (node, definition) in definitions {
            match definition {
                VolumeDefinition::Here { peers, volumes } => {
                    hosts.extend(peers.iter().chain([node]));
                    numbers.extend(volumes.iter().copied());
                }
                VolumeDefinition::Elsewhere(others) => may_be_elsewhere |= others.iter().any(is_silent),
                VolumeDefinition::Missing(_) | VolumeDefinition::Invalid(_) => {}
            }
        }
        let problems = definitions.iter().filter_map(|(node, it)| Some((node, it.unusable_reason(resource)?)));
        if hosts.is_empty() && may_be_elsewhere {
            return Ok(vec![format!(
                "{service} is not checked: the nodes of the volume {resource} could not be asked"
            )]);
        }
        if hosts.is_empty() {
            let reasons = problems.map(|(node, why)| format!("{node}: {why}")).collect::<Vec<_>>().join(" - ");
            return Err(format!("{service}: no node can run the volume {resource} ({reasons})"));
        }
        if let Some(number) = number.as_ref().filter(|it| !it.parse().is_ok_and(|it: u16| numbers.contains(&it))) {
            let known = numbers.iter().map(u16::to_string).collect::<Vec<_>>().join(", ");
            return Err(format!("{service}: {resource} has no volume {number}; its volumes are {known}"));
        }
        let lacking = problems.filter(|(node, _)| hosts.contains(node));
        Ok(lacking
            .map(|(node, why)| warning!(Cost, "warning: {node} cannot run the volume {resource}: {why}"))
            .collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scheduler::effective::tests::state;
    use crate::scheduler::schedule;
    use crate::state::history::Report;
    use crate::state::{Entry, LeaderId};
    use crate::status::Timestamp;

    fn here(peer: &str) -> VolumeDefinition {
        VolumeDefinition::Here { peers: vec![peer.into()], volumes: vec![0, 1] }
    }

    #[test]
    fn reference_is_refused_only_if_no_node_can_run_it() {
        let missing = || VolumeDefinition::Missing(vec!["data".into()]);
        let elsewhere = |host: &str| VolumeDefinition::Elsewhere(vec![host.into()]);
        for (agent, replies, expected) in [
            ("volume resource=data", vec![here("b"), here("a")], "Ok([])"),
            ("volume resource=data", vec![here("z"), elsewhere("a")], "Ok([])"),
            ("volume resource=data", vec![here("b"), missing()], "Ok([\"warning: b cannot run the volume data"),
            ("volume resource=data", vec![], "Ok([\"x is not checked"),
            ("volume resource=data", vec![elsewhere("b")], "Ok([\"x is not checked"),
            ("volume resource=data", vec![elsewhere("z"), elsewhere("z")], "Err(\"x: no node can run"),
            ("volume resource=data", vec![VolumeDefinition::Invalid("line 3".into())], "(a: line 3)"),
            ("volume resource=dta", vec![missing(), missing()], "did you mean data?"),
            ("mount volume=dta", vec![missing()], "Err(\"x: no node can run the volume dta"),
            ("disk volume=data/1", vec![here("b")], "Ok([])"),
            ("disk volume=data/2", vec![here("b")], "data has no volume 2; its volumes are 0, 1"),
            ("disk volume=data/x", vec![here("b")], "data has no volume x"),
        ] {
            let after = effective::written(&state(&format!("resource create x {agent}")));
            let [reference] = &new_references(&Configuration::default(), &after)[..] else { panic!("{agent}") };
            let definitions = ["a".to_owned(), "b".to_owned()].into_iter().zip(replies).collect();
            let found = format!("{:?}", reference.check(&after, &definitions));
            assert!(found.contains(expected), "{agent}: {found}");
            assert_eq!(new_references(&after, &after), []);
        }
    }

    #[test]
    fn volume_is_not_started_on_a_node_that_does_not_define_it() {
        let mut state = state("resource create store volume resource=data promotable");
        let (name, value) = VolumeDefinition::Elsewhere(vec!["a".into()]).attribute("data");
        state.apply(LeaderId::default(), &Entry::Report(Report::Attribute { node: "b".into(), name, value })).unwrap();
        let plan = schedule(&effective::configuration(&state), &effective::status(&state, true), Timestamp(0));
        let starts = plan.actions.iter().map(ToString::to_string).filter(|action| action.starts_with("start"));
        assert_eq!(starts.collect::<Vec<_>>(), ["start store on a"]);
    }
}
