//! How the rest of the program reaches a resource's thread: a mailbox of commands, each with a way to answer.
//!
//! An answer is a closure that the resource's thread calls once; it must not block (send into a channel). A message that
//! can no longer be answered is dropped with its closure, so that whoever waits on the other end of a channel wakes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc;
use std::thread::JoinHandle;
use std::time::Duration;

use super::backing::Opened;
use super::image::Done;
use super::resource::{ResourceLoop, StoreNote};
use super::shared_port::{ExportSource, FromSharedPort};
use super::snapshot_store::Stored;
use super::specification::{Extensions, PeerAddresses, ResourceSpec};
use super::store_watch::Finding;
use crate::control::checkpoint::CheckpointStatus;
use crate::control::split_brain::SplitBrainReport;
use crate::control::status::ResourceStatus;
use crate::control::vitals::Vitals;
use crate::io::backend::Backend;
use crate::io::clock;
use crate::io::io_flusher::set_io_flusher;
use crate::io::ring::RingError;
use crate::io::tcp::SocketError;
use crate::io::wake::Mailbox;
use crate::model::ids::{CheckpointId, CommandId, HandlerId, Ticket};
use crate::replica::digests::Digests;
use crate::replica::event::{Command, DiskError, Event};
use crate::replica::refusal::Refusal;
use crate::replica::{DifferenceRequest, Differences};

/// Messages that wait for a resource's thread: far more than operators type, few enough to notice a thread that hangs.
const MESSAGES_MAX: usize = 1024;

/// Called once, on the resource's thread, with the outcome of a command.
pub type Answer = Box<dyn FnOnce(Result<(), Refusal>) + Send>;

/// Called once, on the resource's thread, with how the resource looks.
pub type StatusAnswer = Box<dyn FnOnce(ResourceStatus) + Send>;

/// The same, with what monitoring wants besides.
pub type VitalsAnswer = Box<dyn FnOnce(ResourceStatus, Vitals) + Send>;

/// Called once, on the resource's thread, with what there is of a split brain.
pub type SplitBrainAnswer = Box<dyn FnOnce(SplitBrainReport) + Send>;

/// Called once, on the resource's thread, with its checkpoints.
pub type CheckpointsAnswer = Box<dyn FnOnce(Vec<CheckpointStatus>) + Send>;

/// Called once, on the resource's thread, with the differences of each volume.
pub(crate) type DifferencesAnswer = Box<dyn FnOnce(Vec<Option<Differences>>) + Send>;

/// Called on the resource's thread whenever the size of a volume changes.
pub(crate) type SizeWatcher = Box<dyn Fn() + Send>;

/// Called on the resource's thread with the size of all differences in bytes, whenever that changes.
pub(crate) type DifferenceWatcher = Box<dyn Fn(u64) + Send>;

/// How long a helper waits before it tries again to leave a message.
const MAILBOX_PAUSE: Duration = Duration::from_millis(2);

/// Why a resource cannot be run or reached.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// No ring.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// No listener for clients.
    #[error(transparent)]
    Socket(#[from] SocketError),
    /// No listener for peers.
    #[error(transparent)]
    Listen(SocketError),
    /// The nodes would replicate in clear text.
    #[error("`tls yes` needs certificates: start shimaid with --link-tls-certificates DIR")]
    NoCertificates,
    /// No thread, no mailbox.
    #[error("cannot {action}: {source}")]
    System {
        /// What was attempted.
        action: &'static str,
        /// Why not.
        source: std::io::Error,
    },
    /// The lists of the specification do not fit each other.
    #[error("{what}: got {found}, but the settings have {expected}")]
    Mismatch {
        /// Which list.
        what: &'static str,
        /// Its length.
        found: usize,
        /// What it should be.
        expected: usize,
    },
    /// The thread has ended.
    #[error("the resource is not running")]
    NotRunning,
    /// The thread does not read its messages.
    #[error("the resource is not responding: {0} messages are queued for it")]
    Busy(usize),
}

/// A message to a resource's thread.
pub(super) enum Control {
    /// For the machine.
    Command { id: CommandId, command: Command, answer: Answer },
    /// The digests that go with the `Adjust` command of this id, which follows.
    Digests { id: CommandId, digests: Vec<Digests> },
    /// A better explanation of why the volume has no disk.
    DiskReason { volume: usize, sentence: String },
    /// A question or a client from the port that all resources share.
    SharedPort(FromSharedPort),
    /// A word of the cluster manager.
    Manager(Event),
    /// Open and lock the volume's backing store, then tell the machine.
    Attach { id: CommandId, volume: usize, force: bool, answer: Answer },
    /// A `Command::Resize` that may cut off the volume's contents.
    ForcedResize { id: CommandId, volume: usize, command: Command, answer: Answer },
    /// From the thread that watches a volume's stores.
    StoreFinding { volume: usize, finding: Finding },
    /// Asks what is notable about the attached stores.
    StoreNotes(Box<dyn FnOnce(Vec<StoreNote>) + Send>),
    /// From the helper that opened a store.
    Opened { id: CommandId, volume: usize, opened: Result<Box<Opened>, Refusal> },
    /// Look whether a resync is under way that one of the volumes' is to come after.
    ResyncOrder,
    /// From the thread that wrote where a disk's metadata is.
    Remembered { ticket: Ticket, result: Result<(), DiskError> },
    /// From the thread that ran a handler.
    HandlerEnded { id: HandlerId, exit: Option<u8> },
    /// From the thread that writes snapshots.
    Stored(Stored),
    /// What is there of a split brain?
    SplitBrain { ranges_max: usize, answer: SplitBrainAnswer },
    /// Wait for a verify, or inspect or repair what it found.
    Difference { id: CommandId, volume: usize, request: DifferenceRequest, answer: Answer },
    /// List what a verify found.
    Differences { ranges_max: usize, answer: DifferencesAnswer },
    /// Report changes of its size from now on.
    WatchDifferences(DifferenceWatcher),
    /// Reports changes of the volumes' sizes from now on.
    WatchSizes(SizeWatcher),
    /// Report changes of disks, connection and size from now on.
    Observe(super::Observe),
    /// Show, or do not show any more, the image that a volume's snapshot keeps.
    Undo { volume: usize, show: bool, answer: Answer },
    /// Make a checkpoint, and export its images.
    Checkpoint { command: CommandId, id: CheckpointId, since: Option<CheckpointId>, answer: Answer },
    /// Which are there?
    Checkpoints(CheckpointsAnswer),
    /// Keep the images of this one no longer.
    Release(CheckpointId),
    /// From the thread that keeps an image.
    Image { id: CheckpointId, volume: usize, done: Done },
    /// Addresses and buffer sizes of connections, one for each peer, from the next one on.
    Tune { peers: Vec<PeerAddresses>, answer: Answer },
    /// Who gave this command waits no more.
    GiveUp(CommandId),
    /// How does it look?
    Status(StatusAnswer),
    /// The same for monitoring.
    Vitals(VitalsAnswer),
    /// Let clients go, demote, disconnect, detach; then end. Refused: go on.
    StopGracefully(Answer),
    /// End now, as if killed, but with everything in flight waited for.
    StopNow,
}

/// What both sides share.
#[derive(Clone)]
pub(super) struct Post {
    pub(super) mailbox: Mailbox<Control>,
    /// The thread reads no more.
    pub(super) is_closed: Arc<AtomicBool>,
}

impl Post {
    pub(super) fn post(&self, message: Control) -> Result<(), EngineError> {
        self.mailbox.post(message).map_err(|_| EngineError::Busy(MESSAGES_MAX))?;
        if self.is_closed.load(Ordering::SeqCst) {
            self.close();
            return Err(EngineError::NotRunning);
        }
        Ok(())
    }

    /// The same of a helper's word that the resource waits for: if there is no room now, the helper waits. If the resource is
    /// gone meanwhile nobody asks any more. Not for the resource's own thread, which would wait for itself.
    pub(super) fn deliver(&self, mut message: Control) {
        while !self.is_closed.load(Ordering::SeqCst) {
            match self.mailbox.post(message) {
                Ok(()) if self.is_closed.load(Ordering::SeqCst) => return self.close(),
                Ok(()) => return,
                Err(refused) => message = refused,
            }
            clock::pause(MAILBOX_PAUSE);
        }
    }

    /// Nobody reads any more: what is in the box is dropped unanswered.
    pub(super) fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        self.mailbox.drain(&mut Vec::new());
    }
}

/// A running resource. Dropping it stops the resource at once.
pub struct ResourceHandle {
    name: String,
    post: Post,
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
    /// Starts the resource's thread: Secondary, without disk and connection, its addresses taken. Returns when it runs.
    ///
    /// # Errors
    /// No ring, no thread, an address in use, or a specification that contradicts itself.
    pub fn spawn(spec: ResourceSpec) -> Result<Self, EngineError> {
        Self::spawn_extended(spec, Extensions::default())
    }

    /// As [`Self::spawn`], with what the specification has no fields for.
    pub(crate) fn spawn_extended(spec: ResourceSpec, extensions: Extensions) -> Result<Self, EngineError> {
        let mismatch = |what, found, expected| EngineError::Mismatch { what, found, expected };
        if spec.peers.len() != spec.settings.peers.len() {
            return Err(mismatch("addresses of peers", spec.peers.len(), spec.settings.peers.len()));
        }
        if spec.backing.len() != spec.settings.volumes.len() {
            return Err(mismatch("backing paths", spec.backing.len(), spec.settings.volumes.len()));
        }
        let system = |action| move |source| EngineError::System { action, source };
        let mailbox = Mailbox::new(MESSAGES_MAX).map_err(system("create a message queue"))?;
        let post = Post { mailbox, is_closed: Arc::new(AtomicBool::new(false)) };
        let name = spec.settings.name.clone();
        let (ready, started) = mpsc::channel();
        let theirs = post.clone();
        let thread = std::thread::Builder::new()
            .name(format!("data-{name}"))
            .spawn(move || run(spec, extensions, theirs, &ready))
            .map_err(system("start a thread"))?;
        // An error of `recv` means that the thread died before it said anything.
        let io_backend = started.recv().map_err(|_| EngineError::NotRunning)??;
        Ok(Self { name, post, next_command: AtomicU64::new(1), io_backend, thread: Some(thread) })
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

    /// Gives the machine a command. The id is for [`give_up`](Self::give_up).
    ///
    /// # Errors
    /// The resource cannot be reached; `answer` is dropped.
    pub fn command(&self, command: Command, answer: Answer) -> Result<CommandId, EngineError> {
        let id = self.next_id();
        self.post.post(Control::Command { id, command, answer })?;
        Ok(id)
    }

    /// As [`Self::command`] for `Adjust`, with the digests that its settings cannot name.
    pub(crate) fn adjust(
        &self,
        command: Command,
        digests: Vec<Digests>,
        answer: Answer,
    ) -> Result<CommandId, EngineError> {
        let id = self.next_id();
        self.post.post(Control::Digests { id, digests })?;
        self.post.post(Control::Command { id, command, answer })?;
        Ok(id)
    }

    /// Replaces the reason that the status gives for a volume without a disk.
    pub(crate) fn set_disk_reason(&self, volume: usize, sentence: String) -> Result<(), EngineError> {
        self.post.post(Control::DiskReason { volume, sentence })
    }

    /// How the shared NBD port reaches this resource.
    pub(crate) fn export_source(&self) -> ExportSource {
        ExportSource { resource: self.name.clone(), post: self.post.clone() }
    }

    /// What the cluster manager says: what it grants, whose copies count, who the peers are.
    ///
    /// # Errors
    /// As for `command`.
    pub fn tell(&self, event: Event) -> Result<(), EngineError> {
        self.post.post(Control::Manager(event))
    }

    /// Opens and locks the volume's backing store and attaches it.
    ///
    /// # Errors
    /// As for `command`.
    pub fn attach(&self, volume: usize, answer: Answer) -> Result<CommandId, EngineError> {
        self.attach_with(volume, false, answer)
    }

    /// As [`Self::attach`]; with `force` the disk's owner label is not checked.
    pub(crate) fn attach_with(&self, volume: usize, force: bool, answer: Answer) -> Result<CommandId, EngineError> {
        let id = self.next_id();
        self.post.post(Control::Attach { id, volume, force, answer })?;
        Ok(id)
    }

    /// As [`Self::command`]; a `Command::Resize` may cut off the volume's contents.
    pub(crate) fn forced_command(&self, command: Command, answer: Answer) -> Result<CommandId, EngineError> {
        let Command::Resize { volume, .. } = command else { return self.command(command, answer) };
        let id = self.next_id();
        self.post.post(Control::ForcedResize { id, volume, command, answer })?;
        Ok(id)
    }

    /// Asks what is notable about the attached stores.
    pub(crate) fn store_notes(&self, answer: Box<dyn FnOnce(Vec<StoreNote>) + Send>) -> Result<(), EngineError> {
        self.post.post(Control::StoreNotes(answer))
    }

    /// Between which addresses connections are made, and how, from the next one on; refused if an own address cannot be had.
    ///
    /// # Errors
    /// As for `command`.
    pub fn tune(&self, peers: Vec<PeerAddresses>, answer: Answer) -> Result<(), EngineError> {
        self.post.post(Control::Tune { peers, answer })
    }

    /// Nobody waits for that command's answer any more.
    ///
    /// # Errors
    /// As for `command`.
    pub fn give_up(&self, id: CommandId) -> Result<(), EngineError> {
        self.post.post(Control::GiveUp(id))
    }

    /// Asks how the resource looks.
    ///
    /// # Errors
    /// As for `command`.
    pub fn status(&self, answer: StatusAnswer) -> Result<(), EngineError> {
        self.post.post(Control::Status(answer))
    }

    /// As [`Self::status`], with what monitoring wants besides.
    pub fn vitals(&self, answer: VitalsAnswer) -> Result<(), EngineError> {
        self.post.post(Control::Vitals(answer))
    }

    /// Asks what there is of a split brain, with at most so many ranges of each volume.
    ///
    /// # Errors
    /// As for `command`.
    pub fn split_brain(&self, ranges_max: usize, answer: SplitBrainAnswer) -> Result<(), EngineError> {
        self.post.post(Control::SplitBrain { ranges_max, answer })
    }

    /// Gives the machine a request about a volume's differences. The id is for [`give_up`](Self::give_up).
    pub(crate) fn request_difference(
        &self,
        volume: usize,
        request: DifferenceRequest,
        answer: Answer,
    ) -> Result<CommandId, EngineError> {
        let id = self.next_id();
        self.post.post(Control::Difference { id, volume, request, answer })?;
        Ok(id)
    }

    /// Asks for the differences of each volume, with at most so many ranges.
    pub(crate) fn differences(&self, ranges_max: usize, answer: DifferencesAnswer) -> Result<(), EngineError> {
        self.post.post(Control::Differences { ranges_max, answer })
    }

    /// Calls `notify` whenever the size of a volume changes.
    pub(crate) fn watch_sizes(&self, notify: SizeWatcher) -> Result<(), EngineError> {
        self.post.post(Control::WatchSizes(notify))
    }

    /// Has `notify` called with the current state, and after each change of a disk, the connection or a size.
    pub(crate) fn observe(&self, notify: super::Observe) -> Result<(), EngineError> {
        self.post.post(Control::Observe(notify))
    }

    /// Has `notify` called whenever the size of the differences changes.
    pub(crate) fn watch_differences(&self, notify: DifferenceWatcher) -> Result<(), EngineError> {
        self.post.post(Control::WatchDifferences(notify))
    }

    /// Exports the image that a volume's snapshot keeps, read-only, or ends that.
    ///
    /// # Errors
    /// As for `command`.
    pub fn undo(&self, volume: usize, show: bool, answer: Answer) -> Result<(), EngineError> {
        self.post.post(Control::Undo { volume, show, answer })
    }

    /// Makes a checkpoint of all volumes, and exports them as they are now; with `since`, only what has changed from then on.
    ///
    /// # Errors
    /// As for `command`.
    pub fn make_checkpoint(
        &self,
        id: CheckpointId,
        since: Option<CheckpointId>,
        answer: Answer,
    ) -> Result<(), EngineError> {
        self.post.post(Control::Checkpoint { command: self.next_id(), id, since, answer })
    }

    /// Asks which checkpoints there are.
    ///
    /// # Errors
    /// As for `command`.
    pub fn checkpoints(&self, answer: CheckpointsAnswer) -> Result<(), EngineError> {
        self.post.post(Control::Checkpoints(answer))
    }

    /// Ends the exports of a checkpoint, if it has any.
    ///
    /// # Errors
    /// As for `command`.
    pub fn release_images(&self, id: CheckpointId) -> Result<(), EngineError> {
        self.post.post(Control::Release(id))
    }

    /// Closes the clients' connections, demotes, disconnects and detaches; when that is done the thread ends and
    /// `answer` is called. If the machine refuses, the resource goes on running. Requests that are frozen keep their
    /// clients and so the thread: whoever cannot wait asks for `stop_now` later.
    ///
    /// # Errors
    /// Too many messages wait. That the thread has ended is no error: it may have done so because of this message, before
    /// we looked. If it ended earlier the answer is dropped.
    pub fn stop_gracefully(&self, answer: Answer) -> Result<(), EngineError> {
        match self.post.post(Control::StopGracefully(answer)) {
            Err(EngineError::NotRunning) => Ok(()),
            result => result,
        }
    }

    /// Ends the thread as it stands. What was acknowledged is on the disks; the metadata says that there was a crash.
    ///
    /// # Errors
    /// Too many messages wait. That the thread has ended already is no error.
    pub fn stop_now(&self) -> Result<(), EngineError> {
        match self.post.post(Control::StopNow) {
            Err(EngineError::NotRunning) => Ok(()),
            result => result,
        }
    }

    /// Waits until the thread has ended, which somebody must have asked for. False if it panicked.
    pub fn join(mut self) -> bool {
        self.thread.take().is_none_or(|thread| thread.join().is_ok())
    }

    /// Whether the thread has ended.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    fn next_id(&self) -> CommandId {
        CommandId(self.next_command.fetch_add(1, Ordering::Relaxed))
    }
}

impl Drop for ResourceHandle {
    fn drop(&mut self) {
        if let Some(thread) = self.thread.take() {
            let _ = self.post.post(Control::StopNow);
            let _ = thread.join();
        }
    }
}

/// The life of the thread. `Post::close` also runs when it panics, so that nobody waits for ever.
fn run(spec: ResourceSpec, extensions: Extensions, post: Post, ready: &mpsc::Sender<Result<Backend, EngineError>>) {
    struct CloseAtEnd(Post);
    impl Drop for CloseAtEnd {
        fn drop(&mut self) {
            self.0.close();
            if std::thread::panicking() {
                tracing::error!("the resource's thread panicked; to its clients and its peer this looks like a crash");
            }
        }
    }
    let close_at_end = CloseAtEnd(post.clone());
    let span = tracing::info_span!("resource", name = %spec.settings.name);
    let _entered = span.enter();
    // Before the ring is made: its workers, and all other threads that this one starts, inherit the flag.
    if let Err(error) = set_io_flusher(true) {
        tracing::debug!(%error, "cannot set PR_SET_IO_FLUSHER");
    }
    let mut resource = match ResourceLoop::new(spec, extensions, post) {
        Ok(resource) => resource,
        Err(error) => return drop(ready.send(Err(error))),
    };
    let _ = ready.send(Ok(resource.io_backend()));
    if let Err(error) = resource.run() {
        tracing::error!(%error, "the resource's thread is exiting");
    }
    drop(resource);
    drop(close_at_end);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_helpers_word_waits_for_room_and_ends_with_the_resource() {
        let post = Post { mailbox: Mailbox::new(1).expect("a mailbox"), is_closed: Arc::new(AtomicBool::new(false)) };
        let deliver = |post: &Post| {
            let post = post.clone();
            std::thread::spawn(move || post.deliver(Control::HandlerEnded { id: HandlerId::default(), exit: None }))
        };
        post.post(Control::ResyncOrder).expect("there is room");
        let helper = deliver(&post);
        let mut found = Vec::new();
        while found.len() < 2 {
            post.mailbox.drain(&mut found);
            clock::pause(MAILBOX_PAUSE);
        }
        assert!(matches!(found[..], [Control::ResyncOrder, Control::HandlerEnded { .. }]));
        helper.join().expect("it has left its word");
        post.post(Control::ResyncOrder).expect("there is room");
        let helper = deliver(&post);
        post.close();
        helper.join().expect("nobody reads any more");
    }
}
