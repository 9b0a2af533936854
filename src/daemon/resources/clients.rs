//! Connects the NBD servers of this node with the cluster log.
//!
//! ```text
//!   catalog and configuration ──► ExportRules ──► ClientRegistry ──► arrivals and departures ──► catalog
//! ```
//!
//! A client is recorded after it has opened the volume, so that opening never waits for the log. Only the export port records a
//! session before (`storage::export_port::admission`).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use shimai_cluster::catalog::{self, Edit, ExportSession, NewSession, Volume, VolumeClient, VolumeMounts};
use shimai_cluster::state::ClusterState;
use shimai_engine::{
    AccessList, ClientAccess, ClientChange, ClientIdentity, ClientRegistry, ExportConnection, ExportRules, SessionEnd,
};
use shimai_manager::Manager;
use shimai_model::Error;
use tokio::sync::watch;

use super::node::Node;

/// The shortest interval between two log entries about this node's clients.
const RECORD_INTERVAL: Duration = Duration::from_millis(200);

/// The pause after a failure to record the clients.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// The client registries of this node's resources.
#[derive(Debug, Default)]
pub(crate) struct Registries {
    by_name: Mutex<BTreeMap<String, Arc<ClientRegistry>>>,
    /// The mounts with their revision. The lock also keeps older rules from overwriting newer ones.
    mounts: Mutex<Option<(u64, VolumeMounts)>>,
    changed: watch::Sender<()>,
    /// Held while changes are recorded, so that they reach the log in order.
    recording: tokio::sync::Mutex<()>,
}

/// Returns the registry for a resource that is about to start, with the current rules.
pub(crate) fn registry_for_start(node: &Node, name: &str) -> Arc<ClientRegistry> {
    let all = &node.clients;
    let new = || Arc::new(ClientRegistry::new(all.changed.clone()));
    let registry = Arc::clone(all.by_name.lock().entry(name.to_owned()).or_insert_with(new));
    node.certificates.add_user(&registry);
    match node.try_manager() {
        Some(manager) => apply_rules(node, &manager, Some(name)),
        None => registry.set_rules(ExportRules::default()),
    }
    registry
}

/// Returns the registry of a resource that runs, or has unrecorded changes.
pub(crate) fn registry(node: &Node, name: &str) -> Option<Arc<ClientRegistry>> {
    node.clients.by_name.lock().get(name).cloned()
}

/// Signals the changes in any registry.
pub(crate) fn watch_changes(node: &Node) -> watch::Receiver<()> {
    node.clients.changed.subscribe()
}

/// Gives one resource, or all, the rules of the latest cluster state.
pub(crate) fn apply_rules(node: &Node, manager: &Manager, only: Option<&str>) {
    let all = &node.clients;
    let mut cached = all.mounts.lock();
    let state = manager.consensus().latest();
    cached.take_if(|(revision, _)| *revision != state.revision());
    let (_, mounts) = cached.get_or_insert_with(|| (state.revision(), VolumeMounts::of(&state)));
    let members: Arc<BTreeSet<_>> = Arc::new(state.members.values().map(|it| it.fingerprint.clone()).collect());
    let bound = only.map_or(Bound::Unbounded, Bound::Included);
    for (name, registry) in all.by_name.lock().range::<str, _>((bound, bound)) {
        let volume = state.catalog.volumes.get(name);
        let operation = volume.and_then(|volume| volume.operation.as_ref());
        registry.set_rules(ExportRules {
            contents_id: volume.map(catalog::contents_id),
            restore_id: volume.and_then(|volume| Some(volume.restore.as_ref()?.id)),
            mounted: mounts.protected_volumes(&state, name).into_iter().collect(),
            pending_command: operation.filter(|it| it.kind.ends_clients()).map(|it| it.kind.command()),
            has_only_snapshots: volume.is_some_and(|it| it.has_only_snapshots),
            is_reserved: volume.is_some_and(|it| {
                !it.allows_network_writes && (it.attachment.is_some() || it.writable_exports().next().is_some())
            }),
            awaits_format: volume.is_some_and(|it| it.awaits_format && it.attachment.is_none()),
            needs_certificate: volume.is_some_and(|it| !it.allows_network_writes && !it.exports.is_empty()),
            clients: volume.map(access_list).unwrap_or_default(),
            members: Arc::clone(&members),
        });
    }
}

fn access_list(volume: &Volume) -> AccessList {
    let entries = volume.exports.iter().map(|(client, it)| {
        let access = ClientAccess {
            client: client.clone(),
            is_read_only: it.is_read_only,
            is_shared: it.is_shared,
            serials: volume.valid_serials(it),
        };
        (it.fingerprint.clone(), access)
    });
    entries.collect()
}

/// Forgets the mounts of the previous manager, which may have belonged to another cluster with the same revision number.
pub(crate) fn forget_mounts(node: &Node) {
    *node.clients.mounts.lock() = None;
}

/// Records the clients, until the manager ends.
pub(crate) async fn keep_records(node: Weak<Node>, manager: Weak<Manager>) -> Option<()> {
    let mut states = manager.upgrade()?.consensus().state();
    let mut changed = node.upgrade()?.clients.changed.subscribe();
    loop {
        let node = node.upgrade()?;
        let manager = manager.upgrade()?;
        let result = record(&node, &manager).await;
        drop((node, manager));
        if let Err(error) = result {
            tracing::debug!("cannot record the NBD clients: {error}");
            tokio::time::sleep(RETRY_DELAY).await;
            continue;
        }
        tokio::time::sleep(RECORD_INTERVAL).await;
        tokio::select! {
            result = states.changed() => result.ok()?,
            result = changed.changed() => result.ok()?,
        }
    }
}

/// Commits the arrivals and departures of this node's clients. They are dropped while a member is too old to store them.
pub(crate) async fn record(node: &Node, manager: &Manager) -> Result<(), Error> {
    let all = &node.clients;
    let _turn = all.recording.lock().await;
    let reports: Vec<Report> = {
        let mut by_name = all.by_name.lock();
        by_name.retain(|_, registry| {
            Arc::strong_count(registry) > 1 || !registry.changes().is_empty() || !registry.session_ends().is_empty()
        });
        by_name.iter().filter_map(|(name, registry)| Report::of(name, registry)).collect()
    };
    if reports.is_empty() {
        return Ok(());
    }
    let state = manager.current_state().ok_or_else(|| Error::new("this node has no quorum"))?;
    let has_news = reports.iter().any(|report| report.updated_volume(node, &state).is_some());
    if has_news {
        let change = |edit: &mut Edit<'_>| {
            for report in &reports {
                if let Some(volume) = report.updated_volume(node, edit.state) {
                    *edit.volume(&report.name)? = volume;
                }
            }
            Ok(())
        };
        manager.update_catalog(change).await?;
    }
    for report in &reports {
        report.registry.on_recorded(&report.changes);
        report.registry.on_ends_recorded(&report.ends);
    }
    Ok(())
}

/// The record of a client of this node.
pub(crate) fn record_of(node: &Node, client: &ClientIdentity) -> VolumeClient {
    VolumeClient { name: client.name.clone(), host: client.host.clone().unwrap_or_else(|| node.name().to_owned()) }
}

/// The session of a connection on the export port.
pub(crate) fn session_of(connection: ExportConnection) -> NewSession {
    let ExportConnection { peer, fingerprint, name, serial, is_writer } = connection;
    let record = ExportSession { id: peer.session, client: peer.client, server: peer.server, name, is_writer };
    NewSession { fingerprint, serial, record }
}

/// The ids of the sessions that clients of this node's addresses have with this node's resources.
pub(crate) fn direct_sessions(node: &Node) -> BTreeSet<u64> {
    let registries = node.clients.by_name.lock();
    let connections = registries.values().flat_map(|registry| registry.export_connections());
    connections.filter(|it| it.peer.via.is_none()).map(|it| it.peer.session).collect()
}

/// The clients of one resource at one moment.
struct Report {
    name: String,
    registry: Arc<ClientRegistry>,
    contents_id: Option<u64>,
    changes: Vec<ClientChange>,
    connected: Vec<ClientIdentity>,
    ends: Vec<SessionEnd>,
    sessions: Vec<NewSession>,
}

impl Report {
    /// Returns `None` if the resource has no client to record.
    fn of(name: &str, registry: &Arc<ClientRegistry>) -> Option<Self> {
        let contents_id = registry.rules().contents_id;
        let changes = registry.changes();
        let connected: Vec<_> = registry.connected().into_iter().filter(ClientIdentity::is_recorded).collect();
        // In this order, a session that has ended is not among the open ones.
        let ends = registry.session_ends();
        let sessions = registry.export_connections().into_iter().map(session_of).collect();
        let has_clients = !changes.is_empty() || !connected.is_empty() || !ends.is_empty();
        has_clients.then(|| Self {
            name: name.into(),
            registry: Arc::clone(registry),
            contents_id,
            changes,
            connected,
            ends,
            sessions,
        })
    }

    /// The volume with the sessions and client records that it should have, if they differ from those in `state`.
    fn updated_volume(&self, node: &Node, state: &ClusterState) -> Option<Volume> {
        let volume = state.catalog.volumes.get(&self.name)?;
        if self.contents_id.is_some_and(|id| id != catalog::contents_id(volume)) {
            return None;
        }
        let changes: Vec<_> = self.changes.iter().map(|it| (record_of(node, &it.client), it.has_left)).collect();
        // A former Primary may not have noticed yet that its clients have moved.
        let is_holder = catalog::holder(state, &self.name) == Some(node.name());
        let mut updated = volume.clone();
        let open = Vec::from_iter(self.sessions.iter().map(|it| it.record.id));
        self.ends.iter().for_each(|end| catalog::end_session(&mut updated, end.session, end.has_written, &open));
        for session in self.sessions.iter().filter(|_| is_holder) {
            catalog::make_room(&mut updated, session, &open);
            // The connection may have begun while the log was not writable. A refused one has been revoked since.
            let _ = catalog::begin_session(&self.name, &mut updated, session, &open);
        }
        let connected = self.connected.iter().filter(|_| is_holder).map(|it| record_of(node, it));
        let present: Vec<_> = connected.chain(catalog::session_clients(&updated)).collect();
        updated.clients = catalog::updated_clients(&updated.clients, &changes, &present);
        Some(updated).filter(|updated| updated != volume)
    }
}
