//! The quorum disk: a third vote for two nodes, which at most one of them wins in each voter-set epoch.
//!
//! Each node has a block that only it writes, its *mark*. The mark has its voter-set epoch, and whether it claims to
//! continue alone from that epoch. A node writes its claim durably and then reads the peer's mark. It wins if that mark
//! has the same epoch and no claim:
//!
//! ```text
//! a: write (7, claims) ─▶ read b: (7, -)        won: the mark stays until it names a later epoch
//! b:                  write (7, claims) ─▶ read a: (7, claims) or (8, -)        lost: write (7, -), try later
//! ```
//!
//! If both claim, the second writer reads the first one's claim, so this is a compare-and-swap of the epoch without a
//! clock. A mark with an unknown epoch gives no vote, so a wiped disk, or one that the peer does not share, cannot be
//! won.
//!
//! Invariant: at most one write is in flight, so an old mark never overwrites a newer one.
//!
//! `two_node` decides when to claim, and `fencing::slot` has the disk format.

use std::time::Duration;

use crate::fencing::slot::QuorumMark;
use crate::state::MembershipEpoch;
use shimai_model::mutants::Mutant;
use shimai_model::time::Instant;

/// How often an unchanged mark is rewritten, so that a failed disk is detected before it is needed.
const REWRITE_INTERVAL: Duration = Duration::from_secs(2);

/// The state of the quorum disk's vote, according to the peer's mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Vote {
    /// This node can win the vote.
    Free,
    /// The peer has won the vote or is claiming it.
    Taken,
    /// The disk does not respond, or has no matching mark from the peer.
    Unknown,
}

/// One node's state for the quorum disk.
#[derive(Clone, Debug, Default)]
pub(super) struct QuorumDisk {
    writing: Option<QuorumMark>,
    /// The last mark written, when the write ended, and the vote read after it.
    written: Option<(QuorumMark, Instant, Vote)>,
}

impl QuorumDisk {
    /// Returns true if `mark` must be written now, and records that write as in flight.
    pub(super) fn begin(&mut self, now: Instant, mark: QuorumMark) -> bool {
        let is_fresh =
            self.written.is_some_and(|(own, at, _)| own == mark && !mark.claims && now.since(at) < REWRITE_INTERVAL);
        let is_due = self.writing.is_none() && !is_fresh;
        if is_due {
            self.writing = Some(mark);
        }
        is_due
    }

    /// Completes the write, with `other` read after it. For a claim, returns the vote; `Free` means that the claim has
    /// won.
    pub(super) fn complete(&mut self, now: Instant, other: Option<QuorumMark>) -> Option<Vote> {
        let own = self.writing.take()?;
        let vote = match other {
            Some(other)
                if other.membership_epoch == own.membership_epoch
                    && (!other.claims || Mutant::IgnorePeerDiskClaim.active()) =>
            {
                Vote::Free
            }
            Some(other)
                if other.membership_epoch == own.membership_epoch
                    || other.membership_epoch.number > own.membership_epoch.number =>
            {
                Vote::Taken
            }
            _ => Vote::Unknown,
        };
        self.written = Some((own, now, vote));
        own.claims.then_some(vote)
    }

    /// The vote last read in this voter-set epoch; `Unknown` if that reading is stale because the disk hangs.
    pub(super) fn vote(&self, now: Instant, epoch: MembershipEpoch) -> Vote {
        let latest =
            self.written.filter(|(own, at, _)| own.membership_epoch == epoch && now.since(*at) < 3 * REWRITE_INTERVAL);
        latest.map_or(Vote::Unknown, |(.., vote)| vote)
    }
}
