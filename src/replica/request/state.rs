//! The state of application requests, as the resource, its volumes and its peers hold it.

use std::collections::VecDeque;

use crate::event::Request;
use crate::index::{FlushKey, KeyedSlab, ReadKey, WriteKey, WriteRequestKey};
use crate::request::commits::CommitPredictor;
use crate::request::congestion::CatchUp;
use crate::request::flush::Flush;
use crate::request::read::{DeferredRead, Read};
use crate::request::reply::Frozen;
use crate::request::write::{Write, WriteRequest};

/// The application requests in progress.
#[derive(Debug, Default)]
pub(crate) struct RequestState {
    /// Application write requests in progress, each split into pieces.
    pub(super) write_requests: KeyedSlab<WriteRequestKey, WriteRequest>,
    /// Pieces of writes of applications, until the peer has confirmed their epoch.
    pub(crate) writes: KeyedSlab<WriteKey, Write>,
    pub(crate) reads: KeyedSlab<ReadKey, Read>,
    pub(super) deferred_reads: Vec<DeferredRead>,
}

/// The application requests of one volume.
#[derive(Debug, Default)]
pub(crate) struct VolumeRequests {
    /// Requests that may not begin now, oldest first.
    pub(crate) blocked: VecDeque<Request>,
    /// Admitted writes that are not submitted yet, because a handshake or a resync start forbids it.
    pub(crate) postponed: Vec<WriteKey>,
    /// Requests whose reply waits for a new generation or the reply gate, oldest first.
    pub(crate) frozen: Vec<Frozen>,
    /// The superblock version that must be durable before any reply is sent.
    pub(crate) awaited_superblock: Option<u64>,
    /// Pieces of application writes between submission and completion.
    pub(crate) writes_running: usize,
    pub(crate) flushes: KeyedSlab<FlushKey, Flush>,
    /// Acknowledged writes that the peer has not confirmed and that await retransmission, oldest first.
    pub(crate) to_retransmit: Vec<WriteKey>,
    /// True if an acknowledged write may be lost, so the next flush fails.
    pub(crate) is_missing_writes: bool,
    /// The number of local writes completed into the disk's cache. `writes_flushed` counts those that client flushes
    /// have covered.
    pub(crate) writes_cached: u64,
    pub(crate) writes_flushed: u64,
    pub(super) commits: CommitPredictor,
    /// For round-robin `read-balancing`: true if the next read goes to the peer.
    pub(super) reads_from_peer_next: bool,
}

/// The replication of one volume's application writes to one peer.
#[derive(Debug, Default)]
pub(crate) struct PeerVolumeRequests {
    /// True if the peer was also Primary on the last connection, so its writes may be newer than those sent from here.
    pub(crate) peer_was_primary: bool,
    /// Sectors of writes that were sent and are not confirmed with their epoch.
    pub(super) in_flight_sectors: u64,
    /// The progress towards the resync while this node is Ahead.
    pub(super) catch_up: CatchUp,
    /// True if this node went Ahead during a resync, whose UUID the next resync reuses.
    pub(crate) reuses_resync_uuid: bool,
}

impl PeerVolumeRequests {
    /// Resets the state that belongs to one connection.
    pub(crate) fn forget_connection(&mut self) {
        self.catch_up = CatchUp::Draining;
        self.reuses_resync_uuid = false;
    }
}
