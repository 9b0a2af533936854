//! The task of one forwarded attachment on its node: creates, takes over, grows and removes the block device.
//!
//! Invariant: an attachment whose device was recorded never gets a second one.

use std::sync::Arc;
use std::time::Duration;

use shimai_cluster::catalog::forwarded_attachments::{
    attached_name, attract_primary, may_attract_primary, record_device, record_fixed_size,
};
use shimai_cluster::catalog::forwarding_gate::Access;
use shimai_cluster::catalog::{self, Attachment, DetachRequest};
use shimai_cluster::state::ClusterState;
use shimai_io::files::retry_or_skip;
use shimai_io::watched::{WatchReceiver, Watched};
use shimai_manager::agents::{AttachError, AttachedDevice, ForwardedName, KernelDevice, grow_devices};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::device_socket::Geometry;
use super::relay::{self, RelayError, RelayHandle, Status};
use super::stamp_file::StampFile;
use super::{commit, failed_device_warning};
use crate::devices::resume::TakeoverError;
use crate::devices::take_over_forwarded;
use crate::host::crash_point::crash_point;
use crate::host::membership;
use crate::storage::attachments::{CHECK_INTERVAL, REMOVAL_INTERVAL, release_device};
use crate::storage::node::Node;

/// How long a new attachment waits for its first connection. It covers a failover with fencing.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(90);

/// How long an attachment is the only one before the Primary follows it. That pause must not add to the downtime of a migration.
const FOLLOW_DELAY: Duration = Duration::from_secs(10);

/// Why an attachment ends without a request.
#[derive(Debug, thiserror::Error)]
enum Failure {
    #[error("its block device has failed")]
    DeviceFailed,
    /// The reason in the relay's status.
    #[error("{0}")]
    Reported(String),
    #[error(transparent)]
    Relay(#[from] RelayError),
    #[error(transparent)]
    Device(#[from] AttachError),
    #[error(transparent)]
    Takeover(#[from] TakeoverError),
}

/// Returns when neither the attachment nor its device is left.
pub(super) async fn run(node: &Arc<Node>, name: &ForwardedName, status: watch::Sender<Status>, is_planned: bool) {
    let Ok(device) = AttachedDevice::new(node.run_dir(), &name.to_string()) else { return };
    let mut task = Task { node, name, device, status, relay: None, is_created: false, since: Instant::now() };
    let failure = task.serve(is_planned).await.err().map(|failure| failure.to_string());
    task.end(failure.as_deref()).await;
}

struct Task<'a> {
    node: &'a Arc<Node>,
    name: &'a ForwardedName,
    device: AttachedDevice,
    status: watch::Sender<Status>,
    relay: Option<RelayHandle>,
    /// Whether this task has created the device.
    is_created: bool,
    /// The start of the wait for the first connection, and then of the wait before the Primary follows.
    since: Instant,
}

impl Task<'_> {
    /// Returns `Ok` when the attachment is detached or replaced.
    async fn serve(&mut self, is_planned: bool) -> Result<(), Failure> {
        self.take_over(is_planned).await?;
        let mut states = self.node.forwarding.state.subscribe();
        let mut status = self.status.subscribe();
        while self.is_member() {
            let state = states.current_and_update();
            if let Some(state) = &state {
                let Some(access) = Access::of(state, &self.name.volume, self.name.id) else { break };
                match access.attachment {
                    &Attachment { detach: Some(request), .. } => {
                        if self.detach(request).await {
                            break;
                        }
                    }
                    Attachment { device: None, .. } if !self.is_created => self.create(&access).await?,
                    _ => self.maintain(state, &access).await?,
                }
            }
            let seen = self.inputs(state.as_deref());
            tokio::select! {
                _ = async { states.wait_for(|it| self.inputs(it.as_deref()) != seen).await.is_ok() } => {}
                _ = timeout(CHECK_INTERVAL, status.changed()) => {}
            }
        }
        Ok(())
    }

    /// The part of the state on which the next step depends. `None` if the attachment has ended.
    fn inputs(&self, state: Option<&ClusterState>) -> Option<(Attachment, u64)> {
        Access::of(state?, &self.name.volume, self.name.id).map(|access| (access.attachment.clone(), access.size))
    }

    fn is_member(&self) -> bool {
        self.node.try_manager().is_some() || membership::is_member(self.node)
    }

    /// Serves the device that the previous daemon has left, if there is one. That needs no quorum.
    async fn take_over(&mut self, is_planned: bool) -> Result<(), Failure> {
        let run_dir = self.node.run_dir();
        let resource = self.name.to_string();
        let devices = retry_or_skip(|| KernelDevice::all(run_dir)).await;
        let found = devices.into_iter().find(|it| it.target.resource == resource && !it.has_failed);
        let Some((bytes, device)) = found.and_then(|device| Some((device.bytes()?, device))) else {
            return Ok(());
        };
        // The kernel keeps the device of a snapshot read-only.
        self.start_relay(
            Geometry { bytes, is_read_only: false },
            StampFile::open(&StampFile::path(run_dir, self.name)),
        )?;
        Ok(take_over_forwarded(self.node, self.name.clone(), device, is_planned).await?)
    }

    fn start_relay(&mut self, geometry: Geometry, stamp_file: std::io::Result<StampFile>) -> Result<(), RelayError> {
        self.relay = Some(relay::start(self.node, self.name, geometry, stamp_file?, self.status.clone())?);
        Ok(())
    }

    /// Takes the next step towards a device. It is created only when it can be read, because the kernel reads it at once.
    async fn create(&mut self, access: &Access<'_>) -> Result<(), Failure> {
        let snapshot = access.attachment.snapshot();
        if self.relay.is_none() {
            let stamp_file = StampFile::create(&StampFile::path(self.node.run_dir(), self.name));
            self.start_relay(Geometry { bytes: access.size, is_read_only: snapshot.is_some() }, stamp_file)?;
        }
        match self.status.current() {
            Status { failure: Some(why), .. } => return Err(Failure::Reported(why)),
            // The previous daemon has ended while it created this device.
            Status { has_device: true, .. } => return Err(Failure::DeviceFailed),
            Status { has_connected: true, .. } => {}
            Status { outage: Some((_, why)), .. } if self.since.elapsed() >= CONNECT_TIMEOUT => {
                return Err(Failure::Reported(why));
            }
            _ => return Ok(()),
        }
        self.device.create_as(&attached_name(&self.name.volume, snapshot)).await?;
        (self.is_created, self.since) = (true, Instant::now());
        crash_point("attach:created");
        self.record(access.size).await;
        Ok(())
    }

    async fn maintain(&mut self, state: &ClusterState, access: &Access<'_>) -> Result<(), Failure> {
        self.check()?;
        let ForwardedName { volume, id } = self.name;
        let recorded = access.attachment.forwarding.clone().unwrap_or_default();
        if recorded.size < access.size {
            match grow_devices(self.node.run_dir(), &self.name.to_string(), 0).await {
                Ok(()) => self.record(access.size).await,
                Err(why) => tracing::warn!(resource = volume, "cannot grow the attached device yet: {why}"),
            }
        } else if recorded.confirmed_by != state.start_of(self.node.name()) {
            self.record(recorded.size).await;
        }
        if !may_attract_primary(state, volume, *id) {
            self.since = Instant::now();
        } else if self.since.elapsed() >= FOLLOW_DELAY {
            commit(self.node, &|edit| attract_primary(edit, volume, *id)).await;
        }
        Ok(())
    }

    fn check(&self) -> Result<(), Failure> {
        match self.status.current() {
            Status { failure: Some(why), .. } => Err(Failure::Reported(why)),
            Status { has_device: true, .. } => Ok(()),
            // An NBD device gets a new connection, or else `devices` fails it.
            _ if self.device.works(false) => Ok(()),
            _ => Err(Failure::DeviceFailed),
        }
    }

    async fn record(&self, size: u64) {
        let ForwardedName { volume, id } = self.name;
        let link = self.device.link();
        let has_fixed_size = self.device.has_fixed_size();
        commit(self.node, &|edit| {
            record_device(edit, volume, *id, &link.to_string_lossy(), size);
            if has_fixed_size {
                record_fixed_size(edit, volume, *id);
            }
        })
        .await;
    }

    /// Returns false if the request is refused.
    async fn detach(&self, request: DetachRequest) -> bool {
        if let Err(error) = release_device(&self.device, request.is_forced).await {
            if !request.is_forced && self.check().is_ok() {
                let reason = error.to_string();
                commit(self.node, &|edit| catalog::refuse_detach(edit, &self.name.volume, request, &reason)).await;
                return false;
            }
            tracing::warn!(resource = self.name.volume, "{error}");
        }
        crash_point("detach:removed");
        true
    }

    /// Fails the device, ends the attachment, and removes the device when its users have closed it.
    async fn end(&mut self, failure: Option<&str>) {
        let ForwardedName { volume, id } = self.name;
        let run_dir = self.node.run_dir();
        self.relay = None;
        let _ = [self.name.socket(run_dir), StampFile::path(run_dir, self.name)].map(std::fs::remove_file);
        let mut is_removed = self.discard(failure.is_some()).await;
        let is_recorded = || self.node.forwarding.state.current().is_none_or(|it| self.inputs(Some(&it)).is_some());
        while self.is_member() && is_recorded() {
            commit(self.node, &|edit| catalog::end_attachment(edit, volume, *id, failure)).await;
            sleep(CHECK_INTERVAL).await;
        }
        while !is_removed {
            sleep(REMOVAL_INTERVAL).await;
            is_removed = self.discard(failure.is_some()).await;
        }
    }

    /// Tries to remove the device, and returns whether it is gone. With `has_failed`, the health names its remaining users.
    async fn discard(&self, has_failed: bool) -> bool {
        let result = self.device.discard().await;
        let mut warnings = self.node.forwarding.failed_devices();
        if has_failed && let Err(AttachError::InUse(_, users)) = &result {
            warnings.insert(self.name.clone(), failed_device_warning(&self.name.volume, self.node.name(), users));
        } else {
            warnings.remove(self.name);
        }
        result.is_ok()
    }
}
