//! The event loop's part of block checksums: their options, the size of their caches, and queries of the table.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

use shimai_checksums::{ChecksumOptions, Outcome, Request};
use shimai_io::block_file::BlockFile;
use shimai_io::clock;
use shimai_model::names::AUTOMATIC_CHECKSUM_DISK;
use shimai_model::time::Instant;
use shimai_model::units::{BLOCK_BYTES, SECTOR_BYTES, Sector, SectorRange};
use shimai_replica::event::DiskError;
use shimai_replica::{ChecksumDriver, ScrubOptions};

use super::ResourceLoop;
use crate::checksum_cache::CacheShare;
use crate::disk::checked_disk::{CheckedDisk, TableCall};
use crate::disk::checksum_file::ChecksumFile;
use crate::handle::Control;

/// The pages of one region, 256 KiB.
const CACHE_PAGES_MIN: u64 = 64;

/// How often a loop that is awake anyway adjusts its cache limits.
const SHARE_INTERVAL: Duration = Duration::from_millis(100);

/// The checksum options of one volume.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChecksumSpec {
    pub is_enabled: bool,
    /// The `checksum-disk`. A change applies at the next attach, except that an attached disk gets its first automatic file.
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
    /// The attached volumes for which a helper thread is opening the automatic file.
    opening: BTreeSet<usize>,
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

    /// The `checksum-disk` of a volume that is to have checksums.
    pub(super) fn checksum_file(&self, volume: usize) -> Option<ChecksumFile> {
        let path = self.checksums.specs.get(volume).filter(|spec| spec.is_enabled)?.disk.as_ref()?;
        if path.as_os_str() != AUTOMATIC_CHECKSUM_DISK {
            return Some(ChecksumFile::Named(path.clone()));
        }
        Some(ChecksumFile::automatic(self.spec.state_dir.as_ref()?, self.spec.settings.volumes.get(volume)?.minor))
    }

    /// Has a helper thread open the automatic file of a disk that was attached without it. After a failure, the next options repeat that.
    fn open_missing_checksum_file(&mut self, volume: usize) {
        let Some(file @ ChecksumFile::Automatic(_)) = self.checksum_file(volume) else { return };
        let Some(opened) = self.disks.opened(volume).filter(|opened| opened.checksums.is_none()) else { return };
        if self.checksums.opening.contains(&volume) {
            return;
        }
        let data_bytes = opened.data.size();
        let direct = self.spec.direct;
        let timeout = self.spec.lock_patience;
        let mailbox = self.mailbox.clone();
        let helper = std::thread::Builder::new().name("checksum-file".to_owned()).spawn(move || {
            let file = file.open(data_bytes, direct, timeout).unwrap_or_else(|refusal| {
                tracing::warn!("{}", refusal.sentence);
                None
            });
            mailbox.send_blocking(Control::ChecksumFile { volume, file: file.map(Box::new) });
        });
        match helper {
            Ok(_) => _ = self.checksums.opening.insert(volume),
            Err(error) => shimai_io::shortage::record_error(&error),
        }
    }

    pub(super) fn on_checksum_file_opened(&mut self, volume: usize, file: Option<Box<BlockFile>>) {
        self.checksums.opening.remove(&volume);
        if let Some(file) = file.filter(|_| matches!(self.checksum_file(volume), Some(ChecksumFile::Automatic(_)))) {
            self.disks.add_checksum_file(volume, *file, &mut self.ring);
            self.apply_checksum_options(volume);
        }
    }

    /// Passes a volume's options to the replica.
    pub(super) fn apply_checksum_options(&mut self, volume: usize) {
        self.open_missing_checksum_file(volume);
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
        let options = ChecksumOptions {
            is_enabled,
            own_disk_bytes: disk.map(|_| opened.map_or(0, BlockFile::size)),
            // An audit needs room for the pages of a region.
            cache_pages: (cache_bytes / BLOCK_BYTES).max(CACHE_PAGES_MIN) as usize,
            ..ChecksumOptions::default()
        };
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
