//! The actions that the replication state machine returns to the I/O layer, which starts them in the order given.

use bytes::Bytes;
use shimai_model::generation_id::GenerationId;
use shimai_model::ids::{CommandId, HandlerId, RequestId, SocketId, Ticket};

use super::admin::handler::Handler;
use super::admin::refusal::Refusal;
use super::event::RememberedSizes;
use super::lease::in_sync_set::LostCopy;
use super::undo::snapshot::StoreOperation;

/// One action for the I/O layer to perform.
#[derive(Clone, Debug)]
pub enum Action {
    /// Runs an operation on a volume's disk. Completes with `Event::Disk`.
    Disk {
        /// Index of the volume.
        volume: usize,
        /// Returned in the event.
        ticket: Ticket,
        /// The operation to run.
        operation: DiskOperation,
    },
    /// Runs an operation on the store of a volume's undo snapshot. Completes with `Event::Stored`. Operations on one
    /// store take effect in the order they were started.
    Store {
        /// Index of the volume.
        volume: usize,
        /// Returned in the event.
        ticket: Ticket,
        /// The snapshot's number.
        snapshot: u64,
        /// The operation to run.
        operation: StoreOperation,
    },
    /// Records, for display to operators, when the local data started a new generation without the peer. Completes with
    /// `GenerationsNoted`.
    NoteGeneration {
        /// Index of the volume.
        volume: usize,
        /// The new generation's UUID.
        generation: GenerationId,
        /// The start time in seconds since 1970, if the generation began under another UUID. `None` means now.
        began: Option<u64>,
    },
    /// Closes the volume's disk and drops its lock. No operation is in flight on it.
    ReleaseDisk {
        /// Index of the volume.
        volume: usize,
    },
    /// Durably records the location of the disk's metadata outside the disk, for the `DeviceFacts` of the next attach.
    /// Completes with `Event::Disk`.
    Remember {
        /// Index of the volume.
        volume: usize,
        /// Returned in the event.
        ticket: Ticket,
        /// The device sizes that replace the recorded ones.
        sizes: RememberedSizes,
    },
    /// Measures the current size of a volume's devices. Completes with `Measured`.
    Measure {
        /// Index of the volume.
        volume: usize,
    },
    /// Connects from the local address to the peer's. Completes with `Dialled` or `DialFailed`.
    Dial {
        /// Index of the peer.
        peer: usize,
    },
    /// Queue bytes on a socket.
    Send {
        /// The socket to send on.
        socket: SocketId,
        /// The packet's header and fixed-size part.
        head: Bytes,
        /// The payload that follows `head`, shared rather than copied.
        payload: Option<Bytes>,
    },
    /// Pauses or resumes reading from a socket.
    Throttle {
        /// The socket to pause or resume.
        socket: SocketId,
        /// True to pause, false to resume.
        stop: bool,
    },
    /// Close a socket.
    Close {
        /// The socket to close.
        socket: SocketId,
        /// When to close the socket.
        how: Closing,
    },
    /// Replies to an application's I/O request.
    Reply {
        /// The ID of the request.
        id: RequestId,
        /// The data of a read, in order (empty for other requests), or the error.
        result: Result<Vec<Bytes>, RequestError>,
    },
    /// Replies to an admin command.
    Answer {
        /// The ID of the command.
        id: CommandId,
        /// Success, or the reason for the refusal.
        result: Result<(), Refusal>,
    },
    /// Runs a configured handler. Completes with `HandlerEnded`. The I/O layer must not block on it: the state machine
    /// decides which work waits.
    RunHandler {
        /// Returned in the event.
        id: HandlerId,
        /// The handler to run.
        handler: Handler,
        /// Index of the affected volume, or `None` for the whole resource.
        volume: Option<usize>,
        /// Index of the affected peer, if any.
        peer: Option<usize>,
    },
    /// Notifies event subscribers that a handler would have run here, but none is configured.
    MissHandler {
        /// The handler that is not configured.
        handler: Handler,
        /// The index of the volume that the handler is for, as in `RunHandler`.
        volume: Option<usize>,
        /// The index of the peer that the handler is for, as in `RunHandler`.
        peer: Option<usize>,
    },
    /// Notifies the cluster manager that a replica misses all writes from now on. Replies wait until the replica has
    /// left the in-sync set.
    TellLoss(LostCopy),
    /// Notifies the cluster manager that a peer reported by `TellLoss` is back and receives every write it missed.
    /// Replies no longer wait.
    TellReturn {
        /// Index of the peer.
        peer: usize,
    },
    /// Notifies the cluster manager that a peer refuses data under this node's grant, because a newer grant exists.
    TellOvertaken {
        /// The lowest grant epoch whose data the peer accepts.
        floor: u64,
    },
    /// Logs a state change or an incident, once.
    Log {
        /// The severity.
        level: LogLevel,
        /// The message, one sentence.
        sentence: String,
    },
}

/// The severity of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogLevel {
    /// Messages for developers.
    Debug,
    /// Messages about state changes.
    Info,
    /// Something an operator should look at.
    Warn,
    /// Data or service is at risk.
    Error,
}

/// Selects a volume's data or metadata device. With internal metadata both are the same file, and offsets are absolute
/// in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Area {
    /// The device with the data.
    Data,
    /// The device with the metadata.
    Metadata,
}

/// One operation on a disk. Concurrent operations may take effect in any order, so the state machine never has two
/// overlapping ones in flight.
#[derive(Clone, Debug)]
pub enum DiskOperation {
    /// Read `bytes` bytes from byte `offset`.
    Read {
        /// The device to read.
        area: Area,
        /// The byte offset at which the read starts.
        offset: u64,
        /// Length in bytes.
        bytes: u64,
    },
    /// Write `payload` at byte `offset`.
    Write {
        /// The device to write.
        area: Area,
        /// The byte offset at which the write starts.
        offset: u64,
        /// The data to write.
        payload: Bytes,
        /// Makes all completed writes on both devices of the volume durable before this write begins.
        preflush: bool,
        /// Makes this write durable before it completes.
        fua: bool,
    },
    /// Make the range read as zeroes.
    Zero {
        /// The device to zero a range of.
        area: Area,
        /// The byte offset of the range to zero.
        offset: u64,
        /// Length in bytes.
        bytes: u64,
        /// Deallocates the range where possible.
        unmap: bool,
        /// Makes the zeroes durable before the operation completes.
        fua: bool,
    },
    /// Make all completed writes durable.
    ///
    /// If a flush fails, any of those writes may be lost. This includes the flushes for `preflush` and `fua`. All
    /// operations except reads that were issued on the volume before the state machine received the failure then fail
    /// too.
    Flush {
        /// The device to flush.
        area: Area,
    },
}

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// This node is not Primary.
    #[error("this node is Secondary")]
    NotPrimary,
    /// No UpToDate replica is reachable.
    #[error("no UpToDate data can be reached")]
    NoData,
    /// Every copy that was tried failed.
    #[error("the disk failed")]
    Disk,
    /// The volume has become smaller since the request was made.
    #[error("the request is beyond the end of the volume")]
    BeyondEnd,
    /// The resource is going down.
    #[error("the resource is shutting down")]
    GoingDown,
}

/// When to close a socket. The state machine wants no further events from it in any case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Closing {
    /// Immediately, discarding queued data.
    AtOnce,
    /// After the queued data has been sent.
    Drained,
    /// After the queued data has been sent, and no sooner than in one second, so that the remote end has time to act on
    /// it.
    Lingering,
}
