//! The part of the daemon's state that `resources` uses: the resources that are up, and their start.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use shimai_cluster::scheduler::effective;
use shimai_config::{Config, ResolveError, Resource};
use shimai_control::status::events::HandlerCall;
use shimai_engine::shared_port::ExportSource;
use shimai_engine::specification::ResourceSpec;
use shimai_engine::{NbdListen, ResyncHook, ResyncOrder};
use shimai_io::descriptor::Descriptor;
use shimai_io::random::fill_random;
use shimai_io::task::spawn;
use shimai_io::watched::Watched;
use shimai_model::Error;
use shimai_model::lookup::Object;
use tokio::sync::broadcast;

use super::nbd_ports::{self, NbdPorts};
use super::resource_locks::ResourceLocks;
use super::resync_cycle;
use super::running::RunningResource;
use super::{managed, node_ids};
use crate::host;
use crate::host::bind_addresses::BindAddresses;
use crate::host::error::RequestError;
use crate::host::node::ShutdownPhase;
use crate::host::{config_files, volume_files};
use crate::settings::{ManagerLink, ResourceContext, specification};

/// The number of handler start and exit events buffered for `events` clients. An incident causes a few per resource,
/// and may hit a hundred resources at once.
const HANDLER_CALLS_MAX: usize = 1024;

/// This node with its resources.
#[derive(Debug)]
pub(crate) struct Node {
    below: Arc<host::node::Node>,
    /// The NBD listening sockets passed in by socket activation, each with its name.
    activated_sockets: Vec<(String, Descriptor)>,
    running: Mutex<BTreeMap<String, Arc<RunningResource>>>,
    /// The resources whose threads were given up. Such a thread keeps its disks and ports, and removes its socket when it exits.
    hung: Mutex<Vec<Arc<RunningResource>>>,
    /// The error of each resource's last failed `up`. A failed `up` leaves no other state that `why` could inspect.
    up_failures: Mutex<BTreeMap<String, String>>,
    /// The resources that have been up, or that an operator has brought down. The retries of `--up` leave them alone.
    settled: Mutex<BTreeSet<String>>,
    /// The `resync-after` ordering between resources.
    pub(crate) resync_order: ResyncOrder,
    /// The channel on which resources report handler starts and exits.
    handler_calls: broadcast::Sender<HandlerCall>,
    /// The resources that the cluster manager controls, each with its channel for events to the manager.
    managed: Mutex<BTreeMap<String, ManagerLink>>,
    pub(crate) copy_manager: super::multi_copy::ManagerSlot,
    /// Takes the snapshot before a resync. It is set before a manager starts a resource.
    pub(crate) resync_hook: OnceLock<ResyncHook>,
    /// The per-resource locks for bringing a resource up or down.
    pub(crate) resource_locks: ResourceLocks,
    pub(crate) nbd_ports: NbdPorts,
    pub(crate) storage_reports: Arc<super::storage_reports::StorageReports>,
    pub(crate) clients: super::clients::Registries,
    pub(super) network_paths: super::network_paths::VolumePaths,
    pub(super) timeout_extension: super::timeouts::TimeoutExtension,
    pub(crate) predecessors: super::predecessors::Predecessors,
    pub(crate) restarts: super::restarts::Restarts,
    /// Notified when a resource has started, and so exports no snapshot yet.
    pub(crate) resource_started: tokio::sync::Notify,
    /// The port that serves all resources by export name.
    pub(crate) shared_port: Option<SocketAddr>,
    /// Held for reading while a resource starts. Shutdown takes it for writing once, so that it sees every resource.
    starting: tokio::sync::RwLock<()>,
}

impl Deref for Node {
    type Target = Arc<host::node::Node>;

    fn deref(&self) -> &Self::Target {
        &self.below
    }
}

impl Node {
    pub(crate) fn new(
        below: host::node::Node,
        activated_sockets: Vec<(String, Descriptor)>,
        shared_port: Option<SocketAddr>,
    ) -> Self {
        Self {
            below: Arc::new(below),
            activated_sockets,
            running: Mutex::default(),
            hung: Mutex::default(),
            up_failures: Mutex::default(),
            settled: Mutex::default(),
            resync_order: ResyncOrder::default(),
            handler_calls: broadcast::Sender::new(HANDLER_CALLS_MAX),
            managed: Mutex::default(),
            copy_manager: super::multi_copy::ManagerSlot::default(),
            resync_hook: OnceLock::new(),
            resource_locks: ResourceLocks::default(),
            nbd_ports: NbdPorts::default(),
            storage_reports: Arc::default(),
            clients: super::clients::Registries::default(),
            network_paths: super::network_paths::VolumePaths::default(),
            timeout_extension: super::timeouts::TimeoutExtension::default(),
            predecessors: super::predecessors::Predecessors::default(),
            restarts: super::restarts::Restarts::default(),
            resource_started: tokio::sync::Notify::default(),
            shared_port,
            starting: tokio::sync::RwLock::default(),
        }
    }

    /// Subscribes to all future handler starts and exits.
    pub(crate) fn handler_calls(&self) -> broadcast::Receiver<HandlerCall> {
        self.handler_calls.subscribe()
    }

    /// Puts a resource under the cluster manager's control from its next start. The resource reports to the manager
    /// through `manager_link`.
    pub(crate) fn manage(&self, name: &str, manager_link: ManagerLink) {
        self.managed.lock().insert(name.to_owned(), manager_link);
    }

    /// Removes a resource from the cluster manager's control, after the manager has brought it down.
    pub(crate) fn unmanage_one(&self, name: &str) {
        self.managed.lock().remove(name);
    }

    /// The resources that the cluster manager has started.
    pub(crate) fn managed_names(&self) -> Vec<String> {
        self.managed.lock().keys().cloned().collect()
    }

    /// Whether grants control promotion of the resource. Returns `None` unless the cluster manager runs it.
    pub(crate) fn has_grants(&self, name: &str) -> Option<bool> {
        self.managed.lock().get(name).map(|manager_link| manager_link.has_grants)
    }

    /// Returns the named resource if it is up.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<RunningResource>> {
        self.running.lock().get(name).cloned()
    }

    /// Returns the named resource, or an error if it is not up.
    pub(crate) fn require(&self, name: &str) -> Result<Arc<RunningResource>, RequestError> {
        if let Some(running) = self.find(name) {
            return Ok(running);
        }
        // If the configuration has errors, it cannot show whether the resource is unknown.
        match self.config_for(name) {
            Ok(config) => drop(self.resolve(&config, name)?),
            Err(_) => self.check_is_known(name)?,
        }
        Err(RequestError::NotUp { name: name.to_owned() })
    }

    /// Returns the names that `all` expands to: the resources configured for this node, plus its catalog volumes and any
    /// others that are up.
    pub(crate) fn all(&self) -> Result<Vec<String>, RequestError> {
        // A failed state directory must not block access to running resources.
        let defined = volume_files::defined_names(self).inspect_err(|error| tracing::warn!("{error}"));
        let running =
            Vec::from_iter(self.names().into_iter().chain(defined.unwrap_or_default()).collect::<BTreeSet<_>>());
        match self.config(None).and_then(|config| self.configured(&config)) {
            Ok(mut names) => {
                names.extend(running.into_iter().filter(|name| !names.contains(name)).collect::<Vec<_>>());
                Ok(names)
            }
            Err(error) if running.is_empty() => Err(error),
            // A configuration error must not block access to running resources.
            Err(_) => Ok(running),
        }
    }

    /// Returns the sorted names of all resources that are up.
    pub(crate) fn names(&self) -> Vec<String> {
        self.running.lock().keys().cloned().collect()
    }

    /// The resources that are up, in the order of their names.
    pub(crate) fn all_running(&self) -> Vec<Arc<RunningResource>> {
        self.running.lock().values().cloned().collect()
    }

    /// The resources that are up or restarting, for the shared NBD port.
    pub(crate) fn export_sources(&self) -> Vec<ExportSource> {
        let mut sources = self.restarts.export_sources();
        for (name, running) in self.running.lock().iter() {
            sources.entry(name.clone()).or_insert_with(|| running.export_source());
        }
        sources.into_values().collect()
    }

    /// Removes a resource whose thread has ended, unless a newer one with the same name has replaced it.
    pub(crate) fn forget(&self, ended: &Arc<RunningResource>) {
        let mut running = self.running.lock();
        if running.get(ended.name()).is_some_and(|running| Arc::ptr_eq(running, ended)) {
            running.remove(ended.name());
            // The resource was up, so an earlier attach or connect error does not explain why it is down now.
            self.record_up_result(ended.name(), &Ok(()));
        }
    }

    /// Keeps a resource from starting again before this thread has exited.
    pub(super) fn remember_hung(&self, running: &Arc<RunningResource>) {
        self.hung.lock().push(Arc::clone(running));
    }

    /// Fails while a thread of the resource that was given up still exists.
    pub(crate) fn refuse_hung(&self, name: &str) -> Result<(), RequestError> {
        let mut hung = self.hung.lock();
        hung.retain(|running| !running.has_exited());
        match hung.iter().any(|running| running.name() == name) {
            true => Err(RequestError::ThreadHangs { name: name.to_owned() }),
            false => Ok(()),
        }
    }

    /// Waits until every resource that is starting has been registered. No more can start once shutdown has begun.
    pub(crate) async fn wait_for_starts(&self) {
        let _starting = self.starting.write().await;
    }

    /// Records the error of a failed `up`, or clears it on success.
    pub(crate) fn record_up_result(&self, name: &str, result: &Result<(), RequestError>) {
        let mut failures = self.up_failures.lock();
        match result {
            Ok(()) => {
                failures.remove(name);
                self.settle(name);
            }
            Err(error) => drop(failures.insert(name.to_owned(), error.to_string())),
        }
    }

    pub(crate) fn settle(&self, name: &str) {
        self.settled.lock().insert(name.to_owned());
    }

    pub(crate) fn is_settled(&self, name: &str) -> bool {
        self.settled.lock().contains(name)
    }

    /// Returns the error of the resource's last `up`, if that failed.
    pub(crate) fn up_failure(&self, name: &str) -> Option<String> {
        self.up_failures.lock().get(name).cloned()
    }

    /// Resolves a resource's configuration for this node. The definition of a catalog volume takes precedence over
    /// `config`, which may still have the resource from before it was adopted.
    pub(crate) fn resolve(&self, config: &Config, name: &str) -> Result<Resource, RequestError> {
        let path = volume_files::definition_path(self, name).filter(|path| path != Path::new(config.main_file()));
        let definition = path.map(|path| config_files::load_definition(&path)).transpose()?;
        let config = definition.as_ref().unwrap_or(config);
        let mut resource = config.resolve(name, self.name()).map_err(|error| {
            let message = error.to_string();
            match error {
                ResolveError::UnknownResource { defined, .. } => match self.why_not_a_host(name) {
                    Some(message) => RequestError::Unknown { message },
                    None => Object::Resource.unknown(name, defined.into_iter().chain(self.known_names())).into(),
                },
                ResolveError::NotForThisNode { .. } => {
                    RequestError::Unknown { message: self.why_not_a_host(name).unwrap_or(message) }
                }
                ResolveError::Stacked { .. } => RequestError::Unsupported { message },
                _ => RequestError::Configuration { message },
            }
        })?;
        BindAddresses::of(self).apply(&mut resource);
        if let Some(running) = self.find(name) {
            node_ids::keep(config, &running.resource(), &mut resource);
        }
        Ok(resource)
    }

    /// Refuses a misspelt name on a member that has no `.res` file, where only the cluster defines resources. Without quorum, the
    /// member cannot know that there is no such resource.
    pub(crate) fn check_is_known(&self, name: &str) -> Result<(), Error> {
        let is_current = self.try_manager().is_some_and(|manager| manager.current_state().is_some());
        if !is_current || config_files::may_exist(self.arguments().config.as_deref()) {
            return Ok(());
        }
        let known = self.known_names();
        if known.iter().any(|it| it == name) { Ok(()) } else { Err(Object::Resource.unknown(name, known)) }
    }

    /// The resources that are up here, and those of the cluster.
    fn known_names(&self) -> Vec<String> {
        let mut names = self.names();
        if let Some(state) = self.try_manager().map(|manager| manager.consensus().latest()) {
            names.extend(state.catalog.volumes.keys().cloned());
            names.extend(effective::volumes(&effective::written(&state)).into_values());
        }
        names
    }

    /// The message for a catalog volume that other nodes have.
    fn why_not_a_host(&self, name: &str) -> Option<String> {
        let state = self.try_manager()?.consensus().latest();
        let volume =
            state.catalog.volumes.get(name).filter(|it| !it.copies.is_empty() && it.host(self.name()).is_none())?;
        let hosts = Vec::from_iter(volume.hosts().map(|(node, _)| node.as_str())).join(", ");
        Some(format!("this node is not a host of the volume {name}; run the command on one of these nodes: {hosts}"))
    }

    /// Refuses a resource that is part of a `resync-after` cycle.
    pub(crate) fn refuse_resync_cycle(&self, config: &Config, wanted: &Resource) -> Result<(), RequestError> {
        let names = config.resources().iter().map(|resource| &resource.name);
        let configured: Vec<Resource> = names.filter_map(|name| config.resolve(name, self.name()).ok()).collect();
        resync_cycle::refusal(&configured, wanted).map_or(Ok(()), |refusal| Err(RequestError::Refused(refusal)))
    }

    /// Starts a resource's thread. The resource begins as Secondary, diskless and disconnected.
    pub(crate) async fn start(
        &self,
        config: &Config,
        resource: Resource,
    ) -> Result<Arc<RunningResource>, RequestError> {
        let _starting = self.starting.read().await;
        if self.shutdown_phase.current() != ShutdownPhase::NotRequested {
            return Err(RequestError::ShuttingDown);
        }
        self.refuse_hung(&resource.name)?;
        self.refuse_resync_cycle(config, &resource)?;
        let multi_copy = super::multi_copy::prepare_start(self, config, &resource)?;
        let mut seed = [0; 32];
        fill_random(&mut seed).map_err(|source| RequestError::System { action: "get random bytes".into(), source })?;
        let mut nbd = vec![NbdListen::Unix(self.nbd_socket(&resource.name))];
        let nbd_port_offset = nbd_ports::claim(self, config, &resource.name).await?;
        nbd.extend(nbd_ports::listeners(self, &resource.name, nbd_port_offset.unwrap_or(0))?);
        let configuration = std::path::absolute(config.main_file()).unwrap_or_else(|_| config.main_file().into());
        let state_dir = Some(self.arguments().state_dir.clone());
        let direct = !self.arguments().buffered;
        let resync_order = self.resync_order.clone();
        let run_dir = &self.arguments().run_dir;
        let run_dir = std::path::absolute(run_dir).unwrap_or_else(|_| run_dir.clone());
        let node = self.name().to_owned();
        let resume = self.predecessors.spec_for(&run_dir, &resource.name, &configuration);
        let spec = specification(
            &resource,
            ResourceContext {
                nbd,
                nbd_passed: self.activated_sockets_for(&resource.name, self.is_only_resource(config, &resource.name)),
                nbd_limits: self.arguments().nbd_limits(),
                nbd_tls: self.certificates.nbd(self.arguments()),
                link_tls: managed::link_tls(self, &resource.name),
                busy_poll: Duration::from_micros(self.arguments().busy_poll),
                configuration,
                run_dir,
                node,
                state_dir,
                direct,
                resync_order,
                manager: self.managed.lock().get(&resource.name).cloned(),
                handler_calls: self.handler_calls.clone(),
                seed,
            },
        )?;
        let name = resource.name.clone();
        let warnings = resource.link_warnings(self.has_grants(&name) == Some(true));
        warnings.iter().for_each(|warning| tracing::warn!(resource = name, "{warning}"));
        let clients = super::clients::registry_for_start(self, &name);
        let spec = ResourceSpec {
            checksums: resource.volumes.iter().map(super::checksums::spec).collect(),
            swapped_node_ids: node_ids::swapped(config, &resource, self.state_dir())?,
            shared_port: self.shared_port,
            nbd_port_offset,
            resume: Some(resume),
            multi_copy,
            member_links: Some(managed::member_links(self, Arc::clone(&clients))),
            clients,
            checks_members: managed::checks_members(self, &name),
            parked_clients: self.restarts.take_parked(&name),
            ..spec
        };
        let running = Arc::new(RunningResource::start(spec, resource).await?);
        running.observe(self.storage_reports.observer(&name));
        let sizes = running.watch_differences();
        spawn(super::differences::report_to_cluster(Arc::clone(&self.manager), name.clone(), sizes));
        let run_dir = self.run_dir().to_owned();
        let sizes = running.watch_sizes();
        super::multi_copy::forward_views(self, &running, sizes.clone());
        spawn(super::local_devices::grow_on_resize(run_dir, Arc::downgrade(&running), sizes));
        self.running.lock().insert(name, Arc::clone(&running));
        self.network_paths.apply(&running);
        self.timeout_extension.apply(&running);
        self.resource_started.notify_one();
        super::automatic_options::apply(self, config, &running)?;
        running.set_checksum_options(&running.resource())?;
        Ok(running)
    }

    /// The addresses of the TCP listeners that systemd has passed.
    pub(crate) fn activated_tcp_ports(&self) -> impl Iterator<Item = SocketAddr> {
        self.activated_sockets.iter().filter_map(|(_, socket)| shimai_io::tcp::local_address(socket).ok())
    }

    pub(crate) fn has_activated_sockets(&self) -> bool {
        !self.activated_sockets.is_empty()
    }

    /// The path of a resource's unix socket for NBD clients.
    pub(crate) fn nbd_socket(&self, resource: &str) -> PathBuf {
        self.arguments().run_dir.join(format!("{resource}.nbd"))
    }

    /// Whether a resource that is about to start is the only one in the user's configuration, and no other one of that
    /// configuration is up.
    fn is_only_resource(&self, config: &Config, name: &str) -> bool {
        let is_only = |config: &Config| matches!(config.resources(), [only] if only.name == name);
        let is_volume = |name: &str| volume_files::definition_path(self, name).is_some();
        !self.activated_sockets.is_empty()
            && if is_volume(name) { self.config(None).is_ok_and(|config| is_only(&config)) } else { is_only(config) }
            && self.names().iter().all(|other| is_volume(other))
    }

    /// Returns the activated sockets whose `FileDescriptorName=` is `resource`. An unnamed socket is used only if this
    /// is the only resource.
    fn activated_sockets_for(&self, resource: &str, is_alone: bool) -> Vec<Descriptor> {
        let is_ours = |name: &str| name == resource || is_alone && (name == "unknown" || name.ends_with(".socket"));
        self.activated_sockets.iter().filter(|(name, _)| is_ours(name)).map(|(_, socket)| socket.clone()).collect()
    }
}
