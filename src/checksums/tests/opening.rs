//! Which writes wait for a region, and which regions a crash finds open, with the default geometry.

use std::time::Duration;

use bytes::Bytes;
use shimai_model::ids::Ticket;
use shimai_model::time::Instant;

use super::rig::{BLOCK, bytes_of, write};
use crate::format::map::{self, Record};
use crate::*;

const REGIONS: u64 = 40;
const REGION_BLOCKS: u64 = (224 << 20) / BLOCK;
const VOLUME_BYTES: u64 = REGIONS * REGION_BLOCKS * BLOCK;

/// A new volume on a disk that stores only the region map.
struct Fixture {
    layer: Layer,
    now: Instant,
    map: Bytes,
    /// The number of writes that could not start at once.
    waits: usize,
}

impl Fixture {
    fn new() -> Self {
        let anchor = Anchor::at_end(1, usable_bytes_for(VOLUME_BYTES), Geometry::DEFAULT).unwrap();
        let now = Instant::default() + Duration::from_secs(3600);
        let map = Bytes::from(anchor.new_map(VOLUME_BYTES));
        Self { layer: Layer::load(now, anchor, ChecksumOptions::default(), &map), now, map, waits: 0 }
    }

    fn write(&mut self, block: u64) {
        self.layer.submit(self.now, VOLUME_BYTES, Ticket(0), write(bytes_of(block..block + 1), 1));
        self.waits += usize::from(!self.complete_started().contains(&(block * BLOCK)));
        while !self.complete_started().is_empty() {}
        assert_eq!(self.layer.take_completion(), Some((Ticket(0), Ok(Outcome::Done))));
    }

    /// Completes the operations that have started, and returns their offsets.
    fn complete_started(&mut self) -> Vec<u64> {
        let started: Vec<_> = std::iter::from_fn(|| self.layer.take_io()).collect();
        let complete = |(id, io)| {
            let Io::Write { offset, payload, .. } = io else { panic!("all pages fit into the cache") };
            if offset == self.layer.anchor().offset {
                self.map = payload;
            }
            self.layer.on_io(self.now, id, Ok(Bytes::new())).unwrap();
            offset
        };
        started.into_iter().map(complete).collect()
    }

    fn wait_ten_seconds(&mut self) {
        self.now = self.now + Duration::from_secs(10);
        self.layer.on_timer(self.now);
        while !self.complete_started().is_empty() {}
    }

    fn open_regions(&self) -> Vec<u64> {
        let records = map::decode(1, REGIONS, &self.map);
        (0..REGIONS).filter(|region| matches!(records[*region as usize], Record::Open { .. })).collect()
    }
}

#[test]
fn scattered_writes_wait_twice_in_each_group() {
    let mut fixture = Fixture::new();
    (0..REGIONS).for_each(|step| fixture.write(step * 7 % REGIONS * REGION_BLOCKS));
    assert_eq!(fixture.waits, 6);
}

#[test]
fn neighbours_open_only_with_a_second_region_and_close_after_a_minute() {
    let mut fixture = Fixture::new();
    fixture.write(20 * REGION_BLOCKS);
    assert_eq!(fixture.open_regions(), [20]);
    for _ in 0..6 {
        fixture.write(25 * REGION_BLOCKS);
        assert_eq!(fixture.open_regions(), Vec::from_iter(16..32));
        fixture.wait_ten_seconds();
    }
    assert_eq!(fixture.open_regions(), [25]);
}

#[test]
fn log_writer_beside_another_writer_finds_its_next_region_open() {
    let mut fixture = Fixture::new();
    for block in REGION_BLOCKS - 1000..REGION_BLOCKS + 10 {
        [block, block, 20 * REGION_BLOCKS].into_iter().for_each(|block| fixture.write(block));
    }
    assert_eq!((fixture.waits, fixture.open_regions()), (2, vec![0, 1, 20]));
}

#[test]
fn neighbour_with_data_stays_closed() {
    let mut fixture = Fixture::new();
    fixture.write(15 * REGION_BLOCKS);
    (0..7).for_each(|_| fixture.wait_ten_seconds());
    [0, REGION_BLOCKS].into_iter().for_each(|block| fixture.write(block));
    assert_eq!(fixture.open_regions(), Vec::from_iter(0..15));
}
