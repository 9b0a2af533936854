//! The control side's async interface to one running resource. Dropping a command's future tells the resource to
//! abandon the command.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use shimai_config::{OptionOverride, Peer, Resource, Rules};
use shimai_control::causes::DetachCause;
use shimai_control::checkpoint::CheckpointStatus;
use shimai_control::copies::CopyStatus;
use shimai_control::refusal::StateRefusal;
use shimai_control::split_brain::SplitBrainReport;
use shimai_control::status::ResourceStatus;
use shimai_engine::shared_port::ExportSource;
use shimai_engine::{
    CopyRequest, EngineError, PeerAddresses, PeerSpec, ReplyCallback, ResourceHandle, ResourceSpec, SnapshotRequest,
};
use shimai_io::task::spawn_blocking;
use shimai_model::ids::{CheckpointId, CommandId};
use shimai_replica::event::{Command, Event};
use shimai_replica::refusal::{Code, Refusal};
use shimai_replica::{AutomaticOptions, DifferenceRequest, Differences};
use tokio::sync::{oneshot, watch};

use super::{attach, checksums};
use crate::host::error::RequestError;
use crate::settings::ManagerLink;

/// The number of attempts for a command that is refused because of a transient state. With the pauses, they take four
/// seconds.
const ATTEMPTS_MAX: u32 = 20;
/// The number of attempts if a volume is in use. A client may have just disconnected without being noticed yet.
const IN_USE_ATTEMPTS_MAX: u32 = 3;
/// How long to wait before the next try.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The polling interval for a thread's exit, which cannot be awaited.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A resource that is up.
#[derive(Debug)]
pub(crate) struct RunningResource {
    handle: ResourceHandle,
    state_dir: Option<PathBuf>,
    rules: Rules,
    configured: Mutex<Configured>,
    /// Whether a stop was requested, so that the thread's exit is expected.
    is_stopping: AtomicBool,
    /// Whether the thread was found to hang. It gets no more events from the cluster manager, and so no lease.
    is_hung: AtomicBool,
    /// Whether `drbdadm primary` has asked for the block devices since the resource came up.
    pub(crate) wants_devices: AtomicBool,
    /// Ends the waits for the replies that such a thread owes.
    is_abandoned: watch::Sender<bool>,
}

/// The configuration of a running resource, which can change while it runs.
#[derive(Debug)]
struct Configured {
    /// The configuration in effect.
    used: Resource,
    /// The configuration most recently sent to the replica. Its attach-time options take effect at the next attach.
    sent: Resource,
    /// Options that an operator has set since the last `adjust`.
    overrides: Vec<OptionOverride>,
}

impl RunningResource {
    /// Starts the resource's thread.
    pub(crate) async fn start(spec: ResourceSpec, resource: Resource) -> Result<Self, RequestError> {
        let name = resource.name.clone();
        let state_dir = spec.state_dir.clone();
        let rules = if spec.multi_copy.is_some() { Rules::MultiCopy } else { Rules::Pair };
        let spawned = spawn_blocking(move || ResourceHandle::spawn(spec)).await;
        let handle = spawned.map_err(|_| EngineError::NotRunning)??;
        tracing::info!(resource = %name, "up");
        let configured = Mutex::new(Configured { sent: resource.clone(), used: resource, overrides: Vec::new() });
        Ok(Self {
            handle,
            state_dir,
            rules,
            configured,
            is_stopping: AtomicBool::new(false),
            is_hung: AtomicBool::new(false),
            wants_devices: AtomicBool::new(false),
            is_abandoned: watch::Sender::new(false),
        })
    }

    /// Records that the replica has accepted new options. Volumes in `attached` keep their attach-time options until
    /// their next attach.
    pub(crate) fn on_options_accepted(&self, sent: Resource, attached: &[usize]) {
        let mut configured = self.configured.lock();
        let before = std::mem::replace(&mut configured.used, sent.clone());
        for &index in attached {
            if let (Some(volume), Some(before)) = (configured.used.volumes.get_mut(index), before.volumes.get(index)) {
                volume.options.al_extents = before.options.al_extents;
            }
        }
        configured.sent = sent;
    }

    /// Options that an operator has set since the last `adjust`.
    pub(crate) fn overrides(&self) -> Vec<OptionOverride> {
        self.configured.lock().overrides.clone()
    }

    /// Replaces the operator's option overrides.
    pub(crate) fn set_overrides(&self, overrides: Vec<OptionOverride>) {
        self.configured.lock().overrides = overrides;
    }

    /// Records that a disk was attached, so the volume's most recently sent options are now in effect.
    pub(crate) fn on_attached(&self, index: usize) {
        let mut configured = self.configured.lock();
        let Configured { used, sent, .. } = &mut *configured;
        if let (Some(volume), Some(sent)) = (used.volumes.get_mut(index), sent.volumes.get(index)) {
            volume.options = sent.options.clone();
        }
    }

    /// Records a volume's configured size after a resize. 0 means as large as the disks allow.
    pub(crate) fn on_resized(&self, index: usize, size_sectors: u64) {
        let mut configured = self.configured.lock();
        let Configured { used, sent, .. } = &mut *configured;
        for volume in [used, sent].into_iter().filter_map(|resource| resource.volumes.get_mut(index)) {
            volume.options.size_sectors = size_sectors;
        }
    }

    /// The resource's name.
    pub(crate) fn name(&self) -> &str {
        self.handle.name()
    }

    pub(crate) fn io_backend(&self) -> shimai_io::backend::Backend {
        self.handle.io_backend()
    }

    /// Returns the configuration in effect.
    pub(crate) fn resource(&self) -> Resource {
        self.configured.lock().used.clone()
    }

    /// Reads the configuration in effect without copying it. `read` runs under its lock.
    pub(crate) fn with_resource<T>(&self, read: impl FnOnce(&Resource) -> T) -> T {
        read(&self.configured.lock().used)
    }

    /// Returns the index of volume `number`, or of all volumes if it is `None`.
    pub(crate) fn volumes(&self, number: Option<u16>) -> Result<Vec<usize>, RequestError> {
        volumes(&self.configured.lock().used, number)
    }

    /// Runs a command on the replica, and retries while it is refused because of a transient state.
    pub(crate) async fn command(&self, command: Command) -> Result<(), RequestError> {
        self.retry(|reply| self.handle.command(command.clone(), reply)).await
    }

    /// Sends a command again while its refusal is transient.
    async fn retry(&self, send: impl Fn(ReplyCallback) -> Result<CommandId, EngineError>) -> Result<(), RequestError> {
        let mut attempts = 1;
        loop {
            let outcome = self.command_once(&send).await;
            let Err(RequestError::Refused(Refusal { code: Code::State(code), .. })) = &outcome else { return outcome };
            let attempts_max = match code {
                StateRefusal::DeviceInUse => IN_USE_ATTEMPTS_MAX,
                code if code.is_transient() => ATTEMPTS_MAX,
                _ => 1,
            };
            if attempts >= attempts_max {
                return outcome;
            }
            attempts += 1;
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn command_once(
        &self,
        send: impl FnOnce(ReplyCallback) -> Result<CommandId, EngineError>,
    ) -> Result<(), RequestError> {
        let (reply, outcome) = channel();
        let id = send(reply).map_err(|error| self.unreachable(error))?;
        self.outcome(id, outcome).await
    }

    /// Sends a command without retries, and returns a future for its result. The command is queued before this returns,
    /// so later messages cannot overtake it.
    pub(crate) fn begin_command(self: Arc<Self>, command: Command) -> impl Future<Output = Result<(), RequestError>> {
        let (reply, outcome) = channel();
        let id = self.handle.command(command, reply).map_err(|error| self.unreachable(error));
        async move { self.outcome(id?, outcome).await }
    }

    /// Sends an event from the cluster manager to the replica.
    pub(crate) fn send_event(&self, event: Event) -> Result<(), RequestError> {
        if self.is_hung.load(Ordering::SeqCst) {
            return Err(RequestError::ThreadHangs { name: self.name().to_owned() });
        }
        self.handle.tell(event).map_err(|error| self.unreachable(error))
    }

    /// Puts a Primary under the cluster manager. It must be suspended and disconnected.
    pub(super) async fn hand_over(&self, link: &ManagerLink, checks_members: bool) -> Result<(), RequestError> {
        self.ask(|reply| self.handle.hand_over(link.words.clone(), checks_members, reply))
            .await?
            .map_err(RequestError::Refused)
    }

    /// Replaces the link's certificates, and ends the connections that were opened with another setting of `tls`.
    pub(super) fn on_tls_changed(
        &self,
        tls: Option<tokio::sync::watch::Receiver<shimai_engine::LinkTls>>,
        checks_members: bool,
    ) -> Result<(), RequestError> {
        self.handle.on_tls_changed(tls, checks_members).map_err(|error| self.unreachable(error))
    }

    /// Sets the addresses and socket options for future peer connections.
    pub(crate) async fn set_peer_addresses(&self, peers: Vec<PeerAddresses>) -> Result<(), RequestError> {
        self.ask(|reply| self.handle.tune(peers, reply)).await?.map_err(RequestError::Refused)
    }

    /// Opens, locks and attaches a volume's backing store.
    /// With `force`, the disk's owner label is not checked.
    pub(crate) async fn attach(&self, volume: usize, force: bool) -> Result<(), RequestError> {
        match self.command_once(|reply| self.handle.attach(volume, force, reply)).await {
            Err(RequestError::Refused(refusal)) => {
                return Err(RequestError::Refused(self.explain_attach(volume, refusal).await));
            }
            outcome => outcome?,
        }
        self.on_attached(volume);
        attach::wait_for_handshake(self, volume).await
    }

    /// Replaces the advice to create metadata if the disk has only grown.
    async fn explain_attach(&self, volume: usize, refusal: Refusal) -> Refusal {
        let has_no_metadata = refusal.cause == DetachCause::NoMetadata;
        let Some(state_dir) = self.state_dir.as_ref().filter(|_| has_no_metadata) else { return refusal };
        let Some(grown) = attach::grown_disk(self.name(), &self.resource().volumes[volume], state_dir).await else {
            return refusal;
        };
        // A resource that has ended has no status to correct.
        let _ = self.handle.set_disk_reason(volume, grown.clone());
        grown
    }

    /// Sets the options that the replica may choose by itself.
    pub(crate) fn set_automatic_options(&self, automatic: AutomaticOptions) -> Result<(), RequestError> {
        self.handle.set_automatic_options(automatic).map_err(|error| self.unreachable(error))
    }

    pub(super) fn set_timeout_extension(&self, extension: Duration) {
        // A thread that has ended has no timeouts.
        let _ = self.handle.set_timeout_extension(extension);
    }

    pub(super) fn set_paths(&self, paths: shimai_engine::NetworkPaths) {
        // A thread that has ended has no links.
        let _ = self.handle.set_paths(paths);
    }

    /// Gives each volume the options of the checksums and of the scrub that it has in `wanted`.
    pub(crate) fn set_checksum_options(&self, wanted: &Resource) -> Result<(), RequestError> {
        let mut configured = self.configured.lock();
        checksums::copy_options(wanted, &mut configured.used);
        checksums::copy_options(wanted, &mut configured.sent);
        let volumes = &configured.used.volumes;
        let sent = self.handle.set_scrub_options(volumes.iter().map(checksums::scrub_options).collect());
        let sent = sent.and_then(|()| self.handle.set_checksums(volumes.iter().map(checksums::spec).collect()));
        drop(configured);
        sent.map_err(|error| self.unreachable(error))
    }

    /// Serves or closes a ublk device.
    pub(crate) fn send_ublk(&self, message: shimai_engine::UblkMessage) -> Result<(), RequestError> {
        self.handle.send_ublk(message).map_err(|error| self.unreachable(error))
    }

    /// How the shared NBD port reaches it.
    pub(crate) fn export_source(&self) -> ExportSource {
        self.handle.export_source()
    }

    async fn outcome(
        &self,
        id: CommandId,
        outcome: oneshot::Receiver<Result<(), Refusal>>,
    ) -> Result<(), RequestError> {
        let mut cancel_guard = CancelOnDrop { handle: &self.handle, id: Some(id) };
        let result = self.reply(outcome).await;
        cancel_guard.id = None;
        result?.map_err(RequestError::Refused)
    }

    /// Sends a request with a reply callback, and waits for the reply.
    async fn ask<T: Send + 'static, Queued>(
        &self,
        send: impl FnOnce(Box<dyn FnOnce(T) + Send>) -> Result<Queued, EngineError>,
    ) -> Result<T, RequestError> {
        let (reply, receiver) = channel();
        send(reply).map_err(|error| self.unreachable(error))?;
        self.reply(receiver).await
    }

    /// Waits for a reply of the thread, until the thread exits or is given up.
    async fn reply<T>(&self, receiver: oneshot::Receiver<T>) -> Result<T, RequestError> {
        let mut is_abandoned = self.is_abandoned.subscribe();
        let reply = tokio::select! {
            reply = receiver => reply.ok(),
            _ = is_abandoned.wait_for(|it| *it) => None,
        };
        reply.ok_or_else(|| self.unreachable(EngineError::NotRunning))
    }

    /// Converts an engine error. If the thread has exited, the result says whether that was requested (`NotUp`) or not
    /// (`Ended`).
    fn unreachable(&self, error: EngineError) -> RequestError {
        match error {
            EngineError::NotRunning if self.is_stopping() => RequestError::NotUp { name: self.name().to_owned() },
            EngineError::NotRunning => RequestError::ThreadExited { name: self.name().to_owned() },
            error => RequestError::Engine(error),
        }
    }

    /// Returns the resource's status.
    pub(crate) async fn status(&self) -> Result<ResourceStatus, RequestError> {
        self.ask(|reply| self.handle.status(reply)).await
    }

    /// What is notable about the attached stores, of one volume or all. Empty if the resource has ended.
    pub(crate) async fn store_notes(&self, number: Option<u16>) -> Vec<shimai_engine::StoreNote> {
        let mut notes = self.ask(|reply| self.handle.store_notes(reply)).await.unwrap_or_default();
        notes.retain(|note| number.is_none_or(|number| number == note.volume));
        notes
    }

    /// Requests the resource's status with its details. Unlike with [`Self::status`], the request is already
    /// sent when this returns, so that many resources reply at once.
    pub(crate) fn detailed_status(&self) -> oneshot::Receiver<ResourceStatus> {
        let (reply, receiver) = channel();
        // A thread that has ended drops the sender.
        let _ = self.handle.detailed_status(reply);
        receiver
    }

    /// How long client requests have been waiting without any completion.
    pub(crate) fn request_stall(&self) -> std::time::Duration {
        self.handle.request_stall()
    }

    /// Sends a request that concerns the next daemon, and returns its reply.
    pub(crate) async fn request_resume<T: Send + 'static>(
        &self,
        request: fn(Box<dyn FnOnce(T) + Send>) -> shimai_engine::ResumeRequest,
    ) -> Result<T, RequestError> {
        self.ask(|reply| self.handle.request_resume(request(reply))).await
    }

    /// The id of this node's unbroken period as Primary, under which local block devices may be served.
    pub(crate) async fn promotion_id(&self) -> Option<u64> {
        self.request_resume(shimai_engine::ResumeRequest::PromotionId).await.ok()?
    }

    /// Returns the split-brain report, with at most `ranges_max` ranges per volume.
    pub(crate) async fn split_brain(&self, ranges_max: usize) -> Result<SplitBrainReport, RequestError> {
        self.ask(|reply| self.handle.split_brain(ranges_max, reply)).await
    }

    /// Waits for a volume's verify, or inspects or repairs what it found.
    pub(crate) async fn request_difference(
        &self,
        volume: usize,
        request: DifferenceRequest,
    ) -> Result<(), RequestError> {
        self.command_once(|reply| self.handle.request_difference(volume, request, reply)).await
    }

    /// The differences of each volume, with at most so many ranges.
    pub(crate) async fn differences(&self, ranges_max: usize) -> Result<Vec<Option<Differences>>, RequestError> {
        self.ask(|reply| self.handle.differences(ranges_max, reply)).await
    }

    /// Follows the size of the differences in bytes. The channel closes when the resource's thread ends.
    pub(crate) fn watch_differences(&self) -> watch::Receiver<u64> {
        let (sender, receiver) = watch::channel(0);
        let _ = self.handle.watch_differences(Box::new(move |bytes| _ = sender.send(bytes)));
        receiver
    }

    /// Signals each change of a volume's size. The channel closes when the resource's thread ends.
    pub(crate) fn watch_sizes(&self) -> watch::Receiver<()> {
        let (sender, receiver) = watch::channel(());
        let _ = self.handle.watch_sizes(Box::new(move || _ = sender.send(())));
        receiver
    }

    /// Has `notify` called after each change of a disk, the connection or a size.
    pub(crate) fn observe(&self, notify: shimai_engine::ObserverCallback) {
        // A thread that has ended has no changes.
        let _ = self.handle.observe(notify);
    }

    /// Starts exporting a volume's undo snapshot if `show` is set, and otherwise stops the export.
    pub(crate) async fn undo(&self, volume: usize, show: bool) -> Result<(), RequestError> {
        self.ask(|reply| self.handle.undo(volume, show, reply)).await?.map_err(RequestError::Refused)
    }

    /// Makes a checkpoint and exports its images.
    pub(crate) async fn make_checkpoint(
        &self,
        id: CheckpointId,
        since: Option<CheckpointId>,
    ) -> Result<(), RequestError> {
        self.ask(|reply| self.handle.make_checkpoint(id, since, reply)).await?.map_err(RequestError::Refused)
    }

    pub(crate) async fn checkpoints(&self) -> Result<Vec<CheckpointStatus>, RequestError> {
        self.ask(|reply| self.handle.checkpoints(reply)).await
    }

    pub(crate) fn release_images(&self, id: CheckpointId) -> Result<(), RequestError> {
        self.handle.release_images(id).map_err(|error| self.unreachable(error))
    }

    /// Queues a request about snapshots. If the thread exits first, the request's callbacks are dropped.
    pub(crate) fn request_snapshot(&self, request: SnapshotRequest) -> Result<(), RequestError> {
        self.handle.request_snapshot(request).map_err(|error| self.unreachable(error))
    }

    /// Like [`Self::request_snapshot`], for layers.
    pub(crate) fn request_layer(&self, request: shimai_engine::LayerRequest) -> Result<(), RequestError> {
        self.handle.request_layer(request).map_err(|error| self.unreachable(error))
    }

    /// Disconnects the clients, demotes, disconnects from the peer, detaches and stops the thread.
    pub(crate) async fn stop_gracefully(&self) -> Result<(), RequestError> {
        self.is_stopping.store(true, Ordering::SeqCst);
        let (reply, outcome) = channel();
        self.handle.stop_gracefully(reply)?;
        // No reply means that another request has already stopped the thread.
        if let Ok(Err(refusal)) = self.reply(outcome).await {
            self.is_stopping.store(false, Ordering::SeqCst);
            return Err(RequestError::Refused(refusal));
        }
        self.wait_for_exit().await;
        Ok(())
    }

    /// Stops the thread immediately, without demoting or detaching first.
    pub(crate) async fn stop_now(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        if self.handle.stop_now().is_ok() {
            self.wait_for_exit().await;
        }
    }

    /// Whether the thread has exited, for any reason.
    pub(crate) fn is_finished(&self) -> bool {
        self.handle.is_finished()
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::SeqCst)
    }

    /// Whether the thread has exited without a stop request.
    pub(crate) fn has_died(&self) -> bool {
        self.is_finished() && !self.is_stopping()
    }

    /// The thread's id and the time of the oldest message that it has not read, if there is one.
    pub(crate) fn unread_message(&self) -> Option<(nix::unistd::Pid, shimai_model::time::Instant)> {
        self.handle.unread_message()
    }

    pub(super) fn withhold_leases(&self) {
        self.is_hung.store(true, Ordering::SeqCst);
    }

    /// Makes a hung thread count as exited, and disconnects its clients.
    pub(super) fn abandon(&self) {
        self.handle.abandon();
        self.is_abandoned.send_replace(true);
    }

    /// Whether the thread no longer exists.
    pub(super) fn has_exited(&self) -> bool {
        self.handle.has_exited()
    }

    /// Makes the thread panic, as a violated invariant would.
    #[cfg(test)]
    pub(crate) fn panic(&self) {
        self.handle.status(Box::new(|_| panic!("panic requested by a test"))).expect("the thread runs");
        while !self.is_finished() {
            std::thread::yield_now();
        }
    }

    async fn wait_for_exit(&self) {
        while !self.handle.is_finished() {
            tokio::time::sleep(EXIT_POLL_INTERVAL).await;
        }
    }
}

/// The interface of a multi-copy resource.
impl RunningResource {
    /// Whether the resource was started under the multi-copy rules.
    pub(crate) fn is_multi_copy(&self) -> bool {
        self.rules == Rules::MultiCopy
    }

    /// The rules with which the resource was started.
    pub(crate) fn rules(&self) -> Rules {
        self.rules
    }

    /// Queues a request. If the thread exits first, the request's callback is dropped.
    pub(crate) fn request_copies(&self, request: CopyRequest) -> Result<CommandId, RequestError> {
        self.handle.request_copies(request).map_err(|error| self.unreachable(error))
    }

    /// Returns the state of the copies, or `None` for a two-copy resource.
    pub(crate) async fn copy_status(&self) -> Result<Option<CopyStatus>, RequestError> {
        if self.rules == Rules::Pair {
            return Ok(None);
        }
        self.ask(|reply| self.handle.request_copies(CopyRequest::Status(reply))).await
    }

    /// Adds new peers, gives the others their options, and sets `on-no-quorum`.
    pub(crate) async fn set_peers(&self, peers: &[PeerSpec], fails_without_quorum: bool) -> Result<(), RequestError> {
        let request = |callback| CopyRequest::SetPeers { peers: peers.to_vec(), fails_without_quorum, callback };
        self.retry(|reply| self.handle.request_copies(request(reply))).await
    }

    /// Records that the replica has accepted these peers.
    pub(crate) fn on_peers_accepted(&self, peers: &[Peer]) {
        let mut configured = self.configured.lock();
        (configured.used.peers, configured.sent.peers) = (peers.to_vec(), peers.to_vec());
    }
}

/// Returns the index of volume `number`, or of all volumes if it is `None`. An unknown number is an error, so that a
/// request for one volume never applies to the others.
pub(crate) fn volumes(resource: &Resource, number: Option<u16>) -> Result<Vec<usize>, RequestError> {
    let matches = |candidate: u16| number.is_none_or(|number| number == candidate);
    let all = resource.volumes.iter().enumerate();
    let found: Vec<usize> = all.filter(|(_, volume)| matches(volume.number.0)).map(|(index, _)| index).collect();
    let Some(number) = number.filter(|_| found.is_empty()) else { return Ok(found) };
    let existing: Vec<String> = resource.volumes.iter().map(|volume| volume.number.to_string()).collect();
    let message = format!("{} has no volume {number}; it has {}", resource.name, existing.join(", "));
    Err(RequestError::Unknown { message })
}

/// Returns a reply callback, and the receiver on which its result arrives.
fn channel<T: Send + 'static>() -> (Box<dyn FnOnce(T) + Send>, oneshot::Receiver<T>) {
    let (sender, receiver) = oneshot::channel();
    (Box::new(move |result| drop(sender.send(result))), receiver)
}

/// A guard that tells the replica to abandon a command if it is dropped before the reply.
struct CancelOnDrop<'a> {
    handle: &'a ResourceHandle,
    id: Option<CommandId>,
}

impl Drop for CancelOnDrop<'_> {
    fn drop(&mut self) {
        if let Some(id) = self.id.take() {
            let _ = self.handle.give_up(id);
        }
    }
}
