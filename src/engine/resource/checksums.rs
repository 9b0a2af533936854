//! The event loop's part of block checksums: their options, the size of their caches, and queries of the table.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use shimai_checksums::{ChecksumOptions, Outcome, Request};
use shimai_io::block_file::BlockFile;
use shimai_io::clock;
use shimai_model::build;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_BYTES, SECTOR_BYTES, Sector, SectorRange};
use shimai_replica::event::DiskError;
use shimai_replica::{ChecksumDriver, ScrubOptions};

use super::ResourceLoop;
use crate::checksum_cache::CacheShare;
use crate::disk::checked_disk::{CheckedDisk, TableCall};
use crate::handle::Control;

/// The pages of one region, 256 KiB.
const CACHE_PAGES_MIN: u64 = 64;

/// How often a loop that is awake anyway adjusts its cache limits.
const SHARE_INTERVAL: Duration = Duration::from_millis(100);

/// The checksum options of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct ChecksumSpec {
    pub is_enabled: bool,
    /// The `checksum-disk`. A change applies at the next attach.
    pub disk: Option<PathBuf>,
    /// The size of the cache. With `None` the volume shares the daemon's.
    pub cache_bytes: Option<u64>,
}

/// Receives the reply to a query of the table.
pub(super) type QueryCallback = Box<dyn FnOnce(&mut ResourceLoop, Result<Outcome, DiskError>) + Send>;

#[derive(Default)]
pub(super) struct Checksums {
    specs: Vec<ChecksumSpec>,
    /// By volume, its share of the daemon's cache and the limit that the replica has.
    shares: BTreeMap<usize, (CacheShare, u64)>,
    share_at: Instant,
    callbacks: BTreeMap<u64, QueryCallback>,
    last_id: u64,
}

impl Checksums {
    pub(super) fn new(specs: Vec<ChecksumSpec>) -> Self {
        Self { specs, ..Self::default() }
    }

    pub(super) fn is_enabled(&self, volume: usize) -> bool {
        self.specs.get(volume).is_some_and(|spec| spec.is_enabled)
    }

    pub(super) fn are_all_enabled(&self) -> bool {
        !self.specs.is_empty() && self.specs.iter().all(|spec| spec.is_enabled)
    }

    pub(super) fn own_disk(&self, volume: usize) -> Option<PathBuf> {
        self.specs.get(volume).filter(|spec| spec.is_enabled)?.disk.clone()
    }

    fn register(&mut self, callback: QueryCallback) -> u64 {
        self.last_id += 1;
        self.callbacks.insert(self.last_id, callback);
        self.last_id
    }
}

impl ResourceLoop {
    pub(super) fn set_checksums(&mut self, specs: Vec<ChecksumSpec>) {
        self.checksums.specs = specs;
        (0..self.spec.settings.volumes.len()).for_each(|volume| self.apply_checksum_options(volume));
    }

    pub(super) fn set_scrub_options(&mut self, options: Vec<ScrubOptions>) {
        for (volume, options) in (0..self.spec.settings.volumes.len()).zip(options) {
            self.resource.set_scrub_options(self.now, volume, options, clock::time_of_day(), &mut self.actions);
            self.perform_actions();
        }
    }

    /// Passes a volume's options to the replica.
    pub(super) fn apply_checksum_options(&mut self, volume: usize) {
        let ChecksumSpec { is_enabled, disk, cache_bytes } =
            self.checksums.specs.get(volume).cloned().unwrap_or_default();
        let cache_bytes = if is_enabled && cache_bytes.is_none() {
            let join = || {
                let mut share = CacheShare::join();
                let limit = share.update(0);
                (share, limit)
            };
            self.checksums.shares.entry(volume).or_insert_with(join).1
        } else {
            self.checksums.shares.remove(&volume);
            cache_bytes.unwrap_or(0)
        };
        let opened = self.disks.opened(volume).and_then(|opened| opened.checksums.as_ref());
        let options = build!(ChecksumOptions {
            is_enabled,
            own_disk_bytes: disk.map(|_| opened.map_or(0, BlockFile::size)),
            // An audit needs room for the pages of a region.
            cache_pages: (cache_bytes / BLOCK_BYTES).max(CACHE_PAGES_MIN) as usize
        });
        if is_enabled {
            self.resource.offer_healing();
        }
        self.resource.set_checksum_options(self.now, volume, options, &mut self.actions);
        self.perform_actions();
    }

    /// Delivers the replies to queries, and adjusts the cache limits. Runs once per pass, after all events.
    pub(super) fn service_checksums(&mut self) {
        if let Some((volume, holes)) = self.nbd.status.take_unchecked_holes() {
            let request = Request::Holes(holes.clone());
            let reply = move |this: &mut Self, result: Result<Outcome, DiskError>| {
                let allowed = result.map(|outcome| if let Outcome::Holes(allowed) = outcome { allowed } else { holes });
                this.nbd.status.on_holes_checked(allowed.unwrap_or_default());
            };
            self.query_table(volume, request, Box::new(reply));
        }
        if !self.checksums.shares.is_empty() && self.checksums.share_at <= self.now {
            self.checksums.share_at = self.now + SHARE_INTERVAL;
            (0..self.spec.settings.volumes.len()).for_each(|volume| self.update_cache_share(volume));
        }
        while !self.checksums.callbacks.is_empty()
            && let Some((id, result)) = self.take_checksum_reply()
        {
            self.checksums.callbacks.remove(&id).expect("every query gets one reply")(self, result);
        }
    }

    fn take_checksum_reply(&mut self) -> Option<(u64, Result<Outcome, DiskError>)> {
        let mut volumes = 0..self.spec.settings.volumes.len();
        volumes.find_map(|volume| ChecksumDriver::new(&mut self.resource, volume).take_reply())
    }

    fn update_cache_share(&mut self, volume: usize) {
        let Some((share, limit)) = self.checksums.shares.get_mut(&volume) else { return };
        let used = ChecksumDriver::new(&mut self.resource, volume).cached_bytes();
        let new = share.update(used.unwrap_or(0));
        if used.is_some() && std::mem::replace(limit, new) != new {
            self.apply_checksum_options(volume);
        }
    }

    pub(super) fn query_table(&mut self, volume: usize, request: Request, callback: QueryCallback) {
        let id = self.checksums.register(callback);
        ChecksumDriver::new(&mut self.resource, volume).query(self.now, id, request, &mut self.actions);
        self.perform_actions();
    }

    /// Handles a call from the thread of an image, which may have stopped waiting when the reply comes.
    pub(super) fn on_table_call(&mut self, volume: usize, call: TableCall) {
        self.handle_events();
        match call {
            TableCall::Query(request, reply) => {
                self.query_table(volume, request, Box::new(move |_, it| _ = reply.send(it)))
            }
            TableCall::CanConfirm(reply) => {
                _ = reply.send(ChecksumDriver::new(&mut self.resource, volume).can_confirm())
            }
            TableCall::Heal(Range { start, end }, done) => {
                let id = self.checksums.register(Box::new(move |_, _| drop(done)));
                let range = SectorRange::from_bytes(Sector(start / SECTOR_BYTES), end - start);
                ChecksumDriver::new(&mut self.resource, volume).heal(self.now, id, range, &mut self.actions);
                self.perform_actions();
            }
        }
    }

    /// The volume's disk, for the thread of an image.
    pub(super) fn checked_disk(&self, volume: usize) -> Option<CheckedDisk> {
        let disk = CheckedDisk::new(self.disks.data(volume)?.clone(), self.pool.clone());
        if !self.checksums.specs.get(volume).is_some_and(|spec| spec.is_enabled) {
            return Some(disk);
        }
        let mailbox = self.mailbox.clone();
        Some(disk.with_table(move |call| mailbox.send_blocking(Control::Table { volume, call })))
    }
}
