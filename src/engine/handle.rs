//! The interface to a resource's thread: a mailbox of commands, each with a reply callback.
//!
//! The resource's thread calls each callback once. A callback must not block; it should send into a channel. A message
//! that can no longer be answered is dropped with its callback, which wakes the channel's receiver.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use shimai_control::checkpoint::CheckpointStatus;
use shimai_control::split_brain::SplitBrainReport;
use shimai_control::status::ResourceStatus;
use shimai_io::backend::Backend;
use shimai_io::clock;
use shimai_io::io_flusher::set_io_flusher;
use shimai_io::ring::RingError;
use shimai_io::tcp::SocketError;
use shimai_io::wake::Mailbox;
use shimai_model::ids::{CheckpointId, CommandId, HandlerId, Ticket};
use shimai_model::replica_event::ReplicaEvent;
use shimai_replica::event::{Command, DiskError, Event};
use shimai_replica::refusal::Refusal;
use shimai_replica::{DifferenceRequest, Differences, TenureFacts};
use tokio::sync::mpsc::UnboundedSender;

use super::disk::backing::OpenStores;
use super::disk::copy_before_write::ImageResult;
use super::disk::snapshot_store::BatchResults;
use super::disk::store_watch::StoreFinding;
use super::resource::{ResourceLoop, SnapshotMessage, SnapshotRequest, StoreNote};
use super::shared_port::{ExportSource, SharedPortMessage};
use super::specification::{PeerAddresses, ResourceSpec};

/// The capacity of a resource's mailbox: far more than operators generate, but small enough to reveal a hung thread.
const MESSAGES_MAX: usize = 1024;

/// Called once, on the resource's thread, with the outcome of a command.
pub type ReplyCallback = Box<dyn FnOnce(Result<(), Refusal>) + Send>;

/// Called once, on the resource's thread, with the resource's status.
pub type StatusCallback = Box<dyn FnOnce(ResourceStatus) + Send>;

/// Called once, on the resource's thread, with the split-brain report.
pub type SplitBrainCallback = Box<dyn FnOnce(SplitBrainReport) + Send>;

/// Called once, on the resource's thread, with its checkpoints.
pub type CheckpointsCallback = Box<dyn FnOnce(Vec<CheckpointStatus>) + Send>;

/// Called once, on the resource's thread, with the differences of each volume.
pub(crate) type DifferencesCallback = Box<dyn FnOnce(Vec<Option<Differences>>) + Send>;

/// Called on the resource's thread whenever the size of a volume changes.
pub(crate) type SizeWatcher = Box<dyn Fn() + Send>;

/// Called on the resource's thread with the size of all differences in bytes, whenever that changes.
pub(crate) type DifferenceWatcher = Box<dyn Fn(u64) + Send>;

/// The delay before a helper thread retries posting to a full mailbox.
const MAILBOX_RETRY_INTERVAL: Duration = Duration::from_millis(2);

/// Why a resource cannot be run or reached.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The I/O ring cannot be set up.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// A listening socket for NBD clients cannot be opened.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// A listening socket for peers cannot be opened.
    #[error(transparent)]
    Listen(SocketError),
    /// `tls yes` is set but the daemon has no link certificates, so replication would be unencrypted.
    #[error("`tls yes` needs certificates: start shimaid with --link-tls-certificates DIR")]
    NoCertificates,
    /// A system call failed, such as creating the thread or its mailbox.
    #[error("cannot {action}: {source}")]
    System {
        /// The operation that failed.
        action: &'static str,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A list in the specification has a different length than the settings require.
    #[error("{what}: got {found}, but the settings have {expected}")]
    Mismatch {
        /// The name of the list.
        what: &'static str,
        /// The actual length.
        found: usize,
        /// The required length.
        expected: usize,
    },
    /// The resource's thread has exited.
    #[error("the resource is not running")]
    NotRunning,
    /// The mailbox is full, because the thread is not reading it.
    #[error("the resource is not responding: {0} messages are queued for it")]
    Busy(usize),
}

/// A message to a resource's thread.
pub(super) enum Control {
    /// A command for the replica state machine.
    Command {
        id: CommandId,
        command: Command,
        callback: ReplyCallback,
    },
    /// The options that the replica may choose by itself.
    Automatic(shimai_replica::AutomaticOptions),
    TimeoutExtension(Duration),
    /// Put the running Primary under the cluster manager.
    HandOver {
        manager: UnboundedSender<ReplicaEvent<TenureFacts>>,
        checks_members: bool,
        callback: ReplyCallback,
    },
    /// The option `tls` has changed on all hosts. The fields are those that a start would get.
    TlsChanged {
        tls: Option<tokio::sync::watch::Receiver<super::LinkTls>>,
        checks_members: bool,
    },
    /// The network paths to the peers.
    Paths(super::NetworkPaths),
    /// The scrub options, by volume.
    Scrub(Vec<shimai_replica::ScrubOptions>),
    /// The checksum options, by volume.
    Checksums(Vec<super::ChecksumSpec>),
    /// The automatic `checksum-disk` of an attached disk, or `None` if it could not be opened.
    ChecksumFile {
        volume: usize,
        file: Option<Box<shimai_io::block_file::BlockFile>>,
    },
    /// A request from an image's thread about a volume's checksums.
    Table {
        volume: usize,
        call: super::disk::checked_disk::TableCall,
    },
    /// A better explanation of why the volume has no disk.
    DiskReason {
        volume: usize,
        refusal: Refusal,
    },
    /// A question or a client from the port that all resources share.
    SharedPort(SharedPortMessage),
    /// Serve or close a ublk device.
    Ublk(super::UblkMessage),
    /// An event from the cluster manager.
    Manager(Event),
    /// Open and lock the volume's backing store, then tell the replica to attach it.
    Attach {
        id: CommandId,
        volume: usize,
        force: bool,
        callback: ReplyCallback,
    },
    /// From the thread that watches a volume's stores.
    StoreFinding {
        volume: usize,
        finding: StoreFinding,
    },
    /// Asks what is notable about the attached stores.
    StoreNotes(Box<dyn FnOnce(Vec<StoreNote>) + Send>),
    /// A helper thread has finished opening a volume's stores.
    Opened {
        id: CommandId,
        volume: usize,
        opened: Result<Box<OpenStores>, Refusal>,
    },
    /// Check again whether a resync is running that a volume must wait for (`resync-after`).
    ResyncOrder,
    /// A helper thread has finished recording the location of a disk's metadata.
    SizesRecorded {
        ticket: Ticket,
        result: Result<(), DiskError>,
    },
    /// A handler has exited.
    HandlerExited {
        id: HandlerId,
        exit: Option<u8>,
    },
    /// The pool has taken a snapshot during this run of `before-resync-target`.
    PoolImageKept(HandlerId),
    /// A result from the thread that writes undo snapshots.
    SnapshotResults(BatchResults),
    /// Requests the split-brain report.
    SplitBrain {
        ranges_max: usize,
        callback: SplitBrainCallback,
    },
    /// Wait for a verify, or inspect or repair what it found.
    Difference {
        id: CommandId,
        volume: usize,
        request: DifferenceRequest,
        callback: ReplyCallback,
    },
    /// List what a verify found.
    Differences {
        ranges_max: usize,
        callback: DifferencesCallback,
    },
    /// Report changes of its size from now on.
    WatchDifferences(DifferenceWatcher),
    /// Reports changes of the volumes' sizes from now on.
    WatchSizes(SizeWatcher),
    /// Report changes of disks, connection and size from now on.
    Observe(super::ObserverCallback),
    /// Start or stop exporting a volume's undo snapshot.
    ExportUndo {
        volume: usize,
        show: bool,
        callback: ReplyCallback,
    },
    /// Make a checkpoint, and export its images.
    Checkpoint {
        command: CommandId,
        id: CheckpointId,
        since: Option<CheckpointId>,
        callback: ReplyCallback,
    },
    /// Requests the list of checkpoints.
    Checkpoints(CheckpointsCallback),
    /// Stop keeping and exporting the images of this checkpoint.
    ReleaseImages(CheckpointId),
    /// A result from the thread that maintains a checkpoint image.
    Image {
        id: CheckpointId,
        volume: usize,
        done: ImageResult,
    },
    /// A request or a helper thread's result for `shimai snapshot`.
    Snapshot(SnapshotMessage),
    /// Set each peer's addresses and buffer sizes for future connections.
    SetAddresses {
        peers: Vec<PeerAddresses>,
        callback: ReplyCallback,
    },
    /// The sender of this command has stopped waiting for it.
    Cancel(CommandId),
    /// Requests the resource's status.
    Status(StatusCallback),
    /// Requests the status with its details.
    DetailedStatus(StatusCallback),
    /// Disconnect the clients, demote, disconnect, detach and exit. If the replica refuses, keep running.
    StopGracefully(ReplyCallback),
    /// A request that concerns the next daemon.
    Resume(super::ResumeRequest),
    /// A request to a multi-copy resource.
    Copies(super::CopyRequest),
    /// Exit immediately, as in a crash, but wait for the I/O in flight.
    StopNow,
}

/// A resource's mailbox, shared by its thread and all senders.
#[derive(Clone)]
pub(super) struct ResourceMailbox {
    pub(super) mailbox: Mailbox<Control>,
    /// Whether the thread has stopped reading the mailbox.
    pub(super) is_closed: Arc<AtomicBool>,
    /// The progress of the clients' writes and reads.
    pub(super) progress: [super::meter::ProgressMark; 2],
    pub(super) liveness: Arc<super::liveness::Liveness>,
}

impl ResourceMailbox {
    pub(super) fn try_send(&self, message: Control) -> Result<(), EngineError> {
        self.liveness.on_posting();
        self.mailbox.post(message).map_err(|_| EngineError::Busy(MESSAGES_MAX))?;
        if self.is_closed.load(Ordering::SeqCst) {
            self.close();
            return Err(EngineError::NotRunning);
        }
        Ok(())
    }

    /// A message that is posted during a read can be part of that read, and then leaves its mark on an empty mailbox.
    fn unread_message(&self) -> Option<(nix::unistd::Pid, shimai_model::time::Instant)> {
        self.liveness.unread_message().filter(|_| !self.mailbox.is_empty())
    }

    /// Posts a helper thread's result, and blocks while the mailbox is full. Drops the message if the resource has
    /// stopped. The resource's own thread must not call this, because it would deadlock.
    pub(super) fn send_blocking(&self, mut message: Control) {
        while !self.is_closed.load(Ordering::SeqCst) {
            match self.mailbox.post(message) {
                Ok(()) if self.is_closed.load(Ordering::SeqCst) => return self.close(),
                Ok(()) => return,
                Err(refused) => message = refused,
            }
            clock::pause(MAILBOX_RETRY_INTERVAL);
        }
    }

    /// Marks the mailbox as closed, and drops the queued messages without a reply.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.mailbox.drain(&mut Vec::new());
    }
}

/// A running resource. Dropping it stops the resource at once.
pub struct ResourceHandle {
    name: String,
    mailbox: ResourceMailbox,
    next_command: AtomicU64,
    io_backend: Backend,
    thread: Option<JoinHandle<()>>,
}

impl std::fmt::Debug for ResourceHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ResourceHandle").field("name", &self.name).finish_non_exhaustive()
    }
}

impl ResourceHandle {
    /// Starts the resource's thread, and returns once it is running. The resource begins as Secondary, diskless and
    /// disconnected, with its addresses bound.
    ///
    /// # Errors
    /// The ring or the thread cannot be created, an address is in use, or the specification is inconsistent.
    pub fn spawn(spec: ResourceSpec) -> Result<Self, EngineError> {
        let mismatch = |what, found, expected| EngineError::Mismatch { what, found, expected };
        if spec.peers.len() != spec.settings.peers.len() {
            return Err(mismatch("addresses of peers", spec.peers.len(), spec.settings.peers.len()));
        }
        if spec.backing.len() != spec.settings.volumes.len() {
            return Err(mismatch("backing paths", spec.backing.len(), spec.settings.volumes.len()));
        }
        let system = |action| move |source| EngineError::System { action, source };
        let mailbox = Mailbox::new(MESSAGES_MAX).map_err(system("create a message queue"))?;
        let resource_mailbox = ResourceMailbox {
            mailbox,
            is_closed: Arc::new(AtomicBool::new(false)),
            progress: Default::default(),
            liveness: Arc::default(),
        };
        let name = spec.settings.name.clone();
        let (ready, started) = mpsc::channel();
        let theirs = resource_mailbox.clone();
        let thread = std::thread::Builder::new()
            .name(format!("data-{name}"))
            .spawn(move || run(spec, theirs, &ready))
            .inspect_err(shimai_io::shortage::record_error)
            .map_err(system("start a thread"))?;
        // A `recv` error means that the thread died before it reported its startup result.
        let io_backend = started.recv().map_err(|_| EngineError::NotRunning)??;
        Ok(Self { name, mailbox: resource_mailbox, next_command: AtomicU64::new(1), io_backend, thread: Some(thread) })
    }

    /// How long the clients' writes or reads have been waiting without any completion.
    pub fn request_stall(&self) -> std::time::Duration {
        self.mailbox.progress.iter().map(|mark| mark.stall(clock::now())).max().unwrap_or_default()
    }

    /// The back end that performs the resource's I/O.
    #[must_use]
    pub fn io_backend(&self) -> Backend {
        self.io_backend
    }

    /// The resource's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Sends a command to the replica. Returns an id for [`give_up`](Self::give_up).
    ///
    /// # Errors
    /// The resource cannot be reached; `callback` is dropped.
    pub fn command(&self, command: Command, callback: ReplyCallback) -> Result<CommandId, EngineError> {
        let id = self.next_id();
        self.mailbox.try_send(Control::Command { id, command, callback })?;
        Ok(id)
    }

    /// Replaces the reason that the status gives for a volume without a disk.
    pub fn set_disk_reason(&self, volume: usize, refusal: Refusal) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::DiskReason { volume, refusal })
    }

    /// Sets the options that the replica may choose by itself.
    pub fn set_automatic_options(&self, automatic: shimai_replica::AutomaticOptions) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Automatic(automatic))
    }

    /// Sets the time that is added to the automatic timeouts.
    pub fn set_timeout_extension(&self, extension: Duration) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::TimeoutExtension(extension))
    }

    /// Puts a suspended, disconnected Primary under the cluster manager, which then receives its events.
    pub fn hand_over(
        &self,
        manager: UnboundedSender<ReplicaEvent<TenureFacts>>,
        checks_members: bool,
        callback: ReplyCallback,
    ) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::HandOver { manager, checks_members, callback })
    }

    /// Replaces the link's certificates, and ends the connections that were opened with another setting of `tls`.
    pub fn on_tls_changed(
        &self,
        tls: Option<tokio::sync::watch::Receiver<super::LinkTls>>,
        checks_members: bool,
    ) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::TlsChanged { tls, checks_members })
    }

    /// Sets the network paths that the links may use.
    pub fn set_paths(&self, paths: super::NetworkPaths) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Paths(paths))
    }

    /// Sets the checksum options, by volume. An attached disk gains or loses its table in the background.
    pub fn set_checksums(&self, specs: Vec<super::ChecksumSpec>) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Checksums(specs))
    }

    /// Sets the scrub options, by volume.
    pub fn set_scrub_options(&self, options: Vec<shimai_replica::ScrubOptions>) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Scrub(options))
    }

    /// Serves or closes a ublk device.
    pub fn send_ublk(&self, message: super::UblkMessage) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Ublk(message))
    }

    /// How the shared NBD port reaches this resource.
    pub fn export_source(&self) -> ExportSource {
        ExportSource { resource: self.name.clone(), mailbox: self.mailbox.clone(), is_restarting: false }
    }

    /// Sends an event from the cluster manager: a grant, the in-sync set, or the expected peers.
    ///
    /// # Errors
    /// As for `command`.
    pub fn tell(&self, event: Event) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Manager(event))
    }

    /// Opens and locks the volume's backing store and attaches it.
    /// With `force`, the disk's owner label is not checked.
    ///
    /// # Errors
    /// As for `command`.
    pub fn attach(&self, volume: usize, force: bool, callback: ReplyCallback) -> Result<CommandId, EngineError> {
        let id = self.next_id();
        self.mailbox.try_send(Control::Attach { id, volume, force, callback })?;
        Ok(id)
    }

    /// Asks what is notable about the attached stores.
    pub fn store_notes(&self, callback: Box<dyn FnOnce(Vec<StoreNote>) + Send>) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::StoreNotes(callback))
    }

    /// Sets the addresses and socket options for future peer connections. The resource refuses if it cannot bind a
    /// local address.
    ///
    /// # Errors
    /// As for `command`.
    pub fn tune(&self, peers: Vec<PeerAddresses>, callback: ReplyCallback) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::SetAddresses { peers, callback })
    }

    /// Notifies the resource that the caller has stopped waiting for command `id`.
    ///
    /// # Errors
    /// As for `command`.
    pub fn give_up(&self, id: CommandId) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Cancel(id))
    }

    /// Requests the resource's status.
    ///
    /// # Errors
    /// As for `command`.
    pub fn status(&self, callback: StatusCallback) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Status(callback))
    }

    /// As [`Self::status`], with the details that take a scan to compute.
    pub fn detailed_status(&self, callback: StatusCallback) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::DetailedStatus(callback))
    }

    /// Requests the split-brain report, with at most `ranges_max` ranges per volume.
    ///
    /// # Errors
    /// As for `command`.
    pub fn split_brain(&self, ranges_max: usize, callback: SplitBrainCallback) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::SplitBrain { ranges_max, callback })
    }

    /// Gives the machine a request about a volume's differences. The id is for [`give_up`](Self::give_up).
    pub fn request_difference(
        &self,
        volume: usize,
        request: DifferenceRequest,
        callback: ReplyCallback,
    ) -> Result<CommandId, EngineError> {
        let id = self.next_id();
        self.mailbox.try_send(Control::Difference { id, volume, request, callback })?;
        Ok(id)
    }

    /// Asks for the differences of each volume, with at most so many ranges.
    pub fn differences(&self, ranges_max: usize, callback: DifferencesCallback) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Differences { ranges_max, callback })
    }

    /// Calls `notify` whenever the size of a volume changes.
    pub fn watch_sizes(&self, notify: SizeWatcher) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::WatchSizes(notify))
    }

    /// Has `notify` called with the current state, and after each change of a disk, the connection or a size.
    pub fn observe(&self, notify: super::ObserverCallback) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Observe(notify))
    }

    /// Has `notify` called whenever the size of the differences changes.
    pub fn watch_differences(&self, notify: DifferenceWatcher) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::WatchDifferences(notify))
    }

    /// Starts a read-only export of a volume's undo snapshot if `show` is set, and otherwise stops it.
    ///
    /// # Errors
    /// As for `command`.
    pub fn undo(&self, volume: usize, show: bool, callback: ReplyCallback) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::ExportUndo { volume, show, callback })
    }

    /// Makes a checkpoint of all volumes, and exports them as they are now; with `since`, only what has changed from then on.
    ///
    /// # Errors
    /// As for `command`.
    pub fn make_checkpoint(
        &self,
        id: CheckpointId,
        since: Option<CheckpointId>,
        callback: ReplyCallback,
    ) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Checkpoint { command: self.next_id(), id, since, callback })
    }

    /// Requests the list of checkpoints.
    ///
    /// # Errors
    /// As for `command`.
    pub fn checkpoints(&self, callback: CheckpointsCallback) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Checkpoints(callback))
    }

    /// Ends the exports of a checkpoint, if it has any.
    ///
    /// # Errors
    /// As for `command`.
    pub fn release_images(&self, id: CheckpointId) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::ReleaseImages(id))
    }

    /// Pauses or resumes writes, copies the volume, or exports snapshots.
    pub fn request_snapshot(&self, request: SnapshotRequest) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Snapshot(SnapshotMessage::Request(request)))
    }

    /// Stores the changes of the volume as a layer, or measures them.
    pub fn request_layer(&self, request: super::LayerRequest) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Snapshot(SnapshotMessage::Layer(request)))
    }

    /// Sends a request that concerns the next daemon.
    pub fn request_resume(&self, request: super::ResumeRequest) -> Result<(), EngineError> {
        self.mailbox.try_send(Control::Resume(request))
    }

    /// Sends a request to a multi-copy resource. The id is for [`give_up`](Self::give_up).
    pub fn request_copies(&self, request: super::CopyRequest) -> Result<CommandId, EngineError> {
        let id = self.next_id();
        self.mailbox.try_send(Control::Copies(request))?;
        Ok(id)
    }

    /// Closes the client connections, demotes, disconnects and detaches. Then the thread exits and `callback` is called.
    /// If the replica refuses, the resource keeps running. Frozen requests keep their clients, and so the thread,
    /// alive; a caller that cannot wait should then call `stop_now`.
    ///
    /// # Errors
    /// The mailbox is full. A thread that has exited is not an error, because this message may already have stopped it.
    /// If it had exited earlier, `callback` is dropped.
    pub fn stop_gracefully(&self, callback: ReplyCallback) -> Result<(), EngineError> {
        match self.mailbox.try_send(Control::StopGracefully(callback)) {
            Err(EngineError::NotRunning) => Ok(()),
            result => result,
        }
    }

    /// Stops the thread immediately. Acknowledged writes are on the disks, and the metadata indicates a crash.
    ///
    /// # Errors
    /// The mailbox is full. A thread that has already exited is not an error.
    pub fn stop_now(&self) -> Result<(), EngineError> {
        match self.mailbox.try_send(Control::StopNow) {
            Err(EngineError::NotRunning) => Ok(()),
            result => result,
        }
    }

    /// Waits for the thread to exit. A stop must have been requested. Returns false if the thread panicked.
    pub fn join(mut self) -> bool {
        self.thread.take().is_none_or(|thread| thread.join().is_ok())
    }

    /// Whether the thread has ended, or only waits for the requests that it has left on a hung disk.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.mailbox.is_closed.load(Ordering::SeqCst) || self.has_exited()
    }

    /// The thread's id and the time of the oldest message that it has not read, if there is one.
    pub fn unread_message(&self) -> Option<(nix::unistd::Pid, shimai_model::time::Instant)> {
        self.mailbox.unread_message().filter(|_| !self.is_finished())
    }

    /// Gives up a thread that hangs, and disconnects its NBD clients. The thread then counts as finished. It keeps its disks
    /// locked, and exits as in a crash if it ever continues.
    pub fn abandon(&self) {
        self.mailbox.liveness.shut_down_sockets();
        self.mailbox.close();
        self.mailbox.mailbox.waker().wake();
    }

    /// Whether the thread no longer exists.
    pub fn has_exited(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    fn next_id(&self) -> CommandId {
        CommandId(self.next_command.fetch_add(1, Ordering::Relaxed))
    }
}

impl Drop for ResourceHandle {
    fn drop(&mut self) {
        let _ = self.mailbox.try_send(Control::StopNow);
        while !self.is_finished() {
            clock::pause(MAILBOX_RETRY_INTERVAL);
        }
    }
}

/// The main function of a resource's thread. `ResourceMailbox::close` also runs on a panic, so that no caller waits forever.
fn run(spec: ResourceSpec, resource_mailbox: ResourceMailbox, ready: &mpsc::Sender<Result<Backend, EngineError>>) {
    struct CloseOnDrop(ResourceMailbox);
    impl Drop for CloseOnDrop {
        fn drop(&mut self) {
            self.0.close();
            if std::thread::panicking() {
                tracing::error!("the resource's thread panicked; to its clients and its peer this looks like a crash");
            }
        }
    }
    resource_mailbox.liveness.on_thread_started();
    let close_on_drop = CloseOnDrop(resource_mailbox.clone());
    let span = tracing::info_span!("resource", name = %spec.settings.name);
    let _entered = span.enter();
    // Before the ring is made: its workers, and all other threads that this one starts, inherit the flag.
    if let Err(error) = set_io_flusher(true) {
        tracing::debug!(%error, "cannot set PR_SET_IO_FLUSHER");
    }
    let mut resource = match ResourceLoop::new(spec, resource_mailbox) {
        Ok(resource) => resource,
        Err(error) => return drop(ready.send(Err(error))),
    };
    let _ = ready.send(Ok(resource.io_backend()));
    if let Err(error) = resource.run() {
        tracing::error!(%error, "the resource's thread is exiting");
    }
    let abandoned = resource.finish();
    drop(close_on_drop);
    if let Some(abandoned) = abandoned {
        abandoned.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mailbox_for_one() -> ResourceMailbox {
        ResourceMailbox {
            mailbox: Mailbox::new(1).expect("a mailbox can be created"),
            is_closed: Arc::new(AtomicBool::new(false)),
            progress: Default::default(),
            liveness: Arc::default(),
        }
    }

    #[test]
    fn message_that_arrives_during_a_read_does_not_stay_unread() {
        let mailbox = mailbox_for_one();
        mailbox.liveness.on_thread_started();
        mailbox.liveness.on_mailbox_read();
        mailbox.try_send(Control::ResyncOrder).expect("there is room");
        assert!(mailbox.unread_message().is_some());
        mailbox.mailbox.drain(&mut Vec::new());
        assert_eq!(mailbox.unread_message(), None);
    }

    #[test]
    fn deliver_blocks_until_the_mailbox_has_room_or_is_closed() {
        let resource_mailbox = mailbox_for_one();
        let deliver = |resource_mailbox: &ResourceMailbox| {
            let resource_mailbox = resource_mailbox.clone();
            std::thread::spawn(move || {
                resource_mailbox.send_blocking(Control::HandlerExited { id: HandlerId::default(), exit: None })
            })
        };
        resource_mailbox.try_send(Control::ResyncOrder).expect("there is room");
        let helper = deliver(&resource_mailbox);
        let mut found = Vec::new();
        while found.len() < 2 {
            resource_mailbox.mailbox.drain(&mut found);
            clock::pause(MAILBOX_RETRY_INTERVAL);
        }
        assert!(matches!(found[..], [Control::ResyncOrder, Control::HandlerExited { .. }]));
        helper.join().expect("the helper has posted its result");
        resource_mailbox.try_send(Control::ResyncOrder).expect("there is room");
        let helper = deliver(&resource_mailbox);
        resource_mailbox.close();
        helper.join().expect("the helper ends when the receiver is gone");
    }
}
