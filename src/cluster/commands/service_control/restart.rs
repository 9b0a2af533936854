//! The configuration changes that restart a service on the nodes where it runs.
//!
//! A stopped service has no stickiness, so it starts under temporary locations, which `settle` removes as after a move.
//! A clone is banned from the other nodes instead of being drawn to its own, so that the choice of the promoted
//! instance is not affected.

use std::collections::BTreeSet;

use super::OperationRefusal;
use crate::configuration::score::Score;
use crate::configuration::tree::{find, find_mut, primitives, root, unused_name};
use crate::configuration::{Configuration, Location, Role, ServiceKind};
use crate::status::plan::Plan;

/// A restart of a service, as two configuration changes: one stops it, and one starts it.
#[derive(Clone, Debug)]
pub struct Restart {
    service: String,
    method: StopMethod,
    /// The locations that keep the service on its current nodes.
    pins: Vec<Location>,
}

/// How the service is stopped for the restart.
#[derive(Clone, Debug)]
enum StopMethod {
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
    pub fn new(
        configuration: &Configuration,
        plan: &Plan,
        id: &str,
        node: Option<&str>,
    ) -> Result<Self, OperationRefusal> {
        let found = find(&configuration.services, id).zip(root(&configuration.services, id));
        let (service, root) = found.ok_or_else(|| OperationRefusal::Unknown(id.to_owned()))?;
        let names = primitives(root);
        let placements = plan.placements.iter().filter(|placement| names.contains(placement.service.as_str()));
        let current_nodes: BTreeSet<&str> =
            placements.flat_map(|placement| &placement.before.nodes).map(String::as_str).collect();
        if let Some(node) = node.filter(|node| !current_nodes.contains(node)) {
            return Err(OperationRefusal::NotThere { service: id.to_owned(), node: node.to_owned() });
        }
        if current_nodes.is_empty() {
            return Err(OperationRefusal::RunsNowhere(id.to_owned()));
        }
        let location = |kind: &str, node: &str, score| {
            let name = unused_name(configuration, &format!("cli-{kind}-{}-on-{node}-for-restart", root.id));
            Location::new(name, &root.id, node, score)
        };
        let is_clone = matches!(root.kind, ServiceKind::Clone(_));
        let pin = |node: &str| match (is_clone, current_nodes.contains(node)) {
            (true, false) => Some(location("ban", node, Score::NEVER)),
            (false, true) => Some(location("prefer", node, Score::ALWAYS)),
            _ => None,
        };
        let method = match node {
            Some(node) if is_clone => StopMethod::Ban(location("ban", node, Score::NEVER)),
            _ => StopMethod::Disable(service.meta.target_role),
        };
        Ok(Self {
            service: id.to_owned(),
            method,
            pins: configuration.nodes.iter().filter_map(|node| pin(&node.name)).collect(),
        })
    }

    /// Changes the configuration so that the service stops and does not start elsewhere.
    pub fn stop(&self, configuration: &mut Configuration) {
        let Some(service) = find_mut(&mut configuration.services, &self.service) else { return };
        match &self.method {
            StopMethod::Disable(_) => service.meta.target_role = Some(Role::Stopped),
            StopMethod::Ban(ban) => configuration.locations.extend(self.pins.iter().chain([ban]).cloned()),
        }
    }

    /// Changes the configuration so that the service starts where it ran before.
    pub fn start(&self, configuration: &mut Configuration) {
        let Some(service) = find_mut(&mut configuration.services, &self.service) else { return };
        match &self.method {
            StopMethod::Disable(before) => service.meta.target_role = *before,
            StopMethod::Ban(ban) => configuration.locations.retain(|it| it != ban && !self.pins.contains(it)),
        }
        configuration.locations.extend(self.pins.iter().map(|pin| Location { is_temporary: true, ..pin.clone() }));
    }

    /// Removes the temporary locations once the service runs again, so that they cannot block a move that follows.
    pub fn finish(&self, configuration: &mut Configuration) {
        configuration.locations.retain(|it| !self.pins.iter().any(|pin| pin.id == it.id));
    }
}
