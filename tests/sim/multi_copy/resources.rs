//! Lets a run have two resources, each with its own replicas, disks, connections, clients and invariants.
//!
//! All other files see one resource, the *selected* one. Selecting the other swaps the fields that belong to a resource. Each
//! event runs with the resource that was selected when it was scheduled.

use std::mem::swap;

use super::simulation::{RESOURCE, Simulation};

const RESOURCES: [&str; 2] = [RESOURCE, "logs"];

impl Simulation {
    pub(super) fn add_second_resource(&mut self) {
        let mut other = Self::new(self.profile.clone(), false);
        (other.resource, other.log.resource) = (RESOURCES[1], RESOURCES[1]);
        self.unselected = Some(Box::new(other));
    }

    pub(super) fn resources(&self) -> &'static [&'static str] {
        &RESOURCES[..=usize::from(self.unselected.is_some())]
    }

    pub(super) fn select(&mut self, resource: &str) {
        let Some(other) = self.unselected.as_mut().filter(|other| other.resource == resource) else { return };
        swap(&mut self.resource, &mut other.resource);
        swap(&mut self.clients, &mut other.clients);
        swap(&mut self.watch, &mut other.watch);
        swap(&mut self.ledger, &mut other.ledger);
        // A clone begins with the stamps of its source, so both take theirs from one counter.
        self.ledger.last_stamp = other.ledger.last_stamp;
        self.log.swap_resource(&mut other.log);
        self.network.swap_connections(&mut other.network);
        for (host, other) in self.hosts.iter_mut().zip(&mut other.hosts) {
            swap(&mut host.replica, &mut other.replica);
            swap(&mut host.view, &mut other.view);
            swap(&mut host.definition, &mut other.definition);
            swap(&mut host.storage, &mut other.storage);
            swap(&mut host.excuses, &mut other.excuses);
            swap(&mut host.device, &mut other.device);
            swap(&mut host.undo, &mut other.undo);
            swap(&mut host.pool, &mut other.pool);
            swap(&mut host.tasks.volume, &mut other.tasks.volume);
        }
    }

    pub(super) fn with_resource<T>(&mut self, resource: &str, work: impl FnOnce(&mut Self) -> T) -> T {
        let before = self.resource;
        self.select(resource);
        let result = work(self);
        self.select(before);
        result
    }

    pub(super) fn for_each_resource(&mut self, mut work: impl FnMut(&mut Self)) {
        self.resources().iter().for_each(|resource| self.with_resource(resource, &mut work));
    }
}
