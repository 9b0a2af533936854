//! What the start of a resource continues of the previous daemon, and records for the next one.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use shimai_engine::{Predecessor, ResumeFile, ResumeSpec};

#[derive(Debug, Default)]
pub(crate) struct Predecessors {
    pending: Mutex<Pending>,
}

#[derive(Debug, Default)]
struct Pending {
    /// The promotions that the next start of each resource is to continue.
    predecessors: BTreeMap<String, Predecessor>,
    /// The file that each resource was last started from.
    configurations: BTreeMap<String, PathBuf>,
}

impl Predecessors {
    pub(crate) fn insert(&self, name: String, predecessor: Predecessor) {
        self.pending.lock().predecessors.insert(name, predecessor);
    }

    pub(crate) fn remove(&self, name: &str) -> Option<Predecessor> {
        self.pending.lock().predecessors.remove(name)
    }

    /// What the thread of a starting resource needs. Only its first start can continue a promotion.
    pub(crate) fn spec_for(&self, run_dir: &Path, name: &str, configuration: &Path) -> ResumeSpec {
        let mut pending = self.pending.lock();
        pending.configurations.insert(name.to_owned(), configuration.to_owned());
        let predecessor = pending.predecessors.remove(name);
        ResumeSpec { path: ResumeFile::path(run_dir, name), configuration: configuration.to_owned(), predecessor }
    }

    /// The file that a running resource was started from.
    pub(crate) fn configuration_of(&self, name: &str) -> Option<PathBuf> {
        self.pending.lock().configurations.get(name).cloned()
    }
}
