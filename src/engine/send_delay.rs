//! Collects the small sends of a socket into batches, if no request waits for them.
//!
//! A send takes CPU time on the resource's thread, ahead of the disk I/O and the replies of the same pass. An asynchronous
//! copy gets two packets for each write at depth 1, and acknowledges each write, so its link would slow the local writes.
//! Every copy also gets a `Retire` after each flush, which can travel with the next write.
//!
//! Invariant: data is held for at most `DELAY_MAX`.

use std::time::Duration;

use shimai_model::time::Instant;

/// The longest delay. It is small beside the round trip to another site, and spans many local writes.
const DELAY_MAX: Duration = Duration::from_millis(2);

/// The amount that is sent without delay, because copying it costs much more than the send itself.
const BATCH_BYTES: usize = 128 << 10;

#[derive(Debug, Default)]
pub(super) struct SendDelay {
    /// True while no request waits for the socket's data.
    pub(super) is_allowed: bool,
    /// When the data that is held must be sent.
    until: Option<Instant>,
}

impl SendDelay {
    /// Decides whether to hold the data that is ready to be sent.
    #[inline]
    pub(super) fn holds(&mut self, now: Instant, ready_bytes: usize) -> bool {
        let may_hold = self.is_allowed && (1..BATCH_BYTES).contains(&ready_bytes);
        self.until = may_hold.then(|| self.until.unwrap_or(now + DELAY_MAX)).filter(|until| now < *until);
        self.until.is_some()
    }

    /// The time by which `holds` must be called again.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_held_until_the_first_byte_is_due_or_a_batch_is_full() {
        let mut delay = SendDelay { is_allowed: true, until: None };
        let start = Instant::default();
        let due = start + DELAY_MAX;
        assert_eq!((delay.holds(start, 0), delay.deadline()), (false, None));
        assert!(delay.holds(start, 1) && delay.holds(start + DELAY_MAX / 2, BATCH_BYTES - 1));
        assert_eq!(delay.deadline(), Some(due));
        assert_eq!((delay.holds(due, 2), delay.deadline()), (false, None));
        assert!(delay.holds(due, 1));
        assert_eq!((delay.holds(due, BATCH_BYTES), delay.deadline()), (false, None));
    }
}
