//! Converts a resource's configuration into its runtime settings: the replica's settings in the replica's units, and
//! the engine's paths and addresses.
//!
//! Settings that are valid in the configuration but unsupported are refused here, with a message that names them.

mod addresses;
mod error;
mod peer;
#[cfg(test)]
mod tests;
mod volume;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use shimai_config::{OnNoData, Resource};
use shimai_control::status::events::HandlerCall;
use shimai_engine::specification::LOCK_TIMEOUT;
use shimai_engine::{LinkTls, NbdLimits, NbdListen, NbdTls, ResourceSpec, ResyncOrder, UndoSpec};
use shimai_io::descriptor::Descriptor;
use shimai_model::replica_event::ReplicaEvent;
use shimai_replica::TenureFacts;
use shimai_replica::handler::Handler;
use shimai_replica::settings::{Fencing, Settings};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::{broadcast, watch};

pub(super) use self::addresses::{connections, stream_options};
pub use self::error::SettingsError;
pub(super) use self::peer::digest;
pub use self::peer::peer_settings;
pub(super) use self::volume::resync_after;
use self::volume::volume_settings;
pub use self::volume::{backing_paths, placement};

/// The daemon-level inputs, besides the configuration, that a resource needs in order to run.
#[derive(Clone, Debug)]
pub struct ResourceContext {
    /// The addresses on which to listen for NBD clients.
    pub nbd: Vec<NbdListen>,
    /// The TLS settings for NBD clients on TCP.
    pub nbd_tls: Option<NbdTls>,
    /// The NBD listening sockets passed in by socket activation.
    pub nbd_passed: Vec<Descriptor>,
    /// The resource limits for NBD clients.
    pub nbd_limits: NbdLimits,
    /// The TLS configuration for peers with `tls yes`.
    pub link_tls: Option<watch::Receiver<LinkTls>>,
    /// How long to poll before sleeping (`--busy-poll`).
    pub busy_poll: Duration,
    /// The path of the configuration file, which is passed to handlers.
    pub configuration: PathBuf,
    /// The daemon's run directory, for the tools that handlers call.
    pub run_dir: PathBuf,
    /// This node's name in the configuration.
    pub node: String,
    /// The directory for state that must survive a restart.
    pub state_dir: Option<PathBuf>,
    /// Bypass the page cache.
    pub direct: bool,
    /// The `resync-after` ordering, shared by all resources of the daemon.
    pub resync_order: ResyncOrder,
    /// The link to the cluster manager, if it manages the resource.
    pub manager: Option<ManagerLink>,
    /// The channel that reports handler calls to `events` clients.
    pub handler_calls: broadcast::Sender<HandlerCall>,
    /// The seed for all randomness in the replica state machine.
    pub seed: [u8; 32],
}

/// The link between a managed resource and the cluster manager.
#[derive(Clone, Debug)]
pub struct ManagerLink {
    /// The channel on which the resource sends events to the manager.
    pub words: UnboundedSender<ReplicaEvent<TenureFacts>>,
    /// Whether grants control promotion. Otherwise DRBD's own rules do.
    pub has_grants: bool,
}

impl ManagerLink {
    /// Refuses options that would let two nodes write.
    fn validate(&self, settings: &Settings) -> Result<(), SettingsError> {
        let refuse = |why, wanted| Err(SettingsError::Unmanageable { resource: settings.name.clone(), why, wanted });
        if settings.peers.iter().any(|peer| peer.allow_two_primaries) {
            return refuse("the cluster allows only one writer", "allow-two-primaries no");
        }
        if !self.has_grants && settings.peers.iter().any(|peer| peer.fencing != Fencing::ResourceAndStonith) {
            let why = "this node could write alone while its kernel DRBD peer is promoted";
            return refuse(why, "fencing resource-and-stonith, with a handler fence-peer");
        }
        Ok(())
    }
}

/// Builds the specification that the engine needs to run the resource. The caller adds what depends on the state of
/// the node, such as the parked clients.
///
/// # Errors
/// The resource uses an unsupported setting.
pub fn specification(resource: &Resource, context: ResourceContext) -> Result<ResourceSpec, SettingsError> {
    let tool_environment = [
        ("SHIMAI_CONFIG", context.configuration.display().to_string()),
        ("SHIMAI_NODE", context.node),
        ("SHIMAI_RUN_DIR", context.run_dir.display().to_string()),
    ];
    let is_managed = context.manager.as_ref().is_some_and(|manager_link| manager_link.has_grants);
    let settings = Settings { is_managed, ..settings(resource, context.seed)? };
    context.manager.iter().try_for_each(|manager_link| manager_link.validate(&settings))?;
    Ok(ResourceSpec {
        settings,
        peers: connections(resource)?,
        backing: resource.volumes.iter().map(backing_paths).collect(),
        nbd: context.nbd,
        nbd_tls: context.nbd_tls,
        nbd_passed: context.nbd_passed,
        nbd_limits: context.nbd_limits,
        link_tls: context.link_tls,
        busy_poll: context.busy_poll,
        configuration: context.configuration,
        tool_environment: tool_environment.map(|(name, value)| (name.to_owned(), value)).into(),
        direct: context.direct,
        resync_order: context.resync_order,
        manager: context.manager.map(|manager_link| manager_link.words),
        handler_calls: context.handler_calls,
        lock_patience: LOCK_TIMEOUT,
        undo: context.state_dir.clone().map(|state_directory| UndoSpec {
            state_directory,
            retention: resource.options.split_brain_undo_retention,
            reserve_bytes: resource.options.split_brain_undo_reserve,
        }),
        state_dir: context.state_dir,
        swapped_node_ids: Vec::new(),
        shared_port: None,
        nbd_port_offset: None,
        resume: None,
        parked_clients: None,
        multi_copy: None,
        clients: Default::default(),
        checks_members: false,
        member_links: None,
        checksums: Vec::new(),
    })
}

/// Builds the replica state machine's settings.
///
/// # Errors
/// The resource uses an unsupported setting.
pub fn settings(resource: &Resource, seed: [u8; 32]) -> Result<Settings, SettingsError> {
    Ok(Settings {
        name: resource.name.clone(),
        node_name: resource.me.name.clone(),
        node_id: resource.me.node_id,
        volumes: resource.volumes.iter().map(|volume| volume_settings(resource, volume)).collect(),
        peers: resource.peers.iter().map(|peer| peer_settings(resource, peer)).collect::<Result<_, _>>()?,
        suspend_without_data: resource.options.on_no_data_accessible == OnNoData::SuspendIo,
        is_managed: false,
        handlers: handlers(resource),
        seed,
    })
}

/// Returns the command of each configured handler. Handlers that shimai never runs are skipped; `lint` reports them.
fn handlers(resource: &Resource) -> BTreeMap<Handler, String> {
    let handlers = resource.handlers.iter();
    handlers.filter_map(|(name, text)| Some((Handler::from_name(name)?, text.clone()))).collect()
}
