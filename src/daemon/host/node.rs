//! The state that every part of the daemon uses: its options, certificates and cluster manager.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use shimai_config::{Config, ResolveError};
use shimai_control::Request;
use shimai_io::interfaces;
use shimai_manager::Manager;
use tokio::sync::watch;

use crate::host::arguments::Arguments;
use crate::host::certificates::Certificates;
use crate::host::error::RequestError;
use crate::host::{config_files, volume_files};

/// This node, without its resources.
#[derive(Debug)]
pub(crate) struct Node {
    arguments: Arguments,
    name: String,
    /// The host name or `--node`, if this node has another name as a cluster member.
    pub(crate) unused_name: Option<String>,
    pub(crate) certificates: Certificates,
    /// The cluster manager, while this node belongs to a cluster.
    pub(crate) manager: Arc<tokio::sync::RwLock<Option<Arc<Manager>>>>,
    pub(crate) store_error: super::membership::StoreProblem,
    /// The progress of the daemon's shutdown. A separate task performs it, because the client that requests it may
    /// disconnect.
    pub(crate) shutdown_phase: watch::Sender<ShutdownPhase>,
}

impl Node {
    pub(crate) fn new(arguments: Arguments, name: String, certificates: Certificates) -> Self {
        Self {
            arguments,
            name,
            unused_name: None,
            certificates,
            manager: Arc::default(),
            store_error: super::membership::StoreProblem::default(),
            shutdown_phase: watch::Sender::new(ShutdownPhase::NotRequested),
        }
    }

    /// The daemon's command-line options.
    pub(crate) fn arguments(&self) -> &Arguments {
        &self.arguments
    }

    /// The node's name in the configuration.
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The directory for state that must survive a restart.
    pub(crate) fn state_dir(&self) -> &Path {
        &self.arguments.state_dir
    }

    /// The directory for sockets and other files that need not survive a reboot.
    pub(crate) fn run_dir(&self) -> &Path {
        &self.arguments.run_dir
    }

    /// Returns the cluster manager without waiting. Returns `None` if there is none, or while it is starting.
    pub(crate) fn try_manager(&self) -> Option<Arc<Manager>> {
        self.manager.try_read().ok()?.clone()
    }

    /// Reads the configuration from the request's `path`, or else from the daemon's own file.
    pub(crate) fn config(&self, path: Option<&str>) -> Result<Config, RequestError> {
        if self.arguments.arbiter {
            return Err(RequestError::NoConfiguration {
                message: "this daemon is an arbiter (--arbiter), and has no volumes".into(),
            });
        }
        let config = config_files::load(path.map(Path::new).or(self.arguments.config.as_deref()))?;
        // With `--node`, the daemon may act as another host, so this machine's addresses do not apply.
        let addresses = match self.arguments.node {
            Some(_) => Vec::new(),
            None => interfaces::addresses().map_err(|source| {
                let action = "list the addresses of this machine".into();
                RequestError::System { action, source }
            })?,
        };
        Ok(config.at(addresses))
    }

    /// Reads the configuration that defines a resource: the definition of a catalog volume, or else the daemon's file.
    pub(crate) fn config_for(&self, name: &str) -> Result<Config, RequestError> {
        match volume_files::definition_path(self, name) {
            Some(path) => config_files::load_definition(&path),
            None => self.config(None),
        }
    }

    /// Like [`Self::config_for`], but a resource that is no catalog volume comes from the file that the request names.
    pub(crate) fn config_of_request(&self, request: &Request, name: Option<&str>) -> Result<Config, RequestError> {
        match name.and_then(|name| volume_files::definition_path(self, name)) {
            Some(path) => config_files::load_definition(&path),
            None => self.config(request.options.config.as_deref()),
        }
    }

    /// Returns the names of the resources configured for this node, in file order. Fails if there are none.
    pub(crate) fn configured(&self, config: &Config) -> Result<Vec<String>, RequestError> {
        let mut ours = Vec::new();
        let mut others = BTreeSet::new();
        for resource in config.resources() {
            match config.resolve(&resource.name, &self.name) {
                Err(ResolveError::NotForThisNode { hosts, .. }) => others.extend(hosts),
                // Stacked resources are not served, and `all` does not include them.
                Err(ResolveError::Stacked { .. }) => {}
                _ => ours.push(resource.name.clone()),
            }
        }
        if !ours.is_empty() {
            return Ok(ours);
        }
        let node = &self.name;
        let file = config.main_file();
        let others: Vec<String> = others.into_iter().collect();
        Err(RequestError::Unknown {
            message: match &others[..] {
                [] => format!("{file} defines no resource"),
                names => format!("{file} has no resource for node {node}; it names {}", names.join(", ")),
            },
        })
    }
}

/// The phase of the daemon's shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ShutdownPhase {
    /// No shutdown was requested.
    NotRequested,
    /// Shutdown has started, and no more resources are brought up.
    Started,
    /// All resources are down.
    Done,
}
