//! `tests/cluster/imports.rs` has the images that QEMU writes.

use super::*;

const CLUSTER: usize = 512;
const L1: usize = CLUSTER;
const L2: usize = 2 * CLUSTER;
const DATA: usize = 3 * CLUSTER;
const STREAM: usize = 4 * CLUSTER + 7;

fn put(image: &mut [u8], at: usize, value: u64) {
    image[at..at + 8].copy_from_slice(&value.to_be_bytes());
}

/// An image of 40,000 bytes with clusters of 512: a plain one of ones, a hole, one marked as zeroes, and a compressed one of twos.
fn sample() -> Vec<u8> {
    let mut image = vec![0; STREAM];
    image[..8].copy_from_slice(b"QFI\xfb\0\0\0\x03");
    for (at, value) in [
        (16, 9),
        (24, 40_000),
        (32, 2),
        (40, L1 as u64),
        (L1, L2 as u64),
        (L2, DATA as u64),
        (L2 + 16, DATA as u64 | READS_ZEROES),
        (L2 + 24, STREAM as u64 | COMPRESSED | 1 << 61),
    ] {
        put(&mut image, at, value);
    }
    image[DATA..DATA + CLUSTER].fill(1);
    // A final block of deflate that stores 512 bytes as they are.
    image.extend([1, 0x00, 0x02, 0xff, 0xfd]);
    image.extend([2; CLUSTER]);
    image
}

fn contents(image: &[u8]) -> Result<Vec<u8>, SourceError> {
    let mut opened = Qcow2::open(&image)?;
    let mut disk = vec![0xff; opened.bytes() as usize];
    for (at, part) in (0..).step_by(700).zip(disk.chunks_mut(700)) {
        opened.read(&image, at, part)?;
    }
    Ok(disk)
}

#[test]
fn each_kind_of_cluster_is_read_across_unaligned_boundaries() {
    let image = sample();
    let mut expected = vec![0; 40_000];
    expected[..CLUSTER].fill(1);
    expected[3 * CLUSTER..4 * CLUSTER].fill(2);
    assert_eq!(contents(&image).unwrap(), expected);
    let mut opened = Qcow2::open(&&image[..]).unwrap();
    let found = [100, 512, 2048].map(|at| opened.next_data(&&image[..], at).unwrap());
    assert_eq!(found, [Some(100), Some(1536), None]);
}

#[test]
fn unsupported_or_damaged_image_is_refused_with_its_reason() {
    for (at, value, expected) in [
        (0, u64::from_be_bytes(*b"QFI\xfb\0\0\0\x01"), "UnknownFeature"),
        (8, 200, "BackingFile"),
        (16, 22, "Damaged { offset: 0 }"),
        (24, u64::MAX, "Damaged { offset: 0 }"),
        (32, 2 << 32 | 2, "Encrypted"),
        (40, u64::MAX, "Truncated { offset: 18446744073709551615 }"),
        (72, CORRUPT, "MarkedCorrupt"),
        (72, DATA_FILE, "DataFile"),
        (72, OTHER_COMPRESSION, "Zstd"),
        (72, 1 << 5, "UnknownFeature"),
        (L1 + 8, L2 as u64, "Damaged { offset: 512 }"),
        (L2, 1 << 20, "Truncated { offset: 1048576 }"),
        (STREAM, u64::MAX, "Damaged { offset: 2055 }"),
    ] {
        let mut image = sample();
        put(&mut image, at, value);
        assert_eq!(format!("{:?}", contents(&image).unwrap_err()), expected, "{value} at {at}");
    }
}

#[test]
fn no_truncated_image_reads_without_an_error() {
    let image = sample();
    assert!((0..image.len()).step_by(13).all(|length| contents(&image[..length]).is_err()));
}

#[test]
fn mutated_image_causes_no_panic_and_its_holes_read_as_zeroes() {
    let mut random = fastrand::Rng::with_seed(1);
    for _ in 0..5000 {
        let mut image = sample();
        for _ in 0..random.usize(1..4) {
            let start = [0, L1, L2, STREAM][random.usize(..4)];
            let at = start + random.usize(..if start == 0 { 80 } else { 32 });
            image[at] = if random.bool() { random.u8(..) } else { image[at] ^ 1 << random.u8(..8) };
        }
        fuzz(&image);
    }
}

/// A sparse file whose L2 tables of 2 MiB are all in a hole, which no read may touch.
struct EmptyTables {
    start: Vec<u8>,
    tables: u64,
}

impl EmptyTables {
    const CLUSTER: u64 = 2 << 20;

    fn new(tables: u64) -> Self {
        let mut start = vec![0; 2 * Self::CLUSTER as usize];
        start[..8].copy_from_slice(b"QFI\xfb\0\0\0\x03");
        let bytes = tables * (Self::CLUSTER / 16) * Self::CLUSTER;
        for (at, value) in [(16, 21), (24, bytes), (32, tables), (40, Self::CLUSTER), (72, SUBCLUSTERS)] {
            put(&mut start, at, value);
        }
        for index in 0..tables {
            put(&mut start, (Self::CLUSTER + index * 8) as usize, (2 + index) * Self::CLUSTER);
        }
        Self { start, tables }
    }
}

impl Stored for EmptyTables {
    fn bytes(&self) -> u64 {
        (2 + self.tables) * Self::CLUSTER
    }

    fn read_within(&self, at: u64, buffer: &mut [u8]) -> Result<(), SourceError> {
        self.start.as_slice().read_within(at, buffer)
    }

    fn next_data(&self, at: u64) -> Result<Option<u64>, SourceError> {
        self.start.as_slice().next_data(at)
    }
}

#[test]
fn size_is_checked_before_the_tables_and_tables_in_a_hole_are_not_read() {
    assert!(matches!(Qcow2::open(&EmptyTables::new(65_536)), Err(SourceError::TooLarge { .. })));
    let file = EmptyTables::new(4096);
    let mut image = Qcow2::open(&file).unwrap();
    assert_eq!((image.bytes(), image.next_data(&file, 0).unwrap()), (BYTES_MAX, None));
}

#[test]
fn empty_entries_of_a_table_are_skipped_in_one_step() {
    let image = sample();
    let mut opened = Qcow2::open(&&image[..]).unwrap();
    assert_eq!(opened.map(&&image[..], 2050).unwrap(), (Mapping::Zeroes, 64 * CLUSTER as u64 - 2050));
}
