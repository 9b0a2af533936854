//! The resources that this daemon is restarting, and the NBD clients that wait for them.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use shimai_engine::ParkedClients;
use shimai_engine::shared_port::ExportSource;

use super::running::RunningResource;

#[derive(Debug, Default)]
pub(crate) struct Restarts {
    by_name: Mutex<BTreeMap<String, Restart>>,
}

#[derive(Debug)]
struct Restart {
    /// What the shared NBD ports find in place of the resource, so that their new clients wait too.
    source: ExportSource,
    /// The clients, from the stop of the old thread to the start of the new one.
    parked: Option<ParkedClients>,
}

impl Restarts {
    pub(crate) fn begin(&self, running: &RunningResource) {
        let mut source = running.export_source();
        source.is_restarting = true;
        self.by_name.lock().insert(running.name().to_owned(), Restart { source, parked: None });
    }

    /// Keeps the clients for the next start of the resource, or disconnects them if the restart has ended.
    pub(crate) fn park(&self, name: &str, clients: ParkedClients) {
        if let Some(restart) = self.by_name.lock().get_mut(name) {
            restart.parked = Some(clients);
        }
    }

    pub(super) fn take_parked(&self, name: &str) -> Option<ParkedClients> {
        self.by_name.lock().get_mut(name)?.parked.take()
    }

    /// Ends a restart, and disconnects the clients that no thread has taken.
    pub(crate) fn end(&self, name: &str) {
        self.by_name.lock().remove(name);
    }

    /// The placeholder of a resource that is restarting.
    pub(crate) fn export_source(&self, name: &str) -> Option<ExportSource> {
        self.by_name.lock().get(name).map(|restart| restart.source.clone())
    }

    /// The placeholders of all of them, by name.
    pub(super) fn export_sources(&self) -> BTreeMap<String, ExportSource> {
        self.by_name.lock().iter().map(|(name, restart)| (name.clone(), restart.source.clone())).collect()
    }
}
