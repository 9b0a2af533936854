//! What this member has learned in its latest election, which saves a new leader several round trips.
//!
//! openraft finds the end of a follower's log by sending it old entries, and knows of a majority only after the first reply. The
//! votes have already shown both.

use std::collections::BTreeMap;

use openraft::{LogId, Vote};
use parking_lot::Mutex;

use shimai_model::time::Instant;

/// The record of this member's latest election.
#[derive(Debug, Default)]
pub(super) struct Candidacy(Mutex<Option<Election>>);

#[derive(Debug)]
struct Election {
    term: u64,
    started_at: Instant,
    /// The last log entry of each ballot that has granted its vote.
    last_entries: BTreeMap<u64, LogId<u64>>,
    /// The votes of other candidates that have refused this one, although their logs are older.
    outdated_rivals: Vec<Vote<u64>>,
}

impl Candidacy {
    /// Records that a vote request is about to be sent.
    pub(super) fn on_request(&self, term: u64, now: Instant) {
        let mut latest = self.0.lock();
        if latest.as_ref().is_none_or(|election| election.term < term) {
            *latest =
                Some(Election { term, started_at: now, last_entries: BTreeMap::new(), outdated_rivals: Vec::new() });
        }
    }

    pub(super) fn on_granted(&self, term: u64, ballot: u64, last_entry: LogId<u64>) {
        self.in_term(term, |election| election.last_entries.insert(ballot, last_entry));
    }

    pub(super) fn on_outdated_rival(&self, term: u64, vote: Vote<u64>) {
        self.in_term(term, |election| {
            election.outdated_rivals.push(vote);
            Some(())
        });
    }

    /// Whether `vote` is for a candidate with an older log, which has refused this member in its latest election.
    pub(super) fn is_outdated_rival(&self, vote: Vote<u64>) -> bool {
        let latest = self.0.lock();
        latest.as_ref().is_some_and(|election| election.outdated_rivals.contains(&vote))
    }

    /// When the first vote request of `term` was sent. Every vote was granted after that.
    pub(super) fn started_at(&self, term: u64) -> Option<Instant> {
        self.in_term(term, |election| Some(election.started_at))
    }

    /// The last durable entry of a ballot when it voted. No leader of an earlier term can remove it since.
    pub(super) fn last_entry(&self, term: u64, ballot: u64) -> Option<LogId<u64>> {
        self.in_term(term, |election| election.last_entries.get(&ballot).copied())
    }

    fn in_term<T>(&self, term: u64, work: impl FnOnce(&mut Election) -> Option<T>) -> Option<T> {
        self.0.lock().as_mut().filter(|it| it.term == term).and_then(work)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn outdated_rival_is_forgotten_at_the_next_election() {
        let candidacy = Candidacy::default();
        let rival = Vote::new(9, 2);
        candidacy.on_request(4, Instant::default());
        candidacy.on_outdated_rival(4, rival);
        assert!(candidacy.is_outdated_rival(rival) && !candidacy.is_outdated_rival(Vote::new(9, 3)));
        candidacy.on_request(10, Instant::default());
        assert!(!candidacy.is_outdated_rival(rival));
    }

    #[test]
    fn votes_count_only_for_their_own_term() {
        let candidacy = Candidacy::default();
        let start = Instant::default();
        let entry = LogId::default();
        candidacy.on_request(4, start);
        candidacy.on_request(4, start + Duration::from_secs(1));
        candidacy.on_granted(4, 2, entry);
        assert_eq!((candidacy.started_at(4), candidacy.last_entry(4, 2)), (Some(start), Some(entry)));
        candidacy.on_request(5, start);
        candidacy.on_granted(4, 2, entry);
        assert_eq!((candidacy.started_at(4), candidacy.last_entry(5, 2)), (None, None));
    }
}
