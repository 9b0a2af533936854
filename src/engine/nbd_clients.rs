//! The set of a resource's NBD clients: tracks which ones need service, and shares memory among them.
//!
//! A pass of the loop visits only the clients that had an event, so a thousand idle clients cost nothing.
//!
//! Invariant: all clients together hold at most [`NbdLimits::memory_bytes`] of payload, plus each client's error
//! replies to one receive. Each client may hold [`PART_BYTES`] while any memory is free. It gets more only while the
//! total beyond these shares is less than half of the limit.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::nbd_client::NbdClient;
use super::specification::NbdLimits;
use crate::io::ring::Ring;
use crate::model::time::{Instant, earlier};
use crate::nbd::session::Limits;

/// The memory that each client may hold even when others use a lot: enough for a queue of small requests.
const PART_BYTES: u64 = 2 << 20;

/// How long a client may hold memory without finishing a request or reading replies, while other clients wait for
/// memory.
const HOARDING_PATIENCE: Duration = Duration::from_secs(10);

/// The minimum interval between checks of all clients' deadlines.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct Place {
    client: NbdClient,
    /// This client's contribution to [`Held`].
    bytes_held: u64,
    is_touched: bool,
    is_starved: bool,
}

/// The payload bytes held by all clients: in total, and beyond each client's `PART_BYTES`.
#[derive(Clone, Copy, Debug, Default)]
struct Held {
    all: u64,
    beyond_parts: u64,
}

impl Held {
    /// Returns the totals after one client's usage has changed from `from` to `to` bytes.
    fn changed(self, from: u64, to: u64) -> Self {
        let beyond_parts = self.beyond_parts - from.saturating_sub(PART_BYTES) + to.saturating_sub(PART_BYTES);
        Self { all: self.all - from + to, beyond_parts }
    }
}

#[derive(Debug)]
pub(super) struct Clients {
    pub(super) limits: NbdLimits,
    /// The clients by id, so the oldest is first.
    places: BTreeMap<u64, Box<Place>>,
    touched: Vec<u64>,
    /// The clients whose next request waits for memory that others hold, in FIFO order.
    starved: VecDeque<u64>,
    /// Whether memory has been freed since the starved clients last tried.
    has_freed: bool,
    held: Held,
    sweep_at: Option<Instant>,
}

impl Clients {
    pub(super) fn new(limits: NbdLimits) -> Self {
        let (places, touched, starved) = Default::default();
        Self { limits, places, touched, starved, has_freed: false, held: Held::default(), sweep_at: None }
    }

    pub(super) fn insert(&mut self, client: NbdClient) {
        self.touched.push(client.id);
        self.places.insert(client.id, Box::new(Place { client, bytes_held: 0, is_touched: true, is_starved: false }));
    }

    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = &NbdClient> {
        self.places.values().map(|place| &place.client)
    }

    /// Returns a client, and marks it for service in this pass.
    pub(super) fn touch(&mut self, id: u64) -> Option<&mut NbdClient> {
        Some(self.places.get_mut(&id)?.touch(&mut self.touched))
    }

    /// Returns all clients that match `is_meant`, and marks them for service in this pass.
    pub(super) fn touch_all(&mut self, is_meant: impl Fn(&NbdClient) -> bool) -> impl Iterator<Item = &mut NbdClient> {
        self.places
            .values_mut()
            .filter(move |place| is_meant(&place.client))
            .map(|place| place.touch(&mut self.touched))
    }

    /// Calls `parse` for each client that has input to parse, within the memory that it may use.
    pub(super) fn step(&mut self, mut parse: impl FnMut(&mut NbdClient)) {
        let starved = if std::mem::take(&mut self.has_freed) { self.starved.len() } else { 0 };
        let mut served = Vec::new();
        for turn in 0..starved + self.touched.len() {
            let id = if turn < starved {
                self.starved.pop_front().expect("they were counted")
            } else {
                self.touched[turn - starved]
            };
            let Some(place) = self.places.get_mut(&id) else { continue };
            place.is_starved &= turn >= starved;
            let mut is_served = false;
            loop {
                self.has_freed |= place.recount(&mut self.held);
                let others = self.held.changed(place.bytes_held, 0);
                let whole = self.limits.memory_bytes.saturating_sub(others.all);
                let half = (self.limits.memory_bytes / 2).saturating_sub(others.beyond_parts);
                let half = half.min(whole.saturating_sub(Limits::default().discard_bytes_max.into()));
                // A client that has just freed memory must not take it again ahead of the waiting clients.
                let is_next = turn < starved || self.starved.is_empty() && served.is_empty();
                place.client.allow(if is_next { half } else { 0 }, whole.min(PART_BYTES));
                if !place.client.is_ready() {
                    break;
                }
                parse(place.touch(&mut self.touched));
                is_served = true;
            }
            if place.client.waits_for_memory() && !std::mem::replace(&mut place.is_starved, true) {
                self.has_freed |= turn >= starved;
                if is_served { served.push(id) } else { self.starved.push_back(id) }
            }
        }
        self.starved.extend(served);
    }

    /// Starts the sends and receives of the marked clients. Removes and returns the clients that have finished.
    pub(super) fn pump(&mut self, now: Instant, ring: &mut Ring) -> Vec<NbdClient> {
        if self.sweep_at.take_if(|at| *at <= now).is_some() {
            let is_scarce = !self.starved.is_empty();
            let is_late =
                |client: &&mut NbdClient| client.hoards_since.is_some_and(|since| since + HOARDING_PATIENCE <= now);
            let worst = self.touch_all(|_| true).filter(is_late).max_by_key(|client| client.payload_bytes_held());
            if let Some(client) = worst.filter(|_| is_scarce) {
                client.give_up("it holds memory that other clients need, and neither sends nor reads", now, ring);
            }
        }
        let mut over = Vec::new();
        let mut deadline = (!self.starved.is_empty()).then_some(now);
        self.touched.retain(|id| {
            let place = self.places.get_mut(id).expect("it is forgotten here only");
            place.client.pump(now, ring);
            self.has_freed |= place.recount(&mut self.held);
            if place.client.is_over() {
                self.held = self.held.changed(place.bytes_held, 0);
                self.has_freed = true;
                over.extend(self.places.remove(id).map(|place| place.client));
                return false;
            }
            deadline = earlier(deadline, place.client.deadline());
            place.is_touched = ring.is_full() || place.client.is_ready();
            place.is_touched
        });
        self.sweep_at = earlier(self.sweep_at, deadline.map(|at| at.max(now + SWEEP_INTERVAL)));
        over
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        if self.has_freed && !self.starved.is_empty() { Some(Instant::default()) } else { self.sweep_at }
    }
}

impl Place {
    fn touch(&mut self, touched: &mut Vec<u64>) -> &mut NbdClient {
        if !std::mem::replace(&mut self.is_touched, true) {
            touched.push(self.client.id);
        }
        &mut self.client
    }

    /// Updates `total` with this client's current memory use. Returns whether that use has decreased.
    fn recount(&mut self, total: &mut Held) -> bool {
        let before = std::mem::replace(&mut self.bytes_held, self.client.payload_bytes_held());
        *total = total.changed(before, self.bytes_held);
        self.bytes_held < before
    }
}
