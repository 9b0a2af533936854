//! The third vote of two nodes on a disk that both reach: of one history of the voters, at most one of them ever gets it.
//!
//! Each node has a block that only it writes, its *mark*: the charter that it takes part in, and whether it claims to go on from there
//! alone. Who claims writes that, durably, and then reads the other's mark. It has won if that names the same charter and claims nothing:
//!
//! ```text
//! a: write (7, claims) ─▶ read b: (7, -)        won: the mark stays until it names a later charter
//! b:                  write (7, claims) ─▶ read a: (7, claims) or (8, -)        lost: write (7, -), try later
//! ```
//!
//! Of two who claim, the one that wrote second reads the other's claim, so this is a compare-and-swap of the charter without any clock.
//! A mark that names no charter of ours wins nothing either: a disk that was wiped, or is not the other one's, gives no vote.
//!
//! Invariant: one write is under way at most, so an old mark never lands on a newer one.
//!
//! Not here: when to claim (`pair`), the bytes (`fencing::slot`).

use std::time::Duration;

use super::mutant;
use crate::state::Charter;
use shimai_model::time::Instant;

/// How often the mark is written while nothing changes: a disk that has failed must be known before it is needed.
const INTERVAL: Duration = Duration::from_secs(2);

/// What a node says on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mark {
    /// The history of the voters that it takes part in.
    pub charter: Charter,
    /// Whether it wants to go on from there alone, or does.
    pub claims: bool,
}

/// What the other one's mark means for a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vote {
    /// The vote can be had.
    Free,
    /// The other one has it, or is about to find out.
    Taken,
    /// The disk does not answer, or the other one has not written there.
    Unknown,
}

/// One node's side.
#[derive(Clone, Debug, Default)]
pub(super) struct Register {
    writing: Option<Mark>,
    /// What was written last, when, and what was read after it.
    written: Option<(Mark, Instant, Vote)>,
}

impl Register {
    /// Whether this is to be written now.
    pub(super) fn begin(&mut self, now: Instant, mark: Mark) -> bool {
        let is_fresh = self.written.is_some_and(|(own, at, _)| own == mark && !mark.claims && now.since(at) < INTERVAL);
        let is_due = self.writing.is_none() && !is_fresh;
        if is_due {
            self.writing = Some(mark);
        }
        is_due
    }

    /// The write has ended, and `other` was read after it. If it was a claim: what it has found; a free vote is won.
    pub(super) fn complete(&mut self, now: Instant, other: Option<Mark>) -> Option<Vote> {
        let own = self.writing.take()?;
        let vote = match other {
            Some(other) if other.charter == own.charter && (!other.claims || mutant(126)) => Vote::Free,
            Some(other) if other.charter == own.charter || other.charter.number > own.charter.number => Vote::Taken,
            _ => Vote::Unknown,
        };
        self.written = Some((own, now, vote));
        own.claims.then_some(vote)
    }

    /// What was read last in this charter, unless the disk has hung since.
    pub(super) fn vote(&self, now: Instant, charter: Charter) -> Vote {
        let latest = self.written.filter(|(own, at, _)| own.charter == charter && now.since(*at) < 3 * INTERVAL);
        latest.map_or(Vote::Unknown, |(.., vote)| vote)
    }
}
