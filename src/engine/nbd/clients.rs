//! The set of a resource's NBD clients: tracks which ones need service, and shares memory among them.
//!
//! A pass of the loop visits only the clients that had an event, so a thousand idle clients cost nothing.
//!
//! Invariant: all clients together hold at most [`NbdLimits::memory_bytes`] of payload, plus each client's error
//! replies to one receive. Each client may hold [`RESERVED_BYTES`] while any memory is free. It gets more only while the
//! total beyond these shares is less than half of the limit.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use shimai_io::ring::Ring;
use shimai_model::time::{Instant, earlier};
use shimai_nbd::session::Limits;

use super::client::NbdClient;
use crate::specification::NbdLimits;

/// The memory that each client may hold even when others use a lot: enough for a queue of small requests.
const RESERVED_BYTES: u64 = 2 << 20;

/// How long a client may hold memory without finishing a request or reading replies, while other clients wait for
/// memory.
const MEMORY_HOLD_TIMEOUT: Duration = Duration::from_secs(10);

/// The minimum interval between checks of all clients' deadlines.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug)]
struct ClientEntry {
    client: NbdClient,
    /// This client's contribution to [`MemoryUse`].
    bytes_held: u64,
    needs_service: bool,
    is_starved: bool,
}

/// The payload bytes held by all clients: in total, and beyond each client's `RESERVED_BYTES`.
#[derive(Clone, Copy, Debug, Default)]
struct MemoryUse {
    all: u64,
    beyond_reserved: u64,
}

impl MemoryUse {
    /// Returns the totals after one client's usage has changed from `from` to `to` bytes.
    fn changed(self, from: u64, to: u64) -> Self {
        let beyond_reserved =
            self.beyond_reserved - from.saturating_sub(RESERVED_BYTES) + to.saturating_sub(RESERVED_BYTES);
        Self { all: self.all - from + to, beyond_reserved }
    }
}

#[derive(Debug)]
pub(crate) struct NbdClients {
    pub(crate) limits: NbdLimits,
    /// The clients by id, so the oldest is first.
    entries: BTreeMap<u64, Box<ClientEntry>>,
    to_service: Vec<u64>,
    /// The clients whose next request waits for memory that others hold, in FIFO order.
    starved: VecDeque<u64>,
    /// Whether memory has been freed since the starved clients last tried.
    has_freed: bool,
    memory_use: MemoryUse,
    sweep_at: Option<Instant>,
}

impl NbdClients {
    pub(crate) fn new(limits: NbdLimits) -> Self {
        let (entries, to_service, starved) = Default::default();
        Self {
            limits,
            entries,
            to_service,
            starved,
            has_freed: false,
            memory_use: MemoryUse::default(),
            sweep_at: None,
        }
    }

    pub(crate) fn insert(&mut self, client: NbdClient) {
        self.to_service.push(client.id);
        self.entries
            .insert(client.id, Box::new(ClientEntry { client, bytes_held: 0, needs_service: true, is_starved: false }));
    }

    pub(crate) fn iter(&self) -> impl ExactSizeIterator<Item = &NbdClient> {
        self.entries.values().map(|entry| &entry.client)
    }

    /// Removes and returns the clients that match `is_selected`. They must have no operation in the ring.
    pub(crate) fn extract(&mut self, is_selected: impl Fn(&NbdClient) -> bool) -> Vec<NbdClient> {
        let mut extracted = Vec::new();
        let ids = Vec::from_iter(self.iter().filter(|client| is_selected(client)).map(|client| client.id));
        for entry in ids.iter().filter_map(|id| self.entries.remove(id)) {
            self.memory_use = self.memory_use.changed(entry.bytes_held, 0);
            self.has_freed = true;
            extracted.push(entry.client);
        }
        self.to_service.retain(|id| self.entries.contains_key(id));
        extracted
    }

    /// Returns a client, and marks it for service in this pass.
    pub(crate) fn mark_for_service(&mut self, id: u64) -> Option<&mut NbdClient> {
        Some(self.entries.get_mut(&id)?.mark_for_service(&mut self.to_service))
    }

    /// Returns all clients that match `is_selected`, and marks them for service in this pass.
    pub(crate) fn mark_all_for_service(
        &mut self,
        is_selected: impl Fn(&NbdClient) -> bool,
    ) -> impl Iterator<Item = &mut NbdClient> {
        self.entries
            .values_mut()
            .filter(move |entry| is_selected(&entry.client))
            .map(|entry| entry.mark_for_service(&mut self.to_service))
    }

    /// Whether `step` would visit a client.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.has_freed || !self.to_service.is_empty()
    }

    /// Calls `parse` for each client that has input to parse, within the memory that it may use.
    pub(crate) fn step(&mut self, mut parse: impl FnMut(&mut NbdClient)) {
        let starved = if std::mem::take(&mut self.has_freed) { self.starved.len() } else { 0 };
        let mut served = Vec::new();
        for turn in 0..starved + self.to_service.len() {
            let id = if turn < starved {
                self.starved.pop_front().expect("the queue length was checked")
            } else {
                self.to_service[turn - starved]
            };
            let Some(entry) = self.entries.get_mut(&id) else { continue };
            entry.is_starved &= turn >= starved;
            let mut is_served = false;
            loop {
                self.has_freed |= entry.update_memory_use(&mut self.memory_use);
                let others = self.memory_use.changed(entry.bytes_held, 0);
                let whole = self.limits.memory_bytes.saturating_sub(others.all);
                let half = (self.limits.memory_bytes / 2).saturating_sub(others.beyond_reserved);
                let half = half.min(whole.saturating_sub(Limits::default().discard_bytes_max.into()));
                // A client that has just freed memory must not take it again ahead of the waiting clients.
                let is_next = turn < starved || self.starved.is_empty() && served.is_empty();
                entry.client.set_memory_limits(if is_next { half } else { 0 }, whole.min(RESERVED_BYTES));
                if !entry.client.is_ready() {
                    break;
                }
                parse(entry.mark_for_service(&mut self.to_service));
                is_served = true;
            }
            if entry.client.waits_for_memory() && !std::mem::replace(&mut entry.is_starved, true) {
                self.has_freed |= turn >= starved;
                if is_served { served.push(id) } else { self.starved.push_back(id) }
            }
        }
        if !served.is_empty() {
            self.starved.extend(served);
        }
    }

    /// Starts the sends and receives of the marked clients. Removes and returns the clients that have finished.
    pub(crate) fn pump(&mut self, now: Instant, ring: &mut Ring) -> Vec<NbdClient> {
        if self.sweep_at.take_if(|at| *at <= now).is_some() {
            let is_scarce = !self.starved.is_empty();
            let is_late = |client: &&mut NbdClient| {
                client.holds_memory_since.is_some_and(|since| since + MEMORY_HOLD_TIMEOUT <= now)
            };
            let worst =
                self.mark_all_for_service(|_| true).filter(is_late).max_by_key(|client| client.payload_bytes_held());
            if let Some(client) = worst.filter(|_| is_scarce) {
                client.abort("it holds memory that other clients need, and neither sends nor reads", now, ring);
            }
        }
        let mut over = Vec::new();
        let mut deadline = (!self.starved.is_empty()).then_some(now);
        self.to_service.retain(|id| {
            let entry = self.entries.get_mut(id).expect("entries are removed only here");
            entry.client.pump(now, ring);
            self.has_freed |= entry.update_memory_use(&mut self.memory_use);
            if entry.client.is_finished() {
                self.memory_use = self.memory_use.changed(entry.bytes_held, 0);
                self.has_freed = true;
                over.extend(self.entries.remove(id).map(|entry| entry.client));
                return false;
            }
            deadline = earlier(deadline, entry.client.deadline());
            entry.needs_service = ring.is_full() || entry.client.is_ready();
            entry.needs_service
        });
        self.sweep_at = earlier(self.sweep_at, deadline.map(|at| at.max(now + SWEEP_INTERVAL)));
        over
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        if self.has_freed && !self.starved.is_empty() { Some(Instant::default()) } else { self.sweep_at }
    }
}

impl ClientEntry {
    fn mark_for_service(&mut self, to_service: &mut Vec<u64>) -> &mut NbdClient {
        if !std::mem::replace(&mut self.needs_service, true) {
            to_service.push(self.client.id);
        }
        &mut self.client
    }

    /// Updates `total` with this client's current memory use. Returns whether that use has decreased.
    fn update_memory_use(&mut self, total: &mut MemoryUse) -> bool {
        let before = std::mem::replace(&mut self.bytes_held, self.client.payload_bytes_held());
        *total = total.changed(before, self.bytes_held);
        self.bytes_held < before
    }
}
