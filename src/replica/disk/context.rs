//! What attach, detach and resize borrow from the resource for one call, and what they ask it to do afterwards.
//!
//! Data I/O, activity log records and bitmap pages need only [`LocalDisk`], so a write builds no context.

use shimai_model::ids::{CommandId, NodeId, VolumeNumber};
use shimai_model::state::{ConnectionState, DiskState, Role};

use super::attach::LoadedMetadata;
use super::io::LocalDisk;
use crate::admin::refusal::Refusal;
use crate::event::DiskError;
use crate::index::{PEER_SLOTS, PeerIndex};
use crate::output::Output;
use crate::random::Random;
use crate::settings::Settings;
use crate::state::View;

/// The services and facts for one volume.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) out: &'a mut Output,
    pub(crate) disk: LocalDisk<'a>,
    /// The size of the replicated device, of which `disk.sectors` is a copy. `set_sectors` changes both.
    pub(crate) device_sectors: &'a mut u64,
    pub(crate) random: &'a mut Random,
    pub(crate) resource: &'a Settings,
    pub(crate) peer_names: [&'a str; PEER_SLOTS],
    pub(crate) facts: Facts,
}

impl Context<'_> {
    /// Changes the size of the replicated device in memory.
    pub(super) fn set_sectors(&mut self, sectors: u64) {
        (*self.device_sectors, self.disk.sectors) = (sectors, sectors);
        self.disk.checkpoints.limit(sectors);
    }
}

/// A copy of the volume's replication state.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Facts {
    pub(crate) number: VolumeNumber,
    pub(crate) role: Role,
    pub(crate) disk_state: DiskState,
    /// True if a usable disk is attached.
    pub(crate) has_disk: bool,
    /// True if the bitmap slots are assigned after the attach, and the superblock has no entries per peer.
    pub(crate) has_slot_map: bool,
    /// True if only the Primary decides the size, so that an attach keeps the one in the superblock.
    pub(crate) takes_size_from_primary: bool,
    /// Whether this node has accepted a Primary, or is being promoted. `None` if the states of the peers show that.
    pub(crate) expects_writes: Option<bool>,
    /// The configured peers, by index.
    pub(crate) peers: [Option<PeerFacts>; PEER_SLOTS],
}

impl Facts {
    /// The same facts as if no peer were configured.
    pub(crate) fn without_peers(self) -> Self {
        Self { peers: [None; PEER_SLOTS], ..self }
    }

    pub(super) fn peers(&self) -> impl Iterator<Item = &PeerFacts> {
        self.peers.iter().flatten()
    }

    pub(super) fn peer(&self, peer: PeerIndex) -> PeerFacts {
        self.peers[peer].expect("the index of a configured peer")
    }
}

/// A copy of the volume's state with one peer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerFacts {
    pub(crate) index: PeerIndex,
    pub(crate) node_id: NodeId,
    pub(crate) view: View,
    pub(crate) is_linked: bool,
    /// The negotiated protocol version.
    pub(crate) version: u32,
    /// True if the peer is a shimai node (`Features::WORDS`).
    pub(crate) is_shimai: bool,
    /// True if the peer confirms a shrink, and expects the same (`Features::LAST_DISK`).
    pub(crate) confirms_shrink: bool,
    /// True if the peer zeroes added space when it is asked to (`Features::ZEROED_GROWTH`).
    pub(crate) zeroes_added_space: bool,
    /// True if this node has DRBD's `RESOLVE_CONFLICTS` flag on the connection.
    pub(crate) resolves_conflicts: bool,
    /// True while the handshake of any volume is running.
    pub(crate) is_in_handshake: bool,
    pub(crate) is_exchanging_bitmap: bool,
    /// True if the in-sync set has only the Secondary's replica.
    pub(crate) only_secondary_is_in_sync: bool,
    /// The disk capacity and the size limit in the peer's last P_SIZES, in sectors. Both are 0 without one.
    pub(crate) capacity: u64,
    pub(crate) size_limit: u64,
}

/// What the resource must do after a call.
#[derive(Debug)]
#[must_use]
pub(crate) enum Outcome {
    /// The caller has nothing more to do.
    Continue,
    /// The attach has read the superblock: let the other state machines examine it, then call `Backing::read_bitmap`.
    MetadataLoaded(LoadedMetadata),
    /// The metadata is recovered and in place: choose the disk state and finish the attach.
    AttachReady,
    /// Set the disk to Failed, release it, and refuse the attach command.
    AttachFailed(CommandId, Refusal),
    /// The clean close is complete: release the disk.
    Closed,
    /// A metadata operation has failed: fail the disk.
    MetadataError(DiskError),
    /// Have the undo snapshot record the coming superblock, then call `Context::write_moved_superblock`.
    MovedSuperblockDue,
    /// The superblock at the new location is durable: resume the I/O that waited for a superblock.
    MovedSuperblockWritten,
    /// The disk's capacity is final, or could not be raised: reply to the peers that wait for it, then call
    /// `Backing::continue_resize`.
    CapacityKnown(Result<(), Refusal>),
    /// Ask the peer to resize: send the UUIDs, then P_SIZES with `c_size` 0 and these flags.
    RequestResize(PeerIndex, u16),
    /// Send P_SIZES with the current size and these flags.
    SendSizes(PeerIndex, u16),
    /// Send P_SIZES to confirm a shrink, then call `Backing::finish_resize`.
    ConfirmShrink(PeerIndex),
    /// Enter WFSyncUUID as the target for the added space.
    AwaitResyncOfAddedSpace(PeerIndex),
    /// Drop the connection into this state, for this reason.
    Disconnect(PeerIndex, ConnectionState, String),
    /// Drop the connection for this reason, and do not reconnect.
    StandAlone(PeerIndex, String),
}
