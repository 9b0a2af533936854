//! The automatic log, with its records in a model of the ring that is replayed as after a crash.

use std::collections::{BTreeSet, VecDeque};

use shimai_model::units::{EXTENT_SECTORS, Sector, SectorRange};

use crate::*;

const EXTENT_BLOCKS: u64 = EXTENT_SECTORS / 8;
const MINUTE_TICKS: u64 = 60 / TICK.as_secs();

struct Fixture {
    log: ActivityLog,
    /// The slot contents that each record states, oldest record first, without the one that the next record overwrites.
    ring: VecDeque<Vec<(u16, Option<ExtentIndex>)>>,
    /// The number of records that have removed an extent.
    preflushes: usize,
}

impl Fixture {
    fn new(ring_blocks: u16) -> Self {
        let log = ActivityLog::automatic((ring_blocks - 1).saturating_mul(CONTEXT_MAX).min(SLOTS_MAX));
        Self { log, ring: vec![Vec::new(); usize::from(ring_blocks) - 1].into(), preflushes: 0 }
    }

    fn write_records(&mut self) {
        while let Some(Plan { updates, context_start, context, evicted, .. }) = self.log.next_record() {
            let context = (context_start..SLOTS_MAX).zip(context);
            let updates = updates.into_iter().map(|(slot, extent)| (slot, Some(extent)));
            let retired = self.log.retiring_slots().iter().map(|slot| (*slot, None));
            self.ring.pop_front();
            self.ring.push_back(context.chain(updates).chain(retired).collect());
            self.preflushes += usize::from(!evicted.is_empty());
            self.log.record_written(&mut Vec::new());
        }
        assert!(self.log.is_content());
    }

    fn write(&mut self, first: u32, count: u32) {
        let last = ExtentIndex(first + count - 1);
        let first = ExtentIndex(first);
        self.log.begin(0, first, last);
        self.write_records();
        self.log.complete(first, last);
    }

    /// Writes 4 KiB to a volume of 8 GiB, as the replica does.
    fn write_block(&mut self, block: u64) {
        let range = SectorRange { start: Sector(block * 8), sectors: 8 };
        self.log.predict_after_write(range, 2048);
        self.write(range.extents().0.0, 1);
    }

    fn tick(&mut self) {
        self.log.tick();
        self.write_records();
    }

    /// The extents that an attach finds if the next record is torn. They must be the hot ones.
    fn replayed(&self) -> Vec<u32> {
        self.log.check();
        let mut slots = vec![None; self.log.slots.len()];
        self.ring.iter().flatten().for_each(|(slot, extent)| slots[usize::from(*slot)] = *extent);
        let extents: BTreeSet<ExtentIndex> = slots.into_iter().flatten().collect();
        assert_eq!(extents, self.log.hot_extents().collect::<BTreeSet<_>>());
        extents.into_iter().map(|extent| extent.0).collect()
    }
}

#[test]
fn ring_describes_every_hot_extent_while_the_table_grows_evicts_and_retires() {
    let mut fixture = Fixture::new(4);
    let mut random = fastrand::Rng::with_seed(1);
    for step in 0..300 {
        fixture.write(random.u32(0..20_000), random.u32(1..=64));
        if step > 150 && step % 3 == 0 {
            (0..3).for_each(|_| fixture.tick());
        }
        let logged = fixture.replayed().len();
        assert!(step != 150 || logged > 2600, "{logged}");
    }
}

#[test]
fn largest_log_evicts_only_beyond_its_slots_and_then_in_batches() {
    let mut fixture = Fixture::new(128);
    (0..1057).for_each(|index| fixture.write(index * 62, 62));
    assert_eq!((fixture.replayed().len(), fixture.preflushes), (usize::from(SLOTS_MAX), 0));
    (100_000..100_640).for_each(|extent| fixture.write(extent, 1));
    assert_eq!((fixture.replayed()[0], fixture.preflushes), (640, 10));
}

#[test]
fn quiet_volume_keeps_its_latest_extents_for_ten_minutes() {
    let mut fixture = Fixture::new(8);
    (0..4).for_each(|index| fixture.write(index * 50, 50));
    (0..3).for_each(|_| fixture.tick());
    assert_eq!(fixture.replayed().len(), 200);
    fixture.tick();
    for _ in 4..=10 * MINUTE_TICKS {
        assert_eq!(fixture.replayed(), Vec::from_iter(136..200));
        fixture.tick();
    }
    assert!(fixture.replayed().is_empty() && !fixture.log.needs_ticks());
}

#[test]
fn busy_volume_retires_only_extents_that_are_unused_and_not_pinned() {
    let mut fixture = Fixture::new(8);
    fixture.write(0, 3);
    fixture.log.begin(0, ExtentIndex(0), ExtentIndex(0));
    for _ in 0..=10 * MINUTE_TICKS {
        assert_eq!(fixture.replayed(), [0, 1, 2]);
        fixture.write(2, 1);
        fixture.tick();
    }
    assert_eq!(fixture.replayed(), [0, 2]);
}

#[test]
fn write_waits_for_an_extent_that_is_being_retired_or_is_only_expected() {
    let mut fixture = Fixture::new(8);
    fixture.write(5, 1);
    let log = &mut fixture.log;
    (0..=10 * MINUTE_TICKS).for_each(|_| log.tick());
    log.expect_writes(9..10);
    assert_eq!(log.next_record().unwrap().evicted, [ExtentIndex(5)]);
    for extent in [5, 9] {
        assert_eq!(log.begin(extent.into(), ExtentIndex(extent), ExtentIndex(extent)), Begin::Queued);
    }
    let mut admitted = Vec::new();
    log.record_written(&mut admitted);
    assert_eq!(admitted, [9]);
    log.next_record().unwrap();
    log.record_written(&mut admitted);
    assert_eq!(admitted, [9, 5]);
}

#[test]
fn sequential_writer_waits_three_times_and_nothing_beyond_the_volume_is_logged() {
    let mut fixture = Fixture::new(8);
    for extent in 0..200 {
        fixture.log.predict_after(ExtentIndex(extent), 200);
        fixture.write(extent, 1);
    }
    let Counters { misses, records, .. } = fixture.log.counters();
    assert_eq!((misses, fixture.replayed().len()), (3, 200));
    assert!(records < 35, "{records}");
}

#[test]
fn busy_volume_keeps_at_most_16_gib_for_more_than_a_minute() {
    let mut fixture = Fixture::new(8);
    (0..100).for_each(|index| fixture.write(index * 50, 50));
    for _ in 0..=MINUTE_TICKS {
        assert_eq!(fixture.replayed().len(), 5000);
        fixture.write(4999, 1);
        fixture.tick();
    }
    assert_eq!(fixture.replayed(), Vec::from_iter(5000 - 4096..5000));
}

/// The hour begins with an empty log, and the records that only retire extents count too.
#[test]
fn twenty_random_writes_a_second_over_8_gib_rarely_need_a_record() {
    let mut fixture = Fixture::new(8);
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..60 * MINUTE_TICKS {
        (0..20 * TICK.as_secs()).for_each(|_| fixture.write_block(random.u64(..2048 * EXTENT_BLOCKS)));
        fixture.tick();
    }
    let Counters { records, hits, misses, .. } = fixture.log.counters();
    let per_write = records as f64 / (hits + misses) as f64;
    println!("{per_write:.3} records per write");
    assert!(per_write <= 0.05);
}

#[test]
fn write_after_half_an_idle_minute_needs_no_record() {
    let mut fixture = Fixture::new(8);
    fixture.write_block(0);
    (0..MINUTE_TICKS / 2).for_each(|_| fixture.tick());
    fixture.write_block(1);
    assert_eq!(fixture.log.counters().records, 1);
}

/// Each writer takes 21 minutes for an extent, and the last one ends at the end of the volume.
#[test]
fn many_slow_sequential_writers_wait_only_for_their_first_write() {
    let mut fixture = Fixture::new(8);
    for block in 0..4 * EXTENT_BLOCKS {
        (0..10).for_each(|writer| fixture.write_block((2044 - 100 * writer) * EXTENT_BLOCKS + block));
        if block % 4 == 0 {
            fixture.tick();
        }
    }
    assert_eq!((fixture.log.counters().misses, fixture.replayed().pop()), (10, Some(2047)));
}
