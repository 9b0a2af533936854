//! Predicts that a flush follows a write. The write then gets FUA, and the flush needs no I/O and no round trip.
//!
//! Invariant: a wrong prediction costs only time. `flush` relies on the flags and completions of the writes alone.

use shimai_model::mutants::Mutant;

use crate::peer::Peers;
use crate::rules::Rules;

/// The number of commits in a row, each one write and a flush, after which another is expected.
const COMMITS_MIN: u8 = 4;

/// The recent flushes of one volume's clients, and their writes without FUA.
#[derive(Debug, Default)]
pub(super) struct CommitPredictor {
    commits: u8,
    writes_since_flush: u8,
}

impl CommitPredictor {
    /// Counts a write without FUA. Returns true if a flush is expected next.
    #[inline]
    pub(super) fn on_write(&mut self) -> bool {
        self.writes_since_flush = self.writes_since_flush.saturating_add(1);
        if self.writes_since_flush > 1 {
            self.commits = 0;
        }
        self.commits >= COMMITS_MIN && !Mutant::CommitsAreNotPredicted.active()
    }

    pub(super) fn on_flush(&mut self) {
        if std::mem::take(&mut self.writes_since_flush) == 1 {
            self.commits = self.commits.saturating_add(1);
        }
    }
}

impl Peers {
    /// False if a peer would get the FUA write and the barrier, as kernel DRBD does.
    pub(super) fn gain_from_fua(&self, rules: &Rules) -> bool {
        self.indices().all(|peer| {
            self[peer].link().is_none() || self[peer].allows_unordered_writes() || rules.awaits(peer) == Some(false)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `w` is a write, `W` one that must get FUA, and `f` a flush.
    #[test]
    fn prediction_begins_after_four_commits_and_ends_at_a_second_write() {
        for requests in ["wfwfwfwfWfWffWf", "wfwfwfwfWwwfwfwfwfwfW", "wwfwwfwwfwwfwwfw", "fffffw"] {
            let mut predictor = CommitPredictor::default();
            for (index, request) in requests.char_indices() {
                match request {
                    'f' => predictor.on_flush(),
                    _ => assert_eq!(predictor.on_write(), request == 'W', "request {index} of {requests}"),
                }
            }
        }
    }
}
