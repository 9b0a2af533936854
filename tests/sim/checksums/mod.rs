//! Block checksums in both simulators. The replicas run the production layer, with a tiny cache and tiny regions.
//!
//! - CS1: without damage there is no alarm, after any crashes and any use by software without checksums.
//! - CS2: without a crash, a read of a damaged block returns the right data or an error. After one fault it returns the right
//!   data while the copies are connected.
//! - CS3: rot in a block at rest is healed even if all copies lose power while its region is open.
//! - CS4: after any faults, rot is served only if it was counted as unverified, and never once it was reported.
//! - CS5: after a resync and a scrub, each block has a sure checksum and is equal on all copies, or is a visible finding.
//! - CS6: healing undoes no write after a flush has succeeded, also if the write was acknowledged before a crash.
//!
//! ```text
//! watch     the legal contents of the blocks that get damaged, and the alarms
//! damage    rot, lost writes and misdirected writes; `rounds` also makes rotten sectors unreadable
//! driver    a client and an operator for either simulator
//! rounds    the sequences of requests and faults
//! pair      the pair's profiles and hooks; those for several copies are in `multi_copy::checksums`
//! ```

pub(crate) mod damage;
pub(crate) mod driver;
pub(crate) mod pair;
pub(crate) mod rounds;
pub(crate) mod watch;

use std::time::Duration;

use shimai_checksums::{Anchor, ChecksumOptions, Geometry};
use shimai_model::time::Instant;
use shimai_model::units::BLOCK_BYTES;
use shimai_replica::Resource;

use self::rounds::Round;
use crate::disk::Disk;
use crate::profile::{MILLISECOND, SECOND};
use crate::rng::Rng;
use crate::runner::env_number;

/// The largest volume that gets checksums. A resync of a larger one takes the time of many runs.
pub(crate) const VOLUME_BYTES_MAX: u64 = 13 << 20;

/// What happens to the disks of a run with checksums.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    /// Only the faults of the profile.
    Intact,
    /// Besides, some daemons are a release without checksums, and an operator turns checksums off and on in the others.
    Intermittent,
    /// Besides, blocks rot.
    Rotting,
    /// Instead, rounds of this kind or of all kinds.
    Rounds(Option<Round>),
}

impl Mode {
    /// The mode of a seed, or `None` for a run without checksums. `SHIMAI_SIM_CHECKSUMS` is the percentage of runs with them.
    pub(crate) fn draw(seed: u64) -> Option<Self> {
        let rng = &mut Rng::new(seed).fork(56);
        let has_checksums = rng.below(100) < env_number("SHIMAI_SIM_CHECKSUMS").unwrap_or(40);
        has_checksums.then(|| match rng.below(100) {
            0..50 => Self::Intact,
            50..70 => Self::Intermittent,
            70..85 => Self::Rotting,
            _ => Self::Rounds(None),
        })
    }

    pub(crate) fn has_damage(self) -> bool {
        matches!(self, Self::Rotting | Self::Rounds(_))
    }
}

/// The checksum parameters of a run. Times are nanoseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Checksums {
    seed: u64,
    pub(crate) mode: Mode,
    sector_blocks: u64,
    geometry: Geometry,
    cache_pages: usize,
    write_back_after: u64,
    close_after: u64,
}

impl Checksums {
    /// Draws parameters with which the table of a volume of this size has up to 14 pages.
    pub(crate) fn draw(seed: u64, mode: Mode, volume_bytes: u64) -> Self {
        let rng = &mut Rng::new(seed).fork(57);
        let sector_blocks = (volume_bytes / BLOCK_BYTES).div_ceil(8 * rng.within(4, 14)).min(112);
        let write_back_after = rng.spread(2 * MILLISECOND, SECOND / 8);
        Self {
            seed,
            mode,
            sector_blocks,
            geometry: Geometry::new(sector_blocks, *rng.pick(&[1, 2, 4])).expect("both are in range"),
            cache_pages: *rng.pick(&[1, 2, 4, 64]),
            write_back_after,
            close_after: write_back_after * rng.spread(1, 24) / 4,
        }
    }

    pub(crate) fn with_default_times(self) -> Self {
        let defaults = ChecksumOptions::default();
        let [write_back_after, close_after] =
            [defaults.write_back_after, defaults.close_after].map(|it| it.as_nanos() as u64);
        Self { write_back_after, close_after, ..self }
    }

    fn options(&self, is_enabled: bool) -> ChecksumOptions {
        ChecksumOptions {
            is_enabled,
            geometry: self.geometry,
            cache_pages: self.cache_pages,
            write_back_after: Duration::from_nanos(self.write_back_after),
            close_after: Duration::from_nanos(self.close_after),
            ..ChecksumOptions::default()
        }
    }

    fn anchor(&self, host: usize, usable_bytes: u64) -> Anchor {
        let id = Rng::new(self.seed).fork(host as u64).next();
        Anchor::at_end(id, usable_bytes, self.geometry).expect("the disk has room for a table")
    }

    /// The bytes that the table leaves for data.
    pub(crate) fn data_bytes(&self, usable_bytes: u64) -> u64 {
        self.anchor(0, usable_bytes).blocks * BLOCK_BYTES
    }

    /// Gives a zeroed disk a table, as `volume create` does.
    pub(crate) fn format(&self, host: usize, disk: &mut Disk, usable_bytes: u64, superblock: &mut [u8; 4096]) {
        let anchor = self.anchor(host, usable_bytes);
        disk.prepare(anchor.offset, &anchor.new_map(anchor.offset).into());
        anchor.encode_into(superblock);
    }

    /// Configures a new replica. `run` differs for each start. Returns false if it imitates a release without checksums.
    fn configure(&self, resource: &mut Resource, now: Instant, volumes: usize, run: u64) -> bool {
        if self.mode == Mode::Intermittent && Rng::new(self.seed).fork(run << 8).chance(350) {
            return false;
        }
        resource.offer_healing();
        let mut actions = Vec::new();
        (0..volumes).for_each(|volume| resource.set_checksum_options(now, volume, self.options(true), &mut actions));
        assert!(actions.is_empty(), "a replica without disks and peers has nothing to do: {actions:?}");
        true
    }
}
