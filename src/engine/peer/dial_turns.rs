//! Limits the TLS connections that the resources of a daemon are opening to one host at the same time.
//!
//! When hundreds of handshakes share the processors, all of them time out and are repeated, and they delay lease renewals. A dial
//! therefore waits for its turn before it connects, while no timeout runs on either side. Each host has its own queue, so a dead
//! one delays no other. A turn expires, so a blocked port or a hung resource cannot keep it.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shimai_io::wake::Waker;
use shimai_model::time::Instant;

/// The concurrent turns for one host. With a round trip of 100 ms, they still open 20 sockets a second.
const TURNS_MAX: usize = 4;

/// How long a turn counts until its socket is connected, and how often a waiting dial looks for expired turns.
pub(super) const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// The queues of this process, whose resources share its processors.
static QUEUES: Mutex<BTreeMap<IpAddr, Queue>> = Mutex::new(BTreeMap::new());

/// The dials to one host, by their growing ids.
#[derive(Debug, Default)]
struct Queue {
    last_id: u64,
    waiting: BTreeMap<u64, Waker>,
    /// When each turn expires. The time of a new turn begins when any dial next looks.
    turns: BTreeMap<u64, Option<Instant>>,
}

impl Queue {
    fn admit(&mut self) {
        while self.turns.len() < TURNS_MAX
            && let Some((id, waker)) = self.waiting.pop_first()
        {
            self.turns.insert(id, None);
            waker.wake();
        }
    }
}

/// The place of one dial in the queue of its host. Dropping it lets the next dial begin.
#[derive(Debug)]
pub(super) struct DialTurn {
    host: IpAddr,
    id: u64,
}

impl DialTurn {
    /// Joins the queue. `waker` is woken when the turn begins.
    pub(super) fn request(host: IpAddr, waker: Waker) -> Self {
        let mut queues = queues();
        let queue = queues.entry(host).or_default();
        queue.last_id += 1;
        queue.waiting.insert(queue.last_id, waker);
        queue.admit();
        Self { host, id: queue.last_id }
    }

    pub(super) fn has_begun(&self, now: Instant) -> bool {
        let mut queues = queues();
        let queue = queues.entry(self.host).or_default();
        queue.turns.retain(|_, expires_at| now < *expires_at.get_or_insert(now + TURN_TIMEOUT));
        queue.admit();
        !queue.waiting.contains_key(&self.id)
    }

    /// Makes the turn count until `deadline`, even if it has not begun or has expired.
    pub(super) fn hold_until(&self, deadline: Instant) {
        let mut queues = queues();
        let queue = queues.entry(self.host).or_default();
        queue.waiting.remove(&self.id);
        queue.turns.insert(self.id, Some(deadline));
    }
}

impl Drop for DialTurn {
    fn drop(&mut self) {
        if let Some(queue) = queues().get_mut(&self.host) {
            queue.waiting.remove(&self.id);
            queue.turns.remove(&self.id);
            queue.admit();
        }
    }
}

/// Reserves the time at which a working link may move to a better path. Each move pauses writes until its handshakes are done.
pub(super) fn take_return_turn(now: Instant) -> Instant {
    const INTERVAL: Duration = Duration::from_millis(100);
    static NEXT: Mutex<Instant> = Mutex::new(Instant::from_nanos(0));
    let mut next = NEXT.lock();
    let turn = now.max(*next);
    *next = turn + INTERVAL;
    turn
}

fn queues() -> MutexGuard<'static, BTreeMap<IpAddr, Queue>> {
    QUEUES.lock()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dials_to_one_host_begin_in_order_when_a_turn_ends_or_expires() {
        let waker = Waker::new().unwrap();
        let now = Instant::default();
        let request = |host| DialTurn::request(IpAddr::from([127, 68, 0, host]), waker.clone());
        let mut turns: Vec<_> = (0..100).map(|_| request(1)).collect();
        let begun = |turns: &[DialTurn], now| turns.iter().take_while(|turn| turn.has_begun(now)).count();
        assert_eq!(begun(&turns, now), TURNS_MAX);
        assert!(request(2).has_begun(now), "another host has its own queue");
        assert!(waker.reset());
        turns.pop();
        assert!(!waker.reset());
        turns.remove(3);
        assert!(waker.reset());
        assert_eq!(begun(&turns, now), TURNS_MAX);
        turns[0].hold_until(now + 2 * TURN_TIMEOUT);
        assert_eq!(begun(&turns, now + TURN_TIMEOUT), 2 * TURNS_MAX - 1, "a running handshake keeps its turn");
    }
}
