//! The plugin's requests to this node's daemon.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use shimai_api::view::{ClusterView, VolumeView};
use shimai_api::{Action, ApiError, ChangeOptions, Client, ErrorKind, Reply, Request, Watch};
use shimai_io::clock;

use super::names::Name;

/// The timeout of a query. The daemon replies from its memory.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a call waits for a volume that another node has. The cluster declares a dead node lost within that time.
const IN_USE_WAIT: Duration = Duration::from_secs(20);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The client for the admin socket. Each request has its own connection, so the daemon may restart between two of them.
pub(super) struct Daemon {
    socket: PathBuf,
    timeout: Duration,
    /// The plugin's volumes in the last reply.
    last_volumes: Mutex<Option<Arc<[VolumeView]>>>,
}

impl Daemon {
    pub(super) fn new(socket: PathBuf, timeout: Duration) -> Self {
        Self { socket, timeout, last_volumes: Mutex::default() }
    }

    /// Repeats `attempt` while it fails for a cause that may pass, such as a failover or a restart of the daemon.
    pub(super) fn retry<T>(&self, mut attempt: impl FnMut() -> Result<T, ApiError>) -> Result<T, ApiError> {
        let start = Instant::now();
        loop {
            let result = attempt();
            let limit = match result.as_ref().map_err(|error| error.kind) {
                Err(ErrorKind::Busy | ErrorKind::NoQuorum | ErrorKind::Unavailable | ErrorKind::OutcomeUnknown) => {
                    self.timeout
                }
                Err(ErrorKind::InUse) => self.timeout.min(IN_USE_WAIT),
                _ => Duration::ZERO,
            };
            if start.elapsed() >= limit {
                return result;
            }
            clock::pause(RETRY_INTERVAL);
        }
    }

    /// The plugin's volume with this name, according to a node with quorum.
    pub(super) fn volume(&self, name: &Name) -> Result<Option<VolumeView>, ApiError> {
        let (volumes, is_stale) = self.fetch_volumes()?;
        if is_stale {
            return Err(no_quorum());
        }
        Ok(name.find(&volumes)?.cloned())
    }

    /// The plugin's volumes. They may be out of date while the daemon is down or has no quorum.
    pub(super) fn known_volumes(&self) -> Result<Arc<[VolumeView]>, ApiError> {
        self.fetch_volumes().map(|(volumes, _)| volumes).or_else(|error| self.last_volumes().ok_or(error))
    }

    /// A volume with this name, which may be out of date or have a twin. Only a node with quorum returns `None`.
    pub(super) fn known_volume(&self, name: &Name) -> Result<Option<VolumeView>, ApiError> {
        let (volumes, is_stale) = match self.fetch_volumes() {
            Ok((volumes, is_stale)) => (volumes, Ok(is_stale)),
            Err(error) => (self.last_volumes().unwrap_or_default(), Err(error)),
        };
        match volumes.iter().find(|it| Name::of_volume(it).as_ref() == Some(name)) {
            Some(volume) => Ok(Some(volume.clone())),
            None if is_stale? => Err(no_quorum()),
            None => Ok(None),
        }
    }

    fn last_volumes(&self) -> Option<Arc<[VolumeView]>> {
        self.last_volumes.lock().clone()
    }

    /// This node's name, and the attachments.
    pub(super) fn cluster(&self) -> Result<ClusterView, ApiError> {
        match self.call(Request::Cluster(Watch::default()), QUERY_TIMEOUT)? {
            Reply::Cluster(view) if !view.is_member => {
                let message = "this node is in no cluster, so it has no volumes for containers";
                Err(ApiError::new(ErrorKind::Refused, message).next("help cluster"))
            }
            Reply::Cluster(view) if !view.has_quorum => Err(no_quorum()),
            Reply::Cluster(view) => Ok(*view),
            _ => Err(unexpected_reply()),
        }
    }

    /// Makes a change, and returns the volume as it is afterwards.
    pub(super) fn change(&self, action: Action, options: ChangeOptions) -> Result<Option<VolumeView>, ApiError> {
        match self.call(Request::change(action, options), self.timeout)? {
            Reply::Change(change) => Ok(change.volume),
            _ => Err(unexpected_reply()),
        }
    }

    /// Also returns whether the node lacks quorum.
    fn fetch_volumes(&self) -> Result<(Arc<[VolumeView]>, bool), ApiError> {
        let Reply::Storage(view) = self.call(Request::Watch(Watch::default()), QUERY_TIMEOUT)? else {
            return Err(unexpected_reply());
        };
        let volumes: Arc<[VolumeView]> = view.volumes.into_iter().filter(|it| Name::of_volume(it).is_some()).collect();
        let mut last = self.last_volumes.lock();
        // A daemon that has just started may not have applied its whole log.
        let volumes = last.clone().filter(|_| view.is_stale).unwrap_or(volumes);
        *last = Some(Arc::clone(&volumes));
        Ok((volumes, view.is_stale))
    }

    fn call(&self, request: Request, timeout: Duration) -> Result<Reply, ApiError> {
        let client = Client::connect(&self.socket).map_err(|error| {
            let message = format!("cannot connect to {}: {error}; check that shimaid runs", self.socket.display());
            ApiError::new(ErrorKind::Unavailable, message)
        })?;
        Ok(client.with_timeout(Some(timeout)).call(request, &mut |_| {})?)
    }
}

fn no_quorum() -> ApiError {
    ApiError::new(ErrorKind::NoQuorum, "this node has no quorum, so its containers cannot get volumes").next("status")
}

fn unexpected_reply() -> ApiError {
    ApiError::new(ErrorKind::Unsupported, "shimaid has sent an unexpected reply; run the same release of the plugin")
}
