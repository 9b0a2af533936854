//! Holds the replies to reads until the other in-sync copies have confirmed that this node still has the grant.
//!
//! The clock of a paused virtual machine can stop, so after it resumes, its lease seems valid although a successor has written. A
//! client on another machine could then read old data. Writes are safe, because every in-sync copy must acknowledge them.
//!
//! A successor needs an in-sync copy, which closes its connection to the previous holder first, and refuses a new one. So if every
//! other in-sync copy acknowledges a ping that was sent after a read arrived, no successor had served by then. One *round* of pings
//! serves all reads that arrived before it began, and the disk reads meanwhile.
//!
//! Not here: which reads need this (the engine decides), the pings (`dispatch::lease`).

use std::collections::BTreeMap;

use bytes::Bytes;
use shimai_model::ids::RequestId;
use shimai_model::mutants::Mutant;
use shimai_model::state::Role;

use super::state::LeaseState;
use super::tenure::Reply;
use crate::output::Output;

/// Reads, each with its data once that has been read.
type Reads = BTreeMap<RequestId, Option<Vec<Bytes>>>;

/// The reads that wait for a confirmation of the grant.
#[derive(Debug, Default)]
pub(super) struct UnconfirmedReads {
    /// The number of the latest round.
    round: u64,
    /// The reads that arrived before that round began.
    in_round: Reads,
    /// The reads that need the next round.
    later: Reads,
}

impl UnconfirmedReads {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.in_round.is_empty() && self.later.is_empty()
    }

    /// Keeps the data of an unconfirmed read. Returns any other reply, including that read's error.
    pub(super) fn hold(&mut self, (id, result): Reply) -> Option<Reply> {
        for reads in [&mut self.in_round, &mut self.later] {
            if reads.remove(&id).is_some()
                && let Ok(data) = result
            {
                reads.insert(id, Some(data));
                return None;
            }
        }
        Some((id, result))
    }

    /// Removes the reads whose data is held, and returns their ids.
    pub(super) fn take_held(&mut self) -> Vec<RequestId> {
        let mut held = Vec::new();
        for reads in [&mut self.in_round, &mut self.later] {
            held.extend(reads.iter().filter(|(_, data)| data.is_some()).map(|(id, _)| *id));
            reads.retain(|_, data| data.is_none());
        }
        held
    }
}

impl LeaseState {
    /// Makes the replies to these reads wait for a confirmation. Without a cluster manager there is no grant to confirm.
    pub(crate) fn require_confirmation(&mut self, reads: Vec<RequestId>) {
        if self.gate.is_managed() && !Mutant::ReadWithoutConfirmation.active() {
            self.unconfirmed_reads.later.extend(reads.into_iter().map(|id| (id, None)));
        }
    }

    #[inline]
    pub(crate) fn has_unconfirmed_reads(&self) -> bool {
        !self.unconfirmed_reads.is_empty()
    }

    /// The number of the round that reads wait for. It begins the next one if none is in progress.
    pub(crate) fn confirmation_round(&mut self) -> u64 {
        let reads = &mut self.unconfirmed_reads;
        if reads.in_round.is_empty() {
            std::mem::swap(&mut reads.in_round, &mut reads.later);
            reads.round += 1;
        }
        reads.round
    }

    /// Ends the round. Its reads then pass the reply gate like any others.
    pub(crate) fn on_grant_confirmed(&mut self, out: &mut Output, role: Role) {
        for (id, data) in std::mem::take(&mut self.unconfirmed_reads.in_round) {
            if let Some(data) = data {
                self.reply(out, role, id, Ok(data));
            }
        }
    }
}
