//! Lengthens the pause between elections that keep ending without a leader.
//!
//! openraft draws one election timeout for the life of the process. If slow disks or starved members delay the votes by more than
//! that, each election voids the previous one.

use std::time::Duration;

use openraft::Vote;

use shimai_model::time::Instant;

/// The number of elections in a row that start without an added pause. A lease outlasts that many.
const PROMPT_ELECTIONS: u32 = 3;

/// How often the pause doubles. With the default timing, it then exceeds the timeout of a vote request.
const DOUBLINGS_MAX: u32 = 2;

/// The elections in which this member has taken part since it last had a leader.
#[derive(Debug, Default)]
pub(super) struct ElectionBackoff {
    elections: u32,
    term: u64,
    until: Instant,
}

impl ElectionBackoff {
    /// Restarts the pause after this member's vote has changed. The pause is a multiple of `timeout`, and `jitter` adds up to as
    /// much again.
    pub(super) fn on_vote(&mut self, now: Instant, vote: Vote<u64>, timeout: Duration, jitter: u8) {
        let term = vote.leader_id().term;
        let is_new_election = std::mem::replace(&mut self.term, term) != term;
        self.elections = self.elections.saturating_add(u32::from(is_new_election));
        if let Some(doublings) = self.elections.checked_sub(PROMPT_ELECTIONS) {
            let pause = timeout * 2_u32.pow(doublings.min(DOUBLINGS_MAX));
            self.until = now + pause + pause * u32::from(jitter) / u32::from(u8::MAX);
        }
    }

    pub(super) fn is_over(&self, now: Instant) -> bool {
        self.until <= now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pause in milliseconds after a vote in each of these terms.
    fn pauses(terms: &[u64], jitter: u8) -> Vec<u128> {
        let mut backoff = ElectionBackoff::default();
        let now = Instant::default();
        let pause = |term: &u64| {
            backoff.on_vote(now, Vote::new(*term, 1), Duration::from_millis(300), jitter);
            backoff.until.since(now).as_millis()
        };
        terms.iter().map(pause).collect()
    }

    #[test]
    fn pause_starts_after_the_third_election_and_doubles_up_to_a_limit() {
        assert_eq!(pauses(&[1, 2, 3, 4, 5, 6], 0), [0, 0, 300, 600, 1200, 1200]);
        assert_eq!(pauses(&[1, 2, 3, 4, 5, 6], u8::MAX), [0, 0, 600, 1200, 2400, 2400]);
    }

    #[test]
    fn missed_terms_and_further_votes_in_one_term_add_no_pause() {
        assert_eq!(pauses(&[1, 1, 200, 200], u8::MAX), [0; 4]);
    }
}
