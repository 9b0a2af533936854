//! What the daemon knows: its options and the resources that are up.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{broadcast, watch};

use crate::config::{Config, ResolveError, Resource};
use crate::control::status::events::HandlerCall;
use crate::engine::shared_port::ExportSource;
use crate::engine::specification::Extensions;
use crate::engine::{NbdListen, ResyncOrder};
use crate::io::descriptor::Descriptor;
use crate::io::interfaces;
use crate::io::random::fill_random;
use crate::manager::Manager;

use super::arguments::Arguments;
use super::certificates::Certificates;
use super::files;
use super::life::Lives;
use super::lookout::Lookout;
use super::member_recovery::Recovery;
use super::nbd_ports::{self, NbdPorts};
use super::node_ids;
use super::problem::Problem;
use super::resync_circle;
use super::running::Running;
use super::settings::{Charge, Surroundings, digests, extended_specification};

/// Calls and ends of handlers that are kept for those who watch events. A resource has a few in an incident; a hundred of them
/// may have one at once.
const HANDLER_CALLS_MAX: usize = 1024;

/// This daemon.
#[derive(Debug)]
pub(super) struct Node {
    arguments: Arguments,
    name: String,
    pub(super) certificates: Certificates,
    /// Listeners for NBD clients that the daemon was started with, each with its name.
    passed: Vec<(String, Descriptor)>,
    running: Mutex<BTreeMap<String, Arc<Running>>>,
    /// What the last `up` of a resource died of. It leaves nothing else behind that `why` could look at.
    up_failures: Mutex<BTreeMap<String, String>>,
    /// Whose resync comes after whose.
    resync_order: ResyncOrder,
    /// What the resources say of their handlers.
    handler_calls: broadcast::Sender<HandlerCall>,
    /// The resources that the cluster manager has in its hands, and where it hears of them.
    managed: Mutex<BTreeMap<String, Charge>>,
    /// The cluster manager, while this node belongs to a cluster.
    pub(super) manager: Arc<tokio::sync::RwLock<Option<Arc<Manager>>>>,
    /// What restarts the manager after its store has failed.
    pub(super) recovery: Recovery,
    /// Whose turn it is to bring which resource up or down.
    pub(super) lives: Lives,
    pub(super) lookout: Lookout,
    pub(super) nbd_ports: NbdPorts,
    pub(super) storage_reports: Arc<super::storage_reports::StorageReports>,
    /// The port that serves all resources by export name.
    pub(super) shared_port: Option<SocketAddr>,
    /// Shared by all that begin to run a resource; the end of the daemon, which wants to know them all, has it once for itself.
    starting: tokio::sync::RwLock<()>,
    /// How far the end of the daemon has come. Who asks for it and who does it are not the same: an asker may leave.
    pub(super) ending: watch::Sender<Ending>,
}

/// The end of the daemon.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    /// Nobody thinks of it.
    No,
    /// It shall end: nothing is brought up any more.
    Begun,
    /// Nothing is left of its resources.
    Done,
}

impl Node {
    /// A daemon that runs nothing yet.
    pub(super) fn new(
        arguments: Arguments,
        name: String,
        certificates: Certificates,
        passed: Vec<(String, Descriptor)>,
    ) -> Self {
        Self {
            arguments,
            name,
            certificates,
            passed,
            running: Mutex::default(),
            up_failures: Mutex::default(),
            resync_order: ResyncOrder::default(),
            handler_calls: broadcast::Sender::new(HANDLER_CALLS_MAX),
            managed: Mutex::default(),
            manager: Arc::default(),
            recovery: Recovery::default(),
            lives: Lives::default(),
            lookout: Lookout::default(),
            nbd_ports: NbdPorts::default(),
            storage_reports: Arc::default(),
            shared_port: None,
            starting: tokio::sync::RwLock::default(),
            ending: watch::Sender::new(Ending::No),
        }
    }

    /// How it was started.
    pub(super) fn arguments(&self) -> &Arguments {
        &self.arguments
    }

    /// The node's name in the configuration.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Where what must survive a restart is kept.
    pub(super) fn state_dir(&self) -> &Path {
        &self.arguments.state_dir
    }

    /// Where sockets are, and what a restart of the machine may forget.
    pub(super) fn run_dir(&self) -> &Path {
        &self.arguments.run_dir
    }

    /// The cluster manager, for who cannot wait while it starts.
    pub(super) fn manager_now(&self) -> Option<Arc<Manager>> {
        self.manager.try_read().ok()?.clone()
    }

    /// Hears of all handlers that are called, or end, from now on.
    pub(super) fn handler_calls(&self) -> broadcast::Receiver<HandlerCall> {
        self.handler_calls.subscribe()
    }

    fn running(&self) -> MutexGuard<'_, BTreeMap<String, Arc<Running>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn managed(&self) -> MutexGuard<'_, BTreeMap<String, Charge>> {
        self.managed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From its next start on, the cluster manager decides about this resource, and hears of it there.
    pub(super) fn manage(&self, name: &str, charge: Charge) {
        self.managed().insert(name.to_owned(), charge);
    }

    /// The cluster manager has brought it down.
    pub(super) fn discharge(&self, name: &str) {
        self.managed().remove(name);
    }

    /// The cluster manager decides about nothing any more; about what it did so far.
    pub(super) fn unmanage(&self) -> Vec<String> {
        std::mem::take(&mut *self.managed()).into_keys().collect()
    }

    /// Whether grants say who writes to a resource; `None` unless the cluster manager runs it.
    pub(super) fn has_grants(&self, name: &str) -> Option<bool> {
        self.managed().get(name).map(|charge| charge.has_grants)
    }

    /// A resource that is up.
    pub(super) fn find(&self, name: &str) -> Option<Arc<Running>> {
        self.running().get(name).cloned()
    }

    /// A resource that has to be up.
    pub(super) fn need(&self, name: &str) -> Result<Arc<Running>, Problem> {
        if let Some(running) = self.find(name) {
            return Ok(running);
        }
        // What a configuration with mistakes lacks, nobody can tell.
        if let Ok(config) = self.config(None) {
            self.resolve(&config, name)?;
        }
        Err(Problem::NotUp { name: name.to_owned() })
    }

    /// The names that `all` means: what the configuration has for this node, and what is up besides.
    pub(super) fn all(&self) -> Result<Vec<String>, Problem> {
        let running = self.names();
        match self.config(None).and_then(|config| self.configured(&config)) {
            Ok(mut names) => {
                names.extend(running.into_iter().filter(|name| !names.contains(name)).collect::<Vec<_>>());
                Ok(names)
            }
            Err(problem) if running.is_empty() => Err(problem),
            // A mistake in the file does not keep anyone from what runs.
            Err(_) => Ok(running),
        }
    }

    /// The names of all that are up, sorted.
    pub(super) fn names(&self) -> Vec<String> {
        self.running().keys().cloned().collect()
    }

    /// The resources that are up, for the shared NBD port.
    pub(super) fn export_sources(&self) -> Vec<ExportSource> {
        self.running().values().map(|running| running.export_source()).collect()
    }

    /// Forgets a resource whose thread has ended, and not one of the same name that came after it.
    pub(super) fn forget(&self, ended: &Arc<Running>) {
        let mut running = self.running();
        if running.get(ended.name()).is_some_and(|running| Arc::ptr_eq(running, ended)) {
            running.remove(ended.name());
            // It was up; what its disk or peer then missed says nothing about why it is not.
            self.remember_up(ended.name(), &Ok(()));
        }
    }

    /// Waits until all that has begun to run is known. Once the end has begun, nothing is added any more.
    pub(super) async fn all_started(&self) {
        let _starting = self.starting.write().await;
    }

    /// Reads the configuration: the file of the request, or the daemon's own.
    pub(super) fn config(&self, path: Option<&str>) -> Result<Config, Problem> {
        if self.arguments.arbiter {
            return Err(Problem::NoConfiguration {
                sentence: "this daemon is an arbiter (--arbiter), and has no volumes".into(),
            });
        }
        let config = files::load(path.map(Path::new).or(self.arguments.config.as_deref()))?;
        // Whoever plays another node has not that one's addresses.
        let addresses = match self.arguments.node {
            Some(_) => Vec::new(),
            None => interfaces::addresses().map_err(|source| {
                let action = "list the addresses of this machine".into();
                Problem::System { action, source }
            })?,
        };
        Ok(config.at(addresses))
    }

    /// The names of the resources that the configuration has for this node, in its order; that there is none is a problem.
    pub(super) fn configured(&self, config: &Config) -> Result<Vec<String>, Problem> {
        let (mut ours, mut others) = (Vec::new(), BTreeSet::new());
        for resource in config.resources() {
            match config.resolve(&resource.name, &self.name) {
                Err(ResolveError::NotForThisNode { hosts, .. }) => others.extend(hosts),
                // Stacked resources are not served, and not meant by `all`.
                Err(ResolveError::Stacked { .. }) => {}
                _ => ours.push(resource.name.clone()),
            }
        }
        if !ours.is_empty() {
            return Ok(ours);
        }
        let (node, file) = (&self.name, config.main_file());
        let others: Vec<String> = others.into_iter().collect();
        Err(Problem::Unknown {
            sentence: match &others[..] {
                [] => format!("{file} defines no resource"),
                names => format!("{file} has no resource for node {node}; it names {}", names.join(", ")),
            },
        })
    }

    /// Remembers why a resource did not come up, or that it did.
    pub(super) fn remember_up(&self, name: &str, result: &Result<(), Problem>) {
        let mut failures = self.up_failures.lock().unwrap_or_else(PoisonError::into_inner);
        match result {
            Ok(()) => drop(failures.remove(name)),
            Err(problem) => drop(failures.insert(name.to_owned(), problem.to_string())),
        }
    }

    /// Why a resource is not up although somebody wanted it to be.
    pub(super) fn up_failure(&self, name: &str) -> Option<String> {
        self.up_failures.lock().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// What a resource means here.
    pub(super) fn resolve(&self, config: &Config, name: &str) -> Result<Resource, Problem> {
        let mut resource = config.resolve(name, &self.name).map_err(|error| {
            let sentence = error.to_string();
            match error {
                ResolveError::UnknownResource { .. } | ResolveError::NotForThisNode { .. } => {
                    Problem::Unknown { sentence }
                }
                ResolveError::Stacked { .. } => Problem::NotServed { sentence },
                _ => Problem::Configuration { sentence },
            }
        })?;
        if let Some(running) = self.find(name) {
            node_ids::keep(config, &running.resource(), &mut resource);
        }
        Ok(resource)
    }

    /// Refuses what would wait for itself (`resync-after`).
    pub(super) fn refuse_circle(&self, config: &Config, wanted: &Resource) -> Result<(), Problem> {
        let names = config.resources().iter().map(|resource| &resource.name);
        let configured: Vec<Resource> = names.filter_map(|name| config.resolve(name, &self.name).ok()).collect();
        resync_circle::refusal(&configured, wanted).map_or(Ok(()), |refusal| Err(Problem::Refused(refusal)))
    }

    /// Runs a resource, Secondary, without disk and connection.
    pub(super) async fn start(&self, config: &Config, resource: Resource) -> Result<Arc<Running>, Problem> {
        let _starting = self.starting.read().await;
        if *self.ending.borrow() != Ending::No {
            return Err(Problem::Ending);
        }
        self.refuse_circle(config, &resource)?;
        let mut seed = [0; 32];
        fill_random(&mut seed).map_err(|source| Problem::System { action: "get random bytes".into(), source })?;
        let mut nbd = vec![NbdListen::Unix(self.nbd_socket(&resource.name))];
        let nbd_port_offset = nbd_ports::claim(self, config, &resource.name).await?;
        nbd.extend(nbd_ports::listeners(self, &resource.name, nbd_port_offset.unwrap_or(0))?);
        let configuration = std::path::absolute(config.main_file()).unwrap_or_else(|_| config.main_file().into());
        let state_dir = Some(self.arguments.state_dir.clone());
        let (direct, resync_order) = (!self.arguments.buffered, self.resync_order.clone());
        let run_dir = &self.arguments.run_dir;
        let run_dir = std::path::absolute(run_dir).unwrap_or_else(|_| run_dir.clone());
        let node = self.name.clone();
        let spec = extended_specification(
            &resource,
            Surroundings {
                nbd,
                nbd_passed: self.passed_for(&resource.name, config.resources().len() == 1 && self.running().is_empty()),
                nbd_limits: self.arguments.nbd_limits(),
                nbd_tls: self.certificates.nbd(&self.arguments),
                link_tls: self.certificates.link(),
                busy_poll: Duration::from_micros(self.arguments.busy_poll),
                configuration,
                run_dir,
                node,
                state_dir,
                direct,
                resync_order,
                manager: self.managed().get(&resource.name).cloned(),
                handler_calls: self.handler_calls.clone(),
                seed,
            },
        )?;
        let name = resource.name.clone();
        resource.link_warnings().iter().for_each(|warning| tracing::warn!(resource = name, "{warning}"));
        let extensions = Extensions {
            digests: digests(&resource)?,
            swapped_node_ids: node_ids::swapped(config, &resource, self.state_dir()),
            shared_port: self.shared_port,
            nbd_port_offset,
        };
        let running = Arc::new(Running::start(spec, extensions, resource).await?);
        running.observe(self.storage_reports.observer(&name));
        let sizes = running.watch_differences();
        tokio::spawn(super::differences::report_to_cluster(Arc::clone(&self.manager), name.clone(), sizes));
        let (run_dir, sizes) = (self.run_dir().to_owned(), running.watch_sizes());
        tokio::spawn(super::local_devices::follow_sizes(run_dir, Arc::downgrade(&running), sizes));
        self.running().insert(name, Arc::clone(&running));
        Ok(running)
    }

    /// The addresses of the TCP listeners that systemd has passed.
    pub(super) fn passed_tcp_ports(&self) -> impl Iterator<Item = SocketAddr> {
        self.passed.iter().filter_map(|(_, socket)| crate::io::tcp::local_address(socket).ok())
    }

    fn nbd_socket(&self, resource: &str) -> PathBuf {
        self.arguments.run_dir.join(format!("{resource}.nbd"))
    }

    /// By `FileDescriptorName=`; one that was given none is served only where there is no doubt whose it is.
    fn passed_for(&self, resource: &str, is_alone: bool) -> Vec<Descriptor> {
        let is_ours = |name: &str| name == resource || is_alone && (name == "unknown" || name.ends_with(".socket"));
        self.passed.iter().filter(|(name, _)| is_ours(name)).map(|(_, socket)| socket.clone()).collect()
    }
}
