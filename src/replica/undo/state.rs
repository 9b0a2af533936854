//! The undo state that the resource holds. A volume holds its `Snapshots`.

use super::read::{UndoRead, UndoReadKey};
use super::store::StorePending;
use crate::model::ids::Ticket;
use crate::replica::index::KeyedSlab;

/// The undo snapshot I/O of all volumes.
#[derive(Debug, Default)]
pub(in crate::replica) struct UndoState {
    /// The snapshot store operations in flight, by ticket.
    pub(super) store_operations: KeyedSlab<Ticket, StorePending>,
    pub(super) undo_reads: KeyedSlab<UndoReadKey, UndoRead>,
}
