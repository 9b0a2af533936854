//! The registry of a resource's NBD clients, and the cluster's rules for them.
//!
//! The daemon and the resource's thread share it, so it outlives a stop of the resource and can be read while the thread hangs.
//! The thread locks it when a client opens or closes a volume, and for the network writes of a resource that has a mounted volume.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::watch;

/// The largest number of unrecorded changes. Outside a cluster they are never recorded.
const CHANGES_MAX: usize = 256;

/// What the cluster has decided about the exports of a resource's volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExportRules {
    /// The id in the export name `RESOURCE/id=ID`.
    pub(crate) contents_id: Option<u64>,
    /// The numbers of the volumes that are read-only for network clients, because the cluster mounts them.
    pub(crate) mounted: BTreeSet<u16>,
    /// The pending command that replaces or deletes the data. New clients are refused meanwhile.
    pub(crate) pending_command: Option<&'static str>,
}

/// An NBD client that has opened a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClientIdentity {
    /// The name from the suffix `/client=NAME`.
    pub(crate) name: Option<String>,
    /// The host of a TCP or vsock client.
    pub(crate) host: Option<String>,
    /// The process id of a client on the unix socket.
    pub(crate) process: Option<u32>,
}

impl ClientIdentity {
    /// Whether the client can be recognized when it reconnects, so that the cluster keeps a record of it.
    pub(crate) fn is_recorded(&self) -> bool {
        self.name.is_some() || self.host.is_some()
    }
}

/// The arrival or departure of a client, which the daemon has yet to record in the cluster log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClientChange {
    pub(crate) client: ClientIdentity,
    pub(crate) has_left: bool,
}

/// The clients of one resource, and the rules for them.
#[derive(Debug, Default)]
pub(crate) struct ClientRegistry {
    state: Mutex<State>,
    has_mounted_volume: AtomicBool,
    /// Signals each [`ClientChange`].
    changed: watch::Sender<()>,
}

#[derive(Debug, Default)]
struct State {
    rules: ExportRules,
    /// The clients by connection id, without the local block devices.
    connected: BTreeMap<u64, ClientIdentity>,
    /// The number of connections and ublk queues of local block devices.
    devices: u32,
    /// The connection that excludes all other clients.
    exclusive: Option<u64>,
    /// The last change of each client, oldest first.
    changes: Vec<ClientChange>,
}

impl ClientRegistry {
    pub(crate) fn new(changed: watch::Sender<()>) -> Self {
        Self { changed, ..Self::default() }
    }

    pub(crate) fn rules(&self) -> ExportRules {
        self.state().rules.clone()
    }

    pub(crate) fn set_rules(&self, rules: ExportRules) {
        let mut state = self.state();
        if state.rules.contents_id.is_some_and(|id| Some(id) != rules.contents_id) {
            state.changes.clear();
        }
        self.has_mounted_volume.store(!rules.mounted.is_empty(), Ordering::Relaxed);
        state.rules = rules;
    }

    /// The clients that have a volume open, each once.
    pub(crate) fn connected(&self) -> BTreeSet<ClientIdentity> {
        self.state().connected.values().cloned().collect()
    }

    /// Whether a local block device has a volume open.
    pub(crate) fn has_device(&self) -> bool {
        self.state().devices > 0
    }

    pub(crate) fn changes(&self) -> Vec<ClientChange> {
        self.state().changes.clone()
    }

    pub(crate) fn on_recorded(&self, changes: &[ClientChange]) {
        self.state().changes.retain(|change| !changes.contains(change));
    }

    /// Whether the volume with this number is read-only for network clients.
    pub(super) fn is_mounted(&self, volume: u16) -> bool {
        self.has_mounted_volume.load(Ordering::Relaxed) && self.state().rules.mounted.contains(&volume)
    }

    pub(super) fn has_exclusive_client(&self) -> bool {
        self.state().exclusive.is_some()
    }

    pub(super) fn count_device(&self, change: i32) {
        let mut state = self.state();
        state.devices = state.devices.saturating_add_signed(change);
    }

    pub(super) fn on_opened(&self, connection: u64, client: ClientIdentity, is_exclusive: bool) {
        let mut state = self.state();
        if is_exclusive {
            state.exclusive = Some(connection);
            for other in std::mem::take(&mut state.connected).into_values() {
                self.add_change(&mut state, other, true);
            }
        }
        state.connected.insert(connection, client.clone());
        self.add_change(&mut state, client, false);
    }

    /// Removes a connection, if it is still registered. Unless the client `has_left`, it may reconnect and keeps its record.
    pub(super) fn on_closed(&self, connection: u64, has_left: bool) {
        let mut state = self.state();
        state.exclusive.take_if(|id| *id == connection);
        if let Some(client) = state.connected.remove(&connection) {
            self.add_departure(&mut state, client, has_left);
        }
    }

    /// Removes all connections when the resource's thread ends.
    pub(super) fn on_server_ended(&self) {
        let mut state = self.state();
        (state.devices, state.exclusive) = (0, None);
        for client in std::mem::take(&mut state.connected).into_values() {
            self.add_departure(&mut state, client, false);
        }
    }

    /// A lost connection only cancels the departure of another one with the same identity. It adds no arrival, because a node
    /// that was cut off would record that after the client has left through the next Primary.
    fn add_departure(&self, state: &mut State, client: ClientIdentity, has_left: bool) {
        if has_left || state.changes.iter().any(|change| change.client == client) {
            self.add_change(state, client, has_left);
        }
    }

    fn add_change(&self, state: &mut State, client: ClientIdentity, has_left: bool) {
        if !client.is_recorded() {
            return;
        }
        state.changes.retain(|change| change.client != client);
        if state.changes.len() >= CHANGES_MAX {
            state.changes.remove(0);
        }
        state.changes.push(ClientChange { client, has_left });
        self.changed.send_replace(());
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn remote(host: &str) -> ClientIdentity {
        ClientIdentity { host: Some(host.into()), ..ClientIdentity::default() }
    }

    #[test]
    fn lost_connection_cancels_the_departure_of_another_one_from_its_host() {
        let registry = ClientRegistry::default();
        (1..=3).for_each(|connection| registry.on_opened(connection, remote("a"), false));
        registry.on_recorded(&registry.changes());
        registry.on_closed(1, false);
        assert_eq!(registry.changes(), []);
        registry.on_closed(2, true);
        let departure = registry.changes();
        registry.on_server_ended();
        registry.on_recorded(&departure);
        assert_eq!(registry.changes(), [ClientChange { client: remote("a"), has_left: false }]);
    }

    #[test]
    fn unrecorded_changes_are_bounded_and_dropped_with_the_contents() {
        let registry = ClientRegistry::default();
        registry.set_rules(ExportRules { contents_id: Some(1), ..ExportRules::default() });
        (0..300).for_each(|connection| registry.on_opened(connection, remote(&connection.to_string()), false));
        assert_eq!(registry.changes().len(), CHANGES_MAX);
        registry.set_rules(ExportRules { contents_id: Some(2), ..ExportRules::default() });
        assert_eq!(registry.changes(), []);
    }
}
