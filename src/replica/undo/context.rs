//! What the undo snapshots borrow from the resource for one call, and what they ask it to do afterwards.

use shimai_bitmap::Bitmap;
use shimai_model::ids::{NodeId, Ticket};

use super::create::Purpose;
use crate::disk::io::LocalDisk;
use crate::event::DiskError;
use crate::index::PeerIndex;
use crate::output::Output;
use crate::undo::state::UndoState;

/// The services and facts for the snapshots of one volume.
#[derive(Debug)]
pub(crate) struct Context<'a> {
    pub(crate) out: &'a mut Output,
    pub(crate) disk: LocalDisk<'a>,
    pub(crate) io: &'a mut UndoState,
    pub(crate) resource_name: &'a str,
    pub(crate) is_managed: bool,
    /// Present if a snapshot was in creation when the call began.
    pub(crate) source: Option<Source<'a>>,
}

/// The peer whose data replaces the local data that a new snapshot saves.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source<'a> {
    pub(crate) node_id: NodeId,
    /// The bitmap that the peer sent for the coming resync.
    pub(crate) bitmap: Option<&'a Bitmap>,
}

/// What the resource must do after a call.
#[derive(Debug)]
#[must_use]
pub(crate) enum Outcome {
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
