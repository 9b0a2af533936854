//! Simulates the engine's stores for undo snapshots, which save the data that a resync will overwrite, and checks their
//! invariant.
//!
//! A store keeps everything that it has confirmed. If the process or host dies, a random prefix of the operations in
//! flight takes effect. Some seeds have little space.
//!
//! Invariant U1: while a snapshot is complete, its saved blocks together with the blocks not overwritten since equal
//! the disk at one instant: when its store received the first block, or the seal if that came first.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use shimai_model::ids::Ticket;
use shimai_model::state::DiskState;
use shimai_replica::event::Event;
use shimai_replica::snapshot::{DiskMark, FoundSnapshot, SnapshotFacts, StoreOperation};

use crate::contents::{BLOCK, Contents, SECTOR};
use crate::profile::{MICROSECOND, name};
use crate::rng::mix;
use crate::simulation::{ScheduledEvent, Simulation};

/// The store of one snapshot.
#[derive(Clone, Debug)]
pub(crate) struct Store {
    pub(crate) facts: SnapshotFacts,
    marks: Vec<DiskMark>,
    pub(crate) is_sealed: bool,
    pub(crate) saved: BTreeMap<u64, Bytes>,
    /// The disk's contents when the store received its first block or its seal.
    pub(crate) expected: Option<Contents>,
}

/// A store operation in flight.
#[derive(Debug)]
struct Job {
    number: u64,
    incarnation: u32,
    volume: usize,
    ticket: Ticket,
    snapshot: u64,
    operation: StoreOperation,
}

/// The stores of a host, by volume and number.
#[derive(Debug, Default)]
pub(crate) struct Stores {
    pub(crate) stores: BTreeMap<(usize, u64), Store>,
    jobs: VecDeque<Job>,
    begun: u64,
    last_end: u64,
    /// The capacity in blocks, or `None` for no limit.
    pub(crate) capacity_blocks: Option<u64>,
    /// The time before which no operation completes.
    pub(crate) stalled_until: u64,
}

impl Stores {
    /// Creates a host's stores. In some runs with faults, the state directory is small.
    pub(crate) fn new(seed: u64, is_idle: bool) -> Self {
        let draw = mix(seed ^ 0x5570_7265);
        let capacity_blocks = (draw.is_multiple_of(8) && !is_idle).then_some(draw >> 8 & 63);
        Self { capacity_blocks, ..Self::default() }
    }

    /// Removes all snapshots, after the disks were replaced.
    pub(crate) fn clear(&mut self) {
        self.stores.clear();
        self.jobs.clear();
    }

    pub(crate) fn apply(&mut self, volume: usize, snapshot: u64, operation: &StoreOperation) -> Result<Bytes, String> {
        let key = (volume, snapshot);
        let used: u64 = self.stores.values().map(|store| store.saved.len() as u64).sum();
        let full = |more: u64| self.capacity_blocks.is_some_and(|capacity_blocks| used + more > capacity_blocks);
        match operation {
            StoreOperation::Begin(facts) => {
                let facts = facts.clone();
                let marks = Vec::new();
                let saved = BTreeMap::new();
                self.stores.insert(key, Store { facts, marks, is_sealed: false, saved, expected: None });
            }
            StoreOperation::Remove => _ = self.stores.remove(&key),
            StoreOperation::Save { payload, .. } if full(payload.len() as u64 / 4096) => return Err("no room".into()),
            operation => {
                let store = self.stores.get_mut(&key).ok_or("there is no such store")?;
                match operation {
                    StoreOperation::Save { first, payload } => {
                        for (index, bytes) in payload.chunks((BLOCK * SECTOR) as usize).enumerate() {
                            let block = first.0 + index as u64;
                            if store.saved.insert(block, payload.slice_ref(bytes)).is_some() {
                                return Err(format!("block {block} is saved twice"));
                            }
                        }
                    }
                    StoreOperation::Seal(mark) => (store.is_sealed, store.marks) = (true, vec![*mark]),
                    StoreOperation::Mark(marks) => store.marks = marks.to_vec(),
                    StoreOperation::Read { start, bytes } => return store.read(start.0, bytes / SECTOR),
                    StoreOperation::Begin(_) | StoreOperation::Remove => {}
                }
            }
        }
        Ok(Bytes::new())
    }
}

impl Store {
    fn read(&self, start: u64, sectors: u64) -> Result<Bytes, String> {
        let mut out = Vec::new();
        for sector in start..start + sectors {
            let block = self.saved.get(&(sector / BLOCK)).ok_or("it was never saved")?;
            let at = (sector % BLOCK * SECTOR) as usize;
            out.extend_from_slice(&block[at..at + SECTOR as usize]);
        }
        Ok(out.into())
    }

    /// Returns the snapshot's image: `disk` overlaid with the saved blocks.
    pub(crate) fn image(&self, disk: &Contents) -> Contents {
        let mut image = disk.clone();
        for (block, bytes) in &self.saved {
            image.write(block * BLOCK, bytes);
        }
        image
    }

    pub(crate) fn found(&self, number: u64) -> FoundSnapshot {
        let saved = self.saved.keys().map(|block| (*block, 1)).collect();
        FoundSnapshot { number, sectors: self.facts.sectors, marks: self.marks.clone(), saved }
    }
}

impl Simulation {
    pub(crate) fn begin_store(
        &mut self,
        node: usize,
        volume: usize,
        ticket: Ticket,
        snapshot: u64,
        operation: StoreOperation,
    ) {
        self.note(|| format!("{}: store {volume}.{snapshot} {}", name(node), describe(&operation)));
        self.count("store operations");
        let incarnation = self.nodes[node].incarnation;
        let delay = self.rng.disk.within(20, 3000) * MICROSECOND;
        let stores = &mut self.nodes[node].stores;
        let end = (self.now + delay).max(stores.last_end).max(stores.stalled_until);
        (stores.last_end, stores.begun) = (end, stores.begun + 1);
        let number = stores.begun;
        stores.jobs.push_back(Job { number, incarnation, volume, ticket, snapshot, operation });
        self.at(end, ScheduledEvent::StoreEnds { node, number });
    }

    pub(crate) fn on_store_end(&mut self, node: usize, number: u64) {
        let stores = &mut self.nodes[node].stores;
        let Some(place) = stores.jobs.iter().position(|job| job.number == number) else { return };
        if self.nodes[node].process.is_none() {
            // The job's outcome is decided when the next process starts.
            return;
        }
        let Some(job) = self.nodes[node].stores.jobs.remove(place) else { return };
        if matches!(job.operation, StoreOperation::Save { .. }) && number.is_power_of_two() {
            // This is the last moment at which the disk must still have the block. Checking every save would dominate
            // the run time.
            self.check_snapshots();
        }
        self.finish_store(node, job);
    }

    fn finish_store(&mut self, node: usize, job: Job) {
        let Job { incarnation, volume, ticket, snapshot, operation, .. } = job;
        let result = self.nodes[node].stores.apply(volume, snapshot, &operation);
        if matches!(operation, StoreOperation::Save { .. } | StoreOperation::Seal(_)) {
            self.record_expected_image(node, volume, snapshot);
        }
        if let StoreOperation::Seal(_) = operation {
            self.count("snapshots");
            self.check_snapshots();
        }
        if result.as_ref().is_err_and(|reason| reason != "no room") {
            self.fail("U2", format!("{}: {operation:?}: {result:?}", name(node)));
        }
        if self.nodes[node].incarnation == incarnation {
            self.deliver(node, Event::Stored { ticket, result });
        }
    }

    /// Reports the snapshots that the previous process left to a new process.
    pub(crate) fn find_snapshots(&mut self, node: usize) {
        let jobs = std::mem::take(&mut self.nodes[node].stores.jobs);
        if !jobs.is_empty() {
            let kept = self.rng.disk.below(jobs.len() as u64 + 1);
            for job in jobs.into_iter().take(kept as usize) {
                self.finish_store(node, job);
            }
        }
        self.nodes[node].stores.stores.retain(|_, store| store.is_sealed);
        for volume in 0..self.volumes() {
            let stores = &mut self.nodes[node].stores.stores;
            let Some(number) = stores.keys().filter(|key| key.0 == volume).map(|key| key.1).max() else { continue };
            stores.retain(|key, _| key.0 != volume || key.1 == number);
            let found = stores[&(volume, number)].found(number);
            self.note(|| format!("{}: finds snapshot {volume}.{number}", name(node)));
            self.deliver(node, Event::SnapshotFound { volume, found });
        }
    }

    /// Records the disk's contents as the snapshot's image, unless it has one.
    fn record_expected_image(&mut self, node: usize, volume: usize, snapshot: u64) {
        let host = &mut self.nodes[node];
        if let Some(store) = host.stores.stores.get_mut(&(volume, snapshot)) {
            store.expected.get_or_insert_with(|| host.disks[volume].view.clone());
        }
    }

    /// Checks U1 on both nodes.
    pub(crate) fn check_snapshots(&mut self) {
        for node in 0..2 {
            for volume in 0..self.volumes() {
                let Some(process) = self.nodes[node].process.as_ref() else { continue };
                let is_attached = process.resource.volume_facts(volume).disk > DiskState::Negotiating;
                let Some(view) = process.resource.snapshot(volume).filter(|view| view.is_whole && is_attached) else {
                    continue;
                };
                let Some(store) = self.nodes[node].stores.stores.get(&(volume, view.number)) else {
                    let text = format!("{}: snapshot {volume}.{} has no store", name(node), view.number);
                    self.fail("U1", text);
                    continue;
                };
                let image = store.image(&self.nodes[node].disks[volume].view);
                let blocks = 0..store.facts.sectors / BLOCK;
                let counts = &mut |block| !self.oracle.corrupted[volume].contains(&block);
                let expected = store.expected.as_ref().expect("a complete snapshot was sealed");
                if let Some(block) = image.differs(expected, blocks, counts) {
                    let saved = if store.saved.contains_key(&block) { "saved" } else { "not saved" };
                    let text = format!("{}: block {block} of snapshot {volume}.{}, {saved}", name(node), view.number);
                    self.fail("U1", text);
                }
            }
        }
    }
}

fn describe(operation: &StoreOperation) -> String {
    match operation {
        StoreOperation::Begin(_) => "begin".into(),
        StoreOperation::Save { first, payload } => format!("save {first:?} +{}", payload.len() / 4096),
        StoreOperation::Seal(mark) => format!("seal {mark:?}"),
        StoreOperation::Mark(marks) => format!("mark {marks:?}"),
        StoreOperation::Read { start, bytes } => format!("read {start:?} +{bytes}"),
        StoreOperation::Remove => "remove".into(),
    }
}
