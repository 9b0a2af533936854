//! The registry of a resource's NBD clients, and the cluster's rules for them.
//!
//! The daemon and the resource's thread share it, so it outlives a stop of the resource and can be read while the thread hangs.
//! The thread locks it when a client opens or closes a volume, and for the network writes of a resource that has a protected volume.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::{Mutex, MutexGuard};
use rustls::server::danger::ClientCertVerifier;
use shimai_io::wake::Waker;
use tokio::sync::watch;

use super::export_connections::{AccessList, ExportConnection, ExportConnections};

/// The largest number of unrecorded changes. Outside a cluster they are never recorded.
const CHANGES_MAX: usize = 256;

/// What the cluster has decided about access to a resource's volumes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExportRules {
    /// The id in the export name `RESOURCE/id=ID`.
    pub contents_id: Option<u64>,
    /// The id of an unfinished restore. Only `RESOURCE/id=ID/exclusive` with this id can be opened meanwhile.
    pub restore_id: Option<u64>,
    /// The numbers of the volumes that are read-only for network clients, because the cluster mounts them.
    pub mounted: BTreeSet<u16>,
    /// The pending command that replaces or deletes the data. New clients are refused meanwhile.
    pub pending_command: Option<&'static str>,
    /// Whether the volume was deleted without its snapshots.
    pub has_only_snapshots: bool,
    /// Whether an export or an attachment is the volume's writer, so that other network clients may only read.
    pub is_reserved: bool,
    /// Whether the volume's creator will format it without a look at its data, so that no client may write to it.
    pub awaits_format: bool,
    /// Whether the volume has an export, so that the other ports serve only clients with a verified certificate.
    pub needs_certificate: bool,
    /// The clients that may open the volume on the export port.
    pub clients: AccessList,
    /// The fingerprints of the members' certificates.
    pub members: Arc<BTreeSet<String>>,
}

/// An NBD client that has opened a volume.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientIdentity {
    /// The name of an export's client, or else the name from the suffix `/client=NAME`.
    pub name: Option<String>,
    /// The host of a TCP or vsock client.
    pub host: Option<String>,
    /// The process id of a client on the unix socket.
    pub process: Option<u32>,
}

impl ClientIdentity {
    /// Whether the client can be recognized when it reconnects, so that the cluster keeps a record of it.
    pub fn is_recorded(&self) -> bool {
        self.name.is_some() || self.host.is_some()
    }
}

/// The arrival or departure of a client, which the daemon has yet to record in the cluster log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientChange {
    pub client: ClientIdentity,
    pub has_left: bool,
}

/// The end of a session on the export port, which the daemon has yet to record in the cluster log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionEnd {
    pub session: u64,
    pub has_written: bool,
}

/// Ends a session when it is dropped, unless its client may reconnect. So an open that fails at any step leaves no record.
#[derive(Debug)]
pub struct SessionGuard {
    registry: Arc<ClientRegistry>,
    pub(super) end: SessionEnd,
    pub(super) may_reconnect: bool,
}

impl SessionGuard {
    pub fn new(registry: Arc<ClientRegistry>, session: u64) -> Self {
        Self { registry, end: SessionEnd { session, has_written: false }, may_reconnect: false }
    }
}

impl Drop for SessionGuard {
    fn drop(&mut self) {
        let mut state = self.registry.state();
        if !self.may_reconnect && state.session_ends.len() < CHANGES_MAX {
            state.session_ends.push(self.end);
            self.registry.changed.send_replace(());
        }
    }
}

/// The clients of one resource, and the rules for them.
#[derive(Debug, Default)]
pub struct ClientRegistry {
    state: Mutex<State>,
    has_mounted_volume: AtomicBool,
    is_reserved: AtomicBool,
    /// Whether the clients or the members have changed since the resource's thread last checked its connections.
    has_new_access: AtomicBool,
    /// Signals each [`ClientChange`], and each request to remove the block devices.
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
    /// Whether an exclusive client waits for the daemon to remove the unused block devices.
    wants_device_removal: bool,
    /// Whether the daemon has just removed the devices that it can, so that an exclusive client does not wait for that.
    is_device_removal_done: bool,
    /// The last change of each client, oldest first.
    changes: Vec<ClientChange>,
    export_connections: ExportConnections,
    session_ends: Vec<SessionEnd>,
    /// What the last reload of the certificates checks the clients of the general ports and the peers against.
    client_verifier: Option<Arc<dyn ClientCertVerifier>>,
    peer_verifier: Option<Arc<dyn ClientCertVerifier>>,
    /// Wakes the resource's thread.
    waker: Option<Waker>,
}

impl ClientRegistry {
    pub fn new(changed: watch::Sender<()>) -> Self {
        Self { changed, ..Self::default() }
    }

    pub fn rules(&self) -> ExportRules {
        self.state().rules.clone()
    }

    pub fn set_rules(&self, rules: ExportRules) {
        let mut state = self.state();
        if state.rules.contents_id.is_some_and(|id| Some(id) != rules.contents_id) {
            state.changes.clear();
        }
        self.has_mounted_volume.store(!rules.mounted.is_empty(), Ordering::Relaxed);
        self.is_reserved.store(rules.is_reserved, Ordering::Relaxed);
        let old = std::mem::replace(&mut state.rules, rules);
        let new = &state.rules;
        if old.clients != new.clients || old.members != new.members || old.needs_certificate != new.needs_certificate {
            self.has_new_access.store(true, Ordering::SeqCst);
            state.waker.iter().for_each(Waker::wake);
        }
    }

    /// Makes the resource's thread check its open connections, because the certificates were reloaded.
    /// The verifiers have the new authorities and revocation lists for NBD clients and for peers, if those are checked.
    pub fn on_certificates_reloaded(
        &self,
        clients: Option<Arc<dyn ClientCertVerifier>>,
        peers: Option<Arc<dyn ClientCertVerifier>>,
    ) {
        let mut state = self.state();
        state.client_verifier = clients;
        state.peer_verifier = peers;
        self.has_new_access.store(true, Ordering::SeqCst);
        state.waker.iter().for_each(Waker::wake);
    }

    pub(super) fn client_verifier(&self) -> Option<Arc<dyn ClientCertVerifier>> {
        self.state().client_verifier.clone()
    }

    pub(crate) fn peer_verifier(&self) -> Option<Arc<dyn ClientCertVerifier>> {
        self.state().peer_verifier.clone()
    }

    pub(super) fn needs_certificate(&self) -> bool {
        self.state().rules.needs_certificate
    }

    pub(crate) fn set_waker(&self, waker: Waker) {
        self.state().waker = Some(waker);
    }

    /// Whether the clients or the members have changed since the last call.
    pub(crate) fn take_access_change(&self) -> bool {
        self.has_new_access.swap(false, Ordering::SeqCst)
    }

    /// The connections that have lost their permission, and are still open or have requests in flight.
    pub fn revoked_connections(&self) -> Vec<u64> {
        let state = self.state();
        state.export_connections.revoked(&state.rules.clients)
    }

    /// The number of connections on the export port that may write.
    pub fn export_writer_count(&self) -> usize {
        self.state().export_connections.writer_count()
    }

    /// The address of the connection that keeps out a new writer on the export port.
    pub(super) fn blocking_client(&self, new: &ExportConnection) -> Option<SocketAddr> {
        let state = self.state();
        state.export_connections.blocking_client(&state.rules.clients, new)
    }

    /// The connections on the export port that end with the first command of the connection `id`.
    pub(super) fn replaced_by(&self, id: u64) -> Vec<u64> {
        self.state().export_connections.replaced_by(id)
    }

    pub fn export_connections(&self) -> Vec<ExportConnection> {
        self.state().export_connections.all()
    }

    pub fn session_ends(&self) -> Vec<SessionEnd> {
        self.state().session_ends.clone()
    }

    pub fn on_ends_recorded(&self, ends: &[SessionEnd]) {
        self.state().session_ends.retain(|end| !ends.contains(end));
    }

    /// Adds a connection on the export port, and returns the client's name in the catalog.
    pub(super) fn on_export_opened(&self, id: u64, connection: ExportConnection) -> Option<String> {
        let mut state = self.state();
        let client = state.rules.clients.get(&connection.fingerprint).map(|access| access.client.clone());
        state.export_connections.insert(id, connection);
        client
    }

    pub(super) fn is_reserved(&self) -> bool {
        self.is_reserved.load(Ordering::Relaxed)
    }

    /// The clients that have a volume open, each once.
    pub fn connected(&self) -> BTreeSet<ClientIdentity> {
        self.state().connected.values().cloned().collect()
    }

    /// Whether a local block device has a volume open.
    pub fn has_device(&self) -> bool {
        self.state().devices > 0
    }

    /// Asks the daemon to remove the unused block devices for an exclusive client. Returns whether the client must wait for that.
    pub(super) fn request_device_removal(&self) -> bool {
        let mut state = self.state();
        let must_wait = state.devices > 0 && !state.is_device_removal_done && !self.changed.is_closed();
        if must_wait && !std::mem::replace(&mut state.wants_device_removal, true) {
            self.changed.send_replace(());
        }
        must_wait
    }

    /// Whether an exclusive client has asked for the removal of the block devices since the last call.
    pub fn take_device_removal_request(&self) -> bool {
        std::mem::take(&mut self.state().wants_device_removal)
    }

    /// Begins or ends the period in which exclusive clients are admitted or refused without a wait.
    pub fn set_device_removal_done(&self, is_done: bool) {
        let mut state = self.state();
        state.is_device_removal_done = is_done;
        self.has_new_access.store(true, Ordering::SeqCst);
        state.waker.iter().for_each(Waker::wake);
    }

    pub fn changes(&self) -> Vec<ClientChange> {
        self.state().changes.clone()
    }

    pub fn on_recorded(&self, changes: &[ClientChange]) {
        self.state().changes.retain(|change| !changes.contains(change));
    }

    /// Whether the volume with this number is read-only for network clients.
    pub(super) fn is_mounted(&self, volume: u16) -> bool {
        self.has_mounted_volume.load(Ordering::Relaxed) && self.state().rules.mounted.contains(&volume)
    }

    pub fn has_exclusive_client(&self) -> bool {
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
        state.export_connections.remove(connection);
        if let Some(client) = state.connected.remove(&connection) {
            self.add_departure(&mut state, client, has_left);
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
        self.state.lock()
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
        registry.on_closed(3, false);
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
