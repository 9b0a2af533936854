//! The configuration changes that restart a service on the nodes where it runs.
//!
//! A stopped service has no stickiness, so it starts under temporary locations, which `settle` removes as after a move.
//! A clone is banned from the other nodes instead of being drawn to its own, so that the choice of the promoted
//! instance is not affected.

use std::collections::BTreeSet;

use super::Refusal;
use super::state::primitives;
use crate::configuration::{Configuration, Location, Role, ServiceKind};
use crate::plan::Plan;
use crate::score::Score;
use crate::words::draft::{find, find_mut, root, unused_name};

/// A restart of a service, as two configuration changes: one stops it, and one starts it.
#[derive(Clone, Debug)]
pub struct Restart {
    service: String,
    means: Means,
    /// The locations that keep the service on its current nodes.
    ties: Vec<Location>,
}

/// How the service is stopped for the restart.
#[derive(Clone, Debug)]
enum Means {
    /// Disable the whole service. Holds its previous target role.
    Disable(Option<Role>),
    /// Ban one instance of a clone from its node.
    Ban(Location),
}

impl Restart {
    /// Prepares the restart of a service, everywhere or only on `node`. `plan` shows where it runs.
    ///
    /// # Errors
    /// If there is no such service, or it is not running there.
    pub fn new(configuration: &Configuration, plan: &Plan, id: &str, node: Option<&str>) -> Result<Self, Refusal> {
        let found = find(&configuration.services, id).zip(root(&configuration.services, id));
        let (service, root) = found.ok_or_else(|| Refusal::Unknown(id.to_owned()))?;
        let names = primitives(root);
        let fates = plan.fates.iter().filter(|fate| names.contains(fate.service.as_str()));
        let homes: BTreeSet<&str> = fates.flat_map(|fate| &fate.before.nodes).map(String::as_str).collect();
        if let Some(node) = node.filter(|node| !homes.contains(node)) {
            return Err(Refusal::NotThere { service: id.to_owned(), node: node.to_owned() });
        }
        if homes.is_empty() {
            return Err(Refusal::RunsNowhere(id.to_owned()));
        }
        let location = |kind: &str, node: &str, score| {
            let name = unused_name(configuration, &format!("cli-{kind}-{}-on-{node}-for-restart", root.id));
            Location::new(name, &root.id, node, score)
        };
        let is_clone = matches!(root.kind, ServiceKind::Clone(_));
        let tie = |node: &str| match (is_clone, homes.contains(node)) {
            (true, false) => Some(location("ban", node, Score::NEVER)),
            (false, true) => Some(location("prefer", node, Score::ALWAYS)),
            _ => None,
        };
        let means = match node {
            Some(node) if is_clone => Means::Ban(location("ban", node, Score::NEVER)),
            _ => Means::Disable(service.meta.target_role),
        };
        Ok(Self {
            service: id.to_owned(),
            means,
            ties: configuration.nodes.iter().filter_map(|node| tie(&node.name)).collect(),
        })
    }

    /// Changes the configuration so that the service stops and does not start elsewhere.
    pub fn stop(&self, configuration: &mut Configuration) {
        let Some(service) = find_mut(&mut configuration.services, &self.service) else { return };
        match &self.means {
            Means::Disable(_) => service.meta.target_role = Some(Role::Stopped),
            Means::Ban(ban) => configuration.locations.extend(self.ties.iter().chain([ban]).cloned()),
        }
    }

    /// Changes the configuration so that the service starts where it ran before.
    pub fn start(&self, configuration: &mut Configuration) {
        let Some(service) = find_mut(&mut configuration.services, &self.service) else { return };
        match &self.means {
            Means::Disable(before) => service.meta.target_role = *before,
            Means::Ban(ban) => configuration.locations.retain(|it| it != ban && !self.ties.contains(it)),
        }
        configuration.locations.extend(self.ties.iter().map(|tie| Location { is_temporary: true, ..tie.clone() }));
    }

    /// Removes the temporary locations once the service runs again, so that they cannot block a move that follows.
    pub fn finish(&self, configuration: &mut Configuration) {
        configuration.locations.retain(|it| !self.ties.iter().any(|tie| tie.id == it.id));
    }
}
