//! Publishes the grant views of the multi-copy resources, and wakes only the readers of those that have changed.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::MemberTask;
use crate::Manager;

/// One channel for each resource whose view has a reader.
#[derive(Clone, Debug, Default)]
pub(crate) struct ViewReaders(Arc<Mutex<BTreeMap<String, watch::Sender<()>>>>);

impl ViewReaders {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, watch::Sender<()>>> {
        self.0.lock()
    }
}

impl Manager {
    /// A channel that changes after the entry of one resource in [`grant_views`](Self::grant_views) has changed.
    #[must_use]
    pub fn grant_view_changes(&self, resource: &str) -> watch::Receiver<()> {
        let mut readers = self.view_readers.lock();
        readers.retain(|_, sender| !sender.is_closed());
        readers.entry(resource.to_owned()).or_default().subscribe()
    }
}

impl MemberTask {
    pub(super) fn publish_grant_views(&mut self) {
        for (resource, view) in self.controller.take_grant_views() {
            self.grant_views.send_modify(|views| {
                match view {
                    Some(view) => views.insert(resource.clone(), view),
                    None => views.remove(&resource),
                };
            });
            if let Some(sender) = self.view_readers.lock().get(&resource) {
                sender.send_replace(());
            }
        }
    }
}
