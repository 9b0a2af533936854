//! The undo state that the resource holds. A volume holds its `Snapshots`.

use shimai_model::ids::Ticket;

use super::read::{UndoRead, UndoReadKey};
use super::store::StorePending;
use crate::index::KeyedSlab;

/// The undo snapshot I/O of all volumes.
#[derive(Debug, Default)]
pub(crate) struct UndoState {
    /// The snapshot store operations in flight, by ticket.
    pub(super) store_operations: KeyedSlab<Ticket, StorePending>,
    pub(super) undo_reads: KeyedSlab<UndoReadKey, UndoRead>,
}
