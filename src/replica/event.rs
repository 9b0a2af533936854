//! All that can happen to a resource.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::handler::Handler;
use super::introduction::Expectation;
use super::permission::Grant;
use super::settings::{PeerSettings, VolumeSettings};
use super::snapshot::FoundSnapshot;
use crate::model::generation_id::GenerationId;
use crate::model::ids::{CheckpointId, CommandId, HandlerId, RequestId, SocketId, Ticket};
use crate::model::units::{Sector, SectorRange};

/// One thing that happened. The engine (or the simulator) delivers events in the order in which it learned of them.
#[derive(Clone, Debug)]
pub enum Event {
    /// An application asks for something.
    Request(Request),
    /// An operator asks for something; answered once by `Action::Answer`.
    Command {
        /// Returned in the answer.
        id: CommandId,
        /// What is asked.
        command: Command,
    },
    /// The one who gave the command no longer waits for its answer.
    CommandGivenUp(CommandId),
    /// A disk operation ended.
    Disk {
        /// From the action.
        ticket: Ticket,
        /// What a read returned (empty for everything else), or what went wrong.
        result: Result<Bytes, DiskError>,
    },
    /// An operation on the store of a snapshot ended.
    Stored {
        /// From the action.
        ticket: Ticket,
        /// What a read returned (empty for everything else), or what went wrong. What was to be durable is.
        result: Result<Bytes, String>,
    },
    /// A whole snapshot was there when the process began; told before the volume's disk is attached.
    SnapshotFound {
        /// Index of the volume.
        volume: usize,
        /// Which.
        found: FoundSnapshot,
    },
    /// Snapshots have left files, whole or not: the next one gets a higher number.
    SnapshotNumbersTaken {
        /// Index of the volume.
        volume: usize,
        /// The highest of them.
        last: u64,
    },
    /// Before an attach: what was kept when the disk was last closed. It must be gone from where it was kept, durably.
    CheckpointsFound {
        /// Index of the volume.
        volume: usize,
        /// Of `Resource::kept_checkpoints`.
        kept: Option<Bytes>,
    },
    /// A snapshot has been kept as long as it was to be.
    SnapshotExpired {
        /// Index of the volume.
        volume: usize,
        /// The snapshot's number.
        number: u64,
    },
    /// When our data went on alone, as far as that was noted: when the process began, and after `Action::NoteGeneration`.
    GenerationsNoted {
        /// Index of the volume.
        volume: usize,
        /// Generations, and when each began, seconds since 1970; the youngest last.
        began: Vec<(GenerationId, u64)>,
    },
    /// Somebody reads the image that a snapshot keeps; answered by `Action::Reply`.
    UndoRead {
        /// Returned in the reply.
        id: RequestId,
        /// Index of the volume.
        volume: usize,
        /// Which sectors.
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
        /// Why, for people.
        reason: String,
    },
    /// Somebody connected to our address from the peer's.
    Accepted {
        /// Index of the peer.
        peer: usize,
        /// The new socket.
        socket: SocketId,
    },
    /// Bytes arrived, in order.
    Received {
        /// On which socket.
        socket: SocketId,
        /// The bytes.
        bytes: Bytes,
    },
    /// The transport has taken this many bytes of the socket's `Action::Send`s since it was opened.
    Sent {
        /// On which socket.
        socket: SocketId,
        /// Cumulative.
        total: u64,
    },
    /// The socket ended, for whatever reason; not sent for sockets that the machine closed.
    Closed {
        /// Which socket.
        socket: SocketId,
        /// Why, for people.
        reason: String,
    },
    /// An application opened or closed the volume's export; `openers` is how many have it open now.
    Openers {
        /// Index of the volume.
        volume: usize,
        /// How many have it open.
        openers: u32,
    },
    /// Whether a resync that a volume's is to come after (`resync-after`) is under way.
    ResyncOrder {
        /// Index of the volume.
        volume: usize,
        /// Hold the volume's resync.
        held: bool,
    },
    /// How large a volume's devices are, as `Action::Measure` wanted to know.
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
        /// From the action.
        id: HandlerId,
        /// Its exit code; `None`: it could not be started, or was killed.
        exit: Option<u8>,
    },
    /// What the cluster manager grants from now on; nothing is answered without.
    Permitted(Option<Grant>),
    /// The manager's record goes on, and this is the generation of each volume in it: it must be durable on every copy that counts.
    Advance(Vec<GenerationId>),
    /// Whether the copy here counts, as the manager's record says.
    Standing(bool),
    /// Who the peers are, in the order of the settings, and who we are. Under a manager no connection begins before.
    Acquainted(Vec<Expectation>),
    /// `next_deadline` has passed.
    Timer,
}

/// What an application asks of a volume. Ranges are whole sectors inside the device; `engine` has checked that.
#[derive(Clone, Debug)]
pub struct Request {
    /// Returned in the reply.
    pub id: RequestId,
    /// Index of the volume.
    pub volume: usize,
    /// What is asked.
    pub kind: RequestKind,
}

/// The kinds of requests.
#[derive(Clone, Debug)]
pub enum RequestKind {
    /// Give me these sectors.
    Read(SectorRange),
    /// Write these bytes.
    Write {
        /// Where.
        start: Sector,
        /// What; a multiple of 512 bytes.
        payload: Bytes,
        /// Stable before the reply.
        fua: bool,
    },
    /// All writes answered before are stable before the reply.
    Flush,
    /// The contents are no longer needed; reads as zeroes on both replicas afterwards.
    Trim {
        /// Where.
        range: SectorRange,
        /// Stable before the reply.
        fua: bool,
    },
    /// Reads as zeroes afterwards.
    WriteZeroes {
        /// Where.
        range: SectorRange,
        /// Space may be given back.
        may_unmap: bool,
        /// Stable before the reply.
        fua: bool,
    },
}

impl RequestKind {
    /// What it reads or changes.
    #[must_use]
    pub fn range(&self) -> Option<SectorRange> {
        match self {
            Self::Read(range) | Self::Trim { range, .. } | Self::WriteZeroes { range, .. } => Some(*range),
            Self::Write { start, payload, .. } => Some(SectorRange::from_bytes(*start, payload.len() as u64)),
            Self::Flush => None,
        }
    }
}

/// What went wrong on a disk.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{operation} of {bytes} bytes at byte {offset} failed: {reason}")]
pub struct DiskError {
    /// `read`, `write`, `flush`, `discard`.
    pub operation: &'static str,
    /// Where.
    pub offset: u64,
    /// How much.
    pub bytes: u64,
    /// The system's words.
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
    /// Where internal metadata was when it was last written, if that is known: a device may have grown since.
    pub remembered: Option<RememberedSizes>,
}

/// The sizes of a device at whose end its internal metadata may be. Kept outside the device: once it has grown, its metadata
/// is somewhere in the midst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RememberedSizes {
    /// Bytes; looked at first.
    pub newest: u64,
    /// Bytes before it grew: the metadata is there until it has been moved. `None`: it is where `newest` says.
    pub older: Option<u64>,
}

impl RememberedSizes {
    /// The metadata is at the end of so many bytes.
    #[must_use]
    pub const fn only(bytes: u64) -> Self {
        Self { newest: bytes, older: None }
    }
}

/// What an operator asks for.
#[derive(Clone, Debug)]
pub enum Command {
    /// Take this backing device: the engine has opened and locked it.
    Attach {
        /// Index of the volume.
        volume: usize,
        /// What was found.
        facts: DeviceFacts,
    },
    /// Give the backing device back.
    Detach {
        /// Index of the volume.
        volume: usize,
        /// Without asking the peer and without waiting for the disk.
        force: bool,
    },
    /// Begin to look for the peer.
    Connect {
        /// Our changes may be thrown away after a split brain.
        discard_my_data: bool,
        /// What is thrown away need not be kept.
        without_undo: bool,
    },
    /// Solve a split brain: one side keeps its data, the other gives its own up. Answered when the peer has agreed, or either
    /// side is StandAlone again.
    Resolve {
        /// Ours is the data that is kept.
        keeps_ours: bool,
        /// What is thrown away here need not be kept.
        without_undo: bool,
    },
    /// End the connection and stay alone.
    Disconnect {
        /// Without the peer's agreement.
        force: bool,
    },
    /// Become Primary.
    Primary {
        /// Declare the local data good.
        force: bool,
    },
    /// Become Secondary.
    Secondary,
    /// Throw the local data away and take the peer's.
    Invalidate {
        /// Index of the volume.
        volume: usize,
    },
    /// Throw the peer's data away and give it ours.
    InvalidateRemote {
        /// Index of the volume.
        volume: usize,
    },
    /// Compare the disks with the peer's, block by block; answered when it has begun. One that runs here already gets
    /// another end, if no start is given.
    Verify {
        /// Index of the volume.
        volume: usize,
        /// The first sector, rounded down to a block; where the last one stopped if not given.
        start: Option<u64>,
        /// The sector behind the last, rounded up to a block; the end of the volume if not given.
        stop: Option<u64>,
    },
    /// Take the size of the backing devices into use, here and on the peer; answered when both have done so.
    Resize {
        /// Index of the volume.
        volume: usize,
        /// The size that is wanted, sectors; `None`: as large as both disks allow.
        sectors: Option<u64>,
        /// Grow without the peer, who will find room when it is back.
        assume_peer_has_space: bool,
        /// What is added is the same on both disks: it is not resynced.
        assume_clean: bool,
    },
    /// Mark the local data as older than the peer's.
    Outdate {
        /// Index of the volume.
        volume: usize,
    },
    /// Hold the resync.
    PauseSync {
        /// Index of the volume.
        volume: usize,
    },
    /// Let the resync go on.
    ResumeSync {
        /// Index of the volume.
        volume: usize,
    },
    /// Freeze application I/O.
    SuspendIo,
    /// Thaw application I/O.
    ResumeIo,
    /// Begin a new data generation.
    NewCurrentUuid {
        /// Index of the volume.
        volume: usize,
        /// Declare the two disks identical.
        clear_bitmap: bool,
    },
    /// Throw away what is kept of a lost split brain.
    ForgetSnapshot {
        /// Index of the volume.
        volume: usize,
    },
    /// Mark from now on what changes on each volume. Its image has what was asked of the disks before the answer, and nothing else.
    Checkpoint(CheckpointId),
    /// Do so no more, on either node.
    ForgetCheckpoint(CheckpointId),
    /// Answer when connected.
    WaitConnect,
    /// Answer when connected and both disks are UpToDate.
    WaitSync {
        /// Index of the volume.
        volume: usize,
    },
    /// End the connection to whoever served before; answered when all that came over it is on the disk.
    Part {
        /// Whether a connected peer that is Secondary is kept: it has sent its last write before it said so.
        keeps_secondary: bool,
    },
    /// Refused unless a copy has everything. Asked after the grant that counts it, that is so until its loss is told.
    Vouch {
        /// The one here; otherwise every peer's.
        is_own: bool,
    },
    /// Become Secondary whoever has the volumes open: what is under way ends well, what is asked meanwhile fails. For a planned move.
    StepDown,
    /// The manager's grant is over: become Secondary whoever has the volumes open; what was not answered fails.
    Abdicate,
    /// Demote, disconnect, detach everything.
    Down,
    /// Use these settings from now on (what can change while running).
    Adjust {
        /// Net options of the peer.
        peers: Vec<PeerSettings>,
        /// Disk options of the volumes.
        volumes: Vec<VolumeSettings>,
        /// What to run where, all of it.
        handlers: BTreeMap<Handler, String>,
        /// `on-no-data-accessible suspend-io`.
        suspend_without_data: bool,
    },
}
