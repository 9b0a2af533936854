//! The inputs of the replication state machine.

use std::collections::BTreeMap;

use bytes::Bytes;
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::{CheckpointId, CommandId, HandlerId, RequestId, SocketId, Ticket};
use shimai_model::units::{Sector, SectorRange};

use super::admin::handler::Handler;
use super::lease::cluster_handshake::Expectation;
use super::lease::reply_gate::Grant;
use super::settings::{PeerSettings, VolumeSettings};
use super::undo::snapshot::FoundSnapshot;

/// One input to the state machine. The engine or the simulator delivers events in the order in which it observed them.
#[derive(Clone, Debug)]
pub enum Event {
    /// An I/O request from an application.
    Request(Request),
    /// These reads, which follow, may succeed only once every other in-sync copy has shown that it still accepts this node as
    /// Primary. That protects them from a lease that seems valid because the clock has stopped.
    ConfirmReads(Vec<RequestId>),
    /// An admin command. It gets exactly one `Action::Answer`.
    Command {
        /// Returned in the answer.
        id: CommandId,
        /// The command to run.
        command: Command,
    },
    /// The caller of a command no longer waits for its reply.
    CommandGivenUp(CommandId),
    /// A disk operation ended.
    Disk {
        /// The ticket of the disk action that has completed.
        ticket: Ticket,
        /// The data of a read (empty for other operations), or the error.
        result: Result<Bytes, DiskError>,
    },
    /// An operation on an undo snapshot's store completed.
    Stored {
        /// The ticket of the snapshot store action that has completed.
        ticket: Ticket,
        /// The data of a read (empty for other operations), or the error. On success, any requested durability holds.
        result: Result<Bytes, String>,
    },
    /// A complete undo snapshot existed when the process started. Delivered before the volume's disk is attached.
    SnapshotFound {
        /// Index of the volume.
        volume: usize,
        /// The snapshot that was found.
        found: FoundSnapshot,
    },
    /// Snapshot files exist, complete or not, so the next snapshot must get a higher number.
    SnapshotNumbersTaken {
        /// Index of the volume.
        volume: usize,
        /// The highest snapshot number in use.
        last: u64,
    },
    /// The checkpoints saved when the disk was last closed, delivered before an attach. The saved copy must already be
    /// durably deleted.
    CheckpointsFound {
        /// Index of the volume.
        volume: usize,
        /// The bytes from `Resource::kept_checkpoints`, if any were saved.
        kept: Option<Bytes>,
    },
    /// An undo snapshot's retention time has expired.
    SnapshotExpired {
        /// Index of the volume.
        volume: usize,
        /// The snapshot's number.
        number: u64,
    },
    /// The recorded start times of generations begun without the peer. Delivered at process start and after
    /// `Action::NoteGeneration`.
    GenerationsNoted {
        /// Index of the volume.
        volume: usize,
        /// Each generation with its start time in seconds since 1970, newest last.
        began: Vec<(GenerationId, u64)>,
    },
    /// A client reads from the image that an undo snapshot preserves. It gets an `Action::Reply`.
    UndoRead {
        /// Returned in the reply.
        id: RequestId,
        /// Index of the volume.
        volume: usize,
        /// The sectors to read.
        range: SectorRange,
    },
    /// `Action::Dial` succeeded.
    Dialled {
        /// Index of the peer.
        peer: usize,
        /// The new socket.
        socket: SocketId,
    },
    /// `Action::Dial` failed.
    DialFailed {
        /// Index of the peer.
        peer: usize,
        /// The reason, for display.
        reason: String,
    },
    /// A connection from the peer's address was accepted.
    Accepted {
        /// Index of the peer.
        peer: usize,
        /// The new socket.
        socket: SocketId,
    },
    /// Bytes arrived, in order.
    Received {
        /// The socket that received the bytes.
        socket: SocketId,
        /// The bytes received on the socket.
        bytes: Bytes,
    },
    /// The transport has accepted more of the bytes queued with `Action::Send`.
    Sent {
        /// The sending socket.
        socket: SocketId,
        /// The total bytes accepted since the socket was opened.
        total: u64,
    },
    /// A socket was closed, for any reason. Not delivered for sockets that the state machine closed.
    Closed {
        /// The closed socket.
        socket: SocketId,
        /// The reason, for display.
        reason: String,
    },
    /// An application opened or closed the volume's export; `openers` is how many have it open now.
    Openers {
        /// Index of the volume.
        volume: usize,
        /// The number of clients that have the export open.
        openers: u32,
    },
    /// A resync that must finish before this volume's (`resync-after`) has started or ended.
    ResyncOrder {
        /// Index of the volume.
        volume: usize,
        /// True if this volume's resync must pause.
        held: bool,
    },
    /// The sizes of a volume's devices: the result of `Action::Measure`.
    Measured {
        /// Index of the volume.
        volume: usize,
        /// Size of the device that holds the data.
        data_bytes: u64,
        /// Size of the device that holds the metadata (the same for internal metadata).
        metadata_bytes: u64,
    },
    /// A handler has ended.
    HandlerEnded {
        /// The id from the action that started the handler.
        id: HandlerId,
        /// The handler's exit code, or `None` if it could not be started or was killed.
        exit: Option<u8>,
    },
    /// The cluster manager's current grant and lease. Without one, no request is acknowledged.
    Permitted(Option<Grant>),
    /// The cluster log has a new generation for each volume, which must become durable on every replica in the in-sync
    /// set.
    Advance(Vec<GenerationId>),
    /// Whether the cluster log lists the local replica in the in-sync set.
    InSync(bool),
    /// The cluster handshake data: this node's identity and the expected identity of each peer, in settings order.
    /// Under a cluster manager, no connection starts before this event.
    Expectations(Vec<Expectation>),
    /// `next_deadline` has passed.
    Timer,
}

/// An application's I/O request to a volume. `engine` has checked that ranges are whole sectors inside the device.
#[derive(Clone, Debug)]
pub struct Request {
    /// Returned in the reply.
    pub id: RequestId,
    /// Index of the volume.
    pub volume: usize,
    /// The operation and its arguments.
    pub kind: RequestKind,
}

/// The kinds of requests.
#[derive(Clone, Debug)]
pub enum RequestKind {
    /// Read these sectors.
    Read(SectorRange),
    /// Write these bytes.
    Write {
        /// The first sector to write.
        start: Sector,
        /// The data, a multiple of 512 bytes.
        payload: Bytes,
        /// Makes the write durable before the reply.
        fua: bool,
    },
    /// Make all previously acknowledged writes durable before the reply.
    Flush,
    /// Discard a range. It reads as zeroes on both replicas afterwards.
    Trim {
        /// The sectors to discard.
        range: SectorRange,
        /// Makes the discard durable before the reply.
        fua: bool,
    },
    /// Make a range read as zeroes.
    WriteZeroes {
        /// The sectors to zero.
        range: SectorRange,
        /// True if the range may be deallocated.
        may_unmap: bool,
        /// Makes the zeroes durable before the reply.
        fua: bool,
    },
}

impl RequestKind {
    /// The sectors that the request reads or changes. `None` for a flush.
    #[must_use]
    pub fn range(&self) -> Option<SectorRange> {
        match self {
            Self::Read(range) | Self::Trim { range, .. } | Self::WriteZeroes { range, .. } => Some(*range),
            Self::Write { start, payload, .. } => Some(SectorRange::from_bytes(*start, payload.len() as u64)),
            Self::Flush => None,
        }
    }
}

/// A failed disk operation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{operation} of {bytes} bytes at byte {offset} failed: {reason}")]
pub struct DiskError {
    /// The kind of operation: `read`, `write`, `flush` or `discard`.
    pub operation: &'static str,
    /// The operation's byte offset.
    pub offset: u64,
    /// The operation's length in bytes.
    pub bytes: u64,
    /// The operating system's error message.
    pub reason: String,
}

/// What the engine knows of an opened backing device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeviceFacts {
    /// Size of the device that holds the data.
    pub data_bytes: u64,
    /// Size of the device that holds the metadata (the same for internal metadata).
    pub metadata_bytes: u64,
    /// Largest request the device takes, bytes.
    pub max_io_bytes: u32,
    /// Whether discard is offered and leaves zeroes.
    pub discard_zeroes: bool,
    /// The recorded location of internal metadata, if known. The device may have grown since it was written.
    pub remembered: Option<RememberedSizes>,
}

/// The device sizes at whose end internal metadata may be. They are stored outside the device, because after it grows
/// the metadata is no longer at its end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RememberedSizes {
    /// The most recent device size in bytes, which is tried first.
    pub newest: u64,
    /// The size in bytes before the device grew, which locates the metadata until it has moved. `None` if `newest`
    /// locates it.
    pub older: Option<u64>,
}

impl RememberedSizes {
    /// A single size: the metadata is at the end of the first `bytes` bytes.
    #[must_use]
    pub const fn only(bytes: u64) -> Self {
        Self { newest: bytes, older: None }
    }
}

/// A command from an operator or the cluster manager.
#[derive(Clone, Debug)]
pub enum Command {
    /// Attach a backing device that the engine has opened and locked.
    Attach {
        /// Index of the volume.
        volume: usize,
        /// The device's sizes and capabilities.
        facts: DeviceFacts,
    },
    /// Detach the backing device.
    Detach {
        /// Index of the volume.
        volume: usize,
        /// Detach without asking the peer or waiting for I/O in flight.
        force: bool,
    },
    /// Start connecting to the peer.
    Connect {
        /// Discard the local changes if a split brain is found.
        discard_my_data: bool,
        /// Do not save discarded data in an undo snapshot.
        without_undo: bool,
    },
    /// Resolve a split brain: one node keeps its data and the other discards its own. Replies when the peer has agreed,
    /// or when either node is StandAlone again.
    Resolve {
        /// True to keep the local data, false to keep the peer's.
        keeps_ours: bool,
        /// Do not save locally discarded data in an undo snapshot.
        without_undo: bool,
    },
    /// Disconnect and stay StandAlone.
    Disconnect {
        /// Disconnect without the peer's agreement.
        force: bool,
    },
    /// Become Primary.
    Primary {
        /// Declare the local data UpToDate.
        force: bool,
    },
    /// Become Secondary.
    Secondary,
    /// Discard the local data and resync all of it from the peer.
    Invalidate {
        /// Index of the volume.
        volume: usize,
    },
    /// Discard the peer's data and resync all of it from this node.
    InvalidateRemote {
        /// Index of the volume.
        volume: usize,
    },
    /// Start an online verify, and reply once it has begun. If one is already running here and `start` is `None`, only
    /// its end changes.
    Verify {
        /// Index of the volume.
        volume: usize,
        /// The first sector, rounded down to a block. The default is where the last verify stopped.
        start: Option<u64>,
        /// The exclusive end sector, rounded up to a block. The default is the end of the volume.
        stop: Option<u64>,
    },
    /// Resize the volume to fit its backing devices, locally and on the peer. Replies when both have done so.
    Resize {
        /// Index of the volume.
        volume: usize,
        /// The requested size in sectors, or `None` for as large as both disks allow.
        sectors: Option<u64>,
        /// Grow while the peer is away, assuming that it will have enough space when it returns.
        assume_peer_has_space: bool,
        /// Assume that the added space is identical on both disks, and do not resync it.
        assume_clean: bool,
        /// Allow a size that cuts off the volume's contents.
        force: bool,
    },
    /// Mark the local data as older than the peer's.
    Outdate {
        /// Index of the volume.
        volume: usize,
    },
    /// Pause the resync.
    PauseSync {
        /// Index of the volume.
        volume: usize,
    },
    /// Resume a paused resync.
    ResumeSync {
        /// Index of the volume.
        volume: usize,
    },
    /// Suspend application I/O.
    SuspendIo,
    /// Resume application I/O.
    ResumeIo,
    /// Begin a new data generation.
    NewCurrentUuid {
        /// Index of the volume.
        volume: usize,
        /// Declare the two disks identical.
        clear_bitmap: bool,
    },
    /// Delete the volume's undo snapshot.
    ForgetSnapshot {
        /// Index of the volume.
        volume: usize,
    },
    /// Create a checkpoint, which tracks changes to each volume from now on. Its image contains exactly the disk
    /// operations issued before the reply.
    Checkpoint(CheckpointId),
    /// Delete a checkpoint on both nodes.
    ForgetCheckpoint(CheckpointId),
    /// Record on the disks of a pair that a restore begins to overwrite them, or that it has ended. Only a Primary can.
    MarkRestore {
        /// Whether the data may be partly old and partly restored from now on.
        is_unfinished: bool,
    },
    /// Reply once all volumes are connected.
    WaitConnect,
    /// Reply once the volume is connected and both disks are UpToDate.
    WaitSync {
        /// Index of the volume.
        volume: usize,
    },
    /// End the connection to the previous grant holder. Replies when all writes received on it are on disk.
    ClosePreviousHolder {
        /// Keep a connected peer that is Secondary: it sent its last write before it reported that role.
        keeps_secondary: bool,
    },
    /// Check that a replica has every acknowledged write, and refuse if not. When sent after the grant that puts the
    /// replica in the in-sync set, the result holds until its loss is reported.
    ConfirmInSync {
        /// True to check the local replica, false to check every peer's.
        is_own: bool,
    },
    /// Become Secondary even if clients have the volumes open, for a planned move. Requests in flight complete
    /// normally, and new ones fail.
    StepDown,
    /// Become Secondary because the grant has ended, even if clients have the volumes open. Requests without a reply
    /// fail.
    RevokeTenure,
    /// Demote, disconnect, detach everything.
    Down,
    /// Apply the settings that can change at run time.
    Adjust {
        /// Net options of the peer.
        peers: Vec<PeerSettings>,
        /// Disk options of the volumes.
        volumes: Vec<VolumeSettings>,
        /// The complete set of handlers, each with its command.
        handlers: BTreeMap<Handler, String>,
        /// Whether I/O is suspended while no up-to-date data is reachable (`on-no-data-accessible suspend-io`).
        suspend_without_data: bool,
    },
}
