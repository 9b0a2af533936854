//! Submits operations to the store of an undo snapshot, and routes their completions.

use bytes::Bytes;
use shimai_model::ids::Ticket;

use super::context::{Context, Outcome};
use super::read::UndoReadKey;
use super::snapshot::{DiskMark, Snapshots, StoreOperation};
use crate::action::Action;
use crate::index::VolumeIndex;
use crate::undo::state::UndoState;

/// A failed operation on the snapshot store, as the engine describes it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct StoreError(pub(crate) String);

/// A store operation in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StorePending {
    volume: VolumeIndex,
    /// The snapshot's number.
    number: u64,
    step: StoreStep,
}

/// The purpose of a store operation, which determines how its completion is handled.
#[derive(Clone, Copy, Debug)]
pub(super) enum StoreStep {
    Begin,
    /// Saves the blocks `first..end`.
    Save {
        first: u64,
        end: u64,
    },
    Seal,
    Mark([DiskMark; 2]),
    /// Part of a read of the snapshot's image, from sector `start` on.
    Read {
        read: UndoReadKey,
        start: u64,
    },
    Remove,
}

impl UndoState {
    /// The volume of a store operation in flight.
    pub(crate) fn store_volume(&self, ticket: Ticket) -> VolumeIndex {
        self.store_operations[ticket].volume
    }
}

impl Context<'_> {
    /// Submits an operation to the store of the snapshot with this number.
    pub(super) fn store(&mut self, number: u64, step: StoreStep, operation: StoreOperation) {
        let volume = self.disk.volume;
        let ticket = self.io.store_operations.insert(StorePending { volume, number, step });
        self.out.actions.push(Action::Store { volume: volume.0, ticket, snapshot: number, operation });
    }

    pub(super) fn remove_store(&mut self, number: u64) {
        self.store(number, StoreStep::Remove, StoreOperation::Remove);
    }
}

impl Snapshots {
    /// Handles the completion of a store operation.
    pub(crate) fn on_stored(
        &mut self,
        context: &mut Context<'_>,
        ticket: Ticket,
        result: Result<Bytes, StoreError>,
    ) -> Outcome {
        context.out.needs_another_pass = true;
        let StorePending { number, step, .. } = context.io.store_operations.remove(ticket);
        match (step, result) {
            (StoreStep::Read { read, start }, result) => context.io.on_store_read(context.out, read, start, result),
            (StoreStep::Remove, _) => self.on_removed(context, number),
            (_, Err(StoreError(reason))) => return self.on_store_error(context, number, &reason),
            (StoreStep::Begin, Ok(_)) => self.on_opened(number),
            (StoreStep::Save { first, end }, Ok(_)) => self.on_saved(context, number, first, end),
            (StoreStep::Seal, Ok(_)) => return self.on_sealed(context, number),
            (StoreStep::Mark(marks), Ok(_)) => self.on_marked(number, marks),
        }
        Outcome::Continue
    }

    /// Gives up the snapshot with this number, because a block cannot be saved.
    pub(super) fn on_store_error(&mut self, context: &mut Context<'_>, number: u64, reason: &str) -> Outcome {
        if self.draft_mut(number).is_some() {
            return self.fail_draft(context, reason);
        }
        if self.live_mut(number).is_some() {
            self.abandon(context, reason);
        }
        Outcome::Continue
    }
}
