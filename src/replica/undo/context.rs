//! What the undo snapshots borrow from the resource for one call, and what they ask it to do afterwards.

use super::create::Purpose;
use crate::bitmap::Bitmap;
use crate::model::ids::{NodeId, Ticket};
use crate::replica::disk::io::LocalDisk;
use crate::replica::event::DiskError;
use crate::replica::index::PeerIndex;
use crate::replica::output::Output;
use crate::replica::undo::state::UndoState;

/// The services and facts for the snapshots of one volume.
#[derive(Debug)]
pub(in crate::replica) struct Context<'a> {
    pub(in crate::replica) out: &'a mut Output,
    pub(in crate::replica) disk: LocalDisk<'a>,
    pub(in crate::replica) io: &'a mut UndoState,
    pub(in crate::replica) resource_name: &'a str,
    pub(in crate::replica) is_managed: bool,
    /// Present if a snapshot was in creation when the call began.
    pub(in crate::replica) source: Option<Source<'a>>,
}

/// The peer whose data replaces the local data that a new snapshot saves.
#[derive(Clone, Copy, Debug)]
pub(in crate::replica) struct Source<'a> {
    pub(in crate::replica) node_id: NodeId,
    /// The bitmap that the peer sent for the coming resync.
    pub(in crate::replica) bitmap: Option<&'a Bitmap>,
}

/// What the resource must do after a call.
#[derive(Debug)]
#[must_use]
pub(in crate::replica) enum Outcome {
    /// The caller has nothing more to do.
    Continue,
    /// Start the resync or repair: its snapshot is complete, or it proceeds without one.
    Proceed(PeerIndex, Purpose),
    /// Fail the repair, whose snapshot cannot be made for this reason.
    FailRepair(String),
    /// Go StandAlone for this reason, so that the resync discards nothing.
    RefuseResync(PeerIndex, String),
    /// Detach the disk, which cannot be read for this reason.
    FailDisk(String),
    /// Complete these held writes with the error.
    FailWrites(Vec<Ticket>, DiskError),
}
